//! Reads values from disk: for comparisons in entries, for clients, and for snapshots.
//!
//! The outcome of an entry can depend on a stored value, as in a compare-and-set. This module calls
//! it a *compared value*. An entry is applied only once all of its compared values are loaded. For
//! commands on single keys, they are prefetched when the entry is appended.
//!
//! An unreadable value is fetched from a peer. If no member has a compared value, this node exits
//! rather than risk a different outcome than its peers.

use std::collections::BTreeMap;

use bytes::Bytes;
use engine::disk::Disk;
use engine::{CachePolicy, Engine, Location, ReadError, ValueRequest};
use raft::{Batch, Kind, Lane, Link, NodeId, SendId};
use state::{ItemRef, LoadedValues, State};

use self::superseded::SupersededValues;
use crate::context::{Context, Requester};
use crate::input::{Outbox, ReplyTo};
use crate::peer_message::PeerMessage;

mod superseded;

/// Maximum number of concurrent value reads for peers. Further requests are told to retry.
const PEER_READS_MAX: usize = 16;

/// A client read of several values counts as a range scan if it has at least this many bytes. The
/// values of a range scan are cached only while memory is free.
const SCAN_BYTES_MIN: usize = 64 << 10;

/// The number of most recent disk reads in flight that a new client read may join if it needs the
/// same values.
const JOINABLE_READS: usize = 8;

/// Memory limit for the stored values that are prefetched for entries, such as the current value
/// for a compare-and-set. Above the limit, an entry's values are loaded only when it is applied
/// (pitfall P39).
const COMPARED_BYTES_MAX: u64 = 32 << 20;

/// Why values are being read.
#[derive(Debug)]
pub(crate) enum Purpose {
    /// Log entries compare against the value at this location, as in a compare-and-set.
    Compare(Location),
    /// A client reads the values. The second field lists further clients that asked for the same
    /// values while the read was in flight.
    Fetch(ReplyTo, Vec<ReplyTo>),
    /// An outgoing snapshot includes the values.
    Snapshot(SendId),
    /// An outgoing page of history includes the values. The field is the number of the read.
    History(u64),
    /// The values are in a corrupt log file and are being checked for repair.
    Repair,
    /// A peer has requested the value, because its own copy is unreadable. The fields are the peer,
    /// its link and its request ID.
    Peer(NodeId, Link, u64),
}

impl Purpose {
    /// Chooses whether the values of this read are cached. Client reads are cached because they
    /// tend to repeat; large scans evict nothing. No other read is cached; for example, a
    /// compare-and-set is about to overwrite the value that it reads.
    fn reading(&self, wanted: &[ValueRequest]) -> CachePolicy {
        let bytes: usize = wanted.iter().map(|wanted| wanted.value_bytes as usize).sum();
        match self {
            Purpose::Fetch(..) if wanted.len() == 1 || bytes < SCAN_BYTES_MIN => CachePolicy::Again,
            Purpose::Fetch(..) => CachePolicy::Scan,
            Purpose::Compare(_)
            | Purpose::Snapshot(_)
            | Purpose::History(_)
            | Purpose::Repair
            | Purpose::Peer(..) => CachePolicy::Once,
        }
    }

    /// Whether unreadable values are fetched from peers.
    fn may_fetch_from_peer(&self) -> bool {
        !matches!(self, Purpose::Peer(..))
    }

    /// Whether the value is needed to apply a log entry. The node cannot make progress without such
    /// a value.
    pub(crate) fn is_needed(&self) -> bool {
        matches!(self, Purpose::Compare(_))
    }
}

/// A completed disk read of values.
#[derive(Debug)]
pub(crate) struct Read {
    pub(crate) purpose: Purpose,
    pub(crate) wanted: Vec<ValueRequest>,
    pub(crate) results: Vec<Result<Bytes, ReadError>>,
}

/// A stored value that log entries compare against, as in a compare-and-set.
#[derive(Debug)]
struct ComparedValue {
    wanted: ValueRequest,
    /// The result of the disk read; `None` while the read is in flight. An error is reported only
    /// when an entry that needs the value is applied, which may never happen.
    value: Option<Result<Bytes, ReadError>>,
    /// The highest index of an entry that is known to need this value. The value is released after
    /// that entry is applied.
    index: u64,
}

/// Whether `value` has the length and checksum of the requested value.
pub(crate) fn is_wanted(wanted: &ValueRequest, value: &[u8]) -> bool {
    wanted.value_bytes as usize == value.len() && wanted.checksum == engine::crc(value)
}

/// Tracks the disk reads of values that are in flight. Also holds the loaded values that unapplied
/// entries compare against.
#[derive(Debug, Default)]
pub(crate) struct Values {
    /// The disk reads in flight, by ID. Each has its purpose and its list of values, which is
    /// needed to fetch unreadable ones from peers. The list is empty if the read itself serves a
    /// peer.
    reads: BTreeMap<u64, (Purpose, Vec<ValueRequest>)>,
    next: u64,
    compared: BTreeMap<Location, ComparedValue>,
    /// An upper bound on the bytes held in `compared`.
    compared_bytes: u64,
    superseded: SupersededValues,
}

impl Values {
    /// Starts a read of values.
    pub(crate) fn read<D: Disk>(
        &mut self,
        engine: &mut Engine<D>,
        purpose: Purpose,
        wanted: Vec<ValueRequest>,
    ) {
        let reading = purpose.reading(&wanted);
        self.next += 1;
        let again = if purpose.may_fetch_from_peer() { wanted.clone() } else { Vec::new() };
        self.reads.insert(self.next, (purpose, again));
        engine.read_values(self.next, wanted, reading);
    }

    /// Reads values for a client, or joins a read of the same values that is in flight. Equal
    /// watches wake up together, and thus read their previous values only once.
    pub(crate) fn fetch<D: Disk>(
        &mut self,
        engine: &mut Engine<D>,
        reply_to: ReplyTo,
        wanted: Vec<ValueRequest>,
    ) {
        for (purpose, values) in self.reads.values_mut().rev().take(JOINABLE_READS) {
            if let Purpose::Fetch(_, joined) = purpose
                && *values == wanted
            {
                return joined.push(reply_to);
            }
        }
        self.read(engine, Purpose::Fetch(reply_to, Vec::new()), wanted);
    }

    /// Completes the read `id`, and returns it with its results.
    pub(crate) fn ended(
        &mut self,
        id: u64,
        results: Vec<Result<Bytes, ReadError>>,
    ) -> Option<Read> {
        let (purpose, wanted) = self.reads.remove(&id)?;
        Some(Read { purpose, wanted, results })
    }

    /// How many values are being read for peers.
    fn peer_reads(&self) -> usize {
        self.reads.values().filter(|(purpose, _)| matches!(purpose, Purpose::Peer(..))).count()
    }

    /// Whether a client is waiting for values.
    pub(crate) fn has_fetches(&self) -> bool {
        self.reads.values().any(|(purpose, _)| matches!(purpose, Purpose::Fetch(..)))
    }

    /// Starts reading the stored values that a newly appended entry will probably compare against.
    /// They are then in memory when the entry at `index` is applied.
    fn prefetch<D: Disk>(
        &mut self,
        engine: &mut Engine<D>,
        state: &State,
        index: u64,
        payload: &[u8],
    ) {
        for wanted in state.values_to_prefetch(payload) {
            if self.compared_bytes < COMPARED_BYTES_MAX && !engine.reader().has(&wanted) {
                self.compare(engine, index, wanted);
            }
        }
    }

    /// Returns the stored values that are needed to apply the entry at `index`, such as the current
    /// value for a compare-and-set. If some are not loaded yet, starts reading them and returns
    /// `None`.
    pub(crate) fn loaded<D: Disk>(
        &mut self,
        engine: &mut Engine<D>,
        state: &State,
        index: u64,
        payload: &[u8],
    ) -> Result<Option<LoadedValues>, ReadError> {
        let mut loaded = LoadedValues::new();
        let mut is_complete = true;
        let all = state.values_to_load(payload);
        for wanted in all.iter().cloned() {
            let location = wanted.location;
            let value = match engine.reader().recent(&wanted) {
                Some(value) => Some(Ok(value)),
                None => self.compare(engine, index, wanted),
            };
            match value {
                Some(value) => drop(loaded.insert(location, value?)),
                None => is_complete = false,
            }
        }
        if !is_complete {
            return Ok(None);
        }
        // Whether this entry is already partly applied. If so, the locations of the stored values
        // that it compares against were recorded in an earlier event-loop turn, and must not be
        // recorded again.
        let is_begun = state.is_within_entry();
        for wanted in all.iter().filter(|_| !is_begun) {
            let revision = state.get(&wanted.key).map_or(0, |item| item.mod_revision);
            self.superseded.record(index, revision, wanted);
        }
        Ok(Some(loaded))
    }

    /// Locates the value that `revision` wrote to `key`, and returns a request to read it. The
    /// value can still be found after a compare-and-set has overwritten it.
    fn of_revision(&self, state: &State, key: &[u8], revision: u64) -> Option<ValueRequest> {
        let is_it = |item: &ItemRef<'_>| item.mod_revision == revision;
        let past = || state.versions(key, revision + 1).next().and_then(|(_, item)| item);
        let item = state.get(key).filter(is_it).or_else(|| past().filter(is_it));
        item.and_then(|item| item.value_request(key))
            .or_else(|| self.superseded.find(key, revision))
    }

    /// Forgets the disk locations of values that were overwritten by entries up to `index`. Every
    /// retained checkpoint must cover those entries; the engine may then reuse the locations.
    pub(crate) fn kept_from(&mut self, index: u64) {
        self.superseded.forget_upto(index);
    }

    /// Returns the stored value `wanted`, which the entry at `index` compares against. If the value
    /// is not loaded yet, returns `None` and ensures that a disk read is in flight.
    fn compare<D: Disk>(
        &mut self,
        engine: &mut Engine<D>,
        index: u64,
        wanted: ValueRequest,
    ) -> Option<Result<Bytes, ReadError>> {
        let location = wanted.location;
        if let Some(compared) = self.compared.get_mut(&location)
            && compared.wanted == wanted
        {
            compared.index = compared.index.max(index);
            return compared.value.clone();
        }
        self.compared_bytes += u64::from(wanted.value_bytes);
        let compared = ComparedValue { wanted: wanted.clone(), value: None, index };
        self.compared.insert(location, compared);
        self.read(engine, Purpose::Compare(location), vec![wanted]);
        None
    }

    /// Stores the result of a disk read for an entry that compares against the value. If the
    /// location has since been reused for another value, the result is dropped. A separate read is
    /// in flight for that other value.
    pub(crate) fn compare_arrived(&mut self, location: Location, value: Result<Bytes, ReadError>) {
        let is_it = |compared: &ComparedValue| {
            compared.value.is_none()
                && value.as_ref().map_or(true, |value| is_wanted(&compared.wanted, value))
        };
        if let Some(compared) = self.compared.get_mut(&location)
            && is_it(compared)
        {
            compared.value = Some(value);
        }
    }

    /// Frees the loaded values that are no longer needed, now that the entries up to `index` are
    /// applied.
    pub(crate) fn applied(&mut self, index: u64) {
        if !self.compared.is_empty() {
            self.compared.retain(|_, compared| compared.index > index || compared.value.is_none());
            let bytes = |compared: &ComparedValue| u64::from(compared.wanted.value_bytes);
            self.compared_bytes = self.compared.values().map(bytes).sum();
        }
    }

    /// Prefetches the stored values that newly appended entries compare against, such as the
    /// current value for a compare-and-set.
    pub(crate) fn prefetch_batches(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        batches: &[Batch],
    ) {
        let state = cx.state.read();
        for batch in batches.iter().filter(|batch| batch.kind() == Kind::Normal) {
            for (index, payload) in batch.entries() {
                self.prefetch(cx.engine, &state, index.0, &payload);
            }
        }
    }

    /// Serves a peer's request for the value of `key` at `revision`.
    pub(crate) fn serve(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        Requester { peer, link, id }: Requester,
        key: &[u8],
        revision: u64,
    ) {
        let state = cx.state.read();
        let is_behind = revision > state.revision() || state.is_quarantined();
        if is_behind || self.peer_reads() >= PEER_READS_MAX {
            // This node lags, is busy, or has a state that failed verification, so tell the peer to
            // retry.
            return cx.out.send(peer, link, Lane::Bulk, PeerMessage::ValueLater { id });
        }
        let purpose = Purpose::Peer(peer, link, id);
        match self.of_revision(&state, key, revision) {
            Some(wanted) => self.read(cx.engine, purpose, vec![wanted]),
            None => cx.out.send(peer, link, Lane::Bulk, PeerMessage::Value { id, value: None }),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use engine::disk::simulated::{SimDisk, SimFaults};
    use engine::{Identity, Options};
    use state::{Command, Expect};

    use super::*;
    use crate::testing::entry_of;

    #[test]
    fn clients_that_fetch_the_same_values_share_one_read() {
        let disk = SimDisk::new(1, SimFaults::none());
        let identity = Identity { node: 1, incarnation: 1, log_id: 1 };
        let opened = engine::open(disk.handle(), Path::new("sim"), Options::default(), identity);
        let (mut engine, mut values) = (opened.unwrap().engine, Values::default());
        for (client, slot) in [(1, 1), (2, 2), (3, 1)] {
            let (location, key) = (Location::new(slot, 1 << 16), Bytes::from_static(b"key"));
            let wanted = ValueRequest { location, key, value_bytes: 100, checksum: 7 };
            values.fetch(
                &mut engine,
                ReplyTo::new(crate::input::ClientId(client), 0),
                vec![wanted],
            );
        }
        assert_eq!(values.reads.len(), 2);
        let first = values.ended(1, Vec::new()).unwrap();
        assert!(matches!(first.purpose, Purpose::Fetch(_, joined) if joined.len() == 1));
    }

    /// Regression: while a node waited for a missing value, it prefetched values for all later
    /// entries without limit.
    #[test]
    fn prefetched_values_respect_the_memory_limit() {
        let disk = SimDisk::new(1, SimFaults::none());
        let identity = Identity { node: 1, incarnation: 1, log_id: 1 };
        let opened = engine::open(disk.handle(), Path::new("sim"), Options::default(), identity);
        let (mut engine, mut state) = (opened.unwrap().engine, State::new());
        let mut values = Values::default();
        let value = Bytes::from(vec![7; 1 << 20]);
        for index in 1..=40_u32 {
            let key = Bytes::from(index.to_le_bytes().to_vec());
            let put = entry_of(1, &Command::Put { key: key.clone(), value: value.clone() });
            let place = Location::new(index, 1 << 16);
            state.apply(index.into(), &put, place, &LoadedValues::new(), &mut Vec::new()).unwrap();
            let expect = Expect::Value(value.clone());
            let compare = entry_of(1, &Command::CompareAndSet { key, expect, value: None });
            values.prefetch(&mut engine, &state, 40, &compare);
        }
        assert_eq!(values.reads.len(), 32);
        values.applied(40);
        assert_eq!(values.compared_bytes, 32 << 20, "the reads are still in flight");
    }
}

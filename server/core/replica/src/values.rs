//! Reads values from disk: for comparisons in entries, for clients, and for snapshots.
//!
//! The outcome of an entry can depend on a stored value, as in a compare-and-set. This module calls
//! it a *compared value*. An entry is applied only once all of its compared values are loaded. For
//! commands on single keys, they are prefetched when the entry is appended. Each is read and
//! verified once, a few at a time, and only the prefix that decides its comparisons is kept.
//!
//! An unreadable value is fetched from a peer. If no member has a compared value, this node exits
//! rather than risk a different outcome than its peers.

use std::collections::BTreeMap;

use bytes::Bytes;
use engine::disk::Disk;
use engine::{CachePolicy, Engine, Location, ReadError, ValueRequest};
use raft::{Batch, Kind, Lane, SendId};
use state::{ComparedValue, ItemRef, LOG_KEYS, LoadedValues, LogValueRead, State};

use self::superseded::SupersededValues;
use crate::context::{Context, Requester};
use crate::input::{Outbox, ReplyTo};
use crate::peer_message::PeerMessage;

mod superseded;

/// Maximum number of concurrent value reads for peers. Further requests are told to retry.
const PEER_READS_MAX: usize = 16;

/// A client read of several values counts as a range scan if it has at least this many bytes. The
/// values of range scans share a part of the cache.
const SCAN_BYTES_MIN: usize = 64 << 10;

/// The number of most recent disk reads in flight that a new client read may join if it needs the
/// same values.
const JOINABLE_READS: usize = 8;

/// Memory limit for the stored values that are prefetched for entries, such as the current value
/// for a compare-and-set. Above the limit, an entry's values are loaded only when it is applied
/// (pitfall P39).
const COMPARED_BYTES_MAX: u64 = 32 << 20;

/// The entry that is next loads no further value once this many bytes are being read from disk, or
/// have been verified in the caches during this event-loop turn.
const LOADING_BYTES_MAX: u64 = 4 << 20;

/// The progress of loading the values that an entry compares.
#[derive(Debug)]
pub(crate) enum Loading {
    Done(LoadedValues),
    AwaitsDisk,
    /// This event-loop turn has verified enough cached values.
    AwaitsTurn,
}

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
    /// The values are copied out of sparse slots. The field is the number of the read.
    SparseValues(u64),
    /// The values are a run of the feed, or belong to it. The second field reads that run.
    Feed(FeedReader, ValueRequest),
    /// The values are small batches of a log that the leader merges. The field is the number of the
    /// read.
    Merge(u64),
    /// The values are the batches of extents that this node packs. The field is the number of the
    /// read.
    Pack(u64),
    /// The values are in a corrupt log file and are being checked for repair.
    Repair,
    /// A peer has requested the value, because its own copy is unreadable. The second field turns
    /// the values of an extent into the form that the peer stores.
    Peer(Requester, Option<Box<LogValueRead>>),
}

/// Who reads the feed.
#[derive(Debug)]
pub(crate) enum FeedReader {
    Client(ReplyTo),
    /// The field is the number of the read.
    Peer(u64),
}

impl Purpose {
    /// Chooses whether the values of this read are cached. Client reads are cached because they
    /// tend to repeat; large scans have a smaller allowance, and large pages of logs have none. No
    /// other read is cached; for example, a compare-and-set is about to overwrite the value that it
    /// reads.
    fn reading(&self, wanted: &[ValueRequest]) -> CachePolicy {
        let bytes: usize = wanted.iter().map(|wanted| wanted.value_bytes as usize).sum();
        let is_log = wanted.first().is_some_and(|first| first.key.starts_with(LOG_KEYS));
        match self {
            Purpose::Fetch(..) if is_log && bytes >= SCAN_BYTES_MIN => CachePolicy::Once,
            Purpose::Fetch(..) if wanted.len() == 1 || bytes < SCAN_BYTES_MIN => CachePolicy::Again,
            Purpose::Fetch(..) => CachePolicy::Scan,
            Purpose::Compare(_)
            | Purpose::Snapshot(_)
            | Purpose::History(_)
            | Purpose::SparseValues(_)
            | Purpose::Feed(..)
            | Purpose::Merge(_)
            | Purpose::Pack(_)
            | Purpose::Repair
            | Purpose::Peer(..) => CachePolicy::Once,
        }
    }

    /// Whether unreadable values are fetched from peers. A run of the feed is replaced as a whole.
    fn may_fetch_from_peer(&self) -> bool {
        !matches!(self, Purpose::Peer(..) | Purpose::Feed(..) | Purpose::SparseValues(_))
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
struct Load {
    wanted: ComparedValue,
    /// The value's prefix or the read error; `None` while the read is in flight. An error is
    /// reported only when an entry that needs the value is applied, which may never happen.
    value: Option<Result<Bytes, ReadError>>,
    /// The highest index of an entry that is known to need this value. The value is released after
    /// that entry is applied.
    index: u64,
}

impl Load {
    /// The memory of the prefix, or of the whole value while it is being read.
    fn bytes(&self) -> u64 {
        match &self.value {
            Some(value) => value.as_ref().map_or(0, |prefix| prefix.len() as u64),
            None => self.wanted.request.value_bytes.into(),
        }
    }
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
    compared: BTreeMap<Location, Load>,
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
        if matches!(purpose, Purpose::Feed(..)) {
            engine.read_history_values(self.next, wanted);
        } else {
            engine.read_values(self.next, wanted, reading);
        }
        self.reads.insert(self.next, (purpose, again));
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
        self.reads.values().any(|(purpose, _)| {
            matches!(purpose, Purpose::Fetch(..) | Purpose::Feed(FeedReader::Client(_), _))
        })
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
        let mut verified_bytes = 0;
        for wanted in state.values_to_prefetch(payload) {
            if self.compared_bytes >= COMPARED_BYTES_MAX || verified_bytes >= LOADING_BYTES_MAX {
                break;
            }
            if self.find_load(index, &wanted).is_some() {
                continue;
            }
            if engine.reader().has(&wanted.request) {
                verified_bytes += u64::from(wanted.request.value_bytes);
            } else {
                self.start_load(engine, index, wanted);
            }
        }
    }

    /// Continues to load the stored values that are needed to apply the entry at `index`, such as
    /// the current value for a compare-and-set.
    pub(crate) fn loaded<D: Disk>(
        &mut self,
        engine: &mut Engine<D>,
        state: &State,
        index: u64,
        payload: &[u8],
    ) -> Result<Loading, ReadError> {
        let all = state.values_to_compare(payload);
        let mut loaded = LoadedValues::new();
        let (mut reading_bytes, mut verified_bytes) = (0, 0);
        for wanted in &all {
            let (request, bytes) = (&wanted.request, u64::from(wanted.request.value_bytes));
            let load = self.find_load(index, wanted).map(|load| load.value.clone());
            if let Some(Some(Ok(prefix))) = load {
                loaded.insert(request.location, prefix);
            } else if reading_bytes.max(verified_bytes) >= LOADING_BYTES_MAX {
                break;
            } else if let Some(value) = engine.reader().recent(request) {
                verified_bytes += bytes;
                loaded.insert(request.location, wanted.prefix_of(value));
            } else if let Some(Some(Err(error))) = load {
                return Err(error);
            } else {
                reading_bytes += bytes;
                if load.is_none() {
                    self.start_load(engine, index, wanted.clone());
                }
            }
        }
        // Most entries need one attempt. Any other keeps what it has taken from the caches.
        if loaded.len() < all.len() || state.is_within_entry() {
            for wanted in &all {
                if let Some(value) = loaded.get(&wanted.request.location)
                    && !self
                        .find_load(index, wanted)
                        .is_some_and(|it| matches!(it.value, Some(Ok(_))))
                {
                    self.add_load(Load {
                        wanted: wanted.clone(),
                        value: Some(Ok(value.clone())),
                        index,
                    });
                }
            }
        }
        if loaded.len() < all.len() {
            return Ok(if reading_bytes > 0 { Loading::AwaitsDisk } else { Loading::AwaitsTurn });
        }
        // Whether this entry is already partly applied. If so, the locations of the stored values
        // that it compares against were recorded in an earlier event-loop turn, and must not be
        // recorded again.
        let is_begun = state.is_within_entry();
        for wanted in all.iter().filter(|_| !is_begun).map(|wanted| &wanted.request) {
            let revision = state.get(&wanted.key).map_or(0, |item| item.mod_revision);
            self.superseded.record(index, revision, wanted);
        }
        Ok(Loading::Done(loaded))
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

    /// Returns the load that provides `wanted`, and keeps it until the entry at `index` is applied.
    fn find_load(&mut self, index: u64, wanted: &ComparedValue) -> Option<&Load> {
        let load = self.compared.get_mut(&wanted.request.location)?;
        let is_cut = |value: &Bytes| {
            value.len() < wanted.prefix_bytes.min(wanted.request.value_bytes as usize)
        };
        if load.wanted.request != wanted.request
            || matches!(&load.value, Some(Ok(it)) if is_cut(it))
        {
            return None;
        }
        load.wanted.prefix_bytes = load.wanted.prefix_bytes.max(wanted.prefix_bytes);
        load.index = load.index.max(index);
        Some(load)
    }

    /// Starts the disk read of a value that the entry at `index` compares.
    fn start_load<D: Disk>(&mut self, engine: &mut Engine<D>, index: u64, wanted: ComparedValue) {
        self.read(engine, Purpose::Compare(wanted.request.location), vec![wanted.request.clone()]);
        self.add_load(Load { wanted, value: None, index });
    }

    fn add_load(&mut self, load: Load) {
        self.compared_bytes += load.bytes();
        self.compared.insert(load.wanted.request.location, load);
    }

    /// Stores the result of a disk read for an entry that compares against the value. If the
    /// location has since been reused for another value, the result is dropped. A separate read is
    /// in flight for that other value.
    pub(crate) fn compare_arrived(&mut self, location: Location, value: Result<Bytes, ReadError>) {
        if let Some(load) = self.compared.get_mut(&location)
            && load.value.is_none()
            && value.as_ref().map_or(true, |value| is_wanted(&load.wanted.request, value))
        {
            load.value = Some(value.map(|value| load.wanted.prefix_of(value)));
        }
    }

    /// Frees the loaded values that are no longer needed, now that the entries up to `index` are
    /// applied.
    pub(crate) fn applied(&mut self, index: u64) {
        if !self.compared.is_empty() {
            self.compared.retain(|_, compared| compared.index > index || compared.value.is_none());
            self.compared_bytes = self.compared.values().map(Load::bytes).sum();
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
        requester @ Requester { peer, link, id }: Requester,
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
        if let Some(wanted) = self.of_revision(&state, key, revision) {
            return self.read(cx.engine, Purpose::Peer(requester, None), vec![wanted]);
        }
        match state.log_value_for_peer(key, revision) {
            Some(mut extent) if !extent.read.wanted.is_empty() => {
                let wanted = std::mem::take(&mut extent.read.wanted);
                self.read(cx.engine, Purpose::Peer(requester, Some(extent.into())), wanted);
            }
            inline => {
                let value = inline.and_then(|extent| extent.finish(Vec::new()));
                cx.out.send(peer, link, Lane::Bulk, PeerMessage::Value { id, value });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use engine::disk::simulated::{SimDisk, SimFaults};
    use engine::{Identity, Options};
    use protocol::{Condition, Operation, Relation};
    use state::{Command, Expect, SUPPORTED_LEVEL, encode_operations, encode_raise};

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

    /// Regression: an entry read all of its compared values at once, and kept all of them whole.
    #[test]
    fn large_compared_values_are_read_once_and_a_few_at_a_time() {
        let disk = SimDisk::new(1, SimFaults::none());
        let identity = Identity { node: 1, incarnation: 1, log_id: 1 };
        let opened = engine::open(disk.handle(), Path::new("sim"), Options::default(), identity);
        let (mut engine, mut state) = (opened.unwrap().engine, State::new());
        let (mut values, value) = (Values::default(), Bytes::from(vec![7; 1 << 20]));
        let mut apply = |payload: Bytes| {
            let index = state.applied_index() + 1;
            let place = Location::new(index.try_into().unwrap(), 1 << 16);
            state.apply(index, &payload, place, &LoadedValues::new(), &mut Vec::new()).unwrap();
        };
        apply(encode_raise(0, SUPPORTED_LEVEL));
        let mut conditions = Vec::new();
        for key in (0..12).map(|number| Bytes::from(format!("{number}"))) {
            apply(entry_of(1, &Command::Put { key: key.clone(), value: value.clone() }));
            let (relation, value) = (Relation::Greater, Bytes::from_static(b"a"));
            conditions.push(Operation::Require(Condition::Value { key, relation, value }));
        }
        let operations = encode_operations(&conditions);
        let (payload, mut reads) = (entry_of(1, &Command::Transaction { operations }), Vec::new());
        let loaded = loop {
            if let Loading::Done(loaded) = values.loaded(&mut engine, &state, 14, &payload).unwrap()
            {
                break loaded;
            }
            reads.push(values.reads.len());
            while let Some((_, (Purpose::Compare(location), _))) = values.reads.pop_first() {
                values.compare_arrived(location, Ok(value.clone()));
            }
        };
        assert_eq!(reads, [4, 4, 4]);
        assert!(loaded.values().map(Bytes::len).eq([2; 12]));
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

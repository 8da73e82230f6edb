//! A state from a snapshot's bytes, which come in pieces of any size and are not trusted.
//!
//! A record is decoded once it is there whole; memory grows with the bytes received, never by a
//! length that they announce. What the state machine relies on is checked: order, limits, value
//! checksums, that every claim has its session, and at the end the state hash.
//!
//! A checkpoint of this node says where its long values lie. A peer's snapshot brings them: they are collected into
//! batches, which the driver puts into this node's segments of values; an item is added when its batch has a place there.
#![deny(clippy::indexing_slicing)]

use super::history::History;
use super::item::Item;
use super::key::Key;
use super::keys::KeysBuilder;
use super::snapshot::records::{
    Counts, Framing, Header, HeaderError, Kind, Past, Place, Problem, SNAPSHOT_VERSION,
    SNAPSHOT_VERSION_MIN,
};
use super::{FIRST_LEVEL, State};
use engine::{Location, ValueBatch};
use protocol::Expiry;

mod arrived;
mod decoders;
mod history;
mod items;
mod locks;
mod placing;
pub use arrived::Arrived;
use decoders::{Bounds, Decoders, Wait};
use history::HistoryBuilder;
use items::{Values, decode_item, decode_reader, decode_session, decode_stamp, fits_store};
use placing::{Placing, Ready};

/// Bytes that are not a snapshot, or not a sound one. Fetch it again, or take another.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RestoreError {
    /// The first bytes are not those of a snapshot.
    #[error("the data is not a state snapshot")]
    Magic,
    /// A snapshot of another version.
    #[error(
        "snapshot version {found} is outside the supported range {SNAPSHOT_VERSION_MIN} to \
         {SNAPSHOT_VERSION}; it was written by a different release"
    )]
    Version {
        /// The version that it names.
        found: u32,
    },
    /// The header is damaged.
    #[error("the snapshot header is corrupt: its checksum does not match")]
    HeaderChecksum,
    /// The header states a counter that cannot be.
    #[error("the snapshot header contains an invalid counter or revision")]
    Counter,
    /// Acquires are queued in a session but in no lock.
    #[error("{count} acquire requests in the snapshot are queued in a session but not on any lock")]
    Queued {
        /// How many.
        count: usize,
    },
    /// Keys that should have ended with a session.
    #[error("the snapshot has ephemeral keys of session {session}, which does not exist")]
    Orphans {
        /// Its number.
        session: u64,
    },
    /// The bytes end before the last item.
    #[error("the snapshot is truncated: at least {missing} items are missing")]
    Truncated {
        /// How many items were not seen whole.
        missing: u64,
    },
    /// Bytes follow the last item.
    #[error("the snapshot has trailing bytes after its last item")]
    Trailing,
    /// An item that cannot be.
    #[error("{kind} {number} of the snapshot is invalid: {problem}")]
    Item {
        /// Which kind of item.
        kind: &'static str,
        /// Its number among those of its kind, from 0.
        number: u64,
        /// What is wrong with it.
        problem: &'static str,
    },
    /// The values' lengths do not add up to what the header says.
    #[error(
        "the snapshot's large values add {found} bytes to a checkpoint, but its header specifies \
         {stated}"
    )]
    LocatedBytes {
        /// The sum in the header.
        stated: u64,
        /// The sum over the items.
        found: u64,
    },
    /// Each item may be sound, but they do not fit together.
    #[error("the items of the snapshot are inconsistent: {0}")]
    Items(&'static str),
    /// Every item is sound but together they are not the state that was written.
    #[error("the restored state has hash {found:032x}, but the snapshot specifies {stated:032x}")]
    Hash {
        /// The hash in the header.
        stated: u128,
        /// The hash of what was restored.
        found: u128,
    },
}

/// No counter gets there by counting; beyond it the next step could overflow.
const COUNTER_MAX: u64 = 1 << 63;

/// Builds a state from a snapshot.
pub struct Restorer {
    /// Received bytes that do not make a whole record yet.
    buffer: Vec<u8>,
    header: Option<Header>,
    /// Records that are still to come.
    left: Counts,
    state: State,
    /// None when all keys have come.
    keys: Option<KeysBuilder>,
    /// How many of them were changed since history began.
    recent: u64,
    history: Option<HistoryBuilder>,
    origin: Origin,
    /// Of a checkpoint's keys, where there are threads.
    decoders: Option<Decoders>,
    /// What was found to be wrong.
    failure: Option<RestoreError>,
}

/// Whose bytes they are.
enum Origin {
    /// This node's: values may be locations.
    Checkpoint,
    /// A peer's: values need a place.
    Peer(Placing),
}

impl Default for Restorer {
    fn default() -> Restorer {
        Restorer::new()
    }
}

impl Restorer {
    /// A restorer of a checkpoint of this node that has seen no bytes.
    pub fn new() -> Restorer {
        Restorer {
            buffer: Vec::new(),
            header: None,
            left: Counts::default(),
            state: State::new(),
            keys: None,
            recent: 0,
            history: None,
            origin: Origin::Checkpoint,
            decoders: None,
            failure: None,
        }
    }

    /// The same, with keys decoded on so many threads; with 0 on the caller's.
    pub fn on_threads(threads: usize) -> Restorer {
        let decoders = (threads > 0).then(|| Decoders::start(threads));
        Restorer { decoders, ..Restorer::new() }
    }

    /// A restorer of a peer's snapshot, whose values get a place in batches of about so many bytes.
    pub fn of_peer(batch_bytes_max: usize) -> Restorer {
        Restorer { origin: Origin::Peer(Placing::new(batch_bytes_max)), ..Restorer::new() }
    }

    /// Whether the next bytes are what [`Restorer::arrived`] gave before a restart, instead of the snapshot's.
    pub fn resumes(&mut self, is_resuming: bool) {
        if let Origin::Peer(placing) = &mut self.origin {
            placing.is_resuming = is_resuming;
        }
    }

    /// What has arrived of a peer's snapshot and has its place.
    pub fn arrived(&mut self) -> Option<&mut Arrived> {
        match &mut self.origin {
            Origin::Checkpoint => None,
            Origin::Peer(placing) => Some(&mut placing.arrived),
        }
    }

    /// Bytes of the snapshot that are not the state's.
    pub fn pass_over(&mut self, bytes: &[u8]) {
        if let Some(arrived) = self.arrived() {
            arrived.add(bytes);
        }
    }

    /// The next batch of values that needs a place.
    pub fn take_batch(&mut self) -> Option<ValueBatch> {
        match &mut self.origin {
            Origin::Checkpoint => None,
            Origin::Peer(placing) => placing.full.pop_front(),
        }
    }

    /// The oldest batch without a place lies here.
    pub fn placed(&mut self, place: Location) {
        if let Origin::Peer(placing) = &mut self.origin {
            placing.give_place(place);
        }
        if let Err(problem) = self.add_ready() {
            self.failure.get_or_insert(RestoreError::Items(problem));
        }
    }

    /// No bytes follow: what is left of the values becomes the last batch.
    pub fn seal(&mut self) {
        if let Origin::Peer(placing) = &mut self.origin {
            placing.end_batch();
        }
    }

    /// Whether every value has a place.
    pub fn is_placed(&self) -> bool {
        match &self.origin {
            Origin::Checkpoint => true,
            Origin::Peer(placing) => placing.is_done(),
        }
    }

    /// Takes the next bytes. After an error every later call reports it again.
    pub fn push(&mut self, bytes: &[u8]) -> Result<(), RestoreError> {
        if self.failure.is_none() {
            let mut buffer = std::mem::take(&mut self.buffer);
            buffer.extend_from_slice(bytes);
            let mut rest = buffer.as_slice();
            let taken = self.take_all(&mut rest).and_then(|()| self.take_stretches(Wait::No));
            self.failure = taken.err();
            // What is left stays where it is: a long value comes in many pieces.
            let taken_bytes = buffer.len() - rest.len();
            buffer.drain(..taken_bytes);
            self.buffer = buffer;
        }
        self.failure.clone().map_or(Ok(()), Err)
    }

    /// Ends the snapshot and gives the state, its hash compared with what the snapshot says.
    ///
    /// Requires: every value has a place.
    pub fn finish(mut self) -> Result<State, RestoreError> {
        if let Some(failure) = self.failure {
            return Err(failure);
        }
        assert!(self.is_placed(), "the driver places every batch before it ends the snapshot");
        self.take_last_stretches()?;
        self.end_keys();
        let Some(header) = self.header else {
            return Err(RestoreError::Truncated { missing: 1 });
        };
        match self.left.sum() {
            0 => {}
            missing => return Err(RestoreError::Truncated { missing }),
        }
        if !self.buffer.is_empty() {
            return Err(RestoreError::Trailing);
        }
        let waiting = self.state.locks.waiting();
        match self.state.sessions.queued_count().abs_diff(waiting) {
            0 => {}
            count => return Err(RestoreError::Queued { count }),
        }
        let (mortal, sessions) = (self.state.store.keys.mortal(), &self.state.sessions);
        let owned = mortal.range(Expiry::Session(1), Expiry::Session(u64::MAX >> 1));
        for (end, _) in owned {
            if let Expiry::Session(session) = end
                && sessions.view(session).is_none()
            {
                return Err(RestoreError::Orphans { session });
            }
        }
        let store = &mut self.state.store;
        let history = self.history.map(|history| history.finish(self.recent)).transpose();
        store.history = history.map_err(RestoreError::Items)?;
        let superseded = store.history.as_ref().map_or(0, History::located_bytes);
        let (stated, found) = (header.located_bytes, store.keys.located_bytes() + superseded);
        if stated != found {
            return Err(RestoreError::LocatedBytes { stated, found });
        }
        match self.state.hash() {
            found if found == header.hash => Ok(self.state),
            found => Err(RestoreError::Hash { stated: header.hash, found }),
        }
    }

    /// No key follows.
    fn take_last_stretches(&mut self) -> Result<(), RestoreError> {
        let bounds = self.bounds();
        if let Some(decoders) = &mut self.decoders {
            decoders.end(bounds);
        }
        self.take_stretches(Wait::Yes)
    }

    /// All keys have been added.
    fn end_keys(&mut self) {
        if let Some(keys) = self.keys.take() {
            (self.state.store.keys, self.recent) = keys.finish();
        }
    }

    fn bounds(&self) -> Bounds {
        let past = self.header.and_then(|header| header.past);
        let recent_from = past.map_or(u64::MAX, |past| past.kept_from);
        Bounds { revision: self.state.store.revision, recent_from }
    }

    /// Adds the stretches that other threads have decoded.
    fn take_stretches(&mut self, wait: Wait) -> Result<(), RestoreError> {
        let Some((decoders, keys)) = self.decoders.as_mut().zip(self.keys.as_mut()) else {
            return Ok(());
        };
        while let Some(decoded) = decoders.next(wait) {
            let added = decoded.and_then(|stretch| {
                let number = stretch.first_key;
                keys.push_stretch(stretch).map_err(|_| (number, OUT_OF_ORDER))
            });
            added.map_err(|(number, problem)| RestoreError::Item {
                kind: Kind::Key.name(),
                number,
                problem,
            })?;
        }
        Ok(())
    }

    /// Takes whole records until none is left; `rest` begins with the first that is not.
    fn take_all(&mut self, rest: &mut &[u8]) -> Result<(), RestoreError> {
        while !rest.is_empty() {
            let Some(header) = self.header else {
                let Some(bytes) = self.take_header(rest)? else { break };
                *rest = rest.get(bytes..).unwrap_or_default();
                continue;
            };
            let Some(kind) = self.left.next_kind() else { return Err(RestoreError::Trailing) };
            let number = header.counts.of(kind) - self.left.of(kind);
            let refuse = |kind: Kind| {
                let kind = kind.name();
                move |problem| RestoreError::Item { kind, number, problem }
            };
            let place = header.framing().find(&self.left, rest).map_err(refuse(kind))?;
            let Some(place) = place else { break };
            let Some(record) = rest.get(..place.head_bytes + place.bytes) else { break };
            if kind == Kind::Change {
                self.take_last_stretches()?;
            }
            self.take_record(record, place).map_err(refuse(place.kind))?;
            self.left.take(place.kind);
            *rest = rest.get(record.len()..).unwrap_or_default();
        }
        Ok(())
    }

    /// How long the header is, if it is there whole.
    fn take_header(&mut self, bytes: &[u8]) -> Result<Option<usize>, RestoreError> {
        let header = Header::decode(bytes).map_err(|error| match error {
            HeaderError::Magic => RestoreError::Magic,
            HeaderError::Version(found) => RestoreError::Version { found },
            HeaderError::Checksum => RestoreError::HeaderChecksum,
        })?;
        let Some(header) = header else { return Ok(None) };
        let Header { applied_index, time_ms, revision, grants, sessions_opened, .. } = header;
        let counters = [applied_index, time_ms, revision, grants, sessions_opened];
        let is_past_sound = match header.past {
            None => header.level == FIRST_LEVEL && header.counts.readers == 0,
            Some(Past { floor, kept_from }) => {
                header.level > FIRST_LEVEL
                    && floor <= revision
                    && matches!(kept_from.checked_sub(floor), Some(0 | 1))
            }
        };
        if counters.into_iter().any(|counter| counter > COUNTER_MAX) || !is_past_sound {
            return Err(RestoreError::Counter);
        }
        let state = &mut self.state;
        state.level = header.level;
        state.applied_index = applied_index;
        state.time_ms = time_ms;
        state.store.revision = revision;
        state.locks.grants = grants;
        state.sessions.opened = sessions_opened;
        self.history = header.past.map(|past| HistoryBuilder::new(past, revision));
        self.left = header.counts;
        self.header = Some(header);
        self.keys = Some(KeysBuilder::new(self.bounds().recent_from));
        self.pass_over(bytes.get(..header.bytes()).unwrap_or_default());
        Ok(Some(header.bytes()))
    }

    fn take_record(&mut self, record: &[u8], place: Place) -> Result<(), Problem> {
        let (_, body) = record.split_at_checked(place.head_bytes).expect("it is there whole");
        match place.kind {
            Kind::Reader => self.take_reader(body)?,
            Kind::Session => self.take_session(body)?,
            Kind::Lock => self.take_lock(body)?,
            Kind::Key | Kind::Former | Kind::Change => return self.take_item(place.kind, body),
            Kind::Stamp => return self.take_stamp(body),
        }
        self.pass_over(record);
        Ok(())
    }

    fn take_reader(&mut self, record: &[u8]) -> Result<(), Problem> {
        let (name, revision) = decode_reader(record)?;
        let State { readers, store, .. } = &mut self.state;
        if revision > store.revision {
            return Err("its position is beyond the current revision");
        }
        if readers.last().is_some_and(|last| *last >= name) {
            return Err(OUT_OF_ORDER);
        }
        readers.insert(name, revision);
        Ok(())
    }

    fn take_session(&mut self, record: &[u8]) -> Result<(), Problem> {
        let (id, session) = decode_session(record)?;
        let sessions = &mut self.state.sessions;
        if sessions.from(id).next().is_some() {
            return Err(OUT_OF_ORDER);
        }
        if id == 0 || id > sessions.opened {
            return Err("its ID was never assigned");
        }
        if session.nonce != 0 && sessions.has_nonce(session.nonce) {
            return Err("another session has the same nonce");
        }
        sessions.restore(id, session);
        Ok(())
    }

    fn take_lock(&mut self, record: &[u8]) -> Result<(), Problem> {
        let framing = self.header.map_or(Framing::Bare, |header| header.framing());
        let (name, lock) = locks::decode_lock(framing, record)?;
        let State { locks, sessions, .. } = &mut self.state;
        if locks.table.iter().next_back().is_some_and(|(last, _)| *last >= *name) {
            return Err(OUT_OF_ORDER);
        }
        locks::check_claims(&lock, locks, sessions)?;
        locks.restore(&name, lock);
        Ok(())
    }

    fn take_item(&mut self, kind: Kind, record: &[u8]) -> Result<(), Problem> {
        let bounds = self.bounds();
        if let Some(decoders) = &mut self.decoders
            && kind == Kind::Key
        {
            decoders.take(record, bounds);
            return Ok(());
        }
        let values = match &self.origin {
            Origin::Peer(placing) if !placing.is_resuming => Values::Here,
            Origin::Peer(_) | Origin::Checkpoint => Values::Located,
        };
        let decoded = decode_item(kind, record, values)?;
        fits_store(&decoded.item, bounds.revision)?;
        match &mut self.origin {
            Origin::Checkpoint if kind == Kind::Key => self.add_key(decoded.key, decoded.item),
            Origin::Checkpoint => self.add(Ready::Item(kind, Key::new(decoded.key), decoded.item)),
            Origin::Peer(placing) => {
                placing.add(kind, decoded);
                self.add_ready()
            }
        }
    }

    fn take_stamp(&mut self, record: &[u8]) -> Result<(), Problem> {
        let stamp = decode_stamp(record)?;
        match &mut self.origin {
            Origin::Checkpoint => self.add(Ready::Stamp(stamp)),
            Origin::Peer(placing) => {
                placing.add_stamp(stamp);
                self.add_ready()
            }
        }
    }

    /// Adds what has its place.
    fn add_ready(&mut self) -> Result<(), Problem> {
        let framing = self.header.map_or(Framing::Bare, |header| header.framing());
        while let Origin::Peer(placing) = &mut self.origin
            && let Some(ready) = placing.next(framing)
        {
            self.add(ready)?;
        }
        Ok(())
    }

    fn add_key(&mut self, key: &[u8], item: Item) -> Result<(), Problem> {
        let keys = self.keys.as_mut().ok_or(OUT_OF_ORDER)?;
        keys.push(key, item).map_err(|_| OUT_OF_ORDER)
    }

    fn add(&mut self, ready: Ready) -> Result<(), Problem> {
        if let Ready::Item(Kind::Key, key, item) = ready {
            return self.add_key(key.as_slice(), item);
        }
        self.end_keys();
        let history = self.history.as_mut().ok_or("the snapshot header declares no history")?;
        match ready {
            Ready::Item(Kind::Former, key, item) => history.add_former(key, item),
            Ready::Item(_, key, item) => history.add_change(&self.state.store.keys, &key, item),
            Ready::Stamp(stamp) => {
                history.add_stamp(stamp);
                Ok(())
            }
        }
    }
}

const OUT_OF_ORDER: Problem = "it is out of order";

//! Disaster recovery after quorum loss: converts the data directory of a stopped member into a
//! single-node cluster.
//!
//! The whole log is applied, including uncommitted entries. Writes that the other members committed
//! without this node are lost, although clients may have seen them. So the conversion closes all
//! sessions. It also advances revisions, fencing tokens and session ids far enough that none is
//! reused.
//!
//! The conversion has three steps. It can be interrupted at any point and run again:
//!
//! 1. Read and apply the log in memory. On failure the node keeps its log and its cluster. Its
//!    files may change as during any start: a repaired half of `META`, a corrupt checkpoint moved
//!    aside, a new log file.
//! 2. Write the new cluster to `META`. The record admits this node at the index after its last
//!    entry. A node that is started after this step does not lead, and [`is_interrupted`] detects
//!    why.
//! 3. Write a checkpoint of the new state at that index. It replaces the log, like a snapshot from
//!    a peer. The old data is discarded only after the checkpoint is durable.

use std::io;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use engine::bytes_reader::{Malformed, length_u32};
use engine::disk::open::{AnyDisk, Backend, OpenDiskError, open_disk};
use engine::keyring::Keyring;
use engine::{
    CachePolicy, CheckpointError, CheckpointOrigin, DirLock, Engine, EngineError, Entry, Event,
    FaultyRange, Identity, Location, LockWait, Meta, OnDamage, OpenError, Opened, Options,
    Position, ReadError, ValueRequest,
};
use raft::{Kind, LogIndex, NodeId, SnapshotMeta};
use replica::log_store::{MEMBERSHIP_KIND, UnknownKind, kind_of, log_id_of, position_of};
use replica::membership::{ClusterId, InitialMembership, LocalMembership, Member};
use replica::peer_message::encode_snapshot_meta;
use replica::{BodyError, Loader, Tuning, load_window, run_size};
use state::{
    ApplyError, ClockError, Command, CounterBound, EntryBuilder, LoadedValues, Origin, Runs, State,
    ViewProgress, encode_command,
};
use support::clock::Clock;
use support::random::random;
use thiserror::Error;

/// Maximum size of one batch of entries read from the log during the conversion.
const READ_BYTES: usize = 4 << 20;

/// Amount of checkpoint data encoded per step.
const PIECE_BYTES: usize = 64 << 10;

/// Maximum wait between two calls of `Engine::turn`, which drives the storage engine and must run
/// periodically even without I/O.
const TURN_TIMEOUT: Duration = Duration::from_millis(10);

/// Why the conversion to a single-node cluster failed.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ConversionError {
    /// The data directory cannot be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The I/O backend cannot be started.
    #[error(transparent)]
    Disk(#[from] OpenDiskError),
    /// A log operation failed.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// The node never belonged to a cluster, or its membership record is in a format that this
    /// release cannot read.
    #[error("META has no cluster membership that this release can read: {0}")]
    Charter(#[from] Malformed),
    /// The log has no entries to recover.
    #[error("the log is empty: this node has no data to recover")]
    Empty,
    /// Required log entries are corrupt.
    #[error(
        "log entries {first} to {last} are corrupt on this node; only another member can have \
         a copy"
    )]
    Damaged {
        /// The index of the first corrupt entry.
        first: u64,
        /// The index of the last corrupt entry.
        last: u64,
    },
    /// The newest checkpoint cannot be loaded.
    #[error("cannot load the checkpoint: {0}")]
    Checkpoint(#[from] BodyError),
    /// A read failed while a log entry was being applied. The unreadable data is either the entry
    /// or a stored value that the entry compares against.
    #[error("cannot apply log entry {index}: {source}")]
    Read {
        /// The index of the entry.
        index: u64,
        /// The read error.
        source: ReadError,
    },
    /// An entry has an unknown kind, so a newer release wrote it.
    #[error(transparent)]
    Kind(#[from] UnknownKind),
    /// An entry cannot be applied, usually because a newer release wrote it.
    #[error(transparent)]
    Apply(#[from] ApplyError),
    /// The checkpoint of the new state cannot be written.
    #[error("cannot write the checkpoint of the new cluster: {0}")]
    Write(#[from] CheckpointError),
    /// The clock cannot keep the new cluster from reusing revisions and fencing tokens.
    #[error(transparent)]
    Clock(#[from] ClockError),
    /// The operating system failed to provide random bytes.
    #[error("cannot generate random numbers: {0}")]
    Random(#[from] io::Error),
}

/// A summary of the new single-node cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NewCluster {
    /// The id of the only member.
    pub node: u64,
    /// The id of the new cluster.
    pub cluster: ClusterId,
    /// The index of the last entry in the old log.
    pub last: u64,
    /// The number of keys in the store.
    pub keys: usize,
    /// The revision at which the new cluster starts.
    pub revision: u64,
}

/// Converts the data directory of a stopped member into a single-node cluster. Blocks until done.
/// `on_wait` is passed to [`DirLock::acquire_with`].
pub fn convert(
    dir: &Path,
    on_wait: &mut dyn FnMut(&LockWait<'_>) -> ControlFlow<()>,
) -> Result<NewCluster, ConversionError> {
    convert_with(dir, CounterBound::Clock, None, on_wait)
}

/// Like [`convert`], with the operator's bound on the counters of earlier clusters, and the keys of
/// an encrypted directory.
pub fn convert_with(
    dir: &Path,
    bound: CounterBound,
    keyring: Option<&Arc<dyn Keyring>>,
    on_wait: &mut dyn FnMut(&LockWait<'_>) -> ControlFlow<()>,
) -> Result<NewCluster, ConversionError> {
    let _lock = DirLock::acquire_with(dir, on_wait)?;
    let Detached { meta, record, at, mut state } = detach(dir, bound, keyring)?;
    replace_log(dir, &meta, keyring, &mut state, at, &record)?;
    Ok(NewCluster {
        node: meta.node,
        cluster: record.founding.cluster_id(),
        last: at.index - 1,
        keys: state.keys(),
        revision: state.revision(),
    })
}

/// Whether [`convert`] was interrupted after it wrote the new cluster to `META`, but before it
/// replaced the log.
///
/// After such an interruption, `record` names this node (`me`) as the only initial member. The
/// record's admission index is also greater than `last`, the last index of the log. An empty log
/// does not indicate an interruption: a node that was just added or rebuilt has one too.
pub fn is_interrupted(record: &LocalMembership, me: Member, last: LogIndex) -> bool {
    record.founding.members() == [me] && last > LogIndex(0) && record.admitted > last
}

/// A half-finished conversion: `META` names the new single-node cluster, but the log is still that
/// of the old cluster.
struct Detached {
    meta: Meta,
    record: LocalMembership,
    /// The log position at which the new cluster starts.
    at: Position,
    state: State,
}

/// Steps 1 and 2 of the conversion: applies the log in memory, then writes the new cluster to
/// `META`.
fn detach(
    dir: &Path,
    bound: CounterBound,
    keyring: Option<&Arc<dyn Keyring>>,
) -> Result<Detached, ConversionError> {
    let meta = read_meta(dir)?;
    let former = LocalMembership::decode(&meta.application)?;
    let (last, mut state) = read_all(dir, &meta, keyring)?;
    let at = Position { index: last.index + 1, ..last };
    close_sessions(&mut state, at.index)?;
    state.recover_counters(bound, Clock::start().wall_ms())?;

    let incarnation = service::CertificateRule::mark_unified(u128::from_le_bytes(random()?));
    let founding = InitialMembership::new(vec![Member { id: NodeId(meta.node), incarnation }])?;
    let admitted = LogIndex(at.index);
    let record = LocalMembership { founding, admitted, doubt: None, discarded: None, ..former };
    let (disk, _) = open_disk(dir, Backend::Syscall)?;
    engine::change_meta(disk, dir, |meta| {
        meta.incarnation = incarnation;
        meta.application = record.encode();
    })?;
    Ok(Detached { meta, record, at, state })
}

fn read_meta(dir: &Path) -> Result<Meta, ConversionError> {
    let (disk, _) = open_disk(dir, Backend::Syscall)?;
    Ok(engine::read_meta(disk, dir)?)
}

/// Applies the whole log to the state from the newest checkpoint, or to an empty state. Returns the
/// index of the last entry with the highest known term, and the resulting state.
fn read_all(
    dir: &Path,
    meta: &Meta,
    keyring: Option<&Arc<dyn Keyring>>,
) -> Result<(Position, State), ConversionError> {
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let mut loader = Loader::on_threads(threads);
    let (disk, _) = open_disk(dir, Backend::Syscall)?;
    let Opened { engine, recovered } =
        engine::open_with(disk, dir, options(meta, keyring)?, identity(meta), &mut loader)?;
    let applied = recovered.checkpoint.map_or(0, |info| info.at.index);
    if let Some((first, last)) = first_missing(&recovered.faulty, applied) {
        return Err(ConversionError::Damaged { first, last });
    }
    let last = recovered.last;
    if last.index == 0 {
        return Err(ConversionError::Empty);
    }
    let window_thread = loader.window_thread();
    let mut state = match &recovered.checkpoint {
        Some(info) => loader.finish(info.at.index)?.1,
        None => State::new(),
    };
    let mut log = Log::new(engine);
    load_window(&mut state, &mut log.engine, window_thread);
    log.replay(&mut state, last.index)?;
    log.engine.close();
    let term = last.term.max(recovered.hard_state.term);
    Ok((Position { term, ..last }, state))
}

/// The first range of corrupt entries after `applied`. The checkpoint covers the entries up to
/// `applied`, so they are not needed.
fn first_missing(faulty: &[FaultyRange], applied: u64) -> Option<(u64, u64)> {
    let range = faulty.iter().find(|range| range.last > applied)?;
    Some((range.first.max(applied + 1), range.last))
}

/// Closes all sessions, which releases their locks. A client may already have released a lock in a
/// write that was lost with the other members. Such a stale lock would block other clients.
fn close_sessions(state: &mut State, index: u64) -> Result<(), ApplyError> {
    let (mut entry, mut encoded) = (EntryBuilder::new(), BytesMut::new());
    entry.begin(state.time_ms());
    for (session, ..) in state.sessions() {
        encoded.clear();
        encode_command(Origin::default(), &Command::SessionClose { session }, &mut encoded);
        entry.push(&encoded);
    }
    if entry.count() == 0 {
        state.set_applied_index(index);
        return Ok(());
    }
    // The entry that closes the sessions contains no values, so its log location is never read.
    let unused_location = Location::new(0, 0);
    state.apply(index, &entry.finish(), unused_location, &LoadedValues::new(), &mut Vec::new())
}

/// Step 3 of the conversion: writes the checkpoint that replaces the log.
fn replace_log(
    dir: &Path,
    meta: &Meta,
    keyring: Option<&Arc<dyn Keyring>>,
    state: &mut State,
    at: Position,
    record: &LocalMembership,
) -> Result<(), ConversionError> {
    let (disk, _) = open_disk(dir, Backend::Syscall)?;
    let mut log =
        Log::new(engine::open(disk, dir, options(meta, keyring)?, identity(meta))?.engine);
    // Delete any partially received snapshot, because it belongs to the old cluster.
    log.engine.drop_parts();
    let membership = record.founding.membership();
    log.write_checkpoint(state, &SnapshotMeta { last: log_id_of(at), membership })?;
    log.engine.close();
    Ok(())
}

fn options(meta: &Meta, keyring: Option<&Arc<dyn Keyring>>) -> Result<Options, ConversionError> {
    Ok(Options {
        slot_bytes: meta.slot_bytes,
        keyring: keyring.cloned(),
        // Disable garbage collection, which would invalidate the value locations in the loaded
        // state.
        clean_below_percent: 0,
        on_damage: OnDamage::HandUp,
        marked_kind: Some(MEMBERSHIP_KIND),
        seed: [u64::from_le_bytes(random()?), u64::from_le_bytes(random()?)],
        ..Options::default()
    })
}

fn identity(meta: &Meta) -> Identity {
    Identity { node: meta.node, incarnation: meta.incarnation, log_id: meta.log_id }
}

/// A blocking wrapper around an open log.
struct Log {
    engine: Engine<AnyDisk>,
    clock: Clock,
    events: Vec<Event>,
}

impl Log {
    fn new(engine: Engine<AnyDisk>) -> Log {
        Log { engine, clock: Clock::start(), events: Vec::new() }
    }

    /// Drives the engine until `pick` accepts an event.
    fn wait_for<T>(&mut self, pick: impl Fn(Event) -> Option<T>) -> Result<T, EngineError> {
        loop {
            self.engine.turn(self.clock.now().0, &mut self.events)?;
            if let Some(picked) = self.events.drain(..).find_map(&pick) {
                return Ok(picked);
            }
            self.engine.wait(Some(TURN_TIMEOUT));
        }
    }

    /// Applies every entry up to `last`.
    fn replay(&mut self, state: &mut State, last: u64) -> Result<(), ConversionError> {
        while state.applied_index() < last {
            let first = state.applied_index() + 1;
            self.engine.read_entries(0, first, last, READ_BYTES);
            let entries = self.wait_for(|event| {
                if let Event::Entries { result, .. } = event { Some(result) } else { None }
            })?;
            let entries =
                entries.map_err(|source| ConversionError::Read { index: first, source })?;
            for entry in entries {
                self.apply(state, &entry)?;
            }
            self.engine.forget_locations_upto(state.applied_index());
        }
        Ok(())
    }

    fn apply(&mut self, state: &mut State, entry: &Entry) -> Result<(), ConversionError> {
        let Entry { index, kind, payload, .. } = entry;
        if kind_of(*kind).ok_or(UnknownKind { index: *index, kind: *kind })? != Kind::Normal {
            state.set_applied_index(*index);
            return Ok(());
        }
        let loaded = self.load(state.values_to_load(payload));
        let loaded = loaded?.map_err(|source| ConversionError::Read { index: *index, source })?;
        let place =
            self.engine.location(*index).expect("an entry read from the log has a location");
        Ok(state.apply(*index, payload, place, &loaded, &mut Vec::new())?)
    }

    /// Reads the requested values from the log. An entry needs them if its commands compare against
    /// stored values, as a compare-and-set does.
    fn load(
        &mut self,
        wanted: Vec<ValueRequest>,
    ) -> Result<Result<LoadedValues, ReadError>, EngineError> {
        if wanted.is_empty() {
            return Ok(Ok(LoadedValues::new()));
        }
        let locations: Vec<Location> = wanted.iter().map(|wanted| wanted.location).collect();
        self.engine.read_values(0, wanted, CachePolicy::Once);
        let results = self.wait_for(|event| {
            if let Event::Values { results, .. } = event { Some(results) } else { None }
        })?;
        let values = locations.into_iter().zip(results);
        Ok(values.map(|(location, value)| Ok((location, value?))).collect())
    }

    /// Writes the runs of the changes that the replay has moved from the window to the feed. On a
    /// full disk, it gives up the feed instead.
    fn write_backlog(&mut self, state: &mut State) -> Result<(), EngineError> {
        let size = run_size(&self.engine, &Tuning::default());
        while state.feed().has_backlog()
            && let Some(unwritten) = state.feed().unwritten(0, u64::MAX)
        {
            for run in unwritten.encode(size) {
                let (batch, offset) = Runs::batch_of(&run);
                let id = self.engine.append_history_values(batch);
                let location = self.wait_for_location()?;
                self.engine.commit_history_values(id);
                let Some(location) = location else {
                    tracing::warn!("the disk is full: discarding the history on disk");
                    state.discard_runs();
                    return Ok(());
                };
                state.runs_mut().insert(run, location.plus(offset));
            }
        }
        Ok(())
    }

    /// Returns the location of the queued batch once it is durable, or `None` if the disk is full.
    fn wait_for_location(&mut self) -> Result<Option<Location>, EngineError> {
        while !self.engine.is_short_of_slots() {
            self.engine.turn(self.clock.now().0, &mut self.events)?;
            for event in self.events.drain(..) {
                if let Event::ValuesPlaced { location, .. } = event {
                    return Ok(Some(location));
                }
            }
            self.engine.wait(Some(TURN_TIMEOUT));
        }
        Ok(None)
    }

    /// Writes a checkpoint, and waits until it is durable and verified.
    fn write_checkpoint(
        &mut self,
        state: &mut State,
        meta: &SnapshotMeta,
    ) -> Result<(), ConversionError> {
        let origin = CheckpointOrigin::Installed;
        let mut piece = Vec::new();
        encode_snapshot_meta(meta, &mut piece);
        piece.splice(..0, length_u32(piece.len()).to_le_bytes());
        self.write_backlog(state)?;
        state.trim(u64::MAX);
        state.view_begin();
        let slots = self.engine.value_slots(state.view_slots().to_vec());
        let bytes = state.view_bytes_estimate() + piece.len() as u64;
        self.engine.checkpoint_begin(position_of(meta.last), origin, bytes, slots)?;
        let (mut pushed, mut is_encoded) = (0, false);
        loop {
            self.engine.turn(self.clock.now().0, &mut self.events)?;
            for event in self.events.drain(..) {
                if let Event::CheckpointFailed { error, .. } = event {
                    return Err(error.into());
                }
                if matches!(event, Event::CheckpointDurable { .. }) {
                    return Ok(());
                }
            }
            let room = self.engine.checkpoint_room(origin);
            if room == 0 {
                self.engine.wait(Some(TURN_TIMEOUT));
                continue;
            }
            let end = piece.len().min(pushed + room);
            self.engine.checkpoint_push(origin, &piece[pushed..end]);
            pushed = end;
            if pushed == piece.len() && is_encoded {
                self.engine.checkpoint_finish(origin);
            } else if pushed == piece.len() {
                piece.clear();
                pushed = 0;
                is_encoded = state.view_next(PIECE_BYTES, &mut piece) == ViewProgress::Done;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use engine::{Append, Check, Damage, HardState, Hole};
    use replica::log_store::kind_code;
    use state::{ValueRef, Wait};

    use super::*;
    use crate::config::NodeConfig;
    use crate::lifecycle::{NodeError, run};
    use crate::shutdown::Stop;

    const NODE: u64 = 2;
    const LONG: &[u8] = &[b'v'; 1000];

    fn convert_now(dir: &Path) -> Result<NewCluster, ConversionError> {
        convert(dir, &mut |_| ControlFlow::Continue(()))
    }

    fn entry(index: u64, commands: &[(Origin, Command)]) -> Entry {
        let (mut builder, mut encoded) = (EntryBuilder::new(), BytesMut::new());
        builder.begin(index);
        for (origin, command) in commands {
            encoded.clear();
            encode_command(*origin, command, &mut encoded);
            builder.push(&encoded);
        }
        Entry { index, term: 3, kind: kind_code(Kind::Normal), payload: builder.finish() }
    }

    fn put(key: &'static str, value: &'static [u8]) -> (Origin, Command) {
        let (key, value) = (Bytes::from(key), Bytes::from_static(value));
        (Origin::default(), Command::Put { key, value })
    }

    /// Creates the data directory of a crashed member of a three-node cluster. The log contains a
    /// session that holds a lock. It also contains a value that is too long to be kept in memory.
    fn member_of_three(dir: &Path) {
        let member = |id| Member { id: NodeId(id), incarnation: u128::from(id) };
        let founding = InitialMembership::new([1, NODE, 3].map(member).to_vec()).unwrap();
        let identity = Identity { node: NODE, incarnation: member(NODE).incarnation, log_id: 9 };
        let options = Options { slot_bytes: 8 << 20, ..Options::default() };
        let _lock = DirLock::acquire(dir).unwrap();
        let (disk, _) = open_disk(dir, Backend::Syscall).unwrap();
        let mut log = Log::new(engine::open(disk, dir, options, identity).unwrap().engine);
        log.engine.set_application_meta(LocalMembership::initial(founding).encode()).unwrap();
        let open = Command::SessionOpen { ttl_ms: 10_000, nonce: 1, label: Bytes::new() };
        let held = Origin { session: 1, sequence: 1, lowest_unanswered: 1 };
        let acquire = Command::acquire(Bytes::from("lock"), Wait::Try);
        let entries = vec![
            entry(1, &[put("short", b"1"), put("long", LONG)]),
            entry(2, &[(Origin::default(), open), (held, acquire)]),
            entry(3, &[put("short", b"2")]),
        ];
        let hard_state = Some(HardState { term: 4, vote: 3 });
        log.engine.append(Append { write: 1, hard_state, entries, ..Append::default() });
        log.wait_for(|event| matches!(event, Event::Durable { .. }).then_some(())).unwrap();
        log.engine.close();
    }

    /// Starts the node and stops it immediately.
    fn start(dir: &Path) -> Result<(), NodeError> {
        let peers = "1=127.0.0.1:1,2=127.0.0.1:2,3=127.0.0.1:3";
        let flags = [
            ("id", NODE.to_string()),
            ("peers", peers.to_owned()),
            ("data", dir.display().to_string()),
            ("slot-bytes", "8MiB".to_owned()),
        ];
        let config = NodeConfig::load(None, |_| None, &flags).unwrap();
        let any = "127.0.0.1:0".to_owned();
        let config = NodeConfig { listen: any.clone(), peer_listen: any, ..config };
        let (handle, stop) = Stop::manual();
        drop(handle);
        run(&config, stop)
    }

    #[test]
    fn conversion_keeps_data_and_reuses_no_counter() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        member_of_three(dir);
        let converted = convert_now(dir).unwrap();
        assert_eq!((converted.node, converted.last, converted.keys), (NODE, 3, 2));
        start(dir).unwrap();

        let meta = read_meta(dir).unwrap();
        let (last, state) = read_all(dir, &meta, None).unwrap();
        assert!(last.index >= 4);
        assert_eq!((state.sessions_count(), state.locks_count()), (0, 0));
        assert!(state.revision() >= converted.revision && converted.revision > 1 << 40);
        assert!(state.grants() > 1 << 40);
        assert_eq!(state.get(b"short").unwrap().value, ValueRef::Inline(b"2"));
        let ValueRef::At(location) = state.get(b"long").unwrap().value else {
            panic!("a long value is stored in the log")
        };
        let (key, checksum) = (Bytes::from("long"), crc32fast::hash(LONG));
        let wanted = ValueRequest { location, key, value_bytes: 1000, checksum };
        let (disk, _) = open_disk(dir, Backend::Syscall).unwrap();
        let options = options(&meta, None).unwrap();
        let mut log = Log::new(engine::open(disk, dir, options, identity(&meta)).unwrap().engine);
        assert_eq!(log.load(vec![wanted]).unwrap().unwrap()[&location], LONG);
    }

    /// After an interrupted conversion to a single-node cluster, the node has the log of the old
    /// cluster and the cluster ID of the new one.
    #[test]
    fn interrupted_conversion_blocks_startup_and_can_be_repeated() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        member_of_three(dir);
        detach(dir, CounterBound::Clock, None).map(drop).unwrap();
        assert!(matches!(start(dir), Err(NodeError::CutOff { .. })));
        assert_eq!(convert_now(dir).unwrap().keys, 2);
        start(dir).unwrap();
    }

    #[test]
    fn each_conversion_gets_a_new_cluster_id() {
        let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let clusters = dirs.each_ref().map(|dir| {
            member_of_three(dir.path());
            convert_now(dir.path()).unwrap().cluster
        });
        assert_ne!(clusters[0], clusters[1]);
    }

    #[test]
    fn corrupt_entries_covered_by_the_checkpoint_are_ignored() {
        let damage = Damage {
            slot: 0,
            offset: 4096,
            seq: 5,
            indices: Some((11, 14)),
            check: Check::Magic,
            proof: None,
        };
        let hole = Hole { damage, end: 8192, last_seq: 5 };
        let (before, after) = (Position::default(), Position::default());
        let faulty = [FaultyRange { first: 11, last: 14, terms: Vec::new(), before, after, hole }];
        let missing = [10, 12, 14].map(|applied| first_missing(&faulty, applied));
        assert_eq!(missing, [Some((11, 14)), Some((13, 14)), None]);
    }

    #[test]
    fn directory_without_entries_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        member_of_three(dir);
        let (disk, _) = open_disk(dir, Backend::Syscall).unwrap();
        engine::change_meta(disk, dir, |meta| meta.log_id += 1).unwrap();
        assert!(matches!(convert_now(dir), Err(ConversionError::Empty)));
    }
}

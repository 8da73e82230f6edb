//! The replica: a single-threaded event loop that joins the Raft core, the log and the state
//! machine.
//!
//! One iteration of the loop is a *turn*. A turn handles the inputs that have arrived, advances
//! time, and executes the Raft core's output. It never blocks and reads no clock, so the simulator
//! drives exactly the production code.
//!
//! Three rules fix the order within a turn:
//! - Disk completions come first, because they unblock acknowledgements and commits.
//! - Ticks come after messages, so that a process pause does not look like a silent leader.
//! - Committed entries are applied, and visible to every connection, before their replies are sent.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

use engine::disk::Disk;
use engine::{Engine, EngineError, Event, Recovered};
use parking_lot::RwLock;
use raft::{
    Batch, LoadId, LogId, LogIndex, Membership, Micros, Raft, Ready, RecoverError, SnapshotMeta,
};
use state::bytes_reader::Malformed;
use state::{Applied, ApplyBudget, ApplyError, EntryBuilder, State};
use thiserror::Error;

use crate::audit::AuthenticationAudit;
use crate::log_store::{StoredError, UnknownKind, stored_of};
use crate::membership::{ClusterId, LocalMembership};

mod answers;
mod apply;
mod audit;
pub mod bootstrap;
mod checkpoints;
mod cleanable;
mod disk;
mod doubt;
mod forwarder;
#[cfg(feature = "simulated")]
pub mod fuzzing;
mod history;
mod input;
mod levels;
mod log_repair;
pub mod log_store;
mod members;
pub mod membership;
#[cfg(test)]
mod mutant_tests;
mod outstanding;
pub mod peer_message;
mod peers;
mod proposals;
mod reads;
mod ready;
mod report;
mod restore;
mod revision_pins;
mod self_check;
mod sessions;
mod shutdown;
#[cfg(feature = "simulated")]
pub mod simulated;
mod snapshots;
mod space;
mod status;
mod superseded;
mod time;
mod took;
mod value_fetch;
mod value_repair;
mod values;
mod waiters;
mod watches;

use checkpoints::Checkpointer;
pub use cleanable::Cleanable;
use forwarder::{Forwarder, Requester};
pub use history::HistoryLimits;
pub use input::{AcquireWait, Answer, ClientId, Input, MembersRequest, Outbox, Proposal, ReplyTo};
use levels::Levels;
use log_repair::LogRepair;
use members::CatchUp;
pub use membership::KnownNodes;
pub use peer_message::SpaceNeed;
use peers::Peers;
use reads::{Reads, SoleVoter};
pub use report::{Check, Counters, Report, ReportTo};
pub use restore::{BodyError, BodyReader, Loader};
use revision_pins::RevisionPins;
use self_check::SelfCheck;
pub use self_check::{Finding, StateReloads};
use sessions::Deadlines;
use shutdown::Stop;
use snapshots::{Backoff, Receiver, Senders};
use space::Space;
use time::ClusterTime;
pub use took::LatencyBreakdown;
use took::StageTimes;
use value_fetch::ValueFetches;
use value_repair::ValueRepair;
use values::Values;
use waiters::{Waiter, Waiters};
use watches::Watches;

/// Approximate limit on the entry bytes applied per turn. Heartbeats wait for the end of a turn,
/// and during replay the next entries are read between turns.
const TURN_APPLY_BYTES: u64 = 1 << 20;

/// Approximate limit on the keys deleted per turn: a few milliseconds of work.
const TURN_KEYS: u64 = 4_096;

/// The configuration of a replica.
#[derive(Clone, Debug)]
pub struct ReplicaOptions {
    /// The Raft core's limits and timing.
    pub raft: raft::Config,
    /// Log bytes between two checkpoints.
    pub checkpoint_interval_bytes: u64,
    /// History retention limits. With `None`, the leader keeps all history while there is disk
    /// space.
    pub history: Option<HistoryLimits>,
    /// The client address that this node advertises.
    pub advertise: String,
    /// The cluster ID, reported in status.
    pub cluster_id: ClusterId,
    /// Seed for the Raft core's election timeouts.
    pub seed: u64,
}

/// A fatal replica error. No further request is acknowledged after it.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ReplicaError {
    /// The storage engine failed.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// A membership in the log cannot be decoded.
    #[error("invalid membership at entry {index}: {source}")]
    Members {
        /// The log index at which the membership was read.
        index: LogIndex,
        /// The decoding error.
        source: Malformed,
    },
    /// The cluster's feature level is higher than this release supports.
    #[error(
        "the cluster has feature level {level}, and this release supports levels up to {supported}: start this node with the release that the other members run"
    )]
    Level {
        /// The cluster's feature level.
        level: u16,
        /// The highest level that this release supports.
        supported: u16,
    },
    /// The stored Raft state is inconsistent.
    #[error("the stored Raft state is inconsistent: {0}")]
    Recover(#[from] RecoverError),
    /// The recovered log cannot be converted to Raft state.
    #[error(transparent)]
    Stored(#[from] StoredError),
    /// A committed entry cannot be decoded.
    #[error("committed entry {index} cannot be applied: {source}")]
    Apply {
        /// Index of the entry.
        index: LogIndex,
        /// The state machine's error.
        source: ApplyError,
    },
    /// A value that an entry compares is unreadable on every member.
    #[error(
        "cannot apply entry {index}: it compares a value that this node cannot read and no other \
         member still has: {source}; if the other members are healthy, run `holdfast member \
         rebuild` to rebuild this node from them"
    )]
    Value {
        /// Index of the entry.
        index: u64,
        /// The local read error.
        source: engine::ReadError,
    },
    /// The in-memory state is corrupt. The caller should start a new replica, which reloads it.
    #[error("this node's in-memory state failed verification: {finding}")]
    Quarantined {
        /// How the corruption was detected.
        finding: Finding,
        /// The reload history to pass to the next replica.
        renewals: StateReloads,
    },
    /// The state differs from the majority's, even after a reload.
    #[error(
        "at entry {index} this node's state differs from that of a majority of the members, even \
         after reloading from its checkpoint and log; run `holdfast member rebuild` to rebuild \
         this node from its peers"
    )]
    Minority {
        /// The index at which the state hashes were compared.
        index: LogIndex,
    },
    /// No majority agrees on the state, even after a reload.
    #[error(
        "at entry {index} no majority of the members agrees on the state, even after all have \
         reloaded it, so the correct state is unknown: stop all nodes and keep their data \
         directories; then restore a backup, or run `holdfast member force-new-cluster` on the node whose \
         data is correct"
    )]
    Split {
        /// The index at which the state hashes were compared.
        index: LogIndex,
    },
    /// A stored entry cannot be read back.
    #[error("cannot read a stored entry: {0}")]
    Read(String),
    /// A stored entry has an unknown kind.
    #[error(transparent)]
    Kind(#[from] UnknownKind),
    /// The checkpoint cannot be read.
    #[error("checkpoint at index {index}: {reason}")]
    Checkpoint {
        /// The checkpoint's log index.
        index: u64,
        /// Why the checkpoint cannot be read.
        reason: String,
    },
}

/// One node's replica. The module documentation describes its event loop.
pub struct Replica<D: Disk, O: Outbox> {
    /// Dropped first, so that no read bypasses the replica after the log is closed.
    alone: SoleVoter,
    options: ReplicaOptions,
    raft: Raft,
    engine: Engine<D>,
    state: Arc<RwLock<State>>,
    out: O,
    /// The last applied entry.
    applied: LogId,
    /// The last log index at startup. The node is replaying until it has applied this index.
    replay_upto: LogIndex,
    /// `replay_upto`, published to connections; see [`Replica::known_from`].
    known_from: Arc<AtomicU64>,
    /// Incremented when permissions change; see [`Replica::rights_changes`].
    rights_changes: Arc<AtomicU64>,
    /// The state's permissions version that was last published to connections.
    rights_told: u64,
    authentication: AuthenticationAudit,
    /// Whether the last turn made progress on the replay.
    has_replayed: bool,
    /// Committed entries that wait for their log location, a compared value, or the next turn's
    /// budget.
    committed: VecDeque<Batch>,
    /// The apply budget left in this turn. Each turn starts with `turn_portion`.
    portion: ApplyBudget,
    turn_portion: ApplyBudget,
    /// Entry bytes applied in this turn.
    applied_bytes: u64,
    values: Values,
    fetches: ValueFetches,
    value_repair: ValueRepair,
    /// Earliest time at which a leader that cannot apply an entry may transfer leadership again.
    hands_over_from: Micros,
    log_repair: LogRepair,
    /// Raft loads of entries that a peer needs and this node cannot read.
    unreadable: Vec<LoadId>,
    /// This node's membership record, as persisted.
    charter: LocalMembership,
    /// Retry time after the disk was too full to record the end of recovery.
    doubts_until: Option<Micros>,
    catching_up: Option<CatchUp>,
    levels: Levels,
    self_check: SelfCheck,
    counters: Counters,
    stage_times: StageTimes,
    /// When the leader next checks the history retention limits.
    history_due: Micros,
    /// When the leader next checks for expired keys.
    expiry_due: Micros,
    revision_pins: RevisionPins,
    /// Whether all compacted changes have been freed.
    is_trimmed: bool,
    next_tick: Micros,
    now: Micros,
    /// The arrival time assumed for this turn's inputs, which may have queued during the previous
    /// turn.
    arrived: Micros,
    has_waited: bool,
    /// The timestamp for new entries; see [`ClusterTime`].
    wall_ms: u64,
    time: ClusterTime,
    entry: EntryBuilder,
    entry_waiters: Vec<Option<Waiter>>,
    /// The forwarded commands in the open entry, with their positions.
    entry_requesters: Vec<(u32, Requester)>,
    waiters: Waiters,
    forwarder: Forwarder,
    watches: Watches,
    reads: Reads,
    deadlines: Deadlines,
    peers: Peers,
    checkpointer: Checkpointer,
    senders: Senders,
    receiver: Option<Receiver>,
    /// When a partial snapshot without a sender is discarded. If unset, the next tick sets it.
    cut_off_until: Option<Micros>,
    /// Backoff after a snapshot install ran out of space.
    backoff: Backoff,
    space: Space,
    /// The disk's progress counter at the last tick.
    disk_done: u64,
    ready: Ready,
    events: Vec<Event>,
    outcomes: Vec<Applied>,
    stop: Stop,
    /// The latest time at which a requested shutdown begins.
    stops_by: Option<Micros>,
}

impl<D: Disk, O: Outbox> Replica<D, O> {
    /// Creates a replica from a recovered log. `loader` must be the checkpoint sink that was passed
    /// to the engine's open.
    pub fn new(
        options: ReplicaOptions,
        mut engine: Engine<D>,
        (recovered, loader): (&Recovered, Loader),
        charter: &LocalMembership,
        out: O,
    ) -> Result<Replica<D, O>, ReplicaError> {
        let (snapshot, state) = load_state(loader, recovered, charter.founding.membership())?;
        let (applied, time) = (snapshot.last, ClusterTime::restored(state.time_ms()));
        let stored = stored_of(recovered, snapshot, charter.doubt)?;
        let raft = raft::Config { stands_from: charter.admitted, ..options.raft.clone() };
        let raft = Raft::recover(raft, stored, options.seed)?;
        let authentication = AuthenticationAudit::new(state.access_control().is_enforced());
        let receiver = Receiver::of_parts(&mut engine, options.raft.entry_bytes_max as usize);
        let mut replica = Replica {
            raft,
            engine,
            state: Arc::new(RwLock::new(state)),
            out,
            applied,
            replay_upto: LogIndex(recovered.last.index),
            known_from: Arc::new(AtomicU64::new(recovered.last.index.max(1))),
            rights_changes: Arc::default(),
            rights_told: 0,
            authentication,
            has_replayed: false,
            committed: VecDeque::new(),
            portion: ApplyBudget::new(TURN_KEYS),
            turn_portion: ApplyBudget::new(TURN_KEYS),
            applied_bytes: 0,
            values: Values::default(),
            fetches: ValueFetches::default(),
            value_repair: ValueRepair::default(),
            hands_over_from: Micros(0),
            log_repair: LogRepair::default(),
            unreadable: Vec::new(),
            charter: charter.clone(),
            doubts_until: None,
            catching_up: None,
            levels: Levels::default(),
            self_check: SelfCheck::default(),
            counters: Counters::default(),
            stage_times: StageTimes::default(),
            history_due: Micros(0),
            expiry_due: Micros(0),
            revision_pins: RevisionPins::default(),
            is_trimmed: true,
            next_tick: Micros(0),
            now: Micros(0),
            arrived: Micros(0),
            has_waited: false,
            wall_ms: 0,
            time,
            entry: EntryBuilder::default(),
            entry_waiters: Vec::new(),
            entry_requesters: Vec::new(),
            waiters: Waiters::default(),
            forwarder: Forwarder::default(),
            watches: Watches::default(),
            reads: Reads::default(),
            alone: SoleVoter::default(),
            deadlines: Deadlines::default(),
            peers: Peers::default(),
            checkpointer: Checkpointer::new(options.checkpoint_interval_bytes),
            senders: Senders::default(),
            receiver,
            cut_off_until: None,
            backoff: Backoff::default(),
            space: Space::default(),
            disk_done: 0,
            ready: Ready::default(),
            events: Vec::new(),
            outcomes: Vec::new(),
            stop: Stop::No,
            stops_by: None,
            options,
        };
        replica.handle_members()?;
        Ok(replica)
    }

    /// The state that connections read.
    pub fn state(&self) -> Arc<RwLock<State>> {
        Arc::clone(&self.state)
    }

    /// This node's estimate of the cluster time, in milliseconds since the Unix epoch.
    pub fn time_ms(&self) -> Arc<AtomicU64> {
        self.time.published()
    }

    /// The applied index from which absence in the state is meaningful. Before that index the node
    /// is still replaying its log, or has received no entries, so its state may lack committed
    /// data.
    pub fn known_from(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.known_from)
    }

    /// Whether this node is the sole voter, so that connections may read the state without a read
    /// round.
    pub fn is_alone(&self) -> Arc<AtomicBool> {
        self.alone.shown()
    }

    /// A counter that is incremented whenever permissions may have changed.
    pub fn rights_changes(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.rights_changes)
    }

    /// The Raft core, for inspection.
    pub fn raft(&self) -> &Raft {
        &self.raft
    }

    /// The storage engine, for inspection.
    pub fn engine(&self) -> &Engine<D> {
        &self.engine
    }

    /// Consumes the replica and returns its engine. Dropping the engine waits for in-flight I/O,
    /// which can take long on a slow disk.
    pub fn into_engine(self) -> Engine<D> {
        self.engine
    }

    /// Returns a reader of recently written values, for connections.
    pub fn reader(&self) -> engine::Reader {
        self.engine.reader()
    }

    /// The outbox to which the replica sends messages and replies.
    pub fn outbox(&mut self) -> &mut O {
        &mut self.out
    }

    /// Called when no input is pending. Returns the time until which the caller may wait for input
    /// or disk completions, or `None` if a turn is due now.
    pub fn rest(&mut self, now: Micros) -> Option<Micros> {
        self.engine.poll();
        self.has_waited = true;
        Some(self.next_due()).filter(|due| *due > now)
    }

    /// When the next turn is due even if nothing arrives.
    pub fn next_due(&self) -> Micros {
        if self.has_work() {
            return self.now;
        }
        let engine_due = self.engine.next_due_us().map(Micros);
        let due = engine_due.into_iter().chain(self.watches.due()).min();
        due.map_or(self.next_tick, |due| due.min(self.next_tick))
    }

    /// Whether the replica still handles peer messages. It stops doing so in the last phase of a
    /// shutdown.
    pub fn takes_part(&self) -> bool {
        self.stop != Stop::Settling
    }

    /// Whether shutdown is complete: all queued writes are durable, or are stuck on a full disk.
    pub fn is_stopped(&self) -> bool {
        let is_settled = self.engine.is_idle() || self.engine.is_stuck();
        self.stop == Stop::Settling && is_settled && !self.values.has_fetches()
    }

    /// Runs one iteration of the event loop at monotonic time `now`, draining `inputs`. `wall_ms`
    /// is the machine's wall clock.
    pub fn turn(
        &mut self,
        now: Micros,
        wall_ms: u64,
        inputs: &mut Vec<Input>,
    ) -> Result<(), ReplicaError> {
        // If the loop slept, the inbox was empty, so these inputs have only just arrived.
        self.arrived = if std::mem::take(&mut self.has_waited) { now } else { self.now };
        self.now = now;
        self.wall_ms = self.time.at(now, wall_ms);
        self.portion = self.turn_portion;
        self.applied_bytes = 0;
        // The inputs arrived before the clock was read, so a lease may serve the reads among them.
        self.raft.set_now(now);
        self.handle_engine_events()?;
        for input in inputs.drain(..) {
            self.handle_input(input);
        }
        self.maybe_stop();
        self.maybe_tick();
        self.mind_level()?;
        self.propose_entry();
        self.ask_reads();
        self.mind_alone();
        self.carry_out()?;
        self.tell_watches();
        self.trim_history();
        self.work_on_checkpoint();
        self.clean();
        self.maybe_settle();
        self.out.flush();
        self.engine.turn(self.now.0, &mut self.events)?;
        let before = self.applied.index;
        if self.is_replaying() {
            // Apply after the engine's turn, so that it reads the next entries in the meantime.
            self.apply_committed()?;
        }
        self.has_replayed = self.applied.index > before;
        Ok(())
    }

    /// Whether entries that were in the log at startup remain to be applied.
    fn is_replaying(&self) -> bool {
        self.applied.index < self.replay_upto
    }

    fn has_work(&self) -> bool {
        !self.events.is_empty()
            || self.has_replayed
            || self.portion.is_spent()
            || self.applied_bytes >= TURN_APPLY_BYTES
            || !self.is_trimmed
            || self.checkpointer.is_busy(&self.engine, self.now)
            || self.engine.is_cleaning_busy()
            || self.receiver.as_ref().is_some_and(|receiver| receiver.is_busy(&self.engine))
    }

    fn maybe_tick(&mut self) {
        if self.now < self.next_tick {
            return;
        }
        self.next_tick = Micros(self.now.0 + self.options.raft.tick.0);
        if self.stop == Stop::Settling {
            return;
        }
        self.mind_space();
        self.mind_unreadable();
        self.mind_cut_off();
        self.senders.tick(&mut self.engine, self.now);
        if self.senders.may_try_again() {
            self.offer_waiting_snapshots();
        }
        self.look_for_lost();
        self.value_fetch(ValueFetches::tick);
        self.mind_lack();
        self.log_repair.tick(&self.raft.faulty(), &self.peers, &mut self.out, self.now);
        self.mind_members();
        self.mind_disk();
        self.raft.tick(self.now);
        self.promote_learners();
        self.part_from_removed();
        self.forward_scans();
        self.mind_history();
        self.mind_watches();
        self.mind_relays();
        self.check_state();
        if self.raft.is_leader_ready() && self.stop == Stop::No {
            let mut due = Vec::new();
            self.deadlines.tick(self.now, |command| due.push(command));
            due.extend(self.expiry());
            for command in due {
                self.push_own(&command);
            }
        }
    }
}

fn load_state(
    loader: Loader,
    recovered: &Recovered,
    membership: Membership,
) -> Result<(SnapshotMeta, State), ReplicaError> {
    let Some(info) = &recovered.checkpoint else {
        return Ok((SnapshotMeta { last: LogId::default(), membership }, State::new()));
    };
    let index = info.at.index;
    let failed = |error: BodyError| ReplicaError::Checkpoint { index, reason: error.to_string() };
    loader.finish(index).map_err(failed)
}

//! The replica: one consensus core, one log, one state, driven by one thread.
//!
//! A turn takes what has arrived, lets time pass, and carries out what the core asks for. It never waits and reads
//! no clock, so that the simulator drives the same code, byte for byte. The order within a turn follows
//! from three rules: what the disk finished comes first, as it unlocks acknowledgements and commits; time comes after messages, so that a
//! pause of the process does not look like a silent leader; whatever was committed is applied, and visible to every
//! connection, before a reply leaves.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

use engine::disk::Disk;
use engine::{Engine, EngineError, Event, Recovered};
use parking_lot::RwLock;
use raft::{
    Batch, LoadId, LogId, LogIndex, Membership, Micros, Raft, Ready, RecoverError, SnapshotMeta,
};
use thiserror::Error;

use crate::audit::AuthenticationAudit;
use crate::bytes_reader::Malformed;
use crate::identity::{Charter, ClusterId};
use crate::log_store::{StoredError, UnknownKind, stored_of};
use crate::state_machine::{Applied, ApplyError, EntryBuilder, Portion, State};

mod answers;
mod apply;
mod checkpoints;
mod cleanable;
mod disk;
mod doubt;
mod former;
mod history;
mod input;
mod levels;
mod members;
mod mend;
mod owed;
mod peers;
mod proposals;
mod reads;
mod ready;
mod relays;
mod repairs;
mod report;
mod rescue;
mod restore;
mod scans;
mod self_check;
mod sessions;
mod shutdown;
mod snapshots;
mod space;
mod status;
mod time;
mod took;
mod values;
mod waiters;
mod watches;

pub use history::HistoryLimits;
pub use input::{
    AcquireWait, Answer, ClientId, Input, MembersAsk, Nodes, Outbox, Proposal, ReplyTo, Room,
};
pub use report::{Check, Report, ReportTo, Tally};
pub use restore::{BodyError, BodyReader, Loader};
pub use self_check::{Finding, Renewals};
pub(crate) use status::{latency_figure, latency_figures};

use checkpoints::Checkpointer;
pub use cleanable::Cleanable;
use levels::Levels;
use members::CatchingUp;
use mend::Mender;
use peers::Peers;
use reads::{Alone, Reads};
use relays::{Asker, Relays};
use repairs::Repairs;
use rescue::Rescues;
use scans::Scans;
use self_check::SelfCheck;
use sessions::Deadlines;
use shutdown::Stop;
use snapshots::{Patience, Receiver, Senders};
use space::Space;
use time::ReplicatedTime;
pub use took::Took;
use took::Way;
use values::Values;
use waiters::{Waiter, Waiters};
use watches::Watches;

/// A turn applies about so many bytes of entries: heartbeats wait for its end, and in a replay the next entries are read
/// meanwhile.
const TURN_APPLY_BYTES: u64 = 1 << 20;

/// Deletes remove about so many keys in one turn: some milliseconds of work.
const TURN_KEYS: u64 = 4_096;

/// What the loop is built with.
#[derive(Clone, Debug)]
pub struct ReplicaOptions {
    /// The consensus core's limits and ticks.
    pub raft: raft::Config,
    /// Log bytes between two checkpoints.
    pub checkpoint_interval_bytes: u64,
    /// How much history a leader keeps; without limits all of it, as long as there is room.
    pub history: Option<HistoryLimits>,
    /// Where this node's clients reach it.
    pub advertise: String,
    /// The cluster, for status.
    pub cluster_id: ClusterId,
    /// For the core's election timeouts.
    pub seed: u64,
}

/// The replica cannot go on. Nothing that was not acknowledged before will be.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ReplicaError {
    /// The log or the disk.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// The log does not say who its members are.
    #[error("invalid membership at entry {index}: {source}")]
    Members {
        /// The last entry that was looked at.
        index: LogIndex,
        /// Why.
        source: Malformed,
    },
    /// The other members may write what this release does not understand.
    #[error(
        "the cluster has feature level {level}, and this release supports levels up to {supported}: start this node with the release that the other members run"
    )]
    Level {
        /// The cluster's.
        level: u16,
        /// The highest that this release knows.
        supported: u16,
    },
    /// What is stored does not fit together.
    #[error("the stored Raft state is inconsistent: {0}")]
    Recover(#[from] RecoverError),
    /// Likewise.
    #[error(transparent)]
    Stored(#[from] StoredError),
    /// A committed entry does not decode.
    #[error("committed entry {index} cannot be applied: {source}")]
    Apply {
        /// The entry.
        index: LogIndex,
        /// Why.
        source: ApplyError,
    },
    /// A value that an entry compares is lost.
    #[error(
        "cannot apply entry {index}: it compares a value that this node cannot read and no other \
         member still has: {source}; if the other members are healthy, run `holdfast member \
         rebuild` to rebuild this node from them"
    )]
    Value {
        /// The entry.
        index: u64,
        /// Why.
        source: engine::ReadError,
    },
    /// The state is wrong, and another replica is to load it anew.
    #[error("this node's in-memory state failed verification: {finding}")]
    Quarantined {
        /// How that was found.
        finding: Finding,
        /// For the next replica.
        renewals: Renewals,
    },
    /// The state differs from the others', also after it was loaded anew.
    #[error(
        "at entry {index} this node's state differs from that of a majority of the members, even \
         after reloading from its checkpoint and log; run `holdfast member rebuild` to rebuild \
         this node from its peers"
    )]
    Minority {
        /// The entry.
        index: LogIndex,
    },
    /// The states of all nodes differ, also after they were loaded anew.
    #[error(
        "at entry {index} no majority of the members agrees on the state, even after all have \
         reloaded it, so the correct state is unknown: stop all nodes and keep their data \
         directories; then restore a backup, or run `holdfast member force-new-cluster` on the node whose \
         data is correct"
    )]
    Split {
        /// The entry.
        index: LogIndex,
    },
    /// A stored entry cannot be read back.
    #[error("cannot read a stored entry: {0}")]
    Read(String),
    /// A stored entry is of no known kind.
    #[error(transparent)]
    Kind(#[from] UnknownKind),
    /// The checkpoint cannot be read.
    #[error("checkpoint at index {index}: {reason}")]
    Checkpoint {
        /// Its index.
        index: u64,
        /// Why.
        reason: String,
    },
}

/// One node's replica. See the module's head.
pub struct Replica<D: Disk, O: Outbox> {
    /// Dropped first: no read is answered without a ticket once the log is closed.
    alone: Alone,
    options: ReplicaOptions,
    raft: Raft,
    engine: Engine<D>,
    state: Arc<RwLock<State>>,
    out: O,
    /// The last applied entry.
    applied: LogId,
    /// What the log held when it was opened: until it is applied, this node only catches up.
    replay_upto: LogIndex,
    /// The same for connections; see [`Replica::known_from`].
    known_from: Arc<AtomicU64>,
    /// The same for rights; see [`Replica::rights_changes`].
    rights_changes: Arc<AtomicU64>,
    /// How often those of this state had changed when that was told last.
    rights_told: u64,
    authentication: AuthenticationAudit,
    /// The last turn has applied some of that.
    has_replayed: bool,
    /// Committed and not applied yet: their place in the log or a value that they compare is not known.
    committed: VecDeque<Batch>,
    /// What may be applied in this turn, and in any.
    portion: Portion,
    turn_portion: Portion,
    /// Of the entries that this turn has applied.
    applied_bytes: u64,
    values: Values,
    rescues: Rescues,
    mender: Mender,
    /// When a leader that cannot apply an entry may hand over (again).
    hands_over_from: Micros,
    repairs: Repairs,
    /// Requests for entries that peers need and this node cannot read.
    unreadable: Vec<LoadId>,
    /// What makes this node a member, as it is stored.
    charter: Charter,
    /// There was no space to write down that its doubt is over: when to try again.
    doubts_until: Option<Micros>,
    catching_up: Option<CatchingUp>,
    levels: Levels,
    self_check: SelfCheck,
    tally: Tally,
    way: Way,
    /// When a leader looks again how much history there is.
    history_due: Micros,
    /// When the leader looks again whether the time of keys has come.
    expiry_due: Micros,
    scans: Scans,
    /// Nothing is left of changes that nobody can read any more.
    is_trimmed: bool,
    next_tick: Micros,
    now: Micros,
    /// When what this turn takes had arrived at the latest: it may have waited for the end of the turn before.
    arrived: Micros,
    has_waited: bool,
    /// What entries carry, see [`ReplicatedTime`].
    wall_ms: u64,
    time: ReplicatedTime,
    entry: EntryBuilder,
    entry_waiters: Vec<Option<Waiter>>,
    /// Whose clients have asked for some of its commands, by their position.
    entry_askers: Vec<(u32, Asker)>,
    waiters: Waiters,
    relays: Relays,
    watches: Watches,
    reads: Reads,
    deadlines: Deadlines,
    peers: Peers,
    checkpointer: Checkpointer,
    senders: Senders,
    receiver: Option<Receiver>,
    /// How long what has been received waits for somebody who sends the rest; from the next tick on if it is not set.
    cut_off_until: Option<Micros>,
    /// Until there may be room for a snapshot again.
    patience: Patience,
    space: Space,
    /// How far the disk was at the last tick.
    disk_done: u64,
    ready: Ready,
    events: Vec<Event>,
    outcomes: Vec<Applied>,
    stop: Stop,
    /// A stop was asked for, and begins then at the latest.
    stops_by: Option<Micros>,
}

impl<D: Disk, O: Outbox> Replica<D, O> {
    /// Goes on from what an open found; `loader` was its sink.
    pub fn new(
        options: ReplicaOptions,
        mut engine: Engine<D>,
        (recovered, loader): (&Recovered, Loader),
        charter: &Charter,
        out: O,
    ) -> Result<Replica<D, O>, ReplicaError> {
        let (snapshot, state) = load_state(loader, recovered, charter.founding.membership())?;
        let (applied, time) = (snapshot.last, ReplicatedTime::restored(state.time_ms()));
        let stored = stored_of(recovered, snapshot, charter.doubt)?;
        let raft = raft::Config { stands_from: charter.admitted, ..options.raft.clone() };
        let raft = Raft::recover(raft, stored, options.seed)?;
        let authentication = AuthenticationAudit::new(state.rights().has_users());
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
            portion: Portion::of(TURN_KEYS),
            turn_portion: Portion::of(TURN_KEYS),
            applied_bytes: 0,
            values: Values::default(),
            rescues: Rescues::default(),
            mender: Mender::default(),
            hands_over_from: Micros(0),
            repairs: Repairs::default(),
            unreadable: Vec::new(),
            charter: charter.clone(),
            doubts_until: None,
            catching_up: None,
            levels: Levels::default(),
            self_check: SelfCheck::default(),
            tally: Tally::default(),
            way: Way::default(),
            history_due: Micros(0),
            expiry_due: Micros(0),
            scans: Scans::default(),
            is_trimmed: true,
            next_tick: Micros(0),
            now: Micros(0),
            arrived: Micros(0),
            has_waited: false,
            wall_ms: 0,
            time,
            entry: EntryBuilder::default(),
            entry_waiters: Vec::new(),
            entry_askers: Vec::new(),
            waiters: Waiters::default(),
            relays: Relays::default(),
            watches: Watches::default(),
            reads: Reads::default(),
            alone: Alone::default(),
            deadlines: Deadlines::default(),
            peers: Peers::default(),
            checkpointer: Checkpointer::new(options.checkpoint_interval_bytes),
            senders: Senders::default(),
            receiver,
            cut_off_until: None,
            patience: Patience::default(),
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

    /// The cluster's time as this node knows it, in milliseconds since 1970.
    pub fn time_ms(&self) -> Arc<AtomicU64> {
        self.time.shown()
    }

    /// From which entry on the state says what there is not. Before it has applied that, this node does not know which
    /// entries of its own log are committed, or has not heard of any: it holds what was committed, and perhaps more was.
    pub fn known_from(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.known_from)
    }

    /// Whether the state may be read without asking this replica first.
    pub fn is_alone(&self) -> Arc<AtomicBool> {
        self.alone.shown()
    }

    /// Grows whenever somebody's rights may have changed.
    pub fn rights_changes(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.rights_changes)
    }

    /// The consensus core, to look at.
    pub fn raft(&self) -> &Raft {
        &self.raft
    }

    /// The log, to look at.
    pub fn engine(&self) -> &Engine<D> {
        &self.engine
    }

    /// Ends the replica. Its log waits for what is in flight when it is dropped, which a disk can make long.
    pub fn into_engine(self) -> Engine<D> {
        self.engine
    }

    /// Reads recent values, for connections.
    pub fn reader(&self) -> engine::Reader {
        self.engine.reader()
    }

    /// Where the loop sends.
    pub fn outbox(&mut self) -> &mut O {
        &mut self.out
    }

    /// Nothing has arrived. Until when the caller may wait for an input or for the disk, if at all.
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

    /// Whether it still hears its peers. In the end a stopping replica does not, whatever its role was.
    pub fn takes_part(&self) -> bool {
        self.stop != Stop::Settling
    }

    /// Whether everything is durable and nothing is queued, or what is queued has no place on a full disk: a stopping
    /// replica may end.
    pub fn is_stopped(&self) -> bool {
        let is_settled = self.engine.is_idle() || self.engine.is_stuck();
        self.stop == Stop::Settling && is_settled && !self.values.has_fetches()
    }

    /// One turn at time `now`, with everything that has arrived. `wall_ms` is what the machine says.
    pub fn turn(
        &mut self,
        now: Micros,
        wall_ms: u64,
        inputs: &mut Vec<Input>,
    ) -> Result<(), ReplicaError> {
        // Whoever waited did so with an empty inbox.
        self.arrived = if std::mem::take(&mut self.has_waited) { now } else { self.now };
        self.now = now;
        self.wall_ms = self.time.at(now, wall_ms);
        self.portion = self.turn_portion;
        self.applied_bytes = 0;
        // The inputs had arrived before the clock was read: a lease may answer the reads among them.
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
            // After the turn of the log: the next entries are read while these are applied.
            self.apply_committed()?;
        }
        self.has_replayed = self.applied.index > before;
        Ok(())
    }

    /// Whether entries that the log held when it was opened are still to be applied.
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
        self.rescue(Rescues::tick);
        self.mind_lack();
        self.repairs.tick(&self.raft.faulty(), &self.peers, &mut self.out, self.now);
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

//! The [`Replica`]: its components, its constructor and its read-only interface.
//!
//! The child modules route each input, Raft output and engine event to a component. They decide the
//! order of the calls; the components hold the state and the logic.
//!
//! | Part | Modules |
//! |---|---|
//! | The path of a request | `turn`, which calls `disk`, `inputs`, `schedule`, `ready`, `apply` and `availability` |
//! | Work that runs only when it is due | `maintenance` |
//! | Requests about members | `member_requests` |
//! | Reports, and the shutdown | `status`, `stopping` |

use std::sync::Arc;
use std::sync::mpsc::Receiver;

use engine::disk::Disk;
use engine::{Engine, Event, Recovered};
use parking_lot::RwLock;
use raft::{LogIndex, Micros, Raft, Ready};
use state::State;
use support::availability::Availability;

use self::member_requests::MemberRequest;
use crate::applier::Applier;
use crate::availability::AvailabilityMonitor;
use crate::checkpoint_body::{Loader, load_state, load_window};
use crate::checkpointer::Checkpointer;
use crate::clock::TurnClock;
use crate::compactor::Compactor;
use crate::cursor_order::CursorOrder;
use crate::error::ReplicaError;
use crate::expiry::KeyExpiry;
use crate::forwarder::Forwarder;
use crate::freshness::Freshness;
use crate::health::HealthReporter;
use crate::input::Outbox;
use crate::latency::StageTimes;
use crate::levels::FeatureLevels;
use crate::log_store::stored_of;
use crate::logs::LogUpkeep;
use crate::members::{AutomaticChanges, Placement, Promoter};
use crate::membership::{ClusterId, LocalMembership};
use crate::memory::MemoryBudget;
use crate::notifier::Notifier;
use crate::options::ReplicaOptions;
use crate::packer::Packer;
use crate::peers::Peers;
use crate::proposer::Proposer;
use crate::published::{Published, Signals};
use crate::quotas::{CapacityGuard, QuotaGuard};
use crate::readers::WaitingReaders;
use crate::reads::Reads;
use crate::recovery::Recovery;
use crate::repair::Repair;
use crate::replays::Replays;
use crate::report::Counters;
use crate::run_writer::RunWriter;
use crate::scheduler::Scheduler;
use crate::self_check::SelfCheck;
use crate::sessions::Deadlines;
use crate::shutdown::{Stop, StopRequest};
use crate::snapshots::SnapshotTransfer;
use crate::space::DiskMonitor;
use crate::staleness::StalenessBound;
use crate::survey::Survey;
use crate::timing::Timing;
use crate::timing_log::TimingLog;
use crate::tuning::Tuning;
use crate::values::Values;
use crate::waiters::Waiters;
use crate::worker::{Job, JobQueue, Worker};

/// Borrows a [`Context`] from the fields of a replica. This is a macro because a method would
/// borrow the whole replica, including its components.
macro_rules! context {
    ($replica:ident) => {
        $crate::context::Context {
            raft: &mut $replica.raft,
            engine: &mut $replica.engine,
            state: &$replica.state,
            out: &mut $replica.out,
            peers: &mut $replica.peers,
            worker: &$replica.worker,
            tuning: &$replica.tuning,
            now: $replica.now,
            timing: $replica.timing,
            stop: $replica.stop,
        }
    };
}

mod apply;
mod availability;
mod disk;
mod inputs;
mod maintenance;
mod member_requests;
mod ready;
mod schedule;
mod status;
mod stopping;
mod turn;

/// One node's replica. The crate documentation describes its event loop.
pub struct Replica<D: Disk, O: Outbox> {
    /// The values shared with client connections. This field is dropped first, which clears the
    /// sole-voter flag. Connections thus stop serving linearizable reads locally before the log is
    /// closed.
    published: Published,
    cluster_id: ClusterId,

    // The fields that components borrow through a `Context`.
    raft: Raft,
    engine: Engine<D>,
    state: Arc<RwLock<State>>,
    waiting_readers: Arc<WaitingReaders>,
    out: O,
    peers: Peers,
    worker: Worker,
    tuning: Tuning,
    now: Micros,
    stop: Stop,

    // The components that handle client requests.
    scheduler: Scheduler,
    proposer: Proposer,
    quotas: QuotaGuard,
    capacity: CapacityGuard,
    forwarder: Forwarder,
    applier: Applier,
    waiters: Waiters,
    reads: Reads,
    values: Values,
    replays: Replays,
    deadlines: Deadlines,
    key_expiry: KeyExpiry,
    logs: LogUpkeep,
    packer: Packer,
    cursor_order: CursorOrder,
    /// The engine's log start, while Raft does not know yet that this entry was durable.
    unreported_log_start: Option<raft::LogId>,
    notifier: Notifier,
    availability: AvailabilityMonitor,
    freshness: Freshness,
    staleness: Option<StalenessBound>,

    // The components that maintain and verify stored data.
    checkpointer: Checkpointer,
    compactor: Compactor,
    run_writer: RunWriter,
    snapshots: SnapshotTransfer,
    repair: Repair,
    disk_monitor: DiskMonitor,
    timing: Timing,
    timing_log: TimingLog,
    memory: MemoryBudget,
    self_check: SelfCheck,

    // The components for membership and lifecycle.
    /// The requests that wait for a survey, each with its survey once that has begun.
    member_requests: Vec<(MemberRequest, Option<Survey>)>,
    promoter: Promoter,
    placement: Placement,
    health: HealthReporter,
    automatic: AutomaticChanges,
    recovery: Recovery,
    levels: FeatureLevels,
    stop_request: StopRequest,

    // Time and metrics.
    clock: TurnClock,
    stage_times: StageTimes,
    counters: Counters,

    /// The buffer for the Raft core's output, reused between event-loop turns.
    ready: Option<Box<Ready>>,
    /// The engine's events, which the next event-loop turn handles.
    events: Vec<Event>,
    jobs: JobQueue,
    /// Whether something has happened that may give the maintenance work.
    needs_maintenance: bool,
    /// Whether the current turn has run the maintenance.
    has_maintained: bool,
}

impl<D: Disk, O: Outbox> Replica<D, O> {
    /// Creates a replica from a recovered log. `loader` must be the same `Loader` that received the
    /// checkpoint when the engine was opened.
    pub fn new(
        options: ReplicaOptions,
        mut engine: Engine<D>,
        (recovered, loader): (&Recovered, Loader),
        record: &LocalMembership,
        out: O,
    ) -> Result<Replica<D, O>, ReplicaError> {
        let window_thread = loader.window_thread();
        let (snapshot, mut state) =
            load_state(loader, recovered, record.founding.membership(), options.tuning.state)?;
        let has_window = load_window(&mut state, &mut engine, window_thread);
        let (applied, last_index) = (snapshot.last, LogIndex(recovered.last.index));
        let stored = stored_of(recovered, snapshot, record.doubt, record.discarded)?;
        let raft = raft::Config { stands_from: record.admitted, ..options.raft.clone() };
        let mut raft = Raft::recover(raft, stored, options.seed)?;
        raft.restore_commit_index(LogIndex(recovered.committed));
        let entry_bytes_max = options.raft.entry_bytes_max as usize;
        let (worker, jobs) = Worker::new();
        let (tuning, clock) = (options.tuning, TurnClock::new(options.raft.tick, state.time_ms()));
        let published = Published::new(&state, clock.published_ms());
        let fresh_until = &published.signals().fresh_until;
        let history_upto = raft.last_index().max(record.admitted);
        let mut replica = Replica {
            staleness: options.stale_reads_max.map(|bound| StalenessBound::new(bound, fresh_until)),
            published,
            availability: AvailabilityMonitor::default(),
            freshness: Freshness::new(&raft),
            cluster_id: options.cluster_id,
            clock,
            snapshots: SnapshotTransfer::new(&mut engine, entry_bytes_max),
            raft,
            engine,
            state: Arc::new(RwLock::new(state)),
            waiting_readers: Arc::default(),
            out,
            peers: Peers::new(options.advertise),
            worker,
            tuning,
            now: Micros(0),
            stop: Stop::No,
            scheduler: Scheduler::new(options.queue_bytes_max, tuning.window_bytes_max),
            proposer: Proposer::new(entry_bytes_max),
            quotas: QuotaGuard::default(),
            capacity: CapacityGuard::default(),
            forwarder: Forwarder::new(entry_bytes_max),
            applier: Applier::new(applied, last_index, &tuning),
            waiters: Waiters::default(),
            reads: Reads::default(),
            values: Values::default(),
            replays: Replays::default(),
            deadlines: Deadlines::new(options.raft.tick),
            key_expiry: KeyExpiry::default(),
            logs: LogUpkeep::new(entry_bytes_max),
            packer: Packer::default(),
            cursor_order: CursorOrder::default(),
            unreported_log_start: None,
            notifier: Notifier::default(),
            checkpointer: Checkpointer::new(options.checkpoint_interval_bytes)
                .with_disk_bytes(options.disk_bytes),
            compactor: Compactor::new(options.history),
            run_writer: RunWriter::default(),
            repair: Repair::default(),
            disk_monitor: DiskMonitor::default(),
            timing: Timing::default(),
            timing_log: TimingLog::default(),
            memory: MemoryBudget::new(options.memory),
            self_check: SelfCheck::new(options.reloads),
            member_requests: Vec::new(),
            promoter: Promoter::new(&options.raft),
            placement: Placement::default(),
            health: HealthReporter::default(),
            automatic: AutomaticChanges::new(options.member_policy, history_upto),
            recovery: Recovery::new(record.clone()),
            levels: FeatureLevels::new(tuning.level_max),
            stop_request: StopRequest::default(),
            stage_times: StageTimes::default(),
            counters: Counters::default(),
            ready: None,
            events: Vec::new(),
            jobs,
            needs_maintenance: true,
            has_maintained: false,
        };
        replica.counters.unreadable_runs = u64::from(!has_window);
        replica.restore_fallback();
        replica.publish_floors();
        replica.publish_members()?;
        Ok(replica)
    }

    /// Hands the replica's background jobs to the caller, who must run them in order. By default,
    /// the replica runs them between turns. The channel closes when the replica is dropped.
    ///
    /// Must be called at most once.
    pub fn take_jobs(&mut self) -> Receiver<Job> {
        self.jobs.take().expect("the jobs are taken only once")
    }

    /// Lets a test change the step sizes of a running replica. The window, the feature level and
    /// the state's thresholds are fixed when the replica is created.
    #[cfg(feature = "simulated")]
    pub fn tuning_mut(&mut self) -> &mut Tuning {
        &mut self.tuning
    }

    /// How often a run of the history, or one of its values, was found to be unreadable.
    #[cfg(feature = "simulated")]
    pub fn unreadable_runs(&self) -> u64 {
        self.counters.unreadable_runs
    }

    /// Whether the last turn has run the maintenance.
    #[cfg(feature = "simulated")]
    pub fn has_maintained(&self) -> bool {
        self.has_maintained
    }

    /// The state that connections read.
    pub fn state(&self) -> Arc<RwLock<State>> {
        Arc::clone(&self.state)
    }

    /// The count through which connections lock the state, so that long steps cannot starve them.
    pub fn waiting_readers(&self) -> Arc<WaitingReaders> {
        Arc::clone(&self.waiting_readers)
    }

    /// The values that connections read without waiting for the event loop.
    pub fn signals(&self) -> &Signals {
        self.published.signals()
    }

    /// What this node can do for its clients.
    pub fn availability(&self) -> Availability {
        self.availability.current()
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

    /// Whether the replica still handles peer messages. Returns `false` in the last phase of a
    /// shutdown, in which the replica rejects forwarded requests and ignores other peer messages.
    pub fn takes_part(&self) -> bool {
        self.stop != Stop::Settling
    }

    /// Whether shutdown is complete: all queued writes are durable, or are stuck on a full disk.
    pub fn is_stopped(&self) -> bool {
        self.stop == Stop::Settling
            && (self.engine.is_idle() || self.engine.is_stuck())
            && !self.values.has_fetches()
    }

    /// Returns an error if the replica stopped because of its state or data.
    /// [`ReplicaError::Quarantined`] or [`ReplicaError::Discarding`] means that the caller should
    /// start a new replica.
    ///
    /// The replica must be [stopped](Replica::is_stopped).
    pub fn ended(&self) -> Result<(), ReplicaError> {
        if self.recovery.is_discarding() {
            return Err(ReplicaError::Discarding);
        }
        self.self_check.result()
    }
}

//! The [`Replica`]: its components, its constructor and its read-only interface.
//!
//! The child modules route each input, Raft output and engine event to a component. They decide the
//! order of the calls; the components hold the state and the logic.

use std::sync::Arc;
use std::sync::mpsc::Receiver;

use engine::disk::Disk;
use engine::{Engine, Event, Recovered};
use parking_lot::RwLock;
use protocol::{DiskStatus, NodeStatus, Role, Stat};
use raft::{LogIndex, Micros, Raft, Ready, RoleKind};
use state::{MetadataKind, State};
use support::availability::Availability;
use support::condition::{Condition, Conditions};
use support::latency::latency_stats;

use crate::answers::why_no_leader;
use crate::applier::Applier;
use crate::availability::AvailabilityMonitor;
use crate::checkpoint_body::{Loader, load_state, load_window};
use crate::checkpointer::Checkpointer;
use crate::clock::TurnClock;
use crate::compactor::{Compactor, feed_figures};
use crate::error::ReplicaError;
use crate::expiry::KeyExpiry;
use crate::forwarder::Forwarder;
use crate::freshness::Freshness;
use crate::health::{HealthReporter, cluster_report};
use crate::input::Outbox;
use crate::latency::StageTimes;
use crate::levels::FeatureLevels;
use crate::log_store::stored_of;
use crate::logs::LogUpkeep;
use crate::members::{self, AutomaticChanges, Placement, Promoter};
use crate::membership::{ClusterId, LocalMembership};
use crate::memory::MemoryBudget;
use crate::notifier::Notifier;
use crate::options::ReplicaOptions;
use crate::peers::Peers;
use crate::proposer::Proposer;
use crate::published::{Published, Signals};
use crate::quotas::{CapacityGuard, QuotaGuard};
use crate::readers::WaitingReaders;
use crate::reads::Reads;
use crate::recovery::Recovery;
use crate::repair::Repair;
use crate::replays::Replays;
use crate::report::{Check, Counters, Report};
use crate::run_writer::RunWriter;
use crate::scheduler::Scheduler;
use crate::self_check::SelfCheck;
use crate::sessions::Deadlines;
use crate::shortage::disk_condition;
use crate::shutdown::{Stop, StopRequest};
use crate::snapshots::SnapshotTransfer;
use crate::space::{DiskMonitor, refuses_growth};
use crate::staleness::StalenessBound;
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
#[doc(hidden)]
mod compat;
mod disk;
mod inputs;
mod ready;
mod schedule;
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
    ready: Ready,
    /// The engine's events, which the next event-loop turn handles.
    events: Vec<Event>,
    jobs: JobQueue,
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
        let stored = stored_of(recovered, snapshot, record.doubt)?;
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
            deadlines: Deadlines::default(),
            key_expiry: KeyExpiry::default(),
            logs: LogUpkeep::new(entry_bytes_max),
            notifier: Notifier::default(),
            checkpointer: Checkpointer::new(options.checkpoint_interval_bytes),
            compactor: Compactor::new(options.history),
            run_writer: RunWriter::default(),
            repair: Repair::default(),
            disk_monitor: DiskMonitor::default(),
            timing: Timing::default(),
            timing_log: TimingLog::default(),
            memory: MemoryBudget::new(options.memory),
            self_check: SelfCheck::new(options.reloads),
            promoter: Promoter::new(&options.raft),
            placement: Placement::default(),
            health: HealthReporter::default(),
            automatic: AutomaticChanges::new(options.member_policy, history_upto),
            recovery: Recovery::new(record.clone()),
            levels: FeatureLevels::new(tuning.level_max),
            stop_request: StopRequest::default(),
            stage_times: StageTimes::default(),
            counters: Counters::default(),
            ready: Ready::default(),
            events: Vec::new(),
            jobs,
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
        let is_settled = self.engine.is_idle() || self.engine.is_stuck();
        self.stop == Stop::Settling && is_settled && !self.values.has_fetches()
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

    /// Returns the node's status. `connections` is 0; the network layer fills it in.
    pub fn node_status(&self) -> NodeStatus {
        let disk = self.engine.status();
        let state = self.state.read();
        NodeStatus {
            node: self.raft.id().0,
            cluster_id: self.cluster_id.0,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            role: role_of(self.raft.role()),
            term: self.raft.term().0,
            leader: self.peers.leader_hint(&self.raft),
            commit_index: self.raft.commit_index().0,
            applied_index: self.applier.index().0,
            last_index: self.raft.last_index().0,
            durable_index: disk.durable.index,
            revision: state.revision(),
            keys: state.keys() as u64,
            sessions: state.sessions_count() as u64,
            locks: state.locks_count() as u64,
            connections: 0,
            disk: DiskStatus {
                backend: disk.backend.to_owned(),
                direct: disk.direct,
                damaged: disk.scrub.damaged,
            },
            peers: self.peers.status(&self.raft),
        }
    }

    /// Returns additional statistics as name-value pairs. `NodeStatus` has no fields for them.
    fn figures(&self) -> Vec<Stat> {
        let (retained, token, leases, has_marker) = {
            let state = self.state.read();
            let has_marker = state.import_marker().is_some();
            (state.retained(), state.grants(), state.leases_count() as u64, has_marker)
        };
        let (level, application_keys) = {
            let state = self.state.read();
            let (hides_logs, hides_reserved) =
                (state.access_control().hides_logs(), state.access_control().hides_reserved_keys());
            let end = hides_logs
                .then_some(state::LOG_KEYS)
                .or(hides_reserved.then_some(state::RESERVED_KEYS));
            (state.level(), state.count(b"", end))
        };
        let history = retained.into_iter().flat_map(|retained| {
            let age_ms = retained.ms.map_or(0, |ms| self.clock.timestamp_ms().saturating_sub(ms));
            [
                ("history_revision", retained.revision),
                ("history_ms", age_ms),
                ("history_changes", retained.changes),
            ]
        });
        let conditions = self.conditions();
        let figures = history
            .chain(feed_figures(&self.state.read(), &self.engine, self.clock.timestamp_ms()))
            .chain(self.compactor.figures(&self.state.read()))
            .chain([("fencing_token", token), ("leases", leases)])
            .chain([("clock_ms", self.clock.timestamp_ms())])
            .chain([(Availability::STAT, self.availability() as u64)])
            .chain([("data_encrypted", u64::from(self.engine.meta().data_key.is_some()))])
            .chain([("import_marker", u64::from(has_marker))])
            .chain([("files_missing", u64::from(self.engine.health().is_missing_files))])
            .chain([("out_of_space", u64::from(!self.engine.has_space_to_grow()))])
            .chain([("application_keys", application_keys), ("feature_level", level.into())])
            .chain([("feature_level_max", self.levels.supported().into())])
            .chain([("writes_refused", u64::from(conditions.refuse_writes()))])
            .chain(self.self_check.figures())
            .chain(self.memory.figures());
        let figures = figures.map(|(name, value)| Stat { name: name.to_owned(), value });
        let priorities = self.placement.figures(&self.state.read(), self.now);
        let copies = self.snapshots.figures(&self.raft, &self.state.read());
        let cluster = cluster_report((&self.raft, &self.peers), &self.state.read(), conditions);
        figures
            .chain(cluster.to_stats())
            .chain(priorities)
            .chain(copies)
            .chain(latency_stats("disk", &self.engine.status().writes))
            .collect()
    }

    /// See [`Report::refuses_data`].
    fn refuses_data(&self) -> bool {
        refuses_growth(&self.raft, &self.engine)
            || (self.memory.is_full() && self.raft.role() == RoleKind::Leader)
    }

    /// Returns the conditions under which this node refuses writes or cannot vote.
    fn conditions(&self) -> Conditions {
        let (state, health) = (self.state.read(), self.engine.health());
        let has_alarm = |kind| state.metadata().of_kind(kind).next().is_some();
        let conditions = [
            (Condition::GrowthRefused, self.raft.role() == RoleKind::Leader && self.refuses_data()),
            (disk_condition(health), !self.engine.has_space_to_grow()),
            (Condition::OutOfMemory, self.memory.is_full()),
            (Condition::FilesMissing, health.is_missing_files),
            (Condition::NoSpaceAlarm, has_alarm(MetadataKind::NoSpaceAlarm)),
            (Condition::CorruptAlarm, has_alarm(MetadataKind::CorruptAlarm)),
            (Condition::QuotaExceeded, self.quotas.is_exceeded(self.now)),
            (Condition::Recovering, self.raft.recovery_id().is_some()),
        ];
        conditions.into_iter().filter_map(|(condition, holds)| holds.then_some(condition)).collect()
    }

    fn report(&self) -> Report {
        let engine = self.engine.status();
        let checkpoints = self.engine.checkpoints();
        let slots_bytes = engine.slots as u64 * self.engine.meta().slot_bytes;
        let kept_bytes: u64 = checkpoints.iter().map(|info| info.body_bytes).sum();
        Report {
            availability: self.availability(),
            status: self.node_status(),
            figures: self.figures(),
            tally: self.counters,
            checkpoint_age: self.counters.checkpoint_age(self.now),
            checkpoint_bytes: checkpoints.first().map_or(0, |info| info.body_bytes),
            used_bytes: slots_bytes + kept_bytes + engine.spare_bytes,
            data_bytes: self.state.read().data_bytes(),
            refuses_data: self.refuses_data(),
            conditions: self.conditions(),
            lock_waiters: self.state.read().lock_waits() as u64,
            unpurged_keys: self.state.read().unpurged(),
            leases: self.state.read().leases_count() as u64,
            quotas: self.quotas.report(&self.state.read()),
            lease_counters: self.deadlines.lease_counters(),
            checks: self.checks(),
            members: members::report(&self.raft, &self.peers, self.applier.index(), self.now),
            automatic: self.automatic.report(),
            engine,
        }
    }

    /// Runs the checks that a node must pass to serve linearizable requests.
    fn checks(&self) -> Vec<Check> {
        let is_member = self.raft.membership().members().contains(&self.raft.id());
        let leads = self.raft.role() == RoleKind::Leader;
        let has_leader =
            if leads { self.raft.is_leader_ready() } else { self.raft.leader().is_some() };
        let is_led = has_leader && self.raft.hears_a_leader();
        let availability = self.availability();
        let is_loaded = !self.applier.is_replaying()
            && !self.self_check.is_quarantined()
            && !self.snapshots.is_receiving();
        // The leader is exempt, so that this check never takes every node out of service.
        let awaits_history = !leads && self.snapshots.awaits_history(&self.state.read(), self.now);
        vec![
            Check::new("running", self.stop == Stop::No && !self.stop_request.is_set(), || {
                "this node is shutting down".to_owned()
            }),
            if is_member && self.automatic.is_enabled() {
                // A rolling restart that went on before the promotion would stop a voter that the
                // quorum still needs.
                Check::new("member", !members::awaits_promotion(&self.raft), || {
                    "this node is a learner, and is promoted to voter once it has caught up"
                        .to_owned()
                })
            } else {
                Check::new("member", is_member, || {
                    "this node is not a member of the cluster; see `holdfast member --help` to add it"
                        .to_owned()
                })
            },
            Check::new("leader", is_led, || why_no_leader(&self.raft, &self.peers)),
            if self.engine.health().is_missing_files {
                Check::new("state", false, || crate::space::MISSING_FILES.to_owned())
            } else if matches!(availability, Availability::Behind | Availability::Restoring) {
                Check::new("state", false, || availability.description().to_owned())
            } else if is_loaded {
                // The state is loaded, so this check fails only while the node is recovering. A
                // new, replaced or rebuilt node counts toward no quorum until its recovery has
                // ended.
                Check::new("state", self.raft.recovery_id().is_none(), || {
                    "this node is catching up after it was added, replaced or rebuilt, and cannot vote yet".to_owned()
                })
            } else {
                Check::new("state", false, || {
                    "this node is loading its state: it is replaying its log or receiving a snapshot from a peer".to_owned()
                })
            },
            Check::new("history", !awaits_history, || {
                "this node is fetching the history from its peers, or saving it".to_owned()
            }),
            Check::new(
                "disk",
                // A node whose files are missing grants no credit, which looks like a full disk.
                !refuses_growth(&self.raft, &self.engine) || self.engine.health().is_missing_files,
                || {
                    "writes that add data are rejected: the disk is full on this node or on a majority of nodes; free disk space or delete keys".to_owned()
                },
            ),
        ]
    }
}
fn role_of(role: RoleKind) -> Role {
    match role {
        RoleKind::Follower => Role::Follower,
        RoleKind::PreCandidate | RoleKind::Candidate => Role::Candidate,
        RoleKind::Leader => Role::Leader,
    }
}

//! State shared by all parts of a simulation: the schedule, the network, the checkers, the limit on
//! disk corruption, the trace and the counters.

use engine::Recovered;
use protocol::ErrorCode;
use raft::{NodeId, Raft, RoleKind};
use replica::Answer;
use replica::peer_message::PeerMessage;

use super::cluster_time::ClusterTime;
use super::counters::Counters;
use super::elections::ElectionChecker;
use super::enforcement::Enforcement;
use super::fault_budget::FaultBudget;
use super::import::ImportChecker;
use super::kv::KvChecker;
use super::leases::LeaseChecker;
use super::links::LinkEvent;
use super::lock_grants::LockGrants;
use super::network::{ConnId, NetEvent, Network};
use super::old_terms::OldTerms;
use super::oracle::{NodeView, Oracle};
use super::profile::Plan;
use super::schedule::Schedule;
use super::trace::{Trace, digest};
use super::ttl_checker::TtlChecker;
use super::watch_checker::WatchChecker;
use super::znode_checker::ZnodeChecker;

/// A scheduled simulation event.
#[derive(Clone, Copy, Debug)]
pub enum Event {
    /// A network event.
    Net(NetEvent),
    /// A node starts a process, unless one is running.
    Boot {
        /// The node to start.
        node: NodeId,
    },
    /// A node runs one iteration of its event loop.
    Turn {
        /// The node to run.
        node: NodeId,
        /// Identifies the process that scheduled the event, by the node's start count. After a
        /// restart, the event is ignored.
        start: u64,
    },
    /// A client connection sends its queued replies.
    Replies {
        /// The node that owns the connection.
        node: NodeId,
        /// Identifies the process that scheduled the event, by the node's start count. After a
        /// restart, the event is ignored.
        start: u64,
        /// The connection to wake.
        conn: ConnId,
    },
    /// A timer of a node's peer links fires.
    Links {
        /// The node that owns the links.
        node: NodeId,
        /// Identifies the process that scheduled the event, by the node's start count. After a
        /// restart, the event is ignored.
        start: u64,
        /// The timer that fired.
        event: LinkEvent,
    },
    /// A client process wakes up.
    Client {
        /// The client's index.
        client: usize,
    },
    /// The simulated operator takes its next step.
    Operator,
    /// The clients of the credential rotation workload (the `access` profile) process their
    /// responses and send the requests that are due.
    Access,
    /// The clients of the `degraded` profile act, and its bounds are checked.
    Degraded,
    /// The driver of the `capacity` profile takes its next step.
    Capacity,
    /// The clients of the `logs` profile act.
    Logs,
    /// The next fault is injected.
    Fault,
    /// A paused process resumes.
    Resume {
        /// The paused node.
        node: NodeId,
        /// Identifies the paused process, by the node's start count. After a restart, the event is
        /// ignored.
        start: u64,
    },
    /// A network partition ends.
    Heal {
        /// The partition's index, in order of creation.
        cut: usize,
    },
    /// A full disk gets free space again.
    SpaceFreed {
        /// The node that owns the disk.
        node: NodeId,
    },
    /// A period without new faults begins.
    QuietPeriod,
    /// The simulator checks whether the current phase of the run is complete.
    CheckPhase,
}

/// The shared state of one simulation run.
pub struct Context {
    /// The event queue and the simulated clock.
    pub schedule: Schedule<Event>,
    /// The simulated network.
    pub network: Network,
    /// Checks the Raft invariants and records the run's first failure.
    pub oracle: Oracle,
    /// Checks that sessions do not expire before their TTL.
    pub ttl_checker: TtlChecker,
    /// Checks that leases do not expire before their TTL.
    pub lease_checker: LeaseChecker,
    /// Checks the results of the key-value workload against each other.
    pub kv_checker: KvChecker,
    /// Checks the reads of the import workload.
    pub import_checker: ImportChecker,
    /// Checks that the timestamps of log entries never run ahead of the clocks of a majority.
    pub cluster_time: ClusterTime,
    /// Checks watch events against the applied changes.
    pub watch_checker: WatchChecker,
    /// Records the changes to the znode tree.
    pub znode_checker: ZnodeChecker,
    /// Records how long the lock holders of the `logins` profile trust their lock.
    pub lock_grants: LockGrants,
    /// Checks that each leader has a quorum of votes.
    election_checker: ElectionChecker,
    /// Records which nodes must refuse clients without permissions.
    pub enforcement: Enforcement,
    /// When any node first applied each revision, as (time, revision), in the `sites` profile.
    pub first_applied: Vec<(u64, u64)>,
    /// Delays messages into later terms, in the `terms` profile.
    pub old_terms: Option<OldTerms>,
    /// Limits which disks may be corrupted.
    pub fault_budget: FaultBudget,
    /// The event trace.
    pub trace: Trace,
    /// Statistics of the run.
    pub counters: Counters,
    /// Whether fault injection has stopped.
    pub faults_stopped: bool,
    /// True if the run's faults leave durable data intact, so that any missing data is a bug. See
    /// [`Plan::preserves_durable_data`].
    preserves_durable_data: bool,
}

impl Context {
    /// Creates the shared state at time zero.
    pub fn new(network: Network, trace: Trace, plan: &Plan) -> Context {
        let (guarantee, voters) = (plan.profile.guarantee(), plan.nodes);
        Context {
            schedule: Schedule::default(),
            network,
            oracle: Oracle::new(voters),
            ttl_checker: TtlChecker::default(),
            lease_checker: LeaseChecker::default(),
            kv_checker: KvChecker::default(),
            import_checker: ImportChecker::default(),
            cluster_time: ClusterTime::new(plan.drift_ppm),
            watch_checker: WatchChecker::new(plan.has_import || plan.capacity.is_some()),
            znode_checker: ZnodeChecker::default(),
            lock_grants: LockGrants::default(),
            election_checker: ElectionChecker::default(),
            enforcement: Enforcement::default(),
            first_applied: Vec::new(),
            old_terms: None,
            fault_budget: FaultBudget::new(guarantee, voters),
            trace,
            counters: Counters::default(),
            faults_stopped: false,
            preserves_durable_data: plan.preserves_durable_data(),
        }
    }

    /// Simulated microseconds since the run began.
    pub fn now_us(&self) -> u64 {
        self.schedule.now_us()
    }

    /// Records an event in the trace.
    pub fn note(&mut self, numbers: &[u64], text: impl FnOnce() -> String) {
        self.trace.note(self.schedule.now_us(), numbers, text);
    }

    /// Reports that a node is missing durable data. The run fails unless its profile corrupts
    /// disks. Without this check, repair from peers would hide the loss.
    pub fn report_missing_data(&mut self, node: NodeId, what: &str) {
        if self.preserves_durable_data {
            self.oracle.fail(|| {
                format!("node {node} is missing {what} although no corruption was injected")
            });
        }
    }

    /// Checks and counts a peer message that `node` sends.
    pub fn sent(&mut self, node: NodeId, to: NodeId, message: &PeerMessage) {
        match message {
            PeerMessage::Raft(message) => {
                self.oracle.sent(node, to, message);
                self.election_checker.sent(node, to, message);
                if let Some(old_terms) = &mut self.old_terms {
                    old_terms.sent((node, to), message, &mut self.network, &mut self.counters);
                }
            }
            PeerMessage::ValuePull { .. } => self.report_missing_data(node, "a value"),
            PeerMessage::EntriesPull { .. } => self.report_missing_data(node, "entries"),
            PeerMessage::Hello(_)
            | PeerMessage::Refused { .. }
            | PeerMessage::SnapshotAck { .. }
            | PeerMessage::HistoryPull { .. }
            | PeerMessage::FeedPull { .. }
            | PeerMessage::FeedRun { .. }
            | PeerMessage::DiscardRequest
            | PeerMessage::DiscardPermit { .. }
            | PeerMessage::HistoryPage { .. }
            | PeerMessage::SnapshotChunk { .. }
            | PeerMessage::SnapshotGone { .. }
            | PeerMessage::Value { .. }
            | PeerMessage::ValueLater { .. }
            | PeerMessage::Entries { .. }
            | PeerMessage::Levels { .. }
            | PeerMessage::StateHash { .. }
            | PeerMessage::Readiness { .. }
            | PeerMessage::Health(_)
            | PeerMessage::Clock(_)
            | PeerMessage::LinkProbe(_)
            | PeerMessage::Memory(_)
            | PeerMessage::Relay { .. }
            | PeerMessage::Relayed { .. } => {}
        }
        self.counters.count_message(message);
    }

    /// Checks a reply to a client for signs of lost data: an unreadable value, or a `Corrupt` or
    /// `Internal` error.
    pub fn check_reply(&mut self, node: NodeId, answer: &Answer) {
        let is_missed = match answer {
            Answer::Values(values) => values.iter().any(Result::is_err),
            Answer::Error(error) => {
                matches!(error.code, ErrorCode::Corrupt | ErrorCode::Internal)
            }
            Answer::Outcome(_)
            | Answer::Written { .. }
            | Answer::ReadNow
            | Answer::Took(_)
            | Answer::Alive { .. }
            | Answer::LeaseTimer(_)
            | Answer::Status(_)
            | Answer::Reply(_) => false,
        };
        if is_missed {
            self.report_missing_data(node, "data that a client requested");
        }
    }

    /// Checks and counts the corruption that a node found while opening its log.
    pub fn opened(&mut self, node: NodeId, recovered: &Recovered) {
        if !recovered.faulty.is_empty() || !recovered.report.quarantined.is_empty() {
            self.report_missing_data(node, "entries or a checkpoint");
        }
        self.counters.count_damage(recovered);
    }

    /// Traces and checks a node's state after an event-loop iteration.
    pub fn observe(&mut self, view: NodeView, raft: &Raft) {
        let hash = digest(&view.state_hash.unwrap_or(0).to_le_bytes());
        let numbers = [
            view.node.0,
            view.term,
            u64::from(view.leads),
            view.commit_index,
            view.applied_index,
            hash,
        ];
        self.trace.note(self.schedule.now_us(), &numbers, || {
            format!(
                "node {} after a turn: {:?} in term {}, leader {:?}, last {}, durable {}, commit \
                 {}, applied {}, state {:016x}",
                view.node,
                raft.role(),
                view.term,
                raft.leader().map(|leader| leader.0),
                view.last_index,
                view.durable_index,
                view.commit_index,
                view.applied_index,
                hash,
            )
        });
        self.counters.turns_under_lease += u64::from(raft.has_lease());
        if raft.role() == RoleKind::Leader
            && let Err(reason) =
                self.election_checker.check(view.node, view.term, raft.membership())
        {
            self.oracle.fail(|| reason);
        }
        if let Some(old_terms) = &mut self.old_terms {
            old_terms.observe(raft, &mut self.network, &mut self.counters);
        }
        self.oracle.check_members(raft);
        self.oracle.observe(view);
        if view.leads {
            self.oracle.check_transfer(raft);
            self.check_bounds(raft);
        }
    }

    /// Checks that a leader's unacknowledged bytes per peer stay within the replication window,
    /// unless a single entry is larger.
    fn check_bounds(&mut self, raft: &Raft) {
        let config = raft.config();
        let bytes_max = config.window_bytes_max.max(u64::from(config.entry_bytes_max));
        for peer in raft.peers() {
            if peer.inflight_bytes > bytes_max {
                let bytes = peer.inflight_bytes;
                self.oracle.fail(|| format!("{bytes} bytes are in flight to node {}", peer.id));
            }
        }
    }
}

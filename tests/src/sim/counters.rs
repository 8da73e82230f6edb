//! The statistics of one simulation run.

use std::collections::BTreeMap;

use raft::Message;
use replica::peer_message::PeerMessage;

/// Statistics of one run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Requests by kind and outcome.
    pub ops: BTreeMap<(&'static str, &'static str), u64>,
    /// Faults by name.
    pub faults: BTreeMap<&'static str, u64>,
    /// Event-loop iterations of all processes.
    pub turns: u64,
    /// Event-loop iterations after which the node held a leader lease.
    pub turns_under_lease: u64,
    /// Event-loop iterations after which the node held back new requests.
    pub turns_with_hold: u64,
    /// Snapshots that were offered to a peer.
    pub snapshots_offered: u64,
    /// Number of snapshot chunks that nodes sent to their peers.
    pub snapshot_chunks: u64,
    /// Pages of history that nodes sent to peers after a snapshot.
    pub history_pages: u64,
    /// Nodes that discarded their data to make room for a snapshot.
    pub discards: u64,
    /// Log files that running nodes returned to the file system.
    pub log_files_returned: u64,
    /// Power failures within a few disk operations of such a return.
    pub interrupted_returns: u64,
    /// Append requests that a follower rejected.
    pub appends_rejected: u64,
    /// Processes that exited after an injected disk error.
    pub failures: u64,
    /// Number of times that a node process started.
    pub starts: u64,
    /// Starts that were interrupted by a power failure.
    pub crashed_starts: u64,
    /// Processes that failed to start or exited because of disk corruption.
    pub refusals: u64,
    /// Nodes that were rebuilt from their peers.
    pub rebuilds: u64,
    /// Number of times that a node found its in-memory state machine corrupt and reloaded it from
    /// disk.
    pub state_reloads: u64,
    /// Corrupt log entries that nodes found at startup.
    pub entries_damaged: u64,
    /// Log entries that a node sent to a peer to repair the peer's corrupt copy.
    pub entries_served: u64,
    /// Values that a node sent to a peer to repair the peer's corrupt copy.
    pub values_served: u64,
    /// Corrupt checkpoints that nodes set aside at startup.
    pub checkpoints_discarded: u64,
    /// Sessions that were opened.
    pub sessions: u64,
    /// Sessions that their client reported as lost.
    pub sessions_lost: u64,
    /// Lease operations that returned a result.
    pub lease_results: u64,
    /// Operations of the [key-value workload](super::kv) that returned a result.
    pub kv_results: u64,
    /// Acknowledged import batches, including repeated ones.
    pub import_batches: u64,
    /// Watch events delivered to clients.
    pub watch_events: u64,
    /// Events delivered to the etcd-style watches, whose simulated clients run inside the nodes.
    pub local_watch_events: u64,
    /// Events that replays of the whole history have received.
    pub replayed_events: u64,
    /// Runs of the feed that were sent to peers.
    pub feed_runs: u64,
    /// Replies to ZooKeeper clients.
    pub znode_replies: u64,
    /// Watch events delivered to ZooKeeper clients.
    pub znode_events: u64,
    /// ZooKeeper sessions that were resumed on another connection.
    pub znode_session_moves: u64,
    /// Number of replies that watchers received to their progress requests.
    pub watch_progress_replies: u64,
    /// Watches that had to restart because their next revision was compacted.
    pub watches_compacted: u64,
    /// Requests that a node forwarded to its leader.
    pub requests_forwarded: u64,
}

impl Counters {
    /// Counts a completed request.
    pub fn count_op(&mut self, kind: &'static str, outcome: &'static str) {
        *self.ops.entry((kind, outcome)).or_default() += 1;
    }

    /// Counts an injected fault.
    pub fn count_fault(&mut self, name: &'static str) {
        *self.faults.entry(name).or_default() += 1;
    }

    /// Counts a peer message that was sent.
    pub fn count_message(&mut self, message: &PeerMessage) {
        match message {
            PeerMessage::Raft(Message::Snapshot { .. }) => self.snapshots_offered += 1,
            PeerMessage::FeedRun { bytes, .. } => self.feed_runs += u64::from(!bytes.is_empty()),
            PeerMessage::HistoryPage { bytes, .. } => {
                self.history_pages += u64::from(!bytes.is_empty());
            }
            PeerMessage::SnapshotChunk { .. } => self.snapshot_chunks += 1,
            PeerMessage::Raft(Message::AppendReply {
                outcome: raft::AppendOutcome::Rejected { .. },
                ..
            }) => self.appends_rejected += 1,
            PeerMessage::Entries { batches, .. } => {
                let entries = batches.iter().map(|batch| batch.last().0 + 1 - batch.first().0);
                self.entries_served += entries.sum::<u64>();
            }
            PeerMessage::Value { value: Some(_), .. } => self.values_served += 1,
            PeerMessage::Relay { .. } => self.requests_forwarded += 1,
            PeerMessage::Raft(_)
            | PeerMessage::FeedPull { .. }
            | PeerMessage::Hello(_)
            | PeerMessage::Refused { .. }
            | PeerMessage::SnapshotAck { .. }
            | PeerMessage::HistoryPull { .. }
            | PeerMessage::DiscardRequest
            | PeerMessage::DiscardPermit { .. }
            | PeerMessage::SnapshotGone { .. }
            | PeerMessage::ValuePull { .. }
            | PeerMessage::Value { value: None, .. }
            | PeerMessage::ValueLater { .. }
            | PeerMessage::EntriesPull { .. }
            | PeerMessage::Levels { .. }
            | PeerMessage::StateHash { .. }
            | PeerMessage::Readiness { .. }
            | PeerMessage::Health(_)
            | PeerMessage::Clock(_)
            | PeerMessage::LinkProbe(_)
            | PeerMessage::Memory(_)
            | PeerMessage::Relayed { .. } => {}
        }
    }

    /// Counts the corruption found while opening a log.
    pub fn count_damage(&mut self, recovered: &engine::Recovered) {
        let faulty = recovered.faulty.iter().map(|range| range.last + 1 - range.first);
        self.entries_damaged += faulty.sum::<u64>();
        self.checkpoints_discarded += recovered.report.quarantined.len() as u64;
    }

    /// Number of requests with this outcome.
    pub fn ops_with(&self, outcome: &str) -> u64 {
        self.ops.iter().filter(|((_, of), _)| *of == outcome).map(|(_, count)| count).sum()
    }

    /// Total number of injected faults.
    pub fn faults_total(&self) -> u64 {
        self.faults.values().sum()
    }
}

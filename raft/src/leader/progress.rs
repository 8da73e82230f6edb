//! The leader's replication state for one peer.
//!
//! `docs/internals/raft.md`, section 5, shows the state transitions.

use std::collections::VecDeque;

use crate::core::Core;
use crate::latency::Latency;
use crate::leader::window::AppendWindow;
use crate::{
    Batch, LoadId, LogIndex, Micros, NodeId, PeerReport, PeerState, PeerStatus, RecoveryId, Round,
    SendId, SnapshotOrder,
};

/// What the leader knows about one peer.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Progress {
    pub(super) id: NodeId,
    /// The last index up to which the peer durably holds the leader's log.
    pub(super) match_index: LogIndex,
    /// Whether the peer has confirmed `match_index` on the current connection. A node that
    /// reconnects may have been restored from an older copy of its disk.
    pub(super) is_confirmed: bool,
    /// The next entry to send.
    pub(super) next_index: LogIndex,
    pub(super) state: State,
    /// The index of the newest probe, and how many probes of it await a reply on this connection.
    pub(super) probes: (LogIndex, u32),
    /// Whether the peer was offered a snapshot on this connection, although the log had its next
    /// entry. If that snapshot fails, the peer gets the log.
    pub(super) was_offered_shortcut: bool,
    /// The last index, free space and recovery state from the peer's latest reply.
    pub(super) report: PeerReport,
    /// The tick of the peer's latest message.
    pub(super) heard: u64,
    /// The time from sending an append until its acknowledgement: a round trip and a durable write.
    pub(super) ack_latency: Latency,
    /// The last tick at which the peer's newest acknowledgement had taken as long as a disk stall.
    pub(super) stalled_at: u64,
    /// The newest heartbeat round that the peer acknowledged. Rounds confirm leadership for reads.
    pub(super) round: Round,
    /// The send time of the newest heartbeat that the peer acknowledged.
    pub(super) acked_heartbeat_at: Micros,
    /// The newest commit index sent to the peer.
    pub(super) commit_sent: LogIndex,
    /// The entry that this leader appended to end the peer's recovery from data loss. `None` if the
    /// leader has appended no such entry.
    pub(super) barrier: Option<Barrier>,
    /// The index of the entry that removed the peer. Replication continues until the peer learns of
    /// its removal.
    pub(super) removed: Option<LogIndex>,
}

/// A barrier entry that the leader appended for a member that is recovering from data loss. The
/// recovery ends once the entry is committed and is durable on that member.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct Barrier {
    pub(super) recovery_id: RecoveryId,
    pub(super) index: LogIndex,
    /// The tick at which the leader appended this barrier, the entry that ends a member's recovery
    /// from data loss.
    pub(super) appended: u64,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) enum State {
    /// Searching for the last index at which the logs agree, one empty append at a time.
    Probe {
        /// The tick at which the last probe was sent.
        probed_at: Option<u64>,
    },
    /// The logs agree before `next_index`, and entries are pipelined.
    Replicate(Replicate),
    /// The peer needs entries from before the start of the log, or too many to send.
    Snapshot {
        send: SendId,
        /// Whether the log had the peer's next entry, and the snapshot is merely cheaper.
        is_shortcut: bool,
        /// The last index of the snapshot offered to the peer; `None` until the caller has chosen a
        /// snapshot.
        offered: Option<LogIndex>,
    },
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Replicate {
    pub(super) window: AppendWindow,
    /// The tick at which the leader began to wait for the peer's next acknowledgement. After an
    /// election timeout without one, the leader probes again.
    pub(super) waiting_since: u64,
    /// True if the peer's acknowledgement is overdue. The leader then sends an empty append to
    /// request it again.
    pub(super) needs_reprobe: bool,
    /// The pending disk read for this peer's next entries. Set when those entries are no longer in
    /// memory.
    pub(super) load: Option<LoadId>,
    /// Entries read back from the log and waiting to be sent.
    pub(super) loaded: VecDeque<Batch>,
}

impl Progress {
    /// Starts tracking a peer, given that the leader's log ends at `last`.
    pub(super) fn new(id: NodeId, last: LogIndex, ticks: u64) -> Progress {
        Progress {
            id,
            match_index: LogIndex(0),
            is_confirmed: false,
            next_index: last.next(),
            state: State::Probe { probed_at: None },
            probes: (LogIndex(0), 0),
            was_offered_shortcut: false,
            report: PeerReport { last_index: LogIndex(0), credit_bytes: u32::MAX, doubt: None },
            heard: ticks,
            ack_latency: Latency::default(),
            stalled_at: 0,
            round: Round(0),
            acked_heartbeat_at: Micros(0),
            commit_sent: LogIndex(0),
            barrier: None,
            removed: None,
        }
    }

    /// The index up to which the peer counts towards a commit quorum.
    pub(super) fn confirmed_index(&self) -> LogIndex {
        if self.is_confirmed { self.match_index } else { LogIndex(0) }
    }

    /// How long the peer currently takes to acknowledge an append, in ticks. At least the age of
    /// its oldest unacknowledged append.
    pub(super) fn latency(&self, core: &Core) -> u64 {
        self.ack_latency.at(core.ticks()).max(self.current_latency(core))
    }

    /// Like [`Progress::latency`], but only of the newest acknowledgement and the awaited one.
    pub(super) fn current_latency(&self, core: &Core) -> u64 {
        let oldest = match &self.state {
            State::Replicate(replicate) => replicate.window.oldest_sent_at(),
            State::Probe { .. } | State::Snapshot { .. } => None,
        };
        self.ack_latency.newest().max(oldest.map_or(0, |sent_at| core.ticks() - sent_at))
    }

    /// Whether the peer needs entries or a snapshot that the leader must read from its disk.
    pub(super) fn awaits_leader_disk(&self) -> bool {
        match &self.state {
            State::Probe { .. } => false,
            State::Replicate(replicate) => replicate.load.is_some(),
            State::Snapshot { .. } => true,
        }
    }

    /// Whether the peer is recovering from possible data loss. Its replies then count towards no
    /// quorum.
    pub(super) fn is_recovering(&self) -> bool {
        self.report.doubt.is_some()
    }

    /// Records a message from the peer. If the peer reports a new recovery from data loss, its
    /// earlier acknowledgements are void and probing restarts at the end of the log.
    pub(super) fn hear(&mut self, core: &mut Core, report: PeerReport) {
        let has_lost = report.doubt.is_some() && report.doubt != self.report.doubt;
        self.heard = core.ticks();
        core.expect_message(self.id);
        self.report = report;
        if has_lost {
            self.match_index = LogIndex(0);
            self.round = Round(0);
            self.acked_heartbeat_at = Micros(0);
            self.become_probe(core, core.log.last_index().next(), None);
        }
    }

    /// Returns true if a removed peer needs no more replication. The peer has stored its removal
    /// entry, and the leader has sent it a commit index that covers this entry.
    pub(super) fn has_left(&self) -> bool {
        self.removed
            .is_some_and(|removed| self.match_index >= removed && self.commit_sent >= removed)
    }

    /// Records that the peer durably holds the entries up to `match_index`. While the leader is
    /// probing, the match index may decrease, because entries may have become unreadable on the
    /// peer.
    pub(super) fn acknowledged(&mut self, match_index: LogIndex, ticks: u64) {
        let known = match &self.state {
            State::Probe { .. } => LogIndex(0),
            State::Replicate(_) | State::Snapshot { .. } => self.match_index,
        };
        self.match_index = match_index.max(known);
        self.is_confirmed = true;
        self.next_index = self.next_index.max(self.match_index.next());
        if let State::Replicate(replicate) = &mut self.state {
            if let Some(sent_at) = replicate.window.acknowledge(match_index) {
                self.ack_latency.record(sent_at, ticks);
                replicate.waiting_since = ticks;
            }
            replicate.loaded.retain(|batch| batch.last() > match_index);
        }
    }

    /// Handles a rejected probe by probing again immediately from `next`, if that is below
    /// `next_index`.
    pub(super) fn back_up(&mut self, next: LogIndex) {
        let next = next.max(self.match_index.next());
        if next < self.next_index {
            self.next_index = next;
            self.state = State::Probe { probed_at: None };
        }
    }

    /// Restarts probing from `next` and forgets the appends in flight. With `probed_at`, the first
    /// probe waits until one heartbeat interval after that tick.
    pub(super) fn become_probe(&mut self, core: &mut Core, next: LogIndex, probed_at: Option<u64>) {
        self.stop_sending(core);
        self.next_index = next.max(self.match_index.next());
        self.state = State::Probe { probed_at };
    }

    /// Starts pipelining the entries after `match_index`.
    pub(super) fn become_replicate(&mut self, core: &mut Core) {
        self.stop_sending(core);
        self.next_index = self.match_index.next();
        let replicate = Replicate { waiting_since: core.ticks(), ..Replicate::default() };
        self.state = State::Replicate(replicate);
    }

    /// Cancels the snapshot transfer to the peer, if there is one.
    pub(super) fn stop_sending(&self, core: &mut Core) {
        if let State::Snapshot { send: id, .. } = self.state {
            core.order(SnapshotOrder::StopSending { id });
        }
    }

    pub(super) fn status(&self, core: &Core) -> PeerStatus {
        let (state, inflight_bytes) = match &self.state {
            State::Probe { .. } => (PeerState::Probe, 0),
            State::Replicate(replicate) => (PeerState::Replicate, replicate.window.bytes()),
            State::Snapshot { .. } => (PeerState::Snapshot, 0),
        };
        PeerStatus {
            id: self.id,
            match_index: self.match_index,
            next_index: self.next_index,
            state,
            last_index: self.report.last_index,
            inflight_bytes,
            active: core.link_to(self.id).is_some() && core.is_recent(self.heard),
            is_in_doubt: self.is_recovering(),
            credit_bytes: self.report.credit_bytes,
        }
    }

    pub(super) fn assert_invariants(&self) {
        assert!(self.match_index < self.next_index);
    }
}

#[cfg(feature = "explore")]
impl Progress {
    /// Resets the peer's timers and window to canonical values, so that equivalent states compare
    /// equal in the model checker (`raft/src/raft/explore.rs`).
    pub(super) fn normalize(&mut self, core: &Core) {
        let sent = self.next_index.prev();
        self.heard = core.ticks();
        (self.ack_latency, self.stalled_at) = (Latency::default(), 0);
        (self.report.last_index, self.probes) = (LogIndex(0), (LogIndex(0), 0));
        // Forget the commit index that was sent, so that the leader sends it again. This is
        // equivalent to a duplicated message.
        self.commit_sent = LogIndex(0);
        match &mut self.state {
            State::Probe { probed_at } => *probed_at = probed_at.map(|_| core.ticks()),
            State::Replicate(replicate) => {
                replicate.waiting_since = core.long_ago();
                // Replace the appends in flight with a single one. The model checker never reaches
                // the limit on appends in flight, and only needs to know whether there are any.
                if !replicate.window.is_empty() {
                    replicate.window = AppendWindow::default();
                    replicate.window.push(sent, 0, core.ticks());
                }
            }
            State::Snapshot { .. } => {}
        }
    }
}

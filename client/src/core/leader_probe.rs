//! Probes for a new leader while the current leader is unresponsive.
//!
//! If the leader's machine fails, its connections do not close, and the cluster elects a successor
//! long before they time out. While a response from the leader is overdue, the client therefore
//! asks the other nodes whether one of them is the leader.

use protocol::{NodeStatus, Request};

use super::{ConnId, Core, Micros, Pending, Role};

/// The timeout of a leader probe, in microseconds.
const PROBE_TIMEOUT_US: u64 = 1_000_000;

impl Core {
    /// Returns the connection to the presumed leader, so that the caller can check it for silence.
    /// Returns `None` if the client knows no other node to fail over to.
    fn monitored_leader_conn(&self) -> Option<ConnId> {
        let conn = self.endpoints.get(self.endpoints.leader()).conn;
        conn.filter(|_| self.endpoints.has_alternatives())
    }

    pub(super) fn probe_wake_at(&self) -> Micros {
        self.monitored_leader_conn().map_or(Micros::NEVER, |conn| self.conn(conn).next_probe_at())
    }

    /// Looks for a new leader if the current leader has been silent for too long. Sends a status
    /// request to each other node, unless an earlier such request is still pending.
    pub(super) fn tick_leader_probe(&mut self, now: Micros) {
        let Some(conn) = self.monitored_leader_conn().filter(|_| self.probe_wake_at() <= now)
        else {
            return;
        };
        self.conn_mut(conn).record_probe(now);
        let open = self.pending.values().filter(|pending| pending.role == Role::LeaderProbe);
        let probed: Vec<usize> = open.filter_map(|pending| pending.endpoint).collect();
        for other in self.endpoints.others().filter(|other| !probed.contains(other)) {
            self.enqueue(
                Request::Status,
                Role::LeaderProbe,
                None,
                Some(other),
                now.plus(PROBE_TIMEOUT_US),
            );
        }
    }

    /// Switches to the node on `conn` if its status shows that it has replaced the unresponsive
    /// leader. The node must report itself as the leader, because a follower's information may be
    /// stale.
    pub(super) fn check_for_new_leader(&mut self, now: Micros, conn: ConnId, status: &NodeStatus) {
        let Some(silent) = self.monitored_leader_conn() else { return };
        let link = self.conn(silent);
        let is_successor = status.role == protocol::Role::Leader && status.node != link.node;
        if !is_successor || now < link.suspected_at() {
            return;
        }
        self.endpoints.set_leader(self.conn(conn).endpoint);
        // If the connection to the old leader carries a call that cannot be retried, keep it as
        // long as the node answers a ping promptly. The node may only be waiting for its disk.
        let cannot_retry = |pending: &Pending| {
            pending.sent_on.is_some_and(|(on, _)| on == silent)
                && (pending.endpoint.is_some() || !pending.request.is_idempotent())
        };
        if !self.pending.values().any(cannot_retry) {
            self.close_conn(now, silent, "not responding, and another node is the leader");
        } else if self.conn_mut(silent).mark_replaced() {
            self.ping(now, silent);
        }
    }
}

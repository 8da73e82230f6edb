//! Probes for a new leader while the current leader is unresponsive.
//!
//! If the leader's machine fails, its connections do not close, and the cluster elects a successor
//! long before they time out. While a response from the leader is overdue, the client therefore
//! asks the other nodes whether one of them is the leader.

use protocol::{NodeStatus, Request};

use super::class::Class;
use super::{ConnId, Core, Micros, Pending, Role};

/// The timeout of a leader probe, in microseconds.
const PROBE_TIMEOUT_US: u64 = 1_000_000;

impl Core {
    /// Returns the connection on which a response is the most overdue, among those that lead to the
    /// presumed leader or are draining. Returns `None` if the client knows no other node to fail
    /// over to, or needs no leader.
    fn monitored_leader_conn(&self) -> Option<ConnId> {
        let leader = self.endpoints.leader();
        let conns = self.conns.iter().filter(|(_, it)| it.endpoint == leader || it.is_draining);
        let conn = conns.min_by_key(|(_, link)| link.suspected_at()).map(|(conn, _)| *conn);
        conn.filter(|_| self.follows_leader && self.endpoints.has_alternatives())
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
        // Use the lane of the overdue request, which then has a connection to the successor.
        let class = Class::prompt_in(self.conn(conn).lane);
        for other in self.endpoints.others(self.conn(conn).endpoint) {
            let probe = self.endpoints.get(other).probe;
            if probe.is_none_or(|probe| self.pending.get(probe.0).is_none()) {
                let deadline = now.plus(PROBE_TIMEOUT_US);
                let probe = Pending::new(Request::Status, Role::LeaderProbe, deadline);
                let ticket = self.enqueue(Pending { class, endpoint: Some(other), ..probe });
                self.endpoints.get_mut(other).probe = Some(ticket);
            }
        }
    }

    /// Switches to the node on `conn` if its status shows that it has replaced the unresponsive
    /// leader. The node must report itself as the leader, because a follower's information may be
    /// stale. A successor that a follower names is only included in the next probe, in case the
    /// application has not listed it.
    pub(super) fn check_for_new_leader(&mut self, now: Micros, conn: ConnId, status: &NodeStatus) {
        let Some(silent) = self.monitored_leader_conn() else { return };
        let link = self.conn(silent);
        let (replaced, replaced_node) = (link.endpoint, link.node);
        if self.conn(conn).endpoint == replaced || now < link.suspected_at() {
            return;
        }
        if status.role != protocol::Role::Leader || status.node == replaced_node {
            if let Some(named) = &status.leader
                && named.node != replaced_node
                && !named.addr.is_empty()
            {
                self.endpoints.learn(&named.addr, Some(named.node));
            }
            return;
        }
        self.endpoints.set_leader(self.conn(conn).endpoint);
        for old in self.endpoints.get(replaced).all_conns().collect::<Vec<ConnId>>() {
            // Closing one connection closes the idle ones too.
            if !self.conns.contains_key(&old) {
                continue;
            }
            // If a connection to the old leader carries a call that cannot be retried, keep it as
            // long as the node answers a ping promptly. The node may only be waiting for its disk.
            if !self.has_unrepeatable_call(old) {
                self.close_conn(now, old, "not responding, and another node is the leader");
            } else if self.conn_mut(old).mark_replaced() {
                self.ping(now, old);
            }
        }
    }
}

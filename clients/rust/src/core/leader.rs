//! Finds the leader: follows hints, falls back to relaying, and backs off.

use protocol::LeaderHint;

use super::backoff::LEADER_SEARCH_US_MAX;
use super::class::{Class, Lane};
use super::endpoints::Endpoint;
use super::{ConnId, Core, Micros};

/// How many consecutive leader hints the client follows without a delay. More hints suggest that
/// the nodes disagree, so the client backs off.
const IMMEDIATE_HINTS_MAX: u32 = 3;

impl Core {
    /// Handles a report from the node on `conn` that it is not the leader. The client switches to
    /// the leader named in `hint`. If that leader is unreachable, the client sends its requests
    /// through the reporting node where possible. Otherwise it tries the next node.
    pub(super) fn not_leader(&mut self, now: Micros, conn: ConnId, hint: Option<&LeaderHint>) {
        if !self.follows_leader {
            return self.leader_unavailable(now, conn, None);
        }
        let Some(endpoint) = self.leader_endpoint_of(now, conn) else {
            return;
        };
        self.leader_failures += 1;
        let hinted = hint.map(|hint| self.endpoints.learn(&hint.addr, Some(hint.node)));
        let lane = self.conn(conn).lane;
        if let Some(leader) = hinted
            // Forward requests through this node if the hinted leader is unreachable, or if the
            // hint names this same endpoint. The latter happens if one address, such as a load
            // balancer's, serves all nodes.
            && (leader == endpoint || self.is_unreachable(now, leader, lane))
            && self.conn_mut(conn).begin_relaying(now)
        {
            return self.connect_to_leader(now, leader, lane);
        }
        let may_be_tried = |other: &usize| {
            let Endpoint { is_slow, retry_at, .. } = *self.endpoints.get(*other);
            *other != endpoint && !is_slow && retry_at <= now
        };
        let reachable = hinted.filter(may_be_tried);
        match reachable {
            Some(leader) => self.endpoints.set_leader(leader),
            None => self.endpoints.rotate(now),
        }
        if reachable.is_none() || self.leader_failures > IMMEDIATE_HINTS_MAX {
            self.leader_retry_at = self.backoff_end(now, None);
        }
    }

    /// Returns whether the client cannot connect to `endpoint` for the traffic of `lane`.
    fn is_unreachable(&self, now: Micros, endpoint: usize, lane: Lane) -> bool {
        self.endpoints.get(endpoint).is_unreachable(now)
            && self.ready_conn(endpoint, lane).is_none()
    }

    /// Starts a direct connection to the leader while a follower forwards the client's requests.
    /// When the forwarding period ends, the client then knows whether the leader is reachable.
    fn connect_to_leader(&mut self, now: Micros, leader: usize, lane: Lane) {
        let endpoint = self.endpoints.get(leader);
        if endpoint.conns(lane).is_empty() && endpoint.retry_at <= now {
            self.connect(now, leader, lane);
        }
    }

    /// Handles a temporary failure of the node on `conn`: backs off and tries another node.
    pub(super) fn leader_unavailable(&mut self, now: Micros, conn: ConnId, after_ms: Option<u32>) {
        if self.leader_endpoint_of(now, conn).is_some() {
            self.leader_failures += 1;
            self.endpoints.rotate(now);
            self.leader_retry_at = self.backoff_end(now, after_ms);
        }
    }

    /// Backs off after the leader rejected a request of `class` because it is overloaded. The other
    /// classes continue, so that rejected writes do not delay keep-alives.
    pub(super) fn leader_busy(
        &mut self,
        now: Micros,
        conn: ConnId,
        class: Class,
        after_ms: Option<u32>,
    ) {
        if self.leader_endpoint_of(now, conn).is_some() && self.queue.paused_until(class) <= now {
            self.leader_failures += 1;
            let until = self.backoff_end(now, after_ms);
            self.queue.pause(class, until);
        }
    }

    /// Handles a successful response on `conn`. If the response came from the presumed leader,
    /// resets the backoff.
    pub(super) fn leader_answered(&mut self, conn: ConnId) {
        let endpoint = self.conn(conn).endpoint;
        if endpoint == self.endpoints.leader() {
            self.leader_failures = 0;
            self.rejection = None;
        }
    }

    /// Returns the endpoint of `conn` if that node is still the presumed leader and no backoff is
    /// active. Error handlers use this check so that a burst of failed requests changes the
    /// presumed leader or starts a backoff only once.
    fn leader_endpoint_of(&self, now: Micros, conn: ConnId) -> Option<usize> {
        let endpoint = self.conns.get(&conn)?.endpoint;
        (endpoint == self.endpoints.leader() && now >= self.leader_retry_at).then_some(endpoint)
    }

    /// Returns the end of a backoff that starts now and lasts at least `after_ms`.
    fn backoff_end(&mut self, now: Micros, after_ms: Option<u32>) -> Micros {
        // With several endpoints, the backoff doubles only on every second failure, so that other
        // nodes are tried before the delay grows.
        let rounds = if self.endpoints.has_alternatives() {
            self.leader_failures.div_ceil(2)
        } else {
            self.leader_failures
        };
        let pause = self.jitter.retry_at(now, rounds, LEADER_SEARCH_US_MAX);
        let asked = after_ms.map_or(now, |after_ms| now.plus(u64::from(after_ms) * 1000));
        pause.max(asked)
    }
}

//! Connection management, leader discovery and request routing.

use protocol::{Certainty, Error as Refusal, ErrorCode, Frame, FrameError, LeaderHint};

use super::backoff::{LEADER_SEARCH_US_MAX, RECONNECT_US_MAX};
use super::conn::{
    Class, CloseReason, Conn, Phase, SLOW_CONNECT_SHORT_US, SLOW_CONNECT_US, SentKind, TimerAction,
};
use super::endpoints::Endpoint;
use super::{ConnId, Core, Micros, Output, Ticket, is_loopback_endpoint};
use crate::Error;

/// How many consecutive leader hints the client follows without a delay. More hints suggest that
/// the nodes disagree, so the client backs off.
const IMMEDIATE_HINTS_MAX: u32 = 3;

impl Core {
    /// Reports that DNS resolution has started for a requested connection. Resolution has its own
    /// timeout, and ends with [`Core::resolved`]. Skip both calls for an IP address.
    pub fn resolving(&mut self, now: Micros, conn: ConnId) {
        self.enter(now, conn, Phase::Connecting, Phase::Resolving);
    }

    /// Reports that DNS resolution has finished and the connection attempt has started.
    pub fn resolved(&mut self, now: Micros, conn: ConnId) {
        self.enter(now, conn, Phase::Resolving, Phase::Connecting);
    }

    fn enter(&mut self, now: Micros, conn: ConnId, from: Phase, to: Phase) {
        if let Some(link) = self.conns.get_mut(&conn).filter(|link| link.phase == from) {
            link.enter(to, now);
        }
    }

    /// Reports that part of a frame has arrived, or that a blocked write has made progress. This
    /// keeps large frames on slow links from timing out.
    pub fn progressed(&mut self, now: Micros, conn: ConnId) {
        if let Some(link) = self.conns.get_mut(&conn) {
            link.record_activity(now);
        }
    }

    /// Reports that the connection requested by [`Output::Connect`] has been established.
    pub fn connected(&mut self, now: Micros, conn: ConnId) {
        let id = self.take_id();
        let Some(link) = self.conns.get_mut(&conn) else {
            return;
        };
        link.enter(Phase::Handshaking, now);
        let addr = &self.endpoints.get(link.endpoint).addr;
        match &self.login {
            Some((login, is_private)) if *is_private || is_loopback_endpoint(addr) => {
                login.encode_into(&self.hello, id, &mut link.out);
            }
            _ => self.hello.encode_into(id, &mut link.out),
        }
        self.dirty.insert(conn);
        self.send_waiting(now);
    }

    /// Reports that a connection failed or was lost. Ignored if the core has already closed it.
    pub fn disconnected(&mut self, now: Micros, conn: ConnId, why: &str) {
        if self.conns.contains_key(&conn) {
            self.drop_conn(now, conn, CloseReason::Other, why);
        }
        self.send_waiting(now);
    }

    /// Reports that TLS certificate verification failed, on the client or on the node.
    pub fn distrusted(&mut self, now: Micros, conn: ConnId, why: &str) {
        if self.conns.contains_key(&conn) {
            let refusal = Refusal::not_done(ErrorCode::Unauthenticated, why);
            self.handle_permanent_rejection(now, conn, refusal);
        }
        self.send_waiting(now);
    }

    /// Sends as many queued calls as possible, and opens connections for them where needed.
    pub(super) fn send_waiting(&mut self, now: Micros) {
        if self.leader_retry_at <= now {
            self.leader_retry_at = Micros(0);
            for class in Class::ALL {
                while let Some(ticket) = self.first_waiting(class)
                    && let Some(conn) = self.conn_with_capacity(now, self.endpoints.leader(), class)
                {
                    self.send_call(now, conn, ticket);
                }
            }
        }
        let mut after = Ticket(0);
        while let Some(ticket) = self.pinned.range(after..).next().copied() {
            after = Ticket(ticket.0 + 1);
            let endpoint = self.pending.get(&ticket).and_then(|pending| pending.endpoint);
            let endpoint = endpoint.expect("a pinned call has an endpoint");
            if let Some(conn) = self.conn_with_capacity(now, endpoint, Class::Ordinary) {
                self.send_call(now, conn, ticket);
            }
        }
    }

    fn first_waiting(&self, class: Class) -> Option<Ticket> {
        let of_class = (class, Ticket(0))..=(class, Ticket(u64::MAX));
        self.waiting.range(of_class).next().map(|(_, ticket)| *ticket)
    }

    /// Returns the connection to `endpoint` if it can take a request of `class` now. Starts
    /// connecting if there is no connection and the backoff has expired.
    fn conn_with_capacity(&mut self, now: Micros, endpoint: usize, class: Class) -> Option<ConnId> {
        let Endpoint { conn, retry_at, .. } = *self.endpoints.get(endpoint);
        if let Some(conn) = conn {
            let link = self.conn(conn);
            return (link.phase == Phase::Ready && link.has_room(class)).then_some(conn);
        }
        if now >= retry_at {
            self.connect(now, endpoint);
        }
        None
    }

    fn connect(&mut self, now: Micros, endpoint: usize) {
        let conn = ConnId(self.take_id());
        let estimate = self.endpoints.get(endpoint).estimate;
        let has_failed = self.endpoints.get(endpoint).failures > 0;
        let has_others = has_failed || self.ready_endpoint().is_some();
        let slow_after_us = if has_others { SLOW_CONNECT_SHORT_US } else { SLOW_CONNECT_US };
        self.conns.insert(conn, Conn::new(endpoint, estimate, now, slow_after_us));
        self.endpoints.get_mut(endpoint).conn = Some(conn);
        let addr = self.endpoints.get(endpoint).addr.clone();
        self.outputs.push_back(Output::Connect { conn, addr });
    }

    /// Returns an endpoint whose connection has completed the handshake, if any.
    fn ready_endpoint(&self) -> Option<usize> {
        let mut conns = self.conns.values();
        conns.find(|conn| conn.phase == Phase::Ready).map(|conn| conn.endpoint)
    }

    /// Tells the driver to close a connection, and handles it as failed.
    pub(super) fn close_conn(&mut self, now: Micros, conn: ConnId, why: &str) {
        self.outputs.push_back(Output::Close { conn });
        self.drop_conn(now, conn, CloseReason::Other, why);
    }

    /// Closes a connection that has timed out.
    fn close_timed_out(&mut self, now: Micros, conn: ConnId) {
        self.outputs.push_back(Output::Close { conn });
        self.drop_conn(now, conn, CloseReason::Unresponsive, self.conn(conn).phase.stall_message());
    }

    /// Removes a failed connection, starts the endpoint's backoff, and retries the in-flight calls
    /// where that is safe.
    fn drop_conn(&mut self, now: Micros, conn: ConnId, reason: CloseReason, why: &str) {
        let link = self.conns.remove(&conn).expect("the caller checked that the entry exists");
        self.dirty.remove(&conn);
        let failed = link.endpoint;
        let endpoint = self.endpoints.get_mut(failed);
        endpoint.conn = None;
        endpoint.estimate = link.estimate(now, reason);
        endpoint.refusal = None;
        endpoint.is_slow = false;
        if link.phase == Phase::Ready {
            endpoint.disconnected_at = Some(now);
        }
        endpoint.failures += 1;
        endpoint.retry_at = self.jitter.retry_at(now, endpoint.failures, RECONNECT_US_MAX);
        let problem = format!("{}: {why}", endpoint.addr);
        self.last_errors.record(&endpoint.addr, why);

        for ticket in link.into_sent().filter_map(SentKind::current_attempt) {
            self.retry_or_disconnect(ticket, &problem);
        }
        let certainty = Certainty::NotDone;
        self.fail_waiting_for(failed, &Error::Disconnected { certainty, problem });
        if failed == self.endpoints.leader() {
            self.endpoints.rotate(now);
        }
    }

    fn retry_or_disconnect(&mut self, ticket: Ticket, problem: &str) {
        let Some(pending) = self.pending.get(&ticket) else {
            return;
        };
        let certainty = pending.certainty_without_response();
        self.retry_or_fail(ticket, || Error::Disconnected {
            certainty,
            problem: problem.to_owned(),
        });
    }

    /// Fails the queued calls that are addressed specifically to `endpoint`.
    pub(super) fn fail_waiting_for(&mut self, endpoint: usize, error: &Error) {
        let pinned = self.pinned.iter().copied();
        let tickets: Vec<Ticket> = pinned
            .filter(|ticket| {
                self.pending.get(ticket).is_some_and(|pending| pending.endpoint == Some(endpoint))
            })
            .collect();
        for ticket in tickets {
            self.finish(ticket, Err(error.clone()));
        }
    }

    pub(super) fn tick_conns(&mut self, now: Micros) {
        let conns: Vec<ConnId> = self.conns.keys().copied().collect();
        for conn in conns {
            match self.conn_mut(conn).due(now) {
                TimerAction::Nothing => {}
                TimerAction::Slow => self.mark_slow(now, conn),
                TimerAction::Ping => self.ping(now, conn),
                TimerAction::Idle if self.conn(conn).endpoint == self.endpoints.leader() => {
                    self.conn_mut(conn).restart_idle_timer(now);
                }
                TimerAction::Idle => self.retire_conn(now, conn),
                TimerAction::TimedOut => self.close_timed_out(now, conn),
            }
        }
    }

    /// Marks a connection attempt as slow. The attempt continues while the client tries other
    /// nodes.
    fn mark_slow(&mut self, now: Micros, conn: ConnId) {
        let link = self.conn(conn);
        let (endpoint, problem) = (link.endpoint, link.phase.stall_message());
        self.last_errors.record(&self.endpoints.get(endpoint).addr, problem);
        self.endpoints.get_mut(endpoint).is_slow = true;
        if endpoint == self.endpoints.leader() && self.endpoints.has_alternatives() {
            self.adopts_next_ready = true;
            match self.ready_endpoint() {
                Some(other) => self.endpoints.set_leader(other),
                None => self.endpoints.rotate(now),
            }
        }
    }

    pub(super) fn ping(&mut self, now: Micros, conn: ConnId) {
        if !self.conn_mut(conn).expect_pong(now) {
            return;
        }
        let id = self.take_id();
        let link = self.conn_mut(conn);
        protocol::Request::Ping.encode_into(id, &mut link.out);
        link.record_sent(now, id, SentKind::Ping, protocol::frame::HEADER_BYTES);
        self.dirty.insert(conn);
    }

    /// Closes an idle connection. This does not count as a failure of the node.
    fn retire_conn(&mut self, now: Micros, conn: ConnId) {
        let link = self.conns.remove(&conn).expect("the caller checked that the entry exists");
        assert!(link.is_idle());
        self.dirty.remove(&conn);
        let endpoint = self.endpoints.get_mut(link.endpoint);
        endpoint.conn = None;
        endpoint.estimate = link.estimate(now, CloseReason::Other);
        self.outputs.push_back(Output::Close { conn });
    }

    /// Handles a report from the node on `conn` that it is not the leader. The client switches to
    /// the leader named in `hint`. If that leader is unreachable, the client sends its requests
    /// through the reporting node where possible. Otherwise it tries the next node.
    pub(super) fn not_leader(&mut self, now: Micros, conn: ConnId, hint: Option<&LeaderHint>) {
        let Some(endpoint) = self.leader_endpoint_of(now, conn) else {
            return;
        };
        self.leader_failures += 1;
        let hinted = hint.and_then(|hint| self.endpoints.learn(&hint.addr));
        if let Some(leader) = hinted
            // Forward requests through this node if the hinted leader is unreachable, or if the
            // hint names this same endpoint. The latter happens if one address, such as a load
            // balancer's, serves all nodes.
            && (leader == endpoint || self.endpoints.get(leader).is_unreachable(now))
            && self.conn_mut(conn).begin_relaying(now)
        {
            return self.connect_to_leader(now, leader);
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
            self.start_leader_backoff(now, None);
        }
    }

    /// Starts a direct connection to the leader while a follower forwards the client's requests.
    /// When the forwarding period ends, the client then knows whether the leader is reachable.
    fn connect_to_leader(&mut self, now: Micros, leader: usize) {
        let Endpoint { conn, retry_at, .. } = *self.endpoints.get(leader);
        if conn.is_none() && retry_at <= now {
            self.connect(now, leader);
        }
    }

    /// Handles a temporary failure of the node on `conn`: backs off and tries another node.
    pub(super) fn leader_unavailable(&mut self, now: Micros, conn: ConnId, after_ms: Option<u32>) {
        if self.leader_endpoint_of(now, conn).is_some() {
            self.leader_failures += 1;
            self.endpoints.rotate(now);
            self.start_leader_backoff(now, after_ms);
        }
    }

    /// Backs off after the leader reported that it is overloaded.
    pub(super) fn leader_busy(&mut self, now: Micros, conn: ConnId, after_ms: Option<u32>) {
        if self.leader_endpoint_of(now, conn).is_some() {
            self.leader_failures += 1;
            self.start_leader_backoff(now, after_ms);
        }
    }

    /// Handles a successful response on `conn`. If the response came from the presumed leader,
    /// resets the backoff and clears the recorded errors.
    pub(super) fn leader_answered(&mut self, conn: ConnId) {
        let endpoint = self.conn(conn).endpoint;
        if endpoint == self.endpoints.leader() {
            self.leader_failures = 0;
            self.last_errors.clear();
        }
    }

    /// Returns the endpoint of `conn` if that node is still the presumed leader and no backoff is
    /// active. Error handlers use this check so that a burst of failed requests changes the
    /// presumed leader or starts a backoff only once.
    fn leader_endpoint_of(&self, now: Micros, conn: ConnId) -> Option<usize> {
        let endpoint = self.conns.get(&conn)?.endpoint;
        (endpoint == self.endpoints.leader() && now >= self.leader_retry_at).then_some(endpoint)
    }

    fn start_leader_backoff(&mut self, now: Micros, after_ms: Option<u32>) {
        // With several endpoints, the backoff doubles only on every second failure, so that other
        // nodes are tried before the delay grows.
        let rounds = if self.endpoints.has_alternatives() {
            self.leader_failures.div_ceil(2)
        } else {
            self.leader_failures
        };
        let pause = self.jitter.retry_at(now, rounds, LEADER_SEARCH_US_MAX);
        let asked = after_ms.map_or(now, |after_ms| now.plus(u64::from(after_ms) * 1000));
        self.leader_retry_at = pause.max(asked);
    }

    /// Returns the earliest time at which the backoff timers allow a queued call to be sent to the
    /// leader.
    pub(super) fn leader_wake_at(&self) -> Micros {
        let leader = self.endpoints.get(self.endpoints.leader());
        match leader.conn {
            // The queued calls are waiting for the node to respond or for the connection to time
            // out, so no extra timer is needed.
            Some(_) if self.leader_retry_at == Micros(0) => Micros::NEVER,
            Some(_) => self.leader_retry_at,
            None => self.leader_retry_at.max(leader.retry_at),
        }
    }

    /// Returns the earliest time at which a queued call to a specific endpoint may reconnect to
    /// that endpoint.
    pub(super) fn pinned_wake_at(&self) -> Micros {
        let pending = self.pinned.iter().filter_map(|ticket| self.pending.get(ticket));
        let endpoints = pending.filter_map(|pending| pending.endpoint);
        let endpoints = endpoints.map(|endpoint| self.endpoints.get(endpoint));
        let missing = endpoints.filter(|endpoint| endpoint.conn.is_none());
        missing.map(|endpoint| endpoint.retry_at).min().unwrap_or(Micros::NEVER)
    }

    /// Passes a received protocol frame to the core. The frame's body must not exceed
    /// [`Core::body_bytes_max`].
    pub fn received(&mut self, now: Micros, conn: ConnId, frame: Frame) {
        if let Some(link) = self.conns.get_mut(&conn) {
            link.record_activity(now);
            match link.phase {
                Phase::Resolving | Phase::Connecting => {
                    self.close_conn(now, conn, "received a response before the handshake");
                }
                Phase::Handshaking => self.handle_welcome(now, conn, frame),
                Phase::Ready => self.handle_reply_frame(now, conn, frame),
            }
        }
        self.send_waiting(now);
    }

    /// Reports that a connection received bytes that are not a valid frame.
    pub fn received_garbage(&mut self, now: Micros, conn: ConnId, error: &FrameError) {
        if self.conns.contains_key(&conn) {
            self.close_conn(now, conn, &error.to_string());
        }
        self.send_waiting(now);
    }

    /// Returns the current size limit for frame bodies received on a connection, in bytes.
    pub fn body_bytes_max(&self, conn: ConnId) -> u32 {
        match self.conns.get(&conn) {
            Some(link) if link.phase == Phase::Ready => link.limits.reply_body_bytes_max(),
            _ => protocol::HANDSHAKE_BODY_BYTES_MAX,
        }
    }
}

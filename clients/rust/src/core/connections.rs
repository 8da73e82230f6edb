//! Opens and closes connections, and reacts to their events and timers.

use protocol::{Certainty, Error as Refusal, ErrorCode, Frame, FrameError, Header, Request};

use super::backoff::RECONNECT_US_MAX;
use super::class::Lane;
use super::conn::{
    CloseReason, Conn, HEDGE_AFTER_US, HELLO_REQUEST_ID, Phase, SLOW_CONNECT_US, SentKind,
    TimerAction,
};
use super::window::CallWindow;
use super::{
    ConnId, Core, Micros, Output, Pending, Ticket, is_loopback_endpoint, reply_body_bytes_max,
};
use crate::Error;

/// How long a control connection may be silent while the client's own data fills the link, in
/// microseconds. A router's queue can delay all connections, and a new one would be no faster.
const LOADED_SILENCE_US_MAX: u64 = 3_000_000;
/// The client considers replacing a connection after this many bytes of consecutive responses that
/// no caller wants, if they are also `UNWANTED_LATENCY_US` late.
const UNWANTED_BYTES_MAX: usize = 256 << 10;
const UNWANTED_LATENCY_US: u64 = 1_000_000;
/// How long both lanes share a connection before the client tries for a second one, in
/// microseconds.
const UNSHARE_AFTER_US: u64 = 1_000_000;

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
        let Some(link) = self.conns.get_mut(&conn) else {
            return;
        };
        link.enter(Phase::Handshaking, now);
        let addr = &self.endpoints.get(link.endpoint).addr;
        match &self.login {
            Some((login, is_private)) if *is_private || is_loopback_endpoint(addr) => {
                login.encode_into(&self.hello, HELLO_REQUEST_ID, &mut link.out);
            }
            _ => self.hello.encode_into(HELLO_REQUEST_ID, &mut link.out),
        }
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
            self.handle_permanent_rejection(now, conn, &refusal, Pending::frees_lock);
        }
        self.send_waiting(now);
    }

    /// Passes a received protocol frame to the core. The frame's body must not exceed
    /// [`Core::body_bytes_max`].
    pub fn received(&mut self, now: Micros, conn: ConnId, frame: &Frame) {
        self.handle_frame(now, conn, frame.header, &frame.body);
        self.send_waiting(now);
    }

    /// Like [`Core::received`], but borrows the body, and sends no queued call.
    pub(crate) fn handle_frame(&mut self, now: Micros, conn: ConnId, header: Header, body: &[u8]) {
        if let Some(link) = self.conns.get_mut(&conn) {
            link.record_activity(now);
            match link.phase {
                Phase::Resolving | Phase::Connecting => {
                    self.close_conn(now, conn, "received a response before the handshake");
                }
                Phase::Handshaking => self.handle_welcome(now, conn, header.kind, body),
                Phase::Ready => self.handle_reply_frame(now, conn, header, body),
            }
        }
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
            Some(link) if link.phase == Phase::Ready => reply_body_bytes_max(),
            _ => protocol::HANDSHAKE_BODY_BYTES_MAX,
        }
    }

    pub(super) fn connect(&mut self, now: Micros, endpoint: usize, lane: Lane) {
        let conn = ConnId(self.take_id());
        let slow_after_us = self.slow_connect_us(now, endpoint);
        let overdue_after_us = self.redial_us(now, endpoint, lane);
        let known = self.endpoints.get_mut(endpoint);
        let (estimate, window) = (known.estimate, CallWindow::new(known.reply_bytes));
        let link =
            Conn::new(endpoint, lane, estimate, window, now, slow_after_us, overdue_after_us);
        self.conns.insert(conn, link);
        known.add_conn(lane, conn);
        self.outputs.push_back(Output::Connect { conn, addr: known.addr.clone() });
    }

    /// Returns the first connection of `lane` to `endpoint`, if it has completed the handshake.
    pub(super) fn ready_conn(&self, endpoint: usize, lane: Lane) -> Option<ConnId> {
        let first = self.endpoints.get(endpoint).conns(lane).first().copied();
        first.filter(|conn| self.conn(*conn).phase == Phase::Ready)
    }

    /// Closes the attempts that have raced `conn`, which has completed its handshake.
    pub(super) fn end_race(&mut self, now: Micros, conn: ConnId) {
        let Conn { endpoint, lane, .. } = *self.conn(conn);
        for loser in self.attempts(endpoint, lane).collect::<Vec<ConnId>>() {
            self.retire_conn(now, loser);
        }
    }

    /// Returns whether the lane of `conn` has no other connection, but could use the other lane's.
    pub(super) fn can_share_lane(&self, conn: ConnId) -> bool {
        let Conn { endpoint, lane, .. } = *self.conn(conn);
        self.endpoints.get(endpoint).conns(lane) == [conn]
            && self.ready_conn(endpoint, lane.other()).is_some()
    }

    /// Closes a connection that a node has rejected at its connection limit, and moves its traffic
    /// to the other lane. The node has not failed, so the client stays with it.
    pub(super) fn share_lane(&mut self, now: Micros, conn: ConnId) {
        let endpoint = self.endpoints.get_mut(self.conn(conn).endpoint);
        (endpoint.unshare_at, endpoint.is_slow) = (Some(now.plus(UNSHARE_AFTER_US)), false);
        self.retire_conn(now, conn);
    }

    /// Tries to give `lane` its own connection again, if it shares one and an attempt is due.
    pub(super) fn unshare_lane(&mut self, now: Micros, endpoint: usize, lane: Lane) {
        let known = self.endpoints.get(endpoint);
        if known.unshare_at.is_some_and(|at| at.max(known.retry_at) <= now)
            && known.conns(lane).is_empty()
        {
            self.connect(now, endpoint, lane);
        }
    }

    /// Tells the driver to close a connection, and handles it as failed.
    pub(super) fn close_conn(&mut self, now: Micros, conn: ConnId, why: &str) {
        self.outputs.push_back(Output::Close { conn });
        self.drop_conn(now, conn, CloseReason::Other, why);
    }

    /// Fails the queued calls that are addressed specifically to `endpoint`.
    pub(super) fn fail_waiting_for(&mut self, endpoint: usize, error: &Error) {
        let queued = (endpoint, Ticket(0))..=(endpoint, Ticket(u64::MAX));
        while let Some((_, ticket)) = self.pinned.range(queued.clone()).next().copied() {
            self.finish(ticket, Err(error.clone()));
        }
    }

    pub(super) fn tick_conns(&mut self, now: Micros) {
        let mut from = ConnId(0);
        while let Some((&conn, link)) = self.conns.range_mut(from..).next() {
            from = ConnId(conn.0 + 1);
            match link.due(now) {
                TimerAction::Nothing => {}
                TimerAction::Slow => self.mark_slow(now, conn),
                TimerAction::Ping => self.ping(now, conn),
                TimerAction::CheckWindow => self.send_ping(now, conn, SentKind::WindowCheck),
                TimerAction::Idle if self.is_main_conn(conn) => {
                    self.conn_mut(conn).restart_idle_timer(now);
                }
                TimerAction::Idle => self.retire_conn(now, conn),
                TimerAction::TimedOut if self.may_be_behind_data(now, conn) => self.ping(now, conn),
                TimerAction::TimedOut if self.must_drain(conn) => self.drain_conn(now, conn),
                TimerAction::TimedOut => {
                    self.outputs.push_back(Output::Close { conn });
                    let why = self.conn(conn).phase.stall_message();
                    self.drop_conn(now, conn, CloseReason::Unresponsive, why);
                }
            }
        }
    }

    /// Starts the ping timeout of a connection, and sends a ping unless one is in flight.
    pub(super) fn ping(&mut self, now: Micros, conn: ConnId) {
        if self.conn_mut(conn).expect_pong(now) {
            self.send_ping(now, conn, SentKind::Ping);
        }
    }

    /// Returns whether closing a connection would fail a call.
    pub(super) fn has_unrepeatable_call(&self, conn: ConnId) -> bool {
        let mut calls = self.conn(conn).tickets().filter_map(|ticket| self.pending.get(ticket.0));
        calls.any(|pending| !pending.can_retry())
    }

    /// Records a response whose call has timed out or been abandoned. Only closing the connection
    /// stops such responses, so the client does that if many more of them would occupy the link.
    pub(super) fn record_unwanted(
        &mut self,
        now: Micros,
        conn: ConnId,
        bytes: usize,
        latency_us: u64,
    ) {
        let link = self.conn_mut(conn);
        link.unwanted_bytes += bytes;
        if link.unwanted_bytes < UNWANTED_BYTES_MAX || latency_us < UNWANTED_LATENCY_US {
            return;
        }
        link.unwanted_bytes = 0;
        let link = self.conn(conn);
        let unwanted = link.tickets().filter(|ticket| self.pending.get(ticket.0).is_none());
        let is_mostly_unwanted = 2 * unwanted.count() as u64 > link.window.calls();
        if is_mostly_unwanted && link.window.is_overfull() && !self.has_unrepeatable_call(conn) {
            self.retire_conn(now, conn);
        }
    }

    fn send_ping(&mut self, now: Micros, conn: ConnId, kind: SentKind) {
        self.conn_mut(conn).send(now, kind, false, |id, out| Request::Ping.encode_into(id, out));
    }

    /// Returns how long a handshake with `endpoint` may take before other nodes are tried too, in
    /// microseconds.
    fn slow_connect_us(&self, now: Micros, endpoint: usize) -> u64 {
        self.further_connect_us(now, endpoint).unwrap_or_else(|| {
            let has_failed = self.endpoints.get(endpoint).failures > 0;
            if has_failed
                || self.endpoints.has_slow_other(endpoint)
                || self.other_ready_endpoint(endpoint).is_some()
            {
                HEDGE_AFTER_US
            } else {
                SLOW_CONNECT_US
            }
        })
    }

    /// Returns how long a new attempt to connect may be silent before another one to the same
    /// address starts, in microseconds. The only configured endpoint may be a load balancer, which
    /// chooses a node for each connection, and may choose a dead one. The time doubles with each
    /// attempt in progress.
    fn redial_us(&self, now: Micros, endpoint: usize, lane: Lane) -> Option<u64> {
        self.endpoints.is_only_configured(endpoint).then(|| {
            let first_us = self.further_connect_us(now, endpoint).unwrap_or(HEDGE_AFTER_US);
            self.attempts(endpoint, lane).fold(first_us, |wait_us, _| wait_us.saturating_mul(2))
        })
    }

    /// Returns how long a further connection to `endpoint` should take, judging by an established
    /// one, in microseconds.
    fn further_connect_us(&self, now: Micros, endpoint: usize) -> Option<u64> {
        let mut siblings = self.endpoints.get(endpoint).all_conns().map(|conn| self.conn(conn));
        let link = siblings.find(|link| link.is_usable())?;
        // TCP, TLS and the handshake take one round trip each.
        let unloaded_us = HEDGE_AFTER_US.max(link.round_trip_us().saturating_mul(4));
        Some(if link.is_loaded(now) { LOADED_SILENCE_US_MAX } else { unloaded_us })
    }

    /// Returns the connections of `lane` to `endpoint` that are not established yet, oldest first.
    fn attempts(&self, endpoint: usize, lane: Lane) -> impl Iterator<Item = ConnId> {
        let conns = self.endpoints.get(endpoint).conns(lane).iter().copied();
        conns.filter(|conn| self.conn(*conn).phase != Phase::Ready)
    }

    /// Returns an endpoint other than `endpoint` with a connection that has completed the
    /// handshake.
    fn other_ready_endpoint(&self, endpoint: usize) -> Option<usize> {
        let ready = self.conns.values().filter(|conn| conn.is_usable());
        ready.map(|conn| conn.endpoint).find(|other| *other != endpoint)
    }

    /// Returns whether `conn` is the first connection of its lane to the leader.
    fn is_main_conn(&self, conn: ConnId) -> bool {
        self.ready_conn(self.endpoints.leader(), self.conn(conn).lane) == Some(conn)
    }

    /// Returns whether the client's own data may explain the silence of a control connection.
    fn may_be_behind_data(&self, now: Micros, conn: ConnId) -> bool {
        let link = self.conn(conn);
        let data = self.ready_conn(link.endpoint, Lane::Data);
        (link.lane, link.phase) == (Lane::Control, Phase::Ready)
            && !link.is_replaced()
            && link.silent_us(now) < LOADED_SILENCE_US_MAX
            && data.is_some_and(|data| self.conn(data).is_loaded(now))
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
            match self.other_ready_endpoint(endpoint) {
                Some(other) => self.endpoints.set_leader(other),
                None => self.endpoints.rotate(now),
            }
        }
    }

    /// Returns whether a silent connection has a write that must keep waiting for its response.
    fn must_drain(&self, conn: ConnId) -> bool {
        let link = self.conn(conn);
        let mut calls = link.tickets().filter_map(|ticket| self.pending.get(ticket.0));
        !link.is_replaced() && calls.any(Pending::outlasts_silence)
    }

    /// Handles a silent connection as failed, but keeps it open for the writes that cannot be
    /// repeated, because the node may only be paused. The decision is made again at each further
    /// ping timeout.
    fn drain_conn(&mut self, now: Micros, conn: ConnId) {
        if !self.conn(conn).is_draining {
            let (reason, why) = (CloseReason::Unresponsive, Phase::Ready.stall_message());
            self.retire_idle_siblings(now, conn);
            let link = self.conns.get_mut(&conn).expect("the caller checked that the entry exists");
            let endpoint = self.endpoints.get_mut(link.endpoint);
            endpoint.drain_conn(link.lane, conn);
            (endpoint.estimate, link.is_draining) = (link.estimate(now, reason), true);
            let stays =
                |ticket: Ticket| self.pending.get(ticket.0).is_some_and(Pending::outlasts_silence);
            let (failed, lane) = (link.endpoint, link.lane);
            let (moved, problem) =
                (link.take_unanswered(now, stays), format!("{}: {why}", endpoint.addr));
            self.retry_in_flight(moved, &problem);
            self.record_failure(now, conn, (failed, lane, Phase::Ready), why);
        }
        self.ping(now, conn);
    }

    /// Removes a failed connection, starts the endpoint's backoff, and retries the in-flight calls
    /// where that is safe.
    fn drop_conn(&mut self, now: Micros, conn: ConnId, reason: CloseReason, why: &str) {
        if self.conn(conn).is_usable() {
            self.retire_idle_siblings(now, conn);
        }
        let link = self.remove_conn(now, conn, reason);
        let problem = format!("{}: {why}", self.endpoints.get(link.endpoint).addr);
        self.retry_in_flight(link.tickets(), &problem);
        if !link.is_draining {
            self.record_failure(now, conn, (link.endpoint, link.lane, link.phase), why);
        }
    }

    /// Starts the backoff of an endpoint whose connection `conn` has failed, and leaves that node.
    fn record_failure(
        &mut self,
        now: Micros,
        conn: ConnId,
        (failed, lane, phase): (usize, Lane, Phase),
        why: &str,
    ) {
        let endpoint = self.endpoints.get_mut(failed);
        endpoint.refusal = None;
        endpoint.is_slow = false;
        if phase == Phase::Ready {
            endpoint.disconnected_at = Some(now);
        }
        // Connections that fail together count once.
        if endpoint.retry_at <= now {
            endpoint.failures += 1;
            endpoint.retry_at = self.jitter.retry_at(now, endpoint.failures, RECONNECT_US_MAX);
        }
        let problem = format!("{}: {why}", endpoint.addr);
        self.last_errors.record(&endpoint.addr, why);

        // An earlier attempt to connect may be slow, but still succeed.
        if !self.attempts(failed, lane).any(|other| other < conn) {
            let certainty = Certainty::NotDone;
            self.fail_waiting_for(failed, &Error::Disconnected { certainty, problem });
        }
        if failed == self.endpoints.leader() {
            self.endpoints.rotate(now);
        }
    }

    /// Closes the idle connections to the node of a failed connection. They have probably failed
    /// too, and each would need its own timeout to show that.
    fn retire_idle_siblings(&mut self, now: Micros, conn: ConnId) {
        let siblings = self.endpoints.get(self.conn(conn).endpoint).all_conns();
        let is_idle = |link: &Conn| link.phase == Phase::Ready && link.is_idle();
        let idle = siblings.filter(|other| *other != conn && is_idle(self.conn(*other)));
        for other in idle.collect::<Vec<ConnId>>() {
            self.retire_conn(now, other);
        }
    }

    /// Closes a connection that is of no further use. This does not count as a failure of the node.
    fn retire_conn(&mut self, now: Micros, conn: ConnId) {
        self.outputs.push_back(Output::Close { conn });
        let link = self.remove_conn(now, conn, CloseReason::Other);
        self.retry_in_flight(link.tickets(), "the client closed the connection");
    }

    /// Removes a connection, and keeps what it has learned about the link.
    fn remove_conn(&mut self, now: Micros, conn: ConnId, reason: CloseReason) -> Conn {
        let link = self.conns.remove(&conn).expect("the caller checked that the entry exists");
        let endpoint = self.endpoints.get_mut(link.endpoint);
        endpoint.remove_conn(link.lane, conn);
        if !link.is_draining {
            endpoint.estimate = link.estimate(now, reason);
        }
        endpoint.reply_bytes = link.window.reply_bytes().or(endpoint.reply_bytes);
        link
    }

    /// Retries or fails the calls that were in flight on a connection that the client has left.
    fn retry_in_flight(&mut self, calls: impl IntoIterator<Item = Ticket>, problem: &str) {
        for ticket in calls {
            if let Some(pending) = self.pending.get(ticket.0) {
                let certainty = pending.certainty_without_response();
                self.retry_or_fail(ticket, || Error::Disconnected {
                    certainty,
                    problem: problem.to_owned(),
                });
            }
        }
    }
}

//! Moves calls from their queues to connections, and sheds the calls that are too late.

use protocol::IfNotLeader;

use super::class::{Class, Lane};
use super::conn::{Phase, SentKind};
use super::deadlines::EXTENSION_US_MAX;
use super::{ConnId, Core, Micros, Role, Ticket};
use crate::mutant::{self, Mutant};

/// The maximum number of connections per node and lane. The client needs more than one only for
/// the waiting requests that exceed a node's limit per connection.
const CONNS_PER_LANE_MAX: usize = 256;

/// A call that has waited this long has been delayed by a backlog, in microseconds.
pub(super) const BACKLOG_US: u64 = 100_000;

/// Where a request of some class can go.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Route {
    Ready(ConnId),
    /// The connection is in its handshake or has no room. A response or a timeout ends the wait.
    Busy,
    /// A new connection is needed.
    Missing,
}

impl Core {
    /// Sends as many queued calls as possible, and opens connections for them where needed.
    pub(crate) fn send_waiting(&mut self, now: Micros) {
        if !self.pinned.is_empty() {
            self.send_pinned(now);
        }
        if self.leader_retry_at <= now {
            self.leader_retry_at = Micros(0);
            while self.send_next(now) {}
        }
    }

    /// Returns the number of reads and writes that are in flight to the leader.
    pub(crate) fn calls_in_flight(&self) -> usize {
        let conn = self.ready_conn(self.endpoints.leader(), Lane::Data);
        let calls = conn.map_or(0, |conn| self.conn(conn).window.calls());
        usize::try_from(calls).unwrap_or(usize::MAX)
    }

    /// Returns the earliest time at which a backoff ends that holds up a queued call.
    pub(super) fn dispatch_wake_at(&self) -> Micros {
        let leader = self.endpoints.leader();
        let queued = Class::ALL.into_iter().filter(|class| self.queue.len(*class) > 0);
        let for_leader = queued.map(|class| {
            let resumes_at = self.leader_retry_at.max(self.queue.paused_until(class));
            self.route_wake_at(leader, class, resumes_at)
        });
        let pinned = std::iter::successors(self.first_pinned(0), |(endpoint, _)| {
            self.first_pinned(endpoint + 1)
        });
        let pinned = pinned.map(|(endpoint, ticket)| {
            self.route_wake_at(endpoint, self.call(ticket).class, Micros(0))
        });
        for_leader.chain(pinned).min().unwrap_or(Micros::NEVER)
    }

    /// Encodes a call's request into a connection's output buffer. Fails the call if the node's
    /// protocol version or limits do not allow the request.
    pub(super) fn send_request(&mut self, now: Micros, conn: ConnId, ticket: Ticket) {
        let link = self.conns.get_mut(&conn).expect("the caller checked that the entry exists");
        let pending = self.pending.get_mut(ticket.0).expect("a waiting call is pending");
        if let Err(refusal) = link.check(pending) {
            let error = pending.final_error(refusal);
            return self.finish(ticket, Err(error));
        }
        pending.update_remaining_wait(now);
        pending.sent_at = now;
        pending.if_not_leader = match pending.endpoint {
            None => link.if_not_leader(now),
            Some(_) => IfNotLeader::Refuse,
        };
        if pending.class == Class::Ordinary && pending.role == Role::Caller {
            link.window.record_timeout(pending.deadline.since(pending.submitted_at));
            self.queue.counts(now).sent += 1;
        }
        let kind = SentKind::Request(ticket, pending.class);
        let id = link.send(now, kind, pending.is_read(), |id, out| match &pending.log {
            Some(log) => log.encode_for(pending.if_not_leader, id, out),
            None => pending.request.encode_for(pending.if_not_leader, id, out),
        });
        pending.sent_on = Some((conn, id));
    }

    fn send_pinned(&mut self, now: Micros) {
        let mut from = 0;
        while let Some((endpoint, ticket)) = self.first_pinned(from) {
            match self.conn_with_room(now, endpoint, self.call(ticket).class) {
                Some(conn) => self.send_call(now, conn, ticket),
                None => from = endpoint + 1,
            }
        }
    }

    /// Returns the oldest call of the first endpoint that has one, from the index `from` on.
    fn first_pinned(&self, from: usize) -> Option<(usize, Ticket)> {
        self.pinned.range((from, Ticket(0))..).next().copied()
    }

    /// Sends the calls of the most urgent class that can go to the leader, while their connection
    /// has room. Returns false if no call can go.
    fn send_next(&mut self, now: Micros) -> bool {
        for class in Class::ALL {
            if self.queue.len(class) > 0
                && self.queue.resume(now, class)
                && let Some(conn) = self.conn_with_room(now, self.endpoints.leader(), class)
            {
                while let Some(oldest) = self.queue.oldest(class) {
                    let ticket = self.choose(now, class, oldest);
                    self.send_call(now, conn, ticket);
                    // A request that waits may need another connection.
                    if class.may_wait() || !self.conn(conn).has_room(class) {
                        break;
                    }
                }
                return true;
            }
        }
        false
    }

    /// Returns the next call of `class`, which is normally its `oldest`.
    ///
    /// Callers with their own timeouts abandon calls at a time that the core cannot foresee. In a
    /// backlog, the oldest call is then the one most likely to be abandoned in flight. Only a read
    /// may overtake, so that writes take effect in the order of their calls.
    fn choose(&mut self, now: Micros, class: Class, oldest: Ticket) -> Ticket {
        let prefers_newest = class == Class::Ordinary
            && self.queue.is_often_abandoned(now)
            && now.since(self.call(oldest).submitted_at) >= BACKLOG_US;
        let newest = if prefers_newest { self.queue.newest(class) } else { None };
        newest.filter(|newest| self.call(*newest).is_read()).unwrap_or(oldest)
    }

    /// Sends a queued call on `conn`, which must be ready and have room. If the call's session has
    /// no free sequence number, the call waits. If the call is too late, or the node's version or
    /// limits do not allow the request, the call fails.
    fn send_call(&mut self, now: Micros, conn: ConnId, ticket: Ticket) {
        self.dequeue(ticket);
        if let Some(id) = self.watch_of(ticket) {
            self.send_watch_call(now, conn, ticket, id);
        } else if self.is_too_late(now, conn, ticket) {
            let error = self.expired_in_queue(self.call(ticket));
            self.finish(ticket, Err(error));
        } else if self.fill_in_origin(now, ticket) {
            self.send_request(now, conn, ticket);
        }
    }

    /// Returns whether the response to a call would probably arrive after its deadline.
    ///
    /// The longer a call has waited, the larger the safety margin, because newer calls can use the
    /// link instead. A call that has hardly waited is always tried, which corrects a wrong estimate.
    fn is_too_late(&self, now: Micros, conn: ConnId, ticket: Ticket) -> bool {
        let pending = self.call(ticket);
        let extension_us = pending.extended_us.map_or(0, |used_us| EXTENSION_US_MAX - used_us);
        let left_us = pending.deadline.plus(extension_us).since(now);
        let waited_us = now.since(pending.submitted_at);
        let needed_quarters = if waited_us > left_us {
            8
        } else if waited_us >= BACKLOG_US {
            5
        } else {
            return false;
        };
        (pending.class, pending.role) == (Class::Ordinary, Role::Caller)
            && left_us <= (self.conn(conn).window.response_us() / 4).saturating_mul(needed_quarters)
            && !mutant::is(Mutant::LateCallsSent)
    }

    /// Returns the connection to `endpoint` that can take a request of `class` now. Starts
    /// connecting if a connection is missing and the backoff has expired.
    fn conn_with_room(&mut self, now: Micros, endpoint: usize, class: Class) -> Option<ConnId> {
        self.unshare_lane(now, endpoint, class.lane());
        match self.route(endpoint, class) {
            Route::Ready(conn) => return Some(conn),
            Route::Missing if self.endpoints.get(endpoint).retry_at <= now => {
                self.connect(now, endpoint, class.lane());
            }
            Route::Missing | Route::Busy => {}
        }
        None
    }

    fn route(&self, endpoint: usize, class: Class) -> Route {
        let lane = self.lane_for(endpoint, class);
        let conns = self.endpoints.get(endpoint).conns(lane);
        for conn in conns {
            let link = self.conn(*conn);
            if !link.is_overdue() && (!class.may_wait() || link.accepts_waits()) {
                let is_ready = link.phase == Phase::Ready && link.has_room(class);
                return if is_ready { Route::Ready(*conn) } else { Route::Busy };
            }
        }
        let may_connect = lane == class.lane() && conns.len() < CONNS_PER_LANE_MAX;
        if may_connect { Route::Missing } else { Route::Busy }
    }

    /// Returns the lane for a request of `class`. A release follows the abandoned writes in flight.
    /// If it overtook them, they could take effect under the lock's next holder. A lane for
    /// which the node has no free connection uses the other lane.
    pub(super) fn lane_for(&self, endpoint: usize, class: Class) -> Lane {
        let follows_writes = class == Class::Release
            && (self.ready_conn(endpoint, Lane::Data))
                .is_some_and(|data| self.conn(data).has_abandoned_writes());
        let lane = if follows_writes { Lane::Data } else { class.lane() };
        let is_shared = self.endpoints.get(endpoint).unshare_at.is_some()
            && self.ready_conn(endpoint, lane).is_none()
            && self.ready_conn(endpoint, lane.other()).is_some();
        if is_shared { lane.other() } else { lane }
    }

    /// Returns when to try again to send `class` to `endpoint`. `resumes_at` is the end of the
    /// class's backoff, or `Micros(0)` if it has none.
    fn route_wake_at(&self, endpoint: usize, class: Class, resumes_at: Micros) -> Micros {
        match self.route(endpoint, class) {
            Route::Missing => resumes_at.max(self.endpoints.get(endpoint).retry_at),
            Route::Busy if resumes_at == Micros(0) => Micros::NEVER,
            Route::Busy | Route::Ready(_) => resumes_at,
        }
    }
}

//! The deadlines of calls: their order, their extension and their expiry.

use std::collections::BTreeSet;

use super::class::Class;
use super::conn::Conn;
use super::id_map::IdMap;
use super::{Core, Micros, Output, Pending, Ticket};
use crate::Error;

/// The limit on how far an adaptive deadline is postponed, in microseconds.
pub(crate) const EXTENSION_US_MAX: u64 = 25_000_000;
/// How far an adaptive deadline is postponed at a time, in microseconds.
const EXTENSION_STEP_US: u64 = 250_000;
/// The duration of a failover, as a multiple of the latency of a write.
const FAILOVER_LATENCIES: u64 = 8;

/// The calls that have a deadline.
///
/// Most calls have the same timeout, so their deadlines arrive in order and need no tree.
///
/// Invariant: the deadlines in `in_order` rise with their tickets, up to `latest`.
#[derive(Clone, Debug, Default)]
pub(super) struct Deadlines {
    in_order: IdMap<Micros>,
    latest: Micros,
    others: BTreeSet<(Micros, Ticket)>,
}

impl Deadlines {
    /// Adds the deadline of the newest call.
    pub(super) fn push(&mut self, deadline: Micros, ticket: Ticket, class: Class) {
        let is_in_order = self.in_order.is_empty() || deadline >= self.latest;
        // A call that waits has a distant deadline, behind which no other would be in order.
        if is_in_order && !class.may_wait() && deadline < Micros::NEVER {
            self.in_order.insert(ticket.0, deadline);
            self.latest = deadline;
        } else {
            self.insert(deadline, ticket);
        }
    }

    pub(super) fn remove(&mut self, deadline: Micros, ticket: Ticket) {
        if self.in_order.remove(ticket.0).is_none() {
            self.others.remove(&(deadline, ticket));
        }
    }

    pub(super) fn first(&self) -> Option<(Micros, Ticket)> {
        let in_order = self.in_order.first().map(|(id, deadline)| (*deadline, Ticket(id)));
        in_order.into_iter().chain(self.others.first().copied()).min()
    }

    fn insert(&mut self, deadline: Micros, ticket: Ticket) {
        if deadline < Micros::NEVER {
            self.others.insert((deadline, ticket));
        }
    }
}

impl Core {
    /// Lets a call outlast its deadline by up to 25 s while the cluster is slow but not down: while
    /// a responsive node is working on the call, while the call is in a backlog that is not
    /// growing, and for eight times the recently observed latency.
    pub fn adapt_deadline(&mut self, ticket: Ticket) {
        if let Some(pending) = self.pending.get_mut(ticket.0) {
            pending.extended_us.get_or_insert(0);
        }
    }

    pub(super) fn set_deadline(&mut self, ticket: Ticket, deadline: Micros) {
        let pending = self.pending.get_mut(ticket.0).expect("only pending calls have a deadline");
        if deadline > pending.deadline {
            pending.extended_us = pending.extended_us.map(|_| 0);
        }
        self.deadlines.remove(std::mem::replace(&mut pending.deadline, deadline), ticket);
        self.deadlines.insert(deadline, ticket);
    }

    /// Fails the calls whose deadline has passed.
    pub(super) fn expire_calls(&mut self, now: Micros) {
        while let Some((deadline, ticket)) = self.deadlines.first()
            && deadline <= now
        {
            self.deadlines.remove(deadline, ticket);
            let is_connected = self.conns.values().any(Conn::is_usable);
            if self.extend_deadline(now, ticket, is_connected) {
                continue;
            }
            let pending = self.call(ticket);
            let error = match &self.rejection {
                // A node rejected the client, and no node is connected. A timeout would hide the
                // cause, and ask for a retry that cannot succeed.
                Some(rejection) if !is_connected && pending.endpoint.is_none() => {
                    pending.final_error(rejection.clone())
                }
                _ if self.is_in_backlog(pending) => self.expired_in_queue(pending),
                _ => Error::Timeout {
                    certainty: pending.certainty_without_response(),
                    problem: self.last_errors.to_string(),
                },
            };
            if self.make_orphan(ticket) {
                self.outputs.push_back(Output::Done { ticket, result: Err(error) });
            } else {
                self.mark_if_sent_write(ticket);
                self.cancel_stream(now, ticket);
                self.finish(ticket, Err(error));
            }
        }
    }

    /// Returns the error for a call that has used up its time while it waited for other calls.
    pub(super) fn expired_in_queue(&self, pending: &Pending) -> Error {
        let queued = self.queue.len(pending.class);
        let cause = format!("which holds {queued} calls; make fewer calls at a time");
        Error::expired_in_queue(pending.certainty_without_response(), &cause)
    }

    /// Returns whether a call is unsent only because other calls are ahead of it.
    fn is_in_backlog(&self, pending: &Pending) -> bool {
        let endpoint = pending.endpoint.unwrap_or(self.endpoints.leader());
        pending.sent_on.is_none()
            && self.last_errors.is_empty()
            && self.ready_conn(endpoint, self.lane_for(endpoint, pending.class)).is_some()
    }

    /// Postpones a deadline that has passed, if [`Core::adapt_deadline`] allows that. Returns
    /// whether it did.
    fn extend_deadline(&mut self, now: Micros, ticket: Ticket, is_connected: bool) -> bool {
        let is_overloaded = self.queue.is_growing(now);
        let pending = self.call(ticket);
        let Some(extended_us) = pending.extended_us else { return false };
        // A node is responsive unless its connection is draining, after an unanswered ping.
        // A watch has no latency to learn from, so it waits while any node responds.
        let is_slow = pending.sent_on.is_some_and(|(conn, _)| !self.conn(conn).is_draining)
            || pending.role.belongs_to_watch() && (is_connected || now < self.responsive_until)
            || self.is_in_backlog(pending) && !is_overloaded
            || extended_us + EXTENSION_STEP_US <= FAILOVER_LATENCIES * self.latency.us();
        let extends = is_slow && extended_us < EXTENSION_US_MAX;
        if extends {
            let pending = self.call_mut(ticket);
            let deadline = pending.deadline.plus(EXTENSION_STEP_US);
            pending.extended_us = Some(extended_us + EXTENSION_STEP_US);
            pending.deadline = deadline;
            self.deadlines.insert(deadline, ticket);
        }
        extends
    }
}

//! The unsent calls that go to the leader, and the trend of their backlog.

use super::class::Class;
use super::id_map::IdMap;
use super::{Micros, Ticket};

/// The period over which the queue counts its calls, in microseconds.
const PERIOD_US: u64 = 1_000_000;
/// A difference of this many calls per period is noise.
const NOISE_CALLS: u64 = 2;

/// One queue per class, each in the order of submission.
#[derive(Clone, Debug, Default)]
pub(super) struct SendQueue {
    classes: [ClassQueue; Class::ALL.len()],
    period_began_at: Micros,
    current: Counts,
    previous: Counts,
}

#[derive(Clone, Debug, Default)]
struct ClassQueue {
    tickets: IdMap<()>,
    /// The end of the backoff after the leader rejected a request of this class as too much load.
    /// `Micros(0)` if there is none.
    paused_until: Micros,
}

/// What happened to the ordinary calls in one period.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counts {
    pub(super) submitted: u64,
    pub(super) sent: u64,
    /// The calls whose caller stopped waiting after a noticeable time.
    pub(super) abandoned: u64,
}

impl SendQueue {
    pub(super) fn insert(&mut self, class: Class, ticket: Ticket) {
        self.classes[class as usize].tickets.insert(ticket.0, ());
    }

    pub(super) fn remove(&mut self, class: Class, ticket: Ticket) {
        self.classes[class as usize].tickets.remove(ticket.0);
    }

    pub(super) fn len(&self, class: Class) -> usize {
        self.classes[class as usize].tickets.len()
    }

    pub(super) fn oldest(&self, class: Class) -> Option<Ticket> {
        self.classes[class as usize].tickets.first().map(|(id, ())| Ticket(id))
    }

    pub(super) fn newest(&mut self, class: Class) -> Option<Ticket> {
        self.classes[class as usize].tickets.last_id().map(Ticket)
    }

    pub(super) fn tickets(&self) -> impl Iterator<Item = Ticket> {
        self.classes.iter().flat_map(|class| class.tickets.iter()).map(|(id, ())| Ticket(id))
    }

    pub(super) fn pause(&mut self, class: Class, until: Micros) {
        self.classes[class as usize].paused_until = until;
    }

    /// Returns the end of the backoff of `class`, or `Micros(0)` if it has none.
    pub(super) fn paused_until(&self, class: Class) -> Micros {
        self.classes[class as usize].paused_until
    }

    /// Ends the backoff of `class` if its time is up. Returns whether the class may be sent.
    pub(super) fn resume(&mut self, now: Micros, class: Class) -> bool {
        let may_send = self.paused_until(class) <= now;
        if may_send {
            self.pause(class, Micros(0));
        }
        may_send
    }

    /// Returns the counts of the period that contains `now`.
    pub(super) fn counts(&mut self, now: Micros) -> &mut Counts {
        let elapsed_us = now.since(self.period_began_at);
        if elapsed_us >= PERIOD_US {
            let ended = std::mem::take(&mut self.current);
            self.previous = if elapsed_us < 2 * PERIOD_US { ended } else { Counts::default() };
            self.period_began_at = now;
        }
        &mut self.current
    }

    /// Returns whether ordinary calls arrive faster than they are sent.
    pub(super) fn is_growing(&mut self, now: Micros) -> bool {
        self.counts(now);
        let Counts { submitted, sent, .. } = self.previous;
        submitted > sent + sent / 8 + NOISE_CALLS
    }

    /// Returns whether many callers stop waiting before their calls' deadlines.
    pub(super) fn is_often_abandoned(&mut self, now: Micros) -> bool {
        self.counts(now);
        self.previous.abandoned > self.previous.sent / 8 + 4 * NOISE_CALLS
    }
}

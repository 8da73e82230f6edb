//! Decides when requests wait in the inbox to form a batch; see decision 0039.
//!
//! Every entry and every read-index round costs each node several system calls and wake-ups. On a
//! busy node, requests therefore wait while the previous batch of their kind is in flight. To the
//! replica, a held request is only a request that arrives later.
//!
//! Invariant: a hold ends at most [`HOLD_US_MAX`] after the replica last took requests of its kind.
//! A sleeping event loop notices that late, because its timer has a resolution of 1 ms.

use engine::disk::Disk;
use raft::Micros;
use replica::{Outbox, Replica};

use super::Kinds;

/// Bounds the added latency. With a slower disk or network, batches are pipelined at this interval.
const HOLD_US_MAX: u64 = 1_000;
/// With fewer unanswered requests on the node, waiting costs more time than batching saves.
const REQUESTS_MIN: u64 = 16;

/// The batching policy of the event loop.
#[derive(Debug)]
pub struct Batching {
    requests_min: u64,
    commands_until: Micros,
    reads_until: Micros,
    held: Kinds,
}

impl Default for Batching {
    fn default() -> Batching {
        Batching::new(REQUESTS_MIN)
    }
}

impl Kinds {
    /// Returns the kinds of requests of which `replica` has a batch in flight.
    pub fn in_flight(replica: &Replica<impl Disk, impl Outbox>) -> Kinds {
        Kinds { commands: replica.is_committing(), reads: replica.is_confirming_reads() }
    }
}

impl Batching {
    /// Creates a policy that holds requests while the node has at least `requests_min` of them.
    pub fn new(requests_min: u64) -> Batching {
        let (commands_until, reads_until, held) = Default::default();
        Batching { requests_min, commands_until, reads_until, held }
    }

    /// Updates the hold after a turn. The turn received the `taken` kinds of requests and left
    /// batches of the `in_flight` kinds, and the node has `requests` unanswered requests.
    pub fn update(&mut self, now: Micros, taken: Kinds, in_flight: Kinds, requests: u64) {
        let holds = |until: &mut Micros, was_taken: bool, is_in_flight: bool| {
            if was_taken {
                *until = Micros(now.0 + HOLD_US_MAX);
            }
            is_in_flight && now < *until && requests >= self.requests_min
        };
        self.held = Kinds {
            commands: holds(&mut self.commands_until, taken.commands, in_flight.commands),
            reads: holds(&mut self.reads_until, taken.reads, in_flight.reads),
        };
    }

    /// Returns the kinds of requests that must wait.
    pub fn held(&self) -> Kinds {
        self.held
    }

    /// Returns `due`, or the time at which a hold ends if that is earlier.
    pub fn limit_sleep(&self, due: Micros) -> Micros {
        let ends = [
            self.held.commands.then_some(self.commands_until),
            self.held.reads.then_some(self.reads_until),
        ];
        ends.into_iter().flatten().fold(due, Micros::min)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NONE: Kinds = Kinds { commands: false, reads: false };
    const COMMANDS: Kinds = Kinds { commands: true, reads: false };
    const READS: Kinds = Kinds { commands: false, reads: true };
    const ALL: Kinds = Kinds { commands: true, reads: true };
    const TICK: Micros = Micros(10_000);

    #[test]
    fn each_kind_waits_only_for_its_own_batch() {
        for in_flight in [NONE, COMMANDS, READS, ALL] {
            let mut batching = Batching::default();
            batching.update(Micros(0), ALL, ALL, REQUESTS_MIN);
            batching.update(Micros(1), NONE, in_flight, REQUESTS_MIN);
            assert_eq!(batching.held(), in_flight);
        }
    }

    #[test]
    fn lightly_loaded_node_holds_nothing() {
        let mut batching = Batching::default();
        batching.update(Micros(0), ALL, ALL, REQUESTS_MIN - 1);
        assert_eq!((batching.held(), batching.limit_sleep(TICK)), (NONE, TICK));
    }

    #[test]
    fn holds_end_on_time_although_their_batches_never_complete() {
        let mut batching = Batching::default();
        batching.update(Micros(0), COMMANDS, ALL, REQUESTS_MIN);
        batching.update(Micros(300), READS, ALL, REQUESTS_MIN);
        for (due, held) in [(HOLD_US_MAX, READS), (HOLD_US_MAX + 300, NONE), (TICK.0, NONE)] {
            assert_eq!(batching.limit_sleep(TICK), Micros(due));
            batching.update(Micros(due), NONE, ALL, REQUESTS_MIN);
            assert_eq!(batching.held(), held);
        }
    }
}

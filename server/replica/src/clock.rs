//! Time within one iteration (turn) of the replica's event loop.
//!
//! This module reads no clock. The caller passes the monotonic time and the wall clock time to each
//! turn, and all other times are derived from those two.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use raft::Micros;

use self::cluster_time::ClusterTime;

mod cluster_time;

/// Schedules Raft ticks, estimates when inputs arrived, and supplies the timestamp of new entries.
pub(crate) struct TurnClock {
    tick: Micros,
    next_tick: Micros,
    /// When the most recent event-loop turn started.
    turn_start: Micros,
    /// The estimated arrival time of the current inputs. If the event loop was busy, they may have
    /// been queued since the start of the previous iteration.
    arrived: Micros,
    /// Whether the event loop has been idle since the previous turn.
    has_waited: bool,
    /// The timestamp, in Unix milliseconds, for entries that are proposed in this event-loop turn.
    timestamp_ms: u64,
    time: ClusterTime,
}

impl TurnClock {
    /// Creates a clock that schedules a Raft tick every `tick`. `time_ms` is the timestamp of the
    /// last applied entry, from which the timestamps of new entries continue.
    pub(crate) fn new(tick: Micros, time_ms: u64) -> TurnClock {
        TurnClock {
            tick,
            next_tick: Micros(0),
            turn_start: Micros(0),
            arrived: Micros(0),
            has_waited: false,
            timestamp_ms: 0,
            time: ClusterTime::restored(time_ms),
        }
    }

    /// Starts an event-loop turn at monotonic time `now` and wall clock time `wall_ms`.
    pub(crate) fn begin_turn(&mut self, now: Micros, wall_ms: u64) {
        // If the loop slept, the inputs count as having just arrived. This omits the time that the
        // inbox has held them to form a batch.
        self.arrived = if std::mem::take(&mut self.has_waited) { now } else { self.turn_start };
        self.turn_start = now;
        self.timestamp_ms = self.time.at(now, wall_ms);
    }

    /// Records that the event loop is idle. The next inputs then count as having just arrived.
    pub(crate) fn set_idle(&mut self) {
        self.has_waited = true;
    }

    /// Returns whether a tick is due in this event-loop turn, and if so schedules the next one.
    pub(crate) fn take_tick(&mut self) -> bool {
        let is_due = self.turn_start >= self.next_tick;
        if is_due {
            self.next_tick = self.turn_start.plus(self.tick.0);
        }
        is_due
    }

    /// The monotonic time of the current event-loop turn.
    pub(crate) fn now(&self) -> Micros {
        self.turn_start
    }

    /// When the next tick is due.
    pub(crate) fn next_tick(&self) -> Micros {
        self.next_tick
    }

    /// The arrival time assumed for this event-loop turn's inputs.
    pub(crate) fn arrived(&self) -> Micros {
        self.arrived
    }

    /// The timestamp, in Unix milliseconds, for entries that are proposed in this event-loop turn.
    pub(crate) fn timestamp_ms(&self) -> u64 {
        self.timestamp_ms
    }

    /// Records the timestamp of an applied entry or an installed snapshot.
    pub(crate) fn observe(&mut self, entry_ms: u64) {
        self.time.observe(self.turn_start, entry_ms);
    }

    /// Records that this node is the leader and has applied all entries of earlier leaders.
    pub(crate) fn begin_leading(&mut self) {
        self.time.begin_leading(self.turn_start);
    }

    /// Records that this node is not the leader.
    pub(crate) fn end_leading(&mut self) {
        self.time.end_leading();
    }

    /// The estimate of the cluster time (the clock that entry timestamps follow), in Unix
    /// milliseconds. It is shared with client connections.
    pub(crate) fn published_ms(&self) -> Arc<AtomicU64> {
        self.time.published()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missed_ticks_are_not_made_up_for() {
        let mut clock = TurnClock::new(Micros(10), 0);
        let ticks = [0, 9, 10, 95, 100, 105].map(|now| {
            clock.begin_turn(Micros(now), 0);
            clock.take_tick()
        });
        assert_eq!(ticks, [true, false, true, true, false, true]);
    }

    #[test]
    fn inputs_date_from_the_previous_turn_unless_the_loop_was_idle() {
        let mut clock = TurnClock::new(Micros(10), 0);
        clock.begin_turn(Micros(5), 0);
        clock.begin_turn(Micros(8), 0);
        assert_eq!(clock.arrived(), Micros(5));
        clock.set_idle();
        clock.begin_turn(Micros(20), 0);
        assert_eq!(clock.arrived(), Micros(20));
    }
}

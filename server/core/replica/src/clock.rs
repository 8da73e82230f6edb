//! Time within one iteration (turn) of the replica's event loop.
//!
//! This module reads no clock. The caller passes the monotonic time and the wall clock time to each
//! turn. All other times are derived from those two, and from the clocks that the peers report.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use engine::disk::Disk;
use raft::{Lane, Link, Micros, NodeId};
use state::RELEASE_0_2_LEVEL;
use support::condition::{Condition, Conditions, Description};

use self::cluster_time::ClusterTime;
use self::majority::{PeerClocks, TOLERANCE_MS, Verdict};
use self::reading::Reading;
use crate::context::Context;
use crate::input::Outbox;
use crate::peer_message::{ClockReport, PeerMessage};

mod cluster_time;
mod majority;
mod reading;

/// The interval at which a node reports its clock to its peers.
const REPORT_INTERVAL_US: u64 = 1_000_000;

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
    peers: PeerClocks,
    next_report: Micros,
    /// The conditions that concern the clocks, as of the last tick.
    conditions: Conditions,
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
            peers: PeerClocks::default(),
            next_report: Micros(0),
            conditions: Conditions::default(),
        }
    }

    /// Starts an event-loop turn at monotonic time `now` and wall clock time `wall_ms`.
    pub(crate) fn begin_turn(&mut self, now: Micros, wall_ms: u64) {
        // If the loop slept, the inputs count as having just arrived. This omits the time that the
        // inbox has held them to form a batch.
        self.arrived = if std::mem::take(&mut self.has_waited) { now } else { self.turn_start };
        self.turn_start = now;
        self.timestamp_ms = self.time.advance(now, wall_ms);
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
        self.time.observe(entry_ms);
    }

    /// This node's wall clock in the current event-loop turn, in Unix milliseconds.
    pub(crate) fn wall_ms(&self) -> u64 {
        self.time.wall_ms()
    }

    /// The conditions that concern the clocks.
    pub(crate) fn conditions(&self) -> Conditions {
        self.conditions
    }

    /// Compares the clocks of the voters, and reports this node's clock when that is due.
    pub(crate) fn tick(&mut self, cx: &mut Context<'_, impl Disk, impl Outbox>) {
        let verdict = self.compare(cx);
        // Disputed clocks are judged by the cluster time, which only a leader keeps current.
        if cx.raft.leader().is_some() || !matches!(verdict, Verdict::Disputed { .. }) {
            self.set_conditions(self.time.conditions(verdict).collect());
        }
        if cx.now >= self.next_report {
            self.next_report = cx.now.plus(REPORT_INTERVAL_US);
            for peer in cx.peers.linked() {
                self.report(cx, peer);
            }
        }
    }

    /// Sends this node's clock to a peer that can decode the message. On a new link, that must
    /// precede this node's vote, so that a new leader knows the time before its first entry.
    pub(crate) fn report(&self, cx: &mut Context<'_, impl Disk, impl Outbox>, peer: NodeId) {
        if let Some(link) = cx.peers.link_supporting(peer, RELEASE_0_2_LEVEL)
            && cx.tuning.level_max >= RELEASE_0_2_LEVEL
        {
            let report = ClockReport { wall_ms: self.wall_ms(), cluster_ms: self.time.time_ms() };
            cx.out.send(peer, link, Lane::Urgent, PeerMessage::Clock(report));
        }
    }

    /// Records the clock that a peer has reported over `link`.
    pub(crate) fn handle_report(
        &mut self,
        cx: &Context<'_, impl Disk, impl Outbox>,
        (peer, link): (NodeId, Link),
        report: ClockReport,
    ) {
        if cx.peers.link(peer) != Some(link) {
            return;
        }
        self.peers.record(peer, link, Reading { ms: report.wall_ms, taken: cx.now });
        // A time that neither clock has reached may stem from a corrupt state, and must not spread.
        if report.cluster_ms <= report.wall_ms.max(self.wall_ms()).saturating_add(TOLERANCE_MS) {
            match cx.raft.leader().filter(|leader| *leader != cx.raft.id()) {
                Some(leader) if leader == peer => self.time.follow(report.cluster_ms),
                Some(_) => {}
                None => self.time.catch_up(report.cluster_ms),
            }
        }
        self.compare(cx);
    }

    /// Whether this node is the leader and has applied all entries of earlier leaders.
    pub(crate) fn is_leading(&self) -> bool {
        self.time.is_leading()
    }

    /// Records that this node is the leader and has applied all entries of earlier leaders.
    pub(crate) fn begin_leading(&mut self, cx: &Context<'_, impl Disk, impl Outbox>) {
        self.time.begin_leading(self.turn_start);
        self.compare(cx);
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

    fn compare(&mut self, cx: &Context<'_, impl Disk, impl Outbox>) -> Verdict {
        let verdict = self.peers.verdict(cx, self.wall_ms());
        self.timestamp_ms = self.time.aim(verdict);
        verdict
    }

    fn set_conditions(&mut self, conditions: Conditions) {
        let before = std::mem::replace(&mut self.conditions, conditions);
        let is_new = |it: &Condition| conditions.contains(*it) && !before.contains(*it);
        for condition in Condition::ALL.into_iter().filter(is_new) {
            let Description { cause, remedy, .. } = condition.describe();
            let (wall_ms, cluster_ms) = (self.wall_ms(), self.timestamp_ms);
            tracing::warn!(wall_ms, cluster_ms, "{cause}; {remedy}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Fixture, LINK};

    #[test]
    fn cluster_time_of_a_peer_is_ignored_unless_a_clock_has_reached_it() {
        let (mut node, mut clock) = (Fixture::follower(), TurnClock::new(Micros(10), 0));
        clock.begin_turn(node.now, 5);
        for cluster_ms in [90_000, 90_000 + (1 << 45)] {
            let report = ClockReport { wall_ms: 90_000, cluster_ms };
            clock.handle_report(&node.cx(), (NodeId(2), LINK), report);
            assert_eq!(clock.timestamp_ms(), 90_000);
        }
    }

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

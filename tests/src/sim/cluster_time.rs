//! Checks that no minority of wall clocks moves the cluster time, which is the timestamp of the last
//! applied entry (pitfall P61).
//!
//! Keys, messages, history, tokens and lock delays expire when the cluster time reaches their
//! deadline, so a jump would end them early. The cluster time may reach what the clocks of a
//! majority of the voters have shown, and advance from there as fast as the fastest monotonic
//! clock. This must hold across restarts, state reloads, snapshot installs and elections. A sole
//! voter may trust the clock with which it starts, and small steps of that clock.

use std::collections::BTreeMap;

use raft::{NodeId, Raft, RoleKind};

/// How far a leader's own clock may move the cluster time beyond the majority, plus rounding.
const MARGIN_MS: i64 = 500 + 3;
/// The largest step of its clock that a sole voter follows.
const STEP_MS_MAX: i64 = 10_000;

/// What the wall clock of one node has shown.
#[derive(Clone, Copy, Debug)]
struct Clock {
    /// Identifies the node's current process.
    start: u64,
    /// The offset in the first turn of that process.
    start_offset_ms: i64,
    offset_ms_max: i64,
    /// The last reading minus the simulated time. It changes only when the clock jumps.
    epoch_ms: u64,
}

/// Checks that the cluster time does not advance too fast. An *offset* is a timestamp minus the
/// reading of the fastest possible monotonic clock at that moment.
#[derive(Debug)]
pub struct ClusterTime {
    rate_ppm: u64,
    clocks: BTreeMap<NodeId, Clock>,
    /// The highest offset that any leader was entitled to adopt.
    offset_ms_max: i64,
    jumps: i64,
    has_had_sole_voter: bool,
}

impl ClusterTime {
    /// Creates a checker for monotonic clocks that run at most `drift_ppm` too fast.
    pub fn new(drift_ppm: u64) -> ClusterTime {
        ClusterTime {
            rate_ppm: 1_000_000 + drift_ppm,
            clocks: BTreeMap::new(),
            offset_ms_max: 0,
            jumps: 0,
            has_had_sole_voter: false,
        }
    }

    /// Records that the process `start` of a node begins a turn in which its clock shows `wall_ms`.
    pub fn read(&mut self, (node, start): (NodeId, u64), wall_ms: u64, now_us: u64) {
        let (offset_ms, epoch_ms) = (self.offset_ms(wall_ms, now_us), wall_ms - now_us / 1_000);
        let first = Clock { start, start_offset_ms: offset_ms, offset_ms_max: offset_ms, epoch_ms };
        let clock = self.clocks.entry(node).or_insert(first);
        self.jumps += i64::from(clock.epoch_ms != epoch_ms);
        let start_offset_ms = if clock.start == start { clock.start_offset_ms } else { offset_ms };
        *clock =
            Clock { start_offset_ms, offset_ms_max: clock.offset_ms_max.max(offset_ms), ..first };
    }

    /// Records which voters a node may consult, before and after each of its turns.
    pub fn observe(&mut self, raft: &Raft) {
        if raft.role() == RoleKind::Leader {
            self.leads(raft.id(), &raft.membership().voters.ids);
        }
    }

    /// Checks the cluster time in the state of a node.
    pub fn check(&self, time_ms: u64, now_us: u64) -> Result<(), String> {
        let steps = if self.has_had_sole_voter { self.jumps + 1 } else { 0 };
        let early_ms = self.offset_ms(time_ms, now_us) - self.offset_ms_max;
        if early_ms > MARGIN_MS + steps * STEP_MS_MAX {
            return Err(format!(
                "the cluster time {time_ms} is ahead of the clocks of a majority: keys, messages, \
                 tokens and lock delays expire {early_ms} ms early"
            ));
        }
        Ok(())
    }

    fn leads(&mut self, leader: NodeId, voters: &[NodeId]) {
        let offset_ms = if voters == [leader] {
            self.has_had_sole_voter = true;
            Some(self.clocks[&leader].start_offset_ms)
        } else {
            let offsets =
                || voters.iter().filter_map(|id| Some(self.clocks.get(id)?.offset_ms_max));
            offsets().filter(|ms| offsets().filter(|it| it >= ms).count() > voters.len() / 2).max()
        };
        self.offset_ms_max = self.offset_ms_max.max(offset_ms.unwrap_or(0));
    }

    fn offset_ms(&self, time_ms: u64, at_us: u64) -> i64 {
        time_ms.cast_signed() - (at_us * self.rate_ppm / 1_000_000_000).cast_signed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    /// Returns a checker whose first voter leads. The clocks show `hours` at simulated time 0.
    fn led(hours: &[u64]) -> ClusterTime {
        let mut time = ClusterTime::new(0);
        let voters: Vec<_> = (1..=hours.len() as u64).map(NodeId).collect();
        for (voter, hours) in voters.iter().zip(hours) {
            time.read((*voter, 1), hours * HOUR_MS, 0);
        }
        time.leads(NodeId(1), &voters);
        time
    }

    #[test]
    fn time_may_reach_only_the_clocks_of_a_majority_and_the_elapsed_time() {
        for (clocks, hours) in [(&[9, 1, 1][..], 1), (&[1, 9, 9], 9), (&[9, 1], 1)] {
            let (time, right_ms) = (led(clocks), hours * HOUR_MS + 2_000);
            assert_eq!(time.check(right_ms, 2_000_000), Ok(()));
            assert!(time.check(right_ms + 1_000, 2_000_000).is_err(), "{clocks:?}");
        }
    }

    #[test]
    fn sole_voter_may_follow_a_jump_only_after_a_restart() {
        let mut time = led(&[1]);
        for (start, is_correct) in [(1, false), (2, true)] {
            time.read((NodeId(1), start), 9 * HOUR_MS, 0);
            time.leads(NodeId(1), &[NodeId(1)]);
            assert_eq!(time.check(9 * HOUR_MS, 0).is_ok(), is_correct);
        }
    }
}

//! Latency breakdown of slow requests.
//!
//! Each event-loop turn records the last index that was proposed, durable and committed, so the
//! cost per turn is constant. The records are read only for a slow reply.

use std::collections::VecDeque;

use raft::{LogIndex, Micros};

/// Maximum number of timestamps kept for each stage of an entry: proposed, durable and committed.
/// The oldest are dropped first. A node with such a large backlog has already reported slow
/// requests.
const TURNS_MAX: usize = 4_096;

/// The latency of a request by stage, in microseconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LatencyBreakdown {
    /// Time until the event loop proposed the request.
    pub turn: u64,
    /// Time spent waiting for the local disk.
    pub disk: u64,
    /// Time until a quorum stored the entry or confirmed the leader.
    pub peers: u64,
    /// Time until the state had applied the entry or reached the read index.
    pub applying: u64,
}

/// The times at which entries reached one stage (proposed, durable or committed). Each record
/// covers the entries up to its index.
#[derive(Debug, Default)]
struct Stage(VecDeque<(LogIndex, Micros)>);

impl Stage {
    fn record(&mut self, upto: LogIndex, now: Micros) {
        match self.0.back_mut() {
            Some((last, _)) if *last >= upto => {}
            Some((last, at)) if *at == now => *last = upto,
            _ => {
                if self.0.len() == TURNS_MAX {
                    self.0.pop_front();
                }
                self.0.push_back((upto, now));
            }
        }
    }

    fn when(&self, index: LogIndex) -> Option<Micros> {
        let at = self.0.partition_point(|(upto, _)| *upto < index);
        self.0.get(at).map(|(_, at)| *at)
    }

    fn forget(&mut self, upto: LogIndex) {
        while self.0.front().is_some_and(|(last, _)| *last <= upto) {
            self.0.pop_front();
        }
    }
}

/// When each unapplied entry was proposed, became durable and was committed.
#[derive(Debug, Default)]
pub(crate) struct StageTimes {
    proposed: Stage,
    durable: Stage,
    committed: Stage,
}

impl StageTimes {
    pub(crate) fn proposed(&mut self, last: LogIndex, now: Micros) {
        self.proposed.record(last, now);
    }

    pub(crate) fn durable(&mut self, last: LogIndex, now: Micros) {
        self.durable.record(last, now);
    }

    pub(crate) fn committed(&mut self, last: LogIndex, now: Micros) {
        self.committed.record(last, now);
    }

    /// Forgets the times of applied entries.
    pub(crate) fn applied(&mut self, upto: LogIndex) {
        for stage in [&mut self.proposed, &mut self.durable, &mut self.committed] {
            stage.forget(upto);
        }
    }

    /// Computes the latency breakdown of a command. The command arrived at `since`, is in the entry
    /// at `index`, and was applied at `now`.
    pub(crate) fn breakdown(
        &self,
        index: LogIndex,
        since: Micros,
        now: Micros,
    ) -> LatencyBreakdown {
        let committed = self.committed.when(index).unwrap_or(now);
        // If another node proposed the entry, the proposal time is unknown here. Use the arrival
        // time, so that no time is attributed to this node's event loop.
        let proposed = self.proposed.when(index).unwrap_or(since);
        // If a quorum committed the entry first, the request did not wait for the local disk.
        let durable = self.durable.when(index).filter(|at| *at <= committed).unwrap_or(proposed);
        let between = |from: Micros, to: Micros| to.0.saturating_sub(from.0);
        LatencyBreakdown {
            turn: between(since, proposed),
            disk: between(proposed, durable),
            peers: between(durable, committed),
            applying: between(committed, now),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latency_is_split_by_stage() {
        let mut stage_times = StageTimes::default();
        for index in [3, 5] {
            stage_times.proposed(LogIndex(index), Micros(200));
        }
        stage_times.durable(LogIndex(4), Micros(300));
        stage_times.committed(LogIndex(5), Micros(700));
        stage_times.durable(LogIndex(5), Micros(800));
        let took = |index| stage_times.breakdown(LogIndex(index), Micros(100), Micros(1_000));
        assert_eq!(took(4), LatencyBreakdown { turn: 100, disk: 100, peers: 400, applying: 300 });
        // A quorum stored entry 5 before the local disk did, so no time is attributed to the disk.
        assert_eq!(took(5), LatencyBreakdown { turn: 100, disk: 0, peers: 500, applying: 300 });
        stage_times.applied(LogIndex(5));
        assert!(
            stage_times.proposed.0.is_empty()
                && stage_times.durable.0.is_empty()
                && stage_times.committed.0.is_empty()
        );
    }
}

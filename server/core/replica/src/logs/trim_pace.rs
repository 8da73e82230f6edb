//! Paces the trims of retention.
//!
//! A trim changes a log's head and its timer, which are keys. If a busy log were trimmed at every
//! tick, those changes would push the changes of applications out of the history.

use raft::Micros;

/// The pause after a round that has trimmed all due logs.
const PAUSE_US: u64 = 1_000_000;
/// A backlog is trimmed at one log per this time, after a burst of up to [`BURST_LOGS`].
const TRIM_US: u64 = 4_000;
const BURST_LOGS: u64 = 50_000;
/// A pause ends early once the logs have grown by this much for each log of the last round.
const GROWTH_BYTES: u64 = 4 << 20;

#[derive(Debug, Default)]
pub(super) struct TrimPace {
    resume_at: Micros,
    /// The time that the recent trims would have taken at the rate of a backlog, as of `trimmed_at`.
    debt_us: u64,
    trimmed_at: Micros,
    /// The number of logs in the last round, and the lowest size of all logs since.
    logs: u64,
    lowest_bytes: u64,
}

impl TrimPace {
    /// Returns whether a round may begin, given the size of all logs.
    pub(super) fn allows(&mut self, now: Micros, bytes: u64) -> bool {
        self.lowest_bytes = self.lowest_bytes.min(bytes);
        now >= self.resume_at || bytes - self.lowest_bytes >= self.logs * GROWTH_BYTES
    }

    /// Records a round that trims this many logs, and whether more may be due.
    pub(super) fn record(&mut self, now: Micros, logs: u64, has_backlog: bool) {
        if logs == 0 {
            return;
        }
        let debt_us = self.debt_us.saturating_sub(now.since(self.trimmed_at)) + logs * TRIM_US;
        let is_burst = has_backlog && debt_us <= BURST_LOGS * TRIM_US;
        *self = TrimPace {
            resume_at: now.plus(if is_burst { 0 } else { PAUSE_US }),
            debt_us: debt_us.min(BURST_LOGS * TRIM_US),
            trimmed_at: now,
            logs,
            lowest_bytes: u64::MAX,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts the trims in 100 s, if `logs` are due at every tick and grow by `tick_bytes` in all.
    fn trims(logs: u64, tick_bytes: u64) -> u64 {
        let (mut pace, mut count) = (TrimPace::default(), 0);
        for tick in 0..10_000 {
            let now = Micros(tick * 10_000);
            if pace.allows(now, tick * tick_bytes) {
                pace.record(now, logs.min(256), logs >= 256);
                count += logs.min(256);
            }
        }
        count
    }

    #[test]
    fn logs_are_trimmed_once_per_second_unless_they_grow_fast_or_are_a_backlog() {
        assert_eq!([trims(1, 1_000), trims(100, 1 << 20)], [100, 10_000]);
        assert_eq!(trims(1, 1 << 20), 2_000);
        assert!((BURST_LOGS + 20_000..BURST_LOGS + 30_000).contains(&trims(1_000, 0)));
    }
}

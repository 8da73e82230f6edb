//! Limits the rate of bulk transfers, so that they do not delay commits. One pacer serves all
//! outgoing snapshots and history, and another one the replays of clients.
//!
//! The signal is the mean commit latency of each interval, compared with its average without a
//! transfer. The rate halves when commits get slower, and grows otherwise.
//!
//! A snapshot or a replay stays faster than the growth of the log, or its receiver would never catch
//! up. The missing history does not grow, so any rate completes it.

use raft::{LogIndex, Micros};

use self::baseline::Baseline;
use crate::commit_timer::Commits;

mod baseline;

const INTERVAL_US: u64 = 100_000;

/// The lowest rate in bytes per second, to which a snapshot adds the growth of the log.
const RATE_MIN: u64 = 8 << 20;
/// The highest rate at which a node that is committing entries begins to send.
const RATE_INITIAL: u64 = 32 << 20;
const RATE_MAX: u64 = 4 << 30;

/// The time that one chunk should take at the current rate. It is also the credit that an idle
/// sender may accumulate.
const CHUNK_US: u64 = 4_000;

/// The cost of reading one value from disk: a block, however small the value is.
const READ_BYTES: usize = 4 << 10;

/// A transfer counts as active for this long after its last chunk, which covers its pauses.
const ACTIVE_US: u64 = 2_000_000;

#[derive(Debug)]
pub(crate) struct Pacer {
    /// Bytes per second.
    rate: u64,
    /// When the next chunk may be started.
    next_at: Micros,
    /// Whether a sender waits for `next_at`.
    is_awaited: bool,
    interval: Interval,
    baseline: Baseline,
    /// Until when snapshot chunks count as flowing.
    snapshot_until: Micros,
    /// Until when the commit latency may include the cost of a transfer.
    active_until: Micros,
}

#[derive(Debug, Default)]
struct Interval {
    start: Micros,
    /// The last index of the log at the start.
    last: LogIndex,
    /// The commits that were timed before the start.
    commits: Commits,
    sent_bytes: u64,
}

impl Default for Pacer {
    fn default() -> Pacer {
        Pacer {
            rate: RATE_MAX,
            next_at: Micros(0),
            is_awaited: false,
            interval: Interval::default(),
            baseline: Baseline::default(),
            snapshot_until: Micros(0),
            active_until: Micros(0),
        }
    }
}

impl Pacer {
    /// Follows the log, and adjusts the rate at the end of an interval. Must be called at the start
    /// of each round of [`Pacer::admits`]. `bytes_after` returns the size of the log after an index.
    /// The transfers must outrun the log's growth `log_multiple` times.
    pub(crate) fn observe(
        &mut self,
        now: Micros,
        commits: Commits,
        last: LogIndex,
        log_multiple: u64,
        bytes_after: impl FnOnce(LogIndex) -> u64,
    ) {
        self.is_awaited = false;
        if log_multiple > 0 {
            self.active_until = now.plus(ACTIVE_US);
        }
        let elapsed_us = now.since(self.interval.start);
        if elapsed_us >= INTERVAL_US {
            let next = Interval { start: now, last, commits, sent_bytes: 0 };
            let ended = std::mem::replace(&mut self.interval, next);
            let per_second = |bytes: u64| bytes.saturating_mul(1_000_000) / elapsed_us;
            let log_rate = if log_multiple > 0 { per_second(bytes_after(ended.last)) } else { 0 };
            let rate_min = RATE_MIN.saturating_add((log_rate / 2 * 3).saturating_mul(log_multiple));
            let latency_us = commits.mean_us_since(ended.commits);
            let sent_rate = per_second(ended.sent_bytes);
            if latency_us > 0 {
                let sent_at_rate_min = sent_rate > 0 && self.rate <= rate_min;
                self.baseline.update(latency_us, now < self.active_until, sent_at_rate_min);
            }
            let rate = self.next_rate(latency_us, sent_rate, self.next_at > ended.start);
            self.rate = rate.max(rate_min).min(RATE_MAX);
        }
    }

    /// `was_delayed` tells whether the pacer held back chunks during the interval.
    fn next_rate(&self, latency_us: u64, sent_rate: u64, was_delayed: bool) -> u64 {
        let is_slow = self.baseline.is_slow(latency_us);
        match sent_rate {
            _ if latency_us == 0 => self.rate * 2,
            0 if !was_delayed => self.rate.min(RATE_INITIAL),
            _ if self.baseline.is_measuring() => RATE_MIN,
            // The read charge of one page can span several intervals.
            0 => self.rate / if is_slow { 2 } else { 1 },
            _ if is_slow => self.rate.min(sent_rate) / 2,
            _ => self.rate + self.rate / 4,
        }
    }

    /// Whether a chunk may be started now. If not, [`Pacer::next_due`] tells when.
    pub(crate) fn admits(&mut self, now: Micros) -> bool {
        self.is_awaited |= now < self.next_at;
        now >= self.next_at
    }

    /// The chunk size that suits the current rate.
    pub(crate) fn chunk_bytes(&self) -> u64 {
        self.rate * CHUNK_US / 1_000_000
    }

    pub(crate) fn sent(&mut self, bytes: usize, now: Micros) {
        self.active_until = now.plus(ACTIVE_US);
        self.interval.sent_bytes += bytes as u64;
        let start = self.next_at.0.max(now.0.saturating_sub(CHUNK_US));
        self.next_at = Micros(start + bytes as u64 * 1_000_000 / self.rate);
    }

    /// Records that a snapshot, rather than history, has sent a chunk.
    pub(crate) fn snapshot_advanced(&mut self, now: Micros) {
        self.snapshot_until = now.plus(ACTIVE_US);
    }

    /// Charges the disk reads for a page of history, whose values are scattered over the log. They
    /// are free while snapshot chunks flow, which share the rate and must outrun the log.
    pub(crate) fn charge_history_reads(&mut self, values: usize, now: Micros) {
        if now >= self.snapshot_until {
            self.sent(values * READ_BYTES, now);
        }
    }

    pub(crate) fn next_due(&self) -> Option<Micros> {
        self.is_awaited.then_some(self.next_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commit_timer::CommitTimer;

    /// A transfer that is ordered after one second.
    #[derive(Clone, Copy)]
    struct Transfer {
        is_snapshot: bool,
        log_rate: u64,
        first_chunk_ms: u64,
        end_ms: u64,
    }

    const SNAPSHOT: Transfer =
        Transfer { is_snapshot: true, log_rate: 0, first_chunk_ms: 1_000, end_ms: 3_000 };
    const HISTORY: Transfer = Transfer { is_snapshot: false, ..SNAPSHOT };

    /// Commits one entry after another. `commit_ms` returns the latency of the commit that starts at
    /// a given millisecond. Returns the MiB sent in the last second.
    fn last_rate(transfer: Transfer, commit_ms: impl Fn(u64) -> u64) -> u64 {
        let (mut pacer, mut sent, mut commit, mut commit_at) = (Pacer::default(), 0, 0, 0);
        let mut timer = CommitTimer::default();
        for ms in 0..transfer.end_ms {
            let now = Micros(ms * 1_000);
            if ms == commit_at {
                commit += 1;
                commit_at += commit_ms(ms);
            }
            let last = LogIndex(commit + 1);
            timer.observe(now, last.prev(), last);
            pacer.observe(
                now,
                timer.commits(),
                last,
                (transfer.is_snapshot && ms >= 1_000).into(),
                |_| transfer.log_rate / 10,
            );
            while ms >= transfer.first_chunk_ms && pacer.admits(now) {
                pacer.sent(64 << 10, now);
                sent += if ms + 1_000 >= transfer.end_ms { 64 << 10 } else { 0 };
            }
        }
        (sent + (512 << 10)) >> 20
    }

    fn slow_during_transfer(ms: u64) -> u64 {
        if ms < 1_000 { 2 } else { 10 }
    }

    #[test]
    fn rate_grows_while_commits_stay_fast() {
        assert!(last_rate(SNAPSHOT, |_| 2) > 8 * (RATE_INITIAL >> 20));
    }

    #[test]
    fn slow_commits_lower_the_rate_but_not_below_the_growth_of_the_log() {
        assert_eq!(last_rate(SNAPSHOT, slow_during_transfer), RATE_MIN >> 20);
        let rate = last_rate(Transfer { log_rate: 40 << 20, ..SNAPSHOT }, slow_during_transfer);
        assert!((60..70).contains(&rate), "{rate} MiB/s");
    }

    /// Regression: the history was sent faster the more the clients wrote.
    #[test]
    fn history_need_not_outrun_the_log() {
        let transfer = Transfer { log_rate: 40 << 20, ..HISTORY };
        assert_eq!(last_rate(transfer, slow_during_transfer), RATE_MIN >> 20);
    }

    /// Regression: 7 MB/s of history took 21,000 disk reads per second, and was never slowed down.
    #[test]
    fn disk_reads_delay_the_history_but_no_snapshot() {
        let mut pacer = Pacer { rate: RATE_MIN, ..Pacer::default() };
        pacer.snapshot_advanced(Micros(0));
        pacer.charge_history_reads(1_024, Micros(ACTIVE_US - 1));
        assert_eq!(pacer.next_at, Micros(0));
        pacer.charge_history_reads(1_024, Micros(ACTIVE_US));
        assert_eq!(pacer.next_at, Micros(ACTIVE_US - CHUNK_US + 500_000));
    }

    /// Regression: only the slowest commit of an interval counted, so the median could rise to it.
    #[test]
    fn rate_falls_when_all_commits_are_as_slow_as_the_slowest_before() {
        let commit_ms = |ms| if ms % 100 == 50 { 10 } else { slow_during_transfer(ms) };
        assert_eq!(last_rate(SNAPSHOT, commit_ms), RATE_MIN >> 20);
    }

    /// Regression: the latency during the snapshot's own checkpoint became the baseline.
    #[test]
    fn wait_for_the_checkpoint_does_not_raise_the_baseline() {
        let transfer = Transfer { first_chunk_ms: 3_000, end_ms: 5_000, ..SNAPSHOT };
        assert_eq!(last_rate(transfer, slow_during_transfer), RATE_MIN >> 20);
    }

    /// Regression: a fast log put the lowest rate above the initial one, so the baseline drifted up
    /// before the first chunk.
    #[test]
    fn baseline_does_not_drift_while_nothing_is_sent() {
        let transfer =
            Transfer { log_rate: 40 << 20, first_chunk_ms: 21_000, end_ms: 23_000, ..SNAPSHOT };
        let rate = last_rate(transfer, slow_during_transfer);
        assert!((60..70).contains(&rate), "{rate} MiB/s");
    }

    /// Regression: an interval that only waited for the read charge of a page reset the rate.
    #[test]
    fn wait_for_a_read_charge_lowers_the_rate_only_if_commits_are_slow() {
        for (commit_ms, mib_per_s) in [(2, 160), (10, 16)] {
            let mut pacer = Pacer { rate: 128 << 20, ..Pacer::default() };
            for _ in 0..10 {
                pacer.baseline.update(2_000, false, false);
            }
            // The charge takes 500 ms.
            pacer.charge_history_reads(16_384, Micros(0));
            let mut timer = CommitTimer::default();
            for ms in 0..=300 {
                let (now, last) = (Micros(ms * 1_000), LogIndex(ms / commit_ms + 1));
                timer.observe(now, last.prev(), last);
                pacer.observe(now, timer.commits(), last, 0, |_| 0);
            }
            assert_eq!(pacer.rate >> 20, mib_per_s);
        }
    }

    /// Regression: a snapshot that sent nothing waived the read charge of another peer's history.
    #[test]
    fn waiting_snapshot_does_not_waive_the_read_charge() {
        let mut pacer = Pacer { rate: RATE_MIN, ..Pacer::default() };
        pacer.observe(Micros(0), Commits::default(), LogIndex(0), 1, |_| 0);
        pacer.charge_history_reads(1_024, Micros(0));
        assert_eq!(pacer.next_at, Micros(500_000));
    }

    /// Regression: a load that rose during a transfer kept it at the lowest rate until its end.
    #[test]
    fn rate_recovers_if_the_lowest_rate_does_not_speed_up_commits() {
        let rate = last_rate(Transfer { end_ms: 20_000, ..HISTORY }, slow_during_transfer);
        assert!(rate > RATE_INITIAL >> 20, "{rate} MiB/s");
    }

    /// Runs one interval for each latency of `before_us`, where 0 means no commit, and then ten
    /// seconds of a transfer that can send 256 MiB/s. `commit_us` returns the latency for an
    /// interval's index and MiB/s. Returns the mean MiB/s after the first second.
    fn mean_rate(before_us: &[u64], commit_us: impl Fn(u64, u64) -> u64) -> u64 {
        let (mut pacer, mut timer) = (Pacer::default(), CommitTimer::default());
        let mut end_interval = |pacer: &mut Pacer, latency_us: u64| {
            let start = pacer.interval.start;
            if latency_us > 0 {
                timer.observe(start, LogIndex(0), LogIndex(1));
                timer.observe(start.plus(latency_us), LogIndex(1), LogIndex(1));
            }
            pacer.observe(start.plus(INTERVAL_US), timer.commits(), LogIndex(1), 0, |_| 0);
        };
        for &latency_us in before_us {
            end_interval(&mut pacer, latency_us);
        }
        let mut total = 0;
        for interval in 0..100 {
            let rate = pacer.rate.min(256 << 20);
            pacer.sent(usize::try_from(rate / 10).unwrap(), pacer.interval.start);
            end_interval(&mut pacer, commit_us(interval, rate >> 20));
            total += if interval >= 10 { rate } else { 0 };
        }
        (total / 90) >> 20
    }

    /// A commit takes 500 µs alone, and twice as long beside 64 MiB/s.
    fn contended(_interval: u64, mib_per_s: u64) -> u64 {
        500 + 500 * mib_per_s / 64
    }

    /// Regression: one slow commit at startup became the baseline, so replays were not paced.
    #[test]
    fn slow_first_commit_does_not_disable_pacing() {
        let rate = mean_rate(&[9_000, 0, 0], contended);
        assert!((16..64).contains(&rate), "{rate} MiB/s");
    }

    /// Regression: the baseline included the cost of the transfer.
    #[test]
    fn first_commit_during_a_transfer_does_not_disable_pacing() {
        let rate = mean_rate(&[], contended);
        assert!((16..64).contains(&rate), "{rate} MiB/s");
    }

    /// Regression: the baseline of a bulk load fell only to twice the latency during the transfer.
    #[test]
    fn earlier_heavy_load_does_not_disable_pacing() {
        for before_us in [1_500, 2_000, 9_000] {
            let rate = mean_rate(&[before_us; 50], contended);
            assert!((16..64).contains(&rate), "{rate} MiB/s after {before_us} µs");
        }
    }

    #[test]
    fn harmless_transfer_is_fast_whatever_came_before() {
        for before_us in [&[][..], &[9_000], &[9_000; 50]] {
            assert_eq!(mean_rate(before_us, |_, _| 0), 256);
            assert!(mean_rate(before_us, |_, _| 500) > 200);
        }
    }

    #[test]
    fn occasional_fast_commits_do_not_slow_the_transfer() {
        let commit_us = |interval, _| if interval % 3 == 0 { 400 } else { 1_000 };
        assert_eq!(mean_rate(&[1_000; 50], commit_us), 256);
        assert!(mean_rate(&[], commit_us) > 200);
    }

    #[test]
    fn lowest_rate_outruns_the_log_for_every_replay() {
        let mut pacer = Pacer { rate: 1, ..Pacer::default() };
        pacer.observe(Micros(1_000_000), Commits::default(), LogIndex(0), 4, |_| 10 << 20);
        assert_eq!(pacer.rate, RATE_MIN + (60 << 20));
    }
}

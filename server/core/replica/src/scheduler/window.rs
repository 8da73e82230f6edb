//! Bounds the bytes that this node has proposed or forwarded, and has not applied yet.
//!
//! The order of those commands is final, so a new command waits for all of them. The bound is the
//! measured throughput times a target latency. The target is a multiple of the *base latency*,
//! which an entry has in an empty pipeline, so a slow disk or a long link gets a larger window.
//!
//! | Observation | Reaction |
//! | --- | --- |
//! | A round's throughput exceeds the estimate | The estimate takes that value |
//! | A loaded round's latency exceeds the target | The estimate moves halfway to the throughput |
//! | An entry is faster than the base latency | The base latency takes that value |
//! | Two successive probes, which enter an empty pipeline, are slower | The base latency rises |
//! | The window is full, and the base latency is old or far exceeded | The pipeline drains once |
//!
//! Without the drain, a slower disk could not be told from a longer queue. A probe may also be slow
//! because the followers still apply earlier entries, so the next one waits for them to settle.

use std::collections::VecDeque;

use raft::{LogIndex, Micros};

/// The lowest target latency. A lower value favors light clients, and a higher one throughput.
const TARGET_US_MIN: u64 = 12_000;
/// The target latency in percent of the base latency. With group commit, an entry waits for up to
/// two flushes, so a window below 200 could not grow.
const TARGET_PERCENT: u64 = 250;
/// The smallest window: two full entries.
const BYTES_MIN: usize = 512 << 10;
/// The assumed throughput until a measurement replaces it. It errs on the side of a large window.
const BYTES_PER_SECOND_INITIAL: u64 = 128 << 20;
/// The shortest interval over which the throughput is measured.
const ROUND_US_MIN: u64 = 25_000;
/// The interval between two drains, at least, and in target latencies. A drain idles the pipeline
/// for about one base latency.
const PROBE_INTERVAL_US_MIN: u64 = 1_000_000;
const PROBE_INTERVAL_TARGETS: u64 = 20;
/// An entry that takes this many target latencies makes the next drain due at once.
const SUSPECT_TARGETS: u64 = 4;
/// The longest time for which a probe waits after the pipeline has emptied.
const SETTLE_US_MAX: u64 = 80_000;
/// A drain leaves this many unapplied bytes, because light commands keep entering the pipeline.
pub(super) const LIGHT_BYTES_MAX: usize = 16 << 10;

/// The phase of a drain.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Drain {
    Emptying,
    /// The pipeline has held only light commands since this time.
    Settling(Micros),
    /// The next entry is the probe.
    Complete,
}

/// Commands of this node that have a position in the log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Placed {
    pub(crate) index: LogIndex,
    pub(crate) bytes: usize,
    /// When this node proposed or forwarded the commands.
    pub(crate) since: Micros,
}

/// The limit on unapplied bytes, and the measurements behind it.
#[derive(Debug)]
pub(super) struct ProposalWindow {
    /// The unapplied entries, each with whether it is a probe.
    entries: VecDeque<(Placed, bool)>,
    placed_bytes: usize,
    /// The bytes of all commands that have ever been placed.
    placed_total: u64,
    /// The weight of this turn's commands, in addition to their bytes.
    turn_weight: usize,
    /// The weights of earlier turns, each with the `placed_total` at which its commands are placed.
    unplaced_weights: VecDeque<(u64, usize)>,
    /// The lowest latency since each of the last two probes.
    base_us: [u64; 2],
    bytes_per_second: u64,
    round: Round,
    /// When the pipeline became empty, if no entry has been placed since.
    emptied_at: Option<Micros>,
    probe_at: Micros,
    drain: Option<Drain>,
    bytes_max: usize,
}

/// The entries that were applied during one measurement.
#[derive(Debug, Default)]
struct Round {
    began: Micros,
    bytes: u64,
    entries: u64,
    latency_sum_us: u64,
    /// Whether the pipeline held enough for its throughput to show its capacity.
    is_loaded: bool,
}

impl ProposalWindow {
    /// `bytes_max` caps the window, also below its usual minimum.
    pub(super) fn new(bytes_max: usize) -> ProposalWindow {
        ProposalWindow {
            entries: VecDeque::new(),
            placed_bytes: 0,
            placed_total: 0,
            turn_weight: 0,
            unplaced_weights: VecDeque::new(),
            base_us: [0; 2],
            bytes_per_second: BYTES_PER_SECOND_INITIAL,
            round: Round::default(),
            emptied_at: Some(Micros(0)),
            probe_at: Micros(0),
            drain: None,
            bytes_max,
        }
    }

    /// Counts `weight` as further bytes of the commands that leave in this turn.
    pub(super) fn add_weight(&mut self, weight: usize) {
        self.turn_weight += weight;
    }

    /// Records commands that have received their position in the log.
    pub(super) fn place(&mut self, placed: Placed) {
        self.placed_total += placed.bytes as u64;
        self.placed_bytes += placed.bytes;
        if let Some((last, _)) = self.entries.back_mut()
            && last.index == placed.index
        {
            last.bytes += placed.bytes;
            return;
        }
        let emptied_at = self.emptied_at.take();
        let is_probe = self.drain.take_if(|drain| *drain == Drain::Complete).is_some()
            || emptied_at.is_some_and(|at| placed.since >= self.settled_at(at));
        if emptied_at.is_some() && self.is_round_over(placed.since) {
            // Idle time must not count against the throughput.
            self.round = Round { began: placed.since, ..Round::default() };
        }
        if is_probe {
            let interval_us = PROBE_INTERVAL_US_MIN.max(PROBE_INTERVAL_TARGETS * self.target_us());
            self.probe_at = Micros(placed.since.0 + interval_us);
        }
        self.entries.push_back((placed, is_probe));
    }

    /// Forgets the placed commands after a leader change, because they may never be applied.
    pub(super) fn clear(&mut self) {
        self.entries.clear();
        self.placed_bytes = 0;
    }

    /// Measures the entries up to `applied`, and returns the unapplied bytes. They include
    /// `unplaced_bytes`, which are forwarded and have no position yet.
    pub(super) fn advance(
        &mut self,
        now: Micros,
        applied: LogIndex,
        unplaced_bytes: usize,
    ) -> usize {
        let unplaced_bytes = unplaced_bytes + self.place_weights(unplaced_bytes);
        let before = self.placed_bytes;
        self.round.is_loaded |= before + unplaced_bytes >= BYTES_MIN;
        while let Some(&(placed, is_probe)) = self.entries.front()
            && placed.index <= applied
        {
            self.entries.pop_front();
            self.placed_bytes -= placed.bytes;
            self.measure(now, placed, is_probe);
        }
        if self.placed_bytes < before && self.is_round_over(now) {
            self.end_round(now);
        }
        let unapplied_bytes = self.placed_bytes + unplaced_bytes;
        if unapplied_bytes == 0 {
            self.emptied_at.get_or_insert(now);
        }
        if unapplied_bytes <= LIGHT_BYTES_MAX && self.drain == Some(Drain::Emptying) {
            self.drain = Some(Drain::Settling(now));
        }
        if self.next_due().is_some_and(|due| now >= due) {
            self.drain = Some(Drain::Complete);
        }
        unapplied_bytes
    }

    /// Returns whether more commands may follow the unapplied ones. Starts a drain if one is due.
    pub(super) fn admits(&mut self, now: Micros, unapplied_bytes: usize) -> bool {
        let is_full = unapplied_bytes >= self.bytes();
        if is_full && now >= self.probe_at {
            self.drain.get_or_insert(Drain::Emptying);
        }
        !is_full && self.drain.is_none_or(|drain| drain == Drain::Complete)
    }

    /// When the window opens without any further progress of the log.
    pub(super) fn next_due(&self) -> Option<Micros> {
        let Some(Drain::Settling(emptied_at)) = self.drain else { return None };
        Some(self.settled_at(emptied_at))
    }

    /// From when an entry is a probe. The wait covers the delay that the last probe may have had.
    fn settled_at(&self, emptied_at: Micros) -> Micros {
        let [previous, current] = self.base_us;
        Micros(emptied_at.0 + (2 * current.saturating_sub(previous)).min(SETTLE_US_MAX))
    }

    /// Adds the weights of placed commands to the newest entry, and returns the other weights.
    fn place_weights(&mut self, unplaced_bytes: usize) -> usize {
        if self.turn_weight > 0 {
            let total = self.placed_total + unplaced_bytes as u64;
            self.unplaced_weights.push_back((total, std::mem::take(&mut self.turn_weight)));
        }
        // A rejected command is never placed.
        let total = if unplaced_bytes == 0 { u64::MAX } else { self.placed_total };
        while let Some((_, weight)) = self.unplaced_weights.pop_front_if(|(at, _)| *at <= total) {
            if let Some((last, _)) = self.entries.back_mut() {
                last.bytes += weight;
                self.placed_bytes += weight;
            }
        }
        self.unplaced_weights.iter().map(|(_, weight)| weight).sum()
    }

    fn bytes(&self) -> usize {
        let bytes = self.bytes_per_second.saturating_mul(self.target_us()) / 1_000_000;
        usize::try_from(bytes).unwrap_or(usize::MAX).max(BYTES_MIN).min(self.bytes_max)
    }

    fn target_us(&self) -> u64 {
        let [previous, current] = self.base_us;
        (previous.min(current) * TARGET_PERCENT / 100).max(TARGET_US_MIN)
    }

    fn is_round_over(&self, now: Micros) -> bool {
        now.0 >= self.round.began.0 + self.target_us().max(ROUND_US_MIN)
    }

    fn measure(&mut self, now: Micros, placed: Placed, is_probe: bool) {
        let (latency_us, [previous, current]) = (now.0 - placed.since.0, self.base_us);
        self.base_us =
            if is_probe { [current, latency_us] } else { [previous, current.min(latency_us)] };
        if latency_us > SUSPECT_TARGETS * self.target_us() {
            self.probe_at = now;
        }
        self.round.bytes += placed.bytes as u64;
        self.round.entries += 1;
        self.round.latency_sum_us += latency_us;
    }

    fn end_round(&mut self, now: Micros) {
        let round = std::mem::replace(&mut self.round, Round { began: now, ..Round::default() });
        let measured = round.bytes * 1_000_000 / (now.0 - round.began.0);
        if measured > self.bytes_per_second {
            self.bytes_per_second = measured;
        } else if round.is_loaded && round.latency_sum_us > round.entries * self.target_us() {
            self.bytes_per_second = self.bytes_per_second.midpoint(measured);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP_US: u64 = 250;

    /// A model of the log: one flush at a time takes `flush_us`, plus the time to transfer its
    /// bytes. It holds at most `flush_bytes`, or one entry, and commits `delay_us` after it ends.
    #[derive(Clone, Copy, Debug)]
    struct Device {
        flush_us: u64,
        flush_bytes: usize,
        bytes_per_ms: u64,
        delay_us: u64,
        /// How long the followers apply a committed entry. They start no flush meanwhile.
        apply_us: u64,
    }

    const FAST: Device = Device {
        flush_us: 500,
        flush_bytes: 1 << 20,
        bytes_per_ms: 400_000,
        delay_us: 250,
        apply_us: 0,
    };
    const SLOW_DISK: Device = Device { flush_us: 300_000, flush_bytes: 4 << 20, ..FAST };

    /// A writer that always has another entry of `entry_bytes`.
    struct Pipeline {
        window: ProposalWindow,
        entry_bytes: usize,
        now_us: u64,
        last: u64,
        flushed: u64,
        flush_ends_us: u64,
        busy_until_us: u64,
        /// When each flush commits, and its last entry.
        commits: VecDeque<(u64, u64)>,
        applied: u64,
    }

    impl Pipeline {
        fn new(entry_bytes: usize) -> Pipeline {
            let (window, commits) =
                (ProposalWindow::new(crate::Tuning::default().window_bytes_max), VecDeque::new());
            let (now_us, last, flushed, flush_ends_us, busy_until_us, applied) = Default::default();
            Pipeline {
                window,
                entry_bytes,
                now_us,
                last,
                flushed,
                flush_ends_us,
                busy_until_us,
                commits,
                applied,
            }
        }

        /// Runs for `seconds`, and returns the applied entries and the mean of the unapplied ones.
        fn run(&mut self, device: Device, seconds: u64, is_bounded: bool) -> (u64, u64) {
            let (first, steps, mut waiting) = (self.applied, seconds * 1_000_000 / STEP_US, 0);
            for _ in 0..steps {
                self.now_us += STEP_US;
                let now = Micros(self.now_us);
                if self.commits.front().is_some_and(|(at_us, _)| *at_us <= now.0) {
                    let committed = self.commits.pop_front().unwrap().1;
                    let apply_us = (committed - self.applied) * device.apply_us;
                    self.busy_until_us = self.busy_until_us.max(now.0) + apply_us;
                    self.applied = committed;
                }
                let bytes = self.window.advance(now, LogIndex(self.applied), 0);
                if if is_bounded { self.window.admits(now, bytes) } else { bytes < 64 << 20 } {
                    self.last += 1;
                    let (index, bytes) = (LogIndex(self.last), self.entry_bytes);
                    self.window.place(Placed { index, bytes, since: now });
                }
                if now.0 >= self.flush_ends_us.max(self.busy_until_us) && self.flushed < self.last {
                    let fitting = (device.flush_bytes / self.entry_bytes).max(1) as u64;
                    let entries = fitting.min(self.last - self.flushed);
                    let transfer_us =
                        entries * self.entry_bytes as u64 * 1_000 / device.bytes_per_ms;
                    self.flushed += entries;
                    self.flush_ends_us = now.0 + device.flush_us + transfer_us;
                    self.commits.push_back((self.flush_ends_us + device.delay_us, self.flushed));
                }
                waiting += self.last - self.applied;
            }
            (self.applied - first, waiting / steps)
        }
    }

    #[test]
    fn window_keeps_the_throughput_of_any_device_with_a_short_queue() {
        let devices = [
            (FAST, 20),
            (Device { flush_us: 5_000, ..FAST }, 40),
            (SLOW_DISK, 1_200),
            (Device { delay_us: 50_000, ..FAST }, 180),
            (Device { bytes_per_ms: 12_000, ..FAST }, 350),
        ];
        for (device, latency_ms_max) in devices {
            for entry_bytes in [256 << 10, 1 << 20] {
                let [(unbounded, _), (applied, waiting)] = [false, true].map(|is_bounded| {
                    let mut pipeline = Pipeline::new(entry_bytes);
                    pipeline.run(device, 8, is_bounded);
                    pipeline.run(device, 20, is_bounded)
                });
                let latency_ms = waiting * 20_000 / applied;
                let case = format!("{device:?}, {entry_bytes}: {applied} of {unbounded}");
                assert!(100 * applied >= 95 * unbounded, "{case}");
                assert!(latency_ms <= latency_ms_max, "{case}, {latency_ms} ms");
            }
        }
    }

    /// Regression: probes waited for the followers' apply, so the window held several such entries.
    #[test]
    fn followers_that_apply_slowly_do_not_raise_the_base_latency() {
        let (mut pipeline, device) = (Pipeline::new(1 << 20), Device { apply_us: 30_000, ..FAST });
        pipeline.run(device, 4, true);
        for _ in 0..10 {
            let (applied, _) = pipeline.run(device, 1, true);
            assert!(applied >= 26, "{applied} of 30 entries");
            assert_eq!(pipeline.window.target_us(), TARGET_US_MIN);
        }
    }

    #[test]
    fn window_follows_a_disk_that_slows_down_and_recovers() {
        let mut pipeline = Pipeline::new(256 << 10);
        let (fast, short) = pipeline.run(FAST, 2, true);
        pipeline.run(SLOW_DISK, 6, true);
        let (slow, _) = pipeline.run(SLOW_DISK, 10, true);
        assert!(slow >= 460, "{slow} of 516 entries");
        pipeline.run(FAST, 1, true);
        let (applied, waiting) = pipeline.run(FAST, 2, true);
        assert!(applied >= fast * 97 / 100 && waiting <= 2 * short, "{applied}, {waiting}");
    }
}

//! Shows progress on the terminal, and measures the longest gap without a completed operation.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};
use tokio::time::{MissedTickBehavior, interval};

use crate::load::schedule::Window;
use crate::load::worker::Shared;

/// Interval at which the operation counter is sampled.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);
/// Number of samples between updates of the progress line.
const SAMPLES_PER_LINE: u64 = 10;

/// Shows a progress bar for a phase that visits every key. The bar is hidden if stderr is not a
/// terminal.
pub async fn show_keys(shared: Arc<Shared>, what: &'static str, keys: u64) {
    let bar = ProgressBar::new(keys);
    let style = ProgressStyle::with_template("{msg} {wide_bar} {pos}/{len} keys");
    bar.set_style(style.expect("the template is well formed"));
    bar.set_message(what);
    let before = shared.ops.load(Ordering::Relaxed);
    let mut ticker = interval(SAMPLE_INTERVAL);
    ticker.set_missed_tick_behavior(MissedTickBehavior::Skip);
    // The loop never exits; the caller aborts this task once every key has been visited.
    loop {
        ticker.tick().await;
        bar.set_position(shared.ops.load(Ordering::Relaxed) - before);
    }
}

/// Waits until all `keys` keys have been processed. Returns the times at which progress reached
/// 10%, 20% and so on, in nanoseconds.
pub async fn tenths(shared: Arc<Shared>, keys: u64) -> Vec<u64> {
    let mut times = Vec::new();
    let mut ticker = interval(SAMPLE_INTERVAL);
    while times.len() < 10 {
        ticker.tick().await;
        let (now, done) = (shared.clock.now_ns(), shared.ops.load(Ordering::Relaxed));
        while times.len() < 10 && done >= keys * (times.len() as u64 + 1) / 10 {
            times.push(now);
        }
    }
    times
}

/// Shows progress until the measurement `window` ends. Returns the longest time within the window
/// during which no operation completed, in nanoseconds.
pub async fn monitor(shared: Arc<Shared>, window: Window) -> u64 {
    let bar = ProgressBar::new_spinner();
    let mut ticker = interval(SAMPLE_INTERVAL);
    ticker.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let (mut gaps, mut line) = (Gaps::default(), Line::default());
    loop {
        ticker.tick().await;
        let (now, ops) = (shared.clock.now_ns(), shared.ops.load(Ordering::Relaxed));
        if window.contains(now) {
            gaps.sample(now, ops);
        }
        if now >= window.until {
            bar.finish_and_clear();
            return gaps.longest;
        }
        if let Some(text) = line.sample(now, ops, window) {
            bar.set_message(text);
            bar.tick();
        }
    }
}

/// Tracks the longest interval in which the operation count did not grow.
#[derive(Debug, Default)]
struct Gaps {
    last: Option<(u64, u64)>,
    longest: u64,
}

impl Gaps {
    fn sample(&mut self, now: u64, ops: u64) {
        let (since, before) = *self.last.get_or_insert((now, ops));
        self.longest = self.longest.max(now - since);
        if ops != before {
            self.last = Some((now, ops));
        }
    }
}

/// Produces the text of the progress line every `SAMPLES_PER_LINE` samples.
#[derive(Debug, Default)]
struct Line {
    samples: u64,
    last: (u64, u64),
}

impl Line {
    fn sample(&mut self, now: u64, ops: u64, window: Window) -> Option<String> {
        self.samples += 1;
        if !self.samples.is_multiple_of(SAMPLES_PER_LINE) {
            return None;
        }
        let (since, before) = std::mem::replace(&mut self.last, (now, ops));
        let rate = u128::from(ops - before) * 1_000_000_000 / u128::from((now - since).max(1));
        let phase = if now < window.from { "warming up" } else { "measuring" };
        let left = (window.until - now).div_ceil(1_000_000_000);
        Some(format!("{phase}: {rate} ops/s, {left} s left"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gap_spans_two_samples_that_saw_progress() {
        let mut gaps = Gaps::default();
        for (now, ops) in [(10, 0), (20, 5), (30, 5), (40, 5), (50, 9), (60, 10)] {
            gaps.sample(now, ops);
        }
        assert_eq!(gaps.longest, 30);
    }

    #[test]
    fn unfinished_gap_is_counted() {
        let mut gaps = Gaps::default();
        for (now, ops) in [(10, 0), (20, 5), (30, 5), (90, 5)] {
            gaps.sample(now, ops);
        }
        assert_eq!(gaps.longest, 70);
    }
}

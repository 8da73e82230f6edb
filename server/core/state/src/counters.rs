//! Chooses where revisions, fencing tokens and session IDs start after a recovery: a restore, an
//! import or a forced new cluster.
//!
//! A recovery knows only its own source. It does not know how far that source went on, or which
//! other clusters were recovered from it. The wall clock orders them all: a recovery starts at the
//! *clock counter* of its time, and no cluster issues numbers as fast as that counter rises.
//!
//! Invariant: a recovery with a correct clock never starts above the clock counter, unless the
//! operator's floor is higher. Any margin would put its cluster ahead of the next recovery.

use crate::command::NUMBER_MAX;

/// The clock counter rises by 2^20 per second.
const PER_SECOND_BITS: u32 = 20;
/// The clock counter at the Unix epoch. Earlier releases had the same rate from 0, and added up to
/// 2^40 with each recovery, so this exceeds a chain of 255 of their recoveries.
const EPOCH_COUNTER: u64 = 1 << 48;
/// The step above the source's counters if neither the clock nor a floor bounds them. It covers a
/// million numbers per second for twelve days.
const BLIND_STEP: u64 = 1 << 40;
/// How far copied records must be behind the clock counter for positions to continue after them, in
/// milliseconds. Other writers then have 100,000 positions left before they must wait.
const COPY_MARGIN_MS: u64 = 100;

/// How far a clock may be behind the time of the data, because no two clocks agree exactly.
pub const CLOCK_TOLERANCE_MS: u64 = 10_000;
/// The highest floor that an operator may give.
pub const COUNTER_FLOOR_MAX: u64 = NUMBER_MAX / 2;

/// What a recovery knows about its source.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CounterSource {
    /// The highest known revision, fencing token or session ID.
    pub highest: u64,
    /// The newest known time of the source in Unix milliseconds, or 0.
    pub time_ms: u64,
}

/// What the operator has stated about the earlier clusters.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum CounterBound {
    /// Nothing: the clock must be plausible.
    #[default]
    Clock,
    /// The clock is to be used even if it is earlier than the source.
    UncheckedClock,
    /// No earlier cluster has issued a higher number.
    Floor(u64),
}

/// Why the clock cannot keep a recovery from reusing numbers.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ClockError {
    /// The clock is earlier than the source's time.
    #[error(
        "this machine's clock is {} s earlier than the time of the data, so fencing tokens and \
         revisions could repeat",
        behind_ms / 1_000
    )]
    BeforeData {
        /// The difference, in milliseconds.
        behind_ms: u64,
    },
    /// The source's counters exceed the clock counter.
    #[error(
        "the data has reached revision or token {highest}, but this machine's clock only yields \
         {clock}, so fencing tokens and revisions could repeat"
    )]
    BeforeCounters {
        /// The source's highest number.
        highest: u64,
        /// The clock counter.
        clock: u64,
    },
}

impl CounterSource {
    /// Returns the number at which the new cluster's counters start, at the wall clock time
    /// `now_ms`.
    ///
    /// | bound | the clock is plausible | it is before the data | it is before the counters |
    /// | --- | --- | --- | --- |
    /// | `Clock` | the clock counter | an error | an error |
    /// | `UncheckedClock` | the clock counter | the clock counter | the source plus 2^40 |
    /// | `Floor` | the highest of the floor, the source and the clock counter | the same | the same |
    pub fn first_counter(self, bound: CounterBound, now_ms: u64) -> Result<u64, ClockError> {
        let (highest, clock) = (self.highest, clock_counter(now_ms));
        let behind_ms = self.time_ms.saturating_sub(now_ms);
        match bound {
            CounterBound::Floor(floor) => Ok(clock.max(floor.max(highest).saturating_add(1))),
            CounterBound::Clock if behind_ms > CLOCK_TOLERANCE_MS => {
                Err(ClockError::BeforeData { behind_ms })
            }
            CounterBound::Clock if highest >= clock => {
                Err(ClockError::BeforeCounters { highest, clock })
            }
            CounterBound::Clock | CounterBound::UncheckedClock => Ok(unchecked(highest, now_ms)),
        }
    }
}

/// Returns a counter's value after a recovery that does not check its clock. `number` is the
/// counter's value in the source.
pub fn bump_counter(number: u64, unix_seconds: u64) -> u64 {
    unchecked(number, unix_seconds.saturating_mul(1_000))
}

/// Returns whether a cluster must wait before it issues a number after `number`, at the time
/// `now_ms`, so that it stays below the first number of a later recovery. A counter that is far
/// ahead of the clock was set by an operator's floor, and no wait would help.
pub fn has_reached_clock(number: u64, now_ms: u64) -> bool {
    let ahead_ms = now_ms.saturating_add(CLOCK_TOLERANCE_MS);
    (clock_counter(now_ms)..clock_counter(ahead_ms)).contains(&number)
}

/// Returns the exclusive limit on the copied records after which positions continue, at the time
/// `now_ms`. Any writer can put a record's key, so without a limit it could exhaust the counter, or
/// put the cluster ahead of the next recovery.
pub fn copied_position_limit(now_ms: u64) -> u64 {
    clock_counter(now_ms.saturating_sub(COPY_MARGIN_MS))
}

fn unchecked(highest: u64, now_ms: u64) -> u64 {
    let clock = clock_counter(now_ms);
    if clock > highest { clock } else { highest.saturating_add(BLIND_STEP) }
}

fn clock_counter(unix_ms: u64) -> u64 {
    let counter = (u128::from(unix_ms) << PER_SECOND_BITS) / 1_000;
    u64::try_from(counter).unwrap_or(u64::MAX).saturating_add(EPOCH_COUNTER)
}

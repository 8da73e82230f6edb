//! Tests of the counters after a recovery.

use state::{ClockError, CounterBound, CounterSource, State};

const NOW_S: u64 = 1_800_000_000;
const NOW_MS: u64 = 1_000 * NOW_S;

fn first(highest: u64, time_ms: u64, bound: CounterBound) -> Result<u64, ClockError> {
    CounterSource { highest, time_ms }.first_counter(bound, NOW_MS)
}

/// Regression: a second recovery added 2^40, which put its cluster above all later recoveries.
#[test]
fn later_recovery_starts_higher_whatever_its_source() {
    let (mut twice, mut later) = (State::new(), State::new());
    let hash = twice.hash();
    twice.bump_revision(NOW_S);
    twice.recover_counters(CounterBound::Clock, NOW_MS + 1).unwrap();
    later.recover_counters(CounterBound::Clock, NOW_MS + 2).unwrap();
    assert!(later.revision() > twice.revision() + 1_000 && later.grants() == later.revision());
    assert!(twice.hash() != hash && twice.hash() == twice.recompute_hash());
}

#[test]
fn recovery_exceeds_the_chains_of_earlier_releases_and_stays_exact_in_json() {
    let start = first(0, 0, CounterBound::Clock).unwrap();
    assert!(((NOW_S << 20) + (255 << 40)..1 << 52).contains(&start));
}

#[test]
fn clock_before_the_source_needs_a_floor_or_the_override() {
    let (clock, later_ms) = (first(0, NOW_MS + 10_000, CounterBound::Clock).unwrap(), 2 * NOW_MS);
    let error = ClockError::BeforeData { behind_ms: NOW_MS };
    assert_eq!(first(0, later_ms, CounterBound::Clock), Err(error));
    let error = ClockError::BeforeCounters { highest: clock, clock };
    assert_eq!(first(clock, 0, CounterBound::Clock), Err(error));
    for (highest, bound, expected) in [
        (clock - 1, CounterBound::UncheckedClock, clock),
        (clock, CounterBound::UncheckedClock, clock + (1 << 40)),
        (0, CounterBound::Floor(7), clock),
        (0, CounterBound::Floor(clock + 7), clock + 8),
        (clock + 9, CounterBound::Floor(7), clock + 10),
    ] {
        assert_eq!(first(highest, later_ms, bound), Ok(expected));
    }
}

//! Checks a sample of crash images. `cargo run --example crash_images` checks millions.

use engine::fuzzing::{Tally, crash_images};

const IMAGES_PER_SCENARIO_MAX: u64 = 500;

/// Images per test. `HOLDFAST_CRASH_IMAGES` overrides the default.
fn images() -> u64 {
    let asked = std::env::var("HOLDFAST_CRASH_IMAGES").ok();
    asked.and_then(|count| count.parse().ok()).unwrap_or(12_000)
}

fn try_images(seed: u64) -> Tally {
    try_images_of((seed * 1_000).., images())
}

fn try_images_of(mut scenarios: impl Iterator<Item = u64>, images: u64) -> Tally {
    let mut tally = Tally::default();
    while tally.images < images {
        let scenario = scenarios.next().unwrap();
        if let Err(difference) = crash_images(scenario, IMAGES_PER_SCENARIO_MAX, &mut tally) {
            panic!("{difference:?}");
        }
    }
    tally
}

#[test]
fn crash_images_keep_acknowledged_writes() {
    let tally = try_images(1);
    assert!(tally.scenarios >= 10, "{tally:?}");
    assert!(tally.points_in_open > 50, "{tally:?}");
    assert!(tally.points_exhausted > tally.points / 2, "{tally:?}");
    assert!(tally.torn > 1_000, "{tally:?}");
    assert!(tally.replaced > 0, "{tally:?}");
    assert!(tally.cut_in_open > 500 && tally.values_read > 500, "{tally:?}");
}

#[test]
#[ignore = "long: scripts/soak runs it"]
fn more_crash_images_keep_acknowledged_writes() {
    let tally = try_images(2);
    assert!(tally.torn > 1_000, "{tally:?}");
}

/// Runs every fourth scenario: those that garbage-collect and reuse slots.
#[test]
fn crash_images_with_cleaner_keep_all_checkpoint_values() {
    let tally = try_images_of((3_003..).step_by(4), images() / 2);
    assert!(tally.scenarios_cleaned * 10 >= tally.scenarios * 9, "{tally:?}");
    assert!(tally.slots_cleaned > tally.scenarios * 5, "{tally:?}");
    assert!(tally.cleaned_reused > tally.scenarios, "{tally:?}");
    assert!(tally.values_reused > tally.scenarios / 2, "{tally:?}");
}

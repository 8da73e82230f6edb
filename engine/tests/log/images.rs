//! Checks recovery on a sample of crash images: the disk states that a power loss can leave. The
//! example `engine/examples/crash_images.rs` checks millions.

use engine::fuzzing::{Counters, crash_images, fallback_images};

const IMAGES_PER_SCENARIO_MAX: u64 = 500;

/// The number of crash images (disk states after a power loss) that each test checks.
/// `HOLDFAST_CRASH_IMAGES` overrides the default.
fn images() -> u64 {
    let asked = std::env::var("HOLDFAST_CRASH_IMAGES").ok();
    asked.and_then(|count| count.parse().ok()).unwrap_or(9_000)
}

fn try_images(seed: u64) -> Counters {
    try_images_of((seed * 1_000).., images())
}

fn try_images_of(mut scenarios: impl Iterator<Item = u64>, images: u64) -> Counters {
    let mut counters = Counters::default();
    while counters.images < images {
        let scenario = scenarios.next().unwrap();
        if let Err(difference) = crash_images(scenario, IMAGES_PER_SCENARIO_MAX, &mut counters) {
            panic!("{difference:?}");
        }
    }
    counters
}

fn try_fallbacks(mut scenarios: impl Iterator<Item = u64>, fallbacks: u64) -> Counters {
    let mut counters = Counters::default();
    while counters.fallbacks < fallbacks {
        fallback_images(scenarios.next().unwrap(), &mut counters).unwrap();
    }
    counters
}

#[test]
fn crash_images_keep_acknowledged_writes() {
    let counters = try_images(1);
    assert!(counters.scenarios >= 10, "{counters:?}");
    assert!(counters.scenarios_encrypted >= 4, "{counters:?}");
    assert!(counters.points_in_open > 50, "{counters:?}");
    assert!(counters.points_exhausted > counters.points / 2, "{counters:?}");
    assert!(counters.torn > 1_000, "{counters:?}");
    assert!(counters.cut_in_open > 500 && counters.values_read > 500, "{counters:?}");
}

#[test]
#[ignore = "long: scripts/soak runs it"]
fn more_crash_images_keep_acknowledged_writes() {
    let counters = try_images(2);
    assert!(counters.torn > 1_000, "{counters:?}");
}

/// Runs every fourth crash scenario, because those scenarios garbage-collect and reuse log files.
#[test]
fn crash_images_with_cleaner_keep_all_checkpoint_values() {
    let counters = try_images_of((3_003..).step_by(4), images() / 2);
    assert!(counters.scenarios_cleaned * 10 >= counters.scenarios * 9, "{counters:?}");
    assert!(counters.slots_cleaned > counters.scenarios * 5, "{counters:?}");
    assert!(counters.cleaned_reused > counters.scenarios, "{counters:?}");
    assert!(counters.fallbacks > counters.images / 2, "{counters:?}");
    assert!(counters.deferred > counters.images / 20, "{counters:?}");
    assert!(counters.values_reused > counters.scenarios / 2, "{counters:?}");
}

/// Runs the scenarios that install snapshots, with one image of every crash point.
#[test]
fn crash_images_during_installs_keep_the_old_log_or_the_snapshot() {
    let counters = try_fallbacks((7_000..).step_by(4), images() / 8);
    assert!(counters.replaced > 10, "{counters:?}");
}

/// Runs the scenarios that return log files, with one image of every crash point.
#[test]
fn crash_images_while_files_are_returned_keep_acknowledged_writes() {
    let returning = (6_000..).filter(|scenario| scenario % 13 < 9 && scenario % 4 >= 2);
    let counters = try_fallbacks(returning, images() / 2);
    assert!(counters.while_returning > 20 && counters.slots_recreated > 2, "{counters:?}");
}

/// Regression: after garbage collection had reused a slot, one lost checkpoint prevented the start.
#[test]
fn crash_images_with_cleaner_open_without_either_checkpoint() {
    // The other scenarios return most of these slots instead.
    let reusing = (4_003..).step_by(4).filter(|scenario| scenario % 13 >= 9);
    let counters = try_fallbacks(reusing, images() / 2);
    assert!(counters.cleaned_reused > 0, "{counters:?}");
    assert!(counters.fallbacks_after_reuse > counters.fallbacks / 50, "{counters:?}");
}

#[test]
#[ignore = "long: scripts/soak runs it"]
fn crash_images_of_all_scenarios_open_without_either_checkpoint() {
    let counters = try_fallbacks(5_000.., images() * 2);
    assert!(counters.replaced > 0 && counters.fallbacks_after_reuse > 0, "{counters:?}");
}

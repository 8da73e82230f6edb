//! The life cycle at a limit: each seed fills and drains a cluster ten times.

use tests::sim::profile::capacity::{CapacityPlan, Resource};
use tests::sim::{Profile, Summary};

use super::run_seed;

fn run_cycles(seed: u64, resource: Resource) -> Summary {
    assert_eq!(CapacityPlan::of_seed(seed).resource, resource);
    let mut summary = Summary::default();
    summary.add(&run_seed(Profile::Capacity, seed), true);
    assert_eq!(summary.requests("cycle", "completed"), CapacityPlan::CYCLES as u64, "{summary}");
    assert_eq!(summary.number("members promoted"), 2, "{summary}");
    summary
}

/// Regression test: a node never deleted a log file, so the checkpoints of a node that had been
/// full of large values had no space for many keys.
#[test]
fn disk_that_was_full_has_space_for_data_of_any_shape() {
    let summary = run_cycles(0, Resource::Disk);
    assert!(summary.number("log files returned") > 0, "{summary}");
}

/// Regression test: writes waited forever for a garbage collection that never began.
#[test]
fn disk_that_was_full_of_long_keys_has_space_for_data_of_any_shape() {
    run_cycles(1, Resource::Disk);
}

/// Regression test: each freed log file went to runs that the next checkpoint made obsolete, so
/// writes were neither accepted nor refused.
#[test]
fn disk_that_is_full_of_tiny_records_stops_writing_runs() {
    run_cycles(7, Resource::Disk);
}

/// Regression test: a node never deleted the checkpoint before a peer's snapshot, so it had no space
/// for the next one, and stayed full.
#[test]
fn full_disk_gives_up_the_checkpoint_before_a_snapshot() {
    run_cycles(1_799_222_007, Resource::Disk);
}

/// Regression test: the margin of the checkpoint reserve took the space of the last log file, so a
/// drained cluster accepted a sixth less than a new one.
#[test]
fn checkpoint_reserve_gives_its_margin_to_the_log() {
    run_cycles(1_799_241_819, Resource::Disk);
}

/// Regression test: a full leader that lacked history never let a follower discard its data.
#[test]
fn follower_catches_up_with_a_full_leader_that_lacks_history() {
    run_cycles(1_799_244_004, Resource::Disk);
}

/// Regression test: the leader waited for changes from a follower that could not catch up, and so
/// never let it discard its data.
#[test]
fn leader_compacts_changes_that_a_follower_beyond_the_log_lacks() {
    run_cycles(1_799_400_006, Resource::Disk);
}

/// Regression test: the checker took a write for not done when a full leader refused its retry.
#[test]
fn write_whose_retry_is_refused_is_stored_whole_or_not_at_all() {
    run_cycles(1_799_620_114, Resource::Disk);
}

/// Regression test: a leader with full memory refused the session and the lock of the consumer that
/// would have drained it.
#[test]
fn memory_that_is_full_admits_consumers_and_serves_any_later_data() {
    run_cycles(5, Resource::Memory);
}

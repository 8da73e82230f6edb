//! Liveness during faults: the scenarios of the `degraded` profile keep their bounds.

use tests::sim::profile::degraded::{Condition, Scenario, Victim};
use tests::sim::{Mutant, Options, Profile, run};

use super::run_seed;

/// Returns the first seed of each scenario that `is_wanted`.
fn seeds(is_wanted: impl Fn(Scenario) -> bool) -> Vec<u64> {
    let all = 0..Scenario::ALL.len() as u64;
    let seeds: Vec<u64> = all.filter(|seed| is_wanted(Scenario::of_seed(*seed))).collect();
    assert!(!seeds.is_empty());
    seeds
}

/// Runs the scenarios whose condition `is_wanted`. Five nodes cost twice as much as three, so most
/// of those scenarios are left to `scripts/soak`.
fn keeps_bounds(is_wanted: impl Fn(Condition) -> bool) {
    let is_cheap = |it: Scenario| it.nodes < 5 || it.condition == Condition::SlowDisks(300_000);
    for seed in seeds(|scenario| is_wanted(scenario.condition) && is_cheap(scenario)) {
        run_seed(Profile::Degraded, seed);
    }
}

/// Regression: with flushes of 300 ms, no election ever finished.
#[test]
fn cluster_with_slow_disks_serves_and_fails_over() {
    keeps_bounds(|it| matches!(it, Condition::SlowDisks(_)));
}

#[test]
fn cluster_with_slow_links_serves_and_fails_over() {
    keeps_bounds(|it| matches!(it, Condition::SlowLinks(_)));
}

/// Regression: each stall deposed the leader, even a sole voter, and disconnected ZooKeeper clients.
#[test]
fn stall_of_all_disks_causes_no_election_and_no_error() {
    keeps_bounds(|it| matches!(it, Condition::RepeatedStalls | Condition::LongStall));
}

/// Regression: every pause or dropout caused an election.
#[test]
fn elections_end_although_pauses_and_dropouts_recur() {
    keeps_bounds(|it| matches!(it, Condition::Pauses | Condition::Dropouts));
}

/// Regression: a node with a hung disk kept its watchers and lock waiters, and sent them nothing.
#[test]
fn locks_and_watches_continue_while_one_disk_hangs() {
    keeps_bounds(|it| matches!(it, Condition::HungDisk(_)));
}

#[test]
fn cluster_serves_while_the_disk_of_a_follower_is_full() {
    keeps_bounds(|it| it == Condition::FullDisk(Victim::Follower));
}

/// Regression: a leader with a full disk rejected all writes, although its followers had space.
#[test]
fn cluster_serves_while_the_disk_of_the_leader_is_full() {
    keeps_bounds(|it| it == Condition::FullDisk(Victim::Leader));
}

#[test]
fn writes_resume_quickly_after_the_leader_crashes() {
    keeps_bounds(|it| it == Condition::Healthy);
}

/// Regression: a write that a follower had forwarded to a hung leader blocked its client for 1 s.
#[test]
fn writes_resume_quickly_after_the_leader_hangs() {
    keeps_bounds(|it| it == Condition::HungLeader);
}

/// Regression: a client's own reads made it lose its session, and then all of them timed out.
#[test]
fn client_keeps_its_lock_and_its_throughput_while_it_overloads_its_link() {
    keeps_bounds(|it| matches!(it, Condition::OverloadedClient(_)));
}

/// Regression: five voters stayed without a leader, although three of them were connected.
#[test]
fn connected_quorum_serves_during_a_lasting_partition() {
    for seed in seeds(|scenario| matches!(scenario.condition, Condition::Partition(_))) {
        run_seed(Profile::Degraded, seed);
    }
}

#[test]
fn follower_is_rebuilt_from_a_snapshot_over_a_long_round_trip() {
    keeps_bounds(|it| matches!(it, Condition::DistantRebuild(_)));
}

#[test]
fn fixed_timeouts_break_the_bounds_in_every_kind_of_slowness() {
    let _permit = kit::limit::core();
    let mutant = Some(Mutant::by_name("FixedTimeouts").expect("the mutant exists"));
    for condition in [
        Condition::SlowDisks(300_000),
        Condition::SlowLinks(300_000),
        Condition::RepeatedStalls,
        Condition::LongStall,
        Condition::Pauses,
        Condition::Dropouts,
    ] {
        let seed = seeds(|scenario| scenario.condition == condition)[0];
        let (_, result) = run(Options { mutant, ..Options::new(Profile::Degraded, seed) });
        let reason = result.err().map_or_default(|failure| failure.reason);
        assert!(reason.starts_with(&format!("{condition:?}")), "{condition:?}: {reason:?}");
    }
}

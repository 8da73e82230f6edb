//! Directed scenarios for automatic membership changes. The simulator checks each run as it checks
//! a random one; these tests also check that the intended path was taken.

use tests::sim::healing::mark;
use tests::sim::profile::healing::{Episode, Interruption, Stage};
use tests::sim::{Report, run_episode};

fn run(episode: Episode, nodes: usize, seed: u64) -> Report {
    let _permit = kit::limit::core();
    let (report, result) = run_episode(episode, nodes, seed);
    assert_eq!(result, Ok(()), "{episode:?} with {nodes} nodes and seed {seed}");
    report
}

fn count(report: &Report, event: &str) -> u64 {
    report.changes.get(event).copied().unwrap_or(0)
}

/// Interrupts a replacement at each stage, in clusters of three and of five.
fn interrupted(interruption: Interruption) -> impl Iterator<Item = (Stage, Report)> {
    let cases = Stage::ALL.into_iter().flat_map(|stage| [(stage, 3), (stage, 5)]);
    cases.zip(0..).map(move |((stage, nodes), seed)| {
        let report = run(Episode::LoseOne(Some((stage, interruption))), nodes, seed);
        assert_eq!(count(&report, mark(stage, interruption)), 1, "{stage:?}: {report:?}");
        (stage, report)
    })
}

#[test]
fn replacement_completes_when_the_leader_dies_at_any_stage() {
    for (stage, report) in interrupted(Interruption::LeaderDies) {
        assert_eq!(count(&report, "members replaced automatically"), 1, "{stage:?}");
    }
}

#[test]
fn old_disk_is_kept_until_the_new_incarnation_is_recorded_and_rejected_afterwards() {
    for (stage, report) in interrupted(Interruption::OldDiskReturns) {
        let outcome = (count(&report, "old disks kept"), count(&report, "old disks rejected"));
        assert_eq!(outcome, if stage < Stage::Recorded { (1, 0) } else { (0, 1) }, "{stage:?}");
    }
}

#[test]
fn two_lost_disks_of_five_are_replaced_in_turn() {
    let report = run(Episode::LoseTwo, 5, 1);
    assert_eq!(count(&report, "pairs replaced automatically"), 1);
    assert_eq!(count(&report, "members promoted"), 2);
    assert_eq!(count(&report, "changes with two learners"), 0);
}

#[test]
fn nothing_changes_without_a_surviving_quorum() {
    for (episode, event) in
        [(Episode::LoseMajority, "majorities lost"), (Episode::LoseAll, "clusters lost")]
    {
        for (nodes, seed) in [(3, 1), (3, 2), (5, 3)] {
            let report = run(episode, nodes, seed);
            assert_eq!((count(&report, event), count(&report, "members promoted")), (1, 0));
        }
    }
}

#[test]
fn cluster_grows_from_three_to_five_one_member_at_a_time() {
    let report = run(Episode::Grow, 3, 1);
    assert_eq!((count(&report, "growths"), count(&report, "members promoted")), (1, 2));
    assert_eq!(count(&report, "changes with two learners"), 0);
}

#[test]
fn removed_member_returns_only_at_the_operators_request() {
    assert_eq!(count(&run(Episode::Remove, 5, 1), "removed members kept out"), 1);
}

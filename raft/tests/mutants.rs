//! Every deliberate bug must be caught, by a scripted case or by the random histories. To list what
//! caught each bug, run `cargo test -p holdfast-raft mutants -- --include-ignored --nocapture`.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::common::model::run;
use crate::common::stories::{self, Story};
use raft::{Config, Mutant};

/// A mutant that passes this many seeds has survived. The unmodified core passes as many.
const SEEDS_MAX: u64 = 6_000;

/// The mutants that random histories rarely catch, each with its scripted case.
const STORIES: [(Mutant, Story); 9] = [
    (Mutant::LeaseEndsWithLink, stories::lease_outlasts_the_connections_of_its_leader),
    (Mutant::StaleRejectionLowers, stories::stale_refusal_does_not_move_the_search),
    (Mutant::LeaseKeptInTransfer, stories::lease_is_void_once_leadership_was_offered),
    (Mutant::VotesInDoubt, stories::member_in_doubt_votes_for_nobody),
    (Mutant::HandsOutUnapplied, stories::what_waits_to_be_applied_takes_no_memory),
    (Mutant::UnappliedKept, stories::what_waits_to_be_applied_takes_no_memory),
    (Mutant::LossIgnored, stories::node_with_an_older_copy_of_its_disk_doubts_until_it_is_level),
    (
        Mutant::LongEntryTold,
        stories::long_entry_is_shown_by_nobody_before_its_leader_has_applied_it,
    ),
    (Mutant::LostPeerCounts, stories::loss_of_what_was_acknowledged_and_not_committed_is_seen),
];

/// Describes the scripted case or first seed that kills the mutant, with the panic message.
fn killed_by(mutant: Mutant) -> Option<String> {
    let harm = |config: &mut Config| config.mutant = Some(mutant);
    let complaint = |run: &dyn Fn()| {
        let panic = catch_unwind(AssertUnwindSafe(run)).err();
        panic.map(|panic| said(panic.as_ref()))
    };
    if let Some((_, story)) = STORIES.iter().find(|story| story.0 == mutant) {
        return complaint(&|| story(&harm)).map(|said| format!("its story: {said}"));
    }
    (0..SEEDS_MAX).find_map(|seed| {
        let run = || {
            run(seed, harm);
        };
        complaint(&run).map(|said| format!("seed {seed}: {said}"))
    })
}

fn said(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().cloned();
    let text = text.or_else(|| panic.downcast_ref::<&str>().map(|&text| text.to_owned()));
    text.unwrap_or_default().lines().take(3).collect::<Vec<_>>().join(" ")
}

/// Prints what kills each mutant, and asserts that none survives.
fn expect_kills(mutants: impl Iterator<Item = Mutant>) {
    let kills: Vec<_> = mutants.map(|mutant| (mutant, killed_by(mutant))).collect();
    for (mutant, kill) in &kills {
        match kill {
            Some(said) => eprintln!("{mutant:?}: {said}"),
            None => eprintln!("{mutant:?}: ALIVE"),
        }
    }
    assert!(kills.iter().all(|(_, kill)| kill.is_some()));
}

fn has_story(mutant: Mutant) -> bool {
    STORIES.iter().any(|story| story.0 == mutant)
}

#[test]
fn every_mutant_with_a_story_is_killed_by_it() {
    expect_kills(STORIES.into_iter().map(|story| story.0));
}

#[test]
#[ignore = "long: scripts/soak runs it"]
fn every_other_mutant_is_killed_by_random_histories() {
    expect_kills(Mutant::ALL.into_iter().filter(|mutant| !has_story(*mutant)));
}

#[test]
fn unharmed_core_passes_under_the_same_feature() {
    for seed in 0..200 {
        run(seed, |_| {});
    }
}

//! Every deliberate bug must be caught, by a scripted case or by the random histories. To list what
//! caught each bug, run `cargo test -p holdfast-raft mutants -- --include-ignored --nocapture`.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};

use raft::simulated::model::run;
use raft::simulated::scripted::{self, ScriptedCase};
use raft::{Config, Mutant};

/// The number of random seeds to try before a deliberate bug (mutant) is reported as not caught.
/// The core passes all of these seeds when no bug is enabled.
const SEEDS_MAX: u64 = 6_000;

/// Pairs each deliberate bug (mutant) that randomized tests rarely catch with a hand-written test
/// that catches it.
const SCRIPTED_CASES: [(Mutant, ScriptedCase); 16] = [
    (Mutant::DiscardForgetsAll, crate::discard::vote_survives_discards),
    (Mutant::VotesByNewLog, crate::discard::no_leader_lacks_a_discarded_entry),
    (Mutant::CampaignsAfterDiscard, crate::discard::no_leader_lacks_a_discarded_entry),
    (Mutant::CountsStaleVotes, scripted::delayed_vote_does_not_count_in_the_next_election),
    (Mutant::FixedTimeouts, scripted::leader_outlasts_a_stall_of_all_disks),
    (Mutant::GrantsAnyLease, scripted::lease_is_granted_only_within_the_followers_timeout),
    (Mutant::LeaseEndsWithLink, scripted::lease_outlasts_the_connections_of_its_leader),
    (Mutant::StaleRejectionLowers, scripted::stale_rejection_does_not_lower_next_index),
    (Mutant::LeaseKeptInTransfer, scripted::leadership_transfer_revokes_the_lease),
    (Mutant::VotesInDoubt, scripted::recovering_member_does_not_vote),
    (Mutant::HandsOutUnapplied, scripted::apply_backlog_is_not_kept_in_memory),
    (Mutant::UnappliedKept, scripted::apply_backlog_is_not_kept_in_memory),
    (Mutant::LossIgnored, scripted::node_restored_from_an_old_copy_recovers_and_catches_up),
    (Mutant::DoubtEndsAtOnce, crate::scenarios::recovery_waits_for_its_barrier),
    (Mutant::LongEntryTold, scripted::slow_entry_is_not_visible_before_the_leader_applies_it),
    (Mutant::LostPeerCounts, scripted::loss_of_an_acknowledged_uncommitted_entry_is_detected),
];

/// Runs tests with the deliberate bug `mutant` enabled. Returns the scripted case or first seed
/// that fails, with its panic message. Returns `None` if no test catches the bug.
fn killed_by(mutant: Mutant) -> Option<String> {
    let inject = |config: &mut Config| config.mutant = Some(mutant);
    let panic_message = |run: &dyn Fn()| {
        let panic = catch_unwind(AssertUnwindSafe(run)).err();
        panic.map(|panic| message_of(panic.as_ref()))
    };
    if let Some((_, case)) = SCRIPTED_CASES.iter().find(|case| case.0 == mutant) {
        return panic_message(&|| case(&inject))
            .map(|message| format!("its scripted case: {message}"));
    }
    (0..SEEDS_MAX).find_map(|seed| {
        let run = || {
            run(seed, inject);
        };
        panic_message(&run).map(|message| format!("seed {seed}: {message}"))
    })
}

fn message_of(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().cloned();
    let text = text.or_else(|| panic.downcast_ref::<&str>().map(|&text| text.to_owned()));
    text.unwrap_or_default().lines().take(3).collect::<Vec<_>>().join(" ")
}

/// Prints which test catches each deliberate bug (mutant), and asserts that all are caught.
fn expect_kills(mutants: impl Iterator<Item = Mutant>) {
    let kills: Vec<_> = mutants.map(|mutant| (mutant, killed_by(mutant))).collect();
    for (mutant, kill) in &kills {
        match kill {
            Some(message) => eprintln!("{mutant:?}: {message}"),
            None => eprintln!("{mutant:?}: ALIVE"),
        }
    }
    assert!(kills.iter().all(|(_, kill)| kill.is_some()));
}

fn has_scripted_case(mutant: Mutant) -> bool {
    SCRIPTED_CASES.iter().any(|case| case.0 == mutant)
}

#[test]
fn every_mutant_with_a_scripted_case_is_killed_by_it() {
    expect_kills(SCRIPTED_CASES.into_iter().map(|case| case.0));
}

#[test]
#[ignore = "long: scripts/soak runs it"]
fn every_other_mutant_is_killed_by_random_histories() {
    expect_kills(Mutant::ALL.into_iter().filter(|mutant| !has_scripted_case(*mutant)));
}

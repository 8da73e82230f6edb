//! Mutation tests for bugs that the simulator does not reach. Each deliberately injected bug
//! (mutant) must make a unit test fail.

use state::mutant::Mutant;

#[test]
fn mutants_of_single_parts_are_caught() {
    Mutant::PassedNotTold
        .assert_caught_by("waiters::tests::clients_of_entries_covered_by_a_snapshot_are_returned");
    Mutant::ReplacedToldDone
        .assert_caught_by("waiters::tests::replaced_entry_is_distinguished_from_an_applied_one");
    Mutant::KeptAliveWhileExpiring
        .assert_caught_by("sessions::tests::expiring_session_cannot_be_renewed");
    Mutant::CorruptViewFinished
        .assert_caught_by("checkpointer::tests::checkpoint_of_a_corrupt_state_is_not_finished");
    Mutant::NamesakeKept.assert_caught_by("peers::tests::link_to_a_replaced_member_is_stale");
    Mutant::RemovedNotTold
        .assert_caught_by("peers::tests::link_to_a_removed_member_closes_after_a_grace_period");
    Mutant::AskedWhileOwed.assert_caught_by(
        "repair::log_repair::tests::link_with_an_overdue_response_gets_no_further_request",
    );
}

//! Checks that unit tests catch the deliberate bugs that the simulator does not reach.

use state::mutant::Mutant;

#[test]
fn mutants_of_single_parts_are_caught() {
    Mutant::PassedNotTold
        .assert_caught_by("waiters::tests::whoever_waits_for_what_a_snapshot_holds_is_told");
    Mutant::ReplacedToldDone.assert_caught_by(
        "waiters::tests::entry_replaced_by_another_leader_is_told_from_an_applied_one",
    );
    Mutant::KeptAliveWhileExpiring
        .assert_caught_by("sessions::tests::session_whose_end_is_under_way_is_not_kept_alive");
    Mutant::NamesakeKept
        .assert_caught_by("peers::tests::link_to_a_replaced_member_is_not_one_to_its_successor");
    Mutant::RemovedNotTold.assert_caught_by(
        "peers::tests::link_to_a_removed_member_ends_when_it_has_had_time_to_hear_of_it",
    );
    Mutant::AskedWhileOwed.assert_caught_by(
        "repairs::tests::link_over_which_an_answer_is_owed_carries_no_further_question",
    );
}

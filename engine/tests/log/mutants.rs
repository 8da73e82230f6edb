//! Checks that a named test catches each mutant: a deliberate bug that `HOLDFAST_MUTANT` enables.
//! Run `cargo test -p holdfast-engine --features mutants mutants`.
//!
//! A mutant applies to a whole process, so each one runs in a child process.

use std::process::{Command, Output};

use engine::Mutant;

/// Returns the name of the test that must fail when the deliberate bug `mutant` is enabled. Returns
/// `None` if the bug shows only with two processes; the cluster simulator covers that case.
#[expect(clippy::too_many_lines, reason = "a table with a row for each mutant")]
fn catching_test(mutant: Mutant) -> Option<&'static str> {
    Some(match mutant {
        Mutant::LockEndsWithProcess => return None,
        Mutant::AckInFlight | Mutant::AckOutOfOrder => {
            "faults::failed_write_halts_engine_and_stops_acknowledgements"
        }
        Mutant::PromiseInFlight => "crashes::in_flight_frames_are_truncated_at_first_torn_frame",
        Mutant::MissingFilesIgnored => {
            "monitor::engine_acknowledges_nothing_until_its_files_are_back"
        }
        Mutant::NoNote => "faults::corrupt_frame_covered_by_watermark_fails_open",
        Mutant::MarksWrittenOnce => "wal_metadata::corrupt_record_does_not_undo_a_change",
        Mutant::OpenFrameDropped => "wal_metadata::change_keeps_the_entries_in_the_tail_file",
        Mutant::StaleFrameRestored => "tail::corrupt_frame_is_not_replaced_with_its_older_version",
        Mutant::FrameNotPlaced => "tail::open_frame_is_in_its_slot_after_a_restart",
        Mutant::WriteErrorIgnored => "faults::completions_in_same_turn_as_failure_are_not_reported",
        Mutant::SyncErrorIgnored => "faults::any_io_error_halts_engine_and_loses_nothing",
        Mutant::HardStateLost | Mutant::PayloadNotVerified => {
            "crashes::torn_frame_is_truncated_for_any_subset_of_sectors"
        }
        Mutant::RollInFlight => "crashes::segment_opens_only_after_previous_is_durable",
        Mutant::HeaderPaddingCounts => {
            "crashes::torn_first_write_is_not_resurrected_by_slot_rewrite"
        }
        Mutant::SlotDirNotSynced | Mutant::MetaDirNotSynced => {
            "crashes::torn_roll_leaves_previous_segment_intact"
        }
        Mutant::CheckpointDirNotSynced | Mutant::CheckpointNotSynced => {
            "checkpoints::appends_continue_during_checkpoint"
        }
        Mutant::CheckpointNotVerified => "checkpoints::lost_checkpoint_write_fails_verification",
        Mutant::CheckpointAheadOfDurable => {
            "checkpoints::undurable_stale_or_concurrent_checkpoint_is_rejected"
        }
        Mutant::OpenWithoutSync => "crashes::every_slot_is_synced_before_it_is_read",
        Mutant::BadFrameIsEnd => "faults::lost_write_is_detected_by_later_frame",
        Mutant::CheckpointProvesNothing => "faults::corrupt_frame_covered_by_checkpoint_fails_open",
        Mutant::OtherSlotProvesNothing => "faults::lost_first_write_of_segment_is_detected",
        Mutant::EarlierLifeAccepted => {
            "crashes::frame_of_a_torn_segment_does_not_continue_its_successor_in_the_slot"
        }
        Mutant::ReadOffsetIgnored => "images::crash_images_keep_acknowledged_writes",
        Mutant::SlotFreedEarly => {
            "checkpoints::two_corrupt_checkpoints_with_reused_slots_fail_open_without_deleting"
        }
        Mutant::HeldSlotFreed => "values::slot_is_retained_while_a_checkpoint_references_it",
        Mutant::OlderCheckpointForgotten => {
            "images::crash_images_with_cleaner_keep_all_checkpoint_values"
        }
        Mutant::ZerosOverFrame => "slots::segment_waits_for_the_zeros_in_flight_to_its_slot",
        Mutant::PinIgnored => "values::pin_prevents_slot_reuse",
        Mutant::DamageRemoved => "checkpoints::corrupt_newest_checkpoint_falls_back_to_older",
        Mutant::ValueNotVerified => "values::mismatched_request_fails_only_that_value",
        Mutant::CacheAcrossLives => "values::value_is_cached_until_its_slot_is_reused",
        Mutant::ValuesLeftToCheckpoints => {
            "values::snapshot_values_are_retained_for_two_more_checkpoints"
        }
        Mutant::ValuesAnnouncedInFlight => "values::value_locations_are_reported_only_when_durable",
        Mutant::DroppedBeforeItsFile => {
            "values::aborted_install_restored_by_power_loss_keeps_its_values"
        }
        Mutant::DroppedInFlight => "values::slot_with_write_in_flight_is_not_freed",
        Mutant::CleanerBehindSnapshot => "cleaning::snapshot_does_not_block_cleaner",
        Mutant::ScrubTakesBadFrameForEnd => {
            "scrub::bit_flip_in_sealed_segment_is_found_in_one_pass"
        }
        Mutant::ScrubStopsAtDamage => "scrub::pass_continues_after_corruption",
        Mutant::ScrubAcrossLives => "scrub::slot_reused_between_two_reads_is_abandoned",
        Mutant::ScrubGivesPieceUp => "scrub::only_the_unreadable_block_is_reported",
        Mutant::ScrubUnpaced => "scrub::scrubber_respects_rate_and_pass_interval",
        Mutant::ReserveTaken => "space::entries_do_not_use_hard_state_reserve",
        Mutant::PaceIgnored => "space::low_space_limits_appends_between_checkpoints",
        Mutant::SlotsBeforeSpare => "space::checkpoint_space_is_reserved_before_slots",
        Mutant::LimitIgnored => "space::space_limit_behaves_like_full_disk",
        Mutant::HoleSkipped => {
            "holes::corruption_in_any_frame_region_marks_only_its_entries_faulty"
        }
        Mutant::HoleUnproven => "holes::partly_covered_hole_fails_open",
        Mutant::HoleProvenElsewhere => {
            "holes::watermark_of_other_segment_does_not_turn_torn_tail_into_hole"
        }
        Mutant::ReplacementOverlooked => {
            "holes::hole_that_replaced_entries_requires_intact_record_table"
        }
        Mutant::FaultyOpened => "holes::faulty_entries_fail_open_unless_requested",
        Mutant::RepairForgotten => "holes::crash_during_repair_keeps_acknowledged_repairs",
        Mutant::ReadOnceIsCut => "silent_faults::one_bad_read_during_open_loses_nothing",
        Mutant::DeferredPastCheckpoint => "deferral::open_reads_only_the_log_after_the_checkpoint",
        Mutant::DeferredReplacement | Mutant::DeferredTermChange => {
            "deferral::segment_is_read_up_to_its_last_replacement_or_term_change"
        }
        Mutant::DeferredDespiteDamage => "deferral::repair_in_old_log_is_found_for_its_hole",
        Mutant::DeferredAfterFallback => {
            "deferral::fallback_detects_a_lost_first_write_to_a_reused_slot"
        }
        Mutant::ReleasedLogRequired => "fallback::either_checkpoint_suffices_after_slot_reuse",
        Mutant::FreedBeforeDeletion => {
            "fallback::superseded_checkpoint_keeps_its_log_until_its_deletion_is_durable"
        }
        Mutant::DeferredDamageIsAbsence => {
            "deferral::corruption_in_deferred_log_fails_only_its_entries"
        }
        Mutant::FullSegmentIsLast | Mutant::TornSegmentIsLast | Mutant::ResetSegmentIsLast => {
            "deferral::lost_first_write_is_detected_after_each_reason_for_a_new_segment"
        }
        Mutant::ReadPerFrame => "reads::slowly_written_log_takes_one_read_per_segment",
        Mutant::NeverPacked => {
            "segment_cache::slowly_written_values_are_listed_from_memory_also_after_a_restart"
        }
        Mutant::TailKept => "reads::recent_frames_respect_memory_limit",
        Mutant::CheckpointNotEncrypted => "encryption::no_file_contains_plaintext",
        Mutant::TweakIgnoresFile => "encryption::equal_data_never_has_equal_ciphertext",
        Mutant::BlankSectorDecrypted => "encryption::power_loss_has_same_outcome_as_in_plaintext",
        other => panic!("{other:?} has no test that catches it"),
    })
}

fn run(test: &str, mutant: Mutant) -> Output {
    let _deadline = kit::wait::Deadline::start();
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", test]).env("HOLDFAST_MUTANT", format!("{mutant:?}"));
    // Resolving the backtrace of the expected panic would take longer than most tests.
    command.env("RUST_BACKTRACE", "0").output().unwrap()
}

/// Enables each deliberate bug (mutant) in turn, and checks that the test assigned to it fails.
/// Those tests are in this binary, so the same run shows that they pass without the bug.
/// `HOLDFAST_MUTANT_NAMES=A,B` selects mutants by name.
#[test]
fn all_mutants_are_caught() {
    let find = |name: &str| {
        let found = Mutant::ALL.into_iter().find(|mutant| format!("{mutant:?}") == name);
        found.unwrap_or_else(|| panic!("the engine has no mutant {name}"))
    };
    let selected: Vec<Mutant> = match std::env::var("HOLDFAST_MUTANT_NAMES") {
        Ok(names) => names.split(',').map(find).collect(),
        Err(_) => Mutant::ALL.to_vec(),
    };
    for mutant in selected {
        let Some(test) = catching_test(mutant) else { continue };
        let Output { stdout, .. } = run(test, mutant);
        let output = String::from_utf8_lossy(&stdout);
        assert!(
            output.contains(&format!("test {test} ... FAILED")),
            "{mutant:?} survived: {output}"
        );
    }
}

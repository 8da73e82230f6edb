//! The replacement of extents with compacted batches.

use std::ops::RangeInclusive;

use bytes::{BufMut, Bytes};
use protocol::{Batch, LogAction, LogRetention, PlacedSpan, RecordsHeader, StoredBatch};
use state::fuzzing::harness::{checkpoint, restore, snapshot};
use state::{
    AbortReason, Command, CompactionStep, Expander, LogCompaction, Origin, Piece, SUPPORTED_LEVEL,
    encode_compaction_step,
};

use super::Pair;
use super::extents::{interleaved, is_sound, pack};
use crate::golden::check;
use crate::shorthands::abort_reason;

/// The size of a batch without records that has two spans.
const EMPTY_BYTES: RangeInclusive<u64> = 70..=75;

/// Returns a pair whose log has `count` extents of one message, and their positions.
fn pair_with(count: usize) -> (Pair, Vec<u64>) {
    let (mut pair, large) = (Pair::at(SUPPORTED_LEVEL), "x".repeat(32 << 10));
    let mut append = |_| {
        (pair.now_ms, pair.last) = (pair.now_ms + 1_000, pair.last + 1);
        pair.append("log", &[&large])
    };
    let positions = (0..count).map(&mut append).collect();
    (pair, positions)
}

/// Returns a batch whose records are all removed, with an offset for each of `positions`.
fn emptied(positions: &[u64]) -> StoredBatch {
    let count = positions.len() as u64;
    let records = without_records(count.try_into().unwrap());
    let (first, position) = (positions[0], positions[positions.len() - 1]);
    let spans = [(first, 1), (position, count - 1)].into_iter().filter(|(_, count)| *count > 0);
    let spans: Vec<_> =
        spans.map(|(position, count)| PlacedSpan { position, time_ms: 0, count }).collect();
    StoredBatch { position, time_ms: 0, bytes: Batch::of_records_in(&records, &spans).into() }
}

fn without_records(count: u32) -> Vec<u8> {
    let mut records = vec![0; RecordsHeader::ATTRIBUTES_OFFSET + 2];
    records.put_u32(count - 1);
    records.resize(RecordsHeader::BYTES, 0);
    records
}

fn operations(pair: &Pair, step: &CompactionStep) -> Bytes {
    encode_compaction_step(b"log", pair.node.state.log(b"log").unwrap().id(), step)
}

fn step(pair: &mut Pair, step: &CompactionStep) -> Option<AbortReason> {
    let operations = operations(pair, step);
    abort_reason(pair.run(Origin::NONE, &Command::Transaction { operations }))
}

fn save(pair: &mut Pair, epoch: u64, upto_position: u64) -> Option<AbortReason> {
    let upto_revision = upto_position;
    let progress = LogCompaction { epoch, upto_position, upto_revision, ..Default::default() };
    step(pair, &CompactionStep::Save(progress))
}

fn replace(pair: &mut Pair, positions: &[u64]) -> Option<AbortReason> {
    step(pair, &CompactionStep::Replace(1, emptied(positions)))
}

/// Returns the end offset and the size of each value, and checks the log's totals against them.
fn values(pair: &Pair) -> Vec<(u64, u64)> {
    let log = pair.node.state.log(b"log").unwrap();
    let sizes =
        log.values_from(0).map(|it| (it.content.last.end_offset, it.item.value_bytes.into()));
    let sizes: Vec<(u64, u64)> = sizes.collect();
    let mut bytes = sizes.iter().map(|it| it.1).sum::<u64>();
    assert_eq!([log.status(0).bytes, pair.node.state.retained_log_bytes()], [bytes; 2]);
    for (end, size) in &sizes {
        bytes -= size;
        let extent = log.extent_at(end - 1).unwrap();
        assert_eq!((extent.offsets.end, extent.later_bytes), (*end, bytes));
    }
    sizes
}

#[test]
fn replacements_anywhere_in_a_long_log_keep_its_offsets_and_its_size_exact() {
    let (mut pair, positions) = pair_with(210);
    pair.write("log", [LogAction::Trim { before: positions[3] }]);
    pair.maintain();
    assert_eq!(save(&mut pair, 1, positions[209]), None);
    let mut ends: Vec<u64> = (4..=210).collect();
    for range in [70..72, 60..135, 3..5, 200..210, 140..141, 3..140] {
        assert_eq!(replace(&mut pair, &positions[range.clone()]), None, "{range:?}");
        ends.retain(|end| *end <= range.start as u64 || *end >= range.end as u64);
        assert_eq!(values(&pair).iter().map(|it| it.0).collect::<Vec<_>>(), ends);
        assert!(is_sound(&mut pair.node.state));
    }
    pair.append("log", &["next"]);
    let (before, hash) = (values(&pair), pair.node.state.hash());
    assert!(EMPTY_BYTES.contains(&before[0].1) && before.last().unwrap().0 == 211);
    pair.node = restore(&snapshot(&pair.node));
    assert_eq!((values(&pair), pair.node.state.hash()), (before, hash));
}

#[test]
fn replacement_does_not_depend_on_whether_a_node_has_packed_the_extents() {
    let mut pair = Pair::at(SUPPORTED_LEVEL);
    let positions = interleaved(&mut pair, 1_100);
    assert_eq!(pack(&mut pair.node), 2);
    save(&mut pair, 1, positions[1_099]);
    assert_eq!(replace(&mut pair, &positions[..1_030]), Some(AbortReason::LogChanged));
    assert_eq!(replace(&mut pair, &positions), None);
    assert_eq!((values(&pair).len(), pack(&mut pair.stepping)), (1, 0));
    for node in [&pair.node, &pair.stepping] {
        assert!((0..100).map(|slot| node.state.live_bytes(slot)).sum::<u64>() < 200);
    }
}

#[test]
fn batch_must_match_retained_extents_within_the_saved_bound() {
    let (mut pair, at) = pair_with(6);
    pair.write("log", [LogAction::Trim { before: at[1] }]);
    save(&mut pair, 1, at[4]);
    let hash = pair.node.state.hash();
    for positions in [&at[..3], &at[3..], &[at[1], at[3]], &[at[1] - 1, at[2]], &[at[1], at[2] + 1]]
    {
        assert_eq!(replace(&mut pair, positions), Some(AbortReason::LogChanged), "{positions:?}");
    }
    assert_eq!(pair.node.state.hash(), hash);
}

#[test]
fn saving_the_progress_fences_earlier_compactors() {
    let (mut pair, at) = pair_with(2);
    assert_eq!(replace(&mut pair, &at), Some(AbortReason::Fenced));
    let results =
        [(2, at[1]), (1, at[1]), (1, at[1]), (2, 0)].map(|it| save(&mut pair, it.0, it.1));
    assert_eq!(results, [Some(AbortReason::Fenced), None, Some(AbortReason::Fenced), None]);
    assert_eq!(replace(&mut pair, &at), Some(AbortReason::Fenced));
    let log = pair.node.state.log(b"log").unwrap();
    let progress = log.compaction().unwrap();
    assert_eq!([progress.upto_position, progress.upto_revision], [at[1]; 2]);
    let first = CompactionStep::Save(LogCompaction { epoch: 1, ..LogCompaction::default() });
    let operations = operations(&pair, &first);
    pair.write("log", [LogAction::Delete]);
    pair.append("log", &["of the next log with this name"]);
    let outcome = pair.run(Origin::NONE, &Command::Transaction { operations });
    assert_eq!(abort_reason(outcome), Some(AbortReason::Fenced));
}

#[test]
fn failed_transaction_undoes_its_replacement_and_its_progress() {
    let (mut pair, at) = pair_with(4);
    let before = (values(&pair), pair.node.state.hash(), checkpoint(&pair.node.state).len());
    let progress = LogCompaction { epoch: 1, upto_position: at[3], ..LogCompaction::default() };
    let replace = |epoch| CompactionStep::Replace(epoch, emptied(&at[1..3]));
    let steps = [CompactionStep::Save(progress), replace(1), replace(2)];
    let operations = steps.map(|step| operations(&pair, &step)).concat().into();
    let outcome = pair.run(Origin::NONE, &Command::Transaction { operations });
    assert_eq!(abort_reason(outcome), Some(AbortReason::Fenced));
    assert_eq!((values(&pair), pair.node.state.hash(), checkpoint(&pair.node.state).len()), before);
}

#[test]
fn retention_counts_the_size_and_the_time_of_the_compacted_batch() {
    let (mut pair, at) = pair_with(10);
    save(&mut pair, 1, at[9]);
    pair.write("log", [LogAction::Retain(LogRetention { age_ms: 20_000, bytes: 0 })]);
    assert_eq!([replace(&mut pair, &at[..2]), replace(&mut pair, &at[3..9])], [None; 2]);
    pair.write("log", [LogAction::Retain(LogRetention { age_ms: 20_000, bytes: 100 << 10 })]);
    for (wait_ms, count) in [(11_500, 4), (1_000, 3), (10_000, 0)] {
        pair.now_ms += wait_ms;
        pair.maintain();
        assert_eq!(values(&pair).len(), count);
    }
}

#[test]
fn node_that_has_not_applied_a_replacement_neither_reuses_nor_supplies_its_batch() {
    let (mut pair, at) = pair_with(3);
    save(&mut pair, 1, at[2]);
    let behind = pair.node.state.revision();
    replace(&mut pair, &at[1..]);
    let mut pieces = Vec::new();
    Expander::for_peer(behind).push(&checkpoint(&pair.node.state), &mut pieces).unwrap();
    assert_eq!(pieces.iter().filter(|it| matches!(it, Piece::Reused { .. })).count(), 1);
    let log = pair.node.state.log(b"log").unwrap();
    let wanted = log.values_from(at[1]).next().unwrap().request().unwrap();
    let revision = pair.node.state.revision_of_log_value(&wanted).unwrap();
    let found = pair.stepping.state.log_value_for_peer(&wanted.key, revision).unwrap();
    let loaded = found.read.wanted.iter().map(|it| pair.stepping.log.read(it)).collect();
    assert_eq!((revision, found.finish(loaded)), (behind + 1, Some(emptied(&at[1..]).bytes)));
}

/// Regression: one extent took all these batches, and its count of messages overflowed.
#[test]
fn restored_batches_with_billions_of_offsets_get_separate_extents() {
    let mut pair = Pair::at(SUPPORTED_LEVEL);
    pair.write("log", [LogAction::BeginRestore { replace: false }]);
    let (id, count) = (pair.node.state.revision(), 1 << 30);
    for position in (1..=4).map(|number| number * u64::from(count)) {
        let batch = Batch::of_records(&without_records(count), count).into();
        let restore = LogAction::RestoreBatch { id, position, time_ms: 1, batch };
        assert_eq!(abort_reason(pair.write("log", [restore])), None);
    }
    assert_eq!(pair.node.state.log(b"log").unwrap().end_offset(), 1 << 32);
    assert!(is_sound(&mut pair.node.state));
}

#[test]
fn entry_and_snapshot_have_golden_bytes() {
    let mut pair = Pair::at(SUPPORTED_LEVEL);
    let at = interleaved(&mut pair, 3);
    let progress = LogCompaction {
        epoch: 1,
        upto_position: at[2],
        upto_revision: 3,
        clean_offset: 4,
        skipped_offset: 5,
        tombstones_offset: 6,
        tombstones_ms: 7,
        tombstones_revision: 8,
    };
    let steps = [CompactionStep::Save(progress), CompactionStep::Replace(1, emptied(&at))];
    let operations = steps.map(|step| operations(&pair, &step)).concat().into();
    let payload = pair.propose(Origin::NONE, &Command::Transaction { operations });
    assert_eq!(abort_reason(pair.apply(&payload)), None);
    check("entries_compaction_13.bin", &payload);
    check("snapshot_compaction_13.bin", &snapshot(&pair.node));
}

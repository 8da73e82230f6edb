//! Logs as extents: packing, exact counts, releases, snapshots, repair and the conversion.

use bytes::Bytes;
use engine::{Location, ValueBatch};
use protocol::{Condition, CursorKind, LogAction, LogRetention, LogWrite, Operation};
use state::fuzzing::harness::{Node, checkpoint, restore, snapshot};
use state::{
    AbortReason, CheckStatus, Command, Expander, LOG_KEYS, LOG_LEVEL, LogHold, Origin, Piece,
    Restorer, ReusableValues, SUPPORTED_LEVEL, State,
};

use super::{Pair, append, batch, command, number, produce};
use crate::shorthands::abort_reason;

/// Packs all extents that wait for it, and returns their number.
pub(super) fn pack(node: &mut Node) -> usize {
    let mut count = 0;
    while let Some(task) = node.state.take_pack_task() {
        let loaded = &mut task.read.wanted.iter().map(|it| node.log.read(it));
        let (packed, mut batch) = (task.pack(loaded).unwrap(), ValueBatch::default());
        let offset = batch.push(task.key(), &packed, engine::crc(&packed));
        let location = node.log.put(&batch.take()).plus(offset);
        node.state.set_packed(&task, packed.len(), engine::crc(&packed), location);
        count += 1;
    }
    count
}

/// Appends `count` single messages to `log`, with positions of another log between them.
pub(super) fn interleaved(pair: &mut Pair, count: u64) -> Vec<u64> {
    let mut append = |number: u64| {
        (pair.now_ms, pair.last) = (pair.now_ms + number % 3, pair.last + number % 4 * 100);
        pair.append("log", &[&"x".repeat(usize::try_from(number % 100).unwrap())])
    };
    (0..count).map(&mut append).collect()
}

fn pair() -> Pair {
    Pair::at(SUPPORTED_LEVEL)
}

fn stored_values(state: &State) -> usize {
    state.stored_logs(b"").flat_map(|log| log.values_from(0)).count()
}

fn lag(pair: &mut Pair, position: u64) -> u64 {
    pair.write("log", [LogAction::Move { name: "c".into(), position }]);
    pair.node.state.log(b"log").unwrap().status(0).consumers[0].lag
}

pub(super) fn is_sound(state: &mut State) -> bool {
    std::iter::repeat_with(|| state.check(3)).find(|it| *it != CheckStatus::More)
        == Some(CheckStatus::Sound)
}

/// Regression: each append made up to five changes in the history that all clients share.
#[test]
fn appends_of_a_producer_without_a_name_take_revisions_but_make_no_changes() {
    let mut pair = pair();
    let (epoch, _) = pair.open(CursorKind::Producer, "");
    let before = (pair.node.state.revision(), pair.node.state.recorded_changes());
    let positions: Vec<_> =
        (0..600).map(|it| number(pair.write("log", produce("", epoch, it)))).collect();
    assert_eq!(number(pair.write("log", produce("", epoch, 597))), positions[597]);
    pair.maintain();
    let state = &pair.node.state;
    assert_eq!((state.revision(), state.recorded_changes()), (before.0 + 600, before.1));
}

/// Regression: a lag of 511 was reported as 4, because positions are shared with other logs.
#[test]
fn counts_and_lag_are_exact_within_a_packed_extent() {
    let mut pair = pair();
    let positions = interleaved(&mut pair, 600);
    assert_eq!(pack(&mut pair.node), 1);
    for (read, position) in (0..).zip(&positions).step_by(7) {
        assert_eq!(
            [*position, position + 1].map(|it| lag(&mut pair, it)),
            [600 - read, 599 - read]
        );
    }
    pair.write("log", [LogAction::Trim { before: positions[2] + 1 }]);
    let log = pair.node.state.log(b"log").unwrap();
    assert_eq!((log.status(0).messages, log.status(0).first), (597, positions[3]));
    assert_eq!([positions[2], positions[2] + 1].map(|it| log.has_overtaken(it)), [true, false]);
}

/// Regression: the batches of a short log took 314 bytes each.
#[test]
fn short_logs_take_little_memory() {
    let (mut pair, message) = (pair(), "x".repeat(100));
    for _ in 0..100 {
        let mut write = LogWrite::new("log-0", [append(&[&message])]);
        for log in 1..40 {
            let other = LogWrite::new(format!("log-{log}"), [append(&[&message])]);
            write.log_operations.extend(other.log_operations);
        }
        pair.run(Origin::NONE, &command(&write));
    }
    let bytes = pair.node.state.memory_bytes().total()
        - Pair::at(SUPPORTED_LEVEL).node.state.memory_bytes().total();
    assert!(bytes <= 60 * 4_000, "{bytes}");
}

#[test]
fn only_small_values_of_a_log_count_for_the_cache() {
    let mut pair = pair();
    let total = |pair: &Pair, bytes: fn(&State, u32) -> u64| -> u64 {
        (0..2_000).map(|slot| bytes(&pair.node.state, slot)).sum()
    };
    (0..100).for_each(|_| _ = pair.append("log", &[&"x".repeat(100)]));
    let small_bytes = total(&pair, State::live_bytes);
    pair.append("log", &[&"x".repeat(40_000)]);
    assert!(small_bytes > 10_000 && total(&pair, State::cacheable_bytes) == small_bytes);
    assert_eq!((pack(&mut pair.node), total(&pair, State::cacheable_bytes)), (1, 0));
    assert!(total(&pair, State::live_bytes) > 50_000);
}

#[test]
fn packing_changes_neither_the_messages_nor_the_hash() {
    let mut pair = pair();
    interleaved(&mut pair, 1_025);
    let before = (pair.messages("log"), pair.node.state.hash());
    assert_eq!((pack(&mut pair.node), stored_values(&pair.node.state)), (2, 3));
    assert_eq!((pair.messages("log"), pair.node.state.recompute_hash()), before);
    assert!(is_sound(&mut pair.node.state));
    pair.node = restore(&snapshot(&pair.node));
    assert_eq!((pair.messages("log"), pair.node.state.hash()), before);
    let mut restorer = Restorer::new();
    restorer.push(&checkpoint(&pair.stepping.state)).unwrap();
    pair.node = Node::of(restorer.finish().unwrap(), pair.stepping.log.clone());
    assert_eq!((pack(&mut pair.node), pair.messages("log")), (2, before.0));
}

/// Regression: no checkpoint could be read after a client had restored a batch with such a time.
#[test]
fn batch_with_the_highest_time_survives_a_snapshot() {
    let mut pair = pair();
    pair.write("log", [LogAction::BeginRestore { replace: false }]);
    let id = pair.node.state.revision();
    let (time_ms, batch) = (u64::MAX, batch(&["a"]));
    pair.write("log", [LogAction::RestoreBatch { id, position: 1, time_ms, batch }]);
    pair.node = restore(&snapshot(&pair.node));
    assert_eq!(pair.messages("log"), [(1, time_ms, "a".into())]);
}

/// Regression: a read from a time within the first extent of a restored log reported missed messages.
#[test]
fn restored_log_has_discarded_nothing_after_its_first_batch() {
    let mut pair = pair();
    pair.write("log", [LogAction::BeginRestore { replace: false }]);
    let (id, large) = (pair.node.state.revision(), "x".repeat(32 << 10));
    for (position, message) in (10..).zip(["a", "b", "c", &large]) {
        let (time_ms, batch) = (position * 10, batch(&[message]));
        pair.write("log", [LogAction::RestoreBatch { id, position, time_ms, batch }]);
    }
    pair.write("log", [LogAction::FinishRestore { id, deleted: 9, floor: 0 }]);
    let log = pair.node.state.log(b"log").unwrap();
    assert_eq!(
        [100, 101].map(|time_ms| log.has_deleted_since(time_ms, pair.now_ms)),
        [true, false]
    );
}

/// Regression: the timer stayed due forever, because it had counted the trimmed batches.
#[test]
fn trim_and_append_in_one_write_leave_no_timer_behind() {
    let (mut pair, [small, large]) = (pair(), [10, 950].map(|kib| "x".repeat(kib << 10)));
    pair.write("log", [LogAction::Retain(LogRetention { age_ms: 0, bytes: 1 << 20 })]);
    let positions = [(); 10].map(|()| pair.append("log", &[&small]));
    pair.write("log", [LogAction::Trim { before: positions[9] }, append(&[&large])]);
    let trims: Vec<_> = pair.node.state.due_log_trims(pair.now_ms, b"").map(|it| it.1).collect();
    for trim in &trims {
        pair.run(Origin::NONE, trim);
    }
    assert_eq!(pair.node.state.due_log_trims(pair.now_ms, b"").count(), 0);
    assert_eq!(pair.values("log").len(), 2);
}

#[test]
fn offsets_continue_after_a_trim_has_emptied_the_log() {
    let mut pair = pair();
    let last = pair.append("log", &["a", "b", "c"]) + 2;
    pair.write("log", [LogAction::Trim { before: last + 1 }]);
    pair.maintain();
    assert_eq!(stored_values(&pair.node.state), 0);
    let position = pair.append("log", &["d", "e"]);
    let log = pair.node.state.log(b"log").unwrap();
    assert_eq!([log.offset_of(0), log.offset_of(position + 1), log.end_offset()], [3, 4, 5]);
}

#[test]
fn failed_transaction_leaves_the_extents_as_they_were() {
    let (mut pair, large) = (pair(), "x".repeat(32 << 10));
    let (epoch, _) = pair.open(CursorKind::Producer, "");
    let positions = interleaved(&mut pair, 20);
    let before = (checkpoint(&pair.node.state).len(), pair.messages("log"), pair.node.state.hash());
    let trim = LogAction::Trim { before: positions[5] };
    for actions in [
        produce("", epoch, 0).to_vec(),
        vec![append(&["a"]), trim, append(&[&large]), append(&["b"])],
        vec![LogAction::Delete, append(&["a"]), LogAction::Delete, append(&["b"])],
    ] {
        let operations = vec![Operation::Require(Condition::holds("lock", 1))];
        let write = LogWrite { operations, ..LogWrite::new("log", actions) };
        let outcome = pair.run(Origin::NONE, &command(&write));
        assert_eq!(abort_reason(outcome), Some(AbortReason::NotHolder));
        assert_eq!(
            (checkpoint(&pair.node.state).len(), pair.messages("log"), pair.node.state.hash()),
            before
        );
    }
    assert_eq!(pack(&mut pair.node), 0);
}

#[test]
fn log_that_one_transaction_creates_twice_has_only_its_later_messages() {
    let mut pair = pair();
    pair.write("log", [append(&["a"]), LogAction::Delete, append(&["b"])]);
    pair.maintain();
    assert_eq!((pair.values("log"), stored_values(&pair.node.state)), (vec!["b".into()], 1));
}

#[test]
fn trimmed_extents_are_held_for_backups_and_only_the_largest_holder_loses_some() {
    let (mut pair, large) = (pair(), "x".repeat(32 << 10));
    let revision = pair.node.state.revision();
    for (log, count) in [("fast", 20), ("slow", 2)] {
        pair.write(log, vec![append(&[&large]); count]);
        pair.write(log, [LogAction::Trim { before: pair.last + 1 }]);
    }
    let all = LogHold { bytes_max: u64::MAX, ..LogHold::NONE };
    let mut held = |hold| {
        pair.release(hold);
        let logs = pair.node.state.stored_logs(b"");
        logs.map(|log| (log.values_after(revision).count(), log.released().1 > 0))
            .collect::<Vec<_>>()
    };
    assert_eq!(held(LogHold { trimmed_upto: revision + 1, ..all }), [(20, false), (2, false)]);
    let agent = LogHold { appended_upto: revision, ..all };
    assert_eq!(held(agent), [(20, false), (2, false)]);
    assert_eq!(held(LogHold { bytes_max: 330 << 10, ..agent }), [(5, true), (2, false)]);
    assert_eq!(held(all), [(0, true), (0, true)]);
}

#[test]
fn deleted_log_is_held_beside_its_successor_and_then_forgotten() {
    let mut pair = pair();
    pair.append("log", &[&"a".repeat(100)]);
    let revision = pair.node.state.revision();
    pair.write("log", [LogAction::Delete]);
    pair.append("log", &["b"]);
    pair.release(LogHold { appended_upto: revision - 1, bytes_max: u64::MAX, ..LogHold::NONE });
    pair.node = restore(&snapshot(&pair.node));
    let held = pair.node.state.stored_logs(b"").next().unwrap().values_from(0).next().unwrap();
    let held = held.request().unwrap();
    assert!(pair.node.state.is_stored_at(&held.key, held.location, held.checksum));
    let stored =
        |state: &State| (state.logs_appended_after(0).count(), state.forgotten_log_revision());
    assert_eq!((stored(&pair.node.state), pair.values("log")), ((2, 0), vec!["b".into()]));
    pair.maintain();
    assert_eq!((stored(&pair.node.state), pair.values("log")), ((1, revision), vec!["b".into()]));
    assert!((0..100).all(|slot| pair.node.state.live_bytes(slot) == 0));
}

#[test]
fn forgotten_revision_never_falls() {
    let mut pair = pair();
    let [_, newer] = ["older", "newer"].map(|log| {
        pair.append(log, &["a"]);
        pair.node.state.revision()
    });
    for log in ["newer", "older"] {
        pair.write(log, [LogAction::Delete]);
        pair.maintain();
        assert_eq!(pair.node.state.forgotten_log_revision(), newer);
    }
}

#[test]
fn peer_supplies_a_value_in_the_form_that_it_does_not_have() {
    let mut pair = pair();
    interleaved(&mut pair, 513);
    pack(&mut pair.node);
    for (own, peer) in [(&pair.node, &pair.stepping), (&pair.stepping, &pair.node)] {
        let log = own.state.log(b"log").unwrap();
        let requests: Vec<_> = log.values_from(0).filter_map(|it| it.request()).collect();
        assert!(!requests.is_empty());
        for wanted in requests.iter().step_by(50) {
            let revision = own.state.revision_of_log_value(wanted).unwrap();
            let found = peer.state.log_value_for_peer(&wanted.key, revision).unwrap();
            let loaded = found.read.wanted.iter().map(|it| peer.log.read(it)).collect();
            assert_eq!(found.finish(loaded), Some(own.log.read(wanted)));
        }
    }
}

#[test]
fn garbage_collection_moves_batches_and_packed_extents() {
    let mut pair = pair();
    interleaved(&mut pair, 600);
    pack(&mut pair.node);
    let (before, Node { state, log }) = (pair.messages("log"), &mut pair.node);
    let requests: Vec<_> =
        state.log(b"log").unwrap().values_from(0).filter_map(|it| it.request()).collect();
    for wanted in requests {
        let (mut batch, from) = (ValueBatch::default(), wanted.location);
        let offset = batch.push(&wanted.key, &log.read(&wanted), wanted.checksum);
        let to: Location = log.put(&batch.take()).plus(offset);
        state.relocate(&wanted.key, from, to, wanted.checksum);
        assert_eq!(
            [from, to].map(|at| state.is_stored_at(&wanted.key, at, wanted.checksum)),
            [false, true]
        );
        assert_eq!([from, to].map(|at| state.live_bytes(at.slot()) > 0), [false, true]);
    }
    assert_eq!(pair.messages("log"), before);
}

#[test]
fn snapshot_omits_the_closed_extents_that_the_receiver_has_in_the_same_form() {
    for is_packed in [true, false] {
        let mut pair = pair();
        pair.append("log", &[&"x".repeat(32 << 10)]);
        interleaved(&mut pair, 600);
        let mut behind = pair.node.clone();
        if is_packed {
            pack(&mut behind);
        }
        interleaved(&mut pair, 600);
        pack(&mut pair.node);
        let own = ReusableValues::of(&behind.state).unwrap();
        let (mut expander, mut pieces) = (Expander::for_peer(own.revision()), Vec::new());
        let total = expander.push(&checkpoint(&pair.node.state), &mut pieces).unwrap();
        let (mut restorer, mut reused) = (Restorer::for_peer(1 << 20), 0);
        restorer.set_reusable(Some(own));
        for piece in pieces {
            reused += usize::from(matches!(piece, Piece::Reused { .. }));
            let bytes: Bytes = match piece {
                Piece::Bytes(record) | Piece::Reused { record, .. } => record.into(),
                Piece::Value(wanted) => pair.node.log.read(&wanted),
            };
            restorer.push(&bytes).unwrap();
        }
        restorer.seal();
        while let Some(mut batch) = restorer.take_batch() {
            restorer.set_batch_location(behind.log.put(&batch.take()));
        }
        assert_eq!(
            (reused, restorer.received().unwrap().upto),
            (1 + usize::from(is_packed), total)
        );
        let before = pair.messages("log");
        pair.node = Node::of(restorer.finish().unwrap(), behind.log);
        assert_eq!(pair.messages("log"), before);
    }
}

#[test]
fn idle_producer_without_a_name_is_forgotten() {
    let mut pair = pair();
    let [(first, _), (second, _)] = [(); 2].map(|()| pair.open(CursorKind::Producer, ""));
    pair.now_ms += 3_000_000;
    number(pair.write("log", produce("", first, 0)));
    pair.now_ms += 600_000;
    pair.maintain();
    number(pair.write("log", produce("", first, 1)));
    assert_eq!(abort_reason(pair.write("log", produce("", second, 0))), Some(AbortReason::Fenced));
}

#[test]
fn log_of_level_12_converts_with_its_positions_times_and_producers() {
    let mut pair = Pair::at(LOG_LEVEL);
    pair.write("log", [LogAction::Retain(LogRetention { age_ms: 1 << 40, bytes: 0 })]);
    let (epoch, _) = pair.open(CursorKind::Producer, "");
    interleaved(&mut pair, 600);
    pair.maintain();
    interleaved(&mut pair, 500);
    let (first, late_merge) =
        (number(pair.write("log", produce("", epoch, 0))), pair.next_merge().unwrap());
    let before = (pair.messages("log"), pair.node.state.log(b"log").unwrap().status(0));
    pair.raise();
    pair.run(Origin::NONE, &late_merge);
    assert_eq!((pair.messages("log"), pair.node.state.log(b"log").unwrap().status(0)), before);
    assert_eq!(number(pair.write("log", produce("", epoch, 0))), first);
    number(pair.write("log", produce("", epoch, 1)));
    // The log is now partly converted.
    pair.node = restore(&snapshot(&pair.node));
    assert!(stored_values(&pair.node.state) > 0 && pair.node.state.count(LOG_KEYS, None) > 1_000);
    pair.maintain();
    pair.run(Origin::NONE, &Command::Expire);
    assert_eq!(pair.node.state.count(LOG_KEYS, None), 3, "the root, the timer and the head");
    assert_eq!((pack(&mut pair.node), &pair.messages("log")[..1_101]), (1, &before.0[..]));
    assert_eq!(pair.node.state.log(b"log").unwrap().end_offset(), 1_102);
}

//! The record batches of Kafka's producers: sequence numbers, offsets, timestamps and partitions.

use bytes::BufMut;
use protocol::{Batch, LogAction, LogRetention, LogWrite, RecordsHeader};
use state::fuzzing::harness::{restore, snapshot};
use state::{AbortReason, Command, LOG_LEVEL, Origin, SUPPORTED_LEVEL, encode_records_append};

use super::extents::pack;
use super::{Pair, append, command, number};
use crate::golden::check;
use crate::shorthands::abort_reason;

const CREATE: LogAction = LogAction::Retain(LogRetention { age_ms: 0, bytes: 0 });

/// The header of a batch. The state machine reads nothing else.
#[derive(Clone, Copy)]
struct Sent {
    producer: i64,
    epoch: i16,
    sequence: i32,
    count: u32,
    timestamp: i64,
    may_resume: bool,
}

const FIRST: Sent =
    Sent { producer: 7, epoch: 0, sequence: 0, count: 2, timestamp: 5, may_resume: false };
const ANONYMOUS: Sent = Sent { producer: -1, ..FIRST };

impl Sent {
    fn command(self) -> Command {
        let mut records = vec![0; RecordsHeader::ATTRIBUTES_OFFSET + 2];
        records.put_u32(self.count - 1);
        for number in [self.timestamp, self.timestamp, self.producer] {
            records.put_i64(number);
        }
        records.put_i16(self.epoch);
        records.put_i32(self.sequence);
        records.put_u32(self.count);
        let batch = Batch::of_records(&records, self.count);
        Command::Transaction { operations: encode_records_append(b"t/0", &batch, self.may_resume) }
    }
}

fn pair() -> Pair {
    let mut pair = Pair::at(SUPPORTED_LEVEL);
    pair.write("t/0", [CREATE]);
    pair
}

fn send(pair: &mut Pair, sent: Sent) -> Result<u64, AbortReason> {
    let outcome = pair.run(Origin::NONE, &sent.command());
    abort_reason(outcome).map_or_else(|| Ok(number(outcome)), Err)
}

fn end(pair: &Pair) -> u64 {
    pair.node.state.log(b"t/0").unwrap().end_offset()
}

#[test]
fn last_five_batches_are_recognized_also_after_a_snapshot() {
    let mut pair = pair();
    let nth = |number: i32| Sent { sequence: 2 * number, ..FIRST };
    for number in 0..6 {
        assert_eq!(send(&mut pair, nth(number)), Ok(3 * u64::try_from(number).unwrap()));
        pair.append("t/0", &["native"]);
    }
    (pair.node, pair.stepping) = (restore(&snapshot(&pair.node)), restore(&snapshot(&pair.node)));
    let repeated = [0, 1, 5, 7].map(|number| send(&mut pair, nth(number)));
    assert_eq!(
        repeated,
        [Err(AbortReason::OutOfOrder), Ok(3), Ok(15), Err(AbortReason::OutOfOrder)]
    );
    assert_eq!(send(&mut pair, Sent { count: 1, ..nth(5) }), Err(AbortReason::OutOfOrder));
    assert_eq!((end(&pair), send(&mut pair, nth(6))), (18, Ok(18)));
}

#[test]
fn new_epoch_starts_at_zero_and_fences_the_old_one() {
    let mut pair = pair();
    send(&mut pair, FIRST).unwrap();
    let skipping = Sent { epoch: 1, sequence: 2, may_resume: true, ..FIRST };
    assert_eq!(send(&mut pair, skipping), Err(AbortReason::OutOfOrder));
    assert_eq!(send(&mut pair, Sent { epoch: 1, ..FIRST }), Ok(2));
    assert_eq!(send(&mut pair, Sent { sequence: 2, ..FIRST }), Err(AbortReason::Fenced));
    assert_eq!(send(&mut pair, Sent { producer: 8, ..FIRST }), Ok(4));
    assert_eq!([ANONYMOUS; 2].map(|it| send(&mut pair, it)), [Ok(6), Ok(8)]);
}

#[test]
fn unknown_producer_resumes_only_if_it_may_and_its_sequence_wraps() {
    let mut pair = pair();
    let last = Sent { sequence: i32::MAX, ..FIRST };
    assert_eq!(send(&mut pair, last), Err(AbortReason::OutOfOrder));
    assert_eq!(send(&mut pair, Sent { may_resume: true, ..last }), Ok(0));
    assert_eq!(send(&mut pair, Sent { sequence: 1, ..FIRST }), Ok(2));
    assert_eq!(send(&mut pair, last), Ok(0));
}

#[test]
fn producer_is_forgotten_after_a_day() {
    let mut pair = pair();
    send(&mut pair, FIRST).unwrap();
    for (idle_ms, offset) in [(86_399_000, 0), (1_000, 2)] {
        pair.now_ms += idle_ms;
        let state = &pair.node.state;
        if let Some((expire, _)) = state.log_upkeep(&state.log(b"t/0").unwrap(), pair.now_ms) {
            pair.run(Origin::NONE, &expire);
        }
        assert_eq!(send(&mut pair, FIRST), Ok(offset));
    }
}

/// Regression: a client could make a log remember any number of producers.
#[test]
fn new_producer_replaces_the_most_idle_one_of_a_full_log() {
    let mut pair = pair();
    send(&mut pair, Sent { producer: 50_000, ..FIRST }).unwrap();
    pair.now_ms += 1;
    for producer in 0..10_000 {
        // Comparing the hashes after each entry would take too long.
        let payload = pair.propose(Origin::NONE, &Sent { producer, ..FIRST }.command());
        let index = pair.node.state.applied_index() + 1;
        pair.node.apply_payload(index, &payload, &mut Vec::new()).unwrap();
    }
    pair.stepping = pair.node.clone();
    assert_eq!(send(&mut pair, Sent { producer: 0, ..FIRST }), Ok(2));
    assert_eq!(send(&mut pair, Sent { producer: 50_000, ..FIRST }), Ok(20_002));
}

#[test]
fn batch_needs_level_13_and_a_log_that_exists() {
    assert!(FIRST.command().to_ref().level() > LOG_LEVEL);
    let mut pair = pair();
    send(&mut pair, FIRST).unwrap();
    pair.write("t/0", [LogAction::Delete]);
    assert_eq!(send(&mut pair, ANONYMOUS), Err(AbortReason::LogReplaced));
    pair.write("t/0", [LogAction::BeginRestore { replace: false }]);
    assert_eq!(send(&mut pair, ANONYMOUS), Err(AbortReason::LogRestoring));
}

#[test]
fn search_by_timestamp_skips_packed_extents_also_after_a_snapshot() {
    let mut pair = pair();
    // A compressed batch can have more messages than its packed extent has bytes.
    let count = 100_000;
    for number in 0..1_100 {
        let timestamp = if number == 600 { 9_000 } else { 5_000 - number };
        send(&mut pair, Sent { count, timestamp, ..ANONYMOUS }).unwrap();
    }
    assert_eq!(pack(&mut pair.node), 2);
    let restored = restore(&snapshot(&pair.node));
    assert_eq!(restored.state.hash(), pair.node.state.hash());
    let (log, count) = (restored.state.log(b"t/0").unwrap(), u64::from(count));
    let skip = |(batch, timestamp)| log.skip_to_timestamp(batch * count, timestamp, 9) / count;
    assert_eq!(
        [(3, 5_000), (3, 5_001), (1_024, 5_001), (0, 9_001)].map(skip),
        [3, 512, 1_100, 1_100]
    );
    let ends = [0, 511, 512, 1_030].map(|batch| {
        log.values_from_offset(batch * count + 1).next().unwrap().content.last.end_offset / count
    });
    assert_eq!(ends, [512, 512, 1_024, 1_031]);
}

#[test]
fn trim_within_an_extent_keeps_the_timestamps_of_the_rest() {
    let mut pair = pair();
    let future = i64::try_from(pair.now_ms).unwrap() + 1_000;
    for timestamp in [1, future, 3] {
        send(&mut pair, Sent { timestamp, ..ANONYMOUS }).unwrap();
    }
    pair.write("t/0", [LogAction::Trim { before: pair.last - 3 }]);
    let log = pair.node.state.log(b"t/0").unwrap();
    assert_eq!((log.offset_of(0), log.skip_to_timestamp(2, future.cast_unsigned(), 9)), (2, 2));
}

#[test]
fn partition_is_deleted_only_with_its_topic_or_by_a_restore() {
    let mut pair = pair();
    pair.write("@topic/t", [append(&["record"])]);
    assert_eq!(
        abort_reason(pair.write("t/0", [LogAction::Delete])),
        Some(AbortReason::LogIsPartition)
    );
    for other in ["t/00", "t/x", "t/17", "u/0"] {
        pair.write(other, [CREATE]);
        assert_eq!(abort_reason(pair.write(other, [LogAction::Delete])), None, "{other}");
    }
    assert_eq!(abort_reason(pair.write("t/0", [LogAction::BeginRestore { replace: true }])), None);
    assert_eq!(
        abort_reason(pair.write("t/0", [LogAction::Delete])),
        None,
        "its restore is unfinished"
    );
    for partition in ["t/0", "t/1"] {
        pair.write(partition, [CREATE]);
    }
    assert_eq!(
        abort_reason(pair.write("t/1", [LogAction::Delete])),
        Some(AbortReason::LogIsPartition)
    );
    let mut write = LogWrite::new("@topic/t", [LogAction::Delete]);
    write.log_operations.extend(LogWrite::new("t/0", [LogAction::Delete]).log_operations);
    pair.run(Origin::NONE, &command(&write));
    assert!(pair.node.state.log(b"t/0").is_none());
}

#[test]
fn entry_and_snapshot_have_golden_bytes() {
    let mut pair = pair();
    let payload =
        pair.propose(Origin::NONE, &Sent { sequence: 3, may_resume: true, ..FIRST }.command());
    assert_eq!(number(pair.apply(&payload)), 0);
    check("entries_records_13.bin", &payload);
    check("snapshot_records_13.bin", &snapshot(&pair.node));
}

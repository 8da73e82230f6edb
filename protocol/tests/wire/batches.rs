//! Tests of the batch format: golden bytes, malformed input, merges and seeks.

use bytes::{Bytes, BytesMut};
use proptest::collection::vec;
use proptest::prelude::*;
use protocol::{
    BATCH_OVERHEAD_BYTES, Batch, BatchBuilder, BatchError, BatchSummary, LogPage, LogResponse,
    Metadata, NewMessage, StoredBatch, frame, fuzzing, merge_batches, message_bytes,
};

use crate::log_samples::{KEYED_BATCH, MERGED_BATCH, PLAIN_BATCH};

/// Invalid batches, each with the name of its fuzz seed.
pub(crate) const MALFORMED: [(&str, &[u8], BatchError); 21] = [
    ("empty_metadata", b"\x01\x01\x01\x00\x01\x00\x80\x00\x01\x00\x00", BatchError::Metadata),
    ("truncated_key", b"\x01\x01\x01\x00\x01\x00\x80\x00\x02\x03k\x00", BatchError::Metadata),
    (
        "header_without_value",
        b"\x01\x01\x01\x00\x01\x00\x80\x00\x03\x00\x01n\x00",
        BatchError::Metadata,
    ),
    (
        "binary_header_name",
        b"\x01\x01\x01\x00\x01\x00\x80\x00\x04\x00\x01\xff\x00\x00",
        BatchError::Metadata,
    ),
    ("other_version", b"\x02\x00\x01\x00\x01\x00\x00", BatchError::Version),
    ("unknown_flag", b"\x01\x04\x01\x00\x01\x00\x00", BatchError::Version),
    ("no_span", b"\x01\x00\x00", BatchError::Spans),
    ("empty_span", b"\x01\x00\x01\x00\x00\x00", BatchError::Spans),
    ("last_span_with_distance", b"\x01\x00\x01\x01\x01\x00\x00", BatchError::Spans),
    ("last_span_with_age", b"\x01\x00\x01\x00\x01\x01\x00", BatchError::Spans),
    ("overlapping_spans", b"\x01\x00\x02\x01\x01\x00\x00\x02\x00\x00\x00\x00", BatchError::Spans),
    ("rising_age", b"\x01\x00\x03\x02\x01\x01\x01\x01\x02\x00\x01\x00\0\0\0", BatchError::Spans),
    (
        "overflowing_span",
        b"\x01\x00\x02\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01\x02\x00\x00\x01\x00\0\0\0",
        BatchError::Spans,
    ),
    ("padded_number", b"\x01\x00\x81\x00\x00\x01\x00\x00", BatchError::Number),
    ("padded_length", b"\x01\x00\x01\x00\x01\x00\x80\x00", BatchError::Number),
    (
        "number_of_65_bits",
        b"\x01\x00\x81\x80\x80\x80\x80\x80\x80\x80\x80\x02\0\x01\0\0",
        BatchError::Number,
    ),
    ("huge_span_count", b"\x01\x00\xff\xff\xff\xff\x0f\x00\x01\x00", BatchError::Number),
    ("huge_count", b"\x01\x00\x01\x00\xff\xff\xff\xff\x0f\x00\x00", BatchError::Messages),
    (
        "huge_length",
        b"\x01\x00\x01\x00\x01\x00\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01",
        BatchError::Messages,
    ),
    ("short_message", b"\x01\x00\x01\x00\x01\x00\x02a", BatchError::Messages),
    ("trailing_byte", b"\x01\x00\x01\x00\x01\x00\x01ab", BatchError::Messages),
];

/// A position, a time and a value.
type Message = (u64, u64, Vec<u8>);

fn pack(values: &[impl AsRef<[u8]>]) -> Bytes {
    let mut builder = BatchBuilder::new();
    for value in values {
        builder.push(value.as_ref());
    }
    let bound = builder.bytes();
    let batch = builder.finish().expect("the batch has a message");
    assert!(batch.len() <= bound, "{} bytes exceed the bound of {bound}", batch.len());
    batch
}

fn unpack(position: u64, time_ms: u64, bytes: &[u8]) -> Result<Vec<Message>, BatchError> {
    let (mut cursor, mut messages) = (Batch::open(bytes)?.messages(position, time_ms), Vec::new());
    while let Some(message) = cursor.next(bytes)? {
        messages.push((message.position, message.time_ms, bytes[message.value].to_vec()));
    }
    Ok(messages)
}

fn merge(batches: &[StoredBatch]) -> StoredBatch {
    let parts: Vec<_> = batches.iter().map(|it| (it.position, it.time_ms, &it.bytes[..])).collect();
    let bytes = merge_batches(&parts).expect("the batches are consecutive");
    StoredBatch { bytes, ..batches[batches.len() - 1] }
}

/// Generates consecutive batches, with gaps in position and time, and the messages in them.
fn log() -> impl Strategy<Value = (Vec<StoredBatch>, Vec<Message>)> {
    let gap = || prop_oneof![0..3_u64, 0..1_u64 << 40];
    vec((gap(), gap(), vec(vec(any::<u8>(), 0..140), 1..5)), 1..8).prop_map(|appends| {
        let (mut position, mut time_ms, mut batches, mut messages) = (0, 0, Vec::new(), Vec::new());
        for (skipped, elapsed_ms, values) in appends {
            (position, time_ms) = (position + skipped, time_ms + elapsed_ms);
            for value in &values {
                position += 1;
                messages.push((position, time_ms, value.clone()));
            }
            batches.push(StoredBatch { position, time_ms, bytes: pack(&values) });
        }
        (batches, messages)
    })
}

#[test]
fn plain_and_merged_batches_have_their_golden_bytes() {
    assert_eq!(pack(&["paid", "", "sent"]), PLAIN_BATCH);
    let merged = merge_batches(&[(12, 4_000, PLAIN_BATCH), (300, 5_000, &pack(&["done"])[..])]);
    assert_eq!(merged.unwrap(), MERGED_BATCH);

    let summary = Batch::open(MERGED_BATCH).unwrap().summary();
    assert_eq!(summary, BatchSummary { spans: 2, count: 4, extent: 290 });
    let expected =
        [(10, 4_000, "paid"), (11, 4_000, ""), (12, 4_000, "sent"), (300, 5_000, "done")];
    let expected = expected.map(|(position, time_ms, value)| (position, time_ms, Vec::from(value)));
    assert_eq!(unpack(300, 5_000, MERGED_BATCH).unwrap(), expected);
}

#[test]
fn builder_without_messages_makes_no_batch() {
    assert_eq!(BatchBuilder::new().finish(), None);
    assert_eq!(BatchBuilder::with_capacity(100).finish(), None);
}

#[test]
fn largest_message_stays_within_the_overhead() {
    let mut builder = BatchBuilder::new();
    builder.push(&vec![0; protocol::VALUE_BYTES_MAX - BATCH_OVERHEAD_BYTES]);
    assert!(builder.bytes() <= protocol::VALUE_BYTES_MAX);
}

#[test]
fn batch_with_a_count_of_several_bytes_round_trips() {
    for count in [127, 128, 16_384] {
        let messages =
            unpack(count, 0, &pack(&vec!["m"; usize::try_from(count).unwrap()])).unwrap();
        assert!(messages.iter().map(|message| message.0).eq(1..=count), "{count} messages");
    }
}

#[test]
fn malformed_batch_is_rejected_by_check_and_by_a_reader() {
    for (name, bytes, error) in MALFORMED {
        assert_eq!(Batch::open(bytes).and_then(|batch| batch.check()), Err(error), "{name}");
        assert_eq!(unpack(u64::MAX, 9, bytes), Err(error), "{name}");
    }
}

#[test]
fn truncated_batch_is_rejected() {
    for cut in 0..MERGED_BATCH.len() {
        assert!(Batch::open(&MERGED_BATCH[..cut]).and_then(|it| it.check()).is_err(), "{cut}");
    }
}

#[test]
fn batch_that_extends_below_position_zero_is_rejected() {
    assert_eq!(unpack(289, 5_000, MERGED_BATCH), Err(BatchError::Spans));
}

#[test]
fn merge_rejects_batches_that_are_not_consecutive() {
    let after = |position, time_ms| {
        merge_batches(&[(12, 4_000, PLAIN_BATCH), (position, time_ms, PLAIN_BATCH)]).err()
    };
    assert_eq!(after(15, 4_000), None);
    assert_eq!(after(14, 4_000), Some(BatchError::Spans), "the positions overlap");
    assert_eq!(after(9, 4_000), Some(BatchError::Spans), "the positions descend");
    assert_eq!(after(15, 3_999), Some(BatchError::Spans), "the times descend");
    assert_eq!(merge_batches(&[]), Err(BatchError::Spans));
}

proptest! {
    #[test]
    fn repeated_merges_keep_positions_times_and_values(
        (batches, messages) in log(),
        run in 1..4_usize,
    ) {
        let merged = merge(&batches);
        prop_assert_eq!(unpack(merged.position, merged.time_ms, &merged.bytes), Ok(messages));
        let runs: Vec<_> = batches.chunks(run).map(merge).collect();
        prop_assert_eq!(merge(&runs), merged);
    }

    #[test]
    fn seek_finds_the_first_message_from_a_position_and_a_time(
        (batches, messages) in log(),
        near in any::<[prop::sample::Index; 2]>(),
        offsets in [-1..=1_i64, -1..=1_i64],
    ) {
        let StoredBatch { position, time_ms, bytes } = merge(&batches);
        let position_min = near[0].get(&messages).0.saturating_add_signed(offsets[0]);
        let time_ms_min = near[1].get(&messages).1.saturating_add_signed(offsets[1]);
        let first = messages.iter().find(|it| it.0 >= position_min && it.1 >= time_ms_min);
        let batch = Batch::open(&bytes).unwrap();
        let found = batch.seek((position, time_ms), (position_min, time_ms_min));
        prop_assert_eq!(found, first.map(|message| message.0));
    }

    #[test]
    fn corrupt_batch_decodes_without_panic(
        (batches, _) in log(),
        corruption in vec((0..40_usize, any::<u8>()), 1..4),
    ) {
        let mut bytes = merge(&batches).bytes.to_vec();
        for (at, byte) in corruption {
            let at = at % bytes.len();
            bytes[at] = byte;
        }
        fuzzing::batch_decode(&bytes);
    }
}

#[test]
fn keys_and_headers_have_their_golden_bytes_and_are_read_back() {
    let paid = NewMessage::new("paid").header("id", "a").key("other").key("17");
    let mut builder = BatchBuilder::new();
    builder.push(&paid);
    assert_eq!(builder.bytes(), message_bytes(&paid) + 11);
    builder.push("sent");
    builder.push(&NewMessage::new("done").header("id", "a"));
    assert_eq!(builder.finish().unwrap(), KEYED_BATCH);

    let (mut messages, mut found) = (Batch::open(KEYED_BATCH).unwrap().messages(3, 0), Vec::new());
    while let Some(message) = messages.next(KEYED_BATCH).unwrap() {
        let metadata = Metadata::open(&KEYED_BATCH[message.metadata]).unwrap();
        found.push((metadata.key(), metadata.headers().collect::<Vec<_>>()));
    }
    let headers = vec![("id", &b"a"[..])];
    assert_eq!(found, [(Some(&b"17"[..]), headers.clone()), (None, vec![]), (None, headers)]);
}

#[test]
fn reader_of_protocol_10_gets_only_the_values() {
    let page = |bytes: &'static [u8]| {
        let batches = vec![StoredBatch { position: 3, time_ms: 0, bytes: bytes.into() }];
        LogResponse::Page(LogPage { id: 1, start: 1, next: 4, more: false, batches })
    };
    let plain = b"\x01\x00\x01\x00\x03\x00\x04paid\x04sent\x04done";
    for (version, expected) in [(10, &plain[..]), (11, KEYED_BATCH)] {
        let mut wire = BytesMut::new();
        page(KEYED_BATCH).encode_for(version, 1, &mut wire);
        let frame = frame::decode(&mut wire, u32::MAX).unwrap().unwrap();
        assert_eq!(LogResponse::decode(frame.header.kind, frame.body), Ok(page(expected)));
    }
}

//! Golden tests of the on-disk format, also checked against `docs/internals/log-format.md`. Set
//! `HOLDFAST_GOLDEN=write` to regenerate the files.

use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use crate::checkpoint::bytes::{CheckpointHeader, seal_block};
use crate::codec::crc;
use crate::disk::encrypted::Encrypted;
use crate::disk::simulated::{SimDisk, SimFaults};
use crate::event::Event;
use crate::format::*;
use crate::fuzzing::TestKeyring;
use crate::keyring::{KeyId, Keyring, WRAPPED_KEY_BYTES, WrappedKey};
use crate::meta;
use crate::opening::open;
use crate::options::Options;
use crate::segment::frame::{
    FrameHeader, LogTag, Predecessor, Record, RecordKind, Staged, decode_records, encode,
    padded_frame_bytes,
};
use crate::segment::header::{FirstBlock, SegmentHeader, ValidEnd};
use crate::segment::kind::{FrameKind, SegmentKind};
use crate::segment::open_frame::{FrameVersion, OpenFrame};
use crate::segment::{commit_mark, start_mark};
use crate::tail::{Marks, TailRecord};
use crate::types::{Append, CheckpointInfo, Entry, HardState, Identity, Meta, Position};
use crate::values::batch::{ValueBatch, values_in};

const LOG_ID: u128 = u128::from_le_bytes([0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15]);
const SLOT_BYTES: u64 = 64 << 20;
const PREV: Predecessor = Predecessor {
    crc: 0x4433_2211,
    first_index: 12,
    last: Position { index: 12, term: 3 },
    replaced_seq: 33,
};

fn segment_header() -> SegmentHeader {
    SegmentHeader {
        log_id: LOG_ID,
        slot: 3,
        kind: SegmentKind::Log,
        number: 7,
        salt: 0x8877_6655_4433_2211,
        slot_bytes: SLOT_BYTES,
        epoch: 2,
        first_seq: 41,
        before: ValidEnd {
            number: 6,
            end: 0x9000,
            last_seq: 40,
            last_crc: PREV.crc,
            truncated: None,
        },
        prev: PREV,
        hard_state: HardState { term: 3, vote: 2 },
        log_start: Position { index: 5, term: 1 },
    }
}

fn frame_header() -> FrameHeader {
    FrameHeader {
        salt: 0x8877_6655_4433_2211,
        seq: 41,
        durable_seq: 40,
        slot: 3,
        block: 1,
        body_bytes: 0,
        table_crc: 0,
        record_count: 0,
        kind: FrameKind::Data,
        replaces: true,
        is_packed: false,
        hard_state: HardState { term: 4, vote: 1 },
        first_index: 0,
        last: Position { index: 20, term: 4 },
        prev: PREV,
    }
}

fn records() -> [Staged; 2] {
    let payload = Bytes::from_static(b"hello");
    let entry = Entry { index: 13, term: 3, kind: 1, payload };
    [Staged::Entry(entry), Staged::Reset(Position { index: 20, term: 4 })]
}

fn checkpoint_header() -> CheckpointHeader {
    let at = Position { index: 1_000, term: 3 };
    CheckpointHeader {
        log_id: LOG_ID,
        node: 1,
        info: CheckpointInfo {
            at,
            installed: false,
            keeps_after: Position { index: 900, term: 2 },
            body_bytes: 70_000,
            durable_seq: 40,
            slots_count: 3,
        },
        salt: 0x0102_0304_0506_0708,
        blocks_crc: 0xAABB_CCDD,
    }
}

/// Compares `bytes` with the golden file `name`, and with its hex dump in
/// `docs/internals/log-format.md` or in the README beside the file.
fn check(name: &str, bytes: &[u8]) {
    let root = PathBuf::from(env!("CARGO_MANIFEST_DIR"));
    let path = root.join("tests/golden").join(name);
    if std::env::var("HOLDFAST_GOLDEN").as_deref() == Ok("write") {
        fs::write(&path, bytes).unwrap();
    }
    assert!(fs::read(&path).unwrap() == bytes, "{name} has changed");
    let readme = fs::read_to_string(root.join("tests/golden/README.md")).unwrap();
    let document = [document(), readme].concat();
    let block = document.split(&format!("```hex {name}\n")).nth(1).unwrap();
    let shown = block.split("```").next().unwrap();
    assert_eq!(shown, dump(bytes), "the documented dump does not match {name}");
}

/// Returns a golden file that only earlier releases write, and checks its hex dump.
fn golden(name: &str) -> Vec<u8> {
    let root = PathBuf::from(env!("CARGO_MANIFEST_DIR"));
    let bytes = fs::read(root.join("tests/golden").join(name)).unwrap();
    check(name, &bytes);
    bytes
}

fn document() -> String {
    let root = PathBuf::from(env!("CARGO_MANIFEST_DIR"));
    fs::read_to_string(root.join("../docs/internals/log-format.md")).unwrap()
}

/// Formats a hex dump with 16 bytes per line, omitting all-zero lines.
fn dump(bytes: &[u8]) -> String {
    let mut dump = String::new();
    for (at, line) in bytes.chunks(16).enumerate().filter(|(_, line)| line.iter().any(|b| *b != 0))
    {
        let hex: Vec<String> = line.iter().map(|byte| format!("{byte:02x}")).collect();
        writeln!(dump, "{:04x}  {}", at * 16, hex.join(" ")).unwrap();
    }
    dump
}

#[test]
fn segment_header_matches_golden_bytes() {
    let mut block = vec![0xFF; SEGMENT_HEADER_BYTES];
    segment_header().encode_into(None, &mut block);
    check("segment-header.bin", &block);
    let head = SegmentHeader::classify(&block, LOG_ID, 3, SLOT_BYTES);
    assert_eq!(head, FirstBlock::Segment(segment_header()));
}

#[test]
fn segment_header_with_a_truncation_and_a_copy_matches_golden_bytes() {
    let truncated = Some((Position { index: 19, term: 3 }, 31));
    let header = SegmentHeader {
        before: ValidEnd { truncated, ..segment_header().before },
        number: 9,
        slot: 1,
        ..segment_header()
    };
    let mut block = vec![0xFF; SEGMENT_HEADER_BYTES];
    header.encode_into(Some(&segment_header()), &mut block);
    check("segment-header-copy.bin", &block);
    assert_eq!(SegmentHeader::classify(&block, LOG_ID, 1, SLOT_BYTES), FirstBlock::Segment(header));
    assert_eq!(SegmentHeader::copy_in(&block), Some(segment_header()));
}

/// Returns a version of an open frame with two entries.
fn open_frame() -> FrameVersion {
    let mut frame = OpenFrame::default();
    for (index, payload) in [(13, "hello"), (14, "world")] {
        frame.push(&Staged::Entry(Entry { index, term: 3, kind: 1, payload: payload.into() }));
    }
    let last = Position { index: 14, term: 3 };
    let header = FrameHeader { replaces: false, first_index: 13, last, ..frame_header() };
    frame.encode(LogTag::of(LOG_ID), header, 12)
}

#[test]
fn packed_frame_matches_golden_bytes() {
    let FrameVersion { header, block, .. } = open_frame();
    check("packed-frame.bin", block.as_slice());
    let records = decode_records(&header, block.as_slice()).unwrap();
    let starts: Vec<_> = records.iter().map(|record| (record.start, record.is_intact)).collect();
    assert_eq!(starts, [(BLOCK_BYTES - 16, true), (BLOCK_BYTES - 32, true)]);
}

#[test]
fn tail_record_matches_golden_bytes_and_its_documented_layout() {
    let (start, segment) = (Position { index: 5, term: 1 }, Some(segment_header()));
    let marks = Marks { start, checkpoint: 8, segment, metadata: "vote".into() };
    let record = TailRecord { version: 90, durable_seq: 40, marks, frame: Some(open_frame()) };
    let (tag, mut bytes) = (LogTag::of(LOG_ID), vec![0xFF; record.bytes()]);
    record.encode_into(tag, &mut bytes);
    check("tail-record.bin", &bytes);
    let decoded = TailRecord::decode(tag, &bytes, 0).unwrap();
    assert_eq!((decoded.version, decoded.marks), (90, record.marks));
    assert_eq!(decoded.frame.unwrap().block.as_slice(), open_frame().block.as_slice());
    let checked = &bytes[8..TAIL_HEADER_BYTES + 4 + 208 + 32];
    let fields = [
        ("checksum", u128::from(crc(&[&LOG_ID.to_le_bytes(), checked].concat()))),
        ("version", 90),
        ("durable_seq", 40),
        ("log_start_index", 5),
        ("log_start_term", 1),
        ("checkpoint", 8),
        ("metadata_bytes", 4),
        ("head_bytes", 208),
        ("payload_bytes", 32),
    ];
    check_table(&tables()[7], &bytes[..TAIL_HEADER_BYTES], &TAIL_MAGIC, &fields);
}

#[test]
fn frame_matches_golden_bytes() {
    let tag = LogTag::of(LOG_ID);
    let body: usize = records().iter().map(Staged::body_bytes).sum();
    let mut frame = vec![0xFF; padded_frame_bytes(body)];
    let mut header = frame_header();
    encode(tag, &mut header, &records(), &mut frame);
    assert_eq!(frame.len(), BLOCK_BYTES);
    check("frame.bin", &frame);
    let (decoded, _) = FrameHeader::decode(tag, &frame).unwrap();
    assert_eq!(decoded, header);
    assert_eq!(decode_records(&decoded, &frame).unwrap().len(), 2);
}

#[test]
fn values_frame_matches_golden_bytes() {
    let tag = LogTag::of(LOG_ID);
    let mut batch = ValueBatch::default();
    batch.push(b"key", b"value", crc(b"value"));
    let records = [Staged::Values(batch.take())];
    let mut frame = vec![0xFF; padded_frame_bytes(records[0].body_bytes())];
    let mut header = FrameHeader {
        seq: 2,
        durable_seq: 1,
        kind: FrameKind::Values,
        replaces: false,
        hard_state: HardState::default(),
        last: Position::default(),
        prev: Predecessor { crc: PREV.crc, ..Predecessor::default() },
        ..frame_header()
    };
    encode(tag, &mut header, &records, &mut frame);
    check("values-frame.bin", &frame);
    let (decoded, _) = FrameHeader::decode(tag, &frame).unwrap();
    let records = decode_records(&decoded, &frame).unwrap();
    let payload = &frame[records[0].start..records[0].start + records[0].bytes];
    let values: Vec<_> = values_in(payload).map(Result::unwrap).collect();
    assert_eq!((values.len(), values[0].key, values[0].value), (1, &b"key"[..], &b"value"[..]));
}

#[test]
fn commit_mark_matches_golden_bytes_and_is_valid_only_in_its_frame() {
    let (tag, mut frame) = (LogTag::of(LOG_ID), vec![0xFF; BLOCK_BYTES]);
    let mut header = FrameHeader { kind: FrameKind::Note, replaces: false, ..frame_header() };
    let checksum = encode(tag, &mut header, &[], &mut frame);
    assert_eq!(commit_mark::decode(tag, &header, checksum, &frame), 0);
    commit_mark::encode(tag, &header, checksum, 12, &mut frame);
    check("commit-mark.bin", &frame);
    assert_eq!(commit_mark::decode(tag, &header, checksum, &frame), 12);
    assert_eq!(commit_mark::decode(tag, &header, checksum ^ 1, &frame), 0);
    frame[FRAME_HEADER_BYTES] ^= 1;
    assert_eq!(commit_mark::decode(tag, &header, checksum, &frame), 0);
    assert_eq!(decode_records(&header, &frame), Ok(vec![]));
}

#[test]
fn golden_start_mark_is_valid_only_in_its_frame() {
    let (tag, frame, start) = (LogTag::of(LOG_ID), golden("start-mark.bin"), PREV.last);
    let (header, checksum) = FrameHeader::decode(tag, &frame).unwrap();
    assert_eq!(start_mark::decode(tag, &header, checksum, &frame), Some(start));
    assert_eq!(start_mark::decode(tag, &header, checksum ^ 1, &frame), None);
    assert_eq!(start_mark::decode(tag, &frame_header(), checksum, &frame), None);
    assert_eq!(commit_mark::decode(tag, &header, checksum, &frame), 0);
}

#[test]
fn truncate_frame_matches_golden_bytes() {
    let (tag, mut frame) = (LogTag::of(LOG_ID), vec![0xFF; BLOCK_BYTES]);
    let at = Position { index: 9, term: 3 };
    let mut header = FrameHeader { last: at, ..frame_header() };
    encode(tag, &mut header, &[Staged::Truncate(at)], &mut frame);
    check("truncate-frame.bin", &frame);
    let start = FRAME_HEADER_BYTES + RECORD_HEADER_BYTES;
    let record =
        Record { kind: RecordKind::Truncate, at, start, bytes: 0, checksum: 0, is_intact: true };
    assert_eq!(decode_records(&header, &frame), Ok(vec![record]));
}

#[test]
fn golden_metadata_of_a_wal_without_a_tail_file_is_decoded() {
    assert_eq!(meta::private::decode(&golden("metadata.bin")), b"voted for node 2");
    let mut disk = Encrypted::new(SimDisk::new(1, SimFaults::none()).handle());
    let keyring = TestKeyring::of(&[1]);
    disk.set_cipher(keyring.unlock(&keyring.generate().unwrap()).unwrap().cipher);
    let mut stored = golden("metadata-encrypted.bin");
    disk.decrypt_meta(&mut stored);
    assert_eq!(stored, golden("metadata.bin"));
}

#[test]
fn repair_frame_matches_golden_bytes() {
    let tag = LogTag::of(LOG_ID);
    let entry = Entry { index: 9, term: 3, kind: 2, payload: Bytes::from_static(b"again") };
    let records = [Staged::Repair(entry)];
    let mut frame = vec![0xFF; padded_frame_bytes(records[0].body_bytes())];
    let last = Position { index: 20, term: 4 };
    let prev = Predecessor { crc: 0x8877_6655, first_index: 0, last, replaced_seq: 41 };
    let mut header = FrameHeader {
        seq: 60,
        durable_seq: 59,
        block: 17,
        replaces: false,
        last,
        prev,
        ..frame_header()
    };
    encode(tag, &mut header, &records, &mut frame);
    check("repair-frame.bin", &frame);
    let (decoded, _) = FrameHeader::decode(tag, &frame).unwrap();
    assert_eq!(decoded, header);
    let at = Position { index: 9, term: 3 };
    let start = FRAME_HEADER_BYTES + RECORD_HEADER_BYTES;
    let checksum = crate::codec::crc(b"again");
    let record =
        Record { kind: RecordKind::Repair(2), at, start, bytes: 5, checksum, is_intact: true };
    assert_eq!(decode_records(&decoded, &frame), Ok(vec![record]));
}

#[test]
fn checkpoint_header_matches_golden_bytes() {
    let mut block = vec![0xFF; CHECKPOINT_HEADER_BYTES];
    let checksum = checkpoint_header().encode_into(&mut block);
    check("checkpoint-header.bin", &block);
    let decoded = CheckpointHeader::decode(&block, LOG_ID, 1 << 30);
    assert_eq!(decoded, Ok((checkpoint_header(), checksum)));
}

/// Returns the first log file of a new directory after the engine has written one vote and one
/// entry.
fn tiny_log(keyring: Option<Arc<dyn Keyring>>) -> Vec<u8> {
    let _deadline = kit::wait::Deadline::start();
    let disk = SimDisk::new(1, SimFaults::none());
    let options = Options {
        slot_bytes: 1 << 20,
        note_after_us: u64::MAX,
        seed: [1, 1],
        keyring,
        ..Options::default()
    };
    let identity = Identity { node: 1, incarnation: 1, log_id: LOG_ID };
    let opened = open(disk.handle(), Path::new("data"), options, identity).unwrap();
    let mut engine = opened.engine;
    let hard_state = Some(HardState { term: 1, vote: 2 });
    let payload = Bytes::from_static(b"hello");
    let entries = vec![Entry { index: 1, term: 1, kind: 1, payload }];
    engine.append(Append { write: 1, hard_state, entries, ..Append::default() });
    let mut events = Vec::new();
    while !events.iter().any(|event| matches!(event, Event::Durable { write: 1 })) {
        engine.turn(disk.now_us(), &mut events).unwrap();
        disk.advance(disk.next_due().unwrap_or_default());
    }
    disk.read_file(&slot_path(0)).unwrap()
}

#[test]
fn single_entry_log_matches_golden_bytes() {
    let slot = tiny_log(None);
    let (used, rest) = slot.split_at(SEGMENT_HEADER_BYTES + BLOCK_BYTES);
    assert!(rest.iter().all(|byte| *byte == 0));
    check("tiny-log.bin", used);
    // Check the annotated bytes in `docs/internals/log-format.md`, in rows like "| 0x1000 | 48 46 |
    // description |".
    let mut pointed = 0;
    for line in document().lines().filter(|line| line.starts_with("| 0x")) {
        let cells: Vec<&str> = line.split('|').map(str::trim).collect();
        let at = usize::from_str_radix(&cells[1][2..], 16).unwrap();
        let bytes: Vec<u8> =
            cells[2].split(' ').map(|byte| u8::from_str_radix(byte, 16).unwrap()).collect();
        assert_eq!(&used[at..at + bytes.len()], bytes, "{line}");
        pointed += 1;
    }
    assert!(pointed > 10);
}

/// OpenSSL computed the golden file from the plaintext one, as the document describes.
#[test]
fn encrypted_log_matches_golden_bytes() {
    let slot = tiny_log(Some(TestKeyring::of(&[1])));
    let (used, rest) = slot.split_at(SEGMENT_HEADER_BYTES + BLOCK_BYTES);
    assert!(rest.iter().all(|byte| *byte == 0));
    let golden = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/tiny-log-encrypted.bin");
    assert!(used == fs::read(golden).unwrap());
}

/// A row of a field table in `docs/internals/log-format.md`.
struct Row {
    offset: usize,
    size: usize,
    field: String,
    meaning: String,
}

/// Parses the field tables of `docs/internals/log-format.md`, in order.
fn tables() -> Vec<Vec<Row>> {
    let mut tables = Vec::new();
    let mut rows = Vec::new();
    for line in document().lines() {
        let cells: Vec<&str> = line.split('|').map(str::trim).collect();
        let number = |at: usize| cells.get(at).and_then(|cell| cell.parse().ok());
        match (number(1), number(2)) {
            (Some(offset), Some(size)) => {
                let (field, meaning) = (cells[3].to_owned(), cells[4].to_owned());
                rows.push(Row { offset, size, field, meaning });
            }
            _ if rows.is_empty() => {}
            _ => tables.push(std::mem::take(&mut rows)),
        }
    }
    tables
}

/// Checks `bytes` against a documented field `table`. Each of the expected `fields` must appear in
/// order at its documented offset, and all padding must be zero.
fn check_table(table: &[Row], bytes: &[u8], magic: &[u8], fields: &[(&str, u128)]) {
    let mut fields = fields.iter();
    let mut end = 0;
    for Row { offset, size, field, meaning } in table {
        assert_eq!(*offset, end, "{field}: a gap or an overlap");
        end += size;
        let found = &bytes[*offset..end];
        match field.as_str() {
            "–" => assert!(found.iter().all(|byte| *byte == 0), "at {offset}"),
            "before_header" | "segment_header" => {
                assert_eq!(*size, SEGMENT_FIELDS_BYTES);
            }
            "wrapped_key" => {
                let expected = fields.next().filter(|(name, _)| *name == "wrapped_key").unwrap().1;
                assert_eq!(found, [u8::try_from(expected).unwrap(); WRAPPED_KEY_BYTES]);
            }
            "magic" => {
                let shown = meaning.trim_matches('`').replace("\\0", "\0").replace("\\x01", "\x01");
                assert_eq!((found, shown.as_bytes()), (magic, magic));
            }
            field => {
                let mut value = [0; 16];
                value[..found.len()].copy_from_slice(found);
                let found = (field, u128::from_le_bytes(value));
                assert_eq!(Some(&found), fields.next(), "the document's {field} at {offset}");
            }
        }
    }
    assert_eq!(fields.next(), None, "the document does not list this field");
    let bytes = bytes.len();
    assert!(end == bytes || end == bytes.min(META_HEADER_BYTES), "{end} of {bytes} bytes");
}

const VERSION: [(&str, u128); 3] = [
    ("version", FORMAT_VERSION as u128),
    ("align_shift", ALIGN_SHIFT as u128),
    ("checksum_kind", CHECKSUM_CRC32_IEEE as u128),
];

fn versioned(bytes: &[u8], fields: &[(&'static str, u128)]) -> Vec<(&'static str, u128)> {
    let checksum = [("checksum", u128::from(crc(&bytes[12..])))];
    [&checksum[..], &VERSION, fields].concat()
}

#[test]
fn documented_meta_layout_matches_code() {
    let key = WrappedKey { id: KeyId([0x1D; 8]), bytes: [0xAB; WRAPPED_KEY_BYTES] };
    for (format, data_key, closed_seq, file_name) in [
        (FORMAT_VERSION, None, 0, None),
        (6, Some(key), 0, Some("encrypted-meta.bin")),
        (7, None, 4_711, Some("tombstones-meta.bin")),
        (8, Some(key), 4_711, None),
        (9, None, 4_711, None),
        (FORMAT_VERSION_MAX, Some(key), 4_711, None),
    ] {
        let meta = Meta {
            format,
            log_id: LOG_ID,
            node: 3,
            incarnation: 0xF0E1_D2C3,
            slot_bytes: SLOT_BYTES,
            slots_min: 17,
            closed_seq,
            data_key,
            application: b"ours".to_vec(),
        };
        let file = meta::encode(&meta);
        let fields = [
            ("log_id", LOG_ID),
            ("incarnation", meta.incarnation),
            ("node", 3),
            ("slot_bytes", u128::from(SLOT_BYTES)),
            ("slots_min", 17),
            ("application_bytes", 4),
            ("key_id", data_key.map_or(0, |key| u64::from_le_bytes(key.id.0).into())),
            ("wrapped_key", data_key.map_or(0, |key| key.bytes[0].into())),
            ("closed_seq", closed_seq.into()),
        ];
        let bytes = file.as_slice();
        let mut fields = versioned(bytes, &fields);
        fields[1] = ("version", format.into());
        check_table(&tables()[0], bytes, &META_MAGIC, &fields);
        assert_eq!(&bytes[META_HEADER_BYTES..META_HEADER_BYTES + 4], b"ours");
        assert_eq!(meta::decode(bytes).unwrap().meta, meta);
        if let Some(name) = file_name {
            check(name, bytes);
        }
    }
}

#[test]
fn documented_segment_header_layout_matches_code() {
    let mut block = vec![0xFF; SEGMENT_HEADER_BYTES];
    segment_header().encode_into(None, &mut block);
    let fields = [
        ("log_id", LOG_ID),
        ("slot", 3),
        ("kind", u128::from(SEGMENT_KIND_LOG)),
        ("number", 7),
        ("salt", 0x8877_6655_4433_2211),
        ("slot_bytes", u128::from(SLOT_BYTES)),
        ("epoch", 2),
        ("first_seq", 41),
        ("before_number", 6),
        ("before_end", 0x9000),
        ("before_last_seq", 40),
        ("before_last_checksum", u128::from(PREV.crc)),
        ("prev_checksum", u128::from(PREV.crc)),
        ("prev_first_index", 12),
        ("last_index", 12),
        ("last_term", 3),
        ("term", 3),
        ("vote", 2),
        ("log_start_index", 5),
        ("log_start_term", 1),
        ("prev_replaced_seq", 33),
        ("before_last_index", 0),
        ("before_last_term", 0),
        ("before_replaced_seq", 0),
    ];
    check_table(&tables()[1], &block, &SEGMENT_MAGIC, &versioned(&block, &fields));
}

#[test]
fn documented_frame_and_record_layouts_match_code() {
    let body: usize = records().iter().map(Staged::body_bytes).sum();
    let mut frame = vec![0xFF; padded_frame_bytes(body)];
    encode(LogTag::of(LOG_ID), &mut frame_header(), &records(), &mut frame);
    let (head, rest) = frame.split_at(FRAME_HEADER_BYTES);
    let (table, payloads) = rest.split_at(2 * RECORD_HEADER_BYTES);
    let fields = [
        ("checksum", u128::from(crc(&[&LOG_ID.to_le_bytes(), &head[8..]].concat()))),
        ("salt", 0x8877_6655_4433_2211),
        ("seq", 41),
        ("durable_seq", 40),
        ("slot", 3),
        ("block", 1),
        ("body_bytes", body as u128),
        ("table_checksum", u128::from(crc(table))),
        ("prev_checksum", u128::from(PREV.crc)),
        ("record_count", 2),
        ("kind", u128::from(FRAME_KIND_DATA)),
        ("flags", u128::from(FRAME_FLAG_REPLACES)),
        ("term", 4),
        ("vote", 1),
        ("first_index", 0),
        ("last_index", 20),
        ("last_term", 4),
        ("prev_first_index", 12),
        ("prev_last_index", 12),
        ("prev_last_term", 3),
        ("prev_replaced_seq", 33),
    ];
    check_table(&tables()[2], head, &FRAME_MAGIC, &fields);
    let line = &table[..RECORD_HEADER_BYTES];
    assert!(payloads.starts_with(b"hello"));
    let fields = [
        ("bytes", 5),
        ("checksum", u128::from(crc(b"hello"))),
        ("index", 13),
        ("term", 3),
        ("kind", u128::from(RECORD_ENTRY)),
        ("entry_kind", 1),
    ];
    check_table(&tables()[3], line, b"", &fields);
    assert_eq!(padded_frame_bytes(0), BLOCK_BYTES);
}

#[test]
fn documented_checkpoint_layout_matches_code() {
    let header = checkpoint_header();
    let mut block = vec![0xFF; CHECKPOINT_HEADER_BYTES];
    let checksum = header.encode_into(&mut block);
    let fields = [
        ("log_id", LOG_ID),
        ("node", 1),
        ("origin", 1),
        ("index", 1_000),
        ("term", 3),
        ("salt", 0x0102_0304_0506_0708),
        ("durable_seq", 40),
        ("body_bytes", 70_000),
        ("block_count", 2),
        ("blocks_checksum", 0xAABB_CCDD),
        ("slots_count", 3),
        ("keeps_after_index", 900),
        ("keeps_after_term", 2),
    ];
    check_table(&tables()[4], &block, &CHECKPOINT_MAGIC, &versioned(&block, &fields));

    let mut block = vec![0xFF; CHECKPOINT_BLOCK_BYTES];
    let body_checksum = seal_block(&mut block, header.salt, 1, 77);
    let (head, body) = block.split_at(CHECKPOINT_BLOCK_HEADER_BYTES);
    let fields = [
        ("checksum", u128::from(crc(&[&head[8..], &body[..77]].concat()))),
        ("salt", 0x0102_0304_0506_0708),
        ("number", 1),
        ("bytes", 77),
    ];
    check_table(&tables()[5], head, &CHECKPOINT_BLOCK_MAGIC, &fields);
    assert_eq!(fields[0].1, u128::from(body_checksum));

    let mut block = vec![0xFF; CHECKPOINT_HEADER_BYTES];
    header.encode_footer_into(checksum, &mut block);
    let fields = [
        ("checksum", u128::from(crc(&block[12..]))),
        ("header_checksum", u128::from(checksum)),
        ("salt", 0x0102_0304_0506_0708),
        ("index", 1_000),
        ("body_bytes", 70_000),
        ("blocks_checksum", 0xAABB_CCDD),
    ];
    check_table(&tables()[6], &block, &CHECKPOINT_FOOTER_MAGIC, &fields);
}

#[test]
fn documented_sizes_and_constants_match_code() {
    let end = |table: &Vec<Row>| table.last().map_or(0, |row| row.offset + row.size);
    let ends: Vec<usize> = tables().iter().map(end).collect();
    let expected = [
        META_HEADER_BYTES,
        SEGMENT_HEADER_BYTES,
        FRAME_HEADER_BYTES,
        RECORD_HEADER_BYTES,
        CHECKPOINT_HEADER_BYTES,
        CHECKPOINT_BLOCK_HEADER_BYTES,
        CHECKPOINT_HEADER_BYTES,
        TAIL_HEADER_BYTES,
    ];
    assert_eq!(ends, expected);
    let document = document();
    let with_commas = |number: usize| format!("{},{:03}", number / 1000, number % 1000);
    for stated in [
        format!("format version {FORMAT_VERSION}\n"),
        format!("*block* is {} bytes", with_commas(BLOCK_BYTES)),
        format!("in blocks of {} bytes", with_commas(CHECKPOINT_BLOCK_BYTES)),
        format!("{} in all but the last", with_commas(CHECKPOINT_BLOCK_BODY_BYTES)),
        format!("at most {} |", with_commas(META_APPLICATION_BYTES_MAX)),
        format!("({RECORD_HEADER_BYTES} bytes a record)"),
        format!("starting at a multiple of {RECORD_ALIGN_BYTES}."),
        format!(
            "{RECORD_ENTRY} ENTRY, {RECORD_RESET} RESET; {RECORD_REPAIR} REPAIR, {RECORD_VALUES} VALUES"
        ),
        format!("{RECORD_TRUNCATE} TRUNCATE; reserved: {RECORD_COMPACT} COMPACT"),
        format!("| flags | {FRAME_FLAG_REPLACES}:"),
        format!("{FRAME_KIND_DATA} DATA, {FRAME_KIND_NOTE} NOTE (no records), {FRAME_KIND_VALUES}"),
        format!("{SEGMENT_KIND_LOG} log; {SEGMENT_KIND_VALUES} values"),
        format!("| {FORMAT_VERSION} |\n"),
    ] {
        assert!(document.contains(&stated), "the document does not contain {stated:?}");
    }
    assert_eq!((NUMBER_MAX, TERM_UNKNOWN), ((1 << 62) - 1, u64::MAX));
    assert!(document.contains("at most 2^62 − 1"));
}

use std::path::Path;

use znode::{AclEntry, Mode, Permissions};

use super::block::BLOCK_HEADER_BYTES;
use super::fuzzing::{fix_checksums, omissions_of, read};
use super::*;
use crate::format::Excluded;

const TRAILER_BYTES: usize = 24;

const HEADER: Header = Header {
    cluster: 0x0102_0304_0506_0708_090A_0B0C_0D0E_0F10,
    revision: 7,
    token: 3,
    created_ms: 1_700_000_000_000,
    has_tree: false,
};

fn key_record(key: impl Into<Bytes>, value: impl Into<Bytes>) -> KeyRecord {
    KeyRecord { key: key.into(), value: value.into(), ..KeyRecord::default() }
}

fn record(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Record {
    Record::Key(key_record(key, value))
}

/// The keys of the golden file of version 1.
fn version_1_keys() -> [KeyRecord; 3] {
    let empty = KeyRecord { expires_ms: 1_700_000_060_000, ..key_record("empty", "") };
    [key_record("city", "Berlin"), empty, key_record(&b"\xff\x00"[..], &b"\r\n\x00"[..])]
}

fn records() -> Vec<Record> {
    let lease = LeaseRecord { id: 0x1234, ttl_s: 3_600, remaining_ms: 90_000 };
    let mut keys = version_1_keys().map(|key| KeyRecord {
        create_revision: 2,
        mod_revision: 5,
        version: 3,
        ..key
    });
    keys[0].lease = lease.id;
    [Record::Lease(lease)].into_iter().chain(keys.map(Record::Key)).collect()
}

/// The records of the golden file of version 3. `/a-b` sorts before `/a/b`, as a parent's children
/// are adjacent.
fn tree_records() -> Vec<Record> {
    let acl = znode::encode_acl(&[AclEntry::anyone(Permissions::READ)]).unwrap();
    let (czxid, mzxid, pzxid, ctime, mtime) = (2, 4, 5, 1_700_000_000_000, 1_700_000_000_001);
    let zxids = znode::Record { czxid, mzxid, pzxid, ctime, mtime, ..znode::Record::default() };
    let container = Mode::Container { grace_ms: 60_000 };
    let znode = |path: &'static str, record, data: Option<&'static str>| {
        Record::Znode(ZnodeRecord::new(path.into(), &record, data.map(Bytes::from)))
    };
    vec![
        record("city", "Berlin"),
        Record::Acl(AclRecord { id: 9, acl }),
        znode("/", znode::Record { creates: 2, ..znode::Record::default() }, Some("")),
        znode("/a", znode::Record { creates: 7, mode: container, ..zxids }, None),
        znode("/a-b", znode::Record { mode: Mode::Ttl { ttl_ms: 500 }, ..zxids }, Some("x")),
        znode("/a/b", znode::Record { version: 3, aversion: -1, acl: 9, ..zxids }, Some("data")),
    ]
}

fn backup(records: &[Record]) -> Vec<u8> {
    backup_with(records, &Omissions::default())
}

fn backup_with(records: &[Record], omissions: &Omissions) -> Vec<u8> {
    let has_tree = records.iter().any(|record| matches!(record, Record::Znode(_)));
    let mut bytes = Vec::new();
    let mut writer = Writer::begin(&mut bytes, &Header { has_tree, ..HEADER }, omissions).unwrap();
    for record in records {
        writer.push(record).unwrap();
    }
    writer.finish().unwrap();
    bytes
}

/// The error message from reading an invalid backup.
fn rejection(bytes: &[u8]) -> String {
    read(bytes).expect_err("the backup is invalid").to_string()
}

#[test]
fn backups_round_trip_for_all_block_layouts() {
    let long = vec![b'x'; 700_000];
    let longest = vec![b'y'; VALUE_BYTES_MAX];
    let key = vec![b'k'; KEY_BYTES_MAX];
    let many = vec![
        record("a", long.clone()),
        record("b", long),
        record("c", ""),
        record(key, longest),
        record("z", "1"),
    ];
    for records in [Vec::new(), records(), many] {
        let (header, found) = read(&backup(&records)).unwrap();
        assert_eq!(header, HEADER);
        assert_eq!(found, records);
    }
}

/// `HOLDFAST_REWRITE_GOLDEN=1` regenerates the golden file. Review the diff afterwards.
pub(super) fn assert_golden(name: &str, bytes: &[u8]) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden_backup").join(name);
    if std::env::var_os("HOLDFAST_REWRITE_GOLDEN").is_some() {
        std::fs::write(&path, bytes).unwrap();
    }
    assert_eq!(std::fs::read(&path).unwrap(), bytes);
}

#[test]
fn backup_matches_golden_bytes() {
    let bytes = backup(&records());
    assert_golden("version_2.hfb", &bytes);
    let document =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/internals/backup-format.md");
    let document = std::fs::read_to_string(document).unwrap();
    let rows = bytes.chunks(16).map(|row| {
        let row: Vec<String> = row.iter().map(|byte| format!("{byte:02x}")).collect();
        row.join(" ") + "\n"
    });
    let dump: String = rows.collect();
    assert!(document.contains(&dump), "the example should read\n{dump}");
}

#[test]
fn backup_with_a_tree_matches_golden_bytes() {
    let bytes = backup(&tree_records());
    assert_golden("version_3.hfb", &bytes);
    assert_eq!(read(&bytes).unwrap(), (Header { has_tree: true, ..HEADER }, tree_records()));
}

#[test]
fn tree_that_cannot_be_restored_is_rejected() {
    let znode =
        |path: &'static str, record| Record::Znode(ZnodeRecord::new(path.into(), &record, None));
    let plain = znode::Record::default();
    let mut in_version_2 = backup(&tree_records());
    in_version_2[8] = 2;
    fix_checksums(&mut in_version_2);
    for bytes in [
        in_version_2,
        backup(&[znode("/a/", plain)]),
        backup(&[znode("/a/b", plain), znode("/a", plain)]),
        backup(&[znode("/a", znode::Record { acl: 9, ..plain })]),
        backup(&[znode("/a", znode::Record { mode: Mode::Ephemeral, ..plain })]),
        backup(&[znode("/a", znode::Record { ctime: u64::MAX, ..plain })]),
        backup(&[Record::Acl(AclRecord { id: 9, acl: "torn".into() }), znode("/", plain)]),
    ] {
        assert!(rejection(&bytes).contains("has malformed or unsorted records"));
    }
}

#[test]
fn backup_with_omissions_matches_golden_bytes() {
    let excluded = Excluded(["cache/", "tmp/"].map(Bytes::from).into());
    let omissions = Omissions { is_partial: false, excluded };
    let bytes = backup_with(&tree_records(), &omissions);
    assert_golden("version_4.hfb", &bytes);
    assert_eq!(read(&bytes).unwrap(), (Header { has_tree: true, ..HEADER }, tree_records()));
    assert_eq!(omissions_of(&bytes), omissions);

    let partial = Omissions { is_partial: true, ..Omissions::default() };
    let bytes = backup_with(&records(), &partial);
    assert_golden("version_4_partial.hfb", &bytes);
    assert_eq!((read(&bytes).unwrap(), omissions_of(&bytes)), ((HEADER, records()), partial));
}

#[test]
fn malformed_omissions_are_rejected() {
    let omissions = Omissions { is_partial: true, excluded: Excluded(["a".into()].into()) };
    // An unknown flag, an empty prefix, and a prefix that ends after its block.
    for (offset, byte) in [(0, 4), (1, 0), (1, 2)] {
        let mut bytes = backup_with(&[], &omissions);
        bytes[HEADER_BYTES + BLOCK_HEADER_BYTES + offset] = byte;
        fix_checksums(&mut bytes);
        assert!(rejection(&bytes).contains("malformed list of omissions"));
    }
}

#[test]
fn version_1_stays_readable() {
    let bytes = include_bytes!("../../tests/golden_backup/backup.hfb");
    assert_eq!(read(bytes).unwrap(), (HEADER, version_1_keys().map(Record::Key).to_vec()));
}

#[test]
fn unknown_key_spaces_and_record_kinds_are_rejected() {
    for field in 0..2 {
        let mut bytes = backup(&[record("a", "1")]);
        bytes[HEADER_BYTES + BLOCK_HEADER_BYTES + field] = 7;
        fix_checksums(&mut bytes);
        assert!(rejection(&bytes).contains("has malformed or unsorted records"));
    }
}

#[test]
fn every_truncation_is_reported_with_its_offset() {
    let bytes = backup(&records());
    for end in 0..bytes.len() {
        let expected = format!("the backup is truncated: it ends after {end} bytes");
        assert_eq!(rejection(&bytes[..end]), expected);
    }
}

#[test]
fn every_flipped_bit_is_detected() {
    let bytes = backup(&records());
    for bit in 0..bytes.len() * 8 {
        let mut flipped = bytes.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        let message = rejection(&flipped);
        // Accept a truncation error too: a flipped bit in a block length can point past the end of
        // the file.
        let is_named = ["not a holdfast backup", "corrupt: the block at byte", "truncated"];
        assert!(is_named.iter().any(|named| message.contains(named)), "{bit}: {message}");
    }
}

#[test]
fn misplaced_valid_blocks_are_rejected() {
    let (one, two) = (backup(&[record("a", "1")]), backup(&[record("a", "1"), record("b", "2")]));
    let block = &one[HEADER_BYTES..one.len() - BLOCK_HEADER_BYTES - TRAILER_BYTES];
    let end = &one[one.len() - BLOCK_HEADER_BYTES - TRAILER_BYTES..];
    let header = &one[..HEADER_BYTES];
    let at = HEADER_BYTES;
    for (parts, expected) in [
        (vec![header, end], format!("byte {at} has totals that do not match the records")),
        (vec![header, block, block, end], "has malformed or unsorted records".to_owned()),
        (vec![&one[..], b"\n"], "is the trailer, but more data follows it".to_owned()),
        (
            vec![&two[..two.len() - end.len()], end],
            "has totals that do not match the records".to_owned(),
        ),
    ] {
        let message = rejection(&parts.concat());
        assert!(message.contains(&expected), "{message}");
    }
}

#[test]
fn unknown_format_version_is_rejected() {
    let mut bytes = backup(&records());
    bytes[8] = 5;
    fix_checksums(&mut bytes);
    assert_eq!(
        rejection(&bytes),
        "the backup has format version 5, but this release reads only versions 1 to 4"
    );
}

/// A corrupt length of 4 GiB must not allocate 4 GiB.
#[test]
fn oversized_block_length_is_rejected_before_reading() {
    let bytes = backup(&[]);
    let long = [&bytes[..HEADER_BYTES], &[0xff; 12][..]].concat();
    assert!(rejection(&long).contains("exceeds the maximum block size"));
}

#[test]
fn backup_decode_corpus_yields_keys_or_an_error() {
    support::corpus::replay("backup_decode", 6, super::fuzzing::backup_decode);
}

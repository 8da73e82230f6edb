use std::fmt::Write as _;
use std::path::Path;

use protocol::VALUE_BYTES_MAX;
use znode::{AclEntry, Permissions};

use super::fuzzing::{read, write};
use super::*;
use crate::format::fuzzing::fix_checksums_after;
use crate::format::tests::assert_golden;
use crate::format::{AclRecord, KeyRecord, LeaseRecord, ZnodeRecord};

const TIME_MS: u64 = 1_700_000_000_000;
const LEASE: LeaseState =
    LeaseState { id: 0x1234, ttl_s: 3_600, expires_ms: TIME_MS + 90_000, ended_revision: 0 };

fn header() -> ChangeHeader {
    ChangeHeader {
        cluster: 0x0102_0304_0506_0708_090A_0B0C_0D0E_0F10,
        first: 8,
        last: 10,
        first_ms: TIME_MS,
        last_ms: TIME_MS + 200,
        token: 3,
        excluded: vec!["tmp/".into()],
    }
}

fn revision(revision: u64, user: &'static str) -> Entry {
    Entry::Revision(Stamp { revision, time_ms: TIME_MS + (revision - 8) * 100, user: user.into() })
}

fn put(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Change {
    Change::Put(KeyRecord { key: key.into(), value: value.into(), ..KeyRecord::default() })
}

/// The example of the format document.
fn key_entries() -> Vec<Entry> {
    let (key, value) = ("city".into(), "Berlin".into());
    let (lease, create_revision, mod_revision, version) = (LEASE.id, 2, 8, 4);
    let city =
        KeyRecord { key, value, expires_ms: 0, lease, create_revision, mod_revision, version };
    vec![
        Entry::Lease(LEASE),
        revision(8, "ann"),
        Entry::Change(Change::Put(city)),
        revision(10, ""),
        Entry::Change(Change::Delete("empty".into())),
    ]
}

fn tree_entries() -> Vec<Entry> {
    let acl = znode::encode_acl(&[AclEntry::anyone(Permissions::READ)]).unwrap();
    let record = znode::Record { czxid: 9, mzxid: 9, pzxid: 9, acl: 7, ..znode::Record::default() };
    let parent = znode::Record { pzxid: 9, creates: 1, ..znode::Record::default() };
    let changes = [
        Change::PutAcl(AclRecord { id: 7, acl }),
        Change::DeleteAcl(5),
        Change::UpdateZnode(ZnodeRecord::new("/".into(), &parent, None)),
        Change::PutZnode(ZnodeRecord::new("/a".into(), &record, Some("data".into()))),
        Change::DeleteZnode("/b".into()),
    ];
    [revision(9, "")].into_iter().chain(changes.map(Entry::Change)).collect()
}

fn rejection(bytes: &[u8]) -> String {
    read(bytes).expect_err("the file is invalid").to_string()
}

#[test]
fn change_files_match_golden_bytes() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    for (name, entries) in [("keys.hfc", key_entries()), ("tree.hfc", tree_entries())] {
        let bytes = write(&header(), &entries);
        assert_golden(name, &bytes);
        assert_eq!(read(&bytes).unwrap(), (header(), entries));
    }
    let mut dump = String::new();
    for (at, byte) in write(&header(), &key_entries()).iter().enumerate() {
        write!(dump, "{}{byte:02x}", if at % 16 == 0 { '\n' } else { ' ' }).unwrap();
    }
    let document = std::fs::read_to_string(root.join("../../../docs/internals/archive-format.md"));
    assert!(document.unwrap().contains(&dump), "the example must be:{dump}");
}

#[test]
fn revision_may_span_blocks() {
    let changes = [
        put("a", vec![b'x'; 700_000]),
        put("b", vec![b'x'; 700_000]),
        put(vec![b'k'; KEY_BYTES_MAX], vec![b'y'; VALUE_BYTES_MAX]),
        put("z", ""),
    ];
    let large = [revision(8, "")].into_iter().chain(changes.map(Entry::Change)).collect();
    for entries in [Vec::new(), large] {
        assert_eq!(read(&write(&header(), &entries)).unwrap(), (header(), entries));
    }
}

#[test]
fn uncommitted_revision_is_left_out() {
    let (mut writer, mut bytes) = (ChangeWriter::default(), Vec::new());
    let stamp = Stamp { revision: 8, ..Stamp::default() };
    writer.begin(&stamp);
    writer.push(&put("a", "1"));
    writer.commit();
    writer.begin(&Stamp { revision: 9, ..Stamp::default() });
    for _ in 0..3 {
        writer.push(&put("b", vec![0; 700_000]));
    }
    writer.finish(&header(), &[], &mut bytes).unwrap();
    assert_eq!(read(&bytes).unwrap().1, [Entry::Revision(stamp), Entry::Change(put("a", "1"))]);
}

#[test]
fn every_truncation_and_every_flipped_bit_is_rejected() {
    let bytes = write(&header(), &key_entries());
    for length in 0..bytes.len() {
        assert!(rejection(&bytes[..length]).contains("truncated"), "{length}");
    }
    for bit in 0..8 * bytes.len() {
        let mut altered = bytes.clone();
        altered[bit / 8] ^= 1 << (bit % 8);
        assert!(read(&altered).is_err(), "{bit}");
    }
}

#[test]
fn misplaced_entries_are_rejected() {
    let change = || Entry::Change(put("a", ""));
    for entries in [
        vec![change()],
        vec![revision(9, ""), revision(9, "")],
        vec![revision(9, ""), revision(8, "")],
        vec![revision(11, "")],
    ] {
        assert!(rejection(&write(&header(), &entries)).contains("misplaced"), "{entries:?}");
    }
    let backwards = ChangeHeader { first: 11, ..header() };
    assert!(rejection(&write(&backwards, &[])).contains("invalid range"));
}

#[test]
fn later_version_and_unknown_compression_are_named() {
    let altered = |at: usize| {
        let mut bytes = write(&ChangeHeader { excluded: Vec::new(), ..header() }, &key_entries());
        bytes[at] = 2;
        fix_checksums_after(HEADER_BYTES, &mut bytes);
        rejection(&bytes)
    };
    assert!(altered(8).contains("format version 2"));
    assert!(altered(HEADER_BYTES + 24).contains("unknown compression"));
    assert_eq!(rejection(b"hfbackup"), "not a holdfast change file");
}

#[test]
fn lease_has_the_time_that_it_had_left_at_the_target() {
    let remaining = |lease: LeaseState, revision, time_ms| {
        lease.record_at(revision, time_ms).map(|record| record.remaining_ms)
    };
    assert_eq!(remaining(LEASE, 8, TIME_MS), Some(90_000));
    assert_eq!(remaining(LEASE, 8, 0), Some(3_600_000));
    assert_eq!(remaining(LeaseState { ttl_s: 60, ..LEASE }, 8, 2 * TIME_MS), Some(60_000));
    let ended = LeaseState { ended_revision: 9, ..LEASE };
    assert_eq!([8, 9].map(|at| remaining(ended, at, TIME_MS)), [Some(90_000), None]);
    for (ttl_s, remaining_ms) in [(10, 0), (10, 10_000), (100, 0), (100, 5)] {
        let record = LeaseRecord { id: 1, ttl_s, remaining_ms };
        assert_eq!(LeaseState::from_record(&record, TIME_MS).record_at(8, TIME_MS), Some(record));
    }
}

#[test]
fn changes_decode_corpus_yields_changes_or_an_error() {
    support::corpus::replay("changes_decode", 4, super::fuzzing::changes_decode);
}

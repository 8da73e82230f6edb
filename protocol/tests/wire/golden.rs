//! Checks that the wire format is stable, with one golden file per message.
//!
//! `HOLDFAST_REWRITE_GOLDEN=1 cargo test -p holdfast-protocol --test wire golden` rewrites the
//! files. Review the change, and update `docs/reference/protocol.md` in the same commit.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::{env, fs};

use crate::document::KINDS;
use crate::samples::{self, REQUEST_ID};
use bytes::BytesMut;
use protocol::frame;

fn golden_dir() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/golden")
}

#[test]
fn every_message_has_its_golden_bytes() {
    let rewrite = env::var_os("HOLDFAST_REWRITE_GOLDEN").is_some();
    for (name, message) in samples::all() {
        let path = golden_dir().join(format!("{name}.bin"));
        let encoded = message.encode();
        if rewrite {
            fs::write(&path, &encoded).unwrap();
        }
        let golden = fs::read(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        assert_eq!(golden, encoded, "{name}");

        let mut wire = BytesMut::from(&golden[..]);
        let frame = frame::decode(&mut wire, u32::MAX).unwrap().expect("the file is one frame");
        assert!(wire.is_empty(), "{name}: the file is one frame");
        assert_eq!(frame.header.request_id, REQUEST_ID);
        assert_eq!(message.decode_like(frame.header.kind, frame.body), Ok(message), "{name}");
    }
}

#[test]
fn every_golden_file_belongs_to_a_message() {
    let known: BTreeSet<String> =
        samples::all().into_iter().map(|(name, _)| format!("{name}.bin")).collect();
    assert_eq!(known.len(), samples::all().len(), "names are unique");
    for entry in fs::read_dir(golden_dir()).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        assert!(known.contains(&name), "{name} belongs to no message");
    }
}

#[test]
fn every_kind_of_frame_has_a_sample() {
    let sampled: BTreeSet<u8> =
        samples::all().iter().map(|(_, message)| message.encode()[12]).collect();
    assert_eq!(sampled, KINDS.into_iter().map(|(kind, _)| kind).collect());
}

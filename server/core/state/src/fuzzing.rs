//! The bodies of the fuzz targets `snapshot_decode` and `state_machine`, and the reference model,
//! command generator and harness that they share with the tests. Requires the `simulated` feature.
//!
//! The model is an independent oracle: this module uses only the public interface of the crate.
#![expect(clippy::unwrap_used, reason = "a panic fails the test")]
#![expect(clippy::wildcard_enum_match_arm, reason = "tests match what they expect")]

pub mod backfill;
pub mod budgets;
pub mod generator;
pub mod harness;
pub mod model;
pub mod trial;

use bytes::{Bytes, BytesMut};

use self::generator::{Clients, Random, Spread};
use self::harness::{Download, Node, checkpoint, forge_header, restore, snapshot};
use self::trial::{Trial, overlapping_deletes};
use crate::{
    EntryBuilder, EntryReader, Expander, RestoreError, Restorer, Run, RunSize, SCALE_LEVEL, State,
    encode_command_ref, encode_raise,
};

const FEW: Spread = Spread { keys: 8, sessions: 4, locks: 3, tokens: 12 };
const MANY: Spread = Spread { keys: 250, sessions: 40, locks: 20, tokens: 100 };

/// The input length limit. Longer inputs add no coverage.
const BYTES_MAX: usize = 4_096;

/// Restores arbitrary bytes as a local checkpoint or a peer's snapshot. The result must be an
/// error, or a state that has a correct hash and serializes to the same bytes. From version 5, a
/// state has several encodings, so it must only restore from its own bytes again.
///
/// The first byte selects the source, whether the header's checksum and hash are forged to match,
/// and the piece size. The other bytes are also decoded as a run.
pub fn snapshot_decode(data: &[u8]) {
    let Some((how, bytes)) = data.split_first() else { return };
    read_run(bytes);
    let (is_own, is_forged) = (how & 1 == 0, how & 2 == 0);
    let piece_bytes = match how >> 2 {
        0 => usize::MAX,
        count => usize::from(count),
    };
    let read = |bytes: &[u8]| {
        if is_own {
            read_checkpoint(bytes, piece_bytes)
        } else {
            read_peer_snapshot(bytes, piece_bytes)
        }
    };
    let mut bytes = bytes.to_vec();
    if is_forged && let Some(stated) = bytes.get(88..104).filter(|_| bytes.len() >= 112) {
        let stated = u128::from_le_bytes(stated.try_into().unwrap());
        forge_header(&mut bytes, stated);
        // If the restorer rejects the header's total size of large values, write the size that it
        // found into the header, so that the restorer reaches its later checks.
        if let Err(RestoreError::LocatedBytes { found, .. }) = read(&bytes) {
            bytes[80..88].copy_from_slice(&found.to_le_bytes());
            forge_header(&mut bytes, stated);
        }
        if let Err(RestoreError::Hash { found, .. }) = read(&bytes) {
            forge_header(&mut bytes, found);
            assert_eq!(read(&bytes), Ok(()), "only the hash was wrong");
        }
    }
    read(&bytes).ok();
}

/// A run that decodes must yield the same changes after it was sent to a peer.
fn read_run(bytes: &[u8]) {
    Run::decode(bytes.to_vec().into()).and_then(Run::into_whole).ok();
    let Ok(run) = Run::decode(bytes.to_vec().into()) else { return };
    let size = RunSize { changes: 8, record_bytes_max: 4_096 };
    let (selected, requests) = run.select(&(run.start()..run.end()), size);
    let values: Vec<_> =
        requests.iter().map(|it| vec![0; it.value_bytes as usize].into()).collect();
    let sent = Run::decode(run.for_peer(&selected, &values)).unwrap();
    assert_eq!(sent.start()..sent.end(), selected);
    for (sent, own) in sent.changes_after(run.start()).zip(run.changes_after(run.start())) {
        assert_eq!((sent.revision, sent.key), (own.revision, own.key));
    }
}

fn read_checkpoint(bytes: &[u8], piece_bytes: usize) -> Result<(), RestoreError> {
    let (mut expander, mut restorer) = (Expander::default(), Restorer::new());
    let mut is_state = true;
    for piece in bytes.chunks(piece_bytes) {
        is_state = is_state && expander.push(piece, &mut Vec::new()).is_ok();
        restorer.push(piece)?;
    }
    let state = restorer.finish()?;
    assert!(is_state, "a restorable checkpoint must be expandable");
    check_state(&state);
    let written = checkpoint(&state);
    if written != bytes {
        assert!(state.level() >= SCALE_LEVEL);
        let mut restorer = Restorer::new();
        restorer.push(&written).unwrap();
        assert_eq!(restorer.finish().unwrap().hash_history(), state.hash_history());
    }
    Ok(())
}

fn read_peer_snapshot(bytes: &[u8], piece_bytes: usize) -> Result<(), RestoreError> {
    let mut download = Download::default();
    for piece in bytes.chunks(piece_bytes) {
        download.push(piece)?;
    }
    let node = download.finish()?;
    check_state(&node.state);
    let written = snapshot(&node);
    if written != bytes {
        assert!(node.state.level() >= SCALE_LEVEL);
        assert!(snapshot(&restore(&written)) == written);
    }
    assert!(snapshot(&read_with_a_restart(bytes, piece_bytes)) == written);
    apply_more(node);
    Ok(())
}

/// Restores a valid snapshot with a process restart halfway through.
fn read_with_a_restart(bytes: &[u8], piece_bytes: usize) -> Node {
    let mut download = Download::default();
    for piece in bytes[..bytes.len() / 2].chunks(piece_bytes) {
        download.push(piece).unwrap();
    }
    let upto = download.restart();
    for piece in bytes[upto..].chunks(piece_bytes) {
        download.push(piece).unwrap();
    }
    download.finish().unwrap()
}

fn check_state(state: &State) {
    assert_eq!(state.hash(), state.recompute_hash());
}

/// Checks that a restored state can apply further entries and take a snapshot.
fn apply_more(mut node: Node) {
    let mut clients = Clients::new(1, FEW);
    for _ in 0..10 {
        clients.observe(&node.state);
        node.apply(&clients.entry(6));
    }
    snapshot(&node);
}

/// Uses the bytes either to choose commands for a node, a replica and the model, which must agree,
/// or as a raw entry, or as noise in a peer's history.
pub fn state_machine(data: &[u8]) {
    let Some((mode, bytes)) = data.split_first() else { return };
    let bytes = &bytes[..bytes.len().min(BYTES_MAX)];
    if *mode == u8::MAX {
        overlapping_deletes::run(&mut Random::of_bytes(bytes), bytes.len() / 8);
        return;
    }
    let spread = match mode % 3 {
        0 => FEW,
        1 => MANY,
        _ if mode & 0x80 != 0 => return backfill::receive_corrupt(bytes, FEW),
        _ => return apply_any(bytes),
    };
    let mut trial = Trial::new(Clients::choosing(Random::of_bytes(bytes), spread));
    while !trial.clients.random.is_over() {
        trial.step();
    }
    trial.finish();
}

/// Checks that an arbitrary payload is applied completely or not at all, and that its encoding is
/// canonical.
fn apply_any(payload: &[u8]) {
    let mut node = Node::new();
    let mut clients = Clients::new(2, FEW);
    for _ in 0..10 {
        node.apply(&clients.entry(6));
    }
    let (hash, applied) = (node.state.hash(), node.state.applied_index());
    let mut out = Vec::new();
    let result = node.apply_payload(applied + 1, &Bytes::copy_from_slice(payload), &mut out);
    assert_eq!(node.state.hash(), node.state.recompute_hash());
    if result.is_ok() {
        assert!(reencode(payload) == payload);
    } else {
        assert!(out.is_empty());
        assert_eq!((node.state.hash(), node.state.applied_index()), (hash, applied));
    }
}

fn reencode(payload: &[u8]) -> Bytes {
    let reader = EntryReader::open(payload).unwrap();
    if let Some(level) = reader.raises_to() {
        return encode_raise(reader.time_ms(), level);
    }
    let mut builder = EntryBuilder::new();
    builder.begin(reader.time_ms());
    for decoded in reader.commands() {
        let mut encoded = BytesMut::new();
        encode_command_ref(decoded.origin, &decoded.command, &mut encoded);
        builder.push(&encoded);
    }
    builder.finish()
}

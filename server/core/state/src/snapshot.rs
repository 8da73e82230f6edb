//! Serializes the state through a point-in-time view, while applying continues.
//!
//! The stream has a header with scalars and counts, followed by all consumers, sessions, leases,
//! locks, keys, logs, retained changes and runs, each kind in order. A view consists of copy-on-write
//! clones, which cost nothing until the state changes. It omits the changes that runs hold.
//!
//! The stream has two forms. A checkpoint stores each large value as a location in this node's log,
//! and from version 5 packs its keys and changes into blocks. A snapshot for a peer has plain
//! records that embed every value; [`Expander`] produces it from a checkpoint, and equal states
//! produce identical snapshots on all replicas that have packed the same extents.
//!
//! Only the header has its own checksum. Values carry theirs, the state hash covers all items, and
//! the storage and transport layers checksum the stream in blocks.

use std::collections::BTreeSet;
use std::mem;
use std::ops::ControlFlow;

use engine::tree::{CompactKey, Drain, StoredKey, Tree};

use mutant::Mutant;

use crate::consumers::Consumers;
use crate::deferred_drop::DeferredDrop;
use crate::feed::directory::Runs;
use crate::item::{Item, hash_key};
use crate::lease::Lease;
use crate::lock::{Lock, Locks, hash_with_claims};
use crate::logs::Logs;
use crate::metadata::Metadata;
use crate::record_size;
use crate::session::{Session, Sessions};
use crate::session_key::session_of_key;
use crate::store::Store;
use changes::ChangesView;
use packed::{Entry, EntryWriter};
use records::{Framing, Header, Kind};

pub(crate) mod bitmap;
mod changes;
mod expand;
pub(crate) mod packed;
pub(crate) mod records;
pub use expand::{Expander, Piece};
pub use records::SNAPSHOT_VERSION;

/// The first pass over a change takes about as long as encoding this many bytes.
const MEASURED_CHANGE_BYTES: usize = 32;

/// Whether the checkpoint being written has more bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ViewProgress {
    /// More bytes follow.
    More,
    /// All bytes of the checkpoint have been returned.
    Done,
}

/// A point-in-time copy of the state that is being written as a checkpoint. It also tracks how much
/// has been written. It shares no lock with the state, so any thread may encode it.
#[derive(Clone)]
pub struct View {
    stage: Stage,
    framing: Framing,
    consumers: Consumers,
    metadata: Metadata,
    sessions: Tree<Session>,
    leases: Tree<Lease>,
    locks: Tree<Lock>,
    keys: Drain<Item, CompactKey>,
    logs: Logs,
    changes: ChangesView,
    runs: Runs,
    entries: EntryWriter,
    bytes_max: u64,
    covered_bytes: u64,
    /// The log files (slots) that hold the checkpoint's large values.
    slots: Vec<u32>,
    /// The expected hash sum of the items that have not been written yet. Each written item's hash
    /// is subtracted, so the sum ends at 0 unless an item is corrupt.
    left: u128,
    /// Whether a small value that is stored in memory (inline), and was written to the checkpoint,
    /// did not match its checksum.
    is_corrupt: bool,
    /// The key at which streaming of the current table resumes.
    next_key: Vec<u8>,
    /// Encoded bytes that did not fit in the output of an earlier call to `next`. `spilled` counts
    /// how many of them have been returned since.
    spill: Vec<u8>,
    spilled: usize,
}

#[derive(Clone, Copy)]
enum Stage {
    /// The header waits for the size of the history.
    Measuring(Header),
    Header(Header),
    Sessions,
    Leases,
    Locks,
    Keys,
    Logs,
    Changes,
    Runs,
    Done,
}

/// The tables that a view copies.
#[derive(Clone, Copy)]
pub(crate) struct Tables<'a> {
    pub(crate) store: &'a Store,
    pub(crate) consumers: &'a Consumers,
    pub(crate) metadata: &'a Metadata,
    pub(crate) sessions: &'a Sessions,
    pub(crate) locks: &'a Locks,
    pub(crate) runs: &'a Runs,
}

impl View {
    /// Clones the tables copy-on-write. `items_hash` is their contribution to the state hash, and
    /// `bytes_max` an upper bound on the size of the checkpoint.
    pub(crate) fn new(
        header: Header,
        bytes_max: u64,
        items_hash: u128,
        tables: Tables<'_>,
    ) -> View {
        let Tables { store, consumers, metadata, sessions, locks, runs } = tables;
        let held_from = header.history_bounds.map_or(0, |bounds| bounds.held_from);
        View {
            framing: header.framing(),
            stage: Stage::Measuring(header),
            consumers: consumers.clone(),
            metadata: metadata.clone(),
            sessions: sessions.table.clone(),
            leases: sessions.leases.table.clone(),
            locks: locks.table.clone(),
            keys: store.keys.view().drain(),
            logs: store.logs.clone(),
            changes: ChangesView::of(store.history.as_ref(), held_from),
            runs: runs.clone(),
            entries: EntryWriter::new(header.framing()),
            bytes_max,
            covered_bytes: 0,
            slots: value_slots(store, runs),
            left: items_hash,
            is_corrupt: false,
            next_key: Vec::new(),
            spill: Vec::new(),
            spilled: 0,
        }
    }

    /// Returns the log slots (log files) that store the checkpoint's large values.
    pub fn slots(&self) -> &[u32] {
        &self.slots
    }

    /// Returns an upper bound on the size of the checkpoint.
    pub fn bytes_max(&self) -> u64 {
        self.bytes_max
    }

    /// Returns the part of [`View::bytes_max`] that is due to the items encoded so far. Unlike the
    /// size of the output, it measures the progress however well the items compress.
    pub fn covered_bytes(&self) -> u64 {
        self.covered_bytes
    }

    /// Returns how much of [`State::copied_bytes`](crate::State::copied_bytes) the view has freed.
    pub fn freed_bytes(&self) -> u64 {
        self.keys.freed_bytes()
    }

    /// Covers about `bytes_max` further bytes, and appends at most that many to `out`. Any piece
    /// may be empty.
    ///
    /// Requires: `bytes_max` is not 0.
    pub fn next(&mut self, bytes_max: usize, out: &mut Vec<u8>) -> ViewProgress {
        assert!(bytes_max > 0, "a piece holds at least one byte");
        if let Stage::Measuring(header) = self.stage {
            let measured = self.changes.measure(bytes_max.div_ceil(MEASURED_CHANGE_BYTES));
            let Some(history_bytes) = measured else { return ViewProgress::More };
            self.stage = Stage::Header(Header { history_bytes, ..header });
        }
        let limit = out.len() + bytes_max;
        self.emit_spill(limit, out);
        let end = self.covered_bytes + (limit - out.len()) as u64;
        while self.covered_bytes < end && !matches!(self.stage, Stage::Done) {
            self.stage = self.step(end, out);
        }
        self.store_spill(limit, out);
        self.progress()
    }

    /// Returns whether the items written to the checkpoint match the state hash, and the values
    /// stored in memory match their checksums. Memory corruption must not reach a checkpoint,
    /// because the log before a checkpoint is discarded.
    ///
    /// Requires: [`View::next`] has returned all bytes.
    pub fn is_valid(&self) -> bool {
        assert_eq!(self.progress(), ViewProgress::Done, "the view must be completely streamed");
        self.left == 0 && !self.is_corrupt && !self.changes.is_corrupt()
    }

    /// Takes the copies of the session and lock tables once they are written. These tables change
    /// often, so releasing the copies early avoids copy-on-write costs.
    pub fn release_streamed(&mut self) -> Option<DeferredDrop> {
        let View { stage, sessions, locks, .. } = self;
        let is_past =
            matches!(stage, Stage::Keys | Stage::Logs | Stage::Changes | Stage::Runs | Stage::Done);
        let has_any = !sessions.is_empty() || !locks.is_empty();
        (is_past && has_any)
            .then(|| DeferredDrop::default().with(mem::take(sessions)).with(mem::take(locks)))
    }

    pub(crate) fn into_deferred_drop(self) -> DeferredDrop {
        let View { sessions, leases, locks, keys, logs, changes, .. } = self;
        let trees = DeferredDrop::default().with(sessions).with(leases).with(locks);
        logs.dismantle_into(trees).with_drain(keys).with_changes(changes.into_changes())
    }

    /// Encodes records of the current stage until `covered_bytes` reaches `end` or the stage ends.
    /// Returns the stage to continue with.
    fn step(&mut self, end: u64, out: &mut Vec<u8>) -> Stage {
        let (framing, next_key, covered) =
            (self.framing, &mut self.next_key, &mut self.covered_bytes);
        // Appends a plain record, and returns whether the step may continue.
        let mut put = |kind: Kind, out: &mut Vec<u8>, encode: &dyn Fn(&mut Vec<u8>)| {
            let start = out.len();
            framing.put(kind, out, encode);
            *covered += (out.len() - start) as u64;
            *covered < end
        };
        let (flow, next) = match self.stage {
            Stage::Header(header) => {
                header.encode(out);
                for (key, value) in self.metadata.iter() {
                    put(Kind::Metadata, out, &|out| records::encode_metadata(key, value, out));
                }
                for (name, revision) in self.consumers.iter() {
                    put(Kind::Consumer, out, &|out| records::encode_consumer(name, revision, out));
                }
                (ControlFlow::Continue(()), Stage::Sessions)
            }
            Stage::Sessions => {
                let flow = stream(&self.sessions, next_key, |key, session| {
                    let id = session_of_key(key);
                    self.left = self.left.wrapping_sub(session.hash_with_window(id));
                    put(Kind::Session, out, &|out| records::encode_session(id, session, out))
                });
                (flow, Stage::Leases)
            }
            Stage::Leases => {
                let flow = stream(&self.leases, next_key, |key, lease| {
                    let session = session_of_key(key);
                    self.left = self.left.wrapping_sub(lease.hash(session));
                    put(Kind::Lease, out, &|out| records::put_words(lease.to_words(session), out))
                });
                (flow, Stage::Locks)
            }
            Stage::Locks => {
                let flow = stream(&self.locks, next_key, |name, lock| {
                    self.left = self.left.wrapping_sub(hash_with_claims(name, lock));
                    let encode = |out: &mut Vec<u8>| records::encode_lock(framing, name, lock, out);
                    mutant::is(Mutant::SnapshotWithoutLocks) || put(Kind::Lock, out, &encode)
                });
                (flow, Stage::Keys)
            }
            Stage::Keys => (self.stream_keys(end, out), Stage::Logs),
            Stage::Logs => {
                let mut records = self.logs.records_from(next_key);
                records.find(|&(log, record)| {
                    self.left = self.left.wrapping_sub(record.hash(log));
                    self.is_corrupt |= !record.is_valid();
                    !put(record.kind(), out, &|out| record.encode(log, out))
                });
                let next = records.next().map(|(log, record)| record.place(log).to_vec());
                let flow =
                    next.as_ref().map_or(ControlFlow::Continue(()), |_| ControlFlow::Break(()));
                *next_key = next.unwrap_or_default();
                (flow, Stage::Changes)
            }
            Stage::Changes => (
                self.changes.stream(&mut self.entries, &mut self.covered_bytes, end, out),
                Stage::Runs,
            ),
            Stage::Runs => {
                let flow = stream(self.runs.trusted(), next_key, |_, run| {
                    put(Kind::Run, out, &|out| run.encode(true, out))
                });
                for run in self.runs.distrusted().iter().filter(|_| flow.is_continue()) {
                    put(Kind::Run, out, &|out| run.encode(false, out));
                }
                (flow, Stage::Done)
            }
            Stage::Measuring(_) | Stage::Done => unreachable!("the stage has no records"),
        };
        if flow.is_break() { self.stage } else { next }
    }

    /// Encodes whole leaves until `covered_bytes` reaches `end`. Returns `Continue` after the last.
    fn stream_keys(&mut self, end: u64, out: &mut Vec<u8>) -> ControlFlow<()> {
        let prefix_bytes = self.framing.prefix_bytes() as u64;
        while self.covered_bytes < end {
            let had_leaf = self.keys.visit_leaf(|key, item| {
                let key = &*key.bytes();
                self.left = self.left.wrapping_sub(item.hash(hash_key(key)));
                self.is_corrupt |= !item.is_valid();
                self.covered_bytes += prefix_bytes + record_size::item_bytes(key.len(), item);
                self.entries.put(Entry::Key(key, item), out);
            });
            if !had_leaf {
                self.entries.flush(Kind::KeyBlock, out);
                return ControlFlow::Continue(());
            }
        }
        ControlFlow::Break(())
    }

    fn emit_spill(&mut self, limit: usize, out: &mut Vec<u8>) {
        let rest = &self.spill[self.spilled..];
        let given = rest.len().min(limit - out.len());
        out.extend_from_slice(&rest[..given]);
        self.spilled += given;
    }

    /// Moves the bytes beyond `limit` from `out` into `spill`, so that the next call returns them.
    fn store_spill(&mut self, limit: usize, out: &mut Vec<u8>) {
        if self.spilled == self.spill.len() {
            self.spill.clear();
            self.spilled = 0;
        }
        if out.len() > limit {
            assert!(self.spill.is_empty(), "earlier spilled bytes are emitted first");
            self.spill.extend_from_slice(&out[limit..]);
            out.truncate(limit);
        }
    }

    fn progress(&self) -> ViewProgress {
        if matches!(self.stage, Stage::Done) && self.spill.is_empty() {
            ViewProgress::Done
        } else {
            ViewProgress::More
        }
    }
}

/// Calls `emit` for each item of `tree`, starting at `next_key`. If `emit` returns `false`, stores
/// the resume position in `next_key` and returns `Break`. At the end of the tree, clears `next_key`
/// and returns `Continue`.
fn stream<V: Clone, K: StoredKey>(
    tree: &Tree<V, K>,
    next_key: &mut Vec<u8>,
    mut emit: impl FnMut(&[u8], &V) -> bool,
) -> ControlFlow<()> {
    let mut items = tree.range(next_key, None).map(|(key, item)| (K::bytes_of(key), item));
    let last = items.find(|(key, item)| !emit(key, item));
    next_key.clear();
    let Some((key, _)) = last else { return ControlFlow::Continue(()) };
    next_key.extend_from_slice(&key);
    next_key.push(0);
    ControlFlow::Break(())
}

/// Returns the log slots (log files) that store current values, values of old revisions or runs.
fn value_slots(store: &Store, runs: &Runs) -> Vec<u32> {
    let live = store.keys.live().slots().chain(store.logs.totals.live.slots());
    let superseded = store.history.iter().flat_map(|history| history.slots().slots());
    let feed = runs.slots().filter(|_| !mutant::is(Mutant::RunSlotsNotListed));
    live.chain(superseded).chain(feed).collect::<BTreeSet<_>>().into_iter().collect()
}

//! Serializes the state through a point-in-time view, while applying continues.
//!
//! The stream has a header with scalars and counts, followed by all consumers, sessions, locks,
//! keys and retained changes, each kind in order. A view consists of copy-on-write clones, which
//! cost nothing until the state changes.
//!
//! The stream has two forms. A checkpoint stores each large value as a location in this node's log.
//! A snapshot for a peer embeds every value; [`Expander`] produces it from a checkpoint, and equal
//! states produce identical snapshots on all replicas.
//!
//! Only the header has its own checksum. Values carry theirs, the state hash covers all items, and
//! the storage and transport layers checksum the stream in blocks.

use std::collections::BTreeSet;
use std::mem;
use std::ops::ControlFlow;

use engine::tree::Tree;

use crate::State;
use crate::consumers::Consumers;
use crate::deferred_drop::DeferredDrop;
use crate::history::History;
use crate::item::{Item, hash_key};
use crate::lock::{Lock, hash_with_claims};
use crate::mutant::{self, Mutant};
use crate::session::{Session, id_of};

mod changes;
mod expand;
pub(crate) mod records;
use changes::ChangesView;
pub use expand::{Expander, Piece};
pub use records::SNAPSHOT_VERSION;
use records::{Counts, Framing, Header, HistoryBounds, Kind};

/// Whether a view has more bytes to stream.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ViewProgress {
    /// More bytes follow.
    More,
    /// The view is completely streamed.
    Done,
}

/// An open view: a point-in-time copy of the state, and the position of the stream.
#[derive(Clone)]
pub(crate) struct View {
    stage: Stage,
    framing: Framing,
    consumers: Consumers,
    sessions: Tree<Session>,
    locks: Tree<Lock>,
    keys: Tree<Item>,
    changes: ChangesView,
    /// The log slots that store the view's values.
    slots: Vec<u32>,
    /// The expected hash sum of the items that are not yet streamed. It ends at 0 unless an item is
    /// corrupt.
    left: u128,
    /// Whether a streamed inline value did not match its checksum.
    is_corrupt: bool,
    /// The key at which streaming of the current table resumes.
    next_key: Vec<u8>,
    /// Encoded bytes that did not fit in the last piece. The first `spilled` of them are already
    /// emitted.
    spill: Vec<u8>,
    spilled: usize,
}

#[derive(Clone, Copy)]
enum Stage {
    Header(Header),
    Sessions,
    Locks,
    Keys,
    Changes,
    Done,
}

impl State {
    /// Opens a view of the state at the current applied index. The view uses memory only for data
    /// that changes while it is open.
    ///
    /// Requires: no view is open, no change is [untrimmed](State::untrimmed), and no entry is
    /// [partially applied](State::is_within_entry).
    pub fn view_begin(&mut self) {
        assert!(self.view.is_none(), "only one view may be open");
        assert!(!self.is_within_entry(), "a view cannot start within an entry");
        assert_eq!(self.untrimmed(), 0, "a view must not contain compacted changes");
        let header = self.header();
        self.view = Some(View {
            framing: header.framing(),
            stage: Stage::Header(header),
            consumers: self.consumers.clone(),
            sessions: self.sessions.table.clone(),
            locks: self.locks.table.clone(),
            keys: self.store.keys.view(),
            changes: ChangesView::of(self.store.history.as_ref()),
            slots: self.value_slots(),
            left: self.hash_items(),
            is_corrupt: false,
            next_key: Vec::new(),
            spill: Vec::new(),
            spilled: 0,
        });
    }

    /// Returns the log slots that store the view's values.
    ///
    /// Requires: a view is open.
    pub fn view_slots(&self) -> &[u32] {
        &self.view.as_ref().expect("a view is open").slots
    }

    /// Appends up to `bytes_max` further bytes of the view to `out`. The last piece may be empty.
    ///
    /// Requires: a view is open, and `bytes_max` is not 0.
    pub fn view_next(&mut self, bytes_max: usize, out: &mut Vec<u8>) -> ViewProgress {
        assert!(bytes_max > 0, "a piece holds at least one byte");
        let view = self.view.as_mut().expect("a view is open");
        let limit = out.len() + bytes_max;
        view.emit_spill(limit, out);
        while out.len() < limit && !matches!(view.stage, Stage::Done) {
            view.stage = view.step(limit, out);
        }
        view.store_spill(limit, out);
        view.progress()
    }

    /// Returns whether the streamed items match the state hash. Memory corruption must not reach a
    /// checkpoint, because the log before a checkpoint is discarded.
    ///
    /// Requires: a view is open and completely streamed.
    pub fn view_is_valid(&self) -> bool {
        let view = self.view.as_ref().expect("a view is open");
        assert_eq!(view.progress(), ViewProgress::Done, "the view must be completely streamed");
        view.left == 0 && !view.is_corrupt
    }

    /// Takes the sessions and locks out of the view once they are streamed, for dropping in steps.
    /// They change often, and releasing them early avoids copy-on-write costs.
    pub fn view_release_streamed(&mut self) -> Option<DeferredDrop> {
        let View { stage, sessions, locks, .. } = self.view.as_mut()?;
        let is_past = matches!(stage, Stage::Keys | Stage::Changes | Stage::Done);
        let has_any = !sessions.is_empty() || !locks.is_empty();
        (is_past && has_any)
            .then(|| DeferredDrop::default().with(mem::take(sessions)).with(mem::take(locks)))
    }

    /// Closes the view, even if it is not completely streamed, and returns its trees for dropping
    /// in steps. Returns `None` if no view is open.
    pub fn view_end(&mut self) -> Option<DeferredDrop> {
        let View { sessions, locks, keys, changes, .. } = self.view.take()?;
        let trees = DeferredDrop::default().with(sessions).with(locks).with(keys);
        Some(trees.with_changes(changes.into_changes()))
    }

    /// Returns an upper bound on the size of a view opened now, which is exact without history.
    /// Scans the sessions and locks, but not the keys.
    pub fn view_bytes_estimate(&self) -> u64 {
        let sessions =
            self.sessions.table.iter().map(|(_, session)| records::session_bytes(session));
        let consumers = self.consumers.iter().map(|(name, _)| records::consumer_bytes(name));
        let header = self.header();
        let lock_bytes =
            |(name, lock): (&[u8], &Lock)| records::lock_bytes(header.framing(), name, lock);
        let locks = self.locks.table.iter().map(lock_bytes);
        let heads =
            (header.counts.sum() - header.counts.changes) * header.framing().prefix_bytes() as u64;
        let changes = self.store.history.as_ref().map_or(0, History::encoded_bytes_max);
        let others = sessions.sum::<u64>() + locks.sum::<u64>() + consumers.sum::<u64>();
        let others = others + heads + changes;
        header.bytes() as u64 + others + self.store.keys.encoded_bytes()
    }

    /// Returns the log slots that store current or superseded values.
    fn value_slots(&self) -> Vec<u32> {
        let live = self.store.keys.live().slots();
        let superseded = self.store.history.iter().flat_map(|history| history.slots().slots());
        live.chain(superseded).collect::<BTreeSet<_>>().into_iter().collect()
    }

    fn header(&self) -> Header {
        let history = self.store.history.as_ref();
        Header {
            level: self.level,
            applied_index: self.applied_index - u64::from(mutant::is(Mutant::IndexApart)),
            time_ms: self.time_ms,
            revision: self.store.revision,
            grants: self.locks.grants,
            sessions_opened: self.sessions.opened,
            counts: Counts {
                consumers: self.consumers.len() as u64,
                sessions: self.sessions.table.len(),
                locks: self.locks.table.len(),
                keys: self.store.keys.len(),
                changes: history.map_or(0, History::len),
            },
            located_bytes: self.store.keys.located_bytes()
                + history.map_or(0, History::located_bytes),
            hash: self.hash(),
            history_bounds: history.map(|history| HistoryBounds {
                floor: history.floor(),
                kept_from: history.kept_from(),
            }),
        }
    }
}

impl View {
    /// Encodes records of the current stage until `out` reaches `limit` or the stage ends. Returns
    /// the stage to continue with.
    fn step(&mut self, limit: usize, out: &mut Vec<u8>) -> Stage {
        let (framing, next_key) = (self.framing, &mut self.next_key);
        let (flow, next) = match self.stage {
            Stage::Header(header) => {
                header.encode(out);
                for (name, revision) in self.consumers.iter() {
                    let encode = |out: &mut Vec<u8>| records::encode_consumer(name, revision, out);
                    framing.put(Kind::Consumer, out, encode);
                }
                (ControlFlow::Continue(()), Stage::Sessions)
            }
            Stage::Sessions => {
                let flow = stream(&self.sessions, next_key, |key, session| {
                    let id = id_of(key);
                    self.left = self.left.wrapping_sub(session.hash_with_window(id));
                    framing
                        .put(Kind::Session, out, |out| records::encode_session(id, session, out));
                    out.len() < limit
                });
                (flow, Stage::Locks)
            }
            Stage::Locks => {
                let flow = stream(&self.locks, next_key, |name, lock| {
                    self.left = self.left.wrapping_sub(hash_with_claims(name, lock));
                    let encode = |out: &mut Vec<u8>| records::encode_lock(framing, name, lock, out);
                    if !mutant::is(Mutant::SnapshotWithoutLocks) {
                        framing.put(Kind::Lock, out, encode);
                    }
                    out.len() < limit
                });
                (flow, Stage::Keys)
            }
            Stage::Keys => {
                let flow = stream(&self.keys, next_key, |key, item| {
                    self.left = self.left.wrapping_sub(item.hash(hash_key(key)));
                    self.is_corrupt |= !item.is_valid();
                    self.changes.pass_key(item);
                    framing.put(Kind::Key, out, |out| records::encode_item(key, item, out));
                    out.len() < limit
                });
                (flow, Stage::Changes)
            }
            Stage::Changes => (self.changes.stream(&self.keys, limit, out), Stage::Done),
            Stage::Done => (ControlFlow::Continue(()), Stage::Done),
        };
        if flow.is_break() { self.stage } else { next }
    }

    fn emit_spill(&mut self, limit: usize, out: &mut Vec<u8>) {
        let rest = &self.spill[self.spilled..];
        let given = rest.len().min(limit - out.len());
        out.extend_from_slice(&rest[..given]);
        self.spilled += given;
    }

    /// Moves the bytes beyond `limit` from `out` into the spill buffer.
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

/// Passes the items from `next_key` on to `emit` until it returns `false`, and stores the resume
/// position in `next_key`. Returns `Continue` at the end of the tree, with `next_key` reset for the
/// next tree.
fn stream<V: Clone>(
    tree: &Tree<V>,
    next_key: &mut Vec<u8>,
    mut emit: impl FnMut(&[u8], &V) -> bool,
) -> ControlFlow<()> {
    let last = tree.range(next_key, None).find(|(key, item)| !emit(key, item));
    next_key.clear();
    let Some((key, _)) = last else { return ControlFlow::Continue(()) };
    next_key.extend_from_slice(key);
    next_key.push(0);
    ControlFlow::Break(())
}

//! The bytes of a snapshot, and the view that streams them while the state goes on.
//!
//! A header with the scalars and the counts, then every reader, every session, every lock, every key and every change that history
//! keeps, each kind in order. All of them are streamed from views, which cost nothing until the state changes.
//!
//! There are two forms. In a checkpoint a value that lies in the log is a location, which means
//! something on this node alone. A snapshot for others holds every value; [`Expander`] makes one of
//! a checkpoint, and the same state gives the same snapshot on every replica.
//!
//! The stream holds no checksum of its own besides the header's: values carry theirs, the state
//! hash covers all items, and whoever stores or sends the bytes guards them in blocks.

use super::State;
use super::history::History;
use super::item::{Item, hash_key};
use super::lock::{Lock, hash_whole};
use super::readers::Readers;
use super::remains::Remains;
use super::session::{Session, id_of};
use crate::mutant::{self, Mutant};
use engine::tree::Tree;
use std::collections::BTreeSet;
use std::mem;
use std::ops::ControlFlow;

mod changes;
mod expand;
pub(super) mod records;
pub use expand::{Expander, Piece};
pub use records::SNAPSHOT_VERSION;

use changes::ChangesView;
use records::{Counts, Framing, Header, Kind, Past};

/// How far a view has been streamed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ViewProgress {
    /// More bytes follow.
    More,
    /// The last byte has been given.
    Done,
}

/// An open view: the state as it was, and where the stream stands.
#[derive(Clone)]
pub(super) struct View {
    stage: Stage,
    framing: Framing,
    readers: Readers,
    sessions: Tree<Session>,
    locks: Tree<Lock>,
    keys: Tree<Item>,
    changes: ChangesView,
    /// The slots that hold their values.
    slots: Vec<u32>,
    /// What the hashes of the items that were not streamed come to, by the state's hash.
    left: u128,
    /// An item is not what it says itself.
    is_rotten: bool,
    /// The first of its kind that was not streamed may be this one.
    next_key: Vec<u8>,
    /// Encoded bytes that did not fit the last piece; given from `spilled` on.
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
    /// Opens a view of the state at exactly the current applied index. It costs memory only for
    /// what changes while it is open.
    ///
    /// Requires: no view is open, nothing is [left to trim](State::untrimmed), and no entry [half done](State::is_within_entry).
    pub fn view_begin(&mut self) {
        assert!(self.view.is_none(), "one view at a time");
        assert!(!self.is_within_entry(), "no index stands for a part of an entry");
        assert_eq!(self.untrimmed(), 0, "how far a node has dropped old changes must not show");
        let header = self.header();
        self.view = Some(View {
            framing: header.framing(),
            stage: Stage::Header(header),
            readers: self.readers.clone(),
            sessions: self.sessions.table.clone(),
            locks: self.locks.table.clone(),
            keys: self.store.keys.view(),
            changes: ChangesView::of(self.store.history.as_ref()),
            slots: self.value_slots(),
            left: self.hash_items(),
            is_rotten: false,
            next_key: Vec::new(),
            spill: Vec::new(),
            spilled: 0,
        });
    }

    /// The slots that hold values of the view.
    ///
    /// Requires: a view is open.
    pub fn view_slots(&self) -> &[u32] {
        &self.view.as_ref().expect("view_begin comes before view_slots").slots
    }

    /// Appends the next bytes of the view to `out`, at most `bytes_max` of them. The last piece may
    /// be empty.
    ///
    /// Requires: a view is open, and `bytes_max` is not 0.
    pub fn view_next(&mut self, bytes_max: usize, out: &mut Vec<u8>) -> ViewProgress {
        assert!(bytes_max > 0, "a piece holds at least one byte");
        let view = self.view.as_mut().expect("view_begin comes before view_next");
        let limit = out.len() + bytes_max;
        view.give_spill(limit, out);
        while out.len() < limit && !matches!(view.stage, Stage::Done) {
            view.stage = view.step(limit, out);
        }
        view.keep_spill(limit, out);
        view.progress()
    }

    /// Whether what was streamed is what the state's hash stands for. A bit that has flipped in memory must not get into a
    /// checkpoint: the log before it goes.
    ///
    /// Requires: a view is open, and all of it was streamed.
    pub fn view_is_sound(&self) -> bool {
        let view = self.view.as_ref().expect("view_begin comes before view_is_sound");
        assert_eq!(view.progress(), ViewProgress::Done, "only the whole of it can be compared");
        view.left == 0 && !view.is_rotten
    }

    /// Takes the sessions and locks out of the view once they are streamed, to be dropped in steps: they are changed all the
    /// time, and need not be copied for it any more.
    pub fn view_remains(&mut self) -> Option<Remains> {
        let View { stage, sessions, locks, .. } = self.view.as_mut()?;
        let is_past = matches!(stage, Stage::Keys | Stage::Changes | Stage::Done);
        let has_any = !sessions.is_empty() || !locks.is_empty();
        (is_past && has_any)
            .then(|| Remains::default().with(mem::take(sessions)).with(mem::take(locks)))
    }

    /// Closes the view, streamed to its end or not. Does nothing when none is open. What the view alone held is given
    /// back, to be dropped in steps.
    pub fn view_end(&mut self) -> Option<Remains> {
        let View { sessions, locks, keys, changes, .. } = self.view.take()?;
        let trees = Remains::default().with(sessions).with(locks).with(keys);
        Some(trees.with_changes(changes.into_changes()))
    }

    /// How many bytes a view begun now would stream at most: exact without history. Costs a walk over sessions and locks, not over keys.
    pub fn view_bytes_estimate(&self) -> u64 {
        let sessions =
            self.sessions.table.iter().map(|(_, session)| records::session_bytes(session));
        let readers = self.readers.iter().map(|(name, _)| records::reader_bytes(name));
        let header = self.header();
        let lock_bytes =
            |(name, lock): (&[u8], &Lock)| records::lock_bytes(header.framing(), name, lock);
        let locks = self.locks.table.iter().map(lock_bytes);
        let heads =
            (header.counts.sum() - header.counts.changes) * header.framing().head_bytes() as u64;
        let changes = self.store.history.as_ref().map_or(0, History::encoded_bytes_max);
        let others = sessions.sum::<u64>() + locks.sum::<u64>() + readers.sum::<u64>();
        let others = others + heads + changes;
        header.bytes() as u64 + others + self.store.keys.encoded_bytes()
    }

    /// Slots in which values lie, also those of old revisions.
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
                readers: self.readers.len() as u64,
                sessions: self.sessions.table.len(),
                locks: self.locks.table.len(),
                keys: self.store.keys.len(),
                changes: history.map_or(0, History::len),
            },
            located_bytes: self.store.keys.located_bytes()
                + history.map_or(0, History::located_bytes),
            hash: self.hash(),
            past: history
                .map(|history| Past { floor: history.floor(), kept_from: history.kept_from() }),
        }
    }
}

impl View {
    /// Encodes items of one kind until `out` reaches `limit` or the kind is done; says where the
    /// stream stands then.
    fn step(&mut self, limit: usize, out: &mut Vec<u8>) -> Stage {
        let (framing, next_key) = (self.framing, &mut self.next_key);
        let (flow, next) = match self.stage {
            Stage::Header(header) => {
                header.encode(out);
                for (name, revision) in self.readers.iter() {
                    let encode = |out: &mut Vec<u8>| records::encode_reader(name, revision, out);
                    framing.put(Kind::Reader, out, encode);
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
                    self.left = self.left.wrapping_sub(hash_whole(name, lock));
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
                    self.is_rotten |= !item.is_sound();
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

    fn give_spill(&mut self, limit: usize, out: &mut Vec<u8>) {
        let rest = &self.spill[self.spilled..];
        let given = rest.len().min(limit - out.len());
        out.extend_from_slice(&rest[..given]);
        self.spilled += given;
    }

    /// Moves what goes beyond `limit` out of the piece.
    fn keep_spill(&mut self, limit: usize, out: &mut Vec<u8>) {
        if self.spilled == self.spill.len() {
            self.spill.clear();
            self.spilled = 0;
        }
        if out.len() > limit {
            assert!(self.spill.is_empty(), "what spilled before is given first");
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

/// Passes the items from `next_key` on to `emit` while that has room for more, and notes where to go on. `Continue` says that
/// none is left: the next tree is streamed from its beginning.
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

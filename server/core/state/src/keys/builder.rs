//! Builds the index from the sorted keys of a snapshot.

use engine::tree::{self, CompactKey};

use super::totals::Totals;
use super::{Keys, update_expiry};
use crate::expiry_index::ExpiryIndex;
use crate::item::{Item, hash_key};
use crate::self_check::Pass;
use crate::tuning::StateTuning;

/// Builds [`Keys`] from items in ascending key order.
pub(crate) struct KeysBuilder {
    tree: tree::Builder<Item, CompactKey>,
    totals: Totals,
    expiry_index: ExpiryIndex,
    count: u64,
    /// The first revision of the retained history. `recent` sums the version hashes of the keys
    /// modified at or after it, so that a restore can validate the history.
    recent_from: u64,
    recent: u128,
    last: Vec<u8>,
}

impl KeysBuilder {
    /// Creates a builder that also sums the keys modified at or after `recent_from`.
    pub(crate) fn new(recent_from: u64) -> KeysBuilder {
        let (tree, totals, expiry_index) = Default::default();
        KeysBuilder {
            tree,
            totals,
            expiry_index,
            count: 0,
            recent_from,
            recent: 0,
            last: Vec::new(),
        }
    }

    /// Returns whether `key` sorts after all keys added so far.
    fn accepts(&self, key: &[u8]) -> bool {
        self.count == 0 || *self.last < *key
    }

    /// Appends a key. Fails unless it sorts after all keys added so far.
    pub(crate) fn push(&mut self, key: &[u8], item: Item) -> Result<(), NotAscending> {
        if !self.accepts(key) {
            return Err(NotAscending);
        }
        self.totals.add(key, hash_key(key), &item);
        update_expiry(&mut self.expiry_index, key, 0, item.end);
        if item.mod_revision >= self.recent_from {
            self.recent = self.recent.wrapping_add(item.version_hash(key));
        }
        self.tree.push(key, item);
        self.last.clear();
        self.last.extend_from_slice(key);
        self.count += 1;
        Ok(())
    }

    /// Appends a chunk of keys that another thread has built. Fails unless they sort after all keys
    /// added so far.
    pub(crate) fn push_chunk(&mut self, chunk: KeysChunk) -> Result<(), NotAscending> {
        let KeysChunk { run, totals, expiry_index, first, last, count, recent, .. } = chunk;
        if !self.accepts(&first) {
            return Err(NotAscending);
        }
        self.totals.merge(&totals);
        for (key, end) in expiry_index {
            self.expiry_index.insert(end, &key);
        }
        self.tree.push_run(run);
        self.last = last;
        self.count += count;
        self.recent = self.recent.wrapping_add(recent);
        Ok(())
    }

    /// Estimates the heap bytes of an index of `len` keys that begins with the keys so far. The
    /// others count only with their part of the tree.
    pub(crate) fn memory_bytes(&self, len: u64) -> u64 {
        let beside_tree = self.expiry_index.memory_bytes() + self.totals.inline_bytes;
        self.tree.memory_bytes(len).saturating_add(beside_tree)
    }

    /// Returns the keys, and the hash sum of those modified at or after `recent_from`.
    pub(crate) fn finish(self) -> (Keys, u128) {
        let KeysBuilder { tree, totals, expiry_index, recent, .. } = self;
        let (tree, pass, tuning) = (tree.finish(), Pass::default(), StateTuning::default());
        (Keys { tree, totals, pass, expiry_index, deferred: Vec::new(), tuning }, recent)
    }
}

/// A key does not sort after its predecessor.
#[derive(Debug)]
pub(crate) struct NotAscending;

/// A chunk of consecutive keys that can be built on any thread.
pub(crate) struct KeysChunk {
    run: tree::Run<Item, CompactKey>,
    totals: Totals,
    /// The chunk's expiring keys, each with its encoded expiry.
    expiry_index: Vec<(Box<[u8]>, u64)>,
    /// The position of this batch's first key among all keys of the checkpoint.
    pub(crate) first_key: u64,
    pub(crate) count: u64,
    /// The first revision of the retained history. `recent` sums the version hashes of the keys
    /// modified at or after it, so that a restore can validate the history.
    recent_from: u64,
    recent: u128,
    first: Vec<u8>,
    last: Vec<u8>,
}

impl KeysChunk {
    pub(crate) fn new(first_key: u64, recent_from: u64) -> KeysChunk {
        KeysChunk {
            run: tree::Run::default(),
            totals: Totals::default(),
            expiry_index: Vec::new(),
            first_key,
            count: 0,
            recent_from,
            recent: 0,
            first: Vec::new(),
            last: Vec::new(),
        }
    }

    /// Returns whether `key` sorts after all keys in the chunk.
    pub(crate) fn accepts(&self, key: &[u8]) -> bool {
        self.count == 0 || *self.last < *key
    }

    /// Appends a key.
    ///
    /// Requires: `key` sorts after all keys in the chunk.
    pub(crate) fn push(&mut self, key: &[u8], item: Item) {
        debug_assert!(self.accepts(key), "keys must be added in ascending order");
        if self.count == 0 {
            self.first.extend_from_slice(key);
        }
        self.totals.add(key, hash_key(key), &item);
        if item.end != 0 {
            self.expiry_index.push((key.into(), item.end));
        }
        if item.mod_revision >= self.recent_from {
            self.recent = self.recent.wrapping_add(item.version_hash(key));
        }
        self.run.push(key, item);
        self.last.clear();
        self.last.extend_from_slice(key);
        self.count += 1;
    }
}

//! MVCC history: the data needed to read any key at a past revision. The oldest readable revision
//! is called the floor.
//!
//! A read walks backwards from the key's current version, change by change, until it reaches the
//! requested revision. A compaction command raises the floor. Compacted changes are freed later, in
//! steps. Reads cannot observe the delay, because they are checked against the floor first.
//!
//! This is the *window*: the part of the history that is in memory. The [feed](crate::feed) is on
//! disk, and only its floor, `feed_from`, is stored here.
//!
//! A revision may have no changes. Any number of such revisions may precede, separate or follow the
//! changes.
//!
//! Invariants:
//! - `kept_from` is the floor or the revision after it. All changes from that revision on are
//!   retained, so a watch may start there. `first_kept` is the number of the first such change,
//!   which may not exist yet.
//! - After a snapshot without history, the changes in `kept_from..held_from` are missing on this
//!   node until it has [fetched](backfill) them. Unlike `kept_from`, `held_from` is not replicated.
//! - `tombstones` has a tombstone for every absent key that was deleted since `held_from`, and
//!   possibly some older ones. A key that is created again keeps its tombstone, so that a lock that
//!   comes and goes only overwrites it. The key's item in the index takes precedence.
//! - `superseded` totals the values that a change in the list has overwritten or deleted.

use std::collections::VecDeque;
use std::ops;

use engine::tree::{CompactKey, Hint, Range};
use protocol::ChangePosition;

use crate::changes::{Change, Changes, FillOrder};
use crate::command::HistoryPart;
use crate::heap_size::collection_bytes;
use crate::item::{Item, ItemTree, hash_key};
use crate::keys::SlotBytes;
use crate::record_size;

pub(crate) mod backfill;
pub(crate) mod page;
pub(crate) mod relocation;
pub(crate) mod retention;
pub(crate) mod starts;

#[derive(Clone)]
pub(crate) struct History {
    floor: u64,
    kept_from: u64,
    held_from: u64,
    feed_from: u64,
    first_kept: u64,
    /// The position from which `changes` has every change.
    first_position: ChangePosition,
    changes: Changes,
    tombstones: Tombstones,
    meta_spans: MetaSpans,
    superseded: Superseded,
    /// An upper bound on the size of the changes in a checkpoint.
    encoded_bytes: u64,
    /// The sum of [`Change::heap_bytes`] over the change list.
    heap_bytes: u64,
}

/// Tombstones of deleted keys.
pub(crate) type Tombstones = ItemTree;

/// The resolution of revision timestamps. Consecutive revisions by the same user within this
/// interval share one timestamp.
pub const REVISION_TIME_STEP_MS: u64 = 100;

/// The time of a revision and the user who caused it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RevisionMeta {
    /// The cluster time, in milliseconds.
    pub ms: u64,
    /// The user ID, or 0 for unauthenticated commands and for the cluster's own actions.
    pub user: u64,
}

/// The extent of the retained history.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HistoryExtent {
    /// The oldest revision that can be read.
    pub revision: u64,
    /// The cluster time of the oldest retained change in milliseconds, or `None` if no change is
    /// recorded.
    pub ms: Option<u64>,
    /// The number of retained changes.
    pub changes: u64,
}

/// The time and user of the retained revisions, run-length encoded.
pub(crate) type MetaSpans = VecDeque<MetaSpan>;

/// Consecutive revisions with the same time and user. The span starts at `revision`, and ends
/// where the next span starts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct MetaSpan {
    pub(crate) revision: u64,
    pub(crate) meta: RevisionMeta,
}

/// Size totals of the overwritten and deleted values that the history keeps in the log.
#[derive(Clone, Default)]
struct Superseded {
    /// The bytes that overwritten and deleted values occupy in each log slot (log file).
    slots: SlotBytes,
    /// The bytes that overwritten and deleted values occupy in all log files: the sum over `slots`.
    slot_bytes: u64,
    /// The extra bytes that overwritten and deleted values need in a snapshot, compared with a
    /// checkpoint. A snapshot embeds the values; a checkpoint stores only their log locations.
    located_bytes: u64,
}

impl Superseded {
    #[inline]
    fn add(&mut self, key: &CompactKey, item: &Item) {
        if let Some(location) = item.location() {
            let bytes = item.footprint(key.len());
            self.slots.add(location, bytes);
            self.slot_bytes += bytes;
            self.located_bytes += record_size::located_bytes(item.value.bytes());
        }
    }

    fn subtract(&mut self, key: &CompactKey, item: &Item) {
        if let Some(location) = item.location() {
            let bytes = item.footprint(key.len());
            self.slots.subtract(location, bytes);
            self.slot_bytes -= bytes;
            self.located_bytes -= record_size::located_bytes(item.value.bytes());
        }
    }
}

impl History {
    /// Creates an empty history whose oldest readable revision is `floor`.
    pub(crate) fn new(floor: u64, kept_from: u64) -> History {
        assert!(
            kept_from == floor || kept_from == floor + 1,
            "changes start at the floor or after it"
        );
        History {
            floor,
            kept_from,
            held_from: kept_from,
            feed_from: kept_from,
            first_kept: 0,
            first_position: position_before(kept_from),
            changes: Changes::default(),
            tombstones: Tombstones::default(),
            meta_spans: MetaSpans::new(),
            superseded: Superseded::default(),
            encoded_bytes: 0,
            heap_bytes: 0,
        }
    }

    /// Creates an empty history that lacks the changes of the revisions in `kept_from..held_from`.
    pub(crate) fn partial(floor: u64, kept_from: u64, held_from: u64) -> History {
        let mut history = History::new(floor, kept_from);
        history.hold_from(held_from);
        history.first_position = position_before(history.held_from);
        if !history.is_complete() {
            history.changes = Changes::extensible_at_front();
            history.first_kept = history.changes.first();
        }
        history
    }

    fn hold_from(&mut self, revision: u64) {
        // Revision 1 is the empty store, and has no changes.
        self.held_from = if revision <= 2 { self.kept_from } else { revision.max(self.kept_from) };
    }

    /// Returns the first revision whose changes are all on this node.
    pub(crate) fn held_from(&self) -> u64 {
        self.held_from
    }

    /// Returns whether this node has all retained changes.
    pub(crate) fn is_complete(&self) -> bool {
        self.held_from == self.kept_from
    }

    /// Returns the oldest revision that this node has the changes to read.
    pub(crate) fn held_floor(&self) -> u64 {
        if self.is_complete() { self.floor } else { self.held_from - 1 }
    }

    /// Returns the time and user of the newest revision, or zeros if they are unknown.
    pub(crate) fn newest_meta(&self) -> RevisionMeta {
        self.meta_spans.back().map_or_default(|span| span.meta)
    }

    /// Returns whether the history of a store at `revision` retains a revision. Only then do all
    /// nodes agree on [`History::newest_meta`].
    pub(crate) fn has_revisions(&self, revision: u64) -> bool {
        position_before(self.kept_from).revision < revision
    }

    /// Returns whether no retained revision precedes `revision`.
    pub(crate) fn begins_with(&self, revision: u64) -> bool {
        !self.has_revisions(revision - 1)
    }

    /// Sets the newest time and user in the restored history of a store at `revision`, unless a
    /// change has supplied them. Later revisions then share timestamps as on the other nodes.
    pub(crate) fn seed_meta(&mut self, meta: RevisionMeta, revision: u64) {
        if self.len() == 0 && self.has_revisions(revision) {
            self.meta_spans = MetaSpans::from([MetaSpan { revision: self.held_floor(), meta }]);
        }
    }

    /// Returns the oldest revision that can be read.
    pub(crate) fn floor(&self) -> u64 {
        self.floor
    }

    /// Returns the first revision whose changes are all retained.
    pub(crate) fn kept_from(&self) -> u64 {
        self.kept_from
    }

    /// Returns the first revision of the feed.
    pub(crate) fn feed_from(&self) -> u64 {
        self.feed_from
    }

    /// Sets the first revision of the feed in a restored history.
    pub(crate) fn set_feed_from(&mut self, revision: u64) {
        self.feed_from = revision;
    }

    /// Returns the first revision that is in the window or in the feed.
    pub(crate) fn oldest_watchable(&self) -> u64 {
        self.kept_from.min(self.feed_from)
    }

    /// Returns the position from which all changes are in memory. Some may be compacted.
    pub(crate) fn first_position(&self) -> ChangePosition {
        self.first_position
    }

    /// Forgets which compacted revisions have no changes, once all compacted changes are freed.
    pub(crate) fn forget_compacted(&mut self) {
        if self.untrimmed() == 0 {
            self.first_position = self.first_position.max(position_before(self.kept_from));
        }
    }

    /// Returns the number of the first change after `position`. Unlike [`Changes::first_after`],
    /// this is exact in a revision whose first changes are freed.
    ///
    /// Requires: `position` is not before [`History::first_position`].
    pub(crate) fn number_after(&self, position: ChangePosition) -> u64 {
        let first = self.first_position;
        let freed = if position.revision == first.revision { first.changes } else { 0 };
        self.changes.first_after(ChangePosition { changes: position.changes - freed, ..position })
    }

    /// Returns the number of changes, including compacted ones whose memory is not yet freed.
    pub(crate) fn len(&self) -> u64 {
        self.changes.end() - self.changes.first()
    }

    pub(crate) fn changes(&self) -> &Changes {
        &self.changes
    }

    /// Computes a hash of all readable changes.
    pub(crate) fn hash(&self) -> u128 {
        let changes = self.changes.from(self.first_kept);
        let hash = |change: &Change| change.after.hash(hash_key(&change.key.bytes()));
        changes.map(hash).fold(0, u128::wrapping_add)
    }

    pub(crate) fn change_mut(&mut self, number: u64) -> Option<&mut Change> {
        self.changes.get_mut(number)
    }

    pub(crate) fn meta_spans(&self) -> &MetaSpans {
        &self.meta_spans
    }

    /// Returns the time and user of a revision, if they are still retained.
    pub(crate) fn revision_meta(&self, revision: u64) -> Option<RevisionMeta> {
        let later = self.meta_spans.partition_point(|span| span.revision <= revision);
        later.checked_sub(1).map(|last| self.meta_spans[last].meta)
    }

    /// Returns the times and users of the revisions in `first..=last`.
    pub(crate) fn meta_spans_of(&self, first: u64, last: u64) -> Vec<MetaSpan> {
        let upto = |revision| self.meta_spans.partition_point(|span| span.revision <= revision);
        self.meta_spans.range(upto(first).saturating_sub(1)..upto(last)).copied().collect()
    }

    /// Returns the bytes that overwritten and deleted values occupy in each log slot (log file).
    pub(crate) fn slots(&self) -> &SlotBytes {
        &self.superseded.slots
    }

    /// Estimates the heap bytes of the history.
    pub(crate) fn memory_bytes(&self) -> u64 {
        let meta_spans = collection_bytes::<MetaSpan>(self.meta_spans.len());
        self.changes.memory_bytes() + self.heap_bytes + self.tombstones.node_bytes() + meta_spans
    }

    pub(crate) fn encoded_bytes_max(&self) -> u64 {
        self.encoded_bytes
    }

    /// Returns the extra bytes that overwritten and deleted values need in a snapshot, compared
    /// with a checkpoint. A snapshot embeds the values; a checkpoint stores only their log
    /// locations.
    pub(crate) fn located_bytes(&self) -> u64 {
        self.superseded.located_bytes
    }

    pub(crate) fn into_parts(self) -> (Changes, Tombstones) {
        (self.changes, self.tombstones)
    }

    pub(crate) fn retained(&self) -> HistoryExtent {
        let first = self.meta_spans.front().map(|span| span.meta.ms);
        HistoryExtent { revision: self.floor, ms: first, changes: self.len() }
    }

    /// Prefetches the positions of the tombstones of `keys` into the CPU cache.
    pub(crate) fn warm_tombstones(&self, keys: &[&[u8]]) {
        self.tombstones.prefetch(keys);
    }

    /// Appends a change.
    pub(crate) fn add(&mut self, key: CompactKey, before: Option<Item>, after: Item) {
        let change = self.register(key, before, after);
        self.changes.push(change);
    }

    /// Reserves positions for the `count` deletes of `revision`, and returns their numbers.
    pub(crate) fn reserve(&mut self, revision: u64, count: u64) -> ops::Range<u64> {
        self.changes.reserve(revision, count)
    }

    /// Records a delete at its reserved position.
    pub(crate) fn fill(
        &mut self,
        number: u64,
        key: CompactKey,
        before: Item,
        after: Item,
        order: FillOrder,
    ) {
        let change = self.register(key, Some(before), after);
        self.changes.fill(number, change, order);
    }

    /// Updates the tombstones and the totals for a change, and returns the change.
    #[expect(clippy::inline_always, reason = "a call copies the change twice")]
    #[inline(always)]
    fn register(&mut self, key: CompactKey, before: Option<Item>, after: Item) -> Change {
        let before = match before {
            Some(item) => {
                self.superseded.add(&key, &item);
                item
            }
            None => self.tombstone(&key),
        };
        if after.is_absent() {
            self.tombstones.insert_shared(&key, after.clone());
        }
        let change = Change { key, before, after };
        self.encoded_bytes += record_size::change_bytes_max(&change);
        self.heap_bytes += change.heap_bytes();
        change
    }

    /// Removes the last change and its effects on the history. Returns the key and its previous
    /// item.
    pub(crate) fn undo(&mut self) -> (CompactKey, Option<Item>) {
        let change = self.changes.pop();
        self.encoded_bytes -= record_size::change_bytes_max(&change);
        self.heap_bytes -= change.heap_bytes();
        let Change { key, before, after } = change;
        if after.is_absent() {
            self.tombstones.remove(&key.bytes());
        }
        if !before.is_absent() {
            self.superseded.subtract(&key, &before);
            return (key, Some(before));
        }
        if before.mod_revision > 0 {
            self.tombstones.insert_shared(&key, before);
        }
        (key, None)
    }

    /// Returns the tombstone of a key that is being created. If the key's deletion has been
    /// compacted, the key is treated as if it had never existed.
    fn tombstone(&self, key: &CompactKey) -> Item {
        let found =
            if self.tombstones.is_empty() { None } else { self.tombstones.get(&key.bytes()) };
        let retained = found.filter(|tombstone| tombstone.mod_revision >= self.kept_from);
        retained.map_or_else(|| Item::absent(0, 0), Item::clone)
    }

    /// Removes the tombstone of a key, if the key has a tombstone. The caller must then compact the
    /// change that deleted the key.
    pub(crate) fn forget_tombstone(&mut self, key: &[u8]) {
        self.tombstones.remove(key);
    }

    /// Records the time and user of a revision, unless the latest record has the same user and a
    /// time within [`REVISION_TIME_STEP_MS`].
    pub(crate) fn record_meta(&mut self, span: MetaSpan) {
        // The first retained revision always gets its own time and user record. Otherwise the
        // records would differ between nodes that have freed different numbers of compacted
        // changes.
        let is_first = self.begins_with(span.revision);
        let RevisionMeta { ms, user } = span.meta;
        let is_other = |MetaSpan { meta: last, .. }: &MetaSpan| {
            last.user != user || ms.saturating_sub(last.ms) >= REVISION_TIME_STEP_MS
        };
        if is_first || self.meta_spans.back().is_none_or(is_other) {
            self.meta_spans.push_back(span);
        }
    }

    /// Compacts both the window and the feed.
    pub(crate) fn compact(&mut self, revision: u64, newest: u64) {
        self.compact_part(HistoryPart::Window, revision, newest);
        self.compact_part(HistoryPart::Feed, revision, newest);
    }

    /// Removes the revisions below `revision` from one part. [`History::trim`] can then free the
    /// changes that have left the window. The revision `newest` always stays readable.
    pub(crate) fn compact_part(&mut self, part: HistoryPart, revision: u64, newest: u64) {
        assert!(revision <= newest + 1, "compaction cannot pass the next revision");
        if part == HistoryPart::Feed {
            self.feed_from = self.feed_from.max(revision);
            return;
        }
        self.kept_from = self.kept_from.max(revision);
        self.hold_from(self.held_from);
        self.first_kept = self.changes.first_of(self.kept_from);
        self.floor = self.floor.max(revision.min(newest));
        debug_assert!(self.kept_from == self.floor || self.kept_from == self.floor + 1);
    }

    /// Returns the number of compacted changes that are not yet freed.
    pub(crate) fn untrimmed(&self) -> u64 {
        self.first_kept - self.changes.first()
    }

    /// Frees up to `changes_max` compacted changes.
    pub(crate) fn trim(&mut self, changes_max: u64) {
        for _ in 0..changes_max.min(self.untrimmed()) {
            let first =
                self.changes.get(self.changes.first()).expect("an untrimmed change is in the list");
            if !first.before.is_absent() {
                self.superseded.subtract(&first.key, &first.before);
            }
            if first.after.is_absent() {
                let is_own = |tombstone: &Item| tombstone.is_same_version(&first.after);
                self.tombstones.remove_if(&first.key.bytes(), Hint::NONE, is_own);
            }
            // A position stays reserved if memory corruption has kept the purge from filling it.
            if !first.is_reserved() {
                self.encoded_bytes -= record_size::change_bytes_max(first);
                self.heap_bytes -= first.heap_bytes();
            }
            self.first_position = self.first_position.max((first.revision() - 1).into());
            self.first_position.changes += 1;
            self.changes.drop_first();
        }
        // A compacted change keeps its time and user until it is freed, because a run needs them.
        let oldest = self.changes.get(self.changes.first()).map_or(u64::MAX, Change::revision);
        if self.first_position.changes > 0 && oldest > self.first_position.revision + 1 {
            self.first_position = (self.first_position.revision + 1).into();
        }
        let oldest = oldest.min(self.kept_from);
        while self.meta_spans.get(1).is_some_and(|second| second.revision <= oldest) {
            self.meta_spans.pop_front();
        }
    }

    /// Returns a key's item as of the readable position `at`, and the number of versions and
    /// changes visited. `newest` is the key's current item.
    ///
    /// The search runs from both ends. It walks backwards over the key's versions, which is fast
    /// for a key that rarely changes. It also walks forwards from `at` to the key's next change,
    /// which is fast for a key that changes often.
    pub(crate) fn as_of<'a>(
        &'a self,
        key: &[u8],
        newest: Option<&'a Item>,
        at: ChangePosition,
    ) -> (Option<&'a Item>, usize) {
        let (version, visited_count) = self.version_at(key, newest, at);
        (version.filter(|item| !item.is_absent()), visited_count)
    }

    /// Like [`History::as_of`], but returns the tombstone of a deleted key.
    fn version_at<'a>(
        &'a self,
        key: &[u8],
        newest: Option<&'a Item>,
        at: ChangePosition,
    ) -> (Option<&'a Item>, usize) {
        let revision = at.revision;
        // Most keys of a paginated list have not changed since its revision.
        if newest.is_some_and(|newest| newest.mod_revision <= revision) {
            return (newest, 1);
        }
        let end = self.changes.first_of(revision + 1) + at.changes;
        // Whether `item` was written at or before the position `at`. Within one revision, the order
        // is that of the change list.
        let is_made = |item: &Item, before: u64| {
            item.mod_revision <= revision
                || at.changes > 0
                    && item.mod_revision == revision + 1
                    && self.changes.find(key, item, before) < end
        };
        let mut versions = self.all_versions(key, newest);
        let newest = versions.next();
        if newest.is_none_or(|newest| is_made(newest, versions.end)) {
            return (newest, 1);
        }
        let later = self.changes.from(end);
        for (visited_count, later) in (2..).zip(later) {
            if later.key == *key {
                return (Some(&later.before), 2 * visited_count);
            }
            let earlier = versions.next();
            if earlier.is_none_or(|earlier| is_made(earlier, versions.end)) {
                return (earlier, 2 * visited_count);
            }
        }
        unreachable!("a key that is newer than the position has a later change");
    }

    /// Iterates backwards over the versions of a key below the revision `before` (0: all versions).
    /// Yields one item per change since the oldest readable revision, and then the item at that
    /// revision.
    pub(crate) fn versions<'a, 'k>(
        &'a self,
        key: &'k [u8],
        newest: Option<&'a Item>,
        before: u64,
    ) -> Versions<'a, 'k> {
        if before == 0 {
            return self.all_versions(key, newest);
        }
        let first = if before > self.held_floor() {
            self.version_at(key, newest, (before - 1).into()).0
        } else {
            None
        };
        Versions { newest: first, ..self.all_versions(key, None) }
    }

    fn all_versions<'a, 'k>(&'a self, key: &'k [u8], newest: Option<&'a Item>) -> Versions<'a, 'k> {
        let newest = newest.or_else(|| self.tombstones.get(key));
        Versions { history: self, key, newest, last: None, end: self.changes.end() }
    }

    /// Iterates over the tombstones in a range: all absent keys that were deleted since the oldest
    /// readable revision, and possibly older ones and keys that exist again.
    pub(crate) fn tombstones<'a>(
        &'a self,
        start: &[u8],
        end: Option<&[u8]>,
    ) -> Range<'a, Item, CompactKey> {
        self.tombstones.range(start, end)
    }
}

/// Returns the position just before the changes of `revision`. Revision 1 has none.
pub(crate) fn position_before(revision: u64) -> ChangePosition {
    revision.saturating_sub(1).max(1).into()
}

/// Returns the time and user of `revision`, or zeros if `meta_spans` begin after it.
pub(crate) fn meta_in(meta_spans: &[MetaSpan], revision: u64) -> RevisionMeta {
    let later = meta_spans.partition_point(|span| span.revision <= revision);
    later.checked_sub(1).map_or_default(|last| meta_spans[last].meta)
}

/// The iterator that [`History::versions`] returns.
pub(crate) struct Versions<'a, 'k> {
    history: &'a History,
    key: &'k [u8],
    /// The newest version of the key to yield; `None` once iteration has started.
    newest: Option<&'a Item>,
    /// The version of the key that the iterator yielded most recently.
    last: Option<&'a Item>,
    /// The search for the next version covers only changes numbered below this bound. The key's
    /// latest change below the bound is the one that wrote `last`.
    end: u64,
}

impl<'a> Iterator for Versions<'a, '_> {
    type Item = &'a Item;

    fn next(&mut self) -> Option<&'a Item> {
        let History { kept_from, changes, .. } = self.history;
        let item = match self.last {
            None => self.newest.take()?,
            Some(last) if last.mod_revision <= self.history.held_floor() => return None,
            Some(last) => {
                self.end = changes.find(self.key, last, self.end);
                &changes.get(self.end)?.before
            }
        };
        self.last = Some(item);
        // Skip a tombstone whose deletion has been compacted. The key is then treated as if it had
        // never existed.
        Some(item).filter(|item| !item.is_absent() || item.mod_revision >= *kept_from)
    }
}

//! Extends an incomplete history backwards with the [pages](super::page) of a peer.
//!
//! Invariants:
//! - A revision is added as a whole or not at all, so the history is valid at any time, and an
//!   ordinary checkpoint stores the progress.
//! - A revision is added only when its values are durable.
//! - Each added change leads to the item that this node already has for its key.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use engine::bytes_reader::Cursor;
use engine::tree::Key;
use engine::{Location, ValueBatch, value_footprint};

use super::page::{InvalidHistory, PageRecord, Record};
use super::{History, MetaSpan, RevisionMeta, position_before};
use crate::changes::Change;
use crate::item::{Item, VersionWord};
use crate::keys::Keys;
use crate::record_size;
use crate::value::ValueRef;

/// A key's oldest change is cached if the search for it visits more versions than this.
const UNCACHED_VERSIONS_MAX: usize = 4;

/// The changes that have arrived from one peer, and are not yet part of the state.
#[derive(Debug)]
pub struct Backfill {
    batch_bytes_max: usize,
    /// The received changes, newest first.
    staged: VecDeque<Staged>,
    /// The revisions whose changes are all in `staged`, newest first.
    revisions: VecDeque<StagedRevision>,
    /// The number of changes at the end of `staged` whose revision is still arriving.
    open_changes: usize,
    /// The number of value batches that were handed to the caller.
    batches: usize,
    /// The locations of the batches that are durable.
    locations: Vec<Location>,
    /// The number of the oldest change of each key that has many versions.
    oldest: BTreeMap<Key, u64>,
    /// The revisions and sub-revisions of the received items whose own changes must still arrive.
    expected: BTreeSet<(u64, u64)>,
}

#[derive(Debug)]
struct Staged {
    key: Key,
    revision: u64,
    version_word: VersionWord,
    before: Option<Item>,
    /// The batch that was being filled when the change arrived, and the offset in it of the value of
    /// `before`, if that value is large.
    batch: usize,
    offset: Option<usize>,
}

#[derive(Debug)]
enum StagedRevision {
    /// `batches` is the number of batches that must be durable before the revision is added.
    Changed { changes: usize, meta: RevisionMeta, batches: usize },
    /// Consecutive revisions without changes.
    Unchanged(Range<u64>),
}

const OUT_OF_ORDER: InvalidHistory = InvalidHistory("a change is out of order");

/// A validated change, and the number of its key's next change if the history already has that.
type Linked = (Change, Option<u64>);

impl Backfill {
    /// Creates an empty backfill, which collects values into batches of about `batch_bytes_max`.
    pub fn new(batch_bytes_max: usize) -> Backfill {
        Backfill {
            batch_bytes_max,
            staged: VecDeque::new(),
            revisions: VecDeque::new(),
            open_changes: 0,
            batches: 0,
            locations: Vec::new(),
            oldest: BTreeMap::new(),
            expected: BTreeSet::new(),
        }
    }

    /// Decodes the next page, and returns the values that the caller must write to disk. After an
    /// error, the backfill must be dropped.
    pub fn push(&mut self, page: &[u8]) -> Result<Vec<ValueBatch>, InvalidHistory> {
        let (mut reader, mut full, mut batch) =
            (Cursor::new(page), Vec::new(), ValueBatch::default());
        while reader.remaining() > 0 {
            let record = match PageRecord::decode(&mut reader)? {
                PageRecord::Change(record) => record,
                PageRecord::NoChanges(_) if self.open_changes > 0 => return Err(OUT_OF_ORDER),
                PageRecord::NoChanges(revisions) => {
                    self.revisions.push_back(StagedRevision::Unchanged(revisions));
                    continue;
                }
            };
            let Record { key, revision, version_word, meta, before, value } = record;
            let offset = before.as_ref().filter(|item| item.lacks_value()).map(|item| {
                let bytes = batch.len() + value_footprint(key.len(), value.len());
                if bytes > self.batch_bytes_max && !batch.is_empty() {
                    full.push(std::mem::take(&mut batch));
                }
                batch.push(key, value, item.value.checksum())
            });
            let (key, number) = (Key::new(key), self.batches + full.len());
            let staged = Staged { key, revision, version_word, before, batch: number, offset };
            self.staged.push_back(staged);
            self.open_changes += 1;
            if let Some(meta) = meta {
                let changes = std::mem::take(&mut self.open_changes);
                let batches = number + usize::from(!batch.is_empty());
                self.revisions.push_back(StagedRevision::Changed { changes, meta, batches });
            }
        }
        full.extend((!batch.is_empty()).then_some(batch));
        self.batches += full.len();
        Ok(full)
    }

    /// Records where the oldest batch that had no location is now durable.
    pub fn set_batch_location(&mut self, location: Location) {
        self.locations.push(location);
    }

    /// Whether [`State::backfill`](crate::State::backfill) has a revision to add.
    pub fn is_ready(&self) -> bool {
        self.revisions.front().is_some_and(|next| match next {
            StagedRevision::Changed { batches, .. } => *batches <= self.locations.len(),
            StagedRevision::Unchanged(_) => true,
        })
    }

    /// Whether a revision has arrived completely, and has not been added yet.
    pub fn has_revisions(&self) -> bool {
        !self.revisions.is_empty()
    }

    /// The number of durable batches in which no value still waits to be added to the state.
    pub fn finished_batches(&self) -> usize {
        self.staged.front().map_or(usize::MAX, |next| next.batch).min(self.locations.len())
    }

    /// Adds ready revisions to `history` until about `changes_max` changes are added.
    pub(crate) fn apply(
        &mut self,
        history: &mut History,
        keys: &Keys,
        changes_max: usize,
    ) -> Result<(), InvalidHistory> {
        let mut added = 0;
        while added < changes_max && self.is_ready() && !history.is_complete() {
            let first = match self.revisions.pop_front().expect("a revision is ready") {
                StagedRevision::Changed { changes, meta, .. } => {
                    let linked = self.link(history, keys, changes)?;
                    self.prepend(history, linked, meta);
                    added += changes;
                    history.held_from - 1
                }
                StagedRevision::Unchanged(revisions) if revisions.end == history.held_from => {
                    self.check_complete_from(revisions.start)?;
                    revisions.start
                }
                StagedRevision::Unchanged(_) => return Err(OUT_OF_ORDER),
            };
            history.hold_from(first);
            history.first_position = position_before(history.held_from);
        }
        Ok(())
    }

    /// Fails if a change of `revision` or a later one is still expected.
    fn check_complete_from(&self, revision: u64) -> Result<(), InvalidHistory> {
        if self.expected.last().is_some_and(|(expected, _)| *expected >= revision) {
            return Err(InvalidHistory("a revision lacks a change"));
        }
        Ok(())
    }

    /// Takes the `count` changes of the next revision, and validates each against the next change of
    /// its key, or else against the key's current item.
    fn link(
        &mut self,
        history: &History,
        keys: &Keys,
        count: usize,
    ) -> Result<Vec<Linked>, InvalidHistory> {
        let revision = history.held_from - 1;
        let mut linked: Vec<Linked> = Vec::with_capacity(count);
        // The position in `linked` of each key's oldest change so far.
        let mut within: BTreeMap<Key, usize> = BTreeMap::new();
        for position in (0..count).rev() {
            let mut staged = self.staged.pop_front().expect("the revision is complete");
            let sub_revision = position as u64 & 0xFFFF;
            if (staged.revision, staged.version_word.sub_revision()) != (revision, sub_revision) {
                return Err(OUT_OF_ORDER);
            }
            let key = staged.key.as_slice();
            let (same, current) = (within.get(&staged.key).copied(), keys.item(key));
            let next = same.is_none().then(|| self.oldest_change(history, &staged.key, current));
            let next = next.flatten();
            let known = match (same, next) {
                (Some(same), _) => Some(&linked[same].0.before),
                (None, Some(next)) => history.changes.get(next).map(|next| &next.before),
                (None, None) => current,
            };
            let tombstone = Item::absent(revision, sub_revision);
            let after = known.filter(|item| !item.is_absent()).map_or(tombstone, Item::clone);
            if (after.mod_revision, after.version_word) != (revision, staged.version_word)
                || !follows(staged.before.as_ref(), &after)
            {
                return Err(InvalidHistory("a change does not lead to the key's next version"));
            }
            if same.is_some() || next.is_some() {
                self.expected.remove(&(revision, sub_revision));
            }
            let before = staged.before.as_ref().filter(|it| it.mod_revision >= history.kept_from);
            self.expected
                .extend(before.map(|it| (it.mod_revision, it.version_word.sub_revision())));
            if let Some(same) = same.filter(|_| after.is_absent()) {
                linked[same].0.before = after.clone();
            }
            if let Some((before, offset)) = staged.before.as_mut().zip(staged.offset) {
                before.value.set_storage(ValueRef::At(self.locations[staged.batch].plus(offset)));
            }
            let before = staged.before.unwrap_or_else(|| Item::absent(0, 0));
            let change = Change { key: keys.shared_key(key), before, after };
            within.insert(staged.key, linked.len());
            linked.push((change, next));
        }
        self.check_complete_from(revision)?;
        Ok(linked)
    }

    /// Returns the number of the oldest change of `key` that `history` has.
    fn oldest_change(&mut self, history: &History, key: &Key, item: Option<&Item>) -> Option<u64> {
        if let Some(number) = self.oldest.get(key) {
            return Some(*number);
        }
        let mut versions = history.all_versions(key.as_slice(), item);
        if versions.by_ref().count() > UNCACHED_VERSIONS_MAX {
            self.oldest.insert(key.clone(), versions.end);
        }
        (versions.end < history.changes.end()).then_some(versions.end)
    }

    fn prepend(&mut self, history: &mut History, changes: Vec<Linked>, meta: RevisionMeta) {
        let revision = history.held_from - 1;
        for (change, next) in changes {
            let Change { key, before, after } = &change;
            if after.is_absent() {
                if let Some(next) = next.and_then(|next| history.change_mut(next)) {
                    next.before = after.clone();
                }
                if history.tombstones.get(&key.bytes()).is_none() {
                    history.tombstones.insert_shared(key, after.clone());
                }
            }
            if let Some(oldest) = self.oldest.get_mut(&Key::new(&key.bytes())) {
                *oldest = history.changes.first() - 1;
            }
            history.superseded.add(key, before);
            history.encoded_bytes += record_size::change_bytes_max(&change);
            history.heap_bytes += change.heap_bytes();
            history.changes.push_front(change);
        }
        match history.meta_spans.front_mut() {
            Some(span) if span.meta == meta => span.revision = revision,
            _ => history.meta_spans.push_front(MetaSpan { revision, meta }),
        }
        history.first_kept = history.changes.first();
    }
}

/// Returns whether one put or delete can turn `before` into `after`.
pub(crate) fn follows(before: Option<&Item>, after: &Item) -> bool {
    match before {
        None => after.version_word.version() == 1 && after.create_revision == after.mod_revision,
        Some(_) if after.is_absent() => true,
        Some(before) => {
            after.version_word.version() == before.version_word.version() + 1
                && after.create_revision == before.create_revision
        }
    }
}

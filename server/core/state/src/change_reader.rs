//! Reads of the change list. They present each reserved position of a
//! [deferred delete](crate::deferred_delete) as the delete that the purge will record there.

use std::fmt;

use engine::tree::CompactKey;
use protocol::ChangePosition;
use znode::NodeChange;

use crate::changes::{Change, Changes, SharedChanges};
use crate::item::{Item, ItemRef, hash_key};
use crate::keys::Keys;

/// A borrowed view of a put or delete.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ChangeRef<'a> {
    /// The revision of the change.
    pub revision: u64,
    /// The key that changed.
    pub key: &'a CompactKey,
    /// The previous item, or `None` if the key did not exist.
    pub before: Option<ItemRef<'a>>,
    /// The new item, or `None` if the key was deleted.
    pub after: Option<ItemRef<'a>>,
}

impl ChangeRef<'_> {
    /// Interprets the change as one to a znode. Returns `None` unless the key holds a znode's record.
    pub fn to_node_change(&self) -> Option<NodeChange> {
        let entry = ItemRef::to_tree_entry;
        NodeChange::new(&self.key.bytes(), self.before.map(entry), self.after.map(entry))
    }
}

/// An immutable part of the list of puts and deletes, which can be read without locking the state.
///
/// The slice shares the list's memory, and stays valid when its changes are compacted. The log
/// locations of its values may become invalid.
#[derive(Clone, Default)]
pub struct ChangeSlice {
    changes: SharedChanges,
    /// The number of the first change.
    first: u64,
    /// A copy-on-write clone of the index, if the slice has reserved positions.
    keys: Option<Box<Keys>>,
    start: ChangePosition,
    end: ChangePosition,
    revision: u64,
}

/// A put or delete with the items as they are stored.
struct Resolved<'a> {
    revision: u64,
    key: &'a CompactKey,
    before: Option<&'a Item>,
    after: Option<&'a Item>,
}

/// Iterates over the changes after a position, in order.
pub(crate) fn changes_after<'a>(
    changes: &'a Changes,
    keys: &'a Keys,
    after: ChangePosition,
) -> impl Iterator<Item = ChangeRef<'a>> {
    let first = changes.first_after(after);
    resolve(changes.from(first), first, Some(keys)).map(Resolved::into_ref)
}

impl ChangeSlice {
    /// Creates a slice of at most `len_max` changes. It begins after `start` and contains no change
    /// newer than `revision`.
    pub(crate) fn new(
        changes: &Changes,
        keys: &Keys,
        start: ChangePosition,
        revision: u64,
        len_max: usize,
    ) -> ChangeSlice {
        let first = changes.first_after(start);
        let available = changes.first_of(revision + 1).saturating_sub(first);
        let len = usize::try_from(available).unwrap_or(usize::MAX).min(len_max);
        let number = first + len as u64;
        let end = match changes.get(number).filter(|_| (len as u64) < available) {
            Some(next) => ChangePosition {
                revision: next.revision() - 1,
                changes: number - changes.first_of(next.revision()),
            },
            None => revision.into(),
        };
        let mut reserved = keys.deferred().iter().map(|delete| &delete.changes);
        let has_reserved = reserved.any(|numbers| numbers.start < number && first < numbers.end);
        let (changes, keys) =
            (changes.share(first, len), has_reserved.then(|| keys.clone().into()));
        ChangeSlice { changes, first, keys, start, end: end.max(start), revision }
    }

    /// Creates a slice without changes, at the state's `revision`.
    pub(crate) fn empty(revision: u64) -> ChangeSlice {
        let position = revision.into();
        ChangeSlice { start: position, end: position, revision, ..ChangeSlice::default() }
    }

    /// The position just before the slice's first change.
    pub fn start(&self) -> ChangePosition {
        self.start
    }

    /// The position just after the slice's last change.
    pub fn end(&self) -> ChangePosition {
        self.end
    }

    /// The revision of the state that the slice was taken from.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Iterates over the changes, in order.
    pub fn iter(&self) -> impl Iterator<Item = ChangeRef<'_>> {
        self.resolved().map(Resolved::into_ref)
    }

    /// Iterates over the amounts, modulo 2^128, that the changes added to the state hash.
    /// A change to a key from `end` on counts as 0.
    pub fn hash_differences(&self, end: Option<&[u8]>) -> impl Iterator<Item = u128> {
        self.resolved().map(move |Resolved { key, before, after, .. }| {
            if end.is_some_and(|end| *key.bytes() >= *end) {
                return 0;
            }
            let key = hash_key(&key.bytes());
            let hash = |item: Option<&Item>| item.map_or(0, |item| item.hash(key));
            hash(after).wrapping_sub(hash(before))
        })
    }

    fn resolved(&self) -> impl Iterator<Item = Resolved<'_>> {
        resolve(self.changes.iter(), self.first, self.keys.as_deref())
    }
}

impl fmt::Debug for ChangeSlice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ChangeSlice { start, end, revision, .. } = self;
        let mut slice = f.debug_struct("ChangeSlice");
        slice.field("start", start).field("end", end).field("revision", revision);
        slice.finish_non_exhaustive()
    }
}

impl<'a> Resolved<'a> {
    fn into_ref(self) -> ChangeRef<'a> {
        let Resolved { revision, key, before, after } = self;
        ChangeRef {
            revision,
            key,
            before: before.map(Item::to_ref),
            after: after.map(Item::to_ref),
        }
    }
}

/// Pairs the reserved positions among `changes` with the unpurged keys. `first` is the number of
/// the first change.
fn resolve<'a>(
    changes: impl Iterator<Item = &'a Change>,
    first: u64,
    keys: Option<&'a Keys>,
) -> impl Iterator<Item = Resolved<'a>> {
    let mut unpurged = keys.map(Keys::unpurged_reader);
    (first..).zip(changes).map(move |(number, change)| {
        let present = |item: &'a Item| (!item.is_absent()).then_some(item);
        let unpurged = unpurged.as_mut().filter(|_| change.is_reserved());
        let (key, before) = match unpurged.and_then(|reader| reader.get(number)) {
            Some((key, item)) => (key, Some(item)),
            None => (&change.key, present(&change.before)),
        };
        Resolved { revision: change.revision(), key, before, after: present(&change.after) }
    })
}

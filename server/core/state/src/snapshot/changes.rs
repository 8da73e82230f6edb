//! Encodes the retained history of puts and deletes.
//!
//! A first pass links each change to the one that it replaces, and finds the size of the history in
//! a snapshot, which the header states. The second pass encodes. Neither pass looks up a key.

use std::ops::ControlFlow;

use super::bitmap::Bitmap;
use super::packed::{Entry, EntryWriter, Links};
use super::records::{self, Kind};
use crate::changes::{Change, Changes};
use crate::history::starts::Starts;
use crate::history::{History, MetaSpans, RevisionMeta};
use crate::record_size::{self, ITEM_HEADER_BYTES, PREFIX_BYTES};

/// An item stores the position of its change within the revision modulo this number.
const POSITIONS: u64 = 1 << 16;

/// A point-in-time copy of the history that is being written to a checkpoint. It also tracks how
/// much has been written.
#[derive(Clone, Default)]
pub(super) struct ChangesView {
    held_from: u64,
    changes: Changes,
    meta_spans: MetaSpans,
    cursor: Cursor,
    starts: Starts,
    /// The changes whose item a later change has replaced, counted from the first change.
    replaced: Bitmap,
    /// For each change, how many changes earlier its previous item was written; 0 if it is not
    /// linked.
    distances: Vec<u32>,
    snapshot_bytes: u64,
    is_corrupt: bool,
}

/// The position of a pass.
#[derive(Clone, Copy, Default)]
struct Cursor {
    /// The number of changes that have been passed.
    changes: u64,
    meta_spans: usize,
}

impl Cursor {
    /// Passes a change. Returns its time and user if they differ from those of the change before.
    fn pass(&mut self, change: &Change, meta_spans: &MetaSpans) -> Option<RevisionMeta> {
        self.changes += 1;
        let mut meta = None;
        while let Some(span) = meta_spans.get(self.meta_spans)
            && span.revision <= change.revision()
        {
            meta = Some(span.meta);
            self.meta_spans += 1;
        }
        meta
    }
}

impl ChangesView {
    /// Copies the changes from the revision `held_from` on.
    pub(super) fn of(history: Option<&History>, held_from: u64) -> ChangesView {
        let Some(history) = history else { return ChangesView::default() };
        ChangesView {
            held_from,
            changes: history.changes().since(history.changes().first_of(held_from)),
            meta_spans: history.meta_spans().clone(),
            ..ChangesView::default()
        }
    }

    pub(super) fn into_changes(self) -> Changes {
        self.changes
    }

    /// Whether a change replaces an item that no earlier change wrote.
    pub(super) fn is_corrupt(&self) -> bool {
        self.is_corrupt
    }

    /// Continues the first pass for up to `changes_max` changes. After the last change, returns the
    /// size of the history in a snapshot.
    pub(super) fn measure(&mut self, changes_max: usize) -> Option<u64> {
        let first = self.changes.first();
        let next = first + self.cursor.changes;
        for (number, change) in (next..).zip(self.changes.from(next).take(changes_max)) {
            self.starts.push(number, change.revision());
            let mut distance = 0;
            if self.is_linked(change) {
                let earlier = self.predecessor(number, change);
                self.is_corrupt |= !earlier.is_some_and(|it| self.replaced.insert(it - first));
                distance = earlier.map_or(0, |earlier| number - earlier);
            }
            self.distances
                .push(u32::try_from(distance).expect("2^32 changes do not fit in memory"));
            let meta = self.cursor.pass(change, &self.meta_spans);
            self.snapshot_bytes += meta.map_or(0, records::revision_meta_bytes);
            self.snapshot_bytes += self.snapshot_bytes_of(change);
        }
        if first + self.cursor.changes < self.changes.end() {
            return None;
        }
        (self.cursor, self.starts) = Default::default();
        Some(self.snapshot_bytes)
    }

    /// Returns what a change adds to a snapshot. A large value is counted with the change that
    /// replaces it, because the history omits current values.
    fn snapshot_bytes_of(&self, change: &Change) -> u64 {
        let Change { key, before, after } = change;
        let record = (PREFIX_BYTES + ITEM_HEADER_BYTES + key.len()) as u64;
        let inline = if after.location().is_none() { after.value.bytes().into() } else { 0 };
        let replaced = match before.value.bytes().into() {
            bytes if self.has_previous(change) => record + bytes,
            bytes if before.location().is_some() => bytes,
            _ => 0,
        };
        record + inline + replaced
    }

    /// Whether the change replaces an item that is older than the history.
    fn has_previous(&self, change: &Change) -> bool {
        !change.before.is_absent() && change.before.mod_revision < self.held_from
    }

    /// Whether the change replaces the item of an earlier change.
    fn is_linked(&self, change: &Change) -> bool {
        !change.before.is_absent() && change.before.mod_revision >= self.held_from
    }

    /// Returns the number of the change that wrote the item that change `number` replaces.
    ///
    /// Requires: the change [is linked](ChangesView::is_linked).
    fn predecessor(&self, number: u64, change: &Change) -> Option<u64> {
        let start =
            |revision| self.starts.get(revision).unwrap_or_else(|| self.changes.first_of(revision));
        let revision = change.before.mod_revision;
        let first = start(revision) + change.before.version_word.sub_revision();
        let end = if revision < change.revision() { start(revision + 1) } else { number };
        let count = end.min(number).checked_sub(first)?.div_ceil(POSITIONS);
        // Only a revision with very many changes has several with the same position.
        let is_it = |earlier: &u64| {
            count == 1 || self.changes.get(*earlier).is_some_and(|it| it.key == change.key)
        };
        (0..count).map(|round| first + round * POSITIONS).rfind(is_it)
    }

    /// Encodes changes, and adds their [maximum size](record_size::change_bytes_max) to `covered`,
    /// until that reaches `end`. Returns `Continue` after the last change.
    ///
    /// Requires: the first pass is complete.
    pub(super) fn stream(
        &mut self,
        writer: &mut EntryWriter,
        covered: &mut u64,
        end: u64,
        out: &mut Vec<u8>,
    ) -> ControlFlow<()> {
        let next = self.changes.first() + self.cursor.changes;
        let passed = usize::try_from(self.cursor.changes).expect("the changes are in memory");
        for (change, &distance) in self.changes.from(next).zip(&self.distances[passed..]) {
            if *covered >= end {
                return ControlFlow::Break(());
            }
            *covered += record_size::change_bytes_max(change);
            let is_current =
                !change.after.is_absent() && !self.replaced.contains(self.cursor.changes);
            if let Some(meta) = self.cursor.pass(change, &self.meta_spans) {
                writer.put(Entry::RevisionMeta(meta), out);
            }
            let key = &*change.key.bytes();
            if self.has_previous(change) {
                writer.put(Entry::Previous(key, &change.before), out);
            }
            let links = Links { distance: distance.into(), is_current };
            writer.put(Entry::Change(key, &change.after, links), out);
        }
        writer.flush(Kind::ChangeBlock, out);
        ControlFlow::Continue(())
    }
}

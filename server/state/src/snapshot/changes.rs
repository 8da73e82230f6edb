//! Encodes the retained history of puts and deletes as checkpoint records.

use std::mem;
use std::ops::ControlFlow;

use super::records::{self, Framing, Kind};
use crate::changes::{Change, Changes};
use crate::history::{History, MetaRun, MetaRuns};
use crate::item::{Item, ItemTree};

/// A point-in-time copy of the history that is being written to a checkpoint. It also tracks how
/// much has been written.
#[derive(Clone, Default)]
pub(super) struct ChangesView {
    kept_from: u64,
    changes: Changes,
    meta_runs: MetaRuns,
    /// The number of the next change to encode.
    next: u64,
    /// The index of the first element of `meta_runs` that is not yet encoded.
    next_meta_run: usize,
    /// The revision of the last encoded change.
    last_revision: u64,
    latest: LatestRevisions,
}

/// A bitmap with one bit per retained revision. A bit is set if some current key was last modified
/// at that revision.
///
/// The encoder must know whether each change is the latest one of its key. The bitmap avoids most
/// key lookups, which would cost about as much as the original writes.
#[derive(Clone, Default)]
struct LatestRevisions(Vec<u64>);

impl LatestRevisions {
    /// Records that a current key was last modified at the retained revision `offset`, counted from
    /// the first retained revision.
    fn add(&mut self, offset: u64) {
        let (word, bit) = LatestRevisions::place(offset);
        if word >= self.0.len() {
            self.0.resize(word + 1, 0);
        }
        self.0[word] |= bit;
    }

    fn contains(&self, offset: u64) -> bool {
        let (word, bit) = LatestRevisions::place(offset);
        self.0.get(word).is_some_and(|bits| bits & bit != 0)
    }

    fn place(offset: u64) -> (usize, u64) {
        let word = usize::try_from(offset / 64).expect("there are no more revisions than changes");
        (word, 1 << (offset % 64))
    }
}

impl ChangesView {
    pub(super) fn of(history: Option<&History>) -> ChangesView {
        let Some(history) = history else { return ChangesView::default() };
        let changes = history.changes().clone();
        let next = changes.first();
        let meta_runs = history.meta_runs().clone();
        ChangesView {
            kept_from: history.kept_from(),
            changes,
            meta_runs,
            next,
            ..Default::default()
        }
    }

    /// Records the `mod_revision` of a current key. Must be called for every key before the changes
    /// are encoded.
    pub(super) fn pass_key(&mut self, item: &Item) {
        if let Some(offset) = self.bitmap_offset(item.mod_revision) {
            self.latest.add(offset);
        }
    }

    /// Returns the position of a retained revision in the bitmap, which has at most one bit per
    /// change. A revision beyond that follows a gap in a corrupt history, and must not cause a large
    /// allocation.
    fn bitmap_offset(&self, revision: u64) -> Option<u64> {
        let offset_max = self.changes.end() - self.changes.first();
        revision.checked_sub(self.kept_from).filter(|offset| *offset <= offset_max)
    }

    pub(super) fn into_changes(self) -> Changes {
        self.changes
    }

    /// Encodes changes until `out` reaches `limit`. Returns `Continue` after the last change.
    pub(super) fn stream(
        &mut self,
        keys: &ItemTree,
        limit: usize,
        out: &mut Vec<u8>,
    ) -> ControlFlow<()> {
        let mut changes = self.changes.from(self.next).peekable();
        while let Some(change) = changes.next() {
            if out.len() >= limit {
                return ControlFlow::Break(());
            }
            let revision = change.revision();
            let is_made = |run: &&MetaRun| run.revision <= revision;
            let meta_runs = self.meta_runs.range(self.next_meta_run..).take_while(is_made);
            let (passed, last) =
                meta_runs.fold((0, None), |(passed, _), run| (passed + 1, Some(run.meta)));
            if let Some(meta) = last {
                Framing::Prefixed
                    .put(Kind::RevisionMeta, out, |out| records::encode_revision_meta(meta, out));
            }
            self.next_meta_run += passed;
            let is_first = mem::replace(&mut self.last_revision, revision) != revision;
            let is_only = is_first && changes.peek().is_none_or(|next| next.revision() != revision);
            let is_newest = || {
                let is_it = |item: &Item| item.is_same_version(&change.after);
                let is_current = || keys.get(&change.key.bytes()).is_some_and(is_it);
                match self.bitmap_offset(revision) {
                    Some(offset) => self.latest.contains(offset) && (is_only || is_current()),
                    None => is_current(),
                }
            };
            encode_change(change, self.kept_from, is_newest, out);
            self.next += 1;
        }
        ControlFlow::Continue(())
    }
}

/// Encodes a change. The key's previous item is written first, unless an earlier retained change
/// provides it.
fn encode_change(
    change: &Change,
    kept_from: u64,
    is_newest: impl FnOnce() -> bool,
    out: &mut Vec<u8>,
) {
    let Change { key, before, after } = change;
    let key = &*key.bytes();
    if !before.is_absent() && before.mod_revision < kept_from {
        Framing::Prefixed.put(Kind::Previous, out, |out| records::encode_item(key, before, out));
    }
    // Omit the value only if it is stored in the log and is the key's current value. Repeating a
    // small in-memory value is cheaper than looking up the key.
    let has_value = after.location().is_none() || !is_newest();
    let encode = if has_value { records::encode_item } else { records::encode_newest };
    Framing::Prefixed.put(Kind::Change, out, |out| encode(key, after, out));
}

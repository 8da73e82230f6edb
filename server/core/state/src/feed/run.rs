//! The format of a run: consecutive changes, stored as one value in the log.
//! `docs/internals/state-format.md` specifies the layout.
//!
//! A run that a node writes from its window has the locations of large values, and the previous
//! items, from which a restart rebuilds the window. A run from a peer embeds every value, and has
//! no previous items.

#![deny(clippy::indexing_slicing)]

use std::ops::Range;

use bytes::Bytes;
use engine::bytes_reader::Cursor;
use engine::tree::CompactKey;
use engine::{Location, ValueRequest};
use protocol::{ChangePosition, Expiry, RANGE_PAGE_BYTES_MAX};

use crate::change_reader::ChangeRef;
use crate::changes::Change;
use crate::history::{MetaSpan, RevisionMeta, meta_in};
use crate::item::{INLINE_BYTES_MAX, Item, ItemRef, VERSION_MAX, VersionWord};
use crate::limits::VALUE_BYTES_MAX;
use crate::packing::{
    LENGTH_MISMATCH, Problem, delta, flag, length, put_delta, put_key, put_varint, read_key,
    read_location, varint,
};
use crate::value::{Digest, Stored, ValueRef};

/// The version of a run in which every revision has a change.
const VERSION_DENSE: u8 = 1;
/// The version of any other run.
const VERSION_SPARSE: u8 = 2;

// The flags that start a change or a previous item.
const HAS_ITEM: u8 = 1;
const HAS_EXPIRY: u8 = 1 << 1;
const HAS_LENGTH: u8 = 1 << 2;
const IS_LOCATED: u8 = 1 << 3;
const BEGINS_REVISION: u8 = 1 << 4;
const HAS_META: u8 = 1 << 5;
const SKIPS_REVISIONS: u8 = 1 << 6;
const ITEM_FLAGS: u8 = HAS_ITEM | HAS_EXPIRY | HAS_LENGTH | IS_LOCATED;

/// A run ends with the first revision that takes it to this size.
const RUN_BYTES: usize = 256 << 10;
/// An upper bound on the headers of a run and its value record, and on one change with its previous
/// item. It excludes the key and a large value.
const OVERHEAD_BYTES: usize = 512;

const WRONG_POSITIONS: Problem = "its changes do not match its positions";

/// A run is corrupt, or does not fit the state.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("a run of the history is invalid: {0}")]
pub struct InvalidRun(pub(crate) Problem);

/// The limits of one run.
#[derive(Clone, Copy, Debug)]
pub struct RunSize {
    /// A run ends with the first revision that takes it to this many changes, or within a
    /// revision that has four times as many.
    pub changes: usize,
    /// The largest value record that the log accepts. A run also ends with the first revision that
    /// brings its values in the log to twice this size.
    pub record_bytes_max: usize,
}

/// The bytes of a run, with what the directory of runs records about it.
#[derive(Debug)]
pub struct EncodedRun {
    pub(super) bytes: Bytes,
    pub(super) checksum: u32,
    pub(super) start: ChangePosition,
    pub(super) end: ChangePosition,
    pub(super) last_ms: u64,
    changes: usize,
    /// The slots of the new values that the run does not embed.
    pub(super) slots: Vec<u32>,
}

/// A decoded run.
#[derive(Debug)]
pub struct Run {
    bytes: Bytes,
    start: ChangePosition,
    end: ChangePosition,
    changes: Vec<RunChange>,
    meta_spans: Vec<MetaSpan>,
    /// The offset of the previous items in `bytes`.
    previous_at: usize,
}

/// The changes of a run, with their previous items.
pub(crate) struct WholeRun {
    pub(crate) positions: Range<ChangePosition>,
    pub(crate) changes: Vec<Change>,
    pub(crate) meta_spans: Vec<MetaSpan>,
}

#[derive(Debug)]
struct RunChange {
    key: CompactKey,
    revision: u64,
    /// `None` for a delete.
    after: Option<RunItem>,
}

#[derive(Clone, Copy, Debug)]
struct RunItem {
    value: Place,
    value_bytes: u32,
    checksum: u32,
    create_revision: u64,
    version: u64,
    end: u64,
}

#[derive(Clone, Copy, Debug)]
enum Place {
    /// The offset of the value in the run.
    Embedded(usize),
    At(Location),
}

/// What an item is relative to. Encoder and decoder keep equal copies.
#[derive(Default)]
struct Context {
    value_bytes: u64,
    location: u64,
}

/// Builds one run.
#[derive(Default)]
pub(super) struct RunEncoder {
    start: ChangePosition,
    /// The position after the last change, as if its revision had further changes.
    next: ChangePosition,
    count: usize,
    /// Whether a revision without changes precedes one of the changes.
    has_skipped: bool,
    key: Vec<u8>,
    meta: Option<RevisionMeta>,
    changes: (Vec<u8>, Context),
    previous: (Vec<u8>, Context),
    slots: Vec<u32>,
    /// The size of the new values that the run does not embed.
    located_bytes: usize,
}

impl EncodedRun {
    /// Validates a run that a peer has sent. It must begin at `gap.start`, and end within `gap`.
    /// If it exceeds `size`, because the peer has larger log files, its last changes are dropped.
    pub fn received(
        bytes: Bytes,
        gap: &Range<ChangePosition>,
        size: RunSize,
    ) -> Result<EncodedRun, InvalidRun> {
        let run = Run::decode(bytes)?;
        if run.start != gap.start || run.end > gap.end || run.previous_at < run.bytes.len() {
            return Err(InvalidRun("it is not the run that was requested"));
        }
        let is_intact = |item: ItemRef<'_>| matches!(item.value, ValueRef::Inline(value) if item.may_equal(value));
        if !run.changes_after(run.start).filter_map(|change| change.after).all(is_intact) {
            return Err(InvalidRun("a value is missing, or does not match its checksum"));
        }
        let (fitting, _) = run.select(gap, size);
        if run.bytes.len() + OVERHEAD_BYTES > size.record_bytes_max && fitting.end < run.end {
            return EncodedRun::received(run.for_peer(&fitting, &[]), gap, size);
        }
        let (checksum, last_ms) = (engine::crc(&run.bytes), run.meta(u64::MAX).ms);
        let Run { bytes, start, end, changes, .. } = run;
        let changes = changes.len();
        Ok(EncodedRun { bytes, checksum, start, end, last_ms, changes, slots: Vec::new() })
    }

    /// Replaces each embedded value that `current` also has in the log with its location.
    pub(super) fn sharing<'a>(self, current: impl Fn(&[u8]) -> Option<ItemRef<'a>>) -> EncodedRun {
        let run = Run::decode(self.bytes).expect("the run has been validated");
        let mut encoder = RunEncoder::new(run.start);
        for ChangeRef { revision, key, mut after, .. } in run.changes_after(run.start) {
            let key = key.bytes();
            let identity = |it: &ItemRef<'_>| (it.mod_revision, it.version, it.checksum);
            if let Some(item) = after.as_mut()
                && let Some(same) = current(&key).filter(|it| identity(it) == identity(item))
                && let ValueRef::At(location) = same.value
            {
                item.value = ValueRef::At(location);
            }
            encoder.put(&key, revision, || run.meta(revision), after);
        }
        encoder.finish(run.end)
    }

    /// Returns the encoded run.
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// Returns the number of changes.
    pub fn changes(&self) -> u64 {
        self.changes as u64
    }
}

impl Run {
    /// Decodes the changes of a run. The bytes need not be trusted.
    pub fn decode(bytes: Bytes) -> Result<Run, InvalidRun> {
        Run::read(bytes).map_err(InvalidRun)
    }

    /// Returns the position at which the run begins.
    pub fn start(&self) -> ChangePosition {
        self.start
    }

    /// Returns the position at which the run ends.
    pub fn end(&self) -> ChangePosition {
        self.end
    }

    /// Returns the time and user of one of the run's revisions.
    pub fn meta(&self, revision: u64) -> RevisionMeta {
        meta_in(&self.meta_spans, revision)
    }

    /// Iterates over the changes after a position, in order. They have no previous items.
    pub fn changes_after(&self, after: ChangePosition) -> impl Iterator<Item = ChangeRef<'_>> {
        self.changes.iter().skip(self.index_after(after)).map(|change| ChangeRef {
            revision: change.revision,
            key: &change.key,
            before: None,
            after: change.after.map(|item| self.item_ref(item, change.revision)),
        })
    }

    /// Selects the first changes within `wanted`, as many as a peer gets in one run. Returns their
    /// positions, and the requests for their values that the run does not embed.
    pub fn select(
        &self,
        wanted: &Range<ChangePosition>,
        size: RunSize,
    ) -> (Range<ChangePosition>, Vec<ValueRequest>) {
        let first = self.index_after(wanted.start);
        let (mut next, mut bytes, mut requests) = (first, OVERHEAD_BYTES, Vec::new());
        let changes = self
            .changes_after(wanted.start)
            .take(self.index_after(wanted.end).saturating_sub(first));
        let mut revision = 0;
        for change in changes {
            // The fields of a change take at most as many bytes as an inline value.
            let value_bytes = change.after.map_or(0, |item| item.value_bytes as usize);
            let added = INLINE_BYTES_MAX + change.key.len() + value_bytes;
            if next > first && size.ends_run(bytes, added, change.revision > revision) {
                break;
            }
            requests.extend(change.after.and_then(|item| item.value_request(&change.key.bytes())));
            (next, bytes, revision) = (next + 1, bytes + added, change.revision);
        }
        // The revisions without changes before the next change may reach beyond the request.
        let end = self.position_at(next);
        (wanted.start..if wanted.end.changes == 0 { end.min(wanted.end) } else { end }, requests)
    }

    /// Encodes the changes that [`Run::select`] has selected as a run for a peer. `values` are the
    /// results of its requests.
    pub fn for_peer(&self, selected: &Range<ChangePosition>, values: &[Bytes]) -> Bytes {
        let (mut encoder, mut values) = (RunEncoder::new(selected.start), values.iter());
        let count = self.index_after(selected.end) - self.index_after(selected.start);
        for ChangeRef { revision, key, mut after, .. } in
            self.changes_after(selected.start).take(count)
        {
            if let Some(item) = after.as_mut().filter(|it| matches!(it.value, ValueRef::At(_))) {
                item.value = ValueRef::Inline(values.next().expect("each value was requested"));
            }
            encoder.put(&key.bytes(), revision, || self.meta(revision), after);
        }
        encoder.finish(selected.end).bytes
    }

    /// Joins two results of [`Run::for_peer`]. Returns `None` unless `second` continues `first`,
    /// and both fit in one run.
    pub fn join(first: &Bytes, second: &Bytes, size: RunSize) -> Option<Bytes> {
        if size.ends_run(OVERHEAD_BYTES + first.len(), second.len(), true) {
            return None;
        }
        let (first, second) = (Run::read(first.clone()).ok()?, Run::read(second.clone()).ok()?);
        if first.end != second.start {
            return None;
        }
        let mut encoder = RunEncoder::new(first.start);
        for run in [&first, &second] {
            for ChangeRef { revision, key, after, .. } in run.changes_after(run.start) {
                encoder.put(&key.bytes(), revision, || run.meta(revision), after);
            }
        }
        Some(encoder.finish(second.end).bytes)
    }

    /// Returns the requests for the previous values that the run does not embed, each with the
    /// revision that replaced the value. A run from a peer has none.
    #[cfg(feature = "simulated")]
    pub fn previous_values(self) -> Vec<(u64, ValueRequest)> {
        let changes = self.into_whole().into_iter().flat_map(|whole| whole.changes);
        let request = |change: Change| {
            Some((change.revision(), change.before.to_ref().value_request(&change.key.bytes())?))
        };
        changes.filter(|change| !change.before.is_absent()).filter_map(request).collect()
    }

    /// Returns the changes as the window stores them, with their previous items.
    pub(crate) fn into_whole(mut self) -> Result<WholeRun, InvalidRun> {
        let decoded = std::mem::take(&mut self.changes);
        let mut changes = Vec::with_capacity(decoded.len());
        let mut reader = Cursor::new(self.bytes.get(self.previous_at..).unwrap_or_default());
        let (mut context, mut at) = (Context::default(), self.start);
        let converted = decoded.into_iter().try_for_each(|RunChange { key, revision, after }| {
            at = position_of(at, revision);
            let before = self.read_previous(&mut reader, revision, &mut context)?;
            let after = match after {
                Some(item) => self.item(item, revision, at.changes & 0xFFFF)?,
                None => Item::absent(revision, at.changes & 0xFFFF),
            };
            at.changes += 1;
            changes.push(Change { key, before: before.unwrap_or(Item::absent(0, 0)), after });
            Ok(())
        });
        converted.map_err(InvalidRun)?;
        Ok(WholeRun { positions: self.start..self.end, changes, meta_spans: self.meta_spans })
    }

    fn read(bytes: Bytes) -> Result<Run, Problem> {
        let reader = &mut Cursor::new(&bytes);
        let (is_sparse, skip_flag) = match reader.u8() {
            Some(VERSION_DENSE) => (false, 0),
            Some(VERSION_SPARSE) => (true, SKIPS_REVISIONS),
            _ => return Err("it has an unknown version"),
        };
        let (start, end) = (read_position(reader)?, read_position(reader)?);
        // A change takes at least three bytes.
        let count = length(reader, bytes.len() / 3)?;
        let (mut changes, mut meta_spans) = (Vec::with_capacity(count), Vec::new());
        let (mut key, mut context, mut at) = (Vec::new(), Context::default(), start);
        for _ in 0..count {
            let flags = reader.u8().ok_or(LENGTH_MISMATCH)?;
            if flags & !(ITEM_FLAGS | BEGINS_REVISION | HAS_META | skip_flag) != 0 {
                return Err("it has unknown flags");
            }
            let skipped = if flags & SKIPS_REVISIONS == 0 { 0 } else { varint(reader)? };
            let revision = at.revision + 1 + u64::from(flags & BEGINS_REVISION != 0);
            let revision = revision.saturating_add(skipped);
            if revision > end.revision + 1 {
                return Err(WRONG_POSITIONS);
            }
            at = position_of(at, revision);
            at.changes += 1;
            if flags & HAS_META != 0 {
                let meta = RevisionMeta { ms: varint(reader)?, user: varint(reader)? };
                meta_spans.push(MetaSpan { revision, meta });
            }
            read_key(reader, &mut key)?;
            let after = read_item(reader, bytes.len(), flags, revision, &mut context)?;
            changes.push(RunChange { key: CompactKey::new(&key), revision, after });
        }
        let begins_at_start = changes.first().is_some_and(|it| it.revision == start.revision + 1);
        let is_dense = begins_at_start && (end == at || end == (at.revision + 1).into());
        let fits = start < end && (end == at || end > at && end.changes == 0);
        if !(is_dense || is_sparse && fits) {
            return Err(WRONG_POSITIONS);
        }
        let previous_at = bytes.len() - reader.remaining();
        Ok(Run { bytes, start, end, changes, meta_spans, previous_at })
    }

    fn read_previous(
        &self,
        reader: &mut Cursor<'_>,
        revision: u64,
        context: &mut Context,
    ) -> Result<Option<Item>, Problem> {
        let flags = reader.u8().ok_or("it has no previous items")?;
        if flags & HAS_ITEM == 0 {
            return Ok(None);
        }
        let revision = revision.checked_sub(varint(reader)?).ok_or("a revision is invalid")?;
        let position = length(reader, u16::MAX.into())? as u64;
        let item = read_item(reader, self.bytes.len(), flags, revision, context)?;
        item.map(|item| self.item(item, revision, position)).transpose()
    }

    /// Returns the number of changes before a position.
    fn index_after(&self, after: ChangePosition) -> usize {
        let upto = |revision| self.changes.partition_point(|change| change.revision <= revision);
        let after = after.max(self.start);
        let earlier = if after.revision == self.start.revision { self.start.changes } else { 0 };
        let within = usize::try_from(after.changes - earlier).unwrap_or(usize::MAX);
        upto(after.revision).saturating_add(within).min(upto(after.revision.saturating_add(1)))
    }

    /// Returns the position just before the change at `index`, or else the end.
    fn position_at(&self, index: usize) -> ChangePosition {
        let Some(next) = self.changes.get(index) else { return self.end };
        let first = position_of(self.start, next.revision);
        ChangePosition {
            changes: first.changes + (index - self.index_after(first)) as u64,
            ..first
        }
    }

    fn item_ref(&self, item: RunItem, mod_revision: u64) -> ItemRef<'_> {
        let RunItem { value, value_bytes, checksum, create_revision, version, end } = item;
        let value = match value {
            Place::At(location) => ValueRef::At(location),
            Place::Embedded(at) => {
                let value = self.bytes.get(at..at + value_bytes as usize);
                ValueRef::Inline(value.expect("the decoder has checked the length"))
            }
        };
        let end = Expiry::from_word(end);
        ItemRef { value, value_bytes, checksum, create_revision, mod_revision, version, end }
    }

    /// Converts an item to the form that the window stores.
    fn item(&self, item: RunItem, mod_revision: u64, position: u64) -> Result<Item, Problem> {
        let found = self.item_ref(item, mod_revision);
        if let ValueRef::Inline(value) = found.value
            && (value.len() > INLINE_BYTES_MAX || !found.may_equal(value))
        {
            return Err("an inline value is too long, or does not match its checksum");
        }
        let digest =
            Digest::new(item.value_bytes as usize, item.checksum).ok_or(LENGTH_MISMATCH)?;
        Ok(Item {
            value: Stored::new(digest, found.value),
            create_revision: item.create_revision,
            mod_revision,
            version_word: VersionWord::new(item.version, position),
            end: item.end,
        })
    }
}

impl RunSize {
    /// Whether a run of `bytes` is so far below the limit that another one probably fits beside it.
    pub fn is_small(self, bytes: usize) -> bool {
        !self.ends_run(8 * bytes, 0, true)
    }

    /// Whether a run of `bytes` ends before a change of `added` bytes. A revision is split only if
    /// a watch would split it too, or if the log would not accept the run.
    fn ends_run(self, bytes: usize, added: usize, begins_revision: bool) -> bool {
        let bytes_max = if begins_revision {
            RUN_BYTES.min(self.record_bytes_max / 2)
        } else {
            self.record_bytes_max.min(RUN_BYTES + 2 * RANGE_PAGE_BYTES_MAX)
        };
        bytes + added > bytes_max
    }
}

impl RunEncoder {
    pub(super) fn new(start: ChangePosition) -> RunEncoder {
        RunEncoder { start, next: start, ..RunEncoder::default() }
    }

    /// Returns the revision of the last change.
    fn revision(&self) -> u64 {
        self.next.revision + 1
    }

    /// Returns the position just after the last change, given the revision of the next one.
    pub(super) fn end_before(&self, revision: u64) -> ChangePosition {
        position_of(self.next, revision.min(self.revision() + 1))
    }

    /// Whether the run should end before a change of `revision`.
    pub(super) fn is_full(&self, size: RunSize, revision: u64, key_bytes: usize) -> bool {
        let (bytes, begins) =
            (self.changes.0.len() + self.previous.0.len(), revision > self.revision());
        let has_enough = if begins {
            // The feed shrinks by whole runs, so a run must not keep many slots.
            self.count >= size.changes || self.located_bytes / 2 >= size.record_bytes_max
        } else {
            self.next.changes.min(self.count as u64) >= 4 * size.changes as u64
        };
        self.count > 0 && (has_enough || size.ends_run(bytes, OVERHEAD_BYTES + key_bytes, begins))
    }

    /// Adds a change. `after` is `None` for a delete.
    ///
    /// Requires: `revision` is that of the last change or a later one.
    #[inline]
    pub(super) fn put(
        &mut self,
        key: &[u8],
        revision: u64,
        meta: impl FnOnce() -> RevisionMeta,
        after: Option<ItemRef<'_>>,
    ) {
        let begins = revision > self.revision();
        let skipped = revision.saturating_sub(self.revision() + 1);
        self.has_skipped |= skipped > 0 || begins && self.count == 0;
        self.next = position_of(self.next, revision);
        self.next.changes += 1;
        let meta = (begins || self.count == 0).then(meta).filter(|meta| self.meta != Some(*meta));
        self.count += 1;
        let (out, context) = &mut self.changes;
        let flags = flag(BEGINS_REVISION, begins) | flag(HAS_META, meta.is_some());
        let flags = flags | flag(SKIPS_REVISIONS, skipped > 0);
        out.push(flags | after.as_ref().map_or(0, |item| item_flags(item, context)));
        if skipped > 0 {
            put_varint(skipped, out);
        }
        if let Some(RevisionMeta { ms, user }) = meta {
            put_varint(ms, out);
            put_varint(user, out);
            self.meta = meta;
        }
        put_key(&mut self.key, key, out);
        let Some(item) = after else { return };
        put_item(&item, context, out);
        if let ValueRef::At(location) = item.value {
            self.located_bytes += item.value_bytes as usize;
            if self.slots.last() != Some(&location.slot()) {
                self.slots.push(location.slot());
            }
        }
    }

    /// Adds the item that the last change has replaced, which may be a tombstone.
    #[inline]
    pub(super) fn put_previous(&mut self, before: &Item) {
        let revision = self.revision();
        let (out, context) = &mut self.previous;
        if before.is_absent() {
            return out.push(0);
        }
        let item = before.to_ref();
        out.push(item_flags(&item, context));
        put_varint(revision.wrapping_sub(item.mod_revision), out);
        put_varint(before.version_word.sub_revision(), out);
        put_item(&item, context, out);
    }

    /// Returns the run, which ends at the position `end`.
    pub(super) fn finish(&self, end: ChangePosition) -> EncodedRun {
        let ((changes, _), (previous, _), start) = (&self.changes, &self.previous, self.start);
        let mut bytes = Vec::with_capacity(OVERHEAD_BYTES + changes.len() + previous.len());
        let is_sparse = self.has_skipped || self.count == 0 || end > self.revision().into();
        bytes.push(if is_sparse { VERSION_SPARSE } else { VERSION_DENSE });
        for number in [start.revision, start.changes, end.revision, end.changes, self.count as u64]
        {
            put_varint(number, &mut bytes);
        }
        bytes.extend_from_slice(changes);
        bytes.extend_from_slice(previous);
        let mut slots = self.slots.clone();
        slots.sort_unstable();
        slots.dedup();
        let (checksum, last_ms) = (engine::crc(&bytes), self.meta.unwrap_or_default().ms);
        EncodedRun {
            bytes: bytes.into(),
            checksum,
            start,
            end,
            last_ms,
            changes: self.count,
            slots,
        }
    }
}

/// Returns the position of a change of `revision` that follows the position `at`.
fn position_of(at: ChangePosition, revision: u64) -> ChangePosition {
    at.max((revision - 1).into())
}

fn read_position(reader: &mut Cursor<'_>) -> Result<ChangePosition, Problem> {
    let (revision, changes) = (varint(reader)?, varint(reader)?);
    let is_valid = revision.max(changes) <= u64::MAX / 2;
    is_valid.then_some(ChangePosition { revision, changes }).ok_or("a position is invalid")
}

#[inline]
fn item_flags(item: &ItemRef<'_>, context: &Context) -> u8 {
    HAS_ITEM
        | flag(HAS_EXPIRY, item.end.to_word() != 0)
        | flag(HAS_LENGTH, context.value_bytes != item.value_bytes.into())
        | flag(IS_LOCATED, matches!(item.value, ValueRef::At(_)))
}

#[inline]
fn put_item(item: &ItemRef<'_>, context: &mut Context, out: &mut Vec<u8>) {
    put_varint(item.version, out);
    // A corrupt item must not stop the encoder, because the state hash reports it afterwards.
    put_varint(item.mod_revision.wrapping_sub(item.create_revision), out);
    if item.end.to_word() != 0 {
        put_varint(item.end.to_word(), out);
    }
    if context.value_bytes != item.value_bytes.into() {
        context.value_bytes = item.value_bytes.into();
        put_varint(context.value_bytes, out);
    }
    out.extend_from_slice(&item.checksum.to_le_bytes());
    match item.value {
        ValueRef::Inline(bytes) => out.extend_from_slice(bytes),
        ValueRef::At(location) => put_delta(&mut context.location, location.to_u64(), out),
    }
}

/// Reads the item of `revision`, if the flags announce one. `reader` ends with the run, which has
/// `run_bytes`.
#[inline]
fn read_item(
    reader: &mut Cursor<'_>,
    run_bytes: usize,
    flags: u8,
    revision: u64,
    context: &mut Context,
) -> Result<Option<RunItem>, Problem> {
    if flags & HAS_ITEM == 0 {
        return Ok(None);
    }
    let version = varint(reader)?;
    let create_revision = revision.checked_sub(varint(reader)?);
    let create_revision = create_revision.filter(|_| (1..=VERSION_MAX).contains(&version));
    let create_revision = create_revision.ok_or("an item has an impossible version or revision")?;
    let end = if flags & HAS_EXPIRY == 0 { 0 } else { varint(reader)? };
    if flags & HAS_LENGTH != 0 {
        context.value_bytes = length(reader, VALUE_BYTES_MAX)? as u64;
    }
    let value_bytes = u32::try_from(context.value_bytes).expect("the length was checked");
    let checksum = reader.u32().ok_or(LENGTH_MISMATCH)?;
    let value = if flags & IS_LOCATED == 0 {
        let at = run_bytes - reader.remaining();
        reader.take(value_bytes as usize).map(|_| Place::Embedded(at)).ok_or(LENGTH_MISMATCH)?
    } else if value_bytes as usize > INLINE_BYTES_MAX {
        Place::At(read_location(delta(reader, &mut context.location)?)?)
    } else {
        return Err("a small value is not embedded");
    };
    Ok(Some(RunItem { value, value_bytes, checksum, create_revision, version, end }))
}

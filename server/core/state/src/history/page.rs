//! History pages: the form in which a node sends retained changes to a peer that lacks them.
//!
//! Changes travel newest first. The receiver then already has the item that a change wrote, so a
//! record carries only the item that the change replaced. `docs/internals/raft.md` has the layout.
#![deny(clippy::indexing_slicing)]

use std::ops::Range;

use engine::bytes_reader::{Cursor, length_u32};
use engine::{ValueRequest, crc};
use protocol::ChangePosition;

use super::{History, MetaSpan, RevisionMeta, meta_in, position_before};
use crate::changes::{Change, SharedChanges};
use crate::command::KEY_BYTES_MAX;
use crate::item::{INLINE_BYTES_MAX, Item, VERSION_MAX, VersionWord};
use crate::value::{Digest, Stored, ValueRef};

/// Record flag: the change is the first of its revision, whose time and user follow.
const BEGINS_REVISION: u32 = 1;
/// Record flag: the key existed before the change, and its item follows.
const HAS_BEFORE: u32 = 2;
/// The only flag of a record that names revisions without changes.
const NO_CHANGES: u32 = 4;

/// The size of a record with both flags, without its key and value.
const RECORD_BYTES: usize = 80;

/// A history page is malformed, or does not fit the changes that this node has.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("a peer's history is invalid: {0}")]
pub struct InvalidHistory(pub(super) &'static str);

/// What a node can send from a position in its history backwards.
#[derive(Debug)]
pub enum NextPage {
    /// The changes just before the position.
    Page(HistoryPage),
    /// The changes belong to a large delete that is still being purged.
    Later,
    /// The node has no older changes, or has not applied the position.
    End,
}

/// Consecutive changes that can be encoded without locking the state.
#[derive(Debug)]
pub struct HistoryPage {
    changes: SharedChanges,
    meta_spans: Vec<MetaSpan>,
    start: ChangePosition,
    end: ChangePosition,
}

/// One decoded record.
#[derive(Debug)]
pub(super) enum PageRecord<'a> {
    Change(Record<'a>),
    /// These revisions have no changes.
    NoChanges(Range<u64>),
}

/// One decoded change.
#[derive(Debug)]
pub(super) struct Record<'a> {
    pub(super) key: &'a [u8],
    pub(super) revision: u64,
    /// The version and sub-revision of the item that the change wrote.
    pub(super) version_word: VersionWord,
    /// The revision's time and user, if this is its first change.
    pub(super) meta: Option<RevisionMeta>,
    /// The replaced item, which lacks its value if that is too large to be inline.
    pub(super) before: Option<Item>,
    pub(super) value: &'a [u8],
}

impl History {
    /// Selects about `bytes_max` bytes of the changes that end at the position `end`.
    pub(crate) fn page(&self, position: ChangePosition, bytes_max: usize) -> NextPage {
        let (end, start) = (self.changes.first_after(position), position_before(self.held_from));
        if end == self.first_kept && start < position && position.changes == 0 {
            let (changes, meta_spans) = Default::default();
            return NextPage::Page(HistoryPage { changes, meta_spans, start, end: position });
        }
        let (mut first, mut bytes, mut newest) = (end, 0, 0);
        while first > self.first_kept && bytes < bytes_max {
            let change = self.changes.get(first - 1).expect("the change is retained");
            let value_bytes = change.before.value.bytes() as usize;
            if change.is_reserved() || bytes > 0 && value_bytes > bytes_max {
                break;
            }
            bytes += RECORD_BYTES + change.key.len() + value_bytes;
            newest = newest.max(change.revision());
            first -= 1;
        }
        let Some(oldest) = self.changes.get(first).filter(|_| first < end).map(Change::revision)
        else {
            return if end > self.first_kept { NextPage::Later } else { NextPage::End };
        };
        let count = usize::try_from(end - first).expect("a page is small");
        let changes = first - self.changes.first_of(oldest);
        NextPage::Page(HistoryPage {
            changes: self.changes.share(first, count),
            meta_spans: self.meta_spans_of(oldest, newest),
            start: ChangePosition { revision: oldest - 1, changes },
            end: position,
        })
    }
}

impl HistoryPage {
    /// The position at which the page starts, and the next page ends.
    pub fn start(&self) -> ChangePosition {
        self.start
    }

    /// Appends the page to `out`. `put_value` must append each value that is stored in the log, or
    /// leave room for it.
    pub fn encode(&self, out: &mut Vec<u8>, mut put_value: impl FnMut(ValueRequest, &mut Vec<u8>)) {
        let mut changes: Vec<&Change> = self.changes.iter().collect();
        // The revisions from this one on are described completely, or up to their first change.
        let mut described = self.end.revision + 1;
        while let Some(change) = changes.pop() {
            let Change { key, before, after } = change;
            let (key, revision) = (&*key.bytes(), change.revision());
            put_no_changes(revision + 1..described, out);
            described = revision;
            let is_first =
                changes.last().map_or(self.start.changes == 0, |it| it.revision() < revision);
            let flags =
                u32::from(is_first) * BEGINS_REVISION + u32::from(!before.is_absent()) * HAS_BEFORE;
            out.extend([flags, length_u32(key.len())].map(u32::to_le_bytes).as_flattened());
            put_words(&[revision, after.version_word.0], out);
            out.extend_from_slice(key);
            if is_first {
                let RevisionMeta { ms, user } = meta_in(&self.meta_spans, revision);
                put_words(&[ms, user], out);
            }
            if before.is_absent() {
                continue;
            }
            let Item { value, create_revision, mod_revision, version_word, end } = before;
            out.extend([value.bytes(), value.checksum()].map(u32::to_le_bytes).as_flattened());
            put_words(&[*create_revision, *mod_revision, version_word.0, *end], out);
            if let ValueRef::Inline(value) = value.to_ref() {
                out.extend_from_slice(value);
            } else if let Some(request) = before.to_ref().value_request(key) {
                put_value(request, out);
            }
        }
        put_no_changes(self.start.revision + 1..described, out);
    }
}

/// Appends the record that says that `revisions` have no changes, unless there are none. The record
/// has a checksum, because the receiver has nothing else to verify it against.
fn put_no_changes(revisions: Range<u64>, out: &mut Vec<u8>) {
    if !revisions.is_empty() {
        let words = [revisions.start, revisions.end].map(u64::to_le_bytes);
        out.extend([NO_CHANGES, crc(words.as_flattened())].map(u32::to_le_bytes).as_flattened());
        out.extend(words.as_flattened());
    }
}

fn put_words(words: &[u64], out: &mut Vec<u8>) {
    out.extend(words.iter().flat_map(|word| word.to_le_bytes()));
}

const MALFORMED: InvalidHistory = InvalidHistory("a record is malformed");

impl<'a> PageRecord<'a> {
    /// Decodes and verifies the next record of a page.
    pub(super) fn decode(reader: &mut Cursor<'a>) -> Result<PageRecord<'a>, InvalidHistory> {
        match reader.u32().ok_or(MALFORMED)? {
            NO_CHANGES => read_no_changes(reader).map(PageRecord::NoChanges).ok_or(MALFORMED),
            flags => Record::decode(flags, reader).map(PageRecord::Change),
        }
    }
}

fn read_no_changes(reader: &mut Cursor<'_>) -> Option<Range<u64>> {
    let (checksum, words) = (reader.u32()?, reader.take(2 * size_of::<u64>())?);
    let reader = &mut Cursor::new(words);
    Some(reader.u64()?..reader.u64()?).filter(|it| !it.is_empty() && crc(words) == checksum)
}

impl<'a> Record<'a> {
    fn decode(flags: u32, reader: &mut Cursor<'a>) -> Result<Record<'a>, InvalidHistory> {
        let record = Record::read(flags, reader).ok_or(MALFORMED)?;
        let Some(before) = &record.before else { return Ok(record) };
        if before.value.checksum() != crc(record.value) {
            return Err(InvalidHistory("a value does not match its checksum"));
        }
        let revisions = [1, before.create_revision, before.mod_revision, record.revision];
        if !(1..=VERSION_MAX).contains(&before.version_word.version()) || !revisions.is_sorted() {
            return Err(InvalidHistory("an item has an impossible version or revision"));
        }
        Ok(record)
    }

    fn read(flags: u32, reader: &mut Cursor<'a>) -> Option<Record<'a>> {
        if flags & !(BEGINS_REVISION | HAS_BEFORE) != 0 {
            return None;
        }
        let key_bytes = reader.u32()? as usize;
        let (revision, version_word) = (reader.u64()?, VersionWord(reader.u64()?));
        let key = reader.take(key_bytes).filter(|key| (1..=KEY_BYTES_MAX).contains(&key.len()))?;
        let mut record =
            Record { key, revision, version_word, meta: None, before: None, value: &[] };
        if flags & BEGINS_REVISION != 0 {
            record.meta = Some(RevisionMeta { ms: reader.u64()?, user: reader.u64()? });
        }
        if flags & HAS_BEFORE != 0 {
            let (value_bytes, checksum) = (reader.u32()? as usize, reader.u32()?);
            let mut before = Item {
                value: Stored::Missing(Digest::new(value_bytes, checksum)?),
                create_revision: reader.u64()?,
                mod_revision: reader.u64()?,
                version_word: VersionWord(reader.u64()?),
                end: reader.u64()?,
            };
            record.value = reader.take(value_bytes)?;
            if value_bytes <= INLINE_BYTES_MAX {
                before.value.set_storage(ValueRef::Inline(record.value));
            }
            record.before = Some(before);
        }
        Some(record)
    }
}

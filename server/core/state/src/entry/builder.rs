//! Builds entries from encoded commands.

use std::ops::Range;

use bytes::{BufMut, Bytes, BytesMut};
use protocol::{Condition, TRANSACTION_ORDERED_MAX, position_digits};

use super::decoded::decode_command;
use super::layout::{TRANSACTION, peek_command};
use super::{COMMAND_HEADER_BYTES, ENTRY_HEADER_BYTES, ENTRY_VERSION};
use crate::counters::copied_position_limit;
use crate::level::FIRST_LEVEL;
use crate::operation::{ConditionRef, Operations};
use engine::bytes_reader::Cursor;

/// The offset of the command count within the entry header.
const COUNT_OFFSET: usize = 4;

/// Collects encoded commands into one entry. One builder serves any number of entries.
#[derive(Debug, Default)]
pub struct EntryBuilder {
    bytes: BytesMut,
    count: u32,
    /// The number of less-than and greater-than value comparisons in the entry. Each one loads a
    /// value of arbitrary length before the entry is applied.
    ordered: usize,
    /// The spans of the prefixes of the records that have no position yet, each with the number of
    /// positions that it takes.
    unassigned: Vec<(Range<usize>, u64)>,
    /// The highest position that a restore in the entry may store, and the exclusive limit on it.
    restored: u64,
    restored_limit: u64,
}

impl EntryBuilder {
    /// Creates a builder. Call [`begin`](EntryBuilder::begin) before the first push.
    pub fn new() -> EntryBuilder {
        EntryBuilder::default()
    }

    /// Starts an entry with the leader's time, in milliseconds since an arbitrary epoch. Discards
    /// any unfinished entry.
    pub fn begin(&mut self, now_ms: u64) {
        self.bytes.clear();
        self.count = 0;
        self.ordered = 0;
        self.unassigned.clear();
        (self.restored, self.restored_limit) = (0, copied_position_limit(now_ms));
        self.bytes.put_u16_le(ENTRY_VERSION);
        self.bytes.put_u16_le(0);
        self.bytes.put_u32_le(0);
        self.bytes.put_u64_le(now_ms);
    }

    /// Appends one command that [`encode_command`](super::encode_command) has encoded.
    pub fn push(&mut self, encoded_command: &[u8]) {
        assert!(self.bytes.len() >= ENTRY_HEADER_BYTES, "`begin` must be called before `push`");
        let stated = Cursor::new(encoded_command).u32().map(|bytes| bytes as usize);
        assert_eq!(stated, Some(encoded_command.len()), "`push` takes exactly one encoded command");
        if let Some(operations) = operations_of(encoded_command) {
            self.ordered += ordered_compares(operations);
            let restored = operations.restored_positions().filter(|it| *it < self.restored_limit);
            self.restored = restored.fold(self.restored, u64::max);
            // A transaction has neither a key nor a value before its operations.
            let start = self.bytes.len() + COMMAND_HEADER_BYTES;
            let spans = operations.prefix_spans();
            self.unassigned
                .extend(spans.map(|(span, count)| (start + span.start..start + span.end, count)));
        }
        self.bytes.put_slice(encoded_command);
        self.count += 1;
    }

    /// Iterates over the prefixes of the records that have no position yet. Consecutive records
    /// with the same prefix yield it once.
    pub fn unassigned_prefixes(&self) -> impl Iterator<Item = &[u8]> {
        let mut previous = None;
        let prefixes = self.unassigned.iter().filter_map(|(span, _)| self.bytes.get(span.clone()));
        prefixes.filter(move |prefix| previous.replace(*prefix) != Some(*prefix))
    }

    /// Gives the records of the commands so far consecutive positions after `last`, and returns the
    /// last position.
    ///
    /// The positions also follow the restored ones. An append that commits after a restore would
    /// otherwise lie behind a reader of both logs.
    pub fn assign_positions(&mut self, last: u64) -> u64 {
        let mut last = last.max(self.restored);
        for (prefix, count) in self.unassigned.drain(..) {
            last += count;
            let digits = self.bytes.get_mut(prefix.end..).and_then(<[u8]>::first_chunk_mut);
            *digits.expect("the operations are valid") = position_digits(last);
        }
        last
    }

    /// Returns true if the command may be added to this entry. Two rules apply:
    ///
    /// - An entry must not load more values than a single transaction may load.
    /// - A transaction that compares the values of a range must be the first command. This lets the
    ///   node determine the values to load before it applies the entry.
    pub fn accepts(&self, encoded_command: &[u8]) -> bool {
        let Some(operations) = operations_of(encoded_command) else { return true };
        self.ordered + ordered_compares(operations) <= TRANSACTION_ORDERED_MAX
            && (self.count == 0 || !operations.compares_ranges())
    }

    /// Returns the current size of the entry, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the current number of commands in the entry.
    pub fn count(&self) -> u32 {
        self.count
    }

    /// Returns the finished entry. Call [`begin`](EntryBuilder::begin) to start the next one.
    ///
    /// Requires: the entry contains at least one command.
    pub fn finish(&mut self) -> Bytes {
        assert!(self.count > 0, "an entry holds at least one command");
        let (_, after) = self.bytes.split_at_mut(COUNT_OFFSET);
        let (field, _) = after.split_first_chunk_mut().expect("begin wrote the header");
        *field = self.count.to_le_bytes();
        self.count = 0;
        self.bytes.split().freeze()
    }
}

/// Encodes an entry that raises the cluster's [feature level](crate::State::level) (format version)
/// to `level`. A release that supports only the initial level rejects this entry.
///
/// Requires: `level` is above the initial level.
pub fn encode_raise(now_ms: u64, level: u16) -> Bytes {
    assert!(level > FIRST_LEVEL, "the new level must be above the first");
    let mut out = BytesMut::with_capacity(ENTRY_HEADER_BYTES);
    out.put_u16_le(ENTRY_VERSION);
    out.put_u16_le(level);
    out.put_u32_le(0);
    out.put_u64_le(now_ms);
    out.freeze()
}

/// Returns the operations of an encoded command if it is a transaction.
fn operations_of(encoded_command: &[u8]) -> Option<Operations<'_>> {
    peek_command(encoded_command).filter(|(kind, ..)| *kind == TRANSACTION)?;
    Some(decode_command(&mut Cursor::new(encoded_command), 0)?.operations())
}

/// Counts the less-than and greater-than comparisons of single values. Each one loads the stored
/// value, regardless of its length.
fn ordered_compares(operations: Operations<'_>) -> usize {
    let is_ordered = |condition: &ConditionRef<'_>| matches!(condition, Condition::Value { relation, .. } if relation.is_order());
    operations.value_conditions().filter(is_ordered).count()
}

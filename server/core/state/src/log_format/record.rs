//! The inline values that describe a log.

use bytes::{BufMut, Bytes};
use engine::bytes_reader::{Cursor as ByteReader, length_u32};
use protocol::{
    Batch, CURSOR_WINDOW, CursorKind, FINGERPRINT_SOURCE_BYTES_MAX, LogRetention, StoredBatch,
};
use smallvec::SmallVec;

use super::key::{LogKeys, Part};

/// An encoded record of variable size.
type InlineValue = SmallVec<u8, 64>;

/// A key and value of a log, as a backup contains them. A log's records have this order: each batch
/// followed by its mark, the head, the consumers, the producers and their fingerprints.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LogRecord<'a> {
    /// The value is a [`Batch`](protocol::Batch).
    Batch {
        /// The position of the batch's last message.
        position: u64,
    },
    /// Describes the preceding batch.
    Mark {
        /// The position of the batch's last message.
        position: u64,
        /// The time of the batch, in milliseconds since the Unix epoch.
        time_ms: u64,
        /// The offset of the batch's first message.
        offset: u64,
    },
    /// Describes the whole log.
    Head {
        /// The revision that created the log.
        id: u64,
        /// The offset from which the log continues if it has no batch.
        offset: u64,
        /// The position of the last batch that was deleted, or 0.
        deleted: u64,
        /// The position below which all messages are trimmed, or 0.
        floor: u64,
        /// The retention limits.
        retention: LogRetention,
        /// Whether a restore of the log is unfinished.
        is_restoring: bool,
        /// Whether `deleted` is a position of an earlier log with this name.
        is_inherited: bool,
    },
    /// A consumer or a named producer.
    Cursor {
        /// The owner of the cursor.
        kind: CursorKind,
        /// The cursor's name.
        name: &'a [u8],
        /// The consumer's position, or the number of the producer's messages.
        progress: u64,
    },
    /// The [fingerprint](protocol::Fingerprint) of a named producer.
    Fingerprint {
        /// The producer's name.
        name: &'a [u8],
        /// The number of messages that the fingerprint covers.
        count: u64,
        /// The checksum of those messages.
        checksum: u32,
        /// Where the last of those messages came from.
        source: &'a [u8],
    },
}

/// The main record of a log, or the *marker* of one that does not exist. An append does not change
/// the head.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag of the stored format")]
pub(crate) struct Head {
    /// The revision that created the log, or that queued the marker.
    pub(crate) id: u64,
    /// The position of the last batch that was deleted, or 0.
    pub(crate) deleted: u64,
    /// Messages below this position are trimmed, although the first batch may still hold some.
    pub(crate) floor: u64,
    pub(crate) retention: LogRetention,
    pub(crate) is_restoring: bool,
    pub(crate) is_marker: bool,
    /// Whether `deleted` is a position of an earlier log with this name.
    pub(crate) is_inherited: bool,
    /// Whether the log has no batches in keys. Every log that is created at feature level 13 is.
    pub(crate) is_converted: bool,
    /// The offset after the batch at `deleted`, from which an empty log continues.
    pub(crate) deleted_offset: u64,
    /// The time of the batch at `deleted`, or 0 if it is unknown.
    pub(crate) deleted_ms: u64,
    /// When the log's restore has finished, or 0. The age of older messages counts from this time.
    pub(crate) restored_ms: u64,
}

/// A producer's fingerprint, and the number of messages that it covers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SavedFingerprint<'a> {
    pub(crate) count: u64,
    pub(crate) checksum: u32,
    pub(crate) source: &'a [u8],
}

/// Describes one batch. The totals of two marks give the size of all batches between them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Mark {
    /// The position of the first message.
    pub(crate) first: u64,
    /// The cluster time of the append. It never decreases from one batch of a log to the next.
    pub(crate) time_ms: u64,
    /// The offset after this batch. Below feature level 13, it starts again in an empty log.
    pub(crate) messages_end: u64,
    /// The size of the batches up to the end of this one, since the log was last empty.
    pub(crate) bytes_end: u64,
    /// The position of the first batch in this batch's group, or 0 if the batch is large or merged.
    pub(crate) group: u64,
    pub(crate) messages: u32,
    pub(crate) bytes: u32,
}

/// The state of a producer or a consumer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Cursor {
    /// The revision of the last open, or 0 if no client may advance the cursor.
    pub(crate) epoch: u64,
    /// The number of advances in this epoch.
    pub(crate) sequence: u64,
    pub(crate) progress: u64,
    /// The first position that each of the last advances has appended, or 0; the newest is first.
    pub(crate) positions: [u64; CURSOR_WINDOW],
}

impl<'a> LogRecord<'a> {
    /// Decodes a key and its value into the log's name and the record. Returns `None` for any key
    /// that a restore does not need.
    pub fn decode(key: &'a [u8], value: &'a [u8]) -> Option<(&'a [u8], LogRecord<'a>)> {
        let (LogKeys(log), part) = LogKeys::parse(key)?;
        let record = match part {
            Part::Batch(position) => LogRecord::Batch { position },
            Part::Mark(position) => {
                let Mark { time_ms, messages_end, messages, .. } = Mark::decode(value)?;
                let offset = messages_end.saturating_sub(messages.into());
                LogRecord::Mark { position, time_ms, offset }
            }
            Part::Head => {
                let head = Head::decode(value)?;
                let Head { id, deleted, floor, retention, is_restoring, is_inherited, .. } = head;
                LogRecord::Head {
                    id,
                    offset: head.deleted_offset,
                    deleted,
                    floor,
                    retention,
                    is_restoring,
                    is_inherited,
                }
            }
            Part::Fingerprint(name) => {
                let SavedFingerprint { count, checksum, source } = SavedFingerprint::decode(value)?;
                LogRecord::Fingerprint { name, count, checksum, source }
            }
            Part::Cursor(kind, name) => {
                LogRecord::Cursor { kind, name, progress: Cursor::decode(value)?.progress }
            }
        };
        Some((log, record))
    }

    /// Returns the name of the log of which `key` stores a record.
    pub fn log_of(key: &[u8]) -> Option<&[u8]> {
        LogKeys::parse(key).map(|(LogKeys(log), _)| log)
    }

    /// Returns the name of the log whose head `key` is.
    pub fn log_of_head(key: &[u8]) -> Option<&[u8]> {
        LogKeys::parse(key).filter(|(_, part)| *part == Part::Head).map(|(LogKeys(log), _)| log)
    }

    /// Returns the key of a log's head.
    pub fn head_key(log: &[u8]) -> Vec<u8> {
        LogKeys(log).head().to_vec()
    }

    /// Returns the keys and values of a batch and its mark, which stand for a batch of an extent in
    /// a backup. Returns `None` if the batch is malformed.
    pub fn encode_batch(
        log: &[u8],
        batch: StoredBatch,
        end_offset: u64,
    ) -> Option<[(Bytes, Bytes); 2]> {
        let StoredBatch { position, time_ms, bytes } = batch;
        let summary = Batch::open(&bytes).ok()?.summary();
        let mark = Mark {
            first: position.checked_sub(summary.extent)?,
            time_ms,
            messages_end: end_offset,
            messages: u32::try_from(summary.count).ok()?,
            bytes: length_u32(bytes.len()),
            ..Mark::default()
        };
        let (log, copy) = (LogKeys(log), Bytes::copy_from_slice);
        Some([
            (copy(&log.batch(position)), bytes),
            (copy(&log.mark(position)), copy(&mark.encode())),
        ])
    }

    /// Returns the value of a head in a backup that lacks batches up to the position `missing`. It
    /// has that position as its floor, and says that a restore of the log is unfinished.
    pub fn incomplete_head(value: &[u8], missing: u64) -> Option<Bytes> {
        let head = Head { is_restoring: true, floor: missing, ..Head::decode(value)? };
        Some(Bytes::copy_from_slice(&head.encode()))
    }
}

impl Head {
    /// The size of a head that has only the fields of feature level 12.
    pub(crate) const BYTES: usize = 48;
    const BYTES_MAX: usize = 64;
    /// The flags share their word with an offset, because a head must stay inline.
    const FLAG_BITS: u32 = 8;

    /// Omits the last two fields if both are 0.
    pub(crate) fn encode(self) -> InlineValue {
        let Head { id, deleted, floor, deleted_ms, restored_ms, .. } = self;
        let LogRetention { age_ms, bytes } = self.retention;
        let flags = u64::from(self.is_restoring)
            | u64::from(self.is_marker) << 1
            | u64::from(self.is_inherited) << 2
            | u64::from(self.is_converted) << 3
            | self.deleted_offset << Head::FLAG_BITS;
        let words = [id, deleted, floor, age_ms, bytes, flags, deleted_ms, restored_ms];
        let length = if deleted_ms | restored_ms == 0 { Head::BYTES } else { Head::BYTES_MAX };
        InlineValue::inline_with_length(encode_words(&words), length)
    }

    pub(crate) fn decode(value: &[u8]) -> Option<Head> {
        let (value, times) = value.split_at_checked(Head::BYTES)?;
        let [id, deleted, floor, age_ms, bytes, flags] = decode_words(value)?;
        let [deleted_ms, restored_ms] =
            if times.is_empty() { [0; 2] } else { decode_words(times)? };
        (flags & 0xF0 == 0 && i64::try_from(deleted).is_ok()).then_some(Head {
            id,
            deleted,
            floor,
            retention: LogRetention { age_ms, bytes },
            is_restoring: flags & 1 != 0,
            is_marker: flags & 2 != 0,
            is_inherited: flags & 4 != 0,
            is_converted: flags & 8 != 0,
            deleted_offset: flags >> Head::FLAG_BITS,
            deleted_ms,
            restored_ms,
        })
    }
}

impl<'a> SavedFingerprint<'a> {
    /// The size of the fields before the source.
    pub(crate) const HEADER_BYTES: usize = 12;

    pub(crate) fn encode(self) -> InlineValue {
        let parts: [&[u8]; 3] =
            [&self.count.to_le_bytes(), &self.checksum.to_le_bytes(), self.source];
        parts.into_iter().flatten().copied().collect()
    }

    pub(crate) fn decode(value: &'a [u8]) -> Option<SavedFingerprint<'a>> {
        let (header, source) = value.split_at_checked(SavedFingerprint::HEADER_BYTES)?;
        let mut reader = ByteReader::new(header);
        let (count, checksum) = (reader.u64()?, reader.u32()?);
        (source.len() <= FINGERPRINT_SOURCE_BYTES_MAX).then_some(SavedFingerprint {
            count,
            checksum,
            source,
        })
    }
}

impl Mark {
    pub(crate) const BYTES: usize = 48;

    pub(crate) fn encode(self) -> [u8; Mark::BYTES] {
        let sizes = u64::from(self.messages) | u64::from(self.bytes) << 32;
        encode_words(&[
            self.first,
            self.time_ms,
            self.messages_end,
            self.bytes_end,
            self.group,
            sizes,
        ])
    }

    pub(crate) fn decode(value: &[u8]) -> Option<Mark> {
        let [first, time_ms, messages_end, bytes_end, group, sizes] = decode_words(value)?;
        let (messages, bytes) = (sizes & u64::from(u32::MAX), sizes >> 32);
        let (messages, bytes) = (u32::try_from(messages).ok()?, u32::try_from(bytes).ok()?);
        Some(Mark { first, time_ms, messages_end, bytes_end, group, messages, bytes })
    }

    /// Returns the size of the batches from the one of `first` to this one.
    pub(crate) fn bytes_since(&self, first: &Mark) -> u64 {
        self.bytes_end.saturating_sub(first.bytes_end).saturating_add(first.bytes.into())
    }

    /// Returns the number of messages in the batches after the one of `earlier`, up to this one.
    pub(crate) fn messages_after(&self, earlier: &Mark) -> u64 {
        self.messages_end.saturating_sub(earlier.messages_end)
    }
}

impl Cursor {
    pub(crate) const BYTES: usize = 64;

    pub(crate) fn encode(self) -> [u8; Cursor::BYTES] {
        let mut words = [self.epoch, self.sequence, self.progress, 0, 0, 0, 0, 0];
        words[3..].copy_from_slice(&self.positions);
        encode_words(&words)
    }

    pub(crate) fn decode(value: &[u8]) -> Option<Cursor> {
        let [epoch, sequence, progress, positions @ ..] = decode_words::<8>(value)?;
        Some(Cursor { epoch, sequence, progress, positions })
    }
}

pub(super) fn encode_words<const BYTES: usize>(words: &[u64]) -> [u8; BYTES] {
    assert_eq!(size_of_val(words), BYTES);
    let mut bytes = [0; BYTES];
    let mut out = &mut bytes[..];
    for word in words {
        out.put_u64_le(*word);
    }
    bytes
}

pub(super) fn decode_words<const WORDS: usize>(value: &[u8]) -> Option<[u64; WORDS]> {
    let (mut reader, mut words) = (ByteReader::new(value), [0; WORDS]);
    for word in &mut words {
        *word = reader.u64()?;
    }
    (reader.remaining() == 0).then_some(words)
}

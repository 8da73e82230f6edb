//! Types that describe corruption: the check that failed, the proof that the data had been durable,
//! and the entries that were lost.

use std::fmt;

use crate::format::{TAIL_PATH, checkpoint_path};
use crate::types::Position;

/// The first integrity check that on-disk data failed.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[non_exhaustive]
pub enum Check {
    /// The magic number is wrong.
    Magic,
    /// The header checksum does not match.
    HeaderChecksum,
    /// The format version, alignment or checksum kind is unsupported.
    Version,
    /// The log ID does not match: the data belongs to another log.
    LogId,
    /// A frame or record kind is unknown, or reserved bytes are not zero.
    Kind,
    /// The salt, a random value chosen for each use of a slot file, does not match: the data is
    /// left over from an earlier use of the file.
    Salt,
    /// The address stored in the data does not match where it was read: the data belongs to another
    /// slot file or offset.
    Address,
    /// The frame's sequence number is not the next one in the log.
    Sequence,
    /// A header describes the preceding frame or segment, and that description does not match what
    /// is on disk.
    Chain,
    /// A log frame has an invalid durability watermark. The watermark names the last frame known to
    /// be durable at the time of the write. It must not decrease, and must be below the frame's own
    /// sequence number.
    Promise,
    /// A length is invalid.
    Length,
    /// A log frame's record table, which describes each record in the frame, fails its checksum.
    TableChecksum,
    /// The checksum of a record's payload does not match.
    RecordChecksum,
    /// The entry indices do not follow from the preceding records.
    Indices,
    /// A number is out of range: an index, term, sequence number, segment number or epoch (startup
    /// count) is invalid in the on-disk format, or a value's location is outside the log files.
    Range,
    /// The checksum of a checkpoint body or of a value does not match.
    BodyChecksum,
    /// The file is too short, or the device returned a read error.
    Unreadable,
    /// A checkpoint's footer does not match its header.
    Footer,
}

impl fmt::Display for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Check::Magic => "magic",
            Check::HeaderChecksum => "header checksum",
            Check::Version => "format version",
            Check::LogId => "log id",
            Check::Kind => "kind",
            Check::Salt => "salt",
            Check::Address => "self address",
            Check::Sequence => "sequence number",
            Check::Chain => "header chain",
            Check::Promise => "promise",
            Check::Length => "length",
            Check::TableChecksum => "record table checksum",
            Check::RecordChecksum => "record checksum",
            Check::Indices => "entry indices",
            Check::Range => "number range",
            Check::BodyChecksum => "body checksum",
            Check::Unreadable => "readability",
            Check::Footer => "footer",
        })
    }
}

/// The evidence that an invalid log frame had once been durable. Such a frame is corrupt, not a
/// torn write.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Proof {
    /// The next segment's header records where the damaged segment's data ends, and the invalid
    /// frame lies before that point.
    Successor,
    /// A later frame in the same segment records that the invalid frame was already durable.
    LaterFrame {
        /// The last frame that was durable when the later frame was written.
        durable_seq: u64,
    },
    /// A frame in another log file records that the invalid frame was already durable. That other
    /// file has a lost or stale segment header.
    OtherSlot {
        /// The slot file that contains the evidence.
        slot: u32,
        /// The highest frame sequence number that the other slot file records as durable.
        durable_seq: u64,
    },
    /// A checkpoint records that the invalid frame was already durable.
    Checkpoint {
        /// The checkpoint's last entry index.
        index: u64,
        /// The last frame that was durable when the checkpoint began.
        durable_seq: u64,
    },
    /// The tail file records that the invalid frame was already durable.
    Tail {
        /// The last frame that was durable when the tail file was written.
        durable_seq: u64,
    },
    /// `META` records that the invalid frame was durable when the log was closed.
    Closed {
        /// The last frame with data when the log was closed.
        durable_seq: u64,
    },
}

impl fmt::Display for Proof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Proof::Successor => write!(f, "the next segment records that it was durable"),
            Proof::LaterFrame { durable_seq } => {
                write!(f, "a later frame records that frames up to {durable_seq} were durable")
            }
            Proof::OtherSlot { slot, durable_seq } => {
                write!(
                    f,
                    "a frame in seg/{slot:08x}.seg records that frames up to {durable_seq} were \
                     durable"
                )
            }
            Proof::Tail { durable_seq } => {
                write!(f, "{TAIL_PATH} records that frames up to {durable_seq} were durable")
            }
            Proof::Closed { durable_seq } => {
                write!(f, "META records that frames up to {durable_seq} were durable")
            }
            Proof::Checkpoint { index, durable_seq } => {
                write!(
                    f,
                    "the checkpoint at index {index} records that frames up to {durable_seq} were \
                     durable"
                )
            }
        }
    }
}

/// A log frame (one write of records) that had been durable and is now corrupt.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Damage {
    /// The number of the slot file that contains the corrupt frame.
    pub slot: u32,
    /// The frame's byte offset in the slot file.
    pub offset: u64,
    /// The frame's sequence number.
    pub seq: u64,
    /// The first and last index of the lost entries, if known. If only some payloads are corrupt,
    /// the range spans just the affected entries. `(0, 0)` means that the corrupt frame had no
    /// entries.
    pub indices: Option<(u64, u64)>,
    /// The integrity check that the corrupt frame failed.
    pub check: Check,
    /// The evidence that the frame had been durable, and so is not a torn write. `None` if the
    /// corruption was found by a read at runtime.
    pub proof: Option<Proof>,
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Damage { slot, offset, seq, indices, check, proof } = self;
        if *offset == 0 {
            return write!(f, "the header of seg/{slot:08x}.seg fails its {check} check");
        }
        write!(f, "frame {seq} in seg/{slot:08x}.seg at byte {offset} fails its {check} check")?;
        match indices {
            Some((0, 0)) => write!(f, ", it held no entries")?,
            Some((first, last)) if *check == Check::RecordChecksum => {
                write!(f, " in entries {first} to {last}")?;
            }
            Some((first, last)) => write!(f, ", it held entries {first} to {last}")?,
            None => write!(f, ", its entry range is unknown")?,
        }
        match proof {
            Some(proof) => write!(f, "; {proof}"),
            None => Ok(()),
        }
    }
}

/// A run of consecutive log frames that had been durable and are now corrupt.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Hole {
    /// Describes the first corrupt frame: its position, the failed check and the evidence that it
    /// had been durable. The entry range in it covers all frames of the corrupt run.
    pub damage: Damage,
    /// The byte offset in the slot file just past the last corrupt frame.
    pub end: u64,
    /// The sequence number of the last corrupt frame.
    pub last_seq: u64,
}

impl fmt::Display for Hole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Hole { damage, end, last_seq } = self;
        write!(f, "{damage}")?;
        if *last_seq > damage.seq {
            write!(f, "; the corruption extends through frame {last_seq} and ends at byte {end}")?;
        }
        Ok(())
    }
}

/// What recovery concluded about the entries in a hole, a run of corrupt log frames.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum HoleFate {
    /// Some entries in the corrupt frames are still needed, and no readable copy of them exists in
    /// this log.
    Faulty,
    /// The entries in the corrupt frames were repaired: later REPAIR records contain a copy of each
    /// one that is still needed.
    Repaired,
    /// No needed entry was lost: the corrupt frames had no entries, or their entries were replaced
    /// or checkpointed.
    Unneeded,
}

impl fmt::Display for HoleFate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            HoleFate::Faulty => "some of its entries are corrupt and need repair",
            HoleFate::Repaired => "repaired: later frames contain copies of its entries",
            HoleFate::Unneeded => "no required entries were lost",
        })
    }
}

/// Consecutive log entries that are unreadable because they lie in one run of corrupt frames.
/// [`crate::Append::repairs`] restores them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FaultyRange {
    /// The index of the first unreadable entry.
    pub first: u64,
    /// The index of the last unreadable entry.
    pub last: u64,
    /// The terms of the unreadable entries: one `(term, first index)` pair per run of entries with
    /// the same term. The term is [`crate::format::TERM_UNKNOWN`] where no intact metadata records
    /// it.
    pub terms: Vec<(u64, u64)>,
    /// The nearest entry before `first` whose term is known.
    pub before: Position,
    /// The nearest entry at or after `last` whose term is known.
    pub after: Position,
    /// The run of corrupt frames that contains the unreadable entries.
    pub hole: Hole,
}

/// An incomplete write at the end of the log. Recovery truncated it because nothing on disk records
/// it as durable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TornTail {
    /// The number of the slot file that contains the torn tail.
    pub slot: u32,
    /// The offset of the first truncated byte in the slot file.
    pub offset: u64,
    /// The sequence number of the first truncated frame.
    pub seq: u64,
    /// The check that the first truncated frame failed.
    pub check: Check,
}

/// Corruption that the scrubber found in durable data.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Corruption {
    /// A corrupt frame in a log segment that is sealed (no longer written). An offset of 0 means
    /// that the segment header is corrupt.
    Segment(Damage),
    /// A corrupt block in a retained checkpoint.
    Checkpoint {
        /// The checkpoint's last entry index.
        index: u64,
        /// The byte offset of the corrupt block.
        offset: u64,
        /// The check that the block failed. [`Check::Unreadable`] denotes a read error.
        check: Check,
    },
}

impl fmt::Display for Corruption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Corruption::Segment(damage) => write!(f, "{damage}"),
            Corruption::Checkpoint { index, offset, check } => {
                let path = checkpoint_path(*index);
                write!(f, "the block of {path} at byte {offset} fails its {check} check")
            }
        }
    }
}

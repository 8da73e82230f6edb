//! Routes each disk completion to the engine component that submitted the operation. The top byte
//! of an operation's tag identifies the component. The other bytes hold a number that the component
//! chooses.

use crate::disk::Tag;
use crate::types::CheckpointOrigin;

/// The engine component that submitted a disk operation and receives its completion.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Owner {
    /// The write of the log frame with this sequence number.
    Frame(u64),
    /// A write of the tail file.
    Tail,
    /// A step of preallocating a new log file (slot).
    Slot,
    /// An operation of a checkpoint writer. The fields are the kind of checkpoint being written and
    /// a step number.
    Checkpoint(CheckpointOrigin, u64),
    /// A read of log entries, values or a checkpoint.
    Read(u64),
    /// The removal of an obsolete checkpoint, or of the files of a partially received snapshot.
    Removal,
    /// A scrubber read.
    Scrub,
    /// A synchronous operation with this number.
    Blocking(u64),
    /// The write of a VALUES frame, which stores values outside the Raft log.
    Values,
    /// A read by the garbage collector. The field is the number of the log file being read.
    Cleaner(u32),
    /// An operation on the spare file that reserves space for the next checkpoint.
    Spare,
    /// A read that loads part of a segment into the segment cache.
    Warming,
    /// A step of zero-filling a free log file.
    ZeroFill,
    /// A step of allocating the first log file of a log that starts small.
    FirstSlot,
    /// A step of returning a free log file to the file system.
    Returning,
    /// A step of replacing `META` without blocking.
    Meta,
    /// Another attempt at a removal or truncation that a full disk has refused.
    Cleanup,
}

const SHIFT: u32 = 56;
const NUMBER: u64 = (1 << SHIFT) - 1;

impl Owner {
    pub(crate) fn tag(self) -> Tag {
        let (kind, number) = match self {
            Owner::Frame(seq) => (1, seq),
            Owner::Slot => (2, 0),
            Owner::Checkpoint(CheckpointOrigin::Local, step) => (3, step),
            Owner::Checkpoint(CheckpointOrigin::Installed, step) => (4, step),
            Owner::Read(number) => (5, number),
            Owner::Removal => (6, 0),
            Owner::Blocking(number) => (7, number),
            Owner::Values => (8, 0),
            Owner::Cleaner(slot) => (9, u64::from(slot)),
            Owner::Scrub => (10, 0),
            Owner::Spare => (11, 0),
            Owner::Checkpoint(CheckpointOrigin::Part, step) => (12, step),
            Owner::Warming => (13, 0),
            Owner::Tail => (14, 0),
            Owner::FirstSlot => (19, 0),
            Owner::ZeroFill => (20, 0),
            Owner::Returning => (21, 0),
            Owner::Meta => (22, 0),
            Owner::Cleanup => (23, 0),
        };
        assert!(number <= NUMBER);
        Tag(kind << SHIFT | number)
    }

    pub(crate) fn of(tag: Tag) -> Owner {
        let number = tag.0 & NUMBER;
        match tag.0 >> SHIFT {
            1 => Owner::Frame(number),
            2 => Owner::Slot,
            3 => Owner::Checkpoint(CheckpointOrigin::Local, number),
            4 => Owner::Checkpoint(CheckpointOrigin::Installed, number),
            5 => Owner::Read(number),
            6 => Owner::Removal,
            7 => Owner::Blocking(number),
            8 => Owner::Values,
            9 => Owner::Cleaner(u32::try_from(number).expect("slots are numbered in 32 bits")),
            10 => Owner::Scrub,
            11 => Owner::Spare,
            12 => Owner::Checkpoint(CheckpointOrigin::Part, number),
            13 => Owner::Warming,
            14 => Owner::Tail,
            19 => Owner::FirstSlot,
            20 => Owner::ZeroFill,
            21 => Owner::Returning,
            22 => Owner::Meta,
            23 => Owner::Cleanup,
            kind => unreachable!("no operation was submitted with kind {kind}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn owner_round_trips_through_tag() {
        for owner in [
            Owner::Frame(7),
            Owner::Tail,
            Owner::Slot,
            Owner::Checkpoint(CheckpointOrigin::Local, 3),
            Owner::Checkpoint(CheckpointOrigin::Installed, 4),
            Owner::Checkpoint(CheckpointOrigin::Part, 5),
            Owner::Read(NUMBER),
            Owner::Removal,
            Owner::Scrub,
            Owner::Blocking(0),
            Owner::Values,
            Owner::Cleaner(u32::MAX),
            Owner::Spare,
            Owner::ZeroFill,
            Owner::FirstSlot,
            Owner::Warming,
            Owner::Returning,
            Owner::Meta,
            Owner::Cleanup,
        ] {
            assert_eq!(Owner::of(owner.tag()), owner);
        }
    }
}

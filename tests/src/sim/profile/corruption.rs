//! The types of corruption faults, and their weights.

/// A type of disk or memory corruption.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Corruption {
    /// Bits flip in consecutive frames (durable writes) of a log file.
    Frames,
    /// Bits flip in the segment header at the start of a log file.
    Segment,
    /// Bits flip in a checkpoint.
    Checkpoint,
    /// Bits flip in `META`, the file that identifies the data directory.
    Meta,
    /// Bits flip in one record of the tail file.
    Tail,
    /// A block becomes unreadable: every read fails until the block is rewritten.
    Block,
    /// A disk write reports success and changes nothing.
    LostWrite,
    /// A disk write reports success but goes to the wrong location.
    StrayWrite,
    /// A disk read returns flipped bits.
    FlippedRead,
    /// A disk read returns bytes from the wrong location.
    StrayRead,
    /// One disk read fails with an I/O error.
    ReadError,
    /// A bit flips in a node's in-memory state machine.
    Memory,
}

impl Corruption {
    /// Every corruption type with its relative weight.
    pub const ALL: [(Corruption, u32); 12] = [
        (Corruption::Frames, 24),
        (Corruption::Segment, 3),
        (Corruption::Checkpoint, 8),
        (Corruption::Meta, 2),
        (Corruption::Tail, 8),
        (Corruption::Block, 8),
        (Corruption::LostWrite, 6),
        (Corruption::StrayWrite, 6),
        (Corruption::FlippedRead, 8),
        (Corruption::StrayRead, 8),
        (Corruption::ReadError, 5),
        (Corruption::Memory, 8),
    ];

    /// The fault's name in the statistics that the simulator prints.
    pub fn name(self) -> &'static str {
        match self {
            Corruption::Frames => "rotten-frames",
            Corruption::Segment => "rotten-segment",
            Corruption::Checkpoint => "rotten-checkpoint",
            Corruption::Meta => "rotten-meta",
            Corruption::Tail => "rotten-tail",
            Corruption::Block => "lost-block",
            Corruption::LostWrite => "lost-write",
            Corruption::StrayWrite => "stray-write",
            Corruption::FlippedRead => "flipped-read",
            Corruption::StrayRead => "stray-read",
            Corruption::ReadError => "read-error",
            Corruption::Memory => "flipped-memory",
        }
    }

    /// Whether the fault changes data already on the disk.
    pub fn changes_disk(self) -> bool {
        matches!(
            self,
            Corruption::Frames
                | Corruption::Segment
                | Corruption::Checkpoint
                | Corruption::Meta
                | Corruption::Tail
                | Corruption::Block
        )
    }

    /// Whether the fault is transient and leaves the disk unchanged.
    pub fn is_transient(self) -> bool {
        matches!(
            self,
            Corruption::FlippedRead
                | Corruption::StrayRead
                | Corruption::ReadError
                | Corruption::Memory
        )
    }
}

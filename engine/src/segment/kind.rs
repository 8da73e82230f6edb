//! The kinds of segments and frames, and which frames each kind of segment may store.

use crate::format::{SEGMENT_KIND_LOG, SEGMENT_KIND_VALUES};

/// What a frame stores.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum FrameKind {
    /// A frame that changes the log or the hard state.
    Data,
    /// A frame without records, written only to record that the earlier frames are durable.
    Note,
    /// A frame that holds values stored outside log entries. Such frames have their own segments.
    Values,
}

/// What a segment stores.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum SegmentKind {
    /// Raft log entries. The frames of all log segments form one checksum chain.
    Log,
    /// Values that are stored outside log entries. A value segment has no predecessor: it has its
    /// own checksum chain, and its frames are numbered from 1.
    Values,
}

impl SegmentKind {
    /// Returns the kind of segment that stores frames of this kind.
    pub(crate) fn for_frame(frame: FrameKind) -> SegmentKind {
        match frame {
            FrameKind::Data | FrameKind::Note => SegmentKind::Log,
            FrameKind::Values => SegmentKind::Values,
        }
    }

    /// Returns whether this kind of segment may store frames of the given kind.
    pub(crate) fn allows(self, frame: FrameKind) -> bool {
        SegmentKind::for_frame(frame) == self
    }

    pub(super) fn code(self) -> u32 {
        u32::from(match self {
            SegmentKind::Log => SEGMENT_KIND_LOG,
            SegmentKind::Values => SEGMENT_KIND_VALUES,
        })
    }

    pub(super) fn of(code: u32) -> Option<SegmentKind> {
        [SegmentKind::Log, SegmentKind::Values].into_iter().find(|kind| kind.code() == code)
    }
}

//! Builds the writes of the [tail file](crate::tail). It does no I/O.
//!
//! Invariants:
//! - At most one write is in flight.
//! - Every version repeats the newest open frame until that frame is durable in its slot.
//! - Changed marks are written twice, so that one corrupt version cannot undo them silently.

use std::sync::Arc;

use crate::buffer::{AlignedBuf, Frame};
use crate::disk::FileId;
use crate::mutant::{self, Mutant};
use crate::segment::frame::LogTag;
use crate::segment::open_frame::FrameVersion;
use crate::tail::{Marks, TailRecord};

/// An open tail file.
#[derive(Debug)]
pub(crate) struct TailFile {
    pub(crate) file: FileId,
    /// The newest valid version.
    pub(crate) record: TailRecord,
    /// Whether the version before it has the same marks.
    pub(crate) has_marks_twice: bool,
}

/// A version that is ready to be written.
#[derive(Debug)]
pub(crate) struct TailWrite {
    pub(crate) file: FileId,
    pub(crate) offset: u64,
    pub(crate) record: Arc<Frame>,
}

/// The write side of the tail file.
#[derive(Debug)]
pub(super) struct TailWriter {
    file: FileId,
    /// The newest version that was submitted.
    written: TailRecord,
    /// The marks of the newest durable version.
    durable_marks: Marks,
    durable_version: u64,
    /// The marks for the next version.
    marks: Marks,
    /// The first version that has, or will have, `marks`.
    marks_version: u64,
    /// When that version became durable.
    marked_at_us: u64,
}

impl TailWriter {
    pub(super) fn new(TailFile { file, record, has_marks_twice }: TailFile) -> TailWriter {
        TailWriter {
            file,
            durable_marks: record.marks.clone(),
            durable_version: record.version,
            marks: record.marks.clone(),
            marks_version: record.version.saturating_sub(has_marks_twice.into()),
            marked_at_us: 0,
            // Opening has put the frame in its place, or found it obsolete.
            written: TailRecord { frame: None, ..record },
        }
    }

    pub(super) fn marks(&self) -> &Marks {
        &self.marks
    }

    pub(super) fn durable_marks(&self) -> &Marks {
        &self.durable_marks
    }

    /// Changes the marks of the next version.
    pub(super) fn change_marks(&mut self, change: impl FnOnce(&mut Marks)) {
        change(&mut self.marks);
        self.marks_version = self.written.version + 1;
    }

    /// Returns the first version that has the current marks.
    pub(super) fn marks_version(&self) -> u64 {
        self.marks_version
    }

    pub(super) fn durable_version(&self) -> u64 {
        self.durable_version
    }

    /// Returns when the marks need the next write: at once for their first copy, and after
    /// `delay_us` for the second, which a write in between provides for free.
    pub(super) fn marks_due_us(&self, delay_us: u64) -> Option<u64> {
        let version = self.written.version;
        if self.durable_version < version || self.marks_version < version {
            None
        } else if self.marks_version == version {
            let due_us = self.marked_at_us.saturating_add(delay_us);
            (!mutant::is(Mutant::MarksWrittenOnce)).then_some(due_us)
        } else {
            Some(0)
        }
    }

    /// Builds the next version. `frame` is a new version of the frame after `durable_seq`.
    ///
    /// Requires: no write is in flight.
    pub(super) fn write(
        &mut self,
        tag: LogTag,
        durable_seq: u64,
        frame: Option<FrameVersion>,
    ) -> TailWrite {
        assert!(self.durable_version == self.written.version);
        let is_needed = |frame: &FrameVersion| {
            frame.header.seq > durable_seq && !mutant::is(Mutant::OpenFrameDropped)
        };
        let frame = frame.or_else(|| self.written.frame.take().filter(is_needed));
        let (version, marks) = (self.written.version + 1, self.marks.clone());
        self.written = TailRecord { version, durable_seq, marks, frame };
        let mut buf = AlignedBuf::zeroed(self.written.bytes());
        self.written.encode_into(tag, buf.as_mut_slice());
        let (file, offset) = (self.file, self.written.offset());
        TailWrite { file, offset, record: Frame::owning(buf) }
    }

    /// Records that the write in flight is durable.
    pub(super) fn complete(&mut self, now_us: u64) {
        self.durable_version = self.written.version;
        self.durable_marks.clone_from(&self.written.marks);
        if self.durable_version == self.marks_version {
            self.marked_at_us = now_us;
        }
    }
}

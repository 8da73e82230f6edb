//! The [`Marks`] of a log that [keeps them](crate::Options::keeps_marks).

use bytes::Bytes;

use super::Log;
use super::tail::{TailFile, TailWriter};
use crate::tail::Marks;

impl Log {
    /// Makes the log write small frames, NOTE frames and marks to `tail` from now on.
    pub(crate) fn use_tail_file(&mut self, tail: TailFile) {
        self.tail = Some(TailWriter::new(tail));
    }

    /// Returns the marks that would survive a crash, if the log has a tail file.
    pub(crate) fn durable_marks(&self) -> Option<&Marks> {
        self.tail.as_ref().map(TailWriter::durable_marks)
    }

    /// Returns the version of the tail file with which the current marks become durable.
    pub(crate) fn marks_version(&mut self) -> u64 {
        self.mark_start();
        self.tail.as_ref().map_or(0, TailWriter::marks_version)
    }

    pub(crate) fn is_version_durable(&self, version: u64) -> bool {
        self.tail.as_ref().is_none_or(|tail| tail.durable_version() >= version)
    }

    /// Requires: the log has a tail file.
    pub(crate) fn set_metadata(&mut self, metadata: Bytes) {
        let tail = self.tail.as_mut().expect("a log with marks has a tail file");
        tail.change_marks(|marks| marks.metadata = metadata);
    }

    /// Records the index of the newest checkpoint, unless a [lost](Log::lost_checkpoint) one must
    /// still be reported.
    pub(crate) fn mark_checkpoint(&mut self, newest: u64) {
        if self.lost_checkpoint(newest).is_none()
            && let Some(tail) = self.marking().filter(|tail| tail.marks().checkpoint != newest)
        {
            tail.change_marks(|marks| marks.checkpoint = newest);
        }
    }

    /// Returns the index of a checkpoint that is corrupt or missing, if the checkpoint at `newest`
    /// and the entries after it cannot replace it.
    pub(crate) fn lost_checkpoint(&self, newest: u64) -> Option<u64> {
        let start = self.index.start().index;
        let marked = self.tail.as_ref().map_or(start, |tail| tail.marks().checkpoint);
        (newest < marked.min(start)).then_some(marked)
    }

    /// Passes a new log start to the tail file. A reset must be durable first.
    pub(super) fn mark_start(&mut self) {
        let start = self.index.start();
        let is_durable = !self.in_flight.iter().any(|write| write.resets);
        if let Some(tail) = self.marking().filter(|tail| is_durable && tail.marks().start < start) {
            tail.change_marks(|marks| marks.start = start);
        }
    }

    /// Passes the header of a new segment to the tail file, once that header is durable.
    pub(super) fn mark_segment(&mut self) {
        let open = self.writer.segment().filter(|open| open.first_seq <= self.durable_seq);
        if let Some(open) = open
            && let Some(tail) = self.tail.as_mut().filter(|_| self.options.keeps_marks)
            && tail.marks().segment.as_ref().is_none_or(|marked| marked.number != open.number)
        {
            tail.change_marks(|marks| marks.segment = Some(open.header));
        }
    }

    /// Whether recovery would find the log start, without the help of a checkpoint.
    pub(super) fn is_start_recorded(&self) -> bool {
        let is_marked = |marks: &Marks| marks.start.index >= self.index.start().index;
        !self.options.keeps_marks || self.durable_marks().is_some_and(is_marked)
    }

    /// Returns when the marks need a write of their own.
    pub(super) fn marks_due_us(&self) -> Option<u64> {
        self.tail.as_ref()?.marks_due_us(self.pace.note_after_us(&self.options))
    }

    fn marking(&mut self) -> Option<&mut TailWriter> {
        self.tail.as_mut().filter(|_| self.options.keeps_marks)
    }
}

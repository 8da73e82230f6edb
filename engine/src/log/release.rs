//! Releases the segments that the log no longer needs.

use super::Log;

impl Log {
    /// Whether the log releases segments once the writes in flight end, because it has no entries or
    /// has yet to record its start.
    pub(crate) fn awaits_release(&self) -> bool {
        (self.index.first_frame().is_none() || !self.is_start_recorded())
            && !self.in_flight.is_empty()
    }

    /// Releases the segments that the log no longer needs. Returns whether there were any.
    ///
    /// The log first waits until its start is recorded, and until it has an open segment. That
    /// needs a free slot, so a log that keeps marks does not wait for it if it `lacks_slot`. It then
    /// keeps the newest segment.
    pub(crate) fn release_segments(&mut self, lacks_slot: bool) -> bool {
        let may_release = self.is_start_recorded()
            && match self.writer.segment() {
                Some(open) => self.durable_seq >= open.first_seq,
                None => self.options.keeps_marks && lacks_slot,
            };
        if !may_release {
            return false;
        }
        let durable_seq = self.durable_seq + u64::from(self.durable_open_last.is_some());
        let needed_from = match self.index.first_frame() {
            Some(frame) if frame.extent.seq <= durable_seq => frame.extent.seq,
            None if self.in_flight.is_empty() => u64::MAX,
            Some(_) | None => 0,
        };
        let mut unneeded = self.chain.partition_point(|segment| segment.last_seq < needed_from);
        let mut retired = 0;
        if self.writer.segment().is_some() {
            retired = self.retired.drain(..).count();
        } else if self.retired.is_empty() {
            unneeded = unneeded.min(self.chain.len().saturating_sub(1));
        }
        retired + self.chain.drain(..unneeded).count() > 0
    }
}

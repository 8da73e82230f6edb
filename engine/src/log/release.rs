//! Releases the segments that the log no longer needs: those before its first entry, and in a
//! log that keeps marks, those that a truncation has emptied.

use super::Log;
use super::queue::Queued;
use crate::segment::header::ValidEnd;

impl Log {
    /// Returns how many of the newest sealed segments have no entry up to `last`.
    pub(crate) fn sealed_after(&self, last: u64) -> usize {
        let frame = self.index.frames_from(last).next().filter(|frame| frame.first <= last);
        let seq = frame.map_or(0, |frame| frame.extent.seq);
        self.chain.iter().rev().take_while(|segment| segment.first_seq > seq).count()
    }

    /// Takes the newest segments without an entry out of the chain, and returns its end for the
    /// header of the next segment. That header is also the record of a truncation that is due.
    ///
    /// Requires: no segment is open, and no write is in flight.
    pub(super) fn leave_removed_segments(&mut self) -> ValidEnd {
        let is_truncation = |queued: &mut Queued| matches!(queued, Queued::Truncate(_));
        if let Some(Queued::Truncate(at)) = self.queue.pop_front_if(is_truncation) {
            self.queued_essential -= 1;
            self.replacements.stage(at.index);
            self.index.cut_after(at).expect("truncate has checked the index");
            self.writer.truncate_after(at);
        }
        let kept = self.chain.len() - self.sealed_after(self.index.last().index);
        self.retired.extend(self.chain.drain(kept..).map(|segment| segment.slot));
        self.chain.back().map_or_default(|segment| {
            let [end, now] =
                [segment.last, self.writer.prev()].map(|it| (it.last, it.replaced_seq));
            ValidEnd { truncated: Some(end).filter(|end| *end != now), ..segment.valid_end() }
        })
    }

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

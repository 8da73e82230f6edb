//! Reads the tail file, and completes what a crash has left of its writes.
//!
//! Invariant: after [`Opening::settle_tail`], every recovered frame is in its slot, and every place
//! of the tail file is valid. A torn version can then never be completed by a later write.

use std::sync::Arc;

use super::Opening;
use super::slot_files::Files;
use crate::buffer::AlignedBuf;
use crate::damage::Check;
use crate::disk::{Op, WriteBuf, WriteSync};
use crate::error::OpenError;
use crate::format::{TAIL_BYTES, TAIL_PATH, TAIL_PLACE_BYTES, TAIL_PLACES, slot_path};
use crate::log::recovery::RecoveredLog;
use crate::log::tail::TailFile;
use crate::mutant::{self, Mutant};
use crate::segment::frame::LogTag;
use crate::tail::TailRecord;
use crate::types::Meta;

/// The tail file as it was found.
pub(super) struct FoundTail {
    pub(super) tail: TailFile,
    /// The number of versions to write, until every place is valid.
    repairs: u64,
}

impl Opening<'_> {
    /// Opens, syncs and reads the tail file, if the format has one.
    ///
    /// Requires: [`Opening::slots`] has listed the files.
    pub(super) fn tail(&mut self, meta: &Meta) -> Result<Option<FoundTail>, OpenError> {
        if !meta.has_tail_file() {
            return Ok(None);
        }
        if !self.has_tail_file {
            return Err(OpenError::TailLost { dir: self.dir.clone(), check: Check::Unreadable });
        }
        let (file, _) = self.io.open(TAIL_PATH)?;
        if !mutant::is(Mutant::OpenWithoutSync) {
            self.io.run("sync", TAIL_PATH, Op::Sync { file })?;
        }
        // A faulty read can return an older version, or none. It cannot return a newer one.
        let (mut first, mut second) = (Vec::new(), Vec::new());
        let mut unreadable = self.io.read_range(file, 0, TAIL_BYTES as u64, &mut first);
        if !mutant::is(Mutant::ReadOnceIsCut) {
            unreadable.extend(self.io.read_range(file, 0, TAIL_BYTES as u64, &mut second));
        }
        let tag = LogTag::of(meta.log_id);
        let version_of = |it: &Result<TailRecord, Check>| it.as_ref().ok().map(|it| it.version);
        let places: Vec<_> = (0..TAIL_PLACES)
            .map(|place| {
                let [first, second] =
                    [&first, &second].map(|it| TailRecord::decode(tag, it, place));
                std::cmp::max_by_key(second, first, version_of)
            })
            .collect();
        let newest = places.iter().flatten().max_by_key(|record| record.version);
        // The place of the version `later` versions after the newest one.
        let place_of = |later| newest.map_or(0, |it| (it.version + later) % TAIL_PLACES);
        let [next, previous] = [1, 2]
            .map(|later| &places[usize::try_from(place_of(later)).expect("one of three places")]);
        let may_be_newest = |offset: &u64| {
            newest.is_none() || (next.is_err() && offset / TAIL_PLACE_BYTES as u64 == place_of(1))
        };
        if let Some(offset) = unreadable.into_iter().find(may_be_newest) {
            let (dir, path) = (self.dir.clone(), TAIL_PATH.to_owned());
            return Err(OpenError::Unreadable { dir, path, offset });
        }
        let record = newest.map_or(next.as_ref(), Ok).cloned();
        let record =
            record.map_err(|check| OpenError::TailLost { dir: self.dir.clone(), check: *check })?;
        // Only the next place can have been torn.
        self.report.tail_damage = previous.as_ref().err().copied();
        let repairs = if previous.is_err() { 2 } else { u64::from(next.is_err()) };
        let has_marks_twice = previous.as_ref().is_ok_and(|it| it.marks == record.marks);
        Ok(Some(FoundTail { tail: TailFile { file, record, has_marks_twice }, repairs }))
    }

    /// Writes the frame that recovery has taken from the tail file to its slot, and then overwrites
    /// the invalid places of the tail file.
    pub(super) fn settle_tail(
        &mut self,
        meta: &Meta,
        files: &Files,
        log: &RecoveredLog,
        FoundTail { mut tail, repairs }: FoundTail,
    ) -> Result<TailFile, OpenError> {
        let sync = WriteSync::Durable;
        if let Some(frame) = log.restored.as_ref().filter(|_| !mutant::is(Mutant::FrameNotPlaced)) {
            let (slot, offset) = (frame.header.slot, frame.header.extent().offset());
            let (file, buf) = (files[&slot], WriteBuf::Frame(Arc::clone(&frame.block)));
            self.io.run("write", &slot_path(slot), Op::Write { file, offset, buf, sync })?;
        }
        for _ in 0..repairs {
            tail.record.version += 1;
            let mut buf = AlignedBuf::zeroed(TAIL_PLACE_BYTES);
            tail.record.encode_into(LogTag::of(meta.log_id), buf.as_mut_slice());
            let (offset, buf) = (tail.record.offset(), WriteBuf::Owned(Arc::new(buf)));
            self.io.run("write", TAIL_PATH, Op::Write { file: tail.file, offset, buf, sync })?;
            tail.has_marks_twice = true;
        }
        Ok(tail)
    }
}

//! Asynchronous reads of entries, values and checkpoint bodies. Each read takes what is in memory,
//! then reads and verifies the rest from disk, one span at a time.
//!
//! Invariants:
//! - A slot with a read in flight is not reused.
//! - A frame from the disk or the segment cache is checked against the index entry from when it was
//!   requested: salt, address, sequence number and all checksums.
//! - A corrupt payload fails only its own entry. In a [`crate::Wal`], so does a corrupt row.
//! - Entries that recovery has deferred are indexed first. Corruption among them fails a read like
//!   any other corruption.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;

use self::indexing::Indexing;
use self::seek::Seek;
use crate::buffer::{AlignedBuf, FramePool};
use crate::checkpoint::bytes::{
    block_body_bytes, block_count, block_file_bytes, block_offset, open_block,
};
use crate::checkpoint::retention::Retained;
use crate::damage::{Check, Damage};
use crate::disk::owner::Owner;
use crate::disk::reopening::is_not_reopened;
use crate::disk::{Class, Disk, Done, Op};
use crate::error::ReadError;
use crate::event::Event;
use crate::format::{CHECKPOINT_BLOCK_BODY_BYTES, WAL_TERM};
use crate::log::Log;
use crate::log::index::{FrameRef, Stored};
use crate::mutant::{self, Mutant};
use crate::segment::frame::{
    FrameExtent, FrameHeader, LogTag, Record, RecordKind, decode_records, trusted_records,
};
use crate::segment::scan::{FrameRun, Scan};
use crate::segment::slots::SlotTable;
use crate::types::{Entry, Location, ValueRequest};
use crate::values::read::{CachePolicy, Reader, Span, ValuesRead};

mod indexing;
mod salvage;
mod seek;

/// The most that one step reads of the log or of a checkpoint's body. The frames of a segment are
/// fetched together, along with the NOTE frames and replaced frames between them.
const READ_BYTES_MAX: usize = 1 << 20;

/// The engine components that a read needs: the log, the value caches, the log files, the
/// checkpoints, the disk and the event queue.
pub(crate) struct Context<'a> {
    pub(crate) log: &'a mut Log,
    pub(crate) reader: &'a Reader,
    pub(crate) slots: &'a mut SlotTable,
    pub(crate) retained: &'a mut Retained,
    pub(crate) disk: &'a mut dyn Disk,
    pub(crate) events: &'a mut Vec<Event>,
}

/// The read requests in progress, for entries, values and checkpoint bodies.
#[derive(Debug, Default)]
pub(crate) struct Reads {
    /// Read requests that are waiting for the disk. The key is the number in the disk operation's
    /// tag.
    waiting: BTreeMap<u64, Read>,
    /// Requests for entries that have not started yet, or that are waiting because the entries are
    /// still queued for writing.
    pending: Vec<EntryRead>,
    /// Requests for values that are waiting for the disk, by request number.
    values: BTreeMap<u64, ValuesRead>,
    values_read: u64,
    next: u64,
    /// The buffers of the reads whose results are copied.
    pool: FramePool,
}

#[derive(Debug)]
enum Read {
    Entries(EntryRead, Vec<FrameRef>),
    /// A window in which a request for entries looks for the frame header nearest to its entry.
    Seek(EntryRead, Box<Seek>),
    /// A part of the deferred frames that a request for entries has reached.
    Indexing(EntryRead, Box<Indexing>),
    /// A corrupt frame, in which a request for entries looks for intact ones before it fails.
    Salvage(EntryRead, FrameRef, Box<Damage>),
    Body(BodyRead),
    /// A disk read of one contiguous range, for the value request with this number.
    Values(u64, Span),
}

#[derive(Debug)]
struct EntryRead {
    id: u64,
    first: u64,
    last: u64,
    bytes_max: usize,
    /// The entries collected so far.
    entries: Vec<Entry>,
    bytes: usize,
    /// The log's truncation counter when the read started. If the counter changes, the read
    /// restarts.
    generation: u64,
    /// Set after a read error. Each frame is then read alone, so that a bad sector fails only the
    /// entries in its frame.
    by_frames: bool,
    /// How many steps the search for the next entry has taken in deferred frames.
    seek_steps: u32,
}

#[derive(Debug)]
struct BodyRead {
    id: u64,
    index: u64,
    salt: u64,
    /// The size of the checkpoint's content, in bytes. The content is a list of referenced log
    /// files, followed by the body. `offset` also counts from the start of that list.
    body_bytes: u64,
    offset: u64,
    bytes: usize,
}

impl Reads {
    pub(crate) fn begin_entries(&mut self, id: u64, first: u64, last: u64, bytes_max: usize) {
        let entries = Vec::new();
        self.pending.push(EntryRead {
            id,
            first,
            last,
            bytes_max,
            entries,
            bytes: 0,
            generation: 0,
            by_frames: false,
            seek_steps: 0,
        });
    }

    /// Number of values read from disk since the engine was opened.
    pub(crate) fn values_read(&self) -> u64 {
        self.values_read
    }

    /// Starts reading values. The caller must hold a pin that keeps the values' log files from
    /// being reused.
    pub(crate) fn begin_values(
        &mut self,
        id: u64,
        wanted: Vec<ValueRequest>,
        reading: CachePolicy,
        class: Class,
        context: &mut Context<'_>,
    ) {
        let mut read = ValuesRead::new(id, wanted, reading);
        let spans = read.plan(context.reader, context.slots);
        if spans.is_empty() {
            let results = read.finish();
            return context.events.push(Event::Values { id, results });
        }
        self.next += 1;
        let number = self.next;
        self.values.insert(number, read);
        for span in spans {
            self.values_read += span.values.len() as u64;
            context.slots.begin_read(span.slot);
            let (file, offset) = (context.slots.file(span.slot), span.start);
            let bytes = span.end - span.start;
            let op = |buf| Op::Read { file, offset, buf };
            self.submit(class, Read::Values(number, span), context.disk, op, bytes);
        }
    }

    fn complete_values(
        &mut self,
        number: u64,
        span: &Span,
        bytes: io::Result<(AlignedBuf, usize)>,
        context: &mut Context<'_>,
    ) {
        context.slots.end_read(span.slot);
        let mut read = self.values.remove(&number).expect("a request outlasts its spans");
        read.complete_span(span, bytes, context.reader);
        if read.outstanding > 0 {
            self.values.insert(number, read);
            return;
        }
        context.events.push(Event::Values { id: read.id, results: read.finish() });
    }

    /// Advances the pending requests for entries. Completes those that can be served from memory,
    /// and submits disk reads for the rest.
    pub(crate) fn advance(&mut self, context: &mut Context<'_>) {
        for mut read in std::mem::take(&mut self.pending) {
            read.restart(context.log);
            self.resume(read, context);
        }
    }

    /// Starts reading from a checkpoint's body. The checkpoint is retained while the read is in
    /// flight.
    pub(crate) fn begin_body(
        &mut self,
        id: u64,
        index: u64,
        offset: u64,
        bytes: usize,
        context: &mut Context<'_>,
    ) {
        let Some(kept) = context.retained.find(index) else {
            let result = Err(ReadError::NoCheckpoint { index });
            context.events.push(Event::CheckpointBytes { id, result });
            return;
        };
        let info = kept.info();
        let left = usize::try_from(info.body_bytes.saturating_sub(offset)).unwrap_or(usize::MAX);
        let bytes = bytes.min(READ_BYTES_MAX).min(left);
        if bytes == 0 {
            context.events.push(Event::CheckpointBytes { id, result: Ok(Bytes::new()) });
            return;
        }
        let (body_bytes, offset) = (info.stored_bytes(), info.table_bytes() + offset);
        let read = BodyRead { id, index, salt: kept.salt(), body_bytes, offset, bytes };
        let (first, end) = read.file_range();
        let file = kept.file();
        context.retained.begin_read(index);
        self.submit(
            Class::CatchUp,
            Read::Body(read),
            context.disk,
            |buf| Op::Read { file, offset: first, buf },
            end - first,
        );
    }

    /// Handles the completion of disk read `number`.
    pub(crate) fn complete(
        &mut self,
        number: u64,
        result: io::Result<Done>,
        context: &mut Context<'_>,
    ) {
        let read = self.waiting.remove(&number).expect("a read completes once");
        match read {
            Read::Entries(read, span) => {
                self.complete_entries(read, &span, result.map(bytes_of), context);
            }
            Read::Seek(read, seek) => self.complete_seek(read, *seek, result, context),
            Read::Indexing(mut read, mut indexing) => {
                let slot = indexing.run().slot;
                context.slots.end_read(slot);
                match result {
                    // The frames may be intact, so they must not be recorded as corrupt.
                    Err(source) if is_not_reopened(&source) => {
                        let result = read.finish(read_failed(slot, source));
                        context.events.push(Event::Entries { id: read.id, result });
                    }
                    result => {
                        indexing.take(result);
                        self.continue_indexing(read, indexing, context);
                    }
                }
            }
            Read::Salvage(read, frame, damage) => {
                self.complete_salvage(read, &frame, damage, result, context);
            }
            Read::Values(number, span) => {
                self.complete_values(number, &span, result.map(bytes_of), context);
            }
            Read::Body(read) => {
                context.retained.end_read(read.index);
                let id = read.id;
                let result = read.finish(result.map(bytes_of));
                context.events.push(Event::CheckpointBytes { id, result });
            }
        }
    }

    fn complete_entries(
        &mut self,
        mut read: EntryRead,
        span: &[FrameRef],
        bytes: io::Result<(AlignedBuf, usize)>,
        context: &mut Context<'_>,
    ) {
        context.slots.end_read(span[0].extent.slot);
        let taken = match bytes {
            Ok((buf, count)) => {
                let bytes = &buf.as_slice()[..count];
                read.take_span(span, bytes, context.log.tag())
            }
            Err(_) if span.len() > 1 => {
                read.by_frames = true;
                Ok(())
            }
            Err(source) => Err(read_failed(span[0].extent.slot, source)),
        };
        if read.generation == context.log.index().generation() {
            if let Err(error) = taken {
                let result = read.finish(error);
                return self.deliver(read, result, context);
            }
        } else {
            read.restart(context.log);
        }
        self.resume(read, context);
    }

    /// Reads the window of `seek`. Without one, scans `run` from its start.
    fn seek_or_scan(
        &mut self,
        read: EntryRead,
        run: FrameRun,
        seek: Option<Seek>,
        context: &mut Context<'_>,
    ) {
        let Some(seek @ Seek { offset, bytes, .. }) = seek else {
            let indexing = Box::new(Indexing::new(run, read.last, context.log.tag()));
            return self.continue_indexing(read, indexing, context);
        };
        let file = context.slots.file(run.slot);
        context.slots.begin_read(run.slot);
        let (read, op) = (Read::Seek(read, Box::new(seek)), |buf| Op::Read { file, offset, buf });
        self.submit(Class::CatchUp, read, context.disk, op, bytes);
    }

    fn complete_seek(
        &mut self,
        mut read: EntryRead,
        seek: Seek,
        result: io::Result<Done>,
        context: &mut Context<'_>,
    ) {
        let run = seek.run;
        context.slots.end_read(run.slot);
        if read.is_overtaken(&run, context.log) {
            return self.resume(read, context);
        }
        // A window that cannot be read has no header. A scan reports the error if it matters.
        let split = result.ok().map(bytes_of).and_then(|(buf, count)| {
            seek.split(&buf.as_slice()[..count], read.next(), context.log.tag())
        });
        let Some(halves) = split else {
            return self.seek_or_scan(read, run, seek.earlier(), context);
        };
        context.log.split_deferred(&run, halves);
        self.resume(read, context);
    }

    /// Submits the next disk read of `indexing`, or else indexes its frames and resumes `read`.
    fn continue_indexing(
        &mut self,
        mut read: EntryRead,
        indexing: Box<Indexing>,
        context: &mut Context<'_>,
    ) {
        let run = indexing.run();
        if read.is_overtaken(&run, context.log) {
            return self.resume(read, context);
        }
        if let Some((offset, bytes)) = indexing.next_read() {
            let file = context.slots.file(run.slot);
            context.slots.begin_read(run.slot);
            let (read, op) = (Read::Indexing(read, indexing), |buf| Op::Read { file, offset, buf });
            return self.submit(Class::CatchUp, read, context.disk, op, bytes as u64);
        }
        let next = read.next();
        let has_next =
            |damage: &Damage| damage.indices.is_some_and(|(a, b)| (a..=b).contains(&next));
        let (scan, offset, chunk) = indexing.finish();
        let damages = context.log.index_deferred(&run, &scan);
        let error = match damages.into_iter().find(has_next) {
            None => {
                while read.take_from_chunk(&scan, offset, &chunk, context.log).is_some() {}
                return self.resume(read, context);
            }
            Some(_) if mutant::is(Mutant::DeferredDamageIsAbsence) => {
                ReadError::Gone { log_start: context.log.index().start() }
            }
            Some(damage) => ReadError::Damaged(Box::new(damage)),
        };
        let result = read.finish(error);
        self.deliver(read, result, context);
    }

    /// Ends `read` with `result`, unless its entry may be intact within a corrupt frame.
    fn deliver(
        &mut self,
        read: EntryRead,
        result: Result<Vec<Entry>, ReadError>,
        context: &mut Context<'_>,
    ) {
        let index = context.log.index();
        let damage = result.as_ref().err().and_then(ReadError::damage).filter(|damage| {
            context.log.options().keeps_marks
                && damage.check != Check::RecordChecksum
                && context.slots.exists(damage.slot)
                && read.first > index.start().index
        });
        let frame = damage.map(|damage| (index.frame_of(read.first), damage));
        let Some((frame, damage)) = frame.filter(|(frame, damage)| frame.extent.seq == damage.seq)
        else {
            return context.events.push(Event::Entries { id: read.id, result });
        };
        let (file, offset) = (context.slots.file(frame.extent.slot), frame.extent.offset());
        context.slots.begin_read(frame.extent.slot);
        let read = Read::Salvage(read, frame, Box::new(damage.clone()));
        let op = |buf| Op::Read { file, offset, buf };
        self.submit(Class::CatchUp, read, context.disk, op, frame.extent.bytes.into());
    }

    fn complete_salvage(
        &mut self,
        mut read: EntryRead,
        frame: &FrameRef,
        mut damage: Box<Damage>,
        result: io::Result<Done>,
        context: &mut Context<'_>,
    ) {
        context.slots.end_read(frame.extent.slot);
        let log = &*context.log;
        if read.generation != log.index().generation() {
            read.restart(log);
            return self.resume(read, context);
        }
        let read_bytes = result.ok().map(bytes_of);
        let bytes = read_bytes.as_ref().map_or_default(|(buf, count)| &buf.as_slice()[..*count]);
        let records = salvage::intact_records(bytes, &frame.extent, WAL_TERM, log.tag());
        let mut intact = records.iter().map(|record| record.at.index);
        let end = intact.find(|index| *index > read.first).unwrap_or(u64::MAX).min(frame.last + 1);
        damage.indices = Some((read.first, end - 1));
        let taken =
            read.take_records(&FrameRef { stored: Stored::Entries, ..*frame }, &records, bytes);
        assert!(taken.is_ok(), "all records are intact");
        let result = read.finish(ReadError::Damaged(damage));
        context.events.push(Event::Entries { id: read.id, result });
    }

    fn resume(&mut self, mut read: EntryRead, context: &mut Context<'_>) {
        match read.progress(context.log, context.reader) {
            Progress::Wait => self.pending.push(read),
            Progress::Done(result) => self.deliver(read, result, context),
            Progress::Index(run) => {
                let seek = Seek::new(run, read.next(), read.seek_steps);
                read.seek_steps += 1;
                self.seek_or_scan(read, run, seek, context);
            }
            Progress::Span(span) => {
                let place = span[0].extent;
                let bytes = end_of(&span[span.len() - 1]) - place.offset();
                let file = context.slots.file(place.slot);
                let offset = place.offset();
                context.slots.begin_read(place.slot);
                let op = |buf| Op::Read { file, offset, buf };
                self.submit(Class::CatchUp, Read::Entries(read, span), context.disk, op, bytes);
            }
        }
    }

    fn submit(
        &mut self,
        class: Class,
        read: Read,
        disk: &mut dyn Disk,
        op: impl FnOnce(AlignedBuf) -> Op,
        bytes: u64,
    ) {
        self.next += 1;
        let bytes = usize::try_from(bytes).expect("a frame is at most 256 MiB");
        // A value keeps the buffer into which it was read.
        let is_kept = matches!(read, Read::Values(..));
        let buf = if is_kept { AlignedBuf::zeroed(bytes) } else { self.pool.take(bytes) };
        self.waiting.insert(self.next, read);
        disk.submit(class, Owner::Read(self.next).tag(), op(buf));
    }
}

enum Progress {
    /// The requested entries are still queued for writing, so the read must wait.
    Wait,
    Done(Result<Vec<Entry>, ReadError>),
    /// These frames of one segment must be read next, in one disk read.
    Span(Vec<FrameRef>),
    /// The next entry is in these deferred frames, which must be indexed first.
    Index(FrameRun),
}

/// Returns the buffer of a completed read, and the number of bytes read.
fn bytes_of(done: Done) -> (AlignedBuf, usize) {
    let Done::Read { buf, read } = done else { unreachable!("a read completes with Done::Read") };
    (buf, read)
}

impl EntryRead {
    fn restart(&mut self, log: &Log) {
        self.generation = log.index().generation();
        self.entries.clear();
        self.bytes = 0;
    }

    /// Returns whether `run` has changed since the read reached it: its entries were replaced or
    /// purged, or another request has indexed them. Restarts the read after a replacement.
    fn is_overtaken(&mut self, run: &FrameRun, log: &Log) -> bool {
        let is_replaced = self.generation != log.index().generation();
        if is_replaced {
            self.restart(log);
        }
        is_replaced || log.index().deferred_run(run.end.last_seq) != Some(*run)
    }

    fn next(&self) -> u64 {
        self.entries.last().map_or(self.first, |entry| entry.index + 1)
    }

    /// Whether the read needs another entry.
    fn wants_more(&self, log: &Log) -> bool {
        let last = self.last.min(log.index().last().index);
        self.entries.is_empty() || (self.next() <= last && self.bytes < self.bytes_max)
    }

    fn progress(&mut self, log: &Log, reader: &Reader) -> Progress {
        while self.wants_more(log) {
            let next = self.next();
            if next <= log.index().start().index {
                let log_start = log.index().start();
                return Progress::Done(self.finish(ReadError::Gone { log_start }));
            }
            if next > log.index().last().index {
                let last = log.queued_last();
                let is_queued = next <= last.index && self.first <= self.last;
                return if is_queued {
                    Progress::Wait
                } else {
                    Progress::Done(self.finish(ReadError::Beyond { last }))
                };
            }
            let frame = log.index().frame_of(next);
            let cached = log.recent().find(frame.extent.seq).cloned();
            let Some(cached) = cached.filter(|_| frame.stored != Stored::Damaged) else {
                let is_indexed = frame.stored != Stored::Deferred;
                if is_indexed && self.take_from_segment_cache(&frame, reader, log.tag()) {
                    continue;
                }
                return match frame.stored {
                    Stored::Entries if !self.by_frames => {
                        Progress::Span(span_of(frame, log, self.last, READ_BYTES_MAX as u64))
                    }
                    Stored::Entries | Stored::Repairs => Progress::Span(vec![frame]),
                    Stored::Deferred => {
                        let run = log.index().deferred_run(frame.extent.seq);
                        Progress::Index(run.expect("a run with live entries is tracked"))
                    }
                    Stored::Damaged => {
                        let faulty = log.index().faulty_in(&frame);
                        Progress::Done(self.finish(ReadError::Faulty(Box::new(faulty))))
                    }
                };
            };
            let bytes = &cached.frame.as_slice()[cached.start..];
            let records = trusted_records(&cached.header, bytes);
            let taken = records.map(|records| self.take_records(&frame, &records, bytes));
            assert!(matches!(taken, Ok(Ok(()))), "an in-memory frame is valid");
        }
        Progress::Done(Ok(std::mem::take(&mut self.entries)))
    }

    /// Collects the entries of `frame` from the segment cache, and returns whether there were any.
    /// Only a read from disk reports corruption, so a corrupt copy counts as absent.
    fn take_from_segment_cache(&mut self, frame: &FrameRef, reader: &Reader, tag: LogTag) -> bool {
        let (extent, before) = (&frame.extent, self.next());
        let location = Location::new(extent.slot, extent.offset());
        if let Some(copy) = reader.copy_from_segment(location, extent.bytes as usize)
            && let Ok(records) = verified_records(extent, &copy, tag)
        {
            self.take_records(frame, &records, &copy).ok();
        }
        self.next() > before
    }

    /// Collects the entries of the next frame from `chunk`, which was read at `offset` and verified
    /// by `scan`. Returns `None` if there were none. A corrupt frame is read again, which reports
    /// it.
    fn take_from_chunk(&mut self, scan: &Scan, offset: u64, chunk: &[u8], log: &Log) -> Option<()> {
        let (next, index) = (self.next(), log.index());
        let is_wanted =
            self.wants_more(log) && (index.start().index + 1..=index.last().index).contains(&next);
        let frame = is_wanted.then(|| index.frame_of(next))?;
        let at = scan.frames.binary_search_by_key(&frame.extent.seq, |it| it.header.seq).ok()?;
        let scanned = &scan.frames[at];
        if frame.stored != Stored::Entries || scanned.header.extent() != frame.extent {
            return None;
        }
        let bytes = chunk.get(usize::try_from(scanned.offset.checked_sub(offset)?).ok()?..)?;
        let taken = self.take_records(&frame, scan.records_of(scanned), bytes);
        taken.ok().filter(|()| self.next() > next)
    }

    /// Ends the read early. Returns the entries collected so far, or `error` if there are none.
    fn finish(&mut self, error: ReadError) -> Result<Vec<Entry>, ReadError> {
        if self.entries.is_empty() { Err(error) } else { Ok(std::mem::take(&mut self.entries)) }
    }

    /// Verifies the log writes (frames) that were read from disk, and collects their entries.
    fn take_span(&mut self, span: &[FrameRef], read: &[u8], tag: LogTag) -> Result<(), ReadError> {
        let before = self.next();
        for frame in span {
            let start = frame.extent.offset() - span[0].extent.offset();
            let start = usize::try_from(start).expect("a slot is at most 1 GiB");
            let end = start + frame.extent.bytes as usize;
            let entries = (frame.first, frame.last);
            let damaged = |check| damaged(frame, entries, check);
            let bytes = read.get(start..end.min(read.len()));
            let bytes = bytes.ok_or_else(|| damaged(Check::Unreadable))?;
            let records = verified_records(&frame.extent, bytes, tag).map_err(damaged)?;
            self.take_records(frame, &records, bytes)?;
        }
        if self.next() == before {
            return Err(damaged(&span[0], (span[0].first, span[0].last), Check::Indices));
        }
        Ok(())
    }

    /// Collects the requested live entries of a frame, up to the first corrupt payload. `bytes`
    /// starts with the frame.
    fn take_records(
        &mut self,
        frame: &FrameRef,
        records: &[Record],
        bytes: &[u8],
    ) -> Result<(), ReadError> {
        let mut records = match frame.stored {
            Stored::Entries => live_records(records),
            Stored::Repairs => records.iter().filter(|record| is_repair(record)).collect(),
            Stored::Damaged | Stored::Deferred => Vec::new(),
        };
        let (mut next, mut corrupt) = (self.next(), None);
        records.retain(|record| {
            let is_wanted = record.at.index == next
                && (frame.first..=frame.last.min(self.last)).contains(&next)
                && (next == self.first || self.bytes < self.bytes_max)
                && corrupt.is_none();
            if is_wanted && record.is_intact {
                (next, self.bytes) = (next + 1, self.bytes + record.bytes);
            } else if is_wanted {
                corrupt = Some(next);
            }
            is_wanted && record.is_intact
        });
        if let Some((first, last)) = records.first().zip(records.last()) {
            self.seek_steps = 0;
            // The payloads share one allocation, which holds neither padding nor other frames.
            let offset = first.start.min(last.start);
            let end = (first.start + first.bytes).max(last.start + last.bytes);
            let payloads = Bytes::copy_from_slice(&bytes[offset..end]);
            for &&Record { kind, at, start, bytes, .. } in &records {
                let (RecordKind::Entry(kind) | RecordKind::Repair(kind)) = kind else { continue };
                let payload = payloads.slice(start - offset..start - offset + bytes);
                self.entries.push(Entry { index: at.index, term: at.term, kind, payload });
            }
        }
        corrupt.map_or(Ok(()), |index| Err(damaged(frame, (index, index), Check::RecordChecksum)))
    }
}

/// Returns a frame's entry records, except those that a later record in the same frame replaces.
pub(crate) fn live_records(records: &[Record]) -> Vec<&Record> {
    let mut live: Vec<&Record> = Vec::with_capacity(records.len());
    for record in records {
        match record.kind {
            RecordKind::Entry(_) => {
                while live.last().is_some_and(|before| before.at.index >= record.at.index) {
                    live.pop();
                }
                live.push(record);
            }
            RecordKind::Reset => live.clear(),
            RecordKind::Truncate => live.retain(|before| before.at.index <= record.at.index),
            RecordKind::Repair(_) => {}
            RecordKind::Values => unreachable!("the log has no frame of values"),
        }
    }
    live
}

fn is_repair(record: &Record) -> bool {
    matches!(record.kind, RecordKind::Repair(_))
}

/// Returns the frames to fetch in one disk read: `first`, and the needed frames that follow it in
/// its segment within `bytes_max`.
pub(crate) fn span_of(first: FrameRef, log: &Log, last: u64, bytes_max: u64) -> Vec<FrameRef> {
    let limit = first.extent.offset() + bytes_max;
    let joins = |frame: &FrameRef| {
        (frame.extent.slot, frame.extent.salt) == (first.extent.slot, first.extent.salt)
            && end_of(frame) <= limit
            && frame.first <= last
            && frame.stored == Stored::Entries
            && log.recent().find(frame.extent.seq).is_none()
            && !mutant::is(Mutant::ReadPerFrame)
    };
    let later = log.index().frames_from(first.last + 1).copied().take_while(joins);
    std::iter::once(first).chain(later).collect()
}

/// Returns the offset just past `frame` in its slot.
pub(crate) fn end_of(frame: &FrameRef) -> u64 {
    frame.extent.offset() + u64::from(frame.extent.bytes)
}

fn verified_records(place: &FrameExtent, bytes: &[u8], tag: LogTag) -> Result<Vec<Record>, Check> {
    let (header, _) = FrameHeader::decode(tag, bytes)?;
    let checks = [
        (header.salt == place.salt, Check::Salt),
        (header.slot == place.slot && header.block == place.block, Check::Address),
        (header.seq == place.seq, Check::Sequence),
        (header.frame_bytes() == bytes.len(), Check::Length),
    ];
    match checks.into_iter().find(|(passed, _)| !passed) {
        Some((_, check)) => Err(check),
        None => decode_records(&header, bytes),
    }
}

/// The error for corrupt `entries` (first and last index) of `frame`.
fn damaged(frame: &FrameRef, entries: (u64, u64), check: Check) -> ReadError {
    let FrameExtent { slot, seq, .. } = frame.extent;
    let (offset, indices, proof) = (frame.extent.offset(), Some(entries), None);
    ReadError::Damaged(Box::new(Damage { slot, offset, seq, indices, check, proof }))
}

fn read_failed(slot: u32, source: io::Error) -> ReadError {
    let what = format!("read {}", crate::format::slot_path(slot));
    ReadError::Io { what, source: Arc::new(source) }
}

impl BodyRead {
    fn blocks(&self) -> std::ops::Range<u64> {
        let block = CHECKPOINT_BLOCK_BODY_BYTES as u64;
        let end = self.offset + self.bytes as u64;
        self.offset / block..end.div_ceil(block).min(block_count(self.body_bytes))
    }

    fn file_range(&self) -> (u64, u64) {
        let blocks = self.blocks();
        let last = blocks.end - 1;
        let end = block_offset(last) + block_file_bytes(last, self.body_bytes) as u64;
        (block_offset(blocks.start), end)
    }

    fn finish(&self, bytes: io::Result<(AlignedBuf, usize)>) -> Result<Bytes, ReadError> {
        let index = self.index;
        let (buf, count) = bytes.map_err(|source| ReadError::Io {
            what: format!("read {}", crate::format::checkpoint_path(index)),
            source: Arc::new(source),
        })?;
        let mut bodies = Vec::with_capacity(self.bytes + 2 * CHECKPOINT_BLOCK_BODY_BYTES);
        let (first, _) = self.file_range();
        for block in self.blocks() {
            let start = usize::try_from(block_offset(block) - first).expect("within the read");
            let end = start + block_file_bytes(block, self.body_bytes);
            let damaged = |check| ReadError::CheckpointDamaged { index, block, check };
            let bytes = buf.as_slice().get(start..end.min(count));
            let bytes = bytes.ok_or(damaged(Check::Unreadable))?;
            let length = block_body_bytes(block, self.body_bytes);
            let (body, _) = open_block(bytes, self.salt, block, length).map_err(damaged)?;
            bodies.extend_from_slice(body);
        }
        let skip = self.offset - self.blocks().start * CHECKPOINT_BLOCK_BODY_BYTES as u64;
        let skip = usize::try_from(skip).expect("within a block");
        Ok(Bytes::from(bodies).slice(skip..skip + self.bytes))
    }
}

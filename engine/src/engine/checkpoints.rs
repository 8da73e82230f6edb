//! The engine's methods for writing, retaining and reading checkpoints.

use super::{Engine, LogBytes};
use crate::checkpoint::bytes::CheckpointHeader;
use crate::checkpoint::reader::stream;
use crate::checkpoint::retention::CheckpointFile;
use crate::checkpoint::writer::{CheckpointWriter, Destination, Outcome};
use crate::damage::Check;
use crate::disk::blocking::Blocking;
use crate::disk::{Disk, FileId};
use crate::error::{CheckpointError, OpenError, Unusable};
use crate::event::Event;
use crate::format::{TERM_UNKNOWN, checkpoint_path, part_path};
use crate::mutant;
use crate::mutant::Mutant;
use crate::types::{CheckpointInfo, CheckpointOrigin, Position, ValueSlots, ValuesOwner};

/// Maximum preallocation for a checkpoint, whatever size a peer announces: 4 TiB.
const CHECKPOINT_RESERVED_BYTES_MAX: u64 = 1 << 42;

impl<D: Disk> Engine<D> {
    /// Verifies a checkpoint and streams its body to `sink` in chunks of at most 64 KiB. Blocks, so
    /// call it only before the event loop starts.
    ///
    /// Errors: [`OpenError::CheckpointUnusable`] if verification fails or `sink` returns an error.
    pub fn load_checkpoint(
        &mut self,
        info: &CheckpointInfo,
        sink: &mut dyn FnMut(&[u8]) -> Result<(), String>,
    ) -> Result<(), OpenError> {
        let index = info.at.index;
        let mut refusal = None;
        let result = self.stream(index, &mut |body| {
            sink(body).map_err(|what| {
                refusal = Some(what);
                Check::BodyChecksum
            })
        });
        result.map_err(|check| OpenError::CheckpointUnusable {
            dir: self.dir.clone(),
            index,
            what: refusal.unwrap_or_else(|| format!("it fails its {check} check")),
        })
    }

    /// Streams the stored parts of a partially received snapshot to `sink`, in order. An earlier
    /// process wrote these parts before the restart. Blocks, so call it only before the event loop
    /// starts.
    ///
    /// Errors: a part is corrupt, which makes all parts unusable.
    pub fn load_parts(&mut self, sink: &mut dyn FnMut(&[u8])) -> Result<(), Check> {
        let files: Vec<FileId> = self.retained.parts().iter().map(CheckpointFile::file).collect();
        let mut sink = |body: &[u8]| {
            sink(body);
            Ok(())
        };
        files.into_iter().try_for_each(|file| self.stream_file(file, &mut sink))
    }

    fn stream(
        &mut self,
        index: u64,
        sink: &mut dyn FnMut(&[u8]) -> Result<(), Check>,
    ) -> Result<(), Check> {
        let kept = self.retained.find(index).ok_or(Check::Unreadable)?;
        self.stream_file(kept.file(), sink)
    }

    fn stream_file(
        &mut self,
        file: FileId,
        sink: &mut dyn FnMut(&[u8]) -> Result<(), Check>,
    ) -> Result<(), Check> {
        let log_id = self.meta.log_id;
        let mut io = Blocking::new(&mut self.disk, &self.dir);
        let result = stream(&mut io, file, log_id, sink);
        self.completions.extend(io.into_other_completions());
        result.map_err(|unusable| match unusable {
            Unusable::Damaged(check) => check,
            Unusable::Unreadable(_) => Check::Unreadable,
        })
    }

    /// Begins a checkpoint of the state at `at`. `slots` are the log files that store the state's
    /// values. They are retained as long as the checkpoint. The checkpoint file is preallocated for
    /// `bytes_announced` and grows if needed.
    ///
    /// A [`CheckpointOrigin::Part`] is one piece of an incoming snapshot. It is stored separately
    /// from checkpoints, after the existing parts; see [`Engine::load_parts`].
    ///
    /// Requires: existing parts, including any found at startup, belong to the same snapshot or
    /// have been dropped.
    ///
    /// Errors:
    /// - A checkpoint with the same origin or index is in progress.
    /// - The checkpoint is a part, and dropped parts are still being deleted.
    /// - A local checkpoint's `at` is not durable.
    /// - `at` is not newer than the newest checkpoint.
    pub fn checkpoint_begin(
        &mut self,
        at: Position,
        origin: CheckpointOrigin,
        bytes_announced: u64,
        slots: ValueSlots,
    ) -> Result<(), CheckpointError> {
        let is_same = |writer: &CheckpointWriter| writer.index() == at.index;
        let [local, installed, _] = &self.writers;
        let is_taken = match origin {
            CheckpointOrigin::Part => self.retained.is_deleting_parts(),
            CheckpointOrigin::Local | CheckpointOrigin::Installed => {
                local.iter().chain(installed).any(is_same)
            }
        };
        if self.writers[writer_of(origin)].is_some() || is_taken {
            return Err(CheckpointError::InProgress);
        }
        let durable = self.log.durable();
        let term_matches = |term: u64| term == at.term || term == TERM_UNKNOWN;
        let is_durable = at.index <= durable.index
            && self.log.index().term_at(at.index).is_none_or(term_matches);
        let is_durable = match origin {
            CheckpointOrigin::Local => is_durable,
            // A peer's snapshot needs no durability check. Its entries need not be in this log, and
            // its values were already durable when the engine reported their locations.
            CheckpointOrigin::Installed | CheckpointOrigin::Part => true,
        };
        if !is_durable && !mutant::is(Mutant::CheckpointAheadOfDurable) {
            return Err(CheckpointError::NotDurable { at, durable });
        }
        if let Some(CheckpointInfo { at: newest, .. }) = self.retained.newest()
            && at.index <= newest.index
        {
            return Err(CheckpointError::NotNewer { at, newest });
        }
        self.attempts += 1;
        let slots_count = u32::try_from(slots.slots.len()).expect("slots are numbered in 32 bits");
        let header = self.checkpoint_header(at, origin, slots_count);
        // Cap the preallocation, because a peer can announce any size. A body that really is larger
        // runs out of space while it is written.
        let announced = bytes_announced.min(CHECKPOINT_RESERVED_BYTES_MAX);
        let (spare, path) = match origin {
            CheckpointOrigin::Part => {
                let number =
                    u32::try_from(self.retained.parts().len()).expect("the part count fits in u32");
                (None, part_path(at.index, number))
            }
            CheckpointOrigin::Local | CheckpointOrigin::Installed => {
                (self.spare.take(), checkpoint_path(at.index))
            }
        };
        if spare.is_some() {
            self.spare_lent_to = Some(origin);
        }
        let (disk, attempt) = (&mut self.disk, self.attempts);
        let destination = Destination { origin, final_path: path, spare, attempt };
        let writer = CheckpointWriter::begin(destination, header, slots, announced, disk);
        self.writers[writer_of(origin)] = Some(writer);
        match origin {
            CheckpointOrigin::Local => self.forecast.local_checkpoint_began(),
            CheckpointOrigin::Installed => self.installed_upto = self.values.newest_id(),
            CheckpointOrigin::Part => {}
        }
        self.log_bytes_at_begin[writer_of(origin)] = self.log.consumed_bytes();
        Ok(())
    }

    fn checkpoint_header(
        &mut self,
        at: Position,
        origin: CheckpointOrigin,
        slots_count: u32,
    ) -> CheckpointHeader {
        let installed = origin != CheckpointOrigin::Local;
        let durable_seq = self.log.durable_seq();
        CheckpointHeader {
            log_id: self.meta.log_id,
            node: self.meta.node,
            info: CheckpointInfo {
                at,
                installed,
                keeps_after: at,
                body_bytes: 0,
                durable_seq,
                slots_count,
            },
            salt: self.log.next_salt(),
            blocks_crc: 0,
        }
    }

    /// Returns the highest index of a checkpoint that is being written, or whose file is still
    /// being deleted after an abort.
    pub(crate) fn checkpoint_in_progress(&self) -> Option<u64> {
        self.writers.iter().flatten().map(CheckpointWriter::index).max()
    }

    /// Returns how many bytes `checkpoint_push` accepts now. Returns 0 while earlier bytes are
    /// still waiting for the disk, or if no checkpoint with this `origin` is in progress.
    pub fn checkpoint_room(&self, origin: CheckpointOrigin) -> usize {
        self.writers[writer_of(origin)].as_ref().map_or(0, CheckpointWriter::capacity)
    }

    /// Appends to the body of the checkpoint in progress. Discards the bytes if the checkpoint has
    /// failed.
    ///
    /// Requires: `bytes` fits in [`Engine::checkpoint_room`].
    pub fn checkpoint_push(&mut self, origin: CheckpointOrigin, bytes: &[u8]) {
        if let Some(writer) = &mut self.writers[writer_of(origin)] {
            writer.push(bytes, &mut self.disk);
        }
    }

    /// Marks the body as complete. [`Event::CheckpointDurable`] follows once the file is verified
    /// and renamed. Every checkpoint that was begun ends with exactly one event. A repeated call
    /// does nothing.
    pub fn checkpoint_finish(&mut self, origin: CheckpointOrigin) {
        if let Some(writer) = &mut self.writers[writer_of(origin)] {
            writer.finish(&mut self.disk);
        }
    }

    /// Aborts the checkpoint in progress, at any stage, and deletes its file. The checkpoint ends
    /// with [`Event::CheckpointFailed`] and [`CheckpointError::Aborted`]. Does nothing if it has
    /// already ended.
    pub fn checkpoint_abort(&mut self, origin: CheckpointOrigin) {
        if let Some(writer) = &mut self.writers[writer_of(origin)] {
            writer.abort(&mut self.disk);
        }
    }

    /// Deletes all files received so far of an incoming snapshot, including one that is being
    /// written.
    pub fn drop_parts(&mut self) {
        self.checkpoint_abort(CheckpointOrigin::Part);
        self.retained.drop_parts();
    }

    /// The durable checkpoints, newest first: at most two, plus any that are pinned or being read.
    pub fn checkpoints(&self) -> &[CheckpointInfo] {
        self.retained.infos()
    }

    /// Deletes the older checkpoint and purges the log up to the newest one, which then has no
    /// fallback. Unless the log marks its start, as that of a [`crate::Wal`] does, purged entries
    /// whose files were not reused can reappear after a restart.
    pub fn drop_fallback(&mut self) {
        self.retained.drop_fallback();
    }

    /// Retains the checkpoint at `index`, and the log after it, until a matching
    /// `unpin_checkpoint`. Returns `None` if there is no such checkpoint.
    pub fn pin_checkpoint(&mut self, index: u64) -> Option<CheckpointInfo> {
        self.retained.pin(index)
    }

    /// Releases a pin taken with `pin_checkpoint`. Later calls to `turn` free the checkpoint and
    /// log files that are no longer needed. [`Event::LogStart`] then reports the new log start.
    pub fn unpin_checkpoint(&mut self, index: u64) {
        self.retained.unpin(index);
    }

    /// Requests up to 1 MiB of a checkpoint's body. [`Event::CheckpointBytes`] delivers the result
    /// with `id`; an empty result marks the end of the body.
    pub fn read_checkpoint(&mut self, id: u64, index: u64, offset: u64, bytes: usize) {
        let (reads, mut context) = self.reads_with_context();
        reads.begin_body(id, index, offset, bytes, &mut context);
    }

    pub(super) fn end_checkpoint(
        &mut self,
        origin: CheckpointOrigin,
        outcome: Outcome,
        events: &mut Vec<Event>,
    ) {
        let writer =
            self.writers[writer_of(origin)].take().expect("the writer just produced this outcome");
        self.checkpoint_bytes += writer.written_bytes();
        if self.spare_lent_to.take_if(|to| *to == origin).is_some() {
            self.spare.end_loan();
        }
        self.resolve_snapshot_values(origin, &outcome);
        match outcome {
            Outcome::Failed(error) => {
                if matches!(error, CheckpointError::NoSpace { .. }) {
                    self.return_all_surplus();
                }
                events.push(Event::CheckpointFailed { origin, error });
            }
            Outcome::Durable(kept) if origin == CheckpointOrigin::Part => {
                let info = kept.info();
                self.retained.add_part(kept);
                events.push(Event::CheckpointDurable { origin, info });
            }
            Outcome::Durable(kept) => {
                let info = kept.info();
                if let Some(CheckpointInfo { at: newest, .. }) = self.retained.newest()
                    && newest.index >= info.at.index
                {
                    // A local checkpoint and a peer's snapshot were written concurrently, and the
                    // newer one finished first.
                    self.retained.discard(&kept);
                    let error = CheckpointError::NotNewer { at: info.at, newest };
                    events.push(Event::CheckpointFailed { origin, error });
                    return;
                }
                self.retained.publish(kept);
                self.forecast.published(&info);
                self.slots.checkpoint_ended();
                let consumed = self.log_bytes_at_begin[writer_of(origin)];
                self.log_bytes_at_checkpoint = LogBytes { before: 0, consumed };
                self.gauge.checkpoint_begun_at(consumed);
                events.push(Event::CheckpointDurable { origin, info });
            }
        }
    }

    /// After a checkpoint ends, keeps or drops the values received with a peer's snapshot. A
    /// snapshot that became durable keeps its values, even if a newer checkpoint finished first.
    /// The reason is that the snapshot's file exists until its deletion is durable.
    fn resolve_snapshot_values(&mut self, origin: CheckpointOrigin, outcome: &Outcome) {
        if origin == CheckpointOrigin::Installed && matches!(outcome, Outcome::Durable(_)) {
            self.values.commit(ValuesOwner::Snapshot, self.installed_upto, self.capture_seq);
        }
        if !self.is_receiving()
            && let Some(upto) = self.drop_after.take()
        {
            self.values.drop_values(ValuesOwner::Snapshot, upto, self.capture_seq);
        }
    }

    /// Whether a peer's snapshot, or a part of one, is being written. Such a file references values
    /// received from the peer.
    pub(super) fn is_receiving(&self) -> bool {
        let [_, installed, part] = &self.writers;
        installed.is_some() || part.is_some()
    }

    /// Bytes of log written after the newest checkpoint. A finished segment counts with the full
    /// size of its file.
    pub fn log_bytes_since_checkpoint(&self) -> u64 {
        let LogBytes { before, consumed } = self.log_bytes_at_checkpoint;
        before + (self.log.consumed_bytes() - consumed)
    }
}

/// Index into `Engine::writers` for `origin`.
pub(super) fn writer_of(origin: CheckpointOrigin) -> usize {
    match origin {
        CheckpointOrigin::Local => 0,
        CheckpointOrigin::Installed => 1,
        CheckpointOrigin::Part => 2,
    }
}

//! The engine's updates of `META`: the caller's metadata, the format version, and the record of the
//! log's end.
//!
//! Invariant: at most one update is in progress, and each starts from the result of the last.

use std::io;

use super::Engine;
use crate::disk::blocking::{Blocking, was_refused};
use crate::disk::owner::Owner;
use crate::disk::{Completion, Disk, Done, FILE_METADATA_BYTES, RETRY_US};
use crate::error::{EngineError, Fault, OpenError};
use crate::format::META_APPLICATION_BYTES_MAX;
use crate::meta::{self, update::Progress, update::Update};
use crate::types::Meta;

/// The state of the non-blocking updates of `META`.
#[derive(Debug, Default)]
pub(super) struct MetaUpdates {
    running: Option<Update>,
    /// Backoff deadline after an update has found the disk full.
    retry_at_us: Option<u64>,
    /// Whether the caller has announced a shutdown.
    is_closing: bool,
}

impl MetaUpdates {
    /// Requires: no update is in progress.
    pub(super) fn begin(&mut self, update: Update) {
        assert!(self.running.replace(update).is_none());
    }

    /// Announces a shutdown, which tries once to record the end of the log.
    pub(super) fn prepare_close(&mut self) {
        (self.is_closing, self.retry_at_us) = (true, None);
    }

    /// Records that space was freed, so that the next attempt need not wait.
    pub(super) fn space_freed(&mut self) {
        self.retry_at_us = self.retry_at_us.and(Some(0));
    }
}

impl<D: Disk> Engine<D> {
    /// The directory's identity and application metadata.
    pub fn meta(&self) -> &Meta {
        &self.meta
    }

    /// Atomically and durably replaces the application metadata in `META`. Blocks, so use it only
    /// for rare changes.
    ///
    /// On a full disk, it borrows space from the reserve for the next checkpoint.
    ///
    /// Errors: [`EngineError::NoSpace`] if that fails too. `META` is then unchanged, and the engine
    /// keeps running.
    pub fn set_application_meta(&mut self, bytes: Vec<u8>) -> Result<(), EngineError> {
        self.check()?;
        let max = META_APPLICATION_BYTES_MAX;
        if bytes.len() > max {
            return Err(EngineError::MetaTooLarge { bytes: bytes.len(), max });
        }
        self.await_meta_update().map_err(|fault| self.halt(fault.into()))?;
        let meta = Meta { application: bytes, slots_min: self.slots.end(), ..self.meta.clone() };
        let mut io = Blocking::new(&mut self.disk, &self.dir);
        let is_refused = was_refused(meta::store(&mut io, &meta)).and_then(|is_refused| {
            if is_refused && self.spare.shrink(FILE_METADATA_BYTES, &mut io)? {
                return was_refused(meta::store(&mut io, &meta));
            }
            Ok(is_refused)
        });
        self.completions.extend(io.into_other_completions());
        match is_refused {
            Ok(false) => {
                self.meta = meta;
                Ok(())
            }
            Ok(true) => Err(EngineError::NoSpace),
            Err(OpenError::Io { what, source }) => Err(self.halt(EngineError::Io { what, source })),
            Err(other) => unreachable!("storing META only fails on the device: {other}"),
        }
    }

    /// Starts to raise the format version, and returns whether slots may be returned now. A disk
    /// that is too full for a new `META` returns slots first, and a later call raises the version.
    pub(super) fn raise_format(&mut self, now_us: u64) -> bool {
        if self.meta.may_have_tombstones() {
            return true;
        }
        self.begin_meta_update(now_us, Meta::allowing_tombstones);
        self.meta_updates.retry_at_us.is_some()
    }

    /// Starts to record the end of the log, once a closing log has nothing left to write.
    pub(super) fn record_end(&mut self, now_us: u64) {
        if self.must_record_end() && self.is_log_settled() {
            let (slots_min, closed_seq) = (self.slots.end(), self.log.data_seq());
            self.begin_meta_update(now_us, |meta| Meta { slots_min, closed_seq, ..meta });
        }
    }

    /// Whether a shutdown must wait for an update. It does not wait for space.
    pub(super) fn awaits_meta(&self) -> bool {
        self.meta_updates.running.is_some() || self.must_record_end()
    }

    /// Whether the next turn starts an update, although no completion or timer may cause a turn.
    pub(super) fn is_meta_update_due(&self) -> bool {
        self.must_record_end()
            && self.meta_updates.running.is_none()
            && self.is_log_settled()
            && !self.health().is_missing_files
    }

    pub(super) fn complete_meta_update(
        &mut self,
        now_us: u64,
        result: io::Result<Done>,
    ) -> Result<(), Fault> {
        let updates = &mut self.meta_updates;
        let update = updates.running.take().expect("an update is in progress");
        match update.complete(result, &mut self.disk)? {
            Progress::Continuing(update) => updates.running = Some(update),
            Progress::Durable(meta, tail) => {
                (self.meta, updates.retry_at_us) = (meta, None);
                if let Some(tail) = tail {
                    self.log.use_tail_file(tail);
                }
            }
            Progress::NoSpace => updates.retry_at_us = Some(now_us.saturating_add(RETRY_US)),
        }
        Ok(())
    }

    /// Whether a shutdown must still record the end of the log. A shutdown that leaves a checkpoint
    /// unfinished has run out of time, and skips the record.
    fn must_record_end(&self) -> bool {
        self.meta_updates.is_closing
            && self.writers.iter().all(Option::is_none)
            && self.meta_updates.retry_at_us.is_none()
            && self.meta.closed_seq < self.log.data_seq()
    }

    fn begin_meta_update(&mut self, now_us: u64, change: impl FnOnce(Meta) -> Meta) {
        if self.may_update_meta(now_us) {
            self.meta_updates.begin(Update::begin(change(self.meta.clone()), &mut self.disk));
        }
    }

    pub(super) fn may_update_meta(&self, now_us: u64) -> bool {
        let MetaUpdates { running, retry_at_us, .. } = &self.meta_updates;
        let is_early = retry_at_us.is_some_and(|at_us| now_us < at_us);
        running.is_none() && !is_early && !self.health().is_missing_files
    }

    /// Blocks until no update is in progress. Other completions stay for the next turn.
    pub(super) fn await_meta_update(&mut self) -> Result<(), Fault> {
        while self.meta_updates.running.is_some() {
            self.disk.poll(&mut self.completions);
            let is_step = |completion: &Completion| Owner::of(completion.tag) == Owner::Meta;
            match self.completions.iter().position(is_step) {
                Some(at) => {
                    let result = self.completions.remove(at).result;
                    self.complete_meta_update(0, result)?;
                }
                None => self.disk.wait(None),
            }
        }
        Ok(())
    }
}

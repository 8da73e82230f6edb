//! A [`Disk`] wrapper that decides what it means when the file system has no space for an
//! operation. No other part of the engine looks at the kind of an error to decide that.
//!
//! Any operation that changes the disk can fail with `ENOSPC` or `EDQUOT`:
//!
//! | Operation | Outcome |
//! |---|---|
//! | A write of a frame, a sync of a named log file, a directory sync | Fatal (pitfall P4) |
//! | A close | Succeeds: the descriptor is released, and what counts was synced before |
//! | The removal of a temporary file | Succeeds; the file is a *leftover*, and is removed later |
//! | The creation of a file with the name of a leftover | A refusal |
//! | The removal of an aborted checkpoint that has its name | Repeated until it succeeds |
//! | Any other | A *refusal*, which [`is_refusal`] recognizes |
//!
//! A refused operation has changed no name. After a refused write or sync, the content of its file
//! is unknown, so the owner gives up the file and never syncs it again.
//!
//! This module does not know how to free space.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use super::owner::Owner;
use super::{
    Class, Completion, Disk, Done, FileId, Op, OpenMode, RETRY_US, Tag, forward_queries, is_full,
};
use crate::error::Fault;
use crate::names::is_temporary;

/// A disk whose errors tell a refusal from a failure, and which finishes refused cleanups.
pub(crate) struct Refusing<D> {
    disk: D,
    /// The operations in flight for which a lack of space is not a plain refusal.
    exceptions: Vec<(Tag, Exception)>,
    /// The completions of creations that never reached the inner disk.
    rejected: Vec<Completion>,
    /// The cleanups that wait for their next attempt. The first is in flight if `is_cleaning`.
    cleanups: VecDeque<Cleanup>,
    is_cleaning: bool,
    /// When the next attempt is due. `None` after a refusal, until the time is known again.
    retry_at_us: Option<u64>,
}

enum Exception {
    Fatal,
    Ignored,
    Repeated(Cleanup),
}

#[derive(PartialEq, Eq)]
enum Cleanup {
    Leftover(String),
    /// A removal whose owner waits for the completion with this tag.
    Awaited(String, Tag),
    Truncate(FileId),
    Close(FileId),
}

/// The payload of an error that reports a lack of space, but is fatal.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
struct Fatal(io::Error);

/// Returns whether `error` is a refusal: the engine continues as on a full disk.
pub(crate) fn is_refusal(error: &io::Error) -> bool {
    is_full(error) && !matches!(error.get_ref(), Some(payload) if payload.is::<Fatal>())
}

impl<D: Disk> Refusing<D> {
    pub(crate) fn new(disk: D) -> Refusing<D> {
        let (exceptions, rejected, cleanups) = Default::default();
        Refusing { disk, exceptions, rejected, cleanups, is_cleaning: false, retry_at_us: None }
    }

    pub(crate) fn inner(&mut self) -> &mut D {
        &mut self.disk
    }

    /// Takes over a file whose truncation was refused, to empty and close it later.
    pub(crate) fn empty_later(&mut self, file: FileId) {
        self.postpone(Cleanup::Truncate(file));
    }

    /// When [`Refusing::clean_up`] has work to do.
    pub(crate) fn next_due_us(&self) -> Option<u64> {
        (!self.is_cleaning && !self.cleanups.is_empty()).then(|| self.retry_at_us.unwrap_or(0))
    }

    /// Repeats the next refused cleanup, if it is due.
    pub(crate) fn clean_up(&mut self, now_us: u64) {
        let Some(cleanup) = self.cleanups.front().filter(|_| !self.is_cleaning) else { return };
        if now_us < *self.retry_at_us.get_or_insert(now_us.saturating_add(RETRY_US)) {
            return;
        }
        let op = match *cleanup {
            Cleanup::Leftover(ref path) | Cleanup::Awaited(ref path, _) => {
                Op::Remove { path: path.clone() }
            }
            Cleanup::Truncate(file) => Op::Allocate { file, bytes: 0 },
            Cleanup::Close(file) => Op::Close { file },
        };
        self.is_cleaning = true;
        self.submit(Class::Background, Owner::Cleanup.tag(), op);
    }

    /// Handles the completion of a cleanup. Returns the completion for its owner, if one waits.
    pub(crate) fn complete_cleanup(
        &mut self,
        result: io::Result<Done>,
    ) -> Result<Option<Completion>, Fault> {
        self.is_cleaning = false;
        match (self.cleanups.pop_front().expect("a cleanup is in flight"), result) {
            (cleanup, Err(error)) if is_refusal(&error) => self.postpone(cleanup),
            (Cleanup::Awaited(_, tag), result) => return Ok(Some(Completion { tag, result })),
            (_, Err(source)) if source.kind() != io::ErrorKind::NotFound => {
                return Err(Fault { what: "delete an unused file".to_owned(), source });
            }
            (Cleanup::Truncate(file), _) => self.cleanups.push_front(Cleanup::Close(file)),
            (Cleanup::Leftover(_) | Cleanup::Close(_), _) => {}
        }
        Ok(None)
    }

    fn postpone(&mut self, cleanup: Cleanup) {
        self.cleanups.push_back(cleanup);
        self.retry_at_us = None;
    }

    /// Applies the module's table to a completion. Returns whether its owner gets it now.
    fn classify(&mut self, Completion { tag, result }: &mut Completion) -> bool {
        let at = self.exceptions.iter().position(|(it, _)| it == tag);
        let exception = at.map(|at| self.exceptions.swap_remove(at).1);
        if !result.as_ref().is_err_and(is_full) {
            return true;
        }
        let is_frame = matches!(Owner::of(*tag), Owner::Frame(_) | Owner::Tail | Owner::Values);
        let Some(exception) = exception.or(is_frame.then_some(Exception::Fatal)) else {
            return true;
        };
        match (exception, std::mem::replace(result, Ok(Done::Nothing))) {
            (Exception::Fatal, failed) => {
                *result = failed.map_err(|error| io::Error::new(error.kind(), Fatal(error)));
            }
            (Exception::Ignored, _) => {}
            (Exception::Repeated(cleanup), _) => {
                let is_awaited = matches!(cleanup, Cleanup::Awaited(..));
                self.postpone(cleanup);
                return !is_awaited;
            }
        }
        true
    }
}

/// Returns the row of the module's table for `op`, unless it is a frame or a plain refusal.
fn exception_of(tag: Tag, op: &Op) -> Option<Exception> {
    match (op, Owner::of(tag)) {
        // Frames may be written to a log file while its zeros or its reserved blocks are synced.
        (Op::SyncDir { .. }, _) | (Op::Sync { .. }, Owner::ZeroFill | Owner::FirstSlot) => {
            Some(Exception::Fatal)
        }
        (Op::Close { .. }, _) => Some(Exception::Ignored),
        (Op::Remove { .. }, Owner::Cleanup) => None,
        (Op::Remove { path }, _) if is_temporary(path) => {
            Some(Exception::Repeated(Cleanup::Leftover(path.clone())))
        }
        // Recovery would load the file, so its writer must keep the log files with its values.
        (Op::Remove { path }, Owner::Checkpoint(..)) => {
            Some(Exception::Repeated(Cleanup::Awaited(path.clone(), tag)))
        }
        _ => None,
    }
}

impl<D: Disk> Disk for Refusing<D> {
    fn submit(&mut self, class: Class, tag: Tag, op: Op) {
        if let Op::Open { path, mode: OpenMode::CreateNew } = &op
            && self.cleanups.contains(&Cleanup::Leftover(path.clone()))
        {
            let what = "the file system had no space to remove an earlier file of this name";
            let full = io::Error::new(io::ErrorKind::StorageFull, what);
            return self.rejected.push(Completion { tag, result: Err(full) });
        }
        self.exceptions.extend(exception_of(tag, &op).map(|exception| (tag, exception)));
        self.disk.submit(class, tag, op);
    }

    fn poll(&mut self, out: &mut Vec<Completion>) {
        out.append(&mut self.rejected);
        let before = out.len();
        self.disk.poll(out);
        out.extract_if(before.., |completion| !self.classify(completion)).for_each(drop);
    }

    fn set_final_path(&mut self, file: FileId, path: &str) {
        self.disk.set_final_path(file, path);
    }

    fn wait(&mut self, timeout: Option<Duration>) {
        if self.rejected.is_empty() {
            self.disk.wait(timeout);
        }
    }

    fn unused_bytes(&self) -> Option<u64> {
        self.disk.unused_bytes()
    }

    forward_queries!(disk);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::simulated::{OpKind, SimDisk, SimFaults};
    use crate::format::checkpoint_path;
    use crate::types::CheckpointOrigin;

    /// The writer releases the checkpoint's log files when it gets the completion.
    #[test]
    fn refused_removal_of_an_aborted_checkpoint_completes_only_when_the_file_is_gone() {
        let (sim, path) = (SimDisk::new(1, SimFaults::none()), checkpoint_path(7));
        sim.write_file(&path, b"aborted");
        sim.fail_next(OpKind::Remove, io::ErrorKind::StorageFull);
        let (mut disk, mut done) = (Refusing::new(sim.handle()), Vec::new());
        let tag = Owner::Checkpoint(CheckpointOrigin::Local, 1).tag();
        disk.submit(Class::Background, tag, Op::Remove { path: path.clone() });
        disk.wait(None);
        disk.poll(&mut done);
        assert!(done.is_empty() && sim.read_file(&path).is_some());

        disk.clean_up(0);
        disk.clean_up(RETRY_US);
        disk.wait(None);
        disk.poll(&mut done);
        let completion = disk.complete_cleanup(done.remove(0).result).unwrap().unwrap();
        assert!(completion.tag == tag && completion.result.is_ok());
        assert_eq!(sim.read_file(&path), None);
    }
}

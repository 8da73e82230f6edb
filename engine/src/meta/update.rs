//! Replaces `META` without blocking, with the steps of [`super::store`]. If the new `META` is
//! the first to have a tail file, that file is created before.
//!
//! Invariant: a full disk leaves the current `META` unchanged, and is not fatal.

use std::io;
use std::sync::Arc;

use super::encode_twice;
use crate::disk::owner::Owner;
use crate::disk::refusal::is_refusal;
use crate::disk::{Class, Disk, Done, FileId, Op, OpenMode, WriteBuf, WriteSync};
use crate::error::Fault;
use crate::format::{META_PATH, META_TEMPORARY_PATH, SLOT_DIR, TAIL_PATH, TAIL_PLACES};
use crate::log::tail::TailFile;
use crate::segment::frame::LogTag;
use crate::tail::TailRecord;
use crate::types::Meta;

/// A replacement of `META` in progress. One step is in flight.
#[derive(Debug)]
pub(crate) struct Update {
    meta: Meta,
    step: Step,
    /// The content of the tail file to create, and that file once it is open.
    tail: Option<Box<TailRecord>>,
    tail_file: Option<FileId>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    /// Removes the tail file that an earlier attempt may have left.
    ClearingTail,
    CreatingTail,
    WritingTail(FileId),
    SyncingTail,
    SyncingTailDir,
    /// Removes the temporary file that an earlier attempt may have left.
    Clearing,
    Creating,
    Writing(FileId),
    Syncing(FileId),
    Closing,
    Renaming,
    SyncingDir,
    /// Closes a file after the disk was full.
    Abandoning,
}

/// The state of an [`Update`] after a completion.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "a temporary, which need not be allocated")]
pub(crate) enum Progress {
    Continuing(Update),
    Durable(Meta, Option<TailFile>),
    NoSpace,
}

impl Update {
    pub(crate) fn begin(meta: Meta, disk: &mut dyn Disk) -> Update {
        submit(disk, Op::Remove { path: META_TEMPORARY_PATH.to_owned() });
        Update { meta, step: Step::Clearing, tail: None, tail_file: None }
    }

    /// Like [`Update::begin`], but first creates a tail file with the content `record`.
    pub(crate) fn begin_with_tail(meta: Meta, record: TailRecord, disk: &mut dyn Disk) -> Update {
        submit(disk, Op::Remove { path: TAIL_PATH.to_owned() });
        let tail = Some(Box::new(TailRecord { version: TAIL_PLACES - 1, ..record }));
        Update { meta, step: Step::ClearingTail, tail, tail_file: None }
    }

    /// Handles the completion of the step in flight, and submits the next one.
    pub(crate) fn complete(
        mut self,
        result: io::Result<Done>,
        disk: &mut dyn Disk,
    ) -> Result<Progress, Fault> {
        let result = result.or_else(|error| match (self.step, error.kind()) {
            (Step::ClearingTail | Step::Clearing, io::ErrorKind::NotFound) => Ok(Done::Nothing),
            _ => Err(error),
        });
        let (step, op) = match (self.step, result) {
            (Step::SyncingDir, Ok(_)) => {
                let tail = self.tail_file.zip(self.tail);
                let tail = tail.map(|(file, record)| TailFile {
                    file,
                    record: *record,
                    has_marks_twice: true,
                });
                return Ok(Progress::Durable(self.meta, tail));
            }
            (Step::Writing(file) | Step::Syncing(file), Err(error)) if is_refusal(&error) => {
                (Step::Abandoning, Op::Close { file })
            }
            (step, result)
                if step == Step::Abandoning || result.as_ref().is_err_and(is_refusal) =>
            {
                let Some(file) = self.tail_file.take() else { return Ok(Progress::NoSpace) };
                (Step::Abandoning, Op::Close { file })
            }
            (_, Ok(done)) => self.next_step(&done),
            (_, Err(source)) => {
                let with_tail = self.tail.map_or_default(|_| format!("create {TAIL_PATH} and "));
                return Err(Fault { what: format!("{with_tail}replace {META_PATH}"), source });
            }
        };
        submit(disk, op);
        Ok(Progress::Continuing(Update { step, ..self }))
    }

    /// Returns the step after the current one, which has succeeded with `done`.
    fn next_step(&mut self, done: &Done) -> (Step, Op) {
        let path = META_TEMPORARY_PATH.to_owned();
        let create = |path| Op::Open { path, mode: OpenMode::CreateNew };
        let write = |file, buf| {
            let buf = WriteBuf::Owned(Arc::new(buf));
            Op::Write { file, offset: 0, buf, sync: WriteSync::Deferred }
        };
        match (self.step, done) {
            (Step::ClearingTail, _) => (Step::CreatingTail, create(TAIL_PATH.to_owned())),
            (Step::CreatingTail, &Done::Opened { file, .. }) => {
                self.tail_file = Some(file);
                let record = self.tail.as_ref().expect("the update creates a tail file");
                let content = record.encode_file(LogTag::of(self.meta.log_id));
                (Step::WritingTail(file), write(file, content))
            }
            (Step::WritingTail(file), _) => (Step::SyncingTail, Op::Sync { file }),
            (Step::SyncingTail, _) => {
                (Step::SyncingTailDir, Op::SyncDir { path: SLOT_DIR.to_owned() })
            }
            (Step::SyncingTailDir, _) => (Step::Clearing, Op::Remove { path }),
            (Step::Clearing, _) => (Step::Creating, create(path)),
            (Step::Creating, &Done::Opened { file, .. }) => {
                (Step::Writing(file), write(file, encode_twice(&self.meta)))
            }
            (Step::Writing(file), _) => (Step::Syncing(file), Op::Sync { file }),
            (Step::Syncing(file), _) => (Step::Closing, Op::Close { file }),
            (Step::Closing, _) => {
                (Step::Renaming, Op::Rename { from: path, to: META_PATH.to_owned() })
            }
            (Step::Renaming, _) => (Step::SyncingDir, Op::SyncDir { path: String::new() }),
            (Step::CreatingTail | Step::Creating, _) => unreachable!("an open returns its file"),
            (Step::SyncingDir | Step::Abandoning, _) => unreachable!("the update has ended"),
        }
    }
}

/// Uses the class that is never suspended, because a blocking update may have to wait for this one.
fn submit(disk: &mut dyn Disk, op: Op) {
    disk.submit(Class::Commit, Owner::Meta.tag(), op);
}

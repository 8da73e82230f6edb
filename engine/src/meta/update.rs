//! Replaces `META` without blocking, with the steps of [`super::store`].
//!
//! Invariant: a full disk leaves the current `META` unchanged, and is not fatal.

use std::io;
use std::sync::Arc;

use super::encode_twice;
use crate::disk::owner::Owner;
use crate::disk::refusal::is_refusal;
use crate::disk::{Class, Disk, Done, FileId, Op, OpenMode, WriteBuf, WriteSync};
use crate::error::Fault;
use crate::format::{META_PATH, META_TEMPORARY_PATH};
use crate::types::Meta;

/// A replacement of `META` in progress. One step is in flight.
#[derive(Debug)]
pub(crate) struct Update {
    meta: Meta,
    step: Step,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    /// Removes the temporary file that an earlier attempt may have left.
    Clearing,
    Creating,
    Writing(FileId),
    Syncing(FileId),
    Closing,
    Renaming,
    SyncingDir,
    /// Closes the temporary file after the disk was full.
    Abandoning,
}

/// The state of an [`Update`] after a completion.
#[derive(Debug)]
pub(crate) enum Progress {
    Continuing(Update),
    Durable(Meta),
    NoSpace,
}

impl Update {
    pub(crate) fn begin(meta: Meta, disk: &mut dyn Disk) -> Update {
        submit(disk, Op::Remove { path: META_TEMPORARY_PATH.to_owned() });
        Update { meta, step: Step::Clearing }
    }

    /// Handles the completion of the step in flight, and submits the next one.
    pub(crate) fn complete(
        self,
        result: io::Result<Done>,
        disk: &mut dyn Disk,
    ) -> Result<Progress, Fault> {
        let Update { meta, step } = self;
        let path = META_TEMPORARY_PATH.to_owned();
        let result = result.or_else(|error| match (step, error.kind()) {
            (Step::Clearing, io::ErrorKind::NotFound) => Ok(Done::Nothing),
            _ => Err(error),
        });
        let (step, op) = match (step, result) {
            (Step::Clearing, Ok(_)) => {
                (Step::Creating, Op::Open { path, mode: OpenMode::CreateNew })
            }
            (Step::Creating, Ok(Done::Opened { file, .. })) => {
                let buf = WriteBuf::Owned(Arc::new(encode_twice(&meta)));
                (Step::Writing(file), Op::Write { file, offset: 0, buf, sync: WriteSync::Deferred })
            }
            (Step::Creating, Ok(_)) => unreachable!("an open returns its file"),
            (Step::Writing(file), Ok(_)) => (Step::Syncing(file), Op::Sync { file }),
            (Step::Syncing(file), Ok(_)) => (Step::Closing, Op::Close { file }),
            (Step::Closing, Ok(_)) => {
                (Step::Renaming, Op::Rename { from: path, to: META_PATH.to_owned() })
            }
            (Step::Renaming, Ok(_)) => (Step::SyncingDir, Op::SyncDir { path: String::new() }),
            (Step::SyncingDir, Ok(_)) => return Ok(Progress::Durable(meta)),
            (Step::Writing(file) | Step::Syncing(file), Err(error)) if is_refusal(&error) => {
                (Step::Abandoning, Op::Close { file })
            }
            (_, Err(error)) if is_refusal(&error) => return Ok(Progress::NoSpace),
            (Step::Abandoning, _) => return Ok(Progress::NoSpace),
            (_, Err(source)) => return Err(Fault { what: format!("replace {META_PATH}"), source }),
        };
        submit(disk, op);
        Ok(Progress::Continuing(Update { meta, step }))
    }
}

/// Uses the class that is never suspended, because a blocking update may have to wait for this one.
fn submit(disk: &mut dyn Disk, op: Op) {
    disk.submit(Class::Commit, Owner::Meta.tag(), op);
}

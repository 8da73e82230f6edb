//! Returns the space of one free slot to the file system.
//!
//! The file is renamed to a *tombstone*, the directory is synced, and the file is truncated to zero
//! bytes. The tombstone records that the slot is absent on purpose, so a missing file is still
//! corruption. No step needs a new inode or descriptor, and most file systems need no free space.
//!
//! Invariant: the file loses no block before its new name is durable (pitfall P9).

use std::io;

use crate::disk::owner::Owner;
use crate::disk::refusal::{Refusing, is_refusal};
use crate::disk::{Class, Disk, Done, FileId, Op, SHRINK_BYTES};
use crate::error::Fault;
use crate::format::{SLOT_DIR, slot_path, tombstone_path};

/// A slot that is being returned. One step is in flight.
#[derive(Debug)]
pub(super) struct Returning {
    pub(super) slot: u32,
    pub(super) file: FileId,
    /// The size of the file once the step in flight has completed.
    bytes: u64,
    step: Step,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    Renaming,
    SyncingDir,
    Shrinking,
    Closing,
}

/// The state of a [`Returning`] after a completion.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Progress {
    Continuing,
    Returned,
    /// The file system is too full for a rename, and the slot is unchanged.
    Refused,
}

impl Returning {
    /// Starts to return `slot`.
    ///
    /// Requires: nothing needs the slot, and no operation on `file` is in flight.
    pub(super) fn begin(slot: u32, file: FileId, bytes: u64, disk: &mut dyn Disk) -> Returning {
        submit(disk, Op::Rename { from: slot_path(slot), to: tombstone_path(slot) });
        Returning { slot, file, bytes, step: Step::Renaming }
    }

    /// Handles the completion of the step in flight, and submits the next one.
    pub(super) fn complete(
        &mut self,
        result: io::Result<Done>,
        disk: &mut Refusing<impl Disk>,
    ) -> Result<Progress, Fault> {
        match (self.step, result) {
            (Step::Renaming, Err(error)) if is_refusal(&error) => return Ok(Progress::Refused),
            // Some file systems need free space to truncate a file.
            (_, Err(error)) if is_refusal(&error) => {
                disk.empty_later(self.file);
                return Ok(Progress::Returned);
            }
            (_, Err(source)) => {
                return Err(Fault { what: format!("return {}", slot_path(self.slot)), source });
            }
            (_, Ok(_)) => {}
        }
        let file = self.file;
        let (step, op) = match self.step {
            Step::Renaming => (Step::SyncingDir, Op::SyncDir { path: SLOT_DIR.to_owned() }),
            Step::SyncingDir | Step::Shrinking if self.bytes > 0 => {
                self.bytes = self.bytes.saturating_sub(SHRINK_BYTES);
                (Step::Shrinking, Op::Allocate { file, bytes: self.bytes })
            }
            Step::SyncingDir | Step::Shrinking => (Step::Closing, Op::Close { file }),
            Step::Closing => return Ok(Progress::Returned),
        };
        self.step = step;
        submit(disk, op);
        Ok(Progress::Continuing)
    }
}

fn submit(disk: &mut dyn Disk, op: Op) {
    disk.submit(Class::Background, Owner::Returning.tag(), op);
}

//! Distinguishes the process that has opened a log from a forked copy of that process. The copy has
//! no background thread, and must not write to its parent's files.

use std::{io, process};

use super::Error;

/// The process in which a part of a log was created.
#[derive(Clone, Copy, Debug)]
pub(super) struct Process(u32);

impl Process {
    pub(super) fn current() -> Process {
        Process(process::id())
    }

    /// Fails in a forked copy of the process.
    pub(super) fn check(self) -> Result<(), Error> {
        if self.0 == process::id() {
            return Ok(());
        }
        Err(Error::io("use the log", io::Error::other("it belongs to the parent of this process")))
    }
}

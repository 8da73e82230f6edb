//! Distinguishes the process that has opened a log from a forked copy of that process. The copy has
//! no background thread, and must not write to its parent's files.

use std::io;

use super::Error;
use crate::disk::forks;

/// The process in which a part of a log was created.
#[derive(Clone, Copy, Debug)]
pub(super) struct Process(u64);

impl Process {
    pub(super) fn current() -> Process {
        forks::watch();
        Process(forks::count())
    }

    /// Fails in a forked copy of the process.
    #[inline]
    pub(super) fn check(self) -> Result<(), Error> {
        if self.0 == forks::count() {
            return Ok(());
        }
        Err(Error::io("use the log", io::Error::other("it belongs to the parent of this process")))
    }
}

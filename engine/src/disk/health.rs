//! The conditions of a data directory that no completion reports.

use std::io;
use std::sync::atomic::{AtomicU8, Ordering};

/// Minimum free space where overwrites may consume space: two log files of the default size,
/// roughly what is written before the file system reclaims overwritten blocks.
pub(crate) const FREE_BYTES_MIN: u64 = 128 << 20;

/// The current condition of a disk. Reading it makes no system call.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Health {
    /// Whether the next start would not find a file that it needs. The engine then writes nothing,
    /// and so acknowledges nothing, until the file is back.
    pub is_missing_files: bool,
    /// Whether the space for overwrites is running out, which counts as a full disk.
    pub is_low_for_overwrites: bool,
    /// Whether a write to a log file waits until the process has a free descriptor.
    pub awaits_descriptor: bool,
    /// What the last attempt to create a file lacked, if that was not disk space.
    pub shortage: Option<Shortage>,
}

/// A resource other than disk space that a new file needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Shortage {
    /// The file system has free blocks, but no free inode.
    Inodes,
    /// The process or the system is at its limit on open files.
    Descriptors,
}

/// The payload of an I/O error that a [`Shortage`] has caused.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
struct ShortageError {
    shortage: Shortage,
    message: &'static str,
}

/// An optional [`Shortage`] that threads share.
#[derive(Debug)]
pub(crate) struct LastShortage(AtomicU8);

impl Shortage {
    /// Returns the shortage that `error` was [created](Shortage::error) for.
    pub(crate) fn of(error: &io::Error) -> Option<Shortage> {
        Some(error.get_ref()?.downcast_ref::<ShortageError>()?.shortage)
    }

    pub(crate) fn error(self, kind: io::ErrorKind, message: &'static str) -> io::Error {
        io::Error::new(kind, ShortageError { shortage: self, message })
    }
}

impl LastShortage {
    pub(crate) const fn new() -> LastShortage {
        LastShortage(AtomicU8::new(0))
    }

    pub(crate) fn get(&self) -> Option<Shortage> {
        match self.0.load(Ordering::Relaxed) {
            0 => None,
            1 => Some(Shortage::Inodes),
            _ => Some(Shortage::Descriptors),
        }
    }

    pub(crate) fn set(&self, shortage: Option<Shortage>) {
        let number = match shortage {
            None => 0,
            Some(Shortage::Inodes) => 1,
            Some(Shortage::Descriptors) => 2,
        };
        self.0.store(number, Ordering::Relaxed);
    }
}

/// Returns whether `free_bytes` is too little for overwrites. A shortage ends only at twice the
/// minimum, so that the reported space level does not flap.
pub(crate) fn is_low_on_free_space(was_low: bool, free_bytes: Option<u64>) -> bool {
    let wanted = if was_low { 2 * FREE_BYTES_MIN } else { FREE_BYTES_MIN };
    free_bytes.is_some_and(|free| free < wanted)
}

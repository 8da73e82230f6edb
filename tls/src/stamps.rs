//! Detects changes to files by polling their metadata.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// The interval at which files of certificates, revocation lists and keys are checked for changes.
pub const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// File metadata used to detect changes: device, inode, modification time (seconds and nanoseconds)
/// and size. It changes when the file is written or replaced, or when a symlink in its path is
/// retargeted.
type Stamp = (u64, u64, i64, i64, u64);

/// The metadata of several files.
#[derive(PartialEq, Eq, Default)]
pub(crate) struct Stamps(Vec<Option<Stamp>>);

/// Limits how often files are checked.
pub(crate) struct Throttle(Mutex<Instant>);

impl Stamps {
    pub(crate) fn of<'a>(files: impl Iterator<Item = &'a PathBuf>) -> Stamps {
        let stamp = |path| {
            // A pipe is read only once, so its metadata does not matter.
            let file = fs::metadata(path).ok().filter(fs::Metadata::is_file)?;
            Some((file.dev(), file.ino(), file.mtime(), file.mtime_nsec(), file.len()))
        };
        Stamps(files.map(stamp).collect())
    }
}

impl Throttle {
    pub(crate) fn new() -> Throttle {
        Throttle(Mutex::new(Instant::now()))
    }

    /// Returns true at most once per interval. Concurrent handshakes therefore use the loaded files
    /// instead of waiting for a reload.
    pub(crate) fn is_due(&self) -> bool {
        let mut polled = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_due = polled.elapsed() >= RELOAD_INTERVAL;
        if is_due {
            *polled = Instant::now();
        }
        is_due
    }
}

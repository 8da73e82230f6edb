//! Periodically checks what the engine assumes about its directory, and publishes the result as the
//! disk's [`Health`](super::Health). The checks block, so the caller runs them on its own thread.
//!
//! Invariant: files count as missing only after two consecutive checks found one gone or replaced,
//! or a failed operation and one check did. A check that fails in any other way changes nothing.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use super::data_dir::DataDir;
use super::overwrite_reserve::ReserveSize;
use crate::options::Options;

const INTERVAL: Duration = Duration::from_secs(1);
/// The interval grows by [`INTERVAL`] for this many slots, which take about 10 ms to check.
const SLOTS_PER_INTERVAL: u64 = 4_096;
/// The delay before a missing file is looked up a second time.
const CONFIRM_AFTER: Duration = Duration::from_millis(250);

/// A change that the operator should learn of.
#[derive(Debug)]
pub enum Notice {
    /// This path is gone or leads to another file, so the engine has stopped writing.
    Missing(PathBuf),
    /// All files are back, and the engine writes again.
    Restored,
    /// The checks have begun to fail with this error, which does not affect the engine.
    Unchecked(io::Error),
    /// The log files have reached three quarters of what the limit on open files allows.
    ManyFiles {
        /// The number of log files.
        count: u64,
        /// The number at which the log stops growing.
        count_max: u64,
    },
}

/// The checks of one open data directory.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "the states of independent checks")]
pub struct Monitor {
    dir: Weak<DataDir>,
    slot_bytes: u64,
    /// See [`Options::space_bytes_max`].
    space_bytes_max: u64,
    /// See [`Options::starts_small`].
    starts_small: bool,
    /// Whether the last conclusive check found a file missing.
    is_suspect: bool,
    /// Whether the operator has been told that files are missing.
    is_reported: bool,
    is_failing: bool,
    has_many_files: bool,
}

impl Monitor {
    pub(super) fn new(dir: &Arc<DataDir>, options: &Options) -> Monitor {
        dir.log_files.set_open_max(options.open_slots_max);
        Monitor {
            dir: Arc::downgrade(dir),
            slot_bytes: options.slot_bytes,
            space_bytes_max: options.space_bytes_max,
            starts_small: options.starts_small,
            is_suspect: false,
            is_reported: false,
            is_failing: false,
            has_many_files: false,
        }
    }

    /// Runs all checks, and returns the time until the next call. Returns `None` once the disk has
    /// been dropped.
    ///
    /// Requires: the engine has been opened.
    pub fn check(&mut self, notify: &mut dyn FnMut(Notice)) -> Option<Duration> {
        let dir = self.dir.upgrade()?;
        dir.end_descriptor_backoff();
        let count = dir.expected.slots_count();
        let checked = self.check_files(&dir, notify).and_then(|()| self.adjust_reserve(&dir));
        let was_failing = std::mem::replace(&mut self.is_failing, checked.is_err());
        if let (Err(error), false) = (checked, was_failing) {
            notify(Notice::Unchecked(error));
        }
        let count_max = dir.log_files.count_max(count);
        let had_many_files =
            std::mem::replace(&mut self.has_many_files, count >= count_max / 4 * 3);
        if self.has_many_files && !had_many_files {
            notify(Notice::ManyFiles { count, count_max });
        }
        if self.is_suspect && !dir.health().is_missing_files {
            return Some(CONFIRM_AFTER);
        }
        Some(INTERVAL * u32::try_from(1 + count / SLOTS_PER_INTERVAL).unwrap_or(u32::MAX))
    }

    fn check_files(&mut self, dir: &DataDir, notify: &mut dyn FnMut(Notice)) -> io::Result<()> {
        let was_missing = dir.health().is_missing_files;
        let missing = dir.expected.find_missing(&dir.path)?;
        let was_suspect = std::mem::replace(&mut self.is_suspect, missing.is_some());
        match missing {
            Some(path) if (was_suspect || was_missing) && !self.is_reported => {
                dir.set_missing_files(true);
                self.is_reported = true;
                notify(Notice::Missing(path));
            }
            None if was_missing => {
                dir.set_missing_files(false);
                if std::mem::take(&mut self.is_reported) {
                    notify(Notice::Restored);
                }
            }
            Some(_) | None => {}
        }
        Ok(())
    }

    fn adjust_reserve(&self, dir: &DataDir) -> io::Result<()> {
        if self.is_suspect {
            return Ok(());
        }
        // A directory with a size limit exceeds it only while a copy shares its blocks.
        let has_base = self.space_bytes_max == 0;
        let may_be_sparse = self.starts_small && dir.expected.slots_count() == 1;
        let size = ReserveSize { slot_bytes: self.slot_bytes, has_base, may_be_sparse };
        dir.reserve.adjust(&dir.root, &dir.expected, size)
    }
}

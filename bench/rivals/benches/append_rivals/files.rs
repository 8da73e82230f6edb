//! Inspects the files of a log from outside, in the same way for every log.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{Advice, fadvise};

use crate::Result;

/// The counters of a block device, since boot and for all processes.
pub(crate) struct Device {
    statistics: PathBuf,
}

impl Device {
    /// Returns the device that holds `path`.
    pub(crate) fn of(path: &Path) -> Result<Device> {
        let device = rustix::fs::stat(path)?.st_dev;
        let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
        Ok(Device { statistics: format!("/sys/dev/block/{major}:{minor}/stat").into() })
    }

    pub(crate) fn written_bytes(&self) -> Option<u64> {
        Some(self.counter(6)? * 512)
    }

    pub(crate) fn flushes(&self) -> Option<u64> {
        self.counter(15)
    }

    fn counter(&self, column: usize) -> Option<u64> {
        fs::read_to_string(&self.statistics).ok()?.split_whitespace().nth(column)?.parse().ok()
    }
}

/// Drops the files below `path` from the page cache.
pub(crate) fn evict(path: &Path) -> Result<()> {
    visit(path, &mut |path| {
        let file = File::open(path)?;
        file.sync_data()?;
        Ok(fadvise(file, 0, None, Advice::DontNeed)?)
    })
}

/// The disk space of the files below `path`, including preallocated blocks.
pub(crate) fn allocated_bytes(path: &Path) -> Result<u64> {
    let mut bytes = 0;
    visit(path, &mut |path| {
        bytes += fs::metadata(path)?.blocks() * 512;
        Ok(())
    })?;
    Ok(bytes)
}

/// The length of the files below `path`, without the preallocated zeros at the end of each file.
pub(crate) fn used_bytes(path: &Path) -> Result<u64> {
    let mut bytes = 0;
    visit(path, &mut |path| {
        let last = fs::read(path)?.iter().rposition(|&byte| byte != 0);
        bytes += last.map_or(0, |last| last as u64 + 1);
        Ok(())
    })?;
    Ok(bytes)
}

fn visit(path: &Path, action: &mut dyn FnMut(&Path) -> Result<()>) -> Result<()> {
    if path.is_dir() {
        return fs::read_dir(path)?.try_for_each(|entry| visit(&entry?.path(), action));
    }
    action(path)
}

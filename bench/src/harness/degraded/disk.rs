//! Disks whose flushes can be delayed or blocked, and whose space can be taken.
//!
//! The file system has no journal, so one `fsync` costs one flush.

use std::fs;
use std::path::Path;
use std::time::Duration;

use kit::disk::FileSystem;

use crate::error::Error;

/// The flush delay of a disk that hangs. No run lasts this long.
pub(super) const HUNG: Duration = Duration::from_hours(1);

const FILLER: &str = "filler";

/// A mounted disk. Requires: this process has private mount and PID namespaces.
pub(super) struct Disk(kit::disk::Disk);

impl Disk {
    /// Creates and mounts `count` disks in `dir`.
    pub(super) fn mount_all(dir: &Path, count: usize) -> Result<Vec<Disk>, Error> {
        let file_system = FileSystem::Ext4WithoutJournal;
        let disks = kit::disk::Disk::mount_all(dir, count, file_system, "degraded-disk");
        Ok(disks.map_err(Error::program("fault injection"))?.into_iter().map(Disk).collect())
    }

    /// The mount point.
    pub(super) fn path(&self) -> &Path {
        self.0.path()
    }

    /// Sets the duration of every flush, including one in progress.
    pub(super) fn delay_flushes(&self, delay: Duration) -> Result<(), Error> {
        self.0.delay_flushes(delay).map_err(Error::program("the disk server"))
    }

    /// Takes all free space.
    pub(super) fn fill(&self) -> Result<(), Error> {
        kit::small_disk::fill(&self.path().join(FILLER)).map_err(Error::file(self.path()))
    }

    /// Returns the space that [`Disk::fill`] took, if any.
    pub(super) fn free(&self) -> Result<(), Error> {
        let filler = self.path().join(FILLER);
        if filler.exists() {
            fs::remove_file(&filler).map_err(Error::file(&filler))
        } else {
            Ok(())
        }
    }
}

/// Runs the server process of one disk.
pub fn serve_disk() -> Result<(), Error> {
    kit::disk::serve().map_err(Error::program("the disk server"))
}

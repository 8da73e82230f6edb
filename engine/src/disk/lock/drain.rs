//! Waits for writes that a dead process left in flight after its directory lock was released.
//!
//! Older releases did not register the lock file with io_uring, and one of them may have used the
//! directory last. An `fallocate` of space that a file already has changes nothing, but ext4, XFS
//! and btrfs first wait for all direct writes in flight to the file. If a current release used the
//! directory last, nothing is in flight, and the cost is one `fallocate` per file.

use std::fs::{self, DirEntry, File, OpenOptions};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use rustix::fs::{FallocateFlags, OFlags, fallocate};
use rustix::io::Errno;

use crate::format::{CHECKPOINT_DIR, SLOT_DIR};

/// Waits for all direct writes in flight to the directory's log and checkpoint files, from any
/// process.
///
/// Errors are ignored here. Startup later opens every file and reports them properly.
pub(super) fn drain(dir: &Path) {
    let dirs =
        [SLOT_DIR, CHECKPOINT_DIR].into_iter().filter_map(|name| fs::read_dir(dir.join(name)).ok());
    dirs.flatten().flatten().filter_map(|entry| open(&entry)).for_each(|file| wait(&file));
}

fn open(entry: &DirEntry) -> Option<File> {
    let no_follow = i32::try_from(OFlags::NOFOLLOW.bits()).ok()?;
    let is_file = entry.file_type().ok()?.is_file();
    is_file
        .then(|| OpenOptions::new().write(true).custom_flags(no_follow).open(entry.path()).ok())?
}

fn wait(file: &File) {
    let Ok(bytes) = file.metadata().map(|metadata| metadata.len()) else { return };
    if bytes > 0 {
        while fallocate(file, FallocateFlags::KEEP_SIZE, 0, bytes) == Err(Errno::INTR) {}
    }
}

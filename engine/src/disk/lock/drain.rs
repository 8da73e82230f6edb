//! Waits for writes that a dead process left in flight after its directory lock was released.
//!
//! Older releases did not register the lock file with io_uring, and one of them may have used the
//! directory last. An `fallocate` of space that a file already has changes nothing, but ext4, XFS
//! and btrfs first wait for all direct writes in flight to the file. If a current release used the
//! directory last, nothing is in flight, and the cost is one `fallocate` per file.
//!
//! The call also fills the holes of a sparse copy. It skips a directory's only log file if that file
//! is sparse: no older release has written it, and the engine allocates it.

use std::fs::{self, DirEntry, File, OpenOptions};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use rustix::fs::{FallocateFlags, OFlags, fallocate, fstat};
use rustix::io::Errno;

use crate::disk::file_system::has_all_blocks;
use crate::format::{CHECKPOINT_DIR, SLOT_DIR};
use crate::names::slot_number;

/// Waits for all direct writes in flight to the directory's log and checkpoint files, from any
/// process.
///
/// Errors are ignored here. Startup later opens every file and reports them properly.
pub(super) fn drain(dir: &Path) {
    let entries = |name| fs::read_dir(dir.join(name)).into_iter().flatten().flatten();
    let number = |entry: &DirEntry| slot_number(entry.file_name().to_str()?).map(|(it, _)| it);
    let has_one_slot = entries(SLOT_DIR).all(|entry| number(&entry).is_none_or(|it| it == 0));
    for entry in entries(SLOT_DIR).chain(entries(CHECKPOINT_DIR)) {
        let Some(file) = open(&entry) else { continue };
        let may_be_sparse = has_one_slot && number(&entry).is_some();
        if !may_be_sparse || fstat(&file).is_ok_and(|stat| has_all_blocks(&stat)) {
            wait(&file);
        }
    }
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

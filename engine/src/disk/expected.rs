//! The names that the next start must find, and the file that each name must lead to.
//!
//! An open descriptor keeps working after its file is deleted, renamed, replaced or hidden by a
//! mount. The backends therefore record each name that they open, rename or remove, and the
//! [monitor](super::monitor) compares the record with the file system.
//!
//! Invariant: a name is not checked while the engine itself renames or removes it.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use rustix::fs::{self, AtFlags, Stat, StatxFlags};
use rustix::io::Errno;

use crate::format::{CHECKPOINT_DIR, META_PATH, SLOT_DIR, TAIL_PATH};
use crate::names::{CheckpointName, SlotName, checkpoint_name, slot_number};

/// The device and inode number, which identify a file or directory regardless of its path.
pub(super) type Inode = (u64, u64);

pub(super) fn inode_of(stat: &Stat) -> Inode {
    (stat.st_dev, stat.st_ino)
}

/// The creation time of a file, in seconds and nanoseconds.
type Birth = (i64, u32);

/// Returns when `path` below `dir` was created, if the file system knows. An empty path means `dir`.
fn birth_of(dir: impl AsFd, path: &Path) -> Option<Birth> {
    let flags = AtFlags::EMPTY_PATH | AtFlags::SYMLINK_NOFOLLOW;
    let stat = fs::statx(dir, path, flags, StatxFlags::BTIME).ok()?;
    let is_known = stat.stx_mask & StatxFlags::BTIME.bits() != 0;
    is_known.then_some((stat.stx_btime.tv_sec, stat.stx_btime.tv_nsec))
}

/// The record of one data directory, by relative path.
#[derive(Debug, Default)]
pub(super) struct ExpectedFiles(Mutex<BTreeMap<String, Expected>>);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Expected {
    /// `None` if only the name is checked: the file system's inode numbers may change, or the file
    /// is closed and is not a log file.
    inode: Option<Inode>,
    /// Set while a log file is closed, because a replacement can then get the same inode number.
    birth: Option<Birth>,
    is_changing: bool,
}

impl Expected {
    /// Whether `path` below `dir`, which has `inode`, is the expected file.
    fn matches(&self, inode: Inode, dir: impl AsFd, path: &Path) -> bool {
        self.inode.is_none_or(|it| it == inode)
            && self.birth.is_none_or(|birth| birth_of(dir, path).is_none_or(|it| it == birth))
    }
}

impl ExpectedFiles {
    /// Records that `path` is open as `fd`. Fails if a closed log file has been replaced.
    pub(super) fn opened(&self, path: &str, fd: &OwnedFd, inode: Option<Inode>) -> io::Result<()> {
        let earlier = self.0.lock().get(path).copied().filter(|_| is_slot(path));
        if earlier.zip(inode).is_some_and(|(it, inode)| !it.matches(inode, fd, Path::new(""))) {
            return Err(io::Error::new(io::ErrorKind::NotFound, "the file has been replaced"));
        }
        self.0.lock().insert(path.to_owned(), Expected { inode, birth: None, is_changing: false });
        Ok(())
    }

    /// Records that `fd`, which has `inode`, is about to be closed.
    pub(super) fn closed(&self, fd: &OwnedFd, inode: Inode) {
        let birth = birth_of(fd, Path::new(""));
        for (path, expected) in self.0.lock().iter_mut().filter(|(_, it)| it.inode == Some(inode)) {
            if is_slot(path) {
                expected.birth = birth;
            } else {
                expected.inode = None;
            }
        }
    }

    /// Records that the engine is about to rename, replace or remove `path`.
    pub(super) fn begin_change(&self, path: &str) {
        if let Some(expected) = self.0.lock().get_mut(path) {
            expected.is_changing = true;
        }
    }

    /// Records that the file system has refused to change `path`.
    pub(super) fn cancel_change(&self, path: &str) {
        if let Some(expected) = self.0.lock().get_mut(path) {
            expected.is_changing = false;
        }
    }

    pub(super) fn renamed(&self, from: &str, to: &str) {
        let mut files = self.0.lock();
        let (inode, birth) = files.remove(from).map_or_default(|it| (it.inode, it.birth));
        files.insert(to.to_owned(), Expected { inode, birth, is_changing: false });
    }

    pub(super) fn removed(&self, path: &str) {
        self.0.lock().remove(path);
    }

    /// Returns the path of the open file `inode`.
    pub(super) fn path_of(&self, inode: Inode) -> Option<String> {
        self.0.lock().iter().find(|(_, it)| it.inode == Some(inode)).map(|(path, _)| path.clone())
    }

    pub(super) fn slots_count(&self) -> u64 {
        self.0.lock().keys().filter(|path| is_slot(path)).count() as u64
    }

    /// Returns the paths of the log files. Their numbers have gaps where files were returned.
    pub(super) fn slot_paths(&self) -> Vec<String> {
        self.0.lock().keys().filter(|path| is_slot(path)).cloned().collect()
    }

    /// Returns the first needed path below `root` that is gone or leads to another file. Blocks,
    /// but holds no lock during a system call.
    ///
    /// Errors: no path is missing, but one could not be checked.
    pub(super) fn find_missing(&self, root: &Path) -> io::Result<Option<PathBuf>> {
        let (mut unchecked, mut previous) = (None, String::new());
        while let Some((path, expected)) = self.after(&previous) {
            if is_needed(&path) && !expected.is_changing {
                let full = root.join(&path);
                let is_found = match fs::lstat(&full) {
                    Ok(stat) => expected.matches(inode_of(&stat), fs::CWD, &full),
                    Err(Errno::NOENT | Errno::NOTDIR) => false,
                    Err(errno) => {
                        unchecked = Some(errno);
                        true
                    }
                };
                if !is_found && self.0.lock().get(&path) == Some(&expected) {
                    return Ok(Some(full.components().collect()));
                }
            }
            previous = path;
        }
        unchecked.map_or(Ok(None), |errno| Err(errno.into()))
    }

    fn after(&self, previous: &str) -> Option<(String, Expected)> {
        use std::ops::Bound::{Excluded, Unbounded};
        let files = self.0.lock();
        let (path, expected) = files.range::<str, _>((Excluded(previous), Unbounded)).next()?;
        Some((path.clone(), *expected))
    }
}

pub(super) fn is_slot(path: &str) -> bool {
    let Some((SLOT_DIR, name)) = path.split_once('/') else { return false };
    matches!(slot_number(name), Some((_, SlotName::Slot)))
}

/// Whether acknowledged data depends on `path`. An operator may delete temporary files and
/// quarantined checkpoints.
fn is_needed(path: &str) -> bool {
    match path.split_once('/') {
        None => matches!(path, "." | META_PATH | SLOT_DIR | CHECKPOINT_DIR),
        Some((CHECKPOINT_DIR, name)) => {
            matches!(checkpoint_name(name), Some(CheckpointName::Durable(_)))
        }
        Some((SLOT_DIR, name)) => {
            path == TAIL_PATH
                || matches!(slot_number(name), Some((_, SlotName::Slot | SlotName::Tombstone)))
        }
        Some(_) => false,
    }
}

//! Preserves the old log of a rebuilt node until the operator deletes it. That log may hold the
//! only intact copy of data whose corruption the peers have not detected yet.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

/// The subdirectories of the data directory that hold the log and the checkpoints.
const PARTS: [&str; 2] = ["seg", "ckpt"];

/// The log that a rebuild is about to replace.
pub(super) struct OldLog<'a> {
    dir: &'a Path,
    /// The disk space that the log's files occupy.
    pub(super) bytes: u64,
}

impl OldLog<'_> {
    /// Measures the log in `dir`. Returns `None` if there are no log or checkpoint files.
    pub(super) fn of(dir: &Path) -> io::Result<Option<OldLog<'_>>> {
        let (mut files, mut bytes) = (0, 0);
        for part in PARTS.map(|part| dir.join(part)) {
            if !part.try_exists()? {
                continue;
            }
            for entry in fs::read_dir(part)? {
                files += 1;
                bytes += entry?.metadata()?.blocks() * 512;
            }
        }
        Ok((files > 0).then_some(OldLog { dir, bytes }))
    }

    /// Whether the file system has enough free space for a second log of the same size.
    pub(super) fn may_stay(&self) -> io::Result<bool> {
        let stat = rustix::fs::statvfs(self.dir)?;
        Ok(stat.f_bavail.saturating_mul(stat.f_frsize) >= self.bytes)
    }

    /// Moves the log into a new subdirectory together with a copy of `META`, which makes that
    /// subdirectory a complete data directory. If the move is interrupted, the node refuses to
    /// start and the command can be run again.
    ///
    /// The caller must hold the lock on the data directory.
    #[expect(clippy::disallowed_methods, reason = "both directories are synced after the renames")]
    pub(super) fn set_aside(&self) -> io::Result<PathBuf> {
        let aside = make_next(self.dir)?;
        fs::copy(self.dir.join("META"), aside.join("META"))?;
        File::open(aside.join("META"))?.sync_all()?;
        File::open(&aside)?.sync_all()?;
        for part in PARTS {
            let from = self.dir.join(part);
            if from.try_exists()? {
                fs::rename(from, aside.join(part))?;
            }
        }
        File::open(&aside)?.sync_all()?;
        File::open(self.dir)?.sync_all()?;
        Ok(aside)
    }
}

fn make_next(dir: &Path) -> io::Result<PathBuf> {
    let mut number = 1;
    loop {
        let next = dir.join(format!("before-rebuild-{number}"));
        match DirBuilder::new().mode(0o700).create(&next) {
            Ok(()) => return Ok(next),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => number += 1,
            Err(error) => return Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every old log is kept, because a peer that reports no corruption may still have some.
    #[test]
    fn every_log_that_is_given_up_stays_whole_in_a_directory_of_its_own() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        fs::write(dir.join("META"), "whose").unwrap();
        assert!(OldLog::of(dir).unwrap().is_none());
        for life in ["1", "2"] {
            for part in PARTS {
                fs::create_dir(dir.join(part)).unwrap();
            }
            assert!(OldLog::of(dir).unwrap().is_none());
            fs::write(dir.join("seg/00000000.seg"), life).unwrap();
            let log = OldLog::of(dir).unwrap().unwrap();
            assert!(log.bytes > 0 && log.may_stay().unwrap());
            assert_eq!(log.set_aside().unwrap(), dir.join(format!("before-rebuild-{life}")));
            assert!(PARTS.iter().all(|part| !dir.join(part).exists()));
        }
        for life in ["1", "2"] {
            let aside = dir.join(format!("before-rebuild-{life}"));
            assert_eq!(fs::read_to_string(aside.join("seg/00000000.seg")).unwrap(), life);
            assert_eq!(fs::read_to_string(aside.join("META")).unwrap(), "whose");
        }
    }
}

//! Preserves the old log of a rebuilt node until the operator deletes it. The peers may have
//! undetected corruption, and the old log may then hold the only intact copy of the data.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

/// The subdirectories of the data directory that hold the log and the checkpoints.
const PARTS: [&str; 2] = ["seg", "ckpt"];

/// The log and checkpoint files that `member rebuild` is about to replace.
pub(super) struct OldLog<'a> {
    dir: &'a Path,
    /// The disk space in bytes that the log and checkpoint files occupy.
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
    pub(super) fn has_space_for_copy(&self) -> io::Result<bool> {
        Ok(engine::disk::open::capacity(self.dir)?.free_bytes >= self.bytes)
    }

    /// Moves the log and the checkpoints into a new subdirectory, and returns that subdirectory's
    /// path. Also copies `META` there, which makes the subdirectory a complete data directory. If
    /// the move is interrupted, the node refuses to start and `member rebuild` can be run again.
    ///
    /// The caller must hold the lock on the data directory.
    #[expect(clippy::disallowed_methods, reason = "both directories are synced after the renames")]
    pub(super) fn preserve(&self) -> io::Result<PathBuf> {
        let backup_dir = make_next(self.dir)?;
        fs::copy(self.dir.join("META"), backup_dir.join("META"))?;
        File::open(backup_dir.join("META"))?.sync_all()?;
        File::open(&backup_dir)?.sync_all()?;
        for part in PARTS {
            let from = self.dir.join(part);
            if from.try_exists()? {
                fs::rename(from, backup_dir.join(part))?;
            }
        }
        File::open(&backup_dir)?.sync_all()?;
        File::open(self.dir)?.sync_all()?;
        Ok(backup_dir)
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

    /// A second rebuild must not overwrite the log that the first one kept. The peers may have
    /// corruption that they have not detected yet.
    #[test]
    fn each_old_log_is_preserved_in_a_new_directory() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        fs::write(dir.join("META"), "whose").unwrap();
        assert!(OldLog::of(dir).unwrap().is_none());
        for generation in ["1", "2"] {
            for part in PARTS {
                fs::create_dir(dir.join(part)).unwrap();
            }
            assert!(OldLog::of(dir).unwrap().is_none());
            fs::write(dir.join("seg/00000000.seg"), generation).unwrap();
            let log = OldLog::of(dir).unwrap().unwrap();
            assert!(log.bytes > 0 && log.has_space_for_copy().unwrap());
            assert_eq!(log.preserve().unwrap(), dir.join(format!("before-rebuild-{generation}")));
            assert!(PARTS.iter().all(|part| !dir.join(part).exists()));
        }
        for generation in ["1", "2"] {
            let backup_dir = dir.join(format!("before-rebuild-{generation}"));
            assert_eq!(
                fs::read_to_string(backup_dir.join("seg/00000000.seg")).unwrap(),
                generation
            );
            assert_eq!(fs::read_to_string(backup_dir.join("META")).unwrap(), "whose");
        }
    }
}

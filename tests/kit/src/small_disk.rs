//! A small file system for tests that run out of disk space.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::{FallocateFlags, fallocate, major, minor};
use rustix::io::Errno;
use tempfile::TempDir;

use crate::capability::{Capability, require};
use crate::cluster::Site;
use crate::scratch;
use crate::tool::run;

const BLOCK_BYTES: u64 = 4096;

/// A file system image that stays loop-mounted until this value is dropped.
pub struct SmallDisk {
    dir: TempDir,
}

impl SmallDisk {
    /// Creates and mounts an ext4 file system of `bytes` bytes. If this machine does not allow
    /// that, reports the skip and returns `None`.
    pub fn mount(bytes: u64) -> Option<SmallDisk> {
        SmallDisk::format(bytes, ("mkfs.ext4", &["-m", "0"]), &[])
    }

    /// Like [`SmallDisk::mount`], with the given `mkfs` program, its flags, and mount `options`.
    pub fn format(
        bytes: u64,
        (mkfs, flags): (&'static str, &[&str]),
        options: &[&str],
    ) -> Option<SmallDisk> {
        if !(require(Capability::LoopDevices) && require(Capability::Program(mkfs))) {
            return None;
        }
        let dir = scratch::dir();
        let disk = SmallDisk { dir };
        let image = disk.dir.path().join("image");
        File::create(&image).and_then(|file| file.set_len(bytes)).expect("the disk has free space");
        fs::create_dir(disk.path()).expect("the directory is writable");
        let options = [&["-oloop"], options].concat().join(",");
        run(Command::new(mkfs).arg("-q").args(flags).arg(&image))
            .and_then(|()| run(Command::new("mount").arg(options).arg(&image).arg(disk.path())))
            .expect("this machine can mount the image");
        Some(disk)
    }

    /// The mount point.
    pub fn path(&self) -> PathBuf {
        self.dir.path().join("mounted")
    }

    /// Allocates all free blocks to a filler file.
    pub fn fill(&self) -> io::Result<()> {
        fill(&self.filler())
    }

    /// Removes the filler file created by [`SmallDisk::fill`], if it exists.
    pub fn free(&self) -> io::Result<()> {
        match fs::remove_file(self.filler()) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Blocks a process's writes to this disk until the returned guard is dropped.
    ///
    /// Requires: [`Capability::IoThrottling`].
    pub fn hold_writes(&self, pid: u32) -> HeldWrites {
        HeldWrites::begin(&self.path(), pid).expect("a cgroup can throttle the loop device")
    }

    fn filler(&self) -> PathBuf {
        self.path().join("filler")
    }
}

/// Keeps the data of all nodes on this disk.
impl Site for SmallDisk {
    fn data(&self, id: u64) -> Option<PathBuf> {
        Some(self.path().join(id.to_string()))
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Unmount lazily, because a process that was just killed may still have files open.
        let device = |path: &Path| fs::metadata(path).map(|it| it.dev()).ok();
        if device(&self.path()) != device(self.dir.path())
            && let Err(error) = run(Command::new("umount").arg("--lazy").arg(self.path()))
        {
            eprintln!("{error}");
        }
    }
}

/// A guard that blocks a process's writes to a disk until it is dropped.
pub struct HeldWrites {
    group: PathBuf,
    limit: PathBuf,
    /// The value to write to the cgroup's `limit` file to unblock the writes.
    no_limit: String,
}

impl HeldWrites {
    fn begin(mounted: &Path, pid: u32) -> io::Result<HeldWrites> {
        let device = fs::metadata(mounted)?.dev();
        let device = format!("{}:{}", major(device), minor(device));
        // cgroup v1 has a separate hierarchy for each controller.
        let old = Path::new("/sys/fs/cgroup/blkio");
        let (root, limit, held, no_limit) = if old.is_dir() {
            (old, "blkio.throttle.write_bps_device", "1", "0")
        } else {
            (Path::new("/sys/fs/cgroup"), "io.max", "wbps=1", "wbps=max")
        };
        let group = root.join(format!("holdfast-{pid}"));
        fs::create_dir(&group)?;
        let no_limit = format!("{device} {no_limit}");
        let writes = HeldWrites { limit: group.join(limit), group, no_limit };
        fs::write(&writes.limit, format!("{device} {held}"))?;
        fs::write(writes.group.join("cgroup.procs"), pid.to_string())?;
        Ok(writes)
    }
}

impl Drop for HeldWrites {
    fn drop(&mut self) {
        // Errors are harmless: the limit may never have been set, and a cgroup with a running
        // process cannot be removed.
        drop(fs::write(&self.limit, &self.no_limit));
        drop(fs::remove_dir(&self.group));
    }
}

/// Creates the file `filler`, and allocates all free blocks of its file system to it.
pub fn fill(filler: &Path) -> io::Result<()> {
    let filler = File::create(filler)?;
    let (mut end, mut step) = (0, 64 << 20);
    while step >= BLOCK_BYTES {
        match fallocate(&filler, FallocateFlags::empty(), end, step) {
            Ok(()) => end += step,
            Err(Errno::NOSPC) => step /= 2,
            Err(errno) => return Err(errno.into()),
        }
    }
    Ok(())
}

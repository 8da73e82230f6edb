//! How each file system handles writes, as far as durability and space are affected.
//!
//! | file system | `RWF_DSYNC` suffices | overwrites consume space | direct writes outlive the process | persistent |
//! |---|---|---|---|---|
//! | ext4 | yes | no | no | yes |
//! | XFS | yes | after a reflink copy | no | yes |
//! | btrfs | no | after a snapshot, or with copy-on-write enabled | no | yes |
//! | ZFS, bcachefs, NILFS | no | yes | no | yes |
//! | NFS, SMB | no | unknown | yes | yes |
//! | tmpfs, ramfs | no | no | no | no |
//! | all others | no | unknown | unknown | yes |
//!
//! Where `RWF_DSYNC` does not suffice, `fdatasync` follows each durable write. FUSE, virtio-fs, 9p
//! and SMB ignore the flag, and btrfs on Linux 5.15 to 6.0 drops it for files without
//! copy-on-write. overlayfs depends on its underlying file system, which cannot be detected, and so
//! do FUSE and network file systems. Their overwrites are therefore assumed to consume space.
//!
//! On NFS and SMB, killing a process aborts a system call that is waiting for a direct write, so
//! the directory lock is released before the write lands. A buffered write is already in the page
//! cache by then, and the next sync waits for it.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};

use rustix::fs::{IFlags, Stat, StatFs, fstatfs, fstatvfs, ioctl_getflags, ioctl_setflags};

const EXT4: u32 = 0xEF53;
const XFS: u32 = 0x5846_5342;
const BTRFS: u32 = 0x9123_683E;
const ZFS: u32 = 0x2FC1_2FC1;
const BCACHEFS: u32 = 0xCA45_1A4E;
const NILFS: u32 = 0x3434;
const NFS: u32 = 0x6969;
const SMB: u32 = 0xFE53_4D42;
const CIFS: u32 = 0xFF53_4D42;
const OVERLAY: u32 = 0x794C_7630;
const TMPFS: u32 = 0x0102_1994;
const RAMFS: u32 = 0x8584_58F6;

/// The mechanism that makes a write durable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum DurableBy {
    /// The write carries the `RWF_DSYNC` flag.
    Flag,
    /// An `fdatasync` follows the write.
    Sync,
}

/// Whether a file can come to share blocks with another, on a file system that can reserve space.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Sharing {
    Never,
    /// The shared blocks of a file are cheap to count.
    Countable,
    /// Counting the shared blocks is, or may be, too slow to repeat.
    Uncountable,
}

/// A file system type, identified by its `statfs` magic number.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct FileSystem(u32);

impl FileSystem {
    /// Returns the type of the file system that contains `file`.
    pub(super) fn of(file: impl AsFd) -> io::Result<FileSystem> {
        Ok(FileSystem(magic(&fstatfs(file)?)))
    }

    /// Returns how to make a direct write durable on this file system.
    pub(super) fn durable_by(self) -> DurableBy {
        match self.0 {
            EXT4 | XFS => DurableBy::Flag,
            _ => DurableBy::Sync,
        }
    }

    /// Returns whether an overwrite allocates new space before it releases the old space.
    pub(super) fn copies_on_write(self) -> bool {
        matches!(self.0, BTRFS | ZFS | BCACHEFS | NILFS)
    }

    /// Returns whether an overwrite is known to need no space, unless the block is shared.
    pub(super) fn overwrites_in_place(self) -> bool {
        matches!(self.0, EXT4 | XFS) || self.is_memory()
    }

    pub(super) fn sharing(self) -> Sharing {
        match self.0 {
            XFS => Sharing::Countable,
            BTRFS | OVERLAY => Sharing::Uncountable,
            _ => Sharing::Never,
        }
    }

    /// Returns whether a direct write can remain in flight after its process has exited, even if it
    /// was a blocking system call.
    pub(super) fn direct_writes_outlive_process(self) -> bool {
        matches!(self.0, NFS | SMB | CIFS)
    }

    /// Returns whether an open file is known to keep its inode number. Some FUSE file systems derive
    /// the number from the path, so that a rename changes it.
    pub(super) fn has_stable_inodes(self) -> bool {
        matches!(self.0, EXT4 | XFS | BTRFS | ZFS | BCACHEFS | NFS | OVERLAY | TMPFS)
    }

    fn is_memory(self) -> bool {
        matches!(self.0, TMPFS | RAMFS)
    }
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "magic numbers have 32 bits, regardless of the width of `f_type`"
)]
fn magic(stat: &StatFs) -> u32 {
    stat.f_type as u32
}

/// Returns the bytes that this user can still allocate on the file system of `file`.
pub(super) fn free_bytes(file: impl AsFd) -> io::Result<u64> {
    let stat = fstatvfs(file)?;
    Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
}

/// Like [`free_bytes`], but returns `None` if the file system reports no size, as FUSE may.
pub(super) fn known_free_bytes(file: impl AsFd) -> io::Result<Option<u64>> {
    let stat = fstatvfs(file)?;
    Ok((stat.f_blocks > 0).then(|| stat.f_bavail.saturating_mul(stat.f_frsize)))
}

/// Whether the file system of `file` has free space but no free inode. Some file systems allocate
/// inodes on demand, and report none once they are full.
pub(super) fn lacks_inodes(file: impl AsFd) -> bool {
    fstatvfs(file).is_ok_and(|stat| {
        let has_space = stat.f_bavail.saturating_mul(stat.f_frsize) >= 1 << 20;
        stat.f_files > 0 && stat.f_favail == 0 && has_space
    })
}

/// Whether a file has blocks for its whole size.
pub(super) fn has_all_blocks(stat: &Stat) -> bool {
    allocated_bytes(stat) >= i128::from(stat.st_size)
}

/// Returns the size of a file's blocks.
pub(super) fn allocated_bytes(stat: &Stat) -> i128 {
    /// The unit of `st_blocks`.
    const SECTOR_BYTES: i128 = 512;
    i128::from(stat.st_blocks) * SECTOR_BYTES
}

/// Disables copy-on-write for files created in `dir` from now on.
pub(super) fn disable_copy_on_write(dir: &OwnedFd) -> io::Result<()> {
    let flags = ioctl_getflags(dir)?;
    if !flags.contains(IFlags::NOCOW) {
        ioctl_setflags(dir, flags | IFlags::NOCOW)?;
    }
    Ok(())
}

/// Returns a warning message if the file system of `dir` can lose synced data on power loss.
pub(super) fn warning(dir: &File) -> io::Result<Option<String>> {
    if FileSystem::of(dir)?.is_memory() {
        return Ok(Some(
            "it is on an in-memory file system: all data is lost when the machine stops".to_owned(),
        ));
    }
    let info = std::fs::read_to_string(format!("/proc/self/fdinfo/{}", dir.as_raw_fd()))?;
    let mounts = std::fs::read_to_string("/proc/self/mountinfo")?;
    let option = mount_id(&info).and_then(|id| no_sync_option(&mounts, id));
    Ok(option.map(|option| {
        format!(
            "its file system is mounted with the option `{option}`: a power failure can lose \
             acknowledged writes"
        )
    }))
}

/// How a file system is mounted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Mount {
    /// The file system type, such as `ext4`.
    pub kind: String,
    /// The device or other mount source.
    pub source: String,
    /// The mount and file system options, separated by commas.
    pub options: String,
}

/// Returns the mount that contains `dir`.
pub(super) fn mount(dir: &File) -> io::Result<Option<Mount>> {
    let info = std::fs::read_to_string(format!("/proc/self/fdinfo/{}", dir.as_raw_fd()))?;
    let mounts = std::fs::read_to_string("/proc/self/mountinfo")?;
    Ok(mount_id(&info).and_then(|id| mount_in(&mounts, id)))
}

/// Finds mount `id` in the text of `/proc/PID/mountinfo`. Each line has the mount options, a dash,
/// and then the file system's type, source and options.
fn mount_in(mounts: &str, id: &str) -> Option<Mount> {
    let line = mounts.lines().find(|line| line.split(' ').next() == Some(id))?;
    let (mount, system) = line.split_once(" - ")?;
    let mut system = system.split(' ');
    let (kind, source) = (system.next()?.to_owned(), system.next()?.to_owned());
    let options = format!("{},{}", mount.split(' ').nth(5)?, system.next()?);
    Some(Mount { kind, source, options })
}

/// Extracts the mount ID from the text of `/proc/PID/fdinfo/FD`.
fn mount_id(info: &str) -> Option<&str> {
    info.lines().find_map(|line| line.strip_prefix("mnt_id:")).map(str::trim)
}

/// Returns the option, if any, that makes syncs ineffective on mount `id`. `mounts` is the text of
/// `/proc/PID/mountinfo`.
fn no_sync_option<'a>(mounts: &'a str, id: &str) -> Option<&'a str> {
    let mount = mounts.lines().find(|line| line.split(' ').next() == Some(id))?;
    let options = mount.rsplit(' ').next()?;
    let disables_sync = |option: &&str| {
        matches!(*option, "volatile" | "fsync=volatile" | "nobarrier" | "barrier=0")
    };
    options.split(',').find(disables_sync)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dsync_flag_is_trusted_only_on_ext4_and_xfs() {
        const FUSE: u32 = 0x6573_5546;
        const NINE_P: u32 = 0x0102_1997;
        for proved in [EXT4, XFS] {
            assert_eq!(FileSystem(proved).durable_by(), DurableBy::Flag);
        }
        for other in [BTRFS, ZFS, BCACHEFS, NILFS, TMPFS, FUSE, OVERLAY, NINE_P, SMB, NFS, 0] {
            assert_eq!(FileSystem(other).durable_by(), DurableBy::Sync, "{other:#x}");
        }
    }

    #[test]
    fn direct_writes_outlive_process_on_network_file_systems() {
        assert!(
            [NFS, SMB, CIFS]
                .into_iter()
                .all(|network| FileSystem(network).direct_writes_outlive_process())
        );
        assert!(
            ![EXT4, XFS, BTRFS, ZFS]
                .into_iter()
                .any(|local| FileSystem(local).direct_writes_outlive_process())
        );
    }

    const MOUNTS: &str = "\
        22 1 254:0 / / rw,relatime shared:1 - ext4 /dev/vda rw,discard\n\
        36 22 0:30 / /a rw,relatime - overlay overlay rw,lowerdir=/l,upperdir=/u,workdir=/w,volatile\n\
        37 22 7:0 / /b rw,relatime - ext4 /dev/loop0 rw,nobarrier\n\
        3 22 0:31 / /c rw,volatile - tmpfs tmpfs rw\n";

    #[test]
    fn mount_options_that_disable_sync_are_detected() {
        assert_eq!(mount_id("pos:\t0\nflags:\t0200000\nmnt_id:\t36\nino:\t2\n"), Some("36"));
        let options = ["22", "36", "37", "3", "99"].map(|id| no_sync_option(MOUNTS, id));
        assert_eq!(options, [None, Some("volatile"), Some("nobarrier"), None, None]);
    }

    #[test]
    fn mount_includes_mount_and_file_system_options() {
        let Mount { kind, source, options } = mount_in(MOUNTS, "22").unwrap();
        assert_eq!([&*kind, &*source, &*options], ["ext4", "/dev/vda", "rw,relatime,rw,discard"]);
        assert_eq!(mount_in(MOUNTS, "99"), None);
    }

    #[test]
    fn in_memory_file_system_causes_warning() {
        let Ok(dir) = tempfile::tempdir_in("/dev/shm") else { return };
        let dir = File::open(dir.path()).unwrap();
        if FileSystem::of(&dir).unwrap().is_memory() {
            assert!(warning(&dir).unwrap().unwrap().contains("in-memory"));
        }
    }
}

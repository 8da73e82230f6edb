//! What startup must ask of the kernel, and what it must conclude about each file system.

use std::fs::{self, File};
use std::os::fd::{IntoRawFd, OwnedFd};
use std::path::Path;
use std::sync::Arc;

use rustix::fs::StatFs;

use super::intercept::{intercept, path_of};
use super::{BLOCK_BYTES, DataDir, Directory, DurableBy, PageCache};
use crate::disk::monitor::Monitor;
use crate::disk::{data_dir, open};
use crate::format::{SLOT_DIR, slot_path};
use crate::{DirLock, Options};

pub(in crate::disk) const EXT4: u32 = 0xEF53;

/// Like [`intercept`], but every file system has the type `magic`, and the direct I/O probe gets
/// its anonymous file unless `on_call` decides otherwise. `on_call` sees opens, writes and advice.
pub(in crate::disk) fn on_file_system<T: Send>(
    magic: u32,
    run: impl FnOnce() -> T + Send,
    mut on_call: impl FnMut(i64, [u64; 6]) -> Option<i32>,
) -> T {
    use libc::{SYS_fadvise64, SYS_fstatfs, SYS_openat, SYS_pwrite64, SYS_pwritev2};
    let numbers = [SYS_fstatfs, SYS_openat, SYS_pwrite64, SYS_pwritev2, SYS_fadvise64];
    intercept(&numbers, run, |number, args| {
        if number == SYS_fstatfs {
            let mut stat = rustix::fs::statfs("/").unwrap();
            stat.f_type = magic.into();
            return Some(answer_statfs(args, stat));
        }
        on_call(number, args).or_else(|| {
            opens_with(libc::O_TMPFILE, number, args)
                .then(|| tempfile::tempfile().unwrap().into_raw_fd())
        })
    })
}

/// Completes a suspended `fstatfs` that has the arguments `args`, and returns its result.
fn answer_statfs(args: [u64; 6], stat: StatFs) -> i32 {
    let out = std::ptr::with_exposed_provenance_mut::<StatFs>(args[1].try_into().unwrap());
    // SAFETY: The caller is a suspended thread of this process, and passed this buffer for the
    // result.
    unsafe { out.write(stat) };
    0
}

/// Returns whether a system call is an `openat` with all of `flags`.
pub(in crate::disk) fn opens_with(flags: i32, number: i64, args: [u64; 6]) -> bool {
    let flags = u64::try_from(flags).unwrap();
    number == libc::SYS_openat && args[2] & flags == flags
}

#[test]
fn file_system_type_decides_direct_io_sync_method_and_warnings() {
    use DurableBy::{Flag, Sync};
    if !kit::require(kit::Capability::SeccompNotifications) {
        return;
    }
    // Name, magic number, direct I/O, sync method, copy-on-write, in memory.
    let table = [
        ("ext4", EXT4, true, Flag, false, false),
        ("XFS", 0x5846_5342, true, Flag, false, false),
        ("btrfs", 0x9123_683E, true, Sync, true, false),
        ("ZFS", 0x2FC1_2FC1, true, Sync, true, false),
        ("bcachefs", 0xCA45_1A4E, true, Sync, true, false),
        ("NILFS", 0x3434, true, Sync, true, false),
        ("NFS", 0x6969, false, Sync, false, false),
        ("SMB", 0xFE53_4D42, false, Sync, false, false),
        ("CIFS", 0xFF53_4D42, false, Sync, false, false),
        ("tmpfs", 0x0102_1994, true, Sync, false, true),
        ("ramfs", 0x8584_58F6, true, Sync, false, true),
        ("FUSE", 0x6573_5546, true, Sync, false, false),
        ("overlayfs", 0x794C_7630, true, Sync, false, false),
    ];
    let Directory { dir, file } = Directory::new();
    for (name, magic, direct, durable_by, copies_on_write, is_memory) in table {
        let path = dir.path();
        let run = || (DataDir::open(path, PageCache::Avoid), open::durability_warning(path));
        let (opened, warning) = on_file_system(magic, run, |_, _| None);
        let opened = opened.unwrap();
        assert_eq!(opened.is_direct(), direct, "{name}");
        assert_eq!(opened.file_info(&file, direct).unwrap().durable_by, durable_by, "{name}");
        assert_eq!(opened.file_info(&file, false).unwrap().durable_by, Sync, "{name}");
        assert_eq!(opened.free_bytes().is_some(), copies_on_write, "{name}");
        assert_eq!(warning.is_some_and(|text| text.contains("in-memory")), is_memory, "{name}");
    }
}

/// Returns whether a directory counts as full after its monitor has checked it. The file system has
/// the type `magic`, and `free` of `total` MiB are free.
fn is_low_on(magic: u32, total: u64, free: u64, space_bytes_max: u64) -> bool {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join(SLOT_DIR)).unwrap();
    let opened = Arc::new(DataDir::open(dir.path(), PageCache::Use).unwrap());
    let mut monitor = Monitor::new(&opened, &Options { space_bytes_max, ..Options::default() });
    let run = || monitor.check(&mut |notice| panic!("{notice:?}"));
    intercept(&[libc::SYS_fstatfs], run, |_, args| {
        let mut stat = rustix::fs::statfs("/").unwrap();
        (stat.f_type, stat.f_frsize) = (magic.into(), 1 << 20);
        (stat.f_blocks, stat.f_bavail) = (total, free);
        Some(answer_statfs(args, stat))
    });
    opened.health().is_low_for_overwrites
}

/// Regression: only the names of known copy-on-write file systems got a margin of free space, so a
/// full btrfs stopped the node if it was below overlayfs, or mounted on `seg`.
#[test]
fn slots_need_free_space_unless_they_are_known_to_be_overwritten_in_place() {
    const BTRFS: u32 = 0x9123_683E;
    const FUSE: u32 = 0x6573_5546;
    if !kit::require(kit::Capability::SeccompNotifications) {
        return;
    }
    for (name, magic) in [("overlayfs", 0x794C_7630), ("NFS", 0x6969), ("FUSE", FUSE), ("new", 1)] {
        assert!(is_low_on(magic, 512, 32, 0), "{name}");
        assert!(!is_low_on(magic, 512, 128, 0), "{name}");
        assert!(!is_low_on(magic, 512, 32, 1 << 30), "{name} with a size limit");
    }
    assert!(is_low_on(BTRFS, 512, 32, 1 << 30), "btrfs on `seg`");
    assert!(!is_low_on(FUSE, 0, 0, 0), "a file system that reports no size");
    for (name, magic) in [("ext4", EXT4), ("XFS", 0x5846_5342), ("tmpfs", 0x0102_1994)] {
        assert!(!is_low_on(magic, 512, 32, 0), "{name}");
    }
}

/// Regression: the monitor opened log files by consecutive numbers. After a file had been returned,
/// every check failed, and a node that had been low on space stayed so.
#[test]
fn shared_blocks_are_counted_in_the_log_files_that_remain() {
    const XFS: u32 = 0x5846_5342;
    if !kit::require(kit::Capability::SeccompNotifications) {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join(SLOT_DIR)).unwrap();
    let opened = Arc::new(DataDir::open(dir.path(), PageCache::Use).unwrap());
    for slot in [1, 3, 4] {
        File::create(dir.path().join(slot_path(slot))).unwrap();
        opened.expected.opened(&slot_path(slot), &opened.root, None).unwrap();
    }
    opened.expected.begin_change(&slot_path(3));
    fs::remove_file(dir.path().join(slot_path(3))).unwrap();
    let mut monitor = Monitor::new(&opened, &Options::default());
    let mut mapped_count = 0;
    let run = || monitor.check(&mut |notice| panic!("{notice:?}"));
    intercept(&[libc::SYS_fstatfs, libc::SYS_ioctl], run, |number, args| {
        if number == libc::SYS_ioctl {
            mapped_count += 1;
            return Some(0);
        }
        let mut stat = rustix::fs::statfs("/").unwrap();
        (stat.f_type, stat.f_frsize) = (XFS.into(), 1 << 20);
        (stat.f_blocks, stat.f_bavail) = (512, 32);
        Some(answer_statfs(args, stat))
    });
    assert_eq!(mapped_count, 2);
}

#[test]
fn probe_selects_buffered_io_only_if_direct_io_is_rejected() {
    if !kit::require(kit::Capability::SeccompNotifications) {
        return;
    }
    let table = [
        (libc::EINVAL, Ok(false)),
        (libc::EOPNOTSUPP, Ok(false)),
        (libc::ENOSPC, Ok(true)),
        (libc::EDQUOT, Ok(true)),
        (libc::EIO, Err(Some(libc::EIO))),
    ];
    let dir = tempfile::tempdir().unwrap();
    for (errno, expected) in table {
        for fails_open in [true, false] {
            let run = || DataDir::open(dir.path(), PageCache::Avoid);
            let opened = on_file_system(EXT4, run, |number, args| {
                let is_open = opens_with(libc::O_DIRECT, number, args);
                let fails = if fails_open { is_open } else { number == libc::SYS_pwritev2 };
                fails.then_some(-errno)
            });
            let direct = opened.map(|dir| dir.is_direct()).map_err(|error| error.raw_os_error());
            assert_eq!(direct, expected, "errno {errno}, on open: {fails_open}");
        }
    }
}

#[test]
fn file_is_not_preallocated_with_holes_or_without_dsync() {
    let Directory { dir: _dir, file } = Directory::new();
    assert!(!data_dir::is_preallocated(&file, DurableBy::Sync));
    let file = File::from(file);
    file.set_len(1_024 * BLOCK_BYTES as u64).unwrap();
    assert!(!data_dir::is_preallocated(&OwnedFd::from(file), DurableBy::Flag));
}

/// A directory that already exists needs the syncs too: its creator may have crashed before them.
#[test]
fn lock_syncs_the_parent_of_every_component_after_creating_it() {
    if !kit::require(kit::Capability::SeccompNotifications) {
        return;
    }
    for (existing, wanted) in [("", "a"), ("", "a/b/c"), ("a", "a/b/c"), ("a/b/c", "a/b/c")] {
        let temporary = tempfile::tempdir().unwrap();
        let root = temporary.path().canonicalize().unwrap();
        fs::create_dir_all(root.join(existing)).unwrap();
        let (dir, mut synced) = (root.join(wanted), Vec::new());
        let lock = intercept(
            &[libc::SYS_fsync],
            || DirLock::acquire(&dir),
            |_, args| {
                synced.extend(dir.exists().then(|| path_of(args[0])));
                Some(0)
            },
        );
        lock.unwrap();
        for parent in Path::new(wanted).ancestors().skip(1) {
            assert!(synced.contains(&root.join(parent)), "{parent:?} of {wanted}: {synced:?}");
        }
    }
}

#[test]
fn failed_sync_of_any_parent_fails_the_lock() {
    if !kit::require(kit::Capability::SeccompNotifications) {
        return;
    }
    for parent in ["", "a", "a/b"] {
        let temporary = tempfile::tempdir().unwrap();
        let root = temporary.path().canonicalize().unwrap();
        let run = || DirLock::acquire(&root.join("a/b/c"));
        let lock = intercept(&[libc::SYS_fsync], run, |_, args| {
            Some(if path_of(args[0]) == root.join(parent) { -libc::EIO } else { 0 })
        });
        assert!(lock.is_err(), "{parent:?}");
    }
}

/// Regression: a node stopped writing for good on a file system whose inode numbers change.
#[test]
fn new_inode_number_counts_as_missing_only_where_numbers_are_stable() {
    const FUSE: u32 = 0x6573_5546;
    if !kit::require(kit::Capability::SeccompNotifications) {
        return;
    }
    for (magic, is_stable) in [(EXT4, true), (FUSE, false)] {
        let dir = tempfile::tempdir().unwrap();
        let open = || DataDir::open(dir.path(), PageCache::Use).unwrap();
        let data_dir = on_file_system(magic, open, |_, _| None);
        let is_missing = || data_dir.expected.find_missing(dir.path()).unwrap().is_some();
        data_dir.opened("META", &data_dir.root).unwrap();
        assert!(is_missing(), "{magic:#x}");
        File::create(dir.path().join("META")).unwrap();
        assert_eq!(is_missing(), is_stable, "{magic:#x}");
    }
}

//! Reserves disk space for overwriting blocks that a log file shares with a copy or a snapshot.
//!
//! On XFS and btrfs, `cp -a` and snapshots share blocks at any time, and an overwrite of a shared
//! block then needs a new one. A preallocated slot alone therefore guarantees nothing. The file
//! `RESERVE` holds blocks that are allocated and never written, which XFS does not share. A durable
//! write that finds the disk full shortens that file, and is repeated.
//!
//! Overwrites first consume the free space, which the next checkpoint needs. A checkpoint that finds
//! the disk full therefore shortens the file too, but leaves half of the base size.
//!
//! The file has a base size, which covers sharing that is not detected yet, and grows by the bytes
//! that the slots share. Its content and its existence are irrelevant to recovery. While the only
//! slot is sparse, the base is as large as the allocated part of that slot.
//!
//! Unless the slots' file system is known to overwrite in place, a margin of its free space is part
//! of the reserve too. The engine polls only a data directory that is known to copy on write,
//! because the call can block on other file systems.

#![expect(unsafe_code, reason = "the FIEMAP ioctl has no safe interface")]

use std::io;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use rustix::fs::{self, AtFlags, FallocateFlags, Mode, OFlags};
use rustix::io::Errno;
use rustix::ioctl::{Opcode, Updater, ioctl, opcode};

use super::FILE_METADATA_BYTES;
use super::expected::ExpectedFiles;
use super::file_system::{self, FileSystem, Sharing};
use super::health::is_low_on_free_space;
use crate::format::{BLOCK_BYTES, SLOT_DIR, slot_path};

/// The name of the file, which lives on the file system of the slots.
pub(super) const RESERVE_NAME: &str = "RESERVE";

/// The base size, in slots: enough log for the deletes and checkpoints that free space.
const BASE_SLOTS: u64 = 2;
/// The base is allocated only while this many slots still fit, so that it does not fill a disk.
const BASE_FREE_SLOTS_MIN: u64 = 8;
/// The most shared bytes that the file covers, in slots, so that a cheap copy of a large directory
/// stays cheap. It is more than the log reuses between two checkpoints with default settings.
const SHARED_SLOTS_MAX: u64 = 16;
/// Shared blocks are counted only once less than this is free.
const ROOMY_BYTES: u64 = 16 << 30;
/// The least that one failed write releases. The file system also needs space for its metadata.
const RELEASE_BYTES_MIN: u64 = 1 << 20;

const FLAGS: OFlags = OFlags::RDWR.union(OFlags::CLOEXEC).union(OFlags::NOFOLLOW);

/// The state of the reserve, shared by the backend and the monitor.
#[derive(Debug)]
pub(super) struct OverwriteReserve {
    /// Whether the file is too small.
    is_low: AtomicBool,
    lacks_margin: AtomicBool,
    /// The base size, or `u64::MAX` before the first adjustment.
    base_bytes: AtomicU64,
}

/// What determines the size of the reserve.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReserveSize {
    pub(super) slot_bytes: u64,
    /// Whether to take precautions without evidence that overwrites need space: the base while no
    /// block is shared, and the margin on a file system of unknown behavior.
    pub(super) has_base: bool,
    /// Whether the first slot is the only one, and is allocated as the log grows.
    pub(super) may_be_sparse: bool,
}

impl OverwriteReserve {
    pub(super) fn new() -> OverwriteReserve {
        OverwriteReserve {
            is_low: AtomicBool::new(false),
            lacks_margin: AtomicBool::new(false),
            base_bytes: AtomicU64::new(u64::MAX),
        }
    }

    pub(super) fn is_low(&self) -> bool {
        self.is_low.load(Ordering::Relaxed) || self.lacks_margin.load(Ordering::Relaxed)
    }

    /// Frees space for a write of `bytes` that found the disk full. Returns false if none is left.
    /// Other processes can take what the write does not, so each call frees little.
    pub(super) fn release(&self, root: &OwnedFd, bytes: usize) -> bool {
        let shorten = || {
            let file = fs::openat(root, path(root)?, FLAGS, Mode::empty())?;
            let held = u64::try_from(fs::fstat(&file)?.st_size).unwrap_or(0);
            let left = held.saturating_sub(RELEASE_BYTES_MIN.max(bytes as u64));
            fs::ftruncate(&file, left)?;
            self.is_low.fetch_or(left < self.base_bytes.load(Ordering::Relaxed), Ordering::Relaxed);
            io::Result::Ok(left < held)
        };
        shorten().unwrap_or(false)
    }

    /// Frees the space that a checkpoint lacks to add `bytes` on the file system of `target`. Frees
    /// nothing and returns false if it lacks none, or more than the reserve can spare.
    pub(super) fn lend(&self, root: &OwnedFd, target: &OwnedFd, bytes: u64) -> bool {
        let shorten = || {
            let file = fs::openat(root, path(root)?, FLAGS, Mode::empty())?;
            let stat = fs::fstat(&file)?;
            let wanted = bytes.saturating_add(FILE_METADATA_BYTES);
            let lacking = wanted.saturating_sub(file_system::free_bytes(&file)?);
            let left = u64::try_from(stat.st_size).unwrap_or(0).saturating_sub(lacking);
            let can_help = lacking > 0
                && left >= self.base_bytes.load(Ordering::Relaxed) / 2
                && stat.st_dev == fs::fstat(target)?.st_dev;
            if can_help {
                fs::ftruncate(&file, left - left % BLOCK_BYTES as u64)?;
            }
            io::Result::Ok(can_help)
        };
        shorten().unwrap_or(false)
    }

    /// Brings the file to the size that it should have, as far as the free space allows. Blocks.
    pub(super) fn adjust(
        &self,
        root: &OwnedFd,
        files: &ExpectedFiles,
        size: ReserveSize,
    ) -> io::Result<()> {
        let ReserveSize { slot_bytes, has_base, may_be_sparse } = size;
        let sparse_bytes = if may_be_sparse { sparse_slot_bytes(root) } else { None };
        let slot_bytes = sparse_bytes.map_or(slot_bytes, |bytes| bytes / BASE_SLOTS);
        let base = BASE_SLOTS * slot_bytes;
        let is_first = self.base_bytes.swap(base, Ordering::Relaxed) == u64::MAX;
        let slots = fs::openat(root, SLOT_DIR, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
        let file_system = FileSystem::of(&slots)?;
        let needs_margin =
            file_system.copies_on_write() || has_base && !file_system.overwrites_in_place();
        let free = if needs_margin { file_system::known_free_bytes(&slots)? } else { None };
        let lacks_margin = is_low_on_free_space(self.lacks_margin.load(Ordering::Relaxed), free);
        self.lacks_margin.store(lacks_margin, Ordering::Relaxed);
        let shared = match file_system.sharing() {
            Sharing::Never => {
                if is_first {
                    // The directory may have been copied from another file system.
                    fs::unlinkat(root, path(root)?, AtFlags::empty()).ok();
                }
                self.is_low.store(false, Ordering::Relaxed);
                return Ok(());
            }
            Sharing::Countable if file_system::free_bytes(&slots)? >= ROOMY_BYTES => 0,
            Sharing::Countable => shared_slot_bytes(root, files, slot_bytes)?,
            Sharing::Uncountable if self.is_low.load(Ordering::Relaxed) => base,
            Sharing::Uncountable => 0,
        };
        let wanted = if has_base || shared > 0 { base + shared } else { 0 };
        // Leave room for a checkpoint, without which no slot is freed.
        let free_min = if shared > 0 { slot_bytes } else { BASE_FREE_SLOTS_MIN * slot_bytes };
        let held = resize(root, wanted, slot_bytes / 4, free_min)?;
        self.is_low.store(held < shared.min(base), Ordering::Relaxed);
        Ok(())
    }
}

/// Returns about how many bytes of the first slot have blocks, unless all of them do.
fn sparse_slot_bytes(root: &OwnedFd) -> Option<u64> {
    let stat = fs::statat(root, slot_path(0), AtFlags::SYMLINK_NOFOLLOW).ok()?;
    let bytes = u64::try_from(file_system::allocated_bytes(&stat)).ok()?;
    (!file_system::has_all_blocks(&stat)).then(|| bytes.max(1).next_multiple_of(32 << 10))
}

fn path(root: &OwnedFd) -> io::Result<String> {
    let is_mount = fs::statat(root, SLOT_DIR, AtFlags::empty())?.st_dev != fs::fstat(root)?.st_dev;
    Ok(if is_mount { format!("{SLOT_DIR}/{RESERVE_NAME}") } else { RESERVE_NAME.to_owned() })
}

/// Shortens the file to `wanted` bytes, or extends it in steps while `free_min` bytes stay free.
/// Returns its size.
fn resize(root: &OwnedFd, wanted: u64, step: u64, free_min: u64) -> io::Result<u64> {
    let file = match fs::openat(root, path(root)?, FLAGS | OFlags::CREATE, Mode::RUSR | Mode::WUSR)
    {
        Err(errno) if super::is_full(&errno.into()) => return Ok(0),
        opened => opened?,
    };
    let stat = fs::fstat(&file)?;
    let mut held = u64::try_from(stat.st_size).unwrap_or(0);
    // A copy of the file has its size, but not its blocks.
    let kept = if file_system::has_all_blocks(&stat) { held.min(wanted) } else { 0 };
    if kept < held {
        fs::ftruncate(&file, kept)?;
        held = kept;
    }
    while held < wanted && file_system::free_bytes(&file)? >= free_min + step {
        let bytes = step.min(wanted - held);
        match fs::fallocate(&file, FallocateFlags::empty(), held, bytes) {
            // The file system below an overlay may be unable to reserve space.
            Err(errno) if errno == Errno::OPNOTSUPP || super::is_full(&errno.into()) => break,
            allocated => allocated?,
        }
        held += bytes;
    }
    Ok(held)
}

fn shared_slot_bytes(root: &OwnedFd, files: &ExpectedFiles, slot_bytes: u64) -> io::Result<u64> {
    let (mut bytes, bytes_max) = (0, SHARED_SLOTS_MAX * slot_bytes);
    for path in files.slot_paths() {
        let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NOFOLLOW;
        bytes += match fs::openat(root, path, flags, Mode::empty()) {
            // The engine has just returned the file.
            Err(Errno::NOENT) => 0,
            opened => shared_bytes(&opened?)?,
        };
        if bytes >= bytes_max {
            return Ok(bytes_max);
        }
    }
    Ok(bytes)
}

/// The kernel's `struct fiemap`, without its array of extents.
#[repr(C)]
#[derive(Default)]
struct MapHeader {
    start: u64,
    bytes: u64,
    _flags: u32,
    mapped_count: u32,
    capacity: u32,
    _reserved: u32,
}

/// The kernel's `struct fiemap_extent`.
#[repr(C)]
#[derive(Clone, Copy, Default)]
struct Extent {
    offset: u64,
    _physical: u64,
    bytes: u64,
    _reserved: [u64; 2],
    flags: u32,
    _padding: [u32; 3],
}

const EXTENTS_COUNT: u32 = 128;

#[repr(C)]
struct ExtentMap(MapHeader, [Extent; EXTENTS_COUNT as usize]);

/// Returns how many bytes of `file` are in blocks that another file also uses.
fn shared_bytes(file: &OwnedFd) -> io::Result<u64> {
    const FIEMAP: Opcode = opcode::read_write::<MapHeader>(b'f', 11);
    const EXTENT_SHARED: u32 = 0x2000;
    let (mut start, mut shared) = (0, 0);
    loop {
        let (bytes, capacity) = (u64::MAX - start, EXTENTS_COUNT);
        let header = MapHeader { start, bytes, capacity, ..MapHeader::default() };
        let mut map = ExtentMap(header, [Extent::default(); EXTENTS_COUNT as usize]);
        // SAFETY: FIEMAP takes a `struct fiemap` that `capacity` extents follow, as in `map`.
        let request = unsafe { Updater::<FIEMAP, ExtentMap>::new(&mut map) };
        // SAFETY: the kernel writes only within `map`, which consists of integers.
        unsafe { ioctl(file, request) }?;
        for extent in map.1.iter().take(map.0.mapped_count as usize) {
            shared += if extent.flags & EXTENT_SHARED == 0 { 0 } else { extent.bytes };
            start = extent.offset + extent.bytes;
        }
        if map.0.mapped_count < capacity {
            return Ok(shared);
        }
    }
}

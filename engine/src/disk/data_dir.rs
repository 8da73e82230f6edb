//! Code shared by the real backends: the data directory handle, open flags, and detection of direct
//! I/O support.

use std::ffi::OsStr;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use rustix::fs::{self, Mode, OFlags};
use rustix::io::{Errno, ReadWriteFlags};

use super::file_system::{self, DurableBy, FileSystem};
use super::{FileId, OpenMode, path};
use crate::buffer::AlignedBuf;
use crate::format::BLOCK_BYTES;

/// Only the server's user may access the files.
pub(super) const FILE_MODE: Mode = Mode::RUSR.union(Mode::WUSR);
pub(super) const DIR_MODE: Mode = Mode::RWXU;
pub(super) const DIR_FLAGS: OFlags =
    OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC).union(OFlags::NOFOLLOW);

/// The maximum number of retries after EINTR or EAGAIN, after which the error is returned. Syncs
/// are never retried.
pub(super) const RETRIES_MAX: u32 = 1_000;

/// Whether a backend goes through the page cache.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum PageCache {
    /// `O_DIRECT` where the file system allows it.
    #[default]
    Avoid,
    /// Buffered writes, each durable one followed by `fdatasync`.
    Use,
}

/// An open data directory.
#[derive(Debug)]
pub(super) struct DataDir {
    pub(super) root: OwnedFd,
    direct: bool,
    device: u64,
    file_system: FileSystem,
}

/// The size of a newly opened file, and how its writes are made durable.
#[derive(Clone, Copy, Debug)]
pub(super) struct FileInfo {
    pub(super) bytes: u64,
    pub(super) durable_by: DurableBy,
}

impl DataDir {
    /// Opens an existing directory and detects whether its file system supports direct writes.
    pub(super) fn open(dir: &Path, cache: PageCache) -> io::Result<DataDir> {
        // The directory itself may be a symbolic link, but the files inside it may not.
        let root = fs::open(dir, DIR_FLAGS.difference(OFlags::NOFOLLOW), Mode::empty())?;
        let (device, file_system) = (fs::fstat(&root)?.st_dev, FileSystem::of(&root)?);
        let direct = cache == PageCache::Avoid
            && !file_system.direct_writes_outlive_process()
            && accepts_direct_writes(&root, file_system.durable_by())?;
        Ok(DataDir { root, direct, device, file_system })
    }

    /// Returns the size and sync method of an open file. `direct` is whether the file uses
    /// `O_DIRECT`.
    ///
    /// The inode is already in memory, so this call does not wait for the device.
    pub(super) fn file_info(&self, fd: &OwnedFd, direct: bool) -> io::Result<FileInfo> {
        let stat = fs::fstat(fd)?;
        // Trust the detected file system type only for a direct-I/O file on the data directory's
        // own device. Another file system may be mounted below the data directory.
        let is_known = direct && stat.st_dev == self.device;
        let durable_by = if is_known { self.file_system.durable_by() } else { DurableBy::Sync };
        Ok(FileInfo { bytes: bytes_of(&stat)?, durable_by })
    }

    /// Disables copy-on-write for files created in `dir` from now on, if the file system supports
    /// that.
    pub(super) fn disable_copy_on_write(&self, dir: &str) {
        if self.file_system.copies_on_write()
            && let Ok(dir) = fs::openat(&self.root, dir, DIR_FLAGS, Mode::empty())
        {
            // Failing to disable copy-on-write is harmless: overwrites then consume space, and free
            // space is monitored anyway.
            file_system::disable_copy_on_write(&dir).ok();
        }
    }

    /// Returns the free bytes of a copy-on-write file system, where overwrites can consume space. A
    /// file system snapshot forces a copy even of files that have copy-on-write disabled.
    pub(super) fn free_bytes(&self) -> Option<u64> {
        if !self.file_system.copies_on_write() {
            return None;
        }
        let stat = fs::fstatvfs(&self.root).ok()?;
        Some(stat.f_bavail.saturating_mul(stat.f_frsize))
    }

    /// Whether files are opened with `O_DIRECT`.
    pub(super) fn is_direct(&self) -> bool {
        self.direct
    }

    /// Lists the names in a directory, excluding "." and "..".
    pub(super) fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        path::check_dir(dir)?;
        let opened = fs::openat(&self.root, dir_name(dir), DIR_FLAGS, Mode::empty())?;
        let mut names = Vec::new();
        for entry in fs::Dir::new(opened)? {
            let entry = entry?;
            let name = entry.file_name().to_bytes();
            if name != b"." && name != b".." {
                names.push(utf8_name(name)?);
            }
        }
        Ok(names)
    }
}

/// Maps "", the data directory itself, to the "." that system calls expect.
pub(super) fn dir_name(dir: &str) -> &str {
    if dir.is_empty() { "." } else { dir }
}

const OPEN_FLAGS: OFlags = OFlags::RDWR.union(OFlags::CLOEXEC).union(OFlags::NOFOLLOW);

/// Returns the flags for opening a file, including `O_DIRECT` if `direct` is set.
pub(super) fn open_flags(mode: OpenMode, direct: bool) -> OFlags {
    let create = match mode {
        OpenMode::Existing => OFlags::empty(),
        OpenMode::CreateNew => OFlags::CREATE | OFlags::EXCL,
    };
    let direct = if direct { OFlags::DIRECT } else { OFlags::empty() };
    OPEN_FLAGS | create | direct
}

/// Returns the flags for retrying an open after `O_DIRECT` was rejected.
///
/// The kernel creates the directory entry before it checks `O_DIRECT`. A rejected creation
/// therefore leaves an empty file, so the retry omits `O_EXCL`. The file cannot have existed
/// earlier, or the first attempt would have failed with EEXIST.
pub(super) fn reopen_flags(mode: OpenMode) -> OFlags {
    match mode {
        OpenMode::Existing => OPEN_FLAGS,
        OpenMode::CreateNew => OPEN_FLAGS | OFlags::CREATE,
    }
}

/// Returns the size of an open file in bytes.
pub(super) fn file_bytes(fd: &OwnedFd) -> io::Result<u64> {
    bytes_of(&fs::fstat(fd)?)
}

/// Whether a file on ext4 or XFS has blocks for its whole size. A file has none if the file system
/// cannot reserve space, as ext4 cannot for the ext2 and ext3 formats.
pub(super) fn is_preallocated(fd: &OwnedFd, durable_by: DurableBy) -> bool {
    /// The unit of `st_blocks`.
    const SECTOR_BYTES: i128 = 512;
    let has_blocks =
        |stat: fs::Stat| i128::from(stat.st_blocks) * SECTOR_BYTES >= i128::from(stat.st_size);
    durable_by == DurableBy::Flag && fs::fstat(fd).is_ok_and(has_blocks)
}

fn bytes_of(stat: &fs::Stat) -> io::Result<u64> {
    let bytes = stat.st_size;
    u64::try_from(bytes)
        .map_err(|_| io::Error::other(format!("the file reports a size of {bytes} bytes")))
}

/// Converts the errno of a failed open into an error. If file descriptors ran out, the message
/// names the limit to raise. For a new file, that error has the kind `QuotaExceeded`, so that the
/// caller retries as on a full disk.
pub(super) fn open_error(errno: Errno, mode: OpenMode) -> io::Error {
    let why = match errno {
        Errno::MFILE => {
            "the process reached its open file limit, and every log file needs a descriptor: \
             raise the limit (`ulimit -n`, or LimitNOFILE= in systemd)"
        }
        Errno::NFILE => "the system-wide open file limit is reached: raise the sysctl fs.file-max",
        _ => return errno.into(),
    };
    let kind = match mode {
        OpenMode::CreateNew => io::ErrorKind::QuotaExceeded,
        OpenMode::Existing => io::ErrorKind::Other,
    };
    io::Error::new(kind, why)
}

/// The error of an operation on a file that is not open.
pub(super) fn not_open(file: FileId) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, format!("file {} is not open", file.0))
}

/// The error for a short write. It is not retried, because the state of the device is unknown.
pub(super) fn short_write(written: usize, wanted: usize) -> io::Error {
    io::Error::new(
        io::ErrorKind::WriteZero,
        format!("short write: the device wrote {written} of {wanted} bytes"),
    )
}

/// Converts a file name to a string. The engine uses only ASCII names, so a name that is not UTF-8
/// belongs to a foreign file. Such a name is an error and is not skipped.
fn utf8_name(name: &[u8]) -> io::Result<String> {
    String::from_utf8(name.to_vec()).map_err(|_| {
        let shown = OsStr::from_bytes(name).display();
        io::Error::new(
            io::ErrorKind::InvalidData,
            format!("the data directory contains `{shown}`, which is not a holdfast file"),
        )
    })
}

/// Probes for direct I/O by writing one block to an anonymous file, the way a commit is written.
///
/// Opening with `O_DIRECT` is not a sufficient test: some file systems accept the flag and reject
/// the write. A rejection selects buffered I/O. A full disk is inconclusive, and must not prevent
/// an existing log from being opened.
fn accepts_direct_writes(root: &OwnedFd, durable_by: DurableBy) -> io::Result<bool> {
    let file = match open_anonymous(root) {
        Ok(file) => file,
        // A full disk says nothing about direct I/O support. Assume support: each later open falls
        // back to buffered I/O if it must.
        Err(Errno::NOSPC | Errno::DQUOT) => return Ok(true),
        Err(errno) if is_direct_unsupported(errno) => return Ok(false),
        Err(errno) => return Err(errno.into()),
    };
    let block = AlignedBuf::zeroed(BLOCK_BYTES);
    match write_at(&file, 0, block.as_slice(), durable_by == DurableBy::Flag) {
        Ok(_) | Err(Errno::NOSPC | Errno::DQUOT) => Ok(true),
        Err(errno) if is_direct_unsupported(errno) => Ok(false),
        Err(errno) => Err(errno.into()),
    }
}

/// Opens an anonymous file for direct writes. The file is deleted when it is closed.
fn open_anonymous(root: &OwnedFd) -> rustix::io::Result<OwnedFd> {
    let flags = OFlags::RDWR | OFlags::DIRECT | OFlags::CLOEXEC;
    match fs::openat(root, ".", flags | OFlags::TMPFILE, FILE_MODE) {
        // FUSE, NFS, gVisor and others have no `O_TMPFILE`.
        Err(Errno::OPNOTSUPP | Errno::ISDIR | Errno::INVAL) => {}
        opened => return opened,
    }
    let opened = fs::openat(root, PROBE, flags | OFlags::CREATE | OFlags::NOFOLLOW, FILE_MODE);
    match fs::unlinkat(root, PROBE, fs::AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => opened,
        Err(errno) => Err(errno),
    }
}

/// The name of the temporary file that tests for direct I/O on file systems without `O_TMPFILE`.
const PROBE: &str = "PROBE.tmp";

/// Writes with a single system call. Passes `RWF_DSYNC` only for durable writes, because some
/// kernels reject all write flags.
pub(super) fn write_at(
    file: &OwnedFd,
    offset: u64,
    bytes: &[u8],
    is_durable: bool,
) -> rustix::io::Result<usize> {
    if is_durable {
        let slices = [io::IoSlice::new(bytes)];
        rustix::io::pwritev2(file, &slices, offset, ReadWriteFlags::DSYNC)
    } else {
        rustix::io::pwrite(file, bytes, offset)
    }
}

/// Returns whether `errno` means that the file system does not support `O_DIRECT`.
pub(super) fn is_direct_unsupported(errno: Errno) -> bool {
    matches!(errno, Errno::INVAL | Errno::OPNOTSUPP)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_directory_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let error = DataDir::open(&dir.path().join("none"), PageCache::Avoid).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::NotFound);
    }

    /// Descriptor exhaustion is not a disk failure: a node that cannot create a log file keeps
    /// running.
    #[test]
    fn descriptor_exhaustion_names_limit_and_is_retryable_for_new_files() {
        let error = open_error(Errno::MFILE, OpenMode::Existing);
        assert!(error.to_string().contains("ulimit -n"), "{error}");
        assert_eq!(
            open_error(Errno::MFILE, OpenMode::CreateNew).kind(),
            io::ErrorKind::QuotaExceeded
        );
        assert_eq!(
            open_error(Errno::NOSPC, OpenMode::CreateNew).kind(),
            io::ErrorKind::StorageFull
        );
    }

    #[test]
    fn page_cache_is_used_on_request() {
        let dir = tempfile::tempdir().unwrap();
        assert!(!DataDir::open(dir.path(), PageCache::Use).unwrap().is_direct());
    }

    #[test]
    fn direct_io_probe_leaves_no_file() {
        let dir = tempfile::tempdir().unwrap();
        let opened = DataDir::open(dir.path(), PageCache::Avoid).unwrap();
        assert_eq!(opened.list("").unwrap(), Vec::<String>::new());
    }

    #[test]
    fn non_utf8_file_name_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(OsStr::from_bytes(b"\xff")), b"").unwrap();
        let opened = DataDir::open(dir.path(), PageCache::Use).unwrap();
        assert_eq!(opened.list("").unwrap_err().kind(), io::ErrorKind::InvalidData);
    }
}

//! Code shared by the real backends: the data directory handle, open flags, and detection of direct
//! I/O support.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use rustix::fs::{self, AtFlags, FileType, Mode, OFlags};
use rustix::io::{Errno, ReadWriteFlags};

use super::descriptors::LogFiles;
use super::expected::{ExpectedFiles, inode_of};
use super::file_system::{self, DurableBy, FileSystem};
use super::health::{Health, LastShortage, Shortage};
use super::overwrite_reserve::{OverwriteReserve, RESERVE_NAME};
use super::{FileId, Op, OpenMode, path};
use crate::buffer::AlignedBuf;
use crate::format::{BLOCK_BYTES, CHECKPOINT_DIR, SLOT_DIR};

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
    pub(super) root: Arc<OwnedFd>,
    direct: bool,
    device: u64,
    file_system: FileSystem,
    /// The absolute path under which the next start will look for the directory.
    pub(super) path: PathBuf,
    pub(super) expected: ExpectedFiles,
    pub(super) reserve: OverwriteReserve,
    pub(super) log_files: LogFiles,
    /// The directories that have been synced. They stay open, so that a later sync cannot fail for
    /// lack of a descriptor.
    directories: Mutex<BTreeMap<String, Arc<OwnedFd>>>,
    is_missing_files: AtomicBool,
    /// Whether an existing file has found no descriptor since the monitor's last check.
    awaits_descriptor: AtomicBool,
    /// What the last new log file lacked. A checkpoint that succeeds does not end that shortage.
    log_shortage: LastShortage,
    other_shortage: LastShortage,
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
        let root = retry(|| fs::open(dir, DIR_FLAGS.difference(OFlags::NOFOLLOW), Mode::empty()))?;
        let (device, file_system) = (fs::fstat(&root)?.st_dev, FileSystem::of(&root)?);
        let direct = cache == PageCache::Avoid
            && !file_system.direct_writes_outlive_process()
            && accepts_direct_writes(&root, file_system.durable_by())?;
        let opened = DataDir {
            root: Arc::new(root),
            direct,
            device,
            file_system,
            path: std::path::absolute(dir)?,
            expected: ExpectedFiles::default(),
            reserve: OverwriteReserve::new(),
            log_files: LogFiles::default(),
            directories: Mutex::default(),
            is_missing_files: AtomicBool::new(false),
            awaits_descriptor: AtomicBool::new(false),
            log_shortage: LastShortage::new(),
            other_shortage: LastShortage::new(),
        };
        opened.keep_directory(dir_name(""), Arc::clone(&opened.root))?;
        Ok(opened)
    }

    pub(super) fn health(&self) -> Health {
        Health {
            is_missing_files: self.is_missing_files.load(Ordering::Relaxed),
            is_low_for_overwrites: self.reserve.is_low(),
            awaits_descriptor: self.awaits_descriptor.load(Ordering::Relaxed),
            shortage: self.other_shortage.get().or(self.log_shortage.get()),
        }
    }

    pub(super) fn set_missing_files(&self, is_missing: bool) {
        self.is_missing_files.store(is_missing, Ordering::Relaxed);
    }

    /// Lets the operations that wait for a descriptor try again.
    pub(super) fn end_descriptor_backoff(&self) {
        self.awaits_descriptor.store(false, Ordering::Relaxed);
    }

    /// Checks the files at once if an operation has not found its path, so that the engine suspends
    /// the operation instead of halting.
    pub(super) fn ended<T>(&self, result: &io::Result<T>) {
        if result.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
            && let Ok(Some(_)) = self.expected.find_missing(&self.path)
        {
            self.set_missing_files(true);
        }
    }

    /// Prepares for an operation. Rejects a new log file that would leave too few descriptors.
    pub(super) fn begin(&self, op: &Op) -> io::Result<()> {
        match op {
            Op::Open { path, mode: mode @ OpenMode::CreateNew }
                if parent(path) == SLOT_DIR && !self.has_descriptor_for_log() =>
            {
                return Err(self.open_failed(path, *mode, Errno::MFILE));
            }
            Op::Rename { from, to } => {
                self.expected.begin_change(from);
                self.expected.begin_change(to);
            }
            Op::Remove { path } => {
                self.expected.begin_change(path);
                self.shortage_of(path).set(None);
            }
            Op::Open { .. }
            | Op::Close { .. }
            | Op::Allocate { .. }
            | Op::Reserve { .. }
            | Op::Write { .. }
            | Op::Read { .. }
            | Op::Sync { .. }
            | Op::SyncDir { .. }
            | Op::MakeDir { .. } => {}
        }
        Ok(())
    }

    /// Records that `path` is open as `fd`.
    ///
    /// Errors: `path` is a log file that was open before, and has been replaced since.
    pub(super) fn opened(&self, path: &str, fd: &OwnedFd) -> io::Result<()> {
        let stat = fs::fstat(fd)?;
        let file_system =
            if stat.st_dev == self.device { self.file_system } else { FileSystem::of(fd)? };
        self.expected.opened(path, fd, file_system.has_stable_inodes().then(|| inode_of(&stat)))?;
        self.shortage_of(path).set(None);
        Ok(())
    }

    /// Records which resource a failed open lacked, and returns its error.
    pub(super) fn open_failed(&self, path: &str, mode: OpenMode, errno: Errno) -> io::Error {
        let lacks_inodes = errno == Errno::NOSPC
            && self.directory(parent(path)).is_some_and(file_system::lacks_inodes);
        let error = if lacks_inodes {
            Shortage::Inodes.error(io::ErrorKind::StorageFull, "no inodes are left (`df -i`)")
        } else {
            open_error(errno, mode)
        };
        self.shortage_of(path).set(Shortage::of(&error));
        if mode == OpenMode::Existing && Shortage::of(&error) == Some(Shortage::Descriptors) {
            self.awaits_descriptor.store(true, Ordering::Relaxed);
        }
        error
    }

    fn shortage_of(&self, path: &str) -> &LastShortage {
        if parent(path) == SLOT_DIR { &self.log_shortage } else { &self.other_shortage }
    }

    /// The first log file is always allowed, because the caller has decided to open the directory.
    fn has_descriptor_for_log(&self) -> bool {
        let count = self.expected.slots_count();
        count == 0 || count < self.log_files.count_max(count)
    }

    /// Records that `fd` is about to be closed.
    pub(super) fn closing(&self, fd: &OwnedFd) {
        if let Ok(stat) = fs::fstat(fd) {
            self.expected.closed(fd, inode_of(&stat));
        }
    }

    /// Returns the directory `name`, if it is open.
    pub(super) fn directory(&self, name: &str) -> Option<Arc<OwnedFd>> {
        self.directories.lock().get(name).cloned()
    }

    /// Keeps the directory `name` open as `fd`.
    pub(super) fn keep_directory(
        &self,
        name: &str,
        fd: impl Into<Arc<OwnedFd>>,
    ) -> io::Result<Arc<OwnedFd>> {
        let fd = fd.into();
        self.opened(name, &fd)?;
        self.directories.lock().insert(name.to_owned(), Arc::clone(&fd));
        Ok(fd)
    }

    /// Converts the errno of a failed open of the directory `name`.
    pub(super) fn directory_error(&self, name: &str, errno: Errno) -> io::Error {
        let is_link = |stat: fs::Stat| FileType::from_raw_mode(stat.st_mode) == FileType::Symlink;
        if matches!(errno, Errno::NOTDIR | Errno::LOOP)
            && fs::statat(&self.root, name, AtFlags::SYMLINK_NOFOLLOW).is_ok_and(is_link)
        {
            let why = "it is a symbolic link, and links inside the data directory are not \
                       followed; mount the other disk there instead";
            return io::Error::new(io::ErrorKind::NotADirectory, why);
        }
        errno.into()
    }

    /// Returns whether to repeat a durable write of `bytes` that failed with `errno`, because the
    /// reserve for overwrites has made room for it. The repetition writes all bytes again, so unlike
    /// a second sync, it cannot hide a loss (pitfall P4).
    pub(super) fn makes_room_for(&self, bytes: usize, errno: Errno) -> bool {
        matches!(errno, Errno::NOSPC | Errno::DQUOT) && self.reserve.release(&self.root, bytes)
    }

    /// Returns whether to repeat the creation of `path`, which failed with `errno`. Only a checkpoint
    /// may use the reserve, because no slot is freed without one.
    pub(super) fn makes_room_to_create(&self, path: &str, errno: Errno) -> bool {
        let lend = |dir: Arc<OwnedFd>| self.reserve.lend(&self.root, &dir, 0);
        errno == Errno::NOSPC
            && parent(path) == CHECKPOINT_DIR
            && self.directory(CHECKPOINT_DIR).is_some_and(lend)
    }

    /// Like [`DataDir::makes_room_to_create`], for a rename. If a full disk refuses the rename for
    /// good, both files stay as they are, and are checked again.
    pub(super) fn makes_room_to_rename(&self, from: &str, to: &str, errno: Errno) -> bool {
        let has_room = self.makes_room_to_create(to, errno);
        if !has_room && matches!(errno, Errno::NOSPC | Errno::DQUOT) {
            self.expected.cancel_change(from);
            self.expected.cancel_change(to);
        }
        has_room
    }

    /// Like [`DataDir::makes_room_to_create`], for adding `bytes` to the file `fd`.
    pub(super) fn makes_room_to_extend(&self, fd: &OwnedFd, bytes: u64, errno: Errno) -> bool {
        let is_checkpoint = |stat| {
            self.expected.path_of(inode_of(&stat)).is_some_and(|it| parent(&it) == CHECKPOINT_DIR)
        };
        errno == Errno::NOSPC
            && fs::fstat(fd).is_ok_and(is_checkpoint)
            && self.reserve.lend(&self.root, fd, bytes)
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
    /// that. overlayfs passes the request to its underlying file system.
    pub(super) fn disable_copy_on_write(&self, dir: &str) {
        if let Ok(dir) = fs::openat(&self.root, dir, DIR_FLAGS, Mode::empty())
            && FileSystem::of(&dir).is_ok_and(|it| !it.overwrites_in_place())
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
        file_system::free_bytes(&self.root).ok()
    }

    /// Returns the least free bytes that the file systems of the open directories report.
    pub(super) fn unused_bytes(&self) -> Option<u64> {
        let directories = self.directories.lock();
        let parts = directories.values().map(|fd| file_system::known_free_bytes(&**fd));
        parts.chain([file_system::known_free_bytes(&self.root)]).filter_map(|it| it.ok()?).min()
    }

    /// Whether files are opened with `O_DIRECT`.
    pub(super) fn is_direct(&self) -> bool {
        self.direct
    }

    /// Lists the names in a directory, excluding ".", "..", and the files of the file system
    /// and of the backend.
    pub(super) fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        path::check_dir(dir)?;
        let opened = retry(|| fs::openat(&self.root, dir_name(dir), DIR_FLAGS, Mode::empty()))
            .map_err(|errno| self.directory_error(dir, errno))?;
        let mut names = Vec::new();
        for entry in fs::Dir::new(opened)? {
            let entry = entry?;
            let name = entry.file_name().to_bytes();
            if ![".", "..", "lost+found", RESERVE_NAME].iter().any(|it| it.as_bytes() == name) {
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

/// Returns the name of the directory that contains the file `path`.
fn parent(path: &str) -> &str {
    path.split_once('/').map_or(".", |(dir, _)| dir)
}

/// Retries `call` after EINTR or EAGAIN, which mean that it had no effect.
pub(super) fn retry<T>(mut call: impl FnMut() -> rustix::io::Result<T>) -> rustix::io::Result<T> {
    for _ in 0..RETRIES_MAX {
        match call() {
            Err(Errno::INTR | Errno::AGAIN) => {}
            result => return result,
        }
    }
    call()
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

/// Returns the offset from which the file may lack blocks, at most `bytes`. XFS demands free space
/// for the whole range of an `fallocate`, even where the file already has blocks (pitfall P17).
pub(super) fn unallocated_start(fd: &OwnedFd, bytes: u64) -> io::Result<u64> {
    let stat = fs::fstat(fd)?;
    let allocated = if file_system::has_all_blocks(&stat) { bytes_of(&stat)? } else { 0 };
    Ok(allocated.min(bytes))
}

/// Whether a file on ext4 or XFS has blocks for its whole size. A file has none if the file system
/// cannot reserve space, as ext4 cannot for the ext2 and ext3 formats.
pub(super) fn is_preallocated(fd: &OwnedFd, durable_by: DurableBy) -> bool {
    durable_by == DurableBy::Flag
        && fs::fstat(fd).is_ok_and(|stat| file_system::has_all_blocks(&stat))
}

fn bytes_of(stat: &fs::Stat) -> io::Result<u64> {
    let bytes = stat.st_size;
    u64::try_from(bytes)
        .map_err(|_| io::Error::other(format!("the file reports a size of {bytes} bytes")))
}

/// Converts the errno of a failed open into an error. If file descriptors ran out, the message
/// names the limit to raise. For a new file, that error has the kind `QuotaExceeded`, so that the
/// caller retries as on a full disk.
fn open_error(errno: Errno, mode: OpenMode) -> io::Error {
    let why = match errno {
        Errno::MFILE => {
            "the process reached its open file limit, and every open log file needs a descriptor: \
             raise the limit (`ulimit -n`, or LimitNOFILE= in systemd)"
        }
        Errno::NFILE => "the system-wide open file limit is reached: raise the sysctl fs.file-max",
        _ => return errno.into(),
    };
    let kind = match mode {
        OpenMode::CreateNew => io::ErrorKind::QuotaExceeded,
        OpenMode::Existing => io::ErrorKind::Other,
    };
    Shortage::Descriptors.error(kind, why)
}

/// The error of an operation on a file that is not open.
pub(super) fn not_open(file: FileId) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, format!("file {} is not open", file.0))
}

/// The error for a write that makes no progress after `written` bytes.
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
    let file = match retry(|| open_anonymous(root)) {
        Ok(file) => file,
        // A full disk says nothing about direct I/O support. Assume support: each later open falls
        // back to buffered I/O if it must.
        Err(Errno::NOSPC | Errno::DQUOT) => return Ok(true),
        Err(errno) if is_direct_unsupported(errno) => return Ok(false),
        Err(errno) => return Err(errno.into()),
    };
    let block = AlignedBuf::zeroed(BLOCK_BYTES);
    match retry(|| write_at(&file, 0, block.as_slice(), durable_by == DurableBy::Flag)) {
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
    match fs::unlinkat(root, PROBE, AtFlags::empty()) {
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

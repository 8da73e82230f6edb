//! Selects the disk backend at startup. The operator can override the choice, and a fallback always
//! reports its reason.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use super::data_dir::{DataDir, PageCache};
use super::monitor::Monitor;
use super::signal::Signal;
use super::syscall::{SyscallDisk, SyscallOptions};
use super::transfer::Descriptor;
use super::uring::{UringDisk, UringOptions};
use super::{Class, Completion, Disk, FileId, Health, Layout, Op, Tag, Wake, file_system};
use crate::format::{CHECKPOINT_DIR, SLOT_DIR};
use crate::options::Options;

pub use super::file_system::Mount;

/// The disk backend that the operator requests.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum Backend {
    /// Use io_uring, and fall back to system calls if it is unavailable.
    #[default]
    Auto,
    /// Use io_uring, and fail if it is unavailable.
    Uring,
    /// Use blocking system calls on worker threads.
    Syscall,
}

/// Why a disk backend could not be opened.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenDiskError {
    /// io_uring was explicitly requested and is unavailable.
    #[error(
        "io_uring was requested but is unavailable: {source}; select the automatic or the system \
         call backend"
    )]
    Uring {
        /// Why io_uring setup failed.
        #[source]
        source: io::Error,
    },
    /// The directory cannot be opened, or the worker threads cannot be started.
    #[error("cannot use {path} as a data directory: {source}")]
    Directory {
        /// The data directory.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
}

/// Either of the two real disk backends.
pub enum AnyDisk {
    /// The io_uring backend.
    Uring(Box<UringDisk>),
    /// The system call backend.
    Syscall(SyscallDisk),
}

/// Evaluates `$call` with `$disk` bound to the backend of an [`AnyDisk`].
macro_rules! on_backend {
    ($any:expr, $disk:ident => $call:expr) => {
        match $any {
            AnyDisk::Uring($disk) => $call,
            AnyDisk::Syscall($disk) => $call,
        }
    };
}

impl AnyDisk {
    /// Returns the periodic checks of the directory, for an engine with `options`.
    pub fn monitor(&self, options: &Options) -> Monitor {
        Monitor::new(self.dir(), options)
    }

    /// Prevents the log files from taking the last `count` descriptors of the limit on open files.
    /// By default, they leave an eighth. Existing log files are always opened.
    pub fn leave_descriptors(&self, count: u64) {
        self.dir().log_files.leave(count);
    }

    pub(super) fn dir(&self) -> &Arc<DataDir> {
        on_backend!(self, disk => disk.dir())
    }

    /// Returns an open file for use on any thread.
    ///
    /// Requires: the caller drops it before it submits [`Op::Close`].
    pub(super) fn descriptor(&self, file: FileId) -> io::Result<Arc<dyn Descriptor>> {
        on_backend!(self, disk => disk.descriptor(file))
    }

    /// Registers a signal for disk completions. This is for callers that also wait on sockets, and
    /// so cannot use [`Disk::wait`]. After a [`Disk::poll`] that returned nothing, `completed` is
    /// raised as soon as the caller should poll again. The signal may also be raised spuriously.
    ///
    /// Requires: no signal is registered yet, and no operation is in flight.
    pub fn signal(&mut self, completed: Signal) -> io::Result<()> {
        on_backend!(self, disk => disk.signal(completed))
    }

    /// Like [`AnyDisk::signal`], but the disk chooses the descriptor. That of io_uring does not wake
    /// the caller for completions that it has already polled.
    ///
    /// Requires: the disk stays on this thread, and the signal is dropped no later than the disk.
    pub fn completion_signal(&mut self) -> io::Result<Signal> {
        match self {
            AnyDisk::Uring(disk) => disk.completion_signal(),
            AnyDisk::Syscall(disk) => {
                let completed = Signal::new()?;
                disk.signal(completed.clone())?;
                Ok(completed)
            }
        }
    }
}

/// Opens the data directory, which must exist. If [`Backend::Auto`] fell back to system calls, also
/// returns the reason, for the caller to log.
pub fn open_disk(dir: &Path, backend: Backend) -> Result<(AnyDisk, Option<String>), OpenDiskError> {
    open_with(dir, backend, |dir| UringDisk::open(dir, UringOptions::default()))
}

/// Like [`open_disk`] followed by [`AnyDisk::completion_signal`], but chooses io_uring only after
/// the ring that the disk will use has completed a request.
pub fn open_signalling_disk(
    dir: &Path,
    backend: Backend,
) -> Result<(AnyDisk, Signal, Option<String>), OpenDiskError> {
    let mut of_ring = None;
    let (mut disk, why) = open_with(dir, backend, |dir| {
        let (disk, completed) = UringDisk::open_signalling(dir)?;
        of_ring = Some(completed);
        Ok(disk)
    })?;
    let completed = of_ring.map_or_else(|| disk.completion_signal(), Ok);
    Ok((disk, completed.map_err(|source| directory_error(dir, source))?, why))
}

/// Returns a warning message if the file system of `dir`, or one that is mounted for its log files
/// or checkpoints, can lose synced data on power loss. Returns `None` if none can, or if that is
/// unknown.
pub fn durability_warning(dir: &Path) -> Option<String> {
    let of = |dir: &Path| file_system::warning(&File::open(dir).ok()?).ok()?;
    let of_part = |name| Some(format!("its subdirectory {name}: {}", of(&dir.join(name))?));
    of(dir).or_else(|| [SLOT_DIR, CHECKPOINT_DIR].into_iter().find_map(of_part))
}

/// The size and the free space of the storage of a data directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Capacity {
    /// The size of the file system that holds the log files.
    pub total_bytes: u64,
    /// The least that this user can still allocate on any of the file systems.
    pub free_bytes: u64,
}

/// Measures the file systems of `dir` and of its subdirectories for log files and checkpoints,
/// which may be mount points. The result does not reflect quotas. Blocks.
pub fn capacity(dir: &Path) -> io::Result<Capacity> {
    let mut storage = Capacity { total_bytes: 0, free_bytes: u64::MAX };
    for part in existing_parts(dir) {
        let stat = rustix::fs::statvfs(&part)?;
        if part == dir || part.ends_with(SLOT_DIR) {
            storage.total_bytes = stat.f_blocks.saturating_mul(stat.f_frsize);
        }
        storage.free_bytes = storage.free_bytes.min(stat.f_bavail.saturating_mul(stat.f_frsize));
    }
    Ok(storage)
}

/// Whether the file system of `dir`, or of one of its subdirectories, has free space but no free
/// inode.
pub fn lacks_inodes(dir: &Path) -> bool {
    existing_parts(dir).any(|part| File::open(part).is_ok_and(file_system::lacks_inodes))
}

/// Yields `dir`, and those of its subdirectories for log files and checkpoints that exist.
fn existing_parts(dir: &Path) -> impl Iterator<Item = PathBuf> {
    let subdirectories = [SLOT_DIR, CHECKPOINT_DIR].map(|name| dir.join(name));
    [dir.to_owned()].into_iter().chain(subdirectories.into_iter().filter(|it| it.is_dir()))
}

/// Returns the mount that contains `dir`, if it can be determined.
pub fn mount(dir: &Path) -> Option<Mount> {
    file_system::mount(&File::open(dir).ok()?).ok()?
}

fn open_with(
    dir: &Path,
    backend: Backend,
    ring: impl FnOnce(&Path) -> io::Result<UringDisk>,
) -> Result<(AnyDisk, Option<String>), OpenDiskError> {
    // Check the directory first, so that its errors are not blamed on io_uring.
    DataDir::open(dir, PageCache::Use).map_err(|source| directory_error(dir, source))?;
    let why = match backend {
        Backend::Syscall => None,
        Backend::Auto | Backend::Uring => match ring(dir) {
            Ok(disk) => return Ok((AnyDisk::Uring(Box::new(disk)), None)),
            Err(source) if backend == Backend::Uring => {
                return Err(OpenDiskError::Uring { source });
            }
            Err(source) => Some(source.to_string()),
        },
    };
    let disk = SyscallDisk::open(dir, SyscallOptions::default())
        .map_err(|source| directory_error(dir, source))?;
    Ok((AnyDisk::Syscall(disk), why))
}

fn directory_error(dir: &Path, source: io::Error) -> OpenDiskError {
    OpenDiskError::Directory { path: dir.to_owned(), source }
}

impl Disk for AnyDisk {
    fn submit(&mut self, class: Class, tag: Tag, op: Op) {
        on_backend!(self, disk => disk.submit(class, tag, op));
    }

    fn poll(&mut self, out: &mut Vec<Completion>) {
        on_backend!(self, disk => disk.poll(out));
    }

    fn wait(&mut self, timeout: Option<Duration>) {
        on_backend!(self, disk => disk.wait(timeout));
    }

    fn may_move(&self) -> bool {
        on_backend!(self, disk => disk.may_move())
    }

    fn waker(&self) -> Arc<dyn Wake> {
        on_backend!(self, disk => disk.waker())
    }

    fn list(&mut self, dir: &str) -> io::Result<Vec<String>> {
        on_backend!(self, disk => disk.list(dir))
    }

    fn backend(&self) -> &'static str {
        on_backend!(self, disk => disk.backend())
    }

    fn is_direct(&self) -> bool {
        on_backend!(self, disk => disk.is_direct())
    }

    fn is_preallocated(&self, file: FileId) -> bool {
        on_backend!(self, disk => disk.is_preallocated(file))
    }

    fn layout(&self, file: FileId) -> Option<Layout> {
        on_backend!(self, disk => disk.layout(file))
    }

    fn free_bytes(&self) -> Option<u64> {
        on_backend!(self, disk => disk.free_bytes())
    }

    fn unused_bytes(&self) -> Option<u64> {
        on_backend!(self, disk => disk.unused_bytes())
    }

    fn health(&self) -> Health {
        on_backend!(self, disk => disk.health())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(_: &Path) -> io::Result<UringDisk> {
        Err(io::Error::new(io::ErrorKind::PermissionDenied, "forbidden here"))
    }

    #[test]
    fn auto_backend_falls_back_and_reports_reason() {
        let dir = tempfile::tempdir().unwrap();
        let (disk, why) = open_with(dir.path(), Backend::Auto, refused).unwrap();
        assert_eq!(disk.backend(), "syscall");
        assert_eq!(why.as_deref(), Some("forbidden here"));
    }

    #[test]
    fn explicit_uring_backend_does_not_fall_back() {
        let dir = tempfile::tempdir().unwrap();
        let error = open_with(dir.path(), Backend::Uring, refused).err().unwrap();
        assert!(matches!(error, OpenDiskError::Uring { .. }), "{error}");
    }

    #[test]
    fn explicit_syscall_backend_reports_no_fallback() {
        let dir = tempfile::tempdir().unwrap();
        let (disk, why) = open_disk(dir.path(), Backend::Syscall).unwrap();
        assert_eq!((disk.backend(), why), ("syscall", None));
    }

    #[test]
    fn missing_directory_is_reported_by_every_backend() {
        let dir = tempfile::tempdir().unwrap();
        for backend in [Backend::Auto, Backend::Uring, Backend::Syscall] {
            let error = open_disk(&dir.path().join("none"), backend).err().unwrap();
            assert!(error.to_string().contains("none"), "{error}");
            assert!(error.to_string().contains("No such file or directory"), "{error}");
        }
    }
}

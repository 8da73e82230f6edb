//! The data directory lock. It is acquired before a disk is opened, and held until the process has
//! exited and all I/O that it submitted to the kernel has completed.
//!
//! A killed process can leave a write in flight that reaches the device seconds later. By then its
//! successor may have written and acknowledged other data at the same offset, so the lock must
//! outlive the process until such writes complete. The kernel releases an `flock` lock with the
//! last reference to the open file:
//!
//! - A system call that waits for the device keeps its thread alive, and the thread keeps the
//!   process's files open.
//! - An io_uring operation keeps only the ring alive, and the ring keeps only its registered files
//!   open. Every ring therefore registers the lock file; see [`held`].
//!
//! An `fcntl` lock would not work: it is released when the dying process closes its descriptors.
//!
//! The directory itself is locked too. Scripts remove lock files that look stale, and a new `LOCK`
//! would be free while the holder of the old one is still writing.

use std::fs::{DirBuilder, File, OpenOptions};
use std::io;
use std::ops::ControlFlow;
use std::os::fd::AsFd;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use rustix::fs::{Access, FlockOperation, access, flock, fstat};

use crate::error::OpenError;

mod drain;
mod wait;

pub use wait::LockWait;
use wait::OnWait;

/// An exclusive lock on a data directory.
///
/// The lock is released when this value and all io_uring rings created under it are gone.
#[derive(Debug)]
pub struct DirLock {
    file: Arc<File>,
    dir: File,
}

impl DirLock {
    /// Locks the directory, first creating it durably with mode 0700 if it is missing. Blocks while
    /// an exited process still has I/O in flight; see [`DirLock::acquire_with`].
    ///
    /// Errors: [`OpenError::Locked`] if the holder is still running after two seconds, even in
    /// another PID namespace.
    pub fn acquire(dir: &Path) -> Result<DirLock, OpenError> {
        DirLock::acquire_as(dir, None)
    }

    /// Like [`DirLock::acquire`], but reports progress. An exited process holds the lock until the
    /// device completes its I/O, and the call also waits for a holder in another PID namespace.
    /// During that wait, `on_wait` is called once a second and can abort the wait.
    ///
    /// Errors: [`OpenError::Locked`] if the holder is still running after two seconds.
    /// [`OpenError::Io`] if the wait was aborted or exceeded ten minutes.
    pub fn acquire_with(
        dir: &Path,
        on_wait: &mut dyn FnMut(&LockWait<'_>) -> ControlFlow<()>,
    ) -> Result<DirLock, OpenError> {
        DirLock::acquire_as(dir, Some(on_wait))
    }

    /// Releases the lock, although a forked process or a closing ring may still have its files
    /// open.
    ///
    /// Requires: all I/O in the directory has completed.
    pub(crate) fn release(self) {
        // If this fails, the lock ends with the last reference to its file.
        for file in [&self.dir, &self.file] {
            flock(file, FlockOperation::Unlock).ok();
        }
    }

    fn acquire_as(dir: &Path, on_wait: Option<OnWait<'_>>) -> Result<DirLock, OpenError> {
        create_dir(dir).map_err(|source| failed("create", dir, source))?;
        let path = dir.join(LOCK);
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .custom_flags(i32::try_from(rustix::fs::OFlags::NOFOLLOW.bits()).unwrap_or(0))
            .open(&path)
            .map_err(|source| failed("open", &path, source))?;
        wait::lock(dir, &file, FlockOperation::NonBlockingLockExclusive, on_wait)?;
        let locked_dir = wait::lock_dir(dir, FlockOperation::NonBlockingLockExclusive)?;
        drain::drain(dir);
        // The PID is only for diagnostics, so a full file system must not prevent startup.
        drop(write_pid(&file));
        let file = Arc::new(file);
        hold(&locked_dir, &file).map_err(|source| failed("open", dir, source))?;
        Ok(DirLock { file, dir: locked_dir })
    }
}

/// A shared lock that keeps nodes out of a data directory during offline inspection. Released on
/// drop.
#[derive(Debug)]
pub struct InspectLock {
    /// The locked `LOCK` file; `None` if the directory is a copy that has no such file.
    _file: Option<File>,
    _dir: File,
}

impl InspectLock {
    /// Locks the directory against nodes, but not against other inspectors. Modifies nothing.
    /// Blocks while an exited process still has I/O in flight.
    ///
    /// Errors: [`OpenError::Locked`] if a node has the directory open.
    pub fn acquire(dir: &Path) -> Result<InspectLock, OpenError> {
        InspectLock::acquire_as(dir, None)
    }

    /// Like [`InspectLock::acquire`], with an `on_wait` callback as in [`DirLock::acquire_with`].
    pub fn acquire_with(
        dir: &Path,
        on_wait: &mut dyn FnMut(&LockWait<'_>) -> ControlFlow<()>,
    ) -> Result<InspectLock, OpenError> {
        InspectLock::acquire_as(dir, Some(on_wait))
    }

    fn acquire_as(dir: &Path, on_wait: Option<OnWait<'_>>) -> Result<InspectLock, OpenError> {
        let path = dir.join(LOCK);
        let file = match File::open(&path) {
            Ok(file) => Some(file),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(failed("open", &path, error)),
        };
        if let Some(file) = &file {
            wait::lock(dir, file, FlockOperation::NonBlockingLockShared, on_wait)?;
        }
        let locked_dir = wait::lock_dir(dir, FlockOperation::NonBlockingLockShared)?;
        Ok(InspectLock { _file: file, _dir: locked_dir })
    }
}

const LOCK: &str = "LOCK";

/// The directories that this process has locked. The io_uring backend looks up its lock file here,
/// so that callers cannot forget to pass the file.
static HELD: Mutex<Vec<Held>> = Mutex::new(Vec::new());

struct Held {
    dir: Inode,
    lock: Weak<File>,
}

/// The device and inode number, which identify a file or directory regardless of its path.
type Inode = (u64, u64);

fn hold(dir: &File, lock: &Arc<File>) -> io::Result<()> {
    let dir = inode(dir)?;
    let mut held = HELD.lock();
    held.retain(|held| held.lock.strong_count() > 0);
    held.push(Held { dir, lock: Arc::downgrade(lock) });
    Ok(())
}

/// Returns the lock file of `dir`, if this process has locked that directory.
pub(crate) fn held(dir: impl AsFd) -> io::Result<Option<Arc<File>>> {
    let dir = inode(dir)?;
    let held = HELD.lock();
    Ok(held.iter().filter(|held| held.dir == dir).find_map(|held| held.lock.upgrade()))
}

fn inode(file: impl AsFd) -> io::Result<Inode> {
    let stat = fstat(file)?;
    Ok((stat.st_dev, stat.st_ino))
}

/// Creates the missing components of `dir` with mode 0700 and syncs their parent directories
/// (pitfall P9). Existing components are synced too, because an earlier start may have crashed
/// between creating and syncing them.
fn create_dir(dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    for (_, parent) in names(dir).take_while(|(name, parent)| could_have_created(name, parent)) {
        File::open(parent)?.sync_all()?;
    }
    Ok(())
}

/// Yields each component of `dir` with its parent directory, deepest first.
fn names(dir: &Path) -> impl Iterator<Item = (&Path, &Path)> {
    dir.ancestors().filter_map(|name| {
        let parent = name.parent()?;
        let is_here = parent.as_os_str().is_empty();
        Some((name, if is_here { Path::new(".") } else { parent }))
    })
}

/// Returns whether this user could have created `name`: the parent is writable, and `name` is not a
/// mount point.
fn could_have_created(name: &Path, parent: &Path) -> bool {
    let device = |path: &Path| std::fs::metadata(path).map(|metadata| metadata.dev()).ok();
    let may_write = access(parent, Access::WRITE_OK).is_ok();
    may_write && device(name) == device(parent)
}

fn write_pid(file: &File) -> io::Result<()> {
    let text = format!("{}\n", std::process::id());
    file.write_all_at(text.as_bytes(), 0)?;
    file.set_len(text.len() as u64)
}

fn failed(what: &str, path: &Path, source: io::Error) -> OpenError {
    OpenError::Io { what: format!("{what} {}", path.display()), source: Arc::new(source) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_lock_fails_with_holder_pid_until_release() {
        let _deadline = kit::wait::Deadline::start();
        let dir = tempfile::tempdir().unwrap();
        let lock = DirLock::acquire(dir.path()).unwrap();
        let error = DirLock::acquire(dir.path()).unwrap_err().to_string();
        assert!(error.contains(&format!("pid {}", std::process::id())), "{error}");
        drop(lock);
        DirLock::acquire(dir.path()).unwrap();
    }

    #[test]
    fn inspect_lock_excludes_nodes_but_not_inspectors() {
        let _deadline = kit::wait::Deadline::start();
        let dir = tempfile::tempdir().unwrap();
        let lock = DirLock::acquire(dir.path()).unwrap();
        assert!(matches!(InspectLock::acquire(dir.path()), Err(OpenError::Locked { .. })));
        drop(lock);
        let inspectors = [(); 2].map(|()| InspectLock::acquire(dir.path()).unwrap());
        assert!(matches!(DirLock::acquire(dir.path()), Err(OpenError::Locked { .. })));
        drop(inspectors);
        DirLock::acquire(dir.path()).unwrap();
        std::fs::remove_file(dir.path().join("LOCK")).unwrap();
        InspectLock::acquire(dir.path()).unwrap();
        assert!(!dir.path().join("LOCK").exists());
    }

    /// Regression: after `LOCK` was removed, two nodes wrote to one log and both acknowledged
    /// conflicting writes.
    #[test]
    fn removing_lock_file_does_not_release_lock() {
        let _deadline = kit::wait::Deadline::start();
        let dir = tempfile::tempdir().unwrap();
        let lock = DirLock::acquire(dir.path()).unwrap();
        std::fs::remove_file(dir.path().join(LOCK)).unwrap();
        assert!(matches!(InspectLock::acquire(dir.path()), Err(OpenError::Locked { .. })));
        assert!(matches!(DirLock::acquire(dir.path()), Err(OpenError::Locked { .. })));
        drop(lock);
        DirLock::acquire(dir.path()).unwrap();
    }

    #[test]
    fn wait_for_exited_holder_reports_progress_and_can_be_aborted() {
        let _deadline = kit::wait::Deadline::start();
        let dir = tempfile::tempdir().unwrap();
        let stale = File::create(dir.path().join(LOCK)).unwrap();
        rustix::fs::flock(&stale, FlockOperation::NonBlockingLockExclusive).unwrap();
        let aborted = DirLock::acquire_with(dir.path(), &mut |_| ControlFlow::Break(()));
        let Err(OpenError::Io { source, .. }) = aborted else { panic!("{aborted:?}") };
        assert_eq!(source.kind(), io::ErrorKind::Interrupted);

        let mut stale = Some(stale);
        let mut reported = Vec::new();
        let lock = DirLock::acquire_with(dir.path(), &mut |wait| {
            reported.push(wait.seconds);
            stale = None;
            ControlFlow::Continue(())
        });
        lock.unwrap();
        assert_eq!(reported, [1]);
    }

    #[test]
    fn missing_directory_is_created_with_mode_0700() {
        let dir = tempfile::tempdir().unwrap();
        let nested = dir.path().join("a/b");
        DirLock::acquire(&nested).unwrap();
        assert!(nested.join("LOCK").exists());
        for made in [dir.path().join("a"), nested] {
            assert_eq!(made.metadata().unwrap().mode() & 0o777, 0o700);
        }
    }

    /// Regression: creating a data directory did not sync all parent directories. The parent of a
    /// relative path like `data` was never synced. If several nested directories were created, only
    /// the deepest one was synced.
    #[test]
    fn every_path_component_is_paired_with_its_parent() {
        let parents = |dir| names(Path::new(dir)).map(|(_, parent)| parent).collect::<Vec<_>>();
        assert_eq!(parents("data"), [Path::new(".")]);
        assert_eq!(parents("a/b/c"), [Path::new("a/b"), Path::new("a"), Path::new(".")]);
        assert_eq!(parents("/srv/data"), [Path::new("/srv"), Path::new("/")]);
        assert!(parents("/").is_empty());
    }

    #[test]
    fn mount_point_is_not_considered_created_by_this_user() {
        let dir = tempfile::tempdir().unwrap();
        let made = dir.path().join("a");
        std::fs::create_dir(&made).unwrap();
        assert!(could_have_created(&made, dir.path()));
        assert!(!could_have_created(Path::new("/proc"), Path::new("/")), "a mount point");
    }
}

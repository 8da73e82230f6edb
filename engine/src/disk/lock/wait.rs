//! Waits for the data directory lock, with a timeout that depends on the holder.
//!
//! | holder | behavior |
//! |---|---|
//! | the running process named in `LOCK` | a node waits 2 s, an inspector not at all; then fail |
//! | no visible process, but the directory itself is locked | wait 2 s and fail, unless the caller reports its wait |
//! | any other | in-flight I/O of an exited process: all wait up to 10 minutes |
//!
//! No ring registers the lock on the directory itself, so that lock ends with its holder's threads.
//! Its holder is therefore an inspector, or a running process in another container.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::ops::ControlFlow;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::time::Duration;
use std::{fmt, io};

use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use super::{LOCK, failed};
use crate::error::OpenError;

/// How long a node waits for a running process to release the lock.
const RUNNING_WAIT_MAX: Duration = Duration::from_secs(2);
/// How long to wait for the device to complete the I/O of an exited process.
const EXITED_WAIT_MAX: Duration = Duration::from_mins(10);

/// The time between two attempts to take a lock.
const PAUSE: Duration = Duration::from_millis(10);

/// Progress of a wait for the directory lock. Displays as a log message.
#[derive(Clone, Copy, Debug)]
pub struct LockWait<'a> {
    /// The locked directory.
    pub dir: &'a Path,
    /// The time waited so far, in seconds.
    pub seconds: u64,
}

impl fmt::Display for LockWait<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (dir, seconds) = (self.dir.display(), self.seconds);
        write!(
            f,
            "{dir} has been locked for {seconds} s, but the lock holder is not visible: waiting \
             for the pending writes of an exited process, or for a `wal` command or another \
             container that uses the directory"
        )
    }
}

/// A callback that reports a wait, and can abort it.
pub(super) type OnWait<'a> = &'a mut dyn FnMut(&LockWait<'_>) -> ControlFlow<()>;

/// Locks `file`, the lock file of `dir`. Waits briefly for a running holder, and up to 10 minutes
/// for the in-flight I/O of an exited one.
pub(super) fn lock(
    dir: &Path,
    file: &File,
    operation: FlockOperation,
    mut on_wait: Option<OnWait<'_>>,
) -> Result<(), OpenError> {
    let lock_error = |source| failed("lock", &dir.join(LOCK), source);
    let is_shared = operation == FlockOperation::NonBlockingLockShared;
    let running_max = if is_shared { Duration::ZERO } else { RUNNING_WAIT_MAX };
    let mut waited = Duration::ZERO;
    let mut next_report = Duration::ZERO;
    while !try_lock(file, operation).map_err(lock_error)? {
        if waited >= next_report {
            next_report = waited + Duration::from_secs(1);
            match running_holder(file) {
                Some(pid) if waited >= running_max => {
                    let (dir, holder) = (dir.display().to_string(), format!(" (pid {pid})"));
                    return Err(OpenError::Locked { dir, holder });
                }
                None if on_wait.is_none()
                    && waited >= RUNNING_WAIT_MAX
                    && has_hidden_holder(dir, file, operation) =>
                {
                    let holder = " by a reader or by a process in another container".to_owned();
                    return Err(OpenError::Locked { dir: dir.display().to_string(), holder });
                }
                None if waited >= EXITED_WAIT_MAX => return Err(lock_error(timeout_error())),
                None if !waited.is_zero() => {
                    let wait = LockWait { dir, seconds: waited.as_secs() };
                    if on_wait.as_mut().is_some_and(|on_wait| on_wait(&wait).is_break()) {
                        return Err(lock_error(io::ErrorKind::Interrupted.into()));
                    }
                }
                Some(_) | None => {}
            }
        }
        waited += pause();
    }
    Ok(())
}

/// Locks the directory itself. Call this after locking the directory's `LOCK` file. The wait is
/// short, because any other holder is either still running or about to close its files.
pub(super) fn lock_dir(dir: &Path, operation: FlockOperation) -> Result<File, OpenError> {
    let file = File::open(dir).map_err(|source| failed("open", dir, source))?;
    let mut waited = Duration::ZERO;
    // Errors count as success, because NFS and some other file systems cannot lock directories.
    while !try_lock(&file, operation).unwrap_or(true) {
        if waited >= RUNNING_WAIT_MAX {
            let holder = format!(", which has locked the directory but not its {LOCK} file");
            return Err(OpenError::Locked { dir: dir.display().to_string(), holder });
        }
        waited += pause();
    }
    Ok(file)
}

fn try_lock(file: &File, operation: FlockOperation) -> io::Result<bool> {
    match flock(file, operation) {
        Ok(()) => Ok(true),
        Err(Errno::WOULDBLOCK | Errno::INTR) => Ok(false),
        Err(errno) => Err(errno.into()),
    }
}

fn timeout_error() -> io::Error {
    let why = "the lock has been held for 10 minutes, but its holder is not visible; either the \
        device has not completed the pending writes of an exited process (see the kernel log), or \
        another container uses the directory";
    io::Error::new(io::ErrorKind::TimedOut, why)
}

/// Waits until the next attempt, and returns the time waited.
#[expect(clippy::disallowed_methods, reason = "the lock of another process must be polled")]
fn pause() -> Duration {
    std::thread::sleep(PAUSE);
    PAUSE
}

/// Returns the PID in the lock file, if that process is running and has the file open.
///
/// A live PID is not enough: in containers every node may be PID 1, so a dead holder can have the
/// same PID as this process.
fn running_holder(file: &File) -> Option<u32> {
    recorded_pid(file).filter(|pid| has_open(*pid, file))
}

/// Returns whether the directory itself is locked, and the process named in its lock `file` is not
/// a zombie whose threads still wait for the device.
fn has_hidden_holder(dir: &Path, file: &File, operation: FlockOperation) -> bool {
    let stat =
        recorded_pid(file).and_then(|pid| fs::read_to_string(format!("/proc/{pid}/stat")).ok());
    let is_free = File::open(dir).and_then(|dir| try_lock(&dir, operation)).unwrap_or(true);
    !is_free && !stat.is_some_and(|stat| is_zombie(&stat))
}

fn recorded_pid(file: &File) -> Option<u32> {
    let mut text = [0; 16];
    let bytes = file.read_at(&mut text, 0).ok()?;
    std::str::from_utf8(&text[..bytes]).ok()?.trim().parse().ok()
}

/// Returns whether process `pid` has `file` open through a descriptor other than `file` itself.
/// Returns true if that cannot be determined.
fn has_open(pid: u32, file: &File) -> bool {
    let process = Path::new("/proc").join(pid.to_string());
    let Ok(wanted) = file.metadata() else { return true };
    let is_this = |name: &OsStr| {
        pid == std::process::id() && name.to_str() == Some(&file.as_raw_fd().to_string())
    };
    match fs::read_to_string(process.join("stat")) {
        Ok(stat) if is_zombie(&stat) => return false,
        Ok(_) => {}
        // Without /proc, assume that the process is running.
        Err(_) => return !Path::new("/proc/self").exists(),
    }
    let Ok(descriptors) = fs::read_dir(process.join("fd")) else { return true };
    descriptors.flatten().filter(|entry| !is_this(&entry.file_name())).any(|entry| {
        fs::metadata(entry.path())
            .is_ok_and(|found| (found.dev(), found.ino()) == (wanted.dev(), wanted.ino()))
    })
}

/// Parses `/proc/PID/stat`. The state follows the process name, which is in parentheses and may
/// contain more of them. A zombie's threads may still be waiting for the device.
fn is_zombie(stat: &str) -> bool {
    let state = stat.rsplit_once(") ").and_then(|(_, rest)| rest.chars().next());
    matches!(state, Some('Z' | 'X'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zombie_state_is_parsed_after_process_name() {
        assert!(is_zombie("7 (holdfast) Z 1 7 7"));
        assert!(is_zombie("7 (a) R (b) Z 1 7 7"));
        assert!(!is_zombie("7 (holdfast) S 1 7 7"));
        assert!(!is_zombie("7 (a) Z 1) S 1 7 7"));
        assert!(!is_zombie(""));
    }
}

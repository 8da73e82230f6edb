//! Measures durable write latency by writing to a temporary file in the same way as the log does.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use engine::buffer::AlignedBuf;
use engine::disk::Class;
use engine::disk::open::{AnyDisk, Backend, open_signalling_disk};
use engine::disk::{Disk, Done, Op, OpenMode, Tag, WriteBuf, WriteSync};
use raft::Micros;
use support::clock::Clock;

/// The size of the smallest log write.
const BLOCK_BYTES: usize = 4096;
const WRITES: usize = 400;

/// Time limit of the latency measurement. If the test writes exceed this limit, the disk is clearly
/// slow and more samples are not needed.
const TIME_MAX: Micros = Micros(3_000_000);

/// Name prefix of the temporary directories that hold the test file.
const PREFIX: &str = "doctor-";
const FILE: &str = "writes";

/// The result of a write latency measurement.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Measurement {
    /// The I/O backend that was used: `uring` or `syscall`.
    pub(super) backend: &'static str,
    /// Whether the writes bypassed the page cache.
    pub(super) direct: bool,
    /// Why `io_uring` was unavailable, if it was requested.
    pub(super) fallback: Option<String>,
    pub(super) p50_us: u64,
    pub(super) p99_us: u64,
    pub(super) count: usize,
}

/// Measures write latency in a temporary subdirectory of `dir`, and removes the subdirectory
/// afterwards.
pub(super) fn measure(dir: &Path, backend: Backend) -> io::Result<Measurement> {
    remove_leftovers(dir);
    let own = tempfile::Builder::new().prefix(PREFIX).tempdir_in(dir)?;
    // Lock the directory, so that a concurrent `doctor` does not remove it as a leftover.
    let lock = File::open(own.path())?;
    lock.lock()?;
    let (disk, _, fallback) =
        open_signalling_disk(own.path(), backend).map_err(io::Error::other)?;
    let mut device = Device { disk, next: 0 };
    let mut times = device.time_writes()?;
    times.sort_unstable();
    let at = |percent: usize| times.get(times.len() * percent / 100).copied().unwrap_or(0);
    let (backend, direct) = (device.disk.backend(), device.disk.is_direct());
    drop(device);
    own.close()?;
    let (p50_us, p99_us) = (at(50), at(99));
    Ok(Measurement { backend, direct, fallback, p50_us, p99_us, count: times.len() })
}

struct Device {
    disk: AnyDisk,
    next: u64,
}

impl Device {
    /// Returns the latency of each durable write in microseconds. The file is written in full
    /// first, because the log also overwrites preallocated files.
    fn time_writes(&mut self) -> io::Result<Vec<u64>> {
        let opened = self.run(Op::Open { path: FILE.to_owned(), mode: OpenMode::CreateNew })?;
        let Done::Opened { file, .. } = opened else {
            return Err(io::Error::other("opening the test file returned an unexpected result"));
        };
        let block = Arc::new(AlignedBuf::zeroed(BLOCK_BYTES));
        let all = Arc::new(AlignedBuf::zeroed(BLOCK_BYTES * WRITES));
        let write = |offset, buf: &Arc<AlignedBuf>, sync| {
            let buf = WriteBuf::Owned(Arc::clone(buf));
            Op::Write { file, offset, buf, sync }
        };
        self.run(Op::Allocate { file, bytes: all.len() as u64 })?;
        self.run(write(0, &all, WriteSync::Deferred))?;
        self.run(Op::Sync { file })?;
        let (clock, mut times) = (Clock::start(), Vec::new());
        for number in 0..WRITES {
            let began = clock.now();
            if began > TIME_MAX {
                break;
            }
            self.run(write((number * BLOCK_BYTES) as u64, &block, WriteSync::Durable))?;
            times.push(clock.now().0 - began.0);
        }
        self.run(Op::Close { file })?;
        Ok(times)
    }

    /// Submits one disk operation and waits for it to complete.
    fn run(&mut self, op: Op) -> io::Result<Done> {
        self.next += 1;
        self.disk.submit(Class::Commit, Tag(self.next), op);
        let mut completed = Vec::new();
        loop {
            self.disk.poll(&mut completed);
            if let Some(completion) = completed.pop() {
                return completion.result;
            }
            self.disk.wait(None);
        }
    }
}

/// Removes the test files and directories of earlier `doctor` runs that were killed. Removes no
/// other file.
fn remove_leftovers(dir: &Path) {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let ours = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(PREFIX));
    for path in ours.map(|entry| entry.path()) {
        if File::open(&path).is_ok_and(|dir| dir.try_lock().is_ok()) {
            // Ignore errors: a leftover file is harmless.
            fs::remove_file(path.join(FILE)).and_then(|()| fs::remove_dir(&path)).ok();
        }
    }
}

/// Returns `dir` if it exists, and otherwise its nearest existing ancestor.
pub(super) fn nearest_existing_dir(dir: &Path) -> PathBuf {
    let whole = std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned());
    let found = whole.ancestors().find(|path| path.is_dir());
    found.map_or(whole.clone(), Path::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_are_measured_and_leave_nothing_behind() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("doctor-notes"), "an unrelated file").unwrap();
        let killed = dir.path().join("doctor-killed");
        fs::create_dir(&killed).unwrap();
        fs::write(killed.join(FILE), "left over").unwrap();
        let measured = measure(dir.path(), Backend::Syscall).unwrap();
        assert_eq!((measured.backend, measured.fallback), ("syscall", None));
        assert!(measured.count > 0 && measured.p50_us <= measured.p99_us && measured.p99_us > 0);
        let left: Vec<_> = fs::read_dir(dir.path()).unwrap().flatten().collect();
        assert_eq!(left.len(), 1, "{left:?}");
        assert_eq!(left[0].file_name(), "doctor-notes");
    }

    #[test]
    fn missing_directory_resolves_to_its_nearest_ancestor() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(nearest_existing_dir(&dir.path().join("a/b")), dir.path());
        assert_eq!(nearest_existing_dir(dir.path()), dir.path());
    }
}

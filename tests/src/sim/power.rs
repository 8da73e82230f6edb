//! A disk whose power can fail in the middle of an event-loop iteration, after a set number of
//! operations.
//!
//! The simulated disk decides what survives a power cut; this wrapper decides only when it happens.
//! After the cut every operation fails, so that a startup that is waiting for reads terminates too.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use engine::disk::simulated::{SimDisk, SimFaults, SimHandle};
use engine::disk::{Class, Completion, Disk, FileId, Op, Tag, Wake};

/// A countdown of disk operations until the power fails, shared by the node and its disk.
#[derive(Clone, Debug)]
pub struct Fuse {
    left: Arc<AtomicU64>,
    blown: Arc<AtomicBool>,
    /// The renames of log files to tombstones, with which their return begins.
    returned_files: Arc<AtomicU64>,
}

impl Fuse {
    /// Creates a countdown that cuts the power at the `operations`-th disk operation from now, or
    /// never for `None`.
    ///
    /// Requires: `operations` is not 0.
    pub fn new(operations: Option<u64>) -> Fuse {
        let left = operations.unwrap_or(u64::MAX);
        assert!(left > 0);
        let left = Arc::new(AtomicU64::new(left));
        Fuse { left, blown: Arc::default(), returned_files: Arc::default() }
    }

    /// Makes the power fail at the `operations`-th disk operation from now. Has no effect if the
    /// power has already failed.
    pub fn set(&self, operations: u64) {
        assert!(operations > 0);
        self.left.store(operations, Ordering::Relaxed);
    }

    /// Whether the power has failed.
    pub fn is_blown(&self) -> bool {
        self.blown.load(Ordering::Relaxed)
    }

    /// Returns the number of log files whose return has begun since the last call.
    pub fn take_returned_files(&self) -> u64 {
        self.returned_files.swap(0, Ordering::Relaxed)
    }

    /// Counts an operation. Returns true if the power fails with it.
    fn burn(&self) -> bool {
        let left = self.left.load(Ordering::Relaxed);
        if left == u64::MAX {
            return false;
        }
        self.left.store(left - 1, Ordering::Relaxed);
        left == 1
    }
}

/// A process's handle to the simulated disk. The handle simulates a power failure after a set
/// number of disk operations.
pub struct Power {
    disk: SimDisk,
    handle: SimHandle,
    fuse: Fuse,
    in_flight: BTreeSet<Tag>,
}

impl Power {
    /// Opens `disk` for a new process. The power fails when `fuse`, a countdown of disk operations,
    /// reaches zero.
    pub fn new(disk: &SimDisk, fuse: Fuse) -> Power {
        let (disk, handle) = (disk.clone(), disk.handle());
        Power { disk, handle, fuse, in_flight: BTreeSet::new() }
    }

    fn cut(&mut self) {
        self.disk.crash();
        self.fuse.blown.store(true, Ordering::Relaxed);
    }
}

fn no_power() -> io::Error {
    io::Error::other("simulated power failure")
}

impl Disk for Power {
    fn submit(&mut self, class: Class, tag: Tag, op: Op) {
        self.in_flight.insert(tag);
        if self.fuse.is_blown() {
            return;
        }
        if matches!(&op, Op::Rename { to, .. } if to.strip_suffix(".del").is_some()) {
            self.fuse.returned_files.fetch_add(1, Ordering::Relaxed);
        }
        self.handle.submit(class, tag, op);
        if self.fuse.burn() {
            self.cut();
        }
    }

    fn poll(&mut self, out: &mut Vec<Completion>) {
        if self.fuse.is_blown() {
            let dead = std::mem::take(&mut self.in_flight).into_iter();
            out.extend(dead.map(|tag| Completion { tag, result: Err(no_power()) }));
            return;
        }
        let before = out.len();
        self.handle.poll(out);
        for completion in out.iter().skip(before) {
            self.in_flight.remove(&completion.tag);
        }
    }

    fn wait(&mut self, timeout: Option<Duration>) {
        if !self.fuse.is_blown() {
            self.handle.wait(timeout);
        }
    }

    fn waker(&self) -> Arc<dyn Wake> {
        self.handle.waker()
    }

    fn list(&mut self, dir: &str) -> io::Result<Vec<String>> {
        if self.fuse.is_blown() {
            return Err(no_power());
        }
        self.handle.list(dir)
    }

    fn backend(&self) -> &'static str {
        self.handle.backend()
    }

    fn is_direct(&self) -> bool {
        self.handle.is_direct()
    }

    fn is_preallocated(&self, file: FileId) -> bool {
        self.handle.is_preallocated(file)
    }

    fn unused_bytes(&self) -> Option<u64> {
        self.handle.unused_bytes()
    }
}

/// A copy of the disk after a power failure that drops everything not yet durable.
pub fn durable_copy(disk: &SimDisk) -> SimDisk {
    let copy = SimDisk::new(0, SimFaults::none());
    copy.restore(&disk.snapshot());
    copy.crash_drop_all();
    copy
}

#[cfg(test)]
mod tests {
    use engine::disk::OpenMode;
    use engine::disk::simulated::SimFaults;

    use super::*;

    fn open(power: &mut Power, tag: u64) {
        let op = Op::Open { path: format!("file{tag}"), mode: OpenMode::CreateNew };
        power.submit(Class::Background, Tag(tag), op);
    }

    #[test]
    fn operations_fail_after_a_power_cut() {
        let disk = SimDisk::new(1, SimFaults::none());
        let mut power = Power::new(&disk, Fuse::new(Some(2)));
        open(&mut power, 1);
        assert!(!power.fuse.is_blown());
        open(&mut power, 2);
        assert!(power.fuse.is_blown());
        open(&mut power, 3);
        let mut out = Vec::new();
        power.poll(&mut out);
        assert_eq!(out.iter().map(|done| done.tag.0).collect::<Vec<_>>(), [1, 2, 3]);
        assert!(out.iter().all(|done| done.result.is_err()));
        assert_eq!(disk.counters().crashes, 1);
    }
}

//! A deterministic in-memory disk that injects power loss, I/O errors and silent corruption.
//!
//! [`SimDisk`] is one node's device and outlives the processes that use it. [`SimDisk::handle`]
//! returns the [`Disk`] of one process. The fault model:
//!
//! - Data is stored in 512-byte sectors and 4 KiB pages. A process reads the *current* content; the
//!   *durable* content is guaranteed to survive power loss. A durable write updates both on
//!   completion, and a deferred write updates only the current content.
//! - In-flight operations complete in any order, with latencies drawn from the seed. An
//!   [`Op::Sync`] covers the writes and size changes whose completions the process had *polled*
//!   before it submitted the sync.
//! - A creation, rename or removal is durable after an [`Op::SyncDir`] of its directory that was
//!   submitted after it completed. Unsynced ones are kept or lost independently. Renames are
//!   atomic. Syncing a file makes its data durable, but not its name.
//! - On a crash ([`SimDisk::crash`]), every unsynced page and every page of an in-flight write,
//!   durable or not, is kept, dropped or torn. Each sector of a torn page independently holds the
//!   old data, the data of any unsynced write, garbage or zeros. Sizes and names are kept or
//!   dropped. [`SimDisk::crash_with`] lets the caller choose, to enumerate crash images.
//! - Killing the process ([`SimDisk::kill`]) loses no completed operation. Each in-flight operation
//!   may or may not take effect, and finishes before the next process starts, which waits for
//!   `LOCK`. Without that wait ([`SimFaults::late_us`]), the operation can overwrite the next
//!   process's data.
//! - An operation can fail, on request ([`SimDisk::fail_next`]) or at a configured rate. A failed
//!   write leaves any mix of old and new pages and sectors, and a short write leaves a prefix of
//!   its pages. A failed sync marks its pages *clean*: some are durable, some are lost, and no
//!   later sync restores the lost ones.
//! - A write can be lost or misdirected and still report success. A read can return flipped bits or
//!   data from another location. Stored bits can flip ([`SimDisk::flip_bit`]).
//! - The device has a limited capacity, and can stall. Any operation that changes the disk can be
//!   refused for lack of space, on request ([`SimDisk::refuse_after`]) or while the disk is nearly
//!   full ([`SimFaults::refusal_ppm`]).
//! - The holes of a sparse file take no space, so a write to one can find the disk full. A crash
//!   undoes every [`Op::Reserve`] that no sync has covered.
//!
//! The test driver controls time: [`SimDisk::advance`] moves the clock, and [`SimDisk::next_due`]
//! returns the next completion time. During startup, when no driver runs, [`Disk::wait`] advances
//! the clock to the next completion or its timeout. With nothing in flight and no timeout it
//! returns immediately, because it could otherwise never return.
//!
//! The same seed and calls always produce the same behavior.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fmt, io};

use parking_lot::Mutex;

use super::{Class, Completion, Disk, FileId, Layout, Op, Tag, Wake};

mod core;
mod faults;
mod file;
mod holes;
mod image;
mod random;
mod refusals;
mod volume;

use self::core::Core;
pub use faults::{OpKind, SimCounters, SimFaults};
use random::Random;
pub use refusals::Refused;
use volume::Volume;

const SECTOR_BYTES: usize = 512;
const PAGE_BYTES: usize = 4096;
const SECTORS_PER_PAGE: usize = PAGE_BYTES / SECTOR_BYTES;

/// An unsynced change that power loss may undo.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Unsynced {
    /// A 512-byte sector of a file.
    Sector {
        /// The file that contains the sector.
        path: Arc<str>,
        /// The sector's byte offset in the file.
        offset: u64,
        /// The number of unsynced writes to the sector.
        versions: usize,
        /// Whether the newest write differs from the durable data.
        changes: bool,
    },
    /// The size of a file.
    Size {
        /// The resized file.
        path: Arc<str>,
        /// The durable size in bytes.
        durable: u64,
        /// The most recently set size in bytes.
        newest: u64,
    },
    /// The creation, rename or removal of a directory entry.
    Entry {
        /// The added path or, for a removal, the removed path.
        path: Arc<str>,
    },
}

/// What power loss does to an [`Unsynced`] change. A size change survives with [`Fate::New`] or
/// [`Fate::Version`]. A directory entry change survives only with [`Fate::New`]. Any other fate
/// undoes these two kinds of change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fate {
    /// The newest unsynced state survives.
    New,
    /// The n-th unsynced write survives, counting from 0 for the oldest.
    Version(usize),
    /// The change is lost, and the durable state remains.
    Old,
    /// The sector is filled with random bytes.
    Garbage,
    /// The sector is filled with zeros.
    Zero,
}

/// A point-in-time copy of a simulated disk, including in-flight operations. Copies share pages.
#[derive(Clone)]
pub struct SimImage(Volume);

impl fmt::Debug for SimImage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SimImage").field(&self.0.paths_of_files()).finish()
    }
}

/// The submission number of an operation, unique across all processes that use a disk.
type OpNumber = u64;

/// The operations that a sync makes durable. A sync covers an operation if the process polled its
/// completion before submitting the sync.
#[derive(Clone, Debug)]
struct Covered {
    before: OpNumber,
    unpolled: BTreeSet<OpNumber>,
}

impl Covered {
    fn contains(&self, op: OpNumber) -> bool {
        op < self.before && !self.unpolled.contains(&op)
    }
}

/// The state of a simulated power loss while it is applied.
struct Crash<'a> {
    choose: &'a mut dyn FnMut(&Unsynced) -> Fate,
    random: &'a mut Random,
    counters: &'a mut SimCounters,
}

impl Crash<'_> {
    fn count_sector(&mut self, fate: Fate) {
        match fate {
            Fate::New => self.counters.sectors_kept += 1,
            Fate::Old => self.counters.sectors_dropped += 1,
            Fate::Version(_) | Fate::Garbage | Fate::Zero => self.counters.sectors_mangled += 1,
        }
    }
}

/// One node's simulated disk. Clones refer to the same disk.
#[derive(Clone)]
pub struct SimDisk {
    core: Arc<Mutex<Core>>,
}

impl fmt::Debug for SimDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let core = self.core.lock();
        f.debug_struct("SimDisk")
            .field("now_us", &core.now_us)
            .field("in_flight", &core.in_flight_ops.len())
            .field("files", &core.volume.paths_of_files())
            .finish()
    }
}

impl SimDisk {
    /// Creates an empty disk.
    pub fn new(seed: u64, faults: SimFaults) -> SimDisk {
        SimDisk { core: Arc::new(Mutex::new(Core::new(seed, faults))) }
    }

    /// Starts a new process and returns its [`Disk`]. Kills the previous process if it is still
    /// running, so its operations never complete.
    pub fn handle(&self) -> SimHandle {
        let mut core = self.core.lock();
        core.end_process();
        core.begin_process();
        SimHandle {
            core: Arc::clone(&self.core),
            process: core.process,
            waker: Arc::new(SimWaker(AtomicBool::new(false))),
            preallocates: true,
        }
    }

    /// Advances the clock to at least `now_us` and completes the operations that are due.
    pub fn advance(&self, now_us: u64) {
        self.core.lock().advance(now_us);
    }

    /// Returns the disk's clock in microseconds.
    pub fn now_us(&self) -> u64 {
        self.core.lock().now_us
    }

    /// Returns the time of the next completion in microseconds, or the current time if completions
    /// are ready to be polled.
    pub fn next_due(&self) -> Option<u64> {
        self.core.lock().next_due()
    }

    /// Returns the number of operations that are submitted and not yet complete.
    pub fn in_flight(&self) -> usize {
        self.core.lock().in_flight_ops.len()
    }

    /// Simulates power loss, with an outcome drawn from the seed and the fault rates.
    pub fn crash(&self) {
        self.core.lock().crash_seeded();
    }

    /// Simulates power loss in which every submitted change survives, even if it was in flight.
    pub fn crash_keep_all(&self) {
        self.crash_with(|_| Fate::New);
    }

    /// Simulates power loss in which only durable data survives.
    pub fn crash_drop_all(&self) {
        self.crash_with(|_| Fate::Old);
    }

    /// Simulates power loss, calling `choose` for each item of [`SimDisk::unsynced`] in order.
    pub fn crash_with(&self, mut choose: impl FnMut(&Unsynced) -> Fate) {
        self.core.lock().crash(&mut choose);
    }

    /// Returns the changes that power loss could undo now: sectors and sizes by file, then
    /// directory entries.
    pub fn unsynced(&self) -> Vec<Unsynced> {
        self.core.lock().unsynced()
    }

    /// Kills the process without power loss.
    pub fn kill(&self) {
        let mut core = self.core.lock();
        core.end_process();
        core.counters.kills += 1;
    }

    /// Returns a copy of the disk's contents and in-flight operations.
    pub fn snapshot(&self) -> SimImage {
        SimImage(self.core.lock().volume.clone())
    }

    /// Restores the disk to `image` and invalidates the current handle. If a crash follows, it
    /// decides which of the image's in-flight operations take effect.
    pub fn restore(&self, image: &SimImage) {
        let mut core = self.core.lock();
        core.forget_process();
        core.volume = image.0.clone();
    }

    /// Reseeds the random generator, to get a different outcome from the same image.
    pub fn reseed(&self, seed: u64) {
        self.core.lock().random = Random::new(seed);
    }

    /// Replaces the fault rates and latencies.
    pub fn set_faults(&self, faults: SimFaults) {
        self.core.lock().faults = faults;
    }

    /// Sets the limit on the total size of all files, in bytes.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.core.lock().faults.capacity_bytes = bytes;
    }

    /// Returns the total size of all files, less their holes, in bytes.
    pub fn used_bytes(&self) -> u64 {
        self.core.lock().volume.used_bytes()
    }

    /// Fails the next submitted operation of `kind` with `error`. An `error` of `WriteZero` causes
    /// a short write.
    pub fn fail_next(&self, kind: OpKind, error: io::ErrorKind) {
        self.core.lock().fail_after(kind, 0, error);
    }

    /// Like [`SimDisk::fail_next`], but first skips `skip` operations of `kind`.
    pub fn fail_after(&self, kind: OpKind, skip: u64, error: io::ErrorKind) {
        self.core.lock().fail_after(kind, skip, error);
    }

    /// Refuses `count` operations with `error`, after `skip` operations that could be refused. Only
    /// the first can be one whose space is [preallocated](Refused::is_preallocated).
    pub fn refuse_after(&self, skip: u64, count: u64, error: io::ErrorKind) {
        let planned = Some(refusals::Plan { skip, count, error });
        self.core.lock().refusals = refusals::Refusals { planned, first: None };
    }

    /// Ends the refusals of [`SimDisk::refuse_after`], and returns the first one.
    pub fn end_refusals(&self) -> Option<Refused> {
        std::mem::take(&mut self.core.lock().refusals).first
    }

    /// Makes the next submitted write report success without changing anything.
    pub fn lose_next_write(&self) {
        self.core.lock().inject(OpKind::Write, faults::Fault::Lost);
    }

    /// Makes the next submitted write report success but land at a random location.
    pub fn misdirect_next_write(&self) {
        self.core.lock().inject(OpKind::Write, faults::Fault::Misdirected);
    }

    /// Skips `skip` reads, then makes one read return data from a random location.
    pub fn misdirect_read_after(&self, skip: u64) {
        self.core.lock().inject_after(OpKind::Read, skip, faults::Fault::Misdirected);
    }

    /// Skips `skip` reads, then flips one to eight bits in the result of one read.
    pub fn flip_read_after(&self, skip: u64) {
        self.core.lock().inject_after(OpKind::Read, skip, faults::Fault::Flipped);
    }

    /// Fails every read of the page at `offset` of a file, until the page is rewritten or
    /// [`SimDisk::clear_unreadable_pages`] is called.
    ///
    /// Requires: the file exists, and `offset` is page-aligned.
    pub fn make_page_unreadable(&self, path: &str, offset: u64) {
        self.core.lock().make_unreadable(path, offset);
    }

    /// Returns whether an injected fault is pending for a future operation of `kind`.
    pub fn is_fault_waiting(&self, kind: OpKind) -> bool {
        self.core.lock().is_fault_waiting(kind)
    }

    /// Cancels all injected faults that have not triggered yet.
    pub fn clear_pending_faults(&self) {
        self.core.lock().clear_pending_faults();
    }

    /// Makes all unreadable pages readable again.
    pub fn clear_unreadable_pages(&self) {
        self.core.lock().clear_unreadable_pages();
    }

    /// Delays all completions until `us` microseconds from now.
    pub fn stall(&self, us: u64) {
        self.core.lock().stall(us);
    }

    /// Durably flips one bit of a file. Bit 0 is the least significant bit of the first byte.
    ///
    /// Requires: the file exists and contains the bit.
    pub fn flip_bit(&self, path: &str, bit: u64) {
        let mut core = self.core.lock();
        let file = core.file_mut(path).expect("the file exists");
        file.current.flip_bit(bit);
        if bit / 8 < file.durable.bytes() {
            file.durable.flip_bit(bit);
        }
        core.counters.flipped_bits += 1;
    }

    /// Returns a file's current content, as a process would read it.
    pub fn read_file(&self, path: &str) -> Option<Vec<u8>> {
        self.core.lock().file_mut(path).map(|file| file.current.to_vec())
    }

    /// Copies a file's current content from `offset` on to `out`, as far as the file exists.
    pub fn read_at(&self, path: &str, offset: u64, out: &mut [u8]) {
        if let Some(file) = self.core.lock().file_mut(path) {
            file.current.read(offset, out);
        }
    }

    /// Returns a file's durable content, which survives power loss if its directory entry does.
    pub fn read_durable(&self, path: &str) -> Option<Vec<u8>> {
        self.core.lock().file_mut(path).map(|file| file.durable.to_vec())
    }

    /// Durably creates or replaces a file, and creates its directory if needed.
    pub fn write_file(&self, path: &str, bytes: &[u8]) {
        self.core.lock().volume.write_durably(path, bytes);
    }

    /// Durably removes a file.
    pub fn remove_file(&self, path: &str) {
        self.core.lock().volume.remove_durably(path);
    }

    /// Sets the size of a file, durably.
    ///
    /// Requires: the file exists.
    pub fn set_len(&self, path: &str, bytes: u64) {
        let mut core = self.core.lock();
        let file = core.file_mut(path).expect("the file exists");
        file.current.set_bytes(bytes);
        file.durable.set_bytes(bytes);
    }

    /// Returns the paths of all files, sorted.
    pub fn files(&self) -> Vec<String> {
        self.core.lock().volume.paths_of_files()
    }

    /// Returns the counts of operations and injected faults so far.
    pub fn counters(&self) -> SimCounters {
        self.core.lock().counters
    }
}

/// One process's handle to a simulated disk.
pub struct SimHandle {
    core: Arc<Mutex<Core>>,
    process: u64,
    waker: Arc<SimWaker>,
    /// The answer of [`Disk::is_preallocated`].
    pub(crate) preallocates: bool,
}

struct SimWaker(AtomicBool);

impl Wake for SimWaker {
    fn wake(&self) {
        self.0.store(true, Ordering::Release);
    }
}

impl SimHandle {
    /// Returns whether this handle's process is still alive, that is, has not been killed, crashed
    /// or replaced.
    pub fn is_alive(&self) -> bool {
        self.core.lock().process == self.process
    }

    fn alive(&self) -> Option<parking_lot::MutexGuard<'_, Core>> {
        let core = self.core.lock();
        (core.process == self.process).then_some(core)
    }
}

impl Disk for SimHandle {
    fn submit(&mut self, _class: Class, tag: Tag, op: Op) {
        op.assert_aligned();
        if let Some(mut core) = self.alive() {
            core.submit(tag, op);
        }
    }

    fn poll(&mut self, out: &mut Vec<Completion>) {
        if let Some(mut core) = self.alive() {
            core.deliver(out);
        }
    }

    fn wait(&mut self, timeout: Option<Duration>) {
        if self.waker.0.swap(false, Ordering::AcqRel) {
            return;
        }
        if let Some(mut core) = self.alive() {
            core.wait(timeout);
        }
    }

    fn waker(&self) -> Arc<dyn Wake> {
        Arc::clone(&self.waker) as Arc<dyn Wake>
    }

    fn list(&mut self, dir: &str) -> io::Result<Vec<String>> {
        match self.alive() {
            Some(core) => core.volume.list(dir),
            None => Err(io::Error::other("the process that held this disk is dead")),
        }
    }

    fn backend(&self) -> &'static str {
        "simulated"
    }

    fn is_direct(&self) -> bool {
        true
    }

    fn is_preallocated(&self, _file: FileId) -> bool {
        self.preallocates
    }

    fn layout(&self, file: FileId) -> Option<Layout> {
        let core = self.alive()?;
        let file = core.volume.file(core.inode(file).ok()?);
        let has_all_blocks = file.allocated_bytes() == file.current.bytes();
        Some(Layout { has_all_blocks, written_end: file.current.written_end() })
    }

    fn unused_bytes(&self) -> Option<u64> {
        let core = self.alive()?;
        Some(core.faults.capacity_bytes?.saturating_sub(core.volume.used_bytes()))
    }
}

#[cfg(test)]
mod tests;

//! The system call backend, for systems that forbid io_uring.
//!
//! File system calls block, so this backend runs them on worker threads. Commits have dedicated
//! threads, so that they never queue behind a checkpoint. Workers take operations from one
//! `Schedule` and append completions to one list. A single, briefly held mutex protects both.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use rustix::fs::{self, AtFlags, FallocateFlags, Mode};
use rustix::io::Errno;

use super::data_dir::{self, DataDir, FileInfo, PageCache, retry};
use super::file_system::DurableBy;
use super::schedule::{Limit, Limits, Permit, Schedule};
use super::signal::Signal;
use super::transfer::{self, Descriptor};
use super::wake_flag::WakeFlag;
use super::{Class, Completion, Disk, Done, FileId, Health, Layout, Op, OpenMode, Tag, Wake, path};

/// Thread counts and I/O mode of the system call backend.
#[derive(Clone, Copy, Debug)]
pub struct SyscallOptions {
    /// The number of threads dedicated to log writes; at least 1. This is also the maximum number
    /// of concurrent log writes.
    pub commit_threads: usize,
    /// The number of threads for all operations except log writes; at least 1. With 2 or more
    /// threads, reads need not wait for bulk I/O.
    pub other_threads: usize,
    /// Whether [`Disk::wait`] executes a log write on the calling thread, if no other log write is
    /// queued or running. This saves two thread switches if the caller waits soon after submitting.
    /// Such a wait lasts as long as the write, regardless of its timeout and the waker.
    pub inline_commits: bool,
    /// Whether to bypass the page cache.
    pub page_cache: PageCache,
}

impl Default for SyscallOptions {
    fn default() -> SyscallOptions {
        SyscallOptions {
            commit_threads: 4,
            other_threads: 2,
            inline_commits: false,
            page_cache: PageCache::Avoid,
        }
    }
}

/// A [`Disk`] that makes blocking system calls on its own worker threads.
pub struct SyscallDisk {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
    inline_commits: bool,
}

impl SyscallDisk {
    /// Opens the data directory, which must exist, and starts the threads.
    pub fn open(dir: &Path, options: SyscallOptions) -> io::Result<SyscallDisk> {
        assert!(options.commit_threads > 0);
        assert!(options.other_threads > 0);
        let shared = Arc::new(Shared {
            dir: Arc::new(DataDir::open(dir, options.page_cache)?),
            files: Mutex::default(),
            state: Mutex::new(State {
                schedule: Schedule::new(limits(&options)),
                done: Vec::new(),
                is_stopping: false,
            }),
            commit_waits: Condvar::new(),
            other_waits: Condvar::new(),
            owner: Condvar::new(),
            wake_flag: WakeFlag::default(),
            completed: OnceLock::new(),
        });
        let mut disk =
            SyscallDisk { shared, threads: Vec::new(), inline_commits: options.inline_commits };
        disk.start(options.commit_threads, Lane::Commits)?;
        disk.start(options.other_threads, Lane::Others)?;
        Ok(disk)
    }

    /// Registers a signal that is raised when completions are ready; see
    /// [`AnyDisk::signal`](super::open::AnyDisk::signal).
    pub(super) fn signal(&mut self, completed: Signal) -> io::Result<()> {
        assert!(!self.inline_commits, "inline commits require the owner to call `wait`");
        self.shared.completed.set(completed).map_err(|_| Errno::BUSY.into())
    }

    pub(super) fn dir(&self) -> &Arc<DataDir> {
        &self.shared.dir
    }

    pub(super) fn descriptor(&self, file: FileId) -> io::Result<Arc<dyn Descriptor>> {
        Ok(self.shared.file(file)?)
    }

    fn start(&mut self, threads: usize, lane: Lane) -> io::Result<()> {
        for number in 0..threads {
            let shared = Arc::clone(&self.shared);
            let name = format!("disk-{}-{number}", lane.name());
            let thread = std::thread::Builder::new().name(name).spawn(move || shared.work(lane))?;
            self.threads.push(thread);
        }
        Ok(())
    }
}

impl Disk for SyscallDisk {
    fn submit(&mut self, class: Class, tag: Tag, op: Op) {
        op.assert_aligned();
        let mut state = self.shared.state.lock();
        state.schedule.push(class, op.device_bytes(class), (tag, op));
        // With `inline_commits`, a single queued log write is left for the caller to execute in its
        // next `wait`. If a second write arrives, a worker takes the first one, and the caller
        // executes the second.
        let is_left_to_owner = self.inline_commits && state.schedule.is_lone_commit();
        drop(state);
        match class {
            Class::Commit if is_left_to_owner => false,
            Class::Commit => self.shared.commit_waits.notify_one(),
            Class::Read
            | Class::Growth
            | Class::CatchUp
            | Class::Cleaning
            | Class::Checkpoint
            | Class::Background
            | Class::Scrub => self.shared.other_waits.notify_one(),
        };
    }

    fn poll(&mut self, out: &mut Vec<Completion>) {
        out.append(&mut self.shared.state.lock().done);
    }

    fn wait(&mut self, timeout: Option<Duration>) {
        let shared = &self.shared;
        let mut state = shared.state.lock();
        if !shared.wake_flag.arm() {
            return;
        }
        if self.inline_commits
            && state.done.is_empty()
            && let Some((permit, (tag, op))) = state.schedule.next_commit()
        {
            drop(state);
            let result = shared.execute(op, permit.read_bytes_max());
            shared.finish(permit, Completion { tag, result });
            shared.wake_flag.disarm();
            return;
        }
        while state.done.is_empty() && !shared.wake_flag.is_notified() {
            match timeout {
                None => shared.owner.wait(&mut state),
                Some(timeout) => {
                    if shared.owner.wait_for(&mut state, timeout).timed_out() {
                        break;
                    }
                }
            }
        }
        shared.wake_flag.disarm();
    }

    fn waker(&self) -> Arc<dyn Wake> {
        Arc::clone(&self.shared) as Arc<dyn Wake>
    }

    fn list(&mut self, dir: &str) -> io::Result<Vec<String>> {
        self.shared.dir.list(dir)
    }

    fn backend(&self) -> &'static str {
        "syscall"
    }

    fn is_direct(&self) -> bool {
        self.shared.dir.is_direct()
    }

    fn is_preallocated(&self, file: FileId) -> bool {
        self.shared
            .file(file)
            .is_ok_and(|file| data_dir::is_preallocated(&file.fd, file.durable_by))
    }

    fn layout(&self, file: FileId) -> Option<Layout> {
        Layout::of(&self.shared.file(file).ok()?.fd)
    }

    fn free_bytes(&self) -> Option<u64> {
        self.shared.dir.free_bytes()
    }

    fn unused_bytes(&self) -> Option<u64> {
        self.shared.dir.unused_bytes()
    }

    fn health(&self) -> Health {
        self.shared.dir.health()
    }
}

impl Drop for SyscallDisk {
    /// Waits for running operations, so that no file is accessed after the disk is dropped.
    fn drop(&mut self) {
        let queued = {
            let mut state = self.shared.state.lock();
            state.is_stopping = true;
            state.schedule.take_queued()
        };
        drop(queued);
        self.shared.commit_waits.notify_all();
        self.shared.other_waits.notify_all();
        for thread in self.threads.drain(..) {
            // A worker that panicked has already printed its message.
            drop(thread.join());
        }
    }
}

/// Derives the I/O scheduler's limits from the thread counts. Each commit thread allows one
/// concurrent log write. If there are at least two threads for other I/O, one of them is reserved
/// for reads.
fn limits(options: &SyscallOptions) -> Limits {
    let others = options.other_threads;
    let bulk = others.saturating_sub(1).max(1);
    Limits {
        of_class: [
            Limit::new(options.commit_threads, usize::MAX),
            Limit::new(others, 1 << 20),
            // The limits of the bulk I/O classes, in order: growth, catch-up, garbage collection,
            // checkpoint, background, scrub.
            Limit::new(1, 512 << 10),
            Limit::new(bulk, 512 << 10),
            Limit::new(bulk, 512 << 10),
            Limit::new(bulk, 512 << 10),
            Limit::new(1, 512 << 10),
            Limit::new(1, 256 << 10),
        ],
        bulk: Limit::new(bulk, 1 << 20),
    }
}

#[derive(Clone, Copy)]
enum Lane {
    Commits,
    Others,
}

impl Lane {
    fn name(self) -> &'static str {
        match self {
            Lane::Commits => "commit",
            Lane::Others => "other",
        }
    }
}

struct State {
    schedule: Schedule<(Tag, Op)>,
    done: Vec<Completion>,
    is_stopping: bool,
}

#[derive(Default)]
struct Files {
    open: BTreeMap<FileId, Arc<OpenFile>>,
    opened: u32,
}

struct OpenFile {
    fd: OwnedFd,
    durable_by: DurableBy,
}

impl Descriptor for OpenFile {
    fn fd(&self) -> &OwnedFd {
        &self.fd
    }

    fn durable_by(&self) -> DurableBy {
        self.durable_by
    }
}

struct Shared {
    dir: Arc<DataDir>,
    files: Mutex<Files>,
    state: Mutex<State>,
    commit_waits: Condvar,
    other_waits: Condvar,
    owner: Condvar,
    wake_flag: WakeFlag,
    completed: OnceLock<Signal>,
}

impl Wake for Shared {
    fn wake(&self) {
        if self.wake_flag.notify() {
            // The thread in `wait` holds the state lock from the moment it checks the wake flag
            // until it sleeps. Taking that lock here prevents a lost wake-up.
            drop(self.state.lock());
            self.owner.notify_one();
        }
    }
}

impl Shared {
    /// Runs a worker thread until the disk is dropped.
    fn work(&self, lane: Lane) {
        while let Some((permit, tag, op)) = self.next(lane) {
            let result = self.execute(op, permit.read_bytes_max());
            self.finish(permit, Completion { tag, result });
        }
    }

    /// Blocks until an operation can start. Returns `None` when the disk is being dropped.
    fn next(&self, lane: Lane) -> Option<(Permit, Tag, Op)> {
        let mut state = self.state.lock();
        loop {
            if state.is_stopping {
                return None;
            }
            let (next, waits) = match lane {
                Lane::Commits => (state.schedule.next_commit(), &self.commit_waits),
                Lane::Others => (state.schedule.next_other(), &self.other_waits),
            };
            if let Some((permit, (tag, op))) = next {
                return Some((permit, tag, op));
            }
            waits.wait(&mut state);
        }
    }

    /// Publishes a completion and wakes the thread that sleeps in `wait`, if any.
    ///
    /// This completion may let a queued operation start. The calling worker runs that operation
    /// itself, so no other worker needs waking.
    fn finish(&self, permit: Permit, completion: Completion) {
        self.dir.ended(&completion.result);
        let mut state = self.state.lock();
        state.schedule.finished(permit);
        state.done.push(completion);
        self.owner.notify_one();
        let is_first = state.done.len() == 1;
        drop(state);
        if is_first && let Some(completed) = self.completed.get() {
            completed.raise();
        }
    }

    fn execute(&self, op: Op, read_bytes_max: usize) -> io::Result<Done> {
        self.dir.begin(&op)?;
        match op {
            Op::Open { path, mode } => self.open_file(&path, mode),
            Op::Close { file } => self.close_file(file),
            Op::Allocate { file, bytes } => allocate(&self.dir, &*self.file(file)?, bytes),
            Op::Reserve { file, offset, bytes } => {
                let file = self.file(file)?;
                nothing(retry(|| fs::fallocate(&file.fd, FallocateFlags::empty(), offset, bytes)))
            }
            Op::Write { file, offset, buf, sync } => {
                transfer::write(&self.dir, &*self.file(file)?, offset, buf.as_slice(), sync)
            }
            Op::Read { file, offset, buf } => {
                transfer::read(&*self.file(file)?, offset, buf, read_bytes_max)
            }
            Op::Sync { file } => nothing(fs::fdatasync(&self.file(file)?.fd)),
            Op::SyncDir { path } => self.sync_dir(&path),
            Op::Rename { from, to } => self.rename(&from, &to),
            Op::Remove { path } => self.remove(&path),
            Op::MakeDir { path } => self.make_dir(&path),
        }
    }

    fn open_file(&self, path: &str, mode: OpenMode) -> io::Result<Done> {
        path::check_file(path)?;
        let (fd, direct) = self.open_with_fallback(path, mode)?;
        let FileInfo { bytes, durable_by } = self.dir.file_info(&fd, direct)?;
        if !direct {
            // Drop cached pages: data that an earlier process wrote may never have reached the
            // device (pitfall P5).
            retry(|| fs::fadvise(&fd, 0, None, fs::Advice::DontNeed))?;
        }
        self.dir.opened(path, &fd)?;
        let mut files = self.files.lock();
        let file = FileId(files.opened);
        files.opened = files.opened.checked_add(1).expect("a process opens fewer than 2^32 files");
        files.open.insert(file, Arc::new(OpenFile { fd, durable_by }));
        Ok(Done::Opened { file, bytes })
    }

    fn open_with_fallback(&self, path: &str, mode: OpenMode) -> io::Result<(OwnedFd, bool)> {
        let open = |flags| loop {
            match retry(|| fs::openat(&self.dir.root, path, flags, data_dir::FILE_MODE)) {
                Err(errno) if self.dir.makes_room_to_create(path, errno) => {}
                opened => break opened,
            }
        };
        let direct = self.dir.is_direct();
        let opened = match open(data_dir::open_flags(mode, direct)) {
            Err(errno) if direct && data_dir::is_direct_unsupported(errno) => {
                open(data_dir::reopen_flags(mode)).map(|fd| (fd, false))
            }
            opened => opened.map(|fd| (fd, direct)),
        };
        opened.map_err(|errno| self.dir.open_failed(path, mode, errno))
    }

    fn close_file(&self, file: FileId) -> io::Result<Done> {
        let closed =
            self.files.lock().open.remove(&file).ok_or_else(|| data_dir::not_open(file))?;
        self.dir.closing(&closed.fd);
        // Close outside the lock: the last close of a removed file frees its blocks, which is slow.
        drop(closed);
        Ok(Done::Nothing)
    }

    fn file(&self, file: FileId) -> io::Result<Arc<OpenFile>> {
        self.files.lock().open.get(&file).cloned().ok_or_else(|| data_dir::not_open(file))
    }

    fn sync_dir(&self, path: &str) -> io::Result<Done> {
        path::check_dir(path)?;
        let name = data_dir::dir_name(path);
        let dir = match self.dir.directory(name) {
            Some(dir) => dir,
            None => self.dir.keep_directory(name, self.open_dir(name)?)?,
        };
        nothing(fs::fsync(&dir))
    }

    fn open_dir(&self, name: &str) -> io::Result<OwnedFd> {
        retry(|| fs::openat(&self.dir.root, name, data_dir::DIR_FLAGS, Mode::empty()))
            .map_err(|errno| self.dir.directory_error(name, errno))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<Done> {
        path::check_file(from)?;
        path::check_file(to)?;
        while let Err(errno) = retry(|| fs::renameat(&self.dir.root, from, &self.dir.root, to)) {
            if !self.dir.makes_room_to_rename(from, to, errno) {
                return Err(errno.into());
            }
        }
        self.dir.expected.renamed(from, to);
        Ok(Done::Nothing)
    }

    fn remove(&self, path: &str) -> io::Result<Done> {
        path::check_file(path)?;
        retry(|| fs::unlinkat(&self.dir.root, path, AtFlags::empty()))?;
        self.dir.expected.removed(path);
        Ok(Done::Nothing)
    }

    fn make_dir(&self, path: &str) -> io::Result<Done> {
        path::check_file(path)?;
        match retry(|| fs::mkdirat(&self.dir.root, path, data_dir::DIR_MODE)) {
            Err(Errno::EXIST) => drop(self.open_dir(path)?),
            made => made?,
        }
        self.dir.disable_copy_on_write(path);
        Ok(Done::Nothing)
    }
}

fn nothing<T>(result: rustix::io::Result<T>) -> io::Result<Done> {
    result?;
    Ok(Done::Nothing)
}

/// Reserves `bytes` of space and sets the file size. Sets the size even if `fallocate` is
/// unsupported.
fn allocate(dir: &DataDir, file: &OpenFile, bytes: u64) -> io::Result<Done> {
    let start = data_dir::unallocated_start(&file.fd, bytes)?;
    let added = bytes - start;
    let mut is_reserved = added == 0;
    while !is_reserved {
        match retry(|| fs::fallocate(&file.fd, FallocateFlags::empty(), start, added)) {
            Ok(()) | Err(Errno::OPNOTSUPP) => is_reserved = true,
            Err(errno) if dir.makes_room_to_extend(&file.fd, added, errno) => {}
            Err(errno) => return Err(errno.into()),
        }
    }
    if data_dir::file_bytes(&file.fd)? != bytes {
        retry(|| fs::ftruncate(&file.fd, bytes))?;
    }
    Ok(Done::Nothing)
}

#[cfg(test)]
mod tests;

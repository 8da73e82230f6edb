//! Conformance tests for `Disk`, run on each backend with and without the page cache, and on the
//! simulated disk.

use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use engine::buffer::{AlignedBuf, FramePool};
use engine::disk::open::{Backend, open_disk};
use engine::disk::simulated::{SimDisk, SimFaults};
use engine::disk::syscall::{SyscallDisk, SyscallOptions};
use engine::disk::uring::{UringDisk, UringOptions};
use engine::disk::{
    Class, Completion, Disk, Done, FileId, Op, OpenMode, PageCache, Tag, WriteBuf, WriteSync,
};
use kit::small_disk::SmallDisk;
use kit::wait::Deadline;
use kit::{Capability, require};
use tempfile::TempDir;

const PAGE: usize = 4096;

type AnyDisk = Box<dyn Disk + Send>;

/// A disk and its directory, with helpers that run one operation at a time.
struct Fixture {
    disk: AnyDisk,
    dir: TempDir,
    tags: u64,
    _deadline: Deadline,
}

impl Fixture {
    fn new(make: fn(&Path) -> io::Result<AnyDisk>) -> Fixture {
        let dir = tempfile::tempdir().unwrap();
        Fixture { disk: make(dir.path()).unwrap(), dir, tags: 0, _deadline: Deadline::start() }
    }

    fn submit(&mut self, class: Class, op: Op) -> Tag {
        let tag = Tag(self.tags);
        self.tags += 1;
        self.disk.submit(class, tag, op);
        tag
    }

    fn collect(&mut self, count: usize) -> Vec<Completion> {
        let mut out = Vec::new();
        while out.len() < count {
            self.disk.wait(None);
            self.disk.poll(&mut out);
        }
        assert_eq!(out.len(), count);
        out
    }

    fn run(&mut self, op: Op) -> io::Result<Done> {
        let tag = self.submit(Class::Commit, op);
        let end = self.collect(1).remove(0);
        assert_eq!(end.tag, tag);
        end.result
    }

    fn try_open(&mut self, path: &str, mode: OpenMode) -> io::Result<(FileId, u64)> {
        match self.run(Op::Open { path: path.to_owned(), mode })? {
            Done::Opened { file, bytes } => Ok((file, bytes)),
            other @ (Done::Read { .. } | Done::Nothing) => panic!("{other:?}"),
        }
    }

    fn create(&mut self, path: &str) -> FileId {
        let (file, bytes) = self.try_open(path, OpenMode::CreateNew).unwrap();
        assert_eq!(bytes, 0);
        file
    }

    fn write(&mut self, file: FileId, page: usize, byte: u8) {
        self.run(write(file, page, byte, WriteSync::Durable)).unwrap();
    }

    fn read(&mut self, file: FileId, page: usize, pages: usize) -> Vec<u8> {
        let buf = AlignedBuf::zeroed(pages * PAGE);
        let offset = (page * PAGE) as u64;
        match self.run(Op::Read { file, offset, buf }).unwrap() {
            Done::Read { buf, read } => buf.as_slice()[..read].to_vec(),
            other @ (Done::Opened { .. } | Done::Nothing) => panic!("{other:?}"),
        }
    }

    fn kind_of(&mut self, op: Op) -> ErrorKind {
        self.run(op).unwrap_err().kind()
    }
}

fn filled(pages: usize, byte: u8) -> WriteBuf {
    let mut buf = AlignedBuf::zeroed(pages * PAGE);
    buf.as_mut_slice().fill(byte);
    WriteBuf::Owned(Arc::new(buf))
}

fn write(file: FileId, page: usize, byte: u8, sync: WriteSync) -> Op {
    Op::Write { file, offset: (page * PAGE) as u64, buf: filled(1, byte), sync }
}

fn written_bytes_are_read_back(mut fixture: Fixture) {
    let file = fixture.create("a");
    fixture.write(file, 0, 7);
    fixture.run(write(file, 1, 8, WriteSync::Deferred)).unwrap();
    fixture.run(Op::Sync { file }).unwrap();
    let pool = FramePool::default();
    let mut buf = pool.take(2 * PAGE);
    buf.as_mut_slice().fill(9);
    let frame = WriteBuf::Frame(pool.freeze(buf, 2 * PAGE));
    let op = Op::Write { file, offset: 2 * PAGE as u64, buf: frame, sync: WriteSync::Durable };
    fixture.run(op).unwrap();
    let expected = [vec![7; PAGE], vec![8; PAGE], vec![9; 2 * PAGE]].concat();
    assert_eq!(fixture.read(file, 0, 4), expected);
    let (again, bytes) = fixture.try_open("a", OpenMode::Existing).unwrap();
    assert_eq!(bytes, 4 * PAGE as u64);
    assert_eq!(fixture.read(again, 0, 4), expected);
}

fn each_concurrent_operation_completes_once(mut fixture: Fixture) {
    const COUNT: usize = 300;
    let file = fixture.create("a");
    let classes = [
        Class::Commit,
        Class::Read,
        Class::CatchUp,
        Class::Cleaning,
        Class::Checkpoint,
        Class::Background,
        Class::Scrub,
    ];
    let mut expected = Vec::new();
    for page in 0..COUNT {
        let class = classes[page % classes.len()];
        let byte = u8::try_from(page % 251).unwrap();
        expected.push(fixture.submit(class, write(file, page, byte, WriteSync::Durable)));
    }
    let mut ends = fixture.collect(COUNT);
    assert!(ends.iter().all(|end| end.result.is_ok()));
    ends.sort_by_key(|end| end.tag);
    assert_eq!(ends.iter().map(|end| end.tag).collect::<Vec<_>>(), expected);
    for (page, bytes) in fixture.read(file, 0, COUNT).chunks(PAGE).enumerate() {
        assert!(bytes.iter().all(|byte| usize::from(*byte) == page % 251), "page {page}");
    }
}

fn read_past_end_is_short(mut fixture: Fixture) {
    let file = fixture.create("a");
    fixture.write(file, 0, 1);
    fixture.write(file, 1, 2);
    assert_eq!(fixture.read(file, 1, 4), [2; PAGE]);
    assert_eq!(fixture.read(file, 2, 1), []);
    assert_eq!(fixture.read(file, 80, 1), []);
}

fn open_enforces_its_mode(mut fixture: Fixture) {
    let error = fixture.try_open("a", OpenMode::Existing).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::NotFound);
    fixture.create("a");
    let error = fixture.try_open("a", OpenMode::CreateNew).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::AlreadyExists);
    fixture.try_open("a", OpenMode::Existing).unwrap();
    let error = fixture.try_open("none/a", OpenMode::CreateNew).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::NotFound);
}

fn allocate_grows_and_shrinks_file(mut fixture: Fixture) {
    let file = fixture.create("a");
    for pages in [16, 3, 5, 0, 1] {
        let bytes = (pages * PAGE) as u64;
        fixture.run(Op::Allocate { file, bytes }).unwrap();
        fixture.run(Op::Sync { file }).unwrap();
        assert_eq!(fixture.try_open("a", OpenMode::Existing).unwrap().1, bytes);
    }
    assert_eq!(fixture.read(file, 0, 2), [0; PAGE]);
}

/// A sparse file would need new blocks for each write, which fails on a full disk.
#[test]
fn sparse_file_does_not_count_as_preallocated() {
    let make = |dir: &Path| Ok(Box::new(open_disk(dir, Backend::Auto).unwrap().0) as AnyDisk);
    let mut fixture = Fixture::new(make);
    let sparse = std::fs::File::create(fixture.dir.path().join("a")).unwrap();
    sparse.set_len(1 << 20).unwrap();
    let (file, _) = fixture.try_open("a", OpenMode::Existing).unwrap();
    assert!(!fixture.disk.is_preallocated(file));
}

fn files_are_created_renamed_listed_and_removed(mut fixture: Fixture) {
    fixture.run(Op::MakeDir { path: "seg".to_owned() }).unwrap();
    fixture.run(Op::MakeDir { path: "seg".to_owned() }).unwrap();
    fixture.run(Op::SyncDir { path: String::new() }).unwrap();
    for (name, byte) in [("seg/a", 1), ("seg/b", 2), ("seg/c", 3)] {
        let file = fixture.create(name);
        fixture.write(file, 0, byte);
        fixture.run(Op::Close { file }).unwrap();
    }
    fixture.run(Op::Rename { from: "seg/a".to_owned(), to: "seg/b".to_owned() }).unwrap();
    fixture.run(Op::Remove { path: "seg/c".to_owned() }).unwrap();
    fixture.run(Op::SyncDir { path: "seg".to_owned() }).unwrap();
    assert_eq!(fixture.disk.list("seg").unwrap(), ["b"]);
    assert_eq!(fixture.disk.list("").unwrap(), ["seg"]);
    let (file, _) = fixture.try_open("seg/b", OpenMode::Existing).unwrap();
    assert_eq!(fixture.read(file, 0, 1), [1; PAGE]);
    assert_eq!(fixture.disk.list("none").unwrap_err().kind(), ErrorKind::NotFound);
}

fn missing_path_is_not_found(mut fixture: Fixture) {
    let (from, to) = ("none".to_owned(), "other".to_owned());
    assert_eq!(fixture.kind_of(Op::Rename { from, to }), ErrorKind::NotFound);
    assert_eq!(fixture.kind_of(Op::Remove { path: "none".to_owned() }), ErrorKind::NotFound);
    assert_eq!(fixture.kind_of(Op::SyncDir { path: "none".to_owned() }), ErrorKind::NotFound);
    fixture.create("file");
    assert_eq!(fixture.kind_of(Op::MakeDir { path: "file".to_owned() }), ErrorKind::NotADirectory);
}

fn paths_outside_directory_are_rejected(mut fixture: Fixture) {
    let bad = || "../x".to_owned();
    let mode = OpenMode::CreateNew;
    for op in [
        Op::Open { path: bad(), mode },
        Op::Open { path: "/x".to_owned(), mode },
        Op::Open { path: "a/b/c".to_owned(), mode },
        Op::MakeDir { path: bad() },
        Op::Rename { from: "a".to_owned(), to: bad() },
    ] {
        let shown = format!("{op:?}");
        let kind = fixture.kind_of(op);
        assert!(matches!(kind, ErrorKind::InvalidInput | ErrorKind::NotFound), "{shown}: {kind}");
    }
    assert_eq!(fixture.disk.list("").unwrap(), Vec::<String>::new());
}

fn closed_file_id_is_invalid_and_not_reused(mut fixture: Fixture) {
    let file = fixture.create("a");
    fixture.run(Op::Close { file }).unwrap();
    for op in [
        Op::Close { file },
        Op::Sync { file },
        Op::Allocate { file, bytes: 0 },
        Op::Read { file, offset: 0, buf: AlignedBuf::zeroed(PAGE) },
        write(file, 0, 1, WriteSync::Durable),
    ] {
        assert_eq!(fixture.kind_of(op), ErrorKind::InvalidInput);
    }
    let (again, _) = fixture.try_open("a", OpenMode::Existing).unwrap();
    assert_ne!(again, file);
}

fn many_files_can_be_created_and_removed(mut fixture: Fixture) {
    for round in 0..1_500_u32 {
        let file = fixture.create("a");
        if round % 100 == 0 {
            fixture.write(file, 0, 1);
        }
        fixture.run(Op::Close { file }).unwrap();
        fixture.run(Op::Remove { path: "a".to_owned() }).unwrap();
    }
    assert_eq!(fixture.disk.list("").unwrap(), Vec::<String>::new());
}

fn wake_before_wait_is_not_lost(mut fixture: Fixture) {
    let waker = fixture.disk.waker();
    for timeout in [None, Some(Duration::MAX), None] {
        waker.wake();
        waker.wake();
        fixture.disk.wait(timeout);
    }
}

/// In each of 2,000 rounds, the waiting thread can continue only after a wake-up.
fn wake_from_another_thread_interrupts_wait(mut fixture: Fixture) {
    const ROUNDS: u64 = 2_000;
    let waker = fixture.disk.waker();
    let wake_count = Arc::new(AtomicU64::new(0));
    let (answer, answered) = mpsc::channel();
    let waking_thread = std::thread::spawn({
        let wake_count = Arc::clone(&wake_count);
        move || {
            for _ in 0..ROUNDS {
                wake_count.fetch_add(1, Ordering::Release);
                waker.wake();
                answered.recv().unwrap();
            }
        }
    });
    for round in 1..=ROUNDS {
        while wake_count.load(Ordering::Acquire) < round {
            fixture.disk.wait(None);
        }
        answer.send(()).unwrap();
    }
    waking_thread.join().unwrap();
}

/// Concurrent wake-ups and completions must not mask each other.
fn writes_complete_during_concurrent_wakes(mut fixture: Fixture) {
    let file = fixture.create("a");
    let waker = fixture.disk.waker();
    let (stop, stopped) = mpsc::channel::<()>();
    let waking_thread = std::thread::spawn(move || {
        while stopped.try_recv() == Err(mpsc::TryRecvError::Empty) {
            waker.wake();
            std::thread::yield_now();
        }
    });
    for page in 0..300 {
        fixture.write(file, page, 5);
    }
    drop(stop);
    waking_thread.join().unwrap();
    assert_eq!(fixture.read(file, 0, 300), vec![5; 300 * PAGE]);
}

/// Runs long enough for completions to arrive at every point of the polling loop.
fn completions_racing_with_poll_are_not_lost(mut fixture: Fixture) {
    const INFLIGHT: usize = 4;
    const COUNT: usize = 3_000;
    let file = fixture.create("a");
    let bytes = (INFLIGHT * PAGE) as u64;
    fixture.run(Op::Allocate { file, bytes }).unwrap();
    let buf = filled(1, 1);
    let mut left = COUNT;
    let write = |tag: u64| Op::Write {
        file,
        offset: tag * PAGE as u64,
        buf: buf.clone(),
        sync: WriteSync::Deferred,
    };
    for tag in 0..INFLIGHT as u64 {
        fixture.disk.submit(Class::Commit, Tag(tag), write(tag));
    }
    let (mut ends, mut seen) = (Vec::new(), 0);
    while seen < COUNT + INFLIGHT {
        fixture.disk.wait(None);
        fixture.disk.poll(&mut ends);
        for end in ends.drain(..) {
            end.result.unwrap();
            seen += 1;
            if left > 0 {
                left -= 1;
                fixture.disk.submit(Class::Commit, end.tag, write(end.tag.0));
            }
        }
    }
}

fn wait_returns_on_timeout(mut fixture: Fixture) {
    fixture.disk.wait(Some(Duration::from_millis(2)));
    fixture.disk.wait(Some(Duration::ZERO));
    let mut out = Vec::new();
    fixture.disk.poll(&mut out);
    assert!(out.is_empty());
}

fn idle_disk_can_move_to_another_thread(mut fixture: Fixture) {
    let file = fixture.create("a");
    fixture.write(file, 0, 1);
    let mut fixture = std::thread::spawn(move || {
        fixture.write(file, 1, 2);
        fixture.submit(Class::Commit, write(file, 2, 3, WriteSync::Durable));
        fixture
    })
    .join()
    .unwrap();
    // The other thread queued the write but never polled, so the write starts on this thread.
    fixture.collect(1).remove(0).result.unwrap();
    let expected = [[1; PAGE], [2; PAGE], [3; PAGE]].concat();
    assert_eq!(fixture.read(file, 0, 4), expected);
}

fn dropped_disk_leaves_no_partial_writes(mut fixture: Fixture) {
    let file = fixture.create("a");
    fixture.run(Op::Allocate { file, bytes: 64 * PAGE as u64 }).unwrap();
    for page in 0..64 {
        fixture.submit(Class::Commit, write(file, page, 1, WriteSync::Durable));
        fixture
            .submit(Class::Read, Op::Read { file, offset: 0, buf: AlignedBuf::zeroed(64 * PAGE) });
    }
    fixture.disk.poll(&mut Vec::new());
    let Fixture { disk, dir, .. } = fixture;
    drop(disk);
    // The simulated disk creates no real files.
    let Ok(bytes) = std::fs::read(dir.path().join("a")) else { return };
    for page in bytes.chunks(PAGE) {
        assert!(page == [0; PAGE] || page == [1; PAGE]);
    }
    assert_eq!(bytes.len(), 64 * PAGE);
}

macro_rules! suite {
    ($backend:ident, $make:expr $(, $needs:expr)?) => {
        mod $backend {
            use super::*;
            const NEEDS: &[Capability] = &[$($needs)?];
            suite!(@tests $make;
                written_bytes_are_read_back
                each_concurrent_operation_completes_once
                read_past_end_is_short
                open_enforces_its_mode
                allocate_grows_and_shrinks_file
                files_are_created_renamed_listed_and_removed
                missing_path_is_not_found
                paths_outside_directory_are_rejected
                closed_file_id_is_invalid_and_not_reused
                many_files_can_be_created_and_removed
                wake_before_wait_is_not_lost
                wake_from_another_thread_interrupts_wait
                writes_complete_during_concurrent_wakes
                completions_racing_with_poll_are_not_lost
                wait_returns_on_timeout
                idle_disk_can_move_to_another_thread
                dropped_disk_leaves_no_partial_writes
            );
        }
    };
    (@tests $make:expr; $($name:ident)*) => {
        $(
            #[test]
            fn $name() {
                if NEEDS.iter().copied().all(require) {
                    super::$name(Fixture::new($make));
                }
            }
        )*
    };
}

fn uring(dir: &Path, page_cache: PageCache) -> io::Result<AnyDisk> {
    Ok(Box::new(UringDisk::open(dir, UringOptions { page_cache })?))
}

fn syscall(dir: &Path, page_cache: PageCache) -> io::Result<AnyDisk> {
    let options = SyscallOptions { page_cache, ..SyscallOptions::default() };
    Ok(Box::new(SyscallDisk::open(dir, options)?))
}

/// The constructors of the real backends that this machine can run.
fn real_backends() -> Vec<fn(&Path, PageCache) -> io::Result<AnyDisk>> {
    if require(Capability::IoUring) { vec![uring, syscall] } else { vec![syscall] }
}

fn syscall_inline(dir: &Path) -> io::Result<AnyDisk> {
    let options = SyscallOptions { inline_commits: true, ..SyscallOptions::default() };
    Ok(Box::new(SyscallDisk::open(dir, options)?))
}

suite!(uring_direct, |dir| uring(dir, PageCache::Avoid), Capability::IoUring);
suite!(uring_buffered, |dir| uring(dir, PageCache::Use), Capability::IoUring);
suite!(syscall_direct, |dir| syscall(dir, PageCache::Avoid));
suite!(syscall_buffered, |dir| syscall(dir, PageCache::Use));
suite!(syscall_inline_commits, syscall_inline);
suite!(simulated, |_| Ok(Box::new(SimDisk::new(1, SimFaults::none()).handle())));

#[test]
fn files_are_owner_only_and_symlinks_are_not_followed() {
    use std::os::unix::fs::symlink;
    for make in real_backends() {
        let dir = tempfile::tempdir().unwrap();
        let disk = make(dir.path(), PageCache::Avoid).unwrap();
        let mut fixture = Fixture { disk, dir, tags: 0, _deadline: Deadline::start() };
        fixture.create("a");
        let mode = fixture.dir.path().join("a").metadata().unwrap().mode();
        assert_eq!(mode & 0o777, 0o600);
        symlink("a", fixture.dir.path().join("link")).unwrap();
        fixture.try_open("link", OpenMode::Existing).unwrap_err();
    }
}

#[test]
fn disk_reports_backend_and_direct_io() {
    let dir = tempfile::tempdir().unwrap();
    let disk = syscall(dir.path(), PageCache::Use).unwrap();
    assert_eq!((disk.backend(), disk.is_direct()), ("syscall", false));
    if require(Capability::IoUring) {
        let disk = uring(dir.path(), PageCache::Use).unwrap();
        assert_eq!((disk.backend(), disk.is_direct()), ("uring", false));
    }
}

#[test]
fn disk_works_on_another_thread_after_may_move() {
    let _deadline = kit::wait::Deadline::start();
    for make in real_backends() {
        let dir = tempfile::tempdir().unwrap();
        let mut disk = make(dir.path(), PageCache::Avoid).unwrap();
        for number in 0..2_u64 {
            let path = format!("file-{number}");
            disk = thread::spawn(move || {
                let op = Op::Open { path, mode: OpenMode::CreateNew };
                disk.submit(Class::Background, Tag(number), op);
                let mut out = Vec::new();
                while out.is_empty() || !disk.may_move() {
                    disk.poll(&mut out);
                    disk.wait(Some(Duration::from_millis(1)));
                }
                assert!(out.iter().all(|end| end.result.is_ok()), "{out:?}");
                disk
            })
            .join()
            .unwrap();
        }
    }
}

/// Regression: with deferred completions, io_uring sometimes raised no signal for operations that
/// completed together.
#[test]
fn signal_is_raised_for_every_completion() {
    use engine::disk::open::{Backend, open_disk};
    use engine::disk::signal::Signal;
    use rustix::event::{Timespec, epoll};

    let cases = [(Backend::Auto, false), (Backend::Auto, true), (Backend::Syscall, false)];
    for (backend, is_own_signal) in cases {
        let dir = tempfile::tempdir().unwrap();
        let (mut disk, _) = open_disk(dir.path(), backend).unwrap();
        let signal = if is_own_signal { Signal::new() } else { disk.completion_signal() }.unwrap();
        if is_own_signal {
            disk.signal(signal.clone()).unwrap();
        }
        let edges = epoll::create(epoll::CreateFlags::CLOEXEC).unwrap();
        let flags = epoll::EventFlags::IN | epoll::EventFlags::ET;
        let mut events = [epoll::Event { flags, data: epoll::EventData::new_u64(0) }];
        epoll::add(&edges, &signal, events[0].data, flags).unwrap();
        let mut fixture =
            Fixture { disk: Box::new(disk), dir, tags: 0, _deadline: Deadline::start() };
        let file = fixture.create("a");
        // Submit 1 to 49 syncs at a time. The higher counts exceed the backend's queue depth, so
        // some operations wait in its queue.
        for at_once in 1..50 {
            for _ in 0..at_once {
                fixture.submit(Class::Commit, Op::Sync { file });
            }
            let mut out = Vec::new();
            while out.len() < at_once {
                let before = out.len();
                fixture.disk.poll(&mut out);
                if out.len() == before {
                    let timeout = Timespec { tv_sec: 60, tv_nsec: 0 };
                    assert_ne!(epoll::wait(&edges, &mut events, Some(&timeout)), Ok(0));
                }
            }
        }
    }
}

/// Regression: XFS demands free space for the whole range of an `fallocate`, so a checkpoint that was
/// larger than the free space could not trim or extend the file that was reserved for it.
#[test]
fn resizing_a_file_on_xfs_needs_space_only_for_the_added_bytes() {
    let Some(xfs) = SmallDisk::format(320 << 20, ("mkfs.xfs", &[]), &[]) else { return };
    for backend in [Backend::Auto, Backend::Syscall] {
        let dir = tempfile::tempdir_in(xfs.path()).unwrap();
        let disk = Box::new(open_disk(dir.path(), backend).unwrap().0);
        let mut fixture = Fixture { disk, dir, tags: 0, _deadline: Deadline::start() };
        let file = fixture.create("file");
        for bytes in [180, 190, 190, 150, 0].map(|mib| mib << 20) {
            fixture.run(Op::Allocate { file, bytes }).unwrap();
            let found = std::fs::metadata(fixture.dir.path().join("file")).unwrap();
            assert!(found.len() == bytes && found.blocks() * 512 >= bytes, "{found:?}");
        }
    }
}

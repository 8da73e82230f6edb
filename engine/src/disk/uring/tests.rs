//! Tests specific to io_uring: setup flags, thread affinity, and memory that the kernel still uses.

use std::sync::mpsc;

use kit::{Capability, require};

use super::*;
use crate::DirLock;
use crate::buffer::AlignedBuf;
use crate::disk::contract::intercept::intercept;
use crate::disk::file_system::DurableBy;
use crate::disk::{FileId, OpenMode, WriteBuf, WriteSync, data_dir};

mod contract;

const PAGE: usize = 4096;

fn disk(dir: &Path) -> Option<UringDisk> {
    require(Capability::IoUring).then(|| UringDisk::open(dir, UringOptions::default()).unwrap())
}

fn run(disk: &mut UringDisk, op: Op) -> io::Result<Done> {
    let _deadline = kit::wait::Deadline::start();
    disk.submit(Class::Commit, Tag(0), op);
    let mut out = Vec::new();
    while out.is_empty() {
        disk.wait(None);
        disk.poll(&mut out);
    }
    out.remove(0).result
}

fn create(disk: &mut UringDisk) -> FileId {
    let op = Op::Open { path: "a".to_owned(), mode: OpenMode::CreateNew };
    match run(disk, op).unwrap() {
        Done::Opened { file, .. } => file,
        other @ (Done::Read { .. } | Done::Nothing) => panic!("{other:?}"),
    }
}

fn write(file: FileId) -> Op {
    let buf = WriteBuf::Owned(Arc::new(AlignedBuf::zeroed(PAGE)));
    Op::Write { file, offset: 0, buf, sync: WriteSync::Durable }
}

/// Returns a disk whose ring has exactly the given setup flags, if the kernel supports them.
fn disk_on(setup_flags: SetupFlags, dir: &Path) -> Option<UringDisk> {
    let new_ring = setup::create_ring_with(&mut |tried, builder| {
        if tried == setup_flags {
            builder.build(SUBMISSION_ENTRIES)
        } else {
            Err(Errno::INVAL.into())
        }
    });
    let new_ring = match new_ring {
        // Kernels before Linux 6.1 reject some of the flags.
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
            assert_ne!(setup_flags, SetupFlags::Plain, "{error}");
            return None;
        }
        new_ring => new_ring.unwrap(),
    };
    Some(UringDisk::with_ring(new_ring, DataDir::open(dir, PageCache::Avoid).unwrap()).unwrap())
}

#[test]
fn all_setup_flags_support_write_wake_and_wait() {
    let _deadline = kit::wait::Deadline::start();
    if !require(Capability::IoUring) {
        return;
    }
    for setup_flags in [SetupFlags::Deferred, SetupFlags::Cooperative, SetupFlags::Plain] {
        let dir = tempfile::tempdir().unwrap();
        let Some(mut disk) = disk_on(setup_flags, dir.path()) else { continue };
        let file = create(&mut disk);
        run(&mut disk, write(file)).unwrap();
        let waker = disk.waker();
        let notifier = thread::spawn(move || waker.wake());
        disk.wait(None);
        notifier.join().unwrap();
        run(&mut disk, Op::Sync { file }).unwrap();
        run(&mut disk, Op::Close { file }).unwrap();
    }
}

/// Submits a read that never completes, from a FIFO that is never written.
fn stuck_read(disk: &mut UringDisk, dir: &Path) {
    rustix::fs::mknodat(
        rustix::fs::CWD,
        dir.join("fifo"),
        rustix::fs::FileType::Fifo,
        data_dir::FILE_MODE,
        0,
    )
    .unwrap();
    let fifo = rustix::fs::open(
        dir.join("fifo"),
        rustix::fs::OFlags::RDWR | rustix::fs::OFlags::CLOEXEC,
        rustix::fs::Mode::empty(),
    )
    .unwrap();
    let file = disk.files.add(&disk.ring.submitter(), fifo, DurableBy::Flag);
    let buf = AlignedBuf::zeroed(PAGE);
    disk.submit(Class::Read, Tag(9), Op::Read { file, offset: 0, buf });
    disk.poll(&mut Vec::new());
    assert!(!disk.table.is_empty());
}

#[test]
fn moving_disk_to_another_thread_fails_in_flight_operations() {
    let _deadline = kit::wait::Deadline::start();
    let dir = tempfile::tempdir().unwrap();
    let Some(mut disk) = disk(dir.path()) else { return };
    let file = create(&mut disk);
    stuck_read(&mut disk, dir.path());
    thread::spawn(move || {
        let mut out = Vec::new();
        disk.poll(&mut out);
        assert_eq!(out.len(), 1);
        assert_eq!(out[0].tag, Tag(9));
        let message = out[0].result.as_ref().unwrap_err().to_string();
        assert!(message.contains("another thread"), "{message}");
        // After the move to another thread, new operations fail too. The kernel still holds the
        // stuck read's buffer, so dropping the disk leaks that buffer.
        run(&mut disk, write(file)).unwrap_err();
    })
    .join()
    .unwrap();
}

#[test]
fn wait_on_broken_ring_returns() {
    let _deadline = kit::wait::Deadline::start();
    let dir = tempfile::tempdir().unwrap();
    let Some(mut disk) = disk(dir.path()) else { return };
    let file = create(&mut disk);
    disk.fail_all(&Errno::BADF.into());
    disk.wait(None);
    let error = run(&mut disk, write(file)).unwrap_err();
    assert!(error.to_string().contains("io_uring failed"), "{error}");
}

#[test]
fn unregistered_files_work_by_descriptor() {
    let dir = tempfile::tempdir().unwrap();
    let Some(mut disk) = disk(dir.path()) else { return };
    let registered = create(&mut disk);
    disk.files.fill_table();
    let op = Op::Open { path: "a".to_owned(), mode: OpenMode::Existing };
    let Done::Opened { file, .. } = run(&mut disk, op).unwrap() else { panic!("not opened") };
    run(&mut disk, write(file)).unwrap();
    run(&mut disk, write(registered)).unwrap();
    run(&mut disk, Op::Close { file: registered }).unwrap();
    let op = Op::Open { path: "a".to_owned(), mode: OpenMode::Existing };
    let Done::Opened { file, .. } = run(&mut disk, op).unwrap() else { panic!("not opened") };
    run(&mut disk, write(file)).unwrap();
}

#[test]
fn close_fails_while_operations_are_in_flight() {
    let _deadline = kit::wait::Deadline::start();
    let dir = tempfile::tempdir().unwrap();
    let Some(mut disk) = disk(dir.path()) else { return };
    let file = create(&mut disk);
    disk.submit(Class::Commit, Tag(1), write(file));
    disk.submit(Class::Commit, Tag(2), Op::Close { file });
    let mut out = Vec::new();
    while out.len() < 2 {
        disk.wait(None);
        disk.poll(&mut out);
    }
    out.sort_by_key(|end| end.tag);
    out[0].result.as_ref().unwrap();
    out[1].result.as_ref().unwrap_err();
    run(&mut disk, Op::Close { file }).unwrap();
}

/// Completes the given `steps` of an operation, then fails its next step with EINTR. Returns
/// whether the interrupted step is resubmitted.
fn is_submitted_again(disk: &mut UringDisk, op: Op, steps: Vec<(u32, Option<OwnedFd>)>) -> bool {
    let mut in_flight = InFlightOp::new(Tag(0), op, &mut disk.files).unwrap();
    let context = RingContext { dir: &disk.dir, can_truncate: true };
    for (result, opened) in steps {
        assert!(matches!(in_flight.advance(Ok(result), opened, &context), Next::Submit));
    }
    matches!(in_flight.advance(Err(Errno::INTR), None, &context), Next::Submit)
}

/// After a failed sync the kernel may have dropped the dirty pages, and a retry would falsely
/// succeed (pitfall P4).
#[test]
fn interrupted_steps_are_retried_except_syncs() {
    let dir = tempfile::tempdir().unwrap();
    let Some(mut disk) = disk(dir.path()) else { return };
    let direct = create(&mut disk);
    let fd = || OwnedFd::from(std::fs::File::open(dir.path()).unwrap());
    let buffered = disk.files.add(&disk.ring.submitter(), fd(), DurableBy::Sync);
    let bytes = u32::try_from(PAGE).unwrap();
    let sync_dir = || Op::SyncDir { path: String::new() };

    assert!(!is_submitted_again(&mut disk, Op::Sync { file: direct }, vec![]));
    assert!(!is_submitted_again(&mut disk, write(buffered), vec![(bytes, None)]));
    assert!(!is_submitted_again(&mut disk, sync_dir(), vec![(0, Some(fd()))]));

    assert!(is_submitted_again(&mut disk, write(buffered), vec![]));
    assert!(is_submitted_again(&mut disk, write(direct), vec![]));
    assert!(is_submitted_again(&mut disk, sync_dir(), vec![]));
}

fn is_locked(dir: &Path) -> bool {
    let file = std::fs::File::open(dir.join("LOCK")).unwrap();
    rustix::fs::flock(&file, rustix::fs::FlockOperation::NonBlockingLockExclusive).is_err()
}

/// Regression: `LOCK` was released while a killed process had writes in flight, and they overwrote
/// data that the next process had acknowledged.
#[test]
fn ring_keeps_directory_locked_after_descriptors_close() {
    let _deadline = kit::wait::Deadline::start();
    let dir = tempfile::tempdir().unwrap();
    let lock = DirLock::acquire(dir.path()).unwrap();
    let Some(mut disk) = disk(dir.path()) else { return };
    // Each iteration runs on a new thread. In the second iteration, the disk creates a new ring,
    // which must register the lock file again.
    for _ in 0..2 {
        let work = thread::spawn(move || {
            run(&mut disk, Op::SyncDir { path: String::new() }).unwrap();
            disk
        });
        disk = work.join().unwrap();
    }
    drop(lock);
    disk.files.close_lock();
    assert!(is_locked(dir.path()));
    drop(disk);
    DirLock::acquire(dir.path()).unwrap();
}

/// Regression: on FUSE and virtio-fs the ring made 39 durable writes without any sync, because it
/// trusted `RWF_DSYNC` on every file system.
#[test]
fn durable_write_is_synced_where_dsync_is_untrusted() {
    let dir = tempfile::tempdir().unwrap();
    let Some(mut disk) = disk(dir.path()) else { return };
    let mut steps = |durable_by, sync| {
        let fd = std::fs::File::open(dir.path()).unwrap().into();
        let file = disk.files.add(&disk.ring.submitter(), fd, durable_by);
        let buf = WriteBuf::Owned(Arc::new(AlignedBuf::zeroed(PAGE)));
        let op = Op::Write { file, offset: 0, buf, sync };
        let mut in_flight = InFlightOp::new(Tag(0), op, &mut disk.files).unwrap();
        let context = RingContext { dir: &disk.dir, can_truncate: true };
        let written = u32::try_from(PAGE).unwrap();
        (1..9).find(|_| !matches!(in_flight.advance(Ok(written), None, &context), Next::Submit))
    };
    assert_eq!(steps(DurableBy::Flag, WriteSync::Durable), Some(1));
    assert_eq!(steps(DurableBy::Sync, WriteSync::Durable), Some(2));
    assert_eq!(steps(DurableBy::Sync, WriteSync::Deferred), Some(1));
}

/// Regression: before Linux 6.9, each truncation blocked the event loop.
#[test]
fn writes_complete_during_a_truncation_that_the_ring_cannot_run() {
    if !require(Capability::IoUring) || !require(Capability::SeccompNotifications) {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let (truncating, is_truncating) = mpsc::channel();
    let (written, is_written) = mpsc::channel();
    let work = move || {
        let mut disk = disk(dir.path()).unwrap();
        disk.can_truncate = false;
        let file = create(&mut disk);
        run(&mut disk, Op::Allocate { file, bytes: 4 * PAGE as u64 }).unwrap();
        disk.submit(Class::Background, Tag(1), Op::Allocate { file, bytes: PAGE as u64 });
        let mut out = Vec::new();
        while is_truncating.try_recv().is_err() {
            disk.poll(&mut out);
        }
        run(&mut disk, write(file)).unwrap();
        written.send(()).unwrap();
        while out.is_empty() {
            disk.wait(None);
            disk.poll(&mut out);
        }
        out.remove(0).result.unwrap();
        run(&mut disk, Op::Close { file }).unwrap();
        std::fs::metadata(dir.path().join("a")).unwrap().len()
    };
    // The truncation waits for the write, so the two cannot share a thread.
    let bytes = intercept(&[libc::SYS_ftruncate], work, |_, _| {
        truncating.send(()).unwrap();
        is_written.recv().unwrap();
        None
    });
    assert_eq!(bytes, PAGE as u64);
}

/// Regression: a poll returned completions without starting the operations queued behind them, so
/// the device was idle while the caller handled the completions.
#[test]
fn poll_replaces_completed_operations_with_queued_ones() {
    let _deadline = kit::wait::Deadline::start();
    let dir = tempfile::tempdir().unwrap();
    let Some(mut disk) = disk(dir.path()) else { return };
    let file = create(&mut disk);
    // The scrub class runs one operation at a time.
    for tag in [1, 2] {
        disk.submit(Class::Scrub, Tag(tag), Op::Sync { file });
    }
    disk.fill();
    while disk.ring.completion().is_empty() {
        disk.enter(WaitMode::UntilCompletion);
    }
    let mut out = Vec::new();
    disk.poll(&mut out);
    assert_eq!(out[0].tag, Tag(1));
    assert!(disk.schedule.take_queued().is_empty());
}

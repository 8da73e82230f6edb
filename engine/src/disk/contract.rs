//! What each operation must ask of the kernel, in both real backends.
//!
//! The simulator replaces these backends, and no read can tell whether a write was synced. The
//! tests of each backend therefore observe its requests to the kernel, make each one fail, and
//! compare the result with [`CASES`] and [`OUTCOMES`].

#![expect(unsafe_code, reason = "seccomp notifications have no safe interface")]

use std::fs::{self, File};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;
use std::{fmt, io};

use libc::{EAGAIN, EDQUOT, EINTR, EINVAL, EIO, ENOSPC, EOPNOTSUPP, EROFS};
use tempfile::TempDir;

use super::data_dir::{DataDir, PageCache};
use super::file_system::DurableBy::{self, Flag};
use super::{Done, FileId, Op, OpenMode, WriteBuf, WriteSync};
use crate::buffer::AlignedBuf;
use crate::format::BLOCK_BYTES;

pub(super) mod intercept;
pub(super) mod startup;

/// A request to the kernel, with the flags and the target that durability depends on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Call {
    /// A write to the operation's file, without flags.
    Write,
    /// A write to the operation's file, with `RWF_DSYNC`.
    WriteDsync,
    /// A read of the operation's file.
    Read,
    /// `fdatasync` of the operation's file.
    Fdatasync,
    /// `fsync` of a directory.
    Fsync,
    /// `fallocate` of the operation's file, without flags.
    Fallocate,
    /// `ftruncate` of the operation's file.
    Truncate,
    /// An open of an existing file, without `O_TRUNC`.
    Open,
    /// An open with `O_CREAT` and `O_EXCL`.
    Create,
    /// An open with `O_DIRECTORY`.
    OpenDirectory,
    /// `fadvise` with `POSIX_FADV_DONTNEED`.
    DropCache,
    /// A rename without flags, which replaces its target.
    Rename,
    Unlink,
    MakeDirectory,
}

/// An operation in a new [`Directory`], and its requests to the kernel in order.
pub(super) struct Case {
    /// How writes to the open file become durable.
    pub(super) durable_by: DurableBy,
    /// Builds the operation, given the open file.
    pub(super) op: fn(FileId) -> Op,
    pub(super) calls: &'static [Call],
}

const fn case(durable_by: DurableBy, op: fn(FileId) -> Op, calls: &'static [Call]) -> Case {
    Case { durable_by, op, calls }
}

pub(super) const CASES: &[Case] = &[
    case(Flag, |file| write(file, WriteSync::Durable), &[Call::WriteDsync]),
    case(DurableBy::Sync, |file| write(file, WriteSync::Durable), &[Call::Write, Call::Fdatasync]),
    case(Flag, |file| write(file, WriteSync::Deferred), &[Call::Write]),
    case(DurableBy::Sync, |file| write(file, WriteSync::Deferred), &[Call::Write]),
    case(Flag, |file| Op::Sync { file }, &[Call::Fdatasync]),
    case(DurableBy::Sync, |file| Op::Sync { file }, &[Call::Fdatasync]),
    case(Flag, |_| Op::SyncDir { path: String::new() }, &[Call::Fsync]),
    case(Flag, |_| Op::SyncDir { path: "dir".into() }, &[Call::OpenDirectory, Call::Fsync]),
    case(Flag, |_| Op::Rename { from: "file".into(), to: "new".into() }, &[Call::Rename]),
    case(Flag, |_| Op::Remove { path: "file".into() }, &[Call::Unlink]),
    case(Flag, |_| Op::MakeDir { path: "new".into() }, &[Call::MakeDirectory]),
    case(Flag, |_| Op::MakeDir { path: "dir".into() }, &[Call::MakeDirectory, Call::OpenDirectory]),
    case(Flag, |_| open("new", OpenMode::CreateNew), &[Call::Create, Call::DropCache]),
    case(Flag, |_| open("file", OpenMode::Existing), &[Call::Open, Call::DropCache]),
    case(Flag, |file| allocate(file, 4), &[Call::Fallocate]),
    case(Flag, |file| allocate(file, 2), &[]),
    case(Flag, |file| allocate(file, 1), &[Call::Truncate]),
    case(Flag, read, &[Call::Read]),
];

/// What an operation does after one of its requests returns an unusual result.
#[derive(Clone, Copy, Debug)]
enum Outcome {
    /// The operation fails, and makes no further request.
    Fails,
    /// The operation makes the request again, then makes its remaining requests, and succeeds.
    Repeats,
    /// The operation makes its remaining requests, and succeeds.
    Continues,
}

const WRITES: &[Call] = &[Call::Write, Call::WriteDsync];
const SYNCS: &[Call] = &[Call::Fdatasync, Call::Fsync];
const TRANSFERS: &[Call] = &[Call::Write, Call::WriteDsync, Call::Read, Call::Truncate];
const ERRORS: &[i32] = &[-EIO, -ENOSPC, -EDQUOT, -EROFS, -EINVAL];

/// The outcome of each result, a byte count or a negative errno, of a request on an open file.
const OUTCOMES: &[(&[Call], &[i32], Outcome)] = &[
    (WRITES, &[0], Outcome::Fails),
    // The write of the remainder reports why the first one was short.
    (WRITES, &[512, 4_096, 8_192, 12_287], Outcome::Repeats),
    (TRANSFERS, ERRORS, Outcome::Fails),
    (TRANSFERS, &[-EOPNOTSUPP], Outcome::Fails),
    (TRANSFERS, &[-EINTR, -EAGAIN], Outcome::Repeats),
    (SYNCS, ERRORS, Outcome::Fails),
    // A second sync could succeed after the first one dropped dirty pages.
    (SYNCS, &[-EINTR, -EAGAIN, -EOPNOTSUPP], Outcome::Fails),
    (&[Call::Fallocate], ERRORS, Outcome::Fails),
    (&[Call::Fallocate], &[-EINTR, -EAGAIN], Outcome::Repeats),
    (&[Call::Fallocate], &[-EOPNOTSUPP], Outcome::Continues),
    (&[Call::Read], &[4_096], Outcome::Repeats),
    (&[Call::Read], &[0, 512, 4_608], Outcome::Continues),
];

impl Case {
    /// Checks every row of [`OUTCOMES`] at every step. `execute` runs the operation with the first
    /// result of one request replaced, and returns the requests and the operation's result.
    pub(super) fn check_outcomes(
        &self,
        execute: impl Fn((Call, i32)) -> (Vec<Call>, io::Result<Done>),
    ) {
        let is_listed = |call: &Call| OUTCOMES.iter().any(|(calls, ..)| calls.contains(call));
        let steps: Vec<Call> = self.calls.iter().copied().filter(is_listed).collect();
        for (step, &call) in steps.iter().enumerate() {
            let rows = OUTCOMES.iter().filter(|(calls, ..)| calls.contains(&call));
            for (injected, outcome) in rows.flat_map(|row| row.1.iter().map(move |it| (*it, row.2)))
            {
                let context = format!("{call:?} of {self:?} returns {injected}");
                let (mut calls, result) = execute((call, injected));
                calls.retain(is_listed);
                match outcome {
                    Outcome::Fails => {
                        assert_eq!(calls, steps[..=step], "{context}");
                        let error = result.expect_err(&context);
                        if injected < 0 {
                            assert_eq!(error.raw_os_error(), Some(-injected), "{context}");
                        } else {
                            assert_eq!(error.kind(), io::ErrorKind::WriteZero, "{context}");
                        }
                    }
                    Outcome::Repeats => {
                        assert_eq!(calls, [&steps[..=step], &steps[step..]].concat(), "{context}");
                        if let Done::Read { buf, read } = result.expect(&context) {
                            assert_eq!(buf.as_slice()[BLOCK_BYTES..read], [2; BLOCK_BYTES]);
                        }
                    }
                    Outcome::Continues => {
                        assert!(calls.starts_with(&steps), "{context}: {calls:?}");
                        if let Done::Read { read, .. } = result.expect(&context) {
                            assert_eq!(i32::try_from(read), Ok(injected), "{context}");
                        }
                    }
                }
            }
        }
    }

    /// Checks that `fd`, the target of an `fsync`, is the directory that the operation names.
    pub(super) fn check_synced_directory(&self, root: &Path, fd: u64) {
        let Op::SyncDir { path } = (self.op)(FileId(0)) else { panic!("{self:?} calls fsync") };
        assert_eq!(intercept::path_of(fd), root.join(path).canonicalize().unwrap());
    }
}

impl fmt::Debug for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let op = (self.op)(FileId(0));
        if let Op::Write { sync, .. } = op {
            write!(f, "{sync:?} write, durable by {:?}", self.durable_by)
        } else {
            write!(f, "{op:?}")
        }
    }
}

fn write(file: FileId, sync: WriteSync) -> Op {
    let buf = WriteBuf::Owned(Arc::new(AlignedBuf::zeroed(3 * BLOCK_BYTES)));
    Op::Write { file, offset: 0, buf, sync }
}

fn read(file: FileId) -> Op {
    Op::Read { file, offset: 0, buf: AlignedBuf::zeroed(2 * BLOCK_BYTES) }
}

fn open(path: &str, mode: OpenMode) -> Op {
    Op::Open { path: path.to_owned(), mode }
}

fn allocate(file: FileId, blocks: u64) -> Op {
    Op::Allocate { file, bytes: blocks * BLOCK_BYTES as u64 }
}

/// A data directory with the subdirectory `dir`, and the open file `file` of two blocks.
///
/// The tests use it with the page cache, so that the requests are the same on every file system.
pub(super) struct Directory {
    pub(super) dir: TempDir,
    pub(super) file: OwnedFd,
}

impl Directory {
    pub(super) fn new() -> Directory {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        fs::create_dir(dir.path().join("dir")).unwrap();
        fs::write(&path, [[1; BLOCK_BYTES], [2; BLOCK_BYTES]].concat()).unwrap();
        Directory { dir, file: File::options().read(true).write(true).open(path).unwrap().into() }
    }
}

#[test]
fn dsync_is_not_trusted_for_buffered_files_or_on_other_devices() {
    let Directory { dir, file } = Directory::new();
    let dir = DataDir::open(dir.path(), PageCache::Avoid).unwrap();
    assert_eq!(dir.file_info(&file, false).unwrap().durable_by, DurableBy::Sync);
    let elsewhere = File::open("/dev/null").unwrap().into();
    assert_eq!(dir.file_info(&elsewhere, true).unwrap().durable_by, DurableBy::Sync);
}

//! Checks the backend's system calls against the contract, with seccomp filters that make chosen
//! calls fail. A thread needs no privileges to filter its own calls.

use std::os::fd::AsRawFd;
use std::thread;

use seccompiler::{
    BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompFilter,
    SeccompRule,
};

use super::*;
use crate::disk::contract::intercept::intercept;
use crate::disk::contract::startup::{EXT4, on_file_system, opens_with};
use crate::disk::contract::{CASES, Call, Case, Directory};

const CALLS: [Call; 14] = [
    Call::Write,
    Call::WriteDsync,
    Call::Read,
    Call::Fdatasync,
    Call::Fsync,
    Call::Fallocate,
    Call::Truncate,
    Call::Open,
    Call::Create,
    Call::OpenDirectory,
    Call::DropCache,
    Call::Rename,
    Call::Unlink,
    Call::MakeDirectory,
];

/// The errno that identifies the first of [`CALLS`]. The kernel uses no errno this high.
const FIRST_ERRNO: u32 = 1_000;

/// Returns the number of the system call for `call`, and the conditions on its arguments. `file`
/// and `root` are the descriptors of the open file and of the data directory.
fn pattern(call: Call, file: i32, root: i32) -> (i64, Vec<SeccompCondition>) {
    let argument = |index, op, value: i32| {
        SeccompCondition::new(index, SeccompCmpArgLen::Dword, op, value.try_into().unwrap())
            .unwrap()
    };
    let is = |index, value| argument(index, SeccompCmpOp::Eq, value);
    let is_not = |index, value| argument(index, SeccompCmpOp::Ne, value);
    let open = |flags| {
        let mask = libc::O_CREAT | libc::O_EXCL | libc::O_TRUNC | libc::O_DIRECTORY;
        let op = SeccompCmpOp::MaskedEq(mask.try_into().unwrap());
        (libc::SYS_openat, vec![is(0, root), argument(2, op, flags)])
    };
    match call {
        Call::Write => (libc::SYS_pwrite64, vec![is(0, file)]),
        Call::WriteDsync => (libc::SYS_pwritev2, vec![is(0, file), is(5, libc::RWF_DSYNC)]),
        Call::Read => (libc::SYS_pread64, vec![is(0, file)]),
        Call::Fdatasync => (libc::SYS_fdatasync, vec![is(0, file)]),
        Call::Fsync => (libc::SYS_fsync, vec![is_not(0, file)]),
        Call::Fallocate => (libc::SYS_fallocate, vec![is(0, file), is(1, 0)]),
        Call::Truncate => (libc::SYS_ftruncate, vec![is(0, file)]),
        Call::Open => open(0),
        Call::Create => open(libc::O_CREAT | libc::O_EXCL),
        Call::OpenDirectory => open(libc::O_DIRECTORY),
        Call::DropCache => (libc::SYS_fadvise64, vec![is(3, libc::POSIX_FADV_DONTNEED)]),
        Call::Rename => (libc::SYS_renameat, vec![is(0, root), is(2, root)]),
        Call::Unlink => (libc::SYS_unlinkat, vec![is(0, root), is(2, 0)]),
        Call::MakeDirectory => (libc::SYS_mkdirat, vec![is(0, root)]),
    }
}

/// Opens a disk in `dir`, and adds `file` to its open files.
fn disk_with(case: &Case, dir: &Path, file: OwnedFd) -> (SyscallDisk, FileId) {
    let options = SyscallOptions { page_cache: PageCache::Use, ..SyscallOptions::default() };
    let disk = SyscallDisk::open(dir, options).unwrap();
    let id = FileId(u32::MAX);
    let file = OpenFile { fd: file, durable_by: case.durable_by };
    disk.shared.files.lock().open.insert(id, Arc::new(file));
    (disk, id)
}

/// Executes the operation of `case`, and returns its calls on open files and its result.
/// `injected` replaces the first call of one kind.
fn execute_with(case: &Case, mut injected: Option<(Call, i32)>) -> (Vec<Call>, io::Result<Done>) {
    use Call::{Fallocate, Fdatasync, Fsync, Read, Truncate, Write, WriteDsync};
    let Directory { dir, file } = Directory::new();
    let (disk, id) = disk_with(case, dir.path(), file);
    let observed = [Write, WriteDsync, Read, Fdatasync, Fsync, Fallocate, Truncate];
    let numbers = observed.map(|call| pattern(call, 0, 0).0);
    let mut calls = Vec::new();
    let run = || disk.shared.execute((case.op)(id), usize::MAX);
    let result = intercept(&numbers, run, |number, args| {
        let call = observed[numbers.iter().position(|it| *it == number).unwrap()];
        if call == Fsync {
            case.check_synced_directory(dir.path(), args[0]);
        }
        calls.push(call);
        injected.take_if(|(at, _)| *at == call).map(|(_, result)| result)
    });
    (calls, result)
}

/// Executes the operation of `case` on a thread where each call in `failures` returns its errno.
fn execute(case: &Case, failures: &[(Call, u32)]) -> io::Result<Done> {
    let _deadline = kit::wait::Deadline::start();
    let Directory { dir, file } = Directory::new();
    let fd = file.as_raw_fd();
    let (disk, id) = disk_with(case, dir.path(), file);
    let shared = &disk.shared;
    let filtered = || {
        for &(call, errno) in failures {
            let (number, conditions) = pattern(call, fd, shared.dir.root.as_raw_fd());
            let rules = [(number, vec![SeccompRule::new(conditions).unwrap()])].into();
            let (action, arch) = (SeccompAction::Errno(errno), std::env::consts::ARCH);
            let filter =
                SeccompFilter::new(rules, SeccompAction::Allow, action, arch.try_into().unwrap());
            seccompiler::apply_filter(&BpfProgram::try_from(filter.unwrap()).unwrap()).unwrap();
        }
        shared.execute((case.op)(id), usize::MAX)
    };
    thread::scope(|scope| scope.spawn(filtered).join().unwrap())
}

/// Returns the calls of an operation in order. At first every call fails with its own errno, so
/// the operation's error names its first call. The next attempt allows that call, and so on.
fn calls_of(case: &Case) -> Vec<Call> {
    let mut failures: Vec<(Call, u32)> = CALLS.into_iter().zip(FIRST_ERRNO..).collect();
    let mut calls = Vec::new();
    while let Err(error) = execute(case, &failures) {
        let errno = error.raw_os_error().map(i32::cast_unsigned);
        let at = failures.iter().position(|(_, injected)| Some(*injected) == errno);
        calls.push(failures.remove(at.unwrap_or_else(|| panic!("{case:?}: {error}"))).0);
    }
    calls
}

#[test]
fn each_operation_makes_the_calls_of_the_contract() {
    for case in CASES {
        assert_eq!(calls_of(case), case.calls, "{case:?}");
    }
}

#[test]
fn failure_of_any_call_fails_its_operation() {
    for case in CASES {
        for &call in case.calls {
            for errno in [libc::EIO, libc::ENOSPC, libc::EINTR] {
                let result = execute(case, &[(call, errno.cast_unsigned())]);
                let reported = result.err().and_then(|error| error.raw_os_error());
                assert_eq!(reported, Some(errno), "{call:?} of {case:?}");
            }
        }
    }
}

#[test]
fn partial_and_failed_results_have_the_outcomes_of_the_contract() {
    if !kit::require(kit::Capability::SeccompNotifications) {
        return;
    }
    for case in CASES {
        case.check_outcomes(|injected| execute_with(case, Some(injected)));
    }
}

/// Regression: a signal during an open, rename or removal stopped the node.
#[test]
fn interrupted_path_operations_are_retried() {
    use libc::{SYS_fadvise64, SYS_mkdirat, SYS_openat, SYS_renameat, SYS_unlinkat};
    if !kit::require(kit::Capability::SeccompNotifications) {
        return;
    }
    let numbers = [SYS_openat, SYS_renameat, SYS_unlinkat, SYS_mkdirat, SYS_fadvise64];
    for case in CASES {
        let Directory { dir, file } = Directory::new();
        let (disk, id) = disk_with(case, dir.path(), file);
        let mut is_interrupted = false;
        let run = || disk.shared.execute((case.op)(id), usize::MAX);
        let result = intercept(&numbers, run, |_, _| {
            is_interrupted = !is_interrupted;
            is_interrupted.then_some(-libc::EINTR)
        });
        assert!(result.is_ok(), "{case:?}: {result:?}");
    }
}

#[test]
fn file_that_rejects_direct_io_is_buffered_and_synced() {
    if !kit::require(kit::Capability::SeccompNotifications) {
        return;
    }
    for (path, mode) in [("file", OpenMode::Existing), ("new", OpenMode::CreateNew)] {
        let dir = Directory::new().dir;
        let run = || {
            let disk = SyscallDisk::open(dir.path(), SyscallOptions::default()).unwrap();
            assert!(disk.is_direct());
            disk.shared.open_file(path, mode).unwrap();
            disk.shared.file(FileId(0)).unwrap().durable_by
        };
        let mut has_dropped_cache = false;
        let durable_by = on_file_system(EXT4, run, |number, args| {
            has_dropped_cache |= number == libc::SYS_fadvise64;
            let is_probe = opens_with(libc::O_TMPFILE, number, args);
            (opens_with(libc::O_DIRECT, number, args) && !is_probe).then_some(-libc::EINVAL)
        });
        assert_eq!((durable_by, has_dropped_cache), (DurableBy::Sync, true), "{mode:?}");
    }
}

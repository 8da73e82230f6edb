//! Checks the backend's submission entries against the contract. The kernel executes each entry,
//! and the test can replace its result before the backend sees it.

use io_uring::squeue::Flags;
use io_uring::types::FsyncFlags;

use super::*;
use crate::disk::contract::{CASES, Call, Case, Directory};

/// The layout of the kernel's `struct io_uring_sqe`.
#[repr(C)]
#[derive(Debug)]
struct RawEntry {
    opcode: u8,
    flags: u8,
    _priority: u16,
    fd: i32,
    _offset_and_address: [u64; 2],
    len: u32,
    op_flags: i32,
    _rest: [u64; 4],
}

fn decode(entry: Entry) -> RawEntry {
    // SAFETY: `Entry` is a `repr(C)` wrapper of `io_uring_sqe`, which the `io_uring` crate zeroes
    // before it sets any field. `RawEntry` has the same size, and consists of integers.
    unsafe { std::mem::transmute::<Entry, RawEntry>(entry) }
}

/// Names the request in `entry`. `file` is the open file's entry flags and descriptor or index.
fn call_of(entry: &RawEntry, file: (Flags, i32), root: i32) -> Call {
    const DATASYNC: i32 = FsyncFlags::DATASYNC.bits().cast_signed();
    let is_on_file = (entry.flags, entry.fd) == (file.0.bits(), file.1);
    let is_in_root = (entry.flags, entry.fd) == (0, root);
    let is_on_own_fd = entry.flags == 0 && !is_on_file && !is_in_root;
    let open_mask = libc::O_CREAT | libc::O_EXCL | libc::O_TRUNC | libc::O_DIRECTORY;
    match (entry.opcode, entry.op_flags) {
        (opcode::Write::CODE, 0) if is_on_file => Call::Write,
        (opcode::Write::CODE, libc::RWF_DSYNC) if is_on_file => Call::WriteDsync,
        (opcode::Read::CODE, 0) if is_on_file => Call::Read,
        // A length would limit a sync to a part of the file.
        (opcode::Fsync::CODE, DATASYNC) if is_on_file && entry.len == 0 => Call::Fdatasync,
        (opcode::Fsync::CODE, 0) if (is_on_own_fd || is_in_root) && entry.len == 0 => Call::Fsync,
        // The length field holds the mode.
        (opcode::Fallocate::CODE, 0) if is_on_file && entry.len == 0 => Call::Fallocate,
        (opcode::Ftruncate::CODE, 0) if is_on_file => Call::Truncate,
        (opcode::Fadvise::CODE, libc::POSIX_FADV_DONTNEED) if is_on_own_fd => Call::DropCache,
        (opcode::OpenAt::CODE, flags) if is_in_root => match flags & open_mask {
            0 => Call::Open,
            libc::O_DIRECTORY => Call::OpenDirectory,
            flags if flags == libc::O_CREAT | libc::O_EXCL => Call::Create,
            _ => panic!("unexpected open flags in {entry:?}"),
        },
        (opcode::RenameAt::CODE, 0) if is_in_root => Call::Rename,
        (opcode::UnlinkAt::CODE, 0) if is_in_root => Call::Unlink,
        (opcode::MkDirAt::CODE, 0) if is_in_root => Call::MakeDirectory,
        _ => panic!("unexpected {entry:?}"),
    }
}

/// Executes the operation of `case`, and returns its requests and its result. `injected` replaces
/// the kernel's first result for one kind of request.
fn execute(
    case: &Case,
    is_registered: bool,
    mut injected: Option<(Call, i32)>,
) -> (Vec<Call>, io::Result<Done>) {
    let _deadline = kit::wait::Deadline::start();
    let Directory { dir, file } = Directory::new();
    let options = UringOptions { page_cache: PageCache::Use };
    let mut disk = UringDisk::open(dir.path(), options).unwrap();
    disk.attach();
    if !is_registered {
        disk.files.fill_table();
    }
    let id = disk.files.add(&disk.ring.submitter(), file, case.durable_by);
    let flags = if is_registered { Flags::FIXED_FILE } else { Flags::empty() };
    let file = (flags, disk.files.file(id).unwrap().target().0);
    disk.submit(Class::Commit, Tag(0), (case.op)(id));
    disk.fill();
    let mut calls = Vec::new();
    while disk.ready.is_empty() {
        // The entry is queued and not yet submitted, so the operation may build it again.
        let entry = decode(disk.table.in_flight(0).entry(&disk.dir));
        let is_call = entry.opcode != opcode::Nop::CODE;
        let call = is_call.then(|| call_of(&entry, file, disk.dir.root.as_raw_fd()));
        if call == Some(Call::Fsync) {
            case.check_synced_directory(dir.path(), entry.fd.try_into().unwrap());
        }
        calls.extend(call);
        while disk.ring.completion().is_empty() {
            disk.enter(WaitMode::UntilCompletion);
        }
        let real = disk.ring.completion().next().unwrap().result();
        let result =
            injected.take_if(|(at, _)| Some(*at) == call).map_or(real, |(_, result)| result);
        disk.on_step_completed(&RawCompletion { user_data: 0, result, has_more: false });
        // No reserve can make room, so the worker ends an operation that has found the disk full.
        if [-libc::ENOSPC, -libc::EDQUOT].contains(&result) {
            disk.sleep(None);
        }
    }
    (calls, disk.ready.remove(0).result)
}

/// The cases that this machine can run. Before Linux 6.9, truncation bypasses the ring.
fn cases() -> Vec<&'static Case> {
    let dir = tempfile::tempdir().unwrap();
    let Some(disk) = disk(dir.path()) else { return Vec::new() };
    CASES.iter().filter(|case| disk.can_truncate || !case.calls.contains(&Call::Truncate)).collect()
}

#[test]
fn each_operation_submits_the_entries_of_the_contract() {
    for case in cases() {
        for is_registered in [true, false] {
            let (calls, result) = execute(case, is_registered, None);
            assert_eq!(calls, case.calls, "{case:?}");
            result.unwrap();
        }
    }
}

#[test]
fn failure_of_any_entry_fails_its_operation_without_a_retry() {
    for case in cases() {
        for (step, &call) in case.calls.iter().enumerate() {
            for errno in [libc::EIO, libc::ENOSPC] {
                let (calls, result) = execute(case, true, Some((call, -errno)));
                let reported = result.err().and_then(|error| error.raw_os_error());
                assert_eq!(reported, Some(errno), "{call:?} of {case:?}");
                assert_eq!(calls, case.calls[..=step], "{case:?}");
            }
        }
    }
}

#[test]
fn partial_and_failed_results_have_the_outcomes_of_the_contract() {
    for case in cases() {
        case.check_outcomes(|injected| execute(case, true, Some(injected)));
    }
}

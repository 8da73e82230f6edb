//! Tests a process in which seccomp blocks io_uring, as in a typical container. The automatic
//! backend falls back to system calls and reports why, and an explicit request for io_uring fails.
//!
//! Each test re-executes this binary under a seccomp filter, to run one of the two otherwise
//! ignored tests.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use engine::disk::open::{Backend, OpenDiskError, open_disk};
use engine::{Append, DirLock, Entry, Event, HardState, Identity, Opened, Options, Position, open};
use rustix::io::Errno;
use seccompiler::{BpfProgram, SeccompAction, SeccompFilter};

/// `io_uring_setup`, `_enter` and `_register` have these numbers on every architecture.
const IO_URING_CALLS: [i64; 3] = [425, 426, 427];
/// Environment variable for the child process. It holds the errno that the seccomp filter returns
/// for io_uring calls.
const ERRNO_VARIABLE: &str = "HOLDFAST_TEST_IO_URING_REFUSAL";

/// The errnos that common seccomp profiles return for io_uring calls. Each is paired with a phrase
/// that the engine's error message must contain.
const ERRNOS: [(Errno, &str); 2] =
    [(Errno::PERM, "a seccomp profile forbids it"), (Errno::NOSYS, "a seccomp profile hides it")];

fn forbid(errno: Errno) {
    let refusal = SeccompAction::Errno(u32::try_from(errno.raw_os_error()).unwrap());
    let rules: BTreeMap<_, _> = IO_URING_CALLS.into_iter().map(|call| (call, vec![])).collect();
    let arch = std::env::consts::ARCH.try_into().unwrap();
    let filter = SeccompFilter::new(rules, SeccompAction::Allow, refusal, arch).unwrap();
    let program: BpfProgram = filter.try_into().unwrap();
    seccompiler::apply_filter(&program).unwrap();
}

/// Runs `test` in a child process that starts under the seccomp filter, once per errno.
fn run_forbidden(test: &'static str) {
    let _deadline = kit::wait::Deadline::start();
    for (errno, _) in ERRNOS {
        let child = thread::spawn(move || {
            // The filter applies only to this thread and its child processes.
            forbid(errno);
            Command::new(std::env::current_exe().unwrap())
                .args(["--exact", test, "--ignored", "--nocapture"])
                .env(ERRNO_VARIABLE, errno.raw_os_error().to_string())
                .output()
                .unwrap()
        });
        let output = child.join().unwrap();
        let said = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success(), "{said}{}", String::from_utf8_lossy(&output.stderr));
        assert!(said.contains("1 passed"), "{said}");
    }
}

/// Returns the phrase that the engine must use to explain why io_uring is unavailable. Returns
/// `None` if this process was not started under the seccomp filter.
fn expected() -> Option<&'static str> {
    let errno: i32 = std::env::var(ERRNO_VARIABLE).ok()?.parse().unwrap();
    Some(ERRNOS.iter().find(|(refusal, _)| refusal.raw_os_error() == errno).unwrap().1)
}

#[test]
fn auto_backend_falls_back_when_io_uring_is_forbidden() {
    run_forbidden("forbidden_ring::under_seccomp_auto_backend_falls_back");
}

#[test]
fn explicit_io_uring_fails_when_forbidden() {
    run_forbidden("forbidden_ring::under_seccomp_explicit_io_uring_fails");
}

#[test]
#[ignore = "run under a filter by another test"]
fn under_seccomp_auto_backend_falls_back() {
    let Some(expected) = expected() else { return };
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let _lock = DirLock::acquire(dir.path()).unwrap();
    for round in 1..=2 {
        let (disk, why) = open_disk(dir.path(), Backend::Auto).unwrap();
        let why = why.unwrap();
        assert!(why.starts_with("io_uring setup failed: "), "{why}");
        assert!(why.contains(expected), "{why}");
        assert_eq!(append(disk, dir.path(), round), "syscall");
    }
    let (_, why) = open_disk(dir.path(), Backend::Syscall).unwrap();
    assert_eq!(why, None, "an explicit backend has no fallback reason");
}

/// Opens the engine, checks that the log holds one entry for each earlier `round`, and appends
/// another. Returns the disk backend's name.
fn append<D: engine::disk::Disk>(disk: D, dir: &Path, round: u64) -> &'static str {
    let _deadline = kit::wait::Deadline::start();
    let options = Options { slot_bytes: 1 << 20, seed: [round, 1], ..Options::default() };
    let identity = Identity { node: 1, incarnation: 1, log_id: 1 };
    let Opened { mut engine, recovered } = open(disk, dir, options, identity).unwrap();
    let last = Position { index: round - 1, term: (round - 1).min(1) };
    assert_eq!(recovered.last, last);
    let hard_state = Some(HardState { term: 1, vote: 1 });
    let payload = Bytes::from_static(b"value");
    let entries = vec![Entry { index: round, term: 1, kind: 0, payload }];
    engine.append(Append { write: 1, hard_state, entries, ..Append::default() });
    let mut events = Vec::new();
    while !events.iter().any(|event| matches!(event, Event::Durable { write: 1 })) {
        engine.turn(0, &mut events).unwrap();
        engine.wait(Some(Duration::from_millis(10)));
    }
    engine.status().backend
}

#[test]
#[ignore = "run under a filter by another test"]
fn under_seccomp_explicit_io_uring_fails() {
    let Some(expected) = expected() else { return };
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let error = open_disk(dir.path(), Backend::Uring).err().unwrap();
    assert!(error.to_string().starts_with("io_uring was requested but is unavailable"), "{error}");
    assert!(error.to_string().contains(expected), "{error}");
    let OpenDiskError::Uring { source } = error else { panic!("{error}") };
    assert!(source.to_string().contains(expected), "{source}");
}

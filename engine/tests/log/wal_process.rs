//! Checks that a [`Wal`] does not disturb the process that hosts it, and that the process's
//! signals, forks and working directory do not disturb the log.
#![expect(unsafe_code, reason = "`fork` and signal masks have no safe interface")]

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::os::unix::net::UnixStream;
use std::panic::{self, AssertUnwindSafe};
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use std::{env, mem, ptr, thread};

use engine::Wal;
use engine::wal::{Backend, Error, Options};
use kit::tool::USER_NAMESPACES;
use rustix::process::{self, Pid, Signal, WaitOptions};

use crate::wal_support::{
    append_upto, checked_indices, child_dir, io_counter, isolated, on_backends, run_child, small,
};

/// Runs `child` in a copy of this process that has only the calling thread.
///
/// Requires: the test is [`isolated`].
pub(crate) fn fork(child: impl FnOnce()) -> Pid {
    // SAFETY: no other test runs in this process, and the C library keeps its allocator usable.
    let pid = unsafe { libc::fork() };
    assert!(pid >= 0, "{}", io::Error::last_os_error());
    Pid::from_raw(pid).unwrap_or_else(|| {
        process::set_parent_process_death_signal(Some(Signal::KILL)).unwrap();
        let result = panic::catch_unwind(AssertUnwindSafe(child));
        // SAFETY: the call ends the process, and runs no destructor of the parent's values.
        unsafe { libc::_exit(result.is_err().into()) }
    })
}

pub(crate) fn assert_succeeds(child: Pid) {
    let poll = || process::waitpid(Some(child), WaitOptions::NOHANG).unwrap();
    let (_, status) = kit::wait::until_some("the child exits", poll);
    assert_eq!(status.exit_status(), Some(0), "{status:?}");
}

fn block_in_this_thread(signal: Signal) {
    // SAFETY: a signal set is an array of integers, and all zeros is the empty set.
    let mut set: libc::sigset_t = unsafe { mem::zeroed() };
    // SAFETY: `set` is initialized.
    assert_eq!(unsafe { libc::sigaddset(&raw mut set, signal.as_raw()) }, 0);
    // SAFETY: `set` is initialized, and the pointer for the old mask may be null.
    let errno = unsafe { libc::pthread_sigmask(libc::SIG_BLOCK, &raw const set, ptr::null_mut()) };
    assert_eq!(errno, 0);
}

/// Makes the log create files and write a checkpoint, which starts all its threads.
fn exercise(wal: &Wal) {
    append_upto(wal, wal.last_index() + 700);
    wal.checkpoint(wal.last_index(), b"state").unwrap();
}

/// Runs `action`, and then waits in a system call that the kernel does not restart.
fn assert_not_interrupted_after(action: impl Fn(&Path, &Options) + Sync) {
    let check = |dir: &Path, options: &Options| {
        let (mut socket, _peer) = UnixStream::pair().unwrap();
        socket.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
        action(dir, options);
        assert_eq!(socket.read(&mut [0]).unwrap_err().kind(), ErrorKind::WouldBlock);
    };
    // The probe for io_uring interrupts the test's own thread.
    isolated(|| {
        on_backends(|dir, options| {
            thread::scope(|scope| drop(scope.spawn(|| check(dir, &options))));
        });
    });
}

/// Regression: the open waited ten minutes for a holder that it could not see.
#[test]
fn log_of_another_pid_namespace_is_locked() {
    let _deadline = kit::wait::Deadline::start();
    let options = small(Backend::Auto);
    if let Some(dir) = child_dir() {
        let result = Wal::open_with(dir, &options);
        assert!(matches!(result, Err(Error::Locked { .. })), "{result:?}");
    } else if kit::require(kit::Capability::UserNamespaces) {
        let dir = kit::scratch::dir();
        let _holder = Wal::open_with(&dir, &options).unwrap();
        run_child(&[&["unshare"], &USER_NAMESPACES[..]].concat(), dir.path());
    }
}

/// Regression: the kernel's teardown of the ring interrupted the thread that had opened the log.
#[test]
fn close_does_not_interrupt_the_caller() {
    assert_not_interrupted_after(|dir, options| {
        Wal::open_with(dir, options).unwrap().close().unwrap();
    });
}

/// Regression: a failed open also destroyed a ring that the caller's thread had created.
#[test]
fn failed_open_does_not_interrupt_the_caller() {
    assert_not_interrupted_after(|dir, options| {
        fs::write(dir.join("META"), [7; 4_096]).unwrap();
        Wal::open_with(dir, options).unwrap_err();
    });
}

/// Regression: the log's threads had the signal mask from the time of the open, so a signal that
/// the host had blocked since then ended the process.
#[test]
fn signal_that_the_host_blocks_is_not_delivered_to_the_log() {
    isolated(|| {
        on_backends(|dir, options| {
            // The threads of the test harness would take the signal.
            assert_succeeds(fork(|| {
                let wal = Wal::open_with(dir, &options).unwrap();
                exercise(&wal);
                let status = || fs::read_to_string("/proc/thread-self/status").unwrap();
                assert!(status().contains("SigBlk:\t0000000000000000"), "{}", status());
                block_in_this_thread(Signal::TERM);
                process::kill_process(process::getpid(), Signal::TERM).unwrap();
                exercise(&wal);
                wal.close().unwrap();
                assert!(status().contains("ShdPnd:\t0000000000004000"), "{}", status());
            }));
        });
    });
}

/// Regression: a forked child hung in the log that it had inherited.
#[test]
fn forked_child_does_not_touch_the_log() {
    isolated(|| {
        on_backends(|dir, options| {
            let mut inherited = Some(Wal::open_with(dir, &options).unwrap());
            append_upto(inherited.as_ref().unwrap(), 10);
            assert_succeeds(fork(|| {
                let wal = inherited.take().unwrap();
                for result in
                    [wal.sync(), wal.read(1).map(drop), wal.checkpoint(1, b""), wal.trim()]
                {
                    assert!(matches!(result, Err(Error::Io { .. })), "{result:?}");
                }
                drop(wal);
                assert_eq!(io_counter("self", "wchar"), 0);
            }));
            for locked in [dir, &dir.join("LOCK")] {
                assert!(File::open(locked).unwrap().try_lock().is_err(), "the child has unlocked");
            }
            let wal = inherited.unwrap();
            exercise(&wal);
            wal.close().unwrap();
            let wal = Wal::open_with(dir, &options).unwrap();
            assert!(checked_indices(&wal).into_iter().eq(1..=710));
        });
    });
}

/// Regression: the child's copies of the descriptors kept the directory locked.
#[test]
fn log_reopens_while_a_forked_child_lives() {
    isolated(|| {
        on_backends(|dir, options| {
            let wal = Wal::open_with(dir, &options).unwrap();
            append_upto(&wal, 10);
            let (mut socket, peer) = UnixStream::pair().unwrap();
            let child = fork(|| assert_eq!(socket.read(&mut [0]).unwrap(), 0));
            wal.close().unwrap();
            let wal = Wal::open_with(dir, &options).unwrap();
            assert!(checked_indices(&wal).into_iter().eq(1..=10));
            peer.shutdown(std::net::Shutdown::Write).unwrap();
            assert_succeeds(child);
        });
    });
}

#[test]
fn log_at_a_relative_path_survives_a_change_of_the_working_directory() {
    isolated(|| {
        on_backends(|dir, options| {
            env::set_current_dir(dir).unwrap();
            let wal = Wal::open_with("log", &options).unwrap();
            fs::create_dir("elsewhere").unwrap();
            env::set_current_dir("elsewhere").unwrap();
            exercise(&wal);
            // The log looks for its files once a second, and confirms their absence after 250 ms.
            let write = || wal.append("entry").and_then(|_| wal.sync()).err();
            let error = kit::wait::within(Duration::from_millis(1_500), write);
            assert!(error.is_none(), "{error:?}");
            let last = wal.last_index();
            wal.close().unwrap();
            assert_eq!(fs::read_dir(".").unwrap().count(), 0);
            assert_eq!(Wal::open_with("../log", &options).unwrap().last_index(), last);
        });
    });
}

#[test]
fn executed_program_inherits_no_descriptor() {
    let inherited = || {
        let output = Command::new("ls").arg("/proc/self/fd").output().unwrap();
        assert!(output.status.success());
        output.stdout
    };
    isolated(|| {
        on_backends(|dir, options| {
            let before = inherited();
            let wal = Wal::open_with(dir, &options).unwrap();
            exercise(&wal);
            assert_eq!(inherited(), before);
        });
    });
}

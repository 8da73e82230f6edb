//! Creates a ring with the best setup flags that the kernel accepts, or an error that explains the
//! failure.

use std::io;
use std::os::fd::AsRawFd;

use io_uring::{Builder, IoUring, Probe, opcode};
use rustix::io::Errno;

use crate::disk::signal::Signal;

/// Sets of io_uring setup flags, best first. A kernel that lacks a flag returns EINVAL.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Rung {
    /// Completion work runs only when the owner requests it (Linux 6.1).
    Deferred,
    /// Completions do not interrupt the owner (Linux 5.19).
    Cooperative,
    /// No setup flags.
    Plain,
}

const LADDER: [Rung; 3] = [Rung::Deferred, Rung::Cooperative, Rung::Plain];

/// A new ring that is not yet bound to a thread.
pub(super) struct Made {
    pub(super) ring: IoUring,
    pub(super) rung: Rung,
    /// Whether the ring supports `ftruncate` (Linux 6.9).
    pub(super) can_truncate: bool,
}

/// The function that creates a ring. Tests replace it.
pub(super) type Setup<'a> = &'a mut dyn FnMut(Rung, &Builder) -> io::Result<IoUring>;

/// Creates a ring with `entries` submission entries, and checks that it supports the required
/// features.
pub(super) fn make(entries: u32) -> io::Result<Made> {
    make_with(&mut |_, builder| builder.build(entries))
}

/// Like [`make`], but the ring raises `completed` for its completions. It does not defer completion
/// work, because the kernel does not always raise the signal for deferred completions (observed on
/// Linux 7.3).
pub(super) fn make_signalling(entries: u32, completed: &Signal) -> io::Result<Made> {
    let made = make_with(&mut |rung, builder| match rung {
        Rung::Deferred => Err(Errno::INVAL.into()),
        Rung::Cooperative | Rung::Plain => builder.build(entries),
    })?;
    made.ring.submitter().register_eventfd(completed.as_raw_fd())?;
    Ok(made)
}

pub(super) fn make_with(setup: Setup<'_>) -> io::Result<Made> {
    let mut made = climb(setup).map_err(|error| explain(&error))?;
    made.can_truncate = check(&made.ring)?;
    Ok(made)
}

/// Tries each set of flags in turn. Only EINVAL means unsupported flags; any other error applies to
/// every ring.
fn climb(setup: Setup<'_>) -> io::Result<Made> {
    let mut refused = Errno::INVAL.into();
    for rung in LADDER {
        match setup(rung, &builder(rung)) {
            Ok(ring) => return Ok(Made { ring, rung, can_truncate: false }),
            Err(error) if Errno::from_io_error(&error) == Some(Errno::INVAL) => refused = error,
            Err(error) => return Err(error),
        }
    }
    Err(refused)
}

fn builder(rung: Rung) -> Builder {
    let mut builder = IoUring::builder();
    match rung {
        // Start disabled, so that the thread that enables the ring becomes its single issuer,
        // regardless of which thread opened the disk.
        Rung::Deferred => builder
            .setup_r_disabled()
            .setup_single_issuer()
            .setup_defer_taskrun()
            .setup_taskrun_flag()
            .setup_submit_all(),
        Rung::Cooperative => builder.setup_coop_taskrun().setup_taskrun_flag().setup_submit_all(),
        Rung::Plain => &mut builder,
    };
    builder.dontfork();
    builder
}

/// Checks the kernel features that this backend requires. Returns whether the ring supports
/// `ftruncate`.
fn check(ring: &IoUring) -> io::Result<bool> {
    let params = ring.params();
    // Required: no dropped completions (Linux 5.5), wait timeouts (5.11) and multishot polls (5.13,
    // detected through resource tagging from the same release).
    let features = params.is_feature_nodrop()
        && params.is_feature_ext_arg()
        && params.is_feature_resource_tagging();
    let mut probe = Probe::new();
    // Before Linux 5.6 probing fails, which leaves every opcode marked unsupported.
    drop(ring.submitter().register_probe(&mut probe));
    let operations = [
        opcode::OpenAt::CODE,
        opcode::Close::CODE,
        opcode::Fallocate::CODE,
        opcode::Fadvise::CODE,
        opcode::Read::CODE,
        opcode::Write::CODE,
        opcode::Fsync::CODE,
        opcode::RenameAt::CODE,
        opcode::UnlinkAt::CODE,
        opcode::MkDirAt::CODE,
        opcode::PollAdd::CODE,
    ];
    if features && operations.iter().all(|code| probe.is_supported(*code)) {
        return Ok(probe.is_supported(opcode::Ftruncate::CODE));
    }
    Err(io::Error::new(
        io::ErrorKind::Unsupported,
        "this kernel's io_uring is too old: Linux 5.15 or later is required",
    ))
}

/// Adds the likely cause to an error from ring setup or file registration.
pub(super) fn explain(error: &io::Error) -> io::Error {
    let why = match Errno::from_io_error(error) {
        Some(Errno::PERM | Errno::ACCESS) => {
            "; the sysctl kernel.io_uring_disabled or a seccomp profile forbids it"
        }
        Some(Errno::NOSYS) => "; the kernel was built without it or a seccomp profile hides it",
        Some(Errno::NOMEM) => {
            "; the cgroup memory limit is reached, or the machine is out of memory"
        }
        Some(Errno::MFILE | Errno::NFILE) => "; the limit on open files (ulimit -n) is too low",
        _ => "",
    };
    io::Error::new(error.kind(), format!("io_uring setup failed: {error}{why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusing(errno: Errno, allowed: Option<Rung>) -> (io::Result<Made>, Vec<Rung>) {
        let mut tried = Vec::new();
        let made = make_with(&mut |rung, builder| {
            tried.push(rung);
            if allowed == Some(rung) { builder.build(8) } else { Err(errno.into()) }
        });
        (made, tried)
    }

    #[test]
    fn unknown_settings_are_left_out_step_by_step() {
        let (made, tried) = refusing(Errno::INVAL, None);
        assert_eq!(made.err().unwrap().kind(), io::ErrorKind::InvalidInput);
        assert_eq!(tried, LADDER);
    }

    #[test]
    fn a_forbidden_ring_is_refused_at_once_with_the_reason() {
        for (errno, word) in
            [(Errno::PERM, "seccomp"), (Errno::NOSYS, "built without"), (Errno::NOMEM, "cgroup")]
        {
            let (made, tried) = refusing(errno, None);
            assert!(made.err().unwrap().to_string().contains(word));
            assert_eq!(tried, [Rung::Deferred]);
        }
    }

    #[test]
    fn every_rung_that_the_kernel_accepts_is_taken() {
        if let Err(error) = make(8) {
            eprintln!("skipped: {error}");
            return;
        }
        for rung in LADDER {
            let (made, tried) = refusing(Errno::INVAL, Some(rung));
            assert_eq!(made.unwrap().rung, rung);
            assert_eq!(tried.last(), Some(&rung));
        }
    }
}

//! Creates a ring with the best setup flags that the kernel accepts, or an error that explains the
//! failure.

use std::io;

use io_uring::{Builder, IoUring, Probe, opcode};
use rustix::io::Errno;

/// Sets of io_uring setup flags, best first. A kernel that lacks a flag returns EINVAL.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum SetupFlags {
    /// The kernel runs completion work only when the ring's thread requests it (Linux 6.1).
    Deferred,
    /// Completions do not interrupt the ring's thread (Linux 5.19).
    Cooperative,
    /// No setup flags.
    Plain,
}

const SETUP_ORDER: [SetupFlags; 3] =
    [SetupFlags::Deferred, SetupFlags::Cooperative, SetupFlags::Plain];

/// A new ring that is not yet bound to a thread.
pub(super) struct NewRing {
    pub(super) ring: IoUring,
    pub(super) setup_flags: SetupFlags,
    /// Whether the ring supports `ftruncate` (Linux 6.9).
    pub(super) can_truncate: bool,
}

/// The function that creates a ring. Tests replace it.
pub(super) type Setup<'a> = &'a mut dyn FnMut(SetupFlags, &Builder) -> io::Result<IoUring>;

/// Creates a ring with `entries` submission entries, and checks that it supports the required
/// features.
pub(super) fn create_ring(entries: u32) -> io::Result<NewRing> {
    create_ring_with(&mut |_, builder| builder.build(entries))
}

/// Like [`create_ring`], for a caller that waits for a [`Signal`](crate::disk::signal::Signal).
/// This ring does not defer completion work, because the kernel does not always signal deferred
/// completions (observed on Linux 7.3).
pub(super) fn create_signalling_ring(entries: u32) -> io::Result<NewRing> {
    create_ring_with(&mut |setup_flags, builder| match setup_flags {
        SetupFlags::Deferred => Err(Errno::INVAL.into()),
        SetupFlags::Cooperative | SetupFlags::Plain => builder.build(entries),
    })
}

pub(super) fn create_ring_with(setup: Setup<'_>) -> io::Result<NewRing> {
    let mut new_ring = try_setup_flags(setup).map_err(|error| explain(&error))?;
    new_ring.can_truncate = check(&new_ring.ring)?;
    Ok(new_ring)
}

/// Tries each set of io_uring setup flags, best first. EINVAL means that the kernel does not
/// support the flags, so the next set is tried. Any other error would recur with every set, and is
/// returned.
fn try_setup_flags(setup: Setup<'_>) -> io::Result<NewRing> {
    let mut refused = Errno::INVAL.into();
    for setup_flags in SETUP_ORDER {
        match setup(setup_flags, &builder(setup_flags)) {
            Ok(ring) => return Ok(NewRing { ring, setup_flags, can_truncate: false }),
            Err(error) if Errno::from_io_error(&error) == Some(Errno::INVAL) => refused = error,
            Err(error) => return Err(error),
        }
    }
    Err(refused)
}

fn builder(setup_flags: SetupFlags) -> Builder {
    let mut builder = IoUring::builder();
    match setup_flags {
        // Create the ring disabled. The thread that later enables the ring becomes the only one
        // allowed to submit, regardless of which thread opened the disk.
        SetupFlags::Deferred => builder
            .setup_r_disabled()
            .setup_single_issuer()
            .setup_defer_taskrun()
            .setup_taskrun_flag()
            .setup_submit_all(),
        SetupFlags::Cooperative => {
            builder.setup_coop_taskrun().setup_taskrun_flag().setup_submit_all()
        }
        SetupFlags::Plain => &mut builder,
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
    // Only kernels before Linux 5.6 cannot be probed, so otherwise the call was forbidden.
    if features {
        ring.submitter().register_probe(&mut probe).map_err(|error| explain(&error))?;
    }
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
            "; the limit on locked memory (ulimit -l) or the cgroup memory limit is reached, or \
             the machine is out of memory"
        }
        Some(Errno::MFILE | Errno::NFILE) => "; the limit on open files (ulimit -n) is too low",
        Some(Errno::AGAIN | Errno::CANCELED) => "; the limit on threads (ulimit -u) is reached",
        _ => "",
    };
    io::Error::new(error.kind(), format!("io_uring setup failed: {error}{why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusing(
        errno: Errno,
        allowed: Option<SetupFlags>,
    ) -> (io::Result<NewRing>, Vec<SetupFlags>) {
        let mut tried = Vec::new();
        let new_ring = create_ring_with(&mut |setup_flags, builder| {
            tried.push(setup_flags);
            if allowed == Some(setup_flags) { builder.build(8) } else { Err(errno.into()) }
        });
        (new_ring, tried)
    }

    #[test]
    fn unsupported_setup_flags_are_tried_in_order() {
        let (new_ring, tried) = refusing(Errno::INVAL, None);
        assert_eq!(new_ring.err().unwrap().kind(), io::ErrorKind::InvalidInput);
        assert_eq!(tried, SETUP_ORDER);
    }

    #[test]
    fn forbidden_ring_fails_immediately_with_reason() {
        for (errno, word) in
            [(Errno::PERM, "seccomp"), (Errno::NOSYS, "built without"), (Errno::NOMEM, "cgroup")]
        {
            let (new_ring, tried) = refusing(errno, None);
            assert!(new_ring.err().unwrap().to_string().contains(word));
            assert_eq!(tried, [SetupFlags::Deferred]);
        }
    }

    #[test]
    fn first_accepted_setup_flags_are_used() {
        if !kit::require(kit::Capability::IoUring) {
            return;
        }
        for setup_flags in SETUP_ORDER {
            let (new_ring, tried) = refusing(Errno::INVAL, Some(setup_flags));
            assert_eq!(new_ring.unwrap().setup_flags, setup_flags);
            assert_eq!(tried.last(), Some(&setup_flags));
        }
    }
}

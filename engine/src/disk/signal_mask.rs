//! Keeps the signals of a process away from a library's threads.

#![expect(unsafe_code, reason = "the standard library cannot change a signal mask")]

use std::mem::MaybeUninit;
use std::ptr;

/// The signals that a fault of the thread itself raises. Blocking them would bypass their handlers.
const FAULTS: [libc::c_int; 6] =
    [libc::SIGBUS, libc::SIGFPE, libc::SIGILL, libc::SIGSEGV, libc::SIGSYS, libc::SIGTRAP];

/// Blocks all other signals in this thread and in the threads that it starts. The kernel delivers a
/// signal to any thread that does not block it, which would defeat the application's `sigwait`.
pub(crate) fn block_signals() {
    let mut set = MaybeUninit::<libc::sigset_t>::zeroed();
    // SAFETY: `set` is valid for writes of a signal set.
    unsafe { libc::sigfillset(set.as_mut_ptr()) };
    for signal in FAULTS {
        // SAFETY: `set` is initialized, and `signal` is a valid signal number.
        unsafe { libc::sigdelset(set.as_mut_ptr(), signal) };
    }
    // SAFETY: `set` is initialized, and the old mask may be null. The call fails only if its first
    // argument is invalid.
    unsafe { libc::pthread_sigmask(libc::SIG_BLOCK, set.as_ptr(), ptr::null_mut()) };
}

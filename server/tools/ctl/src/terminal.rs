//! Controls which process group is in the terminal's foreground.
//!
//! Only the foreground group may read from the terminal, and only that group receives ctrl-C and
//! ctrl-Z. A background group is stopped when it tries to read, or to change the foreground group.

use std::fs::File;
use std::os::fd::AsFd;

use nix::sys::signal::{SigSet, SigmaskHow, Signal};
use nix::unistd::getpgrp;
use rustix::fs::{FileType, fstat};
use rustix::process::Pid;
use rustix::termios::{tcgetpgrp, tcsetpgrp};

/// The controlling terminal of this process.
#[derive(Debug)]
pub(crate) struct Terminal(File);

impl Terminal {
    /// Opens the controlling terminal. Returns `None` if there is none, as in a system service.
    pub(crate) fn open() -> Option<Terminal> {
        File::open("/dev/tty").ok().map(Terminal)
    }

    /// Whether the process group of this process is in the foreground.
    pub(crate) fn is_ours(&self) -> bool {
        tcgetpgrp(&self.0).is_ok_and(|group| Some(group) == own_group())
    }

    /// Puts the process group of this process in the foreground.
    pub(crate) fn take(&self) {
        if let Some(group) = own_group() {
            self.give_to(group);
        }
    }

    /// Puts `group` in the foreground. Also works while this process is in the background.
    pub(crate) fn give_to(&self, group: Pid) {
        // Ignore errors: the group may have exited, or the terminal may have been closed.
        with_signal_blocked(Signal::SIGTTOU, || tcsetpgrp(&self.0, group).ok());
    }
}

/// Returns the process group of this process. Returns `None` if the group's leader is outside this
/// PID namespace, as can happen in a container.
fn own_group() -> Option<Pid> {
    Pid::from_raw(getpgrp().as_raw())
}

/// Whether stdin or stdout is a pipe. Another command in the pipeline may need the terminal, as in
/// `… | less`.
pub(crate) fn in_pipeline() -> bool {
    is_pipe(std::io::stdin()) || is_pipe(std::io::stdout())
}

fn is_pipe(file: impl AsFd) -> bool {
    fstat(file).is_ok_and(|status| FileType::from_raw_mode(status.st_mode) == FileType::Fifo)
}

/// Runs `work` with `signal` blocked on this thread.
pub(crate) fn with_signal_blocked<T>(signal: Signal, work: impl FnOnce() -> T) -> T {
    let before = SigSet::from_iter([signal]).thread_swap_mask(SigmaskHow::SIG_BLOCK);
    let result = work();
    // Restore the previous signal mask.
    before.and_then(|before| before.thread_set_mask()).ok();
    result
}

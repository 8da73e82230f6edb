//! Waits for conditions that only polling can observe, such as the state of another process, and
//! limits the time of calls that block.

#![expect(clippy::disallowed_methods, reason = "real processes run in real time")]

use std::io::Write;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

/// How long to wait before failing. It is long enough for a very busy machine.
pub const TIMEOUT: Duration = Duration::from_mins(1);
/// The interval between two polls.
pub const POLL: Duration = Duration::from_millis(10);

/// Limits calls that have no timeout of their own. Unless it is dropped in time, it names the test
/// and ends the process, because a blocked thread cannot be unwound.
#[must_use = "dropping a deadline cancels it"]
pub struct Deadline {
    _cancel: mpsc::Sender<()>,
}

impl Deadline {
    /// Starts a deadline of three times [`TIMEOUT`] for the current test.
    pub fn start() -> Deadline {
        Deadline::after(3 * TIMEOUT)
    }

    pub(crate) fn after(limit: Duration) -> Deadline {
        let test = std::thread::current();
        let (cancel, canceled) = mpsc::channel();
        std::thread::spawn(move || {
            if canceled.recv_timeout(limit) == Err(RecvTimeoutError::Timeout) {
                // The test harness would capture the output of `eprintln!`, and never print it.
                let name = test.name().unwrap_or("a test");
                drop(writeln!(std::io::stderr(), "{name} timed out after {limit:?}"));
                std::process::exit(101);
            }
        });
        Deadline { _cancel: cancel }
    }
}

/// Waits until `condition` holds. Panics after [`TIMEOUT`].
#[track_caller]
pub fn until(what: &str, mut condition: impl FnMut() -> bool) {
    until_some(what, || condition().then_some(()));
}

/// Waits until `poll` returns a value. Panics after [`TIMEOUT`].
#[track_caller]
pub fn until_some<T>(what: &str, poll: impl FnMut() -> Option<T>) -> T {
    let Some(found) = within(TIMEOUT, poll) else { panic!("timed out waiting until {what}") };
    found
}

/// Calls `poll` until it returns a value, for at most `timeout`.
pub fn within<T>(timeout: Duration, mut poll: impl FnMut() -> Option<T>) -> Option<T> {
    let deadline = Instant::now() + timeout;
    loop {
        let found = poll();
        if found.is_some() || Instant::now() > deadline {
            return found;
        }
        std::thread::sleep(POLL);
    }
}

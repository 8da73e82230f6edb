//! Waits for conditions that only polling can observe, such as the state of another process.

#![expect(clippy::disallowed_methods, reason = "real processes run in real time")]

use std::time::{Duration, Instant};

/// How long to wait before failing. It is long enough for a very busy machine.
pub const TIMEOUT: Duration = Duration::from_mins(1);
/// The interval between two polls.
pub const POLL: Duration = Duration::from_millis(10);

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

//! Progress messages for commands that wait for the lock on a data directory.

use std::io::Write;
use std::ops::ControlFlow;

use engine::LockWait;

/// Tells the user on stderr that the command is waiting for the lock on the data directory. The
/// message repeats at exponentially growing intervals.
pub(super) fn print_wait(wait: &LockWait<'_>) -> ControlFlow<()> {
    if wait.seconds.is_power_of_two() {
        // A failed write to stderr cannot be reported anywhere.
        writeln!(std::io::stderr().lock(), "{wait}").ok();
    }
    ControlFlow::Continue(())
}

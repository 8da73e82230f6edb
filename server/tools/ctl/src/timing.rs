//! The pauses and timeouts that the commands share, including those for backups and imports.

use std::time::Duration;

/// The pause before a command repeats a request, to retry it or to poll for a condition.
pub const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The pause between two checks of a local condition for which there is no notification.
pub const LOCAL_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The pause between the retries of a command that outlasts an outage, such as a watch.
pub const OUTAGE_PAUSE: Duration = Duration::from_secs(1);

/// How long a diagnostic request waits before its target counts as unreachable. Connecting with TLS
/// and asking takes four round trips, which may last a second each.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long one step of a best-effort cleanup may delay the exit of a command.
pub const CLEANUP_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a waiting command stays silent if no terminal shows its progress line.
pub const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// The least time between two updates of a reader's position, each of which is a replicated write.
pub const CURSOR_INTERVAL: Duration = Duration::from_secs(1);

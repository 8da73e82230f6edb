//! The reaction of every listener to a failed accept.

use std::io;
use std::time::Duration;

/// A shortage of file descriptors, the usual cause, lasts until connections close.
const BACKOFF: Duration = Duration::from_millis(50);

/// Logs that the listener of `port` could not accept a connection, and pauses the listener.
pub async fn back_off(port: &str, error: &io::Error) {
    tracing::warn!(%error, door = port, "cannot accept a connection");
    tokio::time::sleep(BACKOFF).await;
}

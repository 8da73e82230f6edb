//! The timeouts and buffer sizes that the connections of all client ports share.

use std::time::Duration;

/// The time limit for each step that opens a connection: the TLS handshake, the first bytes, the
/// handshake of the port's protocol, and a login that must follow it.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a client may take to send a message that it has begun, or to read its last replies.
pub const TRANSFER_TIMEOUT: Duration = Duration::from_secs(30);
/// The time limit for each step that closes a connection: completing the requests in flight, and
/// writing a part of the last output.
pub const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a closing connection waits for bytes that the client may already have sent.
pub const LINGER_TIMEOUT: Duration = Duration::from_millis(250);

/// The smallest room for one read. The room follows the amount that the client sends, so that an
/// idle connection holds little memory.
pub const READ_BYTES_MIN: usize = 2 << 10;
/// The largest room for one read.
pub const READ_BYTES_MAX: usize = 64 << 10;
/// The largest empty buffer that a busy connection keeps for reuse.
pub const KEPT_BYTES_MAX: usize = 2 * READ_BYTES_MAX;
/// The interval at which a connection frees its empty buffers.
pub const SHRINK_INTERVAL: Duration = Duration::from_secs(1);

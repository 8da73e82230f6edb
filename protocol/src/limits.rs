//! Protocol limits.

/// The maximum length of a key or lock name, in bytes. The minimum is one byte.
pub const KEY_BYTES_MAX: usize = 4 * 1024;

/// The highest value size limit that a server can be configured with, in bytes.
pub const VALUE_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The default value size limit, in bytes.
pub const VALUE_BYTES_MAX_DEFAULT: usize = 1024 * 1024;

/// The maximum length of a client name or session label, in bytes.
pub const LABEL_BYTES_MAX: usize = 255;

/// The maximum size of the body of the server's handshake response, in bytes.
pub const HANDSHAKE_BODY_BYTES_MAX: u32 = 4 * 1024;

/// The maximum size of the body of the client's handshake message, in bytes. It has room for a JWT
/// with 200 group IDs.
pub const HELLO_BODY_BYTES_MAX: u32 = 16 * 1024;

/// The maximum size of a request body that a server skips, in bytes. If a request is too large but
/// within this size, the server rejects only that request. A larger body closes the connection.
pub const PASSED_BODY_BYTES_MAX: u32 = 64 * 1024 * 1024;

/// The space allowed in a frame body in addition to its key and value, in bytes.
pub const FRAME_SLACK_BYTES: usize = 4 * 1024;

/// The maximum size of the items in one page of a response, in bytes. A page with a single item may
/// exceed this limit.
pub const RANGE_PAGE_BYTES_MAX: usize = 1024 * 1024;

/// Limits how far a session's requests may run ahead of its oldest unanswered request. Their
/// sequence numbers must differ by less than this value.
pub const SESSION_WINDOW: u64 = 1024;

/// The maximum number of `If` operations in a transaction, including nested ones.
pub const TRANSACTION_BRANCHES_MAX: u32 = 64;

/// What a log operation adds to the size of its request, apart from its batch, in bytes.
pub const LOG_OPERATION_BYTES: usize = 768;

/// The maximum number of `if` operations in a transaction that appends to a log.
pub const TRANSACTION_BRANCHES_WITH_APPENDS_MAX: u32 = 16;

/// The maximum number of keys that one transaction may visit in its deletes and range conditions.
/// The limit bounds how long a transaction blocks a node.
pub const TRANSACTION_KEYS_MAX: u64 = 30_000;

/// The maximum number of operations in a transaction, including nested ones.
pub const TRANSACTION_OPERATIONS_MAX: usize = 30_000;

/// The maximum number of less-than and greater-than value comparisons in a transaction. Each one
/// loads the full stored value.
pub const TRANSACTION_ORDERED_MAX: usize = 16;

/// The maximum number of values that one transaction may compare in its range conditions. Keys are
/// counted before the transaction changes anything. Every member must load these values.
pub const TRANSACTION_RANGE_VALUES_MAX: usize = 1_000;

/// The maximum total size of the values compared in one transaction's range conditions, in bytes.
pub const TRANSACTION_RANGE_VALUES_BYTES_MAX: usize = 16 << 20;

/// The maximum size of the value of a [sequential key](crate::Operation::PutSequential), in bytes.
pub const SEQUENTIAL_VALUE_BYTES_MAX: u32 = 64;
/// The number of digits that follow the prefix of a sequential or numbered key: a key whose name
/// the server completes with an increasing number.
pub const SEQUENTIAL_DIGITS: usize = 20;

/// The minimum session TTL, in milliseconds.
pub const SESSION_TTL_MS_MIN: u64 = 1_000;

/// The default session TTL, in milliseconds.
pub const SESSION_TTL_MS_DEFAULT: u64 = 10_000;

/// The maximum session TTL, in milliseconds (24 hours).
pub const SESSION_TTL_MS_MAX: u64 = 24 * 60 * 60 * 1_000;

/// The minimum key TTL, in milliseconds.
pub const KEY_TTL_MS_MIN: u64 = 1_000;

/// The maximum key TTL, in milliseconds (ten years).
pub const KEY_TTL_MS_MAX: u64 = 3_650 * 24 * 60 * 60 * 1_000;

/// A server's per-connection limits, announced in its [`Welcome`](crate::Welcome).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Limits {
    /// The maximum key length, in bytes; at most [`KEY_BYTES_MAX`].
    pub key_bytes_max: u32,
    /// The maximum value size, in bytes; at most [`VALUE_BYTES_MAX`].
    pub value_bytes_max: u32,
    /// The maximum number of requests in flight.
    pub inflight_requests_max: u32,
    /// The maximum total size of the requests in flight, in bytes.
    pub inflight_bytes_max: u32,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits::with_value_bytes_max(VALUE_BYTES_MAX_DEFAULT)
    }
}

impl Limits {
    /// Returns the default limits with a different maximum value size, in bytes.
    ///
    /// Panics if `value_bytes_max` exceeds [`VALUE_BYTES_MAX`].
    #[must_use]
    pub fn with_value_bytes_max(value_bytes_max: usize) -> Limits {
        assert!(value_bytes_max <= VALUE_BYTES_MAX);
        Limits {
            key_bytes_max: to_u32(KEY_BYTES_MAX),
            value_bytes_max: to_u32(value_bytes_max),
            inflight_requests_max: 4_096,
            inflight_bytes_max: to_u32(2 * VALUE_BYTES_MAX),
        }
    }

    /// Returns the maximum size of a request body after the handshake, in bytes.
    pub fn request_body_bytes_max(&self) -> u32 {
        // Allow for one value, two keys and the fixed fields. A range needs two keys: its start and
        // its end.
        self.value_bytes_max
            .saturating_add(self.key_bytes_max.saturating_mul(2))
            .saturating_add(to_u32(FRAME_SLACK_BYTES))
    }

    /// Returns the maximum size of a response body after the handshake, in bytes.
    pub fn reply_body_bytes_max(&self) -> u32 {
        // Compute the size of the largest watch event, which carries two values: the current one
        // and the previous one. The result must also fit a full page of a range plus the response's
        // fixed fields; see `RangeReply`.
        let event = self.request_body_bytes_max().saturating_add(self.value_bytes_max);
        event.max(to_u32(RANGE_PAGE_BYTES_MAX + FRAME_SLACK_BYTES))
    }
}

/// Converts one of this module's limits, all of which fit in a `u32`.
fn to_u32(bytes: usize) -> u32 {
    u32::try_from(bytes).expect("the limits fit in a `u32`")
}

const _: () = assert!(VALUE_BYTES_MAX_DEFAULT <= VALUE_BYTES_MAX);
const _: () = assert!(2 * VALUE_BYTES_MAX <= u32::MAX as usize);

//! The sizes that commands, transaction operations and stored items have in common.

/// The maximum length of a key, lock name or session label, in bytes.
pub const KEY_BYTES_MAX: usize = 4 << 10;
/// The maximum length of a value, in bytes. A server may be configured with a lower limit.
pub const VALUE_BYTES_MAX: usize = 8 << 20;

/// The alignment of commands within an entry, and of operations within a transaction.
pub const COMMAND_ALIGN_BYTES: usize = 16;

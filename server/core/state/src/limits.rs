//! The limits that commands, transaction operations and stored items have in common.
//!
//! They decide what a stored entry does, so their values are part of the state format.

pub use protocol::{
    KEY_BYTES_MAX, LABEL_BYTES_MAX as CONSUMER_NAME_BYTES_MAX, SESSION_TTL_MS_MAX,
    SESSION_TTL_MS_MIN, SESSION_WINDOW, VALUE_BYTES_MAX,
};

/// The alignment of commands within an entry, and of operations within a transaction.
pub const COMMAND_ALIGN_BYTES: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;

    /// A change to one of these limits of the protocol needs a new feature level.
    #[test]
    fn limits_are_those_of_the_released_format() {
        assert_eq!((KEY_BYTES_MAX, VALUE_BYTES_MAX), (4 << 10, 8 << 20));
        assert_eq!((CONSUMER_NAME_BYTES_MAX, SESSION_WINDOW), (255, 1_024));
        assert_eq!((SESSION_TTL_MS_MIN, SESSION_TTL_MS_MAX), (1_000, 86_400_000));
    }
}

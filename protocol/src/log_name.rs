//! The names of logs, producers and consumers.

use crate::error::Error;
use crate::validate::require;

/// The maximum length of the name of a log, a producer or a consumer, in bytes.
pub const LOG_NAME_BYTES_MAX: usize = 255;

/// Returns whether `name` can be the name of a log, a producer or a consumer.
pub fn is_log_name(name: &[u8]) -> bool {
    (1..=LOG_NAME_BYTES_MAX).contains(&name.len())
        && !name.iter().any(u8::is_ascii_control)
        && str::from_utf8(name).is_ok()
}

pub(crate) fn check_log_name(what: &str, name: &[u8]) -> Result<(), Error> {
    require(is_log_name(name), || {
        let shown = name.get(..LOG_NAME_BYTES_MAX).unwrap_or(name).escape_ascii();
        format!(
            "invalid {what} name `{shown}`: a name has 1 to {LOG_NAME_BYTES_MAX} bytes of UTF-8, \
             without control characters"
        )
    })
}

//! The gRPC status with which a call fails.

use std::borrow::Cow;
use std::fmt;

pub use etcd_api::Code;

/// A message quotes at most this many bytes of a header.
const QUOTED_BYTES_MAX: usize = 256;

/// The code and the message of a failed call.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Status {
    code: Code,
    message: Cow<'static, str>,
}

impl Status {
    /// Creates a status.
    pub fn new(code: Code, message: impl Into<Cow<'static, str>>) -> Status {
        Status { code, message: message.into() }
    }

    /// Creates a status in a constant.
    pub const fn constant(code: Code, message: &'static str) -> Status {
        Status { code, message: Cow::Borrowed(message) }
    }

    /// The status code.
    pub fn code(&self) -> Code {
        self.code
    }

    /// The message, which etcd clients compare exactly.
    pub fn message(&self) -> &str {
        &self.message
    }
}

/// Formats the status as Go's gRPC library does. etcd embeds this form in some responses, such as
/// the reason why a watch was canceled.
impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "rpc error: code = {} desc = {}", self.code, self.message)
    }
}

impl std::error::Error for Status {}

/// Shortens and escapes a header of a request, so that a message can quote it.
pub(crate) fn quote(value: &[u8]) -> String {
    value[..value.len().min(QUOTED_BYTES_MAX)].escape_ascii().to_string()
}

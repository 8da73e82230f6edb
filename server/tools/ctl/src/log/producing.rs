//! What the forms of `holdfast log append` share: the key and headers, the treatment of long lines,
//! and the hints of failed appends.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use bytes::Bytes;
use clap::builder::{OsStringValueParser, TypedValueParser};
use client::{Error, NewMessage, Producer};
use protocol::{ErrorCode, message_bytes};

use crate::connect::bytes_of;
use crate::lines::{Limit, Line, Oversized};
use crate::outcome::Failure;
use crate::output::notice;

const OVERSIZED_HINT: &str = "`--oversized skip` or `--oversized truncate` continues after such a \
    line, and `serve --value-bytes-max` raises the limit";

/// The arguments that apply to each message.
#[derive(Debug, clap::Args)]
pub(super) struct MessageArgs {
    /// Give each message this key
    #[arg(long, value_name = "KEY", conflicts_with = "from_json")]
    message_key: Option<OsString>,
    /// Give each message this header; may be repeated
    #[arg(long = "header", value_name = "NAME=VALUE", conflicts_with = "from_json")]
    #[arg(value_parser = OsStringValueParser::new().try_map(header_arg))]
    headers: Vec<(String, Bytes)>,
    /// Continue with a warning if a line exceeds the size limit of a message [default: fail]
    #[arg(long, value_enum, value_name = "ACTION", requires = "by_line")]
    oversized: Option<Oversized>,
}

impl MessageArgs {
    /// Returns the message with this value.
    pub(super) fn message(&self, value: Bytes) -> NewMessage {
        let mut message = NewMessage::new(value);
        if let Some(key) = &self.message_key {
            message = message.key(key.as_bytes());
        }
        self.headers.iter().fold(message, |message, (name, value)| message.header(name, value))
    }

    /// Returns the limit of a line, which leaves room for the key and the headers.
    pub(super) fn limit(&self, producer: &Producer) -> Limit {
        let metadata_bytes = message_bytes(&self.message(Bytes::new()));
        let bytes_max = producer.message_bytes_max().saturating_sub(metadata_bytes);
        Limit { bytes_max, oversized: self.oversized, hint: Some(OVERSIZED_HINT) }
    }
}

/// Returns the value for a line, or `None` if the line is skipped. If the line has a `name`, a
/// skip or a truncation is reported.
pub(super) fn value_of(
    line: Line,
    limit: Limit,
    name: Option<impl FnOnce() -> String>,
) -> Option<Bytes> {
    let Some(oversized) = line.oversized else { return Some(line.value) };
    let (verb, value) = match oversized {
        Oversized::Skip => ("skipped", None),
        Oversized::Truncate => ("truncated", Some(line.value)),
    };
    if let Some(name) = name {
        let (name, limit) = (name(), limit.bytes_max);
        notice(&format!("warning: {verb} {name}, which exceeds the limit of {limit} bytes"));
    }
    value
}

pub(super) fn failure_of(error: Error) -> Failure {
    let limit = if error.is_quota_exceeded() {
        "raise the limit with `holdfast quota set`"
    } else {
        "add disk space or memory to the nodes"
    };
    let hint = format!("free space with `holdfast log trim` or `holdfast log retain`, or {limit}");
    Failure::from(error).hint_if(ErrorCode::ResourceExhausted, hint)
}

fn header_arg(text: OsString) -> Result<(String, Bytes), &'static str> {
    let text = bytes_of(text);
    let end = text.iter().position(|byte| *byte == b'=').filter(|end| *end > 0);
    let end = end.ok_or("expected a name, `=` and a value")?;
    let name = str::from_utf8(&text[..end]).map_err(|_| "a header's name must be UTF-8")?;
    Ok((name.to_owned(), text.slice(end + 1..)))
}

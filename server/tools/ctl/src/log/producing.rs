//! What the forms of `holdfast log append` share: the treatment of long lines, and the hints of
//! failed appends.

use bytes::Bytes;
use client::{Error, Producer};
use protocol::ErrorCode;

use crate::lines::{Limit, Line, Oversized};
use crate::outcome::Failure;
use crate::output::notice;

const OVERSIZED_HINT: &str = "`--oversized skip` or `--oversized truncate` continues after such a \
    line, and `serve --value-bytes-max` raises the limit";

/// The arguments that apply to each line.
#[derive(Debug, clap::Args)]
pub(super) struct LineArgs {
    /// Continue with a warning if a line exceeds the size limit of a message [default: fail]
    #[arg(long, value_enum, value_name = "ACTION", requires = "by_line")]
    oversized: Option<Oversized>,
}

impl LineArgs {
    pub(super) fn limit(&self, producer: &Producer) -> Limit {
        let bytes_max = producer.message_bytes_max();
        Limit { bytes_max, oversized: self.oversized, hint: Some(OVERSIZED_HINT) }
    }
}

/// Returns the message for a line, or `None` if the line is skipped. If the line has a `name`, a
/// skip or a truncation is reported.
pub(super) fn message_of(
    line: Line,
    limit: Limit,
    name: Option<impl FnOnce() -> String>,
) -> Option<Bytes> {
    let Some(oversized) = line.oversized else { return Some(line.value) };
    let (verb, message) = match oversized {
        Oversized::Skip => ("skipped", None),
        Oversized::Truncate => ("truncated", Some(line.value)),
    };
    if let Some(name) = name {
        let (name, limit) = (name(), limit.bytes_max);
        notice(&format!("warning: {verb} {name}, which exceeds the limit of {limit} bytes"));
    }
    message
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

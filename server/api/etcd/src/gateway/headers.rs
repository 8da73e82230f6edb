//! Maps the headers of an HTTP request to the metadata and the deadline of a call.

use std::time::Duration;

use http::HeaderMap;
use tokio::time::Instant;

use crate::call::Metadata;
use crate::status::{Code, Status};

/// The fields of the metadata that the gateway reads, each with its prefixed header.
const FIELDS: [(&str, &str); 3] = [
    ("token", "grpc-metadata-token"),
    ("authorization", "grpc-metadata-authorization"),
    ("hasleader", "grpc-metadata-hasleader"),
];
/// Longer timeouts are shortened to these 100 years, so that a deadline cannot overflow.
const TIMEOUT_MAX: Duration = Duration::from_hours(100 * 365 * 24);

/// The metadata of a request, without its timeout. A field may have a header of its own name, which
/// etcd allows only for `Authorization`, or one with the prefix `Grpc-Metadata-`.
pub(super) fn metadata(headers: &HeaderMap) -> Result<Metadata<'_>, Status> {
    Metadata::parse(FIELDS.into_iter().filter_map(|(name, prefixed)| {
        let value = headers.get(name).or_else(|| headers.get(prefixed))?;
        Some((name.as_bytes(), value.as_bytes()))
    }))
}

/// The deadline that `Grpc-Timeout` sets for a request that arrived at `now`.
///
/// etcd's gateway has its own grammar for this header, which differs from gRPC's: the count is any
/// 64-bit integer, zero means no timeout, and a negative timeout has already expired.
pub(super) fn deadline(headers: &HeaderMap, now: Instant) -> Result<Option<Instant>, Status> {
    let text = headers.get("grpc-timeout").map_or(&[][..], |value| value.as_bytes());
    let Some((unit, count)) = text.split_last() else { return Ok(None) };
    let invalid = || {
        Status::new(Code::InvalidArgument, format!("invalid grpc-timeout: {}", text.escape_ascii()))
    };
    let count = str::from_utf8(count).ok().and_then(|count| count.parse::<i64>().ok());
    let count = count.ok_or_else(invalid)?;
    let length = u64::try_from(count).unwrap_or(0);
    let timeout = match unit {
        b'H' => Duration::from_secs(length.saturating_mul(3_600)),
        b'M' => Duration::from_secs(length.saturating_mul(60)),
        b'S' => Duration::from_secs(length),
        b'm' => Duration::from_millis(length),
        b'u' => Duration::from_micros(length),
        b'n' => Duration::from_nanos(length),
        _ => return Err(invalid()),
    };
    Ok((count != 0).then(|| now + timeout.min(TIMEOUT_MAX)))
}

//! Constants for readiness probes, shared by `holdfast status --ready` and the node.

use bytes::Bytes;
use protocol::{Expect, Origin, Request};

/// The client name that a readiness probe sends in its handshake.
pub const CLIENT_NAME: &str = "holdfast readiness probe";

/// The label of the session that an authenticated probe opens as its test write. A leader that
/// rejects new data rejects this session too, although it admits others.
pub const SESSION_LABEL: &str = "holdfast status --ready";

/// The write that a readiness probe sends: a compare-and-set whose condition is never true, so that
/// it changes nothing.
pub fn request() -> Request {
    Request::CompareAndSet {
        origin: Origin::NONE,
        key: Bytes::from_static(b"holdfast/status/ready"),
        expect: Expect::Revision(u64::MAX),
        value: Some(Bytes::from_static(b"ready")),
    }
}

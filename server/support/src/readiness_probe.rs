//! Constants for readiness probes, shared by `holdfast status --ready` and the node.

use bytes::Bytes;
use protocol::{Expect, Origin, Request};

/// The client name that a readiness probe sends in its handshake.
pub const CLIENT_NAME: &str = "holdfast readiness probe";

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

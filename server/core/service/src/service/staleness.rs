//! The bound on the age of the state that stale reads see, for all APIs. The replica computes until
//! when the state is within the bound.

use protocol::{Error, ErrorCode};

const TOO_STALE: &str = "this node's state may be older than --stale-reads-max allows: the node is \
    partitioned, lagging or without a leader; use another node";

pub(super) fn too_stale() -> Error {
    Error::not_done(ErrorCode::Unavailable, TOO_STALE)
}

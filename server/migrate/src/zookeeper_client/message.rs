//! The reads that an import sends to ZooKeeper, and their results.

use bytes::Bytes;
use znode::Stat;
use znode::codes::op;
use znode::jute::{Decoder, Malformed, RawAclEntry};

/// A request that names one path. The implementing type is its result.
pub(crate) trait Read: Sized {
    /// The operation code.
    const OPERATION: i32;
    /// Whether a flag that sets a watch follows the path.
    const HAS_WATCH_FLAG: bool;

    fn decode(body: &mut Decoder) -> Result<Self, Malformed>;
}

/// The reply to a [`Read`].
#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Reply<R> {
    Found(R),
    /// The znode does not exist.
    Missing,
    /// The znode's ACL does not permit the read.
    Denied,
}

/// The result of `getChildren2`.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Children {
    pub(crate) names: Vec<Bytes>,
    pub(crate) stat: Stat,
}

/// The result of `sync`.
pub(super) struct Synced;

impl<R> Reply<R> {
    pub(crate) fn map<T>(self, convert: impl FnOnce(R) -> T) -> Reply<T> {
        match self {
            Reply::Found(found) => Reply::Found(convert(found)),
            Reply::Missing => Reply::Missing,
            Reply::Denied => Reply::Denied,
        }
    }
}

/// The result of `exists`.
impl Read for Stat {
    const OPERATION: i32 = op::EXISTS;
    const HAS_WATCH_FLAG: bool = true;

    fn decode(body: &mut Decoder) -> Result<Stat, Malformed> {
        body.stat()
    }
}

impl Read for Children {
    const OPERATION: i32 = op::GET_CHILDREN2;
    const HAS_WATCH_FLAG: bool = true;

    fn decode(body: &mut Decoder) -> Result<Children, Malformed> {
        Ok(Children { names: body.list(Decoder::string)?, stat: body.stat()? })
    }
}

/// The result of `getData`, which is `None` for a null buffer.
impl Read for Option<Bytes> {
    const OPERATION: i32 = op::GET_DATA;
    const HAS_WATCH_FLAG: bool = true;

    fn decode(body: &mut Decoder) -> Result<Option<Bytes>, Malformed> {
        body.buffer()
    }
}

/// The result of `getACL`.
impl Read for Vec<RawAclEntry> {
    const OPERATION: i32 = op::GET_ACL;
    const HAS_WATCH_FLAG: bool = false;

    fn decode(body: &mut Decoder) -> Result<Vec<RawAclEntry>, Malformed> {
        body.acl()
    }
}

impl Read for Synced {
    const OPERATION: i32 = op::SYNC;
    const HAS_WATCH_FLAG: bool = false;

    fn decode(_: &mut Decoder) -> Result<Synced, Malformed> {
        Ok(Synced)
    }
}

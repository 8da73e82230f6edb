//! The reads that an import sends to ZooKeeper, and their results.

use bytes::{BufMut, Bytes, BytesMut};
use znode::Stat;
use znode::codes::{Code, op};
use znode::jute::{Decoder, Malformed, RawAclEntry, put_string};

/// The operation code of an error within a multi-read, and of the header that ends one.
const NO_OPERATION: i32 = -1;

/// A request about one subject, which is usually a path. The implementing type is its result.
pub(crate) trait Read: Sized {
    /// The operation code.
    const OPERATION: i32;
    /// Whether a flag that sets a watch follows the path.
    const HAS_WATCH_FLAG: bool;

    fn encode(subject: &[u8], out: &mut BytesMut) {
        put_string(out, subject);
        out.put_bytes(0, Self::HAS_WATCH_FLAG.into());
    }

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

/// The result of a multi-read that has the effect of `getChildren2` for many paths. It also
/// transfers their data, because no other operation of a multi-read returns the metadata.
pub(super) struct Listings(pub(super) Vec<Reply<Children>>);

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

impl Listings {
    /// Returns the subject of the request for `paths`.
    pub(super) fn subject(paths: &[Bytes]) -> Bytes {
        let put_header = |out: &mut BytesMut, operation| {
            out.put_i32(operation);
            out.put_u8((operation == NO_OPERATION).into());
            out.put_i32(-1);
        };
        let mut out = BytesMut::new();
        for path in paths {
            for operation in [op::GET_DATA, op::GET_CHILDREN] {
                put_header(&mut out, operation);
                Children::encode(path, &mut out);
            }
        }
        put_header(&mut out, NO_OPERATION);
        out.freeze()
    }

    /// Decodes the next result, which belongs to `operation`. Returns `None` after the last one.
    fn next<R>(
        body: &mut Decoder,
        operation: i32,
        decode: impl Fn(&mut Decoder) -> Result<R, Malformed>,
    ) -> Result<Option<Reply<R>>, Malformed> {
        let (found, is_last, _code) = (body.i32()?, body.bool()?, body.i32()?);
        Ok(Some(match found {
            _ if is_last => return Ok(None),
            NO_OPERATION => match body.i32()? {
                code if code == Code::NoNode as i32 => Reply::Missing,
                code if code == Code::NoAuth as i32 => Reply::Denied,
                _ => return Err(Malformed),
            },
            _ if found == operation => Reply::Found(decode(body)?),
            _ => return Err(Malformed),
        }))
    }
}

impl Read for Listings {
    const OPERATION: i32 = op::MULTI_READ;
    const HAS_WATCH_FLAG: bool = false;

    fn encode(subject: &[u8], out: &mut BytesMut) {
        out.put_slice(subject);
    }

    fn decode(body: &mut Decoder) -> Result<Listings, Malformed> {
        let mut listings = Vec::new();
        let stat = |body: &mut Decoder| body.buffer().and_then(|_| body.stat());
        while let Some(stat) = Listings::next(body, op::GET_DATA, stat)? {
            let names = Listings::next(body, op::GET_CHILDREN, |body| body.list(Decoder::string))?;
            listings.push(match (stat, names.ok_or(Malformed)?) {
                (Reply::Found(stat), Reply::Found(names)) => Reply::Found(Children { names, stat }),
                (Reply::Missing, _) | (_, Reply::Missing) => Reply::Missing,
                (Reply::Denied, _) | (_, Reply::Denied) => Reply::Denied,
            });
        }
        Ok(Listings(listings))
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

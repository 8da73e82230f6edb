//! The reads that an import sends to ZooKeeper, and their results.

use bytes::Bytes;
use znode::Stat;
use znode::client::code::{NO_AUTH, NO_NODE};
use znode::client::{Request, result_header};
use znode::codes::op;
use znode::jute::{Decoder, Malformed, RawAclEntry};

/// A request about one subject, which is usually a path. The implementing type is its result.
pub(crate) trait Read<Subject = Bytes>: Sized {
    fn request(subject: &Subject) -> Request;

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
    /// Decodes the next result, which belongs to `operation`. Returns `None` after the last one.
    fn next<R>(
        body: &mut Decoder,
        operation: i32,
        decode: impl Fn(&mut Decoder) -> Result<R, Malformed>,
    ) -> Result<Option<Reply<R>>, Malformed> {
        Ok(Some(match result_header(body)? {
            None => return Ok(None),
            Some((op::ERROR, _)) => match body.i32()? {
                NO_NODE => Reply::Missing,
                NO_AUTH => Reply::Denied,
                _ => return Err(Malformed),
            },
            Some((found, _)) if found == operation => Reply::Found(decode(body)?),
            Some(_) => return Err(Malformed),
        }))
    }
}

impl Read<&[Bytes]> for Listings {
    fn request(paths: &&[Bytes]) -> Request {
        let reads = paths.iter().flat_map(|path| {
            let names = Request::get_children(path, false).with_opcode(op::GET_CHILDREN);
            [Request::get_data(path, false), names]
        });
        Request::multi(&reads.collect::<Vec<_>>()).with_opcode(op::MULTI_READ)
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
    fn request(path: &Bytes) -> Request {
        Request::exists(path, false)
    }

    fn decode(body: &mut Decoder) -> Result<Stat, Malformed> {
        body.stat()
    }
}

impl Read for Children {
    fn request(path: &Bytes) -> Request {
        Request::get_children(path, false)
    }

    fn decode(body: &mut Decoder) -> Result<Children, Malformed> {
        Ok(Children { names: body.list(Decoder::string)?, stat: body.stat()? })
    }
}

/// The result of `getData`, which is `None` for a null buffer.
impl Read for Option<Bytes> {
    fn request(path: &Bytes) -> Request {
        Request::get_data(path, false)
    }

    fn decode(body: &mut Decoder) -> Result<Option<Bytes>, Malformed> {
        body.buffer()
    }
}

/// The result of `getACL`.
impl Read for Vec<RawAclEntry> {
    fn request(path: &Bytes) -> Request {
        Request::get_acl(path)
    }

    fn decode(body: &mut Decoder) -> Result<Vec<RawAclEntry>, Malformed> {
        body.acl()
    }
}

impl Read for Synced {
    fn request(path: &Bytes) -> Request {
        Request::sync(path)
    }

    fn decode(_: &mut Decoder) -> Result<Synced, Malformed> {
        Ok(Synced)
    }
}

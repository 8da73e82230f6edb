//! Decodes a client's packets, and translates requests into reads and writes of the tree.

use std::sync::Arc;

use bytes::{Buf, Bytes};
use znode::codes::{Code, op};
use znode::jute::{Decoder, Malformed};
use znode::{Identities, LIFETIME_MS_MAX, Mode, Read, WatchKinds, WatchedState, Write, path};

use crate::auth::resolve_acl;
use crate::options::Options;

/// The maximum size of the ACLs in one request, after the `auth` scheme has been expanded.
const ACL_BYTES_MAX: usize = 8 << 20;

/// The first packet of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ConnectRequest {
    /// The highest zxid that the client has seen.
    pub(crate) seen: u64,
    pub(crate) timeout_ms: u64,
    /// The session to resume, or 0 for a new one.
    pub(crate) session: u64,
    /// The password of the session to resume. No session has the password 0.
    pub(crate) password: u128,
    /// Whether the client accepts a read-only connection. Old clients omit the field.
    pub(crate) accepts_read_only: Option<bool>,
}

/// A request after the handshake, other than for authentication.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Request {
    Write(Writes),
    Read(Read),
    /// A read without a result, whose reply repeats the path.
    Sync(Bytes),
    Ping,
    WhoAmI,
    Close,
    /// An operation that this port does not know.
    Unknown,
}

/// The writes of one request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Writes {
    pub(crate) operations: Arc<[Write]>,
    /// For a `multi`, the type of each operation's result.
    pub(crate) result_types: Vec<i32>,
    /// The error that the first [`Write::Fail`] stands for.
    pub(crate) rejection: Code,
}

/// What translating a request depends on.
#[derive(Clone, Copy)]
pub(crate) struct Context<'a> {
    pub(crate) identities: &'a Identities,
    pub(crate) options: &'a Options,
}

/// A decoded write: either the operation, or the error with which it fails regardless of the tree.
type Checked = Result<Write, Code>;

impl ConnectRequest {
    pub(crate) fn decode(packet: Bytes) -> Result<ConnectRequest, Malformed> {
        let mut fields = Decoder(packet);
        let (_protocol_version, seen, timeout_ms) = (fields.i32()?, fields.i64()?, fields.i32()?);
        let (session, mut password) = (fields.i64()?.cast_unsigned(), fields.string()?);
        Ok(ConnectRequest {
            seen: seen.try_into().unwrap_or(0),
            timeout_ms: timeout_ms.try_into().unwrap_or(0),
            session,
            password: if password.len() == size_of::<u128>() { password.get_u128() } else { 0 },
            accepts_read_only: fields.bool().ok(),
        })
    }
}

impl Context<'_> {
    /// Decodes the body of a request. An error is the request's reply.
    pub(crate) fn translate(self, opcode: i32, body: &mut Decoder) -> Result<Request, Code> {
        Ok(match opcode {
            op::CREATE
            | op::CREATE2
            | op::CREATE_CONTAINER
            | op::CREATE_TTL
            | op::DELETE
            | op::SET_DATA
            | op::SET_ACL => {
                let writes = Arc::new([self.write(opcode, body)??]);
                Request::Write(Writes {
                    operations: writes,
                    result_types: Vec::new(),
                    rejection: Code::Ok,
                })
            }
            op::MULTI => Request::Write(self.multi(body)?),
            op::MULTI_READ => Request::Read(multi_read(body)?),
            op::SYNC => Request::Sync(body.string()?),
            op::PING => Request::Ping,
            op::WHO_AM_I => Request::WhoAmI,
            op::CLOSE_SESSION => Request::Close,
            op::RECONFIG => return Err(Code::ReconfigDisabled),
            _ => read(opcode, body)?.map_or(Request::Unknown, Request::Read),
        })
    }

    fn multi(self, body: &mut Decoder) -> Result<Writes, Code> {
        let (mut writes, mut result_types, mut rejection) = (Vec::new(), Vec::new(), None);
        let mut acl_bytes = 0;
        while let Some(opcode) = next_operation(body)? {
            if opcode == op::SET_ACL {
                return Err(Code::MarshallingError);
            }
            let checked = self.write(opcode, body)?;
            let mut result_type = opcode;
            if let Ok(Write::Create { acl, mode, .. }) = &checked {
                acl_bytes += acl.len();
                if opcode != op::CREATE || matches!(mode, Mode::Container { .. }) {
                    result_type = op::CREATE2;
                }
            }
            if acl_bytes > ACL_BYTES_MAX {
                return Err(Code::BadArguments);
            }
            result_types.push(result_type);
            // No operation after a rejected one can be executed.
            if rejection.is_none() {
                rejection = checked.as_ref().err().copied();
                writes.push(checked.unwrap_or(Write::Fail));
            }
        }
        Ok(Writes {
            operations: writes.into(),
            result_types,
            rejection: rejection.unwrap_or(Code::Ok),
        })
    }

    fn write(self, opcode: i32, body: &mut Decoder) -> Result<Checked, Malformed> {
        let path = body.string()?;
        let is_too_long = path.len() > path::BYTES_MAX;
        let checked = match opcode {
            op::CREATE | op::CREATE2 | op::CREATE_CONTAINER | op::CREATE_TTL => {
                let (data, acl, flags) = (body.buffer()?, self.acl(body)?, body.i32()?);
                let ttl_ms = if opcode == op::CREATE_TTL { body.i64()? } else { -1 };
                self.mode(opcode, flags, ttl_ms).and_then(|(mode, is_sequential)| {
                    path::parent(&path).filter(|_| !is_too_long).ok_or(Code::BadArguments)?;
                    Ok(Write::Create { path, data, acl: acl?, mode, is_sequential })
                })
            }
            op::DELETE => Ok(Write::Delete { path, version: body.i32()? }),
            op::SET_DATA => Ok(Write::SetData { path, data: body.buffer()?, version: body.i32()? }),
            op::CHECK => Ok(Write::Check { path, version: body.i32()? }),
            op::SET_ACL => {
                let (acl, version) = (self.acl(body)?, body.i32()?);
                if path::is_valid(&path) || is_too_long {
                    acl.map(|acl| Write::SetAcl { path, acl, version })
                } else {
                    Err(Code::BadArguments)
                }
            }
            _ => return Err(Malformed),
        };
        // No znode has a path above the limit, and such a path does not fit in a command.
        Ok(checked.and_then(|write| if is_too_long { Err(Code::NoNode) } else { Ok(write) }))
    }

    /// Reads an ACL, and encodes it if it is valid. The open ACL, which most creates have, needs no
    /// allocation.
    fn acl(self, body: &mut Decoder) -> Result<Result<Bytes, Code>, Malformed> {
        if body.skip_open_acl() {
            return Ok(Ok(Bytes::new()));
        }
        Ok(resolve_acl(&body.acl()?, self.identities))
    }

    /// Interprets the flags of a create. Returns the mode, and whether the znode is sequential.
    fn mode(self, opcode: i32, flags: i32, ttl_ms: i64) -> Result<(Mode, bool), Code> {
        let container = Mode::Container { grace_ms: self.options.container_grace_ms };
        let mode = match (flags, u64::try_from(ttl_ms)) {
            (0..=4, Err(_)) if opcode == op::CREATE_CONTAINER => container,
            (0 | 2, Err(_)) => Mode::Persistent,
            (1 | 3, Err(_)) => Mode::Ephemeral,
            (4, Err(_)) => container,
            (5 | 6, _) if self.options.rejects_ttl_znodes => return Err(Code::Unimplemented),
            (5 | 6, Ok(ttl_ms @ 1..=LIFETIME_MS_MAX)) => Mode::Ttl { ttl_ms },
            _ => return Err(Code::BadArguments),
        };
        Ok((mode, matches!(flags, 2 | 3 | 6)))
    }
}

/// Reads the header of the next operation of a `multi`. Returns its type, or `None` at the end.
fn next_operation(body: &mut Decoder) -> Result<Option<i32>, Malformed> {
    let (opcode, is_done, _error) = (body.i32()?, body.bool()?, body.i32()?);
    Ok((!is_done).then_some(opcode))
}

fn multi_read(body: &mut Decoder) -> Result<Read, Code> {
    let mut reads = Vec::new();
    while let Some(opcode) = next_operation(body)? {
        if !matches!(opcode, op::GET_DATA | op::GET_CHILDREN) {
            return Err(Code::MarshallingError);
        }
        // ZooKeeper ignores the watch flags in a multi-read.
        let (path, _watch) = (body.string()?, body.bool()?);
        reads.push(match opcode {
            op::GET_DATA => Read::Data { path, watch: false },
            _ => Read::Children { path, watch: false },
        });
    }
    Ok(Read::Multi(reads))
}

/// Decodes a read. Returns `None` for any other operation.
fn read(opcode: i32, body: &mut Decoder) -> Result<Option<Read>, Code> {
    Ok(Some(match opcode {
        op::EXISTS => Read::Exists { path: body.string()?, watch: body.bool()? },
        op::GET_DATA => Read::Data { path: body.string()?, watch: body.bool()? },
        op::GET_CHILDREN | op::GET_CHILDREN2 => {
            Read::Children { path: body.string()?, watch: body.bool()? }
        }
        op::GET_ACL => Read::Acl { path: body.string()? },
        op::GET_ALL_CHILDREN_NUMBER => Read::Descendants { path: body.string()? },
        op::GET_EPHEMERALS => Read::Ephemerals { prefix: body.string()? },
        op::ADD_WATCH => {
            let path = body.string()?;
            let kinds = match body.i32()? {
                0 => WatchKinds::PERSISTENT,
                1 => WatchKinds::RECURSIVE,
                _ => return Err(Code::MarshallingError),
            };
            Read::AddWatch { path, kinds }
        }
        op::CHECK_WATCHES => Read::CheckWatch { path: body.string()?, kinds: watch_kinds(body)? },
        op::REMOVE_WATCHES => Read::RemoveWatch { path: body.string()?, kinds: watch_kinds(body)? },
        op::SET_WATCHES | op::SET_WATCHES2 => {
            use WatchedState::{Absence, Children, Data, Persistent, Recursive};
            let (seen, mut watches) = (body.i64()?.try_into().unwrap_or(0), Vec::new());
            let lists = if opcode == op::SET_WATCHES { 3 } else { 5 };
            for watched in [Data, Absence, Children, Persistent, Recursive].into_iter().take(lists)
            {
                watches.extend(body.list(|body| Ok((watched, body.string()?)))?);
            }
            Read::RestoreWatches { seen, watches }
        }
        _ => return Ok(None),
    }))
}

fn watch_kinds(body: &mut Decoder) -> Result<WatchKinds, Malformed> {
    match body.i32()? {
        1 => Ok(WatchKinds::CHILDREN),
        2 => Ok(WatchKinds::DATA),
        3 => Ok(WatchKinds::ANY),
        4 => Ok(WatchKinds::PERSISTENT),
        5 => Ok(WatchKinds::RECURSIVE),
        _ => Err(Malformed),
    }
}

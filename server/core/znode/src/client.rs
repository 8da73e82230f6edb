//! The client's side of ZooKeeper's protocol, without I/O, for imports, the load generator and
//! tests.
//!
//! A client sends a [`Session`] and receives one. Then it sends [`Request`]s, and receives one
//! [`Reply`] for each in the same order, with watch events between them.

use bytes::{Buf, BufMut, BytesMut};

pub use self::request::Request;
use crate::jute::{Decoder, Malformed, put_packet};

mod request;
#[cfg(test)]
mod tests;

/// The version in a write that matches every version.
pub const ANY_VERSION: i32 = -1;

/// The flags of a create.
#[expect(missing_docs, reason = "the names are those of ZooKeeper's protocol")]
pub mod flags {
    pub const PERSISTENT: i32 = 0;
    pub const EPHEMERAL: i32 = 1;
    pub const SEQUENTIAL: i32 = 2;
    pub const CONTAINER: i32 = 4;
    pub const TTL: i32 = 5;
}

/// The xids that the protocol reserves.
#[expect(missing_docs, reason = "the names are those of ZooKeeper's protocol")]
pub mod xid {
    pub const EVENT: i32 = -1;
    pub const PING: i32 = -2;
    pub const AUTH: i32 = -4;
}

/// The error codes on which clients branch. They are numbers, because another server may send a
/// code that [`Code`](crate::codes::Code) lacks.
#[expect(missing_docs, reason = "the names are those of ZooKeeper's protocol")]
pub mod code {
    use crate::codes::Code;

    pub const OK: i32 = Code::Ok as i32;
    pub const NO_NODE: i32 = Code::NoNode as i32;
    pub const NO_AUTH: i32 = Code::NoAuth as i32;
    pub const BAD_VERSION: i32 = Code::BadVersion as i32;
    pub const NODE_EXISTS: i32 = Code::NodeExists as i32;
    pub const AUTH_FAILED: i32 = Code::AuthFailed as i32;
    pub const AUTHENTICATION_REQUIRED: i32 = Code::AuthenticationRequired as i32;
}

/// A session, as a handshake asks for it or grants it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Session {
    /// The session ID. It is 0 in the request for a new session, and in the reply for an expired one.
    pub id: u64,
    /// The password with which the client resumes the session.
    pub password: u128,
    /// The session timeout, in milliseconds.
    pub timeout_ms: u32,
    /// Whether the client accepts, or has been given, a read-only connection.
    pub is_read_only: bool,
}

/// A packet from the server other than the handshake: the reply to a request, or an [`Event`].
#[derive(Clone, Debug)]
pub struct Reply {
    /// The number of the request.
    pub xid: i32,
    /// The revision that the reply reflects, or `u64::MAX` if it reflects none.
    pub zxid: u64,
    /// The error [`code`].
    pub code: i32,
    /// The result.
    pub body: Decoder,
}

/// A watch event.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Event {
    /// The revision of the change, or `u64::MAX` for a change that the client missed.
    pub zxid: u64,
    /// 1 for a create, 2 for a delete, 3 for new data, 4 for a change to the children.
    pub kind: i32,
    /// The path of the znode. An event about the session's state has an empty path.
    pub path: String,
}

impl Session {
    /// The request for a new session.
    pub fn new(timeout_ms: u32) -> Session {
        Session { timeout_ms, ..Session::default() }
    }

    /// Appends the handshake of a client that has `seen` a zxid to `out`, as a packet.
    pub fn encode(&self, seen: u64, out: &mut BytesMut) {
        let (protocol_version, password_bytes) = (0, 16);
        put_packet(out, |out| {
            out.put_i32(protocol_version);
            out.put_u64(seen);
            out.put_u32(self.timeout_ms);
            out.put_u64(self.id);
            out.put_i32(password_bytes);
            out.put_u128(self.password);
            out.put_u8(self.is_read_only.into());
        });
    }

    /// Decodes the reply to a handshake. An expired session has a timeout of 0.
    pub fn decode(mut packet: Decoder) -> Result<Session, Malformed> {
        let (_protocol_version, timeout_ms) = (packet.i32()?, packet.0.try_get_u32()?);
        let (id, password) = (packet.0.try_get_u64()?, packet.string()?.try_get_u128()?);
        // The flag is optional.
        Ok(Session { id, password, timeout_ms, is_read_only: packet.bool().unwrap_or(false) })
    }
}

impl Reply {
    /// Decodes the header of a packet.
    pub fn decode(mut body: Decoder) -> Result<Reply, Malformed> {
        Ok(Reply { xid: body.i32()?, zxid: body.0.try_get_u64()?, code: body.i32()?, body })
    }

    /// Returns the highest zxid that a client has seen after this reply, if it was `seen` before.
    pub fn raise(&self, seen: u64) -> u64 {
        if self.zxid.cast_signed() < 0 { seen } else { seen.max(self.zxid) }
    }

    /// Decodes the event in this packet. Returns `None` for the reply to a request.
    pub fn event(&self) -> Result<Option<Event>, Malformed> {
        if self.xid != xid::EVENT {
            return Ok(None);
        }
        let mut body = self.body.clone();
        let (kind, _state, path) = (body.i32()?, body.i32()?, body.string()?);
        Ok(Some(Event { zxid: self.zxid, kind, path: String::from_utf8_lossy(&path).into_owned() }))
    }
}

/// Removes the first packet from `input`. Returns `None` if the packet is incomplete.
pub fn take_packet(input: &mut BytesMut) -> Result<Option<Decoder>, Malformed> {
    let Ok(length) = (&input[..]).try_get_i32() else { return Ok(None) };
    let length = usize::try_from(length).map_err(|_| Malformed)?;
    if input.len() - size_of::<i32>() < length {
        return Ok(None);
    }
    input.advance(size_of::<i32>());
    Ok(Some(Decoder(input.split_to(length).freeze())))
}

/// Reads the operation code and the error code that precede a result in the reply to a `multi`.
/// Returns `None` after the last result.
pub fn result_header(body: &mut Decoder) -> Result<Option<(i32, i32)>, Malformed> {
    let (opcode, is_end, code) = (body.i32()?, body.bool()?, body.i32()?);
    Ok((!is_end).then_some((opcode, code)))
}

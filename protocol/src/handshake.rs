//! The `Hello` and `Welcome` messages that open a connection. Their fixed fields are the same in
//! every protocol version. New fields follow them as extensions.

#![deny(clippy::indexing_slicing)]

use bytes::{BufMut, Bytes, BytesMut};

use crate::codec::{DecodeError, Reader, put_bytes, put_optional};
use crate::error::{Error, ErrorCode, LeaderHint};
use crate::limits::{LABEL_BYTES_MAX, Limits};
use crate::{PROTOCOL_VERSION, PROTOCOL_VERSION_MIN, frame, kind};

/// The client's first frame: its supported protocol versions and the expected cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Hello {
    /// The lowest protocol version that the client supports.
    pub version_min: u16,
    /// The highest protocol version that the client supports.
    pub version_max: u16,
    /// The expected cluster ID; `None` accepts any cluster.
    pub cluster_id: Option<u128>,
    /// A name that identifies the client to operators; at most 255 bytes of UTF-8.
    pub client: String,
}

/// The server's first frame: the negotiated version, the node's identity and its limits.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Welcome {
    /// The protocol version of this connection: the highest that both sides support.
    pub version: u16,
    /// The cluster ID, which is the same on all nodes and never changes.
    pub cluster_id: u128,
    /// The ID of the responding node.
    pub node: u64,
    /// The current leader, if known. It may be the responding node.
    pub leader: Option<LeaderHint>,
    /// The server's limits for this connection.
    pub limits: Limits,
}

impl Hello {
    /// Creates a handshake message that offers all of this crate's protocol versions and accepts
    /// any cluster.
    pub fn new(client: impl Into<String>) -> Hello {
        Hello {
            version_min: PROTOCOL_VERSION_MIN,
            version_max: PROTOCOL_VERSION,
            cluster_id: None,
            client: client.into(),
        }
    }

    /// Returns the highest protocol version that both the client and this crate support. Fails with
    /// [`ErrorCode::UnsupportedVersion`].
    pub fn common_version(&self) -> Result<u16, Error> {
        let (min, max) = (self.version_min, self.version_max);
        let version = max.min(PROTOCOL_VERSION);
        if version >= min.max(PROTOCOL_VERSION_MIN) {
            return Ok(version);
        }
        let advice = if max < PROTOCOL_VERSION_MIN {
            "upgrade the client to release 0.1.6 or later"
        } else {
            "upgrade the server, or use a client of its release"
        };
        let message = format!(
            "the client speaks protocol versions {min} to {max}, but this server speaks \
             {PROTOCOL_VERSION_MIN} to {PROTOCOL_VERSION}; {advice}"
        );
        Err(Error::not_done(ErrorCode::UnsupportedVersion, message))
    }

    /// Negotiates the protocol version for a server in cluster `cluster_id`, and returns the
    /// highest common version. Fails with [`ErrorCode::UnsupportedVersion`] or
    /// [`ErrorCode::WrongCluster`].
    pub fn accept(&self, cluster_id: u128) -> Result<u16, Error> {
        let version = self.common_version()?;
        match self.cluster_id {
            Some(wanted) if wanted != cluster_id => {
                let message = format!(
                    "the client expects cluster {wanted:032x}, but this is {cluster_id:032x}; \
                     check the endpoints"
                );
                Err(Error::not_done(ErrorCode::WrongCluster, message))
            }
            _ => Ok(version),
        }
    }

    /// Appends this hello to `out` as a complete frame.
    pub fn encode_into(&self, request_id: u64, out: &mut BytesMut) {
        frame::encode(kind::HELLO, request_id, out, |out| self.encode_body(out));
    }

    pub(crate) fn encode_body(&self, out: &mut BytesMut) {
        out.put_u16_le(self.version_min);
        out.put_u16_le(self.version_max);
        put_optional(out, self.cluster_id, BufMut::put_u128_le);
        put_bytes(out, self.client.as_bytes());
    }

    /// Decodes the client's handshake message from the body of a frame of type `kind`.
    pub fn decode(kind: u8, body: Bytes) -> Result<Hello, DecodeError> {
        if kind != kind::HELLO {
            return Err(DecodeError::NotHello { kind });
        }
        let mut reader = Reader::new(body);
        let hello = Hello::read(&mut reader)?;
        reader.finish_extensible()?;
        Ok(hello)
    }

    /// Reads the fixed fields of a `Hello` message. Any extensions (tagged extra fields, such as
    /// credentials) stay in `reader`.
    pub(crate) fn read(reader: &mut Reader) -> Result<Hello, DecodeError> {
        let hello = Hello {
            version_min: reader.u16("version_min")?,
            version_max: reader.u16("version_max")?,
            cluster_id: reader.optional("cluster_id", |reader| reader.u128("cluster_id"))?,
            client: reader.text("client")?,
        };
        if hello.client.len() > LABEL_BYTES_MAX {
            let (field, bytes, max) = ("client", hello.client.len(), LABEL_BYTES_MAX);
            return Err(DecodeError::TooLong { field, bytes, max });
        }
        Ok(hello)
    }
}

impl Welcome {
    /// Appends this welcome to `out` as a complete frame.
    pub fn encode_into(&self, request_id: u64, out: &mut BytesMut) {
        frame::encode(kind::WELCOME, request_id, out, |out| {
            out.put_u16_le(self.version);
            out.put_u128_le(self.cluster_id);
            out.put_u64_le(self.node);
            put_optional(out, self.leader.as_ref(), |out, leader| {
                leader.encode_body(out);
            });
            out.put_u32_le(self.limits.key_bytes_max);
            out.put_u32_le(self.limits.value_bytes_max);
            out.put_u32_le(self.limits.inflight_requests_max);
            out.put_u32_le(self.limits.inflight_bytes_max);
        });
    }

    /// Decodes the server's handshake response from the body of a frame of type `kind`. The inner
    /// result is an error if the server rejected the connection.
    pub fn decode(kind: u8, body: Bytes) -> Result<Result<Welcome, Error>, DecodeError> {
        match kind {
            kind::WELCOME => Welcome::decode_body(body).map(Ok),
            kind::ERROR => Error::decode(body).map(Err),
            _ => Err(DecodeError::UnknownKind { kind }),
        }
    }

    fn decode_body(body: Bytes) -> Result<Welcome, DecodeError> {
        let mut reader = Reader::new(body);
        let welcome = Welcome {
            version: reader.u16("version")?,
            cluster_id: reader.u128("cluster_id")?,
            node: reader.u64("node")?,
            leader: reader.optional("leader", LeaderHint::read)?,
            limits: Limits {
                key_bytes_max: reader.u32("key_bytes_max")?,
                value_bytes_max: reader.u32("value_bytes_max")?,
                inflight_requests_max: reader.u32("inflight_requests_max")?,
                inflight_bytes_max: reader.u32("inflight_bytes_max")?,
            },
        };
        reader.finish_extensible()?;
        Ok(welcome)
    }
}

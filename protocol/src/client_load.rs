//! The load that clients put on a node.
#![deny(clippy::indexing_slicing)]

use bytes::{BufMut, BytesMut};

use crate::codec::{DecodeError, Reader, put_bytes};

/// The maximum number of clients that a node lists for each of requests, bytes and memory.
pub const HEAVIEST_CLIENTS_MAX: u32 = 100;

/// One client connection and its load on a node. Rates follow from two listings.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ClientLoad {
    /// Identifies the connection until the node restarts.
    pub id: u64,
    /// The API: `native`, `etcd`, `zookeeper` or `admin`.
    pub api: String,
    /// The client's IP address and port. Empty if the client has no socket.
    pub address: String,
    /// The user's name. Empty if the client has not authenticated.
    pub user: String,
    /// The number of requests since the connection opened.
    pub requests: u64,
    /// The bytes that the node has received since the connection opened.
    pub received_bytes: u64,
    /// The bytes that the node has sent since the connection opened.
    pub sent_bytes: u64,
    /// The memory that the node holds for the connection, in bytes.
    pub memory_bytes: u64,
    /// The number of watches that the connection has.
    pub watches: u64,
}

impl ClientLoad {
    pub(crate) fn encode_body(&self, out: &mut BytesMut) {
        out.put_u64_le(self.id);
        for text in [&self.api, &self.address, &self.user] {
            put_bytes(out, text.as_bytes());
        }
        let ClientLoad { requests, received_bytes, sent_bytes, memory_bytes, watches, .. } = *self;
        for number in [requests, received_bytes, sent_bytes, memory_bytes, watches] {
            out.put_u64_le(number);
        }
    }

    pub(crate) fn read(reader: &mut Reader) -> Result<ClientLoad, DecodeError> {
        Ok(ClientLoad {
            id: reader.u64("id")?,
            api: reader.text("api")?,
            address: reader.text("address")?,
            user: reader.text("user")?,
            requests: reader.u64("requests")?,
            received_bytes: reader.u64("received_bytes")?,
            sent_bytes: reader.u64("sent_bytes")?,
            memory_bytes: reader.u64("memory_bytes")?,
            watches: reader.u64("watches")?,
        })
    }
}

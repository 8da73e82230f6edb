//! A client for tests and the simulator, which drives a [`Connection`] without a socket.
//!
//! The client panics if the server sends a malformed packet.

use std::sync::Arc;

use bytes::{BufMut, BytesMut};
use futures_util::FutureExt;
use service::Service;
use service::authenticator::Caller;
use service::simulated::Cluster;
use znode::client::take_packet;
pub use znode::client::{Event, Reply, Request, Session};
use znode::jute::{Decoder, Malformed, put_string};

use crate::connection::{Connection, Peer};
use crate::options::Options;
use crate::words::Subject;

/// One client, together with the server's side of its connection.
pub struct Client {
    /// The server's side of the connection.
    pub connection: Connection,
    /// The bytes that the client has sent, and that the connection has not asked for yet.
    unsent: BytesMut,
    last_xid: i32,
    is_handshake_answered: bool,
}

/// A packet from the server.
#[derive(Clone, Debug)]
pub enum Packet {
    /// The reply to the handshake.
    Handshake(Session),
    /// The reply to a request.
    Reply(Reply),
    /// A watch event.
    Event(Event),
}

impl Client {
    /// Connects to a node, but sends nothing yet.
    pub fn new(service: &Arc<Service>, options: &Options, peer: &Peer, now_ms: u64) -> Client {
        let connection =
            Connection::new(service, Arc::new(options.clone()), Arc::default(), peer, now_ms);
        Client { connection, unsent: BytesMut::new(), last_xid: 0, is_handshake_answered: false }
    }

    /// Sends the handshake of a client that has `seen` a zxid.
    pub fn send_handshake(&mut self, session: Session, seen: u64) {
        session.encode(seen, &mut self.unsent);
    }

    /// Sends a request, and returns its xid.
    pub fn send(&mut self, request: &Request) -> i32 {
        self.last_xid += 1;
        request.encode(self.last_xid, &mut self.unsent);
        self.last_xid
    }

    /// Sends a packet with an arbitrary body.
    pub fn send_packet(&mut self, body: &[u8]) {
        put_string(&mut self.unsent, body);
    }

    /// Sends arbitrary bytes.
    pub fn send_bytes(&mut self, bytes: &[u8]) {
        self.unsent.put_slice(bytes);
    }

    /// Returns the number of bytes that the connection has left in the socket.
    pub fn unsent_bytes(&self) -> usize {
        self.unsent.len()
    }

    /// Does the transport's work. Like the transport, it calls [`Connection::process`] only after
    /// input, a signal or a timer, so a missing wakeup stalls the client.
    pub fn run(&mut self, now_ms: u64) {
        /// The size of one read from the socket.
        const READ_BYTES: usize = 64 << 10;
        let is_signalled = self.connection.queue().ready().now_or_never().is_some();
        if is_signalled || self.connection.due_ms() <= now_ms {
            self.connection.process(now_ms);
        }
        while !self.unsent.is_empty() && self.connection.wants_input() {
            let read = self.unsent.split_to(self.unsent.len().min(READ_BYTES));
            self.connection.buffers().0.put_slice(&read);
            self.connection.process(now_ms);
        }
    }

    /// Does the transport's work, and takes the next packet if there is one.
    pub fn poll(&mut self, now_ms: u64) -> Option<Packet> {
        self.run(now_ms);
        let packet = take_packet(self.connection.buffers().1).expect("the length is valid")?;
        self.connection.process(now_ms);
        Some(self.decode(packet).expect("the server's packets are well formed"))
    }

    /// Runs the cluster until there is a packet. Returns `None` once the connection has closed.
    pub fn next(&mut self, cluster: &mut Cluster) -> Option<Packet> {
        cluster.run_until(|cluster| {
            let packet = self.poll(cluster.now_ms());
            (packet.is_some() || self.connection.is_closed()).then_some(packet)
        })
    }

    fn decode(&mut self, packet: Decoder) -> Result<Packet, Malformed> {
        if !std::mem::replace(&mut self.is_handshake_answered, true) {
            return Session::decode(packet).map(Packet::Handshake);
        }
        let reply = Reply::decode(packet)?;
        // A fuzzed request may have the xid of an event, but its reply need not have that form.
        Ok(reply.event().ok().flatten().map_or(Packet::Reply(reply), Packet::Event))
    }
}

/// Returns an anonymous client at 10.0.0.1. Connections with different `number`s get different
/// session passwords.
pub fn peer(number: u64) -> Peer {
    let mut random = [1; 32];
    random[..8].copy_from_slice(&number.to_le_bytes());
    Peer { address: ([10, 0, 0, 1], 50_000).into(), caller: Caller::Nobody, subject: None, random }
}

/// Returns the answer of a node on port 2181 to a four-letter word. `service` is `None` for a node
/// that is starting.
pub async fn answer(service: Option<&Service>, options: &Options, word: &str) -> Option<String> {
    let (counters, address) = (&crate::Counters::default(), ([127, 0, 0, 1], 2181).into());
    Subject { service, options, counters, address, uptime_ms: 0 }.answer(word.as_bytes()).await
}

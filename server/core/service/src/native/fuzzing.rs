//! The `client_frames` fuzz target. It sends arbitrary bytes, split at arbitrary points, to the
//! leader of a single-node cluster, and reads the replies at arbitrary times.

use protocol::{BulkResponse, StreamResponse};
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{Buf, BytesMut};
use protocol::{HANDSHAKE_BODY_BYTES_MAX, Hello, Limits, Response, Welcome, frame, kind};

use super::{Connection, answer_hello};
use crate::authenticator::Caller;
use crate::clients::Closing;
use crate::service::Service;
use crate::simulated::Cluster;

/// Input length limit. Longer inputs add no coverage.
const BYTES_MAX: usize = 4_096;
/// Simulated duration of one turn (event-loop iteration) of the replica.
const TURN_US: u64 = 10_000;
/// Every request must be answered within this many iterations of the replica's event loop. Requests
/// that wait for a lock or a key change are exempt.
const TURNS_MAX: usize = 50;

/// Runs one connection from its first byte until it closes.
///
/// The first byte of `data` selects the client's behavior. The second, modulo 16, is the number of
/// schedule bytes that follow; each gives the size of a chunk and the events after it. The rest of
/// `data` is the client's byte stream.
pub fn client_frames(data: &[u8]) {
    let [flags, schedule, rest @ ..] = data else { return };
    let Some((schedule, stream)) = rest.split_at_checked(usize::from(schedule % 16)) else {
        return;
    };
    let mut client = Client::new(*flags, &stream[..stream.len().min(BYTES_MAX)]);
    let inflight_requests_max = if flags & 4 == 0 { 4_096 } else { 3 };
    let limits = Limits { inflight_requests_max, ..Limits::default() };
    let mut server = Server::new(Cluster::with_limits(1, limits));
    let mut schedule = schedule.iter().copied().cycle();
    let mut next_chunk = || Chunk::from(schedule.next().unwrap_or(Chunk::EVERYTHING));
    if let Some(mut connection) = server.handshake(&mut client, &mut next_chunk) {
        server.send_all(&mut connection, &mut client, &mut next_chunk);
        if flags & 8 == 0 {
            server.drain(&mut connection, &mut client);
        } else {
            close(&mut connection, &mut client);
        }
        drop(connection);
        assert_eq!(
            server.service.budget.held_bytes(),
            0,
            "a closed connection releases its budget"
        );
        server.turn();
    }
}

/// One step of the fuzzed client: how many bytes it sends, and what the replica and the client do
/// afterwards.
#[derive(Clone, Copy)]
struct Chunk {
    bytes: usize,
    /// Whether the replica runs one event-loop iteration after the client has sent these bytes.
    runs_turn: bool,
    /// Whether the client reads its replies after it has sent these bytes.
    reads_replies: bool,
}

impl Chunk {
    const EVERYTHING: u8 = u8::MAX;
}

impl From<u8> for Chunk {
    fn from(byte: u8) -> Chunk {
        let bytes = match byte & 63 {
            63 => BYTES_MAX * 2,
            bytes => usize::from(bytes) + 1,
        };
        Chunk { bytes, runs_turn: byte & 64 != 0, reads_replies: byte & 128 != 0 }
    }
}

/// The simulated client: its unsent bytes and unanswered requests.
struct Client {
    stream: BytesMut,
    /// The kind of each unanswered request, by request ID. `None` if the stream is raw bytes.
    unanswered: Option<BTreeMap<u64, u8>>,
    is_closed: bool,
}

impl Client {
    /// Builds the client's stream. Bit 0 of `flags` omits the valid hello. Bit 1 sends `bytes` raw
    /// instead of encoding them as frames.
    fn new(flags: u8, bytes: &[u8]) -> Client {
        let mut client = Client { stream: BytesMut::new(), unanswered: None, is_closed: false };
        if flags & 1 == 0 {
            Hello::new("fuzz").encode_into(1, &mut client.stream);
        }
        if flags & 2 == 0 {
            client.write_frames(bytes);
        } else {
            client.stream.extend_from_slice(bytes);
        }
        client
    }

    /// Encodes `records` as frames. A record is a kind byte, a length byte and the body, which may
    /// be cut short by the end of the input.
    fn write_frames(&mut self, mut records: &[u8]) {
        let mut unanswered = BTreeMap::new();
        let mut id = 1;
        while let [kind, body_bytes, rest @ ..] = records {
            id += 1;
            let (body, rest) = rest.split_at(rest.len().min(usize::from(*body_bytes)));
            frame::encode(*kind, id, &mut self.stream, |out| out.extend_from_slice(body));
            unanswered.insert(id, *kind);
            records = rest;
        }
        self.unanswered = Some(unanswered);
    }

    /// Takes the next bytes that the fuzzed client sends, at most `chunk.bytes`.
    fn send(&mut self, chunk: Chunk) -> BytesMut {
        self.stream.split_to(chunk.bytes.min(self.stream.len()))
    }

    /// Consumes replies, and asserts that each is a complete, valid frame that answers exactly one
    /// request.
    fn read_replies(&mut self, replies: &mut BytesMut) {
        while replies.has_remaining() {
            assert!(!self.is_closed, "no frame follows a connection error");
            let reply = frame::decode(replies, Limits::default().reply_body_bytes_max());
            let reply = reply.expect("the reply is a valid frame").expect("the frame is complete");
            let (kind, id) = (reply.header.kind, reply.header.request_id);
            if StreamResponse::has_kind(kind) {
                StreamResponse::decode(kind, reply.body).expect("the reply is valid");
            } else if BulkResponse::has_kind(kind) {
                BulkResponse::decode(kind, reply.body).expect("the reply is valid");
            } else {
                Response::decode(kind, reply.body).expect("the reply is valid");
            }
            if id == 0 {
                assert_eq!(kind, kind::ERROR);
                self.is_closed = true;
            } else if let Some(unanswered) = &mut self.unanswered {
                let request = *unanswered.get(&id).expect("a reply answers an open request");
                if request != kind::WATCH_OPEN || kind == kind::ERROR {
                    unanswered.remove(&id);
                }
            }
        }
    }

    /// Asserts that only lock acquires and watches remain unanswered.
    fn assert_answered(&self) {
        let unanswered = self.unanswered.iter().flat_map(|unanswered| unanswered.values());
        assert!(
            unanswered.copied().all(|kind| matches!(
                kind,
                kind::LOCK_ACQUIRE | kind::LOCK_CLAIM | kind::WATCH | kind::WATCH_OPEN
            )),
            "{:?}",
            self.unanswered
        );
    }
}

/// A single-node cluster that is ready to serve.
struct Server {
    cluster: Cluster,
    service: Arc<Service>,
}

impl Server {
    fn new(cluster: Cluster) -> Server {
        Server { service: Arc::clone(cluster.service(1)), cluster }
    }

    fn turn(&mut self) {
        self.cluster.step_by(TURN_US);
    }

    /// Reads the hello and replies to it. Returns `None` if the connection ends during the
    /// handshake.
    fn handshake(
        &mut self,
        client: &mut Client,
        next_chunk: &mut impl FnMut() -> Chunk,
    ) -> Option<Connection> {
        let (mut input, mut output) = (BytesMut::new(), BytesMut::new());
        let first = loop {
            match frame::decode_request(&mut input, protocol::HELLO_BODY_BYTES_MAX).transpose() {
                Some(first) => break first,
                None if client.stream.is_empty() => return None,
                None => input.unsplit(client.send(next_chunk())),
            }
        };
        let welcome = |hello: &Hello| self.service.welcome(hello);
        let is_welcome = answer_hello(first, welcome, &mut output);
        let cap = HANDSHAKE_BODY_BYTES_MAX;
        let reply =
            frame::decode(&mut output, cap).expect("a valid frame").expect("a complete frame");
        let welcome =
            Welcome::decode(reply.header.kind, reply.body).expect("a welcome or an error");
        assert!(output.is_empty() && welcome.is_ok() == is_welcome);
        if let Some(unanswered) = &mut client.unanswered {
            unanswered.remove(&reply.header.request_id);
        }
        is_welcome.then(|| Connection::new(&self.service, Caller::Nobody, input))
    }

    /// Sends the client's stream until it is exhausted, the connection closes or the server stops
    /// reading.
    fn send_all(
        &mut self,
        connection: &mut Connection,
        client: &mut Client,
        next_chunk: &mut impl FnMut() -> Chunk,
    ) {
        let mut idle = 0;
        while idle < TURNS_MAX && !client.is_closed && !client.stream.is_empty() {
            let mut chunk = next_chunk();
            if connection.dispatcher.has_capacity() {
                connection.receive(&client.send(chunk));
            } else {
                (chunk.runs_turn, chunk.reads_replies) = (true, true);
                idle += 1;
            }
            self.step(connection, client, chunk);
        }
    }

    fn step(&mut self, connection: &mut Connection, client: &mut Client, chunk: Chunk) {
        if !connection.work() {
            client.read_replies(connection.output());
            assert!(client.is_closed);
            return;
        }
        if chunk.runs_turn {
            self.turn();
            connection.take_answers();
        }
        if chunk.reads_replies {
            client.read_replies(connection.output());
        }
    }

    /// Runs the server until the remaining requests are answered, and asserts that they are.
    fn drain(&mut self, connection: &mut Connection, client: &mut Client) {
        for _ in 0..TURNS_MAX {
            if !client.is_closed {
                self.step(connection, client, Chunk::EVERYTHING.into());
            }
        }
        if !client.is_closed && client.stream.is_empty() && connection.dispatcher.has_capacity() {
            client.assert_answered();
        }
    }
}

/// Shuts the connection down as a stopping node does, answering or rejecting the pending requests.
fn close(connection: &mut Connection, client: &mut Client) {
    if client.is_closed {
        return;
    }
    connection.dispatcher.close(Closing::Stopped);
    while connection.output().has_remaining() || !connection.dispatcher.is_drained() {
        connection.dispatcher.process();
        client.read_replies(connection.output());
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn client_frames_corpus_gets_complete_replies() {
        support::corpus::replay("client_frames", 20, super::client_frames);
    }
}

//! What the fuzz target `client_frames` runs: any bytes on a connection to the leader of a cluster of one, cut anywhere,
//! with a client that reads its answers when it likes.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{Buf, BytesMut};
use parking_lot::Mutex;
use protocol::{
    HANDSHAKE_BODY_BYTES_MAX, Hello, Limits, Operation, Origin, Request, Response, Welcome, frame,
    kind,
};
use replica::bootstrap::{LocalNode, MembershipGate};
use replica::simulated::{Node, charter, member};
use replica::{ClientId, Input};
use state::{Grant, Record, ResourceKind, Verb, Verbs, prefix_end};

use super::{Budget, Dispatcher, Frames, InlineSlots, Shared, answer_hello};
use crate::authenticator::{Authenticator, Caller, Proof};
use crate::clients::{ClientOutbox, Clients, Closing};
use crate::inbox::Inbox;

/// Longer inputs say nothing that shorter ones do not.
const BYTES_MAX: usize = 4_096;
/// Time that a turn takes.
const TURN_US: u64 = 10_000;
/// The same of a busy node, which does much between two ticks of its clock.
const BUSY_TURN_US: u64 = 50;
/// After so many turns everything is answered that does not wait for somebody else.
const TURNS_MAX: usize = 50;

/// Runs one connection from its first byte to its end.
///
/// The first byte says what the client is like. The second one says how many bytes follow that tell how its stream is cut and
/// what happens between the pieces; the rest is the stream.
pub fn client_frames(data: &[u8]) {
    let [how, cuts, rest @ ..] = data else { return };
    let Some((cuts, stream)) = rest.split_at_checked(usize::from(cuts % 16)) else { return };
    let mut client = Client::new(*how, &stream[..stream.len().min(BYTES_MAX)]);
    let inflight_requests_max = if how & 4 == 0 { 4_096 } else { 3 };
    let mut server = Server::start(Limits { inflight_requests_max, ..Limits::default() });
    let mut cuts = cuts.iter().copied().cycle();
    let mut next_cut = || Cut::from(cuts.next().unwrap_or(Cut::EVERYTHING));
    if let Some(mut connection) = server.greet(&mut client, &mut next_cut) {
        server.converse(&mut connection, &mut client, &mut next_cut);
        if how & 8 == 0 {
            server.settle(&mut connection, &mut client);
        } else {
            close(&mut connection, &mut client);
        }
        drop(connection);
        assert_eq!(server.budget.held(), 0, "what a client held is free when it has gone");
        server.turn();
    }
}

/// A piece of the client's stream, and what happens after it.
#[derive(Clone, Copy)]
struct Cut {
    bytes: usize,
    /// The replica takes a turn.
    is_turn: bool,
    /// The client reads its answers.
    is_heard: bool,
}

impl Cut {
    const EVERYTHING: u8 = u8::MAX;
}

impl From<u8> for Cut {
    fn from(byte: u8) -> Cut {
        let bytes = match byte & 63 {
            63 => BYTES_MAX * 2,
            bytes => usize::from(bytes) + 1,
        };
        Cut { bytes, is_turn: byte & 64 != 0, is_heard: byte & 128 != 0 }
    }
}

/// What the client has not sent yet, and what was not answered.
struct Client {
    stream: BytesMut,
    /// By their ids, the kinds of the requests, where they are known.
    unanswered: Option<BTreeMap<u64, u8>>,
    is_over: bool,
}

impl Client {
    /// The bytes are frames, or kinds and bodies that become frames here; a sound hello comes first, or does not.
    fn new(how: u8, bytes: &[u8]) -> Client {
        let mut client = Client { stream: BytesMut::new(), unanswered: None, is_over: false };
        if how & 1 == 0 {
            Hello::new("fuzz").encode_into(1, &mut client.stream);
        }
        if how & 2 == 0 {
            client.write_frames(bytes);
        } else {
            client.stream.extend_from_slice(bytes);
        }
        client
    }

    /// Each record is a kind, the length of a body, and as much of that as there is.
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

    /// The next piece of the stream.
    fn send(&mut self, cut: Cut) -> BytesMut {
        self.stream.split_to(cut.bytes.min(self.stream.len()))
    }

    /// Every answer is a whole frame that a client understands, and belongs to one request.
    fn hear(&mut self, answers: &mut BytesMut) {
        while answers.has_remaining() {
            assert!(!self.is_over, "nothing follows the last word");
            let reply = frame::decode(answers, Limits::default().reply_body_bytes_max());
            let reply = reply.expect("a server writes frames").expect("and writes them whole");
            let response = Response::decode(reply.header.kind, reply.body);
            let response = response.expect("a server writes answers");
            if reply.header.request_id == 0 {
                assert!(matches!(response, Response::Error(_)));
                self.is_over = true;
            } else if let Some(unanswered) = &mut self.unanswered {
                let answered = unanswered.remove(&reply.header.request_id);
                assert!(answered.is_some(), "{response:?} answers no request, or one anew");
            }
        }
    }

    /// Only who waits for a lock may wait.
    fn assert_answered(&self) {
        let unanswered = self.unanswered.iter().flat_map(|unanswered| unanswered.values());
        assert!(
            unanswered.copied().all(|kind| kind == kind::LOCK_ACQUIRE),
            "{:?}",
            self.unanswered
        );
    }
}

struct Server {
    node: Node<ClientOutbox>,
    shared: Arc<Shared>,
    budget: Arc<Budget>,
    inputs: Vec<Input>,
}

impl Server {
    /// A node that leads and serves.
    fn start(limits: Limits) -> Server {
        let inbox = Arc::new(Inbox::default());
        let clients = Arc::new(Clients::default());
        let charter = charter(1);
        let part = LocalNode {
            me: member(1),
            address: String::new(),
            listed: BTreeMap::new(),
            joins: false,
        };
        let founder = Arc::new(Mutex::new(MembershipGate::new(part, Some(&charter))));
        let node = Node::start(1, ClientOutbox::new(Arc::clone(&clients)));
        let shared = Arc::new(Shared {
            inbox,
            clients,
            founder,
            state: node.replica.state(),
            reader: node.replica.reader(),
            known_from: node.replica.known_from(),
            inline_slots: InlineSlots::default(),
            is_alone: node.replica.is_alone(),
            time_ms: node.replica.time_ms(),
            rights_changes: node.replica.rights_changes(),
            authenticator: Authenticator::default(),
            limits,
            cluster_id: charter.founding.cluster_id(),
            node: 1,
        });
        let budget = Arc::new(Budget::new(Budget::BYTES_MAX_DEFAULT));
        let mut server = Server { node, shared, budget, inputs: Vec::new() };
        while !server.node.replica.raft().is_leader_ready() {
            server.turn();
        }
        server
    }

    fn turn(&mut self) {
        self.turn_for(TURN_US);
    }

    fn turn_for(&mut self, us: u64) {
        self.shared.inbox.take(&mut self.inputs);
        self.node.turn(us, &mut self.inputs).expect("no client stops a node");
    }

    /// Reads until there is a hello, and answers it. None if the connection ends here.
    fn greet(
        &mut self,
        client: &mut Client,
        next_cut: &mut impl FnMut() -> Cut,
    ) -> Option<Dispatcher> {
        let (mut input, mut output) = (BytesMut::new(), BytesMut::new());
        let first = loop {
            match frame::decode_request(&mut input, HANDSHAKE_BODY_BYTES_MAX).transpose() {
                Some(first) => break first,
                None if client.stream.is_empty() => return None,
                None => input.unsplit(client.send(next_cut())),
            }
        };
        let welcome = |hello: &Hello| self.shared.welcome(hello);
        let is_welcome = answer_hello(first, welcome, &mut output);
        let cap = HANDSHAKE_BODY_BYTES_MAX;
        let reply = frame::decode(&mut output, cap).expect("a frame").expect("a whole one");
        let welcome =
            Welcome::decode(reply.header.kind, reply.body).expect("a welcome or an error");
        assert!(output.is_empty() && welcome.is_ok() == is_welcome);
        if let Some(unanswered) = &mut client.unanswered {
            unanswered.remove(&reply.header.request_id);
        }
        is_welcome.then(|| {
            let sink = Frames::new(input);
            Dispatcher::begin(&self.shared, ClientId(1), sink, Arc::clone(&self.budget))
        })
    }

    /// The client sends all it has, unless the connection ends or takes no more.
    fn converse(
        &mut self,
        connection: &mut Dispatcher,
        client: &mut Client,
        next_cut: &mut impl FnMut() -> Cut,
    ) {
        let mut idle = 0;
        while idle < TURNS_MAX && !client.is_over && !client.stream.is_empty() {
            let mut cut = next_cut();
            if connection.may_read() {
                connection.sink.intake.buffer.extend_from_slice(&client.send(cut));
            } else {
                (cut.is_turn, cut.is_heard) = (true, true);
                idle += 1;
            }
            self.step(connection, client, cut);
        }
    }

    fn step(&mut self, connection: &mut Dispatcher, client: &mut Client, cut: Cut) {
        if !connection.work() {
            client.hear(&mut connection.sink.output);
            assert!(client.is_over);
            return;
        }
        if cut.is_turn {
            self.turn();
            connection.take_answers();
        }
        if cut.is_heard {
            client.hear(&mut connection.sink.output);
        }
    }

    /// The client waits for its answers.
    fn settle(&mut self, connection: &mut Dispatcher, client: &mut Client) {
        for _ in 0..TURNS_MAX {
            if !client.is_over {
                self.step(connection, client, Cut::EVERYTHING.into());
            }
        }
        if !client.is_over && client.stream.is_empty() && connection.may_read() {
            client.assert_answered();
        }
    }
}

/// One client of a leader that is alone, driven by hand: what requests cost is counted over it.
pub struct Requester {
    server: Server,
    connection: Dispatcher,
}

impl Requester {
    /// The client has been welcomed.
    pub fn start() -> Requester {
        let server = Server::start(Limits::default());
        let (sink, budget) = (Frames::new(BytesMut::new()), Arc::clone(&server.budget));
        let connection = Dispatcher::begin(&server.shared, ClientId(1), sink, budget);
        Requester { server, connection }
    }

    /// The same for a client that has shown that it is a user, who may read and write the keys that begin with this.
    pub fn start_as_user(prefix: &str) -> Requester {
        let mut founder = Requester::start();
        let (user, role) = ("app", "app");
        let end = prefix_end(prefix.as_bytes());
        let verbs = Verbs::of([Verb::Read, Verb::Write]);
        let (start, end) = (prefix.as_bytes(), end.as_deref());
        let grant = Grant { verbs, over: ResourceKind::Keys, start, end };
        let records = [
            Record::User(user),
            Record::Member { user, role },
            Record::Role(role),
            Record::Grant { role, grant },
        ];
        let operations = records.map(|record| Operation::put(record.to_key(), "")).into();
        let mut requests = BytesMut::new();
        Request::Transaction { origin: Origin::NONE, operations }.encode_into(1, &mut requests);
        while !founder.server.shared.state.read().access_control().is_enforced() {
            founder.ask(&requests);
        }
        let Requester { server, .. } = founder;
        let names = vec![user.to_owned()];
        let caller = Caller::User { name: user.to_owned(), proof: Proof::Certificate { names } };
        let (sink, budget) = (Frames::new(BytesMut::new()), Arc::clone(&server.budget));
        let connection = Dispatcher::begin(&server.shared, ClientId(2), sink, budget);
        Requester { server, connection: connection.with_caller(caller) }
    }

    /// Sends requests in one piece, and returns the bytes of their answers when all are there.
    pub fn ask(&mut self, requests: &[u8]) -> BytesMut {
        self.connection.receive(requests);
        assert!(self.connection.work(), "the requests are frames");
        while self.connection.requests() > 0 {
            self.server.turn_for(BUSY_TURN_US);
            self.connection.take_answers();
            assert!(self.connection.work(), "nothing has come since");
        }
        self.connection.take_output()
    }
}

/// The node ends: what can be answered is.
fn close(connection: &mut Dispatcher, client: &mut Client) {
    if client.is_over {
        return;
    }
    connection.take_answers();
    connection.refuse_rest(Closing::Stopped);
    while connection.sink.output.has_remaining() || !connection.confirmed.is_empty() {
        connection.answer_reads();
        connection.refuse_rest(Closing::Stopped);
        client.hear(&mut connection.sink.output);
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn client_frames_corpus_gets_complete_replies() {
        support::corpus::replay("client_frames", 20, super::client_frames);
    }
}

//! The body of the fuzz target `peer_frames`: arbitrary bytes on a peer link, before and after the
//! handshake.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use engine::disk::simulated::{SimDisk, SimFaults};
use protocol::IfNotLeader;
use raft::{Link, NodeId};
use state::{Command, Origin, encode_command};

use crate::bootstrap::{DialScope, HelloOutcome, LocalNode, MembershipGate};
use crate::peer_message::{
    BODY_BYTES_MAX, HELLO_BYTES_MAX, PeerMessage, decode, encode, encode_frame,
};
use crate::simulated::{Node, Recorder, Settings, charter, member};
use crate::{ClientId, Input, Proposal, ReplyTo, SpaceNeed};

/// Fuzz inputs are truncated to this length, because longer ones reach no additional code.
const BYTES_MAX: usize = 8_192;

/// Runs one fuzz input. The first byte selects the target: the frame decoder, the handshake, or an
/// established link.
pub fn peer_frames(data: &[u8]) {
    let Some((how, bytes)) = data.split_first() else { return };
    let bytes = &bytes[..bytes.len().min(BYTES_MAX)];
    match how % 4 {
        0 => read_wire(bytes),
        1 => send_hello(bytes),
        _ => Linked::new().run(bytes),
    }
}

/// Decodes peer messages up to the first error. Checks that encoding each message reproduces its
/// original bytes.
fn read_wire(bytes: &[u8]) {
    for bytes_max in [HELLO_BYTES_MAX, BODY_BYTES_MAX] {
        let mut wire = BytesMut::from(bytes);
        while let Ok(Some(message)) = decode(&mut wire, bytes_max) {
            let read = &bytes[..bytes.len() - wire.len()];
            // The header of a hello has its sender's protocol versions, which may differ from ours.
            let header_bytes = if matches!(message, PeerMessage::Hello(_)) { 12 } else { 0 };
            assert!(read.ends_with(&encode(&message).concat()[header_bytes..]), "{message:?}");
        }
    }
}

/// Takes a record off the fuzz input: a frame kind, a body length (u16), and up to that many bytes.
fn next_record<'a>(records: &mut &'a [u8]) -> Option<(u8, &'a [u8])> {
    let [kind, low, high, rest @ ..] = records else { return None };
    let body_bytes = usize::from(u16::from_le_bytes([*low, *high]));
    let (body, rest) = rest.split_at(rest.len().min(body_bytes));
    *records = rest;
    Some((*kind, body))
}

/// Decodes a frame with this kind and body, if they form a valid message.
fn message_of(kind: u8, body: &[u8]) -> Option<PeerMessage> {
    let wire = encode_frame(kind, body).concat();
    let message = decode(&mut BytesMut::from(&wire[..]), BODY_BYTES_MAX).ok()??;
    assert!(encode(&message).concat() == wire, "{message:?}");
    Some(message)
}

/// Decodes hello messages from the fuzz input, and passes each to a bootstrapping node, a joining
/// node and a member.
fn send_hello(mut records: &[u8]) {
    const HELLO: u8 = 1;
    let part = |joins| LocalNode {
        me: member(1),
        address: "node-1:7401".to_owned(),
        listed: (1..=3).map(|id| (NodeId(id), format!("node-{id}:7401"))).collect(),
        joins,
    };
    let mut gates = [
        MembershipGate::new(part(false), None),
        MembershipGate::new(part(true), None),
        MembershipGate::new(part(false), Some(&charter(3))),
    ];
    while let Some((_, body)) = next_record(&mut records) {
        let Some(PeerMessage::Hello(hello)) = message_of(HELLO, body) else { continue };
        for gate in &mut gates {
            if let Ok(HelloOutcome::Found(charter)) = gate.handle_hello(&hello) {
                gate.become_member(&charter);
            }
            assert!(
                !gate.dial_targets(DialScope::Everybody, |_| false).contains(&NodeId(1)),
                "a node must not dial itself"
            );
            gate.nodes();
            let answer = encode(&PeerMessage::Hello(gate.hello(hello.from.id, "node-1:7400")));
            let mut answer = BytesMut::from(&answer.concat()[..]);
            let answer = decode(&mut answer, HELLO_BYTES_MAX);
            assert!(
                matches!(answer, Ok(Some(_))),
                "peers can decode this node's messages: {answer:?}"
            );
        }
    }
}

/// A cluster member that receives arbitrary peer messages.
struct Linked {
    node: Node<Recorder>,
    links: BTreeMap<NodeId, Link>,
    last_link: u64,
    last_request: u64,
    now_us: u64,
}

impl Linked {
    fn new() -> Linked {
        let disk = SimDisk::new(1, SimFaults::none());
        let node = Node::start(1, 3, disk, &Settings::default(), Recorder::default());
        let mut linked =
            Linked { node, links: BTreeMap::new(), last_link: 0, last_request: 0, now_us: 0 };
        linked.connect(NodeId(2));
        linked.connect(NodeId(3));
        linked
    }

    fn connect(&mut self, peer: NodeId) {
        self.last_link += 1;
        let link = Link(self.last_link);
        if let Some(lost) = self.links.insert(peer, link) {
            self.node.inputs.push(Input::PeerLost { peer, link: lost });
        }
        let (incarnation, advertise) = (member(peer.0).incarnation, format!("node-{peer}:7400"));
        self.node.inputs.push(Input::PeerUp { peer, incarnation, known: None, link, advertise });
    }

    /// Feeds the node the records of a fuzz input. Each record is a peer message, a proposal, a
    /// read, a reconnect or a time step. Stops when the input ends or the node fails: an error is
    /// acceptable, a panic is not.
    fn run(&mut self, mut records: &[u8]) {
        while let Some((kind, body)) = next_record(&mut records) {
            // The upper two bits of `kind` are flags. Bit 6 selects the sender. Bit 7 makes the
            // message's term relative to this node's term.
            let from = NodeId(2 + u64::from(kind >> 6 & 1));
            let mut turn_us = 1_000;
            match kind & 63 {
                0 => turn_us = 10_000 * u64::from(body.first().copied().unwrap_or(1)),
                4 => self.propose(),
                5 => {
                    let reply_to = self.reply_to();
                    self.node.inputs.push(Input::Read(reply_to));
                }
                6 => self.connect(from),
                kind_of_message => {
                    let body = if kind & 128 == 0 { body.to_vec() } else { self.in_term(body) };
                    let link = self.links[&from];
                    let message = message_of(kind_of_message, &body);
                    self.node.inputs.extend(message.map(|message| Input::Peer {
                        from,
                        link,
                        message,
                    }));
                }
            }
            self.now_us += turn_us;
            if self.node.turn(self.now_us).is_err() {
                return;
            }
            for (_, message) in self.node.replica.outbox().messages.drain(..) {
                let mut wire = BytesMut::from(&encode(&message).concat()[..]);
                assert_eq!(decode(&mut wire, BODY_BYTES_MAX), Ok(Some(message)));
            }
            for peer in std::mem::take(&mut self.node.replica.outbox().closed) {
                self.connect(peer);
            }
        }
    }

    /// Replaces the first byte of `body` with an encoded Raft term. That term is the node's current
    /// term plus the value of the byte.
    fn in_term(&self, body: &[u8]) -> Vec<u8> {
        let Some((ahead, rest)) = body.split_first() else { return Vec::new() };
        let term = self.node.replica.raft().term().0.saturating_add(u64::from(*ahead));
        [&term.to_le_bytes(), rest].concat()
    }

    fn propose(&mut self) {
        let (key, value) = (Bytes::from_static(b"key"), Bytes::from(vec![7; 100]));
        let mut command = BytesMut::new();
        encode_command(Origin::NONE, &Command::Put { key, value }, &mut command);
        let (reply_to, command) = (self.reply_to(), command.freeze());
        let proposal = Proposal {
            reply_to,
            if_not_leader: IfNotLeader::Relay,
            command,
            room: SpaceNeed::Needs,
            wait: None,
            level: 0,
            party: 0,
        };
        self.node.inputs.push(Input::Propose(proposal));
    }

    fn reply_to(&mut self) -> ReplyTo {
        self.last_request += 1;
        ReplyTo::new(ClientId(1), self.last_request)
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn peer_frames_corpus_does_not_panic() {
        support::corpus::replay("peer_frames", 20, super::peer_frames);
    }
}

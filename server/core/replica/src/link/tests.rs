//! Tests of the link protocol between two nodes, without a network.

use bytes::Bytes;
use raft::{LogIndex, SendId};

use super::*;
use crate::bootstrap::LocalNode;
use crate::membership::{InitialMembership, Member, MemberInfo};

const START: Micros = Micros(0);

struct Node {
    gate: MembershipGate,
    manager: LinkManager,
}

/// One end of a connection after the handshake.
type End = (Connection, Result<Hello, LinkError>);

fn member(id: u64) -> Member {
    Member { id: NodeId(id), incarnation: u128::from(id) }
}

/// A node that lists nodes 1 and 2 as peers. `cluster` is its initial membership, if it has one.
fn node(me: Member, cluster: Option<[Member; 2]>) -> Node {
    let listed = [1, 2].map(|id| (NodeId(id), format!("node{id}:1"))).into();
    let local = LocalNode { me, address: String::new(), listed, joins: false };
    let initial = cluster.map(|members| InitialMembership::new(members.to_vec()).unwrap());
    let gate = MembershipGate::new(local, initial.map(LocalMembership::initial).as_ref());
    Node { gate, manager: LinkManager::new(LinkOptions::default(), String::new(), START) }
}

fn cluster() -> [Node; 2] {
    [1, 2].map(|id| node(member(id), Some([member(1), member(2)])))
}

impl Node {
    fn dial(&mut self, peer: u64, now: Micros) -> (Connection, String) {
        self.manager.schedule_dials(&self.gate, now);
        self.manager.dial(&self.gate, NodeId(peer), now).unwrap()
    }

    fn feed(&mut self, connection: &mut Connection, bytes: &[u8]) -> Option<Handshake> {
        connection.buffer().extend_from_slice(bytes);
        self.manager.handshake(&mut self.gate, connection, |_, _| Ok(()))
    }

    fn establish(&mut self, (mut connection, hello): End) -> (Connection, Established) {
        let link = self.manager.establish(&mut self.gate, &mut connection, hello.unwrap(), START);
        (connection, link)
    }

    fn close(&mut self, connection: Connection, now: Micros) -> Closed {
        self.manager.close(&self.gate, connection, &LinkError::Closed, now)
    }

    fn fail(&mut self, (connection, result): End) -> Closed {
        self.manager.close(&self.gate, connection, &result.unwrap_err(), START)
    }
}

/// Runs a handshake, and returns the dialler's end and the acceptor's end.
fn handshake(dialler: &mut Node, acceptor: &mut Node) -> [End; 2] {
    let (mut outbound, _) = dialler.dial(acceptor.gate.me().id.0, START);
    let hello = dialler.manager.connected(&dialler.gate, &mut outbound, START).unwrap();
    let mut inbound = Connection::inbound(START);
    let accepted = acceptor.feed(&mut inbound, &hello.concat()).unwrap();
    let response = dialler.feed(&mut outbound, &accepted.reply.unwrap().concat()).unwrap();
    assert!(response.reply.is_none());
    [(outbound, response.result), (inbound, accepted.result)]
}

fn chunk() -> Vec<u8> {
    let bytes = Bytes::from(vec![7; 1_000]);
    encode(&PeerMessage::SnapshotChunk { send: SendId(1), offset: 0, total: 1_000, bytes }).concat()
}

#[test]
fn only_the_smaller_id_dials_and_only_once() {
    let [mut one, mut two] = cluster();
    let first = ScheduledDial { peer: NodeId(2), at: START };
    assert_eq!(one.manager.schedule_dials(&one.gate, START), [first]);
    assert_eq!(one.manager.schedule_dials(&one.gate, START), []);
    assert_eq!(two.manager.schedule_dials(&two.gate, START), []);
}

#[test]
fn backoff_doubles_up_to_a_limit_and_resets_after_a_long_attempt() {
    let [mut one, _] = cluster();
    let delays_ms = [0, 0, 0, 0, 0, 0, BACKOFF_US_MAX + 1, 0].map(|lasted_us| {
        let (connection, _) = one.dial(2, START);
        (one.close(connection, Micros(lasted_us)).redial.unwrap().at.0 - lasted_us) / 1_000
    });
    assert_eq!(delays_ms, [40, 80, 160, 320, 500, 500, 20, 40]);
}

/// Regression: all nodes of a cluster had moved, and the member list still had their old addresses.
#[test]
fn failed_dial_tries_the_next_address_and_remembers_it() {
    let [mut one, mut two] = cluster();
    let moved = MemberInfo { member: member(2), address: "old:1".to_owned(), becomes_voter: false };
    let table = one.gate.view().unwrap().roster.with(moved);
    one.gate.members(LogIndex(9), &table, table.clone());
    let (connection, address) = one.dial(2, START);
    assert_eq!(address, "old:1");
    one.close(connection, START);
    let [outbound, _] = handshake(&mut one, &mut two);
    let (connection, established) = one.establish(outbound);
    assert_eq!(established.stale_address.as_deref(), Some("old:1"));
    one.close(connection, START);
    assert_eq!(one.dial(2, START).1, "node2:1");
}

/// Regression: a learner was removed while it was offline, and the members closed their links to
/// it. A learner never campaigns, so it kept its last leader, dialled no other node, and served
/// stale data.
#[test]
fn member_without_a_link_to_its_leader_dials_smaller_ids() {
    let [mut one, mut two] = cluster();
    let [_, inbound] = handshake(&mut one, &mut two);
    let (connection, _) = two.establish(inbound);
    two.manager.set_leader(Some(NodeId(1)), START);
    let lost_us = 2 * SEARCH_AFTER_US;
    two.close(connection, Micros(lost_us));
    let search_us = lost_us + SEARCH_AFTER_US;
    assert_eq!(two.manager.schedule_dials(&two.gate, Micros(search_us - 1)), []);
    let dial = ScheduledDial { peer: NodeId(1), at: Micros(search_us + BACKOFF_US_MAX) };
    assert_eq!(two.manager.schedule_dials(&two.gate, Micros(search_us)), [dial]);

    // The dial is cancelled if the peer connects first.
    let [_, inbound] = handshake(&mut one, &mut two);
    two.establish(inbound);
    assert!(two.manager.dial(&two.gate, dial.peer, dial.at).is_none());
}

#[test]
fn newer_link_replaces_the_older_one() {
    let [mut one, mut two] = cluster();
    let [(older, first), (_, second)] = [(); 2].map(|()| {
        let [_, inbound] = handshake(&mut one, &mut two);
        two.establish(inbound)
    });
    assert!(matches!(first.input, Input::PeerUp { peer: NodeId(1), link: Link(1), .. }));
    assert_eq!((first.replaced, second.replaced), (None, Some(first.link)));
    let closed = two.close(older, START);
    assert!(matches!(closed.input, Some(Input::PeerLost { peer: NodeId(1), link: Link(1) })));
    assert_eq!(closed.redial, None);
    assert!(two.manager.is_current(NodeId(1), second.link));
}

#[test]
fn bootstrap_handshake_admits_both_nodes_without_a_link() {
    let [mut one, mut two] = [1, 2].map(|id| node(member(id), None));
    let [outbound, inbound] = handshake(&mut one, &mut two);
    let (dialler, acceptor) = (one.fail(outbound), two.fail(inbound));
    assert!(matches!(dialler.event, Some(HandshakeEvent::Found(_))));
    assert_eq!(dialler.event, acceptor.event);
    assert!(dialler.input.is_none() && dialler.redial.is_some());
}

#[test]
fn wiped_node_learns_that_it_must_not_run() {
    let [_, mut two] = cluster();
    let mut wiped = node(Member { incarnation: 99, ..member(1) }, None);
    let [outbound, inbound] = handshake(&mut wiped, &mut two);
    let fatal = HandshakeEvent::Fatal(Refusal::Wiped { id: NodeId(1) });
    assert_eq!(wiped.fail(outbound).event, Some(fatal));
    let closed = two.fail(inbound);
    assert!(closed.event.is_none() && closed.input.is_none());
}

#[test]
fn replaced_member_stops_its_replica() {
    let [mut one, mut two] = cluster();
    let successor = Member { incarnation: 99, ..member(1) };
    let info = MemberInfo { member: successor, address: String::new(), becomes_voter: false };
    let table = two.gate.view().unwrap().roster.with(info);
    two.gate.members(LogIndex(9), &table, table.clone());
    let [outbound, _] = handshake(&mut one, &mut two);
    assert!(matches!(one.fail(outbound).input, Some(Input::Stop)));
}

#[test]
fn node_of_another_cluster_is_sent_the_reason_for_its_rejection() {
    let [_, mut two] = cluster();
    let mut foreign = node(member(1), Some([member(1), Member { incarnation: 99, ..member(2) }]));
    let [(_, response), (_, accepted)] = handshake(&mut foreign, &mut two);
    let Err(LinkError::Refused(reason)) = response else { panic!("{response:?}") };
    assert_eq!(reason, accepted.unwrap_err().to_string());
}

#[test]
fn unauthenticated_hello_does_not_reach_the_gate() {
    let [one, mut two] = [1, 2].map(|id| node(member(id), None));
    let mut inbound = Connection::inbound(START);
    inbound.buffer().extend_from_slice(&one.manager.hello(&one.gate, NodeId(2)).concat());
    let reject = |peer, addresses: &[String]| {
        Err(LinkError::WrongCertificate { peer, hosts: addresses.to_vec() })
    };
    let Handshake { reply, result } =
        two.manager.handshake(&mut two.gate, &mut inbound, reject).unwrap();
    let error = result.unwrap_err();
    assert!(error.to_string().contains("node1:1"), "{error}");
    assert_eq!(reply, Some(refusal_frame(&error)));
    assert_eq!(two.gate.missing_peers(), [NodeId(1)]);
}

#[test]
fn first_message_must_be_a_hello_and_arrive_in_time() {
    let [_, mut two] = cluster();
    let (mut inbound, frame) = (Connection::inbound(START), chunk());
    assert!(two.feed(&mut inbound, &frame[..100]).is_none());
    assert_eq!(inbound.deadline(), Micros(SILENCE_US_MAX));
    let handshake = two.feed(&mut inbound, &frame[100..]);
    assert!(matches!(handshake, Some(Handshake { reply: None, result: Err(LinkError::NoHello) })));
}

/// Regression: two followers exchanged no messages, so their link timed out every five seconds.
#[test]
fn keep_alive_postpones_the_deadline_of_an_idle_link() {
    let [mut one, mut two] = cluster();
    let [outbound, inbound] = handshake(&mut one, &mut two);
    let (mut timer, mut receiver) =
        (one.establish(outbound).1.keep_alive, two.establish(inbound).0);
    timer.record_send(Micros(500_000));
    assert_eq!(timer.poll(Micros(1_499_999)), None);
    let (now, mut inputs) = (timer.due(), Vec::new());
    receiver.buffer().extend_from_slice(&timer.poll(now).unwrap().concat());
    assert_eq!(timer.poll(now), None);
    receiver.receive(now, &mut inputs).unwrap();
    assert!(inputs.is_empty());
    assert_eq!(receiver.deadline(), Micros(1_500_000 + SILENCE_US_MAX));
}

/// Regression: a large entry arrived slowly, and the follower concluded that the leader was dead.
#[test]
fn partial_frame_is_reported_at_a_limited_rate() {
    let [mut one, mut two] = cluster();
    let [_, inbound] = handshake(&mut one, &mut two);
    let (mut connection, _) = two.establish(inbound);
    let (frame, mut inputs) = (chunk(), Vec::new());
    for (piece, step) in frame.chunks(frame.len().div_ceil(6)).zip(1..) {
        connection.buffer().extend_from_slice(piece);
        connection.receive(Micros(step * 5_000), &mut inputs).unwrap();
    }
    let expected = matches!(
        inputs[..],
        [Input::PeerPart { .. }, Input::PeerPart { .. }, Input::Peer { from: NodeId(1), .. }]
    );
    assert!(expected, "{inputs:?}");
}

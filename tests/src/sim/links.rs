//! The peer links of one process, with the same handshake, bootstrap rule and wire format as on
//! real sockets.
//!
//! The node with the smaller id dials, as does a node that is searching for a peer; retries use
//! exponential backoff. A side that has sent nothing for `KEEP_ALIVE_US` sends a keep-alive, and a
//! link that is silent for `SILENCE_US` is closed. A newer link to the same peer replaces the older
//! one, whose last bytes may still be read for a moment.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use raft::{Lane, Link, LogIndex, NodeId};
use replica::Input;
use replica::bootstrap::{DialScope, HelloOutcome, MembershipGate, Refusal};
use replica::membership::{LocalMembership, MemberTable};
use replica::peer_message::{
    BODY_BYTES_MAX, HELLO_BYTES_MAX, Hello, Parts, PeerMessage, decode, encode, keep_alive,
};

use super::network::{ConnId, Host, Network, Port};
use super::random::Random;

const HANDSHAKE_US: u64 = 5_000_000;
const SILENCE_US: u64 = 5_000_000;
const KEEP_ALIVE_US: u64 = 1_000_000;
const RETRY_US_MIN: u64 = 20_000;
const RETRY_US_MAX: u64 = 500_000;
const SEARCH_US: u64 = 3_000_000;

/// A timer of the peer links.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LinkEvent {
    /// Dial a peer.
    Dial(NodeId),
    /// Check whether a connection has been silent for too long.
    Check(ConnId),
    /// Send a keep-alive if the link has been idle.
    KeepAlive(ConnId),
    /// Dial more peers if there has been no leader for a while.
    DialScope,
}

/// A handshake result that the process must act on.
#[derive(Debug)]
pub enum HandshakeEvent {
    /// This node has become a member and must persist its membership record.
    Found(LocalMembership),
    /// The process must exit.
    Fatal(Refusal),
}

#[derive(Debug, Default)]
struct Peer {
    /// Whether a dial to this peer is in progress or scheduled.
    is_dialled: bool,
    /// The dialled connection, and when the attempt began.
    dialled: Option<(ConnId, u64)>,
    pause_us: u64,
    current: Option<(Link, ConnId)>,
}

#[derive(Debug)]
struct Conn {
    peer: Option<NodeId>,
    is_dialled: bool,
    link: Option<Link>,
    /// The peer's incarnation, known after the handshake.
    incarnation: u128,
    input: BytesMut,
    heard_us: u64,
    sent_us: u64,
    /// When to close this connection, which a newer link has replaced.
    replaced_us: Option<u64>,
}

/// All peer links of one process.
#[derive(Debug)]
pub struct Links {
    founder: MembershipGate,
    advertise: String,
    peers: BTreeMap<NodeId, Peer>,
    conns: BTreeMap<ConnId, Conn>,
    next_link: u64,
    /// The current leader, as far as this node knows.
    leader: Option<NodeId>,
    /// When this node was last linked with a leader other than itself.
    led_us: u64,
    random: Random,
    now_us: u64,
    /// Inputs for the process's inbox.
    pub inputs: Vec<Input>,
    /// Timers for the simulator to schedule.
    pub later: Vec<(u64, LinkEvent)>,
    /// Handshake results for the process to act on.
    pub handshake_events: Vec<HandshakeEvent>,
}

/// The network host of a node.
pub fn host_of(node: NodeId) -> Host {
    Host::Node(usize::try_from(node.0 - 1).expect("node ids are small"))
}

impl Links {
    /// Creates the links of a newly started process and schedules the first dials.
    pub fn new(founder: MembershipGate, advertise: String, now_us: u64, random: Random) -> Links {
        let mut links = Links {
            later: vec![(now_us + SEARCH_US, LinkEvent::DialScope)],
            peers: BTreeMap::new(),
            founder,
            advertise,
            conns: BTreeMap::new(),
            next_link: 1,
            leader: None,
            led_us: now_us,
            random,
            now_us,
            inputs: Vec::new(),
            handshake_events: Vec::new(),
        };
        links.dial_new();
        links
    }

    /// Whether `link` is the current link to `peer`, rather than a replaced one.
    pub fn is_current(&self, peer: NodeId, link: Link) -> bool {
        let current = self.peers.get(&peer).and_then(|peer| peer.current);
        current.is_some_and(|(of, _)| of == link)
    }

    /// This node's knowledge of the membership.
    pub fn founder(&self) -> &MembershipGate {
        &self.founder
    }

    /// Notes that this node's membership record is durable.
    pub fn become_member(&mut self, charter: &LocalMembership) {
        self.founder.become_member(charter);
        self.dial_new();
    }

    /// See [`MembershipGate::members`].
    pub fn members(&mut self, index: LogIndex, roster: &MemberTable, in_force: MemberTable) {
        self.founder.members(index, roster, in_force);
        self.dial_new();
    }

    /// Sets the current leader, as far as this node knows.
    pub fn follows(&mut self, leader: Option<NodeId>) {
        self.led_us = self.led_us();
        self.leader = leader;
    }

    fn is_linked(&self, peer: NodeId) -> bool {
        self.peers.get(&peer).is_some_and(|peer| peer.current.is_some())
    }

    /// When this node was last linked with a leader other than itself.
    fn led_us(&self) -> u64 {
        let mut others = self.leader.iter().filter(|leader| **leader != self.founder.me().id);
        if others.any(|leader| self.is_linked(*leader)) { self.now_us } else { self.led_us }
    }

    fn search(&self) -> DialScope {
        if self.now_us < self.led_us() + SEARCH_US {
            DialScope::Nobody
        } else if self.leader == Some(self.founder.me().id) {
            DialScope::Members
        } else {
            DialScope::Everybody
        }
    }

    /// All peers that this node knows of.
    pub fn known_peers(&self) -> Vec<NodeId> {
        self.founder.dial_targets(DialScope::Everybody, |_| false)
    }

    /// The peers that should be dialled and whose address is known.
    fn dials(&self) -> Vec<NodeId> {
        let mut dials = self.founder.dial_targets(self.search(), |peer| self.is_linked(peer));
        dials.retain(|id| self.founder.address(*id).is_some());
        dials
    }

    /// Schedules a dial to each peer that needs one and has none pending.
    fn dial_new(&mut self) {
        for id in self.dials() {
            let after_us = if self.is_first(id) { 0 } else { RETRY_US_MAX };
            let peer = self.peers.entry(id).or_default();
            if !peer.is_dialled {
                peer.is_dialled = true;
                self.later.push((self.now_us + after_us, LinkEvent::Dial(id)));
            }
        }
    }

    /// Whether this node dials `peer` first and retries more often. The member with the smaller id
    /// does, and so does a joining node.
    fn is_first(&self, peer: NodeId) -> bool {
        peer > self.founder.me().id || self.founder.is_joining()
    }

    /// Advances the links' clock.
    pub fn advance(&mut self, now_us: u64) {
        self.now_us = now_us;
    }

    /// Whether `conn` is a peer connection of this process.
    pub fn has(&self, conn: ConnId) -> bool {
        self.conns.contains_key(&conn)
    }

    /// Handles a timer.
    pub fn handle(&mut self, event: LinkEvent, network: &mut Network) {
        match event {
            LinkEvent::Dial(peer) => self.dial(peer, network),
            LinkEvent::Check(conn) => self.check(conn, network),
            LinkEvent::KeepAlive(conn) => self.keep_alive(conn, network),
            LinkEvent::DialScope => {
                self.dial_new();
                self.later.push((self.now_us + SEARCH_US, LinkEvent::DialScope));
            }
        }
    }

    fn dial(&mut self, to: NodeId, network: &mut Network) {
        let me = host_of(self.founder.me().id);
        let is_wanted = self.dials().contains(&to);
        let Some(peer) = self.peers.get_mut(&to) else { return };
        if !is_wanted {
            peer.is_dialled = false;
            return;
        }
        let conn = network.dial(me, host_of(to), Port::Peers);
        peer.dialled = Some((conn, self.now_us));
        self.open(conn, Some(to));
    }

    fn open(&mut self, conn: ConnId, dialled: Option<NodeId>) {
        let state = Conn {
            peer: dialled,
            is_dialled: dialled.is_some(),
            link: None,
            incarnation: 0,
            input: BytesMut::new(),
            heard_us: self.now_us,
            sent_us: self.now_us,
            replaced_us: None,
        };
        self.conns.insert(conn, state);
        self.later.push((self.now_us + HANDSHAKE_US, LinkEvent::Check(conn)));
    }

    /// Handles an inbound connection.
    pub fn accepted(&mut self, conn: ConnId) {
        self.open(conn, None);
    }

    /// Sends the hello on an outbound connection that has been established.
    pub fn connected(&mut self, conn: ConnId, network: &mut Network) {
        let Some(peer) = self.conns.get(&conn).and_then(|conn| conn.peer) else { return };
        self.send_hello(conn, peer, network);
    }

    /// Handles a connection that the peer closed.
    pub fn closed(&mut self, conn: ConnId) {
        self.forget(conn);
    }

    /// Handles bytes received from a peer.
    pub fn data(&mut self, id: ConnId, bytes: &[u8], network: &mut Network) {
        let Some(conn) = self.conns.get_mut(&id) else { return };
        conn.heard_us = self.now_us;
        conn.input.extend_from_slice(bytes);
        let before = self.inputs.len();
        while let Some(conn) = self.conns.get_mut(&id) {
            let bytes_max = if conn.link.is_some() { BODY_BYTES_MAX } else { HELLO_BYTES_MAX };
            match decode(&mut conn.input, bytes_max) {
                Ok(Some(message)) => self.heard(id, message, network),
                Ok(None) => break,
                Err(error) => unreachable!("the simulated wire changes no byte: {error}"),
            }
        }
        if let Some(Conn { link: Some(link), peer: Some(from), input, .. }) = self.conns.get(&id)
            && !input.is_empty()
            && self.inputs.len() == before
        {
            self.inputs.push(Input::PeerPart { from: *from, link: *link });
        }
    }

    fn heard(&mut self, id: ConnId, message: PeerMessage, network: &mut Network) {
        let Some(conn) = self.conns.get(&id) else { return };
        if let (Some(link), Some(from)) = (conn.link, conn.peer) {
            return self.inputs.push(Input::Peer { from, link, message });
        }
        match message {
            PeerMessage::Hello(hello) => self.handle_hello(id, &hello, network),
            PeerMessage::Refused { .. }
            | PeerMessage::Raft(_)
            | PeerMessage::SnapshotPull { .. }
            | PeerMessage::SnapshotChunk { .. }
            | PeerMessage::SnapshotGone { .. }
            | PeerMessage::ValuePull { .. }
            | PeerMessage::Value { .. }
            | PeerMessage::ValueLater { .. }
            | PeerMessage::EntriesPull { .. }
            | PeerMessage::Entries { .. }
            | PeerMessage::Levels { .. }
            | PeerMessage::StateHash { .. }
            | PeerMessage::Relay { .. }
            | PeerMessage::Relayed { .. } => self.end(id, network),
        }
    }

    fn handle_hello(&mut self, id: ConnId, hello: &Hello, network: &mut Network) {
        let is_dialled = self.conns.get(&id).is_some_and(|conn| conn.is_dialled);
        let heard = self.founder.handle_hello(hello);
        self.dial_new();
        let me = self.founder.me().id;
        let answers =
            heard.as_ref().err().is_none_or(|refusal| refusal.is_fatal_for(hello.from.id));
        if !is_dialled && answers {
            // Reply even if the link will be closed, so that the dialler learns about the cluster.
            self.send_hello(id, hello.from.id, network);
        }
        match heard {
            Ok(HelloOutcome::Linked) => self.link(id, hello),
            Ok(HelloOutcome::Later) => self.end(id, network),
            Ok(HelloOutcome::Found(charter)) => {
                self.handshake_events.push(HandshakeEvent::Found(charter));
                self.end(id, network);
            }
            Err(refusal) => {
                if refusal.is_fatal_for(me) && self.founder.view().is_some() {
                    self.inputs.push(Input::Stop);
                } else if refusal.is_fatal_for(me) {
                    self.handshake_events.push(HandshakeEvent::Fatal(refusal));
                }
                self.end(id, network);
            }
        }
    }

    fn link(&mut self, id: ConnId, hello: &Hello) {
        let from = hello.from.id;
        let Some(conn) = self.conns.get_mut(&id) else { return };
        let peer = self.peers.entry(from).or_default();
        let link = Link(self.next_link);
        self.next_link += 1;
        conn.peer = Some(from);
        conn.link = Some(link);
        conn.incarnation = hello.from.incarnation;
        self.later.push((self.now_us + KEEP_ALIVE_US, LinkEvent::KeepAlive(id)));
        let older = peer.current.replace((link, id));
        let (incarnation, advertise) = (hello.from.incarnation, hello.advertise.clone());
        let known = hello.known.clone();
        self.inputs.push(Input::PeerUp { peer: from, incarnation, known, link, advertise });
        if let Some((_, older)) = older
            && let Some(conn) = self.conns.get_mut(&older)
        {
            let end_us = self.now_us + self.random.below(2_000);
            conn.replaced_us = Some(end_us);
            self.later.push((end_us, LinkEvent::Check(older)));
        }
    }

    fn send_hello(&mut self, conn: ConnId, to: NodeId, network: &mut Network) {
        let hello = self.founder.hello(to, &self.advertise);
        let from = host_of(hello.from.id);
        network.send(conn, from, joined(encode(&PeerMessage::Hello(hello))).freeze());
    }

    fn check(&mut self, id: ConnId, network: &mut Network) {
        let Some(conn) = self.conns.get(&id) else { return };
        if conn.replaced_us.is_some_and(|end_us| end_us <= self.now_us) {
            return self.end(id, network);
        }
        let silence_us = if conn.link.is_some() { SILENCE_US } else { HANDSHAKE_US };
        let due_us = conn.heard_us + silence_us;
        if due_us <= self.now_us {
            self.end(id, network);
        } else {
            self.later.push((due_us, LinkEvent::Check(id)));
        }
    }

    fn keep_alive(&mut self, id: ConnId, network: &mut Network) {
        let Some(conn) = self.conns.get_mut(&id) else { return };
        if conn.sent_us + KEEP_ALIVE_US <= self.now_us {
            conn.sent_us = self.now_us;
            network.send(id, host_of(self.founder.me().id), joined(keep_alive()).freeze());
        }
        self.later.push((conn.sent_us + KEEP_ALIVE_US, LinkEvent::KeepAlive(id)));
    }

    fn end(&mut self, id: ConnId, network: &mut Network) {
        network.close(id, host_of(self.founder.me().id));
        self.forget(id);
    }

    fn forget(&mut self, id: ConnId) {
        let Some(conn) = self.conns.remove(&id) else { return };
        let Some(to) = conn.peer else { return };
        self.led_us = self.led_us();
        let (pause_us_min, pause_us_max) = if self.is_first(to) {
            (RETRY_US_MIN, RETRY_US_MAX)
        } else {
            (RETRY_US_MAX, 2 * RETRY_US_MAX)
        };
        if let Some(link) = conn.link {
            self.inputs.push(Input::PeerLost { peer: to, link });
        }
        let Some(peer) = self.peers.get_mut(&to) else { return };
        if peer.current.is_some_and(|(_, current)| current == id) {
            peer.current = None;
        }
        if let Some((_, began_us)) = peer.dialled.take_if(|(dialled, _)| *dialled == id) {
            // A long-lived link resets the backoff.
            let lasted = self.now_us - began_us > RETRY_US_MAX;
            let doubled = (peer.pause_us * 2).clamp(pause_us_min, pause_us_max);
            peer.pause_us = if lasted { pause_us_min } else { doubled };
            self.later.push((self.now_us + peer.pause_us, LinkEvent::Dial(to)));
        }
    }

    /// Closes a link at the replica's request. Returns the peer's incarnation.
    pub fn close(&mut self, link: Link, network: &mut Network) -> Option<u128> {
        let found = self.conns.iter().find(|(_, conn)| conn.link == Some(link));
        let (id, incarnation) = found.map(|(id, conn)| (*id, conn.incarnation))?;
        self.end(id, network);
        Some(incarnation)
    }

    /// Sends a message to a peer. The message is dropped if `link` is no longer current.
    pub fn send(&mut self, to: NodeId, link: Link, message: &PeerMessage, network: &mut Network) {
        let current = self.peers.get(&to).and_then(|peer| peer.current);
        if let Some((current, id)) = current
            && current == link
            && let Some(conn) = self.conns.get_mut(&id)
        {
            conn.sent_us = self.now_us;
            network.send(id, host_of(self.founder.me().id), joined(encode(message)).freeze());
        }
    }
}

/// Concatenates the parts of a frame.
fn joined(parts: Parts) -> BytesMut {
    let mut bytes = BytesMut::with_capacity(parts.iter().map(Bytes::len).sum());
    for part in parts {
        bytes.extend_from_slice(&part);
    }
    bytes
}

/// Sort key for outgoing messages: urgent ones first.
pub fn order_of(lane: Lane) -> u8 {
    match lane {
        Lane::Urgent => 0,
        Lane::Bulk => 1,
    }
}

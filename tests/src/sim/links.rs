//! Drives the production peer link protocol, [`replica::link`], over the simulated network.
//!
//! This module only turns the protocol's decisions into network calls and scheduled events. It adds
//! one fault: a replaced link stays open for a random moment, so that its last bytes can still
//! arrive.

use std::collections::BTreeMap;

use bytes::Bytes;
use raft::{Lane, Link, LogIndex, Micros, NodeId};
use replica::Input;
use replica::bootstrap::{DialScope, MembershipGate};
pub use replica::link::HandshakeEvent;
use replica::link::{
    Connection, Handshake, KeepAlive, LinkError, LinkManager, LinkOptions, SEARCH_AFTER_US,
    ScheduledDial,
};
use replica::membership::{LocalMembership, MemberTable};
use replica::peer_message::{Hello, PeerMessage, encode};

use super::network::{ConnId, Host, Network, Port};
use super::random::Random;

/// The simulator's peer link options. Unlike a real node, the simulator reports progress on every
/// partly received message, and retries a failed first dial sooner. Changing these values changes
/// the schedule of every seed.
const OPTIONS: LinkOptions = LinkOptions { progress_interval_us: 0, first_backoff_factor: 1 };
/// How long a replaced peer link may stay open, in microseconds. A link is replaced when a newer
/// link to the same peer is established.
const LINGER_US_MAX: u64 = 2_000;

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

#[derive(Debug)]
struct Conn {
    connection: Connection,
    /// The keep-alive timer, once the link is established.
    keep_alive: Option<KeepAlive>,
    /// The random id of the peer's data directory, which changes when the peer loses its data.
    /// Known after the handshake.
    incarnation: u128,
    /// When to close this connection. Set once a newer link to the same peer has replaced it.
    replaced_us: Option<u64>,
}

/// All peer links of one process.
#[derive(Debug)]
pub struct Links {
    gate: MembershipGate,
    manager: LinkManager,
    conns: BTreeMap<ConnId, Conn>,
    random: Random,
    now: Micros,
    /// Messages and link events for the simulator to deliver to the replica's inbox.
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
    /// Creates the peer links of a newly started process, and schedules the first connection
    /// attempts.
    pub fn new(gate: MembershipGate, advertise: String, now_us: u64, random: Random) -> Links {
        let mut links = Links {
            gate,
            manager: LinkManager::new(OPTIONS, advertise, Micros(now_us)),
            conns: BTreeMap::new(),
            random,
            now: Micros(now_us),
            inputs: Vec::new(),
            later: vec![(now_us + SEARCH_AFTER_US, LinkEvent::DialScope)],
            handshake_events: Vec::new(),
        };
        links.schedule_dials();
        links
    }

    /// Whether `link` is the current link to `peer`, rather than a replaced one.
    pub fn is_current(&self, peer: NodeId, link: Link) -> bool {
        self.manager.is_current(peer, link)
    }

    /// This node's knowledge of the membership.
    pub fn gate(&self) -> &MembershipGate {
        &self.gate
    }

    /// All peers that this node knows of.
    pub fn known_peers(&self) -> Vec<NodeId> {
        self.gate.dial_targets(DialScope::Everybody, |_| false)
    }

    /// Whether `conn` is a peer connection of this process.
    pub fn has(&self, conn: ConnId) -> bool {
        self.conns.contains_key(&conn)
    }

    /// Advances the links' clock.
    pub fn advance(&mut self, now_us: u64) {
        self.now = Micros(now_us);
    }

    /// Records that this node has durably stored its own cluster membership, and schedules
    /// connection attempts to its peers.
    pub fn become_member(&mut self, record: &LocalMembership) {
        self.gate.become_member(record);
        self.schedule_dials();
    }

    /// Updates the committed membership and the latest (possibly uncommitted) one, and schedules
    /// connection attempts to new peers. See [`MembershipGate::members`].
    pub fn members(&mut self, index: LogIndex, committed: &MemberTable, latest: MemberTable) {
        self.gate.members(index, committed, latest);
        self.schedule_dials();
    }

    /// Sets the current leader, as far as this node knows.
    pub fn set_leader(&mut self, leader: Option<NodeId>) {
        self.manager.set_leader(leader, self.now);
    }

    /// Handles a timer.
    pub fn handle(&mut self, event: LinkEvent, network: &mut Network) {
        match event {
            LinkEvent::Dial(peer) => {
                if let Some((connection, _)) = self.manager.dial(&self.gate, peer, self.now) {
                    self.open(network.dial(self.host(), host_of(peer), Port::Peers), connection);
                }
            }
            LinkEvent::Check(conn) => self.check(conn, network),
            LinkEvent::KeepAlive(conn) => self.keep_alive(conn, network),
            LinkEvent::DialScope => {
                self.schedule_dials();
                self.later.push((self.now.0 + SEARCH_AFTER_US, LinkEvent::DialScope));
            }
        }
    }

    /// Handles an inbound connection.
    pub fn accepted(&mut self, id: ConnId) {
        self.open(id, Connection::inbound(self.now));
    }

    /// Handles an outbound connection that has been established.
    pub fn connected(&mut self, id: ConnId, network: &mut Network) {
        let Some(conn) = self.conns.get_mut(&id) else { return };
        if let Some(hello) = self.manager.connected(&self.gate, &mut conn.connection, self.now) {
            self.write(id, &hello, network);
        }
    }

    /// Handles a connection that the peer closed.
    pub fn closed(&mut self, id: ConnId) {
        self.remove(id, &LinkError::Closed);
    }

    /// Handles bytes received from a peer.
    pub fn data(&mut self, id: ConnId, bytes: &[u8], network: &mut Network) {
        let Some(Conn { connection, .. }) = self.conns.get_mut(&id) else { return };
        connection.buffer().extend_from_slice(bytes);
        if connection.link().is_none() {
            let handshake = self.manager.handshake(&mut self.gate, connection, |_, _| Ok(()));
            let Some(Handshake { reply, result }) = handshake else { return };
            self.schedule_dials();
            if let Some(reply) = reply {
                self.write(id, &reply, network);
            }
            match result {
                Ok(hello) => self.establish(id, hello),
                Err(LinkError::Frame(error)) => unreachable!("the network altered bytes: {error}"),
                Err(error) => return self.abort(id, &error, network),
            }
        }
        let conn = self.conns.get_mut(&id).expect("the link is open");
        let received = conn.connection.receive(self.now, &mut self.inputs);
        received.expect("the simulated network never alters bytes");
    }

    /// Closes a link at the replica's request. Returns the peer's incarnation (the id of its data
    /// directory).
    pub fn close(&mut self, link: Link, network: &mut Network) -> Option<u128> {
        let (id, conn) = find(&mut self.conns, link)?;
        let incarnation = conn.incarnation;
        self.abort(id, &LinkError::Replaced, network);
        Some(incarnation)
    }

    /// Sends a message to a peer. The message is dropped if `link` is no longer current.
    pub fn send(&mut self, to: NodeId, link: Link, message: &PeerMessage, network: &mut Network) {
        if self.manager.is_current(to, link)
            && let Some((id, Conn { keep_alive: Some(timer), .. })) = find(&mut self.conns, link)
        {
            timer.record_send(self.now);
            self.write(id, &encode(message), network);
        }
    }

    fn host(&self) -> Host {
        host_of(self.gate.me().id)
    }

    fn write(&self, id: ConnId, frame: &[Bytes], network: &mut Network) {
        network.send(id, self.host(), frame.concat().into());
    }

    fn schedule_dials(&mut self) {
        let dials = self.manager.schedule_dials(&self.gate, self.now);
        self.later.extend(dials.into_iter().map(dial_timer));
    }

    fn open(&mut self, id: ConnId, connection: Connection) {
        self.later.push((connection.deadline().0, LinkEvent::Check(id)));
        let conn = Conn { connection, keep_alive: None, incarnation: 0, replaced_us: None };
        self.conns.insert(id, conn);
    }

    fn establish(&mut self, id: ConnId, hello: Hello) {
        let conn = self.conns.get_mut(&id).expect("the connection is open");
        conn.incarnation = hello.from.incarnation;
        let link = self.manager.establish(&mut self.gate, &mut conn.connection, hello, self.now);
        self.later.push((link.keep_alive.due().0, LinkEvent::KeepAlive(id)));
        conn.keep_alive = Some(link.keep_alive);
        self.inputs.push(link.input);
        if let Some((id, older)) = link.replaced.and_then(|older| find(&mut self.conns, older)) {
            let end_us = self.now.0 + self.random.below(LINGER_US_MAX);
            older.replaced_us = Some(end_us);
            self.later.push((end_us, LinkEvent::Check(id)));
        }
    }

    fn check(&mut self, id: ConnId, network: &mut Network) {
        let Some(conn) = self.conns.get(&id) else { return };
        let deadline = conn.connection.deadline();
        if conn.replaced_us.is_some_and(|end_us| end_us <= self.now.0) {
            self.abort(id, &LinkError::Replaced, network);
        } else if deadline <= self.now {
            self.abort(id, &LinkError::Silent, network);
        } else {
            self.later.push((deadline.0, LinkEvent::Check(id)));
        }
    }

    fn keep_alive(&mut self, id: ConnId, network: &mut Network) {
        let Some(Conn { keep_alive: Some(timer), .. }) = self.conns.get_mut(&id) else { return };
        let frame = timer.poll(self.now);
        self.later.push((timer.due().0, LinkEvent::KeepAlive(id)));
        if let Some(frame) = frame {
            self.write(id, &frame, network);
        }
    }

    /// Closes this end of a connection.
    fn abort(&mut self, id: ConnId, reason: &LinkError, network: &mut Network) {
        network.close(id, self.host());
        self.remove(id, reason);
    }

    fn remove(&mut self, id: ConnId, reason: &LinkError) {
        let Some(conn) = self.conns.remove(&id) else { return };
        let closed = self.manager.close(&self.gate, conn.connection, reason, self.now);
        self.inputs.extend(closed.input);
        self.handshake_events.extend(closed.event);
        self.later.extend(closed.redial.map(dial_timer));
    }
}

/// The connection that carries `link`, if it is still open.
fn find(conns: &mut BTreeMap<ConnId, Conn>, link: Link) -> Option<(ConnId, &mut Conn)> {
    let mut conns = conns.iter_mut().map(|(id, conn)| (*id, conn));
    conns.find(|(_, conn)| conn.connection.link().is_some_and(|(_, carried)| carried == link))
}

fn dial_timer(dial: ScheduledDial) -> (u64, LinkEvent) {
    (dial.at.0, LinkEvent::Dial(dial.peer))
}

/// Sort key for outgoing messages: urgent ones first.
pub fn order_of(lane: Lane) -> u8 {
    match lane {
        Lane::Urgent => 0,
        Lane::Bulk => 1,
    }
}

//! The peer link protocol, without I/O: dial policy, handshake, link replacement, keep-alives and
//! timeouts.
//!
//! Two nodes share one connection, normally dialled by the node with the smaller ID. A connection
//! starts with a hello in each direction, which the [`MembershipGate`] validates. It becomes a
//! *link* only if both nodes are members of the same cluster. Otherwise it is closed, and the
//! dialler retries with exponential backoff.
//!
//! A driver supplies the sockets and timers: tokio in the `node` crate, and the simulator in tests.
//! It takes each connection through these steps:
//!
//! | event | call |
//! | --- | --- |
//! | a dial is due, or a peer connects | [`LinkManager::dial`], [`Connection::inbound`] |
//! | the transport is ready | [`LinkManager::connected`] |
//! | bytes arrive during the handshake | [`LinkManager::handshake`] |
//! | the handshake has succeeded | [`LinkManager::establish`] |
//! | bytes arrive on a link | [`Connection::receive`] |
//! | the link has nothing to send | [`KeepAlive::poll`] |
//! | a write has completed, and the driver monitors the link | [`PingTimer::poll`] |
//! | an error occurs, or [`Connection::deadline`] passes | [`LinkManager::close`] |
//!
//! Traffic on an established link touches only its [`Connection`] and [`KeepAlive`], so a driver
//! needs no lock for it.
//!
//! Invariants:
//!
//! - A peer has at most one current link. A newer link replaces the older one.
//! - A [`Link`] number is never reused, and each [`Input::PeerUp`] is followed by exactly one
//!   [`Input::PeerLost`] for the same link.
//! - A peer has at most one dial that is scheduled or in flight.
//!
//! This module knows nothing of name resolution, TLS or outgoing message queues, and logs nothing.

mod connection;
mod error;
mod probing;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use raft::{Link, Micros, NodeId};

use self::connection::Attempt;
pub use self::connection::{Connection, KeepAlive};
pub use self::error::LinkError;
pub use self::probing::{PingTimer, Probed};
use crate::Input;
use crate::bootstrap::{DialScope, HelloOutcome, MembershipGate, Refusal};
use crate::membership::LocalMembership;
use crate::peer_message::{Hello, Parts, PeerFrameError, PeerMessage, encode, encode_refusal};
pub use crate::timing::SILENCE_US_MAX;

/// The interval of keep-alives and probes.
const KEEP_ALIVE_US: u64 = crate::peer_message::KEEP_ALIVE_AFTER.as_secs() * 1_000_000;
/// If a node has had no link to a leader for this long, it dials additional peers; see
/// [`DialScope`]. The driver must call [`LinkManager::schedule_dials`] at least this often.
pub const SEARCH_AFTER_US: u64 = 3_000_000;
const BACKOFF_US_MIN: u64 = 20_000;
const BACKOFF_US_MAX: u64 = 500_000;

/// Tuning parameters that do not affect correctness. The defaults are those of a real node.
#[derive(Clone, Copy, Debug)]
pub struct LinkOptions {
    /// Minimum interval between two [`Input::PeerPart`] notifications on one link. Each
    /// notification tells the replica that a large message is still arriving.
    pub progress_interval_us: u64,
    /// The backoff after a peer's first failed dial, as a multiple of the minimum backoff.
    pub first_backoff_factor: u64,
}

impl Default for LinkOptions {
    fn default() -> LinkOptions {
        LinkOptions { progress_interval_us: 10_000, first_backoff_factor: 2 }
    }
}

/// Tells the driver to call [`LinkManager::dial`] later.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ScheduledDial {
    /// The peer to dial.
    pub peer: NodeId,
    /// When to dial.
    pub at: Micros,
}

/// The result of [`LinkManager::handshake`].
#[derive(Debug)]
pub struct Handshake {
    /// An encoded message to send to the peer. The driver must send it before acting on `result`,
    /// even if `result` is an error.
    pub reply: Option<Parts>,
    /// The peer's handshake message to pass to [`LinkManager::establish`], or the reason to close
    /// the connection.
    pub result: Result<Hello, LinkError>,
}

/// The result of [`LinkManager::establish`].
#[derive(Debug)]
pub struct Established {
    /// The new link, which is now the current link to the peer.
    pub link: Link,
    /// The previous link to the peer, whose connection the driver must close.
    pub replaced: Option<Link>,
    /// The [`Input::PeerUp`] for the replica.
    pub input: Input,
    /// The keep-alive timer for the sending side of the link.
    pub keep_alive: KeepAlive,
    /// The peer's address in the member list, if the peer was reached at a different address. It is
    /// reported only once, so that the driver logs one warning.
    pub stale_address: Option<String>,
}

/// The result of [`LinkManager::close`].
#[derive(Debug, Default)]
pub struct Closed {
    /// The input for the replica: [`Input::PeerLost`], [`Input::Join`], or [`Input::Stop`] if this
    /// member has been removed or replaced.
    pub input: Option<Input>,
    /// The handshake result for the startup code, if this node is not a member yet.
    pub event: Option<HandshakeEvent>,
    /// The next dial attempt, if this node dialled the connection.
    pub redial: Option<ScheduledDial>,
}

/// A handshake result for a node that is waiting to become a member. The node was either admitted
/// or rejected.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum HandshakeEvent {
    /// This node has become a member. Persist the enclosed membership record, then call
    /// [`MembershipGate::become_member`].
    Found(LocalMembership),
    /// The cluster rejected this node, so it must not run.
    Fatal(Refusal),
}

/// The state that all peer connections of a node share.
///
/// Methods borrow the membership state, a [`MembershipGate`], because the startup code and client
/// requests use it too.
#[derive(Debug)]
pub struct LinkManager {
    options: LinkOptions,
    /// The address that this node advertises to clients.
    advertise: String,
    /// The peers that have a dial scheduled or in flight.
    dials: BTreeMap<NodeId, Backoff>,
    /// The current link to each linked peer.
    links: BTreeMap<NodeId, Link>,
    next_link: u64,
    /// The leader, as far as this node knows.
    leader: Option<NodeId>,
    /// The last time at which this node had a link to its leader. After a while without such a
    /// link, the node dials additional peers.
    leader_linked_at: Micros,
}

/// The retry state of one dial target.
#[derive(Debug)]
struct Backoff {
    min_us: u64,
    max_us: u64,
    /// The delay after the next failure.
    next_us: u64,
    /// Consecutive failed attempts. Selects which of the peer's addresses is tried.
    failures: usize,
}

impl LinkManager {
    /// Creates the state of a node that has no connections yet.
    pub fn new(options: LinkOptions, advertise: String, now: Micros) -> LinkManager {
        LinkManager {
            options,
            advertise,
            dials: BTreeMap::new(),
            links: BTreeMap::new(),
            next_link: 1,
            leader: None,
            leader_linked_at: now,
        }
    }

    /// Whether `link` is the current link to `peer`.
    pub fn is_current(&self, peer: NodeId, link: Link) -> bool {
        self.links.get(&peer) == Some(&link)
    }

    /// Records the leader, as far as this node knows.
    pub fn set_leader(&mut self, leader: Option<NodeId>, now: Micros) {
        self.observe_leader(now);
        self.leader = leader;
    }

    /// Schedules a dial to each required peer, unless one is already scheduled or in flight. The
    /// driver calls this at startup, after each handshake or membership change, and every
    /// [`SEARCH_AFTER_US`].
    pub fn schedule_dials(&mut self, gate: &MembershipGate, now: Micros) -> Vec<ScheduledDial> {
        let mut peers = self.dial_targets(gate, now);
        peers.retain(|peer| !self.dials.contains_key(peer));
        let schedule = |peer: NodeId| {
            // If two members dial each other at the same time, each may keep the connection that
            // the other drops. To keep their retries out of step, the node with the smaller ID
            // dials first and more often.
            let (delay_us, min_us, max_us) = if peer > gate.me().id || gate.is_joining() {
                (0, BACKOFF_US_MIN, BACKOFF_US_MAX)
            } else {
                (BACKOFF_US_MAX, BACKOFF_US_MAX, 2 * BACKOFF_US_MAX)
            };
            let next_us = max_us.min(min_us * self.options.first_backoff_factor);
            self.dials.insert(peer, Backoff { min_us, max_us, next_us, failures: 0 });
            ScheduledDial { peer, at: now.plus(delay_us) }
        };
        peers.into_iter().map(schedule).collect()
    }

    /// Starts a scheduled dial, and returns the connection and the address to connect to. Returns
    /// `None`, and stops dialling, if this node no longer needs to dial `peer`.
    pub fn dial(
        &mut self,
        gate: &MembershipGate,
        peer: NodeId,
        now: Micros,
    ) -> Option<(Connection, String)> {
        if !self.dial_targets(gate, now).contains(&peer) {
            self.dials.remove(&peer);
            return None;
        }
        let backoff = self.dials.get(&peer).expect("the dial was scheduled");
        let mut addresses = gate.addresses(peer);
        let address = addresses.swap_remove(backoff.failures % addresses.len());
        let attempt = Attempt { peer, address: address.clone(), started_at: now };
        Some((Connection::new(Some(attempt), now), address))
    }

    /// Starts the handshake once the transport is ready. Returns the hello to send if this node is
    /// the dialler.
    pub fn connected(
        &self,
        gate: &MembershipGate,
        connection: &mut Connection,
        now: Micros,
    ) -> Option<Parts> {
        connection.start_handshake(now);
        connection.attempt().map(|attempt| self.hello(gate, attempt.peer))
    }

    /// Handles the peer's first message. Returns `None` until the whole message has arrived.
    ///
    /// On an inbound connection, calls `authenticate` with the peer's claimed ID and the known
    /// addresses for that ID. The peer's message affects the membership state in `gate` only if
    /// `authenticate` succeeds.
    pub fn handshake(
        &self,
        gate: &mut MembershipGate,
        connection: &mut Connection,
        authenticate: impl FnOnce(NodeId, &[String]) -> Result<(), LinkError>,
    ) -> Option<Handshake> {
        let hello = connection.read_hello().transpose()?;
        if connection.attempt().is_some() {
            let result = hello.and_then(|hello| admit(gate, hello));
            return Some(Handshake { reply: None, result });
        }
        let hello = match hello {
            Ok(hello) => hello,
            Err(error @ LinkError::Frame(PeerFrameError::Version { theirs })) => {
                return Some(Handshake { reply: Some(encode_refusal(theirs)), result: Err(error) });
            }
            Err(error) => return Some(Handshake { reply: None, result: Err(error) }),
        };
        let peer = hello.from.id;
        let mut addresses = gate.addresses(peer);
        if addresses.is_empty() {
            // This node has no address for a peer that is still joining, so use the address from
            // the peer's hello message.
            addresses.push(hello.address.clone());
        }
        if let Err(error) = authenticate(peer, &addresses) {
            return Some(Handshake { reply: Some(refusal_frame(&error)), result: Err(error) });
        }
        let result = admit(gate, hello);
        let reply = match &result {
            Err(error @ LinkError::Refusal(refusal)) if !refusal.is_fatal_for(peer) => {
                refusal_frame(error)
            }
            // Reply with a handshake message even if the connection will close. The reply tells the
            // dialling node about the cluster, including whether that node was admitted or removed.
            _ => self.hello(gate, peer),
        };
        Some(Handshake { reply: Some(reply), result })
    }

    /// Registers a connection as the current link to the peer that sent `hello`. The receive buffer
    /// may already hold messages, so the driver calls [`Connection::receive`] next.
    pub fn establish(
        &mut self,
        gate: &mut MembershipGate,
        connection: &mut Connection,
        hello: Hello,
        now: Micros,
    ) -> Established {
        let Hello { from, advertise, known, .. } = hello;
        let (peer, link) = (from.id, Link(self.next_link));
        self.next_link += 1;
        connection.establish(peer, link, self.options.progress_interval_us, now);
        let replaced = self.links.insert(peer, link);
        assert!(replaced.is_none_or(|older| older.0 < link.0), "only a newer link replaces a link");
        let attempt = connection.attempt();
        Established {
            link,
            replaced,
            input: Input::PeerUp { peer, incarnation: from.incarnation, known, link, advertise },
            keep_alive: KeepAlive::new(now),
            stale_address: attempt.and_then(|it| gate.record_address(it.peer, &it.address)),
        }
    }

    /// Stops treating `link` as the current link to `peer`. The link's connection may still be
    /// open.
    pub fn retire(&mut self, peer: NodeId, link: Link, now: Micros) {
        self.observe_leader(now);
        if self.is_current(peer, link) {
            self.links.remove(&peer);
        }
    }

    /// Ends a connection at any stage. The driver must pass every connection here exactly once.
    #[expect(clippy::needless_pass_by_value, reason = "a closed connection must not be used again")]
    pub fn close(
        &mut self,
        gate: &MembershipGate,
        connection: Connection,
        reason: &LinkError,
        now: Micros,
    ) -> Closed {
        let mut closed = Closed::default();
        if let Some((peer, link)) = connection.link() {
            self.retire(peer, link, now);
            closed.input = Some(Input::PeerLost { peer, link });
        } else if let LinkError::Joining(request) = reason {
            closed.input = Some(Input::Join(request.clone()));
        } else if let LinkError::Admitted(record) = reason {
            closed.event = Some(HandshakeEvent::Found(record.clone()));
        } else if let LinkError::Refusal(refusal) = reason
            && refusal.is_fatal_for(gate.me().id)
        {
            if gate.view().is_some() {
                closed.input = Some(Input::Stop);
            } else {
                closed.event = Some(HandshakeEvent::Fatal(refusal.clone()));
            }
        }
        if let Some(attempt) = connection.attempt() {
            let backoff = self.dials.get_mut(&attempt.peer).expect("the dial is in flight");
            let lasted_us = now.since(attempt.started_at);
            let delay_us = backoff.advance(connection.link().is_some(), lasted_us);
            closed.redial = Some(ScheduledDial { peer: attempt.peer, at: now.plus(delay_us) });
        }
        closed
    }

    fn hello(&self, gate: &MembershipGate, to: NodeId) -> Parts {
        encode(&PeerMessage::Hello(gate.hello(to, &self.advertise)))
    }

    /// Sets `leader_linked_at` to `now` if this node has a link to its leader. Merely knowing a
    /// leader is not enough: a learner remembers its last leader even after being removed from the
    /// cluster.
    fn observe_leader(&mut self, now: Micros) {
        if self.leader.is_some_and(|leader| self.links.contains_key(&leader)) {
            self.leader_linked_at = now;
        }
    }

    /// Returns the peers that this node should dial. Peers without a known address are omitted.
    fn dial_targets(&mut self, gate: &MembershipGate, now: Micros) -> Vec<NodeId> {
        self.observe_leader(now);
        let scope = if now < self.leader_linked_at.plus(SEARCH_AFTER_US) {
            DialScope::Nobody
        } else if self.leader == Some(gate.me().id) {
            DialScope::Members
        } else {
            DialScope::Everybody
        };
        let mut peers = gate.dial_targets(scope, |peer| self.links.contains_key(&peer));
        peers.retain(|peer| gate.address(*peer).is_some());
        peers
    }
}

impl Backoff {
    /// Records that a dial failed or its connection closed. Returns the delay before the next dial,
    /// in microseconds.
    fn advance(&mut self, was_linked: bool, lasted_us: u64) -> u64 {
        self.failures = if was_linked { 0 } else { self.failures + 1 };
        // Restart the backoff from its minimum if the dial and its connection lasted longer than
        // the maximum backoff. Such an attempt cannot cause a busy loop.
        let delay_us = if lasted_us > BACKOFF_US_MAX { self.min_us } else { self.next_us };
        self.next_us = self.max_us.min(2 * delay_us);
        delay_us
    }
}

/// Validates a peer's hello against the membership. Succeeds only if both nodes are members of the
/// same cluster.
fn admit(gate: &mut MembershipGate, hello: Hello) -> Result<Hello, LinkError> {
    match gate.handle_hello(&hello)? {
        HelloOutcome::Linked => Ok(hello),
        HelloOutcome::Later => {
            let request = gate.join_request(&hello).map(Box::new);
            Err(request.map_or(LinkError::NotMember, LinkError::Joining))
        }
        HelloOutcome::Found(record) => Err(LinkError::Admitted(record)),
    }
}

fn refusal_frame(error: &LinkError) -> Parts {
    encode(&PeerMessage::Refused { reason: error.to_string() })
}

//! The state of one peer connection: its receive buffer, its deadline and its keep-alive timer.

use bytes::BytesMut;
use raft::{Link, Micros, NodeId};

use super::probing::Probed;
use super::{KEEP_ALIVE_US, LinkError, SILENCE_US_MAX};
use crate::Input;
use crate::peer_message::{
    BODY_BYTES_MAX, HELLO_BYTES_MAX, Hello, Parts, PeerMessage, decode, decode_with_probes,
    keep_alive,
};

const _: () = assert!(0 < KEEP_ALIVE_US && 2 * KEEP_ALIVE_US < SILENCE_US_MAX);

/// The receiving side of one peer connection, from the dial or the accept until it closes.
#[derive(Debug)]
pub struct Connection {
    /// The dial that opened this connection; `None` for an inbound connection.
    attempt: Option<Attempt>,
    /// The state of the established link; `None` until the handshake has succeeded.
    linked: Option<Linked>,
    buffer: BytesMut,
    deadline: Micros,
}

/// The dial that opened a connection.
#[derive(Debug)]
pub(super) struct Attempt {
    pub(super) peer: NodeId,
    pub(super) address: String,
    pub(super) started_at: Micros,
}

#[derive(Debug)]
struct Linked {
    peer: NodeId,
    link: Link,
    progress_interval_us: u64,
    /// When the replica last got an input from this link.
    notified_at: Micros,
}

impl Connection {
    /// Creates the state of a connection that a peer has opened.
    pub fn inbound(now: Micros) -> Connection {
        Connection::new(None, now)
    }

    pub(super) fn new(attempt: Option<Attempt>, now: Micros) -> Connection {
        let deadline = now.plus(SILENCE_US_MAX);
        Connection { attempt, linked: None, buffer: BytesMut::new(), deadline }
    }

    /// The peer and the link number, once the handshake has succeeded.
    pub fn link(&self) -> Option<(NodeId, Link)> {
        self.linked.as_ref().map(|linked| (linked.peer, linked.link))
    }

    /// The time at which the driver must close the connection with [`LinkError::Silent`]. Received
    /// bytes postpone the deadline only after the handshake, so a slow handshake cannot keep a
    /// connection open.
    pub fn deadline(&self) -> Micros {
        self.deadline
    }

    /// The buffer to which the driver appends received bytes.
    pub fn buffer(&mut self) -> &mut BytesMut {
        &mut self.buffer
    }

    /// Decodes the buffered messages of an established link into `inputs`.
    ///
    /// If a large message is still incomplete, periodically adds an [`Input::PeerPart`] instead.
    /// That input tells the replica that the peer is alive.
    ///
    /// Returns the results of the probes among the messages, which the replica does not need.
    pub fn receive(&mut self, now: Micros, inputs: &mut Vec<Input>) -> Result<Probed, LinkError> {
        let linked = self.linked.as_mut().expect("the link is established");
        let (from, link, count) = (linked.peer, linked.link, inputs.len());
        self.deadline = now.plus(SILENCE_US_MAX);
        let mut probed = Probed::default();
        while let Some(message) =
            decode_with_probes(&mut self.buffer, BODY_BYTES_MAX, |probe| probed.record(probe, now))?
        {
            inputs.push(Input::Peer { from, link, message });
        }
        if inputs.len() > count {
            linked.notified_at = now;
        } else if !self.buffer.is_empty()
            && now.0 >= linked.notified_at.0 + linked.progress_interval_us
        {
            linked.notified_at = now;
            inputs.push(Input::PeerPart { from, link });
        }
        Ok(probed)
    }

    pub(super) fn attempt(&self) -> Option<&Attempt> {
        self.attempt.as_ref()
    }

    pub(super) fn start_handshake(&mut self, now: Micros) {
        self.deadline = now.plus(SILENCE_US_MAX);
    }

    /// Decodes the peer's first message, which must be a hello.
    pub(super) fn read_hello(&mut self) -> Result<Option<Hello>, LinkError> {
        assert!(self.linked.is_none(), "the handshake has already completed");
        match decode(&mut self.buffer, HELLO_BYTES_MAX)? {
            None => Ok(None),
            Some(PeerMessage::Hello(hello)) => Ok(Some(hello)),
            Some(PeerMessage::Refused { reason }) => Err(LinkError::Refused(reason)),
            Some(_) => Err(LinkError::NoHello),
        }
    }

    pub(super) fn establish(
        &mut self,
        peer: NodeId,
        link: Link,
        progress_interval_us: u64,
        now: Micros,
    ) {
        assert!(self.linked.is_none(), "a connection carries only one link");
        self.linked = Some(Linked { peer, link, progress_interval_us, notified_at: now });
        self.deadline = now.plus(SILENCE_US_MAX);
    }
}

/// The keep-alive timer for the sending side of a link. Without keep-alives, a link between two
/// followers would time out, because followers rarely exchange messages.
#[derive(Debug)]
pub struct KeepAlive {
    sent_at: Micros,
}

impl KeepAlive {
    pub(super) fn new(now: Micros) -> KeepAlive {
        KeepAlive { sent_at: now }
    }

    /// Records that the driver has sent bytes on the link.
    pub fn record_send(&mut self, now: Micros) {
        self.sent_at = now;
    }

    /// When the next keep-alive is due.
    pub fn due(&self) -> Micros {
        self.sent_at.plus(KEEP_ALIVE_US)
    }

    /// Returns a keep-alive frame to send, if one is due.
    pub fn poll(&mut self, now: Micros) -> Option<Parts> {
        (now >= self.due()).then(|| {
            self.record_send(now);
            keep_alive()
        })
    }
}

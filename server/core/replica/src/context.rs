//! The shared resources that a replica component borrows for one call.
//!
//! The context gives no access to other components. If one component needs another, the caller
//! passes it as an explicit argument.

use engine::Engine;
use engine::disk::Disk;
use parking_lot::RwLock;
use protocol::Certainty;
use raft::{Lane, Link, Micros, NodeId, Raft};
use state::State;

use crate::answers::not_leader;
use crate::input::{Answer, Outbox, ReplyTo};
use crate::peer_message::{ForwardReply, PeerMessage};
use crate::peers::Peers;
use crate::shutdown::Stop;
use crate::timing::{Timeout, Timing};
use crate::tuning::Tuning;
use crate::worker::Worker;

/// What a replica component borrows for one call: the Raft core, the storage engine, the state, the
/// outbox, the peer table and the worker. Also carries the current time and the shutdown phase.
pub(crate) struct Context<'a, D: Disk, O: Outbox> {
    pub(crate) raft: &'a mut Raft,
    pub(crate) engine: &'a mut Engine<D>,
    pub(crate) state: &'a RwLock<State>,
    pub(crate) out: &'a mut O,
    pub(crate) peers: &'a mut Peers,
    pub(crate) worker: &'a Worker,
    pub(crate) tuning: &'a Tuning,
    /// The monotonic time of the current event-loop turn.
    pub(crate) now: Micros,
    /// The delays by which timeouts grow, as of the last tick.
    pub(crate) timing: Timing,
    /// The shutdown phase when the context was created.
    pub(crate) stop: Stop,
}

/// Identifies a request that a peer forwarded.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Requester {
    pub(crate) peer: NodeId,
    pub(crate) link: Link,
    /// The request ID that the peer chose.
    pub(crate) id: u64,
}

impl<D: Disk, O: Outbox> Context<'_, D, O> {
    /// Whether the replica still accepts new requests. Returns `false` once a shutdown has begun.
    pub(crate) fn is_running(&self) -> bool {
        self.stop == Stop::No
    }

    /// When a wait that begins now times out.
    pub(crate) fn deadline(&self, timeout: Timeout) -> Micros {
        self.timing.deadline(self.now, timeout)
    }

    /// Whether a wait that began at `since` has timed out.
    pub(crate) fn is_overdue(&self, since: Micros, timeout: Timeout) -> bool {
        self.now >= self.timing.deadline(since, timeout)
    }

    /// The error for a request that only the leader serves.
    pub(crate) fn not_leader(&self) -> protocol::Error {
        not_leader(self.raft, self.peers)
    }

    /// Fails a client's request.
    pub(crate) fn fail(&mut self, reply_to: ReplyTo, error: protocol::Error) {
        self.out.answer(reply_to, Answer::Error(error));
    }

    /// Whether the request has taken long enough to count as slow. The reply to a slow request
    /// comes with a latency breakdown.
    pub(crate) fn is_slow(&self, reply_to: ReplyTo) -> bool {
        self.now.since(reply_to.since) >= self.out.slow_us() && reply_to.since.0 > 0
    }

    /// Responds to a request that a peer forwarded.
    pub(crate) fn respond(&mut self, requester: Requester, relayed: ForwardReply) {
        let Requester { peer, link, id } = requester;
        self.out.send(peer, link, Lane::Urgent, PeerMessage::Relayed { id, relayed });
    }

    /// Rejects a request that a peer forwarded. The request must not have been executed.
    pub(crate) fn reject(&mut self, requester: Requester, error: protocol::Error) {
        assert_eq!(error.certainty, Certainty::NotDone, "peers treat a rejection as not executed");
        let protocol::Error { code, message, retry_after_ms, .. } = error;
        let retry_after_ms = retry_after_ms.unwrap_or(0);
        self.respond(requester, ForwardReply::Refused { code, retry_after_ms, message });
    }
}

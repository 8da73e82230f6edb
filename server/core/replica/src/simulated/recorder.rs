//! An outbox for tests that inspect a replica's output.

use std::collections::BTreeMap;

use protocol::LeaderHint;
use raft::{Lane, Link, LogIndex, Message, NodeId};

use super::cluster::PeerQueue;
use crate::membership::MemberTable;
use crate::peer_message::PeerMessage;
use crate::{Answer, LatencyBreakdown, Outbox, ReplyTo};

/// An outbox that records a replica's output. It panics if a request is answered twice.
#[derive(Default)]
pub struct Recorder {
    /// The messages that were sent but not yet delivered.
    pub messages: Vec<(NodeId, PeerMessage)>,
    /// The replies that were not yet collected, by request ID.
    pub answers: BTreeMap<u64, Answer>,
    /// The latency breakdowns of slow replies, by request ID.
    pub took: BTreeMap<u64, LatencyBreakdown>,
    /// The peers whose links the replica closed.
    pub closed: Vec<NodeId>,
    /// The offsets of the snapshot chunks that the replica requested, in order.
    pub pulls: Vec<u64>,
    /// How many snapshots the replica offered.
    pub offers: usize,
    /// The bytes of the snapshot chunks that the replica sent.
    pub chunk_bytes: usize,
}

impl Recorder {
    /// How many snapshots the replica began to receive.
    pub fn installs_begun(&self) -> usize {
        self.pulls.iter().filter(|offset| **offset == 0).count()
    }
}

impl PeerQueue for Recorder {
    fn queued(&mut self) -> &mut Vec<(NodeId, PeerMessage)> {
        &mut self.messages
    }
}

impl Outbox for Recorder {
    fn send(&mut self, to: NodeId, _: Link, _: Lane, message: PeerMessage) {
        if let PeerMessage::SnapshotAck { offset, .. } = message {
            self.pulls.push(offset);
        }
        if let PeerMessage::SnapshotChunk { bytes, .. } = &message {
            self.chunk_bytes += bytes.len();
        }
        self.offers += usize::from(matches!(message, PeerMessage::Raft(Message::Snapshot { .. })));
        self.messages.push((to, message));
    }

    fn close(&mut self, peer: NodeId, _: Link) {
        self.closed.push(peer);
    }

    fn slow_us(&self) -> u64 {
        500_000
    }

    fn answer(&mut self, to: ReplyTo, answer: Answer) {
        if let Answer::Took(took) = answer {
            self.took.insert(to.request, took);
            return;
        }
        let earlier = self.answers.insert(to.request, answer);
        assert!(earlier.is_none(), "request {} was answered twice", to.request);
    }

    fn leader(&mut self, _: Option<LeaderHint>) {}

    fn members(&mut self, _: LogIndex, _: &MemberTable, _: MemberTable) {}

    fn flush(&mut self) {}
}

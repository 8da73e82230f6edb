//! Tracks unanswered repair requests per peer and link.
//!
//! Responses queue behind each other on a link. A peer with an overdue response therefore gets no
//! further request on that link, and never gets the same request twice. This is safe because a peer
//! either responds or the link closes.

use std::collections::BTreeMap;

use raft::{Link, Micros, NodeId};
use state::mutant::{self, Mutant};

/// How long a peer may take to respond before another peer is asked.
pub(crate) const ANSWER_US: u64 = 1_000_000;

/// The requests that peers have not answered yet.
#[derive(Debug, Default)]
pub(crate) struct Owed {
    /// Maps (peer, request ID) to the link and the time at which the response is overdue.
    answers: BTreeMap<(NodeId, u64), (Link, Micros)>,
}

impl Owed {
    /// Whether request `id` may be sent to the peer over this link.
    pub(crate) fn is_free(&self, (peer, link): (NodeId, Link), id: u64, now: Micros) -> bool {
        let mut owed = self.answers.range((peer, 0)..=(peer, u64::MAX));
        let holds_up = owed.any(|((_, asked), (over, late_from))| {
            *over == link && (*asked == id || *late_from <= now)
        });
        !holds_up || mutant::is(Mutant::AskedWhileOwed)
    }

    /// Records a sent request, and forgets the peer's requests on earlier links.
    pub(crate) fn asked(&mut self, (peer, link): (NodeId, Link), id: u64, now: Micros) {
        self.answers.retain(|(of, _), (over, _)| *of != peer || *over == link);
        self.answers.insert((peer, id), (link, Micros(now.0 + ANSWER_US)));
    }

    /// Records a response. Returns whether the request was outstanding.
    pub(crate) fn answered(&mut self, peer: NodeId, id: u64) -> bool {
        self.answers.remove(&(peer, id)).is_some()
    }
}

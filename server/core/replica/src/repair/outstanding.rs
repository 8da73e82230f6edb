//! Tracks unanswered repair requests per peer and link.
//!
//! Responses queue behind each other on a link. A peer with an overdue response therefore gets no
//! further request on that link, and never gets the same request twice. This is safe because a peer
//! either responds or the link closes.

use std::collections::BTreeMap;

use raft::{Link, Micros, NodeId};

/// The requests that peers have not answered yet.
#[derive(Debug, Default)]
pub(crate) struct Outstanding {
    /// The unanswered requests, by peer and request ID. Each value is the link that carried the
    /// request, and the deadline for the response.
    requests: BTreeMap<(NodeId, u64), (Link, Micros)>,
}

impl Outstanding {
    /// Whether request `id` may be sent to the peer over this link. Returns `false` if the same
    /// request is already outstanding on the link, or if any response on the link is overdue.
    pub(crate) fn is_free(&self, peer: NodeId, link: Link, id: u64, now: Micros) -> bool {
        let mut outstanding = self.requests.range((peer, 0)..=(peer, u64::MAX));
        !outstanding.any(|((_, sent_id), (sent_on, overdue_at))| {
            *sent_on == link && (*sent_id == id || *overdue_at <= now)
        })
    }

    /// Records a sent request, and forgets the peer's requests on earlier links.
    pub(crate) fn sent(&mut self, peer: NodeId, link: Link, id: u64, deadline: Micros) {
        self.requests.retain(|(of, _), (sent_on, _)| *of != peer || *sent_on == link);
        let earlier = self.requests.insert((peer, id), (link, deadline));
        assert!(earlier.is_none(), "a link never carries the same request twice at a time");
    }

    /// Records a response. Returns whether the request was outstanding.
    pub(crate) fn answered(&mut self, peer: NodeId, id: u64) -> bool {
        self.requests.remove(&(peer, id)).is_some()
    }
}

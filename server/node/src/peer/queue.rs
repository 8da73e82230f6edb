//! Outgoing messages for each peer, in two lanes.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;
use raft::{Lane, Link, Message, NodeId};
use replica::peer_message::PeerMessage;
use tokio::sync::Notify;

#[derive(Debug, Default)]
struct Lanes {
    link: Option<Link>,
    urgent: VecDeque<PeerMessage>,
    bulk: VecDeque<PeerMessage>,
}

/// Messages on their way to one peer. Heartbeats and elections overtake entries.
#[derive(Debug, Default)]
pub struct PeerQueue {
    lanes: Mutex<Lanes>,
    ready: Notify,
}

impl PeerQueue {
    /// From now on messages of `link` are queued, and those of any older link dropped.
    pub fn open(&self, link: Link) {
        *self.lanes.lock() = Lanes { link: Some(link), ..Lanes::default() };
        // Whoever empties the queue for an older link must see that it is not current any more.
        self.ready.notify_waiters();
        self.ready.notify_one();
    }

    /// The link is gone. Returns whether it was the current one.
    pub fn close(&self, link: Link) -> bool {
        let mut lanes = self.lanes.lock();
        let current = lanes.link == Some(link);
        if current {
            *lanes = Lanes::default();
        }
        current
    }

    /// Whether there is a link.
    pub fn is_open(&self) -> bool {
        self.lanes.lock().link.is_some()
    }

    /// Waits until there may be something.
    pub async fn ready(&self) {
        self.ready.notified().await;
    }

    /// The next message, urgent ones first; `Err` if another link has taken this one's place.
    pub fn pop(&self, link: Link) -> Result<Option<PeerMessage>, Replaced> {
        let mut lanes = self.lanes.lock();
        if lanes.link != Some(link) {
            return Err(Replaced);
        }
        let urgent = lanes.urgent.pop_front();
        Ok(urgent.or_else(|| lanes.bulk.pop_front()))
    }

    /// Wakes the task that empties the queue.
    pub(crate) fn wake(&self) {
        self.ready.notify_one();
    }

    pub(crate) fn push(&self, link: Link, lane: Lane, message: PeerMessage) {
        let mut lanes = self.lanes.lock();
        if lanes.link != Some(link) {
            return;
        }
        match lane {
            // A newer one says all that it did. Behind a long entry on a slow line there would be
            // thousands.
            Lane::Urgent if is_heartbeat(&message) => {
                lanes.urgent.pop_back_if(|last| is_heartbeat(last));
                lanes.urgent.push_back(message);
            }
            Lane::Urgent => lanes.urgent.push_back(message),
            Lane::Bulk => lanes.bulk.push_back(message),
        }
    }
}

fn is_heartbeat(message: &PeerMessage) -> bool {
    matches!(message, PeerMessage::Raft(Message::Heartbeat { .. }))
}

/// The queue to each peer that there ever was.
#[derive(Debug, Default)]
pub struct PeerQueues(Mutex<BTreeMap<NodeId, Arc<PeerQueue>>>);

impl PeerQueues {
    /// The one to `peer`.
    pub fn to(&self, peer: NodeId) -> Arc<PeerQueue> {
        Arc::clone(self.0.lock().entry(peer).or_default())
    }
}

/// Another link to the same peer is in use.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Replaced;

#[cfg(test)]
mod tests {
    use raft::{LogIndex, Micros, Round, Term};

    use super::*;

    fn heartbeat(round: u64) -> PeerMessage {
        let (term, commit, match_index) = (Term(1), LogIndex(0), LogIndex(0));
        let (round, sent_at) = (Round(round), Micros(0));
        PeerMessage::Raft(Message::Heartbeat { term, commit, match_index, round, sent_at })
    }

    /// Each read asks for a heartbeat to every peer, and a large entry on a slow line held them all
    /// up.
    #[test]
    fn newest_heartbeat_takes_the_place_of_those_that_wait() {
        let (queue, link) = (PeerQueue::default(), Link(1));
        queue.open(link);
        (1..=9).for_each(|round| queue.push(link, Lane::Urgent, heartbeat(round)));
        let vote = PeerMessage::Raft(Message::TimeoutNow { term: Term(1) });
        queue.push(link, Lane::Urgent, vote.clone());
        queue.push(link, Lane::Urgent, heartbeat(10));
        for expected in [heartbeat(9), vote, heartbeat(10)] {
            assert_eq!(queue.pop(link), Ok(Some(expected)));
        }
        assert_eq!(queue.pop(link), Ok(None));
    }
}

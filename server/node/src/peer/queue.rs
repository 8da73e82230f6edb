//! Outgoing messages for each peer, in two priority lanes: urgent and bulk.

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Poll, Waker};

use parking_lot::Mutex;
use raft::{Lane, Link, Message, Micros, NodeId};
use replica::peer_message::{Parts, PeerMessage, Probe, encode_into, encode_probe};

use super::commit_notices::CommitNotices;

#[derive(Debug, Default)]
struct Lanes {
    link: Option<Link>,
    /// The answer to the peer's newest ping.
    pong: Option<Probe>,
    /// Whether this node has no clients.
    is_unobserved: bool,
    /// The value of `is_unobserved` that the peer knows.
    announced_unobserved: bool,
    urgent: VecDeque<PeerMessage>,
    bulk: VecDeque<PeerMessage>,
    notices: CommitNotices,
    /// Whether the link's task was woken since its last wait.
    is_woken: bool,
    waker: Option<Waker>,
}

/// The outgoing messages for one peer. Heartbeats and election messages overtake entries.
#[derive(Debug, Default)]
pub(crate) struct PeerQueue {
    lanes: Mutex<Lanes>,
}

impl PeerQueue {
    /// Makes `link` the current link, and drops the messages of any older link.
    pub(crate) fn open(&self, link: Link) {
        self.lanes.lock().replace_link(Some(link));
    }

    /// Drops the queued messages if `link` is the current link, and returns whether it was.
    pub(crate) fn close(&self, link: Link) -> bool {
        let mut lanes = self.lanes.lock();
        let current = lanes.link == Some(link);
        if current {
            lanes.replace_link(None);
        }
        current
    }

    /// Whether the peer has a current link.
    #[cfg(test)]
    pub(super) fn is_open(&self) -> bool {
        self.lanes.lock().link.is_some()
    }

    /// Waits until the queue may hold a message, or `link` is not the current link. Wake-ups can be
    /// spurious. Only one task may wait at a time.
    pub(super) fn ready_on(&self, link: Link) -> impl Future<Output = ()> {
        poll_fn(move |cx| {
            let mut lanes = self.lanes.lock();
            if lanes.link != Some(link) || std::mem::take(&mut lanes.is_woken) {
                return Poll::Ready(());
            }
            lanes.waker.get_or_insert_with(|| cx.waker().clone()).clone_from(cx.waker());
            Poll::Pending
        })
    }

    /// Appends the next frame to `parts`: probes first, then urgent messages. Fails if `link` is no
    /// longer the current link.
    pub(super) fn pop_frame(
        &self,
        link: Link,
        scratch: &mut Vec<u8>,
        parts: &mut Parts,
    ) -> Result<(), Replaced> {
        let mut lanes = self.lanes.lock();
        if lanes.link == Some(link)
            && let Some(probe) = lanes.pop_probe()
        {
            parts.extend(encode_probe(probe));
        } else if let Some(message) = &lanes.pop(link)? {
            drop(lanes);
            encode_into(message, scratch, parts);
        }
        Ok(())
    }

    /// Returns the time until which the queue need not be drained, if it holds only a
    /// [commit notice](super::commit_notices) that may wait.
    pub(super) fn wait_until(&self, link: Link, now: impl FnOnce() -> Micros) -> Option<Micros> {
        let mut lanes = self.lanes.lock();
        let has_probe = lanes.pong.is_some() || lanes.is_unobserved != lanes.announced_unobserved;
        let is_alone = lanes.bulk.len() == 1 && lanes.urgent.is_empty() && !has_probe;
        if lanes.link == Some(link) && is_alone { lanes.notices.wait_until(now()) } else { None }
    }

    /// Returns whether the only message in the queue is a new [commit notice](super::commit_notices).
    pub(crate) fn holds_only_notice(&self) -> bool {
        let lanes = self.lanes.lock();
        lanes.bulk.len() == 1 && lanes.urgent.is_empty() && lanes.notices.is_newest_a_notice()
    }

    /// Records the peer's [`Probe::HasClients`], and wakes the task that drains the queue.
    pub(super) fn set_peer_has_clients(&self, link: Link, has_clients: bool) {
        let mut lanes = self.lanes.lock();
        if lanes.link == Some(link) {
            lanes.notices.set_peer_has_clients(has_clients);
            lanes.wake();
        }
    }

    /// Records whether this node has clients. The next write announces a change.
    pub(crate) fn set_has_clients(&self, has_clients: bool) {
        self.lanes.lock().is_unobserved = !has_clients;
    }

    /// Queues the answer to a ping, and wakes the task that drains the queue.
    pub(super) fn answer_ping(&self, link: Link, pong: Probe) {
        let mut lanes = self.lanes.lock();
        if lanes.link == Some(link) {
            lanes.pong = Some(pong);
            lanes.wake();
        }
    }

    /// Wakes the task that drains the queue.
    pub(crate) fn wake(&self) {
        self.lanes.lock().wake();
    }

    pub(crate) fn push(&self, link: Link, lane: Lane, message: PeerMessage) {
        let mut lanes = self.lanes.lock();
        if lanes.link != Some(link) {
            return;
        }
        match lane {
            // Replace a heartbeat at the end of the queue with the newer one. Otherwise thousands
            // of heartbeats could queue behind a large entry on a slow network.
            Lane::Urgent if is_heartbeat(&message) => {
                lanes.urgent.pop_back_if(|last| is_heartbeat(last));
                lanes.urgent.push_back(message);
            }
            Lane::Urgent => lanes.urgent.push_back(message),
            Lane::Bulk => {
                lanes.notices.record(&message);
                lanes.bulk.push_back(message);
            }
        }
    }
}

impl Lanes {
    /// Drops all messages, and wakes the task of the old link so that it exits.
    fn replace_link(&mut self, link: Option<Link>) {
        self.wake();
        *self = Lanes { link, ..Lanes::default() };
    }

    fn wake(&mut self) {
        if !std::mem::replace(&mut self.is_woken, true)
            && let Some(waker) = &self.waker
        {
            waker.wake_by_ref();
        }
    }

    fn pop_probe(&mut self) -> Option<Probe> {
        self.pong.take().or_else(|| {
            let announced = std::mem::replace(&mut self.announced_unobserved, self.is_unobserved);
            (announced != self.is_unobserved).then_some(Probe::HasClients(!self.is_unobserved))
        })
    }

    fn pop(&mut self, link: Link) -> Result<Option<PeerMessage>, Replaced> {
        if self.link != Some(link) {
            return Err(Replaced);
        }
        Ok(self.urgent.pop_front().or_else(|| self.bulk.pop_front()))
    }
}

fn is_heartbeat(message: &PeerMessage) -> bool {
    matches!(message, PeerMessage::Raft(Message::Heartbeat { .. }))
}

/// The queues of all peers. A queue is created on first use and never removed.
#[derive(Debug, Default)]
pub(crate) struct PeerQueues(Mutex<BTreeMap<NodeId, Arc<PeerQueue>>>);

impl PeerQueues {
    /// The queue for `peer`.
    pub(crate) fn to(&self, peer: NodeId) -> Arc<PeerQueue> {
        Arc::clone(self.0.lock().entry(peer).or_default())
    }
}

/// An error: the link was closed, or a newer link to the same peer has replaced it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Replaced;

#[cfg(test)]
mod tests {
    use raft::{LogIndex, Micros, Round, Term};

    use super::*;

    fn heartbeat(round: u64) -> PeerMessage {
        let (term, commit, match_index) = (Term(1), LogIndex(0), LogIndex(0));
        let (round, sent_at) = (Round(round), Micros(0));
        PeerMessage::Raft(Message::Heartbeat { term, commit, match_index, round, sent_at })
    }

    /// Regression test: each read triggers a heartbeat to every peer, and the heartbeats piled up
    /// behind a large entry on a slow network.
    #[test]
    fn consecutive_heartbeats_are_coalesced() {
        let (queue, link) = (PeerQueue::default(), Link(1));
        queue.open(link);
        (1..=9).for_each(|round| queue.push(link, Lane::Urgent, heartbeat(round)));
        let vote = PeerMessage::Raft(Message::TimeoutNow { term: Term(1) });
        queue.push(link, Lane::Urgent, vote.clone());
        queue.push(link, Lane::Urgent, heartbeat(10));
        for expected in [heartbeat(9), vote, heartbeat(10)] {
            assert_eq!(queue.lanes.lock().pop(link), Ok(Some(expected)));
        }
        assert_eq!(queue.lanes.lock().pop(link), Ok(None));
    }
}

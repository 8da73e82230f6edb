//! Repairs corrupt entries of the local log from peers, and serves such requests for peers.
//!
//! One run of entries of a single term is requested at a time, from each peer in turn. Index and
//! term identify an entry permanently, so neither the nodes' roles nor the commit index matter.

use std::collections::BTreeMap;

use engine::disk::Disk;
use engine::{Engine, Entry, ReadError};
use raft::{Batch, Lane, Link, LogIndex, Micros, NodeId, Term};

use crate::log_store::batches_of;
use crate::members::roster_of;
use crate::owed::{ANSWER_US, Owed};
use crate::peer_message::PeerMessage;
use crate::peers::Peers;
use crate::{Outbox, Replica};

/// Delay before the next peer is asked, after a peer did not have the entries.
const PAUSE_US: u64 = 100_000;

/// Maximum bytes of entries in one response, unless a single entry is larger.
const ANSWER_BYTES_MAX: usize = 1 << 20;

/// Maximum number of concurrent reads for peers.
const LENT_MAX: usize = 4;

/// Marks the IDs of reads for peers, to distinguish them from the Raft core's, which count from 1.
const LENT_READS: u64 = 1 << 63;

/// A run of entries of one term: the term, and the first and last index.
pub(crate) type Run = (Term, LogIndex, LogIndex);

/// The most recent repair request.
#[derive(Debug)]
struct Asked {
    /// The request ID; `None` once the request is answered.
    id: Option<u64>,
    peer: NodeId,
    /// When the next request may be sent.
    until: Micros,
}

/// The entry requests that this node has sent, and those that it is serving.
#[derive(Debug, Default)]
pub(crate) struct Repairs {
    asked: Option<Asked>,
    owed: Owed,
    last_number: u64,
    /// Whether the last response was empty.
    is_refused: bool,
    lent: BTreeMap<u64, (NodeId, Link, u64, Run)>,
}

impl Repairs {
    /// Requests the first run in `faulty`, from the next peer if the previous one timed out.
    pub(crate) fn tick(
        &mut self,
        faulty: &[Run],
        peers: &Peers,
        out: &mut impl Outbox,
        now: Micros,
    ) {
        let Some(&(term, first, last)) = faulty.first() else { return };
        let Some((id, peer, link)) = self.ask(peers, now) else { return };
        out.send(peer, link, Lane::Bulk, PeerMessage::EntriesPull { id, term, first, last });
    }

    /// Picks the ID, peer and link for the next request, if one is due.
    fn ask(&mut self, peers: &Peers, now: Micros) -> Option<(u64, NodeId, Link)> {
        if self.asked.as_ref().is_some_and(|asked| now < asked.until) {
            return None;
        }
        let before = self.asked.as_ref().map_or(NodeId(0), |asked| asked.peer);
        let linked = peers.linked().into_iter().filter_map(|peer| Some((peer, peers.link(peer)?)));
        let id = self.last_number + 1;
        let free: Vec<_> = linked.filter(|to| self.owed.is_free(*to, id, now)).collect();
        let (peer, link) = *free.iter().find(|(peer, _)| *peer > before).or(free.first())?;
        self.last_number = id;
        self.asked = Some(Asked { id: Some(id), peer, until: Micros(now.0 + ANSWER_US) });
        self.owed.asked((peer, link), id, now);
        Some((id, peer, link))
    }

    /// Records a peer's response. A response to the current request allows the next request.
    pub(crate) fn answered(&mut self, from: NodeId, id: u64, batches: &[Batch]) {
        self.owed.answered(from, id);
        self.is_refused = batches.is_empty();
        let is_open = |asked: &&mut Asked| (asked.id, asked.peer) == (Some(id), from);
        let Some(asked) = self.asked.as_mut().filter(is_open) else { return };
        // Ask a peer that had entries again immediately. Otherwise ask the next peer after a delay.
        *asked = if batches.is_empty() {
            Asked { id: None, peer: from, until: Micros(asked.until.0 - ANSWER_US + PAUSE_US) }
        } else {
            Asked { id: None, peer: NodeId(from.0 - 1), until: Micros(0) }
        };
    }

    /// Whether the last response was empty.
    pub(crate) fn is_refused(&self) -> bool {
        self.is_refused
    }

    /// Serves a peer's request for entries. Responds immediately if there are none to read.
    pub(crate) fn lend<D: Disk>(
        &mut self,
        engine: &mut Engine<D>,
        out: &mut impl Outbox,
        (peer, link, id): (NodeId, Link, u64),
        run: Run,
    ) {
        let (_, first, last) = run;
        let holds = first <= last && first.0 > engine.status().log_start.index;
        if !holds || last.0 > engine.status().last.index || self.lent.len() >= LENT_MAX {
            let message = PeerMessage::Entries { id, batches: Vec::new() };
            return out.send(peer, link, Lane::Bulk, message);
        }
        self.last_number += 1;
        let read = LENT_READS | self.last_number;
        self.lent.insert(read, (peer, link, id, run));
        engine.read_entries(read, first.0, last.0, ANSWER_BYTES_MAX);
    }

    /// If the completed read was for a peer, responds to that peer and returns `true`.
    pub(crate) fn take_read(
        &mut self,
        read: u64,
        result: &Result<Vec<Entry>, ReadError>,
        out: &mut impl Outbox,
    ) -> bool {
        let Some((peer, link, id, (term, ..))) = self.lent.remove(&read) else { return false };
        let entries = result.iter().flatten().take_while(|entry| entry.term == term.0);
        let batches = batches_of(entries.cloned().collect()).unwrap_or_default();
        out.send(peer, link, Lane::Bulk, PeerMessage::Entries { id, batches });
        true
    }
}

impl<D: Disk, O: Outbox> Replica<D, O> {
    /// Stops this node from campaigning if one of its corrupt entries may be a membership change.
    pub(crate) fn mind_members(&mut self) {
        let Replica { raft, peers, .. } = self;
        let members_at = |index| roster_of(raft.membership_at(index)?, index).ok();
        let lacks_members = !raft.faulty().is_empty() && peers.know_others(members_at);
        if lacks_members && !raft.lacks_members() {
            tracing::warn!(
                "the membership entry is corrupt on this node; it will not campaign until the \
                 entry is repaired from a peer"
            );
        }
        raft.set_lacks_members(lacks_members);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::Member;

    /// Regression: each duplicate of an empty response moved the next request earlier, until the
    /// time underflowed and the node crashed.
    #[test]
    fn answer_that_comes_again_is_not_taken_again() {
        let (from, until) = (NodeId(2), Micros(ANSWER_US));
        let asked = Some(Asked { id: Some(1), peer: from, until });
        let mut repairs = Repairs { asked, last_number: 1, ..Repairs::default() };
        repairs.answered(from, 1, &[]);
        repairs.answered(from, 1, &[]);
        assert_eq!(repairs.asked.map(|asked| asked.until), Some(Micros(PAUSE_US)));
    }

    /// Regression: on links with more than a second of latency, a new request was queued every
    /// second.
    #[test]
    fn link_over_which_an_answer_is_owed_carries_no_further_question() {
        let (mut repairs, mut peers) = (Repairs::default(), Peers::default());
        let member = |id| Member { id: NodeId(id), incarnation: 1 };
        peers.up(member(2), None, Link(5), String::new());
        peers.up(member(3), None, Link(6), String::new());
        let at = |second| Micros(second * ANSWER_US);
        assert_eq!(repairs.ask(&peers, at(1)), Some((1, NodeId(2), Link(5))));
        assert_eq!(repairs.ask(&peers, at(2)), Some((2, NodeId(3), Link(6))));
        assert_eq!(repairs.ask(&peers, at(3)), None);
        peers.up(member(2), None, Link(7), String::new());
        assert_eq!(repairs.ask(&peers, at(3)), Some((3, NodeId(2), Link(7))));
        repairs.answered(NodeId(3), 2, &[]);
        assert_eq!(repairs.ask(&peers, at(4)), Some((4, NodeId(3), Link(6))));
    }
}

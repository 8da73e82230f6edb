//! Repairs corrupt entries of the local log from peers, and serves the same requests for peers.
//!
//! Each request covers a range of consecutive entries with the same term. One range is requested at
//! a time, and peers are tried round-robin. Index and term identify an entry permanently, so
//! neither the nodes' roles nor the commit index matter.

use std::collections::BTreeMap;

use engine::disk::Disk;
use engine::{Engine, Entry, ReadError};
use raft::{Batch, Lane, Link, LogIndex, Micros, NodeId, Term};

use super::outstanding::Outstanding;
use crate::context::Requester;
use crate::input::Outbox;
use crate::log_store::batches_of;
use crate::peer_message::PeerMessage;
use crate::peers::Peers;
use crate::timing::{PEER_RESPONSE, PEER_RETRY_US, Timing};

/// Maximum bytes of entries in one response, unless a single entry is larger.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// Maximum number of concurrent disk reads that serve peers' repair requests.
const PEER_READS_MAX: usize = 4;

/// A flag in the ID of a disk read that serves a peer. It keeps these IDs apart from the Raft
/// core's read IDs, which count up from 1.
const PEER_READ_ID_BIT: u64 = 1 << 63;

/// Consecutive entries of one term: the term, and the first and last index.
pub(crate) type TermRange = (Term, LogIndex, LogIndex);

/// The most recent repair request.
#[derive(Debug)]
struct Request {
    /// The request ID; `None` once the request is answered.
    id: Option<u64>,
    peer: NodeId,
    sent_at: Micros,
    /// When the next request may be sent.
    until: Micros,
}

/// The state of log repair: this node's requests for copies of its corrupt entries, and its disk
/// reads for peers.
#[derive(Debug, Default)]
pub(crate) struct LogRepair {
    request: Option<Request>,
    outstanding: Outstanding,
    last_id: u64,

    peer_reads: BTreeMap<u64, (NodeId, Link, u64, TermRange)>,
}

impl LogRepair {
    /// Requests the first range of corrupt entries in `faulty` from a peer. If the previous request
    /// timed out, asks the next peer.
    pub(crate) fn tick(
        &mut self,
        faulty: &[TermRange],
        peers: &Peers,
        out: &mut impl Outbox,
        now: Micros,
        timing: Timing,
    ) {
        let Some(&(term, first, last)) = faulty.first() else { return };
        let Some((id, peer, link)) = self.next_request(peers, now, timing) else { return };
        out.send(peer, link, Lane::Bulk, PeerMessage::EntriesPull { id, term, first, last });
    }

    /// Picks the ID, peer and link for the next request, if one is due.
    fn next_request(
        &mut self,
        peers: &Peers,
        now: Micros,
        timing: Timing,
    ) -> Option<(u64, NodeId, Link)> {
        if self.request.as_ref().is_some_and(|request| now < request.until) {
            return None;
        }
        let before = self.request.as_ref().map_or(NodeId(0), |request| request.peer);
        let linked = peers.linked().into_iter().filter_map(|peer| Some((peer, peers.link(peer)?)));
        let id = self.last_id + 1;
        let free: Vec<_> =
            linked.filter(|to| self.outstanding.is_free(to.0, to.1, id, now)).collect();
        let (peer, link) = *free.iter().find(|(peer, _)| *peer > before).or(free.first())?;
        self.last_id = id;
        let until = timing.deadline(now, PEER_RESPONSE);
        self.request = Some(Request { id: Some(id), peer, sent_at: now, until });
        self.outstanding.sent(peer, link, id, until);
        Some((id, peer, link))
    }

    /// Records a peer's response to a request for entries. If it answers the most recent request,
    /// schedules the next request.
    pub(crate) fn answered(&mut self, from: NodeId, id: u64, batches: &[Batch]) {
        self.outstanding.answered(from, id);

        let is_open = |request: &&mut Request| (request.id, request.peer) == (Some(id), from);
        let Some(request) = self.request.as_mut().filter(is_open) else { return };
        // If the peer returned no entries, ask the next peer after a delay. Otherwise ask the same
        // peer again immediately.
        request.id = None;
        if batches.is_empty() {
            request.until = request.sent_at.plus(PEER_RETRY_US);
        } else {
            (request.peer, request.until) = (NodeId(from.0 - 1), Micros(0));
        }
    }

    /// Serves a peer's request for log entries by starting a disk read. Sends an empty response
    /// instead if this node lacks the entries or is busy with other peers' requests.
    pub(crate) fn serve<D: Disk>(
        &mut self,
        engine: &mut Engine<D>,
        out: &mut impl Outbox,
        requester: Requester,
        range: TermRange,
    ) {
        let Requester { peer, link, id } = requester;
        let (_, first, last) = range;
        let holds = first <= last && first.0 > engine.status().log_start.index;
        if !holds || last.0 > engine.status().last.index || self.peer_reads.len() >= PEER_READS_MAX
        {
            let message = PeerMessage::Entries { id, batches: Vec::new() };
            return out.send(peer, link, Lane::Bulk, message);
        }
        self.last_id += 1;
        let read = PEER_READ_ID_BIT | self.last_id;
        self.peer_reads.insert(read, (peer, link, id, range));
        engine.read_entries(read, first.0, last.0, RESPONSE_BYTES_MAX);
    }

    /// If the completed read was for a peer, responds to that peer and returns `true`.
    pub(crate) fn complete_peer_read(
        &mut self,
        read: u64,
        result: &Result<Vec<Entry>, ReadError>,
        out: &mut impl Outbox,
    ) -> bool {
        let Some((peer, link, id, (term, ..))) = self.peer_reads.remove(&read) else {
            return false;
        };
        let entries = result.iter().flatten().take_while(|entry| entry.term == term.0);
        let batches = batches_of(entries.cloned().collect()).unwrap_or_default();
        out.send(peer, link, Lane::Bulk, PeerMessage::Entries { id, batches });
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::Member;

    /// Regression: each duplicate of an empty response moved the next request earlier, until the
    /// time underflowed and the node crashed.
    #[test]
    fn duplicate_response_is_ignored() {
        let (from, until) = (NodeId(2), Micros(PEER_RESPONSE.base_us));
        let request = Some(Request { id: Some(1), peer: from, sent_at: Micros(0), until });
        let mut log_repair = LogRepair { request, last_id: 1, ..LogRepair::default() };
        log_repair.answered(from, 1, &[]);
        log_repair.answered(from, 1, &[]);
        assert_eq!(log_repair.request.map(|request| request.until), Some(Micros(PEER_RETRY_US)));
    }

    /// Regression: on links with more than a second of latency, a new request was queued every
    /// second.
    #[test]
    fn link_with_an_overdue_response_gets_no_further_request() {
        let (mut log_repair, mut peers) = (LogRepair::default(), Peers::default());
        let member = |id| Member { id: NodeId(id), incarnation: 1 };
        peers.up(member(2), None, Link(5), String::new());
        peers.up(member(3), None, Link(6), String::new());
        let at = |second| Micros(second * PEER_RESPONSE.base_us);
        let fast = Timing::default();
        assert_eq!(log_repair.next_request(&peers, at(1), fast), Some((1, NodeId(2), Link(5))));
        assert_eq!(log_repair.next_request(&peers, at(2), fast), Some((2, NodeId(3), Link(6))));
        assert_eq!(log_repair.next_request(&peers, at(3), fast), None);
        peers.up(member(2), None, Link(7), String::new());
        assert_eq!(log_repair.next_request(&peers, at(3), fast), Some((3, NodeId(2), Link(7))));
        log_repair.answered(NodeId(3), 2, &[]);
        assert_eq!(log_repair.next_request(&peers, at(4), fast), Some((4, NodeId(3), Link(6))));
    }
}

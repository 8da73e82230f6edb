//! Checks the safety invariants from outside the nodes: on messages, writes and disk images, not on
//! a node's internal state.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::disk::{Disk, Entry};
use crate::{
    AppendOutcome, Batch, HardState, Kind, LogId, LogIndex, Membership, Message, NodeId, RoleKind,
    Term, Voters, Write,
};

/// The recorded history of the cluster, against which the safety invariants are checked.
#[derive(Default)]
pub struct Checker {
    /// The kind, payload and predecessor of every entry ever written.
    identity: BTreeMap<LogId, (Kind, Bytes, LogId)>,
    /// Every committed entry, from index 1 on.
    pub committed: Vec<LogId>,
    /// For each committed entry, the term of the leader that committed it.
    committed_in: Vec<Term>,
    /// A hash of the state machine after each applied entry, from index 0 on.
    states: Vec<u64>,
    /// Whether a test has injected forged messages. Entries committed on forged acknowledgements
    /// need not be stored on a quorum.
    pub has_forged_messages: bool,
    leaders: BTreeMap<Term, NodeId>,
    votes: BTreeMap<(NodeId, Term), NodeId>,
}

impl Checker {
    pub fn new() -> Checker {
        Checker { states: vec![0], ..Checker::default() }
    }

    pub fn commit_index(&self) -> LogIndex {
        LogIndex(self.committed.len() as u64)
    }

    fn committed_id(&self, index: LogIndex) -> Option<LogId> {
        let at = usize::try_from(index.0.checked_sub(1)?).unwrap();
        self.committed.get(at).copied()
    }

    /// Checks that a write satisfies Log Matching against every entry ever written. Also checks
    /// that the write truncates no committed entry. `disk` is the state before the write.
    pub fn wrote(&mut self, node: NodeId, disk: &Disk, write: &Write) {
        let was = disk.volatile.hard_state;
        if let Some(now) = write.hard_state {
            assert!(now.term > was.term || (now.term == was.term && was.vote.is_none()));
        }
        if let Some(from) = write.truncate_from
            && let Some(committed) = self.committed_id(from)
        {
            let held = disk.volatile.id(from);
            assert_ne!(held, Some(committed), "node {node} truncates committed entry {from}");
        }
        if let Some(meta) = &write.reset {
            assert_eq!(self.committed_id(meta.last.index), Some(meta.last));
        }
        let before = |index: LogIndex| disk.volatile.id(index.prev());
        let reset = write.reset.as_ref().map(|meta| meta.last);
        let mut prev = match (reset, write.batches.first()) {
            (Some(last), _) => Some(last),
            (None, Some(batch)) => before(batch.first()),
            (None, None) => None,
        };
        for batch in &write.batches {
            for (index, payload) in batch.entries() {
                let id = LogId { term: batch.term(), index };
                let came_before = prev.expect("the write continues the log");
                assert_eq!(came_before.index, index.prev());
                let known = (batch.kind(), payload, came_before);
                let first = self.identity.entry(id).or_insert_with(|| known.clone());
                assert_eq!(*first, known, "two different entries have the ID {id:?}");
                prev = Some(id);
            }
        }
    }

    /// Registers an entry that was on disk before the test began.
    pub fn found(&mut self, id: LogId, entry: &Entry, prev: LogId) {
        self.identity.insert(id, (entry.kind, entry.payload.clone(), prev));
    }

    /// Checks an outgoing message. Any vote or acknowledgement in it must be durable on the
    /// sender's disk. The message must not imply a second vote or a second leader in its term.
    pub fn check_sent(&mut self, from: NodeId, to: NodeId, message: &Message, disk: &Disk) {
        assert_promise(from, to, message, disk);
        let term = message.term();
        match message {
            Message::Vote { .. } => self.voted(from, term, from),
            Message::VoteReply { granted: true, .. } => self.voted(from, term, to),
            Message::Append { .. }
            | Message::Heartbeat { .. }
            | Message::Snapshot { .. }
            | Message::ReadReply { index: Some(_), .. }
            | Message::TimeoutNow { .. } => {
                assert_eq!(*self.leaders.entry(term).or_insert(from), from);
            }
            Message::AppendReply { .. }
            | Message::HeartbeatReply { .. }
            | Message::PreVote { .. }
            | Message::PreVoteReply { .. }
            | Message::Read { .. }
            | Message::ReadReply { index: None, .. }
            | Message::VoteReply { granted: false, .. } => {}
        }
    }

    fn voted(&mut self, voter: NodeId, term: Term, candidate: NodeId) {
        let first = *self.votes.entry((voter, term)).or_insert(candidate);
        assert_eq!(first, candidate, "node {voter} votes twice in term {term}");
    }

    /// Checks that a term has at most one leader, and that this leader has every entry committed in
    /// earlier terms. A node may learn that it won late, after the leader of a later term has
    /// committed more.
    pub fn leads(&mut self, node: NodeId, term: Term, disk: &Disk) {
        if let Some(&leader) = self.leaders.get(&term) {
            assert_eq!(leader, node, "two leaders in term {term}");
            return;
        }
        self.leaders.insert(term, node);
        let start = disk.volatile.start.index;
        let committed = self.committed.iter().zip(&self.committed_in);
        let earlier = committed.filter(|(id, by)| id.index > start && **by <= term);
        for (id, _) in earlier {
            assert!(disk.volatile.contains(*id), "leader {node} of term {term} lacks {id:?}");
        }
    }

    /// Forgets the votes of a node that lost data, because it may vote again in a forgotten term.
    /// The one-leader-per-term check still catches any harm.
    pub fn forgets(&mut self, node: NodeId) {
        self.votes.retain(|(voter, _), _| *voter != node);
    }

    /// Checks the entries that `node` considers committed, up to `upto`. They must be durable on a
    /// quorum, and equal on all nodes. A membership change may have been proposed since the commit,
    /// so `members` holds both the earlier and the current membership.
    pub fn committed(
        &mut self,
        node: NodeId,
        upto: LogIndex,
        members: [&Membership; 2],
        disks: &[&Disk],
    ) {
        let own = disks[usize::try_from(node.0 - 1).unwrap()];
        // Find the term in which the new entries were committed. A commit is first observed on the
        // leader, whose commit index points to an entry of its own term.
        let by = own.volatile.id(upto).map(|id| id.term);
        while self.commit_index() < upto {
            let index = self.commit_index().next();
            let id = own.volatile.id(index).expect("the first node to commit an entry holds it");
            let keeps = |node: NodeId| disks[usize::try_from(node.0 - 1).unwrap()].keeps(id);
            let is_kept =
                members.iter().any(|members| commits(members, keeps)) || self.has_forged_messages;
            assert!(is_kept, "{id:?} is committed, but too few nodes store it");
            self.committed.push(id);
            self.committed_in.push(by.expect("the first node to commit an entry holds it"));
        }
        if upto > own.volatile.start.index {
            assert_eq!(
                own.volatile.id(upto),
                self.committed_id(upto),
                "node {node} commits a different entry"
            );
        }
    }

    /// Checks State Machine Safety: every node applies the same entry at each index. Returns the
    /// new state.
    pub fn applied(&mut self, node: NodeId, batch: &Batch, mut state: u64) -> u64 {
        for (index, payload) in batch.entries() {
            let id = LogId { term: batch.term(), index };
            assert_eq!(self.committed_id(index), Some(id), "node {node} applies a different entry");
            let known = self.identity.get(&id).expect("every entry was written somewhere first");
            assert_eq!((known.0, &known.1), (batch.kind(), &payload));
            state = mix(state, index, &payload);
            let at = usize::try_from(index.0).unwrap();
            if at == self.states.len() {
                self.states.push(state);
            }
            assert_eq!(self.states[at], state, "node {node} has a different state at {index}");
        }
        state
    }

    /// Checks that a leader advances its commit index only to an entry of its own term (paper,
    /// section 5.4.2).
    pub fn leader_committed(&self, term: Term, upto: LogIndex) {
        assert_eq!(self.committed_id(upto).map(|id| id.term), Some(term));
    }

    pub fn role(&mut self, node: NodeId, role: RoleKind, term: Term, disk: &Disk) {
        if role == RoleKind::Leader {
            self.leads(node, term, disk);
        }
    }
}

/// Whether the nodes for which `holds` is true form a commit quorum. Independent of the core's
/// implementation.
pub fn commits(members: &Membership, holds: impl Fn(NodeId) -> bool) -> bool {
    let is_enough = |half: &Voters| {
        let count = half.ids.iter().filter(|&&id| holds(id)).count();
        count >= usize::from(half.quorums.commit)
    };
    is_enough(&members.voters) && members.outgoing.as_ref().is_none_or(is_enough)
}

/// Asserts that the sender's disk backs a message: the term, vote or entries that the message
/// relies on must be durable.
pub fn assert_promise(from: NodeId, to: NodeId, message: &Message, disk: &Disk) {
    assert_ne!(from, to);
    let term = message.term();
    let durable = disk.durable.hard_state;
    match message {
        Message::Vote { .. } => {
            let promise = HardState { term, vote: Some(from) };
            assert_eq!(durable, promise, "node {from} requests votes too early");
        }
        Message::VoteReply { granted: true, .. } => {
            let promise = HardState { term, vote: Some(to) };
            assert_eq!(durable, promise, "node {from} grants a vote too early");
        }
        Message::Append { .. }
        | Message::Heartbeat { .. }
        | Message::Snapshot { .. }
        | Message::ReadReply { index: Some(_), .. }
        | Message::TimeoutNow { .. } => {
            assert!(durable.term >= term, "node {from} leads in a term that is not durable");
        }
        Message::AppendReply { outcome: AppendOutcome::Accepted { match_index }, .. } => {
            assert!(durable.term >= term, "node {from} acknowledges in a term that is not durable");
            acknowledged(from, *match_index, disk);
        }
        Message::AppendReply { outcome: AppendOutcome::Rejected { .. }, .. }
        | Message::HeartbeatReply { .. }
        | Message::PreVote { .. }
        | Message::PreVoteReply { .. }
        | Message::Read { .. }
        | Message::ReadReply { index: None, .. }
        | Message::VoteReply { granted: false, .. } => {}
    }
}

fn acknowledged(from: NodeId, index: LogIndex, disk: &Disk) {
    if index <= disk.snapshot.meta.last.index {
        return;
    }
    let held = disk.durable.id(index);
    assert!(held.is_some(), "node {from} acknowledges {index}, which is not durable");
    assert_eq!(
        held,
        disk.volatile.id(index),
        "node {from} acknowledges the replaced entry {index}"
    );
    let covered = disk.snapshot.meta.last.index;
    let damaged = disk.durable.damaged.range(covered.next()..=index).next();
    assert_eq!(damaged, None, "node {from} acknowledges an unreadable entry");
}

fn mix(state: u64, index: LogIndex, payload: &Bytes) -> u64 {
    let mut hash = state ^ index.0.wrapping_mul(0x9E37_79B9_7F4A_7C15);
    for &byte in payload {
        hash = (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01B3);
    }
    hash
}

//! Checks safety invariants from the outside, using only the nodes' messages and observable state.
//!
//! - Election safety: at most one leader per term, judged by role and by messages sent.
//! - A node votes at most once per term, even across restarts.
//! - After a node has voted or acknowledged in a term, it never does so in a lower term.
//! - Log matching: all messages carry the same payload for a given (term, index).
//! - State machine safety: nodes at the same applied index have the same state, unless their memory
//!   was corrupted.
//! - A node reports its state machine as corrupt only after an injected bit flip.
//! - Acknowledged entries survive a restart.
//! - Committed entries are durable on a quorum, which need not include the committing node.
//! - All disks hold the same entry at a committed index.
//! - Voters change only by joint consensus.
//! - A leader steps down if it loses contact with a quorum, or if its disk hangs while healthy
//!   voters could replace it.
//! - A leader gives up a leadership transfer that does not complete.
//! - A node that has recently heard from a leader does not vote, unless that leader is gone.
//! - The term, the commit index and the applied index never decrease within a process, and a
//!   restart reproduces the same state hash.
//! - Queues stay within their bounds.

use std::collections::BTreeMap;

use raft::{AppendOutcome, Message, NodeId, Raft};
use replica::Finding;
use replica::peer_message::PeerMessage;

use self::transfers::Transfers;
use super::members::Members;
use super::trace::digest;

mod transfers;

/// A leader must step down within this time after losing its quorum or after its disk hangs, in
/// microseconds. Several election timeouts, to allow for clock drift and scheduling delays.
const STEP_DOWN_US_MAX: u64 = 3_000_000;

/// A new leader's first replies may take as long as its votes did, up to this many microseconds.
const ELECTION_US_MAX: u64 = 10_000_000;

/// A voter is healthy if it has answered its leader within this time, and if its disk has made
/// progress or was idle within this time, in microseconds.
const HEALTHY_US_MAX: u64 = 250_000;

/// A node must not vote within this time of hearing from a leader, in microseconds. Less than an
/// election timeout, to allow for fast clocks.
const STICKY_US_MIN: u64 = 150_000;

/// The observable state of a process after an event-loop iteration.
#[derive(Clone, Copy, Debug)]
pub struct NodeView {
    /// The node's id.
    pub node: NodeId,
    /// Identifies the process, by the number of times that the node has started.
    pub start: u64,
    /// The current term.
    pub term: u64,
    /// Whether the node is the leader.
    pub leads: bool,
    /// Whether the node recovers from a loss of data, and therefore cannot vote.
    pub is_recovering: bool,
    /// The commit index.
    pub commit_index: u64,
    /// The applied index.
    pub applied_index: u64,
    /// The last log index, durable or not.
    pub last_index: u64,
    /// The last durable log index.
    pub durable_index: u64,
    /// The term of the entry at `durable_index`.
    pub durable_term: u64,
    /// The hash of the state machine, or `None` while an entry is partly applied.
    pub state_hash: Option<u128>,
    /// The store's revision.
    pub revision: u64,
}

/// What the incarnation on one disk has promised, kept while the disk is out of its machine.
#[derive(Debug)]
pub struct DiskRecord {
    number: u64,
    votes: Vec<((NodeId, u64), NodeId)>,
    term_min: Option<u64>,
    acknowledged: Option<(u64, u64)>,
    kept: Option<u64>,
}

/// The invariant checker, with everything that it has observed so far.
#[derive(Debug, Default)]
pub struct Oracle {
    /// The leader of each term, as its node id and its number of lost disks at that time. The disk
    /// count distinguishes a node from its replacement with the same id.
    leaders: BTreeMap<u64, (NodeId, u64)>,
    /// How many disks each node has lost.
    lost: BTreeMap<NodeId, u64>,
    /// For each node that has lost a disk, the last index that was durable on that disk. See
    /// [`Oracle::record_lost_disk`].
    lost_durable: BTreeMap<NodeId, u64>,
    votes: BTreeMap<(NodeId, u64), NodeId>,
    /// The highest term in which a node has voted or acknowledged.
    term_min: BTreeMap<NodeId, u64>,
    /// The term and index of each node's latest acknowledgement.
    acknowledged: BTreeMap<NodeId, (u64, u64)>,
    /// For each node, the last process that had a memory bit flip injected. A process is identified
    /// by the node's start count.
    flipped: BTreeMap<NodeId, u64>,
    /// The highest committed index that each node is known to have stored.
    kept: BTreeMap<NodeId, u64>,
    payloads: BTreeMap<(u64, u64), u64>,
    /// The term and payload digest of each committed entry, as found on the first disk that was
    /// inspected. All other disks must agree.
    held: BTreeMap<u64, Option<(u64, u64)>>,
    states: BTreeMap<u64, (u128, u64, NodeId)>,
    /// The highest commit index reported by any node.
    committed: u64,
    committed_in: u64,
    /// The number of voters to assume when no membership is known.
    voters: usize,
    members: Members,
    transfers: Transfers,
    views: BTreeMap<NodeId, NodeView>,
    /// For each `(receiver, sender)` pair, when the receiver last got a message from the sender.
    heard: BTreeMap<(NodeId, NodeId), u64>,
    begun: BTreeMap<NodeId, u64>,
    /// When each candidate first requested votes in a term, until it leads that term.
    campaigns: BTreeMap<(NodeId, u64), u64>,
    /// The newest term that each node has seen, and when it last heard from that term's leader.
    led: BTreeMap<NodeId, (u64, Option<u64>)>,
    /// Vote requests that must be rejected, because the voter had just heard from a leader. Maps
    /// `(voter, candidate, term)` to the microseconds since that contact.
    sticky: BTreeMap<(NodeId, NodeId, u64), u64>,
    /// Detects hung disks. For each node, holds its durable index and the time at which that index
    /// last advanced or no write was pending.
    stalled: BTreeMap<NodeId, (u64, u64)>,
    /// For each leader, its durable index and since when healthy voters have been ahead of it.
    replaceable: BTreeMap<NodeId, (u64, u64)>,
    now_us: u64,
    failure: Option<String>,
}

impl Oracle {
    /// Creates the invariant checker for a cluster with `voters` initial voters.
    pub fn new(voters: usize) -> Oracle {
        Oracle { voters, ..Oracle::default() }
    }

    /// The first violation, if any.
    pub fn failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }

    /// The highest commit index reported by any node.
    pub fn committed(&self) -> u64 {
        self.committed
    }

    /// Forgets the votes and acknowledgements of a node that discarded its log for a rebuild. The
    /// node counts towards no quorum until its peers readmit it. It may then vote again in the same
    /// term; `spec/README.md` explains why that is safe.
    pub fn rebuilt(&mut self, node: NodeId) {
        self.term_min.remove(&node);
        self.votes.retain(|(voter, _), _| *voter != node);
        self.discarded(node);
    }

    /// Forgets the entries of a node that discarded its log, but holds it to its term and its
    /// votes.
    pub fn discarded(&mut self, node: NodeId) {
        self.acknowledged.remove(&node);
        self.kept.remove(&node);
        self.record_lost_disk(node);
    }

    /// Remembers how much of the log was durable on a node's lost disk. The node's acknowledgements
    /// may still be in flight, and a leader may count them towards a commit.
    fn record_lost_disk(&mut self, node: NodeId) {
        if let Some(view) = self.views.remove(&node) {
            self.lost_durable.insert(node, view.durable_index);
        }
    }

    /// Records a memory bit flip in a node's process. The process's state machine counts as corrupt
    /// until the process exits.
    pub fn flipped(&mut self, node: NodeId, start: u64) {
        self.flipped.insert(node, start);
    }

    /// Whether a process's state machine may be corrupt because of an injected bit flip.
    pub fn is_flipped(&self, node: NodeId, start: u64) -> bool {
        self.flipped.get(&node) == Some(&start)
    }

    /// Checks a process's report that its in-memory state machine is corrupt and must be reloaded
    /// from disk. A false report fails the run.
    pub fn check_reload(&mut self, node: NodeId, start: u64, finding: Finding) {
        // `Split` means that no majority agrees on one state hash. The nodes then cannot tell which
        // state is corrupt, so after any injected bit flip an intact node may reload too.
        let is_split = matches!(finding, Finding::Split(_)) && !self.flipped.is_empty();
        let is_right = is_split || self.is_flipped(node, start);
        self.expect(is_right, || {
            format!("node {node} reports an intact state as corrupt: {finding}")
        });
    }

    /// Number of terms that had a leader.
    pub fn elections(&self) -> u64 {
        self.leaders.len() as u64
    }

    /// Records a violation. Only the first one is kept.
    pub fn fail(&mut self, reason: impl FnOnce() -> String) {
        if self.failure.is_none() {
            self.failure = Some(reason());
        }
    }

    /// Records a violation unless `holds` is true.
    pub fn expect(&mut self, holds: bool, reason: impl FnOnce() -> String) {
        if !holds {
            self.fail(reason);
        }
    }

    /// Advances the clock of this invariant checker.
    pub fn advance(&mut self, now_us: u64) {
        self.now_us = now_us;
    }

    /// The membership tracker.
    pub fn members(&self) -> &Members {
        &self.members
    }

    /// Counts a membership event that does not appear in any log, such as a lost disk.
    pub fn count(&mut self, what: &'static str) {
        self.members.count(what);
    }

    /// Checks a node's membership after an event-loop iteration. Call this before
    /// [`Oracle::observe`].
    pub fn check_members(&mut self, raft: &Raft) {
        if self.members.observe(raft) {
            // The membership has changed, and a leader has had no chance to hear from the new
            // members yet. Restart the timer of the check that a leader hears from a quorum.
            self.exempt(raft.id(), self.now_us);
        }
        let (from, upto) = (self.committed, raft.commit_index().0);
        if upto > from
            && let Err(reason) = self.members.committing(raft, from, upto)
        {
            self.fail(|| reason);
        }
    }

    /// Checks the duration of a leader's leadership transfer after an event-loop iteration.
    pub fn check_transfer(&mut self, raft: &Raft) {
        let begun_us = self.begun.get(&raft.id()).copied().unwrap_or(0);
        if let Err(reason) = self.transfers.check(raft, begun_us, self.now_us) {
            self.fail(|| reason);
        }
    }

    /// Forgets the votes and acknowledgements of a node whose disk was destroyed. A node that
    /// returns under this id counts as a different member.
    pub fn lost(&mut self, node: NodeId) {
        self.members.forget(node);
        *self.lost.entry(node).or_default() += 1;
        self.votes.retain(|(voter, _), _| *voter != node);
        self.sticky.retain(|(voter, _, _), _| *voter != node);
        self.term_min.remove(&node);
        self.acknowledged.remove(&node);
        self.kept.remove(&node);
        self.record_lost_disk(node);
    }

    /// Like [`Oracle::lost`], but returns the promises of the disk that leaves the machine. If the
    /// new disk is not empty, its promises in `returning` bind the node again.
    pub fn exchange_disk(&mut self, node: NodeId, returning: Option<DiskRecord>) -> DiskRecord {
        let votes = self.votes.iter().filter(|((voter, _), _)| *voter == node);
        let leaving = DiskRecord {
            number: self.lost.get(&node).copied().unwrap_or(0),
            votes: votes.map(|(vote, candidate)| (*vote, *candidate)).collect(),
            term_min: self.term_min.get(&node).copied(),
            acknowledged: self.acknowledged.get(&node).copied(),
            kept: self.kept.get(&node).copied(),
        };
        self.lost(node);
        if let Some(DiskRecord { number, votes, term_min, acknowledged, kept }) = returning {
            self.lost.insert(node, number);
            self.votes.extend(votes);
            self.term_min.extend(term_min.map(|term| (node, term)));
            self.acknowledged.extend(acknowledged.map(|latest| (node, latest)));
            self.kept.extend(kept.map(|index| (node, index)));
        }
        leaving
    }

    /// Checks the state of a process after an event-loop iteration.
    pub fn observe(&mut self, view: NodeView) {
        if view.leads {
            self.leads(view.term, view.node);
            if let Some(since_us) = self.campaigns.remove(&(view.node, view.term)) {
                self.exempt(view.node, self.now_us + (self.now_us - since_us).min(ELECTION_US_MAX));
            }
        }
        self.check_state(&view);
        let before = self.views.insert(view.node, view);
        self.check_commit(&view);
        if view.leads {
            self.check_quorum(view.node);
        }
        self.check_stall(&view);
        let Some(before) = before else { return };
        if before.start == view.start {
            let goes_back = view.commit_index < before.commit_index
                || view.applied_index < before.applied_index
                || view.term < before.term;
            self.expect(!goes_back, || {
                format!(
                    "term, commit index or applied index went backwards: {before:?}, then {view:?}"
                )
            });
        }
    }

    fn check_state(&mut self, view: &NodeView) {
        if self.is_flipped(view.node, view.start) {
            return;
        }
        let Some(state_hash) = view.state_hash else { return };
        let seen = (state_hash, view.revision, view.node);
        let known = *self.states.entry(view.applied_index).or_insert(seen);
        self.expect(known.0 == state_hash && known.1 == view.revision, || {
            format!(
                "at index {} node {} has state {:032x} at revision {}, node {} has {:032x} at {}",
                view.applied_index, view.node, state_hash, view.revision, known.2, known.0, known.1
            )
        });
    }

    /// Checks that a new commit index is durable on a quorum, based on each node's last observed
    /// state.
    fn check_commit(&mut self, view: &NodeView) {
        if view.commit_index <= self.committed {
            return;
        }
        (self.committed, self.committed_in) = (view.commit_index, view.term);
        // The lowest term that a node's last durable entry must have for the node to count towards
        // the quorum. A leader commits an entry of its own term, so entries of earlier terms do not
        // count.
        let term = if view.leads { view.term } else { 0 };
        let holds =
            |of: &NodeView| of.durable_index >= view.commit_index && of.durable_term >= term;
        let holders: Vec<&NodeView> = self.views.values().filter(|of| holds(of)).collect();
        let count = holders.len();
        self.kept.extend(holders.iter().map(|of| (of.node, view.commit_index)));
        let commits = self.members.commits(view.node, |id| {
            let held = self.lost_durable.get(&id).is_some_and(|index| *index >= view.commit_index);
            held || self.views.get(&id).is_some_and(holds)
        });
        self.expect(commits.unwrap_or(2 * count > self.voters), || {
            format!(
                "node {} commits {}, which is durable on only {count} nodes",
                view.node, view.commit_index
            )
        });
    }

    fn leads(&mut self, term: u64, node: NodeId) {
        let disk = self.lost.get(&node).copied().unwrap_or(0);
        let leader = *self.leaders.entry(term).or_insert((node, disk));
        self.expect(leader == (node, disk), || {
            format!("nodes {} and {node} both led term {term}", leader.0)
        });
    }

    /// Checks a Raft message that a node sends.
    pub fn sent(&mut self, from: NodeId, to: NodeId, message: &Message) {
        let term = message.term().0;
        match message {
            Message::Append { batches, .. } => {
                self.leads(term, from);
                for batch in batches {
                    for (index, payload) in batch.entries() {
                        self.entry(batch.term().0, index.0, digest(&payload), from);
                    }
                }
            }
            Message::Heartbeat { .. }
            | Message::Snapshot { .. }
            | Message::TimeoutNow { .. }
            | Message::ReadReply { index: Some(_), .. } => self.leads(term, from),
            Message::Vote { .. } => {
                self.campaigns.entry((from, term)).or_insert(self.now_us);
                self.voted(from, term, from);
            }
            Message::VoteReply { granted: true, .. } => self.granted(from, to, term),
            Message::AppendReply { outcome: AppendOutcome::Accepted { match_index }, .. } => {
                self.record_term(from, term);
                let highest = self.acknowledged.entry(from).or_default();
                *highest = (*highest).max((term, match_index.0));
                // `committed_in` is the term in which the commit index last advanced. A leader of
                // that term or later has all committed entries. By acknowledging such a leader's
                // entries, the sender shows that it stores the committed ones.
                if term >= self.committed_in {
                    let kept = self.kept.entry(from).or_default();
                    *kept = (*kept).max(match_index.0.min(self.committed));
                }
            }
            Message::AppendReply { .. }
            | Message::VoteReply { granted: false, .. }
            | Message::HeartbeatReply { .. }
            | Message::PreVote { .. }
            | Message::PreVoteReply { .. }
            | Message::Read { .. }
            | Message::ReadReply { index: None, .. } => {}
        }
    }

    fn entry(&mut self, term: u64, index: u64, payload: u64, from: NodeId) {
        let known = *self.payloads.entry((term, index)).or_insert(payload);
        self.expect(known == payload, || {
            format!("node {from} sent two different entries at index {index} in term {term}")
        });
    }

    fn voted(&mut self, voter: NodeId, term: u64, candidate: NodeId) {
        let first = *self.votes.entry((voter, term)).or_insert(candidate);
        self.expect(first == candidate, || {
            format!("node {voter} voted for {first} and for {candidate} in term {term}")
        });
        self.record_term(voter, term);
    }

    fn record_term(&mut self, node: NodeId, term: u64) {
        let highest = self.term_min.entry(node).or_insert(term);
        let before = *highest;
        *highest = before.max(term);
        self.expect(before <= term, || {
            format!("node {node} votes or acknowledges in term {term} after doing so in {before}")
        });
    }

    /// Records that `to` has received a message from `from`.
    pub fn received(&mut self, to: NodeId, from: NodeId, message: &PeerMessage) {
        self.heard.insert((to, from), self.now_us);
        let PeerMessage::Raft(message) = message else { return };
        let term = message.term().0;
        match message {
            Message::Append { .. } | Message::Heartbeat { .. } => {
                self.record_term_seen(to, term, Some(self.now_us));
            }
            Message::Vote { transfer: false, .. } => self.record_vote_request(to, from, term),
            // A vote request for a leadership transfer may be granted even right after contact with
            // a leader. The receiver may then grant later vote requests too.
            Message::Vote { transfer: true, .. } => {
                self.sticky.remove(&(to, from, term));
                self.record_term_seen(to, term, None);
            }
            // On `TimeoutNow`, the receiver campaigns immediately. From then on it may vote, even
            // if more messages from its old leader arrive.
            Message::TimeoutNow { .. } => self.record_term_seen(to, term + 1, None),
            // A leader that asks for pre-votes for a later term has stepped down.
            Message::PreVote { .. } if self.led.get(&to).is_some_and(|(of, _)| *of < term) => {
                self.leader_gone(to, from);
            }
            Message::PreVote { .. } | Message::PreVoteReply { granted: true, .. } => {}
            // Any other message with a higher term ends the previous leader's term for the
            // receiver. The receiver may then vote despite recent contact with that leader.
            Message::AppendReply { .. }
            | Message::HeartbeatReply { .. }
            | Message::PreVoteReply { granted: false, .. }
            | Message::VoteReply { .. }
            | Message::Read { .. }
            | Message::ReadReply { .. }
            | Message::Snapshot { .. } => self.record_term_seen(to, term, None),
        }
    }

    /// Records that `node` has learned that `peer` does not lead. If `peer` was its leader, the node
    /// may vote immediately. A lost link is such evidence only if leader leases are disabled.
    pub fn leader_gone(&mut self, node: NodeId, peer: NodeId) {
        if let Some((term, led_us)) = self.led.get_mut(&node)
            && self.leaders.get(term).is_some_and(|leader| leader.0 == peer)
        {
            *led_us = None;
        }
    }

    /// Records that `node` has seen `term`. `led_us` is the current time if the message came from
    /// that term's leader, and `None` otherwise. A higher term clears the record of contact with
    /// earlier leaders, so the node may vote again.
    fn record_term_seen(&mut self, node: NodeId, term: u64, led_us: Option<u64>) {
        let newest = self.led.entry(node).or_default();
        if newest.0 < term || (newest.0 == term && led_us.is_some()) {
            *newest = (term, led_us);
        }
    }

    /// Records that a process starts or resumes at `at_us`, and could not receive messages before.
    pub fn record_running(&mut self, node: NodeId, at_us: u64) {
        self.exempt(node, at_us);
        self.led.remove(&node);
        self.stalled.remove(&node);
    }

    /// Suspends the checks that a leader must step down, for `node` until `until_us`. Never
    /// shortens an existing exemption, such as one for a frozen clock.
    fn exempt(&mut self, node: NodeId, until_us: u64) {
        let begun_us = self.begun.entry(node).or_default();
        *begun_us = until_us.max(*begun_us);
    }

    /// Checks that the leader `node` has recently heard from a quorum.
    fn check_quorum(&mut self, node: NodeId) {
        let since_us = self.now_us.saturating_sub(STEP_DOWN_US_MAX);
        let is_recent =
            |id| id == node || self.heard.get(&(node, id)).is_some_and(|at_us| *at_us >= since_us);
        let heard = self.heard.range((node, NodeId(0))..=(node, NodeId(u64::MAX)));
        let recent = 1 + heard.filter(|(_, at_us)| **at_us >= since_us).count();
        let has_quorum = self.members.commits(node, is_recent);
        let has_quorum = has_quorum.unwrap_or(2 * recent > self.voters);
        let begun_us = self.begun.get(&node).copied().unwrap_or(0);
        self.expect(has_quorum || begun_us >= since_us, || {
            format!(
                "node {node} is still the leader although it has recently heard from only \
                 {recent} nodes"
            )
        });
    }

    /// Checks that a leader whose disk hangs steps down, if healthy voters can elect a successor.
    fn check_stall(&mut self, view: &NodeView) {
        let (node, now) = (view.node, (view.durable_index, self.now_us));
        let since = self.stalled.entry(node).or_insert(now);
        if since.0 != view.durable_index || view.last_index == view.durable_index {
            *since = now;
        }
        let is_recent = |at_us: u64| self.now_us - at_us <= HEALTHY_US_MAX;
        let is_healthy = |id| {
            let is_ahead = |peer: &NodeView| peer.durable_index > view.durable_index;
            self.views.get(&id).is_some_and(|peer| is_ahead(peer) && !peer.is_recovering)
                && self.stalled.get(&id).is_some_and(|(_, at_us)| is_recent(*at_us))
                && self.heard.get(&(node, id)).is_some_and(|at_us| is_recent(*at_us))
        };
        let is_replaceable = view.leads && {
            let healthy = self.views.keys().filter(|id| is_healthy(**id)).count();
            self.members.elects(node, is_healthy).unwrap_or(2 * healthy > self.voters)
        };
        let since = self.replaceable.entry(node).or_insert(now);
        if since.0 != view.durable_index || !is_replaceable {
            *since = now;
        }
        // Count the disk stall only from the end of the node's last exemption. A leader that was
        // paused or whose clock was frozen cannot notice the stall.
        let begun_us = self.begun.get(&node).copied().unwrap_or(0);
        let for_us = now.1.saturating_sub(since.1.max(begun_us));
        self.expect(for_us <= STEP_DOWN_US_MAX, || {
            format!(
                "node {node} is still the leader although its disk has been stalled for {for_us} \
                 us, and healthy voters could replace it"
            )
        });
    }

    /// Records a vote request, which the voter must reject if it has recently heard from a leader.
    fn record_vote_request(&mut self, voter: NodeId, candidate: NodeId, term: u64) {
        let led = self.led.get(&voter).copied();
        let own = self.views.get(&voter).map(|view| view.term);
        let led_us = led.filter(|(of, _)| *of < term && own == Some(*of)).and_then(|(_, at)| at);
        let ago_us = led_us.map(|at_us| self.now_us - at_us).filter(|ago| *ago < STICKY_US_MIN);
        match ago_us {
            Some(ago_us) => self.sticky.insert((voter, candidate, term), ago_us),
            None => self.sticky.remove(&(voter, candidate, term)),
        };
    }

    fn granted(&mut self, voter: NodeId, candidate: NodeId, term: u64) {
        if let Some(ago_us) = self.sticky.get(&(voter, candidate, term)).copied() {
            self.fail(|| {
                format!(
                    "node {voter} granted a vote in term {term}, requested {ago_us} us after it \
                     heard from a leader"
                )
            });
        }
        self.voted(voter, term, candidate);
    }

    /// Checks the term and payload digest that a node's disk holds at a committed index.
    pub fn holds(&mut self, node: NodeId, index: u64, held: Option<(u64, u64)>) {
        let first = *self.held.entry(index).or_insert(held);
        let sent = held.and_then(|(term, _)| self.payloads.get(&(term, index)).copied());
        let is_sent = sent.is_none() || sent == held.map(|(_, payload)| payload);
        self.expect(held.is_some() && held == first && is_sent, || {
            format!(
                "the disk of node {node} holds {held:?} as committed entry {index}, another disk \
                 holds {first:?}, and {sent:?} was sent"
            )
        });
    }

    /// Checks that the term, the vote and the log that a process has recovered from disk match what
    /// the node has promised. Acknowledged entries may disappear only in a later term, when another
    /// leader replaces them. Committed entries must never disappear.
    pub fn started(&mut self, node: NodeId, (term, vote): (u64, u64), last_index: u64) {
        let given = self.votes.get(&(node, term)).copied();
        self.expect(given.is_none_or(|candidate| candidate.0 == vote), || {
            format!(
                "node {node} starts with a vote for {vote} in term {term} although it had voted \
                 for {given:?}"
            )
        });
        let (of, acknowledged) = self.acknowledged.get(&node).copied().unwrap_or_default();
        self.expect(of != term || acknowledged <= last_index, || {
            format!(
                "node {node} starts with entries up to {last_index} although it had acknowledged \
                 {acknowledged}"
            )
        });
        let kept = self.kept.get(&node).copied().unwrap_or(0);
        self.expect(kept <= last_index, || {
            format!(
                "node {node} starts with entries up to {last_index} although it held {kept}, \
                 which is committed"
            )
        });
        let term_min = self.term_min.get(&node).copied().unwrap_or(0);
        self.expect(term_min <= term, || {
            format!(
                "node {node} starts in term {term} although it had voted or acknowledged in term \
                 {term_min}"
            )
        });
    }
}

#[cfg(test)]
mod tests;

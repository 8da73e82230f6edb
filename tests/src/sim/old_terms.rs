//! Delays Raft messages until their receiver has moved on to a later term: the `terms` profile.
//!
//! Random delays rarely outlast an election, least of all a candidate's own next one. This module
//! therefore watches the messages, and [stalls](Network::stall) a direction between two nodes at a
//! chosen message, as a lost TCP segment does. Later bytes wait behind that message, so no
//! connection reorders anything. A stall ends at the moment when the old message is most dangerous,
//! or shortly before the link would time out.

use std::collections::BTreeMap;

use raft::{Message, NodeId, Raft, RoleKind};
use replica::link::SILENCE_US_MAX;

use super::counters::Counters;
use super::links::host_of;
use super::network::Network;
use super::random::Random;

/// The longest stall, in microseconds. A longer one would close the link and lose the message.
const STALL_US_MAX: u64 = SILENCE_US_MAX * 4 / 5;
/// Fraction of elections whose requests and votes are delayed, in parts per million.
const ELECTION_PPM: u32 = 400_000;
/// Fraction of the other messages at which a stall begins, in parts per million.
const MESSAGE_PPM: u32 = 1_000;

/// Decides which messages are delayed, and for how long.
#[derive(Debug)]
pub struct OldTerms {
    random: Random,
    /// The stalls by sender and receiver.
    stalls: BTreeMap<(NodeId, NodeId), Stall>,
    /// The latest term in which each node has requested votes, and whether that election is delayed.
    elections: BTreeMap<NodeId, (u64, bool)>,
    /// The nodes whose next incoming or outgoing messages all stall, and until when a stall may
    /// begin. Stalling all directions of a leader causes the election that makes its messages old.
    cut_off: Option<(NodeId, Direction, u64)>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Direction {
    Incoming,
    Outgoing,
}

#[derive(Clone, Copy, Debug)]
struct Stall {
    /// The term of the first delayed message.
    term: u64,
    until: Until,
    deadline_us: u64,
}

/// The event that ends a stall. Each event must happen in a later term than that of the stall.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Until {
    /// The sender of a vote request has given up on its election, and asks for pre-votes again.
    SenderRetries,
    /// The receiver has any role.
    ReceiverMovesOn,
    /// The receiver has requested votes.
    ReceiverCampaigns,
    /// The receiver is the leader.
    ReceiverLeads,
}

impl OldTerms {
    /// Creates an instance without stalls.
    pub fn new(random: Random) -> OldTerms {
        OldTerms { random, stalls: BTreeMap::new(), elections: BTreeMap::new(), cut_off: None }
    }

    /// Begins or ends stalls because of a message. Call this before the message enters the network.
    pub fn sent(
        &mut self,
        (from, to): (NodeId, NodeId),
        message: &Message,
        network: &mut Network,
        counters: &mut Counters,
    ) {
        let term = message.term().0;
        if matches!(message, Message::PreVote { .. }) {
            self.resume(network, counters, |(sender, _), stall| {
                sender == from && stall.term < term && stall.until == Until::SenderRetries
            });
        } else if matches!(message, Message::Vote { .. }) {
            self.resume(network, counters, |(_, receiver), stall| {
                receiver == from && stall.term < term && stall.until == Until::ReceiverCampaigns
            });
        }
        let now_us = network.now_us();
        if !self.stalls.contains_key(&(from, to))
            && let Some(until) = self.choose((from, to), message, now_us)
        {
            let deadline_us = now_us + self.random.within(&(STALL_US_MAX / 4..=STALL_US_MAX));
            self.stalls.insert((from, to), Stall { term, until, deadline_us });
            network.stall(host_of(from), host_of(to));
        }
    }

    /// Ends the stalls that have timed out, or that waited for the current role of `raft`.
    pub fn observe(&mut self, raft: &Raft, network: &mut Network, counters: &mut Counters) {
        let (now_us, leads) = (network.now_us(), raft.role() == RoleKind::Leader);
        self.resume(network, counters, |(_, receiver), stall| {
            let has_role = stall.until == Until::ReceiverMovesOn
                || (leads && stall.until == Until::ReceiverLeads);
            receiver == raft.id() && stall.term < raft.term().0 && has_role
        });
        for ((from, to), _) in self.stalls.extract_if(.., |_, stall| stall.deadline_us <= now_us) {
            network.resume(host_of(from), host_of(to));
        }
    }

    /// Returns the end of the stall that begins at `message`, if one does.
    fn choose(
        &mut self,
        (from, to): (NodeId, NodeId),
        message: &Message,
        now_us: u64,
    ) -> Option<Until> {
        let term = message.term().0;
        // A candidate that gets its votes in time wins. The requests therefore wait until it has
        // timed out. The voters answer its pre-votes at once, and its old requests only after a
        // disk write, so their votes can wait without blocking the pre-votes.
        if matches!(message, Message::Vote { .. }) {
            let election = self.elections.entry(from).or_default();
            if election.0 != term {
                *election = (term, self.random.chance(ELECTION_PPM));
            }
            return election.1.then_some(Until::SenderRetries);
        }
        if matches!(message, Message::VoteReply { granted: true, .. }) {
            let is_delayed = self.elections.get(&to).is_some_and(|it| it.0 > term || it.1);
            return is_delayed.then_some(Until::ReceiverCampaigns);
        }
        let is_chosen = self.random.chance(MESSAGE_PPM);
        if is_chosen {
            let scopes = [(to, Direction::Incoming), (from, Direction::Outgoing)];
            let (node, direction) = *self.random.pick(&scopes);
            self.cut_off = Some((node, direction, now_us + self.random.below(150_000)));
        }
        let is_cut_off = self.cut_off.is_some_and(|(node, direction, until_us)| {
            now_us <= until_us && node == if direction == Direction::Incoming { to } else { from }
        });
        is_cut_off.then(|| {
            self.random.weighted(&[
                (Until::ReceiverMovesOn, 3),
                (Until::ReceiverCampaigns, 1),
                (Until::ReceiverLeads, 1),
            ])
        })
    }

    fn resume(
        &mut self,
        network: &mut Network,
        counters: &mut Counters,
        is_over: impl Fn((NodeId, NodeId), &Stall) -> bool,
    ) {
        for ((from, to), stall) in self.stalls.extract_if(.., |pair, stall| is_over(*pair, stall)) {
            network.resume(host_of(from), host_of(to));
            counters.count_fault(match stall.until {
                Until::SenderRetries => "late-vote-request",
                Until::ReceiverMovesOn => "old-term",
                Until::ReceiverCampaigns => "old-term-at-candidate",
                Until::ReceiverLeads => "old-term-at-leader",
            });
        }
    }
}

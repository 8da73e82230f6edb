//! Helpers for tests that inject and inspect messages.

use bytes::Bytes;

use super::world::{InFlight, World};
use crate::{
    AppendOutcome, Batch, Config, Envelope, HardState, Kind, Lane, LogId, LogIndex, Message,
    Micros, NodeId, PeerReport, Round, StepError, Term,
};

/// A cluster with the default limits.
pub fn world(count: u64) -> World {
    World::new(count, 7, Config::new)
}

pub fn hard_state(term: u64) -> HardState {
    HardState { term: Term(term), vote: None }
}

/// Injects a message from `from` to `to` on their connection.
pub fn step(world: &mut World, from: u64, to: u64, message: Message) -> Result<(), StepError> {
    world.checker.has_forged_messages = true;
    let link = world.node(to).links[&NodeId(from)];
    let envelope = Envelope { to: NodeId(to), link, lane: Lane::Urgent, message };
    world.step(InFlight { from: NodeId(from), envelope })
}

/// The messages in flight from `from` to `to`.
pub fn sent_messages(world: &World, from: u64, to: u64) -> Vec<Message> {
    let between = |f: &&InFlight| (f.from.0, f.envelope.to.0) == (from, to);
    world.wire.iter().filter(between).map(|f| f.envelope.message.clone()).collect()
}

pub fn batch(term: u64, first: u64, count: u64) -> Batch {
    let payload = |index: u64| Bytes::from(format!("t{term} i{index}"));
    let payloads: Vec<_> = (first..first + count).map(payload).collect();
    Batch::new(Term(term), LogIndex(first), Kind::Normal, &payloads)
}

pub fn append(term: u64, prev: LogId, commit: u64, batches: Vec<Batch>) -> Message {
    Message::Append { term: Term(term), prev, commit: LogIndex(commit), batches }
}

/// The status that a healthy follower reports: its log ends at `last`, and it has space for 1 MiB
/// of entries.
pub fn report(last: u64) -> PeerReport {
    PeerReport { last_index: LogIndex(last), credit_bytes: 1 << 20, doubt: None }
}

pub fn accepted(term: u64, match_index: u64) -> Message {
    Message::AppendReply {
        term: Term(term),
        outcome: AppendOutcome::Accepted { match_index: LogIndex(match_index) },
        report: report(match_index),
    }
}

pub fn rejected(term: u64, prev: LogId, hint: LogId) -> Message {
    Message::AppendReply {
        term: Term(term),
        outcome: AppendOutcome::Rejected { prev, hint },
        report: report(hint.index.0),
    }
}

pub fn heartbeat(term: u64) -> Message {
    let (commit, match_index) = (LogIndex(0), LogIndex(0));
    let (round, sent_at) = (Round(0), Micros(0));
    Message::Heartbeat { term: Term(term), commit, match_index, round, sent_at }
}

/// The terms of a node's log, from its first entry on.
pub fn terms(world: &mut World, node: u64) -> Vec<u64> {
    world.ready(node);
    world.node(node).disk.volatile.entries.iter().map(|entry| entry.term.0).collect()
}

/// The match index in an accepting append reply; `None` for any other message.
pub fn matched(message: &Message) -> Option<u64> {
    let Message::AppendReply { outcome, .. } = message else { return None };
    match outcome {
        AppendOutcome::Accepted { match_index } => Some(match_index.0),
        AppendOutcome::Rejected { .. } => None,
    }
}

/// Whether a message grants a vote or a pre-vote.
pub fn granted(message: &Message) -> bool {
    matches!(
        message,
        Message::PreVoteReply { granted: true, .. } | Message::VoteReply { granted: true, .. }
    )
}

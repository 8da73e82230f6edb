//! Messages between members. The caller frames, authenticates and delivers them, in any order.
#![expect(missing_docs, reason = "the name of a field says what it holds")]

use crate::{Batch, DoubtId, LogId, LogIndex, Membership, Micros, Round, SendId, Term};

/// One message. Each carries its sender's term; a pre-vote carries the proposed one.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Message {
    /// `AppendEntries` (paper, section 5.3). `batches` are contiguous and start at `prev.index +
    /// 1`.
    Append {
        term: Term,
        /// The entry before the first of `batches`.
        prev: LogId,
        commit: LogIndex,
        /// The entries; empty as a probe or as a commit notice.
        batches: Vec<Batch>,
    },
    /// The follower's answer to an append.
    AppendReply { term: Term, outcome: AppendOutcome, report: PeerReport },
    /// The leader is alive.
    Heartbeat {
        term: Term,
        /// The commit index, but at most `match_index`.
        commit: LogIndex,
        /// The follower has acknowledged the log up to here.
        match_index: LogIndex,
        round: Round,
        /// The leader's clock when it was sent; comes back unchanged. 0 if no lease will rest on
        /// the answer.
        sent_at: Micros,
    },
    /// The follower's answer to a heartbeat. It does not wait for the disk.
    HeartbeatReply { term: Term, round: Round, sent_at: Micros, report: PeerReport },
    /// Asks whether the receiver would vote for the sender in `term`. Changes no state (thesis,
    /// section 9.6).
    PreVote {
        /// The proposed term: the sender's plus one.
        term: Term,
        last: LogId,
    },
    /// The answer to a pre-vote.
    PreVoteReply {
        /// Granted: the proposed term. Refused: the replier's own.
        term: Term,
        granted: bool,
    },
    /// `RequestVote` (paper, section 5.2). Sent only after (term, self) is durable.
    Vote {
        term: Term,
        last: LogId,
        /// Whether the old leader asked for this election: then voters grant it although they hear
        /// that leader.
        transfer: bool,
    },
    /// The answer to a vote request. A grant is sent only after it is durable.
    VoteReply { term: Term, granted: bool },
    /// The leader offers a snapshot; the callers transfer its bytes.
    Snapshot { term: Term, meta: SnapshotMeta, send: SendId },
    /// The leader hands over: stand for election at once (thesis, section 3.10).
    TimeoutNow { term: Term },
    /// A follower asks for an index at which it may serve reads (thesis, section 6.4).
    Read {
        term: Term,
        /// The follower's number for this question; never used again while it runs.
        request: u64,
    },
    /// The answer to a read.
    ReadReply {
        term: Term,
        request: u64,
        /// The index; `None` if too many reads wait.
        index: Option<LogIndex>,
    },
}

/// What a snapshot stands for: the state after `last`, and the membership in force there.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct SnapshotMeta {
    /// The last entry that the snapshot covers.
    pub last: LogId,
    /// The membership at `last`.
    pub membership: Membership,
}

/// A follower's report on itself, part of every answer.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct PeerReport {
    /// Its last index, durable or not.
    pub last_index: LogIndex,
    /// How many bytes of entries it has room for now.
    pub credit_bytes: u32,
    /// Set while it doubts its promises: then its answers count for nothing.
    pub doubt: Option<DoubtId>,
}

/// How an append ended on the follower.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum AppendOutcome {
    /// Everything up to `match_index` equals the leader's log and is durable here.
    Accepted { match_index: LogIndex },
    /// `prev` is not in the follower's log.
    Rejected {
        /// The `prev` of the refused append. It shows whether the rejection is stale.
        prev: LogId,
        /// Where the logs may still agree: the follower's last entry with index and term at most
        /// those of `prev`, never below its commit index.
        hint: LogId,
    },
}

impl Message {
    /// The term that it carries.
    pub fn term(&self) -> Term {
        match self {
            Message::Append { term, .. }
            | Message::AppendReply { term, .. }
            | Message::Heartbeat { term, .. }
            | Message::HeartbeatReply { term, .. }
            | Message::PreVote { term, .. }
            | Message::PreVoteReply { term, .. }
            | Message::Vote { term, .. }
            | Message::VoteReply { term, .. }
            | Message::Snapshot { term, .. }
            | Message::TimeoutNow { term }
            | Message::Read { term, .. }
            | Message::ReadReply { term, .. } => *term,
        }
    }
}

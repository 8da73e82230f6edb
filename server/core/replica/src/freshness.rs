//! Decides from which applied index on the state may answer clients without a read index.
//!
//! Invariant: a node never decides access on an older state than it has already enforced.
//!
//! | The node | Its state is known from | It decides access from |
//! | --- | --- | --- |
//! | follows a leader, is new, or has lost entries | a confirmed commit index | the same index |
//! | otherwise | the end of the log that it had at startup | the same index, or its stored commit index if the rest of that log changes no access rule |
//!
//! The access rules are the users, permissions, tokens and ACLs. A node serves stale reads from the
//! index at which it decides access.
//!
//! The second row relies on two facts. An entry that changes an access rule is applied only once it
//! is durable here, so the log has every change that the node has enforced. And an emptied node is
//! recovering, also after a crash, until its log reaches past everything that it had before. The
//! stored commit index alone proves nothing of the kind, because it is written after the entries
//! are applied.

use engine::disk::Disk;
use engine::{Engine, Entry, ReadError};
use protocol::{Expiry, KeyRange};
use raft::{Kind, LogIndex, Raft};
use state::{EntryReader, Record, State};

use crate::applier::{Applier, is_etcd_token};
use crate::log_store::kind_of;

/// The ID of the log reads that look for changes of access rules. The Raft core counts its IDs up
/// from zero, and reads for peers have the highest bit set.
pub(crate) const TAIL_READ_ID: u64 = 1 << 62;
const NEVER: LogIndex = LogIndex(u64::MAX);

/// The applied indexes from which the state can be relied on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Floors {
    /// Below this index, a missing user or session may simply not have been applied yet.
    pub(crate) known_from: LogIndex,
    /// Below this index, the access rules may be older than those that this node has enforced.
    pub(crate) decides_from: LogIndex,
}

/// Tracks what a node knows about the age of its state.
#[derive(Debug)]
pub(crate) struct Freshness {
    /// The lowest commit index that a leader has confirmed since the node started.
    confirmed: LogIndex,
    /// The commit index that the node had stored, or 1 if it had none.
    restored: LogIndex,
    /// Whether the log may lack entries that this node has applied before.
    is_log_incomplete: bool,
    tail: Tail,
}

/// What is known about the entries that were in the log at startup and are not applied yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Tail {
    /// No entry up to this index changes an access rule.
    HarmlessUpto(LogIndex),
    Reading,
    /// An entry may change an access rule, or is unreadable.
    Suspect,
}

impl Floors {
    pub(crate) const UNKNOWN: Floors = Floors { known_from: NEVER, decides_from: NEVER };
}

impl Freshness {
    /// Creates the tracker for a node that has just recovered its log.
    pub(crate) fn new(raft: &Raft) -> Freshness {
        Freshness {
            confirmed: NEVER,
            restored: raft.commit_index().max(LogIndex(1)),
            is_log_incomplete: raft.last_index() == LogIndex(0),
            tail: Tail::HarmlessUpto(LogIndex(0)),
        }
    }

    /// Records a commit index that a leader has confirmed.
    pub(crate) fn confirm(&mut self, index: LogIndex) {
        self.confirmed = self.confirmed.min(index);
    }

    /// Whether the node has applied a commit index that a leader has confirmed.
    pub(crate) fn has_caught_up(&self, applied: LogIndex) -> bool {
        applied >= self.confirmed
    }

    /// Computes the floors. `replay_upto` is the end of the log that the node had at startup.
    pub(crate) fn floors(
        &mut self,
        raft: &Raft,
        replay_upto: LogIndex,
        is_leaderless: bool,
    ) -> Floors {
        if raft.is_leader_ready() {
            self.confirm(raft.commit_index());
        }
        self.is_log_incomplete |= raft.recovery_id().is_some() || raft.is_behind_discarded();
        let is_following = !is_leaderless && raft.leader().is_some_and(|it| it != raft.id());
        if self.is_log_incomplete || is_following {
            return Floors { known_from: self.confirmed, decides_from: self.confirmed };
        }
        let known_from = self.confirmed.min(replay_upto.max(LogIndex(1)));
        let is_harmless = matches!(self.tail, Tail::HarmlessUpto(last) if last >= replay_upto);
        let decides_from = if is_harmless { self.restored.min(known_from) } else { known_from };
        Floors { known_from, decides_from }
    }

    /// Reads the next entries that the log had at startup and that are not known to be committed,
    /// unless their effect on access rules is known. Only a leaderless node needs this, because it
    /// cannot replay them. The committed entries are applied first, because they may create tokens.
    pub(crate) fn read_tail(&mut self, engine: &mut Engine<impl Disk>, applier: &Applier) {
        let Tail::HarmlessUpto(last) = self.tail else { return };
        let (first, end) = (last.max(applier.index()).next(), applier.replay_upto());
        if first <= end && applier.index() >= self.restored && !self.is_log_incomplete {
            engine.read_entries(TAIL_READ_ID, first.0, end.0, applier.turn_bytes_max());
            self.tail = Tail::Reading;
        }
    }

    /// Handles the result of [`Freshness::read_tail`].
    pub(crate) fn handle_tail(&mut self, state: &State, result: Result<Vec<Entry>, ReadError>) {
        let tokens = KeyRange::prefix(Record::tokens());
        let mut tokens = state.scan(&tokens.start, tokens.end.as_deref());
        let may_expire = tokens.any(|(_, token)| token.end != Expiry::Never);
        let is_token =
            |session: Option<u64>| session.map_or(may_expire, |it| is_etcd_token(state, it));
        let is_harmless = |entry: &Entry| {
            let has_commands = kind_of(entry.kind).is_none_or(|kind| kind == Kind::Normal);
            !has_commands || !EntryReader::may_change_or_revoke_access(&entry.payload, is_token)
        };
        let entries = result.ok().filter(|entries| entries.iter().all(is_harmless));
        if let Some(last) = entries.as_ref().and_then(|entries| entries.last()) {
            self.tail = Tail::HarmlessUpto(LogIndex(last.index));
        } else {
            tracing::warn!(
                "this node serves no stale reads until it has a leader, because the entries that \
                 it cannot replay yet may change users, permissions, tokens or ACLs"
            );
            self.tail = Tail::Suspect;
        }
    }
}

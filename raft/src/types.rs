//! Newtypes for Raft's numbers, so that one kind cannot be confused with another.

use std::fmt;

/// A member's ID, chosen by the operator. Never 0.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct NodeId(pub u64);

/// A term (Raft paper, section 5.1). 0 is "before the first election".
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Term(pub u64);

impl Term {
    /// The term after this one.
    #[must_use]
    pub fn next(self) -> Term {
        Term(self.0 + 1)
    }
}

/// The position of an entry in the log. The first entry has index 1; 0 is "before the log".
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct LogIndex(pub u64);

impl LogIndex {
    /// The index after this one.
    #[must_use]
    pub fn next(self) -> LogIndex {
        LogIndex(self.0 + 1)
    }

    /// The index before this one.
    ///
    /// Requires: `self > LogIndex(0)`.
    #[must_use]
    pub fn prev(self) -> LogIndex {
        assert!(self.0 > 0);
        LogIndex(self.0 - 1)
    }
}

/// An entry's identity: no two different entries share it (Log Matching, paper section 5.3).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct LogId {
    /// The term of the leader that created the entry. This field is first so that the derived order
    /// is the "more up-to-date" order of the paper's section 5.4.1.
    pub term: Term,
    /// The entry's position in the log.
    pub index: LogIndex,
}

/// A leader's request that every peer answer; see [`Raft::roll_call`](crate::Raft::roll_call).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RollCall {
    /// The leader's term.
    pub term: Term,
    /// The round of the heartbeats. A later call in the same term has a higher one.
    pub round: Round,
    /// The leader's last entry at the call.
    pub last_index: LogIndex,
}

/// The term and vote, which must survive a crash like the log (paper, figure 2).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct HardState {
    /// The latest term this node has seen.
    pub term: Term,
    /// The candidate that got this node's vote in `term`.
    pub vote: Option<NodeId>,
}

/// The sequence number of a [`Write`](crate::Write). Numbers are consecutive and restart at 1 when
/// the node starts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct WriteNumber(pub u64);

/// The number of a read round: a round of heartbeats that confirms leadership for pending reads.
/// Strictly increasing until the node restarts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Round(pub u64);

/// Identifies one connection, so that a message from an older connection is recognized as stale.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Link(pub u64);

/// The caller's monotonic clock, in microseconds since an arbitrary fixed point.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Micros(pub u64);

impl Micros {
    /// Returns the time `us` microseconds later. Saturates instead of overflowing.
    #[inline]
    #[must_use]
    pub const fn plus(self, us: u64) -> Micros {
        Micros(self.0.saturating_add(us))
    }

    /// Returns the microseconds that have passed since `earlier`, or 0 if `earlier` is later.
    #[inline]
    pub const fn since(self, earlier: Micros) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// Identifies one of the caller's reads. It is returned in [`Ready::reads`](crate::Ready::reads).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ReadToken(pub u64);

/// Identifies one [`Load`](crate::Load), a request to read log entries from disk.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct LoadId(pub u64);

/// Identifies one attempt to send a snapshot to a peer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct SendId(pub u64);

/// Identifies one attempt to install a snapshot on this node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct InstallId(pub u64);

/// Identifies one recovery of a node from possible data loss. It is drawn at random when the
/// recovery starts, and persisted before any later write. Never 0.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct RecoveryId(pub u64);

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Display for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Display for LogIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

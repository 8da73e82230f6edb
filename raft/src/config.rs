//! Limits and timeouts of one node, validated before use.

use crate::mutant::Bugs;
use crate::{LogIndex, Micros, NodeId, RecoverError};

/// The configuration of one node. Start from [`Config::new`];
/// [`Raft::recover`](crate::Raft::recover) rejects values that are out of range. `entry_bytes_max`
/// must be equal on all members. The other values may differ, but very different election timeouts
/// slow down elections.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Config {
    /// The ID of this node. Not 0.
    pub id: NodeId,
    /// The node does not campaign until its log reaches this committed index. Set it for a node
    /// that starts with an empty log in an existing cluster. 0 disables the restriction.
    pub stands_from: LogIndex,
    /// The interval at which the caller calls [`Raft::tick`](crate::Raft::tick). At least 1.
    pub tick: Micros,
    /// The interval of a leader's heartbeats. At least 1.
    pub heartbeat_ticks: u32,
    /// The minimum of the election timeout E, which adapts; see
    /// [`Raft::election_timeout`](crate::Raft::election_timeout). A follower waits between E and 1.5 E
    /// ticks for a silent leader, and up to 2 E for an election to finish. A leader that hears no
    /// quorum stops sending after E ticks, and steps down after 3 E, or after 8 times this value if
    /// that is sooner. At least 3 heartbeat intervals.
    pub election_ticks: u32,
    /// The limit on unacknowledged entries per peer, in bytes. At least `append_bytes_max`.
    pub window_bytes_max: u64,
    /// The limit on unacknowledged appends per peer, in messages. At least 1.
    pub window_count_max: u32,
    /// The limit on entries per message, in bytes. A larger entry is sent alone. At least 1.
    pub append_bytes_max: u32,
    /// The size of the entry cache, which serves slow peers and the state machine. Entries that are
    /// not durable yet, and a leader's uncommitted entries, are kept beyond this limit.
    pub cache_bytes_max: u64,
    /// The size beyond which the entry cache drops applied entries that no peer is known to need.
    /// The rest serves slightly lagging peers after an election.
    pub retained_bytes_max: u64,
    /// The limit on a leader's uncommitted entries in bytes, including bookkeeping overhead. The
    /// leader rejects proposals that would exceed the limit.
    pub uncommitted_bytes_max: u64,
    /// The largest payload of one entry. Must be equal on all members: a follower cannot store a
    /// larger entry, and closes the connection that delivers one.
    pub entry_bytes_max: u32,
    /// The limit on payload bytes in one [`Ready::committed`](crate::Ready::committed). At least 1.
    /// A single larger entry may exceed the limit, and so may the entries read from disk by one
    /// [`Load`](crate::Load).
    pub committed_bytes_per_ready: u64,
    /// The maximum number of reads that may wait for a read index. Further reads are rejected. At
    /// least 1.
    pub reads_max: u32,
    /// The limit on payload bytes requested in one [`Load`](crate::Load). At least 1.
    pub load_bytes_max: u32,
    /// The duration of the leader lease. During the lease, the leader serves reads without
    /// confirming its leadership by a round of heartbeats. The lease starts when a heartbeat is
    /// sent, and is valid once a commit quorum acknowledges that heartbeat. With `None`, every read
    /// waits for a round of heartbeats. Must be set on all members or on none.
    ///
    /// Lease reads depend on clocks. After acknowledging a heartbeat, a member votes for no other
    /// leader for `election_ticks - 1` ticks of its own clock. The lease may be at most 90% of that
    /// period. The remaining margin must exceed the clock drift between any two members during the
    /// period. A member with a shorter period grants no lease.
    pub lease: Option<Micros>,
    /// The deliberate bug to inject, for checking that the tests catch it.
    #[cfg(feature = "mutants")]
    pub mutant: Option<crate::Mutant>,
}

impl Config {
    /// The defaults: ticks of 10 ms, heartbeats every 50 ms, an election timeout of 250 ms.
    pub fn new(id: NodeId) -> Config {
        Config {
            id,
            stands_from: LogIndex(0),
            tick: Micros(10_000),
            heartbeat_ticks: 5,
            election_ticks: 25,
            window_bytes_max: 32 << 20,
            window_count_max: 256,
            append_bytes_max: 1 << 20,
            cache_bytes_max: 64 << 20,
            retained_bytes_max: 4 << 20,
            uncommitted_bytes_max: 64 << 20,
            entry_bytes_max: 12 << 20,
            committed_bytes_per_ready: 4 << 20,
            reads_max: 1 << 16,
            load_bytes_max: 4 << 20,
            lease: None,
            #[cfg(feature = "mutants")]
            mutant: None,
        }
    }

    /// Validates the configuration, and rejects values that are out of range.
    pub fn validate(&self) -> Result<(), RecoverError> {
        let rules = [
            (self.id.0 > 0, "id must not be 0"),
            (self.tick.0 > 0, "tick must not be 0"),
            (self.heartbeat_ticks > 0, "heartbeat_ticks must not be 0"),
            (
                u64::from(self.election_ticks) >= 3 * u64::from(self.heartbeat_ticks),
                "election_ticks must be at least 3 x heartbeat_ticks",
            ),
            (self.append_bytes_max > 0, "append_bytes_max must not be 0"),
            (
                self.window_bytes_max >= u64::from(self.append_bytes_max),
                "window_bytes_max must be at least append_bytes_max",
            ),
            (self.window_count_max > 0, "window_count_max must not be 0"),
            (self.committed_bytes_per_ready > 0, "committed_bytes_per_ready must not be 0"),
            (self.reads_max > 0, "reads_max must not be 0"),
            (self.load_bytes_max > 0, "load_bytes_max must not be 0"),
            (
                self.lease.is_none_or(|lease| lease <= self.lease_max()),
                "lease must be at most 90% of the election timeout less one tick",
            ),
        ];
        match rules.iter().find(|(holds, _)| !holds) {
            Some((_, rule)) => Err(RecoverError::Config(rule)),
            None => Ok(()),
        }
    }

    pub(crate) fn bugs(&self) -> Bugs {
        Bugs {
            #[cfg(feature = "mutants")]
            chosen: self.mutant,
        }
    }

    /// The longest allowed lease. It tolerates a 10% difference in clock rates.
    pub fn lease_max(&self) -> Micros {
        Micros(self.tick.0 * (u64::from(self.election_ticks) - 1) / 10 * 9)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(change: impl FnOnce(&mut Config)) -> bool {
        let mut config = Config::new(NodeId(1));
        change(&mut config);
        matches!(config.validate(), Err(RecoverError::Config(_)))
    }

    #[test]
    fn defaults_are_accepted() {
        assert_eq!(Config::new(NodeId(1)).validate(), Ok(()));
    }

    #[test]
    fn values_out_of_range_are_refused() {
        assert!(refused(|c| c.id = NodeId(0)));
        assert!(refused(|c| c.tick = Micros(0)));
        assert!(refused(|c| c.heartbeat_ticks = 0));
        assert!(refused(|c| c.election_ticks = 14));
        assert!(refused(|c| c.append_bytes_max = 0));
        assert!(refused(|c| c.window_bytes_max = (1 << 20) - 1));
        assert!(refused(|c| c.window_count_max = 0));
        assert!(refused(|c| c.committed_bytes_per_ready = 0));
        assert!(refused(|c| c.reads_max = 0));
        assert!(refused(|c| c.load_bytes_max = 0));
        assert!(refused(|c| c.lease = Some(Micros(c.lease_max().0 + 1))));
        assert!(!refused(|c| c.lease = Some(c.lease_max())));
    }
}

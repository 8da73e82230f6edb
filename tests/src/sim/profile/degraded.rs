//! The scenarios of the `degraded` profile, and the service that clients must get during each.

use std::fmt;

const MS: u64 = 1_000;
const SECOND: u64 = 1_000_000;

/// A lasting condition of a cluster with default settings.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Scenario {
    /// The number of nodes.
    pub nodes: usize,
    /// What is wrong with them.
    pub condition: Condition,
    /// Whether the leader's process is killed during the condition. Only a sole node restarts.
    pub kills_leader: bool,
}

/// A lasting fault. All times are in microseconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Condition {
    /// Nothing is slow.
    Healthy,
    /// Every write and every sync of every disk takes this long.
    SlowDisks(u64),
    /// Every packet between two nodes takes this much longer.
    SlowLinks(u64),
    /// All disks stall together for 1 s every 3 s.
    RepeatedStalls,
    /// All disks stall together for 4 s.
    LongStall,
    /// The nodes pause in turn, for 0.7 s each.
    Pauses,
    /// All links between nodes drop their packets for 0.3 s every 2 s.
    Dropouts,
    /// One disk completes no operation.
    HungDisk(Victim),
    /// One disk has no free space.
    FullDisk(Victim),
    /// The leader's process stops running, but its connections stay open.
    HungLeader,
    /// One client reads values of this many bytes, at twice the rate that its link carries.
    OverloadedClient(u64),
    /// Some links between nodes drop all packets, but a quorum stays connected.
    Partition(Topology),
    /// Every packet between two nodes takes this much longer. A follower loses its disk, and
    /// restarts once more while it receives a snapshot.
    DistantRebuild(u64),
}

/// The links that a lasting partition breaks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Topology {
    /// The leader and one follower cannot reach each other.
    LeaderLosesFollower,
    /// The leader can send to its followers, but receives nothing.
    LeaderReceivesNothing,
    /// The leader reaches only its nearest follower, whose log is therefore the second longest.
    /// Another follower reaches no node.
    LeaderKeepsOneFollower,
}

/// The node that a fault hits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Victim {
    /// The leader at the start of the fault.
    Leader,
    /// Any other node.
    Follower,
}

/// The service that clients must get while a condition lasts. Sessions must never be lost.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    /// The number of terms that may begin.
    pub terms_max: u64,
    /// How long after the start of the condition a term may begin.
    pub adapting_us_max: u64,
    /// The longest time without an acknowledged write, for each API.
    pub pause_us_max: u64,
    /// The longest time from a write's acknowledgement to its event at any watcher, and the longest
    /// time in which a contended lock does not change hands.
    pub delivery_us_max: u64,
    /// Whether a write may fail, and whether a node may end a connection or a watch.
    pub allows_errors: bool,
}

impl Scenario {
    /// All scenarios. A seed selects one by its remainder.
    pub const ALL: [Scenario; 36] = [
        Scenario::failover(3, Condition::SlowDisks(300 * MS)),
        Scenario::failover(3, Condition::SlowDisks(800 * MS)),
        Scenario::failover(3, Condition::SlowDisks(2 * SECOND)),
        Scenario::failover(5, Condition::SlowDisks(300 * MS)),
        Scenario::failover(5, Condition::SlowDisks(800 * MS)),
        Scenario::failover(5, Condition::SlowDisks(2 * SECOND)),
        Scenario::failover(1, Condition::SlowDisks(300 * MS)),
        Scenario::failover(1, Condition::SlowDisks(800 * MS)),
        Scenario::failover(1, Condition::SlowDisks(2 * SECOND)),
        Scenario::steady(1, Condition::SlowDisks(2 * SECOND)),
        Scenario::steady(3, Condition::SlowDisks(800 * MS)),
        Scenario::steady(1, Condition::RepeatedStalls),
        Scenario::steady(3, Condition::RepeatedStalls),
        Scenario::steady(1, Condition::LongStall),
        Scenario::steady(3, Condition::LongStall),
        Scenario::steady(3, Condition::Pauses),
        Scenario::steady(3, Condition::Dropouts),
        Scenario::steady(5, Condition::Dropouts),
        Scenario::failover(3, Condition::SlowLinks(100 * MS)),
        Scenario::failover(3, Condition::SlowLinks(300 * MS)),
        Scenario::steady(3, Condition::HungDisk(Victim::Leader)),
        Scenario::steady(3, Condition::HungDisk(Victim::Follower)),
        Scenario::steady(5, Condition::HungDisk(Victim::Leader)),
        Scenario::steady(3, Condition::FullDisk(Victim::Leader)),
        Scenario::steady(3, Condition::FullDisk(Victim::Follower)),
        Scenario::failover(3, Condition::Healthy),
        Scenario::failover(5, Condition::Healthy),
        Scenario::steady(3, Condition::HungLeader),
        Scenario::steady(5, Condition::HungLeader),
        Scenario::steady(3, Condition::OverloadedClient(10_000)),
        Scenario::steady(1, Condition::OverloadedClient(100_000)),
        Scenario::steady(3, Condition::Partition(Topology::LeaderLosesFollower)),
        Scenario::steady(3, Condition::Partition(Topology::LeaderReceivesNothing)),
        Scenario::steady(5, Condition::Partition(Topology::LeaderKeepsOneFollower)),
        Scenario::steady(3, Condition::DistantRebuild(60 * MS)),
        Scenario::steady(3, Condition::DistantRebuild(150 * MS)),
    ];

    /// When the condition begins at the earliest. Well before then, the cluster has a leader and
    /// keeps the history that watches need.
    pub const WARM_UP_US: u64 = 3 * SECOND;

    /// The scenario that `seed` runs.
    pub fn of_seed(seed: u64) -> Scenario {
        let at = seed % Scenario::ALL.len() as u64;
        Scenario::ALL[usize::try_from(at).expect("the index is small")]
    }

    /// How long the condition lasts, in microseconds.
    pub fn duration_us(self) -> u64 {
        match self.condition {
            // The hung leader's own clients move only after their timeouts, so that run ends before
            // the bound on delivery applies to them.
            Condition::Healthy | Condition::HungLeader => 2 * SECOND,
            Condition::SlowDisks(us) | Condition::SlowLinks(us) => 12 * SECOND + 22 * us,
            Condition::LongStall => 10 * SECOND,
            Condition::Partition(_) | Condition::DistantRebuild(_) => 20 * SECOND,
            Condition::OverloadedClient(_) => 35 * SECOND,
            Condition::RepeatedStalls | Condition::HungDisk(_) | Condition::FullDisk(_) => {
                15 * SECOND
            }
            Condition::Pauses | Condition::Dropouts => self.bounds().adapting_us_max + 60 * SECOND,
        }
    }

    /// The time of one step of an election or a commit: a flush or a round trip. 0 if neither is
    /// slow.
    pub fn step_us(self) -> u64 {
        if let Condition::SlowDisks(flush_us) = self.condition {
            flush_us
        } else if let Condition::SlowLinks(delay_us) | Condition::DistantRebuild(delay_us) =
            self.condition
        {
            2 * delay_us
        } else {
            0
        }
    }

    /// The size of the values that the etcd clients write. Large ones use up the space that a full
    /// disk has allocated in advance, and make a snapshot cheaper than the log.
    pub fn value_bytes(self) -> usize {
        let is_large =
            matches!(self.condition, Condition::FullDisk(_) | Condition::DistantRebuild(_));
        if is_large { 32 << 10 } else { 8 }
    }

    /// A client's pause between two writes, in microseconds. It counts towards the measured pause,
    /// so it is short where the bound is tight.
    pub fn think_us(self) -> u64 {
        if self.bounds().pause_us_max < SECOND { 10 * MS } else { 300 * MS }
    }

    /// The TTL of the clients' sessions and leases, in seconds. A client renews after a third of
    /// the TTL, so the other two thirds must cover the longest allowed pause.
    pub fn ttl_s(self) -> u64 {
        if self.bounds().pause_us_max > 6 * SECOND { 30 } else { 10 }
    }

    /// The service that the scenario requires.
    pub fn bounds(self) -> Bounds {
        let failover = |pause_us_max: u64| Bounds {
            terms_max: 3,
            adapting_us_max: u64::MAX,
            pause_us_max,
            // A lock changes hands with up to two writes after the first one that succeeds, and a
            // write may wait for the flush before it.
            delivery_us_max: (3 * SECOND).max(pause_us_max + 4 * self.step_us()),
            allows_errors: true,
        };
        let undisturbed =
            |pause_us_max| Bounds { terms_max: 0, allows_errors: false, ..failover(pause_us_max) };
        let slow_us = SECOND + 8 * self.step_us();
        match self.condition {
            Condition::Healthy => failover(300 * MS),
            Condition::HungLeader => failover(700 * MS),
            Condition::SlowDisks(_) if !self.kills_leader => undisturbed(slow_us),
            Condition::SlowDisks(_) | Condition::SlowLinks(_) => failover(slow_us),
            Condition::RepeatedStalls | Condition::OverloadedClient(_) => undisturbed(2 * SECOND),
            Condition::LongStall => undisturbed(5 * SECOND),
            Condition::Pauses | Condition::Dropouts => {
                Bounds { adapting_us_max: 15 * SECOND, ..failover(3 * SECOND) }
            }
            Condition::HungDisk(victim) | Condition::FullDisk(victim) => {
                let terms_max = if victim == Victim::Leader { 3 } else { 0 };
                Bounds { terms_max, ..failover(3 * SECOND) }
            }
            // Watchers and lock waiters leave a node only once it considers itself partitioned.
            Condition::Partition(topology) => {
                let terms_max = if topology == Topology::LeaderLosesFollower { 0 } else { 2 };
                Bounds { terms_max, delivery_us_max: 10 * SECOND, ..failover(3 * SECOND) }
            }
            Condition::DistantRebuild(_) => Bounds { terms_max: 0, ..failover(slow_us) },
        }
    }

    const fn failover(nodes: usize, condition: Condition) -> Scenario {
        Scenario { nodes, condition, kills_leader: true }
    }

    const fn steady(nodes: usize, condition: Condition) -> Scenario {
        Scenario { nodes, condition, kills_leader: false }
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kill = if self.kills_leader { ", leader killed" } else { "" };
        write!(f, "{:?} on {} nodes{kill}", self.condition, self.nodes)
    }
}

//! The conditions: the cluster, the fault and holdfast's target for each.

use std::time::Duration;

use clap::ValueEnum;

use super::clients::Load;
use super::disk::HUNG;
use super::goal::{Goal, PAUSE_MS_MAX};
use crate::args::display_as_name;

/// A degraded environment. Clusters have three nodes unless the name says otherwise.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Condition {
    /// The nodes pause in turn for 0.7 s, one each second
    Pauses,
    /// All links drop all packets for 0.3 s every 2 s
    LinkDrops,
    /// Every flush takes 2 s, and the leader is killed
    #[value(name = "flush-2s")]
    Flush2s,
    /// Every flush takes 800 ms, and the leader is killed
    #[value(name = "flush-800ms")]
    Flush800ms,
    /// Every flush takes 300 ms, and the leader is killed
    #[value(name = "flush-300ms")]
    Flush300ms,
    /// All disks stall for 1 s every 3 s
    Stalls,
    /// The disk of a single node stalls for 1 s every 3 s
    StallsOneNode,
    /// All disks stall once for 4 s
    LongStall,
    /// The disk of a single node stalls once for 4 s
    LongStallOneNode,
    /// The leader's disk hangs
    HungLeaderDisk,
    /// A follower's disk hangs
    HungFollowerDisk,
    /// The leader of a new cluster is killed, under 8 busy connections
    LeaderCrash,
    /// The leader of a new cluster is stopped, under 8 busy connections
    LeaderHang,
    /// All links have a round-trip time of 300 ms
    Latency,
    /// All links carry 2 Mbit/s, and clients write 1.3 Mbit/s
    NarrowLinks,
    /// All links lose 10% of their packets
    PacketLoss,
    /// The leader and one follower cannot reach each other
    PartialPartition,
    /// The leader can send to its peers, but receives nothing from them
    OneWayPartition,
    /// Every flush of the leader takes 1 s
    SlowLeaderDisk,
    /// Every flush of one follower takes 1 s
    SlowFollowerDisk,
    /// All nodes run for only 50 ms of every 400 ms
    CpuThrottle,
    /// The leader's disk is full, and clients write 4 MB/s
    FullLeaderDisk,
    /// A follower's disk is full, and clients write 4 MB/s
    FullFollowerDisk,
}

/// What happens to a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    Disk(DiskFault),
    Network(NetworkFault),
    PausesInTurn,
    CpuThrottle,
    /// The leader is killed, or only stopped.
    Failover {
        is_crash: bool,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DiskFault {
    SlowAndCrash { flush: Duration },
    Stalls { length: Duration, count: u32 },
    Slow { victim: Victim, flush: Duration },
    Full(Victim),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NetworkFault {
    Drops,
    Latency,
    Narrow,
    Loss,
    PartialPartition,
    OneWayPartition,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Victim {
    Leader,
    Follower,
}

impl Condition {
    pub(super) fn fault(self) -> Fault {
        use Victim::{Follower, Leader};
        let flushes =
            |ms| Fault::Disk(DiskFault::SlowAndCrash { flush: Duration::from_millis(ms) });
        let stalls =
            |s, count| Fault::Disk(DiskFault::Stalls { length: Duration::from_secs(s), count });
        let slow = |victim, flush| Fault::Disk(DiskFault::Slow { victim, flush });
        match self {
            Condition::Pauses => Fault::PausesInTurn,
            Condition::LinkDrops => Fault::Network(NetworkFault::Drops),
            Condition::Flush2s => flushes(2000),
            Condition::Flush800ms => flushes(800),
            Condition::Flush300ms => flushes(300),
            Condition::Stalls | Condition::StallsOneNode => stalls(1, 5),
            Condition::LongStall | Condition::LongStallOneNode => stalls(4, 1),
            Condition::HungLeaderDisk => slow(Leader, HUNG),
            Condition::HungFollowerDisk => slow(Follower, HUNG),
            Condition::LeaderCrash => Fault::Failover { is_crash: true },
            Condition::LeaderHang => Fault::Failover { is_crash: false },
            Condition::Latency => Fault::Network(NetworkFault::Latency),
            Condition::NarrowLinks => Fault::Network(NetworkFault::Narrow),
            Condition::PacketLoss => Fault::Network(NetworkFault::Loss),
            Condition::PartialPartition => Fault::Network(NetworkFault::PartialPartition),
            Condition::OneWayPartition => Fault::Network(NetworkFault::OneWayPartition),
            Condition::SlowLeaderDisk => slow(Leader, Duration::from_secs(1)),
            Condition::SlowFollowerDisk => slow(Follower, Duration::from_secs(1)),
            Condition::CpuThrottle => Fault::CpuThrottle,
            Condition::FullLeaderDisk => Fault::Disk(DiskFault::Full(Leader)),
            Condition::FullFollowerDisk => Fault::Disk(DiskFault::Full(Follower)),
        }
    }

    pub(super) fn nodes(self) -> usize {
        if matches!(self, Condition::StallsOneNode | Condition::LongStallOneNode) { 1 } else { 3 }
    }

    pub(super) fn is_failover(self) -> bool {
        matches!(self.fault(), Fault::Failover { .. })
    }

    pub(super) fn kills_leader(self) -> bool {
        matches!(
            self.fault(),
            Fault::Failover { is_crash: true } | Fault::Disk(DiskFault::SlowAndCrash { .. })
        )
    }

    pub(super) fn load(self) -> Load {
        match self.fault() {
            Fault::Failover { .. } => Load::Busy,
            Fault::Network(NetworkFault::Narrow) => Load::Bulk { value_bytes: 16_000 },
            Fault::Disk(DiskFault::Full(_)) => Load::Bulk { value_bytes: 400_000 },
            Fault::Disk(_) | Fault::Network(_) | Fault::PausesInTurn | Fault::CpuThrottle => {
                Load::Light
            }
        }
    }

    pub(super) fn goal(self) -> Goal {
        match self.fault() {
            Fault::Disk(DiskFault::SlowAndCrash { flush }) => Goal::resume_with_slow_flushes(flush),
            Fault::Disk(DiskFault::Stalls { .. }) => Goal::Undisturbed,
            Fault::Disk(DiskFault::Slow { flush: HUNG, .. }) => Goal::LocksAndWatchesContinue,
            Fault::PausesInTurn | Fault::Network(NetworkFault::Drops) => Goal::Adapts,
            Fault::Failover { is_crash } => {
                Goal::FailsOver { within_ms: if is_crash { 300 } else { 700 } }
            }
            Fault::Network(NetworkFault::Latency) => Goal::Serves { pause_ms_max: 1000 },
            Fault::Disk(_) | Fault::Network(_) | Fault::CpuThrottle => {
                Goal::Serves { pause_ms_max: PAUSE_MS_MAX }
            }
        }
    }
}

display_as_name!(Condition);

//! The fault types and their effects.

use std::collections::BTreeSet;

use kit::network::{CLIENTS, Host, Link};

use crate::sim::random::Random;

/// A fault type. For most faults the seed chooses the target node, which is the leader at least
/// half of the time.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Fault {
    /// SIGKILL to a node.
    Kill,
    /// SIGKILL to all nodes, as close to simultaneously as possible.
    KillAll,
    /// SIGTERM to a node, which must exit cleanly.
    Stop,
    /// SIGSTOP to a node: its connections stay open but it does not respond. SIGCONT may come
    /// before or after the other nodes elect a new leader.
    Pause,
    /// Partitions a node from all its peers in both directions. Clients still reach it.
    Isolate,
    /// Drops a node's outbound peer traffic.
    Mute,
    /// Drops a node's inbound peer traffic.
    Deafen,
    /// Cuts the link between two nodes; both still reach all other nodes.
    CutPair,
    /// Partitions the nodes into two groups.
    Halves,
    /// Partitions the nodes into two groups, except for one node that reaches both.
    Bridge,
    /// Partitions a node from the clients. In-flight requests have an unknown outcome.
    CutClients,
    /// Limits the bandwidth and adds latency on the link to a node.
    SlowLink,
    /// The wall clock of one node jumps by an hour or a day in either direction, or runs ten times
    /// as fast. Monotonic time is unaffected.
    WallClock,
    /// The data disk of one node runs out of space.
    FullDisk,
    /// Every disk write of one node is delayed by 30 ms.
    SlowDisk,
    /// Every disk write and sync of one node fails with `EIO`. The node must report the first error
    /// and exit.
    FailingWrites,
    /// Every disk read of one node fails with `EIO`. The node must respond without the unreadable
    /// values, or report the error and exit.
    FailingReads,
    /// Requests a leadership transfer to a node.
    Transfer,
}

impl Fault {
    /// Every fault type with its relative weight.
    pub const ALL: [(Fault, u32); 18] = [
        (Fault::Kill, 4),
        (Fault::KillAll, 2),
        (Fault::Stop, 2),
        (Fault::Pause, 4),
        (Fault::Isolate, 3),
        (Fault::Mute, 2),
        (Fault::Deafen, 2),
        (Fault::CutPair, 2),
        (Fault::Halves, 1),
        (Fault::Bridge, 1),
        (Fault::CutClients, 2),
        (Fault::SlowLink, 2),
        (Fault::WallClock, 2),
        (Fault::FullDisk, 2),
        (Fault::SlowDisk, 2),
        (Fault::FailingWrites, 2),
        (Fault::FailingReads, 1),
        (Fault::Transfer, 3),
    ];

    /// The links that this fault cuts when it targets `node`. Empty if the fault is not a
    /// partition.
    pub fn cuts(self, node: Host, nodes: &[Host], random: &mut Random) -> BTreeSet<Link> {
        let others: Vec<Host> = nodes.iter().copied().filter(|other| *other != node).collect();
        let out = others.iter().map(|other| (node, *other));
        let into = others.iter().map(|other| (*other, node));
        match self {
            Fault::Isolate => out.chain(into).collect(),
            Fault::Mute => out.collect(),
            Fault::Deafen => into.collect(),
            Fault::CutPair => links_between(&[node], &[*random.pick(&others)]),
            Fault::Halves => {
                let (some, rest) = others.split_at(others.len() / 2);
                links_between(&[&[node][..], some].concat(), rest)
            }
            Fault::Bridge => {
                let (some, rest) = others.split_at(others.len() / 2);
                links_between(some, rest)
            }
            Fault::CutClients => links_between(&[node], &[CLIENTS]),
            Fault::Kill
            | Fault::KillAll
            | Fault::Stop
            | Fault::Pause
            | Fault::SlowLink
            | Fault::WallClock
            | Fault::FullDisk
            | Fault::SlowDisk
            | Fault::FailingWrites
            | Fault::FailingReads
            | Fault::Transfer => BTreeSet::new(),
        }
    }
}

/// Both directions of every link between two groups.
fn links_between(some: &[Host], others: &[Host]) -> BTreeSet<Link> {
    let pairs = some.iter().flat_map(|one| others.iter().map(move |other| (*one, *other)));
    pairs.flat_map(|(one, other)| [(one, other), (other, one)]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cuts(fault: Fault, nodes: &[Host]) -> Vec<Link> {
        fault.cuts(1, nodes, &mut Random::new(1)).into_iter().collect()
    }

    #[test]
    fn partition_cuts_exactly_its_links() {
        let three = [1, 2, 3];
        assert_eq!(cuts(Fault::Isolate, &three), [(1, 2), (1, 3), (2, 1), (3, 1)]);
        assert_eq!(cuts(Fault::Mute, &three), [(1, 2), (1, 3)]);
        assert_eq!(cuts(Fault::Deafen, &three), [(2, 1), (3, 1)]);
        assert_eq!(cuts(Fault::CutPair, &three).len(), 2);
        assert_eq!(cuts(Fault::Halves, &three), [(1, 3), (2, 3), (3, 1), (3, 2)]);
        assert_eq!(cuts(Fault::Bridge, &three), [(2, 3), (3, 2)]);
        assert_eq!(cuts(Fault::CutClients, &three), [(0, 1), (1, 0)]);
        assert!(cuts(Fault::Kill, &three).is_empty());
    }

    #[test]
    fn bridge_of_five_connects_two_partitioned_pairs() {
        let cuts = cuts(Fault::Bridge, &[1, 2, 3, 4, 5]);
        assert_eq!(cuts.len(), 8);
        assert!(cuts.iter().all(|(from, to)| *from != 1 && *to != 1));
    }
}

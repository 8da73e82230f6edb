//! A replica on a simulated disk, with a clock that the caller advances.

use std::path::Path;

use engine::disk::simulated::{SimDisk, SimFaults, SimHandle};
use engine::{Identity, Options};
use raft::{Micros, NodeId};

use crate::membership::{InitialMembership, LocalMembership, Member};
use crate::{HistoryLimits, Input, Loader, Outbox, Replica, ReplicaError, ReplicaOptions};

/// A replica and its simulated disk.
pub struct Node<O: Outbox> {
    /// The replica under test.
    pub replica: Replica<SimHandle, O>,
    disk: SimDisk,
    now_us: u64,
}

/// Returns the test member with this ID. Its incarnation (data directory identity) equals the ID.
pub fn member(id: u64) -> Member {
    Member { id: NodeId(id), incarnation: u128::from(id) }
}

/// Returns the membership record of an initial member. The cluster consists of nodes 1 to `count`.
pub fn charter(count: u64) -> LocalMembership {
    let founding = InitialMembership::new((1..=count).map(member).collect());
    LocalMembership::initial(founding.expect("the member IDs are unique"))
}

impl<O: Outbox> Node<O> {
    /// Starts node 1 of a cluster of `count` nodes on an empty disk.
    pub fn start(count: u64, out: O) -> Node<O> {
        Node::start_as(1, count, out)
    }

    /// Starts node `id` of a cluster of `count` nodes on an empty disk.
    pub fn start_as(id: u64, count: u64, out: O) -> Node<O> {
        Node::open(SimDisk::new(id, SimFaults::none()), (id, count), 0, out)
    }

    /// Cuts the power, and starts the node again from what is durable on its disk.
    #[must_use]
    pub fn restart(self, count: u64, out: O) -> Node<O> {
        let Node { replica, disk, now_us } = self;
        let id = replica.raft().id().0;
        disk.crash_drop_all();
        drop(replica);
        Node::open(disk, (id, count), now_us, out)
    }

    /// The node's disk, for fault injection.
    pub fn disk(&self) -> &SimDisk {
        &self.disk
    }

    fn open(disk: SimDisk, (id, count): (u64, u64), now_us: u64, out: O) -> Node<O> {
        // Disable the caches, so that every read of durable data goes to the disk.
        let (tail_bytes_max, cache_bytes_max) = (0, 0);
        let options =
            Options { slot_bytes: 1 << 20, tail_bytes_max, cache_bytes_max, ..Options::default() };
        let entry_bytes_max = u32::try_from(options.entry_bytes_max()).expect("slots are small");
        let identity = Identity { node: id, incarnation: id.into(), log_id: id.into() };
        let (path, mut loader) = (Path::new("simulated"), Loader::inline());
        let opened = engine::open_with(disk.handle(), path, options, identity, &mut loader);
        let opened = opened.expect("the directory opens");
        let (engine, recovered) = (opened.engine, opened.recovered);
        let charter =
            LocalMembership::decode(&engine.meta().application).unwrap_or_else(|_| charter(count));
        let options = ReplicaOptions {
            history: Some(HistoryLimits::default()),
            raft: raft::Config { entry_bytes_max, ..raft::Config::new(NodeId(id)) },
            checkpoint_interval_bytes: 1 << 20,
            advertise: format!("node-{id}:7400"),
            cluster_id: charter.founding.cluster_id(),
            seed: id,
        };
        let replica = Replica::new(options, engine, (&recovered, loader), &charter, out);
        Node { replica: replica.expect("the log recovers"), disk, now_us }
    }

    /// Advances the clock by `us` microseconds, and runs an event-loop turn with `inputs`.
    pub fn turn(&mut self, us: u64, inputs: &mut Vec<Input>) -> Result<(), ReplicaError> {
        self.now_us += us;
        self.disk.advance(self.now_us);
        self.replica.turn(Micros(self.now_us), self.now_us / 1_000, inputs)
    }
}

//! Snapshots that are only cheaper than the log, and which peers may discard their data.

use raft::simulated::messages::world;
use raft::simulated::world::World;
use raft::{LogIndex, NodeId, PeerState};

/// Returns a cluster led by node 1, which has a snapshot of entries that the stopped nodes `absent`
/// lack. Its log keeps the last `kept` entries.
fn with_absent(count: u64, absent: &[u64], kept: u64) -> World {
    let mut world = world(count);
    world.elect(1);
    for id in absent {
        world.crash(*id, 0, 0);
    }
    for _ in 0..5 {
        world.propose(1).expect("node 1 leads");
    }
    world.settle();
    world.snapshot(1, kept);
    world
}

/// Starts node `id`, and delivers messages until the leader has ordered a snapshot for it.
fn await_order(world: &mut World, id: u64) {
    world.start(id);
    world.connect(1, id);
    for _ in 0..100 {
        world.tick(1);
        for node in [1, id] {
            world.ready(node);
            world.sync(node, usize::MAX);
            world.ready(node);
        }
        if state_of(world, id) == PeerState::Snapshot {
            return;
        }
        while !world.wire.is_empty() {
            world.deliver_at(0);
        }
    }
    panic!("no snapshot is ordered:\n{}", world.describe());
}

fn state_of(world: &mut World, id: u64) -> PeerState {
    world.raft(1).peers().find(|peer| peer.id == NodeId(id)).expect("the peer is a member").state
}

#[test]
fn preferred_snapshot_replaces_the_log_unless_the_preference_is_withdrawn() {
    for is_withdrawn in [false, true] {
        let mut world = with_absent(3, &[3], 100);
        world.raft(1).prefer_snapshot_below(LogIndex(5));
        await_order(&mut world, 3);
        assert!(!world.raft(1).can_spare(NodeId(3)), "node 3 could use the log");
        if is_withdrawn {
            world.raft(1).prefer_snapshot_below(LogIndex(0));
            world.tick(1);
        }
        world.settle();
        assert_eq!(world.raft(3).applied_index(), LogIndex(6));
        assert_eq!(world.node(3).installs, u64::from(!is_withdrawn));
    }
}

#[test]
fn two_of_five_voters_can_be_spared_only_while_the_other_three_work() {
    let mut world = with_absent(5, &[4, 5], 0);
    let spared = |world: &mut World| [2, 4, 5].map(|id| world.raft(1).can_spare(NodeId(id)));
    await_order(&mut world, 4);
    await_order(&mut world, 5);
    assert_eq!(spared(&mut world), [false, true, true]);
    world.crash(3, 0, 0);
    assert_eq!(spared(&mut world), [false, false, false]);
}

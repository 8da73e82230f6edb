//! When the leader offers and cancels a snapshot, and which peers may discard their data.

use raft::simulated::messages::world;
use raft::simulated::world::{InFlight, World};
use raft::{LogIndex, Message, NodeId, PeerState};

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
        assert!(!world.raft(1).needs_snapshot(NodeId(3)), "node 3 could use the log");
        if is_withdrawn {
            world.raft(1).prefer_snapshot_below(LogIndex(0));
            world.tick(1);
        }
        world.settle();
        assert_eq!(world.raft(3).applied_index(), LogIndex(6));
        assert_eq!(world.node(3).installs, u64::from(!is_withdrawn));
    }
}

/// Lets node 1 call the roll, which only the nodes `answering` hear. Returns whether it can then
/// spare each of the nodes `ids`.
fn spared<const N: usize>(world: &mut World, answering: &[u64], ids: [u64; N]) -> [bool; N] {
    let call = world.raft(1).roll_call().expect("node 1 leads");
    world.ready(1);
    for id in answering {
        deliver_all(world, 1, *id);
        deliver_all(world, *id, 1);
    }
    ids.map(|id| world.raft(1).can_spare(NodeId(id), call))
}

#[test]
fn two_of_five_voters_can_be_spared_only_while_the_other_three_work() {
    let mut world = with_absent(5, &[4, 5], 0);
    await_order(&mut world, 4);
    await_order(&mut world, 5);
    assert_eq!(spared(&mut world, &[2, 3, 4, 5], [2, 4, 5]), [false, true, true]);
    world.crash(3, 0, 0);
    assert_eq!(spared(&mut world, &[2, 4, 5], [2, 4, 5]), [false, false, false]);
}

/// Regression: a follower that had just fallen silent counted until its timeout.
#[test]
fn voter_is_spared_only_if_the_others_answer_afterwards() {
    let mut world = with_absent(3, &[3], 0);
    await_order(&mut world, 3);
    assert_eq!(spared(&mut world, &[3], [3]), [false]);
    assert_eq!(spared(&mut world, &[2], [3]), [true]);
    world.propose(1).expect("node 1 leads");
    assert_eq!(spared(&mut world, &[2], [3]), [false], "node 3 may have the uncommitted entry");
}

/// Returns a cluster in which a connection broke during a snapshot. The leader has then sent node 3
/// `probes` probes at its last index, and has answered the first rejection with an offer there.
fn with_offer_after(probes: u64) -> World {
    let mut world = with_absent(3, &[3], 0);
    await_order(&mut world, 3);
    world.cut(1, 3);
    world.connect(1, 3);
    for _ in 0..probes {
        world.ticks(1, 5);
        world.settle_among(&[1, 2]);
    }
    deliver_all(&mut world, 1, 3);
    let is_rejection = |it: &InFlight| matches!(it.envelope.message, Message::AppendReply { .. });
    assert_eq!(world.wire.iter().filter(|it| is_rejection(it)).count() as u64, probes);
    world.deliver_at(world.wire.iter().position(is_rejection).expect("a probe was rejected"));
    world.ready(1);
    world.offer_snapshots(1);
    world.ready(1);
    world
}

fn deliver_all(world: &mut World, from: u64, to: u64) {
    let is_between = |it: &InFlight| (it.from.0, it.envelope.to.0) == (from, to);
    while let Some(at) = world.wire.iter().position(is_between) {
        world.deliver_at(at);
    }
    world.ready(to);
}

/// Regression: the leader took the rejection of a repeated probe for a failed install, because both
/// name the same entry. Over a long round trip, it canceled every offer.
#[test]
fn rejections_of_repeated_probes_do_not_cancel_a_snapshot_but_a_failed_install_does() {
    for probes in 1..=4 {
        let mut world = with_offer_after(probes);
        deliver_all(&mut world, 3, 1);
        assert_eq!(state_of(&mut world, 3), PeerState::Snapshot, "{probes} probes");

        deliver_all(&mut world, 1, 3);
        let install = world.node(3).installing.take().expect("node 3 accepts the offer");
        world.raft(3).snapshot_received(install.id, false);
        world.ready(3);
        deliver_all(&mut world, 3, 1);
        assert_eq!(state_of(&mut world, 3), PeerState::Probe, "{probes} probes");
    }
}

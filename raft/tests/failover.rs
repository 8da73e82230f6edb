//! How quickly a leader is replaced, and when it must not be (`docs/internals/raft.md`, rules C6
//! and D9).

use raft::simulated::scripted;
use raft::simulated::world::World;
use raft::{Config, Link, NodeId, RoleKind, Term};

const TURN_TICKS: u64 = 5;
const ELECTION_TICKS: u64 = 25;

/// A cluster in which node 1 leads term 1 and all followers have just acknowledged its heartbeat.
fn with_leader(count: u64, seed: u64) -> World {
    let mut world = World::new(count, seed, Config::new);
    world.elect(1);
    world.ticks(1, TURN_TICKS);
    world.settle();
    world
}

/// Ticks the given nodes and delivers the messages between them.
fn pass(world: &mut World, ids: &[u64], ticks: u64) {
    for _ in 0..ticks {
        for &id in ids {
            world.tick(id);
        }
        world.settle_among(ids);
    }
}

#[track_caller]
fn expect_leader(world: &mut World, id: u64, term: u64) {
    assert_eq!((world.leader(), world.raft(id).term()), (Some(id), Term(term)));
}

/// A cluster in which node 2 lacks an entry that node 3 has.
fn with_node_2_behind() -> World {
    let mut world = with_leader(3, 7);
    world.propose(1).expect("the node is the leader");
    world.settle_among(&[1, 3]);
    world
}

/// A cluster whose leader hangs. Node 2 timed out first, and all others rejected it. Now they no
/// longer hear the leader, and node 3 has just requested their pre-votes.
fn with_rival_pre_candidates(count: u64) -> World {
    let (mut world, rest) = (with_leader(count, 7), (2..=count).collect::<Vec<_>>());
    world.campaign(2);
    world.settle_among(&rest);
    assert_eq!(world.node(2).role(), RoleKind::PreCandidate);
    for &id in &rest[2..] {
        world.ticks(id, ELECTION_TICKS);
    }
    world.campaign(3);
    world
}

#[test]
fn killed_leader_is_replaced_at_the_next_tick_by_one_election() {
    for count in [3, 4, 5] {
        let (mut world, rest) = (with_leader(count, 7), (2..=count).collect::<Vec<_>>());
        world.crash(1, 0, 0);
        pass(&mut world, &rest, 1);
        expect_leader(&mut world, 2, 2);
        pass(&mut world, &rest, 4 * ELECTION_TICKS);
        expect_leader(&mut world, 2, 2);
    }
}

#[test]
fn failover_does_not_wait_for_a_voter_that_is_down() {
    let mut world = with_leader(5, 7);
    world.crash(2, 0, 0);
    world.crash(1, 0, 0);
    pass(&mut world, &[3, 4, 5], 1);
    expect_leader(&mut world, 3, 2);
}

#[test]
fn lagging_follower_delays_failover_by_one_attempt() {
    let mut world = with_node_2_behind();
    world.crash(1, 0, 0);
    pass(&mut world, &[2, 3], 1 + TURN_TICKS);
    expect_leader(&mut world, 3, 2);
}

/// Only node 3 can win, but node 2 has not noticed the leader's failure yet and rejects its first
/// pre-vote. Node 3 must retry without waiting for an election timeout.
#[test]
fn pre_vote_is_retried_for_a_follower_that_detects_the_failure_late() {
    let mut world = with_node_2_behind();
    world.lose(3, 1);
    pass(&mut world, &[2, 3], 1 + TURN_TICKS);
    assert_eq!(world.node(3).role(), RoleKind::PreCandidate);
    world.crash(1, 0, 0);
    pass(&mut world, &[2, 3], 2 * TURN_TICKS);
    expect_leader(&mut world, 3, 2);
}

/// Regression: node 2 made its rival give way, but asked only that rival again. Neither had a
/// quorum, so the failover took another election timeout.
#[test]
fn node_that_goes_first_asks_every_voter_that_has_rejected_it_again() {
    for count in [3, 5, 7, 9] {
        let (mut world, rest) = (with_rival_pre_candidates(count), (2..=count).collect::<Vec<_>>());
        world.settle_among(&rest);
        assert_eq!(world.node(2).role(), RoleKind::Leader, "{count} nodes");
    }
}

#[test]
fn candidate_with_a_slow_disk_is_not_preempted() {
    let mut world = with_leader(3, 7);
    world.node(2).disk_hangs = true;
    world.crash(1, 0, 0);
    pass(&mut world, &[2, 3], 4 * TURN_TICKS);
    world.node(2).disk_hangs = false;
    world.settle();
    expect_leader(&mut world, 2, 2);
}

#[test]
fn successive_link_failures_do_not_depose_the_leader() {
    let mut world = with_leader(3, 7);
    for (id, ticks) in [(2, 0), (3, 2 * TURN_TICKS), (2, 4 * ELECTION_TICKS), (3, 1)] {
        world.cut(1, id);
        pass(&mut world, &[1, 2, 3], ticks);
        world.connect(1, id);
        world.settle();
        expect_leader(&mut world, 1, 1);
    }
}

#[test]
fn leader_that_has_stepped_down_gets_the_votes_of_followers_that_still_hear_it() {
    let mut world = with_leader(3, 7);
    world.ticks(1, 3 * ELECTION_TICKS);
    world.campaign(1);
    world.settle();
    expect_leader(&mut world, 1, 2);
}

#[test]
fn replaced_link_does_not_trigger_failover() {
    let mut world = with_leader(3, 7);
    world.raft(2).peer_up(NodeId(1), Link(99));
    world.ticks(2, ELECTION_TICKS - 1);
    assert!(world.raft(2).hears_a_leader());
}

#[test]
fn broken_link_to_another_follower_changes_nothing() {
    let mut world = with_leader(3, 7);
    world.cut(2, 3);
    world.ticks(2, ELECTION_TICKS - 1);
    assert!(world.raft(2).hears_a_leader());
}

#[test]
fn no_fast_failover_before_the_first_heartbeat() {
    let mut world = World::new(3, 7, Config::new);
    world.elect(1);
    world.crash(1, 0, 0);
    pass(&mut world, &[2, 3], ELECTION_TICKS - 1);
    assert_eq!(world.leader(), None);
}

#[test]
fn lease_outlasts_the_connections_of_its_leader() {
    scripted::lease_outlasts_the_connections_of_its_leader(&|_| {});
}

#[test]
fn silent_leader_is_waited_for_between_one_election_timeout_and_one_and_a_half() {
    for seed in 0..50 {
        let mut world = with_leader(3, seed);
        world.ticks(2, ELECTION_TICKS - 1);
        assert_eq!(world.node(2).role(), RoleKind::Follower);
        world.ticks(2, 1 + ELECTION_TICKS / 2);
        assert_eq!(world.node(2).role(), RoleKind::PreCandidate);
    }
}

/// Regression: if a hung leader's last message was a read reply or part of an append, its successor
/// did not know that it had been silent, and forwarded writes waited for their timeout.
#[test]
fn successor_knows_that_the_leader_fell_silent_whatever_it_sent_last() {
    for is_partial in [false, true] {
        let mut world = with_leader(3, 7);
        if is_partial {
            world.deliver_part(1, 2);
        } else {
            world.read(2).expect("node 2 knows its leader");
            world.settle();
        }
        pass(&mut world, &[2, 3], 2 * ELECTION_TICKS);
        assert!(world.raft(2).has_replaced_silent(NodeId(1)), "partial: {is_partial}");
    }
}

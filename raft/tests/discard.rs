//! A member that has discarded its log for a snapshot keeps its promises and its place in quorums
//! (rule A11).

use raft::simulated::messages::{granted, sent_messages, step, terms};
use raft::simulated::world::World;
use raft::{Config, LogId, LogIndex, Message, NodeId, RoleKind, Term};

/// Returns a cluster in which node 1 has committed entry 2 with node 2, but not with node 3. Node 2
/// has then discarded its log, and is connected to no node.
fn with_discarded(configure: &dyn Fn(&mut Config)) -> World {
    let mut world = World::new(3, 7, |id| {
        let mut config = Config::new(id);
        configure(&mut config);
        config
    });
    world.elect(1);
    world.cut(1, 3);
    world.propose(1).expect("node 1 leads");
    world.settle();
    assert_eq!(world.raft(1).commit_index(), LogIndex(2));
    world.discard(2);
    world.start(2);
    world
}

/// Runs the nodes `ids` for ten election timeouts.
fn run(world: &mut World, ids: &[u64]) {
    for _ in 0..10 * world.node(1).config.election_ticks {
        for id in ids {
            world.tick(*id);
        }
        world.settle_among(ids);
    }
}

/// Whether node 2 grants the request of node 3 for its vote in `term`.
fn grants(world: &mut World, term: u64, (last_term, last_index): (u64, u64)) -> bool {
    world.connect(2, 3);
    world.wire.clear();
    let last = LogId { term: Term(last_term), index: LogIndex(last_index) };
    step(world, 3, 2, Message::Vote { term: Term(term), last, transfer: false })
        .expect("the request is valid");
    world.settle_among(&[2]);
    sent_messages(world, 2, 3).iter().any(granted)
}

pub(crate) fn vote_survives_discards(configure: &dyn Fn(&mut Config)) {
    let mut world = with_discarded(configure);
    world.discard(2);
    world.start(2);
    assert!(!grants(&mut world, 1, (1, 2)), "node 2 has voted for node 1 in term 1");
    assert!(!grants(&mut world, 2, (1, 1)));
    assert!(grants(&mut world, 3, (1, 2)));
}

/// The only stored copy of entry 2 is on the failed node, so no other node may lead.
pub(crate) fn no_leader_lacks_a_discarded_entry(configure: &dyn Fn(&mut Config)) {
    let mut world = with_discarded(configure);
    world.crash(1, 0, 0);
    // Node 2 has fetched entry 1 again, so its log is as long as that of node 3.
    world.node(2).disk.durable = world.node(3).disk.durable.clone();
    world.crash(2, 0, 0);
    world.start(2);
    world.connect(2, 3);
    run(&mut world, &[2, 3]);
    assert_eq!(world.leader(), None);

    world.start(1);
    world.connect_all();
    run(&mut world, &[1, 2, 3]);
    assert_eq!((terms(&mut world, 2).len(), world.leader()), (3, Some(1)));
}

#[test]
fn promises_survive_a_discard() {
    vote_survives_discards(&|_| {});
    no_leader_lacks_a_discarded_entry(&|_| {});
}

/// Regression: a node that had discarded its log counted for nothing until the others had committed
/// without it, so the failure of the third node stopped the cluster.
#[test]
fn leader_commits_with_a_node_that_has_discarded_acknowledged_entries() {
    for needs_snapshot in [false, true] {
        let mut world = with_discarded(&|_| {});
        world.crash(3, 0, 0);
        if needs_snapshot {
            world.snapshot(1, 0);
        }
        world.connect(1, 2);
        let proposed = world.propose(1).expect("node 1 leads");
        run(&mut world, &[1, 2]);
        assert_eq!(world.raft(2).applied_index(), proposed.index);
        assert_eq!(world.node(2).installs, u64::from(needs_snapshot));
        assert_eq!((world.raft(1).term(), &world.node(2).disk.discarded), (Term(1), &None));
    }
}

#[test]
fn empty_node_elects_the_node_that_has_its_discarded_entries() {
    let mut world = with_discarded(&|_| {});
    world.crash(3, 0, 0);
    world.crash(1, 0, 0);
    world.start(1);
    world.connect(1, 2);
    run(&mut world, &[1, 2]);
    assert_eq!(world.raft(2).applied_index(), LogIndex(3));
}

#[test]
fn node_leads_again_after_its_discarded_tail_was_overwritten() {
    let mut world = World::new(3, 7, Config::new);
    world.elect(1);
    world.cut(1, 2);
    world.cut(1, 3);
    (0..9).for_each(|_| assert!(world.propose(1).is_some()));
    world.settle();
    world.elect_among(2, &[2, 3]);
    world.discard(1);
    world.start(1);
    world.connect_all();
    run(&mut world, &[1, 2, 3]);
    assert_eq!(terms(&mut world, 1), [1, 2]);
    world.raft(2).transfer(Some(NodeId(1))).expect("node 1 is eligible");
    world.settle();
    assert_eq!(world.node(1).role(), RoleKind::Leader);
}

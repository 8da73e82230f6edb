//! Hand-written tests for deliberate bugs that random runs rarely trigger. Each runs twice: as a
//! regular test, and with its bug enabled to show that it catches the bug.

use bytes::Bytes;

use super::id;
use super::messages::{hard_state, rejected, step};
use super::timed::{SECOND, Timed};
use super::world::World;
use crate::{Batch, Config, Event, LogIndex, Message, NodeId, PeerState, RoleKind, Term};

/// A hand-written test that catches a deliberate bug. Its argument adjusts each node's
/// configuration, for example to inject the bug.
pub type ScriptedCase = fn(&dyn Fn(&mut Config));

fn world(count: u64, configure: &dyn Fn(&mut Config), change: impl Fn(&mut Config)) -> World {
    World::new(count, 7, |id| {
        let mut config = Config::new(id);
        change(&mut config);
        configure(&mut config);
        config
    })
}

/// After a leadership transfer, the new leader commits while the old leader's lease has not
/// expired. The old leader must not use the lease, because voters in a transfer do not wait for
/// leases to expire.
pub fn leadership_transfer_revokes_the_lease(configure: &dyn Fn(&mut Config)) {
    let mut world = world(3, configure, |config| config.lease = Some(config.lease_max()));
    world.elect(1);
    world.ticks(1, u64::from(world.nodes[0].config.heartbeat_ticks));
    world.settle();
    world.read(1).unwrap();
    world.ready(1);
    assert_eq!(world.node(1).open_reads(), 0, "the leader has a lease");
    world.raft(1).transfer(Some(NodeId(2))).unwrap();
    world.ready(1);
    let asks = |message: &Message| matches!(message, Message::TimeoutNow { .. });
    let at = world.wire.iter().position(|in_flight| asks(&in_flight.envelope.message)).unwrap();
    world.deliver_at(at);
    world.cut(1, 2);
    world.cut(1, 3);
    world.settle_among(&[2, 3]);
    world.propose(2).unwrap();
    world.settle_among(&[2, 3]);
    assert_eq!(world.node(1).role(), RoleKind::Leader, "node 1 has not seen the new term");
    world.read(1).unwrap();
    world.ready(1);
    assert_eq!(world.node(1).open_reads(), 1);
}

/// Node 2 votes for node 1, loses that vote with the tail of its log, and gets a vote request from
/// node 3 in the same term. Node 2 must not vote again.
pub fn recovering_member_does_not_vote(configure: &dyn Fn(&mut Config)) {
    let mut world = world(3, configure, |_| {});
    world.elect_among(1, &[1, 2]);
    world.crash(2, usize::MAX, 0);
    world.lose_from(2, LogIndex(1));
    world.start(2);
    world.connect(2, 3);
    world.campaign(3);
    // Deliver a delayed pre-vote that node 2 granted before it lost data.
    step(&mut world, 2, 3, Message::PreVoteReply { term: Term(1), granted: true }).unwrap();
    world.settle_among(&[2, 3]);
    assert_eq!(world.node(3).role(), RoleKind::Candidate);
}

/// Rejections of earlier probes arrive late. Acting on them would keep moving the next index back.
pub fn stale_rejection_does_not_lower_next_index(configure: &dyn Fn(&mut Config)) {
    let mut world = world(3, configure, |_| {});
    world.restore(1, hard_state(1), &[1; 20]);
    world.elect_among(1, &[1, 3]);
    world.wire.clear();
    let next = |world: &mut World| {
        let peer = world.raft(1).peers().find(|peer| peer.id == NodeId(2)).unwrap();
        assert_eq!(peer.state, PeerState::Probe);
        peer.next_index.0
    };
    assert_eq!(next(&mut world), 21);
    step(&mut world, 2, 1, rejected(2, id(1, 15), id(1, 3))).unwrap();
    assert_eq!(next(&mut world), 21);
    step(&mut world, 2, 1, rejected(2, id(1, 20), id(1, 12))).unwrap();
    assert_eq!(next(&mut world), 13);
    step(&mut world, 2, 1, rejected(2, id(1, 20), id(1, 5))).unwrap();
    assert_eq!(next(&mut world), 13);
}

/// Regression: a node that started with a large apply backlog kept every newly received entry in
/// memory.
pub fn apply_backlog_is_not_kept_in_memory(configure: &dyn Fn(&mut Config)) {
    let mut world = world(3, configure, |config| config.cache_bytes_max = 1_000);
    world.elect(1);
    world.applies_immediately = false;
    for _ in 0..50 {
        world.raft(1).propose(Bytes::from(vec![7; 400])).unwrap();
        world.settle();
    }
    for id in 1..=3 {
        assert_eq!(world.raft(id).commit_index(), LogIndex(51));
        assert!(world.raft(id).cached_bytes() <= 1_000);
        let waiting: u32 = world.node(id).to_apply.iter().map(Batch::bytes).sum();
        assert!(waiting <= 400, "{waiting} bytes were handed out");
    }
    world.applies_immediately = true;
    world.settle();
    assert!((1..=3).all(|id| world.raft(id).applied_index() == LogIndex(51)));
}

/// An entry is proposed as slow to apply. Until the leader has applied it, no peer learns that it
/// is committed. Meanwhile the leader serves reads from the state before that entry.
pub fn slow_entry_is_not_visible_before_the_leader_applies_it(configure: &dyn Fn(&mut Config)) {
    let mut world = world(3, configure, |_| {});
    world.elect(1);
    world.applies_immediately = false;
    let long = world.propose_long(1).unwrap().index;
    world.propose(1).unwrap();
    world.settle();
    assert_eq!(world.raft(1).commit_index(), long.next());
    world.ticks(1, u64::from(world.nodes[0].config.heartbeat_ticks));
    world.settle();
    assert!((2..=3).all(|id| world.raft(id).commit_index() == long.prev()));
    world.read(1).unwrap();
    world.read(2).unwrap();
    world.settle();
    let index = |world: &mut World, id| world.node(id).read.pop().unwrap().outcome.unwrap();
    assert_eq!(index(&mut world, 1), long.prev());
    assert_eq!(index(&mut world, 2), long.next(), "the leader may expose part of the entry");
    world.apply(1, usize::MAX);
    world.settle();
    assert!((2..=3).all(|id| world.raft(id).commit_index() == long.next()));
}

/// Regression: a node's directory was restored from an older copy while its leader stayed up. The
/// leader considered the node up to date and probed it forever, without reporting anything.
pub fn node_restored_from_an_old_copy_recovers_and_catches_up(configure: &dyn Fn(&mut Config)) {
    let mut world = world(3, configure, |_| {});
    world.elect(1);
    for _ in 0..4 {
        world.propose(1).unwrap();
    }
    world.settle();
    world.crash(2, 0, 0);
    world.crash(3, 0, 0);
    world.restore_old_copy(3, LogIndex(3));
    world.start(3);
    world.connect(1, 3);
    world.settle();
    let forgot =
        Event::PeerForgot { peer: NodeId(3), acknowledged: LogIndex(5), last: LogIndex(2) };
    assert!(world.node(1).events.contains(&forgot));
    // Node 3 is recovering from data loss and counts towards no quorum, so nothing commits while
    // node 2 is down.
    world.propose(1).unwrap();
    world.settle();
    assert_eq!(world.raft(1).commit_index(), LogIndex(5));
    world.start(2);
    world.connect_all();
    for _ in 0..10 {
        (1..=3).for_each(|id| world.tick(id));
        world.settle();
    }
    assert_eq!(world.raft(1).commit_index(), world.raft(1).last_index());
    assert_eq!(world.raft(3).applied_index(), world.raft(1).last_index());
    assert_eq!(world.raft(3).recovery_id(), None);
}

/// Regression: node 3 acknowledged an uncommitted entry, and was then restored from a backup that
/// lacked the entry. The old acknowledgement still counted, so the entry was committed while only
/// the leader had it.
pub fn loss_of_an_acknowledged_uncommitted_entry_is_detected(configure: &dyn Fn(&mut Config)) {
    for leader_is_first in [false, true] {
        let mut world = world(3, configure, |_| {});
        world.elect(1);
        world.settle();
        let committed = world.raft(1).commit_index();
        world.crash(2, 0, 0);
        world.node(1).disk_hangs = true;
        let proposed = world.propose(1).unwrap().index;
        world.settle_among(&[1, 3]);
        let acknowledged = world.raft(1).peers().find(|peer| peer.id == NodeId(3));
        assert_eq!(acknowledged.map(|peer| peer.match_index), Some(proposed));
        world.crash(3, 0, 0);
        world.restore_old_copy(3, proposed);
        // With `leader_is_first`, the leader's own write completes before node 3 returns. Otherwise
        // the leader's disk hangs until after that.
        world.node(1).disk_hangs = !leader_is_first;
        world.settle_among(&[1]);
        assert_eq!(world.raft(1).commit_index(), committed);
        world.start(3);
        world.connect(1, 3);
        world.settle_among(&[1, 3]);
        world.node(1).disk_hangs = false;
        world.settle();
        assert!(world.raft(3).recovery_id().is_some());
        assert_eq!(world.raft(1).commit_index(), committed);
    }
}

/// Only node 1 is configured with leases. Its connections break while it keeps serving reads. The
/// other nodes must not commit anything before its lease expires.
pub fn lease_outlasts_the_connections_of_its_leader(configure: &dyn Fn(&mut Config)) {
    let mut world = world(3, configure, |config| {
        config.lease = (config.id == NodeId(1)).then(|| config.lease_max());
    });
    world.elect(1);
    world.ticks(1, u64::from(world.nodes[0].config.heartbeat_ticks));
    world.settle();
    world.cut(1, 2);
    world.cut(1, 3);
    for _ in 0..15 {
        (1..=3).for_each(|id| world.tick(id));
        world.settle();
        world.read(1).unwrap();
        world.ready(1);
        assert_eq!(world.node(1).open_reads(), 0, "the leader has a lease");
    }
}

/// Makes `candidate` start an election with the pre-vote of `voter`. Its vote requests are then in
/// flight, and all earlier messages are lost.
pub fn begin_election(world: &mut World, candidate: u64, voter: u64) {
    while world.node(candidate).role() != RoleKind::PreCandidate {
        world.tick(candidate);
    }
    world.ready(candidate);
    world.wire.clear();
    let term = world.raft(candidate).term().next();
    step(world, voter, candidate, Message::PreVoteReply { term, granted: true }).unwrap();
    world.settle_among(&[candidate]);
    assert_eq!(world.node(candidate).role(), RoleKind::Candidate);
}

/// Node 2 votes for node 1 in term 1, but a slow link delays the vote until node 1 campaigns in
/// term 2. Node 2 is still free to vote for another node in that term.
pub fn delayed_vote_does_not_count_in_the_next_election(configure: &dyn Fn(&mut Config)) {
    let mut world = world(3, configure, |_| {});
    begin_election(&mut world, 1, 2);
    let request = world.wire.iter().position(|in_flight| in_flight.envelope.to == NodeId(2));
    world.deliver_at(request.unwrap());
    world.settle_among(&[2]);
    let vote = world.wire.pop().unwrap();
    assert_eq!(vote.envelope.message, Message::VoteReply { term: Term(1), granted: true });
    begin_election(&mut world, 1, 3);
    world.deliver(vote);
    assert_eq!(world.node(1).role(), RoleKind::Candidate);
}

/// Regression: a leader that was configured with a longer election timeout than its followers
/// served lease reads after they had elected a new leader.
pub fn lease_is_granted_only_within_the_followers_timeout(configure: &dyn Fn(&mut Config)) {
    for (leader_ticks, follower_ticks) in [(100, 25), (25, 100), (100, 100)] {
        let mut world = world(3, configure, |config| {
            config.election_ticks =
                if config.id == NodeId(1) { leader_ticks } else { follower_ticks };
            config.lease = Some(config.lease_max());
        });
        world.elect(1);
        world.ticks(1, u64::from(world.nodes[0].config.heartbeat_ticks));
        world.settle();
        assert_eq!(world.raft(1).has_lease(), leader_ticks <= follower_ticks);
    }
}

/// All disks stall for a second. No node is healthier than the leader, so it must stay.
pub fn leader_outlasts_a_stall_of_all_disks(configure: &dyn Fn(&mut Config)) {
    let mut cluster = Timed::serving(3, 7, configure);
    let end = cluster.now + SECOND;
    cluster.hosts.iter_mut().for_each(|host| host.stalled_until = end);
    cluster.run(2 * SECOND);
    assert_eq!(cluster.term(), 1);
}

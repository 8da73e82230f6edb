//! How a node fetches a gap of its feed, and when the leader compacts it. Most tests intercept the
//! requests, and answer in place of the peers.

use bytes::Bytes;
use raft::Message;
use replica::HistoryLimits;
use replica::peer_message::PeerMessage;
use state::fuzzing::harness::{Node, put};
use state::{FEED_LEVEL, Origin, Run, RunSize};

use super::{compact_window, discard_runs, has_runs, is_pull, put_small, replay, with_small_feed};
use crate::cluster::Cluster;
use crate::space::{self, Logged};

/// Returns a cluster that intercepts requests for the feed, and its leader, which has no runs.
fn with_gap() -> (Cluster, u64) {
    let (mut cluster, leader) = with_small_feed();
    cluster.intercept(is_pull);
    discard_runs(&mut cluster, leader);
    (cluster, leader)
}

/// Returns the receiver and the ID of the next request.
fn next_pull(cluster: &mut Cluster) -> (u64, u64) {
    let (peer, pull) = cluster.run_until(|cluster| cluster.intercepted.pop());
    let PeerMessage::FeedPull { id, .. } = pull else { panic!("{pull:?}") };
    (peer, id)
}

/// Answers the next request of `node`, and returns the peer that was asked.
fn answer(cluster: &mut Cluster, node: u64, held_from: u64, bytes: Bytes) -> u64 {
    let (peer, id) = next_pull(cluster);
    cluster.deliver(peer, node, PeerMessage::FeedRun { id, held_from: held_from.into(), bytes });
    peer
}

/// Gives the leader time to compact, and returns the first revision of its feed.
fn settled_floor(cluster: &mut Cluster, leader: u64) -> u64 {
    cluster.advance_seconds(2);
    cluster.read(leader, |state| state.feed().first_revision())
}

#[test]
fn gap_is_not_compacted_while_a_member_is_unreachable() {
    let (mut cluster, leader) = with_small_feed();
    let (follower, absent) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    cluster.close_links(absent);
    discard_runs(&mut cluster, leader);
    discard_runs(&mut cluster, follower);
    assert_eq!(settled_floor(&mut cluster, leader), 1);
    cluster.reconnect(absent);
    assert!(cluster.run_until(|cluster| replay(cluster, leader)).into_iter().eq(0..100));
}

#[test]
fn leader_proposes_one_compaction_of_only_what_every_peer_lacks() {
    for held_from in [[9, 21], [21, 9]] {
        let (mut cluster, leader) = with_gap();
        let peers = held_from.map(|from| answer(&mut cluster, leader, from, Bytes::new()));
        for peer in peers {
            cluster.disk(peer).stall(100_000);
        }
        let last = cluster.node(leader).raft().last_index().0;
        cluster.advance(100);
        assert_eq!(cluster.node(leader).raft().last_index().0, last + 1);
        assert_eq!(settled_floor(&mut cluster, leader), 10);
    }
}

/// Regression: the leader waited for changes from a follower that could not catch up from the log,
/// and so never let it discard its data.
#[test]
fn leader_expects_no_changes_from_a_follower_beyond_the_log() {
    let (mut cluster, leader) = with_small_feed();
    let lagging = leader % 3 + 1;
    cluster.close_links(lagging);
    let last = cluster.node(leader).raft().last_index();
    while cluster.node(leader).raft().log_start().index <= last {
        assert!(space::put(&mut cluster, leader, 0));
    }
    cluster
        .intercept(|it| is_pull(it) || matches!(it, PeerMessage::Raft(Message::Snapshot { .. })));
    cluster.reconnect(lagging);
    cluster.advance(500);
    discard_runs(&mut cluster, leader);
    for _ in 0..2 {
        let (peer, pull) =
            cluster.run_until(|cluster| cluster.intercepted.pop().filter(|(_, it)| is_pull(it)));
        let PeerMessage::FeedPull { id, after, .. } = pull else { panic!("{pull:?}") };
        let held_from = if peer == lagging { after } else { 9.into() };
        cluster.deliver(peer, leader, PeerMessage::FeedRun { id, held_from, bytes: Bytes::new() });
    }
    assert_eq!(settled_floor(&mut cluster, leader), 10);
}

#[test]
fn only_the_leader_gives_up_a_gap() {
    let (logged, _guard) = Logged::warnings();
    let (mut cluster, leader) = with_small_feed();
    cluster.intercept(is_pull);
    for (node, warnings) in [(leader % 3 + 1, 0), (leader, 1)] {
        discard_runs(&mut cluster, node);
        for _ in 0..2 {
            answer(&mut cluster, node, 9, Bytes::new());
        }
        next_pull(&mut cluster);
        assert_eq!(logged.count("no member has all changes"), warnings);
    }
}

#[test]
fn answers_about_a_corrupt_run_compact_neither_it_nor_an_earlier_gap() {
    let (mut cluster, leader) = with_small_feed();
    cluster.intercept(is_pull);
    let run = cluster.read(leader, |state| state.feed().run_after(41.into())).unwrap().unwrap();
    assert!(cluster.node(leader).state().write().runs_mut().distrust(&run));
    for _ in 0..2 {
        answer(&mut cluster, leader, 101, Bytes::new());
    }
    assert_eq!(settled_floor(&mut cluster, leader), 1);
    discard_runs(&mut cluster, leader);
    assert_eq!(settled_floor(&mut cluster, leader), 1);
}

/// Regression: a single node that had crashed on a full disk never compacted the changes that it
/// had lost, because a distrusted run preceded them. Watches there retried forever.
#[test]
fn lost_changes_after_a_distrusted_run_are_compacted() {
    let write_runs = |cluster: &mut Cluster, count: u8| {
        put_small(cluster, 1, count);
        compact_window(cluster, 1);
        cluster.await_state(1, |state| state.untrimmed() == 0);
    };
    // The lost changes follow either trusted runs or the distrusted run itself.
    for distrusted in [41_u64, 100] {
        let mut cluster = Cluster::stopped([1]);
        cluster.settings.history = HistoryLimits::default();
        cluster.settings.tuning.run_changes = 4;
        cluster.start_all();
        cluster.leader();
        cluster.await_state(1, |state| state.level() >= FEED_LEVEL);
        write_runs(&mut cluster, 100);
        let run = cluster.read(1, |state| state.feed().run_after(distrusted.into()));
        assert!(cluster.node(1).state().write().runs_mut().distrust(&run.unwrap().unwrap()));
        assert_eq!(settled_floor(&mut cluster, 1), 1);

        let earlier_runs = cluster.read(1, |state| state.feed().runs().clone());
        write_runs(&mut cluster, 10);
        *cluster.node(1).state().write().runs_mut() = earlier_runs;
        assert_eq!(settled_floor(&mut cluster, 1), 112);
        assert_eq!(cluster.read(1, |state| state.feed().gap()), None);
    }
}

#[test]
fn request_ends_with_its_link_or_its_timeout_but_not_with_an_earlier_reply() {
    let (mut cluster, leader) = with_gap();
    let (first, id) = next_pull(&mut cluster);
    cluster.reconnect(first);
    assert_ne!(next_pull(&mut cluster).0, first);
    let late = PeerMessage::FeedRun { id, held_from: 101.into(), bytes: Bytes::new() };
    cluster.deliver(first, leader, late);
    cluster.advance_seconds(59);
    assert_eq!(cluster.intercepted, []);
    assert_eq!(next_pull(&mut cluster).0, first);
}

#[test]
fn next_request_waits_until_the_last_run_is_durable() {
    let (mut cluster, leader) = with_gap();
    let (peer, pull) = cluster.run_until(|cluster| cluster.intercepted.pop());
    cluster.disk(leader).stall(200_000);
    cluster.deliver(leader, peer, pull);
    next_pull(&mut cluster);
    assert!(has_runs(&mut cluster, leader));
}

#[test]
fn invalid_or_oversized_run_is_requested_from_another_peer() {
    let (mut cluster, leader) = with_gap();
    let value = "v".repeat(cluster.node(leader).engine().entry_bytes_max());
    let mut peer = Node::new();
    peer.raise(FEED_LEVEL);
    peer.outcome(Origin::NONE, put("key", &value));
    let size = RunSize { changes: 1, record_bytes_max: usize::MAX };
    let own = peer.state.feed().unwritten(1, 1).unwrap().encode(size).remove(0);
    let own = Run::decode(own.bytes().clone()).unwrap();
    let oversized = own.for_peer(&(own.start()..own.end()), &[value.into()]);
    let replies = [Bytes::from_static(b"invalid"), oversized, Bytes::new()];
    let [first, second, third] = replies.map(|bytes| answer(&mut cluster, leader, 1, bytes));
    assert!(first != second && second != third && !has_runs(&mut cluster, leader));
}

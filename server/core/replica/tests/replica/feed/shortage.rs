//! What a lack of disk space costs the history, on the node itself and on the others.

use bytes::Bytes;
use protocol::ChangePosition;
use replica::HistoryLimits;
use state::{Command, Origin, RevisionError, State};

use super::retention::figure;
use super::{await_rounds, led_with_history, with_feed};
use crate::cluster::Cluster;
use crate::space::{Logged, fill, put};

const DISK_BYTES: u64 = 48 << 20;
/// The size of the values of [`put`].
const PUT_BYTES: u64 = 40_000;

/// Overwrites one key with `bytes` of values, at about 4 MB/s.
fn overwrite_slowly(cluster: &mut Cluster, leader: u64, bytes: u64) {
    for number in 0..bytes / PUT_BYTES {
        assert!(put(cluster, leader, 0), "put {number} is rejected");
        cluster.advance(6);
    }
}

/// Returns the bytes of the newest changes that a watch can replay on `node` without a gap.
fn replayable_bytes(cluster: &mut Cluster, node: u64) -> u64 {
    cluster.read(node, |state| {
        let feed = state.feed();
        let first = feed.missing_below().unwrap_or(feed.first_revision().min(feed.window_from()));
        (state.revision() - first) * PUT_BYTES
    })
}

/// Regression: a full disk cost the whole feed, and rejected a write first.
#[test]
fn full_disks_keep_the_newest_feed_and_reject_no_overwrite() {
    overwrite_full_disks(10);
}

#[test]
fn full_disks_keep_the_changes_of_a_window_that_does_not_fit() {
    overwrite_full_disks(u64::MAX);
}

/// Overwrites one key beyond the size of all disks, with a window of at most `changes`.
fn overwrite_full_disks(changes: u64) {
    let (logged, _guard) = Logged::warnings();
    let (mut cluster, leader) =
        led_with_history(HistoryLimits { changes, ..HistoryLimits::UNLIMITED });
    (1..=3).for_each(|node| cluster.disk(node).set_capacity(Some(DISK_BYTES)));
    overwrite_slowly(&mut cluster, leader, DISK_BYTES * 3 / 4);
    for _ in 0..20 {
        overwrite_slowly(&mut cluster, leader, 1 << 20);
        for node in 1..=3 {
            let bytes = replayable_bytes(&mut cluster, node);
            assert!(bytes >= DISK_BYTES / 2, "node {node} has {bytes} bytes");
        }
    }
    // What no member has is compacted, so that watches there get a final answer.
    cluster.await_state(leader, |state| state.feed().first_revision() > 200);
    assert!(figure(&mut cluster, leader, "history_cuts") > 3);
    assert_eq!(logged.count("the disk is short of space"), 3, "one warning per node");
}

/// Regression: while every write succeeded, the nodes logged each second that they rejected new
/// data, and that no member had all changes.
#[test]
fn node_warns_of_rejected_data_only_once_it_can_free_no_space() {
    let (logged, _guard) = Logged::warnings();
    let (mut cluster, leader) = led_with_history(HistoryLimits::UNLIMITED);
    (1..=3).for_each(|node| cluster.disk(node).set_capacity(Some(24 << 20)));
    overwrite_slowly(&mut cluster, leader, 40 << 20);
    assert!(cluster.now_us() < 60_000_000);
    assert_eq!(logged.count("the disk is full"), 0);
    assert_eq!(logged.count("is low on disk space"), 3, "one warning per node");
    assert_eq!(logged.count("no member has all changes"), 1);
    fill(&mut cluster, leader, 1);
    cluster.advance_seconds(2);
    assert!(logged.count("the disk is full") > 0);
}

/// Regression: a single node with a full disk lost most of its window in a clean restart, and had
/// announced that it would fetch that history from its peers.
#[test]
fn only_member_saves_its_window_before_a_shutdown_on_a_full_disk() {
    let (logged, _guard) = Logged::warnings();
    let mut cluster = Cluster::stopped([1]);
    cluster.settings.history = HistoryLimits::UNLIMITED;
    cluster.start_all();
    cluster.leader();
    for number in 0..4_000 {
        let put = Command::Put { key: format!("{number:0100}").into(), value: Bytes::new() };
        cluster.propose(1, Origin::NONE, &put);
    }
    cluster.await_state(1, |state| state.keys() == 4_000);
    cluster.disk(1).set_capacity(Some(24 << 20));
    fill(&mut cluster, 1, 0);
    cluster.advance_seconds(5);
    assert!(logged.count("checkpoints omit recent history") > 0);
    let window =
        |state: &State| (state.oldest_revision(), state.revision(), state.missing_history());
    let before = cluster.read(1, window);
    assert!(before.0 + 100 < before.1, "{before:?}");
    cluster.push(1, replica::Input::Stop);
    cluster.run_until(|cluster| cluster.node(1).is_stopped().then_some(()));
    cluster.restart(1);
    cluster.advance_seconds(3);
    assert_eq!(cluster.read(1, window), before);
    assert_eq!(logged.count("from its peers"), 0);
}

/// Regression: a full leader that could not hand over compacted the feed of the whole cluster.
#[test]
fn full_leader_leaves_the_feed_of_a_healthy_follower_alone() {
    let (mut cluster, leader) = with_feed(20);
    let (healthy, down) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    cluster.close_links(down);
    cluster.disk(leader).set_capacity(Some(cluster.disk(leader).used_bytes() + (4 << 20)));
    fill(&mut cluster, leader, 0);
    cluster.advance_seconds(8);
    let first = cluster.read(leader, |state| state.feed().run_after(ChangePosition::from(1)));
    assert_eq!(first, Err(RevisionError::Missing { revision: 2 }));
    assert_eq!(cluster.read(healthy, |state| state.feed().first_revision()), 1);
    await_rounds(&mut cluster, healthy, 20);

    cluster.disk(leader).set_capacity(None);
    cluster.advance_seconds(10);
    await_rounds(&mut cluster, leader, 20);
}

#[test]
fn full_leader_hands_over_instead_of_compacting_the_window_of_healthy_followers() {
    let (mut cluster, leader) = led_with_history(HistoryLimits::UNLIMITED);
    cluster.disk(leader).set_capacity(Some(16 << 20));
    let has_handed_over = (0..1_000).any(|_| {
        let request = cluster.propose(leader, Origin::NONE, &overwrite());
        cluster.answer(leader, request);
        cluster.advance(6);
        cluster.ready_leader().is_some_and(|id| id != leader)
    });
    assert!(has_handed_over);
    assert_eq!(cluster.read(leader % 3 + 1, |state| state.feed().window_from()), 1);
}

fn overwrite() -> Command {
    Command::Put { key: "key".into(), value: vec![7; 40_000].into() }
}

#[test]
fn follower_with_a_small_disk_rarely_fetches_what_it_must_drop_again() {
    let (mut cluster, leader) = with_feed(0);
    let follower = leader % 3 + 1;
    cluster.disk(follower).set_capacity(Some(DISK_BYTES));
    overwrite_slowly(&mut cluster, leader, DISK_BYTES * 5 / 4);
    let before = replayable_bytes(&mut cluster, follower);
    cluster.advance_seconds(40);
    let cuts = figure(&mut cluster, follower, "history_cuts");
    cluster.advance_seconds(30);
    assert!(figure(&mut cluster, follower, "history_cuts") <= cuts + 3);
    let after = replayable_bytes(&mut cluster, follower);
    assert!(after >= DISK_BYTES / 2, "the feed has shrunk from {before} to {after} bytes");
    assert_eq!(cluster.read(leader, |state| state.feed().first_revision()), 1);
    assert_eq!(cluster.read(follower, State::revision), cluster.read(leader, State::revision));
}

/// Regression: a lack of space cut the window without a warning, and `history_cuts` stayed 0.
#[test]
fn cut_of_the_window_for_lack_of_space_is_reported() {
    let (logged, _guard) = Logged::warnings();
    let mut cluster = Cluster::stopped([1]);
    cluster.settings.history = HistoryLimits::UNLIMITED;
    // Without a run to drop, only the window can free space.
    cluster.settings.tuning.run_changes = 1 << 20;
    cluster.start_all();
    cluster.leader();
    cluster.disk(1).set_capacity(Some(24 << 20));
    while cluster.read(1, State::oldest_revision) == 1 {
        put(&mut cluster, 1, 0);
        cluster.advance(6);
    }
    assert_eq!(logged.count("the leader compacts the window"), 1);
    assert!(figure(&mut cluster, 1, "history_cuts") > 0);
}

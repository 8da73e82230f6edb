//! Checkpoint contents, timing and speed, under load and at shutdown.

use bytes::Bytes;
use engine::format::checkpoint_path;
use protocol::MemberChange;
use raft::RoleKind;
use replica::{Answer, Input, MembersRequest};
use state::{Command, Origin, Outcome};
use tokio::sync::oneshot;

use crate::cluster::Cluster;
use crate::space::check_count;

const INTERVAL_BYTES: u64 = 4 << 20;

/// With keys of this size, a checkpoint is about twice as large as the log that wrote the keys.
const KEY_BYTES: usize = 4_000;

/// Puts long keys in batches of 20 until there are `count` keys.
fn fill(cluster: &mut Cluster, leader: u64, count: usize) {
    let first = cluster.node(leader).state().read().keys();
    for first in (first..count).step_by(20) {
        let propose = |number| {
            let key = Bytes::from(format!("{number:0KEY_BYTES$}"));
            cluster.propose(leader, Origin::NONE, &Command::Put { key, value: Bytes::new() })
        };
        let requests: Vec<u64> = (first..count.min(first + 20)).map(propose).collect();
        for request in requests {
            let answer = cluster.answer(leader, request);
            assert!(matches!(answer, Answer::Outcome(Outcome::Put { .. })), "{answer:?}");
        }
    }
}

/// Returns a cluster with `count` keys on every node, and one of its followers.
fn follower_with_keys(count: usize) -> (Cluster, u64) {
    let (mut cluster, leader) = Cluster::led_with_interval(INTERVAL_BYTES);
    fill(&mut cluster, leader, count);
    check_count(&mut cluster, count);
    (cluster, leader % 3 + 1)
}

/// Puts keys until the leader writes a checkpoint.
fn fill_until_checkpoint(cluster: &mut Cluster, leader: u64) {
    let is_begun = |count: &usize| {
        fill(cluster, leader, *count);
        cluster.node(leader).engine().status().checkpoint_in_progress
    };
    (20..2_000).step_by(20).find(is_begun).expect("a checkpoint starts within two intervals");
}

fn newest_checkpoint(cluster: &mut Cluster, id: u64) -> Option<u64> {
    cluster.node(id).engine().checkpoints().first().map(|info| info.at.index)
}

/// Runs until the condition holds, and returns the elapsed milliseconds.
fn time_until(cluster: &mut Cluster, mut is_so: impl FnMut(&mut Cluster) -> bool) -> u64 {
    let mut ms = 0;
    cluster.run_until(|cluster| {
        ms += 1;
        is_so(cluster).then_some(ms)
    })
}

fn stop(cluster: &mut Cluster, id: u64) -> u64 {
    cluster.push(id, Input::Stop);
    time_until(cluster, |cluster| cluster.node(id).is_stopped())
}

#[test]
fn shutdown_checkpoint_leaves_nothing_to_replay() {
    let (mut cluster, follower) = follower_with_keys(200);
    assert_eq!(newest_checkpoint(&mut cluster, follower), None);
    let applied = cluster.node(follower).raft().applied_index();
    stop(&mut cluster, follower);
    assert_eq!(newest_checkpoint(&mut cluster, follower), Some(applied.0));
    cluster.restart(follower);
    assert_eq!(cluster.node(follower).state().read().keys(), 200);
}

/// Regression: a quiet node that had lost its older checkpoint stayed without a fallback.
#[test]
fn lost_checkpoint_is_replaced_after_a_restart() {
    let (mut cluster, leader) = Cluster::led_with_short_logs();
    let follower = leader % 3 + 1;
    let has_purged = |count: &usize| {
        fill(&mut cluster, leader, *count);
        cluster.node(follower).engine().status().log_start.index > 20
    };
    (20..4_000).step_by(20).find(has_purged).expect("the follower takes checkpoints");
    stop(&mut cluster, follower);
    cluster.restart(follower);
    let &[newest, older] = cluster.node(follower).engine().checkpoints() else { panic!() };
    cluster.disk(follower).remove_file(&checkpoint_path(older.at.index));
    cluster.restart(follower);
    assert_eq!(cluster.node(follower).engine().checkpoints(), [newest]);
    cluster.put(leader);
    time_until(&mut cluster, |it| it.node(follower).engine().checkpoints().len() == 2);
}

/// A partitioned leader appends a membership change and takes a checkpoint. The next leader
/// truncates the change, so the node must fall back to the membership in its checkpoint.
#[test]
fn checkpoint_omits_an_uncommitted_membership() {
    for removes_leader in [false, true] {
        let (mut cluster, leader) = Cluster::led_with_interval(INTERVAL_BYTES);
        fill(&mut cluster, leader, 200);
        let committed = cluster.node(leader).raft().membership().clone();
        cluster.isolate(leader);
        let node = if removes_leader { leader } else { leader % 3 + 1 };
        cluster.ask(leader, MembersRequest::Change(MemberChange::Remove { node }));
        time_until(&mut cluster, |it| it.node(leader).raft().role() != RoleKind::Leader);
        cluster.leader();
        assert_eq!(newest_checkpoint(&mut cluster, leader), None);
        stop(&mut cluster, leader);
        let applied = cluster.node(leader).raft().applied_index();
        assert_eq!(newest_checkpoint(&mut cluster, leader), Some(applied.0));

        cluster.restart(leader);
        let raft = cluster.node(leader).raft();
        assert_ne!(raft.membership(), &committed, "the log holds the removal of node {node}");
        assert_eq!(raft.membership_at(applied), Some(&committed), "removal of node {node}");
        cluster.assert_converges();
        assert_eq!(cluster.node(leader).raft().membership(), &committed, "removal of node {node}");
    }
}

/// A node with a short log takes no checkpoint at shutdown. Two checkpoints in quick succession
/// would purge the entries that a slightly lagging peer still needs.
#[test]
fn shutdown_skips_the_checkpoint_for_a_short_log() {
    let (mut cluster, leader) = Cluster::led_with_interval(INTERVAL_BYTES);
    fill(&mut cluster, leader, 20);
    stop(&mut cluster, leader);
    assert_eq!(newest_checkpoint(&mut cluster, leader), None);
}

#[test]
fn background_checkpoint_is_rate_limited() {
    let (mut cluster, leader) = Cluster::led_with_interval(INTERVAL_BYTES);
    fill_until_checkpoint(&mut cluster, leader);
    let mut rests = 0;
    let ms = time_until(&mut cluster, |cluster| {
        rests += u64::from(!cluster.is_busy(leader));
        newest_checkpoint(cluster, leader).is_some()
    });
    assert!((300..1_000).contains(&ms) && rests > ms / 2, "{rests} rests in {ms} ms");
}

/// Regression: shutdown aborted the running checkpoint, so the next start replayed a whole interval
/// of log.
#[test]
fn shutdown_lifts_the_checkpoint_rate_limit() {
    let (mut cluster, leader) = Cluster::led_with_interval(INTERVAL_BYTES);
    fill_until_checkpoint(&mut cluster, leader);
    let ms = stop(&mut cluster, leader);
    assert_eq!(cluster.node(leader).engine().checkpoints().len(), 1);
    assert!(ms < 200, "{ms} ms");
}

#[test]
fn node_serves_during_its_last_checkpoint_and_stops_under_load() {
    let (mut cluster, follower) = follower_with_keys(200);
    cluster.relay();
    cluster.push(follower, Input::Stop);
    let mut requests = Vec::new();
    let ms = time_until(&mut cluster, |cluster| {
        let put = Command::Put { key: Bytes::from_static(b"key"), value: vec![7; 100_000].into() };
        requests.push(cluster.propose(follower, Origin::NONE, &put));
        cluster.node(follower).is_stopped()
    });
    assert!(ms < 1_000, "{ms} ms");
    assert!(matches!(cluster.answer(follower, requests[0]), Answer::Outcome(Outcome::Put { .. })));
}

/// Regression: a stopping leader kept leading for up to five seconds during an unthrottled
/// checkpoint, which slowed all clients.
#[test]
fn stopping_leader_transfers_leadership_before_its_last_checkpoint() {
    let (mut cluster, leader) = Cluster::led_with_interval(INTERVAL_BYTES);
    fill(&mut cluster, leader, 200);
    check_count(&mut cluster, 200);
    cluster.push(leader, Input::Stop);
    cluster.run_until(|cluster| cluster.ready_leader().filter(|next| *next != leader));
    assert_eq!(newest_checkpoint(&mut cluster, leader), None);
    time_until(&mut cluster, |cluster| cluster.node(leader).is_stopped());
    assert!(newest_checkpoint(&mut cluster, leader).is_some());
}

#[test]
fn node_is_not_ready_during_its_last_checkpoint() {
    let (mut cluster, leader) = Cluster::led_with_interval(INTERVAL_BYTES);
    fill(&mut cluster, leader, 200);
    let mut failed_checks = |inputs: Vec<Input>| {
        let (to, mut report) = oneshot::channel();
        cluster.inputs(leader).extend(inputs);
        cluster.push(leader, Input::Report(to));
        let checks = cluster.run_until(|_| report.try_recv().ok()).checks;
        checks.into_iter().filter_map(|check| check.problem).collect::<Vec<_>>()
    };
    assert_eq!(failed_checks(Vec::new()), [""; 0]);
    assert_eq!(failed_checks(vec![Input::Stop])[0], "this node is shutting down");
    assert_eq!(newest_checkpoint(&mut cluster, leader), None);
}

#[test]
fn shutdown_abandons_its_checkpoint_after_five_seconds() {
    let (mut cluster, follower) = follower_with_keys(200);
    cluster.run_until(|cluster| cluster.node(follower).engine().is_idle().then_some(()));
    cluster.disk(follower).stall(6_000_000);
    let ms = stop(&mut cluster, follower);
    assert!((5_000..5_100).contains(&ms), "{ms} ms");
    assert_eq!(newest_checkpoint(&mut cluster, follower), None);
    cluster.restart(follower);
    check_count(&mut cluster, 200);
}

//! Checkpoint contents, timing and speed, under load and at shutdown.

use std::collections::BTreeMap;

use bytes::Bytes;
use engine::format::checkpoint_path;
use protocol::{Lifetime, MemberChange, Operation};
use raft::RoleKind;
use replica::{Answer, Input, MembersRequest};
use state::fuzzing::generator::Random;
use state::{Command, Origin, Outcome, SUPPORTED_LEVEL, encode_operations};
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

/// The number of keys from which [`costs_of`] counts.
const LOADED_KEYS: u64 = 20_000;

/// What the checkpoints of one node cost under a steady load.
#[derive(Debug)]
struct Costs {
    /// The keys that they encode per 100 writes.
    encoded_keys: u64,
    /// The most writes that a crash would replay, per 100 keys.
    replayed_writes: u64,
    /// The log between the last two checkpoints.
    interval_bytes: u64,
}

/// Measures three checkpoint intervals of the commands that `write` returns for 0, 1, 2 and so on.
/// The configured interval is too short to matter.
fn costs_of(disk_bytes: u64, mut write: impl FnMut(u64) -> Command) -> Costs {
    let mut cluster = Cluster::stopped([1]);
    let settings = &mut cluster.settings;
    (settings.checkpoint_interval_bytes, settings.disk_bytes) = (256 << 10, disk_bytes);
    // As in a large store, the history is a negligible part of a checkpoint.
    settings.tuning.run_changes = 256;
    cluster.start_all();
    cluster.await_state(1, |state| state.level() == SUPPORTED_LEVEL);
    // The writes and the keys up to each applied index, and up to each measured checkpoint.
    let (mut applied, mut checkpoints) = (BTreeMap::new(), Vec::new());
    let (mut writes, mut replayed_writes, mut interval_bytes) = (0, 0, 0);
    while checkpoints.len() < 4 {
        let propose = |number| cluster.propose(1, Origin::NONE, &write(number));
        for request in (writes..writes + 200).map(propose).collect::<Vec<_>>() {
            cluster.answer(1, request);
        }
        writes += 200;
        let (index, keys) = cluster.read(1, |state| (state.applied_index(), state.keys() as u64));
        applied.insert(index, (writes, keys));
        let newest = newest_checkpoint(&mut cluster, 1).unwrap_or(0);
        let (_, &saved) = applied.range(newest..).next().expect("a checkpoint is applied");
        if saved.0 >= LOADED_KEYS {
            checkpoints.push(saved);
            checkpoints.dedup();
            replayed_writes = replayed_writes.max(100 * (writes - saved.0) / keys);
            let engine = cluster.node(1).engine();
            let &[newest, older, ..] = engine.checkpoints() else { panic!("too few checkpoints") };
            interval_bytes =
                engine.log_bytes_after(older.at.index) - engine.log_bytes_after(newest.at.index);
        }
    }
    let encoded: u64 = checkpoints[1..].iter().map(|(_, keys)| keys).sum();
    let encoded_keys = 100 * encoded / (checkpoints[3].0 - checkpoints[0].0);
    Costs { encoded_keys, replayed_writes, interval_bytes }
}

/// Returns a load that writes each key once, and then overwrites random keys.
fn random_puts() -> impl FnMut(u64) -> Command {
    let mut random = Random::new(1);
    move |number| {
        let key = if number < LOADED_KEYS { number } else { random.below(LOADED_KEYS) };
        Command::Put { key: format!("bench/{key:018}").into(), value: value(&mut random) }
    }
}

/// Returns 256 bytes with a random checksum.
fn value(random: &mut Random) -> Bytes {
    random.draw().to_le_bytes().repeat(32).into()
}

#[test]
fn put_of_a_large_value_encodes_few_keys_and_keeps_the_replay_short() {
    let costs = costs_of(u64::MAX, random_puts());
    assert!(costs.encoded_keys <= 250 && costs.replayed_writes <= 65, "{costs:?}");
}

#[test]
fn append_of_a_large_value_encodes_few_keys() {
    let mut random = Random::new(1);
    let costs = costs_of(u64::MAX, |_| {
        let record = Operation::put_numbered(Lifetime::Endless, "orders/", value(&mut random));
        Command::Transaction { operations: encode_operations(&[record]) }
    });
    assert!(costs.encoded_keys <= 450, "{costs:?}");
}

#[test]
fn large_values_extend_the_interval_to_an_eighth_of_the_disk() {
    let costs = costs_of(16 << 20, random_puts());
    // A checkpoint starts between two batches of writes.
    assert!(costs.interval_bytes.abs_diff(2 << 20) < 200 << 10, "{costs:?}");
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
        let node = if removes_leader { leader } else { leader % 3 + 1 };
        cluster.ask(leader, MembersRequest::Change(MemberChange::Remove { node }));
        cluster.run_until(|it| (it.node(leader).raft().membership() != &committed).then_some(()));
        cluster.isolate(leader);
        (1..=3).for_each(|id| drop(cluster.hold_back(id, |_| true)));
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

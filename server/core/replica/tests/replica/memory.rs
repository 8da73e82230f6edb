//! Nodes whose keys approach their memory limit.

use bytes::Bytes;
use protocol::{ErrorCode, Operation};
use replica::peer_message::{MemoryReport, PeerMessage};
use replica::{Answer, Input, MemoryLimits, MemorySample, ReplicaError};
use state::{Command, HISTORY_LEVEL, Origin, Outcome, State, encode_operations};

use crate::cluster::Cluster;

const LIMITS: MemoryLimits = MemoryLimits::new(256 << 10);

fn key(number: u32) -> Bytes {
    Bytes::from(format!("{number:0500}"))
}

/// Returns whether the leader accepted the put.
fn put(cluster: &mut Cluster, leader: u64, number: u32) -> bool {
    let command = Command::Put { key: key(number), value: Bytes::new() };
    let Answer::Error(error) = cluster.execute(leader, &command) else { return true };
    assert_eq!(error.code, ErrorCode::ResourceExhausted, "{error:?}");
    assert!(error.message.contains("--memory-max"), "{error:?}");
    false
}

#[test]
fn leader_near_its_limit_rejects_new_keys_until_keys_are_deleted() {
    let (mut cluster, leader) = Cluster::led_with(|settings| settings.memory = LIMITS);
    let accepted = (0..2_000).find(|number| !put(&mut cluster, leader, *number)).unwrap();
    assert!(accepted > 150, "{accepted}");
    let delete = Command::DeleteRange { start: key(0), end: Some(key(accepted)) };
    let request = cluster.propose_freeing(leader, &delete);
    assert!(matches!(cluster.answer(leader, request), Answer::Outcome(Outcome::Deleted { .. })));
    cluster.run_until(|cluster| put(cluster, leader, 0).then_some(()));
    let state = cluster.node(leader).state();
    let is_compacted = || state.read().memory_bytes().total() <= LIMITS.state_bytes_max();
    cluster.run_until(|_| is_compacted().then_some(()));
}

/// Reports that a node has `limits`, and that its process uses `extra_bytes` besides its state.
fn measure(cluster: &mut Cluster, id: u64, limits: MemoryLimits, extra_bytes: u64) {
    let resident_bytes = cluster.read(id, State::memory_bytes).total() + extra_bytes;
    cluster.push(id, Input::Memory(MemorySample::idle(limits, resident_bytes)));
    cluster.advance_seconds(1);
}

/// Writes keys of 4,000 bytes until the leader refuses one. Returns its reason, and the MiB of
/// keys.
fn fill(cluster: &mut Cluster, leader: u64) -> (String, u64) {
    let first = cluster.read(leader, State::keys);
    for batch in (first..first + 40_000).step_by(25) {
        let put = |number| Operation::put(format!("{number:04000}"), "");
        let puts: Vec<_> = (batch..batch + 25).map(put).collect();
        let command = Command::Transaction { operations: encode_operations(&puts) };
        if let Answer::Error(error) = cluster.execute(leader, &command) {
            return (error.message, cluster.read(leader, State::memory_bytes).keys >> 20);
        }
        cluster.advance(60);
    }
    panic!("the leader refuses nothing");
}

/// Regression: the limit applied to an estimate, and the kernel killed a node that used more. A
/// changed limit had no effect until a restart.
#[test]
fn leader_refuses_keys_when_its_resident_size_fills_its_current_limit() {
    let (mut cluster, leader) = Cluster::led();
    measure(&mut cluster, leader, MemoryLimits::new(256 << 20), 150 << 20);
    let (reason, mib) = fill(&mut cluster, leader);
    assert!(reason.contains("on the leader") && mib == 10, "{mib} MiB: {reason}");
    measure(&mut cluster, leader, MemoryLimits::new(288 << 20), 170 << 20);
    let (_, mib) = fill(&mut cluster, leader);
    assert!(mib >= 17, "{mib} MiB");
}

/// Regression: only the leader's limit refused writes, so a follower with less memory was killed.
/// Later, stopping that follower lifted its limit, so it was killed whenever it caught up.
#[test]
fn leader_refuses_keys_until_a_full_follower_has_more_memory() {
    let (mut cluster, leader) = Cluster::led();
    let follower = leader % 3 + 1;
    measure(&mut cluster, follower, MemoryLimits::new(256 << 20), 150 << 20);
    let (reason, mib) = fill(&mut cluster, leader);
    assert!(reason.contains(&format!("on node {follower}")) && mib == 10, "{mib} MiB: {reason}");
    cluster.close_links(follower);
    cluster.advance_seconds(1);
    assert!(!put(&mut cluster, leader, 0));
    measure(&mut cluster, follower, MemoryLimits::new(512 << 20), 150 << 20);
    cluster.reconnect(follower);
    cluster.advance_seconds(1);
    assert!(put(&mut cluster, leader, 0));
}

#[test]
fn lagging_follower_with_room_does_not_stop_the_writes() {
    let (mut cluster, leader) = Cluster::led();
    let follower = leader % 3 + 1;
    measure(&mut cluster, leader, MemoryLimits::new(256 << 20), 150 << 20);
    fill(&mut cluster, leader);
    measure(&mut cluster, leader, MemoryLimits::new(256 << 20), 0);
    let report = MemoryReport { used_bytes: 0, bytes_max: 8 << 20 };
    cluster.deliver(follower, leader, PeerMessage::Memory(report));
    cluster.advance_seconds(1);
    assert!(put(&mut cluster, leader, 0));
}

/// Regression: every node moved the deleted keys into the history before the leader compacted it,
/// which doubled their memory.
#[test]
fn delete_of_all_keys_of_a_full_cluster_is_purged_only_as_fast_as_it_is_freed() {
    const TURN_KEYS: u64 = 64;
    let (mut cluster, leader) = Cluster::led_with(|settings| {
        settings.memory = MemoryLimits::new(1 << 20);
        settings.tuning.turn_keys = TURN_KEYS;
    });
    cluster.await_state(leader, |state| state.level() >= HISTORY_LEVEL);
    for batch in 0.. {
        let puts: Vec<_> = (0..100).map(|at| Operation::put(format!("{batch}/{at}"), "")).collect();
        let fill = Command::Transaction { operations: encode_operations(&puts) };
        if let Answer::Error(error) = cluster.execute(leader, &fill) {
            assert_eq!(error.code, ErrorCode::ResourceExhausted, "{error:?}");
            break;
        }
    }
    for id in 1..=3 {
        cluster.await_state(id, |state| state.retained().unwrap().changes == 0);
    }
    let keys = cluster.read(leader, State::keys) as u64;
    assert!(keys > 40 * TURN_KEYS, "{keys}");

    cluster.propose_freeing(leader, &Command::DeleteRange { start: "0".into(), end: None });
    let is_freed = |state: &State| {
        // The history counts a position for each unpurged key, which takes no memory yet.
        let changes = state.retained().unwrap().changes - state.unpurged();
        assert!(changes <= 9 * TURN_KEYS, "{changes} changes for {keys} keys");
        state.keys() == 0 && state.unpurged() + changes == 0
    };
    cluster.run_until(|cluster| {
        ((1..=3).filter(|id| cluster.read(*id, is_freed)).count() == 3).then_some(())
    });
    cluster.assert_converges();
}

/// Regression: a follower that caught up applied the writes after a large delete while it still
/// purged the deleted keys. The new keys could not reuse their memory, and the kernel killed it.
#[test]
fn follower_frees_deleted_keys_before_it_applies_the_writes_that_reuse_their_memory() {
    let limits = MemoryLimits::new(1 << 20);
    let (mut cluster, leader) = Cluster::led_with(|settings| {
        (settings.memory, settings.tuning.turn_keys) = (limits, 64);
    });
    cluster.await_state(leader, |state| state.level() >= HISTORY_LEVEL);
    for first in (0..).step_by(100) {
        if matches!(cluster.execute(leader, &put_all(first..first + 100)), Answer::Error(_)) {
            break;
        }
    }
    let follower = leader % 3 + 1;
    cluster.await_state(follower, |state| state.retained().unwrap().changes == 0);
    cluster.isolate(follower);
    cluster.propose_freeing(leader, &Command::DeleteRange { start: "key/".into(), end: None });
    cluster.await_state(leader, |state| state.keys() == 0 && state.unpurged() == 0);
    cluster.advance_seconds(2);
    (0..400).for_each(|number| assert!(put(&mut cluster, leader, number)));

    cluster.reconnect(follower);
    cluster.await_state(follower, |state| {
        // The headroom holds 30 of these keys, and one turn applies up to 64.
        let is_purging = state.unpurged() > 0;
        assert!(!is_purging || state.keys() < 120, "{} keys during the purge", state.keys());
        state.keys() == 400 && !is_purging
    });
}

/// The state may use 2 MiB, and the copies of a checkpoint another 512 KiB.
const COPY_LIMITS: MemoryLimits = MemoryLimits::new(4 << 20);

fn put_all(numbers: impl Iterator<Item = u32>) -> Command {
    let puts: Vec<_> = numbers.map(|it| Operation::put(format!("key/{it:05}"), "")).collect();
    Command::Transaction { operations: encode_operations(&puts) }
}

/// Writes 40 kB of log, and adds nothing to the state.
fn pad(cluster: &mut Cluster, leader: u64) {
    assert!(crate::space::put(cluster, leader, 0));
}

/// Returns a cluster with this many thousands of small keys, and its leader. A thousand take about
/// 120 KiB.
fn with_small_keys(thousands: u32) -> (Cluster, u64) {
    let (mut cluster, leader) = Cluster::led_with(|settings| {
        (settings.memory, settings.checkpoint_interval_bytes) = (COPY_LIMITS, 1 << 20);
    });
    cluster.await_state(leader, |state| state.level() >= state::FEED_LEVEL);
    for first in (0..thousands).map(|it| it * 1_000) {
        let answer = cluster.execute(leader, &put_all(first..first + 1_000));
        assert!(matches!(answer, Answer::Outcome(_)), "{answer:?}");
    }
    let revision = cluster.read(leader, State::revision);
    cluster.propose_freeing(leader, &Command::Compact { revision, by_leader: false });
    (1..=3).for_each(|id| cluster.await_state(id, |it| it.oldest_revision() >= revision));
    (cluster, leader)
}

/// Isolates a follower until it needs a snapshot, and returns it.
fn leave_behind(cluster: &mut Cluster, leader: u64) -> u64 {
    let follower = leader % 3 + 1;
    cluster.isolate(follower);
    let needed = cluster.node(follower).raft().last_index();
    while cluster.node(leader).raft().log_start().index <= needed {
        pad(cluster, leader);
    }
    follower
}

fn await_catch_up(cluster: &mut Cluster, leader: u64, follower: u64) {
    let revision = cluster.read(leader, State::revision);
    cluster.await_state(follower, |state| state.revision() >= revision);
}

/// Regression: the follower built a second state beside its own, far beyond its memory limit.
#[test]
fn follower_discards_its_state_if_two_do_not_fit_in_memory() {
    let (mut cluster, leader) = with_small_keys(12);
    let follower = leave_behind(&mut cluster, leader);
    let revision = cluster.read(follower, State::revision);
    cluster.reconnect(follower);
    let ended = cluster.run_until(|cluster| {
        assert_eq!(cluster.read(follower, State::revision), revision, "it had two states");
        cluster.node(follower).ended().err()
    });
    assert!(matches!(ended, ReplicaError::Discarding), "{ended}");
    cluster.restart(follower);
    await_catch_up(&mut cluster, leader, follower);
    assert!(cluster.node(follower).ended().is_ok());
}

#[test]
fn follower_keeps_its_state_if_two_fit_in_memory() {
    let (mut cluster, leader) = with_small_keys(4);
    let follower = leave_behind(&mut cluster, leader);
    cluster.reconnect(follower);
    await_catch_up(&mut cluster, leader, follower);
    assert_eq!(cluster.node(follower).outbox().installs_begun(), 1);
}

#[test]
fn follower_that_the_quorum_needs_installs_a_snapshot_beyond_its_memory_limit() {
    let (mut cluster, leader) = with_small_keys(12);
    let follower = leave_behind(&mut cluster, leader);
    cluster.isolate(follower % 3 + 1);
    cluster.reconnect(follower);
    await_catch_up(&mut cluster, leader, follower);
    assert!(cluster.node(follower).ended().is_ok());
    assert_eq!(cluster.node(follower).outbox().installs_begun(), 3);
}

/// Regression: writes during a checkpoint copied the index, whatever memory was left.
#[test]
fn applying_waits_for_a_checkpoint_whose_copies_fill_the_free_memory() {
    let (mut cluster, leader) = with_small_keys(15);
    // The leader's worker stops, so its next checkpoint keeps the whole view.
    let jobs = cluster.node(leader).take_jobs();
    while cluster.read(leader, State::copied_bytes) == 0 {
        pad(&mut cluster, leader);
    }
    let free_bytes = COPY_LIMITS.state_bytes_max() + (512 << 10)
        - cluster.read(leader, |state| state.memory_bytes().keys);
    // Each write is an entry of its own, and copies another leaf.
    let mut last = 0;
    for number in (0..15_000).step_by(50) {
        last = cluster.propose(leader, Origin::NONE, &put_all(number..=number));
        cluster.step();
    }
    cluster.advance(100);
    let copied_bytes = cluster.read(leader, State::copied_bytes);
    assert!((free_bytes / 4..free_bytes).contains(&copied_bytes), "{copied_bytes} of {free_bytes}");
    cluster.resume_jobs(jobs);
    assert!(matches!(cluster.answer(leader, last), Answer::Outcome(_)));
    cluster.await_state(leader, |state| state.copied_bytes() == 0);
}

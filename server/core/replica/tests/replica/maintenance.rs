//! A turn runs the maintenance only when it is due, and due work does not wait for a tick.

use bytes::Bytes;
use engine::disk::simulated::SimFaults;
use protocol::Operation;
use replica::{Answer, Input};
use state::{Command, Origin, Outcome, SUPPORTED_LEVEL, State, encode_operations};

use crate::cluster::Cluster;

/// Returns an idle cluster whose disks take no time, and its leader.
fn settled(checkpoint_interval_bytes: u64) -> (Cluster, u64) {
    let (mut cluster, leader) = Cluster::led_with(|settings| {
        settings.tuning.turn_keys = 8;
        settings.checkpoint_interval_bytes = checkpoint_interval_bytes;
    });
    cluster.await_state(leader, |state| state.level() == SUPPORTED_LEVEL);
    let (write_us, read_us, sync_us, other_us) = (0..=0, 0..=0, 0..=0, 0..=0);
    let faults = SimFaults { write_us, read_us, sync_us, other_us, ..SimFaults::none() };
    (1..=3).for_each(|id| cluster.disk(id).set_faults(faults.clone()));
    cluster.advance(500);
    (cluster, leader)
}

/// Runs `count` turns on each node without advancing the time, so that no tick occurs. Returns how
/// many of them ran the maintenance.
fn turns_without_tick(cluster: &mut Cluster, count: usize) -> usize {
    let turn = |_| {
        cluster.step_by(0).expect("no fault is injected");
        cluster.nodes().filter(|node| node.has_maintained()).count()
    };
    (0..count).map(turn).sum()
}

#[test]
fn puts_and_reads_through_any_node_run_no_maintenance() {
    let (mut cluster, leader) = settled(1 << 30);
    cluster.relay();
    let revision = cluster.read(leader, State::revision);
    for id in 1..=3 {
        let reply_to = cluster.reply_to();
        cluster.put(id);
        cluster.push(id, Input::Read(reply_to));
    }
    assert_eq!(turns_without_tick(&mut cluster, 20), 0);
    assert!((1..=3).all(|id| cluster.read(id, State::revision) == revision + 3));
}

#[test]
fn other_input_runs_the_maintenance_once() {
    let (mut cluster, leader) = settled(1 << 30);
    cluster.push(leader, Input::JobFinished);
    assert_eq!(turns_without_tick(&mut cluster, 5), 1);
}

#[test]
fn purge_begins_without_a_tick() {
    const KEYS: u64 = 500;
    let (mut cluster, leader) = settled(1 << 30);
    let puts: Vec<_> = (0..KEYS).map(|number| Operation::put(format!("{number}"), "")).collect();
    cluster.execute(leader, &Command::Transaction { operations: encode_operations(&puts) });
    cluster.advance(500);
    let delete = Command::DeleteRange { start: "0".into(), end: Some(Bytes::from_static(b"a")) };
    let request = cluster.propose(leader, Origin::NONE, &delete);
    turns_without_tick(&mut cluster, 20);
    assert!((1..=3).all(|id| (1..KEYS).contains(&cluster.read(id, State::unpurged))));
    let answer = cluster.answer(leader, request);
    assert!(matches!(answer, Answer::Outcome(Outcome::Deleted { deleted: KEYS, .. })));
}

#[test]
fn log_gets_new_files_without_a_tick() {
    let (mut cluster, leader) = settled(1 << 30);
    let (slots, revision) = {
        let node = cluster.node(leader);
        (node.engine().status().slots as u64, node.state().read().revision())
    };
    // The values fill all preallocated log files twice.
    let count = 2 * slots * cluster.settings.engine.slot_bytes / (16 << 10);
    let put = Command::Put { key: "key".into(), value: vec![7; 16 << 10].into() };
    for _ in 0..count {
        cluster.propose(leader, Origin::NONE, &put);
        turns_without_tick(&mut cluster, 8);
    }
    assert_eq!(cluster.read(leader, State::revision), revision + count);
}

#[test]
fn checkpoint_completes_without_a_tick_and_then_runs_the_maintenance() {
    let (mut cluster, leader) = settled(32 << 10);
    let newest = |it: &mut Cluster| it.node(leader).engine().checkpoints().first().map(|it| it.at);
    let before = newest(&mut cluster);
    let put = Command::Put { key: "key".into(), value: vec![7; 100 << 10].into() };
    cluster.propose(leader, Origin::NONE, &put);
    let is_durable = |_| {
        turns_without_tick(&mut cluster, 1);
        newest(&mut cluster) > before
    };
    assert!((0..100).any(is_durable));
    turns_without_tick(&mut cluster, 1);
    assert!(cluster.node(leader).has_maintained());
}

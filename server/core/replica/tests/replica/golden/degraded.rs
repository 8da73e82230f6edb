//! Opens the cluster of every release under adverse conditions. Each node must end with the
//! contents that the cluster has without them, which other tests compare with the manifests.

use bytes::Bytes;
use protocol::{Batch, LogStatus};
use raft::RecoveryId;
use replica::membership::LocalMembership;
use replica::simulated::Recorder;
use state::{BatchRead, Command, LEVEL_MIN, LOG_KEYS, Origin, Outcome, SUPPORTED_LEVEL, State};

use super::contents::Set;
use crate::cluster::Cluster;

macro_rules! clusters {
    ($($module:ident: $archive:literal,)+) => {$(
        mod $module {
            #[test]
            fn opens_with_a_member_down_with_an_empty_follower_and_on_full_disks() {
                super::check($archive);
            }
        }
    )+};
}

clusters! {
    plain_of_0_1_0: "6152b35/plain",
    changed_of_0_1_0: "6152b35/changed",
    changed_with_history: "d982105/changed",
    data_of_0_1_1: "9c3d1a1/data",
    data_of_0_1_3: "2b420b19/data",
    apis_of_0_1_3: "2b420b19/apis/data",
    data_of_0_1_4: "da75c5be/data",
    apis_of_0_1_4: "da75c5be/apis/data",
    settings_of_0_1_4: "da75c5be/settings/data",
    data_of_0_1_5: "09089c1c/data",
    apis_of_0_1_5: "09089c1c/apis/data",
    settings_of_0_1_5: "09089c1c/settings/data",
    logs_of_0_1_5: "09089c1c/logs/data",
    data_of_0_1_6: "ae369e1f/data",
    apis_of_0_1_6: "ae369e1f/apis/data",
    settings_of_0_1_6: "ae369e1f/settings/data",
    logs_of_0_1_6: "ae369e1f/logs/data",
    named_logs_of_0_1_6: "ae369e1f/named-logs/data",
}

/// The position, the time and the value of a message.
type Message = (u64, u64, Bytes);

/// The current state of a node. The reserved keys have its users and znodes.
#[derive(PartialEq)]
struct Current {
    /// `None` with logs, whose conversion takes revisions.
    revision: Option<u64>,
    items: Vec<(Bytes, Bytes, [u64; 3])>,
    logs: Vec<(LogStatus, Vec<Message>)>,
    sessions: Vec<(u64, u64, u64)>,
    locks: usize,
    lock_waits: usize,
    consumers: Vec<(Vec<u8>, u64)>,
}

/// What the cluster has if all members start together.
struct Expected {
    current: Current,
    oldest_revision: u64,
}

fn check(archive: &str) {
    let Some(set) = Set::unpack(archive) else { return };
    let mut nodes = Cluster::of(&set);
    nodes.start_all();
    let leader = await_level(&mut nodes, SUPPORTED_LEVEL);
    let oldest_revision = nodes.read(leader, State::oldest_revision);
    let expected = Expected { current: current(&mut nodes, leader), oldest_revision };
    assert!(!expected.current.items.is_empty());
    for absent in nodes.ids() {
        check_member_down(&set, absent, &expected);
    }
    check_empty_follower(&set, &expected);
    check_full_disks(&set, &expected);
}

/// The quorum reaches the minimum level and serves. The rest follows when the member returns.
fn check_member_down(set: &Set, absent: u64, expected: &Expected) {
    let mut nodes = Cluster::of(set);
    for id in nodes.ids().into_iter().filter(|id| *id != absent) {
        nodes.start(id, Recorder::default());
    }
    nodes.reconnect_all();
    let leader = await_level(&mut nodes, LEVEL_MIN);
    assert_whole(&mut nodes, expected, "with a member down");
    let (key, value) = (Bytes::from("new"), Bytes::from(vec![7; 1_000]));
    let revision = nodes.read(leader, State::revision) + 1;
    let put = nodes.outcome(leader, Origin::NONE, &Command::Put { key, value });
    assert_eq!(put, Outcome::Put { revision });
    nodes.start(absent, Recorder::default());
    nodes.reconnect(absent);
    await_level(&mut nodes, SUPPORTED_LEVEL);
    assert!(current(&mut nodes, absent) == current(&mut nodes, leader));
}

/// The leader has only the checkpoints of the old release when the follower needs a snapshot.
fn check_empty_follower(set: &Set, expected: &Expected) {
    let mut nodes = Cluster::of(set);
    nodes.settings.checkpoint_interval_bytes = 1 << 30;
    nodes.settings.tuning.snapshot_lag_bytes_min = 0;
    let follower = nodes.ids()[0];
    let mut engine = nodes.settings.open(follower, nodes.disk(follower)).0.engine;
    let stored = LocalMembership::decode(&engine.meta().application).expect("it is a member");
    let record = LocalMembership { doubt: Some(RecoveryId(7)), is_discarding: true, ..stored };
    engine.set_application_meta(record.encode()).expect("no fault is injected");
    nodes.disk(follower).crash_drop_all();
    nodes.start_all();
    await_level(&mut nodes, SUPPORTED_LEVEL);
    assert!(nodes.snapshots_sent() > 0);
    assert_whole(&mut nodes, expected, "after a snapshot");
    nodes.restart(follower);
    nodes.catch_up();
    assert_whole(&mut nodes, expected, "after a snapshot and a restart");
}

/// No disk has a free byte. The cluster may give up history, but must accept deletes.
fn check_full_disks(set: &Set, expected: &Expected) {
    let mut nodes = Cluster::of(set);
    for id in nodes.ids() {
        nodes.disk(id).set_capacity(Some(nodes.disk(id).used_bytes()));
    }
    nodes.start_all();
    let leader = await_level(&mut nodes, SUPPORTED_LEVEL);
    for id in nodes.ids() {
        assert!(current(&mut nodes, id) == expected.current, "node {id} on a full disk");
    }
    let (key, ..) = expected.current.items[0].clone();
    let request = nodes.propose_freeing(leader, &Command::Delete { key: key.clone() });
    let answer = nodes.answer(leader, request);
    assert!(nodes.read(leader, |state| state.get(&key).is_none()), "{answer:?}");
}

/// Runs until the running nodes agree on a state of exactly this level. Returns the leader.
fn await_level(nodes: &mut Cluster, level: u16) -> u64 {
    nodes.run_until(|it| it.nodes().all(|node| node.state().read().level() == level).then_some(()));
    nodes.catch_up();
    nodes.leader()
}

fn assert_whole(nodes: &mut Cluster, expected: &Expected, condition: &str) {
    for id in nodes.nodes().map(|node| node.raft().id().0).collect::<Vec<_>>() {
        assert!(current(nodes, id) == expected.current, "node {id} {condition}");
        let oldest_revision = nodes.read(id, State::oldest_revision);
        assert_eq!(oldest_revision, expected.oldest_revision, "node {id} {condition}");
    }
}

fn current(nodes: &mut Cluster, id: u64) -> Current {
    let (mut items, logs) = (nodes.items(id), logs(nodes, id));
    items.retain(|(key, ..)| logs.is_empty() || !key.starts_with(LOG_KEYS));
    nodes.read(id, |state| Current {
        revision: logs.is_empty().then(|| state.revision()),
        items,
        logs,
        sessions: state.sessions().collect(),
        locks: state.locks_count(),
        lock_waits: state.lock_waits(),
        consumers: state.consumers().map(|(name, revision)| (name.to_vec(), revision)).collect(),
    })
}

fn logs(nodes: &mut Cluster, id: u64) -> Vec<(LogStatus, Vec<Message>)> {
    let reads: Vec<(LogStatus, BatchRead)> = nodes.read(id, |state| {
        state.logs(b"", None).map(|log| (log.status(0), log.values_from(0).collect())).collect()
    });
    let load = |(status, read): (LogStatus, BatchRead)| {
        let (loaded, mut found) = (nodes.fetch(id, read.wanted.clone()), Vec::new());
        for (batch, bytes) in
            read.finish(&mut loaded.into_iter().flatten()).expect("the values are readable")
        {
            let mut messages = Batch::open(&bytes)
                .expect("the batch is valid")
                .messages(batch.position, batch.time_ms);
            while let Some(message) = messages.next(&bytes).expect("the message is valid") {
                found.push((message.position, message.time_ms, bytes.slice(message.value)));
            }
        }
        (status, found)
    };
    reads.into_iter().map(load).collect()
}

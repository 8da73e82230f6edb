//! A leader whose keys approach its memory limit.

use bytes::Bytes;
use protocol::{ErrorCode, Operation};
use replica::{Answer, MemoryLimits};
use state::{Command, HISTORY_LEVEL, Outcome, State, encode_operations};

use crate::cluster::Cluster;

const LIMITS: MemoryLimits = MemoryLimits::strict(256 << 10);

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

/// Regression: every node moved the deleted keys into the history before the leader compacted it,
/// which doubled their memory.
#[test]
fn delete_of_all_keys_of_a_full_cluster_is_purged_only_as_fast_as_it_is_freed() {
    const TURN_KEYS: u64 = 64;
    let (mut cluster, leader) = Cluster::led_with(|settings| {
        settings.memory = MemoryLimits::strict(1 << 20);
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

//! A leader whose keys approach its memory limit.

use bytes::Bytes;
use protocol::ErrorCode;
use replica::{Answer, MemoryLimits};
use state::{Command, Outcome};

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

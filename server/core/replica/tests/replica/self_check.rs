//! A node detects a corrupt in-memory state, stops using it and reloads it. Other nodes are
//! unaffected.

use bytes::Bytes;
use raft::{Link, LogIndex, NodeId};
use replica::{Answer, Finding, Input, ReplicaError};
use state::{BitFlip, Command, Origin, Outcome, Wait};

use crate::cluster::Cluster;

/// Milliseconds within which a node must detect a corrupt state and stop. They cover one
/// verification pass over a small state, and a leadership transfer.
const PASS_MS: usize = 600;

/// Returns a cluster with some keys and a lock, and its leader.
fn filled() -> (Cluster, u64) {
    let (mut cluster, leader) = Cluster::led_with_short_logs();
    put(&mut cluster, leader, 100);
    let session = cluster.open_session(leader, 1);
    let acquire = Command::acquire(Bytes::from_static(b"lock"), Wait::Try);
    let origin = Origin { session, sequence: 1, lowest_unanswered: 1 };
    let held = cluster.propose(leader, origin, &acquire);
    assert!(matches!(cluster.answer(leader, held), Answer::Outcome(Outcome::Granted { .. })));
    (cluster, leader)
}

/// Puts `keys` keys, each in a separate entry.
fn put(cluster: &mut Cluster, leader: u64, keys: u64) {
    for key in 0..keys {
        let key = Bytes::from(format!("{key:03}"));
        let value = Bytes::from(vec![7; 30]);
        assert!(matches!(
            cluster.execute(leader, &Command::Put { key, value }),
            Answer::Outcome(_)
        ));
    }
}

/// Flips a bit in the node's in-memory state, as soon as the state has an item of the kind that
/// `flip` selects, such as a key or a session.
fn flip(cluster: &mut Cluster, id: u64, flip: BitFlip) {
    cluster.run_until(|cluster| cluster.node(id).state().write().flip(flip, 5).then_some(()));
}

/// Runs until the replica has stopped, and returns the elapsed milliseconds.
fn ended(cluster: &mut Cluster, id: u64) -> usize {
    let mut steps = 0;
    cluster.run_until(|cluster| {
        steps += 1;
        cluster.node(id).is_stopped().then_some(())
    });
    steps
}

#[test]
fn flipped_bit_is_found_within_one_pass_and_repaired() {
    for what in [BitFlip::Key, BitFlip::Value, BitFlip::Session, BitFlip::Lock] {
        for is_leader in [false, true] {
            let (mut cluster, leader) = filled();
            let id = if is_leader { leader } else { leader % 3 + 1 };
            flip(&mut cluster, id, what);
            let took_ms = ended(&mut cluster, id);
            assert!(took_ms < PASS_MS, "{what:?}: {took_ms} milliseconds");
            assert!(cluster.node(id).state().read().is_quarantined());
            assert_eq!(cluster.reload(id), Finding::Rotten);
            let leader = cluster.leader();
            assert!(!is_leader || leader != id, "a quarantined leader transfers leadership");
            put(&mut cluster, leader, 10);
            cluster.assert_converges();
        }
    }
}

/// A node cannot detect corruption by itself if the corrupt state still matches the node's own
/// hash. Comparing hashes with peers detects it.
#[test]
fn node_that_differs_from_the_majority_reloads_its_state() {
    for is_leader in [false, true] {
        let (mut cluster, leader) = filled();
        let id = if is_leader { leader } else { leader % 3 + 1 };
        flip(&mut cluster, id, BitFlip::Time);
        put(&mut cluster, leader, 64);
        ended(&mut cluster, id);
        assert!(matches!(cluster.reload(id), Finding::Minority(_)));
        let leader = cluster.leader();
        put(&mut cluster, leader, 10);
        cluster.assert_converges();
    }
}

/// A node must exit if its state still differs from the majority after a reload from disk.
/// Otherwise a wrong checkpoint or log would make it reload forever.
#[test]
fn node_that_differs_again_after_a_reload_exits() {
    let (mut cluster, leader) = filled();
    let id = leader % 3 + 1;
    for _ in 0..2 {
        flip(&mut cluster, id, BitFlip::Time);
        put(&mut cluster, leader, 64);
        ended(&mut cluster, id);
        if matches!(cluster.node(id).ended(), Err(ReplicaError::Quarantined { .. })) {
            cluster.reload(id);
        }
    }
    let error = cluster.node(id).ended().unwrap_err();
    assert!(matches!(error, ReplicaError::Minority { .. }));
    assert!(error.to_string().contains("holdfast member rebuild"), "{error}");
}

#[test]
fn two_differing_nodes_without_a_majority_both_reload() {
    let (mut cluster, leader) = filled();
    let (other, third) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    cluster.isolate(third);
    for id in [leader, other] {
        cluster.push(id, Input::PeerLost { peer: NodeId(third), link: Link(1) });
    }
    flip(&mut cluster, other, BitFlip::Time);
    put(&mut cluster, leader, 64);
    for id in [leader, other] {
        ended(&mut cluster, id);
    }
    for id in [leader, other] {
        assert!(matches!(cluster.reload(id), Finding::Split(_)));
    }
    cluster.reconnect(third);
    let leader = cluster.leader();
    put(&mut cluster, leader, 64);
    cluster.assert_converges();
    assert!(cluster.node(leader).raft().commit_index() > LogIndex(128));
}

#[test]
fn mutant_that_keeps_a_corrupt_state_is_caught() {
    state::mutant::Mutant::WrongStateKept
        .assert_caught_by("self_check::node_that_differs_from_the_majority_reloads_its_state");
}

//! Disk space as one pool: log files go back to the file system, and the checkpoint reserve covers
//! only the current state.

use bytes::Bytes;
use protocol::{Certainty, ErrorCode, Operation};
use replica::peer_message::Sender;
use replica::{Answer, ReplicaError};
use state::{Command, encode_operations};

use crate::cluster::Cluster;
use crate::space::{check_count, delete, put};

const MIB: u64 = 1 << 20;

fn with_disks(mebibytes: u64) -> (Cluster, u64) {
    let (mut cluster, leader) = Cluster::led();
    cluster.advance(100);
    (1..=3).for_each(|id| cluster.disk(id).set_capacity(Some(mebibytes * MIB)));
    (cluster, leader)
}

/// Returns a key of 200 bytes, which no checkpoint can compress.
pub(crate) fn random_key(number: u64) -> Bytes {
    let mut word = number;
    let mut next = |_| {
        word = word.wrapping_add(1).wrapping_mul(0x9E37_79B9_7F4A_7C15).rotate_left(29);
        word.to_le_bytes()
    };
    std::iter::once(b'r').chain((0..25).flat_map(&mut next)).collect()
}

/// Advances the time, and restarts any node that discards its data, as its process does.
fn pause(cluster: &mut Cluster, ms: u64) {
    cluster.advance(ms);
    for id in 1..=3 {
        if cluster.node(id).is_stopped() {
            assert!(matches!(cluster.node(id).ended(), Err(ReplicaError::Discarding)));
            cluster.restart(id);
        }
    }
}

/// Writes batches until the cluster has refused them for 20 s, and returns the number of keys. A
/// refusal can be temporary, because a leader keeps a checkpoint while a follower installs it.
fn fill_with(cluster: &mut Cluster, batch_size: u64, put: impl Fn(u64) -> Operation) -> u64 {
    let (mut count, mut refused_seconds) = (0, 0);
    for _ in 0..10_000 {
        let leader = cluster.leader();
        let puts: Vec<_> = (count..count + batch_size).map(&put).collect();
        let command = Command::Transaction { operations: encode_operations(&puts) };
        let Answer::Error(error) = cluster.execute(leader, &command) else {
            (count, refused_seconds) = (count + batch_size, 0);
            continue;
        };
        assert_eq!(error.certainty, Certainty::NotDone, "{error}");
        if error.code == ErrorCode::ResourceExhausted {
            if refused_seconds == 20 {
                return count;
            }
            pause(cluster, 1_000);
            refused_seconds += 1;
        } else {
            pause(cluster, 10);
        }
    }
    panic!("neither accepted nor refused: {count} keys, {:?}", cluster.node(1).engine().status());
}

fn fill_with_random_keys(cluster: &mut Cluster) -> u64 {
    fill_with(cluster, 200, |number| Operation::put(random_key(number), ""))
}

fn fill_with_large_values(cluster: &mut Cluster) -> u64 {
    fill_with(cluster, 1, |number| Operation::put(format!("key/{number}"), vec![7; 40_000]))
}

fn delete_all(cluster: &mut Cluster) {
    let leader = cluster.leader();
    cluster.run_until(|cluster| {
        let command = Command::DeleteRange { start: "a".into(), end: None };
        let request = cluster.propose_freeing(leader, &command);
        matches!(cluster.answer(leader, request), Answer::Outcome(_)).then_some(())
    });
    (0..5).for_each(|_| pause(cluster, 1_000));
    check_count(cluster, 0);
}

fn compact_all(cluster: &mut Cluster, leader: u64) {
    let revision = cluster.read(leader, state::State::revision) + 1;
    let request = cluster.propose_freeing(leader, &Command::Compact { revision, by_leader: true });
    cluster.answer(leader, request);
}

/// Regression: the log files of deleted values could not enlarge the checkpoint reserve, so a node
/// that had been full rejected small keys while almost empty.
#[test]
fn space_of_large_values_serves_small_keys() {
    // The open segments of garbage collection and history must be less than a tenth of the data.
    let expected = fill_with_random_keys(&mut with_disks(32).0);

    let (mut cluster, _) = with_disks(32);
    let count = fill_with_large_values(&mut cluster);
    delete_all(&mut cluster);
    let accepted = fill_with_random_keys(&mut cluster);
    assert!(accepted * 10 >= expected * 9, "{accepted} of {expected} keys");

    // These checkpoints are as large as their bound, and must still fit.
    delete_all(&mut cluster);
    let accepted = fill_with_large_values(&mut cluster);
    assert!(accepted * 10 >= count * 9, "{accepted} of {count} values");
}

/// Regression: the batches of a snapshot left a quarter of each log file unused, and its progress
/// files and its checkpoint each took the space that the sender reserves once. The node then failed
/// to install the snapshot, forever.
#[test]
fn snapshot_of_a_full_cluster_fits_on_an_empty_disk_of_the_same_size() {
    for (batch_size, value_bytes) in [(40, 1_000), (1_000, 8)] {
        let (mut cluster, leader) = with_disks(24);
        let follower = leader % 3 + 1;
        cluster.isolate(follower);
        let put = |number| Operation::put(format!("key/{number:012}"), vec![7; value_bytes]);
        let count = fill_with(&mut cluster, batch_size, put);
        cluster.reconnect(follower);
        let has_caught_up = (0..20).any(|_| {
            pause(&mut cluster, 1_000);
            cluster.read(follower, state::State::keys) as u64 == count
        });
        assert!(has_caught_up, "{value_bytes}: {:?}", cluster.node(follower).engine().status());
    }
}

/// Regression: no timer started the checkpoints that free log files, and no file was ever deleted.
#[test]
fn idle_nodes_shrink_to_the_size_of_new_ones_and_then_rest() {
    let (mut cluster, leader) = with_disks(1_000);
    let new_bytes = cluster.disk(leader).used_bytes();
    (0..600).for_each(|number| assert!(put(&mut cluster, leader, number)));
    // Garbage collection must move the values that remain in every log file.
    delete(&mut cluster, leader, (0..600).filter(|number| number % 50 != 0).collect());
    compact_all(&mut cluster, leader);
    cluster.advance_seconds(60);
    for id in 1..=3 {
        let (bytes, status) = (cluster.disk(id).used_bytes(), cluster.node(id).engine().status());
        assert!(bytes * 2 <= new_bytes * 3, "node {id}: {bytes} of {new_bytes} bytes: {status:?}");
    }
    let last = cluster.node(leader).raft().last_index();
    cluster.advance_seconds(30);
    assert_eq!(cluster.node(leader).raft().last_index(), last);
    (1..=3).for_each(|id| cluster.restart(id));
    check_count(&mut cluster, 12);
}

/// Regression: the reserve counted every change of the window, three times.
#[test]
fn overwrites_reserve_no_checkpoint_space() {
    let (mut cluster, leader) = with_disks(1_000);
    for _ in 0..100 {
        let put = |number| Operation::put(format!("key-{number}"), "value");
        let operations = encode_operations(&(0..200).map(put).collect::<Vec<_>>());
        cluster.execute(leader, &Command::Transaction { operations });
    }
    cluster.advance(100);
    let spare_bytes = cluster.node(leader).engine().status().spare_bytes;
    assert!((1..MIB / 4).contains(&spare_bytes), "{spare_bytes}");
}

/// Regression: one connection opened sessions until the headroom of a full disk was used up, and
/// no other client could take a lock.
#[test]
fn one_client_cannot_use_up_the_headroom() {
    for is_forwarded in [false, true] {
        let (mut cluster, _) = with_disks(14);
        cluster.relay();
        fill_with(&mut cluster, 1, |it| Operation::put(format!("{it}"), vec![7; 40_000]));
        let leader = cluster.leader();
        let (node, mut nonce) = (if is_forwarded { leader % 3 + 1 } else { leader }, 0);
        let mut open_session = |party, connection| loop {
            (cluster.sender, nonce) = (Sender { party, connection }, nonce + 1);
            let open = Command::SessionOpen { ttl_ms: 600_000, nonce, label: Bytes::new() };
            let Answer::Error(error) = cluster.execute(node, &open) else { return Ok(()) };
            if error.code != ErrorCode::TooManyRequests {
                return Err(error.message);
            }
        };
        let refusal = (0..5_000).find_map(|_| open_session(1, 1).err()).unwrap();
        assert_eq!(open_session(1, 2), Ok(()), "another connection of the same host");
        assert!(refusal.contains("this client has used its share of the headroom"), "{refusal}");
        assert!((3..5_000).any(|connection| open_session(1, connection).is_err()));
        assert_eq!(open_session(2, 5_000), Ok(()), "another host");
    }
}

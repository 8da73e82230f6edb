//! Corrupt values are fetched from peers and rewritten.

use bytes::Bytes;
use engine::Location;
use state::Command;

use crate::cluster::Cluster;
use crate::compares::{stored, value};
use crate::corruption::corrupt;
use crate::space::put;

/// The location of a key's value on a node.
fn place(cluster: &mut Cluster, id: u64, key: &[u8]) -> Location {
    let request = cluster.read(id, |state| state.get(key)?.value_request(key));
    request.expect("the value is not inline").location
}

/// Partitions a follower until it needs a snapshot, and returns its ID.
fn leave_behind(cluster: &mut Cluster, leader: u64) -> u64 {
    let away = leader % 3 + 1;
    cluster.isolate(away);
    let last = cluster.node(away).raft().last_index();
    for number in 100.. {
        assert!(put(cluster, leader, number));
        if cluster.node(leader).engine().status().log_start.index > last.0 {
            return away;
        }
    }
    unreachable!("the log is purged at some time")
}

/// Regression: a leader with a corrupt value aborted its snapshot, and the follower requested it
/// again immediately, 400 times in 30 seconds.
#[test]
fn snapshot_includes_a_value_fetched_from_a_peer() {
    let (mut cluster, leader) = stored(&["a"]);
    let away = leave_behind(&mut cluster, leader);
    let before = place(&mut cluster, leader, b"a");
    corrupt(&mut cluster, leader, &value("a"));
    // Note how many snapshots the leader offered during the partition, so that only later offers
    // are counted.
    let offers = cluster.node(leader).outbox().offers;
    // An empty follower cannot reuse the value.
    cluster.rebuild(away);
    cluster.assert_converges();
    assert_eq!(cluster.node(leader).outbox().offers, offers + 1);
    cluster.run_until(|cluster| (place(cluster, leader, b"a") != before).then_some(()));
}

#[test]
fn unreadable_snapshot_backs_off_until_the_lost_value_is_deleted() {
    let (mut cluster, leader) = stored(&["a"]);
    let away = leave_behind(&mut cluster, leader);
    (1..=3).for_each(|id| corrupt(&mut cluster, id, &value("a")));
    // An empty follower cannot reuse the value.
    cluster.rebuild(away);
    cluster.advance(9_000);
    let offers = cluster.node(leader).outbox().offers;
    assert!((2..8).contains(&offers), "{offers} within nine seconds");
    let key = Bytes::from_static(b"a");
    cluster.execute(leader, &Command::Delete { key });
    // Compact all history, because old revisions still reference the deleted value.
    let revision = cluster.node(leader).state().read().revision() + 1;
    cluster.execute(leader, &Command::Compact { revision, by_leader: true });
    cluster.assert_converges();
}

/// The scrubber must trigger the repair even though no client reads the corrupt values. Otherwise
/// the next disk failure could lose them.
#[test]
fn scrubber_triggers_the_repair_of_corrupt_values() {
    let (mut cluster, leader) = stored(&["a", "b"]);
    let follower = leader % 3 + 1;
    let before = ["a", "b"].map(|key| place(&mut cluster, follower, key.as_bytes()));
    for name in ["a", "b"] {
        corrupt(&mut cluster, follower, &value(name));
    }
    // Compact all history first. Peers must still supply a key's current value, although the
    // revision that wrote it was compacted.
    let revision = cluster.node(leader).state().read().revision() + 1;
    let compact = Command::Compact { revision, by_leader: true };
    cluster.execute(leader, &compact);
    cluster.settings.engine.scrub_bytes_per_second = 16 << 20;
    cluster.restart(follower);
    cluster.run_until(|cluster| {
        let now = ["a", "b"].map(|key| place(cluster, follower, key.as_bytes()));
        (now[0] != before[0] && now[1] != before[1]).then_some(())
    });
    cluster.restart(follower);
    cluster.assert_converges();
}

//! Entries that compare values that are corrupt on the local disk.

use bytes::Bytes;
use raft::Message;
use replica::Answer;
use replica::peer_message::PeerMessage;
use state::{Command, Expect, Origin, Outcome};

use crate::cluster::Cluster;
use crate::corruption::corrupt;
use crate::space::put;

/// A value that is too large to inline, so that each disk holds exactly one copy.
pub(crate) fn value(name: &str) -> Bytes {
    Bytes::from(format!("{name}{}", "-of-which-each-node-has-one-copy".repeat(3)))
}

/// Returns a cluster and its leader, with one stored value for each of `names`. No node has the
/// values in its cache, and checkpoints cover the entries that wrote them.
pub(crate) fn stored(names: &[&'static str]) -> (Cluster, u64) {
    let (mut cluster, leader) = Cluster::led_with_short_logs();
    for name in names {
        let command = Command::Put { key: Bytes::from_static(name.as_bytes()), value: value(name) };
        assert!(matches!(cluster.execute(leader, &command), Answer::Outcome(Outcome::Put { .. })));
    }
    (0..60).for_each(|number| assert!(put(&mut cluster, leader, number)));
    let index = cluster.node(leader).raft().commit_index().0;
    cluster.run_until(|cluster| {
        let mut nodes = (1..=3).map(|id| cluster.node(id).engine().checkpoints().len());
        nodes.all(|count| count == 2).then_some(())
    });
    (1..=3).for_each(|id| cluster.restart(id));
    let leader = cluster.leader();
    assert!(cluster.node(leader).raft().commit_index().0 >= index);
    (cluster, leader)
}

/// Submits a compare-and-set that expects key `name` to hold `value(name)`, and returns the request
/// ID.
fn swap(cluster: &mut Cluster, leader: u64, name: &'static str) -> u64 {
    let (key, expect) = (Bytes::from_static(name.as_bytes()), Expect::Value(value(name)));
    let value = Some(Bytes::from_static(b"replaced"));
    cluster.propose(leader, Origin::NONE, &Command::CompareAndSet { key, expect, value })
}

fn check_swapped(cluster: &mut Cluster, leader: u64, requests: impl IntoIterator<Item = u64>) {
    for request in requests {
        let answer = cluster.answer(leader, request);
        let swapped =
            matches!(answer, Answer::Outcome(Outcome::CompareAndSet { swapped: true, .. }));
        assert!(swapped, "{answer:?}");
    }
}

/// Regression: two nodes each had a different corrupt value and exited at every start, although
/// each value was intact on two disks.
#[test]
fn compared_values_that_are_corrupt_on_different_nodes_are_fetched() {
    let (mut cluster, leader) = stored(&["a", "b"]);
    corrupt(&mut cluster, leader, &value("a"));
    corrupt(&mut cluster, leader % 3 + 1, &value("b"));
    let requests = ["a", "b"].map(|name| swap(&mut cluster, leader, name));
    check_swapped(&mut cluster, leader, requests);
    cluster.assert_converges();
}

#[test]
fn both_values_that_an_entry_compares_are_fetched() {
    let (mut cluster, leader) = stored(&["a", "b"]);
    let follower = leader % 3 + 1;
    for name in ["a", "b"] {
        corrupt(&mut cluster, follower, &value(name));
    }
    let requests = ["a", "b"].map(|name| swap(&mut cluster, leader, name));
    check_swapped(&mut cluster, leader, requests);
    cluster.assert_converges();
}

/// A lagging node needs a key's old value to apply a compare-and-set, but its own copy is corrupt.
/// Its peers have already overwritten the key, and must still supply the old value.
#[test]
fn lagging_node_fetches_a_compared_value_that_peers_have_overwritten() {
    let (mut cluster, leader) = stored(&["a"]);
    let away = leader % 3 + 1;
    cluster.isolate(away);
    let request = swap(&mut cluster, leader, "a");
    check_swapped(&mut cluster, leader, [request]);
    assert!(put(&mut cluster, leader, 1));
    corrupt(&mut cluster, away, &value("a"));
    cluster.reconnect(away);
    cluster.assert_converges();
}

/// A restarted node replays a compare-and-set whose stored value is corrupt. The node has no
/// connections yet, so it must wait until it can fetch the value. Its peers have already applied
/// the entry.
#[test]
fn replay_waits_for_a_compared_value() {
    let (mut cluster, leader) = stored(&["a"]);
    let follower = leader % 3 + 1;
    let request = swap(&mut cluster, leader, "a");
    check_swapped(&mut cluster, leader, [request]);
    cluster.assert_converges();
    corrupt(&mut cluster, follower, &value("a"));
    cluster.restart(follower);
    cluster.assert_converges();
}

/// A leader cannot apply an entry because a stored value is unreadable. It serves no client in the
/// meantime, so it must transfer leadership.
#[test]
fn leader_blocked_on_a_value_transfers_leadership() {
    let (mut cluster, leader) = stored(&["a"]);
    let (second, third) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    corrupt(&mut cluster, leader, &value("a"));
    corrupt(&mut cluster, second, &value("a"));
    cluster.isolate(third);
    swap(&mut cluster, leader, "a");
    cluster.advance(3_000);
    cluster.reconnect(third);
    cluster.assert_converges();
}

/// Regression: a blocked leader always chose the same successor, even if that node never took over.
#[test]
fn leader_blocked_on_a_value_tries_each_voter() {
    for offset in [0, 1] {
        let (mut cluster, leader) = stored(&["a"]);
        let unresponsive = (leader + offset) % 3 + 1;
        corrupt(&mut cluster, leader, &value("a"));
        swap(&mut cluster, leader, "a");
        let is_value = |it: &PeerMessage| matches!(it, PeerMessage::Value { .. });
        let is_timeout_now =
            |it: &PeerMessage| matches!(it, PeerMessage::Raft(Message::TimeoutNow { .. }));
        cluster.run_until(|cluster| {
            cluster.hold_back(leader, is_value);
            cluster.hold_back(unresponsive, is_timeout_now);
            cluster.ready_leader().filter(|id| *id != leader)
        });
    }
}

/// An entry compares against a stored value that no node can read. A node must then exit instead of
/// skipping the entry or waiting forever.
#[test]
fn node_exits_when_a_compared_value_is_lost_everywhere() {
    let (mut cluster, leader) = stored(&["a"]);
    (1..=3).for_each(|id| corrupt(&mut cluster, id, &value("a")));
    swap(&mut cluster, leader, "a");
    let ended = cluster.error_within(5_000);
    let message = ended.expect("a node exits").to_string();
    assert!(message.contains("no other member still has"), "{message}");
}

/// Regression: a node was fetching a corrupt value from peers when it was stopped. A stopping node
/// ignores its peers, so the fetch failed, and so did both the shutdown and the next start.
#[test]
fn node_blocked_on_a_value_can_shut_down() {
    let (mut cluster, leader) = stored(&["a"]);
    let follower = leader % 3 + 1;
    cluster.isolate(follower);
    let request = swap(&mut cluster, leader, "a");
    check_swapped(&mut cluster, leader, [request]);
    corrupt(&mut cluster, follower, &value("a"));
    cluster.reconnect(follower);
    cluster.run_until(|cluster| {
        let raft = cluster.node(follower).raft();
        (raft.commit_index() > raft.applied_index()).then_some(())
    });
    cluster.push(follower, replica::Input::Stop);
    cluster.run_until(|cluster| cluster.node(follower).is_stopped().then_some(()));
}

//! Revisions without changes.

use replica::HistoryLimits;
use state::State;

use super::{compact_window, led_with_history, put_small, replay};
use crate::cluster::Cluster;

/// Makes every node take 1,000 revisions at the same index, and then overwrites a key `puts` times.
fn put_after_unchanged(cluster: &mut Cluster, leader: u64, puts: u8) {
    cluster.assert_converges();
    for node in cluster.ids() {
        cluster.node(node).state().write().take_revisions(1_000);
    }
    put_small(cluster, leader, puts);
}

#[test]
fn rebuilt_node_fetches_and_keeps_a_history_with_revisions_without_changes() {
    let (mut cluster, leader) = led_with_history(HistoryLimits::UNLIMITED);
    let rebuilt = leader % 3 + 1;
    for puts in [3, 0, 2, 0] {
        put_after_unchanged(&mut cluster, leader, puts);
        compact_window(&mut cluster, leader);
    }
    for puts in [1, 1, 0] {
        put_after_unchanged(&mut cluster, leader, puts);
    }
    // The log lacks those revisions, so every node must begin from a later checkpoint.
    let value = Some(vec![0; 100_000].into());
    let expect = state::Expect::Absent;
    let rejected = state::Command::CompareAndSet { key: "small".into(), expect, value };
    for _ in 0..60 {
        cluster.execute(leader, &rejected);
        cluster.advance(20);
    }
    cluster.rebuild(rebuilt);
    let revision = cluster.read(leader, State::revision);
    cluster.await_state(rebuilt, |state| {
        let is_complete = state.missing_history().is_none() && state.feed().gap().is_none();
        state.revision() == revision && is_complete
    });
    cluster.advance_seconds(3);
    cluster.restart(rebuilt);
    for node in cluster.ids() {
        // The last run may reach into the window.
        assert_eq!(replay(&mut cluster, node).unwrap()[..5], [0, 1, 2, 0, 1], "node {node}");
        let window = |state: &State| state.changes_after(4_006.into()).map(Iterator::count);
        assert_eq!(cluster.read(node, window), Ok(2), "node {node}");
    }
}

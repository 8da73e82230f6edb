//! When a node writes no runs, and which runs it drops. The tests delay a batch by holding its job.

use std::sync::mpsc::Receiver;

use replica::peer_message::PeerMessage;
use replica::{HistoryLimits, Job};
use state::{Command, RevisionError, State};

use super::{
    bulk_write, compact_window, discard_runs, has_runs, is_history, is_pull, led_with_history,
    put_small, with_feed, with_small_feed,
};
use crate::cluster::Cluster;
use crate::reuse::{leave_behind, put_until};

/// Makes `node` begin a batch of runs. Returns the batch's job, and the queue of all later jobs.
fn hold_batch(cluster: &mut Cluster, leader: u64, node: u64) -> (Job, Receiver<Job>) {
    let jobs = cluster.node(node).take_jobs();
    put_small(cluster, leader, 64);
    (cluster.run_until(|_| jobs.try_recv().ok()), jobs)
}

fn fill_disk(cluster: &mut Cluster, leader: u64, node: u64) {
    cluster.disk(node).set_capacity(Some(cluster.disk(node).used_bytes()));
    put_until(cluster, leader, u64::MAX, |it| it.node(node).engine().is_short_of_slots());
    cluster.advance(20);
}

#[test]
fn batch_is_dropped_if_checkpoints_have_freed_its_values() {
    let (mut cluster, leader) = led_with_history(HistoryLimits::default());
    let follower = leader % 3 + 1;
    let (batch, jobs) = hold_batch(&mut cluster, leader, follower);
    cluster.resume_jobs(jobs);
    cluster.intercept(is_history);
    cluster.execute(leader, &Command::Delete { key: "small".into() });
    let first_salt = |it: &mut Cluster| it.node(follower).engine().segment_salts().next();
    let salt = first_salt(&mut cluster);
    put_until(&mut cluster, leader, 1, |cluster| {
        compact_window(cluster, leader);
        cluster.node(follower).state().write().drop_backlog();
        first_salt(cluster) != salt
    });
    batch();
    // The next checkpoint checks the locations in all runs.
    let newest = |it: &mut Cluster| it.node(follower).engine().checkpoints()[0].at;
    let before = newest(&mut cluster);
    put_until(&mut cluster, leader, 1, |cluster| newest(cluster) != before);
    let first = cluster.read(follower, |state| state.feed().run_after(1.into()));
    assert_eq!(first, Err(RevisionError::Missing { revision: 2 }));
}

#[test]
fn batch_of_a_state_that_a_snapshot_replaces_is_dropped() {
    let (mut cluster, leader) = led_with_history(HistoryLimits::default());
    let follower = leader % 3 + 1;
    let (first_batch, jobs) = hold_batch(&mut cluster, leader, follower);
    leave_behind(&mut cluster, leader, follower, 1);
    cluster.intercept(is_history);
    cluster.reconnect(follower);
    let checkpoint = cluster.run_until(|_| jobs.try_recv().ok());
    first_batch();
    // No checkpoint begins after this batch has.
    let second_batch = cluster.run_until(|_| jobs.try_recv().ok());
    checkpoint();
    cluster.resume_jobs(jobs);
    cluster.run_until(|cluster| cluster.read(follower, State::missing_history));
    // A checkpoint of the new state would drop the batch too.
    cluster.isolate(follower);
    second_batch();
    cluster.advance(50);
    assert!(!has_runs(&mut cluster, follower));
}

#[test]
fn values_of_a_snapshot_that_overtake_a_run_are_not_mistaken_for_it() {
    let (mut cluster, leader) = led_with_history(HistoryLimits::default());
    let follower = leader % 3 + 1;
    let (batch, jobs) = hold_batch(&mut cluster, leader, follower);
    cluster.resume_jobs(jobs);
    leave_behind(&mut cluster, leader, follower, 1);
    cluster.intercept(|message| matches!(message, PeerMessage::SnapshotChunk { .. }));
    cluster.reconnect(follower);
    cluster.run_until(|cluster| cluster.intercepted.first().cloned());
    cluster.advance(20);
    // Both reach the engine in one turn, and it writes the snapshot's values first.
    for (_, chunk) in std::mem::take(&mut cluster.intercepted) {
        cluster.deliver(leader, follower, chunk);
    }
    batch();
    cluster.run_until(|cluster| cluster.read(follower, State::missing_history));
}

#[test]
fn slow_disk_gets_one_batch_at_a_time() {
    let (mut cluster, leader) = led_with_history(HistoryLimits::default());
    let (batch, jobs) = hold_batch(&mut cluster, leader, leader);
    cluster.disk(leader).stall(100_000);
    batch();
    cluster.advance(50);
    assert!(jobs.try_recv().is_err());
}

#[test]
fn no_run_is_written_from_a_corrupt_state() {
    let (mut cluster, leader) = led_with_history(HistoryLimits::default());
    put_small(&mut cluster, leader, 64);
    for is_corrupt in [false, true] {
        if is_corrupt {
            cluster.node(leader).state().write().quarantine();
        }
        discard_runs(&mut cluster, leader);
        cluster.advance(50);
        assert_eq!(has_runs(&mut cluster, leader), !is_corrupt);
    }
}

#[test]
fn full_node_neither_fetches_runs_nor_keeps_a_backlog() {
    let (mut cluster, leader) = with_small_feed();
    let follower = leader % 3 + 1;
    cluster.intercept(is_pull);
    fill_disk(&mut cluster, leader, follower);
    discard_runs(&mut cluster, follower);
    put_small(&mut cluster, leader, 64);
    compact_window(&mut cluster, leader);
    cluster.await_state(follower, |state| state.untrimmed() == 0);
    assert!(cluster.read(follower, |state| state.feed().gap().is_some()));
    assert_eq!(cluster.intercepted, []);
}

#[test]
fn full_node_applies_entries_without_waiting_for_its_batch() {
    let (mut cluster, leader) = led_with_history(HistoryLimits::default());
    let follower = leader % 3 + 1;
    let (_batch, jobs) = hold_batch(&mut cluster, leader, follower);
    cluster.resume_jobs(jobs);
    fill_disk(&mut cluster, leader, follower);
    for _ in 0..5 {
        cluster.execute(leader, &bulk_write(200));
    }
    cluster.assert_converges();
}

#[test]
fn only_a_follower_drops_a_backlog_that_never_ends() {
    let (mut cluster, leader) = led_with_history(HistoryLimits::default());
    let nodes = [leader, leader % 3 + 1];
    let _jobs = nodes.map(|node| cluster.node(node).take_jobs());
    put_small(&mut cluster, leader, 1);
    compact_window(&mut cluster, leader);
    for (seconds, expected) in [(9, [true, true]), (3, [true, false])] {
        cluster.advance_seconds(seconds);
        assert_eq!(nodes.map(|node| cluster.read(node, |it| it.feed().has_backlog())), expected);
    }
}

#[test]
fn log_file_of_runs_is_freed_after_they_are_compacted() {
    let (mut cluster, leader) = with_feed(8);
    // Fetched runs embed their values, so that a few of them fill a log file.
    discard_runs(&mut cluster, leader);
    cluster.await_state(leader, |state| state.feed().gap().is_none());
    let first = cluster.read(leader, |state| state.feed().run_after(1.into())).unwrap().unwrap();
    let slot = first.location.slot() as usize;
    let salt = |it: &mut Cluster| it.node(leader).engine().segment_salts().nth(slot);
    let (before, revision) = (salt(&mut cluster), cluster.read(leader, State::revision) + 1);
    cluster.execute(leader, &Command::Compact { revision, by_leader: true });
    put_until(&mut cluster, leader, 1, |cluster| salt(cluster) != before);
}

//! The cluster time follows the clocks of a majority.

use protocol::{Lifetime, Operation};
use replica::peer_message::PeerMessage;
use replica::simulated::Recorder;
use replica::{Answer, MembersRequest};
use state::{Command, RELEASE_0_2_LEVEL, SUPPORTED_LEVEL, State, encode_operations};

use crate::cluster::Cluster;
use crate::links::warnings;

const DAY_MS: u64 = 86_400_000;
/// The right time when a test starts, in days since the epoch.
const TODAY: u64 = 20_000;

/// Starts one node for each clock, which is given in days, and stores a key with a TTL of 7 days.
fn start(days: &[u64]) -> Cluster {
    let mut cluster = Cluster::stopped(1..=days.len() as u64);
    set_clocks(&mut cluster, days);
    cluster.start_all();
    let leader = cluster.leader();
    cluster.await_state(leader, |state| state.level() == SUPPORTED_LEVEL);
    let put = Operation::put_for(Lifetime::Millis(7 * DAY_MS), "voucher", "");
    cluster.execute(leader, &Command::Transaction { operations: encode_operations(&[put]) });
    cluster
}

fn set_clocks(cluster: &mut Cluster, days: &[u64]) {
    (1..).zip(days).for_each(|(id, days)| cluster.set_wall_offset(id, days * DAY_MS));
}

fn transfer(cluster: &mut Cluster, to: u64) {
    let leader = cluster.leader();
    cluster.ask(leader, MembersRequest::Transfer(Some(to)));
    cluster.run_until(|cluster| cluster.ready_leader().filter(|id| *id == to));
}

/// Writes an entry at once, and asserts that it has the time of a clock that was set to `days`.
#[track_caller]
fn assert_stamps(cluster: &mut Cluster, days: u64) {
    let leader = cluster.leader();
    let request = cluster.put(leader);
    assert!(matches!(cluster.answer(leader, request), Answer::Outcome(_)));
    let expected_ms = days * DAY_MS + cluster.now_us() / 1_000;
    let error_ms = cluster.read(leader, State::time_ms).cast_signed() - expected_ms.cast_signed();
    assert!(error_ms.abs() < 100, "the cluster time is {error_ms} ms ahead");
}

fn has_key(cluster: &mut Cluster) -> bool {
    cluster.advance(300);
    let leader = cluster.leader();
    cluster.read(leader, |state| state.expiring_keys(u64::MAX)) == 1
}

/// Regression: a leader whose clock was 30 days ahead expired keys on all nodes, and the cluster
/// time stayed ahead.
#[test]
fn wrong_clock_of_a_leader_is_named_and_neither_moves_nor_holds_back_the_time() {
    for wrong in [TODAY + 30, TODAY - 30] {
        let mut cluster = start(&[wrong, TODAY, TODAY]);
        transfer(&mut cluster, 1);
        assert_stamps(&mut cluster, TODAY);
        assert!(has_key(&mut cluster));
        assert_eq!(warnings(&mut cluster, 2), [("clock_skew", vec![1])]);
        set_clocks(&mut cluster, &[wrong, TODAY + 8, TODAY + 8]);
        cluster.advance_seconds(2);
        assert_stamps(&mut cluster, TODAY + 8);
        assert!(!has_key(&mut cluster));
        set_clocks(&mut cluster, &[TODAY + 8]);
        cluster.advance_seconds(2);
        assert_eq!(warnings(&mut cluster, 2), []);
    }
}

#[test]
fn first_entry_of_a_new_cluster_has_the_time_of_the_majority() {
    for wrong in 0..3 {
        for days in [TODAY + 30, TODAY - 30] {
            let mut clocks = [TODAY; 3];
            clocks[wrong] = days;
            assert_stamps(&mut start(&clocks), TODAY);
        }
    }
    assert_stamps(&mut start(&[TODAY + 30, TODAY, TODAY - 30]), TODAY);
}

#[test]
fn first_entry_after_a_restart_of_all_nodes_counts_the_downtime() {
    for wrong in 0..3 {
        let (mut cluster, mut clocks) = (start(&[TODAY; 3]), [TODAY + 3; 3]);
        clocks[wrong] = TODAY + 30;
        (1..=3).for_each(|id| cluster.crash(id));
        set_clocks(&mut cluster, &clocks);
        cluster.start_all();
        assert_stamps(&mut cluster, TODAY + 3);
        assert!(has_key(&mut cluster));
    }
}

#[test]
fn cluster_whose_clocks_all_differ_serves_and_advances_by_the_elapsed_time() {
    let mut cluster = start(&[TODAY; 3]);
    set_clocks(&mut cluster, &[TODAY + 30, TODAY + 10, TODAY]);
    for leader in 1..=3 {
        cluster.advance_seconds(2);
        transfer(&mut cluster, leader);
        assert_stamps(&mut cluster, TODAY);
    }
    assert!(has_key(&mut cluster));
    assert_eq!(warnings(&mut cluster, 3), [("clock_skew", vec![1, 2])]);
    // A node that has not replayed its log must not take the cluster for a new one.
    (1..=3).for_each(|id| cluster.crash(id));
    cluster.start_all();
    cluster.leader();
    assert!(has_key(&mut cluster));
}

/// If the time fell back to the last entry, it would later jump, and expire new keys early.
#[test]
fn idle_time_survives_the_restarts_of_two_voters_whose_clocks_disagree() {
    let mut cluster = start(&[TODAY; 2]);
    set_clocks(&mut cluster, &[TODAY + 30]);
    for restarted in [1, 2, 1] {
        cluster.advance_seconds(5);
        cluster.restart(restarted);
        cluster.advance_seconds(3);
        transfer(&mut cluster, restarted);
        assert_stamps(&mut cluster, TODAY);
    }
    assert!(has_key(&mut cluster));
    assert_eq!(warnings(&mut cluster, 2), [("clock_skew", vec![1])]);
}

/// Regression: a jump of a single node's clock expired its keys, and `status` had no warning.
#[test]
fn single_node_follows_a_jump_only_after_a_restart() {
    let mut cluster = start(&[TODAY]);
    for (days, warning) in [(TODAY - 30, "cluster_time_ahead"), (TODAY + 30, "cluster_time_behind")]
    {
        set_clocks(&mut cluster, &[days]);
        assert!(has_key(&mut cluster));
        assert_stamps(&mut cluster, TODAY);
        assert_eq!(warnings(&mut cluster, 1), [(warning, vec![])]);
    }
    cluster.restart(1);
    assert_stamps(&mut cluster, TODAY + 30);
    assert_eq!((has_key(&mut cluster), warnings(&mut cluster, 1)), (false, vec![]));
}

#[test]
fn cluster_time_that_is_ahead_of_all_clocks_is_reported() {
    let mut cluster = start(&[TODAY + 1; 3]);
    set_clocks(&mut cluster, &[TODAY; 3]);
    cluster.advance_seconds(2);
    assert_stamps(&mut cluster, TODAY + 1);
    for id in 1..=3 {
        assert_eq!(warnings(&mut cluster, id), [("cluster_time_ahead", vec![])]);
    }
}

#[test]
fn upgraded_leader_keeps_the_time_and_sends_no_clock_to_an_earlier_release() {
    let mut cluster = Cluster::stopped(1..=3);
    cluster.settings.tuning.level_max = RELEASE_0_2_LEVEL - 1;
    set_clocks(&mut cluster, &[TODAY; 3]);
    cluster.start_all();
    assert_stamps(&mut cluster, TODAY);
    cluster.crash(1);
    cluster.settings.tuning.level_max = SUPPORTED_LEVEL;
    // The cluster has been idle for a day.
    set_clocks(&mut cluster, &[TODAY + 1; 3]);
    cluster.start(1, Recorder::default());
    cluster.reconnect(1);
    cluster.intercept(|message| matches!(message, PeerMessage::Clock(_)));
    cluster.advance_seconds(3);
    transfer(&mut cluster, 1);
    assert_stamps(&mut cluster, TODAY + 1);
    set_clocks(&mut cluster, &[TODAY + 30]);
    cluster.advance_seconds(2);
    assert_stamps(&mut cluster, TODAY + 1);
    assert_eq!(cluster.intercepted, []);
}

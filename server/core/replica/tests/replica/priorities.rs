//! Leadership follows the members' priorities, and does not flap.

use bytes::Bytes;
use protocol::MemberChange;
use raft::RoleKind;
use replica::{Input, MembersRequest, MemoryLimits, MemorySample};
use state::{Command, Metadata, MetadataChange, MetadataKey, MetadataKind, PRIORITY_LEVEL};

use crate::cluster::Cluster;

/// The length of a step, which is also the one-way delay between the nodes, in microseconds.
const STEP_US: u64 = 200_000;
const SECOND_US: u64 = 1_000_000;

fn set_priority(cluster: &mut Cluster, node: u64, priority: u32) {
    let leader = cluster.leader();
    cluster.await_state(leader, |state| state.level() >= PRIORITY_LEVEL);
    let key = MetadataKey { kind: MetadataKind::Priority, node };
    let change = MetadataChange::Put(Bytes::copy_from_slice(&Metadata::encode_priority(priority)));
    cluster.execute(leader, &Command::SetMetadata { key, change, by_node: false });
}

/// Returns a cluster, its leader, and a follower that has just been given the highest priority.
fn with_preferred_follower() -> (Cluster, u64, u64) {
    let (mut cluster, leader) = Cluster::led();
    let preferred = leader % 3 + 1;
    set_priority(&mut cluster, preferred, 10);
    (cluster, leader, preferred)
}

/// Runs until `node` leads, and returns how many seconds that took; `None` after two minutes.
fn seconds_until_led_by(cluster: &mut Cluster, node: u64) -> Option<u64> {
    let began_us = cluster.now_us();
    while cluster.ready_leader() != Some(node) {
        if cluster.now_us() > began_us + 120 * SECOND_US {
            return None;
        }
        cluster.step_by(STEP_US).expect("no fault is fatal");
    }
    Some((cluster.now_us() - began_us) / SECOND_US)
}

/// Restarts the leader `node` once another node has taken over.
fn fail_and_recover(cluster: &mut Cluster, node: u64) {
    cluster.isolate(node);
    cluster.leader();
    cluster.restart(node);
}

#[test]
fn leadership_returns_twice_and_then_only_after_a_change_of_priority() {
    let (mut cluster, _, preferred) = with_preferred_follower();
    for _ in 0..3 {
        let seconds = seconds_until_led_by(&mut cluster, preferred);
        assert!(matches!(seconds, Some(30..40)), "{seconds:?}");
        fail_and_recover(&mut cluster, preferred);
    }
    assert_eq!(seconds_until_led_by(&mut cluster, preferred), None);
    set_priority(&mut cluster, preferred, 11);
    assert!(seconds_until_led_by(&mut cluster, preferred).is_some());
}

#[test]
fn equal_priority_does_not_move_leadership() {
    let (mut cluster, leader, preferred) = with_preferred_follower();
    set_priority(&mut cluster, leader, 10);
    assert_eq!(seconds_until_led_by(&mut cluster, preferred), None);
}

#[test]
fn preferred_node_with_a_hung_disk_gets_no_transfer_in_an_idle_cluster() {
    let (mut cluster, leader, preferred) = with_preferred_follower();
    cluster.advance(1_000);
    let term = cluster.node(leader).raft().term();
    cluster.disk(preferred).stall(130 * SECOND_US);
    for _ in 0..120 * SECOND_US / STEP_US {
        cluster.step_by(STEP_US).expect("no fault is fatal");
        let raft = cluster.node(leader).raft();
        assert_eq!((raft.term(), raft.transfer_target()), (term, None));
    }
    assert!(seconds_until_led_by(&mut cluster, preferred).is_some());
}

/// Regression: leadership moved to a voter that stored every entry, but had no memory for new data.
#[test]
fn preferred_node_that_runs_out_of_memory_while_it_waits_gets_no_transfer() {
    let (mut cluster, leader) = Cluster::led();
    let preferred = leader % 3 + 1;
    set_priority(&mut cluster, preferred, 10);
    cluster.put(leader);
    for _ in 0..25 * SECOND_US / STEP_US {
        cluster.step_by(STEP_US).expect("no fault is fatal");
    }
    cluster.push(preferred, Input::Memory(MemorySample::idle(MemoryLimits::new(1), 1 << 20)));
    assert_eq!(seconds_until_led_by(&mut cluster, preferred), None);
    // A full node stays full until its state shrinks, or until it restarts with memory to spare.
    cluster.restart(preferred);
    let seconds = seconds_until_led_by(&mut cluster, preferred);
    assert!(matches!(seconds, Some(30..40)), "{seconds:?}");
}

#[test]
fn stopping_leader_hands_over_to_the_highest_priority() {
    for offset in [1, 2] {
        let (mut cluster, leader) = Cluster::led();
        let second = (leader + offset - 1) % 3 + 1;
        set_priority(&mut cluster, leader, 10);
        set_priority(&mut cluster, second, 5);
        cluster.advance(500);
        cluster.push(leader, Input::Stop);
        assert_eq!(cluster.run_until(|it| it.ready_leader().filter(|id| *id != leader)), second);
    }
}

/// The disk works while the node follows, and hangs whenever the node leads.
#[test]
fn failing_disk_causes_at_most_five_leader_changes_in_an_hour() {
    let (mut cluster, preferred) = Cluster::led();
    set_priority(&mut cluster, preferred, 10);
    let (end_us, mut leader, mut changes) = (cluster.now_us() + 3_600 * SECOND_US, preferred, 0);
    let mut is_hung = false;
    while cluster.now_us() < end_us {
        let leads = cluster.node(preferred).raft().role() == RoleKind::Leader;
        if leader == preferred && leads && !is_hung {
            cluster.disk(preferred).stall(60 * SECOND_US);
            cluster.put(preferred);
        }
        is_hung = leader == preferred && leads;
        cluster.step_by(STEP_US).expect("no fault is fatal");
        if let Some(next) = cluster.ready_leader().filter(|id| *id != leader) {
            (leader, changes) = (next, changes + 1);
            assert!(changes <= 5, "six leader changes after {} s", cluster.now_us() / SECOND_US);
        }
    }
    assert_eq!(changes, 5, "leadership returns twice");
    cluster.step_by(300 * SECOND_US).unwrap();
    assert!(seconds_until_led_by(&mut cluster, preferred).is_some(), "the backoff ends");
}

/// Regression: only the leader's own links counted, so it handed over to a node that could not win.
#[test]
fn preferred_node_gets_no_transfer_without_its_own_links_to_a_quorum() {
    let (mut cluster, leader, preferred) = with_preferred_follower();
    cluster.ask(leader, MembersRequest::Change(MemberChange::Quorum { election: 3 }));
    cluster.drop_messages(preferred, 6 - leader - preferred);
    let term = cluster.node(leader).raft().term();
    assert_eq!(seconds_until_led_by(&mut cluster, preferred), None);
    assert_eq!(cluster.node(leader).raft().term(), term);
    cluster.end_isolation();
    assert!(seconds_until_led_by(&mut cluster, preferred).is_some());
}

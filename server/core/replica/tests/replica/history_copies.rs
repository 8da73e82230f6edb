//! A cluster in which some nodes lack history: membership changes, readiness and leadership.

use std::collections::BTreeMap;

use protocol::{ErrorCode, MemberChange};
use raft::{Message, Micros, NodeId};
use replica::membership::{JoinRequest, Member, MemberInfo};
use replica::peer_message::PeerMessage;
use replica::{Answer, Input, MemberPolicy, MembersRequest, Report};
use state::{Command, RevisionError, SCALE_LEVEL};
use tokio::sync::oneshot;

use crate::catch_up::{assert_has_first_value, held_from, overwrite, with_empty_follower};
use crate::cluster::Cluster;

fn has_changes(message: &PeerMessage) -> bool {
    matches!(message, PeerMessage::HistoryPage { bytes, .. } if !bytes.is_empty())
}

/// Runs until `look` returns a value, and drops the history that is sent to `nodes` meanwhile.
fn stalled<T>(
    cluster: &mut Cluster,
    nodes: &[u64],
    mut look: impl FnMut(&mut Cluster) -> Option<T>,
) -> T {
    for _ in 0..60_000 {
        for node in nodes {
            cluster.hold_back(*node, has_changes);
        }
        if let Some(found) = look(cluster) {
            return found;
        }
        cluster.step();
    }
    panic!("nothing within a minute");
}

fn stall_for(cluster: &mut Cluster, nodes: &[u64], ms: u64) {
    let end_us = cluster.now_us() + ms * 1_000;
    stalled(cluster, nodes, |it| (it.now_us() >= end_us).then_some(()));
}

fn await_vote(cluster: &mut Cluster, nodes: &[u64], node: u64) {
    stalled(cluster, nodes, |it| it.node(node).raft().recovery_id().is_none().then_some(()));
}

/// Returns a cluster, its leader, and the two followers, which vote but lack the history.
fn with_one_copy() -> (Cluster, u64, [u64; 2]) {
    let (mut cluster, leader, first) = with_empty_follower();
    let others = [first, first % 3 + 1];
    await_vote(&mut cluster, &others, first);
    cluster.rebuild(others[1]);
    await_vote(&mut cluster, &others, others[1]);
    stall_for(&mut cluster, &others, 100);
    assert!(others.iter().all(|node| held_from(&mut cluster, *node).is_some()));
    (cluster, leader, others)
}

/// Returns a cluster whose only node with history is down, that node, and the new leader.
fn with_absent_copy() -> (Cluster, u64, u64) {
    let (mut cluster, absent, _) = with_one_copy();
    cluster.crash(absent);
    cluster.close_links(absent);
    let leader = cluster.leader();
    (cluster, absent, leader)
}

fn remove(cluster: &mut Cluster, leader: u64, node: u64) -> Result<(), protocol::Error> {
    let request = cluster.ask(leader, MembersRequest::Change(MemberChange::Remove { node }));
    if let Answer::Error(error) = cluster.answer(leader, request) { Err(error) } else { Ok(()) }
}

pub(crate) fn report(cluster: &mut Cluster, node: u64) -> Box<Report> {
    let (to, mut report) = oneshot::channel();
    cluster.push(node, Input::Report(to));
    cluster.run_until(|_| report.try_recv().ok())
}

fn failed_checks(cluster: &mut Cluster, node: u64) -> Vec<&'static str> {
    let checks = report(cluster, node).checks.into_iter();
    checks.filter(|check| check.problem.is_some()).map(|check| check.name).collect()
}

fn is_compacted(cluster: &mut Cluster, node: u64) -> bool {
    matches!(cluster.read(node, |state| state.readable(2)), Err(RevisionError::Compacted { .. }))
}

/// Compacts the history that the leader lacks, as `holdfast compact` does.
fn compact_missing(cluster: &mut Cluster, leader: u64) {
    let revision = held_from(cluster, leader).expect("the leader lacks history");
    let request = cluster.put(leader);
    cluster.answer(leader, request);
    cluster.execute(leader, &Command::Compact { revision, by_leader: false });
    cluster.advance(100);
}

/// Regression: the only member with the history was removed while the others were fetching it.
#[test]
fn last_copy_is_removed_only_after_another_member_has_stored_the_history() {
    let (mut cluster, leader, others) = with_one_copy();
    let error = remove(&mut cluster, leader, leader).expect_err("the leader has the last copy");
    assert!(error.code == ErrorCode::Unavailable && error.message.contains("history"), "{error}");

    cluster.run_until(|it| remove(it, leader, leader).ok());
    for node in others {
        cluster.restart(node);
    }
    let holder = others.into_iter().find(|node| held_from(&mut cluster, *node).is_none());
    assert_has_first_value(&mut cluster, holder.expect("the copy survives a power failure"));
}

/// Regression: a stopped member was removed, although only its disk had the history.
#[test]
fn absent_member_that_may_have_the_last_copy_is_removed_only_after_a_compaction() {
    let (mut cluster, absent, leader) = with_absent_copy();
    cluster.advance(30_000);
    let mark = held_from(&mut cluster, leader).expect("the absent member may return");
    let error = remove(&mut cluster, leader, absent).expect_err("it may have the last copy");
    assert_eq!(error.code, ErrorCode::BadRequest);
    assert!(error.message.contains(&format!("`holdfast compact {mark}`")), "{error}");

    compact_missing(&mut cluster, leader);
    remove(&mut cluster, leader, absent).expect("no history depends on the member");
    assert!(is_compacted(&mut cluster, leader));
}

/// Regression: an empty node automatically took the place of the only member with the history.
#[test]
fn automatic_replacement_waits_while_the_member_may_have_the_last_copy() {
    let (mut cluster, absent, others) = with_one_copy();
    cluster.crash(absent);
    cluster.close_links(absent);
    cluster.settings.member_policy = Some(MemberPolicy::replacing_after(Micros(1_000)));
    for node in others {
        cluster.restart(node);
    }
    let leader = cluster.leader();
    let ask_to_join = |cluster: &mut Cluster| {
        let (member, address) = (Member { id: NodeId(absent), incarnation: 99 }, "n:1".to_owned());
        let known_addresses = vec![address.clone()];
        let node = MemberInfo { member, address, becomes_voter: true };
        let request = JoinRequest { node, known_addresses, addresses: BTreeMap::new() };
        cluster.advance(500);
        cluster.push(leader, Input::Join(Box::new(request)));
        cluster.advance(100);
        cluster.node(leader).raft().membership().is_voter(NodeId(absent))
    };
    assert!(ask_to_join(&mut cluster), "the member was demoted");
    let waiting = report(&mut cluster, leader).automatic.waiting;
    assert_eq!(waiting[0].1.name(), "history");
    compact_missing(&mut cluster, leader);
    assert!(!ask_to_join(&mut cluster));
}

/// Regression: every node waited forever for history that no member had.
#[test]
fn history_that_no_member_has_is_compacted() {
    let (mut cluster, lost, _) = with_one_copy();
    cluster.rebuild(lost);
    stalled(&mut cluster, &[], |it| (1..=3).all(|node| is_compacted(it, node)).then_some(()));
    cluster.assert_converges();
}

#[test]
fn history_is_not_compacted_while_its_transfer_stalls() {
    let (mut cluster, holder, others) = with_one_copy();
    stalled(&mut cluster, &others, |cluster| {
        cluster.ask(holder, MembersRequest::Transfer(Some(others[0])));
        cluster.hold_back(holder, is_timeout_now);
        (cluster.ready_leader() == Some(others[0])).then_some(())
    });
    let end_us = cluster.now_us() + 40_000_000;
    stalled(&mut cluster, &others, |cluster| {
        cluster.hold_back(holder, is_timeout_now);
        (cluster.now_us() >= end_us).then_some(())
    });
    assert_eq!(cluster.ready_leader(), Some(others[0]));
    assert!(!is_compacted(&mut cluster, holder));
}

/// Regression: the leader let a node discard its data without asking who else had the history.
#[test]
fn discard_is_permitted_only_once_no_history_depends_on_it() {
    let (mut cluster, full, leader) = with_absent_copy();
    cluster.start(full, replica::simulated::Recorder::default());
    cluster.rebuild(full);
    let is_chunk = |it: &PeerMessage| matches!(it, PeerMessage::SnapshotChunk { .. });
    let is_permit = |it: &PeerMessage| matches!(it, PeerMessage::DiscardPermit { .. });
    stalled(&mut cluster, &[], |cluster| {
        cluster.hold_back(full, is_chunk);
        if cluster.now_us().is_multiple_of(100_000) {
            cluster.deliver(full, leader, PeerMessage::DiscardRequest);
        }
        cluster.hold_back(full, is_permit).pop()
    });
    assert_eq!(held_from(&mut cluster, leader), None);
}

/// Regression: a leader without space for the history that it lacked waited for a copy forever, and
/// so never let a full follower discard its data.
#[test]
fn leader_without_space_for_history_permits_a_discard() {
    let (mut cluster, full, leader) = with_absent_copy();
    cluster.start(full, replica::simulated::Recorder::default());
    cluster.intercept(|it| {
        matches!(it, PeerMessage::SnapshotChunk { .. } | PeerMessage::DiscardPermit { .. })
    });
    cluster.rebuild(full);
    cluster.disk(leader).set_capacity(Some(cluster.disk(leader).used_bytes()));
    while !cluster.node(leader).engine().is_short_of_slots() {
        // This takes a block of the log, and adds no history.
        cluster.execute(leader, &Command::Delete { key: vec![1; 3_000].into() });
    }
    cluster.deliver(full, leader, PeerMessage::DiscardRequest);
    cluster.run_until(|cluster| {
        assert!(held_from(cluster, leader).is_some(), "the history was given up first");
        cluster.intercepted.pop().filter(|it| matches!(it.1, PeerMessage::DiscardPermit { .. }))
    });
}

/// Regression: a checkpoint needs a new entry, so an idle node never stored the end of its fetch.
#[test]
fn fetched_history_becomes_durable_in_an_idle_cluster() {
    let (mut cluster, leader) = Cluster::led();
    cluster.await_state(leader, |state| state.level() >= SCALE_LEVEL);
    // The history is long enough for a checkpoint during the fetch.
    overwrite(&mut cluster, leader, 70);
    cluster.advance(500);
    let follower = leader % 3 + 1;
    cluster.rebuild(follower);
    await_vote(&mut cluster, &[follower], follower);
    cluster.assert_converges();
    cluster.advance(3_000);
    cluster.restart(follower);
    assert_eq!(held_from(&mut cluster, follower), None);
}

/// Regression: a node was ready before it had the history, so a rollout replaced the next volume.
#[test]
fn node_is_ready_only_once_it_has_stored_the_history() {
    let (mut cluster, _, follower) = with_empty_follower();
    await_vote(&mut cluster, &[follower], follower);
    stall_for(&mut cluster, &[follower], 500);
    assert_eq!(failed_checks(&mut cluster, follower), ["history"]);
    cluster.run_until(|it| failed_checks(it, follower).is_empty().then_some(()));
    cluster.restart(follower);
    assert_eq!(held_from(&mut cluster, follower), None);
}

#[test]
fn missing_history_keeps_neither_a_leader_nor_a_stalled_follower_unready() {
    let (mut cluster, absent, leader) = with_absent_copy();
    let follower = 6 - absent - leader;
    cluster.advance(200);
    assert_eq!(failed_checks(&mut cluster, leader), [""; 0]);
    cluster.advance(10_000);
    assert_eq!(failed_checks(&mut cluster, follower), [""; 0]);
    assert!(held_from(&mut cluster, follower).is_some());
}

fn is_timeout_now(message: &PeerMessage) -> bool {
    matches!(message, PeerMessage::Raft(Message::TimeoutNow { .. }))
}

/// Regression: a leader without history blocked writes every 5 s, for a transfer that always
/// failed.
#[test]
fn leader_without_history_stops_trying_to_hand_over() {
    let (mut cluster, old, leader) = with_empty_follower();
    await_vote(&mut cluster, &[leader], leader);
    stalled(&mut cluster, &[leader], |cluster| {
        cluster.ask(old, MembersRequest::Transfer(Some(leader)));
        (cluster.ready_leader() == Some(leader)).then_some(())
    });
    let (mut held, mut targets) = (Vec::new(), Vec::new());
    for step in 0..40_000 {
        // Deliver four pages per second, as a slow link would.
        held.extend(cluster.hold_back(leader, has_changes));
        if step % 250 == 0 && !held.is_empty() {
            cluster.push(leader, held.remove(0));
        }
        targets.extend((1..=3).filter(|id| !cluster.hold_back(*id, is_timeout_now).is_empty()));
        cluster.step();
    }
    assert!(held_from(&mut cluster, leader).is_some());
    assert!(targets.len() == 3 && targets[0] != targets[1], "{targets:?}");
}

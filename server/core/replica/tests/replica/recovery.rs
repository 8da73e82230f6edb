//! Tests of recovering nodes. Such a node may have lost acknowledged entries, so it counts toward
//! no quorum until it has caught up with a leader.

use std::io::ErrorKind;

use engine::EngineError;
use engine::disk::simulated::OpKind;
use protocol::{Certainty, ErrorCode, MemberChange};
use raft::{Link, LogIndex, Message, Micros, NodeId, Round};
use replica::peer_message::PeerMessage;
use replica::{Answer, Input, MembersRequest, ReplicaError};

use crate::cluster::Cluster;

fn remove(cluster: &mut Cluster, leader: u64, node: u64) -> Answer {
    let request = cluster.ask(leader, MembersRequest::Change(MemberChange::Remove { node }));
    cluster.answer(leader, request)
}

/// Queues a heartbeat that shows the follower that it has lost an acknowledged entry.
fn report_lost_entry(cluster: &mut Cluster, leader: u64, follower: u64) {
    let raft = cluster.node(leader).raft();
    let (term, commit, round) = (raft.term(), raft.commit_index(), Round(0));
    let match_index = LogIndex(raft.last_index().0 + 1);
    let beat = Message::Heartbeat { term, commit, match_index, round, sent_at: Micros(0) };
    let (from, link, message) = (NodeId(leader), Link(1), PeerMessage::Raft(beat));
    cluster.push(follower, Input::Peer { from, link, message });
}

/// Regression: a recovering node counted as reachable, so a removal could leave the cluster unable
/// to elect a leader.
#[test]
fn removal_is_rejected_while_a_remaining_voter_is_recovering() {
    let (mut cluster, leader) = Cluster::led();
    let (rebuilt, other) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    cluster.rebuild(rebuilt);
    cluster.run_until(|cluster| {
        let mut peers = cluster.node(leader).raft().peers();
        peers.any(|peer| peer.id == NodeId(rebuilt) && peer.is_in_doubt).then_some(())
    });
    let Answer::Error(error) = remove(&mut cluster, leader, other) else {
        panic!("the removal was accepted")
    };
    assert_eq!((error.code, error.certainty), (ErrorCode::BadRequest, Certainty::NotDone));
    let names_it = error.message.contains(&format!("node {rebuilt} is unreachable or cannot vote"));
    assert!(names_it, "{}", error.message);
    cluster.run_until(|cluster| cluster.node(rebuilt).raft().recovery_id().is_none().then_some(()));
    cluster.put(leader);
    cluster.advance(100);
    assert!(matches!(remove(&mut cluster, leader, other), Answer::Reply(_)));
}

/// Returns a cluster and the ID of a node that was rebuilt from an empty disk. The node's disk
/// failed while it recorded the end of its recovery, which would have allowed it to vote again.
fn with_failed_end_of_recovery() -> (Cluster, u64) {
    let attempt = |renames| {
        let (mut cluster, leader) = Cluster::led();
        let rebuilt = leader % 3 + 1;
        cluster.rebuild(rebuilt);
        // Let the first `renames` renames succeed and fail the next one. The node's first renames
        // create log files; the test needs the one that updates `META`.
        cluster.disk(rebuilt).fail_after(OpKind::Rename, renames, ErrorKind::PermissionDenied);
        let error = cluster.error_within(1_000)?;
        error.to_string().contains("META").then_some((cluster, rebuilt))
    };
    (0..20).find_map(attempt).expect("one of the renames records the end of recovery")
}

/// A node must persist the end of its recovery before it counts toward a quorum. The leader relies
/// on the node even if the node crashes afterwards.
#[test]
fn node_counts_only_after_the_end_of_recovery_is_durable() {
    let (mut cluster, rebuilt) = with_failed_end_of_recovery();
    let messages = &cluster.node(rebuilt).outbox().messages;
    assert!(!messages.iter().any(|(_, message)| counts(message)), "{messages:?}");
    cluster.restart(rebuilt);
    assert!(cluster.node(rebuilt).raft().recovery_id().is_some());
    cluster.run_until(|cluster| cluster.node(rebuilt).raft().recovery_id().is_none().then_some(()));
    cluster.restart(rebuilt);
    assert!(cluster.node(rebuilt).raft().recovery_id().is_none());
}

/// Regression: recording the end of recovery failed on a full disk, and the process exited at every
/// start.
#[test]
fn recovery_ends_only_when_there_is_space_to_record_it() {
    let (mut cluster, leader) = Cluster::led();
    let rebuilt = leader % 3 + 1;
    cluster.rebuild(rebuilt);
    let used = cluster.disk(rebuilt).used_bytes();
    cluster.disk(rebuilt).set_capacity(Some(used));
    cluster.run_until(|cluster| cluster.node(rebuilt).raft().can_end_recovery().then_some(()));
    cluster.advance(300);
    cluster.put(leader);
    assert!(cluster.node(rebuilt).raft().recovery_id().is_some());
    cluster.disk(rebuilt).set_capacity(None);
    cluster.run_until(|cluster| cluster.node(rebuilt).raft().recovery_id().is_none().then_some(()));
    cluster.restart(rebuilt);
    assert!(cluster.node(rebuilt).raft().recovery_id().is_none());
}

/// Regression: a node with a full disk continued without recording that it had lost entries, caught
/// up, restarted, and voted.
#[test]
fn node_exits_if_it_cannot_record_the_start_of_recovery() {
    let (mut cluster, leader) = Cluster::led();
    let follower = leader % 3 + 1;
    // Even the space of the checkpoint reserve does not help.
    cluster.disk(follower).set_capacity(Some(0));
    report_lost_entry(&mut cluster, leader, follower);
    let stopped = cluster.error_within(1);
    assert!(matches!(stopped, Some(ReplicaError::Engine(EngineError::NoSpace))), "{stopped:?}");
}

/// The leader is partitioned, so the other two nodes elect a leader only if the restarted node
/// votes. A rebuilt node has the same membership record as a node that was added later.
#[test]
fn recovering_node_does_not_vote_after_restarts() {
    type Prepare = fn(&mut Cluster, u64, u64);
    let cases: [(&str, Prepare, bool); 3] = [
        ("intact member", |_, _, _| (), false),
        ("initial member that lost an entry", report_lost_entry, true),
        ("rebuilt member", |cluster, _, follower| cluster.rebuild(follower), true),
    ];
    for (case, prepare, is_recovering) in cases {
        let (mut cluster, leader) = Cluster::led();
        let follower = leader % 3 + 1;
        cluster.isolate(leader);
        prepare(&mut cluster, leader, follower);
        cluster.step();
        let recovery = cluster.node(follower).raft().recovery_id();
        assert_eq!(recovery.is_some(), is_recovering, "{case}");
        for _ in 0..2 {
            cluster.restart(follower);
            let elects = (0..3_000).any(|_| {
                cluster.step();
                cluster.ready_leader().is_some()
            });
            assert_eq!(elects, !is_recovering, "{case}");
            assert_eq!(cluster.node(follower).raft().recovery_id(), recovery, "{case}");
        }
        cluster.reconnect(leader);
        cluster.run_until(|it| it.node(follower).raft().recovery_id().is_none().then_some(()));
    }
}

fn counts(message: &PeerMessage) -> bool {
    let PeerMessage::Raft(
        Message::AppendReply { report, .. } | Message::HeartbeatReply { report, .. },
    ) = message
    else {
        return false;
    };
    report.doubt.is_none()
}

//! Tests of the replica's event loop. This file covers replies during leader changes and shutdown.

mod capacity;
mod catch_up;
mod checkpoints;
mod clocks;
mod cluster;
mod compares;
mod corruption;
mod discard;
mod expiry;
mod feed;
mod forwarding;
mod golden;
mod history_copies;
mod large_deletes;
mod levels;
mod links;
mod locations;
mod maintenance;
mod memory;
mod payloads;
mod priorities;
mod recovery;
mod resume;
mod reuse;
mod scans;
mod self_check;
mod space;
mod transfers;
mod value_repair;

use std::sync::atomic::Ordering;

use bytes::Bytes;
use cluster::Cluster;
use protocol::{Certainty, ErrorCode, IfNotLeader, MemberChange, Response};
use raft::{AppendOutcome, Link, LogIndex, Message, NodeId, PeerReport, RoleKind};
use replica::membership::{Member, MemberInfo};
use replica::peer_message::PeerMessage;
use replica::{Answer, Input, KnownNodes, LatencyBreakdown, MembersRequest};
use state::{Command, Origin, Outcome, Wait};

/// Returns a cluster in which one session holds the lock named `lock`. Also returns the leader's ID
/// and the ID of a second session.
fn with_held_lock() -> (Cluster, u64, u64) {
    let (mut cluster, leader) = Cluster::led();
    let holder = cluster.open_session(leader, 1);
    let other = cluster.open_session(leader, 2);
    let acquire = Command::acquire(Bytes::from_static(b"lock"), Wait::Try);
    let held = cluster.propose(leader, origin(holder), &acquire);
    assert!(matches!(cluster.answer(leader, held), Answer::Outcome(Outcome::Granted { .. })));
    (cluster, leader, other)
}

fn origin(session: u64) -> Origin {
    Origin { session, sequence: 1, lowest_unanswered: 1 }
}

/// Regression: a follower's log becomes idle only after some milliseconds without appends, so under
/// steady load the follower never finished shutting down.
#[test]
fn follower_stops_although_its_leader_has_steady_work() {
    let (mut cluster, leader) = Cluster::led();
    let follower = leader % 3 + 1;
    cluster.push(follower, Input::Stop);
    let mut steps = 0;
    cluster.run_until(|cluster| {
        cluster.put(leader);
        steps += 1;
        cluster.node(follower).is_stopped().then_some(())
    });
    assert!(steps < 100, "{steps} milliseconds");
}

/// Regression: shutdown failed all pending proposals as unknown, although most committed a moment
/// later.
#[test]
fn stopping_leader_completes_pending_proposals() {
    let (mut cluster, leader) = Cluster::led();
    let before = cluster.put(leader);
    cluster.push(leader, Input::Stop);
    let after = cluster.put(leader);
    assert!(matches!(cluster.answer(leader, before), Answer::Outcome(Outcome::Put { .. })));
    let Answer::Error(error) = cluster.answer(leader, after) else {
        panic!("the put was accepted")
    };
    assert_eq!((error.code, error.certainty), (ErrorCode::ShuttingDown, Certainty::NotDone));
    cluster.run_until(|cluster| cluster.node(leader).is_stopped().then_some(()));
}

#[test]
fn stopping_leader_without_a_majority_ends_with_an_unknown_outcome() {
    let (mut cluster, leader) = Cluster::led();
    cluster.isolate(leader);
    let request = cluster.put(leader);
    cluster.push(leader, Input::Stop);
    let Answer::Error(error) = cluster.answer(leader, request) else { panic!("the put committed") };
    assert_eq!(error.certainty, Certainty::Unknown);
    cluster.run_until(|cluster| cluster.node(leader).is_stopped().then_some(()));
}

#[test]
fn slow_reply_has_a_latency_breakdown() {
    let (mut cluster, leader) = Cluster::led();
    let prompt = cluster.put(leader);
    cluster.answer(leader, prompt);
    for follower in (1..=3).filter(|id| *id != leader) {
        cluster.disk(follower).stall(700_000);
    }
    let late = cluster.put(leader);
    assert!(matches!(cluster.answer(leader, late), Answer::Outcome(Outcome::Put { .. })));
    let sent = cluster.node(leader).outbox();
    assert_eq!(sent.took.get(&prompt), None);
    let LatencyBreakdown { turn, disk, peers, applying } =
        *sent.took.get(&late).expect("the request was slow");
    assert!(peers > 600_000 && turn + disk + applying < 50_000, "{:?}", sent.took.get(&late));
}

/// The followers' disks stall, but the followers still answer heartbeats. The stopping node is
/// therefore still the leader when its wait for pending proposals times out.
#[test]
fn stopping_leader_whose_followers_cannot_write_ends_with_an_unknown_outcome() {
    let (mut cluster, leader) = Cluster::led();
    for follower in (1..=3).filter(|id| *id != leader) {
        cluster.disk(follower).stall(2_000_000);
    }
    let request = cluster.put(leader);
    cluster.push(leader, Input::Stop);
    let Answer::Error(error) = cluster.answer(leader, request) else { panic!("the put committed") };
    assert_eq!((error.code, error.certainty), (ErrorCode::ShuttingDown, Certainty::Unknown));
}

/// Regression: a client may retry its acquire on a new leader before that leader has committed an
/// entry of its term. The acquire's timeout was lost when the leader became ready.
#[test]
fn acquire_submitted_before_the_leader_is_ready_times_out() {
    let (mut cluster, old, waiter) = with_held_lock();
    cluster.isolate(old);
    let new = cluster.run_until(|cluster| {
        let mut others = (1..=3).filter(|id| *id != old);
        others.find(|id| cluster.node(*id).raft().role() == RoleKind::Leader)
    });
    assert!(!cluster.node(new).raft().is_leader_ready());
    let request = cluster.acquire(new, origin(waiter), 50);
    let answer = cluster.answer(new, request);
    assert!(matches!(answer, Answer::Outcome(Outcome::NotAcquired)), "{answer:?}");
}

/// Regression: a leader confirmed a keep-alive and stepped down in the same event-loop turn. It had
/// already dropped its session deadlines, so it reported the session as unknown. The client then
/// abandoned locks that it still held.
#[test]
fn keep_alive_is_not_refused_as_unknown_by_a_leader_that_just_stepped_down() {
    let (mut cluster, leader) = Cluster::led();
    let session = cluster.open_session(leader, 1);
    let reply_to = cluster.reply_to();
    cluster
        .push(leader, Input::KeepAlive { reply_to, if_not_leader: IfNotLeader::Refuse, session });
    cluster.run_until(|cluster| {
        let inbox = cluster.inputs(leader);
        inbox.iter().any(is_heartbeat_reply).then_some(())
    });
    let term = raft::Term(cluster.node(leader).raft().term().0 + 1);
    let newer = Message::VoteReply { term, granted: false };
    let (from, message) = (NodeId(leader % 3 + 1), PeerMessage::Raft(newer));
    cluster.push(leader, Input::Peer { from, link: Link(1), message });
    let Answer::Error(error) = cluster.answer(leader, reply_to.request) else {
        panic!("a former leader must not renew a session");
    };
    assert_ne!(error.code, ErrorCode::SessionUnknown);
}

/// Regression: a leader committed an acquire and stepped down before it applied the entry. The
/// client then waited in a follower's lock queue, and never got a response.
#[test]
fn acquire_that_is_queued_after_its_leader_has_stepped_down_fails() {
    let (mut cluster, leader, waiter) = with_held_lock();
    let request = cluster.acquire(leader, origin(waiter), 60_000);
    let is_append_reply =
        |it: &PeerMessage| matches!(it, PeerMessage::Raft(Message::AppendReply { .. }));
    let mut inputs = Vec::new();
    for _ in 0..20 {
        cluster.step();
        inputs.extend(cluster.hold_back(leader, is_append_reply));
    }
    let term = raft::Term(cluster.node(leader).raft().term().0 + 1);
    let message = PeerMessage::Raft(Message::VoteReply { term, granted: false });
    inputs.push(Input::Peer { from: NodeId(leader % 3 + 1), link: Link(1), message });
    cluster.inputs(leader).extend(inputs);
    cluster.isolate(leader);
    let Answer::Error(error) = cluster.answer(leader, request) else { panic!("the lock is held") };
    assert_eq!((error.code, error.certainty), (ErrorCode::LeadershipLost, Certainty::Unknown));
    let waiters = cluster.read(leader, |state| state.lock(b"lock").map(|lock| lock.waiters));
    assert_eq!(waiters, Some(1), "the acquire was applied");
}

fn is_heartbeat_reply(input: &Input) -> bool {
    let Input::Peer { message: PeerMessage::Raft(message), .. } = input else { return false };
    matches!(message, Message::HeartbeatReply { .. })
}

#[test]
fn retried_acquire_supersedes_the_first_attempt() {
    let (mut cluster, leader, waiter) = with_held_lock();
    let first = cluster.acquire(leader, origin(waiter), 100);
    let second = cluster.acquire(leader, origin(waiter), 100);
    let Answer::Error(error) = cluster.answer(leader, first) else {
        panic!("the first acquire did not fail")
    };
    assert_eq!(error.certainty, Certainty::Unknown);
    let answer = cluster.answer(leader, second);
    assert!(matches!(answer, Answer::Outcome(Outcome::NotAcquired)), "{answer:?}");
}

/// A follower acknowledges entries that were never sent to it.
#[test]
fn link_of_a_peer_that_breaks_the_protocol_is_closed() {
    let (mut cluster, leader) = Cluster::led();
    let from = NodeId(leader % 3 + 1);
    let term = cluster.node(leader).raft().term();
    let match_index = LogIndex(1_000);
    let outcome = AppendOutcome::Accepted { match_index };
    let report = PeerReport { last_index: match_index, credit_bytes: 0, doubt: None };
    let reply = Message::AppendReply { term, outcome, report };
    let message = PeerMessage::Raft(reply);
    cluster.push(leader, Input::Peer { from, link: Link(1), message });
    cluster.step();
    assert_eq!(cluster.node(leader).outbox().closed, [from]);
}

/// The follower gets the read index from its leader, and waits until it has applied that index.
#[test]
fn follower_serves_a_linearizable_read() {
    let (mut cluster, leader) = Cluster::led();
    let follower = leader % 3 + 1;
    let put = cluster.put(leader);
    assert!(matches!(cluster.answer(leader, put), Answer::Outcome(_)));
    let committed = cluster.node(leader).raft().commit_index();
    let reply_to = cluster.reply_to();
    cluster.push(follower, Input::Read(reply_to));
    assert!(matches!(cluster.answer(follower, reply_to.request), Answer::ReadNow));
    assert!(cluster.node(follower).raft().applied_index() >= committed);
}

/// Regression: a node had been added to the cluster but did not know it yet. It was still listed as
/// waiting to join, so its operator replaced it.
#[test]
fn added_member_is_not_listed_as_waiting() {
    let (mut cluster, leader) = Cluster::led();
    for (incarnation, waiting) in [(2, vec![]), (9, vec![2])] {
        let member = Member { id: NodeId(2), incarnation };
        let card = MemberInfo { member, address: String::new(), becomes_voter: true };
        let nodes = KnownNodes { joining: vec![card], ..KnownNodes::default() };
        let (reply_to, ask) = (cluster.reply_to(), MembersRequest::List);
        cluster.push(leader, Input::Members { reply_to, ask, nodes });
        let Answer::Reply(reply) = cluster.answer(leader, reply_to.request) else {
            panic!("the leader did not list the members")
        };
        let Response::Members(members) = *reply else { panic!("{reply:?}") };
        assert_eq!(members.waiting, waiting);
    }
}

/// A sole voter serves linearizable reads without a heartbeat round. The flag that allows this must
/// be cleared when the replica stops, because another process may then use the data directory.
#[test]
fn only_a_sole_voter_skips_the_read_round() {
    let (mut cluster, leader) = Cluster::led();
    for node in (1..=3).filter(|id| *id != leader) {
        // Retry until the previous membership change has completed.
        loop {
            let (reply_to, change) = (cluster.reply_to(), MemberChange::Remove { node });
            let (ask, nodes) = (MembersRequest::Change(change), KnownNodes::default());
            cluster.push(leader, Input::Members { reply_to, ask, nodes });
            let Answer::Error(error) = cluster.answer(leader, reply_to.request) else { break };
            assert_eq!(error.code, ErrorCode::Unavailable, "{error}");
            assert!(!cluster.node(leader).signals().is_sole_voter.load(Ordering::SeqCst));
        }
    }
    let is_sole_voter = cluster.node(leader).signals().is_sole_voter.clone();
    cluster.run_until(|cluster| {
        let is_sole = cluster.node(leader).raft().membership().is_sole_voter(NodeId(leader));
        assert!(is_sole || !is_sole_voter.load(Ordering::SeqCst));
        is_sole_voter.load(Ordering::SeqCst).then_some(())
    });
    cluster.restart(leader);
    assert!(!is_sole_voter.load(Ordering::SeqCst));
}

#[test]
fn put_is_applied_on_every_node() {
    let (mut cluster, leader) = Cluster::led();
    let request = cluster.put(leader);
    cluster.answer(leader, request);
    let index = cluster.node(leader).raft().commit_index();
    assert!(index > LogIndex(1));
    cluster.run_until(|cluster| {
        let applied = (1..=3).map(|id| cluster.node(id).raft().applied_index());
        applied.into_iter().all(|applied| applied >= index).then_some(())
    });
}

/// Regression: an overloaded leader applied all committed entries in one event-loop turn. Its
/// heartbeats were delayed, which caused an election every few seconds.
#[test]
fn large_commit_is_applied_over_several_turns() {
    // With large log files, followers accept megabytes of entries at once.
    let (mut cluster, leader) = Cluster::led_with(|settings| settings.engine.slot_bytes = 8 << 20);
    let first = cluster.put(leader);
    cluster.answer(leader, first);
    let revision = |cluster: &mut Cluster| cluster.node(leader).state().read().revision();
    let before = revision(&mut cluster);
    let put = Command::Put { key: Bytes::from_static(b"key"), value: vec![7; 64 << 10].into() };
    let mut held = Vec::new();
    for step in 0..100 {
        if step < 24 {
            cluster.propose(leader, Origin::NONE, &put);
        }
        cluster.step();
        held.extend(cluster.hold_back(leader, |message| matches!(message, PeerMessage::Raft(_))));
    }
    assert_eq!(revision(&mut cluster), before);
    cluster.inputs(leader).extend(held);
    cluster.step();
    assert_eq!(revision(&mut cluster), before + 16, "one turn applies 1 MiB");
    assert!(cluster.is_busy(leader));
    cluster.step();
    assert_eq!(revision(&mut cluster), before + 24);
}

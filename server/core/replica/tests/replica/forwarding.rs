//! Requests that a follower forwards to the leader, and their replies after failures.

use bytes::Bytes;
use protocol::{Certainty, ErrorCode, IfNotLeader};
use raft::{Link, LogId, NodeId, RoleKind, Term};
use replica::peer_message::{Forward, ForwardReply, PeerMessage};
use replica::{Answer, Input, SpaceNeed};
use state::{Command, Outcome};

use crate::cluster::Cluster;
use crate::{origin, with_held_lock};

/// Returns a cluster with forwarding enabled, its leader, and a follower.
fn forwarding() -> (Cluster, u64, u64) {
    let (mut cluster, leader) = Cluster::led();
    cluster.relay();
    (cluster, leader, leader % 3 + 1)
}

fn is_forward_reply(message: &PeerMessage) -> bool {
    matches!(message, PeerMessage::Relayed { .. })
}

fn certainty(answer: &Answer) -> (ErrorCode, Certainty) {
    let Answer::Error(error) = answer else { panic!("{answer:?}") };
    (error.code, error.certainty)
}

/// The number of waiters for the lock named `lock` in the state of node `id`. `None` if the node
/// has no such lock.
fn waiters(cluster: &mut Cluster, id: u64) -> Option<usize> {
    cluster.node(id).state().read().lock(b"lock").map(|lock| lock.waiters)
}

/// Runs until the leader's response to a forwarded command reaches node `id`. Drops the Raft
/// messages that arrive with it, so the node learns the command's log position but does not get the
/// entry.
fn deliver_only_position(cluster: &mut Cluster, id: u64) {
    loop {
        let places = cluster.hold_back(id, is_forward_reply);
        if !places.is_empty() {
            cluster.hold_back(id, |message| matches!(message, PeerMessage::Raft(_)));
            return cluster.inputs(id).extend(places);
        }
        cluster.step();
    }
}

const UNKNOWN: (ErrorCode, Certainty) = (ErrorCode::Unavailable, Certainty::Unknown);
const NOT_DONE: (ErrorCode, Certainty) = (ErrorCode::Unavailable, Certainty::NotDone);

#[test]
fn follower_replies_after_applying_the_forwarded_write() {
    let (mut cluster, leader, follower) = forwarding();
    let request = cluster.put(follower);
    let revision = cluster.run_until(|cluster| {
        let revision = cluster.node(follower).state().read().revision();
        let is_answered = cluster.node(follower).outbox().answers.contains_key(&request);
        assert!(!is_answered || revision > 1, "the reply came before the write was applied");
        is_answered.then_some(revision)
    });
    let answer = cluster.answer(follower, request);
    assert!(matches!(answer, Answer::Outcome(Outcome::Put { revision: of }) if of == revision));
    assert_eq!(cluster.node(leader).state().read().revision(), revision);
}

/// A follower may apply its forwarded command before the leader's response with the log position
/// arrives. The follower must still report the outcome.
#[test]
fn outcome_is_found_when_the_position_arrives_after_apply() {
    let (mut cluster, _, follower) = forwarding();
    let request = cluster.put(follower);
    let mut held = Vec::new();
    while cluster.node(follower).state().read().revision() == 1 {
        cluster.step();
        held.extend(cluster.hold_back(follower, is_forward_reply));
    }
    assert!(!cluster.node(follower).outbox().answers.contains_key(&request));
    cluster.inputs(follower).extend(held);
    let answer = cluster.answer(follower, request);
    assert!(matches!(answer, Answer::Outcome(Outcome::Put { .. })), "{answer:?}");
}

/// The results of a write to znodes are not part of its outcome, and must be retained with it.
#[test]
fn znode_results_are_found_when_the_position_arrives_after_apply() {
    let tree = |parts: &[&[u8]]| Command::Tree { command: parts.concat().into() };
    let (mut cluster, leader, follower) = forwarding();
    let open = tree(&[&[1], &[7; 16], &60_000_u64.to_le_bytes()]);
    let request = cluster.propose_freeing(leader, &open);
    let Answer::Outcome(Outcome::SessionOpened { session, generation, .. }) =
        cluster.answer(leader, request)
    else {
        panic!("the session was not opened")
    };
    let created = cluster.node(leader).state().read().revision() + 1;
    // An anonymous write that creates the persistent znode `/a` without data.
    let ticket = [session, generation, 1].map(u64::to_le_bytes);
    let create = tree(&[&[4], ticket.as_flattened(), b"\0\0\x01\x02\0/a", &[0; 14]]);
    let (request, mut held) = (cluster.propose_freeing(follower, &create), Vec::new());
    while cluster.node(follower).state().read().revision() < created {
        cluster.step();
        held.extend(cluster.hold_back(follower, is_forward_reply));
    }
    assert!(!cluster.node(follower).outbox().answers.contains_key(&request));
    cluster.inputs(follower).extend(held);
    let answer = cluster.answer(follower, request);
    let Answer::Written { revision, results } = answer else { panic!("{answer:?}") };
    assert_eq!((revision, results.len(), results[0].stat.czxid), (created, 1, created));
}

#[test]
fn acquire_granted_before_its_position_arrives_is_reported() {
    let (mut cluster, leader, waiter) = with_held_lock();
    cluster.relay();
    let follower = leader % 3 + 1;
    let request = cluster.acquire(follower, origin(waiter), 60_000);
    let mut held = Vec::new();
    let mut until = |cluster: &mut Cluster, count: usize| {
        while waiters(cluster, follower) != Some(count) {
            cluster.step();
            held.extend(cluster.hold_back(follower, is_forward_reply));
        }
    };
    until(&mut cluster, 1);
    let holder =
        cluster.node(leader).state().read().lock(b"lock").expect("the lock is held").session;
    cluster.propose_freeing(leader, &Command::SessionClose { session: holder });
    until(&mut cluster, 0);
    cluster.inputs(follower).extend(held);
    let answer = cluster.answer(follower, request);
    assert!(matches!(answer, Answer::Outcome(Outcome::Granted { .. })), "{answer:?}");
}

#[test]
fn link_loss_before_the_position_arrives_leaves_the_outcome_unknown() {
    let (mut cluster, leader, follower) = forwarding();
    let request = cluster.put(follower);
    cluster.step();
    let peer = NodeId(leader);
    cluster.push(follower, Input::PeerLost { peer, link: Link(1) });
    cluster.step();
    assert_eq!(certainty(&cluster.answer(follower, request)), UNKNOWN);
}

/// The old leader appends a forwarded command and is partitioned. The next leader commits a
/// different entry at that index.
#[test]
fn command_whose_entry_is_replaced_was_not_done() {
    let (mut cluster, leader, follower) = forwarding();
    let other = 6 - leader - follower;
    let request = cluster.put(follower);
    deliver_only_position(&mut cluster, follower);
    cluster.hold_back(other, |message| matches!(message, PeerMessage::Raft(_)));
    cluster.isolate(leader);
    let answer = cluster.answer(follower, request);
    let Answer::Error(error) = answer else { panic!("{answer:?}") };
    assert_eq!(error.certainty, Certainty::NotDone, "{error}");
    assert_eq!(cluster.node(follower).state().read().revision(), 1);
}

#[test]
fn leader_shutdown_is_reported_as_unavailable_by_followers() {
    let (mut cluster, leader, follower) = forwarding();
    cluster.push(leader, Input::Stop);
    cluster.step();
    let request = cluster.put(follower);
    assert_eq!(certainty(&cluster.answer(follower, request)), NOT_DONE);
}

/// Regression test: a follower that had not learned of the new leader yet forwarded writes to the
/// stopped one. Their outcome was unknown, although the former leader had never read them.
#[test]
fn writes_that_a_stopped_leader_has_not_read_are_safe_to_retry() {
    let (mut cluster, leader, _) = forwarding();
    cluster.push(leader, Input::Stop);
    cluster.step();
    let NodeId(successor) = cluster.node(leader).raft().transfer_target().unwrap();
    let follower = 6 - leader - successor;
    let step = |cluster: &mut Cluster| {
        cluster.hold_back(follower, |message| matches!(message, PeerMessage::Raft(_)));
        cluster.hold_back(leader, |message| matches!(message, PeerMessage::Relay { .. }));
        cluster.step();
    };
    let early = cluster.put(follower);
    while !cluster.node(leader).is_stopped() {
        step(&mut cluster);
    }
    step(&mut cluster);
    let late = cluster.put(follower);
    step(&mut cluster);
    assert_eq!(cluster.node(follower).raft().leader(), Some(NodeId(leader)));
    cluster.disconnect(leader);
    for request in [early, late] {
        assert_eq!(certainty(&cluster.answer(follower, request)), NOT_DONE);
    }
}

/// A follower forwards a write but then receives no entries. The request must fail with an
/// unknown outcome once the follower is behind, because the leader may have executed it.
#[test]
fn forwarded_write_fails_on_a_follower_that_is_behind() {
    let (mut cluster, leader, follower) = forwarding();
    let request = cluster.put(follower);
    let mut steps = 0;
    while !cluster.node(follower).outbox().answers.contains_key(&request) {
        cluster.step();
        steps += 1;
        // Deliver heartbeats but no entries.
        cluster.hold_back(follower, |message| {
            matches!(message, PeerMessage::Raft(raft::Message::Append { .. }))
        });
    }
    assert_eq!(certainty(&cluster.answer(follower, request)), UNKNOWN);
    assert!((1_300..2_000).contains(&steps), "{steps} milliseconds");
    assert!(cluster.node(leader).state().read().revision() > 1, "the put was executed");
}

#[test]
fn snapshot_that_holds_the_entry_leaves_the_outcome_unknown() {
    let (mut cluster, leader) = Cluster::led_with_short_logs();
    cluster.relay();
    let follower = leader % 3 + 1;
    let request = cluster.put(follower);
    deliver_only_position(&mut cluster, follower);
    cluster.step();
    cluster.isolate(follower);
    let value = Bytes::from(vec![7; 100 << 10]);
    for _ in 0..60 {
        let put = Command::Put { key: Bytes::from_static(b"large"), value: value.clone() };
        cluster.execute(leader, &put);
    }
    cluster.reconnect(follower);
    assert_eq!(certainty(&cluster.answer(follower, request)).1, Certainty::Unknown);
}

/// Regression: a snapshot skipped the entry that granted the lock, so the client waited forever for
/// a lock that it held.
#[test]
fn snapshot_that_skips_a_grant_makes_the_client_retry() {
    let (mut cluster, leader) = Cluster::led_with_short_logs();
    cluster.relay();
    let follower = leader % 3 + 1;
    let (holder, waiter) = (cluster.open_session(leader, 1), cluster.open_session(leader, 2));
    let held = cluster.acquire(leader, origin(holder), 0);
    cluster.answer(leader, held);
    let request = cluster.acquire(follower, origin(waiter), 60_000);
    cluster.run_until(|cluster| (waiters(cluster, follower) == Some(1)).then_some(()));
    cluster.step();
    let value = Bytes::from(vec![7; 100 << 10]);
    let put = Command::Put { key: Bytes::from_static(b"large"), value };
    let close = Command::SessionClose { session: holder };
    for command in std::iter::once(&close).chain(std::iter::repeat_n(&put, 60)) {
        let done = cluster.propose(leader, state::Origin::NONE, command);
        while !cluster.node(leader).outbox().answers.contains_key(&done) {
            cluster.step();
            // Deliver heartbeats but no entries.
            cluster.hold_back(follower, |message| {
                matches!(message, PeerMessage::Raft(raft::Message::Append { .. }))
            });
        }
    }
    let expected = (ErrorCode::LeadershipLost, Certainty::Unknown);
    assert_eq!(certainty(&cluster.answer(follower, request)), expected);
}

#[test]
fn forwarded_acquire_times_out() {
    let (mut cluster, leader, waiter) = with_held_lock();
    cluster.relay();
    let follower = leader % 3 + 1;
    let request = cluster.acquire(follower, origin(waiter), 50);
    let answer = cluster.answer(follower, request);
    assert!(matches!(answer, Answer::Outcome(Outcome::NotAcquired)), "{answer:?}");
}

/// Only the leader tracks the timeout of a queued lock acquire. When that leader is lost, the
/// client must retry with the next one.
#[test]
fn forwarded_acquire_fails_when_the_leader_is_lost() {
    let (mut cluster, leader, waiter) = with_held_lock();
    cluster.relay();
    let follower = leader % 3 + 1;
    let request = cluster.acquire(follower, origin(waiter), 60_000);
    cluster.run_until(|cluster| (waiters(cluster, follower) == Some(1)).then_some(()));
    cluster.step();
    cluster.isolate(leader);
    let expected = (ErrorCode::LeadershipLost, Certainty::Unknown);
    assert_eq!(certainty(&cluster.answer(follower, request)), expected);
}

#[test]
fn acquire_retried_on_another_node_is_answered_there() {
    let (mut cluster, leader, waiter) = with_held_lock();
    cluster.relay();
    let follower = leader % 3 + 1;
    let first = cluster.acquire(follower, origin(waiter), 100);
    cluster.run_until(|cluster| (waiters(cluster, follower) == Some(1)).then_some(()));
    let second = cluster.acquire(leader, origin(waiter), 100);
    assert_eq!(certainty(&cluster.answer(follower, first)), UNKNOWN);
    let answer = cluster.answer(leader, second);
    assert!(matches!(answer, Answer::Outcome(Outcome::NotAcquired)), "{answer:?}");
}

#[test]
fn keep_alive_through_a_follower_costs_no_entry() {
    let (mut cluster, leader, follower) = forwarding();
    let session = cluster.open_session(follower, 1);
    // A new leader proposes entries of its own.
    cluster.advance(100);
    let last = cluster.node(leader).raft().last_index();
    let keep_alive = |cluster: &mut Cluster, session| {
        let (reply_to, if_not_leader) = (cluster.reply_to(), IfNotLeader::Relay);
        cluster.push(follower, Input::KeepAlive { reply_to, if_not_leader, session });
        cluster.answer(follower, reply_to.request)
    };
    let answer = keep_alive(&mut cluster, session);
    assert!(matches!(answer, Answer::Alive { ttl_ms: 60_000 }), "{answer:?}");
    let expected = (ErrorCode::SessionUnknown, Certainty::NotDone);
    assert_eq!(certainty(&keep_alive(&mut cluster, session + 1)), expected);
    assert_eq!(cluster.node(leader).raft().last_index(), last);
}

#[test]
fn malformed_forwarded_command_closes_the_link() {
    let (mut cluster, leader, follower) = forwarding();
    let relay = Forward::Command {
        room: SpaceNeed::Needs,
        sender: None,
        wait_ms: 0,
        command: Bytes::from_static(b"put"),
    };
    let (from, message) = (NodeId(follower), PeerMessage::Relay { id: 1, relay });
    cluster.push(leader, Input::Peer { from, link: Link(1), message });
    cluster.step();
    assert_eq!(cluster.node(leader).outbox().closed, [from]);
}

/// The leader's response names a log entry with an older term than the entry that was committed at
/// that index. The follower must report the forwarded command as not executed.
#[test]
fn position_in_another_term_is_reported_as_not_done() {
    let (mut cluster, leader, follower) = forwarding();
    let request = cluster.put(follower);
    let mut places = Vec::new();
    while places.is_empty() {
        cluster.step();
        places = cluster.hold_back(follower, is_forward_reply);
    }
    for input in &mut places {
        if let Input::Peer { message: PeerMessage::Relayed { relayed, .. }, .. } = input
            && let ForwardReply::Placed { entry: LogId { term, .. }, .. } = relayed
        {
            *term = Term(term.0 - 1);
        }
    }
    cluster.inputs(follower).extend(places);
    assert_eq!(cluster.node(leader).raft().role(), RoleKind::Leader);
    let Answer::Error(error) = cluster.answer(follower, request) else {
        panic!("the put was executed")
    };
    assert_eq!(error.certainty, Certainty::NotDone);
}

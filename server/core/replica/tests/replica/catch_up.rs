//! How a lagging follower catches up: from the log or a snapshot, and the state before the history.

use bytes::Bytes;
use protocol::ErrorCode;
use raft::{Message, NodeId, PeerState};
use replica::peer_message::PeerMessage;
use replica::{Answer, Input, MembersRequest};
use state::{Command, Origin, Outcome, RevisionError, SCALE_LEVEL, State, StateTuning};

use crate::cluster::Cluster;
use crate::space::{put, with_follower_behind};

const KEYS: u64 = 20;
const VALUE_BYTES: usize = 10_000;

/// Writes each of the keys `rounds` times.
pub(crate) fn overwrite(cluster: &mut Cluster, leader: u64, rounds: u8) {
    for round in 0..rounds {
        let put = |key| {
            let (key, value) = (format!("key-{key}").into(), vec![round; VALUE_BYTES].into());
            cluster.propose(leader, Origin::NONE, &Command::Put { key, value })
        };
        for request in (0..KEYS).map(put).collect::<Vec<_>>() {
            let answer = cluster.answer(leader, request);
            assert!(matches!(answer, Answer::Outcome(Outcome::Put { .. })), "{answer:?}");
        }
    }
}

/// Returns a cluster with 6 MB of history for 200 kB of data, its leader, and a follower that has
/// just been rebuilt.
pub(crate) fn with_empty_follower() -> (Cluster, u64, u64) {
    let (mut cluster, leader) = Cluster::led();
    cluster.await_state(leader, |state| state.level() >= SCALE_LEVEL);
    overwrite(&mut cluster, leader, 30);
    cluster.advance(500);
    cluster.rebuild(leader % 3 + 1);
    (cluster, leader, leader % 3 + 1)
}

fn is_page(message: &PeerMessage) -> bool {
    matches!(message, PeerMessage::HistoryPage { .. })
}

/// Runs until `is_done`, and drops the history pages for `node` meanwhile.
fn without_history(cluster: &mut Cluster, node: u64, is_done: impl Fn(&mut Cluster) -> bool) {
    cluster.run_until(|cluster| {
        cluster.hold_back(node, is_page);
        is_done(cluster).then_some(())
    });
}

pub(crate) fn held_from(cluster: &mut Cluster, node: u64) -> Option<u64> {
    cluster.read(node, |state| state.missing_history().map(|missing| missing.end))
}

/// Asserts that a node reads the first value of a key, which only the history has.
pub(crate) fn assert_has_first_value(cluster: &mut Cluster, node: u64) {
    let first = cluster.read(node, |state| state.get_at(b"key-0", 2)?.value_request(b"key-0"));
    let values = cluster.fetch(node, vec![first.expect("the value is large")]);
    assert_eq!(values, [Some(Bytes::from(vec![0; VALUE_BYTES]))]);
}

#[test]
fn state_keeps_its_tuning_after_a_snapshot_and_a_restart() {
    let (mut cluster, leader, follower) = with_empty_follower();
    let tuning = cluster.settings.tuning.state;
    assert_ne!(tuning, StateTuning::default());
    cluster.await_state(follower, |state| state.get(b"key-0").is_some());
    assert!(cluster.node(leader).outbox().chunk_bytes > 0);
    assert_eq!(cluster.read(follower, State::tuning), tuning);
    cluster.restart(follower);
    assert!(cluster.read(follower, State::applied_index) > 0);
    assert_eq!(cluster.read(follower, State::tuning), tuning);
}

/// Regression: a new follower received every old value before it replicated, 52 times the live data.
#[test]
fn new_follower_votes_after_the_live_data_and_gets_the_history_later() {
    let (mut cluster, leader, follower) = with_empty_follower();
    without_history(&mut cluster, follower, |it| it.node(follower).raft().recovery_id().is_none());
    let live = usize::try_from(KEYS).unwrap() * VALUE_BYTES;
    let sent = cluster.node(leader).outbox().chunk_bytes;
    assert!((live..live * 11 / 10).contains(&sent), "{sent} bytes");
    let readable = cluster.read(follower, |state| (state.oldest_revision(), state.readable(2)));
    assert_eq!(readable, (1, Err(RevisionError::Missing { revision: 2 })));

    let reply_to = cluster.reply_to();
    cluster.push(follower, Input::AwaitHistory { reply_to, revision: 2 });
    let is_answered =
        |it: &mut Cluster| it.node(follower).outbox().answers.contains_key(&reply_to.request);
    without_history(&mut cluster, follower, is_answered);
    let answer = cluster.answer(follower, reply_to.request);
    assert!(
        matches!(&answer, Answer::Error(it) if it.code == ErrorCode::Unavailable),
        "{answer:?}"
    );

    // The follower completes a quorum, and its mark survives a power failure.
    cluster.isolate(follower % 3 + 1);
    let request = cluster.put(leader);
    without_history(&mut cluster, follower, |it| {
        it.node(leader).outbox().answers.contains_key(&request)
    });
    cluster.reconnect(follower % 3 + 1);
    let mark = held_from(&mut cluster, follower);
    cluster.restart(follower);
    assert!(mark.is_some() && held_from(&mut cluster, follower) == mark);

    cluster.assert_converges();
    assert_has_first_value(&mut cluster, follower);
}

#[test]
fn history_transfer_continues_after_the_leader_fails_and_is_then_durable() {
    let (mut cluster, leader, follower) = with_empty_follower();
    without_history(&mut cluster, follower, |it| it.node(follower).raft().recovery_id().is_none());
    cluster.run_until(|cluster| held_from(cluster, follower).filter(|mark| *mark < 400));
    cluster.crash(leader);
    cluster.close_links(leader);
    cluster.assert_converges();
    let leader = cluster.leader();
    let before = cluster.node(follower).engine().checkpoints()[0].at;
    let request = cluster.put(leader);
    cluster.answer(leader, request);
    cluster.run_until(|it| (it.node(follower).engine().checkpoints()[0].at > before).then_some(()));
    cluster.restart(follower);
    assert_eq!(held_from(&mut cluster, follower), None);
    assert_has_first_value(&mut cluster, follower);
}

#[test]
fn leader_without_history_hands_over() {
    let (mut cluster, leader, follower) = with_empty_follower();
    without_history(&mut cluster, follower, |it| it.node(follower).raft().recovery_id().is_none());
    without_history(&mut cluster, follower, |cluster| {
        cluster.ask(leader, MembersRequest::Transfer(Some(follower)));
        cluster.ready_leader() == Some(follower)
    });
    // Deliver one page in a hundred steps, as a slow link would.
    let (mut held, mut steps) = (Vec::new(), 0);
    cluster.run_until(|cluster| {
        held.extend(cluster.hold_back(follower, is_page));
        steps += 1;
        if steps % 100 == 0 && !held.is_empty() {
            cluster.push(follower, held.remove(0));
        }
        cluster.ready_leader().filter(|id| *id != follower)
    });
    assert!(held_from(&mut cluster, follower).is_some());
}

/// Regression: writes waited for a paced checkpoint, although they needed the follower's snapshot.
#[test]
fn checkpoint_for_a_snapshot_is_paced_unless_the_quorum_needs_the_follower() {
    let [paced_us, needed_us] = [false, true].map(|is_needed| {
        let (mut cluster, leader) = Cluster::led();
        let follower = leader % 3 + 1;
        // Long keys make a checkpoint of 4 MB, and overwrites make it cheaper than the log.
        for number in 0..1_000 {
            let key = Bytes::from(format!("{number:04000}"));
            cluster.execute(leader, &Command::Put { key, value: Bytes::new() });
        }
        overwrite(&mut cluster, leader, 100);
        cluster.advance(500);
        cluster.rebuild(follower);
        if is_needed {
            cluster.break_link(leader, follower % 3 + 1);
        }
        let began_us = cluster.now_us();
        cluster.run_until(|it| (it.snapshots_sent() > 0).then(|| it.now_us() - began_us))
    });
    assert!(needed_us < paced_us / 2, "{needed_us} µs, against {paced_us} µs");
}

/// Regression: a snapshot moved one chunk per round trip.
#[test]
fn snapshot_over_a_long_link_takes_few_round_trips() {
    const ROUND_TRIP_US: u64 = 100_000;
    let (mut cluster, _, follower, _) = with_follower_behind();
    cluster.reconnect(follower);
    let is_chunk = |it: &PeerMessage| matches!(it, PeerMessage::SnapshotChunk { .. });
    let (start, mut held) = (cluster.now_us(), Vec::<(u64, Input)>::new());
    cluster.run_until(|cluster| {
        let now = cluster.now_us();
        let chunks = cluster.hold_back(follower, is_chunk);
        held.extend(chunks.into_iter().map(|chunk| (now + ROUND_TRIP_US, chunk)));
        let due = held.extract_if(.., |(at, _)| *at <= now).map(|(_, chunk)| chunk);
        cluster.inputs(follower).extend(due);
        cluster.read(follower, |state| state.keys() == 300).then_some(())
    });
    // The snapshot has 12 MB.
    let round_trips = (cluster.now_us() - start) / ROUND_TRIP_US;
    assert!(round_trips <= 6, "{round_trips} round trips");
}

#[test]
fn follower_gets_the_log_if_a_cheaper_snapshot_fails() {
    let (mut cluster, leader, follower) = with_empty_follower();
    let offer = |it: &PeerMessage| matches!(it, PeerMessage::Raft(Message::Snapshot { .. }));
    let held = cluster.run_until(|cluster| cluster.hold_back(follower, offer).pop());
    let Input::Peer { from, link, message: PeerMessage::Raft(Message::Snapshot { send, .. }) } =
        held
    else {
        unreachable!("only offers are held back")
    };
    cluster.push(follower, held);
    cluster.step();
    cluster.push(follower, Input::Peer { from, link, message: PeerMessage::SnapshotGone { send } });
    without_history(&mut cluster, follower, |it| it.node(follower).raft().recovery_id().is_none());
    assert_eq!(
        (cluster.node(leader).outbox().offers, held_from(&mut cluster, follower)),
        (1, None)
    );
    assert_has_first_value(&mut cluster, follower);
}

#[test]
fn leader_keeps_the_log_while_it_is_cheaper_than_a_snapshot() {
    let (mut cluster, leader) = Cluster::led_with_short_logs();
    let follower = leader % 3 + 1;
    (0..150).for_each(|number| assert!(put(&mut cluster, leader, number)));
    overwrite(&mut cluster, leader, 5);
    cluster.assert_converges();
    cluster.isolate(follower);
    overwrite(&mut cluster, leader, 20);
    let needed = cluster.node(follower).raft().last_index().0;
    let oldest = cluster.node(leader).engine().checkpoints().last().map(|info| info.at.index);
    assert!(oldest > Some(needed), "no checkpoint needs the follower's entries");
    cluster.reconnect(follower);
    cluster.assert_converges();
    assert_eq!(cluster.snapshots_sent(), 0);

    cluster.isolate(follower);
    overwrite(&mut cluster, leader, 60);
    cluster.reconnect(follower);
    cluster.run_until(|cluster| {
        let mut peers = cluster.node(leader).raft().peers();
        peers.find(|peer| peer.id == NodeId(follower) && peer.state == PeerState::Snapshot)
    });
    cluster.assert_converges();
}

/// Regression: a short lag made a snapshot look cheaper than the log, although the follower then had
/// to fetch a much longer history again.
#[test]
fn follower_gets_the_log_if_its_history_would_cost_more() {
    let (mut cluster, leader) = Cluster::led();
    let follower = leader % 3 + 1;
    cluster.await_state(leader, |state| state.level() >= SCALE_LEVEL);
    cluster.node(leader).tuning_mut().snapshot_lag_bytes_min = 0;
    overwrite(&mut cluster, leader, 30);
    cluster.assert_converges();
    cluster.isolate(follower);
    overwrite(&mut cluster, leader, 10);
    cluster.advance(500);
    cluster.reconnect(follower);
    cluster.assert_converges();
    assert_eq!(cluster.snapshots_sent(), 0);
}

/// Regression: a leader without history sent a snapshot to the last node that had the history, which
/// replaced it.
#[test]
fn last_copy_of_the_history_survives_an_absence_of_its_node() {
    let (mut cluster, complete) = Cluster::led_with_short_logs();
    cluster.await_state(complete, |state| state.level() >= SCALE_LEVEL);
    overwrite(&mut cluster, complete, 30);
    cluster.assert_converges();
    let others = [complete % 3 + 1, (complete + 1) % 3 + 1];
    for node in others {
        cluster.rebuild(node);
        cluster.run_until(|cluster| {
            for other in others {
                cluster.hold_back(other, is_page);
            }
            cluster.node(node).raft().recovery_id().is_none().then_some(())
        });
    }
    cluster.isolate(complete);
    let leader = cluster.leader();
    overwrite(&mut cluster, leader, 30);
    for node in others {
        let readable = cluster.read(node, |state| state.readable(2));
        assert_eq!(readable, Err(RevisionError::Missing { revision: 2 }));
    }
    cluster.reconnect(complete);
    cluster.assert_converges();
    (1..=3).for_each(|node| assert_has_first_value(&mut cluster, node));
}

#[test]
fn compaction_ends_the_wait_for_history_that_no_node_has() {
    let (mut cluster, leader, follower) = with_empty_follower();
    without_history(&mut cluster, follower, |it| it.node(follower).raft().recovery_id().is_none());
    let revision = held_from(&mut cluster, follower).expect("the follower lacks history");
    cluster.propose(leader, Origin::NONE, &Command::Compact { revision, by_leader: true });
    without_history(&mut cluster, follower, |it| held_from(it, follower).is_none());
    cluster.assert_converges();
    let readable = cluster.read(follower, |state| state.readable(2));
    assert!(matches!(readable, Err(RevisionError::Compacted { .. })), "{readable:?}");
}

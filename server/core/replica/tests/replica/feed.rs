//! The feed on disk: its limits, and how it survives restarts, snapshots, corruption and a full
//! disk.

use bytes::Bytes;
use engine::ValueRequest;
use protocol::{ChangePosition, ErrorCode, KeyRange, Operation};
use replica::peer_message::PeerMessage;
use replica::{Answer, HistoryLimits, Input, MemoryLimits};
use state::{Command, FEED_LEVEL, HistoryPart, Origin, Run, encode_operations};

use crate::catch_up::{assert_has_first_value, overwrite};
use crate::cluster::Cluster;
use crate::corruption::corrupt;
use crate::history_copies::report;

mod receiver;
mod retention;
mod sender;
mod shortage;
mod sparse;
mod unchanged;
mod writer;

/// The changes of one round of [`overwrite`], and the size of each value.
const KEYS: usize = 20;
const VALUE_BYTES: usize = 10_000;

fn led_with_history(history: HistoryLimits) -> (Cluster, u64) {
    let (mut cluster, leader) = Cluster::led_with(|settings| {
        (settings.history, settings.checkpoint_interval_bytes) = (history, 1 << 20);
        settings.tuning.run_changes = 4;
        (settings.engine.tail_bytes_max, settings.engine.cache_bytes_max) = (0, 0);
    });
    cluster.await_state(leader, |state| state.level() >= FEED_LEVEL);
    (cluster, leader)
}

/// Returns a cluster whose window holds only the last of `rounds` rounds, and its leader.
fn with_feed(rounds: u8) -> (Cluster, u64) {
    let history = HistoryLimits { changes: KEYS as u64, ..HistoryLimits::default() };
    let (mut cluster, leader) = led_with_history(history);
    write(&mut cluster, leader, rounds);
    (cluster, leader)
}

/// Returns a cluster and its leader. On each node, the revisions up to 101 have left the window,
/// and are in runs that end at 5, 9, and so on.
pub(crate) fn with_small_feed() -> (Cluster, u64) {
    let (mut cluster, leader) = led_with_history(HistoryLimits::default());
    put_small(&mut cluster, leader, 100);
    compact_window(&mut cluster, leader);
    for node in 1..=3 {
        cluster.await_state(node, |state| state.untrimmed() == 0);
    }
    (cluster, leader)
}

/// Overwrites one key `count` times, with values that are just too large to be inline.
fn put_small(cluster: &mut Cluster, leader: u64, count: u8) {
    let revision = cluster.read(leader, state::State::revision) + u64::from(count);
    for number in 0..count {
        let put = Command::Put { key: "small".into(), value: vec![number; 100].into() };
        cluster.propose(leader, Origin::NONE, &put);
    }
    cluster.await_state(leader, |state| state.revision() == revision);
}

/// Removes all changes from the window of every node.
fn compact_window(cluster: &mut Cluster, leader: u64) {
    let revision = cluster.read(leader, state::State::revision) + 1;
    cluster.execute(leader, &Command::CompactPart { part: HistoryPart::Window, revision });
    for node in cluster.ids() {
        cluster.await_state(node, |state| state.feed().window_from() == revision);
    }
}

pub(crate) fn has_runs(cluster: &mut Cluster, node: u64) -> bool {
    cluster.read(node, |state| !state.feed().runs().is_empty())
}

fn discard_runs(cluster: &mut Cluster, node: u64) {
    cluster.node(node).state().write().discard_runs();
}

pub(crate) fn is_history(message: &PeerMessage) -> bool {
    matches!(message, PeerMessage::FeedRun { .. } | PeerMessage::HistoryPage { .. })
}

fn is_pull(message: &PeerMessage) -> bool {
    matches!(message, PeerMessage::FeedPull { .. })
}

/// Writes, and waits until the leader has compacted its window.
fn write(cluster: &mut Cluster, leader: u64, rounds: u8) {
    overwrite(cluster, leader, rounds);
    cluster.await_state(leader, |state| {
        state.retained().expect("history is on").changes <= KEYS as u64
    });
}

fn read(
    cluster: &mut Cluster,
    node: u64,
    run: &ValueRequest,
    wanted: Vec<ValueRequest>,
) -> Option<Vec<Bytes>> {
    let (reply_to, pin) = (cluster.reply_to(), cluster.node(node).reader().pin());
    cluster.push(node, Input::FetchFeed { reply_to, run: run.clone().into(), wanted, pin });
    let answer = cluster.answer(node, reply_to.request);
    let Answer::Values(values) = answer else {
        assert!(
            matches!(&answer, Answer::Error(it) if it.code == ErrorCode::Unavailable),
            "{answer:?}"
        );
        return None;
    };
    Some(values.into_iter().map(Result::unwrap).collect())
}

/// Returns the first byte of each value below the window, or `None` if a part is unavailable.
fn replay(cluster: &mut Cluster, node: u64) -> Option<Vec<u8>> {
    let first = cluster.read(node, |state| state.feed().first_revision());
    let (mut at, mut rounds) = (ChangePosition::from(first - 1), Vec::new());
    while let Some(request) = cluster.read(node, |state| state.feed().run_after(at)).ok()? {
        let run = Run::decode(read(cluster, node, &request, vec![request.clone()])?.remove(0))
            .expect("the run is valid");
        for change in run.changes_after(at) {
            let item = change.after.expect("the tests only put");
            rounds.push(match (item.value, item.value_request(&change.key.bytes())) {
                (state::ValueRef::Inline(value), _) => value[0],
                (_, wanted) => read(cluster, node, &request, wanted.into_iter().collect())?[0][0],
            });
        }
        at = run.end();
    }
    Some(rounds)
}

/// Runs until `node` can replay the first `rounds` rounds.
fn await_rounds(cluster: &mut Cluster, node: u64, rounds: u8) {
    let expected: Vec<u8> = (0..rounds).flat_map(|round| [round; KEYS]).collect();
    let replayed = cluster.run_until(|cluster| {
        replay(cluster, node).filter(|replayed| replayed.len() >= expected.len())
    });
    assert_eq!(replayed[..expected.len()], expected);
}

#[test]
fn feed_outlasts_the_log_and_a_power_failure() {
    let (mut cluster, leader) = with_feed(30);
    write(&mut cluster, leader, 20);
    assert!(cluster.node(leader).engine().status().log_start.index > 30);
    for node in 1..=3 {
        cluster.restart(node);
        await_rounds(&mut cluster, node, 30);
    }
}

#[test]
fn restart_rebuilds_the_window_from_runs() {
    let (mut cluster, leader) = led_with_history(HistoryLimits::default());
    overwrite(&mut cluster, leader, 30);
    assert!(cluster.read(leader, |state| state.feed().runs().len()) > 100);
    assert!(cluster.node(leader).engine().checkpoints()[0].body_bytes < 16 << 10);
    cluster.restart(leader);
    assert_eq!(cluster.read(leader, state::State::missing_history), None);
    assert_has_first_value(&mut cluster, leader);
}

/// Returns how many changes no run of `node` holds yet.
fn unwritten(cluster: &mut Cluster, node: u64) -> u64 {
    cluster.read(node, |state| {
        let feed = state.feed();
        feed.unwritten(1, 1).map_or(0, |first| feed.next_number() - first.first_number())
    })
}

/// Returns a transaction that puts `count` keys.
fn bulk_write(count: u64) -> Command {
    let puts: Vec<_> = (0..count).map(|key| Operation::put(format!("key-{key}"), "")).collect();
    Command::Transaction { operations: encode_operations(&puts) }
}

/// Regression: bulk writes outran the run writer, and their changes took several times the memory
/// limit.
#[test]
fn bulk_writes_wait_for_the_run_writer() {
    let (mut cluster, leader) = led_with_history(HistoryLimits::default());
    let mut requests = Vec::new();
    for _ in 0..200 {
        requests.push(cluster.propose(leader, Origin::NONE, &bulk_write(200)));
        cluster.step();
        for node in 1..=3 {
            let unwritten = unwritten(&mut cluster, node);
            assert!(unwritten < 4_000, "node {node} has {unwritten} unwritten changes");
        }
    }
    for request in requests {
        assert!(matches!(cluster.answer(leader, request), Answer::Outcome(_)));
    }
    cluster.assert_converges();
}

#[test]
fn lone_client_stops_filling_the_log_while_applying_waits_for_runs() {
    let (mut cluster, leader) = Cluster::led_with(|settings| {
        (settings.tuning.run_changes, settings.tuning.window_bytes_max) = (4, 32 << 10);
    });
    cluster.await_state(leader, |state| state.level() >= FEED_LEVEL);
    for _ in 0..300 {
        cluster.propose(leader, Origin::NONE, &bulk_write(200));
        cluster.step();
    }
    let applied = cluster.read(leader, state::State::applied_index);
    let unapplied_bytes = cluster.node(leader).engine().log_bytes_after(applied);
    assert!(unapplied_bytes < 256 << 10, "{unapplied_bytes} bytes");
}

/// Regression: the runs that a restart wrote again stayed cached beyond the memory limit.
#[test]
fn restart_keeps_the_cache_within_the_memory_limit() {
    let (mut cluster, leader) = Cluster::led_with(|settings| {
        (settings.tuning.run_changes, settings.checkpoint_interval_bytes) = (4, 1 << 30);
        (settings.engine.caches_segments, settings.engine.cache_bytes_max) = (true, 64 << 20);
        settings.memory = MemoryLimits { budget_bytes: 0, ..MemoryLimits::new(128 << 20) };
    });
    cluster.await_state(leader, |state| state.level() >= FEED_LEVEL);
    for _ in 0..300 {
        cluster.execute(leader, &bulk_write(200));
    }
    let revision = cluster.read(leader, state::State::revision);
    cluster.restart(leader);
    cluster.await_state(leader, |state| state.revision() >= revision - 10);
    assert_eq!(cluster.node(leader).engine().status().segment_cache_bytes, 0);
}

#[test]
fn writes_continue_while_the_runs_of_a_large_delete_are_written() {
    let (mut cluster, leader) = led_with_history(HistoryLimits::default());
    for round in 0..100 {
        let puts: Vec<_> =
            (0..200).map(|key| Operation::put(format!("{round}/{key}"), "")).collect();
        cluster.execute(leader, &Command::Transaction { operations: encode_operations(&puts) });
    }
    let delete = [Operation::Delete(KeyRange::all())];
    cluster.execute(leader, &Command::Transaction { operations: encode_operations(&delete) });
    cluster.run_until(|cluster| (unwritten(cluster, leader) > 15_000).then_some(()));
    cluster.execute(leader, &bulk_write(1));
    assert!(unwritten(&mut cluster, leader) > 10_000);
}

/// Regression: the garbage collector scanned and copied log files that the feed kept anyway.
#[test]
fn values_are_not_moved_while_the_feed_keeps_their_log_file() {
    let (mut cluster, leader) = with_feed(1);
    for cold in 0..10 {
        let (key, value) = (format!("cold-{cold}").into(), vec![0; VALUE_BYTES].into());
        cluster.execute(leader, &Command::Put { key, value });
        write(&mut cluster, leader, 5);
    }
    cluster.advance(1_000);
    assert_eq!(cluster.node(leader).engine().status().values_moved, 0);
    let revision = cluster.read(leader, state::State::revision);
    cluster.execute(leader, &Command::Compact { revision, by_leader: false });
    write(&mut cluster, leader, 10);
    cluster.run_until(|it| (it.node(leader).engine().status().values_moved > 0).then_some(()));
}

/// Regression: the leader compacted the last copy of the feed, which freed nothing on the others.
#[test]
fn leader_keeps_its_feed_while_its_followers_are_full() {
    let (mut cluster, leader) = with_feed(5);
    for follower in (1..=3).filter(|node| *node != leader) {
        cluster.disk(follower).set_capacity(Some(cluster.disk(follower).used_bytes()));
    }
    crate::space::fill(&mut cluster, leader, 0);
    cluster.advance(3_000);
    assert!(cluster.read(leader, |state| state.feed().first_revision()) <= 2);
    await_rounds(&mut cluster, leader, 4);
}

#[test]
fn size_limit_frees_the_oldest_slots() {
    let history =
        HistoryLimits { changes: KEYS as u64, feed_bytes: 4 << 20, ..HistoryLimits::default() };
    let (mut cluster, leader) = led_with_history(history);
    for _ in 0..10 {
        write(&mut cluster, leader, 15);
    }
    cluster.advance(2_000);
    let kept = replay(&mut cluster, leader).unwrap().len() * VALUE_BYTES;
    assert!((1 << 20..4 << 20).contains(&kept), "{kept} bytes");
    let slots = cluster.node(leader).engine().status().slots;
    assert!(slots < 25, "{slots} slots for 30 MB of writes");
}

#[test]
fn age_limit_applies_to_the_feed_unless_it_is_lifted() {
    for is_feed_aged in [true, false] {
        let history = HistoryLimits {
            age_ms: 8_000,
            changes: KEYS as u64,
            is_feed_aged,
            ..HistoryLimits::default()
        };
        let (mut cluster, leader) = led_with_history(history);
        write(&mut cluster, leader, 3);
        cluster.advance(10_000);
        assert_eq!(
            replay(&mut cluster, leader).unwrap().len(),
            if is_feed_aged { 0 } else { 3 * KEYS }
        );
    }
}

#[test]
fn rebuilt_node_fetches_the_feed_and_keeps_it_across_a_restart() {
    let (mut cluster, leader) = with_feed(30);
    let follower = leader % 3 + 1;
    cluster.rebuild(follower);
    cluster.await_state(follower, |state| state.keys() == KEYS);
    await_rounds(&mut cluster, follower, 29);
    cluster.advance(3_000);
    cluster.isolate(follower);
    cluster.restart(follower);
    await_rounds(&mut cluster, follower, 29);
}

/// Regression: a rebuilt node stored each current value twice. Its disk filled up, and as the leader
/// it cut the feed to make room for the copies.
#[test]
fn fetched_runs_point_to_the_current_values() {
    let (mut cluster, leader) = with_feed(30);
    let follower = leader % 3 + 1;
    let current = cluster.read(leader, state::State::revision);
    for _ in 0..100 {
        let put = Command::Put { key: "other".into(), value: vec![0; 50_000].into() };
        let request = cluster.propose(leader, Origin::NONE, &put);
        cluster.answer(leader, request);
    }
    cluster.rebuild(follower);
    cluster.await_state(follower, |state| state.keys() == KEYS + 1 && state.feed().gap().is_none());
    let after = ChangePosition::from(current - 1);
    let run = cluster.read(follower, |state| state.feed().run_after(after)).unwrap().unwrap();
    let run = Run::decode(read(&mut cluster, follower, &run, vec![run.clone()]).unwrap().remove(0));
    let run = run.unwrap();
    let change = run.changes_after(after).next().unwrap();
    let key = change.key.bytes();
    let expected = cluster.read(follower, |state| state.get(&key).unwrap().value_request(&key));
    assert_eq!(change.after.unwrap().value_request(&key), Some(expected.unwrap()));
}

/// Regression: each small run took a round trip and a flush, so a long feed of light writes reached
/// a new member very slowly.
#[test]
fn small_runs_are_fetched_together() {
    let (mut cluster, leader) = with_feed(0);
    let follower = leader % 3 + 1;
    for number in 0..=u8::MAX {
        // Both inline values and values in the log.
        let value = vec![number; 1 + usize::from(number)].into();
        let request =
            cluster.propose(leader, Origin::NONE, &Command::Put { key: "key".into(), value });
        cluster.answer(leader, request);
    }
    write(&mut cluster, leader, 0);
    let replay_all = |cluster: &mut Cluster| {
        cluster.run_until(|cluster| replay(cluster, follower).filter(|it| it.len() >= 256 - KEYS))
    };
    let runs = |cluster: &mut Cluster| cluster.read(follower, |state| state.feed().runs().len());
    let (expected, written) = (replay_all(&mut cluster), runs(&mut cluster));
    discard_runs(&mut cluster, follower);
    assert_eq!(replay_all(&mut cluster)[..256 - KEYS], expected[..256 - KEYS]);
    let fetched = runs(&mut cluster);
    assert!(fetched < written / 4, "{written} runs were fetched as {fetched}");
}

#[test]
fn follower_keeps_its_own_runs_through_a_snapshot() {
    let (mut cluster, leader) = with_feed(10);
    let follower = leader % 3 + 1;
    await_rounds(&mut cluster, follower, 9);
    let first =
        |cluster: &mut Cluster| cluster.read(follower, |state| state.feed().run_after(1.into()));
    let before = first(&mut cluster);
    cluster.disconnect(follower);
    write(&mut cluster, leader, 40);
    cluster.end_isolation();
    cluster.reconnect(follower);
    cluster.assert_converges();
    assert!(cluster.snapshots_sent() > 0);
    assert_eq!(first(&mut cluster), before);
    let expected = replay(&mut cluster, leader).unwrap();
    let replayed = cluster.run_until(|cluster| replay(cluster, follower));
    assert_eq!(replayed[..48 * KEYS], expected[..48 * KEYS]);
}

#[test]
fn corrupt_value_is_unavailable_until_a_peer_replaces_its_run() {
    let (mut cluster, leader) = with_feed(30);
    await_rounds(&mut cluster, leader, 29);
    cluster.isolate(leader);
    corrupt(&mut cluster, leader, &[3; VALUE_BYTES]);
    assert_eq!(replay(&mut cluster, leader), None);
    cluster.advance(3_000);
    assert_eq!(cluster.read(leader, |state| state.feed().first_revision()), 1);
    cluster.end_isolation();
    cluster.reconnect_all();
    await_rounds(&mut cluster, leader, 29);
}

#[test]
fn leader_compacts_a_gap_that_no_member_can_fill() {
    let (mut cluster, leader) = with_feed(5);
    for node in 1..=3 {
        await_rounds(&mut cluster, node, 4);
    }
    for node in 1..=3 {
        discard_runs(&mut cluster, node);
    }
    cluster
        .await_state(leader, |state| state.feed().first_revision() == state.feed().window_from());
}

/// Regression: a follower that had discarded its feed never fetched it again, and the leader still
/// counted it as a copy.
#[test]
fn follower_that_discards_its_feed_is_no_copy_until_it_has_fetched_it_again() {
    let (mut cluster, leader) = with_feed(5);
    let follower = leader % 3 + 1;
    let name = format!("history_stored_{follower}");
    let is_copy = |cluster: &mut Cluster| {
        report(cluster, leader).figures.iter().any(|it| it.name == name && it.value == 1)
    };
    await_rounds(&mut cluster, follower, 4);
    cluster.run_until(|cluster| is_copy(cluster).then_some(()));
    discard_runs(&mut cluster, follower);
    for _ in 0..3_000 {
        cluster.hold_back(follower, |message| matches!(message, PeerMessage::FeedRun { .. }));
        cluster.step();
    }
    assert!(!is_copy(&mut cluster));
    let jobs = cluster.node(follower).take_jobs();
    cluster.close_links(follower);
    cluster.reconnect(follower);
    await_rounds(&mut cluster, follower, 4);
    cluster.advance_seconds(3);
    assert!(!is_copy(&mut cluster), "no checkpoint has the fetched runs yet");
    cluster.resume_jobs(jobs);
    cluster.run_until(|cluster| is_copy(cluster).then_some(()));
}

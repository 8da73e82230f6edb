//! Full disks: on all nodes, on the leader, on a majority of followers, and on a node that needs a
//! snapshot.

use std::io::Write;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use parking_lot::Mutex;
use protocol::{Certainty, ErrorCode};
use replica::{Answer, MembersRequest};
use state::{Command, Origin, Outcome};

use crate::cluster::Cluster;

const VALUE_BYTES: usize = 40_000;

fn key(number: u64) -> Bytes {
    Bytes::from(format!("key-{number:08}"))
}

/// Puts one key. Returns whether there was space for it.
pub(crate) fn put(cluster: &mut Cluster, leader: u64, number: u64) -> bool {
    try_put(cluster, leader, number).expect("the node is the leader")
}

/// Like [`put`], but returns `None` if the node has handed over its leadership.
fn try_put(cluster: &mut Cluster, leader: u64, number: u64) -> Option<bool> {
    let value = Bytes::from(vec![number.to_le_bytes()[0]; VALUE_BYTES]);
    loop {
        let command = Command::Put { key: key(number), value: value.clone() };
        let answer = cluster.execute(leader, &command);
        let Answer::Error(error) = answer else {
            assert!(matches!(answer, Answer::Outcome(Outcome::Put { .. })), "{answer:?}");
            return Some(true);
        };
        assert_eq!(error.certainty, Certainty::NotDone);
        if error.code == ErrorCode::ResourceExhausted {
            return Some(false);
        }
        if !cluster.node(leader).raft().is_leader_ready() {
            return None;
        }
        assert_eq!(error.code, ErrorCode::TooManyRequests, "{error:?}");
    }
}

/// Deletes keys, in one entry if possible. One entry is too little log to trigger a regular
/// checkpoint.
pub(crate) fn delete(cluster: &mut Cluster, leader: u64, mut numbers: Vec<u64>) {
    while !numbers.is_empty() {
        let propose = |number| {
            let command = Command::Delete { key: key(number) };
            (number, cluster.propose_freeing(leader, &command))
        };
        let requests: Vec<(u64, u64)> = numbers.drain(..).map(propose).collect();
        for (number, request) in requests {
            let answer = cluster.answer(leader, request);
            let Answer::Error(error) = answer else {
                assert!(matches!(answer, Answer::Outcome(Outcome::Deleted { .. })), "{answer:?}");
                continue;
            };
            assert_eq!(error.code, ErrorCode::TooManyRequests, "{error:?}");
            numbers.push(number);
        }
    }
}

/// Fills the disks with numbered keys. Retries key number `first` until it is accepted, then puts
/// the following keys until one is rejected. Returns the number of keys stored.
pub(crate) fn fill(cluster: &mut Cluster, leader: u64, first: u64) -> u64 {
    (0..100)
        .find(|_| put(cluster, leader, first))
        .expect("the leader learns of free space within a second");
    let refused = (1..10_000).find(|number| !put(cluster, leader, first + number));
    refused.expect("some put is refused")
}

/// Like [`fill`], for disks of equal size, and also returns the final leader. The frames of the
/// nodes differ, so the followers may have room for one more entry, and the leader then hands over.
pub(crate) fn fill_equal_disks(cluster: &mut Cluster, first: u64) -> (u64, u64) {
    let (mut count, mut attempts) = (0, 0..10_000);
    loop {
        let leader = cluster.leader();
        attempts.next().expect("some put is accepted, and a later one refused");
        match try_put(cluster, leader, first + count) {
            Some(true) => count += 1,
            Some(false) if count > 0 => return (count, leader),
            Some(false) => assert!(attempts.start < 100, "the leader learns of free space"),
            None => {}
        }
    }
}

pub(crate) fn check_count(cluster: &mut Cluster, count: usize) {
    (1..=3).for_each(|id| cluster.await_state(id, |state| state.keys() == count));
}

/// Which half of the keys is deleted.
#[derive(Clone, Copy)]
enum Half {
    /// The older half of the keys, so that whole log files become empty.
    Older,
    /// Every other key. Each log file becomes half empty, so only garbage collection can free
    /// files.
    EveryOther,
}

impl Half {
    fn split(self, keys: &[u64]) -> (Vec<u64>, Vec<u64>) {
        let is_gone = |at: usize| match self {
            Half::Older => at < keys.len() / 2,
            Half::EveryOther => at.is_multiple_of(2),
        };
        let (gone, kept): (Vec<_>, Vec<_>) =
            keys.iter().enumerate().partition(|(at, _)| is_gone(*at));
        let keys_of = |half: Vec<(usize, &u64)>| half.into_iter().map(|(_, key)| *key).collect();
        (keys_of(gone), keys_of(kept))
    }
}

/// Repeatedly fills the disks, deletes half of the keys, and checks that writes resume.
/// `full(id, leader)` selects the nodes whose disks are small enough to fill up.
fn fill_and_resume(half: Half, full: impl Fn(u64, u64) -> bool) {
    let (mut cluster, mut leader) = Cluster::led();
    let first_leader = leader;
    let is_small = |id| full(id, first_leader);
    let are_all_full = (1..=3).all(is_small);
    // The first frames differ between the nodes. After these, all begin their second log file with
    // the same put, so that the leader is not full one put before its followers.
    (0..3).for_each(|_| delete(&mut cluster, leader, vec![0]));
    cluster.run_until(|cluster| {
        let ready = (1..=3).map(|id| cluster.node(id).engine().status().slots_ready);
        ready.into_iter().all(|ready| ready == 6).then_some(())
    });
    for id in (1..=3).filter(|id| is_small(*id)) {
        cluster.disk(id).set_capacity(Some(30 << 20));
    }
    let (mut keys, mut end) = (Vec::new(), 0);
    for round in 0..4 {
        let filled;
        (filled, leader) = if are_all_full {
            fill_equal_disks(&mut cluster, end)
        } else {
            (fill(&mut cluster, leader, end), leader)
        };
        assert!(filled > 80, "only {filled} keys in round {round}");
        keys.extend(end..end + filled);
        end += filled;
        let (gone, kept) = half.split(&keys);
        delete(&mut cluster, leader, gone);
        keys = kept;
        // Writes must resume without further client writes. The history keeps the rest of the space
        // until the next round needs it.
        cluster.run_until(|cluster| {
            let has_room =
                |id| cluster.node(id).engine().space_level() == engine::SpaceLevel::Plenty;
            (1..=3).all(has_room).then_some(())
        });
        check_count(&mut cluster, keys.len());
        // If both followers have space first, a full leader hands over instead of compacting.
        let earlier = std::mem::replace(&mut leader, cluster.leader());
        assert!(is_small(earlier) || leader == earlier, "a leader with space is unchanged");
    }
}

#[test]
fn cluster_whose_disks_are_full_serves_again_when_half_its_keys_are_deleted() {
    fill_and_resume(Half::Older, |_, _| true);
}

/// Regression: after the deletes, every log file was still half full. Garbage collection skipped
/// the files because the log still needed them. Checkpoints would have released the files, but none
/// was requested.
#[test]
fn cluster_whose_disks_are_full_serves_again_when_every_other_key_is_deleted() {
    fill_and_resume(Half::EveryOther, |_, _| true);
}

/// Regression: the estimate of the next checkpoint changed only as the log grew, so the reserve of
/// an emptied node stayed too large for its disk.
#[test]
fn cluster_whose_checkpoint_reserve_fills_the_disks_serves_again_after_a_range_delete() {
    let (mut cluster, leader) = Cluster::led();
    cluster.await_state(leader, |state| state.level() >= state::FEED_LEVEL);
    for node in 1..=3 {
        cluster.disk(node).set_capacity(Some(24 << 20));
    }
    let is_full = |cluster: &mut Cluster, round: u32| {
        let put = |key| protocol::Operation::put(format!("{round:0500}/{key}"), "");
        let operations = state::encode_operations(&(0..100).map(put).collect::<Vec<_>>());
        let leader = cluster.leader();
        let answer = cluster.execute(leader, &Command::Transaction { operations });
        matches!(answer, Answer::Error(error) if error.code == ErrorCode::ResourceExhausted)
    };
    for round in 0.. {
        assert!(round < 10_000, "the disks never fill");
        if is_full(&mut cluster, round) {
            // Compacting the history frees some space.
            cluster.advance(3_000);
            if is_full(&mut cluster, round) {
                break;
            }
        }
    }
    let delete = Command::DeleteRange { start: "0".into(), end: Some("1".into()) };
    let leader = cluster.leader();
    let request = cluster.propose_freeing(leader, &delete);
    assert!(matches!(cluster.answer(leader, request), Answer::Outcome(Outcome::Deleted { .. })));
    cluster.advance(10_000);
    assert!(!is_full(&mut cluster, 0));
}

#[test]
fn full_leader_rejects_writes_and_recovers_if_only_one_follower_has_space() {
    fill_and_resume(Half::Older, |id, leader| id != leader % 3 + 1);
    fill_and_resume(Half::EveryOther, |id, leader| id != leader % 3 + 1);
}

/// Regression: a leader with a full disk rejected all writes, although both followers had space.
#[test]
fn full_leader_hands_over_to_followers_that_have_space() {
    let (mut cluster, leader) = Cluster::led();
    cluster.disk(leader).set_capacity(Some(24 << 20));
    let mut end = 0;
    while cluster.ready_leader() == Some(leader) {
        assert!(end < 1_000, "the disk never fills");
        let command = Command::Put { key: key(end), value: vec![7; VALUE_BYTES].into() };
        if let Answer::Error(error) = cluster.execute(leader, &command) {
            assert_ne!(error.code, ErrorCode::ResourceExhausted, "{error}");
        } else {
            end += 1;
        }
    }
    let successor = cluster.run_until(|cluster| cluster.ready_leader().filter(|id| *id != leader));
    assert!((end..end + 100).all(|number| put(&mut cluster, successor, number)));
}

/// Regression: a leader with free space accepted writes that a majority could not store, which
/// blocked all later deletes.
#[test]
fn leader_rejects_writes_when_a_majority_is_full() {
    fill_and_resume(Half::Older, |id, leader| id != leader);
    fill_and_resume(Half::EveryOther, |id, leader| id != leader);
}

#[test]
fn deletes_of_missing_keys_succeed_on_a_full_disk() {
    let (mut cluster, _) = Cluster::led();
    for id in 1..=3 {
        cluster.disk(id).set_capacity(Some(24 << 20));
    }
    let (end, leader) = fill_equal_disks(&mut cluster, 0);
    // Each delete takes a separate disk write, and together they fill six log files.
    (0..1_500).for_each(|number| delete(&mut cluster, leader, vec![end + number]));
    assert!(!put(&mut cluster, leader, end), "nothing has been freed");
    check_count(&mut cluster, usize::try_from(end).unwrap());
}

/// Starts a leadership transfer to a partitioned node, so that the transfer times out.
fn start_failing_transfer(cluster: &mut Cluster, leader: u64, target: u64) {
    cluster.isolate(target);
    let request = cluster.ask(leader, MembersRequest::Transfer(Some(target)));
    let answer = cluster.answer(leader, request);
    assert!(matches!(answer, Answer::Reply(_)), "{answer:?}");
}

/// Regression: rejected commands still counted as pending writes, and so reserved disk space. Only
/// a successful write would have reset the count.
#[test]
fn commands_rejected_during_a_transfer_reserve_no_space() {
    let (mut cluster, leader) = Cluster::led();
    start_failing_transfer(&mut cluster, leader, leader % 3 + 1);
    let propose = |cluster: &mut Cluster, number| {
        let value = Bytes::from(vec![7; VALUE_BYTES]);
        let command = Command::Put { key: key(number), value };
        cluster.propose(leader, Origin::NONE, &command)
    };
    let refused: Vec<u64> = (0..300).map(|number| propose(&mut cluster, number)).collect();
    for request in refused {
        let Answer::Error(error) = cluster.answer(leader, request) else {
            panic!("the put was accepted")
        };
        assert_eq!(error.certainty, Certainty::NotDone);
    }
    cluster
        .run_until(|cluster| cluster.node(leader).raft().transfer_target().is_none().then_some(()));
    let request = propose(&mut cluster, 0);
    let answer = cluster.answer(leader, request);
    assert!(matches!(answer, Answer::Outcome(Outcome::Put { .. })), "{answer:?}");
}

/// A leader with a full disk proposes an empty entry every second, but must not do so during a
/// leadership transfer.
#[test]
fn full_leader_can_transfer_leadership() {
    let (mut cluster, _) = Cluster::led();
    for id in 1..=3 {
        cluster.disk(id).set_capacity(Some(24 << 20));
    }
    let (keys, leader) = fill_equal_disks(&mut cluster, 0);
    let target = leader % 3 + 1;
    for _ in 0..10 {
        start_failing_transfer(&mut cluster, leader, target);
        cluster.advance(300);
        cluster.reconnect(target);
        cluster.advance(100);
    }
    check_count(&mut cluster, usize::try_from(keys).unwrap());
}

/// Captured log output.
#[derive(Clone, Default)]
pub(crate) struct Logged(Arc<Mutex<Vec<u8>>>);

impl Write for Logged {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// A second `tracing` subscriber that stays alive. With only one subscriber, `tracing` permanently
/// disables a call site if a thread without a subscriber reaches it first.
static SECOND: LazyLock<tracing::Dispatch> =
    LazyLock::new(|| tracing::Dispatch::new(tracing::subscriber::NoSubscriber::new()));

impl Logged {
    /// Captures this thread's warnings until the guard is dropped.
    pub(crate) fn warnings() -> (Logged, tracing::subscriber::DefaultGuard) {
        LazyLock::force(&SECOND);
        let (logged, level) = (Logged::default(), tracing::Level::WARN);
        let writer = logged.clone();
        let lines = tracing_subscriber::fmt().with_max_level(level).with_ansi(false);
        let lines = lines.with_writer(move || writer.clone()).finish();
        (logged, tracing::subscriber::set_default(lines))
    }

    pub(crate) fn count(&self, what: &str) -> usize {
        let bytes = self.0.lock();
        String::from_utf8_lossy(&bytes).lines().filter(|line| line.contains(what)).count()
    }
}

/// Partitions a follower at ten keys and writes until it needs a snapshot. Returns the cluster, the
/// leader, the follower and the key count.
pub(crate) fn with_follower_behind() -> (Cluster, u64, u64, u64) {
    let (mut cluster, leader) = Cluster::led_with_short_logs();
    let follower = leader % 3 + 1;
    (0..10).for_each(|number| assert!(put(&mut cluster, leader, number)));
    cluster.run_until(|cluster| {
        let node = cluster.node(follower);
        let is_applied = node.state().read().keys() == 10;
        (is_applied && node.engine().status().slots_ready == 6).then_some(())
    });
    cluster.isolate(follower);
    (10..300).for_each(|number| assert!(put(&mut cluster, leader, number)));
    cluster.run_until(|cluster| {
        let last = cluster.node(follower).engine().status().last;
        (cluster.node(leader).engine().status().log_start.index > last.index).then_some(())
    });
    (cluster, leader, follower, 300)
}

/// Regression: a received snapshot's values waited forever for a free log file, and blocked the
/// checkpoints that would have freed one.
#[test]
fn full_follower_aborts_a_snapshot_and_retries_when_space_is_freed() {
    let (logged, _guard) = Logged::warnings();
    let (mut cluster, leader, follower, keys) = with_follower_behind();
    let before = cluster.node(follower).engine().status();
    let used = cluster.disk(follower).used_bytes();
    cluster.disk(follower).set_capacity(Some(used));
    cluster.reconnect(follower);
    cluster.advance(5_000);
    let begun = cluster.node(follower).outbox().installs_begun();
    assert!((2..=4).contains(&begun), "begun {begun} times in five seconds");
    assert_eq!(logged.count("no disk space for a"), 1);
    // The follower's old state is intact, and the failed snapshot installs have left nothing
    // behind.
    assert_eq!(cluster.node(follower).state().read().keys(), 10);
    cluster.run_until(|cluster| {
        let after = cluster.node(follower).engine().status();
        (after.slots_values == 0 && after.slots_ready >= before.slots_ready).then_some(())
    });
    let after = cluster.node(follower).engine().status();
    assert_eq!((after.last, after.slots), (before.last, before.slots));
    assert!(put(&mut cluster, leader, keys), "the other nodes still accept writes");
    cluster.disk(follower).set_capacity(None);
    check_count(&mut cluster, usize::try_from(keys + 1).unwrap());
    assert_eq!(logged.count("no disk space for a"), 1);
}

/// Regression: each failed snapshot install left log files in use. Only a checkpoint could free
/// them, but a node that needs a snapshot takes no checkpoints.
#[test]
fn failed_snapshot_attempts_leak_no_space() {
    let (mut cluster, _, follower, keys) = with_follower_behind();
    cluster.node(follower).tuning_mut().discard_failures_min = u32::MAX;
    let used = cluster.disk(follower).used_bytes();
    cluster.disk(follower).set_capacity(Some(used));
    cluster.reconnect(follower);
    cluster
        .run_until(|cluster| (cluster.node(follower).outbox().installs_begun() == 3).then_some(()));
    // Make room for the snapshot: its 300 values of 40 kB need 12 more log files of 1 MiB. The node
    // also keeps four files in reserve.
    cluster.disk(follower).set_capacity(Some(used + (12 << 20)));
    check_count(&mut cluster, usize::try_from(keys).unwrap());
}

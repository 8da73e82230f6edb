//! A snapshot reuses the receiver's values and runs only while their log files are sure to stay.

use raft::{LogId, LogIndex, Message, SendId, SnapshotMeta, Term};
use replica::Input;
use replica::peer_message::PeerMessage;
use state::State;

use crate::cluster::Cluster;
use crate::feed::{has_runs, is_history, with_small_feed};
use crate::space::put;

const SEND: SendId = SendId(99);

/// Puts the keys `0..keys` in turn until `is_done`.
pub(crate) fn put_until(
    cluster: &mut Cluster,
    leader: u64,
    keys: u64,
    mut is_done: impl FnMut(&mut Cluster) -> bool,
) {
    let has_ended = (0..500).any(|number| {
        assert!(put(cluster, leader, number % keys));
        is_done(cluster)
    });
    assert!(has_ended, "nothing within 500 puts");
}

/// Isolates a follower, and writes `keys` keys until it needs a snapshot.
pub(crate) fn leave_behind(cluster: &mut Cluster, leader: u64, follower: u64, keys: u64) {
    cluster.isolate(follower);
    put_until(cluster, leader, keys, |it| {
        it.node(leader).raft().log_start().index > it.node(follower).raft().last_index()
    });
}

fn is_ack(message: &PeerMessage) -> bool {
    matches!(message, PeerMessage::SnapshotAck { .. })
}

/// Offers a snapshot in the follower's term. Returns the offset that the follower requests, and
/// the revision up to which it reuses values.
fn offer(cluster: &mut Cluster, leader: u64, follower: u64, last: LogId) -> (u64, u64) {
    let raft = cluster.node(follower).raft();
    let (term, meta) = (raft.term(), SnapshotMeta { last, membership: raft.membership().clone() });
    cluster.intercepted.clear();
    cluster.deliver(
        leader,
        follower,
        PeerMessage::Raft(Message::Snapshot { term, meta, send: SEND }),
    );
    cluster.run_until(|cluster| {
        cluster.intercepted.iter().find_map(|(_, message)| {
            let PeerMessage::SnapshotAck { offset, reuse_upto, .. } = message else { return None };
            Some((*offset, *reuse_upto))
        })
    })
}

/// Like [`offer`], for a snapshot that never arrives.
fn offer_unsent(cluster: &mut Cluster, leader: u64, follower: u64) -> (u64, u64) {
    cluster.intercept(is_ack);
    let last = LogId { term: cluster.node(leader).raft().term(), index: LogIndex(1_000) };
    offer(cluster, leader, follower, last)
}

/// A follower that has received the first chunk of a snapshot, and has reused a value for it. Its
/// own checkpoint has begun earlier, and waits for the worker.
struct Download {
    cluster: Cluster,
    leader: u64,
    follower: u64,
    last: LogId,
    jobs: std::sync::mpsc::Receiver<replica::Job>,
}

impl Download {
    fn begin() -> Download {
        let (mut cluster, leader) = Cluster::led_with_short_logs();
        let follower = leader % 3 + 1;
        let jobs = cluster.node(follower).take_jobs();
        cluster.execute(
            leader,
            &state::Command::Put { key: "cold".into(), value: vec![7; 1_000].into() },
        );
        put_until(&mut cluster, leader, 1, |it| it.node(follower).engine().captures() > 0);
        leave_behind(&mut cluster, leader, follower, 30);
        cluster.intercept(|it| matches!(it, PeerMessage::Raft(Message::Snapshot { .. })));
        cluster.reconnect(follower);
        let (_, offer) = cluster.run_until(|cluster| cluster.intercepted.pop());
        let PeerMessage::Raft(Message::Snapshot { meta, .. }) = &offer else { panic!("{offer:?}") };
        let last = meta.last;
        cluster.intercept(|it| matches!(it, PeerMessage::SnapshotChunk { offset: 1.., .. }));
        cluster.deliver(leader, follower, offer);
        cluster.run_until(|it| it.node(follower).outbox().pulls.pop().filter(|offset| *offset > 0));
        cluster.intercept(|_| true);
        Download { cluster, leader, follower, last, jobs }
    }

    fn finish_checkpoint(&mut self) {
        self.cluster.run_until(|cluster| {
            self.jobs.try_iter().for_each(|job| job());
            cluster.node(self.follower).engine().checkpoints().first().copied()
        });
        self.cluster.step();
    }

    /// Ends the attempt with a new term.
    fn pause(&mut self) {
        let term = Term(self.cluster.node(self.follower).raft().term().0 + 1);
        let message = PeerMessage::Raft(Message::VoteReply { term, granted: false });
        self.cluster.deliver(self.leader, self.follower, message);
        self.cluster.advance(5);
    }

    /// Returns the offset at which the next attempt begins.
    fn resume(&mut self) -> u64 {
        offer(&mut self.cluster, self.leader, self.follower, self.last).0
    }
}

#[test]
fn download_with_reused_values_resumes_until_a_checkpoint_ends_during_its_pause() {
    let mut download = Download::begin();
    download.pause();
    assert!(download.resume() > 0);
    download.pause();
    download.finish_checkpoint();
    assert_eq!(download.resume(), 0);
}

#[test]
fn download_with_reused_values_starts_over_if_a_checkpoint_ended_before_its_pause() {
    let mut download = Download::begin();
    download.finish_checkpoint();
    download.pause();
    assert_eq!(download.resume(), 0);
}

#[test]
fn uninterrupted_download_with_reused_values_survives_a_checkpoint() {
    let mut download = Download::begin();
    download.finish_checkpoint();
    let Download { mut cluster, leader, follower, last, jobs } = download;
    cluster.resume_jobs(jobs);
    cluster.intercept(is_history);
    for (_, message) in std::mem::take(&mut cluster.intercepted) {
        if matches!(message, PeerMessage::SnapshotChunk { .. }) {
            cluster.deliver(leader, follower, message);
        }
    }
    cluster.await_state(follower, |state| state.applied_index() >= last.index.0);
    assert_eq!(cluster.node(follower).outbox().installs_begun(), 0, "the download began again");
}

#[test]
fn download_starts_over_for_another_snapshot() {
    let mut download = Download::begin();
    download.pause();
    download.last.index.0 += 1;
    assert_eq!(download.resume(), 0);
}

#[test]
fn no_checkpoint_begins_during_a_download() {
    let (mut cluster, leader) = with_small_feed();
    let follower = leader % 3 + 1;
    offer_unsent(&mut cluster, leader, follower);
    put_until(&mut cluster, leader, 1, |it| it.node(leader).engine().captures() == 2);
    assert!(cluster.node(follower).engine().log_bytes_since_checkpoint() > 1 << 20);
    assert_eq!(cluster.node(follower).engine().captures(), 0);
}

#[test]
fn nothing_is_reused_after_a_failed_snapshot() {
    let (mut cluster, leader) = with_small_feed();
    let follower = leader % 3 + 1;
    assert_eq!(offer_unsent(&mut cluster, leader, follower), (0, 101));
    cluster.deliver(leader, follower, PeerMessage::SnapshotGone { send: SEND });
    cluster.step();
    assert_eq!(offer_unsent(&mut cluster, leader, follower), (0, 0));
}

#[test]
fn nothing_is_reused_from_a_state_that_is_ahead_of_the_durable_log() {
    let (mut cluster, leader) = with_small_feed();
    let follower = leader % 3 + 1;
    cluster.disk(follower).stall(1_500_000);
    cluster.put(leader);
    cluster.await_state(follower, |state| state.revision() == 102);
    leave_behind(&mut cluster, leader, follower, 1);
    cluster.intercept(is_history);
    cluster.reconnect(follower);
    let reuse_upto = cluster.run_until(|cluster| {
        cluster.inputs(leader).iter().find_map(|input| {
            let Input::Peer { message: PeerMessage::SnapshotAck { reuse_upto, .. }, .. } = input
            else {
                return None;
            };
            Some(*reuse_upto)
        })
    });
    assert_eq!(reuse_upto, 0);
    cluster.run_until(|cluster| cluster.read(follower, State::missing_history));
    assert!(!has_runs(&mut cluster, follower));
}

//! A recovery from data loss ends only if the committed entry at the barrier's index is still the
//! barrier.

use bytes::Bytes;
use raft::simulated::id;
use raft::simulated::messages::{append, batch, world};
use raft::{
    Batch, Kind, Link, LogIndex, Message, Micros, NodeId, Raft, Ready, Round, SendId, SnapshotMeta,
    SnapshotOrder, Term,
};

const BARRIER: u64 = 3;

/// Node 1, recovering from data loss. The test plays its leader, node 2.
struct Recovering {
    raft: Raft,
    link: Link,
}

impl Recovering {
    /// The log holds five uncommitted entries of term 1, with the barrier in the middle.
    fn new() -> Recovering {
        let mut world = world(3);
        let link = world.node(1).links[&NodeId(2)];
        let mut node = Recovering { raft: world.raft(1).clone(), link };
        // The match index is beyond the node's log, which proves the loss.
        node.receive(Message::Heartbeat {
            term: Term(1),
            commit: LogIndex(0),
            match_index: LogIndex(1),
            round: Round(0),
            sent_at: Micros(0),
        });
        let batches = vec![batch(1, 1, 2), node.barrier(1, BARRIER), batch(1, 4, 2)];
        node.receive(append(1, id(0, 0), 0, batches));
        assert!(!node.raft.can_end_recovery(), "the barrier is not committed");
        node
    }

    fn barrier(&self, term: u64, index: u64) -> Batch {
        let recovery = self.raft.recovery_id().expect("the node is recovering");
        let payload = Bytes::from([1, recovery.0].map(u64::to_le_bytes).concat());
        Batch::new(Term(term), LogIndex(index), Kind::Barrier, &[payload])
    }

    /// Delivers `message`, and completes the writes and the snapshot install that it causes.
    fn receive(&mut self, message: Message) {
        self.raft.step(NodeId(2), self.link, message).expect("the message is valid");
        let mut out = Ready::default();
        loop {
            self.raft.ready(&mut out);
            if let Some(write) = &out.write {
                self.raft.wrote(write.number);
            }
            if let Some(SnapshotOrder::Install { id, .. }) = out.snapshots.first() {
                self.raft.snapshot_received(*id, true);
            } else if out.write.is_none() {
                return;
            }
        }
    }

    /// The leader of term 2 replaces the log after `(term, index)` and commits up to index 6.
    /// Checks that the recovery can then end only if `keeps_barrier`, or after a new barrier.
    fn replace_after(&mut self, (term, index): (u64, u64), keeps_barrier: bool) {
        self.receive(append(2, id(term, index), 6, vec![batch(2, index + 1, 6 - index)]));
        assert_eq!(self.raft.commit_index(), LogIndex(6));
        assert_eq!(self.raft.can_end_recovery(), keeps_barrier, "after t{term}/{index}");
        self.receive(append(2, id(2, 6), 7, vec![self.barrier(2, 7)]));
        assert!(self.raft.can_end_recovery(), "a new barrier, after t{term}/{index}");
    }
}

#[test]
fn barrier_counts_only_if_truncation_starts_after_it() {
    for prev in [(0, 0), (1, 1), (1, 2), (1, 3), (1, 4), (1, 5)] {
        Recovering::new().replace_after(prev, prev.1 >= BARRIER);
    }
}

#[test]
fn barrier_counts_only_if_snapshot_matches_the_log_through_it() {
    for (term, index) in (1..=5).flat_map(|index| [(1, index), (2, index)]) {
        let mut node = Recovering::new();
        let membership = node.raft.membership().clone();
        let meta = SnapshotMeta { last: id(term, index), membership };
        node.receive(Message::Snapshot { term: Term(2), meta, send: SendId(1) });
        assert_eq!(node.raft.commit_index(), LogIndex(index));
        node.replace_after((term, index), term == 1 && index >= BARRIER);
    }
}

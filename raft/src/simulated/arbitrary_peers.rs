//! One node receives arbitrary messages from its peers. The node may reject them, accept them, or
//! make no progress. It must not panic, and its writes must be consecutively numbered and leave no
//! gap in the log.

use bytes::Bytes;

use super::disk::Disk;
use super::random::Random;
use crate::{
    AppendOutcome, Batch, Config, Kind, Link, LogId, LogIndex, Membership, Message, Micros, NodeId,
    PeerReport, Raft, Ready, Round, SendId, SnapshotMeta, SnapshotOrder, Term,
};

const ME: NodeId = NodeId(1);

struct Harness {
    random: Random,
    raft: Raft,
    disk: Disk,
    /// The number of the current connection, which is the same for both peers.
    last_link: u64,
    ticks: u64,
    out: Ready,
}

/// Feeds the node inputs chosen by `random` until its bytes run out.
pub fn run(random: Random) {
    let disk = Disk::new(Membership::of_voters((1..=3).map(NodeId)));
    let raft = Raft::recover(Config::new(ME), disk.stored(), 1).unwrap();
    let out = Ready::default();
    let mut harness = Harness { random, raft, disk, last_link: 0, ticks: 0, out };
    harness.connect();
    while !harness.random.is_over() {
        harness.step();
    }
}

impl Harness {
    fn connect(&mut self) {
        self.last_link += 1;
        for peer in [NodeId(2), NodeId(3)] {
            self.raft.peer_up(peer, Link(self.last_link));
        }
    }

    fn step(&mut self) {
        match self.random.below(8) {
            0 => {
                self.ticks += 1;
                self.raft.tick(Micros(self.ticks * 10_000));
            }
            1 => {
                self.raft.propose(Bytes::from_static(b"own")).ok();
            }
            2 => self.sync(),
            _ => {
                let (from, message) = (NodeId(2 + self.random.below(2)), self.message());
                if self.raft.step(from, Link(self.last_link), message).is_err() {
                    self.connect();
                }
            }
        }
        self.execute();
    }

    fn sync(&mut self) {
        if let Some(number) = self.disk.sync(1) {
            self.raft.wrote(number);
        }
    }

    fn execute(&mut self) {
        let mut out = std::mem::take(&mut self.out);
        self.raft.ready(&mut out);
        if let Some(write) = out.write.take() {
            self.disk.write(write);
        }
        for batch in &out.committed {
            self.raft.applied(batch.last());
        }
        for load in &out.loads {
            let batches = self.disk.read(load.first, load.last, u64::from(load.bytes_max));
            self.raft.loaded(load.id, batches);
        }
        for order in &out.snapshots {
            if let SnapshotOrder::Install { id, .. } = order {
                self.raft.snapshot_received(*id, false);
            }
        }
        self.out = out;
    }

    fn term(&mut self) -> Term {
        Term((self.raft.term().0 + self.random.below(3)).saturating_sub(1))
    }

    fn index(&mut self) -> LogIndex {
        let near = self.raft.last_index().0 + 3;
        LogIndex(near.saturating_sub(self.random.below(8)))
    }

    fn log_id(&mut self) -> LogId {
        let index = self.index();
        match self.disk.volatile.id(index) {
            Some(id) if self.random.chance(70) => id,
            _ => LogId { term: self.term(), index },
        }
    }

    fn batches(&mut self, prev: LogId) -> Vec<Batch> {
        let mut next = if self.random.chance(95) { prev.index } else { self.index() };
        next = next.next();
        let count = self.random.below(3);
        let batch = |_| {
            let kind =
                self.random.one_of(&[Kind::Normal, Kind::Normal, Kind::Noop, Kind::Membership]);
            let payload = if kind == Kind::Membership {
                Membership::of_voters([ME, NodeId(self.random.below(4))]).encode()
            } else {
                Bytes::from(vec![b'x'; self.random.index(40)])
            };
            let batch = Batch::new(self.term(), next, kind, &[payload]);
            next = next.next();
            batch
        };
        (0..count).map(batch).collect()
    }

    fn message(&mut self) -> Message {
        let term = self.term();
        let recovery_id = None;
        let report =
            PeerReport { last_index: self.index(), credit_bytes: 1 << 20, doubt: recovery_id };
        let (round, sent_at) = (Round(self.random.below(3)), Micros(0));
        let granted = self.random.chance(80);
        match self.random.below(12) {
            0..=2 => {
                let prev = self.log_id();
                Message::Append { term, prev, commit: self.index(), batches: self.batches(prev) }
            }
            3 => {
                let outcome = AppendOutcome::Accepted { match_index: self.index() };
                Message::AppendReply { term, outcome, report }
            }
            4 => {
                let outcome = AppendOutcome::Rejected { prev: self.log_id(), hint: self.log_id() };
                Message::AppendReply { term, outcome, report }
            }
            5 => {
                let (commit, match_index) = (self.index(), self.index());
                Message::Heartbeat { term, commit, match_index, round, sent_at }
            }
            6 => Message::HeartbeatReply { term, round, sent_at, report },
            7 => Message::PreVoteReply { term: Term(term.0 + 1), granted },
            8 => Message::VoteReply { term, granted },
            9 => Message::Vote { term, last: self.log_id(), transfer: granted },
            10 => {
                let membership = Membership::of_voters((1..=3).map(NodeId));
                let meta = SnapshotMeta { last: self.log_id(), membership };
                Message::Snapshot { term, meta, send: SendId(1) }
            }
            _ => Message::TimeoutNow { term },
        }
    }
}

//! One member in the model checker: the real core on a simulated disk.
//!
//! After each input, the member collects all of the core's output and normalizes the core.
//! Single-node invariants are checked here with assertions, like those in the core.

use std::hash::{DefaultHasher, Hash, Hasher};

use bytes::Bytes;
use raft::simulated::checker::assert_promise;
use raft::simulated::disk::Disk;
use raft::{
    Batch, Config, Kind, Link, LogIndex, Membership, Message, NodeId, Raft, Ready, RoleKind, Term,
    Timer, Write,
};

use super::terms::Terms;

/// All connections share one link number, so a message sent before a disconnect or a crash may
/// still arrive.
const LINK: Link = Link(1);

/// One node with its disk.
#[derive(Clone, Hash)]
pub(crate) struct Member {
    pub(crate) raft: Raft,
    disk: Disk,
    config: Config,
}

/// An input to a member.
#[derive(Clone, Debug)]
pub(crate) enum Input {
    Hear {
        from: NodeId,
        message: Message,
    },
    Fire(Timer),
    Propose,
    /// Makes this many of the member's unacknowledged writes durable, oldest first.
    Sync(usize),
    /// A crash followed by a restart. The first `writes` unacknowledged writes survive, and so do
    /// the first `steps` parts of the next write.
    Crash {
        writes: usize,
        steps: usize,
    },
    /// The member discards its log, and restarts.
    Discard,
    /// The connection to a peer breaks and is re-established.
    Reconnect(NodeId),
}

/// A summary of one member's state, such as its term, role and log, for the model checker's
/// invariants and search.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Facts {
    pub(crate) term: u64,
    pub(crate) role: RoleKind,
    pub(crate) vote: Option<NodeId>,
    pub(crate) knows_leader: bool,
    pub(crate) log: Terms,
    pub(crate) committed: Terms,
    /// The prefix of the log that survives every crash.
    pub(crate) kept: Terms,
    /// The log that the member has discarded, while it remembers the last entry of that log.
    pub(crate) discarded: Terms,
    /// The logs that this member may end up with: its in-memory log, and every log that a crash may
    /// leave. A log is omitted if it is a prefix of one already listed.
    pub(crate) possible: Vec<Terms>,
    pub(crate) proposed: usize,
    pub(crate) writes: usize,
    /// The panic message, if an assertion failed on the way to this state.
    pub(crate) broken: Option<String>,
}

impl Member {
    /// Creates new member `config.id` in a cluster of `count`, connected to all other members.
    pub(crate) fn new(config: Config, count: u64) -> Member {
        let disk = Disk::new(Membership::of_voters((1..=count).map(NodeId)));
        let raft = start(&disk, &config);
        let mut member = Member { raft, disk, config };
        assert!(member.settle().is_empty());
        member
    }

    pub(crate) fn id(&self) -> NodeId {
        self.config.id
    }

    /// Handles one input and returns the messages sent, with their receivers.
    pub(crate) fn take(&mut self, input: &Input) -> Vec<(NodeId, Message)> {
        match input {
            Input::Hear { from, message } => {
                let result = self.raft.step(*from, LINK, message.clone());
                assert_eq!(result, Ok(()), "a correct member's message is rejected");
            }
            Input::Fire(timer) => self.raft.fire(*timer),
            Input::Propose => {
                let payload = payload(self.raft.term(), self.raft.last_index().next());
                self.raft.propose(payload).expect("the node is the leader");
            }
            Input::Sync(count) => {
                let number = self.disk.sync(*count).expect("a write is in flight");
                self.raft.wrote(number);
            }
            Input::Crash { writes, steps } => {
                self.disk.crash(*writes, *steps);
                self.raft = start(&self.disk, &self.config);
            }
            Input::Discard => {
                self.disk.discard(self.raft.discard());
                self.raft = start(&self.disk, &self.config);
            }
            Input::Reconnect(peer) => self.raft.peer_up(*peer, LINK),
        }
        self.settle()
    }

    /// Collects all of the core's output, then resets its clocks and counters so that equivalent
    /// states compare equal. Returns the messages sent.
    fn settle(&mut self) -> Vec<(NodeId, Message)> {
        let mut sent = Vec::new();
        let mut out = Ready::default();
        loop {
            self.raft.ready(&mut out);
            if out == Ready::default() {
                break;
            }
            if let Some(write) = out.write.take() {
                self.write(write);
            }
            for envelope in out.messages.drain(..) {
                assert_promise(self.id(), envelope.to, &envelope.message, &self.disk);
                sent.push((envelope.to, plain(envelope.message)));
            }
            self.apply(&out.committed);
            assert!(out.loads.is_empty() && out.snapshots.is_empty() && out.reads.is_empty());
        }
        assert_eq!(self.raft.recovery_id(), None, "no member loses data");
        if self.raft.can_forget_discarded() {
            self.disk.discarded = None;
        }
        self.raft.normalize();
        self.disk.renumber();
        sent
    }

    fn write(&mut self, write: Write) {
        let was = self.disk.volatile.hard_state;
        if let Some(now) = write.hard_state {
            let is_news = now.term > was.term || (now.term == was.term && was.vote.is_none());
            assert!(is_news, "{now:?} follows {was:?}");
        }
        self.disk.write(write);
        assert_eq!(self.disk.volatile.last_index(), self.raft.last_index());
    }

    /// Applies committed entries, checking that they are in order, in the log, and equal to what
    /// was proposed.
    fn apply(&mut self, committed: &[Batch]) {
        for batch in committed {
            assert_eq!(batch.first(), self.raft.applied_index().next());
            for (index, bytes) in batch.entries() {
                let entry = self.disk.volatile.entry(index).expect("the log holds the entry");
                assert_eq!((entry.term, entry.kind), (batch.term(), batch.kind()));
                assert!(batch.kind() == Kind::Noop || bytes == payload(batch.term(), index));
            }
            self.raft.applied(batch.last());
        }
    }

    pub(crate) fn facts(&self) -> Facts {
        let hard_state = self.disk.volatile.hard_state;
        let log = Terms::of(&self.disk.volatile);
        let mut kept = log;
        let mut possible = vec![log];
        for (writes, steps) in self.crashes() {
            let mut disk = self.disk.clone();
            disk.crash(writes, steps);
            let left = Terms::of(&disk.durable);
            kept = kept.shared(left);
            if !possible.iter().any(|log| log.begins_with(left)) {
                possible.push(left);
            }
        }
        let entries = &self.disk.volatile.entries;
        Facts {
            term: self.raft.term().0,
            role: self.raft.role(),
            vote: hard_state.vote,
            knows_leader: self.raft.leader().is_some(),
            log,
            committed: log.front(u32::try_from(self.raft.commit_index().0).unwrap()),
            kept,
            discarded: self.disk.discarded.as_ref().map_or_default(|it| Terms::of(&it.1)),
            possible,
            proposed: entries.iter().filter(|entry| entry.kind == Kind::Normal).count(),
            writes: self.disk.unacknowledged.len(),
            broken: None,
        }
    }

    /// Lists every possible crash outcome as a pair. The first number is how many unacknowledged
    /// writes survive completely. The second is how many parts of the next write survive.
    pub(crate) fn crashes(&self) -> Vec<(usize, usize)> {
        let mut cuts = vec![(self.disk.unacknowledged.len(), 0)];
        for (at, write) in self.disk.unacknowledged.iter().enumerate() {
            let entries: usize = write.batches.iter().map(Batch::len).sum();
            let others = usize::from(write.hard_state.is_some())
                + usize::from(write.truncate_from.is_some());
            cuts.extend((0..entries + others).map(|steps| (at, steps)));
        }
        cuts
    }

    /// A 128-bit hash of the member's state. The search treats equal fingerprints as equal states.
    pub(crate) fn fingerprint(&self) -> u128 {
        fingerprint(self)
    }
}

pub(crate) fn fingerprint(value: &impl Hash) -> u128 {
    let half = |salt: u64| {
        let mut hasher = DefaultHasher::new();
        salt.hash(&mut hasher);
        value.hash(&mut hasher);
        u128::from(hasher.finish())
    };
    half(1) << 64 | half(2)
}

/// Restarts a node from its disk without notifying its peers.
fn start(disk: &Disk, config: &Config) -> Raft {
    let stored = disk.stored();
    let peers = stored.snapshot.membership.voters.ids.clone();
    let mut raft = Raft::recover(config.clone(), stored, 0).expect("the stored state is valid");
    raft.fill_cache(disk.volatile.entries.iter().zip(1..).map(|(entry, index)| {
        let payload = std::slice::from_ref(&entry.payload);
        Batch::new(entry.term, LogIndex(index), entry.kind, payload)
    }));
    for peer in peers.into_iter().filter(|&peer| peer != config.id) {
        raft.peer_up(peer, LINK);
    }
    raft
}

fn payload(term: Term, index: LogIndex) -> Bytes {
    Bytes::from(format!("{term}/{index}"))
}

/// Clears the last index in a follower's reply. That field is only used for status output, and
/// would make equivalent messages look different.
fn plain(mut message: Message) -> Message {
    if let Message::AppendReply { report, .. } | Message::HeartbeatReply { report, .. } =
        &mut message
    {
        report.last_index = LogIndex(0);
    }
    message
}

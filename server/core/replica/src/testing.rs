//! Fixtures for the unit tests of the components.

use bytes::{Bytes, BytesMut};
use engine::disk::simulated::{SimDisk, SimFaults, SimHandle};
use engine::{Engine, Location};
use parking_lot::RwLock;
use protocol::{Certainty, ErrorCode};
use raft::{Link, LogId, LogIndex, Message, Micros, NodeId, Raft, Ready, Stored, Term};
use state::{
    Command, CommandRef, EntryBuilder, LoadedValues, Origin, SUPPORTED_LEVEL, State,
    encode_command, encode_command_ref,
};

use crate::context::Context;
use crate::input::{Answer, ClientId, ReplyTo};
use crate::peers::Peers;
use crate::shutdown::Stop;
use crate::simulated::{Recorder, Settings, charter, member};
use crate::timing::Timing;
use crate::tuning::Tuning;
use crate::worker::{JobQueue, Worker};

/// The link to every peer of a fixture.
pub(crate) const LINK: Link = Link(1);
/// The key that [`put_command`] writes.
pub(crate) const KEY: &[u8] = b"key";

impl Recorder {
    /// Removes the replies, which must all be errors, and returns them with their request IDs.
    pub(crate) fn take_errors(&mut self) -> Vec<(u64, ErrorCode, Certainty)> {
        let error = |(request, answer)| {
            let Answer::Error(error) = answer else { panic!("{answer:?}") };
            (request, error.code, error.certainty)
        };
        std::mem::take(&mut self.answers).into_iter().map(error).collect()
    }
}

/// Owns everything that a [`Context`] borrows. The Raft core's writes never reach the engine.
pub(crate) struct Fixture {
    pub(crate) raft: Raft,
    pub(crate) engine: Engine<SimHandle>,
    pub(crate) state: RwLock<State>,
    pub(crate) out: Recorder,
    pub(crate) peers: Peers,
    pub(crate) worker: Worker,
    pub(crate) jobs: JobQueue,
    tuning: Tuning,
    pub(crate) now: Micros,
}

impl Fixture {
    /// Node 1 of three, following node 2. Both peers are connected and support every feature level.
    pub(crate) fn follower() -> Fixture {
        let mut node = Fixture::new(3);
        for peer in [member(2), member(3)] {
            node.peers.up(peer, None, LINK, String::new());
            node.peers.set_level(peer.id, LINK, SUPPORTED_LEVEL);
            node.raft.peer_up(peer.id, LINK);
        }
        node.heartbeat(LogIndex(0));
        node
    }

    /// Returns the leader of a single-node cluster, ready to serve requests.
    pub(crate) fn leader() -> Fixture {
        let (mut node, mut ready) = (Fixture::new(1), Ready::default());
        while !node.raft.is_leader_ready() {
            node.now.0 += 1_000;
            assert!(node.now.0 < 5_000_000, "a sole voter elects itself");
            node.raft.tick(node.now);
            let _more = node.raft.ready(&mut ready);
            if let Some(write) = ready.write.take() {
                node.raft.wrote(write.number);
            }
            ready.clear();
        }
        node
    }

    fn new(voters: u64) -> Fixture {
        let stored = Stored::bootstrap(charter(voters).founding.membership());
        let raft = Raft::recover(raft::Config::new(NodeId(1)), stored, 1).unwrap();
        let disk = SimDisk::new(1, SimFaults::none());
        let engine = Settings::default().open(1, &disk).0.engine;
        let (state, peers) = (RwLock::new(State::new()), Peers::default());
        let (out, (worker, jobs)) = (Recorder::default(), Worker::new());
        Fixture {
            raft,
            engine,
            state,
            out,
            peers,
            worker,
            jobs,
            tuning: Tuning::default(),
            now: Micros(0),
        }
    }

    pub(crate) fn cx(&mut self) -> Context<'_, SimHandle, Recorder> {
        let Fixture { raft, engine, state, out, peers, worker, tuning, now, .. } = self;
        let (now, timing) = (*now, Timing::observe(raft, 0));
        Context { raft, engine, state, out, peers, worker, tuning, now, timing, stop: Stop::No }
    }

    /// Delivers a heartbeat from node 2. The heartbeat claims that this node has acknowledged the
    /// entries up to `match_index`.
    pub(crate) fn heartbeat(&mut self, match_index: LogIndex) {
        let (term, commit, round) = (Term(1), LogIndex(0), raft::Round(0));
        let heartbeat = Message::Heartbeat { term, commit, match_index, round, sent_at: self.now };
        self.raft.step(NodeId(2), LINK, heartbeat).unwrap();
    }

    /// The last entry in the log of a leader.
    pub(crate) fn last_entry(&self) -> LogId {
        LogId { term: self.raft.term(), index: self.raft.last_index() }
    }

    /// Applies an entry directly to the state.
    pub(crate) fn apply(&mut self, payload: &[u8]) {
        let state = self.state.get_mut();
        let index = state.applied_index() + 1;
        state
            .apply(
                index,
                payload,
                Location::new(1, 4096 * index),
                &LoadedValues::new(),
                &mut Vec::new(),
            )
            .unwrap();
    }
}

pub(crate) fn reply_to(request: u64) -> ReplyTo {
    ReplyTo::new(ClientId(1), request)
}

/// An encoded put of a value that is too large to be inlined in the state.
pub(crate) fn put_command() -> BytesMut {
    let mut command = BytesMut::new();
    encode_command_ref(Origin::NONE, &CommandRef::Put { key: KEY, value: &[7; 100] }, &mut command);
    command
}

/// An entry that holds one [`put_command`].
pub(crate) fn put_entry() -> Bytes {
    let mut entry = EntryBuilder::new();
    entry.begin(0);
    entry.push(&put_command());
    entry.finish()
}

/// An entry that holds one command, proposed at the cluster time `time_ms`.
pub(crate) fn entry_of(time_ms: u64, command: &Command) -> Bytes {
    let (mut entry, mut encoded) = (EntryBuilder::new(), BytesMut::new());
    encode_command(Origin::NONE, command, &mut encoded);
    entry.begin(time_ms);
    entry.push(&encoded);
    entry.finish()
}

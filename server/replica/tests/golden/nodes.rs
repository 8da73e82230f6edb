//! A test cluster that runs on the data directories of an earlier release. All replicas run in one
//! thread, on simulated disks. A step takes one millisecond, and messages arrive in the next step.

use std::collections::BTreeMap;
use std::path::Path;

use bytes::{Bytes, BytesMut};
use engine::disk::simulated::{SimDisk, SimFaults, SimHandle};
use engine::{Identity, OnDamage, Opened, Options};
use protocol::{IfNotLeader, LeaderHint};
use raft::{Lane, Link, LogIndex, Micros, NodeId};
use replica::log_store::MEMBERSHIP_KIND;
use replica::membership::{ClusterView, LocalMembership, MemberTable};
use replica::peer_message::PeerMessage;
use replica::{
    Answer, ClientId, HistoryLimits, Input, Loader, Outbox, Proposal, Replica, ReplicaError,
    ReplicaOptions, ReplyTo, SpaceNeed,
};
use state::{Command, Origin, Outcome, State, ValueRef, encode_command};

use crate::contents::Set;

const STEP_US: u64 = 1_000;

#[derive(Default)]
pub(crate) struct RecordingOutbox {
    messages: Vec<(NodeId, PeerMessage)>,
    answers: BTreeMap<u64, Answer>,
}

impl Outbox for RecordingOutbox {
    fn send(&mut self, to: NodeId, _: Link, _: Lane, message: PeerMessage) {
        self.messages.push((to, message));
    }

    fn close(&mut self, peer: NodeId, _: Link) {
        panic!("the link to node {peer} is closed");
    }

    fn answer(&mut self, to: ReplyTo, answer: Answer) {
        self.answers.insert(to.request, answer);
    }

    fn leader(&mut self, _: Option<LeaderHint>) {}

    fn members(&mut self, _: LogIndex, _: &MemberTable, _: MemberTable) {}

    fn flush(&mut self) {}
}

struct Running {
    replica: Replica<SimHandle, RecordingOutbox>,
    inbox: Vec<Input>,
    /// The number of this node's latest start; starts are counted across all nodes. A link between
    /// two nodes uses the larger of their two numbers as its ID.
    start: u64,
    incarnation: u128,
    known: ClusterView,
}

/// The nodes of one archived set of data directories, running or stopped.
pub(crate) struct Nodes {
    disks: BTreeMap<u64, SimDisk>,
    running: BTreeMap<u64, Running>,
    /// The errors with which nodes have stopped.
    pub(crate) stopped: BTreeMap<u64, ReplicaError>,
    now_us: u64,
    starts: u64,
    requests: u64,
}

impl Nodes {
    /// Creates the disks of all nodes without starting any.
    pub(crate) fn of(set: &Set) -> Nodes {
        let disk = |(id, files): (u64, Vec<(String, Vec<u8>)>)| {
            let disk = SimDisk::new(id, SimFaults::none());
            for (path, bytes) in &files {
                disk.write_file(path, bytes);
            }
            (id, disk)
        };
        let disks = set.nodes().into_iter().map(disk).collect();
        let (running, stopped) = (BTreeMap::new(), BTreeMap::new());
        Nodes { disks, running, stopped, now_us: 0, starts: 0, requests: 0 }
    }

    pub(crate) fn ids(&self) -> Vec<u64> {
        self.disks.keys().copied().collect()
    }

    /// Starts a node, configures it with `prepare`, and connects it to the running nodes.
    pub(crate) fn start(
        &mut self,
        id: u64,
        prepare: impl Fn(&mut Replica<SimHandle, RecordingOutbox>),
    ) {
        self.starts += 1;
        let mut started = open(id, self.starts, self.disks[&id].handle());
        prepare(&mut started.replica);
        for (other, running) in &mut self.running {
            started.inbox.push(up(*other, running, self.starts));
            running.inbox.push(up(id, &started, self.starts));
        }
        assert!(self.running.insert(id, started).is_none(), "node {id} is already running");
    }

    pub(crate) fn start_all(&mut self) {
        self.ids().into_iter().for_each(|id| self.start(id, |_| ()));
    }

    /// Crashes a node, which loses all writes that are not durable.
    pub(crate) fn kill(&mut self, id: u64) {
        self.end(id);
        self.disks[&id].crash_drop_all();
    }

    fn end(&mut self, id: u64) {
        let stopped = self.running.remove(&id).expect("the node is running");
        for running in self.running.values_mut() {
            let link = Link(stopped.start.max(running.start));
            running.inbox.push(Input::PeerLost { peer: NodeId(id), link });
        }
    }

    pub(crate) fn read<T>(&self, id: u64, probe: impl FnOnce(&State) -> T) -> T {
        probe(&self.running[&id].replica.state().read())
    }

    /// Steps until `probe` returns `Some`. Panics after one minute of simulated time.
    pub(crate) fn run_until<T>(&mut self, mut probe: impl FnMut(&mut Nodes) -> Option<T>) -> T {
        for _ in 0..60_000 {
            if let Some(found) = probe(self) {
                return found;
            }
            self.step();
        }
        panic!("timed out after a simulated minute; stopped nodes: {:?}", self.stopped);
    }

    /// Advances the simulated time by `ms` milliseconds.
    pub(crate) fn advance(&mut self, ms: u64) {
        (0..ms * 1_000 / STEP_US).for_each(|_| self.step());
    }

    /// Runs until a leader is ready to serve, and returns its ID.
    pub(crate) fn leader(&mut self) -> u64 {
        self.run_until(|nodes| {
            let leads = |node: &Running| node.replica.raft().is_leader_ready();
            nodes.running.iter().find(|(_, node)| leads(node)).map(|(id, _)| *id)
        })
    }

    /// Runs until all running nodes have applied the longest log among them.
    pub(crate) fn catch_up(&mut self) {
        self.run_until(|nodes| {
            let last = nodes.running.values().map(|node| node.replica.raft().last_index()).max();
            let mut applied =
                nodes.running.values().map(|node| node.replica.raft().applied_index());
            applied.all(|applied| Some(applied) == last).then_some(())
        });
    }

    /// Reads all keys of a node as (key, value, [create revision, mod revision, version]).
    pub(crate) fn items(&mut self, id: u64) -> Vec<(Bytes, Bytes, [u64; 3])> {
        let node = &self.running[&id];
        let pin = node.replica.reader().pin();
        let (mut items, mut wanted) = (Vec::new(), Vec::new());
        for (key, item) in node.replica.state().read().scan(b"", None) {
            let value = match item.value {
                ValueRef::Inline(value) => Bytes::copy_from_slice(value),
                ValueRef::At(_) => Bytes::new(),
            };
            let history = [item.create_revision, item.mod_revision, item.version];
            let located = item.value_request(&key.bytes());
            items.push((Bytes::copy_from_slice(&key.bytes()), value, history, located.is_some()));
            wanted.extend(located);
        }
        let reply_to = self.reply_to();
        self.push(id, Input::Fetch { reply_to, wanted, pin });
        let Answer::Values(values) = self.answer(id, reply_to) else {
            panic!("a fetch returns values")
        };
        let mut values = values.into_iter().map(|value| value.expect("every value can be read"));
        let whole = |(key, value, history, is_located)| {
            (
                key,
                if is_located {
                    values.next().expect("the fetch returns one value per request")
                } else {
                    value
                },
                history,
            )
        };
        items.into_iter().map(whole).collect()
    }

    /// Proposes a command on a node and returns its outcome.
    pub(crate) fn propose(&mut self, id: u64, origin: Origin, command: &Command) -> Outcome {
        let mut encoded = BytesMut::new();
        encode_command(origin, command, &mut encoded);
        let reply_to = self.reply_to();
        let (command, room) = (encoded.freeze(), SpaceNeed::Frees);
        self.push(
            id,
            Input::Propose(Proposal {
                reply_to,
                if_not_leader: IfNotLeader::Refuse,
                command,
                room,
                wait: None,
                level: 0,
            }),
        );
        let answer = self.answer(id, reply_to);
        let Answer::Outcome(outcome) = answer else { panic!("{answer:?}") };
        outcome
    }

    /// Delivers a message from node `from` to node `id`.
    pub(crate) fn deliver(&mut self, id: u64, from: u64, message: PeerMessage) {
        let link = Link(self.running[&id].start.max(self.running[&from].start));
        self.push(id, Input::Peer { from: NodeId(from), link, message });
    }

    fn reply_to(&mut self) -> ReplyTo {
        self.requests += 1;
        ReplyTo::new(ClientId(1), self.requests)
    }

    fn push(&mut self, id: u64, input: Input) {
        self.running.get_mut(&id).expect("the node is running").inbox.push(input);
    }

    fn answer(&mut self, id: u64, to: ReplyTo) -> Answer {
        self.run_until(|nodes| {
            let node = nodes.running.get_mut(&id).expect("the node is running");
            node.replica.outbox().answers.remove(&to.request)
        })
    }

    fn step(&mut self) {
        self.now_us += STEP_US;
        let (mut messages, mut stopped) = (Vec::new(), Vec::new());
        for (id, node) in &mut self.running {
            self.disks[id].advance(self.now_us);
            if let Err(error) = node.replica.turn(Micros(self.now_us), 1, &mut node.inbox) {
                stopped.push((*id, error));
            }
            let sent = std::mem::take(&mut node.replica.outbox().messages);
            messages.extend(sent.into_iter().map(|(to, message)| (*id, node.start, to.0, message)));
        }
        for (from, start, to, message) in messages {
            if let Some(receiver) = self.running.get_mut(&to) {
                let (from, link) = (NodeId(from), Link(start.max(receiver.start)));
                receiver.inbox.push(Input::Peer { from, link, message });
            }
        }
        for (id, error) in stopped {
            self.end(id);
            self.stopped.insert(id, error);
        }
    }
}

fn up(peer: u64, node: &Running, start: u64) -> Input {
    let Running { incarnation, known, .. } = node;
    let (incarnation, known) = (*incarnation, Some(known.clone()));
    let (peer, link, advertise) = (NodeId(peer), Link(start), format!("node-{peer}"));
    Input::PeerUp { peer, incarnation, known, link, advertise }
}

fn open(id: u64, start: u64, disk: SimHandle) -> Running {
    let options = Options {
        slot_bytes: 1 << 20,
        marked_kind: Some(MEMBERSHIP_KIND),
        on_damage: OnDamage::HandUp,
        seed: [id, start],
        ..Options::default()
    };
    let entry_bytes_max =
        u32::try_from(options.entry_bytes_max()).expect("the entry limit fits in a u32");
    // The engine ignores this identity. It is used only to initialize a new data directory, and
    // these directories already exist.
    let identity = Identity { node: id, incarnation: 0, log_id: 0 };
    let (path, mut loader) = (Path::new("simulated"), Loader::inline());
    let opened = engine::open_with(disk, path, options, identity, &mut loader);
    let Opened { engine, recovered, .. } = opened.expect("an earlier release's directory opens");
    let incarnation = engine.meta().incarnation;
    let charter =
        LocalMembership::decode(&engine.meta().application).expect("the node was a member");
    let options = ReplicaOptions {
        history: Some(HistoryLimits::default()),
        raft: raft::Config { entry_bytes_max, ..raft::Config::new(NodeId(id)) },
        checkpoint_interval_bytes: 1 << 20,
        advertise: format!("node-{id}"),
        cluster_id: charter.founding.cluster_id(),
        seed: id,
    };
    let replica =
        Replica::new(options, engine, (&recovered, loader), &charter, RecordingOutbox::default());
    let replica = replica.expect("an earlier release's directory recovers");
    let LocalMembership { founding, admitted, .. } = charter;
    let (index, roster) = (LogIndex(0), MemberTable::initial(&founding));
    let known = ClusterView { founding, admitted, index, roster };
    Running { replica, inbox: Vec::new(), start, incarnation, known }
}

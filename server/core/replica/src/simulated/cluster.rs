//! Several replicas and the links between them.
//!
//! Time advances only in a step. Every running node then runs one event-loop turn, and its messages
//! arrive in the receiver's next turn.

use std::collections::{BTreeMap, BTreeSet};

use engine::disk::simulated::{SimDisk, SimFaults, SimHandle};
use raft::{Link, Message, NodeId};

use super::node::{Node, Settings};
use crate::peer_message::PeerMessage;
use crate::{Input, Outbox, Replica, ReplicaError};

/// The simulated time of an ordinary step, in microseconds.
pub const STEP_US: u64 = 1_000;

/// An outbox that keeps its peer messages until the cluster delivers them.
pub trait PeerQueue: Outbox {
    /// The messages that were sent but not yet delivered, with their receivers.
    fn queued(&mut self) -> &mut Vec<(NodeId, PeerMessage)>;
}

/// A simulated cluster. Its nodes are down until they are [started](Cluster::start).
pub struct Cluster<O: PeerQueue> {
    /// The settings of the nodes that start from now on.
    pub settings: Settings,
    disks: BTreeMap<u64, SimDisk>,
    running: BTreeMap<u64, Node<O>>,
    /// The open links, by the [`pair`] of their nodes.
    links: BTreeMap<(u64, u64), Link>,
    last_link: Link,
    /// The partitioned nodes. All messages to and from them are dropped.
    isolated: BTreeSet<u64>,
    /// The senders and receivers between which all messages are dropped.
    dropping: BTreeSet<(u64, u64)>,
    wall_offsets_ms: BTreeMap<u64, u64>,
    starts: u64,
    snapshots_sent: u64,
    now_us: u64,
}

impl<O: PeerQueue> Cluster<O> {
    /// Creates an empty disk for each of the nodes `ids`.
    pub fn new(ids: impl IntoIterator<Item = u64>, settings: Settings) -> Cluster<O> {
        Cluster {
            settings,
            disks: ids.into_iter().map(|id| (id, SimDisk::new(id, SimFaults::none()))).collect(),
            running: BTreeMap::new(),
            links: BTreeMap::new(),
            last_link: Link(0),
            isolated: BTreeSet::new(),
            dropping: BTreeSet::new(),
            wall_offsets_ms: BTreeMap::new(),
            starts: 0,
            snapshots_sent: 0,
            now_us: 0,
        }
    }

    /// The IDs of all nodes, running or not.
    pub fn ids(&self) -> Vec<u64> {
        self.disks.keys().copied().collect()
    }

    /// The simulated time, in microseconds.
    pub fn now_us(&self) -> u64 {
        self.now_us
    }

    /// Sets how far the wall clock of a node is ahead of the simulated time, also after a restart.
    pub fn set_wall_offset(&mut self, id: u64, offset_ms: u64) {
        self.wall_offsets_ms.insert(id, offset_ms);
    }

    /// The number of snapshot offers that were delivered.
    pub fn snapshots_sent(&self) -> u64 {
        self.snapshots_sent
    }

    /// The disk of a node, for fault injection.
    pub fn disk(&self, id: u64) -> &SimDisk {
        &self.disks[&id]
    }

    /// The replica of a running node.
    pub fn node(&mut self, id: u64) -> &mut Replica<SimHandle, O> {
        &mut self.running.get_mut(&id).expect("the node is running").replica
    }

    /// The replicas of all running nodes.
    pub fn nodes(&self) -> impl Iterator<Item = &Replica<SimHandle, O>> {
        self.running.values().map(|node| &node.replica)
    }

    /// The inputs of a running node's next event-loop turn.
    pub fn inputs(&mut self, id: u64) -> &mut Vec<Input> {
        &mut self.running.get_mut(&id).expect("the node is running").inputs
    }

    /// Queues an input for a running node.
    pub fn push(&mut self, id: u64, input: Input) {
        self.inputs(id).push(input);
    }

    /// The ID of a leader that is ready to serve reads and is not isolated.
    pub fn ready_leader(&self) -> Option<u64> {
        let leaders = self.nodes().filter(|node| node.state().read().level() >= state::LEVEL_MIN);
        let leaders = leaders.map(Replica::raft).filter(|raft| raft.is_leader_ready());
        leaders.map(|raft| raft.id().0).find(|id| !self.isolated.contains(id))
    }

    /// Starts a node from what is on its disk. It has no links until it is
    /// [reconnected](Cluster::reconnect).
    pub fn start(&mut self, id: u64, out: O) {
        self.starts += 1;
        self.settings.engine.seed = [id, self.starts];
        let (count, disk) = (self.disks.len() as u64, self.disk(id).clone());
        let node = Node::start(id, count, disk, &self.settings, out);
        assert!(self.running.insert(id, node).is_none(), "node {id} is already running");
        self.isolate(id);
    }

    /// Cuts the power of a node, which loses all writes that are not durable. Its peers notice only
    /// when their links to it are closed or replaced.
    pub fn crash(&mut self, id: u64) {
        self.disk(id).crash_drop_all();
        self.running.remove(&id).expect("the node is running");
    }

    /// Replaces the disk of a crashed node with an empty one.
    pub fn wipe(&mut self, id: u64) {
        assert!(!self.running.contains_key(&id), "node {id} is running");
        self.disks.insert(id, SimDisk::new(id, SimFaults::none()));
    }

    /// Drops all messages to and from a node. No node notices a change of its links.
    pub fn isolate(&mut self, id: u64) {
        self.isolated.insert(id);
    }

    /// Drops all messages from one node to another. No node notices a change of its links.
    pub fn drop_messages(&mut self, from: u64, to: u64) {
        self.dropping.insert((from, to));
    }

    /// Delivers all messages again, over the existing links.
    pub fn end_isolation(&mut self) {
        self.dropping.clear();
        self.isolated.clear();
    }

    /// Isolates a node, and tells it that its links are closed. Its peers notice nothing.
    pub fn disconnect(&mut self, id: u64) {
        self.isolate(id);
        for peer in self.ids() {
            self.report_lost(id, peer);
        }
    }

    /// Closes the links of a node at both ends.
    pub fn close_links(&mut self, id: u64) {
        for peer in self.ids() {
            self.close(id, peer);
        }
    }

    /// Closes the link between two nodes at both ends.
    pub fn break_link(&mut self, a: u64, b: u64) {
        self.close(a, b);
    }

    /// Gives two running nodes a new link to each other.
    pub fn repair_link(&mut self, a: u64, b: u64) {
        self.last_link.0 += 1;
        self.connect(a, b);
    }

    /// Ends a node's isolation, and replaces its links to all running nodes.
    pub fn reconnect(&mut self, id: u64) {
        self.last_link.0 += 1;
        self.isolated.remove(&id);
        for peer in self.ids().into_iter().filter(|peer| *peer != id) {
            self.connect(id, peer);
        }
    }

    /// Ends all isolation, and replaces the links between all running nodes. The links of the first
    /// call are `Link(1)`.
    pub fn reconnect_all(&mut self) {
        self.last_link.0 += 1;
        self.end_isolation();
        for id in self.ids() {
            for peer in self.ids().into_iter().filter(|peer| *peer > id) {
                self.connect(id, peer);
            }
        }
    }

    /// Delivers a message, unless the two nodes cannot reach each other.
    pub fn deliver(&mut self, from: u64, to: u64, message: PeerMessage) {
        if !self.isolated.contains(&from)
            && !self.isolated.contains(&to)
            && !self.dropping.contains(&(from, to))
            && let Some(&link) = self.links.get(&pair(from, to))
            && let Some(receiver) = self.running.get_mut(&to)
        {
            let is_snapshot = matches!(message, PeerMessage::Raft(Message::Snapshot { .. }));
            self.snapshots_sent += u64::from(is_snapshot);
            receiver.inputs.push(Input::Peer { from: NodeId(from), link, message });
        }
    }

    /// Advances the time by `us` microseconds, runs one event-loop turn on every node that has not
    /// shut down, and delivers the messages. After a replica's error, nothing is delivered.
    pub fn step_by(&mut self, us: u64) -> Result<(), ReplicaError> {
        self.now_us += us;
        for (id, node) in self.running.iter_mut().filter(|(_, node)| !node.replica.is_stopped()) {
            node.wall_offset_ms = self.wall_offsets_ms.get(id).copied().unwrap_or(0);
            node.turn(self.now_us)?;
        }
        let mut sent = Vec::new();
        for (id, node) in &mut self.running {
            sent.extend(node.replica.outbox().queued().drain(..).map(|message| (*id, message)));
        }
        for (from, (to, message)) in sent {
            self.deliver(from, to.0, message);
        }
        Ok(())
    }

    fn connect(&mut self, a: u64, b: u64) {
        self.close(a, b);
        if self.running.contains_key(&a) && self.running.contains_key(&b) {
            self.links.insert(pair(a, b), self.last_link);
            for (id, peer) in [(a, b), (b, a)] {
                self.push(id, self.running[&peer].peer_up(self.last_link));
            }
        }
    }

    fn close(&mut self, a: u64, b: u64) {
        self.report_lost(a, b);
        self.report_lost(b, a);
        self.links.remove(&pair(a, b));
    }

    /// Tells node `id` that its link to `peer` is closed, if the node runs and has that link.
    fn report_lost(&mut self, id: u64, peer: u64) {
        if let Some(&link) = self.links.get(&pair(id, peer))
            && let Some(node) = self.running.get_mut(&id)
        {
            node.inputs.push(Input::PeerLost { peer: NodeId(peer), link });
        }
    }
}

/// Orders two node IDs, so that both directions name the same link.
fn pair(a: u64, b: u64) -> (u64, u64) {
    (a.min(b), a.max(b))
}

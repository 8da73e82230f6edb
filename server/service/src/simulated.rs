//! A cluster of replicas and their services on simulated disks, for tests of front ends.
//!
//! Time advances only in [`Cluster::step`]. Peer messages arrive in the next step.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engine::disk::simulated::SimDisk;
use parking_lot::Mutex;
use protocol::{LeaderHint, Limits};
use raft::{Lane, Link, LogIndex, Message, Micros, NodeId};
use replica::bootstrap::{LocalNode, MembershipGate};
use replica::membership::MemberTable;
use replica::peer_message::PeerMessage;
use replica::simulated::{Node, charter, member};
use replica::{Answer, Input, Notice, Outbox, ReplyTo};
use tokio::runtime::Handle;

use crate::budget::Budget;
use crate::clients::{Clients, Closing};
use crate::inline_slots::InlineSlots;
use crate::outbox::ClientOutbox;
use crate::service::{ReplicaView, Service, ServiceOptions};

/// The simulated time that one [`Cluster::step`] takes, in microseconds.
pub const STEP_US: u64 = 1_000;

/// A simulated cluster whose nodes have the IDs 1 to n.
pub struct Cluster {
    nodes: BTreeMap<u64, (Node<Network>, Arc<Service>)>,
    now_us: u64,
    /// The partitioned nodes. All messages to and from them are dropped.
    isolated: BTreeSet<u64>,
    /// The ID shared by all current peer connections. A reconnect replaces every connection and
    /// increments this ID.
    link: Link,
    is_hub_paused: bool,
    snapshots_sent: u64,
    /// An empty buffer, reused for the inputs of each event-loop iteration.
    inputs: Vec<Input>,
}

/// An outbox that delivers to clients, and collects peer messages.
struct Network {
    clients: ClientOutbox,
    gate: Arc<Mutex<MembershipGate>>,
    messages: Vec<(NodeId, PeerMessage)>,
}

impl Cluster {
    /// Starts `count` nodes with the default limits; see [`Cluster::with_limits`].
    pub fn start(count: u64) -> Cluster {
        Cluster::with_limits(count, Limits::default())
    }

    /// Starts `count` nodes, and runs them until all follow a leader and have enabled MVCC history.
    pub fn with_limits(count: u64, limits: Limits) -> Cluster {
        Cluster::with_budget(count, limits, Budget::BYTES_MAX_DEFAULT)
    }

    /// Like [`Cluster::with_limits`], but with a client memory budget of `budget_bytes` per node.
    pub fn with_budget(count: u64, limits: Limits, budget_bytes: u64) -> Cluster {
        let mut cluster = Cluster::new(count, limits, budget_bytes);
        cluster.run_until(|cluster| {
            (1..=count).all(|id| cluster.service(id).has_history()).then_some(())
        });
        cluster
    }

    /// Starts `count` nodes that have not run yet.
    pub fn before_election(count: u64, limits: Limits) -> Cluster {
        Cluster::new(count, limits, Budget::BYTES_MAX_DEFAULT)
    }

    fn new(count: u64, limits: Limits, budget_bytes: u64) -> Cluster {
        let start = |id| {
            let open = |network| Node::start_as(id, count, network);
            (id, start_node((id, count), limits, budget_bytes, open))
        };
        let nodes = (1..=count).map(start).collect();
        let (isolated, link) = (BTreeSet::new(), Link(0));
        let mut cluster = Cluster {
            nodes,
            now_us: 0,
            isolated,
            link,
            is_hub_paused: false,
            snapshots_sent: 0,
            inputs: Vec::new(),
        };
        cluster.reconnect();
        cluster
    }

    /// The service of a node.
    pub fn service(&self, id: u64) -> &Arc<Service> {
        &self.nodes[&id].1
    }

    /// The simulated time, in milliseconds.
    pub fn now_ms(&self) -> u64 {
        self.now_us / 1_000
    }

    /// The ID of a leader that is ready and not isolated.
    pub fn leader(&self) -> u64 {
        let mut nodes = self.nodes.iter().filter(|(id, _)| !self.isolated.contains(id));
        let leader = nodes.find(|(_, (node, _))| node.replica.raft().is_leader_ready());
        *leader.expect("the cluster has a leader").0
    }

    /// The ID of a node that is not the leader.
    pub fn follower(&self) -> u64 {
        self.leader() % self.nodes.len() as u64 + 1
    }

    /// Drops all messages to and from a node, until [`Cluster::reconnect`].
    pub fn isolate(&mut self, id: u64) {
        self.isolated.insert(id);
    }

    /// Isolates a node and closes its links, as if all other nodes had exited.
    pub fn disconnect(&mut self, id: u64) {
        self.isolate(id);
        for peer in self.nodes.keys().filter(|peer| **peer != id) {
            self.service(id).inbox.push(Input::PeerLost { peer: NodeId(*peer), link: self.link });
        }
    }

    /// Ends all isolation, without the nodes noticing a change of their links.
    pub fn end_isolation(&mut self) {
        self.isolated.clear();
    }

    /// Replaces the links between all nodes, and ends all isolation.
    pub fn reconnect(&mut self) {
        self.end_isolation();
        let (lost, link) = (self.link, Link(self.link.0 + 1));
        self.link = link;
        for (id, (_, service)) in &self.nodes {
            for peer in self.nodes.keys().filter(|peer| *peer != id).map(|peer| member(*peer)) {
                let (incarnation, peer) = (peer.incarnation, peer.id);
                if lost.0 > 0 {
                    service.inbox.push(Input::PeerLost { peer, link: lost });
                }
                let advertise = format!("node-{peer}:7400");
                service.inbox.push(Input::PeerUp {
                    peer,
                    incarnation,
                    known: None,
                    link,
                    advertise,
                });
            }
        }
    }

    /// Stops or resumes the matching of changes to waiting watches on all nodes, as if the matching
    /// thread were busy.
    pub fn pause_hubs(&mut self, is_paused: bool) {
        self.is_hub_paused = is_paused;
    }

    /// The number of snapshots that leaders have offered.
    pub fn snapshots_sent(&self) -> u64 {
        self.snapshots_sent
    }

    /// The memory budget of a node's clients.
    pub fn budget(&self, id: u64) -> &Budget {
        &self.service(id).budget
    }

    /// Asks a node to shut down.
    pub fn stop(&mut self, id: u64) {
        self.service(id).inbox.push(Input::Stop);
    }

    /// The disk of a node, for fault injection.
    pub fn disk(&self, id: u64) -> &SimDisk {
        self.nodes[&id].0.disk()
    }

    /// Cuts the power of a node and starts it again. The node has a new service, and no links until
    /// [`Cluster::reconnect`].
    pub fn restart(&mut self, id: u64) {
        self.replace(id, Node::restart);
    }

    /// Like [`Cluster::restart`], but the node starts on an empty disk.
    pub fn wipe(&mut self, id: u64) {
        let now_us = self.now_us;
        self.replace(id, |_, count, network| {
            let mut node = Node::start_as(id, count, network);
            node.turn(now_us, &mut Vec::new()).expect("an idle node keeps running");
            node
        });
    }

    fn replace(
        &mut self,
        id: u64,
        open: impl FnOnce(Node<Network>, u64, Network) -> Node<Network>,
    ) {
        let count = self.nodes.len() as u64;
        let (node, service) = self.nodes.remove(&id).expect("the node exists");
        service.clients.begin_close(Closing::Failed);
        let (limits, budget_bytes) = (service.limits, service.budget.bytes_max());
        let open = |network| open(node, count, network);
        self.nodes.insert(id, start_node((id, count), limits, budget_bytes, open));
        self.isolate(id);
    }

    /// Advances the time by [`STEP_US`].
    pub fn step(&mut self) {
        self.step_by(STEP_US);
    }

    /// Advances the time by `us` microseconds. Every node runs one event-loop iteration and one
    /// watch matching pass, and its peer messages are sent.
    pub fn step_by(&mut self, us: u64) {
        self.now_us += us;
        let mut sent = Vec::new();
        for (id, (node, service)) in &mut self.nodes {
            if node.replica.is_stopped() {
                service.clients.begin_close(Closing::Stopped);
                continue;
            }
            service.inbox.take(&mut self.inputs);
            node.turn(us, &mut self.inputs).expect("no client can stop a node");
            if !self.is_hub_paused {
                service.match_watches(Micros(self.now_us));
            }
            let messages = &mut node.replica.outbox().messages;
            if !messages.is_empty() {
                sent.extend(messages.drain(..).map(|message| (*id, message)));
            }
        }
        for (from, (to, message)) in sent {
            if !self.isolated.contains(&from) && !self.isolated.contains(&to.0) {
                let is_snapshot = matches!(message, PeerMessage::Raft(Message::Snapshot { .. }));
                self.snapshots_sent += u64::from(is_snapshot);
                let (from, link) = (NodeId(from), self.link);
                self.service(to.0).inbox.push(Input::Peer { from, link, message });
            }
        }
    }

    /// Steps until `check` returns a value. Panics after a simulated minute.
    pub fn run_until<T>(&mut self, mut check: impl FnMut(&mut Cluster) -> Option<T>) -> T {
        for _ in 0..60_000_000 / STEP_US {
            if let Some(found) = check(self) {
                return found;
            }
            self.step();
        }
        panic!("the condition did not hold within a minute");
    }

    /// Steps the cluster until `future` completes, and returns its output. Panics after a simulated
    /// minute.
    pub async fn drive<T>(&mut self, future: impl Future<Output = T>) -> T {
        let steps = async {
            for _ in 0..60_000_000 / STEP_US {
                self.step();
                tokio::task::yield_now().await;
            }
        };
        tokio::select! {
            output = future => output,
            () = steps => panic!("the future did not complete within a minute"),
        }
    }
}

fn start_node(
    (id, count): (u64, u64),
    limits: Limits,
    budget_bytes: u64,
    open: impl FnOnce(Network) -> Node<Network>,
) -> (Node<Network>, Arc<Service>) {
    let clients = Arc::new(Clients::default());
    let (me, address, listed) = (member(id), String::new(), BTreeMap::new());
    let (local, membership) = (LocalNode { me, address, listed, joins: false }, charter(count));
    let gate = Arc::new(Mutex::new(MembershipGate::new(local, Some(&membership))));
    let outbox = ClientOutbox::new(Arc::clone(&clients));
    let network = Network { clients: outbox, gate: Arc::clone(&gate), messages: Vec::new() };
    let node = open(network);
    let options = ServiceOptions {
        inbox: Arc::default(),
        clients,
        budget: Arc::new(Budget::new(budget_bytes)),
        gate,
        // In an async test, the test's runtime stands in for the replica's thread.
        inline_slots: Handle::try_current().map(InlineSlots::on).unwrap_or_default(),
        limits,
        cluster_id: membership.founding.cluster_id(),
        node: id,
    };
    let service = Service::new(ReplicaView::of(&node.replica), options);
    (node, service)
}

impl Outbox for Network {
    fn send(&mut self, to: NodeId, _: Link, _: Lane, message: PeerMessage) {
        self.messages.push((to, message));
    }

    fn close(&mut self, _: NodeId, _: Link) {}

    fn answer(&mut self, to: ReplyTo, answer: Answer) {
        self.clients.answer(to, answer);
    }

    fn leader(&mut self, leader: Option<LeaderHint>) {
        self.clients.leader(leader);
    }

    fn members(&mut self, index: LogIndex, committed: &MemberTable, latest: MemberTable) {
        self.gate.lock().members(index, committed, latest);
    }

    fn notify(&mut self, notice: Notice) {
        self.clients.notify(notice);
    }

    fn matched_revision(&self) -> Option<u64> {
        self.clients.matched_revision()
    }

    fn flush(&mut self) {
        self.clients.flush();
    }
}

//! A cluster of replicas and their services on simulated disks, for tests of front ends.
//!
//! Time advances only in [`Cluster::step`]. Peer messages arrive in the next step.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use engine::disk::simulated::SimDisk;
use parking_lot::Mutex;
use protocol::{LeaderHint, Limits};
use raft::{Lane, Link, LogIndex, Micros, NodeId};
use replica::bootstrap::{LocalNode, MembershipGate};
use replica::membership::MemberTable;
use replica::peer_message::PeerMessage;
use replica::simulated::{self, PeerQueue, charter, member};
pub use replica::simulated::{STEP_US, Settings};
use replica::{Answer, Input, Notice, Outbox, ReplyTo};
use tokio::runtime::Handle;

use crate::clients::{Clients, Closing};
use crate::limits::budget::Budget;
use crate::limits::inline_slots::InlineSlots;
use crate::outbox::ClientOutbox;
use crate::service::{ReplicaView, Service, ServiceOptions};

/// A simulated cluster whose nodes have the IDs 1 to n.
pub struct Cluster {
    nodes: simulated::Cluster<Network>,
    services: BTreeMap<u64, Arc<Service>>,
    is_hub_paused: bool,
    /// The simulated time, as the services read it.
    now_us: Arc<AtomicU64>,
    /// An empty buffer, reused for the inputs of each event-loop iteration.
    inputs: Vec<Input>,
    feed_reads: usize,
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
        Cluster::new(count, limits, budget_bytes, Settings::default()).with_history()
    }

    /// Like [`Cluster::start`], but with other settings of the replicas, such as caches.
    pub fn with_settings(count: u64, settings: Settings) -> Cluster {
        Cluster::new(count, Limits::default(), Budget::BYTES_MAX_DEFAULT, settings).with_history()
    }

    /// Starts `count` nodes that have not run yet.
    pub fn before_election(count: u64, limits: Limits) -> Cluster {
        Cluster::new(count, limits, Budget::BYTES_MAX_DEFAULT, Settings::default())
    }

    /// Runs the cluster until all nodes have enabled MVCC history.
    fn with_history(mut self) -> Cluster {
        self.run_until(|it| {
            it.services.values().all(|service| service.has_history()).then_some(())
        });
        self
    }

    fn new(count: u64, limits: Limits, budget_bytes: u64, settings: Settings) -> Cluster {
        let mut cluster = Cluster {
            nodes: simulated::Cluster::new(1..=count, settings),
            services: BTreeMap::new(),
            is_hub_paused: false,
            now_us: Arc::default(),
            inputs: Vec::new(),
            feed_reads: 0,
        };
        (1..=count).for_each(|id| cluster.start_node(id, limits, budget_bytes));
        cluster.reconnect();
        cluster
    }

    /// The service of a node.
    pub fn service(&self, id: u64) -> &Arc<Service> {
        &self.services[&id]
    }

    /// The simulated time, in milliseconds.
    pub fn now_ms(&self) -> u64 {
        self.nodes.now_us() / 1_000
    }

    /// The ID of a leader that is ready and not isolated.
    pub fn leader(&self) -> u64 {
        self.nodes.ready_leader().expect("the cluster has a leader")
    }

    /// The ID of a node that is not the leader.
    pub fn follower(&self) -> u64 {
        self.leader() % self.services.len() as u64 + 1
    }

    /// Drops all messages to and from a node, until [`Cluster::reconnect`].
    pub fn isolate(&mut self, id: u64) {
        self.nodes.isolate(id);
    }

    /// Isolates a node and closes its links, as if all other nodes had exited.
    pub fn disconnect(&mut self, id: u64) {
        self.nodes.disconnect(id);
    }

    /// Closes the link between two nodes at both ends, until [`Cluster::reconnect`].
    pub fn break_link(&mut self, a: u64, b: u64) {
        self.nodes.break_link(a, b);
    }

    /// Ends all isolation, without the nodes noticing a change of their links.
    pub fn end_isolation(&mut self) {
        self.nodes.end_isolation();
    }

    /// Replaces the links between all nodes, and ends all isolation.
    pub fn reconnect(&mut self) {
        self.nodes.reconnect_all();
    }

    /// Stops or resumes the matching of changes to waiting watches on all nodes, as if the matching
    /// thread were busy.
    pub fn pause_hubs(&mut self, is_paused: bool) {
        self.is_hub_paused = is_paused;
    }

    /// Makes a node work in small steps, until it restarts.
    pub fn use_small_steps(&mut self, id: u64) {
        self.nodes.node(id).tuning_mut().turn_keys = 1;
    }

    /// The number of snapshots that leaders have offered.
    pub fn snapshots_sent(&self) -> u64 {
        self.nodes.snapshots_sent()
    }

    /// The number of disk reads that watches have requested from the feed.
    pub fn feed_reads(&self) -> usize {
        self.feed_reads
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
        self.nodes.disk(id)
    }

    /// Cuts the power of a node and starts it again. The node has a new service, and no links until
    /// [`Cluster::reconnect`].
    pub fn restart(&mut self, id: u64) {
        self.nodes.crash(id);
        self.replace_service(id);
    }

    /// Restarts all nodes with the highest feature level, and waits until that is in effect.
    pub fn upgrade(&mut self) {
        self.nodes.settings.tuning.level_max = state::SUPPORTED_LEVEL;
        (1..=self.services.len() as u64).for_each(|id| self.restart(id));
        self.reconnect();
        self.run_until(|it| {
            let mut levels = it.services.values().map(|service| service.state().read().level());
            levels.all(|level| level == state::SUPPORTED_LEVEL).then_some(())
        });
    }

    /// Like [`Cluster::restart`], but the node starts on an empty disk.
    pub fn wipe(&mut self, id: u64) {
        self.nodes.crash(id);
        self.nodes.wipe(id);
        self.replace_service(id);
    }

    /// Advances the time by [`STEP_US`].
    pub fn step(&mut self) {
        self.step_by(STEP_US);
    }

    /// Advances the time by `us` microseconds. Every node runs one event-loop iteration and one
    /// watch matching pass, and its peer messages are sent.
    pub fn step_by(&mut self, us: u64) {
        for (id, service) in &self.services {
            if self.nodes.node(*id).is_stopped() {
                service.clients.begin_close(Closing::Stopped);
            } else {
                service.inbox.take(&mut self.inputs);
                let is_feed_read = |input: &&Input| matches!(input, Input::FetchFeed { .. });
                self.feed_reads += self.inputs.iter().filter(is_feed_read).count();
                self.nodes.inputs(*id).append(&mut self.inputs);
            }
        }
        self.nodes.step_by(us).expect("no client can stop a node");
        self.now_us.store(self.nodes.now_us(), Ordering::Relaxed);
        if !self.is_hub_paused {
            for service in self.services.values() {
                service.match_watches(Micros(self.nodes.now_us()));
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

    /// Starts a crashed node again, and fails the clients of its previous service.
    fn replace_service(&mut self, id: u64) {
        let service = self.service(id);
        service.clients.begin_close(Closing::Failed);
        self.start_node(id, service.limits, service.budget.bytes_max());
    }

    fn start_node(&mut self, id: u64, limits: Limits, budget_bytes: u64) {
        let count = self.nodes.ids().len() as u64;
        let clients = Arc::new(Clients::default());
        let (me, address, listed) = (member(id), String::new(), BTreeMap::new());
        let (local, membership) = (LocalNode { me, address, listed, joins: false }, charter(count));
        let gate = Arc::new(Mutex::new(MembershipGate::new(local, Some(&membership))));
        let outbox = ClientOutbox::new(Arc::clone(&clients));
        let network = Network { clients: outbox, gate: Arc::clone(&gate), messages: Vec::new() };
        self.nodes.start(id, network);
        let now_us = Arc::clone(&self.now_us);
        let options = ServiceOptions {
            clock: Box::new(move || Micros(now_us.load(Ordering::Relaxed))),
            inbox: Arc::default(),
            clients,
            budget: Arc::new(Budget::new(budget_bytes)),
            gate,
            // In an async test, the test's runtime stands in for the replica's thread.
            inline_slots: Handle::try_current().map_or_default(InlineSlots::on),
            limits,
            cluster_id: membership.founding.cluster_id(),
            node: id,
        };
        let service = Service::new(ReplicaView::of(self.nodes.node(id)), options);
        self.services.insert(id, service);
    }
}

impl PeerQueue for Network {
    fn queued(&mut self) -> &mut Vec<(NodeId, PeerMessage)> {
        &mut self.messages
    }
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

    fn are_clients_drained(&self) -> bool {
        self.clients.are_clients_drained()
    }

    fn flush(&mut self) {
        self.clients.flush();
    }
}

//! A simulated node: a persistent disk and the successive processes that run on it.
//!
//! A process starts like the real one. It opens the log, loads its membership or bootstraps with
//! its peers, and builds the replica. It then runs an event-loop iteration whenever an input
//! arrives, a disk operation completes or a timer is due. Its monotonic clock starts at a random
//! value and drifts.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use engine::disk::simulated::{SimDisk, SimFaults, SimImage};
use engine::format::META_PATH;
use engine::fuzzing::TestKeyring;
use engine::keyring::Keyring;
use engine::{Engine, Identity, OnDamage, Recovered};
use parking_lot::Mutex;
use protocol::{LeaderHint, Limits};
use raft::{Lane, Link, LogIndex, Membership, Micros, NodeId, RoleKind};
use replica::Notice;
use replica::bootstrap::{BootstrapPolicy, LocalNode, MembershipGate};
use replica::log_store::MEMBERSHIP_KIND;
use replica::membership::{ClusterId, LocalMembership, Member, MemberTable};
use replica::peer_message::PeerMessage;
use replica::simulated::LocationChecker;
use replica::{
    Answer, Finding, HistoryLimits, Input, Loader, Outbox, Replica, ReplicaError, ReplicaOptions,
    ReplyTo, StateReloads,
};
use service::budget::Budget;
use service::clients::Clients;
use service::inbox::Kinds;
use service::inline_slots::InlineSlots;
use service::{ReplicaView, Service, ServiceOptions};
use state::State;

use self::limits::{Controls, Sizes};
use self::memory::Bounds;
use super::connections::Connections;
use super::context::{Context, Event};
use super::import::ImportClient;
use super::kv::KvClient;
use super::leases::LeaseClient;
use super::links::{HandshakeEvent, LinkEvent, Links, host_of, order_of};
use super::local_watches::LocalWatchClient;
use super::lock_holders::LockHolder;
use super::mutant::Mutant;
use super::network::{ConnId, Host, NetOutput, Port, Power as NetPower};
use super::oracle::NodeView;
use super::outsiders::Outsiders;
use super::overload::Overload;
use super::power::{Fuse, Power};
use super::profile::Plan;
use super::quotas::QuotaClient;
use super::random::Random;
use super::replay::Replayer;
use super::sites::StaleReader;
use super::wall_clock;
use super::znodes::ZnodeClient;

mod catch_up;
mod front_end;
mod healing;
mod import;
mod kv;
mod leases;
mod limits;
mod local_watches;
mod memory;
mod repair;
mod replay;
mod tuning;
mod znodes;

/// Maximum number of inputs in a replica's inbox. A longer queue fails the run. The limit allows
/// for several seconds of heartbeats, as after a pause. Other traffic cannot pile up, because its
/// senders wait for responses.
const INPUTS_MAX: usize = 2_000;
/// Maximum duration of an event-loop iteration that applies part of a large log entry, in
/// microseconds.
const PARTIAL_APPLY_US_MAX: u64 = 10_000;
/// Maximum injected delay of a value read, in microseconds. A value read is a client connection's
/// request that the replica load a value from the log.
const LATE_US_MAX: u64 = 1_000_000;

/// The simulator skips watch matching after one in this many event-loop iterations. In production,
/// watches are matched against new changes on another thread, which can fall behind.
const TURNS_PER_MISSED_PASS: u64 = 3;

/// The replica's outbox: the output queued during one event-loop iteration.
#[derive(Debug, Default)]
pub struct SimOutbox {
    messages: Vec<(NodeId, Link, Lane, PeerMessage)>,
    answers: Vec<(ReplyTo, Answer)>,
    /// The current leader, as the replica last reported it.
    leader: Option<LeaderHint>,
    is_leader_changed: bool,
    members: Option<(LogIndex, MemberTable, MemberTable)>,
    closed: Vec<(NodeId, Link)>,
    /// The queues of the client connections. As in production, the replica's notifications go to
    /// these queues immediately instead of waiting in the outbox.
    clients: Arc<Clients>,
}

impl Outbox for SimOutbox {
    fn send(&mut self, to: NodeId, link: Link, lane: Lane, message: PeerMessage) {
        self.messages.push((to, link, lane, message));
    }

    fn close(&mut self, peer: NodeId, link: Link) {
        self.closed.push((peer, link));
    }

    fn answer(&mut self, to: ReplyTo, answer: Answer) {
        self.answers.push((to, answer));
    }

    fn leader(&mut self, leader: Option<LeaderHint>) {
        self.leader = leader;
        self.is_leader_changed = true;
    }

    fn members(&mut self, index: LogIndex, roster: &MemberTable, in_force: MemberTable) {
        self.members = Some((index, roster.clone(), in_force));
    }

    fn notify(&mut self, notice: Notice) {
        self.clients.notify(notice);
    }

    fn matched_revision(&self) -> Option<u64> {
        self.clients.matched_revision()
    }

    fn are_clients_drained(&self) -> bool {
        self.clients.are_drained()
    }

    fn flush(&mut self) {}
}

/// The monotonic clock of one process.
#[derive(Clone, Copy, Debug)]
struct Clock {
    /// The simulated time at which the clock starts or resumes running.
    boot_us: u64,
    /// The clock's reading until `boot_us`.
    base_us: u64,
    /// Clock microseconds per million simulated microseconds.
    rate_ppm: u64,
}

impl Clock {
    fn now(&self, world_us: u64) -> Micros {
        let passed = world_us.saturating_sub(self.boot_us);
        Micros(self.base_us + passed * self.rate_ppm / 1_000_000)
    }

    /// Stops the clock for `for_us`.
    fn freeze(&mut self, world_us: u64, for_us: u64) {
        self.base_us = self.now(world_us).0;
        self.boot_us = world_us + for_us;
    }

    /// The earliest simulated time at which the clock reads at least `at`.
    fn world_us(&self, at: Micros) -> u64 {
        if at.0 <= self.base_us {
            return 0;
        }
        if at.0 == u64::MAX {
            return u64::MAX;
        }
        let passed = u128::from(at.0.saturating_sub(self.base_us)) * 1_000_000;
        let world = passed.div_ceil(u128::from(self.rate_ppm));
        self.boot_us.saturating_add(u64::try_from(world).unwrap_or(u64::MAX))
    }
}

enum Phase {
    /// The log is open, but the node is not a member of a cluster yet.
    Founding { engine: Box<Engine<Power>>, recovered: Box<Recovered>, loader: Loader },
    /// The replica is running.
    Serving { replica: Box<Replica<Power, SimOutbox>>, serving: Arc<Service> },
    /// Placeholder during a transition between phases.
    Ended,
}

struct Process {
    fuse: Fuse,
    clock: Clock,
    /// The reading of `clock` that the service sees.
    service_clock: Arc<AtomicU64>,
    links: Links,
    connections: Connections,
    lease_client: Option<LeaseClient>,
    kv_client: Option<KvClient>,
    import_client: Option<ImportClient>,
    phase: Phase,
    local_watch_client: Option<LocalWatchClient>,
    replayer: Option<Replayer>,
    locations: LocationChecker,
    znode_client: Option<ZnodeClient>,
    lock_holders: Option<[LockHolder; 2]>,
    outsiders: Option<Outsiders>,
    quota_client: Option<QuotaClient>,
    overload: Option<Overload>,
    controls: Controls,
    stale_reader: Option<StaleReader>,
    inbox: Vec<Input>,
    /// Buffer for requests just taken from the client connections.
    new_requests: Vec<Input>,
    /// Requests to read values from the log, held back until the given time. The delay models a
    /// slow connection thread, which uses a value's location after the replica may have moved the
    /// value.
    late: Vec<(u64, Input)>,
    /// When the next event-loop iteration is scheduled.
    turn_us: Option<u64>,
    /// When the previous event-loop iteration ends. The next one cannot start earlier.
    busy_us: u64,
    /// When the process starts serving clients.
    open_us: u64,
    is_stopping: bool,
}

impl Process {
    /// Queues inputs behind the requests that the service's inbox may be holding, as in production.
    fn push_inputs(&mut self, mut inputs: Vec<Input>) {
        match &self.phase {
            Phase::Serving { serving, .. } => serving.inbox().push_all(&mut inputs),
            Phase::Founding { .. } | Phase::Ended => self.inbox.append(&mut inputs),
        }
    }

    /// Moves new client requests to the replica's inbox. Member list requests are filled in with
    /// the peers that this node knows. For a request to read a value from the log, `late_us` may
    /// return a time until which to delay it.
    fn take_requests(&mut self, mut late_us: impl FnMut() -> Option<u64>) {
        let Phase::Serving { serving, .. } = &self.phase else { return };
        while !serving.inbox().is_empty() {
            let mut taken = Vec::new();
            serving.inbox().take(&mut taken);
            self.new_requests.append(&mut taken);
        }
        for mut input in self.new_requests.drain(..) {
            if let Input::Members { nodes, .. } = &mut input {
                *nodes = self.links.gate().nodes();
            }
            let is_read = matches!(input, Input::Fetch { .. } | Input::FetchFeed { .. });
            match is_read.then(&mut late_us).flatten() {
                Some(until_us) => self.late.push((until_us, input)),
                None => self.inbox.push(input),
            }
        }
    }
}

/// Why a process exited.
#[derive(Debug)]
pub enum Exit {
    /// The power failed.
    Power,
    /// The process was asked to stop.
    Stopped,
    /// The process learned that its node is no longer a member.
    Left(String),
    /// The replica found its in-memory state machine corrupt and stopped. The node must reload the
    /// state machine from disk.
    Reloaded(Finding),
    /// The node discards its data to make room for a snapshot, and must start again.
    Discarded,
    /// The process hit a fatal error.
    Failed(String),
}

/// A machine's role in the cluster's membership.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum MachineRole {
    /// An initial member, which bootstraps the cluster.
    InitialMember,
    /// A machine that has an empty disk and waits to be added to the cluster.
    Joining,
    /// A machine that was added to a running cluster.
    Joined,
    /// A machine on which no process starts: a spare, or a destroyed or removed node.
    Retired,
}

/// A simulated machine with its disk and its current process.
pub struct Node {
    id: NodeId,
    /// The peers listed in the node's configuration.
    peers: Vec<NodeId>,
    /// The cluster ID in the node's configuration.
    cluster_id: Option<ClusterId>,
    machine_role: MachineRole,
    disk: SimDisk,
    /// The keys of the data directory. One node in four is encrypted.
    keyring: Option<Arc<dyn Keyring>>,
    process: Option<Process>,
    /// The number of process starts on this node, which identifies the current process.
    start: u64,
    random: Random,
    /// How far the wall clock is ahead of the right time.
    wall_error_ms: i64,
    is_paused: bool,
    plan: Plan,
    /// The disk's count of injected errors when the current process started.
    errors_before: u64,
    /// The [background work](Node::background_work) of this node's earlier processes.
    background_work: (u64, u64, u64),
    /// Whether a sync failure was injected. After such a failure, data may be readable but not
    /// durable, so the machine must be power-cycled when the process fails.
    must_cycle: bool,
    /// Whether the node has discarded its data, and has not started with a vote since.
    has_discarded: bool,
    mutant: Option<Mutant>,
    /// The disk image at process start. The deliberate bug [`Mutant::DiskForgetsAtCrash`] restores
    /// it after a power failure.
    before: Option<SimImage>,
    /// A backup of `META`, the file that identifies the data directory, taken when the node became
    /// a member.
    meta: Option<Vec<u8>>,
    /// Memory limits of the current process.
    bounds: Bounds,
    /// A record of how often this node has reloaded a corrupt state machine from disk. It is passed
    /// on when the replica restarts.
    renewals: StateReloads,
}

/// A node's client address.
pub fn address_of(node: NodeId) -> String {
    format!("node-{node}:7400")
}

/// Parses a client address into the node's host.
pub fn node_at(address: &str) -> Option<Host> {
    let label = address.strip_prefix("node-")?.strip_suffix(":7400")?;
    label.parse().ok().map(|label| host_of(NodeId(label)))
}

impl Node {
    /// Creates a machine with an empty disk.
    pub fn new(at: usize, plan: &Plan, mutant: Option<Mutant>, mut random: Random) -> Node {
        let peers: Vec<NodeId> = (1..=plan.nodes as u64).map(NodeId).collect();
        let disk_seed = random.number();
        Node {
            id: NodeId(at as u64 + 1),
            machine_role: if at < plan.nodes {
                MachineRole::InitialMember
            } else {
                MachineRole::Retired
            },
            peers,
            cluster_id: None,
            disk: SimDisk::new(disk_seed, plan.disk.clone()),
            keyring: disk_seed.is_multiple_of(4).then(|| TestKeyring::of(&[1])),
            process: None,
            start: 0,
            wall_error_ms: wall_clock::initial_error_ms(at, plan, &mut random),
            random,
            is_paused: false,
            plan: plan.clone(),
            errors_before: 0,
            background_work: (0, 0, 0),
            must_cycle: false,
            has_discarded: false,
            mutant,
            before: None,
            meta: None,
            bounds: Bounds::default(),
            renewals: StateReloads::default(),
        }
    }

    /// The node's disk.
    pub fn disk(&self) -> &SimDisk {
        &self.disk
    }

    /// The number of process starts on this node, which identifies the current process.
    pub fn start(&self) -> u64 {
        self.start
    }

    /// Whether the node has a process.
    pub fn is_up(&self) -> bool {
        self.process.is_some()
    }

    /// Whether the node's process is paused.
    pub fn is_paused(&self) -> bool {
        self.is_paused
    }

    /// Records that a disk sync will fail. From then on, the machine is power-cycled whenever its
    /// process exits after a disk error. Otherwise the next process could read data that was never
    /// synced, and no software can detect that.
    pub fn must_cycle(&mut self) {
        self.must_cycle = true;
    }

    /// Whether the current process is allowed to fail, which is true once a disk error has been
    /// injected into it.
    pub fn may_fail(&self) -> bool {
        self.errors() > self.errors_before
    }

    fn errors(&self) -> u64 {
        let counters = self.disk.counters();
        let wrong_reads = counters.flipped_reads + counters.misdirected_reads;
        counters.errors_injected + counters.short_writes + wrong_reads
    }

    /// Background work of all the node's processes: values moved by the garbage collector, bytes
    /// read by the scrubber, and deleted keys purged out of order.
    pub fn background_work(&self) -> (u64, u64, u64) {
        let (moved, scrubbed, purged) = self.background_work;
        self.replica().map_or(self.background_work, |replica| {
            let status = replica.engine().status();
            let purged = purged + replica.state().read().purged_out_of_order();
            (moved + status.values_moved, scrubbed + status.scrub.bytes, purged)
        })
    }

    /// Ends the node's process with a power failure (`is_power`) or a kill, and applies the effects
    /// to the disk. `disk_knows` means that the disk has already applied them. Returns whether the
    /// machine lost power.
    pub fn end_process(&mut self, is_power: bool, disk_knows: bool) -> bool {
        self.background_work = self.background_work();
        self.process = None;
        self.is_paused = false;
        let is_cycled = self.must_cycle && self.may_fail();
        match (is_power || is_cycled, disk_knows && !is_cycled) {
            (_, true) => {}
            (true, false) => self.disk.crash(),
            (false, false) => self.disk.kill(),
        }
        if let (true, Some(before)) = (is_power, &self.before) {
            self.disk.restore(before);
        }
        is_power || is_cycled
    }

    /// Replaces the disk with an empty one. The next process joins the cluster through `peers`.
    ///
    /// Requires: the node has no process.
    pub fn replace_disk(&mut self, peers: Vec<NodeId>, faults: SimFaults) {
        assert!(self.process.is_none());
        self.disk = SimDisk::new(self.random.number(), faults);
        (self.peers, self.machine_role, self.must_cycle) = (peers, MachineRole::Joining, false);
    }

    /// Prevents further starts until the disk is replaced.
    pub fn retire(&mut self) {
        self.machine_role = MachineRole::Retired;
    }

    /// Whether the node is prevented from starting until its disk is replaced.
    pub fn is_retired(&self) -> bool {
        self.machine_role == MachineRole::Retired
    }

    /// Whether the node has a new disk and is waiting to be added to the cluster.
    pub fn waits(&self) -> bool {
        self.machine_role == MachineRole::Joining
    }

    /// The node's id and its incarnation (the random id of its data directory), if the node has a
    /// process.
    pub fn member(&self) -> Option<Member> {
        self.process.as_ref().map(|process| process.links.gate().me())
    }

    /// Sets the node's wall clock to `error_ms` after the right time.
    pub fn set_wall_error(&mut self, error_ms: i64) {
        self.wall_error_ms = error_ms;
    }

    /// Describes the unanswered requests of the overload workload, if it runs.
    pub fn describe_overload(&self) -> Option<String> {
        self.process.as_ref()?.overload.as_ref().map(Overload::describe)
    }

    /// Number of client requests outstanding at this node.
    pub fn requests(&self) -> usize {
        self.process.as_ref().map_or(0, |process| {
            process.connections.requests() + process.overload.as_ref().map_or(0, Overload::requests)
        })
    }

    /// The node's replica, if it is running.
    pub fn replica(&self) -> Option<&Replica<Power, SimOutbox>> {
        match &self.process.as_ref()?.phase {
            Phase::Serving { replica, .. } => Some(replica),
            Phase::Founding { .. } | Phase::Ended => None,
        }
    }

    /// Arranges a power failure after `operations` more disk operations.
    pub fn burn_fuse(&mut self, operations: u64) {
        if let Some(process) = &self.process {
            process.fuse.set(operations);
        }
    }

    // Process lifecycle.

    /// Starts a process.
    pub fn boot(&mut self, ctx: &mut Context) -> Result<(), Exit> {
        assert!(self.process.is_none());
        self.start += 1;
        self.is_paused = false;
        self.disk.advance(ctx.now_us());
        self.errors_before = self.errors();
        if self.mutant == Some(Mutant::DiskForgetsAtCrash) {
            self.before = Some(self.disk.snapshot());
        }
        let crashes = self.random.chance(self.plan.crash_in_start_ppm) && !ctx.faults_stopped;
        let operations = crashes.then(|| self.random.skewed(&(1..=400)));
        let fuse = Fuse::new(operations);
        let mut loader = Loader::inline();
        self.finish_discard(&fuse, ctx)?;
        let opened = self.open(&fuse, &mut loader);
        let opened = opened.map_err(|error| exit_of(&fuse, &error))?;
        let report = &opened.recovered.report;
        ctx.trace.log(ctx.now_us(), format_args!("node {}: log open: {report}", self.id));
        ctx.opened(self.id, &opened.recovered);
        let host = host_of(self.id);
        ctx.network.set_power(host, NetPower::Up);
        let started_us = self.disk.now_us().max(ctx.now_us());
        let membership = stored_membership(&opened.engine)?;
        let gate = self.gate(&opened.engine, membership.as_ref());
        let links_random = self.random.split();
        let membership = membership.or_else(|| gate.bootstrap_alone());
        let links = Links::new(gate, address_of(self.id), started_us, links_random);
        let (hard_state, last) = (&opened.recovered.hard_state, opened.recovered.last);
        let kept = membership.as_ref().and_then(|it| it.discarded).unwrap_or_default().hard_state;
        let kept = (kept.term.0, kept.vote.map_or(0, |id| id.0));
        ctx.oracle.started(self.id, (hard_state.term, hard_state.vote).max(kept), last.index);
        self.process = Some(Process {
            fuse,
            clock: Clock {
                boot_us: started_us,
                base_us: self.random.below(1 << 40),
                rate_ppm: 1_000_000 - self.plan.drift_ppm
                    + self.random.below(2 * self.plan.drift_ppm + 1),
            },
            service_clock: Arc::default(),
            local_watch_client: None,
            replayer: None,
            locations: LocationChecker::new(self.disk.clone(), self.keyring.is_some()),
            stale_reader: None,
            znode_client: None,
            lock_holders: None,
            outsiders: None,
            quota_client: None,
            overload: None,
            controls: Controls::pick(&self.plan, self.id.0 + self.start),
            links,
            connections: Connections::new(host, self.plan.has_users),
            lease_client: None,
            kv_client: None,
            import_client: None,
            phase: Phase::Founding {
                engine: Box::new(opened.engine),
                recovered: Box::new(opened.recovered),
                loader,
            },
            inbox: Vec::new(),
            new_requests: Vec::new(),
            late: Vec::new(),
            turn_us: None,
            busy_us: started_us,
            open_us: started_us,
            is_stopping: false,
        });
        match membership {
            Some(membership) => self.serve(&membership, ctx)?,
            None => self.after_links(ctx)?,
        }
        Ok(())
    }

    fn open(&mut self, fuse: &Fuse, loader: &mut Loader) -> Result<engine::Opened<Power>, String> {
        let mut options = engine::Options {
            slot_bytes: self.plan.slot_bytes,
            inflight_frames_max: self.random.index(4) + 1,
            tail_bytes_max: *self.random.pick(&[64 << 10, 1 << 20]),
            cache_bytes_max: *self.random.pick(&[0, 32 << 10, 1 << 20]),
            slots_ready: self.random.index(2) + 1,
            marked_kind: Some(MEMBERSHIP_KIND),
            clean_below_percent: *self.random.pick(&[0, 60, 70]),
            clean_bytes_per_second: *self.random.pick(&[64 << 10, 8 << 20, 1 << 30]),
            scrub_bytes_per_second: *self.random.pick(&[64 << 10, 512 << 10, 4 << 20]),
            on_damage: if self.peers.len() > 1 { OnDamage::HandUp } else { OnDamage::Refuse },
            seed: [self.random.number(), self.random.number()],
            ..engine::Options::default()
        };
        options.caches_segments = options.seed[0].is_multiple_of(2);
        if self.plan.has_default_settings() {
            let engine::Options { slot_bytes, marked_kind, on_damage, seed, .. } = options;
            let defaults = engine::Options::default();
            options = engine::Options { slot_bytes, marked_kind, on_damage, seed, ..defaults };
        }
        options.defers_verification = !options.seed[1].is_multiple_of(4);
        options.replay_bytes_max = options.cache_bytes_max;
        options.keyring.clone_from(&self.keyring);
        self.bounds = Bounds::of(&options);
        let identity = Identity {
            node: self.id.0,
            incarnation: self.random.next_u128(),
            log_id: self.random.next_u128(),
        };
        let power = Power::new(&self.disk, fuse.clone());
        engine::open_with(power, Path::new("simulated"), options, identity, loader)
            .map_err(|error| format!("open: {error}"))
    }

    /// Whether this node knows at least one node in `members`. If so, it can learn the current
    /// membership from that peer.
    pub fn has_heard_of(&self, members: &Membership) -> bool {
        let heard = self.process.iter().flat_map(|process| process.links.known_peers());
        heard.into_iter().any(|id| members.contains(id))
    }

    fn gate(&self, engine: &Engine<Power>, membership: Option<&LocalMembership>) -> MembershipGate {
        let part = LocalNode {
            me: Member { id: self.id, incarnation: engine.meta().incarnation },
            address: address_of(self.id),
            listed: self.peers.iter().map(|peer| (*peer, address_of(*peer))).collect(),
            joins: matches!(self.machine_role, MachineRole::Joining | MachineRole::Joined),
        };
        let (is_automatic, cluster_id) = (self.plan.healing_plan.is_some(), self.cluster_id);
        MembershipGate::new(part, membership)
            .with_policy(BootstrapPolicy { is_automatic, cluster_id })
    }

    /// Starts serving as a member: persists the membership record if it is new, and builds the
    /// replica.
    fn serve(&mut self, membership: &LocalMembership, ctx: &mut Context) -> Result<(), Exit> {
        let Some(process) = &mut self.process else { return Ok(()) };
        let Phase::Founding { mut engine, recovered, loader } =
            std::mem::replace(&mut process.phase, Phase::Ended)
        else {
            unreachable!("a process starts serving only once");
        };
        let fuse = process.fuse.clone();
        if process.links.gate().view().is_none() {
            engine
                .set_application_meta(membership.encode())
                .map_err(|error| exit_of(&fuse, &error))?;
            process.links.become_member(membership);
        }
        if self.machine_role == MachineRole::Joining {
            self.machine_role = MachineRole::Joined;
        }
        self.meta.get_or_insert_with(|| self.disk.read_file(META_PATH).unwrap_or_default());
        let mut raft = raft::Config::new(self.id);
        let ticks = |ticks: u32| {
            let us = u64::from(ticks) * raft.tick.0;
            u32::try_from(us / self.plan.tick_us).expect("a timeout is short")
        };
        (raft.heartbeat_ticks, raft.election_ticks) =
            (ticks(raft.heartbeat_ticks), ticks(raft.election_ticks));
        raft.tick = Micros(self.plan.tick_us);
        raft.entry_bytes_max =
            u32::try_from(self.plan.slot_bytes / 4 - 8_192).expect("a slot is small");
        raft.cache_bytes_max = *self.random.pick(&[16 << 10, 256 << 10, 4 << 20]);
        // Small steps make the short logs of a run take several reads and turns.
        raft.committed_bytes_per_ready = self.plan.turn_keys << 12;
        raft.load_bytes_max =
            u32::try_from(raft.committed_bytes_per_ready).expect("a step is small");
        raft.uncommitted_bytes_max = 512 << 10;
        raft.append_bytes_max = *self.random.pick(&[8 << 10, 64 << 10, 1 << 20]);
        raft.window_bytes_max = u64::from(raft.append_bytes_max) * (1 + self.random.below(8));
        let mut history = history_limits(&self.plan, &mut self.random);
        if self.plan.has_default_settings() {
            // The entry cache stays small, because debug assertions visit all of it in every turn.
            let (entry_bytes_max, cache_bytes_max) = (raft.entry_bytes_max, 16 << 10);
            raft = raft::Config { entry_bytes_max, cache_bytes_max, ..raft::Config::new(self.id) };
            history = Some(HistoryLimits::default());
        }
        if self.plan.has_replay_workload {
            // Most watches start below such a window. The feed is short too, except while
            // some member has announced a longer one.
            let feed_bytes = self.plan.slot_bytes * if self.start % 4 == 3 { 64 } else { 4 };
            history = Some(HistoryLimits { changes: 20, feed_bytes, ..HistoryLimits::default() });
        }
        raft.lease = self.plan.has_leases().then(|| raft.lease_max());
        if let Some(mutant) = self.mutant {
            mutant.arm(&mut raft);
        }
        let variant = self.id.0 + self.start;
        let sizes = Sizes::pick(&self.plan, variant);
        let options = ReplicaOptions {
            raft,
            checkpoint_interval_bytes: self.plan.checkpoint_interval_bytes,
            disk_bytes: sizes.disk_bytes,
            history,
            advertise: address_of(self.id),
            cluster_id: membership.founding.cluster_id(),
            seed: self.random.number(),
            memory: sizes.memory,
            queue_bytes_max: sizes.queue_bytes_max,
            member_policy: self.plan.healing_plan.as_ref().map(|healing| healing.policy.clone()),
            stale_reads_max: self.plan.stale_reads_us_max.map(Micros),
            reloads: std::mem::take(&mut self.renewals),
            tuning: tuning::pick(&self.plan, self.id, variant, ctx),
        };
        let stored = (recovered.as_ref(), loader);
        let replica = Replica::new(options, *engine, stored, membership, SimOutbox::default());
        let mut replica = replica.map_err(|error| exit_of(&fuse, &error))?;
        let service_clock = Arc::clone(&process.service_clock);
        let options = ServiceOptions {
            // The inbox needs no waker, because the simulator's event queue wakes the process.
            inbox: Arc::default(),
            clients: Arc::clone(&replica.outbox().clients),
            budget: Arc::new(Budget::new(sizes.client_bytes_max)),
            // This copy of the membership is never updated. Instead, `take_requests` fills in each
            // member list request with the currently known peers.
            gate: Arc::new(Mutex::new(process.links.gate().clone())),
            inline_slots: InlineSlots::default(),
            clock: Box::new(move || Micros(service_clock.load(Ordering::Relaxed))),
            limits: Limits::default(),
            cluster_id: membership.founding.cluster_id(),
            node: self.id.0,
        };
        let serving = Service::new(ReplicaView::of(&replica), options);
        process.stale_reader = self
            .plan
            .stale_reads_us_max
            .map(|bound_us| StaleReader::new(&serving, bound_us, self.random.split()));
        process.phase = Phase::Serving { replica: Box::new(replica), serving };
        process.busy_us = process.busy_us.max(self.disk.now_us());
        process.open_us = process.busy_us;
        ctx.oracle.record_running(self.id, process.busy_us);
        self.after_links(ctx)?;
        self.wake_at(ctx.now_us(), ctx);
        Ok(())
    }

    /// Stops scheduling the process.
    pub fn pause(&mut self) {
        self.is_paused = true;
    }

    /// Resumes a paused process.
    pub fn resume(&mut self, ctx: &mut Context) {
        self.is_paused = false;
        ctx.oracle.record_running(self.id, ctx.now_us());
        self.wake_at(ctx.now_us(), ctx);
    }

    /// Stops the process's monotonic clock for `for_us`.
    pub fn freeze(&mut self, for_us: u64, ctx: &mut Context) {
        let now_us = ctx.now_us();
        if let Some(process) = &mut self.process {
            process.clock.freeze(now_us, for_us);
            ctx.oracle.record_running(self.id, now_us + for_us);
        }
    }

    /// Requests a graceful shutdown.
    pub fn stop(&mut self, ctx: &mut Context) {
        if let Some(process) = &mut self.process {
            process.is_stopping = true;
            process.push_inputs(vec![Input::Stop]);
            process.take_requests(|| None);
            self.wake_at(ctx.now_us(), ctx);
        }
    }

    // Event handlers.

    /// Handles a network event.
    pub fn receive(&mut self, output: NetOutput, ctx: &mut Context) -> Result<(), Exit> {
        let Some(process) = &mut self.process else { return Ok(()) };
        let (links, connections) = (&mut process.links, &mut process.connections);
        links.advance(ctx.now_us());
        match output {
            NetOutput::Accepted { conn, port: Port::Peers, .. } => links.accepted(conn),
            NetOutput::Accepted { conn, port: Port::Clients, .. } => connections.accepted(conn),
            NetOutput::Connected { conn, .. } => links.connected(conn, &mut ctx.network),
            NetOutput::Closed { conn, .. } => {
                links.closed(conn);
                connections.closed(conn);
            }
            NetOutput::Data { conn, bytes, .. } if links.has(conn) => {
                links.data(conn, &bytes, &mut ctx.network);
            }
            NetOutput::Data { conn, bytes, .. } => {
                let serving = match &process.phase {
                    Phase::Serving { serving, .. } if process.open_us <= ctx.now_us() => {
                        Some(serving)
                    }
                    Phase::Serving { .. } | Phase::Founding { .. } | Phase::Ended => None,
                };
                connections.data(conn, &bytes, serving, &mut ctx.network);
            }
        }
        self.after_links(ctx)
    }

    /// Handles a timer of the peer links.
    pub fn link_event(&mut self, event: LinkEvent, ctx: &mut Context) -> Result<(), Exit> {
        let Some(process) = &mut self.process else { return Ok(()) };
        process.links.advance(ctx.now_us());
        process.links.handle(event, &mut ctx.network);
        self.after_links(ctx)
    }

    /// Collects the timers, inputs and handshake results of the peer links, and the requests and
    /// session events of the client connections.
    fn after_links(&mut self, ctx: &mut Context) -> Result<(), Exit> {
        let (id, start) = (self.id, self.start);
        let Some(process) = &mut self.process else { return Ok(()) };
        for (at_us, event) in process.links.later.drain(..) {
            ctx.schedule.at(at_us, Event::Links { node: id, start, event });
        }
        for input in &process.links.inputs {
            // The replica ignores messages that arrive on a replaced link. The invariant checker
            // must therefore not count them as contact with the peer.
            if let Input::Peer { from, link, message } = input
                && process.links.is_current(*from, *link)
            {
                ctx.trace
                    .log(ctx.now_us(), format_args!("node {id} hears node {from}: {message:?}"));
                ctx.oracle.received(id, *from, message);
            }
            if let Input::PeerLost { peer, .. } = input
                && !self.plan.has_leases()
            {
                ctx.oracle.leader_gone(id, *peer);
            }
        }
        let inputs = std::mem::take(&mut process.links.inputs);
        process.push_inputs(inputs);
        self.take_requests(ctx.now_us());
        self.check_session_events(ctx);
        let Some(process) = &mut self.process else { return Ok(()) };
        let is_founding = matches!(process.phase, Phase::Founding { .. });
        for event in std::mem::take(&mut process.links.handshake_events) {
            match event {
                HandshakeEvent::Found(membership) if is_founding => {
                    return self.serve(&membership, ctx);
                }
                HandshakeEvent::Found(_) => {}
                HandshakeEvent::Fatal(refusal) => return Err(Exit::Left(refusal.to_string())),
            }
        }
        if !process.inbox.is_empty() {
            let soon_us = ctx.now_us() + self.random.below(20);
            self.wake_at(soon_us, ctx);
        }
        Ok(())
    }

    fn take_requests(&mut self, now_us: u64) {
        let (late_read_ppm, random) = (self.plan.late_read_ppm, &mut self.random);
        if let Some(process) = &mut self.process {
            process.take_requests(|| {
                random.chance(late_read_ppm).then(|| now_us + random.skewed(&(1..=LATE_US_MAX)))
            });
        }
    }

    // Event loop.

    fn wake_at(&mut self, at_us: u64, ctx: &mut Context) {
        let (node, start) = (self.id, self.start);
        let Some(process) = &mut self.process else { return };
        if !matches!(process.phase, Phase::Serving { .. }) {
            return;
        }
        let at_us = at_us.max(process.busy_us).max(ctx.now_us());
        if process.turn_us.is_none_or(|turn_us| at_us < turn_us) {
            process.turn_us = Some(at_us);
            ctx.schedule.at(at_us, Event::Turn { node, start });
        }
    }

    /// Runs a scheduled event-loop iteration, unless the iteration has been rescheduled to an
    /// earlier time.
    pub fn turn(&mut self, ctx: &mut Context) -> Result<(), Exit> {
        let now_us = ctx.now_us();
        let Some(process) = &mut self.process else { return Ok(()) };
        if process.turn_us != Some(now_us) {
            return Ok(());
        }
        process.turn_us = None;
        if self.is_paused {
            return Ok(());
        }
        // A connection's thread may run before the event loop, also after a pause.
        process.read_stale(self.id, ctx);
        let Phase::Serving { replica, serving } = &mut process.phase else { return Ok(()) };
        self.disk.advance(now_us);
        let wall_ms = wall_clock::reading_ms(self.wall_error_ms, now_us);
        let inputs = process.inbox.len();
        if inputs > INPUTS_MAX {
            ctx.oracle.fail(|| format!("{inputs} inputs wait for node {}", self.id));
        }
        ctx.counters.turns += 1;
        // Delayed value reads are delivered by the first iteration after they are due. They
        // schedule no wake-up, because the next Raft tick is soon enough.
        let due = process.late.extract_if(.., |(until_us, _)| *until_us <= now_us);
        process.inbox.extend(due.map(|(_, input)| input));
        ctx.cluster_time.read((self.id, self.start), wall_ms, now_us);
        ctx.cluster_time.observe(replica.raft());
        let (now, taken) = (process.clock.now(now_us), Kinds::of(&process.inbox));
        let turned = replica.turn(now, wall_ms, &mut process.inbox);
        ctx.counters.turns_with_hold +=
            u64::from(process.controls.after_turn(now, taken, replica, serving));
        ctx.cluster_time.observe(replica.raft());
        if process.fuse.is_blown() {
            return Err(Exit::Power);
        }
        turned.map_err(|error| {
            if !is_disk_error(&error) {
                ctx.oracle.fail(|| format!("node {}: {error}", self.id));
            }
            Exit::Failed(error.to_string())
        })?;
        if !ctx.oracle.is_flipped(self.id, self.start)
            && let Err(reason) =
                process.locations.check(replica, self.plan.preserves_durable_data())
        {
            ctx.oracle.fail(|| format!("node {}: {reason}", self.id));
        }
        if replica.is_stopped() {
            let (is_stop_requested, ended) = (process.is_stopping, replica.ended());
            self.deliver(ctx);
            match ended {
                Err(ReplicaError::Quarantined { finding, renewals }) if !is_stop_requested => {
                    self.renewals = renewals;
                    return Err(Exit::Reloaded(finding));
                }
                Err(ReplicaError::Discarding) => return Err(Exit::Discarded),
                Err(error) if !is_stop_requested => {
                    ctx.oracle.fail(|| format!("node {}: {error}", self.id));
                }
                _ => {}
            }
            return Err(if is_stop_requested {
                Exit::Stopped
            } else {
                Exit::Left("removed".to_owned())
            });
        }
        self.deliver(ctx);
        self.observe(ctx);
        self.interrupt_file_returns(ctx);
        self.run_lease_workload(ctx);
        self.run_kv_workload(ctx);
        self.run_quota_workload(ctx);
        self.run_import_workload(ctx);
        self.check_memory(ctx);
        self.run_local_watch_workload(ctx);
        self.run_replay_workload(ctx);
        self.run_znode_workload(ctx);
        self.run_outsiders(ctx);
        self.run_site_workload(ctx);
        self.run_overload_workload(ctx);
        // The turn may have ended a hold.
        self.take_requests(now_us);
        self.close_links(ctx)?;
        self.plan_next_turn(ctx);
        Ok(())
    }

    /// Counts the log files that the turn has begun to return, and sometimes then cuts the power.
    fn interrupt_file_returns(&mut self, ctx: &mut Context) {
        let returned = self.process.as_ref().map_or(0, |it| it.fuse.take_returned_files());
        ctx.counters.log_files_returned += returned;
        if returned > 0 && !ctx.faults_stopped && self.random.chance(self.plan.crash_in_start_ppm) {
            ctx.counters.interrupted_returns += 1;
            let operations = self.random.within(&(1..=4));
            self.burn_fuse(operations);
        }
    }

    /// Closes peer links at the replica's request. Closing a link to a current member fails the
    /// run: it means that the member broke the protocol, and no simulated fault causes that. A
    /// learner is exempt, because a leader closes its link as soon as it proposes to replace it.
    fn close_links(&mut self, ctx: &mut Context) -> Result<(), Exit> {
        let Some(process) = &mut self.process else { return Ok(()) };
        let Phase::Serving { replica, .. } = &mut process.phase else { return Ok(()) };
        let closed = std::mem::take(&mut replica.outbox().closed);
        if closed.is_empty() {
            return Ok(());
        }
        for (id, link) in closed {
            let incarnation = process.links.close(link, &mut ctx.network);
            let peer = incarnation.map(|incarnation| Member { id, incarnation });
            let members = ctx.oracle.members();
            let is_replaceable = self.plan.healing_plan.is_some()
                && members.committed().is_some_and(|committed| !committed.is_voter(id));
            if peer.is_some_and(|peer| members.contains(peer)) && !is_replaceable {
                ctx.oracle.fail(|| format!("node {id} broke the protocol"));
            }
        }
        self.after_links(ctx)
    }

    fn plan_next_turn(&mut self, ctx: &mut Context) {
        let now_us = ctx.now_us();
        let Some(process) = &mut self.process else { return };
        let Phase::Serving { replica, .. } = &process.phase else { return };
        let cost_us = if self.random.chance(self.plan.hiccup_ppm) && !ctx.faults_stopped {
            self.random.skewed(&(100..=50_000))
        } else if is_within_large_delete(&replica.state().read()) {
            // The replica spreads a large delete over several iterations. Make each iteration long
            // enough for other requests to interleave.
            self.random.below(PARTIAL_APPLY_US_MAX) + 1
        } else {
            self.random.below(15) + 1
        };
        process.busy_us = (now_us + cost_us).max(self.disk.now_us());
        let due_us = process.clock.world_us(process.controls.limit_sleep(replica.next_due()));
        let disk_us = self.disk.next_due().unwrap_or(u64::MAX);
        ctx.trace
            .log(now_us, format_args!("node {}: next turn due {due_us}, disk {disk_us}", self.id));
        let next_us = if process.inbox.is_empty() { due_us.min(disk_us) } else { now_us };
        self.wake_at(next_us, ctx);
    }

    /// Delivers the output of the last event-loop iteration: leader and membership changes, peer
    /// messages, and client replies. Usually also matches the open watches against new changes.
    fn deliver(&mut self, ctx: &mut Context) {
        let (node, start) = (self.id, self.start);
        let Some(process) = &mut self.process else { return };
        let Phase::Serving { replica, serving } = &mut process.phase else { return };
        let sent = replica.outbox();
        if std::mem::take(&mut sent.is_leader_changed) {
            serving.clients().set_leader(sent.leader.clone());
            process.links.set_leader(sent.leader.as_ref().map(|leader| NodeId(leader.node)));
        }
        if let Some((index, roster, in_force)) = sent.members.take() {
            process.links.members(index, &roster, in_force);
        }
        let mut messages = std::mem::take(&mut sent.messages);
        let answers = std::mem::take(&mut sent.answers);
        messages.sort_by_key(|(to, _, lane, _)| (*to, order_of(*lane)));
        for (to, link, _, message) in &messages {
            ctx.sent(node, *to, message);
            process.links.send(*to, *link, message, &mut ctx.network);
        }
        for (to, answer) in answers {
            ctx.check_reply(node, &answer);
            if let Some(conn) = process.connections.answer(to, answer, serving) {
                let soon_us = ctx.now_us() + self.random.below(100);
                ctx.schedule.at(soon_us, Event::Replies { node, start, conn });
            }
        }
        // In production, watches are matched on another thread, which does not run after every
        // event-loop iteration. Skip some passes to model that.
        if !ctx.counters.turns.is_multiple_of(TURNS_PER_MISSED_PASS) {
            let now = process.clock.now(ctx.now_us());
            process.connections.shrink(now);
            for conn in process.connections.match_watches(now, serving) {
                let soon_us = ctx.now_us() + self.random.below(100);
                ctx.schedule.at(soon_us, Event::Replies { node, start, conn });
            }
        }
        self.check_session_events(ctx);
    }

    /// Passes the session events observed on client connections to the TTL checker.
    fn check_session_events(&mut self, ctx: &mut Context) {
        let (node, now_us) = (self.id, ctx.now_us());
        let Some(process) = &mut self.process else { return };
        for event in process.connections.session_events.drain(..) {
            let applied_index = match &process.phase {
                Phase::Serving { serving, .. } => serving.state().read().applied_index(),
                Phase::Founding { .. } | Phase::Ended => 0,
            };
            // A follower may relay the leader's response before it has applied the session's entry
            // itself. So use the cluster's commit index if that is higher.
            let applied_index = applied_index.max(ctx.oracle.committed());
            if let Err(reason) = ctx.ttl_checker.record(event, applied_index, now_us) {
                ctx.oracle.fail(|| format!("node {node}: {reason}"));
            }
        }
    }

    /// Wakes a client connection to send its replies, or postpones that while the process is
    /// paused.
    pub fn answers(&mut self, conn: ConnId, ctx: &mut Context) {
        let Some(process) = &mut self.process else { return };
        if self.is_paused {
            let (node, start) = (self.id, self.start);
            let later_us = ctx.now_us() + 10_000;
            return ctx.schedule.at(later_us, Event::Replies { node, start, conn });
        }
        process.connections.wake(conn, &mut ctx.network);
        self.check_session_events(ctx);
        self.submit_requests(ctx);
    }

    fn observe(&self, ctx: &mut Context) {
        let Some(replica) = self.replica() else { return };
        let raft = replica.raft();
        let state = replica.state();
        let state = state.read();
        let (durable, durable_seq) = replica.engine().durable();
        let view = NodeView {
            node: self.id,
            start: self.start,
            term: raft.term().0,
            leads: raft.role() == RoleKind::Leader && replica.takes_part(),
            is_recovering: raft.recovery_id().is_some(),
            commit_index: raft.commit_index().0,
            applied_index: state.applied_index(),
            last_index: raft.last_index().0,
            durable_index: durable.index,
            durable_term: durable.term,
            state_hash: (!state.is_within_entry()).then(|| state.hash()),
            revision: state.revision(),
        };
        if view.leads
            && let Err(reason) = ctx.ttl_checker.check(&state, ctx.now_us())
        {
            ctx.oracle.fail(|| format!("node {}: {reason}", self.id));
        }
        if ctx.oracle.is_flipped(self.id, self.start) {
            ctx.watch_checker.record_untrusted(&state);
        } else if let Err(reason) = check_state(&state, ctx) {
            ctx.oracle.fail(|| format!("node {}: {reason}", self.id));
        }
        ctx.fault_budget.durable(self.id, durable_seq);
        ctx.observe(view, raft);
    }
}

fn is_within_large_delete(state: &State) -> bool {
    state.is_within_entry() || state.unpurged() > 0
}

/// Passes a node's state machine to the cluster time checker and the watch checker.
///
/// Requires: no bit flip was injected into the node's memory.
fn check_state(state: &State, ctx: &mut Context) -> Result<(), String> {
    ctx.cluster_time.check(state.time_ms(), ctx.now_us())?;
    ctx.lease_checker.check(state, ctx.now_us())?;
    ctx.znode_checker.record(state)?;
    ctx.watch_checker.record(state)
}

/// The node's stored membership record, if it is a member.
fn stored_membership(engine: &Engine<Power>) -> Result<Option<LocalMembership>, Exit> {
    let stored = &engine.meta().application;
    if stored.is_empty() {
        return Ok(None);
    }
    LocalMembership::decode(stored).map(Some).map_err(|error| Exit::Failed(error.to_string()))
}

/// Whether a disk fault can cause `error`. Committed entries must always decode and apply.
fn is_disk_error(error: &ReplicaError) -> bool {
    !matches!(
        error,
        ReplicaError::Apply { .. } | ReplicaError::Members { .. } | ReplicaError::Kind(_)
    )
}

fn exit_of(fuse: &Fuse, error: &impl ToString) -> Exit {
    if fuse.is_blown() { Exit::Power } else { Exit::Failed(error.to_string()) }
}

/// Picks random limits on the revision history that a node retains, from almost none to more than a
/// run produces. The most generous limits apply, so most processes of a run pick the same ones.
fn history_limits(plan: &Plan, random: &mut Random) -> Option<HistoryLimits> {
    let all = HistoryLimits::default();
    let choices = [
        None,
        Some(all),
        Some(HistoryLimits { age_ms: 2_000, ..all }),
        Some(HistoryLimits { changes: 20, ..all }),
        Some(HistoryLimits { value_bytes: 10_000, ..all }),
    ];
    let usual = *Random::new(plan.checkpoint_interval_bytes ^ plan.turn_keys).pick(&choices);
    if random.below(8) == 0 { *random.pick(&choices) } else { usual }
}

//! One replica on a simulated disk.

use std::path::Path;

use engine::disk::simulated::{SimDisk, SimHandle};
use engine::{Identity, OnDamage, Opened, Options};
use raft::{Link, LogIndex, Micros, NodeId};

use super::locations::LocationChecker;
use crate::log_store::MEMBERSHIP_KIND;
use crate::membership::{ClusterView, InitialMembership, LocalMembership, Member, MemberTable};
use crate::{
    HistoryLimits, Input, Loader, MemberPolicy, MemoryLimits, Outbox, Replica, ReplicaError,
    ReplicaOptions, StateReloads, Tuning,
};

/// Returns the test member with this ID. Its incarnation (data directory identity) equals the ID.
pub fn member(id: u64) -> Member {
    Member { id: NodeId(id), incarnation: u128::from(id) }
}

/// Returns the membership record of an initial member. The cluster consists of nodes 1 to `count`.
pub fn charter(count: u64) -> LocalMembership {
    let founding = InitialMembership::new((1..=count).map(member).collect());
    LocalMembership::initial(founding.expect("the member IDs are unique"))
}

/// The settings with which a node starts.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The engine's options. By default the caches are disabled, so that every read of durable data
    /// goes to the disk.
    pub engine: Options,
    /// Log bytes between two checkpoints.
    pub checkpoint_interval_bytes: u64,
    /// The disk size that the replica assumes.
    pub disk_bytes: u64,
    /// The size limit of an entry, or `None` for the engine's limit.
    pub entry_bytes_max: Option<u32>,
    /// The history retention limits.
    pub history: HistoryLimits,
    /// The memory that the node may use.
    pub memory: MemoryLimits,
    /// The most memory for commands that wait for their turn.
    pub queue_bytes_max: usize,
    /// The policy for automatic membership changes.
    pub member_policy: Option<MemberPolicy>,
    /// The bound on the age of the state that stale reads see.
    pub stale_reads_max: Option<Micros>,
    /// The earlier reloads of the node's state.
    pub reloads: StateReloads,
    /// Step sizes and thresholds.
    pub tuning: Tuning,
}

impl Default for Settings {
    fn default() -> Settings {
        let engine = Options {
            slot_bytes: 1 << 20,
            tail_bytes_max: 0,
            cache_bytes_max: 0,
            marked_kind: Some(MEMBERSHIP_KIND),
            on_damage: OnDamage::HandUp,
            ..Options::default()
        };
        Settings {
            engine,
            checkpoint_interval_bytes: 1 << 20,
            disk_bytes: u64::MAX,
            entry_bytes_max: None,
            history: HistoryLimits::default(),
            memory: MemoryLimits::NONE,
            queue_bytes_max: usize::MAX,
            member_policy: None,
            stale_reads_max: None,
            reloads: StateReloads::default(),
            tuning: Tuning { state: state::StateTuning::SMALL, ..Tuning::default() },
        }
    }
}

impl Settings {
    /// Opens the data directory on `disk`. An empty disk gets the identity of [`member`] `id`.
    pub fn open(&self, id: u64, disk: &SimDisk) -> (Opened<SimHandle>, Loader) {
        let identity = Identity { node: id, incarnation: id.into(), log_id: id.into() };
        let (path, mut loader) = (Path::new("simulated"), Loader::inline());
        let log_id = identity.log_id | u128::from(disk.counters().opens) << 32;
        crate::finish_discard(|| Ok::<_, engine::OpenError>(disk.handle()), path, log_id)
            .expect("the data can be discarded");
        let options = Options { seed: [id, disk.counters().opens + 1], ..self.engine.clone() };
        let opened = engine::open_with(disk.handle(), path, options, identity, &mut loader);
        (opened.expect("the directory opens"), loader)
    }
}

/// A running replica.
pub struct Node<O: Outbox> {
    /// The replica under test.
    pub replica: Replica<SimHandle, O>,
    /// The inputs of the next event-loop turn.
    pub inputs: Vec<Input>,
    /// How far the wall clock is ahead of the simulated time, in milliseconds.
    pub wall_offset_ms: u64,
    disk: SimDisk,
    /// The view of the cluster that the node presents in a handshake.
    view: ClusterView,
    locations: LocationChecker,
}

impl<O: Outbox> Node<O> {
    /// Starts node `id` from what is on `disk`. Without a stored membership record, it is one of
    /// `count` initial members.
    pub fn start(id: u64, count: u64, disk: SimDisk, settings: &Settings, out: O) -> Node<O> {
        let (Opened { engine, recovered, .. }, loader) = settings.open(id, &disk);
        let charter = match engine.meta().application.as_slice() {
            [] => charter(count),
            stored => LocalMembership::decode(stored).expect("the stored record is valid"),
        };
        let engine_limit = u32::try_from(settings.engine.entry_bytes_max());
        let entry_bytes_max =
            settings.entry_bytes_max.unwrap_or(engine_limit.expect("frames are small"));
        let options = ReplicaOptions {
            history: Some(settings.history),
            raft: raft::Config { entry_bytes_max, ..raft::Config::new(NodeId(id)) },
            checkpoint_interval_bytes: settings.checkpoint_interval_bytes,
            disk_bytes: settings.disk_bytes,
            advertise: client_address(NodeId(id)),
            cluster_id: charter.founding.cluster_id(),
            seed: id,
            memory: settings.memory,
            queue_bytes_max: settings.queue_bytes_max,
            member_policy: settings.member_policy.clone(),
            stale_reads_max: settings.stale_reads_max,
            reloads: settings.reloads,
            tuning: settings.tuning,
        };
        let replica = Replica::new(options, engine, (&recovered, loader), &charter, out);
        let LocalMembership { founding, admitted, .. } = charter;
        let roster = MemberTable::initial(&founding);
        let view = ClusterView { founding, admitted, index: LogIndex(0), roster };
        let locations = LocationChecker::new(disk.clone(), settings.engine.keyring.is_some());
        let replica = replica.expect("the log recovers");
        Node { replica, inputs: Vec::new(), wall_offset_ms: 0, disk, view, locations }
    }

    /// Runs an event-loop turn at the time `now_us`. Panics if a location is then in a free log
    /// file.
    pub fn turn(&mut self, now_us: u64) -> Result<(), ReplicaError> {
        self.disk.advance(now_us);
        self.replica.turn(
            Micros(now_us),
            now_us / 1_000 + self.wall_offset_ms,
            &mut self.inputs,
        )?;
        let is_intact = self.disk.counters().flipped_bits == 0;
        if let Err(reason) = self.locations.check(&self.replica, is_intact) {
            panic!("node {}: {reason}", self.replica.raft().id());
        }
        Ok(())
    }

    /// Returns the input that tells a peer of a new link to this node.
    pub(super) fn peer_up(&self, link: Link) -> Input {
        let (peer, incarnation) =
            (self.replica.raft().id(), self.replica.engine().meta().incarnation);
        let (known, advertise) = (Some(self.view.clone()), client_address(peer));
        Input::PeerUp { peer, incarnation, known, link, advertise }
    }
}

fn client_address(id: NodeId) -> String {
    format!("node-{id}:7400")
}

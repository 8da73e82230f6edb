//! The startup sequence on the replica thread: lock the data directory, open the log, become a
//! member, load the state, and enter the event loop.

use std::net::TcpListener as StdListener;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use engine::disk::open::{AnyDisk, Backend, durability_warning, open_disk, open_signalling_disk};
use engine::disk::signal::Signal;
use engine::{DirLock, Engine, Recovered};
use parking_lot::{Mutex, RwLock};
use protocol::Limits;
use raft::{LogIndex, NodeId};
use replica::bootstrap::MembershipGate;
use replica::membership::Member;
use replica::{Loader, Replica, StateReloads};
use service::budget::Budget;
use service::clients::Clients;
use service::cluster::Upkeep;
use service::counters::ClientCounters;
use service::inbox::Inbox;
use service::inline_slots::InlineSlots;
use service::listener::Phase;
use service::{ReplicaView, Service, ServiceOptions};
use support::clock::Clock;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use super::bootstrap::{become_member, check_peers, new_gate};
use super::error::NodeError;
use super::event_loop::{EventLoop, Unparked, Waiter};
use super::options::{
    attributes, engine_options, entry_bytes_max, identity, recovery_threads, replica_options,
};
use super::{directory_monitor, force_new_cluster, worker_thread};
use crate::config::NodeConfig;
use crate::encryption::Encryption;
use crate::jwt_keys::JwtKeys;
use crate::notify::{self, Stage};
use crate::outbox::NetworkOutbox;
use crate::peer::{Links, PeerEvent, PeerTraffic};
use crate::ports::Ports;

/// Holds the storage engine of a stopped replica and the lock on the data directory. The engine is
/// dropped before the lock.
///
/// The replica thread drops both only after clients have their responses, because a hung disk can
/// block the drop.
#[derive(Default)]
pub(super) struct Directory {
    engine: Option<Engine<AnyDisk>>,
    lock: Option<DirLock>,
}

/// The client runtime, memory budget, counters and keys. They survive when the replica restarts to
/// reload its state from disk.
#[derive(Clone)]
pub(super) struct ClientSide {
    /// The tokio runtime whose threads serve clients.
    pub(super) runtime: Handle,
    pub(super) budget: Arc<Budget>,
    pub(super) counters: Arc<ClientCounters>,
    pub(super) peer_traffic: PeerTraffic,
    pub(super) encryption: Encryption,
    pub(super) jwt_keys: Option<JwtKeys>,
    /// See [`Shares::beside_log`](crate::descriptors::Shares::beside_log).
    pub(super) descriptors_beside_log: u64,
}

/// Everything that the replica thread needs to start.
pub(super) struct Startup {
    /// Set when a shutdown is requested.
    pub(super) stop_requested: Arc<AtomicBool>,
    pub(super) config: NodeConfig,
    pub(super) ports: Ports,
    pub(super) peers: Vec<StdListener>,
    pub(super) phase: Arc<RwLock<Phase>>,
    pub(super) clients: Arc<Clients>,
    pub(super) client_side: ClientSide,
    pub(super) events: mpsc::UnboundedSender<PeerEvent>,
    pub(super) event_receiver: mpsc::UnboundedReceiver<PeerEvent>,
    pub(super) inbox: Arc<Inbox>,
    /// The largest entry that the log accepts. 0 until the engine's options are computed.
    pub(super) entry_bytes_max: u32,
    /// How often this process has reloaded its in-memory state after a failed verification, and
    /// whether peers have confirmed the reloaded state.
    pub(super) reloads: StateReloads,
    /// The process's clock, which keeps running when the replica restarts.
    pub(super) clock: Clock,
    /// See [`event_loop::runtime`].
    pub(super) unparked: Unparked,
}

impl Startup {
    /// Opens the log, joins or bootstraps the cluster, loads the state and serves. Returns after a
    /// shutdown request or a fatal error.
    pub(super) async fn run(mut self, directory: &mut Directory) -> Result<(), NodeError> {
        notify::report(Stage::Starting, "opening the log");
        let path = self.config.data.clone();
        let locked = DirLock::acquire_with(&path, &mut |wait| {
            // While waiting for the directory lock, warn at exponentially growing intervals.
            if wait.seconds.is_power_of_two() {
                tracing::warn!("{wait}");
            }
            if self.stop_requested.load(Ordering::Relaxed) {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        });
        directory.lock = match locked {
            Err(_) if self.stop_requested.load(Ordering::Relaxed) => return Ok(()),
            locked => Some(locked?),
        };
        if let Some(warning) = durability_warning(&path) {
            tracing::warn!(path = %path.display(), "{warning}");
        }
        let blocking_disk = || Ok::<_, NodeError>(open_disk(&path, Backend::Syscall)?.0);
        replica::finish_discard(blocking_disk, &path, identity(self.config.id)?.log_id)?;
        let (disk, completed, fallback) = open_signalling_disk(&path, self.config.io.backend())?;
        disk.leave_descriptors(self.client_side.descriptors_beside_log);
        if let Some(reason) = fallback {
            tracing::warn!(reason, "io_uring is not available; using system calls");
        }
        let identity = identity(self.config.id)?;
        let keyring = self.client_side.encryption.keyring.clone();
        let options = engine::Options { keyring, ..engine_options(&self.config)? };
        self.entry_bytes_max = entry_bytes_max(&self.config, &options)?;
        let mut loader = Loader::on_threads(recovery_threads(&self.config));
        let monitor = disk.monitor(&options);
        let opened = engine::open_with(disk, &path, options, identity, &mut loader)?;
        directory_monitor::start(monitor)?;
        if let Some(revocations) = &self.ports.revocations {
            revocations.persist()?;
        }
        self.client_side.encryption.opened(opened.engine.meta());
        let report = &opened.recovered.report;
        if report.has_damage() {
            tracing::error!(%report, "log opened; corruption detected");
        } else {
            tracing::info!(%report, "log opened");
        }
        let recovered = (&opened.recovered, loader);
        Box::pin(self.serve(opened.engine, completed, recovered, directory)).await
    }

    async fn serve(
        mut self,
        mut engine: Engine<AnyDisk>,
        completed: Signal,
        recovered: (&Recovered, Loader),
        directory: &mut Directory,
    ) -> Result<(), NodeError> {
        let gate = Arc::new(Mutex::new(new_gate(&self.config, &engine)?));
        let links = Links::new(
            Arc::clone(&gate),
            self.config.advertise.clone(),
            &self.ports,
            Arc::clone(&self.inbox),
            self.events.clone(),
            self.client_side.peer_traffic.clone(),
        );
        if !self.stop_requested.load(Ordering::Relaxed) {
            let sockets = self.peers.into_iter().map(TcpListener::from_std);
            tokio::spawn(Arc::clone(&links).serve(sockets.collect::<Result<_, _>>()?));
        }
        *self.phase.write() = Phase::Founding(Arc::clone(&gate));
        // Report readiness to the service manager now, although the node cannot serve requests yet.
        // Initial members wait for each other, so a service manager that starts them one at a time
        // would otherwise wait forever.
        notify::report(Stage::Ready, waiting_status(&gate.lock()));
        let Some(record) =
            become_member(&mut engine, &self.config, &links, &mut self.event_receiver).await?
        else {
            return Ok(());
        };

        notify::report(Stage::Ready, LOADING);
        let me = Member { id: NodeId(self.config.id), incarnation: engine.meta().incarnation };
        if force_new_cluster::is_interrupted(&record, me, LogIndex(recovered.0.last.index)) {
            return Err(NodeError::CutOff { path: self.config.data.clone() });
        }
        let ClientSide { runtime, budget, counters, jwt_keys, .. } = self.client_side;
        let outbox = NetworkOutbox::new(Arc::clone(&self.clients), links).with_limits(&self.config);
        let options = replica_options(&self.config, &record, self.entry_bytes_max, self.reloads)?;
        let outbox = outbox.waking_on(runtime.clone());
        let mut replica = Replica::new(options, engine, recovered, &record, outbox)?;
        worker_thread::start(replica.take_jobs(), Arc::clone(&self.inbox))?;
        if replica.raft().membership_index() >= record.admitted {
            check_peers(&self.config, &record, &gate.lock(), replica.raft().membership())?;
        }
        if self.config.peers.is_empty() && replica.raft().membership().members().len() > 1 {
            tracing::warn!(
                "the cluster now has other members: list them in --peers, or this node will \
                 bootstrap a new cluster if it loses its data"
            );
        }
        // Record a first event-loop iteration, so that the liveness probe does not count startup as
        // a stall.
        counters.requests.begin_turn(self.clock.now());
        let clock = self.clock;
        let options = ServiceOptions {
            clock: Box::new(move || clock.now()),
            inbox: Arc::clone(&self.inbox),
            clients: self.clients,
            budget: Arc::clone(&budget),
            gate,
            inline_slots: InlineSlots::on(Handle::current()),
            limits: Limits::with_value_bytes_max(self.config.value_bytes_max),
            cluster_id: record.founding.cluster_id(),
            node: self.config.id,
        };
        let service = Service::new(ReplicaView::of(&replica), options);
        service.set_certificate_rule(self.config.certificate_rule);
        if let Some(name) = &self.config.initial_admin {
            service.set_initial_admin(name);
        }
        if let Some(keys) = jwt_keys {
            service.accept_jwts(keys.verifier);
        }
        runtime.spawn(Arc::clone(&service).run_watch_hub(self.clock));
        let upkeep = Upkeep::new(Arc::clone(&service), attributes(&self.config));
        runtime.spawn(upkeep.with_kafka_address(self.config.kafka.advertised().cloned()).run());
        *self.phase.write() = Phase::Serving(service);
        notify::report(Stage::Ready, "serving; `holdfast status` shows the cluster");
        // Run the event loop as a spawned task. The runtime then schedules the loop after the peer
        // link tasks that deliver its input.
        let waiter = Waiter::new(completed, self.unparked, self.clock)?;
        let event_loop = EventLoop { inbox: self.inbox, counters, budget, waiter };
        let event_loop = tokio::spawn(event_loop.drive(Box::new(replica)));
        let (result, engine) =
            *event_loop.await.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()));
        let is_missing_files = engine.health().is_missing_files;
        directory.engine = Some(engine);
        if is_missing_files {
            return Err(NodeError::MissingFiles { path: self.config.data.clone() });
        }
        result
    }
}

const LOADING: &str = "loading the state";

/// The status text for the service manager once the log is open. The text describes what the node
/// is waiting for.
fn waiting_status(gate: &MembershipGate) -> &'static str {
    if gate.view().is_some() {
        LOADING
    } else if gate.is_joining() {
        "waiting to be added to the cluster: run `holdfast member add`"
    } else {
        "waiting for all initial members to bootstrap the cluster; `holdfast status` lists the \
         missing nodes"
    }
}

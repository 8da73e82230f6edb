//! Runs a node: binds the listeners, starts the replica thread, and shuts both down.

use std::fmt;
use std::io;
use std::net::{IpAddr, TcpListener as StdListener};
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use engine::disk::open::{AnyDisk, OpenDiskError, durability_warning, open_disk};
use engine::disk::signal::Signal;
use engine::{DirLock, Engine, Identity, OnDamage, OpenError, Recovered};
use parking_lot::{Mutex, RwLock};
use protocol::Limits;
use raft::{LogIndex, Membership, Micros, NodeId};
use replica::bootstrap::{LocalNode, MembershipGate, Refusal};
use replica::log_store::MEMBERSHIP_KIND;
use replica::membership::{LocalMembership, Member};
use replica::{Input, Loader, Replica, ReplicaError, ReplicaOptions, StateReloads};
use service::authenticator::Authenticator;
use service::clients::{Clients, Closing};
use service::counters::ClientCounters;
use service::inbox::Inbox;
use service::listener::{self, Phase};
use service::native::{self as connection, Budget, InlineSlots, Shared};
use state::bytes_reader::{Malformed, length_u32};
use support::certificates::{self, EarliestExpiry};
use support::clock::Clock;
use support::random::random;
use thiserror::Error;
use tls::{FileError, Port};
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::{mpsc, oneshot};
use tokio::task::yield_now;

use crate::admin::{self, Admin, AdminPort};
use crate::config::NodeConfig;
use crate::descriptors;
use crate::metrics::{self};
use crate::notify::{self, Stage};
use crate::outbox::NetworkOutbox;
use crate::peer::{Links, PeerEvent};
use crate::ports::Ports;
use crate::shutdown::Stop;

mod event_loop;
pub mod force_new_cluster;
mod listeners;
pub mod preflight;
mod spin;

use listeners::{Listeners, look_up};
use spin::Spin;

/// How long a stopping node waits for its connections to write their last responses.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Why a node failed to start, or stopped without a shutdown request.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum NodeError {
    /// A port is in use, or the address does not belong to this machine.
    #[error("cannot listen on {address} ({flag}): {source}")]
    Listen {
        /// The listen address.
        address: String,
        /// The flag that set the address.
        flag: &'static str,
        /// The error from the operating system.
        source: io::Error,
    },
    /// The host name of a listen address cannot be resolved.
    #[error("{flag} {address}: cannot resolve the host name: {source}")]
    Resolve {
        /// The listen address.
        address: String,
        /// The flag that set the address.
        flag: &'static str,
        /// The resolver's error.
        source: io::Error,
    },
    /// A listen address resolves to loopback, so remote peers would silently fail to connect.
    #[error(
        "{flag} {address} resolves to the loopback address {found}, which no other machine can \
         reach"
    )]
    Loopback {
        /// The listen address.
        address: String,
        /// The flag that set the address.
        flag: &'static str,
        /// The loopback address that the host name resolves to.
        found: IpAddr,
    },
    /// A certificate, key or CA file cannot be loaded.
    #[error(transparent)]
    Certificate(#[from] FileError),
    /// The log cannot be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The configured I/O backend cannot be started.
    #[error(transparent)]
    Disk(#[from] OpenDiskError),
    /// The membership record in the `META` file cannot be decoded.
    #[error("invalid META file in {path}: {source}")]
    Charter {
        /// The data directory.
        path: PathBuf,
        /// The decoding error.
        source: Malformed,
    },
    /// `--peers` differs from the initial membership, although the membership has never changed.
    #[error(
        "--peers lists nodes {configured}, but this node's cluster was bootstrapped with nodes \
         {founded}; list exactly the members of the cluster"
    )]
    OtherPeers {
        /// The node ids in `--peers`.
        configured: Ids,
        /// The node ids of the initial membership.
        founded: Ids,
    },
    /// A member has no known peer address.
    #[error("the peer address of node {id} is unknown; add it to --peers")]
    NoAddress {
        /// The member's id.
        id: u64,
    },
    /// `member force-new-cluster` was interrupted and must be run again.
    #[error("the conversion of {path} to a single-node cluster was interrupted")]
    CutOff {
        /// The data directory.
        path: PathBuf,
    },
    /// The cluster rejected this node.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The replica failed.
    #[error(transparent)]
    Replica(#[from] ReplicaError),
    /// An entry with the largest value does not fit in a quarter of a log file.
    #[error(
        "values of up to {value_bytes_max} bytes do not fit in log files of {slot_bytes} bytes: \
         set --slot-bytes to more than four times --value-bytes-max, leaving space for headers, or \
         lower --value-bytes-max"
    )]
    SlotTooSmall {
        /// The configured log file size.
        slot_bytes: u64,
        /// The configured maximum value size.
        value_bytes_max: usize,
    },
    /// The operating system failed to provide a thread, a runtime or random bytes.
    #[error("cannot start: {0}")]
    System(#[from] io::Error),
}

/// Node ids in ascending order, displayed as a comma-separated list.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Ids(pub Vec<u64>);

impl fmt::Display for Ids {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ids: Vec<String> = self.0.iter().map(ToString::to_string).collect();
        f.write_str(&ids.join(", "))
    }
}

/// Runs a node until a shutdown is requested or a fatal error occurs. If the in-memory state fails
/// verification, the replica restarts and reloads the state from disk.
pub fn run(config: &NodeConfig, stop: Stop) -> Result<(), NodeError> {
    run_with(config, &Ports::open(config)?, stop)
}

/// Like [`run`], with certificates that are already loaded.
pub fn run_with(config: &NodeConfig, ports: &Ports, stop: Stop) -> Result<(), NodeError> {
    let listeners = Listeners::bind(config, &look_up)?;
    run_on(config, (ports, listeners), stop, &Arc::new(RwLock::new(Phase::Opening)))
}

/// Runs a node on bound sockets, and publishes its progress in `phase`.
fn run_on(
    config: &NodeConfig,
    (ports, listeners): (&Ports, Listeners),
    stop: Stop,
    phase: &Arc<RwLock<Phase>>,
) -> Result<(), NodeError> {
    let connections_max = descriptors::connections_max(config.connections_max);
    let runtime = client_runtime(config)?;
    let slow_us = u64::try_from(config.slow_request.as_micros()).unwrap_or(u64::MAX);
    let (clock, counters) =
        (Clock::start(), Arc::new(ClientCounters::with_slow_threshold(slow_us)));
    let budget = Arc::new(Budget::new(config.client_bytes_max));
    let accepts = {
        let _guard = runtime.enter();
        let sockets = listeners.clients.into_iter().map(TcpListener::from_std);
        let sockets = sockets.collect::<io::Result<_>>()?;
        let (budget, counters) = (Arc::clone(&budget), Arc::clone(&counters));
        let port = ports.clients.clone();
        listener::accept(sockets, port, Arc::clone(phase), connections_max, budget, counters)
    };
    let acceptor = runtime.spawn(accepts);
    let certificate_expiry = EarliestExpiry::default();
    runtime.spawn(certificates::monitor(
        ports.credentials.clone(),
        certificate_expiry.clone(),
        clock,
    ));
    runtime.spawn(connection::admit(Arc::clone(&budget), Arc::clone(&counters), clock));
    let node = metrics::Node {
        counters: Arc::clone(&counters),
        budget,
        connections_max,
        data: config.data.clone(),
        space_bytes_max: config.space_bytes_max,
        started_ms: clock.wall_ms(),
        certificate_expiry,
    };
    let admin = Arc::new(Admin::new(config, Arc::clone(phase), clock, node));
    let admin_sockets = listeners.admin.into_iter().map(|socket| (socket, AdminPort::Admin));
    let metrics_sockets = listeners.metrics.into_iter().map(|socket| (socket, AdminPort::Metrics));
    for (listener, kind) in admin_sockets.chain(metrics_sockets) {
        let _guard = runtime.enter();
        let listener = TcpListener::from_std(listener)?;
        let port = if kind == AdminPort::Admin { ports.admin.clone() } else { Port::default() };
        runtime.spawn(admin::accept(listener, port, Arc::clone(&admin), kind));
    }
    let mut stopping = Box::pin(async {
        let requested = stop.requested().await;
        tracing::info!("shutdown requested");
        notify::report(Stage::Stopping, "stopping; a leader transfers leadership first");
        requested
    });
    let mut reloads = StateReloads::default();
    loop {
        let peers =
            listeners.peers.iter().map(StdListener::try_clone).collect::<io::Result<_>>()?;
        let replica_run =
            ReplicaRun::spawn(config, (ports, peers), phase, reloads, (clock, &counters))?;
        let outcome = runtime.block_on(replica_run.run(&mut stopping))?;
        if let Some(next) = outcome.reloads() {
            tracing::warn!(renewals = next.count, "reloading the in-memory state from disk");
            reloads = next;
            *phase.write() = Phase::Opening;
            outcome.close(&runtime)?;
            continue;
        }
        acceptor.abort();
        let result = outcome.close(&runtime);
        runtime.shutdown_background();
        return result;
    }
}

/// One run of the replica: its thread, and the channels that the main thread shares with it.
struct ReplicaRun {
    clients: Arc<Clients>,
    inbox: Arc<Inbox>,
    stop_requested: Arc<AtomicBool>,
    events: mpsc::UnboundedSender<PeerEvent>,
    ended: oneshot::Receiver<Result<(), NodeError>>,
    thread: ReplicaThread,
}

/// The replica's thread. It outlives the replica, so that peer links and client connections can
/// flush their last messages.
struct ReplicaThread {
    handle: JoinHandle<()>,
    /// Dropping this sender lets the thread exit.
    running: oneshot::Sender<()>,
}

/// The log of a stopped replica and the lock on its directory, dropped in that order. They are
/// dropped last, because a hung disk can block the drop, and no client must be waiting for a
/// response by then.
#[derive(Default)]
struct Directory {
    engine: Option<Engine<AnyDisk>>,
    lock: Option<DirLock>,
}

/// The outcome of one run of the replica, and the resources that are still to be closed.
struct RunResult {
    clients: Arc<Clients>,
    thread: ReplicaThread,
    was_requested: bool,
    result: Result<(), NodeError>,
}

impl ReplicaRun {
    fn spawn(
        config: &NodeConfig,
        (ports, peers): (&Ports, Vec<StdListener>),
        phase: &Arc<RwLock<Phase>>,
        reloads: StateReloads,
        (clock, counters): (Clock, &Arc<ClientCounters>),
    ) -> Result<ReplicaRun, NodeError> {
        let clients = Arc::new(Clients::counted(Arc::clone(counters)));
        let (events, event_receiver) = mpsc::unbounded_channel();
        let (inbox, stop_requested) = (Arc::default(), Arc::default());
        let replica = Startup {
            stop_requested: Arc::clone(&stop_requested),
            config: config.clone(),
            ports: ports.clone(),
            peers,
            phase: Arc::clone(phase),
            clients: Arc::clone(&clients),
            inbox: Arc::clone(&inbox),
            events: events.clone(),
            event_receiver,
            entry_bytes_max: 0,
            reloads,
            clock,
        };
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let ((ends, ended), (running, released)) = (oneshot::channel(), oneshot::channel());
        let handle = spawn("holdfast-replica", move || {
            let mut directory = Directory::default();
            // The send fails only if the main thread is gone, and then the process is exiting.
            ends.send(runtime.block_on(replica.run(&mut directory))).ok();
            runtime.block_on(async {
                yield_now().await;
                released.await.ok();
            });
            // Dropping the runtime closes the peer links.
            drop(runtime);
            drop(directory);
        })?;
        Ok(ReplicaRun {
            clients,
            inbox,
            stop_requested,
            events,
            ended,
            thread: ReplicaThread { handle, running },
        })
    }

    /// Waits until the replica stops, either because of an error or after a shutdown request.
    async fn run(
        self,
        stopping: &mut (impl Future<Output = io::Result<()>> + Unpin),
    ) -> Result<RunResult, NodeError> {
        let ReplicaRun { clients, inbox, stop_requested, events, mut ended, thread } = self;
        let (result, was_requested) = tokio::select! {
            result = &mut ended => (result, false),
            requested = stopping => {
                requested?;
                // Signal all three places where the thread may be waiting: the directory lock, the
                // bootstrap and the event loop.
                stop_requested.store(true, Ordering::Relaxed);
                events.send(PeerEvent::Stop).ok();
                inbox.push(Input::Stop);
                (ended.await, true)
            }
        };
        let result = result.expect("the replica thread sends its result unless it panics");
        Ok(RunResult { clients, thread, was_requested, result })
    }
}

impl RunResult {
    /// The reload history for the next run, or `None` if the replica is not to be restarted.
    fn reloads(&self) -> Option<StateReloads> {
        match &self.result {
            Err(NodeError::Replica(ReplicaError::Quarantined { renewals, .. })) => {
                (!self.was_requested).then_some(*renewals)
            }
            _ => None,
        }
    }

    /// Closes all connections and joins the thread. A quarantined state is not an error, because
    /// the next run reloads it.
    fn close(self, runtime: &Runtime) -> Result<(), NodeError> {
        let result = match self.result {
            Err(NodeError::Replica(ReplicaError::Quarantined { .. })) => Ok(()),
            result => result,
        };
        let closing = if result.is_ok() { Closing::Stopped } else { Closing::Failed };
        runtime.block_on(self.clients.close(closing, CLOSE_TIMEOUT));
        drop(self.thread.running);
        join(self.thread.handle);
        result
    }
}

fn spawn<T: Send + 'static>(
    name: &str,
    main: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    std::thread::Builder::new().name(name.to_owned()).spawn(main)
}

fn join<T>(thread: JoinHandle<T>) -> T {
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

fn client_runtime(config: &NodeConfig) -> io::Result<Runtime> {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let threads = if config.client_threads == 0 { cores.min(8) } else { config.client_threads };
    Builder::new_multi_thread()
        .worker_threads(threads)
        .thread_name("holdfast-client")
        .enable_all()
        .build()
}

/// Everything that the replica thread needs to start.
struct Startup {
    /// Set when a shutdown is requested.
    stop_requested: Arc<AtomicBool>,
    config: NodeConfig,
    ports: Ports,
    peers: Vec<StdListener>,
    phase: Arc<RwLock<Phase>>,
    clients: Arc<Clients>,
    events: mpsc::UnboundedSender<PeerEvent>,
    event_receiver: mpsc::UnboundedReceiver<PeerEvent>,
    inbox: Arc<Inbox>,
    /// The largest entry that the log accepts. 0 until the engine's options are computed.
    entry_bytes_max: u32,
    /// The state reloads of earlier runs in this process.
    reloads: StateReloads,
    /// One clock serves all runs of the replica in this process.
    clock: Clock,
}

impl Startup {
    /// Opens the log, joins or bootstraps the cluster, loads the state and serves. Returns after a
    /// shutdown request or a fatal error.
    async fn run(mut self, directory: &mut Directory) -> Result<(), NodeError> {
        notify::report(Stage::Starting, "opening the log");
        let path = self.config.data.clone();
        let locked = DirLock::acquire_with(&path, &mut |wait| {
            // Warn at exponentially growing intervals.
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
        let (mut disk, fallback) = open_disk(&path, self.config.io.backend())?;
        if let Some(reason) = fallback {
            tracing::warn!(reason, "io_uring is not available; using system calls");
        }
        let completed = Signal::new()?;
        disk.signal(completed.clone())?;
        let identity = identity(self.config.id)?;
        let options = engine_options(&self.config)?;
        self.entry_bytes_max = entry_bytes_max(&self.config, &options)?;
        let mut loader = Loader::on_threads(recovery_threads(&self.config));
        let opened = engine::open_with(disk, &path, options, identity, &mut loader)?;
        let report = &opened.recovered.report;
        if report.has_damage() {
            tracing::error!(%report, "log opened; corruption detected");
        } else {
            tracing::info!(%report, "log opened");
        }
        let (log, recovered) = ((opened.engine, completed), (&opened.recovered, loader));
        Box::pin(self.serve(log, recovered, directory)).await
    }

    async fn serve(
        mut self,
        (mut engine, completed): (Engine<AnyDisk>, Signal),
        recovered: (&Recovered, Loader),
        directory: &mut Directory,
    ) -> Result<(), NodeError> {
        let gate = Arc::new(Mutex::new(self.gate(&engine)?));
        let links = Links::new(
            Arc::clone(&gate),
            self.config.advertise.clone(),
            &self.ports,
            Arc::clone(&self.inbox),
            self.events.clone(),
        );
        if !self.stop_requested.load(Ordering::Relaxed) {
            // Each of these tasks also starts dial tasks, but there is at most one dial task per
            // peer.
            for listener in self.peers {
                tokio::spawn(Arc::clone(&links).run(TcpListener::from_std(listener)?));
            }
        }
        *self.phase.write() = Phase::Founding(Arc::clone(&gate));
        // Report readiness now, although clients may only learn what the node is waiting for.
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
        let counters = Arc::clone(&self.clients.counters);
        let outbox = NetworkOutbox::new(Arc::clone(&self.clients), links);
        let options = replica_options(&self.config, &record, self.entry_bytes_max)?;
        let mut replica = Replica::new(options, engine, recovered, &record, outbox)?;
        replica.resume(self.reloads);
        if replica.raft().membership_index() >= record.admitted {
            check_peers(&self.config, &record, &gate.lock(), replica.raft().membership())?;
        }
        if self.config.peers.is_empty() && replica.raft().membership().members().len() > 1 {
            tracing::warn!(
                "the cluster now has other members: list them in --peers, or this node will \
                 bootstrap a new cluster if it loses its data"
            );
        }
        // Record a first iteration, so that the liveness probe does not count startup as a stall.
        counters.requests.turn(self.clock.now());
        let shared = Arc::new(Shared {
            inbox: self.inbox,
            inline_slots: InlineSlots::on(Handle::current()),
            clients: self.clients,
            founder: gate,
            state: replica.state(),
            reader: replica.reader(),
            known_from: replica.known_from(),
            is_alone: replica.is_alone(),
            time_ms: replica.time_ms(),
            rights_changes: replica.rights_changes(),
            authenticator: Authenticator::default(),
            limits: Limits::with_value_bytes_max(self.config.value_bytes_max),
            cluster_id: record.founding.cluster_id(),
            node: self.config.id,
        });
        *self.phase.write() = Phase::Serving(Arc::clone(&shared));
        notify::report(Stage::Ready, "serving; `holdfast status` shows the cluster");
        let spin = Spin::new(self.config.spin_us);
        // The event loop is a spawned task, so that it is scheduled after the links that have input
        // for it.
        let event_loop =
            tokio::spawn(event_loop::drive(Box::new(replica), shared, completed, spin, self.clock));
        let (result, engine) =
            event_loop.await.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()));
        directory.engine = Some(engine);
        result
    }

    fn gate(&self, engine: &Engine<AnyDisk>) -> Result<MembershipGate, NodeError> {
        let meta = engine.meta();
        let record = stored_membership(engine).map_err(|source| {
            let path = self.config.data.clone();
            NodeError::Charter { path, source }
        })?;
        let listed = self.config.peers.iter();
        let local = LocalNode {
            me: Member { id: NodeId(self.config.id), incarnation: meta.incarnation },
            address: self.config.peer_address().to_owned(),
            listed: listed.map(|(id, address)| (NodeId(*id), address.clone())).collect(),
            joins: self.config.join,
        };
        Ok(MembershipGate::new(local, record.as_ref()))
    }
}

const LOADING: &str = "loading the state";

/// The status text for the service manager once the log is open: what the node waits for next.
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

/// Decodes the membership record in `META`. `None` if this node is not a member yet.
fn stored_membership(engine: &Engine<AnyDisk>) -> Result<Option<LocalMembership>, Malformed> {
    let stored = &engine.meta().application;
    if stored.is_empty() { Ok(None) } else { LocalMembership::decode(stored).map(Some) }
}

/// Validates `--peers` against the membership. Every member needs an address, or it would never be
/// linked. If the membership has never changed, `--peers` must list exactly the initial members.
fn check_peers(
    config: &NodeConfig,
    record: &LocalMembership,
    gate: &MembershipGate,
    membership: &Membership,
) -> Result<(), NodeError> {
    // A recovering node may have lost the entries that added later members.
    let is_initial = record.admitted == LogIndex(0) && record.doubt.is_none();
    if *membership == record.founding.membership() && is_initial {
        let mut configured: Vec<u64> = config.peers.keys().copied().collect();
        if configured.is_empty() {
            configured.push(config.id);
        }
        let members = record.founding.members().iter();
        let initial: Vec<u64> = members.map(|member| member.id.0).collect();
        if configured != initial {
            return Err(NodeError::OtherPeers {
                configured: Ids(configured),
                founded: Ids(initial),
            });
        }
    }
    let others = membership.members().into_iter().filter(|id| id.0 != config.id);
    let mut unaddressed = others.filter(|id| gate.address(*id).is_none());
    unaddressed.next().map_or(Ok(()), |id| Err(NodeError::NoAddress { id: id.0 }))
}

/// Returns this node's durable membership record, and first waits for the peers if it has none.
/// Returns `None` after a shutdown request.
async fn become_member(
    engine: &mut Engine<AnyDisk>,
    config: &NodeConfig,
    links: &Links,
    event_receiver: &mut mpsc::UnboundedReceiver<PeerEvent>,
) -> Result<Option<LocalMembership>, NodeError> {
    // The record cannot be malformed here, because the `MembershipGate` was built from it.
    if let Ok(Some(record)) = stored_membership(engine) {
        let is_strict = config.tls.as_ref().is_some_and(|tls| !tls.takes_both);
        if record.is_guarded || !is_strict {
            return Ok(Some(record));
        }
        // The node now enforces TLS. Record that, so that a start without the TLS flags is refused.
        let record = LocalMembership { is_guarded: true, ..record };
        engine.set_application_meta(record.encode()).map_err(ReplicaError::from)?;
        return Ok(Some(record));
    }
    let alone = links.founder.lock().bootstrap_alone();
    let record = match alone {
        Some(record) => {
            if links.me() != NodeId(1) {
                tracing::warn!(
                    node = %links.me(),
                    "bootstrapping a single-node cluster because --peers lists no other node; if \
                     this node belongs to another cluster, stop it, empty its data directory, and \
                     list all members in --peers"
                );
            }
            record
        }
        None => match event_receiver.recv().await {
            Some(PeerEvent::Found(record)) => record,
            Some(PeerEvent::Fatal(refusal)) => return Err(refusal.into()),
            Some(PeerEvent::Stop) | None => return Ok(None),
        },
    };
    // A node that joins a cluster without TLS inherits that cluster's exemption.
    let is_guarded = config.tls.is_some() || !config.join;
    let record = LocalMembership { is_guarded, ..record };
    engine.set_application_meta(record.encode()).map_err(ReplicaError::from)?;
    links.become_member(&record);
    tracing::info!(cluster = %record.founding.cluster_id(), "this node is now a cluster member");
    Ok(Some(record))
}

fn identity(node: u64) -> io::Result<Identity> {
    let incarnation = u128::from_le_bytes(random()?);
    Ok(Identity { node, incarnation, log_id: u128::from_le_bytes(random()?) })
}

fn engine_options(config: &NodeConfig) -> io::Result<engine::Options> {
    Ok(engine::Options {
        slot_bytes: config.slot_bytes,
        inflight_frames_max: config.inflight_frames_max,
        tail_bytes_max: config.recent_bytes_max,
        cache_bytes_max: config.cache_bytes_max,
        clean_below_percent: config.clean_below_percent,
        clean_bytes_per_second: config.clean_bytes_per_second,
        scrub_bytes_per_second: config.scrub_bytes_per_second,
        space_bytes_max: config.space_bytes_max,
        marked_kind: Some(MEMBERSHIP_KIND),
        // Corrupt entries can be repaired only from peers, so a single node refuses to open its
        // log.
        on_damage: if config.peers.len() > 1 { OnDamage::HandUp } else { OnDamage::Refuse },
        seed: [u64::from_le_bytes(random()?), u64::from_le_bytes(random()?)],
        ..engine::Options::default()
    })
}

/// The number of threads that decode a checkpoint, in addition to the thread that reads it.
fn recovery_threads(config: &NodeConfig) -> usize {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    if config.recovery_threads == 0 { cores.min(8) } else { config.recovery_threads }
}

/// The largest entry that the log accepts. Fails if the largest value does not fit in it.
fn entry_bytes_max(config: &NodeConfig, options: &engine::Options) -> Result<u32, NodeError> {
    /// Allowance for the largest key and the headers of a command and an entry.
    const OVERHEAD_BYTES: usize = 8 << 10;
    let default_max = raft::Config::new(NodeId(config.id)).entry_bytes_max;
    let (slot_bytes, value_bytes_max) = (config.slot_bytes, config.value_bytes_max);
    let bytes_max = options.entry_bytes_max().min(default_max as usize);
    if value_bytes_max + OVERHEAD_BYTES > bytes_max {
        return Err(NodeError::SlotTooSmall { slot_bytes, value_bytes_max });
    }
    Ok(length_u32(bytes_max))
}

fn replica_options(
    config: &NodeConfig,
    record: &LocalMembership,
    entry_bytes_max: u32,
) -> io::Result<ReplicaOptions> {
    let ticks = |ms: u64| u32::try_from((ms / config.tick_ms).max(1)).unwrap_or(u32::MAX);
    let mut raft = raft::Config {
        tick: Micros(config.tick_ms * 1000),
        heartbeat_ticks: ticks(config.heartbeat_ms),
        election_ticks: ticks(config.election_timeout_ms),
        entry_bytes_max,
        ..raft::Config::new(NodeId(config.id))
    };
    raft.lease = config.lease_reads.then(|| raft.lease_max());
    Ok(ReplicaOptions {
        raft,
        checkpoint_interval_bytes: config.checkpoint_interval_bytes,
        history: config.history,
        advertise: config.advertise.clone(),
        cluster_id: record.founding.cluster_id(),
        seed: u64::from_le_bytes(random()?),
    })
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{Shutdown, TcpStream};
    use std::path::Path;

    use bytes::{Bytes, BytesMut};
    use protocol::IfNotLeader;
    use replica::{ClientId, Proposal, ReplyTo, SpaceNeed};
    use state::{BitFlip, Command, Origin, ValueRef, encode_command};

    use super::*;

    /// The configuration of a single-node cluster on ephemeral ports.
    fn config(data: &Path) -> NodeConfig {
        let flags = [
            ("data", data.display().to_string()),
            ("slot-bytes", "8MiB".to_owned()),
            ("io", "syscall".to_owned()),
        ];
        let config = NodeConfig::load(None, |_| None, &flags).unwrap();
        let any = "127.0.0.1:0".to_owned();
        NodeConfig { listen: any.clone(), peer_listen: any, ..config }
    }

    /// A shutdown request during startup was lost, so the main thread waited forever for the
    /// replica.
    #[test]
    fn shutdown_during_startup_stops_the_node() {
        let data = tempfile::tempdir().unwrap();
        let config = config(data.path());
        let (handle, stop) = Stop::manual();
        handle.stop();
        let (done, ended) = std::sync::mpsc::channel();
        let node = spawn("node", move || done.send(run(&config, stop))).unwrap();
        ended.recv_timeout(Duration::from_mins(1)).expect("the node stops").unwrap();
        join(node).unwrap();
    }

    /// Waits until the node serves a state that is not quarantined.
    fn serving(phase: &RwLock<Phase>) -> Arc<Shared> {
        loop {
            if let Phase::Serving(shared) = &*phase.read()
                && !shared.state.read().is_quarantined()
            {
                return Arc::clone(shared);
            }
            std::thread::yield_now();
        }
    }

    #[test]
    fn node_reloads_a_corrupt_in_memory_state() {
        let data = tempfile::tempdir().unwrap();
        let (config, phase) = (config(data.path()), Arc::new(RwLock::new(Phase::Opening)));
        let (handle, stop) = Stop::manual();
        let seen = Arc::clone(&phase);
        let listeners = Listeners::bind(&config, &look_up).unwrap();
        let main = move || run_on(&config, (&Ports::default(), listeners), stop, &seen);
        let node = spawn("node", main).unwrap();
        let shared = serving(&phase);
        while shared.clients.leader().is_none() {
            std::thread::yield_now();
        }
        let (key, mut command) = (Bytes::from_static(b"key"), BytesMut::new());
        let put = Command::Put { key: key.clone(), value: Bytes::from_static(b"value") };
        encode_command(Origin::NONE, &put, &mut command);
        shared.inbox.push(Input::Propose(Proposal {
            reply_to: ReplyTo::new(ClientId(1), 1),
            if_not_leader: IfNotLeader::Refuse,
            command: command.freeze(),
            room: SpaceNeed::Needs,
            wait: None,
            level: 0,
        }));
        while !shared.state.write().flip(BitFlip::Value, 0) {
            std::thread::yield_now();
        }
        while !shared.state.read().is_quarantined() {
            std::thread::yield_now();
        }
        let state = Arc::clone(&serving(&phase).state);
        while state.read().get(&key).is_none() {
            std::thread::yield_now();
        }
        assert_eq!(state.read().get(&key).unwrap().value, ValueRef::Inline(b"value"));
        handle.stop();
        join(node).unwrap();
    }

    /// A node without an address for a member started normally and never contacted that member.
    #[test]
    fn member_does_not_start_if_peers_differ_from_the_membership() {
        let data = tempfile::tempdir().unwrap();
        let config = config(data.path());
        let stopped = || Stop::manual().1;
        run(&config, stopped()).unwrap();
        let peers = [(1, "127.0.0.1:1".to_owned()), (2, "127.0.0.1:2".to_owned())];
        let other = NodeConfig { peers: peers.clone().into(), ..config.clone() };
        let refused = run(&other, stopped()).unwrap_err().to_string();
        assert!(refused.contains("--peers lists nodes 1, 2") && refused.contains("with nodes 1;"));
        let [own, _] = peers;
        run(&NodeConfig { peers: [own].into(), ..config.clone() }, stopped()).unwrap();
        run(&config, stopped()).unwrap();
    }

    /// With `--listen localhost:7400` a node listened on `::1` only, and refused IPv4 clients.
    #[test]
    fn every_listener_accepts_on_every_address_of_its_name() {
        let data = tempfile::tempdir().unwrap();
        let name = || "localhost:0".to_owned();
        let config = NodeConfig {
            listen: name(),
            peer_listen: name(),
            admin_listen: Some(name()),
            metrics_listen: Some(name()),
            ..config(data.path())
        };
        let two = |_: &str| Ok(vec![([127, 0, 0, 1], 0).into(), ([127, 0, 0, 2], 0).into()]);
        let listeners = Listeners::bind(&config, &two).unwrap();
        let Listeners { clients, peers, admin, metrics } = &listeners;
        let sockets = [clients, peers, admin, metrics].into_iter().flatten();
        let addresses: Vec<_> = sockets.map(|socket| socket.local_addr().unwrap()).collect();
        assert_eq!(addresses.len(), 8);
        let ((handle, stop), phase) = (Stop::manual(), Arc::new(RwLock::new(Phase::Opening)));
        let main = move || run_on(&config, (&Ports::default(), listeners), stop, &phase);
        let node = spawn("node", main).unwrap();
        for address in addresses {
            let mut stream = TcpStream::connect(address).unwrap();
            stream.set_read_timeout(Some(Duration::from_mins(1))).unwrap();
            stream.write_all(b"GET /livez HTTP/1.0\r\n\r\n").unwrap();
            stream.shutdown(Shutdown::Write).ok();
            // The node closes or resets a connection only after it has accepted it.
            let ended = stream.read_to_end(&mut Vec::new()).map_err(|error| error.kind());
            assert_ne!(ended, Err(io::ErrorKind::WouldBlock), "{address}");
        }
        handle.stop();
        join(node).unwrap();
    }
}

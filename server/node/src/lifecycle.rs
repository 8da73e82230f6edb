//! Runs a node: binds the listeners, starts the replica thread, and shuts both down.

mod bootstrap;
mod directory_monitor;
mod error;
mod event_loop;
pub mod force_new_cluster;
mod listeners;
mod options;
pub mod preflight;
mod replica_thread;
mod startup;
mod worker_thread;

use self::startup::ClientSide;
use std::io;
use std::sync::Arc;

use engine::disk::huge_pages;
use parking_lot::RwLock;
use replica::StateReloads;
use service::admission;
use service::budget::Budget;
use service::counters::ClientCounters;
use service::listener::{Acceptor, Phase};
use support::certificates::{self, EarliestExpiry};
use support::clock::Clock;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;
use tokio::time::timeout;

pub use self::error::{Ids, NodeError};
use self::listeners::{Listeners, look_up};
use self::replica_thread::{CLOSE_TIMEOUT, RunningReplica};
use crate::admin::{self, Admin, AdminPort};
use crate::config::{NodeConfig, PortKind};
use crate::descriptors;
use crate::encryption::{Encryption, keyring_for};
use crate::jwt_keys::JwtKeys;
use crate::memory_monitor;
use crate::metrics;
use crate::notify::{self, Stage};
use crate::peer::PeerTraffic;
use crate::ports::Ports;
use crate::shutdown::Stop;

/// A node uses transparent huge pages only if its memory limit holds this many: 4 GiB on x86-64.
const HUGE_PAGES_MIN: u64 = 2048;

/// Runs a node until a shutdown is requested or a fatal error occurs. If the in-memory state fails
/// verification, the replica restarts and reloads the state from disk.
pub fn run_with(config: &NodeConfig, ports: &Ports, stop: Stop) -> Result<(), NodeError> {
    let listeners = Listeners::bind(config, &look_up)?;
    run_on(config, ports, listeners, stop, &Arc::new(RwLock::new(Phase::Opening)))
}

/// Like [`run_with`], but loads the certificates itself.
#[cfg(test)]
fn run(config: &NodeConfig, stop: Stop) -> Result<(), NodeError> {
    run_with(config, &Ports::load(config)?, stop)
}

/// Runs a node on sockets that are already bound, and publishes its startup progress in `phase`.
fn run_on(
    config: &NodeConfig,
    ports: &Ports,
    mut listeners: Listeners,
    stop: Stop,
    phase: &Arc<RwLock<Phase>>,
) -> Result<(), NodeError> {
    let encryption = Encryption::new(keyring_for(&config.data, config.data_key_file.as_deref())?);
    let descriptors::Shares { clients: connections_max, beside_log } =
        descriptors::divide(config.connections_max, &config.data);
    restrict_huge_pages(config);
    let runtime = client_runtime(config)?;
    let slow_us = u64::try_from(config.slow_request.as_micros()).unwrap_or(u64::MAX);
    let (clock, counters) =
        (Clock::start(), Arc::new(ClientCounters::with_slow_threshold(slow_us)));
    let budget = Budget::new(config.memory.request_bytes_max);
    let budget = Arc::new(budget.with_watch_bytes_max(config.memory.watch_bytes_max));
    runtime.spawn(Arc::clone(&budget).run_reviews());
    let (settings, limits) = (config.memory_settings, config.memory);
    runtime.spawn(memory_monitor::run(settings, limits, Arc::clone(&budget), Arc::clone(phase)));
    let certificate_expiry = monitor_certificates(runtime.handle(), ports, clock);
    runtime.spawn(admission::adjust_limits(Arc::clone(&budget), Arc::clone(&counters), clock));
    let jwt_keys = JwtKeys::start(&config.jwt, &runtime, clock)?;
    let peer_traffic = PeerTraffic::default();
    let zookeeper_counters = Arc::<zookeeper::Counters>::default();
    let node = metrics::Node {
        zookeeper: Arc::clone(&zookeeper_counters),
        peer_traffic: peer_traffic.clone(),
        counters: Arc::clone(&counters),
        budget: Arc::clone(&budget),
        connections_max,
        data: config.data.clone(),
        space_bytes_max: config.space_bytes_max,
        etcd_quota_bytes: config.etcd.options.quota_bytes,
        started_ms: clock.wall_ms(),
        certificate_expiry,
        ports: ports.clone(),
        encryption: encryption.clone(),
        jwt_keys: jwt_keys.clone(),
    };
    let admin = Arc::new(Admin::new(config, Arc::clone(phase), clock, node));
    let acceptor = Acceptor::new(connections_max, Arc::clone(&budget), Arc::clone(&counters));
    let etcd = etcd::Server::new(
        config.etcd.options.clone(),
        Arc::clone(phase),
        Some(Arc::clone(&admin).etcd_metrics()),
    );
    let mut accepting = JoinSet::new();
    {
        let _guard = runtime.enter();
        let mut take = |kind| listeners.take(kind, ports);
        if let Some(listener) = take(PortKind::Etcd)? {
            accepting.spawn(Arc::clone(&etcd).accept(listener, Arc::clone(&acceptor)));
        }
        if let Some(listener) = take(PortKind::ZooKeeper)? {
            let options = config.zookeeper.options.clone();
            let server = zookeeper::Server::new(options, zookeeper_counters, Arc::clone(phase));
            accepting.spawn(server.accept(listener, Arc::clone(&acceptor)));
        }
        if let Some(listener) = take(PortKind::Kafka)? {
            let server = kafka::Server::new(config.kafka.options.clone(), Arc::clone(phase));
            accepting.spawn(server.accept(listener, Arc::clone(&acceptor)));
        }
        if let Some(listener) = take(PortKind::Client)? {
            accepting.spawn(acceptor.run_native(listener, Arc::clone(phase)));
        }
        if let Some(listener) = take(PortKind::Admin)? {
            runtime.spawn(admin::accept(listener, Arc::clone(&admin), AdminPort::Admin));
        }
        if let Some(listener) = take(PortKind::Metrics)? {
            runtime.spawn(admin::accept(listener, Arc::clone(&admin), AdminPort::Metrics));
        }
    }
    let mut stopping = Box::pin(async {
        let requested = stop.requested().await;
        tracing::info!("shutdown requested");
        notify::report(Stage::Stopping, "stopping; a leader transfers leadership first");
        requested
    });
    let client_side = ClientSide {
        runtime: runtime.handle().clone(),
        budget,
        counters,
        peer_traffic,
        encryption,
        jwt_keys,
        descriptors_beside_log: beside_log,
    };
    let mut reloads = StateReloads::default();
    loop {
        let peers = listeners.duplicate(PortKind::Peer)?;
        let running =
            RunningReplica::spawn(config, ports, peers, phase, reloads, clock, &client_side)?;
        let outcome = runtime.block_on(running.run(&mut stopping))?;
        if let Some(next) = outcome.reloads() {
            tracing::warn!(renewals = next.count, "reloading the in-memory state from disk");
            reloads = next;
            *phase.write() = Phase::Opening;
            outcome.close(&runtime)?;
            continue;
        }
        accepting.abort_all();
        let result = outcome.close(&runtime);
        runtime.block_on(async { timeout(CLOSE_TIMEOUT, etcd.drained()).await.ok() });
        runtime.shutdown_background();
        return result;
    }
}

/// Starts the tasks that reload the certificates and revocation lists, and report their problems.
fn monitor_certificates(
    runtime: &tokio::runtime::Handle,
    ports: &Ports,
    clock: Clock,
) -> EarliestExpiry {
    let (credentials, expiry) =
        (ports.all_credentials().cloned().collect(), EarliestExpiry::default());
    runtime.spawn(certificates::monitor(credentials, expiry.clone(), clock));
    runtime.spawn(crate::revocation::monitor(ports.clone(), ports.revocation_problems()));
    expiry
}

/// Disables transparent huge pages on a small node. Under load, they make about 50 pages of the
/// allocator's unused memory resident.
fn restrict_huge_pages(config: &NodeConfig) {
    if config.memory.limit_bytes < HUGE_PAGES_MIN * huge_pages::kernel_page_bytes() as u64
        && let Err(error) = rustix::thread::disable_transparent_huge_pages(true)
    {
        tracing::debug!(%error, "cannot disable transparent huge pages");
    }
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

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{Shutdown, TcpStream};
    use std::path::Path;
    use std::time::Duration;

    use bytes::{Bytes, BytesMut};
    use protocol::IfNotLeader;
    use replica::{ClientId, Input, Proposal, ReplyTo, SpaceNeed};
    use service::Service;
    use state::{BitFlip, Command, Origin, ValueRef, encode_command};

    use super::replica_thread::{join, spawn};
    use super::*;
    use crate::config::{EtcdConfig, KafkaConfig, ZooKeeperConfig};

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

    /// Regression test: a shutdown request during startup was lost, so the main thread waited
    /// forever for the replica.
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

    /// Waits until the node serves clients from a valid in-memory state. A state that has failed
    /// verification does not count.
    fn serving(phase: &RwLock<Phase>) -> Arc<Service> {
        loop {
            if let Phase::Serving(service) = &*phase.read()
                && !service.state().read().is_quarantined()
            {
                return Arc::clone(service);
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
        let main = move || run_on(&config, &Ports::default(), listeners, stop, &seen);
        let node = spawn("node", main).unwrap();
        let service = serving(&phase);
        while service.view().leader.is_none() {
            std::thread::yield_now();
        }
        let (key, mut command) = (Bytes::from_static(b"key"), BytesMut::new());
        let put = Command::Put { key: key.clone(), value: Bytes::from_static(b"value") };
        encode_command(Origin::NONE, &put, &mut command);
        service.inbox().push(Input::Propose(Proposal {
            reply_to: ReplyTo::new(ClientId(0), 1),
            if_not_leader: IfNotLeader::Refuse,
            command: command.freeze(),
            room: SpaceNeed::Needs,
            wait: None,
            level: 0,
            party: 0,
        }));
        while !service.state().write().flip(BitFlip::Value, 0) {
            std::thread::yield_now();
        }
        while !service.state().read().is_quarantined() {
            std::thread::yield_now();
        }
        let state = Arc::clone(serving(&phase).state());
        while state.read().get(&key).is_none() {
            std::thread::yield_now();
        }
        assert_eq!(state.read().get(&key).unwrap().value, ValueRef::Inline(b"value"));
        handle.stop();
        join(node).unwrap();
    }

    /// Regression test: a node had no address for one of the members. It started normally and never
    /// contacted that member.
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

    /// Regression test: with `--listen localhost:7400` a node listened on `::1` only, and refused
    /// IPv4 clients.
    #[test]
    fn every_listener_accepts_on_every_address_of_its_name() {
        let data = tempfile::tempdir().unwrap();
        let name = || "localhost:0".to_owned();
        let config = NodeConfig {
            listen: name(),
            peer_listen: name(),
            admin_listen: Some(name()),
            metrics_listen: Some(name()),
            etcd: EtcdConfig { listen: Some(name()), ..EtcdConfig::default() },
            zookeeper: ZooKeeperConfig { listen: Some(name()), ..ZooKeeperConfig::default() },
            kafka: KafkaConfig { listen: Some(name()), ..KafkaConfig::default() },
            ..config(data.path())
        };
        let two = |_: &str| Ok(vec![([127, 0, 0, 1], 0).into(), ([127, 0, 0, 2], 0).into()]);
        let listeners = Listeners::bind(&config, &two).unwrap();
        let sockets = PortKind::ALL.into_iter().flat_map(|kind| listeners.duplicate(kind).unwrap());
        let addresses: Vec<_> = sockets.map(|socket| socket.local_addr().unwrap()).collect();
        assert_eq!(addresses.len(), 14);
        let ((handle, stop), phase) = (Stop::manual(), Arc::new(RwLock::new(Phase::Opening)));
        let main = move || run_on(&config, &Ports::default(), listeners, stop, &phase);
        let node = spawn("node", main).unwrap();
        for address in addresses {
            let mut stream = TcpStream::connect(address).unwrap();
            stream.set_read_timeout(Some(Duration::from_mins(1))).unwrap();
            stream.write_all(b"GET /livez HTTP/1.0\r\n\r\n").unwrap();
            stream.shutdown(Shutdown::Write).ok();
            // Read until the node closes or resets the connection. Either outcome proves that the
            // node has accepted it.
            let ended = stream.read_to_end(&mut Vec::new()).map_err(|error| error.kind());
            assert_ne!(ended, Err(io::ErrorKind::WouldBlock), "{address}");
        }
        handle.stop();
        join(node).unwrap();
    }
}

//! A simulated cluster with an etcd port on each node.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use etcd::{Options, Server};
use parking_lot::{Mutex, MutexGuard, RwLock};
use protocol::Limits;
use service::budget::{ClientUsage, Reservation};
use service::cluster::{Attributes, Upkeep};
use service::incoming::Listener;
use service::listener::{Acceptor, Phase};
use service::simulated::{self, STEP_US};
use tls::Port;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{JoinSet, yield_now};
use tokio::time::{sleep, timeout};

use crate::client::{Client, HANG_TIMEOUT};

/// A running cluster whose nodes have the IDs 1 to n. A background task advances its simulated
/// time, never faster than real time.
pub(crate) struct Cluster {
    simulated: Arc<Mutex<simulated::Cluster>>,
    addresses: Vec<SocketAddr>,
    phases: Vec<Arc<RwLock<Phase>>>,
    is_paused: Arc<AtomicBool>,
    _tasks: JoinSet<()>,
}

/// Starts a cluster of one node, and connects to it.
pub(crate) async fn single_node() -> (Cluster, Client) {
    single_node_with(Options::default()).await
}

pub(crate) async fn single_node_with(options: Options) -> (Cluster, Client) {
    let cluster = Cluster::with_options(1, options).await;
    let client = cluster.client(1).await;
    (cluster, client)
}

impl Cluster {
    pub(crate) async fn start(nodes: u64) -> Cluster {
        Cluster::with_options(nodes, Options::default()).await
    }

    pub(crate) async fn with_options(nodes: u64, options: Options) -> Cluster {
        let limits = Limits::with_value_bytes_max(options.request_bytes_max.max(1 << 20));
        Cluster::serve(simulated::Cluster::with_limits(nodes, limits), nodes, options).await
    }

    /// Starts one node with a client memory budget of `bytes`.
    pub(crate) async fn with_budget(bytes: u64) -> Cluster {
        let simulated = simulated::Cluster::with_budget(1, Limits::default(), bytes);
        Cluster::serve(simulated, 1, Options::default()).await
    }

    /// Starts one node with these settings of its replica. It serves partial snapshots.
    pub(crate) async fn with_settings(settings: simulated::Settings) -> Cluster {
        let options = Options { partial_snapshots: true, ..Options::default() };
        Cluster::serve(simulated::Cluster::with_settings(1, settings), 1, options).await
    }

    /// Starts a cluster that has not elected its first leader yet.
    pub(crate) async fn before_election(nodes: u64) -> Cluster {
        let simulated = simulated::Cluster::before_election(nodes, Limits::default());
        Cluster::serve(simulated, nodes, Options::default()).await
    }

    /// Starts one node that admits `max` connections.
    pub(crate) async fn with_connections_max(max: usize) -> Cluster {
        Cluster::serve_upto(simulated::Cluster::start(1), 1, Options::default(), max).await
    }

    async fn serve(simulated: simulated::Cluster, nodes: u64, options: Options) -> Cluster {
        Cluster::serve_upto(simulated, nodes, options, 1_000).await
    }

    async fn serve_upto(
        simulated: simulated::Cluster,
        nodes: u64,
        options: Options,
        connections_max: usize,
    ) -> Cluster {
        let (mut addresses, mut phases, mut tasks) = (Vec::new(), Vec::new(), JoinSet::new());
        for id in 1..=nodes {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap();
            let phase = Arc::new(RwLock::new(Phase::Serving(Arc::clone(simulated.service(id)))));
            phases.push(Arc::clone(&phase));
            let options =
                Options { advertise: vec![format!("http://{address}")], ..options.clone() };
            let attributes = Attributes {
                name: format!("node-{id}"),
                peer_urls: vec![format!("http://node-{id}:7410")],
                client_urls: options.advertise.clone(),
            };
            tasks.spawn(Upkeep::new(Arc::clone(simulated.service(id)), Some(attributes)).run());
            let server = Server::new(options, phase, None);
            let listener = Listener::new("etcd", vec![(listener, Port::default())]);
            let budget = Arc::new(service::budget::Budget::new(1 << 20));
            tasks.spawn(
                server.accept(listener, Acceptor::new(connections_max, budget, Arc::default())),
            );
            addresses.push(address);
        }
        let (simulated, is_paused) = (Arc::new(Mutex::new(simulated)), Arc::default());
        tasks.spawn(run(Arc::clone(&simulated), Arc::clone(&is_paused)));
        Cluster { simulated, addresses, phases, is_paused, _tasks: tasks }
    }

    /// Gives access to the nodes, for example to isolate one. Drop the guard before an `await`.
    pub(crate) fn simulated(&self) -> MutexGuard<'_, simulated::Cluster> {
        self.simulated.lock()
    }

    /// Cuts the power of a node and starts it again, without links to its peers.
    pub(crate) fn restart(&self, node: u64) {
        let mut simulated = self.simulated();
        simulated.restart(node);
        let phase = &self.phases[usize::try_from(node).unwrap() - 1];
        *phase.write() = Phase::Serving(Arc::clone(simulated.service(node)));
    }

    pub(crate) fn leader(&self) -> u64 {
        self.simulated().leader()
    }

    pub(crate) fn follower(&self) -> u64 {
        self.simulated().follower()
    }

    /// Advances the simulated time by `duration`, without waiting for real time.
    pub(crate) async fn advance(&self, duration: Duration) {
        for _ in 0..duration.as_millis().div_ceil(10) {
            self.simulated().step_by(10_000);
            yield_now().await;
        }
    }

    /// Stops or resumes the background task that runs the replicas. The etcd ports keep running.
    pub(crate) fn pause(&self, is_paused: bool) {
        self.is_paused.store(is_paused, Ordering::Relaxed);
    }

    /// Lets the cluster run until `condition` holds.
    pub(crate) async fn until(&self, condition: impl Fn() -> bool) {
        for _ in 0..60_000 {
            if condition() {
                return;
            }
            self.advance(Duration::from_millis(1)).await;
            sleep(Duration::from_millis(1)).await;
        }
        panic!("the condition never held");
    }

    /// The client memory that node 1 has charged.
    pub(crate) fn held_bytes(&self) -> u64 {
        self.simulated().budget(1).held_bytes()
    }

    /// The client of node 1 that holds the most memory.
    pub(crate) fn heaviest_client(&self) -> ClientUsage {
        self.simulated().service(1).heaviest_clients(1).remove(0)
    }

    /// Takes so much of a node's memory budget that only `bytes` remain for large requests and
    /// replies, until the result is dropped. The holders are too small to yield to any client.
    pub(crate) fn leave_free(&self, node: u64, bytes: usize) -> Vec<Reservation> {
        const HOLDERS: usize = 4_096;
        let bytes_max = usize::try_from(self.simulated().budget(node).bytes_max()).unwrap();
        let hold = |_| {
            let mut reservation = self.simulated().service(node).reservation();
            reservation.hold((bytes_max / 32 * 31 - bytes) / HOLDERS);
            reservation
        };
        (0..HOLDERS).map(hold).collect()
    }

    pub(crate) fn address(&self, node: u64) -> SocketAddr {
        self.addresses[usize::try_from(node).unwrap() - 1]
    }

    /// Opens a new connection to a node.
    pub(crate) async fn client(&self, node: u64) -> Client {
        Client::connect(self.address(node)).await
    }

    /// Sends an HTTP/1.0 request, whose response is never chunked. Returns the status and the body.
    pub(crate) async fn http(
        &self,
        node: u64,
        method: &str,
        path: &str,
        body: &str,
    ) -> (u16, String) {
        let length = body.len();
        let request = format!("{method} {path} HTTP/1.0\r\nContent-Length: {length}\r\n\r\n{body}");
        let response = String::from_utf8(self.exchange(node, request.as_bytes()).await).unwrap();
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        (head.split(' ').nth(1).unwrap().parse().unwrap(), body.to_owned())
    }

    /// Sends raw bytes on a new connection, and reads until the node closes it.
    pub(crate) async fn exchange(&self, node: u64, request: &[u8]) -> Vec<u8> {
        let mut socket = TcpStream::connect(self.address(node)).await.unwrap();
        socket.write_all(request).await.unwrap();
        let mut response = Vec::new();
        timeout(HANG_TIMEOUT, socket.read_to_end(&mut response)).await.unwrap().unwrap();
        response
    }
}

async fn run(simulated: Arc<Mutex<simulated::Cluster>>, is_paused: Arc<AtomicBool>) {
    /// The number of simulation steps between two sleeps. Several short steps let a request
    /// complete without waiting for the timer.
    const STEPS: u64 = 8;
    loop {
        for _ in 0..STEPS {
            if !is_paused.load(Ordering::Relaxed) {
                simulated.lock().step_by(STEP_US / STEPS);
            }
            yield_now().await;
        }
        sleep(Duration::from_micros(STEP_US)).await;
    }
}

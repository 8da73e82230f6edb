//! What a case works with: connections, common patterns of misbehavior, and the phases of its
//! measurement.

use std::cell::RefCell;
use std::future::pending;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use etcd_api::client::Channel;
use tokio::net::{TcpSocket, TcpStream};
use tokio::task::{JoinSet, yield_now};
use tokio::time::{sleep, timeout};
use znode::client::Request;

use super::quiet::{Phase, QuietClients};
use super::users;
use super::wire::{Addresses, Answer, Api, Op, Wire};
use crate::report::stats::to_f64;

/// The address of the misbehaving clients' host. The quiet clients use 127.0.0.1.
const HOST: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 100);
const SESSION_TIMEOUT_MS: u32 = 40_000;
const PING_INTERVAL: Duration = Duration::from_secs(10);
const RECONNECT_DELAY: Duration = Duration::from_millis(200);
/// The bytes of values in flight while a case prepares its keys.
const FILL_BYTES: usize = 2 << 20;
const FILL_REQUESTS_MAX: usize = 2_000;

/// The script of a case. Its clients keep running after it returns.
pub(super) type Play = fn(Scene) -> Pin<Box<dyn Future<Output = io::Result<()>>>>;

/// The results of the misbehaving clients.
#[derive(Debug, Clone, Default)]
pub(super) struct Tally {
    pub(super) served: u64,
    /// The number of error responses and of lost connections.
    pub(super) refused: u64,
    pub(super) first_refusal: Option<String>,
    /// The throughput beside the quiet clients, divided by the throughput without them.
    pub(super) throughput_ratio: Option<f64>,
}

#[derive(Clone)]
pub(super) struct Scene {
    pub(super) api: Api,
    shared: Rc<Shared>,
}

struct Shared {
    addresses: Addresses,
    quiet: QuietClients,
    window: Duration,
    shrink: usize,
    round: u32,
    tally: RefCell<Tally>,
    clients: RefCell<JoinSet<()>>,
}

/// The key number `number` below `parent`.
pub(super) fn key(parent: &str, number: usize) -> Bytes {
    format!("{parent}/{number:08}").into()
}

pub(super) fn value(bytes: usize) -> Bytes {
    vec![b'v'; bytes].into()
}

impl Scene {
    pub(super) fn new(
        api: Api,
        addresses: Addresses,
        quiet: QuietClients,
        window: Duration,
        shrink: u32,
        round: u32,
    ) -> Scene {
        let (shrink, (tally, clients)) = (shrink as usize, Default::default());
        let shared = Shared { addresses, quiet, window, shrink, round, tally, clients };
        Scene { api, shared: Rc::new(shared) }
    }

    pub(super) async fn play(&self, play: Play) -> io::Result<()> {
        self.shared.quiet.started().await;
        play(self.clone()).await
    }

    pub(super) fn tally(&self) -> Tally {
        self.shared.tally.borrow().clone()
    }

    /// Applies `--shrink` to a number of clients or keys.
    pub(super) fn count(&self, full: usize) -> usize {
        full.div_ceil(self.shared.shrink)
    }

    /// Starts a phase, and waits for the length of one measurement.
    pub(super) async fn measure(&self, phase: Phase) {
        self.enter(phase);
        sleep(self.shared.window).await;
    }

    pub(super) fn enter(&self, phase: Phase) {
        self.shared.quiet.enter(phase);
    }

    /// Measures the running clients' throughput with and without the quiet clients. The order
    /// alternates between rounds.
    pub(super) async fn compare_throughput(&self) {
        self.measure(Phase::Preparation).await;
        let mut served = [0; 2];
        let first = self.shared.round as usize % 2;
        for side in [first, 1 - first] {
            let before = self.tally().served;
            self.measure([Phase::Strain, Phase::Silence][side]).await;
            served[side] = self.tally().served - before;
        }
        let ratio = to_f64(served[0]) / to_f64(served[1].max(1));
        self.shared.tally.borrow_mut().throughput_ratio = Some(ratio);
    }

    pub(super) fn record(&self, answer: Answer) {
        let mut tally = self.shared.tally.borrow_mut();
        match answer {
            Ok(_) => tally.served += 1,
            Err(text) => {
                tally.refused += 1;
                tally.first_refusal.get_or_insert(text);
            }
        }
    }

    pub(super) async fn dial(&self) -> io::Result<TcpStream> {
        let addr = self.shared.addresses.of(self.api).parse().map_err(io::Error::other)?;
        let socket = TcpSocket::new_v4()?;
        socket.bind(SocketAddr::from((HOST, 0)))?;
        socket.set_nodelay(true)?;
        socket.connect(addr).await
    }

    pub(super) async fn open(&self) -> io::Result<Wire> {
        self.open_as(None).await
    }

    pub(super) async fn open_as(&self, login: Option<(&str, &str)>) -> io::Result<Wire> {
        Wire::open(self.api, self.dial().await?, SESSION_TIMEOUT_MS, login).await
    }

    /// Opens a gRPC connection whose calls have small windows, and can be canceled.
    pub(super) async fn channel(&self) -> io::Result<Channel> {
        users::channel(self.dial().await?).await
    }

    /// Performs `ops`, with at most `inflight` of them open, and records their results.
    pub(super) async fn pipeline(
        &self,
        wire: &mut Wire,
        inflight: usize,
        ops: impl IntoIterator<Item = Op>,
    ) -> io::Result<()> {
        pipeline(wire, inflight, ops, |answer| {
            self.record(answer);
            Ok(())
        })
        .await
    }

    /// Performs writes that prepare a case, and that must succeed.
    pub(super) async fn prepare(
        &self,
        wire: &mut Wire,
        value_bytes: usize,
        ops: impl IntoIterator<Item = Op>,
    ) -> io::Result<()> {
        let inflight = (FILL_BYTES / value_bytes.max(1)).clamp(1, FILL_REQUESTS_MAX);
        pipeline(wire, inflight, ops, |answer| answer.map(drop).map_err(io::Error::other)).await
    }

    /// Creates `parent`, and `keys` keys below it.
    pub(super) async fn fill(&self, parent: &str, keys: usize, bytes: usize) -> io::Result<()> {
        // The gateway serves the same keys as gRPC, which is faster.
        let api = if self.api == Api::Gateway { Api::Etcd } else { self.api };
        let mut wire = Scene { api, ..self.clone() }.open().await?;
        wire.call(Op::Create(parent.to_owned().into(), Bytes::new())).await?;
        let value = value(bytes);
        let ops = (0..keys).map(|number| Op::Create(key(parent, number), value.clone()));
        self.prepare(&mut wire, bytes, ops).await
    }

    /// Starts `clients` clients. Each repeats `behave`, after a pause if it has failed.
    pub(super) fn repeat(
        &self,
        clients: usize,
        behave: impl AsyncFn(&Scene) -> io::Result<()> + Clone + 'static,
    ) {
        for _ in 0..clients {
            let (scene, behave) = (self.clone(), behave.clone());
            self.shared.clients.borrow_mut().spawn_local(async move {
                loop {
                    match behave(&scene).await {
                        Ok(()) => yield_now().await,
                        Err(error) => {
                            scene.record(Err(error.to_string()));
                            sleep(RECONNECT_DELAY).await;
                        }
                    }
                }
            });
        }
    }

    /// Stops the clients that have been started so far.
    pub(super) fn stop_clients(&self) {
        self.shared.clients.borrow_mut().abort_all();
    }

    /// Starts clients that always have `inflight` requests open. `op` makes a client's nth request.
    pub(super) fn flood(
        &self,
        clients: usize,
        inflight: usize,
        op: impl Fn(usize) -> Op + Clone + 'static,
    ) {
        self.repeat(clients, async move |scene| {
            scene.pipeline(&mut scene.open().await?, inflight, (0..).map(&op)).await
        });
    }

    /// Starts clients that send `ops` and never read.
    pub(super) fn send_and_stall(&self, clients: usize, ops: Vec<Op>) {
        self.repeat(clients, async move |scene| {
            let mut wire = scene.open().await?;
            wire.send_only(ops.clone()).await?;
            scene.record(Ok(Bytes::new()));
            pending().await
        });
    }

    /// Keeps a connection and its session open, and reads what arrives, until the node closes it.
    pub(super) async fn idle(&self, wire: &mut Wire) -> io::Result<()> {
        loop {
            match timeout(PING_INTERVAL, wire.receive()).await {
                Ok(answer) => self.record(answer?),
                Err(_) if self.api == Api::Zookeeper => wire.send(Op::Zookeeper(Request::ping())),
                Err(_) => {}
            }
        }
    }
}

async fn pipeline(
    wire: &mut Wire,
    inflight: usize,
    ops: impl IntoIterator<Item = Op>,
    mut take: impl FnMut(Answer) -> io::Result<()>,
) -> io::Result<()> {
    let mut open = 0;
    for op in ops {
        if open == inflight {
            take(wire.receive().await?)?;
            open -= 1;
        }
        wire.send(op);
        open += 1;
    }
    for _ in 0..open {
        take(wire.receive().await?)?;
    }
    Ok(())
}

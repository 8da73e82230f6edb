//! A simulated cluster with an etcd port on each node, and a small gRPC client.

use std::marker::PhantomData;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use etcd::{Code, Options, Server, Status};
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use http::HeaderMap;
use parking_lot::{Mutex, MutexGuard, RwLock};
use percent_encoding::percent_decode;
use prost::Message;
use protocol::Limits;
use service::budget::Reservation;
use service::cluster::{Attributes, Upkeep};
use service::incoming::Listener;
use service::listener::{Acceptor, Phase};
use service::simulated::{self, STEP_US};
use tls::Port;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{JoinSet, yield_now};
use tokio::time::{sleep, timeout};

/// A test that waits this long for a response has hung.
const HANG_TIMEOUT: Duration = Duration::from_mins(1);

/// A running cluster whose nodes have the IDs 1 to n. A background task advances its simulated
/// time, never faster than real time.
pub(crate) struct Cluster {
    simulated: Arc<Mutex<simulated::Cluster>>,
    addresses: Vec<SocketAddr>,
    phases: Vec<Arc<RwLock<Phase>>>,
    _tasks: JoinSet<()>,
}

/// One HTTP/2 connection. Clones share it.
#[derive(Clone)]
pub(crate) struct Client {
    sender: SendRequest<Bytes>,
    metadata: Vec<(&'static str, String)>,
}

/// An open call whose responses have type `R`. Dropping it cancels the call.
pub(crate) struct Stream<R> {
    requests: SendStream<Bytes>,
    head: Option<ResponseFuture>,
    body: Option<(HeaderMap, RecvStream)>,
    input: BytesMut,
    response: PhantomData<fn() -> R>,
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

    /// Starts a cluster that has not elected its first leader yet.
    pub(crate) async fn before_election(nodes: u64) -> Cluster {
        let simulated = simulated::Cluster::before_election(nodes, Limits::default());
        Cluster::serve(simulated, nodes, Options::default()).await
    }

    async fn serve(simulated: simulated::Cluster, nodes: u64, options: Options) -> Cluster {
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
            tasks.spawn(server.accept(listener, Acceptor::new(1_000, Arc::default())));
            addresses.push(address);
        }
        let simulated = Arc::new(Mutex::new(simulated));
        tasks.spawn(run(Arc::clone(&simulated)));
        Cluster { simulated, addresses, phases, _tasks: tasks }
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

    /// Takes so much of a node's memory budget that only `bytes` remain for large requests and
    /// replies, until the result is dropped.
    pub(crate) fn leave_free(&self, node: u64, bytes: usize) -> Reservation {
        let bytes_max = usize::try_from(self.simulated().budget(node).bytes_max()).unwrap();
        let mut reservation = self.simulated().service(node).reservation();
        reservation.hold(bytes_max / 8 * 7 - bytes);
        reservation
    }

    pub(crate) fn address(&self, node: u64) -> SocketAddr {
        self.addresses[usize::try_from(node).unwrap() - 1]
    }

    /// Opens a new connection to a node.
    pub(crate) async fn client(&self, node: u64) -> Client {
        let socket = TcpStream::connect(self.address(node)).await.unwrap();
        socket.set_nodelay(true).unwrap();
        let mut builder = h2::client::Builder::new();
        let handshake = builder.initial_connection_window_size(1 << 30).handshake(socket);
        let (sender, connection) = handshake.await.unwrap();
        tokio::spawn(connection);
        Client { sender, metadata: Vec::new() }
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

async fn run(simulated: Arc<Mutex<simulated::Cluster>>) {
    /// The number of simulation steps between two sleeps. Several short steps let a request
    /// complete without waiting for the timer.
    const STEPS: u64 = 8;
    loop {
        for _ in 0..STEPS {
            simulated.lock().step_by(STEP_US / STEPS);
            yield_now().await;
        }
        sleep(Duration::from_micros(STEP_US)).await;
    }
}

impl Client {
    /// Returns a client on the same connection that adds a header, such as `token`, to its calls.
    pub(crate) fn with(&self, name: &'static str, value: &str) -> Client {
        let mut client = self.clone();
        client.metadata.push((name, value.to_owned()));
        client
    }

    /// Makes a unary call. `method` is `KV/Put` for the package `etcdserverpb`, or a full path.
    pub(crate) async fn call<R: Message + Default>(
        &self,
        method: &str,
        request: impl Message,
    ) -> Result<R, Status> {
        let mut stream = self.server_stream(method, request).await;
        let response = stream.next().await?.expect("a unary call has a response");
        assert!(stream.next().await?.is_none(), "a unary call has one response");
        Ok(response)
    }

    /// Starts a call with one request and a stream of responses.
    pub(crate) async fn server_stream<R: Message + Default>(
        &self,
        method: &str,
        request: impl Message,
    ) -> Stream<R> {
        let mut stream = self.stream(method).await;
        stream.send(request);
        stream.close();
        stream
    }

    /// Starts a bidirectional call.
    pub(crate) async fn stream<R: Message + Default>(&self, method: &str) -> Stream<R> {
        let package = if method.starts_with('/') { "" } else { "/etcdserverpb." };
        let mut head = http::Request::post(format!("http://localhost{package}{method}"))
            .header("content-type", "application/grpc")
            .header("te", "trailers");
        for (name, value) in &self.metadata {
            head = head.header(*name, value);
        }
        let mut sender = self.sender.clone().ready().await.unwrap();
        let (head, requests) = sender.send_request(head.body(()).unwrap(), false).unwrap();
        let (head, input) = (Some(head), BytesMut::new());
        Stream { requests, head, body: None, input, response: PhantomData }
    }
}

impl<R: Message + Default> Stream<R> {
    #[expect(clippy::needless_pass_by_value, reason = "tests build each request in place")]
    pub(crate) fn send(&mut self, request: impl Message) {
        self.send_raw(frame(&request.encode_to_vec()));
    }

    /// Sends bytes without a message prefix. If the call has ended, `next` reports why.
    pub(crate) fn send_raw(&mut self, bytes: Bytes) {
        self.requests.send_data(bytes, false).ok();
    }

    /// Ends the stream of requests.
    pub(crate) fn close(&mut self) {
        self.requests.send_data(Bytes::new(), true).ok();
    }

    /// Returns the next response, or `None` if the call has ended with status OK.
    pub(crate) async fn next(&mut self) -> Result<Option<R>, Status> {
        timeout(HANG_TIMEOUT, self.read()).await.expect("the node responds")
    }

    /// Returns the next response, which must exist.
    pub(crate) async fn message(&mut self) -> R {
        self.next().await.unwrap().expect("the stream has another response")
    }

    /// Waits for the response headers, without reading a message.
    pub(crate) async fn begin(&mut self) {
        timeout(HANG_TIMEOUT, self.read_head()).await.expect("the node responds").unwrap();
    }

    async fn read_head(&mut self) -> Result<(), Status> {
        if let Some(head) = &mut self.head {
            let (head, body) = head.await.map_err(broken)?.into_parts();
            (self.head, self.body) = (None, Some((head.headers, body)));
        }
        Ok(())
    }

    async fn read(&mut self) -> Result<Option<R>, Status> {
        self.read_head().await?;
        let (headers, body) = self.body.as_mut().unwrap();
        if headers.contains_key("grpc-status") {
            return status(headers).map(|()| None);
        }
        loop {
            let length = self.input.get(1..5).map(|mut prefix| prefix.get_u32() as usize);
            if let Some(length) = length.filter(|length| self.input.len() >= 5 + length) {
                return Ok(Some(R::decode(&self.input.split_to(5 + length)[5..]).unwrap()));
            }
            let Some(chunk) = body.data().await.transpose().map_err(broken)? else { break };
            body.flow_control().release_capacity(chunk.len()).unwrap();
            self.input.extend_from_slice(&chunk);
        }
        *headers = body.trailers().await.map_err(broken)?.expect("a call ends with trailers");
        status(headers).map(|()| None)
    }
}

/// Puts the gRPC prefix before an encoded message.
pub(crate) fn frame(message: &[u8]) -> Bytes {
    let mut frame = BytesMut::new();
    frame.put_u8(0);
    frame.put_u32(message.len().try_into().unwrap());
    frame.put_slice(message);
    frame.freeze()
}

#[expect(clippy::needless_pass_by_value, reason = "it is an argument of `map_err`")]
fn broken(error: h2::Error) -> Status {
    Status::new(Code::Unavailable, error.to_string())
}

fn status(headers: &HeaderMap) -> Result<(), Status> {
    let code = Code::ALL[headers["grpc-status"].to_str().unwrap().parse::<usize>().unwrap()];
    if code == Code::Ok {
        return Ok(());
    }
    let message = percent_decode(headers["grpc-message"].as_bytes()).decode_utf8().unwrap();
    Err(Status::new(code, message.into_owned()))
}

//! A ZooKeeper session that moves between servers.
//!
//! The timing is that of the Java client: a ping after a third of the session timeout, and a new
//! connection after two thirds without a packet. An expired session is replaced with a new one.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{interval, sleep, timeout};
use znode::client::code::{NO_NODE, NODE_EXISTS, OK};
use znode::client::flags::{EPHEMERAL, PERSISTENT, SEQUENTIAL};
use znode::client::{self, ANY_VERSION, Reply, Request, take_packet, xid};
use znode::codes::op;
use znode::jute::Decoder;

use super::{Zookeeper, create, decode_item};
use crate::targets::pipeline::{read_some, round_trip};
use crate::targets::{dial, malformed};

const RECONNECT_PAUSE: Duration = Duration::from_millis(20);

/// A break in a session's service.
pub(in crate::targets) enum Interruption {
    Disconnected,
    Expired,
}

/// A handle to a session. Paths have no leading slash.
pub(in crate::targets) struct Session {
    calls: mpsc::UnboundedSender<Call>,
    /// Changes when a watch fires, and when the watches are lost with their connection.
    wakeups: watch::Receiver<()>,
}

struct Call {
    request: Request,
    reply: oneshot::Sender<Reply>,
}

/// The background task that owns the connection.
struct Driver {
    calls: mpsc::UnboundedReceiver<Call>,
    wakeups: watch::Sender<()>,
    /// The session to resume on a new connection. The default opens a new one.
    session: client::Session,
    /// The highest zxid in any reply.
    seen: u64,
    timeout: Duration,
}

impl Session {
    /// Starts a session at the first of `endpoints`. Requires: the caller runs in a `LocalSet`.
    pub(in crate::targets) fn open(
        endpoints: Vec<String>,
        timeout: Duration,
        report: impl Fn(Interruption) + 'static,
    ) -> Session {
        let ((calls, queue), (wake, wakeups)) = (mpsc::unbounded_channel(), watch::channel(()));
        let session = client::Session::default();
        let driver = Driver { calls: queue, wakeups: wake, session, seen: 0, timeout };
        tokio::task::spawn_local(driver.run(endpoints, report));
        Session { calls, wakeups }
    }

    /// Writes a znode, and creates it if it does not exist.
    pub(in crate::targets) async fn set(&self, path: &str, value: &[u8]) -> io::Result<()> {
        let path = format!("/{path}");
        while self.call(Request::set_data(&path, value, ANY_VERSION), NO_NODE).await?.is_none() {
            if self.call(create(path.as_bytes(), value, PERSISTENT), NODE_EXISTS).await?.is_some() {
                break;
            }
        }
        Ok(())
    }

    /// Creates an ephemeral sequential znode.
    pub(in crate::targets) async fn create_sequential(&self, path: &str) -> io::Result<()> {
        let create = create(format!("/{path}").as_bytes(), b"", EPHEMERAL | SEQUENTIAL);
        self.call(create, OK).await.map(drop)
    }

    /// Deletes a znode if it exists.
    pub(in crate::targets) async fn delete(&self, path: &str) -> io::Result<()> {
        self.call(Request::delete(&format!("/{path}"), ANY_VERSION), NO_NODE).await.map(drop)
    }

    /// Lists the children of a znode, or returns `None` if it does not exist.
    pub(in crate::targets) async fn children(&self, path: &str) -> io::Result<Option<Vec<String>>> {
        let list = Request::get_children(&format!("/{path}"), false).with_opcode(op::GET_CHILDREN);
        let Some(mut body) = self.call(list, NO_NODE).await? else { return Ok(None) };
        Ok(Some(body.list(|it| Ok(String::from_utf8_lossy(&it.string()?).into_owned()))?))
    }

    /// Returns the version of a znode and a future that completes when the znode may have changed,
    /// or `None` if the znode does not exist.
    pub(in crate::targets) async fn watch(
        &self,
        path: &str,
    ) -> io::Result<Option<(u64, impl Future<Output = ()> + use<>)>> {
        let mut wakeups = self.wakeups.clone();
        wakeups.mark_unchanged();
        let get = Request::get_data(&format!("/{path}"), true);
        let Some(body) = self.call(get, NO_NODE).await? else { return Ok(None) };
        let change = async move { wakeups.changed().await.unwrap_or_default() };
        Ok(Some((decode_item(body)?.mod_revision, change)))
    }

    /// Sends a request as soon as the session is connected. Returns the body of the response, or
    /// `None` if the response has the error code `tolerated`.
    async fn call(&self, request: Request, tolerated: i32) -> io::Result<Option<Decoder>> {
        let (reply, response) = oneshot::channel();
        // A failure drops `reply`, which the next statement reports.
        self.calls.send(Call { request, reply }).ok();
        let Reply { code, body, .. } =
            response.await.map_err(|_| io::Error::other("connection loss"))?;
        match code {
            OK => Ok(Some(body)),
            _ if code == tolerated => Ok(None),
            _ => Err(io::Error::other(format!("error {code}"))),
        }
    }
}

impl Driver {
    /// Runs until the [`Session`] is dropped.
    async fn run(mut self, endpoints: Vec<String>, report: impl Fn(Interruption)) {
        for endpoint in endpoints.iter().cycle() {
            match timeout(self.timeout / 3, self.connect(endpoint)).await {
                Ok(Ok(Some(stream))) => {
                    if self.serve(stream).await.is_err() {
                        report(Interruption::Disconnected);
                    }
                    self.wakeups.send_replace(());
                }
                Ok(Ok(None)) => report(Interruption::Expired),
                Ok(Err(_)) | Err(_) => sleep(RECONNECT_PAUSE).await,
            }
            if self.calls.is_closed() {
                return;
            }
        }
    }

    /// Opens or resumes the session. Returns `None` if it has expired.
    async fn connect(&mut self, endpoint: &str) -> io::Result<Option<TcpStream>> {
        let timeout_ms = u32::try_from(self.timeout.as_millis()).map_err(io::Error::other)?;
        let mut stream = dial(endpoint).await?;
        let asked = client::Session { timeout_ms, ..self.session };
        let granted = round_trip::<Zookeeper>(&mut stream, |out| asked.encode(self.seen, out));
        self.session = client::Session::decode(granted.await?)?;
        if self.session.timeout_ms == 0 {
            (self.session, self.seen) = Default::default();
            return Ok(None);
        }
        Ok(Some(stream))
    }

    /// Exchanges packets until the connection fails or the [`Session`] is dropped.
    async fn serve(&mut self, mut stream: TcpStream) -> io::Result<()> {
        let (mut input, mut out) = (BytesMut::new(), BytesMut::new());
        let (mut codec, mut pending) = (Zookeeper::default(), VecDeque::new());
        let (mut pings, mut silence) = (interval(self.timeout / 3), interval(self.timeout * 2 / 3));
        silence.reset();
        loop {
            tokio::select! {
                // The connection's end comes first, so that no request is sent into a closed one.
                biased;
                read = read_some(&mut stream, &mut input) => {
                    read?;
                    silence.reset();
                    while let Some(packet) = take_packet(&mut input)? {
                        self.receive(Reply::decode(packet)?, &mut pending)?;
                    }
                }
                _ = silence.tick() => return Err(io::ErrorKind::TimedOut.into()),
                _ = pings.tick() => Request::ping().encode(xid::PING, &mut out),
                call = self.calls.recv() => {
                    let Some(Call { request, reply }) = call else { return Ok(()) };
                    if !reply.is_closed() {
                        codec.send(&request, &mut out);
                        pending.push_back(reply);
                    }
                }
            }
            timeout(silence.period(), stream.write_all_buf(&mut out)).await??;
        }
    }

    fn receive(
        &mut self,
        reply: Reply,
        pending: &mut VecDeque<oneshot::Sender<Reply>>,
    ) -> io::Result<()> {
        match reply.xid {
            xid::PING => {}
            xid::EVENT => self.wakeups.send_replace(()),
            _ => {
                self.seen = reply.raise(self.seen);
                let caller = pending.pop_front();
                let caller =
                    caller.ok_or_else(|| malformed("stream: a response without a request"))?;
                // The caller may have timed out.
                caller.send(reply).ok();
            }
        }
        Ok(())
    }
}

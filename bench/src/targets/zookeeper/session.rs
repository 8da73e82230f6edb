//! A ZooKeeper session that moves between servers.
//!
//! The timing is that of the Java client: a ping after a third of the session timeout, and a new
//! connection after two thirds without a packet. An expired session is replaced with a new one.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{interval, sleep, timeout};

use super::{
    ANY_VERSION, Credentials, EPHEMERAL_SEQUENTIAL, NO_NODE, NO_WATCH, NODE_EXISTS, OK, OP_CREATE,
    OP_DELETE, OP_GET_CHILDREN, OP_GET_DATA, OP_PING, OP_SET_DATA, PERSISTENT, WATCH, Znode,
    Zookeeper, decode_item, open_session, put_create, put_length_prefixed, put_path,
};
use crate::targets::pipeline::{Codec, read_some, round_trip};
use crate::targets::{dial, malformed};

const XID_NOTIFICATION: i32 = -1;
const XID_PING: i32 = -2;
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
    op: i32,
    body: BytesMut,
    reply: Reply,
}

/// Receives the error code and the body of a response.
type Reply = oneshot::Sender<(i32, Bytes)>;

/// The background task that owns the connection.
struct Driver {
    calls: mpsc::UnboundedReceiver<Call>,
    wakeups: watch::Sender<()>,
    credentials: Credentials,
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
        let driver =
            Driver { calls: queue, wakeups: wake, credentials: Credentials::default(), timeout };
        tokio::task::spawn_local(driver.run(endpoints, report));
        Session { calls, wakeups }
    }

    /// Writes a znode, and creates it if it does not exist.
    pub(in crate::targets) async fn set(&self, path: &str, value: &[u8]) -> io::Result<()> {
        let znode = Znode::new(path.as_bytes(), value);
        let set = |out: &mut BytesMut| {
            out.put_slice(&znode.0);
            out.put_i32(ANY_VERSION);
        };
        while self.call(OP_SET_DATA, NO_NODE, set).await?.is_none() {
            let create = |out: &mut BytesMut| put_create(&znode, PERSISTENT, out);
            if self.call(OP_CREATE, NODE_EXISTS, create).await?.is_some() {
                break;
            }
        }
        Ok(())
    }

    /// Creates an ephemeral sequential znode.
    pub(in crate::targets) async fn create_sequential(&self, path: &str) -> io::Result<()> {
        let znode = Znode::new(path.as_bytes(), b"");
        let create = |out: &mut BytesMut| put_create(&znode, EPHEMERAL_SEQUENTIAL, out);
        self.call(OP_CREATE, OK, create).await.map(drop)
    }

    /// Deletes a znode if it exists.
    pub(in crate::targets) async fn delete(&self, path: &str) -> io::Result<()> {
        let delete = |out: &mut BytesMut| {
            put_path(path.as_bytes(), out);
            out.put_i32(ANY_VERSION);
        };
        self.call(OP_DELETE, NO_NODE, delete).await.map(drop)
    }

    /// Lists the children of a znode, or returns `None` if it does not exist.
    pub(in crate::targets) async fn children(&self, path: &str) -> io::Result<Option<Vec<String>>> {
        let Some(mut body) = self.read(OP_GET_CHILDREN, path, NO_WATCH).await? else {
            return Ok(None);
        };
        let names = (0..body.try_get_i32()?).map(|_| {
            let length = body.try_get_u32()? as usize;
            let name = body.get(..length).ok_or_else(|| malformed("name"))?;
            let name = String::from_utf8_lossy(name).into_owned();
            body.advance(length);
            Ok(name)
        });
        names.collect::<io::Result<_>>().map(Some)
    }

    /// Returns the version of a znode and a future that completes when the znode may have changed,
    /// or `None` if the znode does not exist.
    pub(in crate::targets) async fn watch(
        &self,
        path: &str,
    ) -> io::Result<Option<(u64, impl Future<Output = ()> + use<>)>> {
        let mut wakeups = self.wakeups.clone();
        wakeups.mark_unchanged();
        let Some(body) = self.read(OP_GET_DATA, path, WATCH).await? else { return Ok(None) };
        let change = async move { wakeups.changed().await.unwrap_or_default() };
        Ok(Some((decode_item(body)?.mod_revision, change)))
    }

    async fn read(&self, op: i32, path: &str, watch: u8) -> io::Result<Option<Bytes>> {
        let read = |out: &mut BytesMut| {
            put_path(path.as_bytes(), out);
            out.put_u8(watch);
        };
        self.call(op, NO_NODE, read).await
    }

    /// Sends a request as soon as the session is connected. Returns the body of the response, or
    /// `None` if the response has the error code `tolerated`.
    async fn call(
        &self,
        op: i32,
        tolerated: i32,
        encode: impl FnOnce(&mut BytesMut),
    ) -> io::Result<Option<Bytes>> {
        let (mut body, (reply, response)) = (BytesMut::new(), oneshot::channel());
        encode(&mut body);
        // A failure drops `reply`, which the next statement reports.
        self.calls.send(Call { op, body, reply }).ok();
        match response.await.map_err(|_| io::Error::other("connection loss"))? {
            (OK, body) => Ok(Some(body)),
            (code, _) if code == tolerated => Ok(None),
            (code, _) => Err(io::Error::other(format!("error {code}"))),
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
        let timeout_ms = i32::try_from(self.timeout.as_millis()).map_err(io::Error::other)?;
        let mut stream = dial(endpoint).await?;
        let open = |out: &mut BytesMut| open_session(&self.credentials, timeout_ms, out);
        let mut response = round_trip::<Zookeeper>(&mut stream, open).await?;
        let (_version, granted_ms) = (response.try_get_i32()?, response.try_get_i32()?);
        if granted_ms <= 0 {
            self.credentials = Credentials::default();
            return Ok(None);
        }
        self.credentials.session = response.try_get_i64()?;
        let _password_bytes = response.try_get_i32()?;
        response.try_copy_to_slice(&mut self.credentials.password)?;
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
                    while let Some(packet) = Zookeeper::decode_frame(&mut input)? {
                        self.receive(packet, &mut pending)?;
                    }
                }
                _ = silence.tick() => return Err(io::ErrorKind::TimedOut.into()),
                _ = pings.tick() => put_length_prefixed(&mut out, |out| {
                    out.put_i32(XID_PING);
                    out.put_i32(OP_PING);
                }),
                call = self.calls.recv() => {
                    let Some(Call { op, body, reply }) = call else { return Ok(()) };
                    if !reply.is_closed() {
                        codec.request(op, &mut out, |out| out.put_slice(&body));
                        pending.push_back(reply);
                    }
                }
            }
            timeout(silence.period(), stream.write_all_buf(&mut out)).await??;
        }
    }

    fn receive(&mut self, mut packet: Bytes, pending: &mut VecDeque<Reply>) -> io::Result<()> {
        let (xid, zxid, code) =
            (packet.try_get_i32()?, packet.try_get_i64()?, packet.try_get_i32()?);
        match xid {
            XID_PING => {}
            XID_NOTIFICATION => self.wakeups.send_replace(()),
            _ => {
                self.credentials.last_zxid_seen = self.credentials.last_zxid_seen.max(zxid);
                let reply = pending.pop_front();
                let reply =
                    reply.ok_or_else(|| malformed("stream: a response without a request"))?;
                // The caller may have timed out.
                reply.send((code, packet)).ok();
            }
        }
        Ok(())
    }
}

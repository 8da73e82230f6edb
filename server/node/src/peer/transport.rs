//! Socket I/O for peer links: connecting, and the read and write loops of an established link.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::{Buf, Bytes};
use raft::{Link, Micros};
use replica::link::{Connection, KeepAlive, LinkError, PingTimer, Probed};
use replica::peer_message::{COPIED_BYTES_MAX, Parts, Probe, Release, encode_probe};
use service::inbox::Inbox;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

use super::queue::{PeerQueue, Replaced};
use super::traffic::{Counter, Traffic};

/// If a host name has several addresses, each connection attempt starts this long after the
/// previous one. A dead address then delays the connection only briefly.
const HEAD_START: Duration = Duration::from_millis(100);
const READ_BYTES: usize = 256 << 10;
// The decoder does not copy a frame larger than `COPIED_BYTES_MAX`, so such a frame keeps its whole
// read buffer alive. This assertion limits the wasted memory: the frame fills at least half of a
// normal read buffer of `READ_BYTES`. A buffer that had to grow while it held the start of a frame
// may be twice the normal size.
const _: () = assert!(2 * COPIED_BYTES_MAX >= READ_BYTES);
/// Maximum number of buffers in one vectored write. This limit and `WRITE_BYTES_TARGET` keep each
/// write short, so that heartbeats can overtake queued bulk data.
const WRITE_PARTS_MAX: usize = 64;
const WRITE_BYTES_TARGET: usize = 256 << 10;

/// Converts between tokio's clock and the microseconds that the link protocol uses.
#[derive(Clone, Copy, Debug)]
pub(super) struct Epoch(Instant);

impl Epoch {
    pub(super) fn start() -> Epoch {
        Epoch(Instant::now())
    }

    pub(super) fn now(self) -> Micros {
        Micros(u64::try_from(self.0.elapsed().as_micros()).unwrap_or(u64::MAX))
    }

    pub(super) fn instant(self, time: Micros) -> Instant {
        self.0 + Duration::from_micros(time.0)
    }
}

/// Connects to the first of `addresses` that accepts.
pub(super) async fn connect(addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
    let mut attempts = JoinSet::new();
    for (address, before) in addresses.into_iter().zip(0..) {
        attempts.spawn(async move {
            sleep(HEAD_START * before).await;
            TcpStream::connect(address).await
        });
    }
    let mut last = io::Error::other("the host name resolves to no address");
    while let Some(attempt) = attempts.join_next().await {
        match attempt.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic())) {
            Ok(stream) => return Ok(stream),
            Err(error) => last = error,
        }
    }
    Err(last)
}

/// Reads more bytes into the connection's buffer, unless its deadline passes first. Returns the
/// number of bytes.
pub(super) async fn read(
    reader: &mut (impl AsyncRead + Unpin),
    connection: &mut Connection,
    epoch: Epoch,
) -> Result<usize, LinkError> {
    let deadline = epoch.instant(connection.deadline());
    let read = timeout_at(deadline, reader.read_buf(connection.buffer())).await;
    let bytes = read.map_err(|_| LinkError::Silent)??;
    if bytes == 0 { Err(LinkError::Closed) } else { Ok(bytes) }
}

/// Reads messages from a peer link and delivers them to the replica, until the link fails. The
/// messages of one socket read are delivered together. Also answers and records probes.
pub(super) async fn receive(
    mut reader: impl AsyncRead + Unpin,
    connection: &mut Connection,
    inbox: &Inbox,
    queue: &PeerQueue,
    link: Link,
    epoch: Epoch,
    traffic: &Traffic,
) -> Result<Infallible, LinkError> {
    let mut inputs = Vec::new();
    loop {
        let Probed { reply, round_trip_us, release, has_clients } =
            connection.receive(epoch.now(), &mut inputs)?;
        inbox.push_all(&mut inputs);
        if let Some(pong) = reply {
            queue.answer_ping(link, pong);
        }
        if let Some(has_clients) = has_clients {
            queue.set_peer_has_clients(link, has_clients);
        }
        if let Some(us) = round_trip_us {
            traffic.record_round_trip(us);
        }
        if release.is_some() {
            *traffic.release.lock() = release;
        }
        connection.buffer().reserve(READ_BYTES);
        traffic.received.add(read(&mut reader, connection, epoch).await?);
    }
}

/// Sends the queued messages of a peer link, its probes, and keep-alives while the link is idle.
/// Returns when the link fails or is replaced.
pub(super) async fn send(
    mut writer: impl AsyncWrite + Unpin,
    queue: &PeerQueue,
    link: Link,
    mut keep_alive: KeepAlive,
    epoch: Epoch,
    sent: &Counter,
) -> Result<Infallible, LinkError> {
    let mut parts: Parts = encode_probe(Probe::Release(Release::current()));
    let mut pings = PingTimer::default();
    loop {
        if parts.is_empty()
            && let Some(until) = queue.wait_until(link, epoch.now())
        {
            timeout_at(epoch.instant(until), queue.ready()).await.ok();
            continue;
        }
        let mut bytes = 0;
        while bytes < WRITE_BYTES_TARGET && parts.len() < WRITE_PARTS_MAX {
            let next = queue.pop_frame(link).map_err(|Replaced| LinkError::Replaced)?;
            let Some(frame) = next else { break };
            for part in frame {
                bytes += part.len();
                parts.push(part);
            }
        }
        if parts.is_empty() {
            if timeout_at(epoch.instant(keep_alive.due()), queue.ready()).await.is_ok() {
                continue;
            }
            let Some(frame) = keep_alive.poll(epoch.now()) else { continue };
            parts = frame;
        }
        sent.add(parts.iter().map(Bytes::len).sum());
        write_parts(&mut writer, &mut parts).await?;
        let now = epoch.now();
        keep_alive.record_send(now);
        if let Some(ping) = pings.poll(now) {
            parts.extend(encode_probe(ping));
        }
    }
}

/// Writes and flushes all of `parts`, and leaves the vector empty for reuse.
pub(super) async fn write_parts(
    write: &mut (impl AsyncWrite + Unpin),
    parts: &mut Vec<Bytes>,
) -> io::Result<()> {
    let mut chain = PartsBuf { parts: std::mem::take(parts), at: 0 };
    while chain.has_remaining() {
        write.write_buf(&mut chain).await?;
    }
    write.flush().await?;
    chain.parts.clear();
    *parts = chain.parts;
    Ok(())
}

/// Presents several byte slices as one buffer, for vectored writes.
struct PartsBuf {
    parts: Vec<Bytes>,
    at: usize,
}

impl Buf for PartsBuf {
    fn remaining(&self) -> usize {
        self.parts[self.at..].iter().map(Bytes::len).sum()
    }

    fn chunk(&self) -> &[u8] {
        self.parts.get(self.at).map_or(&[], |part| part)
    }

    fn chunks_vectored<'a>(&'a self, into: &mut [io::IoSlice<'a>]) -> usize {
        let parts = self.parts[self.at..].iter();
        let pairs = into.iter_mut().zip(parts);
        pairs.map(|(slice, part)| *slice = io::IoSlice::new(part)).count()
    }

    fn advance(&mut self, mut count: usize) {
        while count > 0 {
            let part = &mut self.parts[self.at];
            let step = count.min(part.len());
            part.advance(step);
            count -= step;
            self.skip_empty();
        }
    }
}

impl PartsBuf {
    fn skip_empty(&mut self) {
        while self.parts.get(self.at).is_some_and(Bytes::is_empty) {
            self.at += 1;
        }
    }
}

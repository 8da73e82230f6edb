//! Socket I/O for peer links: connecting, and the read and write loops of an established link.

use std::convert::Infallible;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use raft::{Link, Micros};
use replica::link::{Connection, KeepAlive, LinkError, PingTimer, Probed};
use replica::peer_message::{COPIED_BYTES_MAX, Parts, Probe, Release, encode_probe};
use service::inbox::Inbox;
use smallvec::SmallVec;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::queue::{PeerQueue, Replaced};
use super::traffic::{Counter, Traffic};
use crate::alarm::Alarm;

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

/// Runs `work` until it completes, or returns `None` once `deadline` has passed.
async fn until<T>(
    deadline: Micros,
    (alarm, epoch): (&mut Alarm, Epoch),
    work: impl Future<Output = T>,
) -> Option<T> {
    let mut work = pin!(work);
    poll_fn(|cx| {
        if let Poll::Ready(output) = work.as_mut().poll(cx) {
            return Poll::Ready(Some(output));
        }
        while alarm.poll(cx, deadline, || epoch.now()).is_ready() {
            if epoch.now() >= deadline {
                return Poll::Ready(None);
            }
        }
        Poll::Pending
    })
    .await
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
    timer: (&mut Alarm, Epoch),
) -> Result<usize, LinkError> {
    let read = until(connection.deadline(), timer, reader.read_buf(connection.buffer())).await;
    let bytes = read.ok_or(LinkError::Silent)??;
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
    let (mut inputs, mut alarm) = (Vec::new(), Alarm::new());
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
        traffic.received.add(read(&mut reader, connection, (&mut alarm, epoch)).await?);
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
    let (mut pings, mut alarm, mut scratch) = (PingTimer::default(), Alarm::new(), Vec::new());
    loop {
        if parts.is_empty()
            && let Some(due) = queue.wait_until(link, || epoch.now())
        {
            until(due, (&mut alarm, epoch), queue.ready_on(link)).await;
            continue;
        }
        let mut bytes = 0;
        while bytes < WRITE_BYTES_TARGET && parts.len() < WRITE_PARTS_MAX {
            let first = parts.len();
            queue
                .pop_frame(link, &mut scratch, &mut parts)
                .map_err(|Replaced| LinkError::Replaced)?;
            if parts.len() == first {
                break;
            }
            bytes += parts[first..].iter().map(Bytes::len).sum::<usize>();
        }
        if parts.is_empty() {
            if until(keep_alive.due(), (&mut alarm, epoch), queue.ready_on(link)).await.is_some() {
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
    let slices = parts.iter().map(|part| IoSlice::new(part));
    let mut slices: SmallVec<IoSlice<'_>, 8> = slices.collect();
    let mut unwritten = &mut slices[..];
    while !unwritten.is_empty() {
        match write.write_vectored(unwritten).await? {
            0 => return Err(io::ErrorKind::WriteZero.into()),
            bytes => IoSlice::advance_slices(&mut unwritten, bytes),
        }
    }
    drop(slices);
    parts.clear();
    write.flush().await
}

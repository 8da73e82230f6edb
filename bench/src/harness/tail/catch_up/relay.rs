//! A TCP proxy on loopback that delays, limits and counts the traffic between nodes.

use std::io;
use std::net::SocketAddrV4;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::sync::mpsc;
use tokio::time::sleep;

use crate::clock::Clock;
use crate::error::Error;
use crate::load::run::background_runtime;

const PIECE_BYTES: usize = 64 << 10;
/// The pieces that may be in flight in one direction, which exceeds any window of a node.
const PIECES_MAX: usize = 4_096;

/// The properties of each direction of each connection.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Shape {
    pub(super) round_trip: Duration,
    pub(super) bytes_per_second: Option<u32>,
}

/// The running proxies. Dropping them closes their connections.
#[derive(Debug)]
pub(super) struct Relay {
    shared: Arc<Shared>,
    _runtime: Runtime,
}

#[derive(Debug, Default)]
struct Shared {
    shape: Mutex<Shape>,
    delivered_bytes: AtomicU64,
}

impl Relay {
    /// Listens on the first address of each route, and forwards to the second.
    pub(super) fn start(
        routes: impl Iterator<Item = (SocketAddrV4, SocketAddrV4)>,
    ) -> Result<Relay, Error> {
        let (runtime, shared) = (background_runtime()?, Arc::<Shared>::default());
        for (front, node) in routes {
            let listener = runtime.block_on(TcpListener::bind(front));
            let (listener, shared) =
                (listener.map_err(Error::program("the proxy"))?, Arc::clone(&shared));
            runtime.spawn(async move {
                while let Ok((near, _)) = listener.accept().await {
                    tokio::spawn(forward(near, node, Arc::clone(&shared)));
                }
            });
        }
        Ok(Relay { shared, _runtime: runtime })
    }

    pub(super) fn set_shape(&self, shape: Shape) {
        *self.shared.shape.lock() = shape;
    }

    /// The bytes that all connections have delivered, in both directions.
    pub(super) fn delivered_bytes(&self) -> u64 {
        self.shared.delivered_bytes.load(Ordering::Relaxed)
    }
}

async fn forward(near: TcpStream, node: SocketAddrV4, shared: Arc<Shared>) -> io::Result<()> {
    let far = TcpStream::connect(node).await?;
    near.set_nodelay(true)?;
    far.set_nodelay(true)?;
    let ((near_read, near_write), (far_read, far_write)) = (near.into_split(), far.into_split());
    tokio::try_join!(pump(near_read, far_write, &shared), pump(far_read, near_write, &shared))
        .map(drop)
}

async fn pump(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, shared: &Shared) -> io::Result<()> {
    let (clock, (sender, mut in_flight)) = (Clock::start(), mpsc::channel(PIECES_MAX));
    let read = async move {
        let (mut piece, mut sent_at) = (vec![0; PIECE_BYTES], Duration::ZERO);
        while let bytes @ 1.. = from.read(&mut piece).await? {
            let Shape { round_trip, bytes_per_second } = *shared.shape.lock();
            let sending = bytes_per_second.map(|rate| Duration::from_secs(bytes as u64) / rate);
            sent_at = sent_at.max(clock.elapsed()) + sending.unwrap_or_default();
            let delayed = (sent_at + round_trip / 2, piece[..bytes].to_vec());
            sender.send(delayed).await.map_err(io::Error::other)?;
        }
        Ok::<_, io::Error>(())
    };
    let write = async move {
        while let Some((due, piece)) = in_flight.recv().await {
            if let Some(wait) = due.checked_sub(clock.elapsed()) {
                sleep(wait).await;
            }
            to.write_all(&piece).await?;
            shared.delivered_bytes.fetch_add(piece.len() as u64, Ordering::Relaxed);
        }
        Ok(())
    };
    tokio::try_join!(read, write).map(drop)
}

//! A TCP proxy on loopback that stands for a narrow link between a client and a node.
//!
//! All connections share the link's bandwidth and take turns, so a second connection adds no
//! capacity. Unlike the links of `degraded`, the proxy needs no privileges.

use std::io;
use std::net::SocketAddrV4;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::time::sleep;

use crate::clock::Clock;
use crate::error::Error;
use crate::load::run::background_runtime;

/// How long one connection occupies the link before the next has its turn.
const TURNS_PER_SECOND: u32 = 200;
/// How far the link catches up after its timer fired late.
const CATCH_UP_MAX: Duration = Duration::from_millis(20);

/// A running proxy, on its own thread. Dropping it closes its connections.
#[derive(Debug)]
pub(super) struct Link {
    directions: [Arc<Direction>; 2],
    _runtime: Runtime,
}

/// One direction of the link.
#[derive(Debug)]
struct Direction {
    clock: Clock,
    wire: Mutex<Wire>,
}

/// Decides when bytes arrive. Performs no I/O.
#[derive(Debug)]
struct Wire {
    bytes_per_second: u32,
    /// The time at which the bytes accepted so far have arrived.
    busy_until: Duration,
    /// The sum of all transmission times.
    busy: Duration,
}

impl Link {
    /// Listens on `addr`, and forwards to `node` at `bits_per_second` in each direction.
    pub(super) fn start(
        addr: SocketAddrV4,
        node: String,
        bits_per_second: u32,
    ) -> Result<Link, Error> {
        let runtime = background_runtime()?;
        let listener = runtime.block_on(TcpListener::bind(addr));
        let listener = listener.map_err(Error::program("the link"))?;
        let directions = [(); 2].map(|()| {
            let wire = Mutex::new(Wire::new(bits_per_second / 8));
            Arc::new(Direction { clock: Clock::start(), wire })
        });
        let shared = directions.clone();
        runtime.spawn(async move {
            while let Ok((near, _)) = listener.accept().await {
                tokio::spawn(forward(near, node.clone(), shared.clone()));
            }
        });
        Ok(Link { directions, _runtime: runtime })
    }

    /// The share of the time since the start in which the link was sending, in the direction that
    /// was busier.
    pub(super) fn utilization(&self) -> f64 {
        let share = |it: &Arc<Direction>| it.wire.lock().busy.div_duration_f64(it.clock.elapsed());
        self.directions.iter().map(share).fold(0.0, f64::max)
    }
}

impl Wire {
    fn new(bytes_per_second: u32) -> Wire {
        Wire { bytes_per_second, busy_until: Duration::ZERO, busy: Duration::ZERO }
    }

    /// Queues `bytes` bytes, and returns the time until they arrive.
    fn send(&mut self, now: Duration, bytes: usize) -> Duration {
        let sending = Duration::from_secs(bytes as u64) / self.bytes_per_second;
        self.busy_until = self.busy_until.max(now.saturating_sub(CATCH_UP_MAX)) + sending;
        self.busy += sending;
        self.busy_until.saturating_sub(now)
    }
}

async fn forward(near: TcpStream, node: String, [up, down]: [Arc<Direction>; 2]) -> io::Result<()> {
    let far = TcpStream::connect(node).await?;
    near.set_nodelay(true)?;
    far.set_nodelay(true)?;
    let ((near_read, near_write), (far_read, far_write)) = (near.into_split(), far.into_split());
    tokio::try_join!(pump(near_read, far_write, &up), pump(far_read, near_write, &down)).map(drop)
}

async fn pump(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    direction: &Direction,
) -> io::Result<()> {
    let turn_bytes = direction.wire.lock().bytes_per_second.div_ceil(TURNS_PER_SECOND);
    let mut piece = vec![0; turn_bytes as usize];
    while let bytes @ 1.. = from.read(&mut piece).await? {
        let wait = direction.wire.lock().send(direction.clock.elapsed(), bytes);
        if !wait.is_zero() {
            sleep(wait).await;
        }
        to.write_all(&piece[..bytes]).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn senders_share_the_bandwidth_and_idle_time_is_not_saved_up() {
        let mut wire = Wire::new(1000);
        let mut send = |now_ms, bytes| wire.send(Duration::from_millis(now_ms), bytes).as_millis();
        assert_eq!([send(0, 100), send(0, 100)], [100, 200]);
        // A sender that wakes up 5 ms late loses no bandwidth.
        assert_eq!(send(205, 100), 95);
        assert_eq!(send(9000, 100), 100 - CATCH_UP_MAX.as_millis());
    }
}

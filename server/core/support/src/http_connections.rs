//! The limits of an HTTP port for probes and metrics, and the enforcement of its connection limit.
//!
//! At the limit, the connection that has waited longest for its client yields to a new one, so that
//! stalled clients cannot keep a health probe waiting. A connection never yields while the
//! server works on its request. Unlike a client port, an HTTP port never exceeds its limit or
//! refuses a connection: its connections are short, so a burst waits in the backlog.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

/// Maximum number of concurrent connections per port.
pub const CONNECTIONS_MAX: usize = 64;
/// Maximum lifetime of a connection.
pub const DEADLINE: Duration = Duration::from_secs(10);
/// Maximum size of the request line and the headers together.
pub const HEAD_BYTES_MAX: usize = 16 << 10;
/// How long a client may take to send its request, or to read the response, at the limit.
const GRACE: Duration = Duration::from_millis(100);
/// The interval at which a port at its limit looks for a free slot.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The open connections of one port, oldest first.
#[derive(Debug, Default)]
pub struct Connections {
    open: Vec<(JoinHandle<()>, Arc<Activity>)>,
}

/// Whether a connection waits for its client or for the server.
#[derive(Debug)]
pub struct Activity {
    /// When the connection began to wait for its client; `None` while a request is handled.
    waiting_since: Mutex<Option<Instant>>,
}

impl Connections {
    /// Waits for a slot, and runs `serve` in a new task, which is aborted if the connection yields.
    pub async fn spawn<Served>(&mut self, serve: impl FnOnce(Arc<Activity>) -> Served)
    where
        Served: Future<Output = ()> + Send + 'static,
    {
        while !self.make_room() {
            sleep(POLL_INTERVAL).await;
        }
        let activity = Arc::new(Activity::default());
        self.open.push((tokio::spawn(serve(Arc::clone(&activity))), activity));
    }

    /// Returns whether a slot is free, after an eviction if necessary.
    fn make_room(&mut self) -> bool {
        self.open.retain(|(task, _)| !task.is_finished());
        if self.open.len() < CONNECTIONS_MAX {
            return true;
        }
        let waits = self.open.iter().map(|(_, activity)| *activity.waiting_since.lock());
        let longest = waits.enumerate().filter_map(|(index, since)| Some((since?, index))).min();
        let Some((_, index)) = longest.filter(|(since, _)| since.elapsed() >= GRACE) else {
            return false;
        };
        tracing::debug!("closing a stalled HTTP connection for a new client");
        self.open.remove(index).0.abort();
        true
    }
}

impl Default for Activity {
    /// Creates the state of a connection that waits for its request.
    fn default() -> Activity {
        Activity { waiting_since: Mutex::new(Some(Instant::now())) }
    }
}

impl Activity {
    /// Records that the request is complete.
    pub fn begin_request(&self) {
        *self.waiting_since.lock() = None;
    }

    /// Records that the response is ready for the client to read.
    pub fn end_request(&self) {
        *self.waiting_since.lock() = Some(Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn connection_yields_only_after_it_has_waited_for_its_client() {
        let mut connections = Connections::default();
        for _ in 0..CONNECTIONS_MAX {
            connections.spawn(|_| pending::<()>()).await;
        }
        assert!(!connections.make_room(), "new connections have time to send a request");
        for (_, activity) in &connections.open {
            activity.begin_request();
        }
        sleep(GRACE).await;
        assert!(!connections.make_room(), "the node is handling every request");
        let unread = Arc::clone(&connections.open[7].1);
        unread.end_request();
        assert!(!connections.make_room(), "the client has time to read the response");
        sleep(GRACE).await;
        assert!(connections.make_room());
        assert_eq!(connections.open.len(), CONNECTIONS_MAX - 1);
        assert!(connections.open.iter().all(|(_, activity)| !Arc::ptr_eq(activity, &unread)));
    }
}

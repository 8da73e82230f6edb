//! HTTP for operators and the programs that watch nodes for them: `--admin-listen` and `--metrics-listen`.
//!
//! ```text
//! accept ─▶ serve: one request over any stream, within a deadline ─▶ Admin::answer: a page for a path
//! ```
//!
//! Nothing here changes anything. What a page shows comes from the replica, which puts a report together between two turns; the
//! console asks it as a client does.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Once};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use replica::ClientId;
use service::listener::Phase;
use support::certificates::Certificate;
use support::clock::Clock;
use tls::{Arrival, Port};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy, sink};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::config::NodeConfig;
use crate::metrics;
use crate::ports::host_of;

mod console;
mod history;
mod host;
mod http;
mod members;
mod pages;
mod readiness;
mod stream;

pub use console::Way;
use history::History;
pub use http::serve;

/// So many connections are served at once at each port; others wait.
const CONNECTIONS_MAX: usize = 64;

/// How long a connection may take to begin.
const TLS_TIMEOUT: Duration = Duration::from_secs(5);

/// After a failed accept: out of file descriptors passes only when connections end.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Which port somebody has come to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Door {
    /// Everything there is.
    Admin,
    /// Only what anybody may see.
    Metrics,
}

impl Door {
    /// The name of the port in log lines.
    fn name(self) -> &'static str {
        match self {
            Door::Admin => "admin",
            Door::Metrics => "metrics",
        }
    }
}

/// What pages are made of.
pub struct Admin {
    phase: Arc<RwLock<Phase>>,
    /// The replica's.
    clock: Clock,
    node: metrics::Node,
    /// This node's id.
    id: u64,
    /// Where clients reach it.
    address: String,
    /// Names under which the admin port is spoken to.
    names: Vec<String>,
    /// How many requests the console and the readiness checks have sent to the replica.
    questions: AtomicU64,
    history: Mutex<History>,
    /// Starts the task that fills `history`. The admin port may have several listeners.
    sampler: Once,
}

impl Admin {
    /// Of the node with this configuration.
    pub(crate) fn new(
        config: &NodeConfig,
        phase: Arc<RwLock<Phase>>,
        clock: Clock,
        node: metrics::Node,
    ) -> Admin {
        let addresses = config.admin_listen.iter().chain([&config.advertise]);
        let names = addresses.map(|address| host_of(address).to_owned()).collect();
        let (id, address) = (config.id, config.advertise.clone());
        let (questions, history, sampler) = (AtomicU64::new(0), Mutex::default(), Once::new());
        Admin { phase, clock, node, id, address, names, questions, history, sampler }
    }

    /// An id for one request. These ids count down, and the ids of connections count up.
    fn next_client_id(&self) -> ClientId {
        ClientId(!self.questions.fetch_add(1, Ordering::Relaxed))
    }
}

/// Accepts for ever.
pub(crate) async fn accept(listener: TcpListener, port: Port, admin: Arc<Admin>, door: Door) {
    if door == Door::Admin {
        admin.sampler.call_once(|| drop(tokio::spawn(history::sample(Arc::clone(&admin)))));
    }
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let permit = Arc::clone(&permits).acquire_owned().await;
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                tracing::warn!(%error, door = door.name(), "failed to accept an HTTP connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let (admin, port) = (Arc::clone(&admin), port.clone());
        tokio::spawn(async move {
            let served = match timeout(TLS_TIMEOUT, port.accept(stream)).await {
                Ok(Ok(Arrival::Taken(stream))) => {
                    let certificate = stream.certificate().and_then(Certificate::of);
                    let way = Way::of(&stream);
                    serve(stream, (way, certificate), admin, door).await
                }
                Ok(Ok(Arrival::Bare(stream))) => refuse_plain(stream).await,
                Ok(Err(error)) => Err(error),
                Err(_) => Ok(()),
            };
            if let Err(error) = served {
                tracing::debug!(%error, door = door.name(), "HTTP connection failed");
            }
            drop(permit);
        });
    }
}

/// Says what is wrong to somebody who has asked for `http:`.
async fn refuse_plain(mut stream: TcpStream) -> io::Result<()> {
    const ANSWER: &[u8] = b"HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\nConnection: close\r\n\r\nthis port requires HTTPS and a client certificate; use `curl --cacert FILE --cert FILE --key FILE https://...`\n";
    stream.write_all(ANSWER).await?;
    stream.shutdown().await?;
    // What was asked has to be read, or the answer is lost with the connection.
    timeout(TLS_TIMEOUT, copy(&mut stream.take(16 << 10), &mut sink())).await?.map(|_| ())
}

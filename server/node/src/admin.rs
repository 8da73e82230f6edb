//! The HTTP servers for operators and monitoring systems: `--admin-listen` and `--metrics-listen`.
//!
//! ```text
//! accept ─▶ serve: one request over any stream, with a deadline ─▶ Admin::route: path to page
//! ```
//!
//! Every route is read-only. Status pages use a report that the replica builds between two
//! event-loop iterations. The console reads keys and locks through the same path as a client.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use service::ClientCertificate;
use service::incoming::{Incoming, Listener};
use service::listener::Phase;
use service::socket::finish;
use support::clock::Clock;
use support::http_connections::{Activity, Connections};
use tls::{Arrival, Stream};
use tokio::sync::Semaphore;

use crate::config::{NodeConfig, PortKind};
use crate::metrics;
use crate::ports::host_of;

mod console;
mod groups;
mod history;
mod host;
mod http;
mod members;
mod page;
mod readiness;
mod routes;

use console::{HttpClient, Transport};
use history::History;

/// The response to a plain HTTP request on a TLS port.
const REQUIRES_TLS: &[u8] = b"HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\n\
    Connection: close\r\n\r\nthis port requires HTTPS and a client certificate; use \
    `curl --cacert FILE --cert FILE --key FILE https://...`\n";
/// How long a probe waits for a status report, and then for a read barrier. A slower node is
/// reported as unresponsive or lagging.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The HTTP port on which a request arrived.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum AdminPort {
    /// `--admin-listen`: serves every route.
    Admin,
    /// `--metrics-listen`: serves only health probes and metrics, which are public.
    Metrics,
}

impl AdminPort {
    /// The name of the port in log lines.
    fn name(self) -> &'static str {
        match self {
            AdminPort::Admin => "admin",
            AdminPort::Metrics => "metrics",
        }
    }
}

/// State shared by the handlers of the admin and metrics ports.
pub(crate) struct Admin {
    phase: Arc<RwLock<Phase>>,
    /// The process's clock. The replica's event loop uses the same clock, so the liveness probe can
    /// measure stalls.
    clock: Clock,
    node: metrics::Node,
    /// This node's id.
    id: u64,
    /// The address that this node advertises to clients.
    address: String,
    /// Host names that the admin port accepts in a `Host` header, in addition to IP addresses and
    /// `localhost`.
    names: Vec<String>,
    /// Whether the node has an etcd port, and so also serves etcd's metrics and probes here.
    serves_etcd: bool,
    /// Whether the client port has TLS, and so admits no anonymous client.
    has_client_tls: bool,
    history: Mutex<History>,
    /// One permit for each console request that may wait for authentication.
    logins: Semaphore,
}

impl Admin {
    /// Creates the handler state for the node that `config` describes.
    pub(crate) fn new(
        config: &NodeConfig,
        phase: Arc<RwLock<Phase>>,
        clock: Clock,
        node: metrics::Node,
    ) -> Admin {
        let addresses = config.addresses(PortKind::Admin).into_iter().map(|it| it.address);
        let addresses = addresses.chain([config.advertise.as_str()]);
        let names = addresses.map(|address| host_of(address).to_owned()).collect();
        let (id, address) = (config.id, config.advertise.clone());
        let serves_etcd = config.etcd.listen.is_some();
        let has_client_tls = config.tls.is_some();
        let (history, logins) = (Mutex::default(), Semaphore::new(console::LOGINS_MAX));
        Admin {
            phase,
            clock,
            node,
            id,
            address,
            names,
            serves_etcd,
            has_client_tls,
            history,
            logins,
        }
    }
}

/// Accepts and serves HTTP connections until the runtime stops.
pub(crate) async fn accept(mut listener: Listener, admin: Arc<Admin>, kind: AdminPort) {
    if kind == AdminPort::Admin {
        tokio::spawn(history::sample(Arc::clone(&admin)));
    }
    let mut connections = Connections::default();
    loop {
        let (incoming, admin) = (listener.accept().await, Arc::clone(&admin));
        connections.spawn(move |activity| serve_incoming(incoming, admin, kind, activity)).await;
    }
}

/// Performs the TLS handshake, if the port has TLS, and serves one request.
async fn serve_incoming(
    incoming: Incoming,
    admin: Arc<Admin>,
    kind: AdminPort,
    activity: Arc<Activity>,
) {
    let address = Some(incoming.remote_address());
    let served = match incoming.handshake().await {
        Ok(Arrival::Taken(stream)) => {
            let certificate = stream.certificate().and_then(ClientCertificate::parse);
            let transport = Transport::of_stream(&stream);
            let client = HttpClient { certificate, address, authorization: None, transport };
            http::serve(stream, client, admin, kind, &activity).await
        }
        Ok(Arrival::Bare(stream)) => finish(&mut Stream::Plain(stream), REQUIRES_TLS).await,
        Err(error) => Err(error),
    };
    if let Err(error) = served {
        tracing::debug!(%error, port = kind.name(), "HTTP connection failed");
    }
}

//! `holdfast status --node-ready`: the readiness probe of one node, for container images without an
//! HTTP client. The probe uses the metrics port, so it needs no certificate and no login.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use support::address::{Endpoint, parse_endpoint};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::connect::ConnectArgs;
use crate::outcome::{Exit, Failure};
use crate::timing::{POLL_INTERVAL, RESPONSE_TIMEOUT};

const VARIABLE: &str = "HOLDFAST_METRICS_LISTEN";

/// The HTTP path of the readiness check. It excludes the disk check, because a node with a full
/// disk still serves reads and deletes.
const PATH: &str = "/readyz?exclude=disk";

const RESPONSE_BYTES_MAX: u64 = 16 << 10;

/// Checks the node once, or until it is ready if `--timeout` was given. `address` defaults to
/// `HOLDFAST_METRICS_LISTEN`.
pub(super) async fn probe(address: Option<&str>, args: &ConnectArgs) -> Result<Exit, Failure> {
    let variable = || std::env::var(VARIABLE).ok().filter(|value| !value.is_empty());
    let address = address.map(str::to_owned).or_else(variable).ok_or_else(|| {
        Failure::usage("--node-ready needs the address of the node's metrics port")
            .hint(format!("pass the value of --metrics-listen, or set {VARIABLE}"))
    })?;
    // The setting may list several addresses, which all belong to one node.
    let address = address.split(',').next().unwrap_or_default();
    let Endpoint { address, wants_tls } = parse_endpoint(address)
        .map_err(|allowed| Failure::usage(format!("--node-ready: `{address}` is not {allowed}")))?;
    if wants_tls == Some(true) {
        return Err(Failure::usage("--node-ready: the metrics port does not use TLS")
            .hint(format!("pass {address} or http://{address}")));
    }
    let mut latest = no_response(&address, &io::ErrorKind::TimedOut.into());
    let checks = async {
        loop {
            match check(&address).await {
                Err(failure)
                    if failure.exit == Exit::Unavailable && args.has_explicit_timeout() =>
                {
                    latest = failure;
                }
                outcome => return outcome,
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    let outcome = timeout(args.timeout, checks).await;
    outcome.unwrap_or(Err(latest))
}

/// Resolves `address`, and sends one readiness request.
async fn check(address: &str) -> Result<Exit, Failure> {
    let response = get(address).await.map_err(|error| no_response(address, &error))?;
    let response = String::from_utf8_lossy(&response);
    let (head, body) = response.split_once("\r\n\r\n").unwrap_or_default();
    match head.split(' ').nth(1) {
        Some("200") => Ok(Exit::Done),
        Some("503") => {
            let reasons = body.lines().collect::<Vec<_>>().join("; ");
            Err(Failure::new(Exit::Unavailable, format!("the node is not ready: {reasons}")))
        }
        _ => Err(Failure::failed(format!("{address} is not the metrics port of a holdfast node"))
            .hint("pass the value of the node's --metrics-listen")),
    }
}

fn no_response(address: &str, error: &io::Error) -> Failure {
    Failure::new(Exit::Unavailable, format!("no response from {address}: {error}"))
        .hint("check that the node is running with this --metrics-listen address")
}

async fn get(address: &str) -> io::Result<Vec<u8>> {
    // A cached DNS record can name an address that drops all packets.
    let connected = timeout(RESPONSE_TIMEOUT, connect(address)).await;
    let mut stream = connected.map_err(|_| io::ErrorKind::TimedOut)??;
    stream.write_all(format!("GET {PATH} HTTP/1.0\r\n\r\n").as_bytes()).await?;
    let mut response = Vec::new();
    stream.take(RESPONSE_BYTES_MAX).read_to_end(&mut response).await?;
    Ok(response)
}

async fn connect(address: &str) -> io::Result<TcpStream> {
    match address.parse::<SocketAddr>() {
        // If the address is a wildcard, connect to loopback. For `[::]`, try IPv4 first: `[::]`
        // also accepts IPv4, and containers often have no IPv6 loopback address.
        Ok(any) if any.ip().is_unspecified() => {
            let port = any.port();
            let loopback: [SocketAddr; 2] =
                [(Ipv4Addr::LOCALHOST, port).into(), (Ipv6Addr::LOCALHOST, port).into()];
            TcpStream::connect(&loopback[..if any.is_ipv4() { 1 } else { 2 }]).await
        }
        Ok(_) | Err(_) => TcpStream::connect(address).await,
    }
}

//! The agent's HTTP listener, which serves metrics and health probes.

use std::convert::Infallible;
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use hyper::header::{ALLOW, CONTENT_TYPE};
use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use hyper::{Method, Response, StatusCode};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use prometheus_client::encoding::prometheus_text;
use support::accept::back_off;
use support::clock::Clock;
use support::http_connections::{Activity, Connections, DEADLINE, HEAD_BYTES_MAX};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use super::metrics::Sample;
use super::policy::Settings;
use super::shared::{Role, State};

/// How far the restorable point may lag beyond `--every` before `/readyz` fails.
const LAG_MS_MAX: u64 = 60_000;

/// Binds `address`. Like a node's, the address `[::]` includes IPv4 whatever the system's default
/// is, and works on a machine without IPv6.
pub(super) async fn listen(address: &str) -> io::Result<Vec<TcpListener>> {
    let bound = TcpListener::bind(address).await;
    let is_any = |it: &SocketAddr| it.is_ipv6() && it.ip().is_unspecified();
    let Some(any) = address.parse().ok().filter(is_any) else { return Ok(vec![bound?]) };
    let is_in_use = |error: &io::Error| error.kind() == ErrorKind::AddrInUse;
    match (bound, TcpListener::bind((Ipv4Addr::UNSPECIFIED, any.port())).await) {
        (Ok(ipv6), Ok(ipv4)) => Ok(vec![ipv6, ipv4]),
        // The first socket has both families.
        (Ok(both), Err(_)) => Ok(vec![both]),
        (Err(error), _) if is_in_use(&error) => Err(error),
        (Err(_), ipv4) => Ok(vec![ipv4?]),
    }
}

/// Serves one request per connection, forever.
pub(super) async fn serve(listener: TcpListener, state: Arc<Mutex<State>>, settings: Settings) {
    let (agent, mut connections) = (Arc::new((state, settings)), Connections::default());
    loop {
        let agent = Arc::clone(&agent);
        match listener.accept().await {
            Ok((stream, _)) => connections.spawn(|it| serve_connection(stream, agent, it)).await,
            Err(error) => back_off("metrics", &error).await,
        }
    }
}

async fn serve_connection(
    stream: TcpStream,
    agent: Arc<(Arc<Mutex<State>>, Settings)>,
    activity: Arc<Activity>,
) {
    let service = service_fn(move |request| {
        activity.begin_request();
        let (state, settings) = (&*agent.0.lock(), &agent.1);
        let sample = Sample { state, settings, now_ms: Clock::start().wall_ms() };
        let response = respond(request.method(), request.uri().path(), &sample);
        activity.end_request();
        std::future::ready(Ok::<_, Infallible>(response))
    });
    let mut http = Builder::new();
    http.keep_alive(false).half_close(true).header_read_timeout(None);
    let served = http.max_buf_size(HEAD_BYTES_MAX).serve_connection(TokioIo::new(stream), service);
    // A failed connection concerns only its client.
    drop(timeout(DEADLINE, served).await);
}

fn respond(method: &Method, path: &str, sample: &Sample<'_>) -> Response<String> {
    let (status, text) = match path {
        _ if ![Method::GET, Method::HEAD].contains(method) => {
            (StatusCode::METHOD_NOT_ALLOWED, "this port accepts only GET and HEAD\n".to_owned())
        }
        "/metrics" => (StatusCode::OK, sample.to_text()),
        "/livez" => (StatusCode::OK, "ok\n".to_owned()),
        "/readyz" => match problem(sample) {
            None => (StatusCode::OK, "ok\n".to_owned()),
            Some(problem) => (StatusCode::SERVICE_UNAVAILABLE, problem),
        },
        _ => (StatusCode::NOT_FOUND, "this port serves /metrics, /livez and /readyz\n".to_owned()),
    };
    let response = Response::builder().status(status).header(ALLOW, "GET, HEAD");
    let response = response.header(CONTENT_TYPE, prometheus_text::CONTENT_TYPE);
    response.body(text).expect("all headers are constants")
}

/// Returns why the agent is not ready. A spare that waits for the lock is ready.
pub(super) fn problem(sample: &Sample<'_>) -> Option<String> {
    if sample.state.role == Role::Starting {
        return Some("the backup agent has not yet reached the cluster and the store\n".to_owned());
    }
    if sample.state.role == Role::Spare && sample.state.restorable().is_none() {
        return Some(
            "another backup agent holds the lock, but the archive has no base\n".to_owned(),
        );
    }
    let state = sample.active()?;
    let age_ms = state.restorable_age_ms(sample.now_ms);
    if state.restorable().is_none() {
        Some("the archive has no base yet\n".to_owned())
    } else {
        (age_ms > sample.settings.every_ms + LAG_MS_MAX)
            .then(|| format!("the newest restorable point is {} s old\n", age_ms / 1_000))
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::path::PathBuf;
    use std::time::Duration;

    use support::http_connections::CONNECTIONS_MAX;
    use tokio::time::sleep;

    use super::super::policy::KeepSource;
    use super::*;

    /// Regression test: incomplete requests held every connection until their deadline.
    #[tokio::test(start_paused = true)]
    async fn incomplete_requests_do_not_delay_a_probe() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let send = |request: &str| {
            let mut stream = std::net::TcpStream::connect(address).unwrap();
            stream.write_all(request.as_bytes()).unwrap();
            stream
        };
        let _stalled = ["GET /livez HTTP/1.1\r\n"; CONNECTIONS_MAX].map(send);
        let mut probe = send("GET /livez HTTP/1.1\r\n\r\n");
        probe.set_nonblocking(true).unwrap();
        let settings = Settings {
            every_ms: 1_000,
            base_every_ms: 1_000,
            keep_ms: 1_000,
            keep_source: KeepSource::Given,
            excluded: Vec::new(),
            spool_dir: PathBuf::new(),
            spool_bytes_max: 0,
        };
        tokio::spawn(serve(listener, Arc::new(Mutex::new(State::new())), settings));
        let mut response = String::new();
        // Short steps keep the paused clock from jumping to the deadline while I/O is pending.
        let read = async {
            while probe.read_to_string(&mut response).is_err() {
                sleep(Duration::from_millis(1)).await;
            }
        };
        timeout(DEADLINE / 2, read).await.expect("a stalled connection yields to the probe");
        assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    }
}

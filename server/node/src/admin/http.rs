//! Serves one HTTP request over one stream.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;

use hyper::body::Incoming;
use hyper::header::{
    ALLOW, AUTHORIZATION, CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HOST, HeaderValue,
    REFERRER_POLICY, WWW_AUTHENTICATE, X_CONTENT_TYPE_OPTIONS,
};
use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use protocol::frame;
use service::listener::wrong_port;
use support::http_connections::{Activity, DEADLINE, HEAD_BYTES_MAX};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWrite, AsyncWriteExt, BufReader, copy, sink};
use tokio::time::timeout;

use super::console::HttpClient;
use super::page::Page;
use super::{Admin, AdminPort, host};

/// Content Security Policy: a page may load resources only from this port, and may not be framed.
const CONTENT_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; \
                      img-src 'self' data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// Serves one HTTP request and closes the connection. Keep-alive is disabled, so that a monitoring
/// system does not hold a connection between polls. The caller only logs a returned error.
/// `activity` records when the node handles the request.
pub(super) async fn serve(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    client: HttpClient,
    admin: Arc<Admin>,
    kind: AdminPort,
    activity: &Activity,
) -> io::Result<()> {
    let (admin, client) = (&*admin, &client);
    let service = service_fn(move |request| async move {
        activity.begin_request();
        let response = handle(admin, kind, client.clone(), &request).await;
        activity.end_request();
        Ok::<_, Infallible>(response)
    });
    let mut http = Builder::new();
    http.keep_alive(false).header_read_timeout(None);
    // Probes such as `nc -N` close their sending side after the request, and still read the
    // response.
    http.half_close(true);
    http.max_buf_size(HEAD_BYTES_MAX);
    let served = async {
        let mut stream = BufReader::new(stream);
        if stream.fill_buf().await?.starts_with(&frame::MAGIC) {
            return reject_native_client(stream).await;
        }
        http.serve_connection(TokioIo::new(stream), service).await.map_err(io::Error::other)
    };
    timeout(DEADLINE, served).await?
}

/// Tells a client of the native protocol that it has the wrong port.
async fn reject_native_client(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<()> {
    stream.write_all(&wrong_port("HTTP", "--admin-listen or --metrics-listen")).await?;
    stream.shutdown().await?;
    // Closing a socket with unread input resets the connection, and the client could lose the error.
    copy(&mut stream, &mut sink()).await.map(drop)
}

async fn handle(
    admin: &Admin,
    kind: AdminPort,
    client: HttpClient,
    request: &Request<Incoming>,
) -> Response<String> {
    let hosts = request.headers().get_all(HOST).into_iter();
    let mut hosts = hosts.map(|host| String::from_utf8_lossy(host.as_bytes()));
    if kind == AdminPort::Admin
        && let Some(host) = hosts.find(|host| !host::is_known(host, &admin.names))
    {
        return respond(Page::error(
            StatusCode::MISDIRECTED_REQUEST,
            &format!(
                "unknown host `{host}`: use this node's IP address, or the host name in --admin-listen or --advertise"
            ),
        ));
    }
    if ![Method::GET, Method::HEAD].contains(request.method()) {
        let text = "method not allowed: this port is read-only and accepts only GET and HEAD";
        let mut response = respond(Page::error(StatusCode::METHOD_NOT_ALLOWED, text));
        response
            .headers_mut()
            .insert(ALLOW, "GET, HEAD".parse().expect("the header value is ASCII"));
        return response;
    }
    let uri = request.uri();
    let authorization = request.headers().get(AUTHORIZATION);
    let authorization = authorization
        .map(|credentials| String::from_utf8_lossy(credentials.as_bytes()).into_owned());
    let http_client = HttpClient { authorization, ..client };
    let page = admin.route(kind, uri.path(), uri.query().unwrap_or(""), &http_client).await;
    let mut response = respond(page);
    if response.status() == StatusCode::UNAUTHORIZED {
        response.headers_mut().insert(WWW_AUTHENTICATE, challenge(request));
    }
    response
}

/// The challenge of a 401 response. `Basic` makes a browser prompt for a password, so the console's
/// script, which has its own form, gets `Bearer`.
fn challenge(request: &Request<Incoming>) -> HeaderValue {
    HeaderValue::from_static(if request.headers().contains_key("x-requested-with") {
        "Bearer realm=\"holdfast\""
    } else {
        "Basic realm=\"holdfast\", charset=\"UTF-8\""
    })
}

fn respond(page: Page) -> Response<String> {
    Response::builder()
        .status(page.status)
        .header(CONTENT_TYPE, page.content_type)
        .header(CACHE_CONTROL, "no-store")
        .header(CONTENT_SECURITY_POLICY, CONTENT_POLICY)
        .header(REFERRER_POLICY, "no-referrer")
        .header(X_CONTENT_TYPE_OPTIONS, "nosniff")
        .body(page.text)
        .expect("all parts are constants")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use parking_lot::RwLock;
    use service::budget::Budget;
    use service::counters::ClientCounters;
    use service::listener::Phase;
    use service::simulated::Cluster;
    use support::certificates::EarliestExpiry;
    use support::clock::Clock;
    use support::http_connections::CONNECTIONS_MAX;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
    use tokio::task::JoinSet;
    use tokio::time::sleep;

    use super::*;
    use crate::admin::console::Transport;
    use crate::config::NodeConfig;
    use crate::metrics::Node;
    use crate::peer::PeerTraffic;

    /// Sends `request` to a node that is still opening its log, and returns the response.
    async fn send_request(kind: AdminPort, request: &str) -> (io::Result<()>, String) {
        send_to(admin_in(Phase::Opening), kind, request).await
    }

    fn admin_in(phase: Phase) -> Arc<Admin> {
        let flags = [("admin-listen", "db-1.example.org:7420".to_owned())];
        let config = NodeConfig::load(None, |_| None, &flags).unwrap();
        let node = Node {
            counters: Arc::new(ClientCounters::default()),
            budget: Arc::new(Budget::new(1 << 20)),
            peer_traffic: PeerTraffic::default(),
            connections_max: 7,
            data: config.data.clone(),
            space_bytes_max: 0,
            etcd_quota_bytes: 0,
            zookeeper: Arc::default(),
            started_ms: 0,
            certificate_expiry: EarliestExpiry::default(),
            ports: crate::ports::Ports::default(),
            encryption: crate::encryption::Encryption::default(),
            jwt_keys: None,
        };
        Arc::new(Admin::new(&config, Arc::new(RwLock::new(phase)), Clock::start(), node))
    }

    async fn send_to(
        admin: Arc<Admin>,
        kind: AdminPort,
        request: &str,
    ) -> (io::Result<()>, String) {
        let (mut client, stream) = duplex(1 << 20);
        client.write_all(request.as_bytes()).await.unwrap();
        let transport = Transport::Local;
        let from = HttpClient { certificate: None, address: None, authorization: None, transport };
        let served = serve(stream, from, admin, kind, &Activity::default()).await;
        let mut response = String::new();
        client.read_to_string(&mut response).await.unwrap();
        (served, response)
    }

    fn get(path: &str, host: &str) -> String {
        format!("GET {path} HTTP/1.1\r\nHost: {host}\r\n\r\n")
    }

    #[tokio::test]
    async fn starting_node_is_live_but_not_ready() {
        let (_, response) = send_request(AdminPort::Metrics, &get("/livez", "probe")).await;
        assert!(
            response.starts_with("HTTP/1.1 200") && response.ends_with("\r\n\r\nok\n"),
            "{response}"
        );
        let (_, response) = send_request(AdminPort::Metrics, &get("/readyz", "probe")).await;
        let reason = "\r\n\r\nlog: this node is opening its log\n";
        assert!(response.starts_with("HTTP/1.1 503") && response.ends_with(reason), "{response}");
        let (_, response) = send_request(AdminPort::Metrics, &get("/metrics", "probe")).await;
        assert!(response.contains("\nholdfast_ready 0\n"), "{response}");
        assert!(response.contains("\nholdfast_connections_max 7\n"), "{response}");
        assert!(!response.contains("holdfast_keys"), "the key count is not known yet: {response}");
        let (_, response) = send_request(AdminPort::Admin, &get("/status", "localhost")).await;
        assert!(response.starts_with("HTTP/1.1 503"), "{response}");
        assert!(response.contains("\"error\":\"this node is opening its log\""), "{response}");
    }

    /// With DNS rebinding, a web page could make a browser read from a node behind a firewall.
    #[tokio::test]
    async fn admin_port_rejects_unknown_host_names() {
        for (host, status) in [("db-1.example.org:7420", 200), ("10.0.0.1", 200), ("evil.org", 421)]
        {
            let (_, response) = send_request(AdminPort::Admin, &get("/livez", host)).await;
            assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{host}: {response}");
        }
        let twice = "GET /livez HTTP/1.1\r\nHost: 10.0.0.1\r\nHost: evil.org\r\n\r\n";
        assert!(send_request(AdminPort::Admin, twice).await.1.starts_with("HTTP/1.1 421"));
    }

    #[tokio::test]
    async fn metrics_port_hides_status_and_post_is_rejected() {
        let (_, response) = send_request(AdminPort::Metrics, &get("/status", "probe")).await;
        assert!(
            response.starts_with("HTTP/1.1 404") && !response.contains("/status"),
            "{response}"
        );
        let post = "POST /livez HTTP/1.1\r\nHost: localhost\r\nContent-Length: 0\r\n\r\n";
        assert!(send_request(AdminPort::Admin, post).await.1.starts_with("HTTP/1.1 405"));
    }

    /// Regression test: logins that waited in the authenticator could hold every connection.
    #[tokio::test(start_paused = true)]
    async fn waiting_logins_leave_half_of_the_connections_free() {
        let cluster = Cluster::start(1);
        let admin = admin_in(Phase::Serving(Arc::clone(cluster.service(1))));
        let login = "GET /console/keys HTTP/1.1\r\nAuthorization: Bearer unknown\r\n\r\n";
        // The second round shows that logins release their slots.
        for _ in 0..2 {
            let mut logins = JoinSet::new();
            for _ in 0..CONNECTIONS_MAX {
                logins.spawn(send_to(Arc::clone(&admin), AdminPort::Admin, login));
            }
            // The paused clock advances only when every login has finished or waits.
            sleep(Duration::from_millis(1)).await;
            while let Some(refused) = logins.try_join_next() {
                let (_, response) = refused.unwrap();
                assert!(response.starts_with("HTTP/1.1 429"), "{response}");
            }
            assert_eq!(logins.len(), CONNECTIONS_MAX / 2);
            logins.shutdown().await;
        }
    }

    #[tokio::test]
    async fn oversized_request_head_is_rejected() {
        let long = format!("GET /livez HTTP/1.1\r\nX: {}", "x".repeat(2 * HEAD_BYTES_MAX));
        let (_, response) = send_request(AdminPort::Metrics, &long).await;
        assert!(response.starts_with("HTTP/1.1 431"), "{response}");
    }

    #[tokio::test(start_paused = true)]
    async fn incomplete_request_times_out() {
        let (served, response) = send_request(AdminPort::Metrics, "GET /livez HTTP/1.1\r\n").await;
        assert_eq!(served.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert_eq!(response, "");
    }
}

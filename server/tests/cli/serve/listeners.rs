//! Tests of ports with several addresses.

use std::net::{Shutdown, TcpListener};

use kit::ports;

use crate::support::http::{read_to_end, send};
use crate::support::{Certificates, Dir, Node, Process, holdfast, run};

/// Sends `request`, and returns what the node answers before it closes the connection.
fn ask(address: &str, request: &str) -> String {
    let stream = send(address, request);
    if request.is_empty() {
        stream.shutdown(Shutdown::Write).unwrap();
    }
    read_to_end(stream)
}

const PROBE: &str = "GET /livez HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";

/// Regression test: a list, a repeated flag, an array and a URL were all rejected.
#[test]
fn every_port_serves_several_addresses_of_both_families() {
    let second = if TcpListener::bind("[::1]:0").is_ok() { "[::1]" } else { "127.0.0.2" };
    let [client, peer, admin, metrics, etcd, zookeeper] = [(); 6].map(|()| {
        let port = ports::port();
        [format!("127.0.0.1:{port}"), format!("{second}:{port}")]
    });
    let settings = format!("admin_listen = {admin:?}\npeer_listen = {peer:?}\n");
    let dir = Dir::with(&[("node.toml", &settings)]);
    let mut serve = dir.command(&["serve", "--listen", &client[0], "--listen", &client[1]]);
    serve.args(["--etcd-listen", &format!("http://{},http://{}/", etcd[0], etcd[1])]);
    serve.args(["--zookeeper-listen", &zookeeper.join(","), "--slot-bytes", "8MiB"]);
    serve.env("HOLDFAST_METRICS_LISTEN", metrics.join(",")).env("HOLDFAST_LOG", "warn");
    let _node = Process::spawn(serve.args(["--config", "node.toml"]));
    for at in 0..2 {
        let put = ["put", "k", "v", "--timeout", "60s", "--endpoints", &client[at]];
        run(&mut holdfast(&put)).expect(0, &[]);
        for http in [&admin, &metrics, &etcd] {
            assert!(ask(&http[at], PROBE).starts_with("HTTP/1.1 200"), "{}", http[at]);
        }
        assert_eq!(ask(&zookeeper[at], "ruok"), "imok");
        ask(&peer[at], "");
    }
}

#[test]
fn each_address_of_the_etcd_port_follows_its_scheme() {
    let (certificates, plain, secure) = (Certificates::new(), ports::address(), ports::address());
    let [cert, key] = ["node.crt", "node.key"].map(|name| certificates.0.path(name));
    let urls = format!("http://{plain},https://{secure}");
    let _node = Node::start_with(&[
        "--etcd-listen",
        &urls,
        "--etcd-tls-cert",
        &cert,
        "--etcd-tls-key",
        &key,
    ]);
    assert!(ask(&plain, PROBE).starts_with("HTTP/1.1 200"));
    assert!(ask(&secure, PROBE).contains("requires TLS"));
}

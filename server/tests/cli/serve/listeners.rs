//! Tests of ports with several addresses.

use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::time::Duration;

use super::RunningNode;
use crate::support::{Process, free_port, holdfast, run};

/// Sends `request`, and returns what the node answers before it closes the connection.
fn ask(address: &str, request: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(Duration::from_mins(1))).unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    if request.is_empty() {
        stream.shutdown(Shutdown::Write).unwrap();
    }
    let mut answer = Vec::new();
    let ended = stream.read_to_end(&mut answer).map_err(|error| error.kind());
    assert_ne!(ended, Err(ErrorKind::WouldBlock), "{address} did not accept the connection");
    String::from_utf8_lossy(&answer).into_owned()
}

const PROBE: &str = "GET /livez HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";

/// Regression test: a list, a repeated flag, an array and a URL were all rejected.
#[test]
fn every_port_serves_several_addresses_of_both_families() {
    let second = if TcpListener::bind("[::1]:0").is_ok() { "[::1]" } else { "127.0.0.2" };
    let [client, peer, admin, metrics, etcd, zookeeper] = [(); 6].map(|()| {
        let port = free_port();
        [format!("127.0.0.1:{port}"), format!("{second}:{port}")]
    });
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("node.toml");
    fs::write(&file, format!("admin_listen = {admin:?}\npeer_listen = {peer:?}\n")).unwrap();
    let mut serve = holdfast(&["serve", "--listen", &client[0], "--listen", &client[1]]);
    serve.args(["--etcd-listen", &format!("http://{},http://{}/", etcd[0], etcd[1])]);
    serve.args(["--zookeeper-listen", &zookeeper.join(","), "--slot-bytes", "8MiB"]);
    serve.env("HOLDFAST_METRICS_LISTEN", metrics.join(",")).env("HOLDFAST_LOG", "warn");
    let _node = Process::spawn(serve.arg("--config").arg(file).current_dir(&dir));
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
    let dir = tempfile::tempdir().unwrap();
    for arguments in [&["cert", "ca"][..], &["cert", "node", "localhost"]] {
        run(holdfast(arguments).current_dir(&dir)).expect(0, &[]);
    }
    let [plain, secure] = [(); 2].map(|()| format!("127.0.0.1:{}", free_port()));
    let _node = RunningNode::start(std::process::Stdio::null(), |serve| {
        serve.args(["--etcd-listen", &format!("http://{plain},https://{secure}")]);
        serve.args(["--etcd-tls-cert", "localhost.crt", "--etcd-tls-key", "localhost.key"]);
        serve.current_dir(&dir);
    });
    assert!(ask(&plain, PROBE).starts_with("HTTP/1.1 200"));
    assert!(ask(&secure, PROBE).contains("requires TLS"));
}

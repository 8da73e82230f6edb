//! Tests of clusters with TLS: client authentication, error messages, and a rolling switch to TLS.

use std::io::{Read, Write};
use std::path::Path;

use rustix::process::Signal;
use tempfile::TempDir;
use tls::{Connector, IdentityFiles};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::machines::Machines;
use crate::support::{Process, Run, free_port, free_ports, holdfast, run};
use crate::znodes::session::Session;

mod verification;

/// A directory with a CA and certificates for one node and one user.
struct Certificates(TempDir);

impl Certificates {
    fn new() -> Certificates {
        let dir = tempfile::tempdir().unwrap();
        for kind in [&["authority"][..], &["node", "127.0.0.1"], &["user", "admin"]] {
            let mut command = holdfast(&["cert"]);
            run(command.args(kind).arg("--dir").arg(dir.path())).expect(0, &[]);
        }
        Certificates(dir)
    }

    fn file(&self, name: &str) -> String {
        self.0.path().join(name).to_str().unwrap().to_owned()
    }

    fn of_node(&self) -> [String; 6] {
        let [cert, key, ca] = ["127.0.0.1.crt", "127.0.0.1.key", "ca.crt"].map(|it| self.file(it));
        ["--tls-cert".to_owned(), cert, "--tls-key".to_owned(), key, "--tls-ca".to_owned(), ca]
    }

    fn of_user(&self) -> [String; 6] {
        let [ca, cert, key] = ["ca.crt", "admin.crt", "admin.key"].map(|it| self.file(it));
        ["--cacert".to_owned(), ca, "--cert".to_owned(), cert, "--key".to_owned(), key]
    }
}

fn words<'a>(first: &[&'a str], then: &'a [String]) -> Vec<&'a str> {
    first.iter().copied().chain(then.iter().map(String::as_str)).collect()
}

/// Stops a node cleanly and starts it again with other flags.
fn restart(machines: &Machines, nodes: &mut [Option<Process>], index: usize, flags: &[&str]) {
    let mut node = nodes[index].take().unwrap();
    node.signal(Signal::TERM);
    assert!(node.wait().success());
    drop(node);
    nodes[index] = Some(machines.start(index, flags));
}

#[test]
fn clients_without_a_valid_certificate_are_rejected_with_the_reason() {
    let (machines, ours, theirs) = (Machines::three(), Certificates::new(), Certificates::new());
    let flags = ours.of_node();
    let _nodes: Vec<Process> =
        (0..3).map(|index| machines.start(index, &words(&[], &flags))).collect();
    let ask = |index, files: &[String]| -> Run {
        machines.run(index, &words(&["get", "key", "--timeout", "60s"], files))
    };
    let user = ours.of_user();
    machines.run(0, &words(&["put", "key", "value", "--timeout", "60s"], &user)).expect(0, &[]);
    for index in 0..3 {
        assert_eq!(ask(index, &user).expect(0, &[]).text(), "value\n");
    }
    let [_, ca, ..] = &user;
    let foreign = theirs.of_user();
    let mixed = [&["--cacert".to_owned(), ca.clone()], &foreign[2..]].concat();
    for (files, says) in [
        (&[][..], "requires TLS"),
        (&user[..2], "present a client certificate"),
        (&foreign[..], "remote certificate is not signed by a trusted CA"),
        (&mixed[..], "rejected the local certificate"),
    ] {
        ask(0, files).expect(1, &[says, "(unauthenticated, not applied)", "--cacert"]);
    }
}

#[test]
fn cluster_is_switched_to_tls_one_node_at_a_time_while_it_serves() {
    let (machines, files) = (Machines::three(), Certificates::new());
    let (node, user) = (files.of_node(), files.of_user());
    let mut nodes: Vec<Option<Process>> =
        (0..3).map(|index| Some(machines.start(index, &[]))).collect();
    let put = |index: usize, files: &[String]| {
        machines
            .run(index, &words(&["put", "key", "value", "--timeout", "60s"], files))
            .expect(0, &[]);
    };
    put(0, &[]);
    for index in 0..3 {
        restart(&machines, &mut nodes, index, &words(&["--tls-optional"], &node));
        put(index, &[]);
        put(index, &user);
    }
    for index in 0..3 {
        restart(&machines, &mut nodes, index, &words(&[], &node));
        put(index, &user);
    }
    machines.run(0, &["get", "key"]).expect(1, &["requires TLS"]);
}

#[test]
fn externally_reachable_node_does_not_start_without_tls() {
    let data = tempfile::tempdir().unwrap();
    let serve = |flags: &[&str]| {
        let peers = format!("127.0.0.1:{}", free_port());
        let mut command = holdfast(&["serve", "--peer-listen", &peers, "--data"]);
        run(command.arg(data.path()).args(flags))
    };
    let open = format!("0.0.0.0:{}", free_port());
    serve(&["--listen", &open]).expect(2, &["reachable from other machines", "--insecure"]);
    assert!(!data.path().join("META").exists(), "the data directory is untouched");
    let files = Certificates::new();
    let [cert, certificate, key, private, ..] = files.of_node();
    serve(&[&cert, &certificate, &key, &private]).expect(2, &["missing --tls-ca:"]);
    serve(&["--tls-optional"]).expect(2, &["requires TLS to be configured"]);
    let wrong = files.file("admin.key");
    let ca = files.file("ca.crt");
    let local = format!("127.0.0.1:{}", free_port());
    serve(&["--listen", &local, &cert, &certificate, &key, &wrong, "--tls-ca", &ca])
        .expect(2, &["admin.key: the private key does not match the certificate in"]);
}

#[test]
fn cert_show_describes_certificates() {
    let files = Certificates::new();
    let show = |name: &str| run(&mut holdfast(&["cert", "show", &files.file(name)]));
    let shown = show("127.0.0.1.crt").expect(0, &[]);
    assert!(shown.text().contains("names:   127.0.0.1, localhost, ::1\n"), "{}", shown.text());
    assert!(show("ca.crt").expect(0, &[]).text().contains("names:   (CA certificate)\n"));
    show("ca.key").expect(1, &["expected a certificate, but found a private key"]);
    assert!(Path::new(&files.file("ca.key")).exists());
}

#[test]
fn admin_port_requires_a_client_certificate() {
    let (files, data, port) = (Certificates::new(), tempfile::tempdir().unwrap(), free_ports(3));
    let [clients, peers, admin] =
        [port, port + 1, port + 2].map(|port| format!("127.0.0.1:{port}"));
    let listen = ["serve", "--listen", &clients, "--peer-listen", &peers, "--admin-listen", &admin];
    let mut serve = holdfast(&words(&listen, &files.of_node()));
    let _node = Process::spawn(serve.arg("--data").arg(data.path()));
    let get = ["get", "absent", "--timeout", "60s", "--endpoints", &clients];
    run(&mut holdfast(&words(&get, &files.of_user()))).expect(3, &[]);

    let identity =
        IdentityFiles { cert: files.file("admin.crt").into(), key: files.file("admin.key").into() };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let ask = async |identity: Option<&IdentityFiles>| {
        let tls = Connector::new(Path::new(&files.file("ca.crt")), identity).unwrap();
        let stream = TcpStream::connect(&admin).await.unwrap();
        let mut stream = tls.connect("127.0.0.1", stream).await?;
        stream.write_all(b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n").await?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.map(|_| answer)
    };
    runtime.block_on(async {
        let answer = ask(Some(&identity)).await.unwrap();
        assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
        ask(None).await.unwrap_err();
        let mut plain = TcpStream::connect(&admin).await.unwrap();
        plain.write_all(b"GET /status HTTP/1.1\r\nHost: localhost\r\n\r\n").await.unwrap();
        plain.shutdown().await.unwrap();
        let mut answer = String::new();
        plain.read_to_string(&mut answer).await.unwrap();
        assert!(answer.starts_with("HTTP/1.1 400") && answer.contains("https"), "{answer}");
    });
}

/// Regression: a cluster that had lost its volumes came back open to every client.
#[test]
fn only_the_initial_administrator_is_admitted_until_authentication_is_enabled() {
    let (machines, files) = (Machines::three(), Certificates::new());
    let login = |name: &str| {
        run(holdfast(&["cert", "user", name, "--dir"]).arg(files.0.path())).expect(0, &[]);
        files.of_user().map(|word| word.replace("/admin.", &format!("/{name}.")))
    };
    let (root, app, node) = (login("root"), login("app"), files.of_node());
    let [etcd, zookeeper] = [(); 2].map(|()| format!("127.0.0.1:{}", free_port()));
    let ports = [
        ["--etcd-listen", &etcd, "--etcd-plaintext"],
        ["--zookeeper-listen", &zookeeper, "--zookeeper-plaintext"],
    ];
    let _nodes = [(0, &ports.concat()[..]), (1, &[]), (2, &[])].map(|(index, ports)| {
        let flags = ["--initial-admin", "root", "--slot-bytes", "16MiB"];
        machines.start(index, &words(&[ports, &flags].concat(), &node))
    });
    let as_root = |command: &[&str]| {
        machines.run(0, &words(&[command, &["--timeout", "60s"]].concat(), &root)).expect(0, &[])
    };
    let put_as_app =
        |timeout| machines.run(0, &words(&["put", "key", "2", "--timeout", timeout], &app));
    as_root(&["put", "key", "1"]);

    put_as_app("3s").expect(5, &["--initial-admin"]);
    let (mut gateway, mut response) = (std::net::TcpStream::connect(&etcd).unwrap(), String::new());
    let body = r#"{"key":"a2V5","value":"Mw=="}"#;
    let head = "POST /v3/kv/put HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length";
    write!(gateway, "{head}: {}\r\n\r\n{body}", body.len()).unwrap();
    gateway.read_to_string(&mut response).unwrap();
    assert!(response.starts_with("HTTP/1.1 503"), "{response}");
    assert!(Session::try_open(&zookeeper, 0).is_none_or(|mut session| !session.can_read("/")));
    assert_eq!(as_root(&["get", "key"]).text(), "1\n");

    as_root(&["user", "add", "root", "--role", "admin", "--no-password"]);
    as_root(&["user", "add", "app", "--role", "admin", "--no-password"]);
    put_as_app("60s").expect(0, &[]);
}

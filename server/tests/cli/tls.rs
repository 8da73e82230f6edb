//! Tests of clusters with TLS: client authentication, error messages, and a rolling switch to TLS.

use std::net::Shutdown;
use std::process::Command;

use kit::cluster::Port;
use kit::{Capability, ports, require};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::support::http::{post, read_to_end, send};
use crate::support::{
    Certificates, Cluster, Dir, Node, block_on, layout, run, run_until_timeout, words,
};
use crate::znodes::session::Session;

mod revocation;
mod verification;

#[test]
fn clients_without_a_valid_certificate_are_rejected_with_the_reason() {
    let (ours, theirs) = (Certificates::new(), Certificates::new());
    let node = Node::of(layout(1).flags(ours.of_node()));
    let (user, foreign) = (ours.of_new_user("admin"), theirs.of_new_user("admin"));
    let get = |flags: &[String]| run(node.client(&["get", "key", "--timeout", "60s"]).args(flags));
    get(&user).expect(3, &[]);
    for (flags, says) in [
        (&[][..], "requires TLS"),
        (&user[..1], "present a client certificate"),
        (&foreign[..], "remote certificate is not signed by a trusted CA"),
        (&[&user[..1], &foreign[1..]].concat(), "rejected the local certificate"),
    ] {
        get(flags).expect(1, &[says, "(unauthenticated, not applied)", "--cacert"]);
    }
}

#[test]
fn password_alone_is_refused_if_certificates_are_required() {
    let files = Certificates::new();
    let node = Node::of(layout(1).flags(files.of_node()).flags(["--tls-require-certs"]));
    let user = files.of_new_user("admin");
    node.files().write("password", "secret");
    let with = |flags: &[String], line: &str| run(node.client(&words(line)).args(flags));
    with(&user, "user add app --role admin --new-password-file password --timeout 60s")
        .expect(0, &[]);
    let get = "get key --user app --password-file password --timeout 60s";
    with(&user, get).expect(3, &[]);
    with(&user[..1], get).expect(1, &["certificate"]);
}

#[test]
fn cluster_is_switched_to_tls_one_node_at_a_time_while_it_serves() {
    let (mut cluster, files) = (Cluster::start(layout(3)), Certificates::new());
    let user = files.of_new_user("admin");
    for (flags, clients) in [(&["--tls-optional"][..], &[&[][..], &user][..]), (&[], &[&user])] {
        for id in 1..=3 {
            assert!(cluster.stop(id).success());
            let mut serve = cluster.serve(id, flags);
            cluster.spawn(id, serve.args(files.of_node()));
            for client in clients {
                let mut put = cluster.client(id, &["put", "key", "value", "--timeout", "60s"]);
                run(put.args(*client)).expect(0, &[]);
            }
        }
    }
    cluster.run(1, &["get", "key"]).expect(1, &["requires TLS"]);
}

#[test]
fn externally_reachable_node_does_not_start_without_tls() {
    let files = Certificates::new();
    files.issue("user admin");
    let serve = |line: &str| files.0.run(&words(&format!("serve --data data {line}")));
    serve(&format!("--listen 0.0.0.0:{}", ports::port()))
        .expect(2, &["reachable from other machines", "--insecure"]);
    assert!(!files.0.root().join("data/META").exists(), "the data directory is untouched");
    serve("--tls-cert node.crt --tls-key node.key").expect(2, &["missing --tls-ca:"]);
    serve("--tls-optional").expect(2, &["requires TLS to be configured"]);
    serve("--tls-cert node.crt --tls-key admin.key --tls-ca ca.crt")
        .expect(2, &["admin.key: the private key does not match the certificate in"]);
}

/// Regression test: a directory of 0.1.0 served plaintext to other machines without `--insecure`.
#[test]
fn directory_from_before_tls_needs_insecure_too() {
    const DATA: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/golden/6152b35/plain.tar.xz");
    if !["tar", "xz"].map(Capability::Program).into_iter().all(require) {
        return;
    }
    let dir = Dir::new();
    run(Command::new("tar").args(["-xJf", DATA, "-C"]).arg(dir.root())).expect(0, &[]);
    let check = "config check --data 1 --value-bytes-max 64KiB --listen 0.0.0.0:7400 \
        --advertise db1:7400";
    dir.run(&words(check)).expect(2, &["reachable from other machines", "--insecure"]);
    dir.run(&words(&format!("{check} --insecure"))).expect(0, &["TLS is disabled"]);
}

#[test]
fn cert_show_describes_certificates() {
    let files = Certificates::new();
    files.issue("node 127.0.0.1");
    let show = |name: &str| files.0.run(&["cert", "show", name]);
    let shown = show("127.0.0.1.crt").expect(0, &[]);
    assert!(shown.text().contains("names:   127.0.0.1, localhost, ::1\n"), "{}", shown.text());
    assert!(show("ca.crt").expect(0, &[]).text().contains("names:   (CA certificate)\n"));
    show("ca.key").expect(1, &["expected a certificate, but found a private key"]);
    assert!(files.0.root().join("ca.key").exists());
}

#[test]
fn admin_port_requires_a_client_certificate() {
    let files = Certificates::new();
    files.issue("user admin");
    let node = Node::of(layout(1).listen(Port::Admin).flags(files.of_node()));
    let admin = node.address(Port::Admin);
    let ask = async |identity| {
        let stream = TcpStream::connect(&admin).await.unwrap();
        let mut stream = files.connector(identity).connect("127.0.0.1", stream).await?;
        stream.write_all(b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n").await?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.map(|_| answer)
    };
    let answer = block_on(ask(Some("admin"))).unwrap();
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    block_on(ask(None)).unwrap_err();
    let plain = send(&admin, "GET /status HTTP/1.1\r\nHost: localhost\r\n\r\n");
    plain.shutdown(Shutdown::Write).unwrap();
    let answer = read_to_end(plain);
    assert!(answer.starts_with("HTTP/1.1 400") && answer.contains("https"), "{answer}");
}

/// Regression: a cluster that had lost its volumes came back open to every client.
#[test]
fn only_the_initial_administrator_is_admitted_until_authentication_is_enabled() {
    let files = Certificates::new();
    let [root, app] = ["root", "app"].map(|name| files.of_new_user(name));
    let layout = layout(3).listen(Port::Etcd).listen(Port::Zookeeper).flags(files.of_node());
    let flags = ["--initial-admin", "root", "--etcd-plaintext", "--zookeeper-plaintext"];
    let mut cluster = Cluster::new(layout.flags(flags));
    cluster.start_all();
    let [etcd, zookeeper] =
        [Port::Etcd, Port::Zookeeper].map(|it| cluster.address(1, it).to_string());
    let as_root = |arguments: &[&str]| {
        run(cluster.client(1, arguments).args(["--timeout", "60s"]).args(&root)).expect(0, &[])
    };
    let put_as_app = || {
        let mut put = cluster.client(1, &["put", "key", "2"]);
        put.args(&app);
        put
    };
    as_root(&["put", "key", "1"]);

    run_until_timeout(put_as_app, &["--initial-admin"]);
    assert_eq!(post(&etcd, "/v3/kv/put", r#"{"key":"a2V5","value":"Mw=="}"#).0, 503);
    assert!(Session::try_open(&zookeeper, 0).is_none_or(|mut session| !session.can_read("/")));
    assert_eq!(as_root(&["get", "key"]).text(), "1\n");

    as_root(&["user", "add", "root", "--role", "admin", "--no-password"]);
    as_root(&["user", "add", "app", "--role", "admin", "--no-password"]);
    run(put_as_app().args(["--timeout", "60s"])).expect(0, &[]);
}

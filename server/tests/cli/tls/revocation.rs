//! Tests of certificate revocation: `holdfast cert revoke`, and the rows of the permission matrix
//! that need real TLS ports.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use bytes::BytesMut;
use kit::cluster::Port;
use kit::{Capability, require, wait};
use tls::{RevocationList, Stream};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy, sink};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::support::http::post_request;
use crate::support::{
    Certificates, Cluster, Process, Run, assert_contains, assert_line, block_on, layout, run, words,
};

const OPENSSL: Capability = Capability::Program("openssl");
const CLOSED: &str = "closed a connection: the remote certificate is revoked";

/// One way to use a port.
struct Row {
    port: Port,
    request: Vec<u8>,
    /// Part of the response. Empty if passing the TLS handshake is enough.
    response: &'static [u8],
    stays_open: bool,
}

/// A CA with an empty list, and the certificates `admin` and `leaked` of the user `admin`.
fn authority() -> Certificates {
    let files = Certificates::new();
    files.issue("user admin");
    for extension in ["crt", "key"] {
        let path = |name| files.0.path(&format!("{name}.{extension}"));
        fs::copy(path("admin"), path("leaked")).unwrap();
        fs::remove_file(path("admin")).unwrap();
    }
    files.issue("user admin");
    files
}

fn list_flag(flag: &str, files: &Certificates) -> String {
    format!("--{flag}={}", files.0.path("ca.crl"))
}

fn cert(files: &Certificates, line: &str) -> Run {
    run(files.0.command(&["cert"]).args(words(line)))
}

fn serial(files: &Certificates, name: &str) -> String {
    cert(files, &format!("show {name}.crt -o json")).json()["serial"].as_str().unwrap().to_owned()
}

fn openssl(files: &Certificates, line: &str) -> Run {
    run(Command::new("openssl").args(words(line)).current_dir(files.0.root()))
}

/// The HTTP/2 frames of an etcd watch on the key `k`.
fn grpc_watch() -> Vec<u8> {
    let frame = |kind: u8, flags: u8, stream: u8, payload: &[u8]| {
        let length = u8::try_from(payload.len()).unwrap();
        [&[0, 0, length, kind, flags, 0, 0, 0, stream], payload].concat()
    };
    let headers = b"\x83\x87\x04\x19/etcdserverpb.Watch/Watch\x0f\x10\x10application/grpc";
    let (preface, create) = (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", b"\0\0\0\0\x05\x0a\x03\x0a\x01k");
    [preface.to_vec(), frame(4, 0, 0, &[]), frame(1, 4, 1, headers), frame(0, 0, 1, create)]
        .concat()
}

fn rows() -> Vec<Row> {
    let row = |port, request: &[u8], response: &'static [u8], stays_open| Row {
        port,
        request: request.to_vec(),
        response,
        stays_open,
    };
    let mut session = BytesMut::new();
    znode::client::Session::new(3_600_000).encode(0, &mut session);
    let range = post_request("/v3/kv/range", r#"{"key":"aw=="}"#);
    let watch = post_request("/v3/watch", r#"{"create_request":{"key":"aw=="}}"#);
    vec![
        row(Port::Client, &[0xff; 64], b"", false),
        row(Port::Peer, &[0xff; 64], b"", false),
        row(Port::Admin, b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n", b" 200 ", false),
        row(Port::Etcd, range.as_bytes(), b" 200 ", false),
        row(Port::Etcd, watch.as_bytes(), b"\"created\"", true),
        // The field `created` of a watch response.
        row(Port::Etcd, &grpc_watch(), b"\x18\x01", true),
        // The granted session timeout.
        row(Port::Zookeeper, &session, b"\x00\x36\xee\x80", true),
    ]
}

/// Sends the request of `row` with the certificate `name` of `ca`, and waits for the response.
async fn ask(
    cluster: &Cluster,
    row: &Row,
    (server_ca, ca): (&Certificates, &Certificates),
    name: &str,
) -> Result<Stream, String> {
    let [cert, key] = ["crt", "key"].map(|end| ca.0.root().join(format!("{name}.{end}")));
    let identity = tls::IdentityFiles { cert, key };
    let connector = tls::Connector::new(&server_ca.0.root().join("ca.crt"), Some(&identity));
    let socket = TcpStream::connect(cluster.address(1, row.port)).await.unwrap();
    let mut stream = connector.unwrap().connect("127.0.0.1", socket).await.unwrap();
    // The node may have closed the connection already. Its alert then explains why.
    stream.write_all(&row.request).await.ok();
    let mut response = Vec::new();
    loop {
        let read = stream.read_buf(&mut response).await;
        if let Some(why) = read.as_ref().err().and_then(tls::refusal) {
            return Err(why);
        }
        let part = row.response;
        if part.is_empty() || response.windows(part.len()).any(|window| window == part) {
            return Ok(stream);
        }
        assert!(read.unwrap() > 0, "{:?}: {}", row.port, response.escape_ascii());
    }
}

/// Revokes `leaked` of each CA while it has connections to every port. `cas` are those of the
/// native, peer, etcd and ZooKeeper ports.
fn check_every_port(cas: [&Certificates; 4], flags: &[String]) {
    let native = cas[0];
    let layout = layout(1).listen(Port::Admin).listen(Port::Etcd).listen(Port::Zookeeper);
    let layout = layout.flags(native.of_node()).flags([list_flag("tls-crl", native)]).flags(flags);
    let cluster = Cluster::start(layout.flags(["--zookeeper-session-timeout-max=1h"]));
    let ask = async |row: &Row, name| {
        let own = [Port::Peer, Port::Etcd, Port::Zookeeper].iter().position(|it| *it == row.port);
        ask(&cluster, row, (native, own.map_or(native, |index| cas[index + 1])), name).await
    };
    let put =
        |name| run(cluster.client(1, &words("put a 1 --timeout 60s")).args(native.of_client(name)));
    put("leaked").expect(0, &[]);
    let mut watch = cluster.client(1, &words("watch a --revision 1 --timeout 60s"));
    let mut watch = Process::piped(watch.args(native.of_client("leaked")));
    watch.read_line();
    block_on(async {
        let (rows, mut leaked, mut spared) = (rows(), Vec::new(), Vec::new());
        for row in &rows {
            let streams = (ask(row, "leaked").await.unwrap(), ask(row, "admin").await.unwrap());
            if row.stays_open {
                leaked.push(streams.0);
                spared.push(streams.1);
            }
        }
        for ca in cas {
            ca.issue("revoke leaked.crt");
        }
        for stream in &mut leaked {
            timeout(wait::TIMEOUT, copy(stream, &mut sink())).await.expect("it is closed").ok();
        }
        let closed = |port| format!("local={}", cluster.address(1, port));
        for port in [Port::Client, Port::Etcd, Port::Zookeeper] {
            assert_line(&cluster.wait_for_log(1, &closed(port)), &[CLOSED, &closed(port)]);
        }
        for row in &rows {
            let why = ask(row, "leaked").await.expect_err("the certificate is revoked");
            assert_contains(&why, &["it was revoked"]);
            ask(row, "admin").await.unwrap();
        }
        let log = cluster.log(1);
        for socket in spared.iter().map(Stream::socket) {
            let (node, client) = (socket.peer_addr().unwrap(), socket.local_addr().unwrap());
            assert!(!log.contains(&format!("local={node} remote={client} ")));
        }
    });
    watch.wait_for_stderr("it was revoked");
    put("leaked").expect(1, &["it was revoked"]);
    put("admin").expect(0, &[]);
    cluster.wait_for_log(1, "the remote certificate is revoked, or one of its issuers is");
    let count = |action| {
        cluster.metric(1, &format!("holdfast_revoked_connections_total{{action=\"{action}\"}}"))
    };
    assert!(count("closed") >= Some(4.0) && count("rejected") >= Some(8.0));
}

#[test]
fn revoked_certificate_loses_every_port() {
    check_every_port([&authority(); 4], &[]);
}

#[test]
fn revoked_certificate_loses_every_port_that_has_its_own_ca() {
    let cas = [(); 4].map(|()| authority());
    let mut flags = Vec::new();
    for (prefix, ca) in ["tls-peer", "etcd-tls", "zookeeper-tls"].iter().zip(&cas[1..]) {
        flags.push(format!("--{prefix}-ca={}", ca.0.path("ca.crt")));
        flags.push(list_flag(&format!("{prefix}-crl"), ca));
    }
    check_every_port(cas.each_ref(), &flags);
}

#[test]
fn list_of_one_port_also_covers_the_other_ports_that_trust_its_ca() {
    let files = authority();
    files.issue("revoke leaked.crt");
    let own_ca = format!("--zookeeper-tls-ca={}", files.0.path("ca.crt"));
    let layout = layout(1).listen(Port::Admin).listen(Port::Etcd).listen(Port::Zookeeper);
    let layout = layout.flags(files.of_node()).flags([own_ca, list_flag("etcd-tls-crl", &files)]);
    let cluster = Cluster::start(layout);
    for row in rows() {
        let why = block_on(ask(&cluster, &row, (&files, &files), "leaked")).unwrap_err();
        assert_contains(&why, &["it was revoked"]);
    }
}

#[test]
fn revoked_node_is_cut_off_in_both_directions_until_it_has_a_new_certificate() {
    let (files, mut cluster) = (authority(), Cluster::new(layout(3)));
    let issue = |id| files.issue(&format!("node node{id} 127.0.0.{id} --force"));
    // The revoked node has no list, so only its peers can close the links.
    for id in 1..=3 {
        issue(id);
        let mut serve = cluster.serve(id, &[]);
        serve.args(files.of_host(&format!("node{id}")));
        cluster.spawn(id, serve.args((id != 2).then(|| list_flag("tls-crl", &files))));
    }
    (1..=3).for_each(|id| cluster.wait_until_ready(id));
    let put = |id| {
        let mut put = cluster.client(id, &words("put key value --timeout 60s"));
        run(put.args(files.of_client("admin"))).expect(0, &[]);
    };
    for id in [1, 3] {
        wait::until("the link is open", || {
            cluster.log(id).lines().any(|it| it.contains("peer connected") && it.contains("peer=2"))
        });
    }
    files.issue("revoke node2.crt");
    for id in [1, 3] {
        assert_line(&cluster.wait_for_log(id, CLOSED), &[CLOSED, &serial(&files, "node2")]);
        let rejected = "holdfast_revoked_connections_total{action=\"rejected\"}";
        wait::until("a new link is rejected", || cluster.metric(id, rejected) > Some(0.0));
    }
    cluster.wait_for_metric(2, "holdfast_raft_has_leader 0");
    put(1);
    issue(2);
    put(2);
}

#[test]
fn node_reports_a_faulty_list_and_the_revocation_of_its_own_certificate() {
    let files = authority();
    let flags = [&files.of_node()[..], &[list_flag("tls-crl", &files)]].concat();
    let cluster = Cluster::start(layout(1).flags(&flags));
    let check = || run(files.0.command(&["config", "check"]).args(&flags));
    assert_eq!(check().expect(0, &[]).stderr, "");
    assert!(cluster.has_metric(1, "holdfast_certificate_revoked 0"));

    let due = cert(&files, "revoke node.crt --days 9 -o json").json()["next_update"].clone();
    cluster.wait_for_metric(1, "holdfast_certificate_revoked 1");
    cluster.wait_for_metric(1, &format!("holdfast_crl_next_update_time_seconds {due}"));
    cluster.wait_for_log(1, "this node's own certificate is revoked");
    check().expect(2, &["own certificate is revoked", &serial(&files, "node")]);

    let list = files.0.read("ca.crl");
    files.0.write("ca.crl", &list[..list.len() / 2]);
    cluster.wait_for_metric(1, "holdfast_crl_reload_failed 1");
    cluster.wait_for_log(1, "the previous lists remain in use");
    assert!(cluster.has_metric(1, "holdfast_certificate_revoked 1"));
    let serve = run(files.0.command(&["serve", "--data", "data"]).args(&flags));
    serve.expect(2, &["ca.crl: line 1: the list is malformed or incomplete"]);

    files.0.write("ca.crl", list);
    files.issue("node node --force");
    cluster.wait_for_metric(1, "holdfast_crl_reload_failed 0");
    cluster.wait_for_metric(1, "holdfast_certificate_revoked 0");
}

#[test]
fn cluster_replicates_with_an_outdated_list_and_reports_it() {
    if !require(OPENSSL) {
        return;
    }
    let files = authority();
    files.0.write("index", "");
    files.0.write("ca.cnf", "[ca]\ndefault_ca=test\n[test]\ndatabase=index\ndefault_md=sha256\n");
    let line = "ca -config ca.cnf -cert ca.crt -keyfile ca.key -gencrl -out ca.crl \
                -crl_lastupdate 20200101000000Z -crl_nextupdate 20200102000000Z";
    openssl(&files, line).expect(0, &[]);
    let flags = [&files.of_node()[..], &[list_flag("tls-crl", &files)]].concat();
    let cluster = Cluster::start(layout(3).flags(&flags));
    let mut put = cluster.client(1, &words("put key value --timeout 60s"));
    run(put.args(files.of_client("admin"))).expect(0, &[]);
    cluster.wait_for_log(1, "has been outdated since 2020-01-02");
    assert!(cluster.has_metric(1, "holdfast_crl_next_update_time_seconds 1577923200"));
    let doctor = || run(files.0.command(&["doctor", "--data", "data"]).args(&flags));
    assert_line(doctor().text(), &["warning", "revocation", "outdated since"]);
    files.issue("crl");
    assert_line(doctor().text(), &["ok", "revocation", "0 revoked", "next update by"]);
}

#[test]
fn list_that_would_have_no_effect_is_an_error_or_a_warning() {
    let (files, other) = (authority(), authority());
    let check =
        |line: &str| run(files.0.command(&["config", "check"]).args(line.split_whitespace()));
    check("--tls-crl ca.crl").expect(2, &["missing --tls-cert"]);
    check("--tls-peer-crl ca.crl").expect(2, &["missing --tls-cert"]);
    let tls = "--tls-cert node.crt --tls-key node.key --tls-ca ca.crt";
    for api in ["etcd", "zookeeper"] {
        let listen = format!("--{api}-listen {}", kit::ports::address());
        for rest in
            [String::new(), format!("--{api}-client-certs off"), format!("--{api}-plaintext")]
        {
            let listen = if rest.is_empty() { "" } else { &listen };
            check(&format!("{tls} --{api}-tls-crl ca.crl {listen} {rest}"))
                .expect(2, &[&format!("--{api}-tls-crl has no effect")]);
        }
        let own_ca = other.0.path("ca.crt");
        check(&format!("{tls} --tls-crl ca.crl {listen} --{api}-tls-ca {own_ca}"))
            .expect(0, &[&format!("{own_ca}: no revocation list is loaded")]);
    }
    check(&format!("{tls} {}", list_flag("tls-crl", &other)))
        .expect(0, &["not signed by a trusted CA"]);
    check(&format!("{tls} --tls-crl missing.crl")).expect(2, &["missing.crl: No such file"]);
}

#[test]
fn cert_revoke_extends_the_list_once_per_certificate() {
    let files = authority();
    let serials = |line: &str| cert(&files, &format!("{line} -o json")).json()["serials"].clone();
    let [leaked, node] = ["leaked", "node"].map(|name| serial(&files, name));
    assert_eq!(cert(&files, "revoke leaked.crt").expect(0, &[]).text(), "./ca.crl\n");
    cert(&files, "revoke leaked.crt").expect(0, &["was already revoked"]);
    assert_eq!(serials("crl"), serde_json::json!([leaked]));
    let line = format!("revoke --serial {} --serial 0x0:80", node.to_lowercase());
    assert_eq!(serials(&line), serde_json::json!([leaked, node, "80"]));
    assert_eq!(serials("revoke node.crt --serial 80"), serials("crl"));
    if require(OPENSSL) {
        let shown = openssl(&files, "crl -in ca.crl -CAfile ca.crt -text -crlnumber");
        assert_contains(shown.expect(0, &["verify OK"]).text(), &[&leaked, &node, "=0x07"]);
        let verify = "verify -crl_check -CRLfile ca.crl -CAfile ca.crt";
        openssl(&files, &format!("{verify} admin.crt")).expect(0, &[]);
        openssl(&files, &format!("{verify} leaked.crt")).expect(2, &["certificate revoked"]);
    }
}

#[test]
fn failed_cert_revoke_leaves_the_list_unchanged() {
    let (files, other) = (authority(), authority());
    let fails = |line: &str, code, why: &str| {
        let before = files.0.read("ca.crl");
        cert(&files, line).expect(code, &[why]);
        assert_eq!(files.0.read("ca.crl"), before);
    };
    fails("revoke", 2, "<FILE>");
    fails("revoke --serial xyz", 2, "hexadecimal digits");
    fails("revoke admin.crt missing.crt", 1, "missing.crt: No such file");
    fails("revoke admin.key", 1, "found a private key");
    fails("revoke ca.crt", 1, "cannot revoke itself");
    fails(&format!("revoke {}", other.0.path("admin.crt")), 1, "did not issue it");
    let list = files.0.read("ca.crl");
    files.0.write("ca.crl", &list[..100]);
    fails("revoke admin.crt", 1, "malformed or incomplete");
    files.0.write("ca.crl", other.0.read("ca.crl"));
    fails("crl", 1, "another CA has signed it");
    fails("revoke admin.crt", 1, "would lack all earlier revocations");
    files.0.write("ca.crl", list);
    files.0.write("ca.key", other.0.read("ca.key"));
    fails("crl", 1, "ca.key is not the key");
}

#[test]
fn concurrent_revocations_of_certificates_with_one_name_are_all_kept() {
    let (files, mut serials) = (Certificates::new(), BTreeSet::new());
    for _ in 0..8 {
        files.issue("user admin --force");
        assert!(serials.insert(serial(&files, "admin")), "serial numbers are distinct");
    }
    let start = |serial: &String| {
        Process::piped(&mut files.0.command(&["cert", "revoke", "--serial", serial]))
    };
    let commands: Vec<_> = serials.iter().map(start).collect();
    for command in commands {
        command.finish().expect(0, &[]);
        RevocationList::read(&files.0.root().join("ca.crl")).unwrap();
    }
    assert_eq!(cert(&files, "crl -o json").json()["serials"].as_array().unwrap().len(), 8);
}

/// Regression test: in a directory without the list, a revocation or a renewal silently started a
/// new list, which lacked the earlier revocations.
#[test]
fn missing_list_is_created_only_on_request() {
    let files = Certificates::new();
    let serials = |line: &str| cert(&files, &format!("{line} -o json")).json()["serials"].clone();
    assert_eq!(serials("revoke --serial 80"), serde_json::json!(["80"]));
    assert_eq!(serials("crl --new"), serde_json::json!(["80"]), "an existing list is kept");
    fs::remove_file(files.0.path("ca.crl")).unwrap();
    for line in ["revoke node.crt", "revoke --serial 81", "crl"] {
        cert(&files, line).expect(1, &["ca.crl does not exist", "holdfast cert crl --new"]);
        assert!(!files.0.root().join("ca.crl").exists());
    }
    assert_eq!(serials("crl --new"), serde_json::json!([]));
}

#[test]
fn new_ca_replaces_a_list_only_with_force() {
    let files = Certificates::new();
    files.issue("revoke --serial 80");
    let list = files.0.read("ca.crl");
    for name in ["ca.crt", "ca.key"] {
        fs::remove_file(files.0.path(name)).unwrap();
    }
    cert(&files, "ca").expect(1, &["ca.crl already exists"]);
    assert_eq!(files.0.read("ca.crl"), list);
    files.issue("ca --force");
    assert_eq!(cert(&files, "crl -o json").json()["serials"], serde_json::json!([]));
}

/// Regression test: `--force` overwrote the only record of a certificate that was still valid.
#[test]
fn all_certificates_of_a_user_are_revoked_by_name() {
    let (files, mut serials) = (Certificates::new(), BTreeSet::new());
    let revoke = |name| {
        let list = cert(&files, &format!("revoke --user {name} -o json")).json();
        serde_json::from_value::<BTreeSet<String>>(list["serials"].clone()).unwrap()
    };
    files.issue("user alice");
    files.issue("ca --force");
    // Neither the certificate of the previous CA nor that of a node belongs to the user.
    files.issue("node alice --force");
    cert(&files, "revoke --user alice").expect(1, &["no certificate of the user `alice`"]);
    files.issue("user bob");
    for _ in 0..2 {
        let copy = format!("issued/alice/{}.crt", serial(&files, "alice"));
        cert(&files, "user alice --force").expect(0, &["stays valid", &copy]);
        serials.insert(serial(&files, "alice"));
    }
    fs::remove_file(files.0.path("alice.crt")).unwrap();
    assert_eq!(revoke("alice"), serials);
    // A directory of an earlier release has no record.
    fs::remove_dir_all(files.0.path("issued")).unwrap();
    serials.insert(serial(&files, "bob"));
    files.issue("user bob --force");
    serials.insert(serial(&files, "bob"));
    assert_eq!(revoke("bob"), serials);
}

/// Regression test: a renewal dropped the reason, which makes a hold permanent.
#[test]
fn renewal_keeps_a_hold_and_cert_revoke_makes_it_permanent() {
    if !require(OPENSSL) {
        return;
    }
    let files = authority();
    files.0.write("index", "");
    files.0.write("ca.cnf", "[ca]\ndefault_ca=test\n[test]\ndatabase=index\ndefault_md=sha256\n");
    for action in ["-revoke leaked.crt -crl_reason certificateHold", "-gencrl -out ca.crl"] {
        let line = format!("ca -config ca.cnf -cert ca.crt -keyfile ca.key -crldays 1 {action}");
        openssl(&files, &line).expect(0, &[]);
    }
    for (line, is_held) in [("crl", true), ("revoke leaked.crt", false)] {
        files.issue(line);
        let shown = openssl(&files, "crl -in ca.crl -text");
        assert_eq!(shown.text().contains("Certificate Hold"), is_held, "{line}");
    }
}

/// Regression test: a restart with an older list admitted a revoked certificate, and no metric
/// showed that a node lacked a revocation.
#[test]
fn revocation_survives_restarts_until_the_operator_resets_it() {
    let files = authority();
    let (empty, list) = (files.0.read("ca.crl"), list_flag("tls-crl", &files));
    let mut cluster = Cluster::new(layout(1).flags(files.of_node()));
    let restart = |cluster: &mut Cluster, flags: &[&str], code| {
        cluster.kill_all();
        cluster.start_with(1, flags);
        cluster.wait_until_ready(1);
        let mut put = cluster.client(1, &words("put a 1 --timeout 60s"));
        let why: &[_] = if code == 0 { &[] } else { &["it was revoked"] };
        run(put.args(files.of_client("leaked"))).expect(code, why);
        assert_eq!(cluster.has_metric(1, "holdfast_crl_revoked_checksum 0"), code == 0);
    };
    let saved = cluster.data(1).join("REVOKED");
    restart(&mut cluster, &[&list], 0);
    files.issue("revoke leaked.crt");
    cluster.wait_for_metric(1, "holdfast_crl_revoked_certificates 1");
    wait::until("the revocation is saved", || saved.exists());
    files.0.write("ca.crl", empty);
    restart(&mut cluster, &[&list], 1);
    cluster.wait_for_log(1, "no installed list names 1 of the revoked certificates");
    restart(&mut cluster, &[], 1);

    cluster.kill_all();
    fs::write(&saved, &fs::read(&saved).unwrap()[1..]).unwrap();
    run(&mut cluster.serve(1, &[&list])).expect(2, &["REVOKED", "corrupt", "--tls-crl-reset"]);
    restart(&mut cluster, &[&list, "--tls-crl-reset"], 0);
    restart(&mut cluster, &[], 0);
}

#[test]
fn node_that_cannot_save_a_revocation_applies_it_and_keeps_serving() {
    let files = authority();
    let layout = layout(1).flags(files.of_node()).flags([list_flag("tls-crl", &files)]);
    let cluster = Cluster::start(layout);
    let obstacle = cluster.data(1).join("REVOKED.tmp");
    fs::create_dir(&obstacle).unwrap();
    files.issue("revoke leaked.crt");
    cluster.wait_for_metric(1, "holdfast_crl_save_failed 1");
    cluster.wait_for_log(1, "cannot save the revocations");
    for (name, code) in [("leaked", 1), ("admin", 0)] {
        let mut put = cluster.client(1, &words("put a 1 --timeout 60s"));
        run(put.args(files.of_client(name))).expect(code, &[]);
    }
    fs::remove_dir(obstacle).unwrap();
    cluster.wait_for_metric(1, "holdfast_crl_save_failed 0");
    assert!(cluster.data(1).join("REVOKED").exists());
}

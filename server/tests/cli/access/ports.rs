//! Tests that all ports of a node identify, throttle and audit a client in the same way.

use std::fs;
use std::process::Stdio;

use bytes::BytesMut;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, SanType};
use rustix::process::Signal;
use serde_json::json;
use tempfile::TempDir;
use tls::{Connector, IdentityFiles};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use znode::client::{Reply, Request, Session, flags, take_packet, xid};
use znode::codes::op;
use znode::jute::put_acl;
use znode::{AclEntry, Permissions, Scheme};

use crate::support::{Process, Run, free_ports, holdfast, run};

const AUTHENTICATION_REQUIRED: i32 = -124;

/// A node with TLS on all client ports. Each certificate is named after its file.
struct Site {
    dir: TempDir,
    /// The native port. The peer, etcd and ZooKeeper ports follow it.
    port: u16,
    node: Process,
}

impl Site {
    fn start(flags: &[&str]) -> Site {
        let (dir, port) = (tempfile::tempdir().unwrap(), free_ports(4));
        issue_certificates(&dir);
        fs::write(dir.path().join("password"), "right\n").unwrap();
        let mut serve = holdfast(&["serve", "--data", "data", "--slot-bytes", "8MiB"]);
        serve.args(["--tls-cert", "node.crt", "--tls-key", "node.key", "--tls-ca", "ca.crt"]);
        let listeners = ["--listen", "--peer-listen", "--etcd-listen", "--zookeeper-listen"];
        for (flag, port) in listeners.into_iter().zip(port..) {
            serve.args([flag, &format!("127.0.0.1:{port}")]);
        }
        serve.args(flags).env("HOLDFAST_LOG", "warn").current_dir(&dir).stderr(Stdio::piped());
        let site = Site { node: Process::spawn(&mut serve), dir, port };
        site.native("admin", &["put", "k", "v", "--timeout", "60s"]).expect(0, &[]);
        site
    }

    /// Adds the user `app`, who has no permissions, and the administrator `root`.
    fn enable_authentication(&self) {
        let add = ["user", "add", "--new-password-file", "password"];
        for user in [&["app"][..], &["root", "--role", "admin"]] {
            self.native("admin", &[&add, user].concat()).expect(0, &[]);
        }
    }

    fn native(&self, certificate: &str, arguments: &[&str]) -> Run {
        let mut command = holdfast(arguments);
        command.args(["--endpoints", &format!("127.0.0.1:{}", self.port), "--cacert", "ca.crt"]);
        command.args([
            "--cert",
            &format!("{certificate}.crt"),
            "--key",
            &format!("{certificate}.key"),
        ]);
        run(command.current_dir(&self.dir))
    }

    /// Sends bytes over TLS, and reads until the node closes the connection.
    fn exchange(&self, port: u16, certificate: &str, request: &[u8]) -> Vec<u8> {
        let file = |extension| self.dir.path().join(format!("{certificate}.{extension}"));
        let identity = IdentityFiles { cert: file("crt"), key: file("key") };
        let connector = Connector::new(&self.dir.path().join("ca.crt"), Some(&identity)).unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let socket = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
            let mut stream = connector.connect("127.0.0.1", socket).await.unwrap();
            stream.write_all(request).await.unwrap();
            stream.flush().await.unwrap();
            let mut response = Vec::new();
            // The node may close the socket without a TLS alert.
            stream.read_to_end(&mut response).await.ok();
            response
        })
    }

    /// Calls etcd's JSON gateway, and returns the whole response.
    fn etcd(&self, certificate: &str, path: &str, body: &serde_json::Value) -> String {
        let (body, port) = (body.to_string(), self.port + 2);
        let request =
            format!("POST /v3/{path} HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        String::from_utf8(self.exchange(port, certificate, request.as_bytes())).unwrap()
    }

    fn etcd_login(&self, password: &str) -> String {
        self.etcd("node", "auth/authenticate", &json!({ "name": "app", "password": password }))
    }

    /// Opens a session, sends `digests`, creates an ephemeral or a protected znode, and returns the
    /// code of the create.
    fn zookeeper(&self, certificate: &str, digests: &[&str], acl: &AclEntry) -> Option<i32> {
        let mut out = BytesMut::new();
        Session::new(30_000).encode(0, &mut out);
        for digest in digests {
            Request::auth("digest", digest).encode(xid::AUTH, &mut out);
        }
        let mut create = Request::new(op::CREATE).string("/znode").buffer(None);
        put_acl(&mut create.body, std::slice::from_ref(acl));
        create.int(flags::SEQUENTIAL).encode(1, &mut out);
        Request::close().encode(2, &mut out);
        let mut input = BytesMut::from(&self.exchange(self.port + 3, certificate, &out)[..]);
        // The first packet answers the handshake.
        let packets = std::iter::from_fn(|| take_packet(&mut input).unwrap()).skip(1);
        packets.map(|it| Reply::decode(it).unwrap()).find(|it| it.xid == 1).map(|it| it.code)
    }

    /// Returns who the certificate is on the native, the etcd and the ZooKeeper port. The last one
    /// does not tell users apart.
    fn identities(&self, certificate: &str) -> [&'static str; 3] {
        let native = self.native(certificate, &["user", "list"]);
        let may_list = self.etcd(certificate, "auth/user/list", &json!({})).contains("\"users\"");
        let own = self.etcd(certificate, "auth/user/get", &json!({ "name": "app" }));
        let user = |is_root, is_app| {
            if is_root {
                "root"
            } else if is_app {
                "app"
            } else {
                "none"
            }
        };
        let code = self.zookeeper(certificate, &[], &AclEntry::anyone(Permissions::ALL));
        assert!([Some(0), Some(AUTHENTICATION_REQUIRED)].contains(&code), "{code:?}");
        [
            user(native.code == Some(0), native.stderr.contains("user app may not")),
            user(may_list, own.contains("200 OK")),
            if code == Some(0) { "some" } else { "none" },
        ]
    }

    /// Stops the node, and returns its log.
    fn stop(mut self) -> String {
        self.node.signal(Signal::TERM);
        self.node.read_stderr()
    }
}

fn issue_certificates(dir: &TempDir) {
    let params = |common_name: Option<&str>, names: &[&str]| {
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let mut params = CertificateParams::new(names).unwrap();
        params.distinguished_name.remove(DnType::CommonName);
        params.distinguished_name.push(DnType::OrganizationName, "test");
        common_name.inspect(|name| params.distinguished_name.push(DnType::CommonName, *name));
        params
    };
    let (mut ca, ca_key) = (params(Some("ca"), &[]), KeyPair::generate().unwrap());
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    fs::write(dir.path().join("ca.crt"), ca.self_signed(&ca_key).unwrap().pem()).unwrap();
    let issuer = Issuer::new(ca, ca_key);
    let mut admin = params(Some("admin"), &[]);
    admin.subject_alt_names.push(SanType::URI("holdfast:admin".try_into().unwrap()));
    let certificates = [
        ("node", params(Some("node"), &["127.0.0.1"])),
        ("admin", admin),
        ("common", params(Some("app"), &["host.example"])),
        ("alternative", params(None, &["app"])),
        ("ambiguous", params(Some("root"), &["app"])),
    ];
    for (name, mut params) in certificates {
        // An extension makes the certificate X.509 version 3.
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate().unwrap();
        let pem = params.signed_by(&key, &issuer).unwrap().pem();
        fs::write(dir.path().join(format!("{name}.crt")), pem).unwrap();
        fs::write(dir.path().join(format!("{name}.key")), key.serialize_pem()).unwrap();
    }
}

#[track_caller]
fn assert_logged(log: &str, parts: &[&str]) {
    let is_it = |line: &str| parts.iter().all(|part| line.contains(part));
    assert!(log.lines().any(is_it), "no line has {parts:?}:\n{log}");
}

/// Regression test: each port derived the user from other fields of a certificate.
#[test]
fn certificate_is_the_same_user_on_all_ports_of_a_new_cluster() {
    let site = Site::start(&[]);
    site.enable_authentication();
    assert_eq!(site.identities("common"), ["app", "app", "some"]);
    assert_eq!(site.identities("alternative"), ["app", "app", "some"]);
    assert_eq!(site.identities("ambiguous"), ["none", "none", "none"]);
    assert_eq!(site.identities("admin"), ["root", "none", "none"]);
    site.native("ambiguous", &["get", "k"])
        .expect(1, &["names the users app and root", "per-port"]);
    let log = site.stop();
    for api in ["api=\"native\"", "api=\"etcd\"", "api=\"zookeeper\""] {
        assert_logged(&log, &[api, "refused: the client certificate is ambiguous"]);
    }
}

#[test]
fn certificate_keeps_its_earlier_identity_on_each_port_with_a_warning() {
    let site = Site::start(&["--certificate-names", "per-port"]);
    site.enable_authentication();
    assert_eq!(site.identities("common"), ["none", "app", "none"]);
    assert_eq!(site.identities("alternative"), ["app", "none", "some"]);
    assert_eq!(site.identities("ambiguous"), ["app", "root", "some"]);
    assert_eq!(site.identities("admin"), ["root", "none", "some"]);
    let log = site.stop();
    assert_eq!(log.matches("ambiguous: it names the users root and app").count(), 1, "{log}");
    assert_logged(&log, &["a ZooKeeper client uses the built-in administrator's certificate"]);
}

/// Regression test: refusals were logged without the API, the address or the claimed user.
#[test]
fn refusal_on_each_port_is_audited_with_api_address_and_user() {
    let site = Site::start(&[]);
    site.enable_authentication();
    fs::write(site.dir.path().join("password"), "wrong\n").unwrap();
    site.native("node", &["get", "k", "--user", "app", "--password-file", "password"])
        .expect(1, &[]);
    site.native("alternative", &["get", "k"]).expect(1, &[]);
    site.etcd_login("other");
    site.etcd("common", "kv/range", &json!({ "key": "aw==" }));
    site.zookeeper("node", &["app:third"], &AclEntry::anyone(Permissions::ALL));
    let log = site.stop();
    for (api, reason) in [
        ("native", "wrong user or password"),
        ("native", "no permission to read"),
        ("etcd", "wrong user or password"),
        ("etcd", "no permission to read"),
        ("zookeeper", "wrong user or password"),
    ] {
        assert_logged(
            &log,
            &[&format!("api=\"{api}\""), "client=127.0.0.1:", "user=\"app\"", reason],
        );
    }
}

/// Regression test: digests for ACLs counted as wrong passwords, and closed connections.
#[test]
fn outdated_passwords_and_acl_digests_deny_no_correct_login() {
    let site = Site::start(&[]);
    site.enable_authentication();
    for outdated in ["old1", "old2"].repeat(4) {
        let response = site.etcd_login(outdated);
        assert!(response.contains("authentication failed"), "{response}");
    }
    assert!(site.etcd_login("right").contains("\"token\""));
    for secret in 0..8 {
        let digests = [&format!("acl:{secret}"), "app:right"];
        assert_eq!(site.zookeeper("node", &digests, &AclEntry::anyone(Permissions::ALL)), Some(0));
    }
}

/// Regression test: nothing told the operator that the other ports ignore ACLs.
#[test]
fn restrictive_acl_without_authentication_causes_a_warning() {
    let mut site = Site::start(&[]);
    let acl = AclEntry { permissions: Permissions::ALL, scheme: Scheme::Digest, id: "a:b".into() };
    assert_eq!(site.zookeeper("node", &[], &acl), Some(0));
    let (sender, warned) = std::sync::mpsc::channel();
    let log = std::io::BufReader::new(site.node.0.stderr.take().unwrap());
    std::thread::spawn(move || {
        let mut lines = std::io::BufRead::lines(log).map_while(Result::ok);
        sender.send(
            lines.any(|line| line.contains("restrictive ACLs, but authentication is disabled")),
        )
    });
    assert_eq!(warned.recv_timeout(std::time::Duration::from_mins(1)), Ok(true));
}

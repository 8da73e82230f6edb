//! Tests that all ports of a node identify, throttle and audit a client in the same way.

use bytes::BytesMut;
use engine::disk::open::{Backend, open_disk};
use kit::cluster::Port;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, SanType};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use znode::client::{Reply, Request, Session, flags, take_packet, xid};
use znode::codes::op;
use znode::jute::put_acl;
use znode::{AclEntry, Permissions, Scheme};

use crate::support::http::post_request;
use crate::support::{Certificates, Dir, Node, PASSWORD, Run, assert_line, block_on, layout, run};

const AUTHENTICATION_REQUIRED: i32 = -124;

/// A node with TLS on all client ports. Each certificate is named after its file.
struct Site {
    node: Node,
    certificates: Certificates,
}

impl Site {
    /// Starts a node with the user `app`, who has no permissions, and the administrator `root`.
    fn start(flags: &[&str]) -> Site {
        let site = Site::without_authentication(flags);
        site.add_users();
        site
    }

    fn add_users(&self) {
        let add = ["user", "add", "--new-password-file", "password"];
        for user in [&["app"][..], &["root", "--role", "admin"]] {
            self.native("admin", &[&add, user].concat()).expect(0, &[]);
        }
    }

    fn without_authentication(flags: &[&str]) -> Site {
        let certificates = Certificates(Dir::new());
        issue_certificates(&certificates.0);
        let layout = layout(1).listen(Port::Etcd).listen(Port::Zookeeper);
        Site { node: Node::of(layout.flags(certificates.of_node()).flags(flags)), certificates }
    }

    fn native(&self, certificate: &str, arguments: &[&str]) -> Run {
        let identity = self.certificates.of_client(certificate);
        run(self.node.client(arguments).args(identity).args(["--timeout", "60s"]))
    }

    /// Sends bytes over TLS, and reads until the node closes the connection.
    fn exchange(&self, port: Port, certificate: &str, request: &[u8]) -> Vec<u8> {
        let connector = self.certificates.connector(Some(certificate));
        block_on(async {
            let socket = TcpStream::connect(self.node.address(port)).await.unwrap();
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
        let request = post_request(&format!("/v3/{path}"), &body.to_string());
        String::from_utf8(self.exchange(Port::Etcd, certificate, request.as_bytes())).unwrap()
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
        let mut input = BytesMut::from(&self.exchange(Port::Zookeeper, certificate, &out)[..]);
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
}

fn issue_certificates(dir: &Dir) {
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
    dir.write("ca.crt", ca.self_signed(&ca_key).unwrap().pem());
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
        dir.write(&format!("{name}.crt"), pem);
        dir.write(&format!("{name}.key"), key.serialize_pem());
    }
}

/// Regression test: each port derived the user from other fields of a certificate.
#[test]
fn certificate_is_the_same_user_on_all_ports_of_a_new_cluster() {
    let mut site = Site::start(&[]);
    assert_eq!(site.identities("common"), ["app", "app", "some"]);
    assert_eq!(site.identities("alternative"), ["app", "app", "some"]);
    assert_eq!(site.identities("ambiguous"), ["none", "none", "none"]);
    assert_eq!(site.identities("admin"), ["root", "none", "none"]);
    site.native("ambiguous", &["get", "k"])
        .expect(1, &["names the users app and root", "per-port"]);
    let log = site.node.stop();
    for api in ["api=\"native\"", "api=\"etcd\"", "api=\"zookeeper\""] {
        assert_line(&log, &[api, "refused: the client certificate is ambiguous"]);
    }
}

/// Regression test: a cluster from before 0.1.4 defaulted to `per-port`, so one certificate could
/// be two users.
#[test]
fn cluster_without_the_mark_of_unified_names_refuses_an_ambiguous_certificate() {
    let mut site = Site::without_authentication(&[]);
    site.node.stop();
    // The node bootstraps again, with an incarnation that lacks the mark.
    let dir = site.node.directory();
    let (disk, _) = open_disk(&dir, Backend::Syscall).unwrap();
    engine::change_meta(disk, &dir, |meta| {
        (meta.log_id, meta.incarnation) = (!meta.log_id, 1);
        meta.application.clear();
    })
    .unwrap();
    site.node.start_again();
    site.add_users();
    assert_eq!(site.identities("ambiguous"), ["none", "none", "none"]);
}

#[test]
fn per_port_rule_gives_a_certificate_a_user_on_each_port_with_a_warning() {
    let mut site = Site::start(&["--certificate-names", "per-port"]);
    assert_eq!(site.identities("common"), ["none", "app", "none"]);
    assert_eq!(site.identities("alternative"), ["app", "none", "some"]);
    assert_eq!(site.identities("ambiguous"), ["app", "root", "some"]);
    assert_eq!(site.identities("admin"), ["root", "none", "some"]);
    let log = site.node.stop();
    assert_eq!(log.matches("ambiguous: it names the users root and app").count(), 1, "{log}");
    assert_line(&log, &["a ZooKeeper client uses the built-in administrator's certificate"]);
}

/// Regression test: refusals were logged without the API, the address or the claimed user.
#[test]
fn refusal_on_each_port_is_audited_with_api_address_and_user() {
    let mut site = Site::start(&[]);
    site.node.files().write("password", "wrong\n");
    site.native("node", &["get", "k", "--user", "app", "--password-file", "password"])
        .expect(1, &[]);
    site.native("alternative", &["get", "k"]).expect(1, &[]);
    site.etcd_login("other");
    site.etcd("common", "kv/range", &json!({ "key": "aw==" }));
    site.zookeeper("node", &["app:third"], &AclEntry::anyone(Permissions::ALL));
    let log = site.node.stop();
    for (api, reason) in [
        ("native", "wrong user or password"),
        ("native", "refused: no permission to read these keys"),
        ("etcd", "wrong user or password"),
        ("etcd", "refused: no permission to read these keys"),
        ("zookeeper", "wrong user or password"),
    ] {
        assert_line(
            &log,
            &["audit", &format!("api=\"{api}\""), "client=127.0.0.1:", "user=\"app\"", reason],
        );
    }
}

/// Regression test: a password that a client had sent as a part of its name reached the log.
#[test]
fn name_that_is_no_user_stays_out_of_the_log() {
    let mut site = Site::start(&[]);
    site.native("node", &["get", "k", "--user", "root:hunter2", "--password-file", "password"])
        .expect(1, &[]);
    // Enough different passwords to reach the throttle, which has its own message.
    for password in 0..6 {
        let login = json!({ "name": "root:hunter2", "password": password.to_string() });
        site.etcd("node", "auth/authenticate", &login);
    }
    site.zookeeper("node", &["hunter2:root"], &AclEntry::anyone(Permissions::ALL));
    let log = site.node.stop();
    assert!(!log.contains("hunter2"), "{log}");
    assert_line(&log, &["audit", "too many wrong passwords"]);
    for api in ["native", "etcd", "zookeeper"] {
        assert_line(&log, &["audit", &format!("api=\"{api}\""), "user=\"unknown\""]);
    }
}

/// Regression test: digests for ACLs counted as wrong passwords, and closed connections.
#[test]
fn outdated_passwords_and_acl_digests_deny_no_correct_login() {
    let site = Site::start(&[]);
    for outdated in ["old1", "old2"].repeat(4) {
        let response = site.etcd_login(outdated);
        assert!(response.contains("authentication failed"), "{response}");
    }
    assert!(site.etcd_login(PASSWORD).contains("\"token\""));
    for secret in 0..8 {
        let digests = [&*format!("acl:{secret}"), &format!("app:{PASSWORD}")];
        assert_eq!(site.zookeeper("node", &digests, &AclEntry::anyone(Permissions::ALL)), Some(0));
    }
}

/// Regression test: nothing told the operator that the other ports ignore ACLs.
#[test]
fn restrictive_acl_without_authentication_causes_a_warning() {
    let site = Site::without_authentication(&[]);
    let acl = AclEntry { permissions: Permissions::ALL, scheme: Scheme::Digest, id: "a:b".into() };
    assert_eq!(site.zookeeper("node", &[], &acl), Some(0));
    site.node.cluster.wait_for_log(1, "restrictive ACLs, but authentication is disabled");
}

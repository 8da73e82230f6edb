//! Tests of handshakes with certificates and keys that the `openssl` command creates.
//!
//! Regression tests: holdfast rejected several kinds of certificates that etcd accepts. Each test
//! of a rejection uses those kinds too, so that no exception bypasses another check.

use std::cell::Cell;
use std::fs;
use std::io;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::sync::Arc;

use kit::{Capability, require};
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, RootCertStore, ServerConfig, SupportedProtocolVersion};
use tempfile::TempDir;
use tls::{Callers, Connector, IdentityFiles, Port, refusal};
use tokio::net::{TcpListener, TcpStream};

use crate::both;

mod revocation;

const OPENSSL: Capability = Capability::Program("openssl");

const CA: &str = "basicConstraints=critical,CA:TRUE";
const HOST: &str = "subjectAltName=DNS:localhost";
const POLICY: &str = "certificatePolicies=critical,1.2.3.4";
const ANY_USAGE: &str = "extendedKeyUsage=anyExtendedKeyUsage";
/// The extensions of each kind of client certificate. A certificate without any has version 1.
const KINDS: [&[&str]; 5] = [&[], &[CA], &[POLICY], &[ANY_USAGE], &[CA, POLICY, ANY_USAGE]];

const EC: &str = "ecparam -genkey -name prime256v1";
const RSA_1024: &str = "genrsa 1024";

/// A directory of certificates, with a root CA and a server certificate from that CA.
struct Pki {
    dir: TempDir,
    serial: Cell<u32>,
    has_x509v1: bool,
}

impl Pki {
    fn new() -> Pki {
        let mut pki =
            Pki { dir: tempfile::tempdir().unwrap(), serial: Cell::new(0), has_x509v1: false };
        fs::write(pki.path("openssl.cnf"), "[req]\ndistinguished_name=name\n[name]\n").unwrap();
        let Output { stdout, stderr, .. } = pki.try_openssl("req -help");
        pki.has_x509v1 = String::from_utf8_lossy(&[stdout, stderr].concat()).contains("-x509v1");
        pki.issue("root", "root", &[CA]);
        pki.issue("server", "root", &[HOST]);
        pki
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn files(&self, name: &str) -> IdentityFiles {
        let [cert, key] = ["crt", "key"].map(|end| self.path(&format!("{name}.{end}")));
        IdentityFiles { cert, key }
    }

    fn try_openssl(&self, arguments: &str) -> Output {
        let mut command = Command::new("openssl");
        command.args(arguments.split_whitespace()).env("OPENSSL_CONF", "openssl.cnf");
        command.current_dir(&self.dir).output().expect("these tests need the openssl command")
    }

    fn openssl(&self, arguments: &str) -> String {
        let output = self.try_openssl(arguments);
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    /// Creates `NAME.crt` and a SEC1 key. The certificate is self-signed if `issuer` is `name`.
    fn issue(&self, name: &str, issuer: &str, extensions: &[&str]) {
        self.issue_with(EC, "-sha256", name, issuer, extensions);
    }

    /// The issuer's certificates follow the new one in its file, including the root.
    fn issue_with(&self, key: &str, digest: &str, name: &str, issuer: &str, extensions: &[&str]) {
        fs::write(self.files(name).key, self.openssl(key)).unwrap();
        fs::write(self.path("extensions"), extensions.join("\n")).unwrap();
        self.serial.set(self.serial.get() + 1);
        let request = format!("req -new -key {name}.key -subj /CN={name}");
        let (signer, chain) = if name == issuer {
            (format!("-signkey {name}.key"), String::new())
        } else {
            let chain = fs::read_to_string(self.files(issuer).cert).unwrap();
            (format!("-CA {issuer}.crt -CAkey {issuer}.key"), chain)
        };
        let options = format!("{digest} -days 2 -set_serial {}", self.serial.get());
        // From OpenSSL 3.2 on, only `req -x509v1` creates version 1.
        let certificate = if extensions.is_empty() && self.has_x509v1 {
            let signer = if name == issuer { "" } else { &signer };
            self.openssl(&format!("{request} -x509v1 {signer} {options}"))
        } else {
            self.openssl(&format!("{request} -out request"));
            let file = if extensions.is_empty() { "" } else { "-extfile extensions" };
            self.openssl(&format!("x509 -req -in request {signer} {options} {file}"))
        };
        fs::write(self.files(name).cert, certificate + &chain).unwrap();
        if extensions.is_empty() {
            assert!(self.openssl(&format!("x509 -in {name}.crt -text")).contains("Version: 1"));
        }
    }

    /// Returns whether OpenSSL accepts the chain in `NAME.crt`.
    fn is_valid_for_openssl(&self, name: &str) -> bool {
        let verify = format!("verify -CAfile root.crt -untrusted {name}.crt {name}.crt");
        self.try_openssl(&verify).status.success()
    }

    fn port(&self, server: &str, callers: &Callers) -> Port {
        Port::new(&self.files(server), callers, false).unwrap()
    }

    fn connector(&self, ca: &str, client: Option<&str>) -> Connector {
        Connector::new(&self.files(ca).cert, client.map(|it| self.files(it)).as_ref()).unwrap()
    }

    /// Presents `client` to each kind of port that trusts `ca`, and returns their common verdict.
    async fn present(&self, client: &str, ca: &str) -> Result<(), String> {
        let (ca, connector) = (self.files(ca).cert, self.connector("root", Some(client)));
        let mut verdicts = Vec::new();
        for port in [
            self.port("server", &Callers::Clients(ca.clone())),
            self.port("server", &Callers::Certified(ca.clone())).for_http(),
            self.port("server", &Callers::Peers(ca)),
        ] {
            let (near, far) = sockets().await;
            let (accepted, _) = both(port.accept(far), connector.connect("localhost", near)).await;
            verdicts.push(verdict(accepted));
        }
        assert!(verdicts.iter().all(|it| *it == verdicts[0]), "{verdicts:?}");
        verdicts.remove(0)
    }

    /// Returns the verdict of `connector` on a port with the certificate `server`.
    async fn visit(&self, connector: &Connector, server: &str) -> Result<(), String> {
        let (port, (near, far)) = (self.port(server, &Callers::Anyone), sockets().await);
        verdict(both(port.accept(far), connector.connect("localhost", near)).await.1)
    }

    /// Pairs the certificate `name` with the key `key`, without checking that they match.
    fn unchecked(&self, name: &str, key: &str) -> Arc<SingleCertAndKey> {
        let key = tls::private_key(&self.files(key).key).unwrap();
        let key = default_provider().key_provider.load_private_key(key).unwrap();
        Arc::new(CertifiedKey::new(tls::certificates(&self.files(name).cert).unwrap(), key).into())
    }

    /// Returns the verdict of an etcd port on the certificate `name` and a signature with `key`.
    async fn present_with_key(
        &self,
        name: &str,
        key: &str,
        version: &'static SupportedProtocolVersion,
    ) -> Result<(), String> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(tls::certificates(&self.files("root").cert).unwrap());
        let config = ClientConfig::builder_with_provider(default_provider().into())
            .with_protocol_versions(&[version])
            .unwrap()
            .with_root_certificates(roots)
            .with_client_cert_resolver(self.unchecked(name, key));
        let port = self.port("server", &Callers::Certified(self.files("root").cert)).for_http();
        let (near, far) = sockets().await;
        let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
        let connecting = connector.connect("localhost".try_into().unwrap(), near);
        verdict(both(port.accept(far), connecting).await.0)
    }

    /// Returns the verdict of `connector` on the certificate `name` and a signature with `key`.
    async fn visit_with_key(
        &self,
        connector: &Connector,
        name: &str,
        key: &str,
        version: &'static SupportedProtocolVersion,
    ) -> Result<(), String> {
        let config = ServerConfig::builder_with_provider(default_provider().into())
            .with_protocol_versions(&[version])
            .unwrap()
            .with_no_client_auth()
            .with_cert_resolver(self.unchecked(name, key));
        let (near, far) = sockets().await;
        let accepting = tokio_rustls::TlsAcceptor::from(Arc::new(config)).accept(far);
        verdict(both(accepting, connector.connect("localhost", near)).await.1)
    }
}

async fn sockets() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let near = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    (near, listener.accept().await.unwrap().0)
}

fn verdict<T>(result: io::Result<T>) -> Result<(), String> {
    result.map(drop).map_err(|error| refusal(&error).unwrap_or_else(|| error.to_string()))
}

#[track_caller]
fn assert_rejected(verdict: Result<(), String>, reason: &str) {
    let why = verdict.expect_err(reason);
    assert!(why.contains(reason), "expected `{reason}`, got `{why}`");
}

#[tokio::test]
async fn every_port_accepts_the_client_certificates_that_etcd_accepts() {
    if !require(OPENSSL) {
        return;
    }
    let pki = Pki::new();
    pki.issue("issuing", "root", &[CA, POLICY, ANY_USAGE]);
    for kind in KINDS {
        for issuer in ["root", "issuing"] {
            pki.issue("client", issuer, kind);
            assert!(pki.is_valid_for_openssl("client"));
            assert_eq!(pki.present("client", "root").await, Ok(()), "{kind:?}");
            assert_eq!(pki.present_with_key("client", "client", &TLS12).await, Ok(()));
        }
    }
    pki.issue("old-root", "old-root", &[]);
    pki.issue("client", "old-root", &[]);
    assert_eq!(pki.present("client", "old-root").await, Ok(()));
}

#[tokio::test]
async fn client_accepts_the_server_certificates_that_etcdctl_accepts() {
    if !require(OPENSSL) {
        return;
    }
    let pki = Pki::new();
    for kind in KINDS {
        for issuer in ["root", "node"] {
            pki.issue("node", issuer, &[kind, &[HOST]].concat());
            assert_eq!(pki.visit(&pki.connector(issuer, None), "node").await, Ok(()), "{kind:?}");
            pki.issue("node", issuer, &[kind, &["subjectAltName=DNS:other"]].concat());
            let verdict = pki.visit(&pki.connector(issuer, None), "node").await;
            assert_rejected(verdict, "is for other, not for localhost");
        }
    }
}

#[tokio::test]
async fn certificate_in_the_ca_file_is_accepted_without_its_issuer() {
    if !require(OPENSSL) {
        return;
    }
    let pki = Pki::new();
    for kind in KINDS {
        pki.issue("client", "root", kind);
        fs::write(pki.path("alone.crt"), pki.openssl("x509 -in client.crt")).unwrap();
        assert_eq!(pki.present("client", "alone").await, Ok(()));
        pki.issue("client", "root", kind);
        assert_rejected(pki.present("client", "alone").await, "not signed by a trusted CA");
    }
    // A trusted certificate with CA:FALSE identifies only its own holder.
    pki.issue("alice", "alice", &["basicConstraints=CA:FALSE"]);
    pki.issue("admin", "alice", &[]);
    assert_eq!(pki.present("alice", "alice").await, Ok(()));
    assert_rejected(pki.present("admin", "alice").await, "issuer that is not a CA");
}

/// Regression test: a client that trusted one server's own certificate also accepted every
/// certificate that this server signed.
#[tokio::test]
async fn client_accepts_no_certificate_that_a_trusted_leaf_has_issued() {
    if !require(OPENSSL) {
        return;
    }
    let pki = Pki::new();
    pki.issue("pinned", "pinned", &["basicConstraints=CA:FALSE", HOST]);
    pki.issue("other", "pinned", &[HOST]);
    let native = || pki.connector("pinned", None);
    for connector in [native(), native().for_etcd(), native().for_zookeeper()] {
        assert_eq!(pki.visit(&connector, "pinned").await, Ok(()));
        assert_rejected(pki.visit(&connector, "other").await, "issuer that is not a CA");
    }
}

#[tokio::test]
async fn keys_load_in_pkcs1_sec1_and_pkcs8_format() {
    if !require(OPENSSL) {
        return;
    }
    let pki = Pki::new();
    for (key, label) in [
        ("genrsa -traditional 2048", "BEGIN RSA PRIVATE KEY"),
        ("ecparam -genkey -name secp384r1", "BEGIN EC PRIVATE KEY"),
        ("genpkey -algorithm ed25519", "BEGIN PRIVATE KEY"),
    ] {
        pki.issue_with(key, "", "client", "root", &[]);
        assert!(fs::read_to_string(pki.files("client").key).unwrap().contains(label));
        assert_eq!(pki.present("client", "root").await, Ok(()), "{label}");
    }
}

#[tokio::test]
async fn certificate_without_a_signature_of_the_trusted_ca_is_rejected() {
    if !require(OPENSSL) {
        return;
    }
    let (pki, other) = (Pki::new(), Pki::new());
    pki.issue("stranger", "stranger", &[CA]);
    for kind in KINDS {
        for issuer in ["stranger", "client"] {
            pki.issue("client", issuer, kind);
            assert_rejected(pki.present("client", "root").await, "not signed by a trusted CA");
        }
        // The other root has the same name as the trusted one, but another key.
        other.issue("client", "root", kind);
        fs::copy(other.files("client").cert, pki.files("client").cert).unwrap();
        fs::copy(other.files("client").key, pki.files("client").key).unwrap();
        assert!(!pki.is_valid_for_openssl("client"));
        assert_rejected(pki.present("client", "root").await, "not signed by a trusted CA");
        other.issue("node", "root", &[kind, &[HOST]].concat());
        let verdict = other.visit(&pki.connector("root", None), "node").await;
        assert_rejected(verdict, "not signed by a trusted CA");
    }
}

#[tokio::test]
async fn constraints_of_issuers_apply_to_every_kind_of_certificate() {
    if !require(OPENSSL) {
        return;
    }
    let pki = Pki::new();
    pki.issue("last", "root", &["basicConstraints=critical,CA:TRUE,pathlen:0", POLICY]);
    for (parent, extensions, reason) in [
        ("root", &[][..], "issuer that is not a CA"),
        ("root", &["basicConstraints=CA:FALSE", POLICY], "issuer that is not a CA"),
        ("root", &[CA, "keyUsage=digitalSignature"], "keyCertSign"),
        ("root", &[CA, POLICY, "1.2.3.4=critical,ASN1:NULL"], "critical extension"),
        ("last", &[CA, POLICY], "path length"),
    ] {
        pki.issue("issuing", parent, extensions);
        for kind in KINDS {
            pki.issue("client", "issuing", kind);
            assert!(!pki.is_valid_for_openssl("client"), "{extensions:?}");
            assert_rejected(pki.present("client", "root").await, reason);
        }
    }
}

#[tokio::test]
async fn name_constraints_apply_to_every_kind_of_certificate() {
    if !require(OPENSSL) {
        return;
    }
    let pki = Pki::new();
    pki.issue("issuing", "root", &[CA, POLICY, "nameConstraints=critical,permitted;DNS:good"]);
    fs::write(pki.path("anchor.crt"), pki.openssl("x509 -in issuing.crt")).unwrap();
    for kind in KINDS {
        for ca in ["root", "anchor"] {
            pki.issue("client", "issuing", &[kind, &["subjectAltName=DNS:a.good"]].concat());
            assert_eq!(pki.present("client", ca).await, Ok(()));
            pki.issue("client", "issuing", &[kind, &["subjectAltName=DNS:a.bad"]].concat());
            assert!(!pki.is_valid_for_openssl("client"));
            assert_rejected(pki.present("client", ca).await, "name constraints");
        }
    }
}

#[tokio::test]
async fn wrong_usage_and_unknown_critical_extension_are_rejected() {
    if !require(OPENSSL) {
        return;
    }
    let pki = Pki::new();
    let (mail, unknown) = ("extendedKeyUsage=emailProtection", "1.2.3.4=critical,ASN1:NULL");
    for (extension, reason) in [(mail, "extended key usage"), (unknown, "critical extension")] {
        pki.issue("issuing", "root", &[CA, POLICY, extension]);
        for (issuer, extensions) in
            [("root", &[HOST, CA, POLICY, extension][..]), ("issuing", &[HOST, ANY_USAGE])]
        {
            pki.issue("leaf", issuer, extensions);
            assert_rejected(pki.present_with_key("leaf", "leaf", &TLS13).await, reason);
            let connector = pki.connector("root", None);
            assert_rejected(pki.visit_with_key(&connector, "leaf", "leaf", &TLS13).await, reason);
        }
    }
}

#[tokio::test]
async fn certificate_without_its_private_key_is_rejected() {
    if !require(OPENSSL) {
        return;
    }
    let pki = Pki::new();
    for version in [&TLS12, &TLS13] {
        for kind in KINDS {
            pki.issue("client", "root", kind);
            assert_eq!(pki.present_with_key("client", "client", version).await, Ok(()));
            assert_rejected(pki.present_with_key("client", "server", version).await, "private key");
        }
        assert_rejected(pki.present_with_key("root", "server", version).await, "private key");
    }
    pki.issue("node", "node", &[CA, HOST]);
    let verdict = pki.visit_with_key(&pki.connector("node", None), "node", "root", &TLS13).await;
    assert_rejected(verdict, "private key");
    let mismatched = IdentityFiles { key: pki.files("server").key, ..pki.files("client") };
    pki.issue("client", "root", &[]);
    let error = Connector::new(&pki.files("root").cert, Some(&mismatched)).unwrap_err();
    assert!(error.problem.contains("does not match"), "{error}");
}

#[tokio::test]
async fn weak_key_or_signature_is_rejected_with_its_reason() {
    if !require(OPENSSL) {
        return;
    }
    let pki = Pki::new();
    pki.issue_with(RSA_1024, "-sha256", "weak", "root", &[CA, HOST]);
    let reason = "has an RSA key of 1024 bits";
    assert_rejected(pki.present_with_key("weak", "server", &TLS13).await, reason);
    let connector = pki.connector("root", None);
    assert_rejected(pki.visit_with_key(&connector, "weak", "server", &TLS13).await, reason);
    let error = Connector::new(&pki.files("root").cert, Some(&pki.files("weak"))).unwrap_err();
    assert!(error.problem.contains(reason), "{error}");
    pki.issue("client", "weak", &[]);
    for ca in ["root", "weak"] {
        assert_rejected(pki.present("client", ca).await, "a CA with an RSA key of 1024 bits");
    }
    pki.issue_with(EC, "-sha1", "client", "root", &[]);
    assert_rejected(pki.present("client", "root").await, "SHA-1");
}

#[tokio::test]
async fn pem_file_may_have_any_line_endings_and_encoding_or_be_a_pipe() {
    if !require(OPENSSL) {
        return;
    }
    let pki = Pki::new();
    pki.issue("client", "root", &[HOST]);
    let utf16 = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>();
    for file in [pki.files("client").cert, pki.files("client").key] {
        let text = fs::read_to_string(&file).unwrap().replace('\n', "\r\n");
        fs::write(&file, utf16(&text)).unwrap();
        let error = Port::new(&pki.files("client"), &Callers::Anyone, false).unwrap_err();
        assert!(error.problem.contains("UTF-16 without a byte order mark"), "{error}");
        let marked = format!("\u{feff}{text}");
        let swapped = utf16(&marked).chunks(2).flat_map(|it| [it[1], it[0]]).collect();
        for bytes in [utf16(&marked), swapped, marked.into_bytes()] {
            fs::write(&file, bytes).unwrap();
            assert_eq!(pki.present("client", "root").await, Ok(()));
        }
    }
    // A node reads its CA file once for each port, but a pipe delivers its contents only once.
    let (reader, mut writer) = io::pipe().unwrap();
    io::Write::write_all(&mut writer, &fs::read(pki.files("root").cert).unwrap()).unwrap();
    drop(writer);
    let pipe = format!("/dev/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&reader));
    std::os::unix::fs::symlink(pipe, pki.path("pipe.crt")).unwrap();
    assert_eq!(pki.present("client", "pipe").await, Ok(()));
    pki.openssl("pkcs12 -export -in server.crt -inkey server.key -passout pass: -out store");
    let error = tls::certificates(&pki.path("store")).unwrap_err();
    assert!(error.problem.contains("openssl pkcs12"), "{error}");
}

/// ZooKeeper's guide creates certificates that name their host only in the common name.
#[tokio::test]
async fn common_name_is_a_host_name_only_for_zookeeper_and_within_name_constraints() {
    if !require(OPENSSL) {
        return;
    }
    let pki = Pki::new();
    let zookeeper = pki.connector("root", None).for_zookeeper();
    pki.issue("localhost", "root", &[]);
    for version in [&TLS12, &TLS13] {
        let visit = |key| pki.visit_with_key(&zookeeper, "localhost", key, version);
        assert_eq!(visit("localhost").await, Ok(()));
        assert_rejected(visit("server").await, "private key");
    }
    assert_rejected(pki.visit(&pki.connector("root", None), "localhost").await, "has no host");
    pki.issue("other", "root", &[]);
    assert_rejected(pki.visit(&zookeeper, "other").await, "is for other, not for localhost");
    pki.issue("localhost", "root", &["subjectAltName=DNS:other"]);
    assert_rejected(pki.visit(&zookeeper, "localhost").await, "is for other, not for localhost");
    pki.issue("issuing", "root", &[CA, "nameConstraints=critical,permitted;DNS:good"]);
    pki.issue("localhost", "issuing", &[]);
    assert_rejected(pki.visit(&zookeeper, "localhost").await, "name constraints");
}

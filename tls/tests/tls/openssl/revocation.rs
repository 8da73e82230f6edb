//! Tests of revocation with lists that `openssl ca` creates.

use std::path::Path;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Wake, Waker};
use std::time::{Duration, UNIX_EPOCH};

use rustls::HandshakeKind;
use tls::{Arrival, Credentials, RevocationFiles, RevocationList, Revocations, Role, Stream};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;
use crate::in_time;

mod remembered;

const REVOKED: &str = "the remote certificate is revoked";
const UNKNOWN_CA: &str = "is not signed by a trusted CA";
const NO_LIST: &str = "no revocation list is loaded";
const UNLISTED: &str = "no installed list names";
const VERSION_2: &str = "-crlexts version_2";
const OUTDATED: &str = "-crl_lastupdate 20200101000000Z -crl_nextupdate 20200229123456Z";
const CA_CONFIG: &str = "[ca]\ndefault_ca=test\n[test]\ndatabase=index\ndefault_md=sha256\n\
    default_crl_days=30\nunique_subject=no\n[version_2]\nauthorityKeyIdentifier=issuer:always\n\
    [delta]\n2.5.29.27=critical,DER:020101\n[unknown]\n1.2.3.4=critical,DER:0500\n\
    [scoped]\n2.5.29.28=critical,DER:3000\n\
    [number_255]\n2.5.29.20=DER:020200ff\n[number_256]\n2.5.29.20=DER:02020100\n";

/// A node that trusts `cas.crt`, and has the lists in `lists.crl`.
struct Node {
    revocations: Revocations,
    credentials: Credentials,
}

impl Pki {
    /// Returns a list in which `ca` revokes the certificates `names`. Options of a revocation may
    /// follow its name.
    fn list(&self, ca: &str, names: &[&str], options: &str) -> String {
        fs::write(self.path("ca.cnf"), CA_CONFIG).unwrap();
        fs::write(self.path("index"), "").unwrap();
        let command = format!("ca -config ca.cnf -cert {ca}.crt -keyfile {ca}.key");
        let reason = if options == VERSION_2 { "-crl_reason keyCompromise" } else { "" };
        for name in names {
            let (name, reason) = name.split_once(' ').unwrap_or((name, reason));
            self.openssl(&format!("{command} -revoke {name}.crt {reason}"));
        }
        self.openssl(&format!("{command} -gencrl {options}"))
    }

    fn publish(&self, lists: impl AsRef<[u8]>) {
        static VERSION: AtomicU64 = AtomicU64::new(0);
        fs::write(self.path("lists.crl"), lists).unwrap();
        // Two files of one size that are written within a clock tick would look the same.
        let modified = UNIX_EPOCH + Duration::from_secs(VERSION.fetch_add(1, Ordering::Relaxed));
        fs::File::open(self.path("lists.crl")).unwrap().set_modified(modified).unwrap();
    }

    /// Writes the first certificate of each of `names` to `cas.crt`.
    fn trust(&self, names: &[&str]) {
        let first = |name| self.openssl(&format!("x509 -in {name}.crt"));
        fs::write(self.path("cas.crt"), names.iter().map(first).collect::<String>()).unwrap();
    }

    /// Creates a CA that has the name of `root`, but another key.
    fn issue_namesake(&self, name: &str) {
        fs::write(self.files(name).key, self.openssl(EC)).unwrap();
        self.openssl(&format!(
            "req -x509 -key {name}.key -subj /CN=root -addext {CA} -out {name}.crt"
        ));
    }

    fn node(&self) -> Result<Node, String> {
        self.node_with(vec![self.path("lists.crl")], Vec::new())
    }

    fn node_with(&self, lists: Vec<PathBuf>, chains: Vec<PathBuf>) -> Result<Node, String> {
        self.node_of(RevocationFiles { lists, chains, ..RevocationFiles::default() })
    }

    fn node_of(&self, files: RevocationFiles) -> Result<Node, String> {
        let ca = self.path("cas.crt");
        let files = RevocationFiles { cas: vec![ca.clone()], ..files };
        let revocations = Revocations::load(files).map_err(|error| error.to_string())?;
        let (role, lists) = (Role::Server { host: None }, Some(revocations.clone()));
        let credentials =
            Credentials::load_with_revocations(&self.files("server"), &ca, role, false, lists);
        Ok(Node { revocations, credentials: credentials.unwrap() })
    }
}

impl Node {
    fn port(&self) -> Port {
        Port::with_credentials(&self.credentials, tls::ClientAuth::Peer, false).for_http()
    }

    /// Accepts a connection from `client`, and returns the node's side and the client's side.
    async fn accept(&self, pki: &Pki, client: &str) -> io::Result<(Stream, Stream)> {
        let (port, connector) = (self.port(), pki.connector("root", Some(client)));
        let (near, far) = sockets().await;
        let (accepted, dialled) =
            both(port.accept(far), connector.connect("localhost", near)).await;
        let Arrival::Taken(stream) = accepted? else { panic!("the client uses TLS") };
        Ok((stream, dialled?))
    }

    /// Returns those of `clients` that the node rejects as revoked. It must accept the others.
    async fn rejected<'a>(&self, pki: &Pki, clients: &[&'a str]) -> Vec<&'a str> {
        let mut rejected = Vec::new();
        for client in clients {
            if let Err(why) = verdict(self.accept(pki, client).await) {
                assert!(why.contains(REVOKED), "{client}: {why}");
                rejected.push(*client);
            }
        }
        rejected
    }

    async fn reload(&self) {
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(2)).await;
        tokio::time::resume();
        self.credentials.refresh().await;
    }

    #[track_caller]
    fn assert_warnings(&self, parts: &[&str]) {
        let problems = self.revocations.problems();
        assert_eq!(problems.len(), parts.len(), "{problems:?}");
        for (problem, part) in problems.iter().zip(parts) {
            assert!(problem.error.problem.contains(part), "`{part}` is not in {problem:?}");
        }
    }
}

/// A PKI whose root has issued the version 1 certificates `alice` and `bob`.
fn pki() -> Option<Pki> {
    let pki = require(OPENSSL).then(Pki::new)?;
    pki.issue("alice", "root", &[]);
    pki.issue("bob", "root", &[]);
    pki.trust(&["root"]);
    Some(pki)
}

#[tokio::test]
async fn lists_of_both_versions_and_encodings_revoke_every_kind_of_certificate() {
    let Some(pki) = pki() else { return };
    let names = ["0", "1", "2", "3", "4", "alice"];
    for (name, kind) in names.iter().zip(KINDS) {
        pki.issue(name, "root", kind);
    }
    for (options, version) in [("", "Version 1"), (VERSION_2, "Version 2")] {
        pki.publish(pki.list("root", &names[..5], options));
        assert!(pki.openssl("crl -in lists.crl -text").contains(version));
        for encoding in ["pem", "der"] {
            pki.openssl(&format!("crl -in lists.crl -outform {encoding} -out converted"));
            pki.publish(fs::read(pki.path("converted")).unwrap());
            let node = pki.node().unwrap();
            node.assert_warnings(&[]);
            assert_eq!(node.rejected(&pki, &names).await, names[..5]);
            assert_eq!(node.revocations.status().rejected, 5);
        }
    }
}

#[tokio::test]
async fn revocation_covers_intermediates_wherever_their_certificate_is() {
    let Some(pki) = pki() else { return };
    pki.issue("issuing", "root", &[CA]);
    pki.issue("carol", "issuing", &[]);
    pki.issue("dave", "issuing", &[]);
    let (clients, nothing) = (["alice", "carol", "dave"], pki.list("root", &[], ""));
    let cases = [
        (nothing + &pki.list("issuing", &["carol"], ""), &clients[1..2]),
        (pki.list("root", &["issuing"], ""), &clients[1..]),
    ];
    for (lists, revoked) in &cases {
        pki.publish(lists);
        assert_eq!(pki.node().unwrap().rejected(&pki, &clients).await, *revoked);
    }
    // A client need not present an intermediate that is in the CA file.
    pki.trust(&["issuing", "root"]);
    for name in ["carol", "dave"] {
        fs::write(pki.files(name).cert, pki.openssl(&format!("x509 -in {name}.crt"))).unwrap();
    }
    for (lists, revoked) in &cases {
        pki.publish(lists);
        assert_eq!(pki.node().unwrap().rejected(&pki, &clients).await, *revoked);
    }
}

/// Regression test: a file that was cut after the root's list undid the intermediate's revocations.
#[tokio::test]
async fn list_of_an_intermediate_that_only_clients_present_survives_a_cut_file() {
    let Some(pki) = pki() else { return };
    pki.issue("issuing", "root", &[CA]);
    pki.issue("carol", "issuing", &[]);
    let of_root = pki.list("root", &[], "");
    pki.publish(of_root.clone() + &pki.list("issuing", &["carol"], ""));
    let node = pki.node().unwrap();
    pki.publish(of_root);
    node.reload().await;
    assert_eq!(node.rejected(&pki, &["alice", "carol"]).await, ["carol"]);
}

#[tokio::test]
async fn certificate_in_the_ca_file_can_be_revoked_but_a_root_cannot() {
    let Some(pki) = pki() else { return };
    pki.trust(&["alice", "server", "root"]);
    pki.publish(pki.list("root", &["alice", "root"], ""));
    assert_eq!(pki.node().unwrap().rejected(&pki, &["alice", "bob", "server"]).await, ["alice"]);
}

#[tokio::test]
async fn list_applies_only_to_its_signer_during_a_rotation() {
    let Some(pki) = pki() else { return };
    pki.issue_namesake("next");
    // `carol` gets the serial number of `bob`.
    pki.serial.set(pki.serial.get() - 1);
    pki.issue("carol", "next", &[]);
    let (old, new) = (pki.list("root", &["bob"], ""), pki.list("next", &[], ""));
    pki.trust(&["root", "next"]);
    pki.publish(&old);
    let node = pki.node().unwrap();
    node.assert_warnings(&["no revocation list is loaded for CA certificate 2"]);
    assert_eq!(node.rejected(&pki, &["bob", "carol"]).await, ["bob"]);
    pki.publish(&new);
    node.reload().await;
    assert_eq!(node.rejected(&pki, &["bob", "carol"]).await, ["bob"]);

    pki.publish(old + &new);
    node.reload().await;
    node.assert_warnings(&[]);
    pki.trust(&["next"]);
    node.reload().await;
    node.assert_warnings(&["is not signed by a trusted CA"]);
    pki.node().unwrap().assert_warnings(&["is not signed by a trusted CA"]);
    pki.publish(new);
    node.reload().await;
    node.assert_warnings(&[UNLISTED]);
}

/// Regression test: the list of a CA's new key was refused as forged if the node knew only the old
/// key, so the reload failed and the node did not restart.
#[tokio::test]
async fn list_of_an_intermediate_with_a_new_key_and_the_same_name_applies() {
    let Some(pki) = pki() else { return };
    pki.issue("issuing", "root", &[CA]);
    pki.issue("carol", "issuing", &[]);
    pki.issue("issuing", "root", &[CA]);
    // `dave` gets the serial number of `carol`.
    pki.serial.set(pki.serial.get() - 2);
    pki.issue("dave", "issuing", &[]);
    pki.publish(pki.list("root", &[], "") + &pki.list("issuing", &["dave"], ""));
    let node = pki.node_with(vec![pki.path("lists.crl")], vec![pki.files("carol").cert]).unwrap();
    node.assert_warnings(&[UNKNOWN_CA]);
    assert_eq!(node.rejected(&pki, &["carol", "dave"]).await, ["dave"]);
}

/// Regression test: only the CAs of the CA file were reported if they had no list.
#[tokio::test]
async fn issuer_of_an_accepted_certificate_without_a_list_is_reported_once() {
    let Some(pki) = pki() else { return };
    pki.issue("issuing", "root", &[CA]);
    pki.issue("carol", "issuing", &[]);
    pki.issue("dave", "issuing", &[]);
    pki.publish(pki.list("root", &[], ""));
    let node = pki.node().unwrap();
    assert!(node.rejected(&pki, &["alice", "carol", "dave"]).await.is_empty());
    node.assert_warnings(&["no revocation list is loaded for the intermediate CA `issuing`"]);
    pki.publish(pki.list("root", &[], "") + &pki.list("issuing", &[], ""));
    node.reload().await;
    node.assert_warnings(&[UNKNOWN_CA]);
}

/// Regression test: everything but the PEM lists of a file was skipped without a warning.
#[test]
fn file_is_used_whole_or_refused() {
    let Some(pki) = pki() else { return };
    let pem = pki.list("root", &["alice"], "");
    let der = RevocationList::parse(pem.as_bytes()).unwrap()[0].der().to_vec();
    let utf16: Vec<_> =
        format!("\u{feff}{pem}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    assert!(RevocationList::parse(&utf16[2..]).is_err(), "UTF-16 needs its byte order mark");
    let (headless, relabelled) = (&pem[pem.len() - 40..], pem.replace("X509 CRL", "CRL"));
    let base64 = base64(&pem);
    let texts = [headless, &relabelled, &base64].map(str::as_bytes);
    for (at, other) in texts.into_iter().chain([&der[..], &utf16]).enumerate() {
        for parts in [[pem.as_bytes(), other], [other, pem.as_bytes()]] {
            assert!(RevocationList::parse(&parts.concat()).is_err(), "case {at}");
        }
    }
    for parts in [[&utf16[..], &der], [&der, base64.as_bytes()], [base64.as_bytes(), &der]] {
        assert!(RevocationList::parse(&parts.concat()).is_err());
    }
    pki.publish(&pem);
    let (text, ca) = (pki.openssl("crl -in lists.crl -text"), pki.openssl("x509 -in root.crt"));
    for whole in [format!("# Liste für heute\r\n{ca}{text}").into_bytes(), utf16] {
        assert_eq!(RevocationList::parse(&whole).unwrap().len(), 1);
    }
}

/// Regression test: the output of `cfssl gencrl` was refused.
#[test]
fn base64_without_pem_lines_is_read() {
    let Some(pki) = pki() else { return };
    let pems = [&[][..], &["alice"], &["alice", "bob"]].map(|names| pki.list("root", names, ""));
    let read = |text: String| -> Vec<_> {
        RevocationList::parse(text.as_bytes()).unwrap().iter().map(|it| it.der().to_vec()).collect()
    };
    assert_eq!(read(pems.each_ref().map(|pem| base64(pem)).concat()), read(pems.concat()));
}

/// Returns the contents of a PEM section on one line.
fn base64(pem: &str) -> String {
    pem.lines().filter(|line| !line.starts_with('-')).chain(["\n"]).collect()
}

#[tokio::test]
async fn faulty_file_fails_the_start_and_keeps_the_previous_list_on_a_reload() {
    let Some(pki) = pki() else { return };
    let (good, empty) = (pki.list("root", &["alice"], ""), pki.list("root", &[], ""));
    pki.publish(&good);
    let node = pki.node().unwrap();
    let der = RevocationList::parse(empty.as_bytes()).unwrap()[0].der().to_vec();
    let faults: [(Vec<u8>, &str); 8] = [
        (Vec::new(), "no revocation list found"),
        (fs::read(pki.path("root.crt")).unwrap(), "no revocation list found"),
        (empty[..100].into(), "line 1: the list is malformed"),
        (format!("{empty}{}", &good[..15]).into(), "the list is malformed"),
        (der[..der.len() - 1].into(), "list 1 is malformed"),
        (pki.list("root", &[], "-md sha1").into(), "unsupported algorithm"),
        (pki.list("root", &[], "-crlexts delta").into(), "delta CRL"),
        (pki.list("root", &[], "-crlexts unknown").into(), "critical extension"),
    ];
    for (contents, why) in faults {
        pki.publish(contents);
        assert_rejected(pki.node().map(drop), why);
        node.reload().await;
        node.assert_warnings(&[why]);
        assert!(node.revocations.status().has_failed_reload);
        assert_eq!(node.rejected(&pki, &["alice", "bob"]).await, ["alice"]);
    }
    pki.publish(empty);
    node.reload().await;
    assert!(!node.revocations.status().has_failed_reload);
}

#[tokio::test]
async fn file_that_loses_the_list_of_a_trusted_ca_undoes_no_revocation() {
    let Some(pki) = pki() else { return };
    pki.issue("other", "other", &[CA]);
    pki.issue("carol", "other", &[]);
    pki.trust(&["root", "other"]);
    pki.publish(pki.list("root", &[], "") + &pki.list("other", &["carol"], ""));
    let node = pki.node().unwrap();
    pki.publish(pki.list("root", &["bob"], ""));
    node.reload().await;
    node.assert_warnings(&[NO_LIST, UNLISTED]);
    assert_eq!(node.rejected(&pki, &["alice", "bob", "carol"]).await, ["bob", "carol"]);
    for trusted in [&["root"][..], &["root", "other"]] {
        pki.trust(trusted);
        node.reload().await;
    }
    assert_eq!(node.rejected(&pki, &["carol"]).await, ["carol"]);
}

#[tokio::test]
async fn list_of_an_unknown_ca_revokes_nothing_and_is_reported() {
    let Some(pki) = pki() else { return };
    pki.issue("other", "other", &[CA]);
    pki.publish(pki.list("other", &["alice"], ""));
    let node = pki.node().unwrap();
    node.assert_warnings(&[
        "`other` is not signed by a trusted CA",
        "no revocation list is loaded",
    ]);
    assert!(node.rejected(&pki, &["alice"]).await.is_empty());
}

#[tokio::test]
async fn outdated_list_is_reported_and_still_applies() {
    let Some(pki) = pki() else { return };
    pki.publish(pki.list("root", &["alice"], OUTDATED));
    let node = pki.node().unwrap();
    node.assert_warnings(&["outdated since 2020-02-29 12:34:56 UTC"]);
    assert_eq!(node.revocations.status().next_update, Some(1_582_979_696));
    assert_eq!(node.rejected(&pki, &["alice", "bob"]).await, ["alice"]);
}

#[tokio::test]
async fn lists_and_certificates_reload_independently() {
    let Some(pki) = pki() else { return };
    pki.publish(pki.list("root", &[], ""));
    let node = pki.node().unwrap();
    pki.publish(pki.list("root", &["server"], ""));
    fs::write(pki.files("server").key, "").unwrap();
    node.reload().await;
    assert!(node.credentials.revocation().unwrap().error.problem.contains("serial number 02"));
    pki.publish("");
    pki.issue("server", "root", &[HOST]);
    node.reload().await;
    assert_eq!(node.credentials.revocation(), None);
}

#[tokio::test]
async fn revocation_fails_the_waiting_reads_and_writes_of_both_directions() {
    let Some(pki) = pki() else { return };
    pki.issue("peer", "root", &[HOST, "extendedKeyUsage=serverAuth"]);
    pki.publish(pki.list("root", &[], ""));
    let node = pki.node().unwrap();
    let dial = async || {
        let (port, (near, far)) = (pki.port("peer", &Callers::Anyone), sockets().await);
        let connector = Connector::with_credentials(&node.credentials);
        let (accepted, dialled) =
            both(port.accept(far), connector.connect("localhost", near)).await;
        dialled.map(|dialled| (dialled, accepted))
    };
    let (outbound, _remote) = dial().await.unwrap();
    let (inbound, _remote) = node.accept(&pki, "peer").await.unwrap();
    let (mut spared, mut bob) = node.accept(&pki, "bob").await.unwrap();
    let mut waiting = Vec::new();
    for stream in [outbound, inbound] {
        let (mut read, mut write) = tokio::io::split(stream);
        waiting.push(tokio::spawn(async move { read.read_u8().await.map(drop) }));
        waiting.push(tokio::spawn(async move {
            tokio::io::copy(&mut tokio::io::repeat(0), &mut write).await.map(drop)
        }));
    }
    tokio::task::yield_now().await;
    pki.publish(pki.list("root", &["peer"], ""));
    node.reload().await;
    for task in waiting {
        assert_rejected(verdict(in_time(task).await.unwrap()), REVOKED);
    }
    assert_eq!(node.revocations.status().closed, 2);
    assert_rejected(verdict(dial().await), REVOKED);
    bob.write_u8(7).await.unwrap();
    assert_eq!(in_time(spared.read_u8()).await.unwrap(), 7);
}

#[derive(Default)]
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Woken>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[tokio::test]
async fn revocation_wakes_the_latest_tasks_of_every_connection_and_fails_every_operation() {
    let Some(pki) = pki() else { return };
    pki.publish(pki.list("root", &[], ""));
    let (node, mut open) = (pki.node().unwrap(), Vec::new());
    // With this many connections, the node prunes its list of them.
    for _ in 0..9 {
        let (mut stream, remote) = node.accept(&pki, "alice").await.unwrap();
        let tasks: [Arc<Woken>; 2] = Default::default();
        for wakers in [Default::default(), tasks.clone()] {
            let [reader, writer] = wakers.map(Waker::from);
            assert!(pin!(stream.read_u8()).poll(&mut Context::from_waker(&reader)).is_pending());
            assert!(pin!(stream.write_u8(0)).poll(&mut Context::from_waker(&writer)).is_ready());
        }
        open.push((stream, tasks, remote));
    }
    for revoked in [&["alice"][..], &["alice", "bob"]] {
        pki.publish(pki.list("root", revoked, ""));
        node.reload().await;
        assert_eq!(node.revocations.status().closed, 9);
    }
    for (mut stream, tasks, _remote) in open {
        assert_eq!(tasks.map(|it| it.0.load(Ordering::Relaxed)), [true; 2]);
        assert_rejected(verdict(in_time(stream.read_u8()).await), REVOKED);
        assert_rejected(verdict(stream.write_u8(0).await), REVOKED);
        assert_rejected(verdict(stream.write_vectored(&[io::IoSlice::new(b"a")]).await), REVOKED);
        assert_rejected(verdict(stream.flush().await), REVOKED);
        assert_rejected(verdict(stream.shutdown().await), REVOKED);
    }
}

#[tokio::test]
async fn revocation_during_a_handshake_fails_the_connection_and_its_resumption() {
    let Some(pki) = pki() else { return };
    pki.publish(pki.list("root", &[], ""));
    let node = pki.node().unwrap();
    // In TLS 1.2, the client verifies the certificate, and then waits for the server to finish.
    let config = ServerConfig::builder_with_provider(default_provider().into())
        .with_protocol_versions(&[&TLS12])
        .unwrap()
        .with_no_client_auth()
        .with_cert_resolver(pki.unchecked("server", "server"));
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    let connector = Connector::with_credentials(&node.credentials).for_etcd();
    let (near, far) = sockets().await;
    let mut connecting = pin!(connector.connect("localhost", near));
    let _remote = tokio::select! {
        accepted = in_time(acceptor.accept(far)) => accepted.unwrap(),
        early = &mut connecting => panic!("the client finished first: {early:?}"),
    };
    pki.publish(pki.list("root", &["server"], ""));
    node.reload().await;
    assert_rejected(verdict(in_time(connecting).await.unwrap().write_u8(0).await), REVOKED);

    let (near, far) = sockets().await;
    let (_, again) = both(acceptor.accept(far), connector.connect("localhost", near)).await;
    assert_rejected(verdict(again), REVOKED);
}

#[tokio::test]
async fn faulty_file_delays_no_other_list_and_is_retried_although_its_metadata_is_unchanged() {
    let Some(pki) = pki() else { return };
    let files = ["first.crl", "lists.crl"].map(|name| pki.path(name));
    pki.publish(pki.list("root", &[], ""));
    fs::copy(&files[1], &files[0]).unwrap();
    let node = pki.node_with(files.to_vec(), Vec::new()).unwrap();
    let write_first = |contents: &str| {
        fs::write(&files[0], contents).unwrap();
        fs::File::open(&files[0]).unwrap().set_modified(UNIX_EPOCH).unwrap();
    };
    let corrected = pki.list("root", &["alice"], "");
    write_first(&" ".repeat(corrected.len()));
    fs::write(pki.path("cas.crt"), "").unwrap();
    pki.publish(pki.list("root", &["bob"], ""));
    node.reload().await;
    node.assert_warnings(&["no revocation list found"]);
    assert_eq!(node.rejected(&pki, &["alice", "bob"]).await, ["bob"]);
    write_first(&corrected);
    node.reload().await;
    assert_eq!(node.rejected(&pki, &["alice", "bob"]).await, ["alice", "bob"]);
}

#[tokio::test]
async fn second_der_list_with_a_distribution_point_revokes_a_padded_serial_number() {
    let Some(pki) = pki() else { return };
    pki.issue("issuing", "root", &[CA]);
    // DER puts a zero byte before the next serial number.
    pki.serial.set(0x7f);
    pki.issue("carol", "issuing", &[]);
    let pem = pki.list("root", &[], "") + &pki.list("issuing", &["carol"], "-crlexts scoped");
    let lists = RevocationList::parse(pem.as_bytes()).unwrap();
    pki.publish([lists[0].der(), lists[1].der()].concat());
    // The node knows the list's signer only from its own chain.
    let node = pki.node_with(vec![pki.path("lists.crl")], vec![pki.files("carol").cert]).unwrap();
    node.assert_warnings(&[]);
    assert_eq!(node.rejected(&pki, &["alice", "carol"]).await, ["carol"]);
}

#[tokio::test]
async fn revocation_covers_cas_that_have_signed_each_other() {
    let Some(pki) = pki() else { return };
    pki.issue("other", "root", &[CA]);
    pki.openssl("x509 -in root.crt -CA other.crt -CAkey other.key -set_serial 99 -out cross.crt");
    pki.trust(&["cross", "other"]);
    pki.publish(pki.list("root", &["other"], ""));
    assert_eq!(pki.node().unwrap().rejected(&pki, &["alice"]).await, ["alice"]);
}

#[test]
fn list_with_an_unsupported_field_is_rejected_before_its_signature_is_checked() {
    let Some(pki) = pki() else { return };
    let lists = RevocationList::parse(pki.list("root", &["alice"], VERSION_2).as_bytes()).unwrap();
    let changes: [(&[u8], &[u8], &str); 3] = [
        // Version 3.
        (&[2, 1, 1], &[2, 1, 2], "malformed"),
        // SHA-384 in the signed copy of the algorithm.
        (&[0x3d, 4, 3, 2], &[0x3d, 4, 3, 3], "malformed"),
        // The entry has the issuer of an indirect CRL in place of its reason.
        (&[21, 4, 3, 10, 1, 1], &[29, 1, 1, 0xff, 4, 0], "critical extension"),
    ];
    for (old, new, why) in changes {
        let mut der = lists[0].der().to_vec();
        let at = der.windows(old.len()).position(|it| it == old).unwrap();
        der[at..at + new.len()].copy_from_slice(new);
        assert_rejected(RevocationList::parse(&der).map(drop), why);
    }
}

#[tokio::test]
async fn client_cannot_resume_a_session_to_skip_the_check() {
    let Some(pki) = pki() else { return };
    for version in [&TLS12, &TLS13] {
        pki.publish(pki.list("root", &[], ""));
        let (node, mut roots) = (pki.node().unwrap(), RootCertStore::empty());
        roots.add_parsable_certificates(tls::certificates(&pki.files("root").cert).unwrap());
        let config = ClientConfig::builder_with_provider(default_provider().into())
            .with_protocol_versions(&[version])
            .unwrap()
            .with_root_certificates(roots)
            .with_client_cert_resolver(pki.unchecked("alice", "alice"));
        let (port, connector) = (node.port(), tokio_rustls::TlsConnector::from(Arc::new(config)));
        let connect = async || {
            let (near, far) = sockets().await;
            let connecting = connector.connect("localhost".try_into().unwrap(), near);
            let (accepted, client) = both(port.accept(far), connecting).await;
            let Arrival::Taken(mut server) = accepted? else { panic!("the client uses TLS") };
            // Session tickets would arrive before the data.
            let mut client = client?;
            server.write_u8(0).await?;
            in_time(client.read_u8()).await?;
            io::Result::Ok(client.get_ref().1.handshake_kind())
        };
        connect().await.unwrap();
        assert_ne!(connect().await.unwrap(), Some(HandshakeKind::Resumed));
        pki.publish(pki.list("root", &["alice"], ""));
        node.reload().await;
        assert_rejected(verdict(connect().await), REVOKED);
    }
}

/// Regression test: lists had the size limit of certificate files.
#[tokio::test]
async fn list_with_a_hundred_thousand_entries_is_read() {
    let Some(pki) = pki() else { return };
    pki.list("root", &["alice"], "");
    let entry = |serial| format!("R\t400101000000Z\t200101000000Z\t{serial:X}\tunknown\t/CN=a\n");
    let mut index = vec![fs::read_to_string(pki.path("index")).unwrap()];
    index.extend((0..100_000).map(|number| (1_u128 << 126) + number).map(entry));
    fs::write(pki.path("index"), index.concat()).unwrap();
    pki.publish(pki.openssl("ca -config ca.cnf -cert root.crt -keyfile root.key -gencrl"));
    assert_eq!(pki.node().unwrap().rejected(&pki, &["alice", "bob"]).await, ["alice"]);
}

#[test]
fn change_of_any_byte_invalidates_a_list() {
    let Some(pki) = pki() else { return };
    let ca = tls::certificates(&pki.files("root").cert).unwrap().remove(0);
    let is_valid = |der: &[u8]| RevocationList::parse(der).is_ok_and(|it| it[0].is_signed_by(&ca));
    let lists = RevocationList::parse(pki.list("root", &["alice"], VERSION_2).as_bytes()).unwrap();
    let der = lists[0].der();
    assert!(is_valid(der));
    for (at, bit) in (0..der.len()).flat_map(|at| [(at, 1), (at, 0x80)]) {
        let mut changed = der.to_vec();
        changed[at] ^= bit;
        assert!(!is_valid(&changed) && !is_valid(&der[..at]), "byte {at}");
    }
}

#[test]
fn crl_decode_corpus_yields_lists_or_an_error() {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("../fuzz/corpus/crl_decode");
    let inputs = fs::read_dir(corpus).unwrap().map(|entry| entry.unwrap().path());
    let inputs = inputs.inspect(|path| tls::fuzz_revoked_set(&fs::read(path).unwrap()));
    assert_eq!(inputs.filter(|path| RevocationList::read(path).is_ok()).count(), 3);
}

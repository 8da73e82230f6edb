//! Tests of TLS handshakes over real connections: authentication, error messages and certificate
//! reloads.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use rcgen::{
    BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    date_time_ymd,
};
use tempfile::TempDir;
use tls::{
    Arrival, Callers, Connector, Credentials, IdentityFiles, Port, Role, Stream, is_for, refusal,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::both;

/// A test CA, and a directory for the certificates that it issues.
struct TestCa {
    dir: TempDir,
    issuer: Issuer<'static, KeyPair>,
}

impl TestCa {
    fn new() -> TestCa {
        let (dir, key) = (tempfile::tempdir().unwrap(), KeyPair::generate().unwrap());
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        fs::write(dir.path().join("ca"), params.self_signed(&key).unwrap().pem()).unwrap();
        TestCa { dir, issuer: Issuer::new(params, key) }
    }

    fn ca(&self) -> PathBuf {
        self.dir.path().join("ca")
    }

    fn sign(&self, host: &str, change: impl FnOnce(&mut CertificateParams)) -> IdentityFiles {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(vec![host.to_owned()]).unwrap();
        change(&mut params);
        let cert = params.signed_by(&key, &self.issuer).unwrap();
        // Name the files after the directory's entry count, so that no certificate overwrites
        // another.
        let number = fs::read_dir(self.dir.path()).unwrap().count();
        let path = |end: &str| self.dir.path().join(format!("{number}.{end}"));
        let files = IdentityFiles { cert: path("crt"), key: path("key") };
        fs::write(&files.cert, cert.pem()).unwrap();
        fs::write(&files.key, key.serialize_pem()).unwrap();
        files
    }
}

/// Connects to `port` and exchanges the word `hello`. Returns the server's stream, or the reason
/// for the failure.
async fn call(port: &Port, connector: Option<&Connector>) -> Result<Stream, String> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let answering = async {
        let (stream, _) = listener.accept().await?;
        let Arrival::Taken(mut stream) = port.accept(stream).await? else {
            return Err(io::Error::other("bare"));
        };
        let mut word = [0; 5];
        stream.read_exact(&mut word).await?;
        stream.write_all(b"hello").await?;
        stream.flush().await?;
        Ok(stream)
    };
    let calling = async {
        let stream = TcpStream::connect(address).await?;
        let mut stream = match connector {
            Some(connector) => connector.connect("localhost", stream).await?,
            None => Stream::Plain(stream),
        };
        stream.write_all(b"hello").await?;
        stream.flush().await?;
        let mut word = [0; 5];
        stream.read_exact(&mut word).await?;
        assert_eq!(&word, b"hello");
        Ok::<_, io::Error>(())
    };
    let (answered, called) = both(answering, calling).await;
    match called {
        Ok(()) => Ok(answered.unwrap()),
        Err(error) => Err(refusal(&error).unwrap_or_else(|| match answered {
            Err(error) => error.to_string(),
            Ok(_) => error.to_string(),
        })),
    }
}

fn make_ca(params: &mut CertificateParams) {
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
}

fn port(identity: &IdentityFiles, callers: &Callers) -> Port {
    Port::new(identity, callers, false).unwrap()
}

fn connector(ca: &Path, identity: Option<&IdentityFiles>) -> Connector {
    Connector::new(ca, identity).unwrap()
}

#[tokio::test]
async fn mutual_tls_succeeds_with_shared_ca() {
    let ours = TestCa::new();
    let (node, user) = (ours.sign("localhost", |_| {}), ours.sign("somebody", |_| {}));
    let port = port(&node, &Callers::Clients(ours.ca()));
    let stream = call(&port, Some(&connector(&ours.ca(), Some(&user)))).await.unwrap();
    let presented = stream.certificate().unwrap();
    assert!(is_for(presented, "somebody") && !is_for(presented, "localhost"));
    let anonymous = call(&port, Some(&connector(&ours.ca(), None))).await.unwrap();
    assert!(anonymous.certificate().is_none(), "the client may authenticate later");
}

#[tokio::test]
async fn verification_failures_have_readable_messages() {
    let (ours, theirs) = (TestCa::new(), TestCa::new());
    let node = ours.sign("localhost", |_| {});
    let old = |params: &mut CertificateParams| params.not_after = date_time_ymd(2020, 1, 1);
    let new = |params: &mut CertificateParams| params.not_before = date_time_ymd(4000, 1, 1);
    let trusting = connector(&ours.ca(), None);
    for (server, expected) in [
        (theirs.sign("localhost", |_| {}), "remote certificate is not signed by a trusted CA"),
        (ours.sign("elsewhere", |_| {}), "for elsewhere, not for localhost"),
        (ours.sign("localhost", old), "the remote certificate expired"),
        (ours.sign("localhost", new), "check the clock"),
    ] {
        let why = call(&port(&server, &Callers::Anyone), Some(&trusting)).await.unwrap_err();
        assert!(why.contains(expected), "{why}");
    }
    let peers = port(&node, &Callers::Peers(ours.ca()));
    for (client, expected) in [
        (None, "requires a client certificate"),
        (Some(theirs.sign("a", |_| {})), "not signed by a CA that the remote side trusts"),
        (Some(ours.sign("a", old)), "it has expired or is not valid yet"),
    ] {
        let connector = connector(&ours.ca(), client.as_ref());
        let why = call(&peers, Some(&connector)).await.unwrap_err();
        assert!(why.contains(expected), "{why}");
    }
}

/// Most CAs issue only server certificates, but a node also connects to its peers as a client.
#[tokio::test]
async fn server_only_certificate_is_accepted_from_peer_but_not_client() {
    let ours = TestCa::new();
    let for_servers = |params: &mut CertificateParams| {
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    };
    let node = ours.sign("localhost", for_servers);
    let calling = connector(&ours.ca(), Some(&node));
    call(&port(&node, &Callers::Peers(ours.ca())), Some(&calling)).await.unwrap();
    let why = call(&port(&node, &Callers::Clients(ours.ca())), Some(&calling)).await.unwrap_err();
    assert!(why.contains("rejected the local certificate"), "{why}");
}

#[tokio::test]
async fn port_accepts_only_configured_transports() {
    let ours = TestCa::new();
    let node = ours.sign("localhost", |_| {});
    let speaking = connector(&ours.ca(), None);
    let strict = port(&node, &Callers::Anyone);
    assert_eq!(call(&strict, None).await.unwrap_err(), "bare");
    let both = Port::new(&node, &Callers::Anyone, true).unwrap();
    assert!(matches!(call(&both, None).await.unwrap(), Stream::Plain(_)));
    assert!(matches!(call(&both, Some(&speaking)).await.unwrap(), Stream::Tls(_)));
    assert_eq!(
        call(&Port::default(), Some(&speaking)).await.unwrap_err(),
        "the remote side does not use TLS"
    );
}

#[test]
fn file_error_names_file_and_problem() {
    let ours = TestCa::new();
    let [one, other] = [ours.sign("a", |_| {}), ours.sign("bbb", |_| {})];
    let dir = ours.dir.path();
    let locked = dir.join("locked");
    let text = "-----BEGIN ENCRYPTED PRIVATE KEY-----\nAAAA\n-----END ENCRYPTED PRIVATE KEY-----\n";
    fs::write(&locked, text).unwrap();
    let empty = dir.join("empty");
    fs::write(&empty, "").unwrap();
    for (cert, key, expected) in [
        (&dir.join("none"), &one.key, "none: No such file"),
        (&one.key, &one.key, "key: expected a certificate, but found a private key"),
        (&one.cert, &one.cert, "crt: expected a private key, but found a certificate"),
        (&one.cert, &other.key, "key does not match the certificate in"),
        (&one.cert, &locked, "encrypted with a password"),
        (&empty, &one.key, "empty: no certificate"),
    ] {
        let identity = IdentityFiles { cert: cert.clone(), key: key.clone() };
        let error = Port::new(&identity, &Callers::Anyone, false).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
    // Prepend a byte-order mark, as some editors do. The certificate must still load.
    let marked = [b"\xef\xbb\xbf".as_slice(), &fs::read(&one.cert).unwrap()].concat();
    fs::write(&one.cert, marked).unwrap();
    Port::new(&one, &Callers::Anyone, false).unwrap();
}

/// Certificates may be renewed every few weeks, so a renewal must not require a restart.
#[tokio::test]
async fn new_connections_use_reloaded_certificate() {
    let (ours, next) = (TestCa::new(), TestCa::new());
    let (old, new) = (ours.sign("localhost", |_| {}), next.sign("localhost", |_| {}));
    let port = port(&old, &Callers::Anyone);
    call(&port, Some(&connector(&ours.ca(), None))).await.unwrap();
    fs::write(&old.key, "truncated key").unwrap();
    tokio::time::pause();
    tokio::time::advance(std::time::Duration::from_secs(2)).await;
    tokio::time::resume();
    call(&port, Some(&connector(&ours.ca(), None))).await.expect("the old files stay in use");
    fs::copy(&new.cert, &old.cert).unwrap();
    fs::copy(&new.key, &old.key).unwrap();
    tokio::time::pause();
    tokio::time::advance(std::time::Duration::from_secs(2)).await;
    tokio::time::resume();
    call(&port, Some(&connector(&next.ca(), None))).await.unwrap();
}

/// Regression: the holder of a compromised CA's certificate kept its connection after the removal.
#[tokio::test]
async fn removing_a_ca_closes_only_the_connections_that_depend_on_it() {
    let cas = [TestCa::new(), TestCa::new()];
    let [kept, removed] = cas.each_ref().map(|ca| fs::read_to_string(ca.ca()).unwrap());
    let trusted = cas[0].dir.path().join("trusted");
    fs::write(&trusted, format!("{kept}{removed}")).unwrap();
    let port = port(&cas[0].sign("localhost", |_| {}), &Callers::Certified(trusted.clone()));
    let mut streams = Vec::new();
    for ca in &cas {
        let user = connector(&cas[0].ca(), Some(&ca.sign("user", |_| {})));
        streams.push(call(&port, Some(&user)).await.unwrap());
    }
    fs::write(&trusted, kept).unwrap();
    tokio::time::pause();
    tokio::time::advance(std::time::Duration::from_secs(2)).await;
    tokio::time::resume();
    port.credentials().unwrap().refresh().await;
    assert!(streams[0].flush().await.is_ok());
    assert_eq!(streams[1].flush().await.unwrap_err().kind(), io::ErrorKind::ConnectionAborted);
}

/// Regression: a reload accepted an expired certificate, after which no client could connect.
#[tokio::test]
async fn reload_rejects_out_of_date_certificate() {
    let ours = TestCa::new();
    let node = ours.sign("localhost", |_| {});
    let (port, caller) = (port(&node, &Callers::Anyone), connector(&ours.ca(), None));
    call(&port, Some(&caller)).await.unwrap();
    let old = |params: &mut CertificateParams| params.not_after = date_time_ymd(2020, 1, 1);
    let new = |params: &mut CertificateParams| params.not_before = date_time_ymd(4000, 1, 1);
    for next in [ours.sign("localhost", old), ours.sign("localhost", new)] {
        fs::copy(&next.cert, &node.cert).unwrap();
        fs::copy(&next.key, &node.key).unwrap();
        tokio::time::pause();
        tokio::time::advance(std::time::Duration::from_secs(2)).await;
        tokio::time::resume();
        call(&port, Some(&caller)).await.unwrap();
    }
}

/// Regression: a reload checked only the leaf certificate, and accepted a chain with an expired
/// intermediate.
#[tokio::test]
async fn reload_rejects_expired_intermediate() {
    let ours = TestCa::new();
    let node = ours.sign("localhost", |_| {});
    let (port, caller) = (port(&node, &Callers::Anyone), connector(&ours.ca(), None));
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::new(Vec::new()).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name.push(rcgen::DnType::CommonName, "intermediate");
    params.not_after = date_time_ymd(2020, 1, 1);
    let ended = params.signed_by(&key, &ours.issuer).unwrap().pem();
    let between = TestCa { dir: tempfile::tempdir().unwrap(), issuer: Issuer::new(params, key) };
    let next = between.sign("localhost", |_| {});
    fs::write(&node.cert, [fs::read_to_string(&next.cert).unwrap(), ended].concat()).unwrap();
    fs::copy(&next.key, &node.key).unwrap();
    tokio::time::pause();
    tokio::time::advance(std::time::Duration::from_secs(2)).await;
    tokio::time::resume();
    call(&port, Some(&caller)).await.unwrap();
}

/// Regression: a reload replaced a working certificate with one that every client or peer rejects.
#[tokio::test(start_paused = true)]
async fn reload_rejects_new_errors_unless_they_are_allowed() {
    let (ours, theirs) = (TestCa::new(), TestCa::new());
    let is_reloaded = async |old: &IdentityFiles, new: &IdentityFiles, role: &Role, allows| {
        let files = ours.sign("slot", |_| {});
        let install = |from: &IdentityFiles, padding: &str| {
            // The padding changes the file size, so that the reload notices the change even if the
            // modification time is unchanged.
            fs::write(&files.cert, fs::read_to_string(&from.cert).unwrap() + padding).unwrap();
            fs::write(&files.key, fs::read_to_string(&from.key).unwrap() + padding).unwrap();
        };
        install(old, "");
        let credentials = Credentials::load(&files, &ours.ca(), role.clone(), allows).unwrap();
        let before = credentials.in_use();
        install(new, "\n");
        tokio::time::advance(std::time::Duration::from_secs(2)).await;
        credentials.refresh().await;
        credentials.in_use() != before
    };
    let good = ours.sign("localhost", |_| {});
    let server = Role::Server { host: Some("localhost".to_owned()) };
    let peer = Role::Peer { host: Some("localhost".to_owned()), has_peers: true };
    let for_clients = |params: &mut CertificateParams| {
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    };
    for (new, accepted) in [
        (ours.sign("localhost", |_| {}), [true, true, true]),
        (ours.sign("localhost", make_ca), [true, true, true]),
        (ours.sign("localhost", for_clients), [true, false, false]),
        (ours.sign("elsewhere", |_| {}), [true, true, false]),
        (theirs.sign("localhost", |_| {}), [true, true, false]),
    ] {
        for (role, accepted) in [&Role::Client, &server, &peer].into_iter().zip(accepted) {
            assert_eq!(is_reloaded(&good, &new, role, false).await, accepted, "{role:?} {new:?}");
            assert!(is_reloaded(&good, &new, role, true).await);
        }
    }
    let [old, new] = [ours.sign("localhost", for_clients), ours.sign("localhost", for_clients)];
    assert!(is_reloaded(&old, &new, &server, false).await, "the renewal is no worse");
}

/// Connects as a gRPC client that has only TLS 1.2. Returns the protocol that ALPN has selected.
async fn call_with_tls_1_2(port: &Port, ca: &Path) -> io::Result<Option<Vec<u8>>> {
    let mut roots = rustls::RootCertStore::empty();
    roots.add_parsable_certificates(tls::certificates(ca).unwrap());
    let provider = rustls::crypto::aws_lc_rs::default_provider();
    let mut config = rustls::ClientConfig::builder_with_provider(provider.into())
        .with_protocol_versions(&[&rustls::version::TLS12])
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec()];
    let connector = tokio_rustls::TlsConnector::from(std::sync::Arc::new(config));
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let client = TcpStream::connect(listener.local_addr()?).await?;
    let (server, _) = listener.accept().await?;
    let connecting = connector.connect("localhost".try_into().unwrap(), client);
    let (_, connected) = both(port.accept(server), connecting).await;
    Ok(connected?.get_ref().1.alpn_protocol().map(<[u8]>::to_vec))
}

#[tokio::test]
async fn only_a_port_for_http_accepts_tls_1_2_and_offers_http_2() {
    let ca = TestCa::new();
    let native = port(&ca.sign("localhost", |_| {}), &Callers::Anyone);
    call_with_tls_1_2(&native, &ca.ca()).await.unwrap_err();
    let protocol = call_with_tls_1_2(&native.for_http(), &ca.ca()).await.unwrap();
    assert_eq!(protocol.as_deref(), Some(&b"h2"[..]));
}

#[tokio::test]
async fn port_accepts_its_valid_ca_as_a_client_certificate() {
    let ours = TestCa::new();
    let node = ours.sign("localhost", |_| {});
    let expired = ours.sign("expired", |params| {
        make_ca(params);
        params.not_after = date_time_ymd(2000, 1, 1);
    });
    let (trusted, untrusted) = (ours.sign("trusted", make_ca), ours.sign("untrusted", make_ca));
    let presenting = |identity| connector(&ours.ca(), Some(identity));
    let native = |ca: &IdentityFiles| port(&node, &Callers::Certified(ca.cert.clone()));
    let http = native(&trusted).for_http();
    call(&http, Some(&presenting(&trusted))).await.unwrap();
    call(&http, Some(&presenting(&untrusted))).await.unwrap_err();
    call(&http, Some(&connector(&ours.ca(), None))).await.unwrap_err();
    call(&native(&trusted), Some(&presenting(&trusted))).await.unwrap();
    call(&native(&expired).for_http(), Some(&presenting(&expired))).await.unwrap_err();
}

//! The TLS settings of a node's ports and of its outgoing peer connections.

use std::io;
use std::path::{Path, PathBuf};

use tls::{
    ClientAuth, Connector, Credentials, FileError, Port, Problem, RevocationFiles, Revocations,
    Role, Stream,
};
use tokio::net::TcpStream;

use crate::config::{ApiTls, NodeConfig, PortKind, TlsConfig, is_wildcard};

/// The loaded and verified TLS configuration for each port.
#[derive(Clone, Debug, Default)]
pub struct Ports {
    /// The client port.
    pub(crate) clients: Port,
    /// The peer port.
    pub(crate) peers: Port,
    /// The admin port. With TLS it requires a client certificate, because most of its routes have
    /// no login.
    pub(crate) admin: Port,
    /// The etcd port.
    pub(crate) etcd: Port,
    /// The ZooKeeper port.
    pub(crate) zookeeper: Port,
    /// The Kafka port.
    pub(crate) kafka: Port,
    /// Outgoing connections to peers.
    pub(crate) dialler: Dialler,
    /// The certificates, keys and CAs used with clients and with peers. Empty without TLS.
    pub credentials: Vec<Credentials>,
    /// The revocation lists of all ports. `None` without lists and remembered revocations.
    pub revocations: Option<Revocations>,
}

/// How this node connects to its peers.
#[derive(Clone, Debug, Default)]
pub(crate) struct Dialler {
    tls: Option<Connector>,
    /// Whether to fall back to plain TCP for a peer without TLS.
    takes_both: bool,
}

impl Ports {
    /// Loads and verifies the certificates of a node. If TLS is not configured, every port is plain
    /// TCP.
    pub(crate) fn load(config: &NodeConfig) -> Result<Ports, FileError> {
        let revocations = load_revocations(config)?;
        // The clients of these APIs need TLS 1.2, which only a port for HTTP accepts.
        let load = |tls: &Option<ApiTls>, is_optional| match tls {
            Some(ApiTls { identity, callers, allows_invalid, .. }) => Port::load_with_revocations(
                identity,
                callers,
                is_optional,
                *allows_invalid,
                revocations.clone(),
            )
            .map(Port::for_http),
            None => Ok(Port::default()),
        };
        let etcd = load(&config.etcd.tls, false)?;
        let zookeeper = load(&config.zookeeper.tls, config.zookeeper.tls_optional)?;
        let kafka = load(&config.kafka.tls, false)?;
        let Some(tls) = &config.tls else {
            return Ok(Ports { etcd, zookeeper, kafka, revocations, ..Ports::default() });
        };
        let host = |address: &String| host_of(address).to_owned();
        let advertised = Some(&config.advertise).filter(|address| !is_wildcard(address));
        let server = Role::Server { host: advertised.map(host) };
        let own = config.peers.get(&config.id);
        let peer = Role::Peer { host: own.map(host), has_peers: config.peers.len() > 1 };
        Ok(Ports { etcd, zookeeper, kafka, ..Ports::with_roles(tls, server, peer, revocations)? })
    }

    /// The credentials of all ports, including those for etcd, ZooKeeper and Kafka.
    pub(crate) fn all_credentials(&self) -> impl Iterator<Item = &Credentials> {
        let of_apis =
            [&self.etcd, &self.zookeeper, &self.kafka].into_iter().filter_map(Port::credentials);
        self.credentials.iter().chain(of_apis)
    }

    /// The current problems with the revocation lists, and the node's revoked certificates.
    pub(crate) fn revocation_problems(&self) -> Vec<Problem> {
        let mut problems: Vec<_> =
            self.revocations.iter().flat_map(Revocations::problems).collect();
        for problem in self.all_credentials().filter_map(Credentials::revocation) {
            // Ports usually share their certificate.
            if !problems.contains(&problem) {
                problems.push(problem);
            }
        }
        problems
    }

    /// The TLS configuration of one address of a port.
    pub(crate) fn of(&self, kind: PortKind, has_tls: bool) -> Port {
        match kind {
            PortKind::Client => self.clients.clone(),
            PortKind::Peer => self.peers.clone(),
            PortKind::Admin => self.admin.clone(),
            PortKind::Etcd if has_tls => self.etcd.clone(),
            PortKind::ZooKeeper if has_tls => self.zookeeper.clone(),
            PortKind::Kafka => self.kafka.clone(),
            PortKind::Metrics | PortKind::Etcd | PortKind::ZooKeeper => Port::default(),
        }
    }

    /// Loads the certificates for clients and for peers, and verifies each for its role.
    fn with_roles(
        tls: &TlsConfig,
        server: Role,
        peer: Role,
        revocations: Option<Revocations>,
    ) -> Result<Ports, FileError> {
        let load = |identity, ca: &PathBuf, role| {
            let lists = revocations.clone();
            Credentials::load_with_revocations(identity, ca, role, tls.allows_invalid, lists)
        };
        let clients = load(&tls.identity, &tls.ca, server)?;
        let peers = load(&tls.peer_identity, &tls.peer_ca, peer)?;
        let takes_both = tls.takes_both;
        let auth =
            if tls.requires_certificates { ClientAuth::Required } else { ClientAuth::Optional };
        Ok(Ports {
            clients: Port::with_credentials(&clients, auth, takes_both),
            admin: Port::with_credentials(&clients, ClientAuth::Required, takes_both),
            peers: Port::with_credentials(&peers, ClientAuth::Peer, takes_both),
            etcd: Port::default(),
            zookeeper: Port::default(),
            kafka: Port::default(),
            dialler: Dialler { tls: Some(Connector::with_credentials(&peers)), takes_both },
            credentials: vec![clients, peers],
            revocations,
        })
    }
}

impl Dialler {
    /// Performs the TLS handshake, if TLS is configured. `Ok(None)` means that the peer has no TLS
    /// yet, and the caller may retry on a new plain connection.
    pub(crate) async fn handshake(
        &self,
        address: &str,
        stream: TcpStream,
    ) -> io::Result<Option<Stream>> {
        let Some(tls) = &self.tls else { return Ok(Some(Stream::Plain(stream))) };
        match tls.connect(host_of(address), stream).await {
            Ok(stream) => Ok(Some(stream)),
            // A peer without TLS closes the connection, because it cannot parse the TLS handshake
            // as a peer message.
            Err(error) if self.takes_both && is_closed_by_peer(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// Loads the revocation lists of all ports as one set, so that a certificate that is revoked on one
/// port cannot use another port that trusts the same CA.
///
/// Remembered revocations apply even if no list is configured any longer.
fn load_revocations(config: &NodeConfig) -> Result<Option<Revocations>, FileError> {
    let remembered = revoked_file(config);
    let remembers = remembered.symlink_metadata().is_ok();
    let (remembered, resets) = (Some(remembered), config.resets_revocations);
    let files = RevocationFiles { remembered, resets, ..revocation_files(config) };
    let is_needed = !files.lists.is_empty() || remembers && !files.cas.is_empty();
    is_needed.then(|| Revocations::load(files)).transpose()
}

/// The file in which a node remembers its revocations.
pub(crate) fn revoked_file(config: &NodeConfig) -> PathBuf {
    config.data.join("REVOKED")
}

/// Whether any port has `path` as a revocation list.
pub(crate) fn is_revocation_list(config: &NodeConfig, path: &Path) -> bool {
    revocation_files(config).lists.iter().any(|list| list == path)
}

fn revocation_files(config: &NodeConfig) -> RevocationFiles {
    let mut files = RevocationFiles::default();
    if let Some(tls) = &config.tls {
        files.lists.extend(tls.crl.iter().chain(&tls.peer_crl).cloned());
        files.cas.extend([tls.ca.clone(), tls.peer_ca.clone()]);
        files.chains.extend(tls.presented_files());
    }
    for tls in config.api_tls().into_iter().filter_map(|(_, tls)| tls) {
        files.lists.extend(tls.crl.clone());
        files.cas.extend(tls.callers.ca().cloned());
        files.chains.push(tls.identity.cert.clone());
    }
    files
}

fn is_closed_by_peer(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset)
}

/// The host of `host:port` or `host`, without the brackets of an IPv6 address.
pub(crate) fn host_of(address: &str) -> &str {
    let host = match address.rsplit_once(':') {
        Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => host,
        _ => address,
    };
    host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host)
}

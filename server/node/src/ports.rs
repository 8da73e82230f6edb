//! The TLS settings of a node's ports and of its outgoing peer connections.

use std::io;

use tls::{ClientAuth, Connector, Credentials, FileError, Port, Role, Stream};
use tokio::net::TcpStream;

use crate::config::{ApiTls, NodeConfig, PortKind, TlsConfig, is_wildcard};

/// The loaded and verified TLS configuration for each port.
#[derive(Clone, Debug, Default)]
pub struct Ports {
    /// The client port.
    pub clients: Port,
    /// The peer port.
    pub peers: Port,
    /// The admin port. With TLS it requires a client certificate, because most of its routes have
    /// no login.
    pub admin: Port,
    /// The etcd port.
    pub etcd: Port,
    /// The ZooKeeper port.
    pub zookeeper: Port,
    /// Outgoing connections to peers.
    pub dialler: Dialler,
    /// The certificates, keys and CAs used with clients and with peers. Empty without TLS.
    pub credentials: Vec<Credentials>,
}

/// How this node connects to its peers.
#[derive(Clone, Debug, Default)]
pub struct Dialler {
    tls: Option<Connector>,
    /// Whether to fall back to plain TCP for a peer without TLS.
    takes_both: bool,
}

impl Ports {
    /// Loads and verifies the certificates of a node. If TLS is not configured, every port is plain
    /// TCP.
    pub fn load(config: &NodeConfig) -> Result<Ports, FileError> {
        // The clients of both APIs need TLS 1.2, which only a port for HTTP accepts.
        let load = |tls: &Option<ApiTls>, is_optional| match tls {
            Some(tls) => Port::load(&tls.identity, &tls.callers, is_optional, tls.allows_invalid)
                .map(Port::for_http),
            None => Ok(Port::default()),
        };
        let etcd = load(&config.etcd.tls, false)?;
        let zookeeper = load(&config.zookeeper.tls, config.zookeeper.tls_optional)?;
        let Some(tls) = &config.tls else {
            return Ok(Ports { etcd, zookeeper, ..Ports::default() });
        };
        let host = |address: &String| host_of(address).to_owned();
        let advertised = Some(&config.advertise).filter(|address| !is_wildcard(address));
        let server = Role::Server { host: advertised.map(host) };
        let own = config.peers.get(&config.id);
        let peer = Role::Peer { host: own.map(host), has_peers: config.peers.len() > 1 };
        Ok(Ports { etcd, zookeeper, ..Ports::with_roles(tls, server, peer)? })
    }

    /// The TLS configuration of one address of a port.
    pub(crate) fn of(&self, kind: PortKind, has_tls: bool) -> Port {
        match kind {
            PortKind::Client => self.clients.clone(),
            PortKind::Peer => self.peers.clone(),
            PortKind::Admin => self.admin.clone(),
            PortKind::Etcd if has_tls => self.etcd.clone(),
            PortKind::ZooKeeper if has_tls => self.zookeeper.clone(),
            PortKind::Metrics | PortKind::Etcd | PortKind::ZooKeeper => Port::default(),
        }
    }

    /// Loads the certificates for clients and for peers, and verifies each for its role.
    pub(crate) fn with_roles(
        tls: &TlsConfig,
        server: Role,
        peer: Role,
    ) -> Result<Ports, FileError> {
        let clients = Credentials::load(&tls.identity, &tls.ca, server, tls.allows_invalid)?;
        let peers = Credentials::load(&tls.peer_identity, &tls.peer_ca, peer, tls.allows_invalid)?;
        let takes_both = tls.takes_both;
        Ok(Ports {
            clients: Port::with_credentials(&clients, ClientAuth::Optional, takes_both),
            admin: Port::with_credentials(&clients, ClientAuth::Required, takes_both),
            peers: Port::with_credentials(&peers, ClientAuth::Peer, takes_both),
            etcd: Port::default(),
            zookeeper: Port::default(),
            dialler: Dialler { tls: Some(Connector::with_credentials(&peers)), takes_both },
            credentials: vec![clients, peers],
        })
    }
}

impl Dialler {
    /// Performs the TLS handshake, if TLS is configured. `Ok(None)` means that the peer has no TLS
    /// yet, and the caller may retry on a new plain connection.
    pub async fn handshake(&self, address: &str, stream: TcpStream) -> io::Result<Option<Stream>> {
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

fn is_closed_by_peer(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset)
}

/// The host of `host:port` or `host`, without the brackets of an IPv6 address.
pub fn host_of(address: &str) -> &str {
    let host = match address.rsplit_once(':') {
        Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => host,
        _ => address,
    };
    host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host)
}

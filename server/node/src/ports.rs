//! Who may connect to a node's ports, and how it connects to others: plain, or with certificates.

use std::io;

use tls::{ClientAuth, Connector, Credentials, FileError, Port, Role, Stream};
use tokio::net::TcpStream;

use crate::config::{NodeConfig, is_wildcard};

/// What a node has of certificates, read and found sound.
#[derive(Clone, Debug, Default)]
pub struct Ports {
    /// For clients.
    pub clients: Port,
    /// For the other nodes.
    pub peers: Port,
    /// For operators. Nobody logs in there, so in TLS each shows a certificate.
    pub admin: Port,
    /// To the other nodes.
    pub dialler: Dialler,
    /// The credentials for clients and those for peers. Empty without TLS.
    pub credentials: Vec<Credentials>,
}

/// How this node connects to its peers.
#[derive(Clone, Debug, Default)]
pub struct Dialler {
    tls: Option<Connector>,
    /// Whether a peer may do without TLS.
    takes_both: bool,
}

impl Ports {
    /// Loads and verifies the certificates of a node. Without any, every port is plain TCP.
    pub fn open(config: &NodeConfig) -> Result<Ports, FileError> {
        let Some(tls) = &config.tls else { return Ok(Ports::default()) };
        let host = |address: &String| host_of(address).to_owned();
        let advertised = Some(&config.advertise).filter(|address| !is_wildcard(address));
        let server = Role::Server { host: advertised.map(host) };
        let own = config.peers.get(&config.id);
        let peer = Role::Peer { host: own.map(host), has_peers: config.peers.len() > 1 };
        let clients = Credentials::load(&tls.identity, &tls.ca, server, tls.allows_invalid)?;
        let peers = Credentials::load(&tls.peer_identity, &tls.peer_ca, peer, tls.allows_invalid)?;
        let takes_both = tls.takes_both;
        Ok(Ports {
            clients: Port::with_credentials(&clients, ClientAuth::Optional, takes_both),
            admin: Port::with_credentials(&clients, ClientAuth::Required, takes_both),
            peers: Port::with_credentials(&peers, ClientAuth::Peer, takes_both),
            dialler: Dialler { tls: Some(Connector::with_credentials(&peers)), takes_both },
            credentials: vec![clients, peers],
        })
    }
}

impl Dialler {
    /// Begins to speak on a connection to `address`. `Ok(None)`: the peer has no TLS yet, and may be spoken to without on
    /// another connection.
    pub async fn speak(&self, address: &str, stream: TcpStream) -> io::Result<Option<Stream>> {
        let Some(tls) = &self.tls else { return Ok(Some(Stream::Plain(stream))) };
        match tls.connect(host_of(address), stream).await {
            Ok(stream) => Ok(Some(stream)),
            // A release without TLS hangs up on what is no frame.
            Err(error) if self.takes_both && is_hung_up(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

fn is_hung_up(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset)
}

/// The name or the address in `host:port` or `host`, without the brackets of IPv6.
pub fn host_of(address: &str) -> &str {
    let host = match address.rsplit_once(':') {
        Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => host,
        _ => address,
    };
    host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host)
}

//! The client side of TLS connections.

use std::io;
use std::path::Path;

use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, TlsStream};

use crate::credentials::Credentials;
use crate::files::{FileError, IdentityFiles};
use crate::material::{Remote, Sources};
use crate::stream::Stream;
use crate::verify::Role;

/// Opens TLS connections to servers whose certificates are signed by a trusted CA.
#[derive(Clone, Debug)]
pub struct Connector {
    credentials: Credentials,
    remote: Remote,
}

impl Connector {
    /// Creates a connector that trusts the CA certificates in `ca`, and presents `identity` if the
    /// server requests a client certificate.
    pub fn new(ca: &Path, identity: Option<&IdentityFiles>) -> Result<Connector, FileError> {
        let (ca, identity) = (Some(ca.to_owned()), identity.cloned());
        let sources =
            Sources { identity, ca, role: Role::Client, allows_invalid: false, revocations: None };
        Ok(Connector::with_credentials(&Credentials::from_sources(sources)?))
    }

    /// Creates a connector from shared `credentials`, such as those of a listening port. When their
    /// files are reloaded, the connector uses the new certificates too.
    pub fn with_credentials(credentials: &Credentials) -> Connector {
        Connector { credentials: credentials.clone(), remote: Remote::Native }
    }

    /// Makes the connector suit etcd: it also accepts TLS 1.2, and offers HTTP/2 through ALPN.
    #[must_use]
    pub fn for_etcd(self) -> Connector {
        Connector { remote: Remote::Etcd, ..self }
    }

    /// Makes the connector suit ZooKeeper: it also accepts TLS 1.2. As in ZooKeeper's Java client,
    /// a certificate without subject alternative names is valid for the host in its common name.
    #[must_use]
    pub fn for_zookeeper(self) -> Connector {
        Connector { remote: Remote::ZooKeeper, ..self }
    }

    /// Performs the TLS handshake on `stream`. The server's certificate must be valid for `host`, a
    /// DNS name or an IP address.
    pub async fn connect(&self, host: &str, stream: TcpStream) -> io::Result<Stream> {
        let name = ServerName::try_from(host.to_owned())
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
        let material = self.credentials.current().await;
        let connector = TlsConnector::from(material.client_config(self.remote));
        self.credentials
            .stream(&material, TlsStream::Client(connector.connect(name, stream).await?))
    }
}

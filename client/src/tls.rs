//! The client's TLS configuration.

use std::io;
use std::path::PathBuf;

use tls::IdentityFiles;
pub(crate) use tls::{Connector, Stream, refusal};
use tokio::net::TcpStream;

use crate::Error;

/// The TLS configuration of a client. TLS is off unless
/// [`ClientOptions::tls`](crate::ClientOptions::tls) is set.
///
/// All files are in PEM format. The client reloads changed files for new connections.
///
/// ```no_run
/// # fn example() -> holdfast_client::Result<()> {
/// use holdfast_client::{Client, ClientOptions, Tls};
///
/// let mut options = ClientOptions::default();
/// options.tls = Some(Tls::new("ca.crt").with_identity("app.crt", "app.key"));
/// let client = Client::connect(&["db1.example.com:7400".to_owned()], options)?;
/// # Ok(()) }
/// ```
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Tls {
    /// The CA certificates used to verify the nodes. The system's CA bundle is often at
    /// `/etc/ssl/certs/ca-certificates.crt`.
    pub cacert: PathBuf,
    /// The client certificate and its private key, for mutual TLS.
    pub identity: Option<(PathBuf, PathBuf)>,
}

impl Tls {
    /// Creates a configuration that verifies nodes against the CA certificates in `cacert` and
    /// presents no client certificate.
    pub fn new(cacert: impl Into<PathBuf>) -> Tls {
        Tls { cacert: cacert.into(), identity: None }
    }

    /// Adds a client certificate and its private key, for mutual TLS.
    #[must_use]
    pub fn with_identity(self, cert: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Tls {
        Tls { identity: Some((cert.into(), key.into())), ..self }
    }

    pub(crate) fn connector(&self) -> Result<Connector, Error> {
        let identity = self.identity.clone().map(|(cert, key)| IdentityFiles { cert, key });
        Connector::new(&self.cacert, identity.as_ref())
            .map_err(|error| Error::BadCertificate { problem: error.to_string() })
    }
}

/// Performs the TLS handshake with `addr` (`host:port`) if `tls` is set, and otherwise returns a
/// plaintext stream.
pub(crate) async fn wrap_stream(
    tls: Option<&Connector>,
    addr: &str,
    stream: TcpStream,
) -> io::Result<Stream> {
    let Some(tls) = tls else { return Ok(Stream::Plain(stream)) };
    let host = addr.rsplit_once(':').map_or(addr, |(host, _)| host);
    tls.connect(host.trim_start_matches('[').trim_end_matches(']'), stream).await
}

//! Connects an import to its source, and loads the certificates for that.

use std::io;
use std::path::Path;

use ctl::outcome::Failure;
use tls::{Connector, IdentityFiles, Stream};
use tokio::net::TcpStream;

/// Opens a connection to `address`, which has the form `HOST:PORT`.
pub(crate) async fn dial(address: &str, tls: Option<&Connector>) -> io::Result<Stream> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    let Some(tls) = tls else { return Ok(Stream::Plain(stream)) };
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    tls.connect(host, stream).await
}

/// Builds a TLS connector that trusts `cacert`. `identity` names the files of a client certificate
/// and its private key.
pub(crate) fn connector(
    cacert: &Path,
    identity: Option<(&Path, &Path)>,
) -> Result<Connector, Failure> {
    let identity = identity.map(|(cert, key)| IdentityFiles { cert: cert.into(), key: key.into() });
    Connector::new(cacert, identity.as_ref()).map_err(|error| Failure::failed(error.to_string()))
}

//! Connections of a build with TLS.

use std::io;
use std::path::{Path, PathBuf};

use tls::IdentityFiles;
pub(crate) use tls::{Connector, Stream, refusal};
use tokio::net::TcpStream;

/// Loads the CA certificates, and the client's certificate and key if it has them.
pub(crate) fn load(
    cacert: &Path,
    identity: Option<(PathBuf, PathBuf)>,
) -> Result<Connector, String> {
    let identity = identity.map(|(cert, key)| IdentityFiles { cert, key });
    Connector::new(cacert, identity.as_ref()).map_err(|error| error.to_string())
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

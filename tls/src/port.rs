//! The server side of TLS connections.

use std::io;
use std::path::PathBuf;

use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsStream};

use crate::credentials::Credentials;
use crate::files::{FileError, IdentityFiles};
use crate::material::{Dialect, Sources};
use crate::revocations::Revocations;
use crate::stream::Stream;
use crate::verifier::ClientAuth;
use crate::verify::Role;

/// The first bytes of a TLS handshake record. No plaintext holdfast connection starts with them. A
/// plaintext peer starts with a length prefix, and these bytes would be a length above the size
/// limit.
const HANDSHAKE: [u8; 3] = [0x16, 3, 3];

/// A port's client certificate policy.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Callers {
    /// No client certificate is requested. Clients may authenticate after the handshake.
    Anyone,
    /// A client certificate is optional. If presented, it must be signed by a CA in this file.
    Clients(PathBuf),
    /// A client certificate signed by a CA in this file is required.
    Certified(PathBuf),
    /// A certificate signed by a CA in this file is required, and server-only certificates are
    /// accepted. For connections from peers.
    Peers(PathBuf),
}

impl Callers {
    /// The CA file that verifies client certificates, if the port requests them.
    pub fn ca(&self) -> Option<&PathBuf> {
        match self {
            Callers::Anyone => None,
            Callers::Clients(ca) | Callers::Certified(ca) | Callers::Peers(ca) => Some(ca),
        }
    }
}

/// The TLS configuration of a listening port. The default accepts only plaintext connections.
#[derive(Clone, Debug, Default)]
pub struct Port {
    tls: Option<(Credentials, ClientAuth)>,
    /// Whether the port accepts plaintext connections as well as TLS.
    allows_plaintext: bool,
    dialect: Dialect,
}

/// The result of accepting a connection.
#[derive(Debug)]
pub enum Arrival {
    /// The connection was accepted, with or without TLS.
    Taken(Stream),
    /// The connection is plaintext, but the port requires TLS.
    Bare(TcpStream),
}

impl Port {
    /// Creates a TLS port. With `allows_plaintext`, it also accepts plaintext connections.
    pub fn new(
        identity: &IdentityFiles,
        callers: &Callers,
        allows_plaintext: bool,
    ) -> Result<Port, FileError> {
        Port::load(identity, callers, allows_plaintext, false)
    }

    /// Like [`Port::new`], with `allows_invalid` as in [`Credentials::load`].
    pub fn load(
        identity: &IdentityFiles,
        callers: &Callers,
        allows_plaintext: bool,
        allows_invalid: bool,
    ) -> Result<Port, FileError> {
        Port::load_with_revocations(identity, callers, allows_plaintext, allows_invalid, None)
    }

    /// Like [`Port::load`], with `revocations` as in [`Credentials::load_with_revocations`].
    pub fn load_with_revocations(
        identity: &IdentityFiles,
        callers: &Callers,
        allows_plaintext: bool,
        allows_invalid: bool,
        revocations: Option<Revocations>,
    ) -> Result<Port, FileError> {
        let (auth, ca) = match callers {
            Callers::Anyone => (ClientAuth::Off, None),
            Callers::Clients(ca) => (ClientAuth::Optional, Some(ca.clone())),
            Callers::Certified(ca) => (ClientAuth::Required, Some(ca.clone())),
            Callers::Peers(ca) => (ClientAuth::Peer, Some(ca.clone())),
        };
        let (identity, role) = (Some(identity.clone()), Role::Server { host: None });
        let sources = Sources { identity, ca, role, allows_invalid, revocations };
        Ok(Port::with_credentials(&Credentials::from_sources(sources)?, auth, allows_plaintext))
    }

    /// Creates a TLS port from `credentials` that other ports may share. When their files are
    /// reloaded, all these ports use the new certificates.
    pub fn with_credentials(
        credentials: &Credentials,
        auth: ClientAuth,
        allows_plaintext: bool,
    ) -> Port {
        Port { tls: Some((credentials.clone(), auth)), allows_plaintext, dialect: Dialect::Native }
    }

    /// Makes the port suit HTTP and gRPC clients: it also accepts TLS 1.2, and offers HTTP/2 and
    /// HTTP/1.1 through ALPN.
    #[must_use]
    pub fn for_http(self) -> Port {
        Port { dialect: Dialect::Http, ..self }
    }

    /// The port's certificate, key and CA; `None` without TLS.
    pub fn credentials(&self) -> Option<&Credentials> {
        self.tls.as_ref().map(|(credentials, _)| credentials)
    }

    /// Accepts a connection. For a TLS connection, completes the handshake and any client
    /// certificate verification.
    pub async fn accept(&self, stream: TcpStream) -> io::Result<Arrival> {
        let Some((credentials, auth)) = &self.tls else {
            return Ok(Arrival::Taken(Stream::Plain(stream)));
        };
        let mut first = [0; HANDSHAKE.len()];
        let seen = stream.peek(&mut first).await?;
        if !is_tls(&first[..seen]) {
            return Ok(if self.allows_plaintext {
                Arrival::Taken(Stream::Plain(stream))
            } else {
                Arrival::Bare(stream)
            });
        }
        let material = credentials.current().await;
        let acceptor = TlsAcceptor::from(material.server_config(self.dialect, *auth));
        let stream = TlsStream::Server(acceptor.accept(stream).await?);
        credentials.stream(&material, stream).map(Arrival::Taken)
    }
}

/// Returns true if `first`, the first bytes of a connection, could be the start of a TLS handshake.
/// `first` may hold fewer than three bytes.
fn is_tls(first: &[u8]) -> bool {
    let [record, major, minor] = HANDSHAKE;
    match first {
        [] => true,
        [a] => *a == record,
        [a, b] => (*a, *b) == (record, major),
        [a, b, c, ..] => (*a, *b) == (record, major) && (1..=minor).contains(c),
    }
}

//! Determines the user of a call from its token or from the connection's client certificate.
//!
//! The service decides who a client is. This module caches those decisions per connection, so that
//! most calls cost one comparison of the token.

use std::collections::VecDeque;
use std::net::SocketAddr;

use bytes::Bytes;
use parking_lot::Mutex;
use service::auth::{AuthError, Claims, Identity};
use service::jwt::{JWT_BYTES_MAX, is_jwt};
use service::listener::SlotHandle;
use service::{ClientCertificate, Service};
use tls::CertificateDer;

/// The most users for which a connection caches an identity, a handle or a multiplexer. A proxy may
/// send the calls of many users over one connection.
pub(crate) const USERS_MAX: usize = 16;
/// The maximum length of a cached token, other than a valid JWT. A longer token is never valid, but
/// is ignored instead of rejected while authentication is disabled.
const TOKEN_BYTES_MAX: usize = 64;

/// A cache of the verified identities of one connection's calls.
pub(crate) struct Identities {
    pub(crate) address: Option<SocketAddr>,
    /// The slot that a login upgrades; `None` for a connection without a socket.
    pub(crate) slot: Option<SlotHandle>,
    certificate: Option<ClientCertificate>,
    /// The identity for each token, oldest first.
    verified: Mutex<VecDeque<(Option<Bytes>, Identity)>>,
    /// The last token that was not in `verified`. Header compression lets a client repeat a long
    /// token at no cost, so its calls share one copy.
    unverified: Mutex<Bytes>,
}

impl Identities {
    /// Creates the cache of a connection. The TLS handshake must have verified `certificate`.
    pub(crate) fn new(
        client: Option<(SocketAddr, SlotHandle)>,
        certificate: Option<&CertificateDer<'_>>,
    ) -> Identities {
        let certificate = certificate.and_then(ClientCertificate::parse);
        let (address, slot) = client.unzip();
        Identities {
            address,
            slot,
            certificate,
            verified: Mutex::default(),
            unverified: Mutex::default(),
        }
    }

    /// Returns the token in a call's `token` or `authorization` header. A cached token is shared
    /// instead of copied.
    pub(crate) fn token(&self, header: &[u8]) -> Option<Bytes> {
        let token = match header.split_at_checked("Bearer ".len()) {
            Some((scheme, token)) if scheme.eq_ignore_ascii_case(b"Bearer ") => token,
            _ => header,
        };
        // One byte beyond the limit keeps a longer token invalid and uncached.
        let bytes_max = if is_jwt(token) { JWT_BYTES_MAX } else { TOKEN_BYTES_MAX };
        let token = &token[..token.len().min(bytes_max + 1)];
        let verified = self.verified.lock();
        let cached =
            verified.iter().rev().filter_map(|(it, _)| it.as_ref()).find(|it| *it == token);
        // Treat an empty token as absent, because a client library without a token may still send
        // the header.
        (!token.is_empty()).then(|| cached.cloned().unwrap_or_else(|| self.share(token)))
    }

    /// Identifies the user of a call.
    pub(crate) async fn identify(
        &self,
        service: &Service,
        token: Option<&[u8]>,
    ) -> Result<Identity, AuthError> {
        if let Some(identity) = self.find(service, token) {
            return Ok(identity);
        }
        let claims = self.claims(token);
        // Box the future, so that this rare step does not enlarge the future of every call.
        let identity = Box::pin(Identity::verify(service, claims)).await?;
        if let Some(slot) = &self.slot {
            identity.upgrade_connection(service, slot)?;
        }
        if token.is_none_or(|token| token.len() <= TOKEN_BYTES_MAX) || identity.jwt().is_some() {
            self.insert(token, identity.clone());
        }
        Ok(identity)
    }

    /// Returns the credentials of a call with `token`.
    pub(crate) fn claims<'a>(&'a self, token: Option<&'a [u8]>) -> Claims<'a> {
        Claims { token, certificate: self.certificate.as_ref(), address: self.address }
    }

    /// Returns the cached identity for `token`, if it is still current.
    pub(crate) fn find(&self, service: &Service, token: Option<&[u8]>) -> Option<Identity> {
        let verified = self.verified.lock();
        let (_, identity) = verified.iter().rfind(|(other, _)| other.as_deref() == token)?;
        identity.is_current(service).then(|| identity.clone())
    }

    fn share(&self, token: &[u8]) -> Bytes {
        let mut last = self.unverified.lock();
        if *last != token {
            *last = Bytes::copy_from_slice(token);
        }
        last.clone()
    }

    fn insert(&self, token: Option<&[u8]>, identity: Identity) {
        let mut verified = self.verified.lock();
        verified.retain(|(other, _)| other.as_deref() != token);
        if verified.len() == USERS_MAX {
            verified.pop_front();
        }
        verified.push_back((token.map(Bytes::copy_from_slice), identity));
    }
}

//! Determines the user of a call from its token or from the connection's client certificate.

use std::sync::Arc;

use protocol::Error;
use service::{Credentials, Handle, Order, Service};
use tls::CertificateDer;

/// The user of a call. The calls of one connection share a [`Handle`] if their identities are equal.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Identity {
    Anonymous,
}

/// Identifies the user of a call. `certificate` has been verified by the TLS handshake.
pub(crate) fn identify(
    _token: Option<&[u8]>,
    _certificate: Option<&CertificateDer<'_>>,
) -> Identity {
    Identity::Anonymous
}

/// Opens a connection to the service with the permissions of `identity`.
pub(crate) async fn connect(service: &Arc<Service>, identity: &Identity) -> Result<Handle, Error> {
    match identity {
        Identity::Anonymous => service.connect(Credentials::default(), Order::Any).await,
    }
}

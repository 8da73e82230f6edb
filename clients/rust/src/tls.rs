//! The client's TLS configuration. No other module knows whether the build has TLS.

use std::path::PathBuf;

#[cfg(not(any(feature = "aws-lc-rs", feature = "ring")))]
pub(crate) use self::disabled::{Connector, Stream, load, refusal, wrap_stream};
#[cfg(any(feature = "aws-lc-rs", feature = "ring"))]
pub(crate) use self::enabled::{Connector, Stream, load, refusal, wrap_stream};
use crate::Error;

#[cfg(not(any(feature = "aws-lc-rs", feature = "ring")))]
mod disabled;
#[cfg(any(feature = "aws-lc-rs", feature = "ring"))]
mod enabled;

/// The TLS configuration of a client. TLS is off unless
/// [`ClientOptions::tls`](crate::ClientOptions::tls) is set.
///
/// All files are in PEM format. The client reloads changed files for new connections.
///
/// TLS needs the Cargo feature `aws-lc-rs`, which is the default, or `ring`. Without either, a
/// client with this configuration fails with [`Error::BadCertificate`].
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
    #[cfg_attr(
        not(any(feature = "aws-lc-rs", feature = "ring")),
        deprecated = "this build has no TLS; enable holdfast-client's feature `aws-lc-rs` or `ring`"
    )]
    pub fn new(cacert: impl Into<PathBuf>) -> Tls {
        Tls { cacert: cacert.into(), identity: None }
    }

    /// Adds a client certificate and its private key, for mutual TLS.
    #[must_use]
    pub fn with_identity(self, cert: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Tls {
        Tls { identity: Some((cert.into(), key.into())), ..self }
    }

    pub(crate) fn connector(&self) -> Result<Connector, Error> {
        load(&self.cacert, self.identity.clone())
            .map_err(|problem| Error::BadCertificate { problem })
    }
}

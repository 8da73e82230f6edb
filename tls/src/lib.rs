//! TLS 1.3 between clients, nodes and peers. Ports for other projects' clients also accept TLS 1.2.
//!
//! Certificates and keys are PEM files. They are reloaded when they change, so they can be renewed
//! without a restart. If a reload fails, the error is logged and the previous files remain in use.
//! Open connections are not affected, unless [`Revocations`] revoke their certificate.
//!
//! Session resumption is disabled: every connection performs a full handshake.

#![forbid(unsafe_code)]

mod connector;
mod credentials;
mod crl;
mod der;
mod files;
mod list_encoding;
mod list_files;
mod material;
mod pem;
mod port;
mod problem;
mod revocable;
mod revocations;
mod revoked;
mod revoked_file;
mod signature;
mod stamps;
mod stream;
mod trust;
mod verifier;
mod verify;
mod view;

use std::sync::Arc;

use rustls::SupportedProtocolVersion;
use rustls::crypto::CryptoProvider;
pub use rustls::pki_types::{CertificateDer, PrivateKeyDer};

pub use connector::Connector;
pub use credentials::Credentials;
pub use crl::{RevocationList, format_serial};
pub use files::{Bundle, FileError, IdentityFiles, Problem, Severity, certificates, private_key};
pub use list_files::RevocationFiles;
pub use port::{Arrival, Callers, Port};
pub use problem::refusal;
pub use revocable::Revocable;
pub use revocations::{RevocationStatus, Revocations};
#[doc(hidden)]
pub use revoked::format::fuzz_revoked_set;
pub use signature::is_issued_by;
pub use stamps::RELOAD_INTERVAL;
pub use stream::Stream;
pub use trust::is_for;
pub use verifier::ClientAuth;
pub use verify::{Role, verify_issued_client, verify_issued_server};

const VERSIONS: &[&SupportedProtocolVersion] = &[&rustls::version::TLS13];

#[cfg(feature = "aws-lc-rs")]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::aws_lc_rs::default_provider())
}

#[cfg(all(feature = "ring", not(feature = "aws-lc-rs")))]
#[allow(deprecated, reason = "the application chose ring, which has no post-quantum key exchange")]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

#[cfg(not(any(feature = "aws-lc-rs", feature = "ring")))]
fn provider() -> Arc<CryptoProvider> {
    Arc::clone(CryptoProvider::get_default().expect(
        "holdfast-tls needs its feature `aws-lc-rs` or `ring`, or `CryptoProvider::install_default`",
    ))
}

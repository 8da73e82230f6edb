//! The certificate verifiers that rustls calls during a handshake.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use crate::problem::Defect;
use crate::provider;
use crate::revocations::Revocations;
use crate::trust::{Purpose, Trust, verify_name};
use crate::view::{Position, View};

/// Whether a port requests a client certificate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ClientAuth {
    /// The port does not request a client certificate.
    Off,
    /// A client may omit its certificate, but a presented certificate must be valid.
    Optional,
    /// Every client must present a valid certificate.
    Required,
    /// Every client must present a valid certificate. A certificate that is marked for server use
    /// only is also accepted. Used for connections from peers.
    Peer,
}

/// Verifies the certificates of a port's clients.
#[derive(Debug)]
pub(crate) struct ClientVerifier {
    trust: Arc<Trust>,
    revocations: Option<Revocations>,
    auth: ClientAuth,
    /// The names of the trusted CAs, by which a client selects its certificate.
    subjects: Vec<DistinguishedName>,
}

/// Verifies the certificates of servers.
#[derive(Debug)]
pub(crate) struct ServerVerifier {
    pub(crate) trust: Arc<Trust>,
    pub(crate) revocations: Option<Revocations>,
    /// Determines whether the common name can stand in for subject alternative names.
    pub(crate) position: Position,
}

/// rustls's function that verifies a handshake signature in one TLS version.
type SignatureCheck = fn(
    &[u8],
    &CertificateDer<'_>,
    &DigitallySignedStruct,
    &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error>;

impl ClientVerifier {
    pub(crate) fn new(
        trust: Arc<Trust>,
        revocations: Option<Revocations>,
        auth: ClientAuth,
    ) -> ClientVerifier {
        ClientVerifier { subjects: trust.subjects(), trust, revocations, auth }
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn offer_client_auth(&self) -> bool {
        self.auth != ClientAuth::Off
    }

    fn client_auth_mandatory(&self) -> bool {
        matches!(self.auth, ClientAuth::Required | ClientAuth::Peer)
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verify = |purpose| self.trust.verify(leaf, Position::Leaf, intermediates, purpose, now);
        let chain = match verify(Purpose::Client) {
            // A node uses one certificate in both directions, and many CAs issue only for servers.
            Err(error) if self.auth == ClientAuth::Peer => {
                verify(Purpose::Server).or(Err(error))?
            }
            result => result?,
        };
        if let Some(revocations) = &self.revocations {
            revocations.check(&chain)?;
        }
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_possession(verify_tls12_signature, message, leaf, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_possession(verify_tls13_signature, message, leaf, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let chain = self.trust.verify(leaf, self.position, intermediates, Purpose::Server, now)?;
        if let Some(revocations) = &self.revocations {
            revocations.check(&chain)?;
        }
        verify_name(leaf, self.position, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_possession(verify_tls12_signature, message, leaf, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_possession(verify_tls13_signature, message, leaf, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}

/// Verifies that the remote side has signed the handshake with the private key of `leaf`.
fn verify_possession(
    check: SignatureCheck,
    message: &[u8],
    leaf: &CertificateDer<'_>,
    signature: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let view = View::new(leaf, Position::Leaf)?;
    match check(message, &view.der, signature, &provider().signature_verification_algorithms) {
        Err(Error::InvalidCertificate(CertificateError::BadSignature)) => {
            Err(Defect::KeyPossession.into())
        }
        result => result,
    }
}

//! A consistent snapshot of a certificate, its key and a CA file.
//!
//! Each file is read once, so the bytes that are verified are the bytes that are served.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use rustls::client::Resumption;
use rustls::pki_types::CertificateDer;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoClientAuth, NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore, ServerConfig};

use crate::files::{Bundle, FileError, IdentityFiles, Problem, file_error, private_key};
use crate::peers::PeerVerifier;
use crate::problem::describe;
use crate::self_signed::SelfSignedVerifier;
use crate::verify::{Chain, Role};
use crate::{VERSIONS, provider};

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

/// The TLS versions and application protocols that a port offers.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Dialect {
    /// TLS 1.3 without ALPN.
    #[default]
    Native,
    /// TLS 1.2 and 1.3, with HTTP/2 and HTTP/1.1 offered through ALPN.
    Http,
}

/// The certificate, key and CA files to load, and how to verify them.
#[derive(Debug)]
pub(crate) struct Sources {
    pub(crate) identity: Option<IdentityFiles>,
    pub(crate) ca: Option<PathBuf>,
    pub(crate) role: Role,
    /// Whether a reload accepts a certificate that fails verification.
    pub(crate) allows_invalid: bool,
}

/// The loaded certificate, key and CA roots, and the rustls configurations built from them.
pub(crate) struct Material {
    identity: Option<Arc<CertifiedKey>>,
    roots: Arc<RootCertStore>,
    /// The certificates of the CA file.
    trusted: Vec<CertificateDer<'static>>,
    /// The leaf certificate, followed by the intermediate certificates needed to verify it.
    pub(crate) path: Vec<CertificateDer<'static>>,
    pub(crate) problems: Vec<Problem>,
    client: OnceLock<Arc<ClientConfig>>,
    /// The lazily built server configurations, indexed by [`Dialect`] and [`ClientAuth`].
    servers: [[OnceLock<Arc<ServerConfig>>; 4]; 2],
}

impl Sources {
    pub(crate) fn files(&self) -> impl Iterator<Item = &PathBuf> {
        self.identity.iter().flat_map(|files| [&files.cert, &files.key]).chain(&self.ca)
    }

    /// Reads and verifies the certificate, key and CA files. Fails only if rustls cannot use them
    /// at all.
    pub(crate) fn load(&self) -> Result<Material, FileError> {
        let mut problems = Vec::new();
        let mut identity = None;
        if let Some(files) = &self.identity {
            let Bundle { certificates, ignored } = Bundle::read(&files.cert)?;
            problems.extend(ignored);
            let key = CertifiedKey::from_der(certificates, private_key(&files.key)?, &provider());
            identity = Some(Arc::new(key.map_err(|error| files.to_file_error(&error))?));
        }
        let (mut roots, mut trusted) = (RootCertStore::empty(), Vec::new());
        if let Some(ca) = &self.ca {
            let Bundle { certificates, ignored } = Bundle::read(ca)?;
            problems.extend(ignored);
            trusted.clone_from(&certificates);
            for (certificate, number) in certificates.into_iter().zip(1..) {
                let invalid =
                    |error| file_error(ca, format!("certificate {number} {}", describe(&error)));
                roots.add(certificate).map_err(invalid)?;
            }
        }
        let mut path = Vec::new();
        if let Some((files, key)) = self.identity.as_ref().zip(identity.as_ref()) {
            let chain = Chain::new(&key.cert, &roots);
            problems.extend(chain.problems(&self.role, &files.cert, self.ca.as_deref()));
            path = chain.into_path();
        }
        let (client, servers) = Default::default();
        Ok(Material { identity, roots: Arc::new(roots), trusted, path, problems, client, servers })
    }
}

impl Material {
    pub(crate) fn client_config(&self) -> Arc<ClientConfig> {
        Arc::clone(self.client.get_or_init(|| {
            let builder = ClientConfig::builder_with_provider(provider())
                .with_protocol_versions(VERSIONS)
                .expect("the provider supports TLS 1.3")
                .with_root_certificates(Arc::clone(&self.roots));
            let mut config = match self.resolver() {
                None => builder.with_no_client_auth(),
                Some(resolver) => builder.with_client_cert_resolver(resolver),
            };
            config.resumption = Resumption::disabled();
            Arc::new(config)
        }))
    }

    pub(crate) fn server_config(&self, dialect: Dialect, auth: ClientAuth) -> Arc<ServerConfig> {
        Arc::clone(self.servers[dialect as usize][auth as usize].get_or_init(|| {
            let (versions, protocols) = match dialect {
                Dialect::Native => (VERSIONS, Vec::new()),
                Dialect::Http => (rustls::ALL_VERSIONS, vec![b"h2".to_vec(), b"http/1.1".to_vec()]),
            };
            let mut verifier = self.verifier(auth);
            if dialect == Dialect::Http {
                let trusted = self.trusted.clone();
                verifier = Arc::new(SelfSignedVerifier { clients: verifier, trusted });
            }
            let mut config = ServerConfig::builder_with_provider(provider())
                .with_protocol_versions(versions)
                .expect("the provider supports TLS 1.2 and 1.3")
                .with_client_cert_verifier(verifier)
                .with_cert_resolver(self.resolver().expect("a port has a certificate"));
            // Disable session resumption, because a returning client's certificate may have
            // expired.
            config.session_storage = Arc::new(NoServerSessionStorage {});
            config.send_tls13_tickets = 0;
            config.alpn_protocols = protocols;
            Arc::new(config)
        }))
    }

    fn resolver(&self) -> Option<Arc<SingleCertAndKey>> {
        self.identity.clone().map(|key| Arc::new(SingleCertAndKey::from(key)))
    }

    fn verifier(&self, auth: ClientAuth) -> Arc<dyn ClientCertVerifier> {
        const HAS_ROOTS: &str = "a port that verifies clients has a CA file, which is not empty";
        let roots = Arc::clone(&self.roots);
        let builder = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), provider());
        match auth {
            ClientAuth::Off => Arc::new(NoClientAuth),
            ClientAuth::Optional => builder.allow_unauthenticated().build().expect(HAS_ROOTS),
            ClientAuth::Required => builder.build().expect(HAS_ROOTS),
            ClientAuth::Peer => {
                Arc::new(PeerVerifier::new(builder.build().expect(HAS_ROOTS), roots))
            }
        }
    }
}

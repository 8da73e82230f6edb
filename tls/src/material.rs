//! A consistent snapshot of a certificate, its key and a CA file.
//!
//! Each file is read once, so the bytes that are verified are the bytes that are served.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use rustls::client::Resumption;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::NoServerSessionStorage;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, Error, ServerConfig};

use crate::crl::Link;
use crate::files::{Bundle, FileError, IdentityFiles, Problem, file_error, private_key};
use crate::problem::describe;
use crate::revocations::Revocations;
use crate::trust::{Authority, Trust, check_key};
use crate::verifier::{ClientAuth, ClientVerifier, ServerVerifier};
use crate::verify::{Chain, Role};
use crate::view::{Position, View};
use crate::{VERSIONS, provider};

/// The kind of server that a client connects to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Remote {
    /// TLS 1.3 without ALPN.
    Native,
    /// TLS 1.2 and 1.3, with HTTP/2 offered through ALPN.
    Etcd,
    /// TLS 1.2 and 1.3. A certificate without alternative names is valid for its common name.
    ZooKeeper,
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
    /// Whether a reload accepts a certificate that fails verification, and a trusted certificate
    /// with CA:FALSE may issue others.
    pub(crate) allows_invalid: bool,
    pub(crate) revocations: Option<Revocations>,
}

/// The loaded certificate, key and CA roots, and the rustls configurations built from them.
pub(crate) struct Material {
    identity: Option<Arc<CertifiedKey>>,
    pub(crate) trust: Arc<Trust>,
    revocations: Option<Revocations>,
    /// `path` as revocation lists identify it. Empty if the CA file does not verify it.
    pub(crate) links: Vec<Link>,
    /// The leaf certificate, followed by the intermediate certificates needed to verify it.
    pub(crate) path: Vec<CertificateDer<'static>>,
    /// The CAs of the CA file above the end of `path`.
    pub(crate) authorities: Vec<Authority>,
    pub(crate) problems: Vec<Problem>,
    /// The lazily built client configurations, indexed by [`Remote`].
    clients: [OnceLock<Arc<ClientConfig>>; 3],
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
            let key = certified_key(certificates, private_key(&files.key)?);
            identity = Some(Arc::new(key.map_err(|error| files.to_file_error(&error))?));
        }
        let mut trust = Trust::empty();
        if let Some(ca) = &self.ca {
            let Bundle { certificates, ignored } = Bundle::read(ca)?;
            problems.extend(ignored);
            for (certificate, number) in certificates.into_iter().zip(1..) {
                let invalid =
                    |error| file_error(ca, format!("certificate {number} {}", describe(&error)));
                trust.add(certificate).map_err(invalid)?;
            }
        }
        if self.allows_invalid {
            trust.allow_any_issuer();
        }
        let (mut path, mut links) = (Vec::new(), Vec::new());
        if let Some((files, key)) = self.identity.as_ref().zip(identity.as_ref()) {
            let chain = Chain::new(&key.cert, &trust);
            problems.extend(chain.problems(&self.role, &files.cert, self.ca.as_deref()));
            path = chain.into_path();
            if self.revocations.is_some() {
                links = trust.links(&key.cert, UnixTime::now()).unwrap_or_default();
            }
        }
        let authorities = path.last().map_or_default(|last| trust.authorities_of(last));
        let (clients, servers) = Default::default();
        let (trust, revocations) = (Arc::new(trust), self.revocations.clone());
        Ok(Material {
            identity,
            trust,
            revocations,
            links,
            path,
            authorities,
            problems,
            clients,
            servers,
        })
    }
}

impl Material {
    pub(crate) fn client_config(&self, remote: Remote) -> Arc<ClientConfig> {
        Arc::clone(self.clients[remote as usize].get_or_init(|| {
            let (versions, protocols, position) = match remote {
                Remote::Native => (VERSIONS, Vec::new(), Position::Leaf),
                Remote::Etcd => (rustls::ALL_VERSIONS, vec![b"h2".to_vec()], Position::Leaf),
                Remote::ZooKeeper => {
                    (rustls::ALL_VERSIONS, Vec::new(), Position::LeafWithCommonName)
                }
            };
            let (trust, revocations) = (Arc::clone(&self.trust), self.revocations.clone());
            let verifier = ServerVerifier { trust, revocations, position };
            let builder = ClientConfig::builder_with_provider(provider())
                .with_protocol_versions(versions)
                .expect("the provider supports TLS 1.2 and 1.3")
                .dangerous()
                .with_custom_certificate_verifier(Arc::new(verifier));
            let mut config = match self.resolver() {
                None => builder.with_no_client_auth(),
                Some(resolver) => builder.with_client_cert_resolver(resolver),
            };
            config.resumption = Resumption::disabled();
            config.alpn_protocols = protocols;
            Arc::new(config)
        }))
    }

    pub(crate) fn server_config(&self, dialect: Dialect, auth: ClientAuth) -> Arc<ServerConfig> {
        Arc::clone(self.servers[dialect as usize][auth as usize].get_or_init(|| {
            let (versions, protocols) = match dialect {
                Dialect::Native => (VERSIONS, Vec::new()),
                Dialect::Http => (rustls::ALL_VERSIONS, vec![b"h2".to_vec(), b"http/1.1".to_vec()]),
            };
            let (trust, revocations) = (Arc::clone(&self.trust), self.revocations.clone());
            let verifier = Arc::new(ClientVerifier::new(trust, revocations, auth));
            let mut config = ServerConfig::builder_with_provider(provider())
                .with_protocol_versions(versions)
                .expect("the provider supports TLS 1.2 and 1.3")
                .with_client_cert_verifier(verifier)
                .with_cert_resolver(self.resolver().expect("a port has a certificate"));
            // Disable session resumption, because a returning client's certificate may have
            // expired or been revoked.
            config.session_storage = Arc::new(NoServerSessionStorage {});
            config.send_tls13_tickets = 0;
            config.alpn_protocols = protocols;
            Arc::new(config)
        }))
    }

    fn resolver(&self) -> Option<Arc<SingleCertAndKey>> {
        self.identity.clone().map(|key| Arc::new(SingleCertAndKey::from(key)))
    }
}

/// Pairs a chain with its private key. Fails if the key is unsupported or belongs to another
/// certificate.
fn certified_key(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<CertifiedKey, Error> {
    let leaf = View::new(&chain[0], Position::Leaf)?;
    check_key(&leaf.original)?;
    let matched = CertifiedKey::from_der(vec![leaf.der], key, &provider())?;
    Ok(CertifiedKey::new(chain, matched.key))
}

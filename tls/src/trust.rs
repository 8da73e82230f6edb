//! Decides whether a certificate chain is trusted, by the same rules on every port and in every
//! client.
//!
//! webpki builds the path, and checks signatures, validity periods, basic constraints, path
//! lengths, name constraints, extended key usages and critical extensions. It works on the
//! [views](crate::view) of the certificates, but verifies each signature over the original bytes.

use rustls::client::verify_server_name;
use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, ServerName,
    SignatureVerificationAlgorithm, TrustAnchor, UnixTime,
};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DistinguishedName, Error, ExtendedKeyPurpose, RootCertStore};
use webpki::{EndEntityCert, ExtendedKeyUsageValidator, KeyPurposeId, KeyPurposeIdIter};

use crate::crl::Link;
use crate::der::Fields;
use crate::problem::{Defect, RSA_BITS};
use crate::provider;
use crate::signature::is_issued_by;
use crate::view::{Position, View};

const ANY_USAGE: &[u8] = &[0x55, 0x1d, 37, 0];
const SERVER_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 1];
const CLIENT_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 2];

/// The certificates of one CA, each with its position in the CA file.
pub(crate) type Authority = Vec<(usize, CertificateDer<'static>)>;

/// The certificates of a CA file. Each is trusted as a leaf, and as an issuer unless it has CA:FALSE.
#[derive(Debug)]
pub(crate) struct Trust {
    roots: RootCertStore,
    /// The roots that may issue certificates.
    issuers: Vec<TrustAnchor<'static>>,
    certificates: Vec<CertificateDer<'static>>,
}

/// The side of a handshake that presents a certificate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Purpose {
    Client,
    Server,
}

/// Requires an extended key usage of each certificate that lists any. `None` requires nothing.
struct Usage(Option<Purpose>);

/// A signature algorithm that verifies the original bytes of a certificate in place of its view.
struct OverOriginal<'a> {
    algorithm: &'static dyn SignatureVerificationAlgorithm,
    views: &'a [View<'a>],
}

impl Trust {
    pub(crate) fn empty() -> Trust {
        Trust { roots: RootCertStore::empty(), issuers: Vec::new(), certificates: Vec::new() }
    }

    pub(crate) fn add(&mut self, certificate: CertificateDer<'static>) -> Result<(), Error> {
        self.roots.add(certificate.clone())?;
        if !View::new(&certificate, Position::Leaf).is_ok_and(|view| view.is_marked_as_leaf()) {
            self.issuers.extend(self.roots.roots.last().cloned());
        }
        self.certificates.push(certificate);
        Ok(())
    }

    /// Lets the certificates with CA:FALSE issue others too.
    pub(crate) fn allow_any_issuer(&mut self) {
        self.issuers.clone_from(&self.roots.roots);
    }

    /// Whether this has every certificate of `other`.
    pub(crate) fn includes(&self, other: &Trust) -> bool {
        other.certificates.iter().all(|it| self.certificates.contains(it))
    }

    pub(crate) fn subjects(&self) -> Vec<DistinguishedName> {
        self.roots.subjects()
    }

    /// The CAs above `certificate`, from its issuer to a root. Each has one certificate, or several
    /// if it was renewed with its key, and each certificate comes with its position in the CA file.
    pub(crate) fn authorities_of(&self, certificate: &CertificateDer<'_>) -> Vec<Authority> {
        let mut authorities: Vec<Authority> = Vec::new();
        let mut subjects = vec![certificate.clone().into_owned()];
        while !subjects.iter().any(|it| is_issued_by(it, it)) {
            let issuers = self.certificates.iter().enumerate().filter(|(position, ca)| {
                subjects.iter().any(|subject| is_issued_by(subject, ca))
                    && !authorities.iter().flatten().any(|(seen, _)| seen == position)
            });
            let issuers: Authority = issuers.map(|(position, ca)| (position, ca.clone())).collect();
            if issuers.is_empty() {
                break;
            }
            subjects = issuers.iter().map(|(_, ca)| ca.clone()).collect();
            authorities.push(issuers);
        }
        authorities
    }

    pub(crate) fn has_subject(&self, name: &[u8]) -> bool {
        self.roots.roots.iter().any(|root| *root.subject == *name)
    }

    /// Verifies that `leaf` is trusted for `purpose` at `now`, and returns the certificates that
    /// this trust depends on. The caller checks their revocation, the host name, and that the
    /// remote side holds the private key.
    pub(crate) fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        position: Position,
        intermediates: &[CertificateDer<'_>],
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<Vec<Link>, Error> {
        let view = View::new(leaf, position)?;
        check_key(&view.original)?;
        if self.certificates.iter().any(|trusted| trusted[..] == leaf[..]) {
            // A client with the key of a trusted CA could issue itself a certificate of any usage.
            let usage = Usage(Some(purpose).filter(|it| *it == Purpose::Server || !view.is_ca()));
            // webpki searches for an issuer only after the certificate has passed its own checks.
            return match verify_path(&[view], &[], usage, now) {
                Err(webpki::Error::UnknownIssuer) | Ok(_) => Ok(self.ancestry(leaf)),
                Err(error) => Err(convert(error, purpose)),
            };
        }
        // Like webpki, skip a malformed certificate, because the path may not need it.
        let issuers = intermediates.iter().flat_map(|it| View::new(it, Position::Intermediate));
        let views: Vec<_> = [view].into_iter().chain(issuers).collect();
        let path = verify_path(&views, &self.issuers, Usage(Some(purpose)), now);
        let (mut links, anchor_key) = path.map_err(|error| {
            let is_signature = error == webpki::Error::InvalidSignatureForPublicKey;
            match is_signature.then(|| self.unsupported_issuer_bits(&views)).flatten() {
                Some(bits) => Defect::IssuerKeySize(bits).into(),
                None => convert(error, purpose),
            }
        })?;
        // The path ends at the first trusted CA, which may be a revoked intermediate.
        for ca in &self.certificates {
            if Fields::of(ca).is_some_and(|it| it.public_key == anchor_key && !it.is_self_issued())
            {
                links.extend(self.ancestry(ca));
            }
        }
        Ok(links)
    }

    /// Like [`Trust::verify`], for either purpose. `chain` starts with the leaf.
    pub(crate) fn links(
        &self,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<Vec<Link>, Error> {
        let verify = |purpose| self.verify(&chain[0], Position::Leaf, &chain[1..], purpose, now);
        verify(Purpose::Client).or_else(|_| verify(Purpose::Server))
    }

    /// Follows the issuers of a trusted certificate through the CA file. Omits the root, whose
    /// serial number may equal that of a certificate that it issued.
    fn ancestry(&self, trusted: &CertificateDer<'_>) -> Vec<Link> {
        let (mut links, mut current) = (Vec::new(), trusted);
        // The limit ends a cycle of CAs that have signed each other.
        while links.len() < self.certificates.len()
            && let Some(ca) = self.certificates.iter().find(|ca| is_issued_by(current, ca))
            && let Some((subject, issuer)) = Fields::of(current).zip(Fields::of(ca))
        {
            links.push(Link::new(&subject, issuer.public_key));
            if issuer.is_self_issued() {
                break;
            }
            current = ca;
        }
        links
    }

    /// Returns the key size of an issuer of `chain` whose RSA key is unsupported. The signature
    /// check reports such a key like a forged signature.
    fn unsupported_issuer_bits(&self, chain: &[View<'_>]) -> Option<usize> {
        let trusted: Vec<_> = self.certificates.iter().filter_map(|it| Fields::of(it)).collect();
        let mut all = chain.iter().map(|view| &view.original).chain(&trusted);
        all.find_map(|issuer| {
            let bits = issuer.rsa_bits().filter(|bits| !RSA_BITS.contains(bits))?;
            chain.iter().any(|view| view.original.issuer == issuer.subject).then_some(bits)
        })
    }
}

/// Returns whether a certificate is valid for `host`, a DNS name or an IP address.
pub fn is_for(certificate: &CertificateDer<'_>, host: &str) -> bool {
    ServerName::try_from(host)
        .is_ok_and(|name| verify_name(certificate, Position::Leaf, &name).is_ok())
}

pub(crate) fn verify_name(
    leaf: &CertificateDer<'_>,
    position: Position,
    name: &ServerName<'_>,
) -> Result<(), Error> {
    verify_server_name(&ParsedCertificate::try_from(&View::new(leaf, position)?.der)?, name)
}

/// Fails if the certificate has an RSA key of an unsupported size.
pub(crate) fn check_key(certificate: &Fields<'_>) -> Result<(), Error> {
    match certificate.rsa_bits() {
        Some(bits) if !RSA_BITS.contains(&bits) => Err(Defect::KeySize(bits).into()),
        _ => Ok(()),
    }
}

/// Finds and verifies a path from the first of `views`, through the others, to one of `roots`.
/// Returns the certificates of the path, and the public key of the root.
fn verify_path(
    views: &[View<'_>],
    roots: &[TrustAnchor<'_>],
    usage: Usage,
    now: UnixTime,
) -> Result<(Vec<Link>, Vec<u8>), webpki::Error> {
    let supported = provider().signature_verification_algorithms.all.iter();
    let wrapped: Vec<_> = supported.map(|&algorithm| OverOriginal { algorithm, views }).collect();
    let algorithms: Vec<_> =
        wrapped.iter().map(|it| it as &dyn SignatureVerificationAlgorithm).collect();
    let issuers: Vec<_> = views[1..].iter().map(|it| CertificateDer::from(&it.der[..])).collect();
    let leaf = EndEntityCert::try_from(&views[0].der)?;
    let path = leaf.verify_for_usage(&algorithms, roots, &issuers, now, usage, None, None)?;
    let (mut links, mut subject) = (Vec::new(), &views[0].original);
    for issuer in path.intermediate_certificates() {
        let view = views.iter().find(|view| view.der[..] == issuer.der()[..]);
        let issuer = &view.ok_or(webpki::Error::UnknownIssuer)?.original;
        links.push(Link::new(subject, issuer.public_key));
        subject = issuer;
    }
    let anchor_key = path.anchor().subject_public_key_info.to_vec();
    links.push(Link::new(subject, &anchor_key));
    Ok((links, anchor_key))
}

/// Converts webpki's error to the one for which rustls sends the matching alert.
#[expect(clippy::wildcard_enum_match_arm, reason = "the other errors share one alert")]
fn convert(error: webpki::Error, purpose: Purpose) -> Error {
    use webpki::Error as Pki;
    Error::InvalidCertificate(match error {
        Pki::BadDer | Pki::BadDerTime | Pki::TrailingData(_) => CertificateError::BadEncoding,
        Pki::CertNotValidYet { time, not_before } => {
            CertificateError::NotValidYetContext { time, not_before }
        }
        Pki::CertExpired { time, not_after } => {
            CertificateError::ExpiredContext { time, not_after }
        }
        Pki::InvalidCertValidity => CertificateError::Expired,
        Pki::UnknownIssuer => CertificateError::UnknownIssuer,
        Pki::InvalidSignatureForPublicKey => CertificateError::BadSignature,
        Pki::UnsupportedSignatureAlgorithmForPublicKeyContext(context) => {
            CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext {
                signature_algorithm_id: context.signature_algorithm_id,
                public_key_algorithm_id: context.public_key_algorithm_id,
            }
        }
        Pki::RequiredEkuNotFoundContext(_) => CertificateError::InvalidPurposeContext {
            required: match purpose {
                Purpose::Client => ExtendedKeyPurpose::ClientAuth,
                Purpose::Server => ExtendedKeyPurpose::ServerAuth,
            },
            presented: Vec::new(),
        },
        Pki::UnsupportedSignatureAlgorithmContext(_) => return Defect::SignatureAlgorithm.into(),
        Pki::EndEntityUsedAsCa => return Defect::IssuerIsNoCa.into(),
        Pki::PathLenConstraintViolated => return Defect::PathLength.into(),
        Pki::NameConstraintViolation => return Defect::NameConstraints.into(),
        Pki::UnsupportedCriticalExtension => return Defect::CriticalExtension.into(),
        error => return Defect::Other(error).into(),
    })
}

impl ExtendedKeyUsageValidator for Usage {
    fn validate(&self, listed: KeyPurposeIdIter<'_, '_>) -> Result<(), webpki::Error> {
        let (id, required) = match self.0 {
            None => return Ok(()),
            Some(Purpose::Client) => (CLIENT_AUTH, webpki::KeyUsage::client_auth()),
            Some(Purpose::Server) => (SERVER_AUTH, webpki::KeyUsage::server_auth()),
        };
        let listed: Vec<_> = listed.collect::<Result<_, _>>()?;
        let is_listed = |id| listed.contains(&KeyPurposeId::new(id));
        if listed.is_empty() || is_listed(id) || is_listed(ANY_USAGE) {
            return Ok(());
        }
        let context = webpki::RequiredEkuNotFoundContext { required, present: Vec::new() };
        Err(webpki::Error::RequiredEkuNotFoundContext(context))
    }
}

impl SignatureVerificationAlgorithm for OverOriginal<'_> {
    fn verify_signature(
        &self,
        public_key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let signed = self.views.iter().find_map(|view| view.signed_bytes_of(message));
        self.algorithm.verify_signature(public_key, signed.ok_or(InvalidSignature)?, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}

impl std::fmt::Debug for OverOriginal<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.algorithm.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::{
        BasicConstraints, CertificateParams, CustomExtension, DnType, IsCa, Issuer, KeyPair,
        SigningKey, date_time_ymd,
    };

    use super::*;
    use crate::der::{BIT_STRING, SEQUENCE, element};

    /// Returns the parameters of a CA certificate with a critical policy, valid during `years`.
    fn params(name: &str, years: std::ops::Range<i32>) -> CertificateParams {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.not_before = date_time_ymd(years.start, 1, 1);
        params.not_after = date_time_ymd(years.end, 1, 1);
        let policies = vec![0x30, 6, 0x30, 4, 6, 2, 0x2a, 3];
        let mut policies = CustomExtension::from_oid_content(&[2, 5, 29, 32], policies);
        policies.set_criticality(true);
        params.custom_extensions.push(policies);
        params
    }

    /// Returns a trusted root, an intermediate that is valid from 2000 to 2040, and two leaves of
    /// that intermediate: one with CA:TRUE and one of version 1, both valid during `years`.
    fn chain(
        years: std::ops::Range<i32>,
    ) -> (Trust, CertificateDer<'static>, [CertificateDer<'static>; 2]) {
        let [root_key, key, leaf_key] = [(); 3].map(|()| KeyPair::generate().unwrap());
        let (root, issuing) = (params("root", 1990..2100), params("issuing", 2000..2040));
        let mut trust = Trust::empty();
        trust.add(root.self_signed(&root_key).unwrap().into()).unwrap();
        let intermediate = issuing.signed_by(&key, &Issuer::new(root, root_key)).unwrap();
        let leaf = params("leaf", years).signed_by(&leaf_key, &Issuer::new(issuing, &key)).unwrap();
        let fields = Fields::of(leaf.der()).unwrap();
        let signed = element(SEQUENCE, &[fields.body]);
        let algorithm = element(SEQUENCE, &[fields.signature_algorithm]);
        let signature = element(BIT_STRING, &[&[0], &key.sign(&signed).unwrap()]);
        let version_1 = element(SEQUENCE, &[&signed, &algorithm, &signature]);
        (trust, intermediate.into(), [leaf.into(), version_1.into()])
    }

    fn verify(trust: &Trust, leaf: &[u8], issuer: &[u8], year: i32) -> Result<(), Error> {
        let seconds = date_time_ymd(year, 6, 1).unix_timestamp().cast_unsigned();
        let now = UnixTime::since_unix_epoch(Duration::from_secs(seconds));
        trust.verify(&leaf.into(), Position::Leaf, &[issuer.into()], Purpose::Client, now).map(drop)
    }

    #[test]
    fn validity_periods_apply_to_leaves_intermediates_and_trusted_leaves() {
        let valid_years = |trust: &Trust, leaf: &[u8], issuer: &[u8]| {
            let years: Vec<_> =
                (1990..2060).filter(|year| verify(trust, leaf, issuer, *year).is_ok()).collect();
            years[0]..years[years.len() - 1] + 1
        };
        for (years, expected) in [(2010..2020, 2010..2020), (1995..2050, 2000..2040)] {
            let (trust, issuer, leaves) = chain(years.clone());
            for leaf in leaves {
                assert_eq!(valid_years(&trust, &leaf, &issuer), expected);
                let mut itself = Trust::empty();
                itself.add(leaf.clone()).unwrap();
                assert_eq!(valid_years(&itself, &leaf, &issuer), years);
            }
        }
    }

    /// The signature must also cover the bytes that a view omits.
    #[test]
    fn change_of_any_byte_invalidates_the_chain() {
        let (trust, issuer, leaves) = chain(2010..2020);
        for leaf in leaves {
            verify(&trust, &leaf, &issuer, 2015).unwrap();
            for (at, bit) in (0..leaf.len() + issuer.len()).flat_map(|at| [(at, 1), (at, 0x80)]) {
                let mut both = [&leaf[..], &issuer[..]].concat();
                both[at] ^= bit;
                let (leaf, issuer) = both.split_at(leaf.len());
                assert!(verify(&trust, leaf, issuer, 2015).is_err(), "byte {at}");
            }
            let view = View::new(&leaf, Position::Leaf).unwrap();
            assert!(verify(&trust, &view.der, &issuer, 2015).is_err(), "no CA signed the view");
        }
    }
}

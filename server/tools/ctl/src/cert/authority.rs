//! Loads the signing CA from `ca.crt` and `ca.key`, validates it, and signs certificates and
//! revocation lists.

use std::path::Path;

use base64ct::{Base64, Encoding};
use rcgen::{
    CertificateParams, CertificateRevocationListParams, Issuer, KeyIdMethod, KeyPair,
    PublicKeyData, SigningKey,
};
use support::clock::Clock;
use tls::{CertificateDer, FileError};
use x509_parser::extensions::ParsedExtension;
use x509_parser::pem::parse_x509_pem;
use x509_parser::prelude::{CertificateRevocationList, FromDer, X509Certificate, X509Version};

use crate::outcome::Failure;

const SEQUENCE: u8 = 0x30;
const BIT_STRING: u8 = 0x03;

/// A CA certificate and its private key.
pub(super) struct Authority {
    pub(super) certificate: CertificateDer<'static>,
    key: KeyPair,
}

impl Authority {
    pub(super) fn new(certificate: CertificateDer<'static>, key: KeyPair) -> Authority {
        Authority { certificate, key }
    }

    /// Parses the first certificate and the key. Returns `None` if either is malformed.
    pub(super) fn from_pem(certificate: &str, key: &str) -> Option<Authority> {
        let (_, section) = parse_x509_pem(certificate.as_bytes()).ok()?;
        parse(&section.contents)?;
        Some(Authority::new(section.contents.into(), KeyPair::from_pem(key).ok()?))
    }

    /// Reads `ca.crt` and `ca.key`. If `ca.crt` holds several certificates, as during a CA
    /// rotation, the one that matches the key is used.
    pub(super) fn read(dir: &Path) -> Result<Authority, Failure> {
        let unreadable = |error: FileError| {
            Failure::failed(error.to_string()).hint(
                "create a CA with `holdfast cert ca`, or pass the directory of an existing \
                     CA with --dir",
            )
        };
        let (cert_file, key_file) = (dir.join("ca.crt"), dir.join("ca.key"));
        let certificates = tls::certificates(&cert_file).map_err(unreadable)?;
        let key = tls::private_key(&key_file).map_err(unreadable)?;
        let key = KeyPair::try_from(&key).map_err(|_| {
            Failure::failed(format!("{}: unsupported private key", key_file.display())).hint(
                "use RSA with at least 2048 bits, ECDSA with P-256, P-384 or P-521, or Ed25519",
            )
        })?;
        let now = Clock::start().wall_s();
        let rank = |certificate: &X509Certificate<'_>| {
            let (begins, ends) = validity(certificate);
            (has_key(certificate, &key), (begins..=ends).contains(&now), ends)
        };
        let best = certificates.into_iter().filter_map(|der| Some((rank(&parse(&der)?), der)));
        let Some((_, certificate)) = best.max_by_key(|(rank, _)| *rank) else {
            let path = cert_file.display();
            return Err(Failure::failed(format!("{path}: the certificate is malformed")));
        };
        Ok(Authority::new(certificate, key))
    }

    /// When the CA certificate expires, in seconds since the Unix epoch.
    pub(super) fn ends(&self) -> i64 {
        validity(&self.parsed()).1
    }

    /// Checks this CA for a defect that makes clients reject all certificates that it signs.
    /// Returns a description of the defect, or `None`. rustls ignores the dates and the extensions
    /// of a trusted certificate, but OpenSSL does not.
    pub(super) fn defect(&self) -> Option<&'static str> {
        let (certificate, now) = (self.parsed(), Clock::start().wall_s());
        let (begins, ends) = validity(&certificate);
        let usage = certificate.key_usage().ok().flatten();
        if !has_key(&certificate, &self.key) {
            Some("ca.key is not the key of any certificate in ca.crt")
        } else if now > ends {
            Some("the CA certificate in ca.crt has expired")
        } else if now < begins {
            Some("the CA certificate in ca.crt is not valid yet; check the clock")
        } else if certificate.version() != X509Version::V1 && !certificate.is_ca() {
            Some("the certificate in ca.crt is not a CA certificate: it lacks CA:TRUE")
        } else if usage.is_some_and(|usage| !usage.value.key_cert_sign()) {
            Some("the CA certificate in ca.crt lacks the key usage keyCertSign")
        } else {
            None
        }
    }

    /// Signs a certificate for `key`.
    pub(super) fn sign(
        &self,
        params: &CertificateParams,
        key: &KeyPair,
    ) -> Result<CertificateDer<'static>, rcgen::Error> {
        let draft = params.signed_by(key, &self.placeholder())?;
        let parsed = parse(draft.der()).ok_or(rcgen::Error::CouldNotParseCertificate)?;
        let (signed, issuer) = (parsed.tbs_certificate.as_ref(), parsed.issuer().as_raw());
        self.sign_draft(draft.der(), signed, issuer).map(CertificateDer::from)
    }

    /// Signs a revocation list, and returns it as DER.
    pub(super) fn sign_list(
        &self,
        params: &CertificateRevocationListParams,
    ) -> Result<Vec<u8>, rcgen::Error> {
        let draft = params.signed_by(&self.placeholder())?;
        let (_, parsed) = CertificateRevocationList::from_der(draft.der())
            .map_err(|_| rcgen::Error::CouldNotParseCertificate)?;
        self.sign_draft(draft.der(), parsed.tbs_cert_list.as_ref(), parsed.issuer().as_raw())
    }

    /// How the certificates and lists of this CA refer to its key.
    pub(super) fn key_identifier(&self) -> KeyIdMethod {
        for extension in self.parsed().extensions() {
            if let ParsedExtension::SubjectKeyIdentifier(id) = extension.parsed_extension() {
                return KeyIdMethod::PreSpecified(id.0.to_vec());
            }
        }
        KeyIdMethod::Sha256
    }

    /// The issuer of drafts, which has the CA's key but not its name.
    fn placeholder(&self) -> Issuer<'static, &KeyPair> {
        let mut params = CertificateParams::default();
        params.key_identifier_method = self.key_identifier();
        Issuer::new(params, &self.key)
    }

    /// Replaces the issuer of a draft with the CA's subject, and signs the result again. `signed`
    /// is a slice of `draft`, and `issuer` a slice of `signed`.
    ///
    /// Verifiers compare the issuer with the CA's subject byte by byte, and rcgen cannot represent
    /// a name with a repeated attribute such as `DC=com, DC=example`.
    fn sign_draft(
        &self,
        draft: &[u8],
        signed: &[u8],
        issuer: &[u8],
    ) -> Result<Vec<u8>, rcgen::Error> {
        let ca = self.parsed();
        let (fields, _) = split_element(signed);
        let at = issuer.as_ptr().addr() - fields.as_ptr().addr();
        let fields = [&fields[..at], ca.subject().as_raw(), &fields[at + issuer.len()..]];
        let tbs = element(SEQUENCE, &fields);
        let (algorithm, _) = split_element(&split_element(draft).0[signed.len()..]);
        let signature = element(BIT_STRING, &[&[0], &self.key.sign(&tbs)?]);
        Ok(element(SEQUENCE, &[&tbs, &element(SEQUENCE, &[algorithm]), &signature]))
    }

    fn parsed(&self) -> X509Certificate<'_> {
        parse(&self.certificate).expect("the certificate was validated when it was read")
    }
}

/// Encodes a PEM section.
pub(super) fn pem(label: &str, der: &[u8]) -> String {
    let lines: Vec<String> = der.chunks(48).map(Base64::encode_string).collect();
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", lines.join("\n"))
}

pub(super) fn parse(der: &[u8]) -> Option<X509Certificate<'_>> {
    X509Certificate::from_der(der).ok().map(|(_, certificate)| certificate)
}

fn validity(certificate: &X509Certificate<'_>) -> (i64, i64) {
    (certificate.validity().not_before.timestamp(), certificate.validity().not_after.timestamp())
}

fn has_key(certificate: &X509Certificate<'_>, key: &KeyPair) -> bool {
    *certificate.public_key().subject_public_key.data == *key.der_bytes()
}

/// Splits well-formed DER after its first element. Returns that element's contents, without tag and
/// length, and the remaining bytes.
fn split_element(der: &[u8]) -> (&[u8], &[u8]) {
    let (first, rest) = (usize::from(der[1]), &der[2..]);
    if first < 0x80 {
        return rest.split_at(first);
    }
    let (digits, rest) = rest.split_at(first - 0x80);
    rest.split_at(digits.iter().fold(0, |length, digit| length << 8 | usize::from(*digit)))
}

/// Encodes a DER element whose contents are the concatenation of `parts`.
fn element(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let contents = parts.concat();
    let digits = contents.len().to_le_bytes().into_iter().rev().skip_while(|digit| *digit == 0);
    let digits: Vec<u8> = digits.collect();
    let length = match digits[..] {
        [short @ ..0x80] => vec![short],
        [] => vec![0],
        _ => [
            &[0x80 | u8::try_from(digits.len()).expect("a length has at most 8 bytes")],
            &digits[..],
        ]
        .concat(),
    };
    [vec![tag], length, contents].concat()
}

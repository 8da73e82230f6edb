//! The public keys that verify JWTs, from a PEM file or a JSON Web Key Set (JWKS).
//!
//! | key | algorithms |
//! | --- | --- |
//! | RSA, 2048 to 8192 bits | RS256, RS384, RS512, PS256, PS384 and PS512; only `alg` if a JWK has it |
//! | P-256 | ES256 |
//! | P-384 | ES384 |
//! | Ed25519 | `EdDSA` |

use std::sync::Arc;

use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED, ECDSA_P384_SHA384_FIXED, ParsedPublicKey};
use data_encoding::{BASE64, BASE64URL_NOPAD};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey};
use serde_json::Value;
use x509_parser::oid_registry::{
    OID_KEY_TYPE_EC_PUBLIC_KEY, OID_PKCS1_RSAENCRYPTION, OID_SIG_ED25519,
};
use x509_parser::prelude::{FromDer, SubjectPublicKeyInfo, X509Certificate};
use x509_parser::public_key::RSAPublicKey;

use super::token::Token;

/// The most keys in a file. A token without a key ID is checked against each key of its type.
const KEYS_MAX: usize = 64;

const UNSUPPORTED: &str = "the key is invalid or unsupported: use RSA with 2048 to 8192 bits, \
    ECDSA with P-256 or P-384, or Ed25519";
const SECRET: &str = "expected a public key, but found a private key or a shared secret; \
    `openssl pkey -in FILE -pubout` prints the public key";
const MALFORMED: &str = "the key or certificate is malformed";

/// The contents of a key file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeySet {
    keys: Vec<Key>,
    skipped: Vec<KeyError>,
}

/// Why a key file is invalid. The message never quotes the file, which may hold a secret.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum KeyError {
    /// A PEM section is invalid.
    #[error("line {0}: {1}")]
    Section(usize, &'static str),
    /// A key of a JWKS, counted from 1, is unusable.
    #[error("key {0}: {1}")]
    Jwk(usize, &'static str),
    /// The file starts like JSON, but is not valid JSON.
    #[error("line {0}: the JWKS is not valid JSON")]
    Json(usize),
    /// The file has no key for signatures.
    #[error(
        "no usable key found; expected PEM public keys or certificates, or a JWKS with a list \
         `keys` of RSA, P-256, P-384 or Ed25519 signing keys"
    )]
    NoKey,
    /// The file has too many keys.
    #[error("the file has {0} keys, and the limit is {KEYS_MAX}")]
    TooMany(usize),
}

/// One public key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Key {
    id: Option<Arc<str>>,
    /// The only algorithm that the key permits, if the file states one.
    algorithm: Option<Algorithm>,
    material: Arc<Material>,
}

#[derive(PartialEq, Eq, Debug)]
enum Material {
    Rsa { modulus: Vec<u8>, exponent: Vec<u8> },
    P256(Vec<u8>),
    P384(Vec<u8>),
    Ed25519(Vec<u8>),
}

impl KeySet {
    /// Parses a PEM file or a JWKS. Only a JWKS with an empty list yields no key.
    pub fn parse(file: &[u8]) -> Result<KeySet, KeyError> {
        let text = String::from_utf8_lossy(file);
        let text = text.trim_start_matches('\u{feff}');
        let set = if text.trim_start().starts_with('{') {
            parse_jwks(text)?
        } else {
            KeySet { keys: parse_pem(text)?, skipped: Vec::new() }
        };
        if set.keys.len() > KEYS_MAX { Err(KeyError::TooMany(set.keys.len())) } else { Ok(set) }
    }

    /// The keys of a JWKS that cannot verify tokens, each with the reason.
    pub fn skipped(&self) -> &[KeyError] {
        &self.skipped
    }

    pub(super) fn into_keys(self) -> Vec<Key> {
        self.keys
    }
}

impl Key {
    /// Returns whether the token's key ID and algorithm fit this key.
    pub(super) fn may_have_signed(&self, token: &Token<'_>) -> bool {
        let ids = self.id.as_deref().zip(token.key_id.as_deref());
        self.permits(token.algorithm) && ids.is_none_or(|(own, stated)| own == stated)
    }

    /// Verifies the signature. Requires: the key [may have signed](Key::may_have_signed) the token.
    pub(super) fn has_signed(&self, token: &Token<'_>) -> bool {
        let key = match &*self.material {
            Material::Rsa { modulus, exponent } => {
                DecodingKey::from_rsa_raw_components(modulus, exponent)
            }
            Material::P256(point) | Material::P384(point) => DecodingKey::from_ec_der(point),
            Material::Ed25519(point) => DecodingKey::from_ed_der(point),
        };
        let message = token.message.as_bytes();
        jsonwebtoken::crypto::verify(token.signature, message, &key, token.algorithm)
            .unwrap_or(false)
    }

    /// Returns whether this key verifies what `other` has verified with `algorithm`.
    pub(super) fn replaces(&self, other: &Key, algorithm: Algorithm) -> bool {
        self.material == other.material && self.permits(algorithm)
    }

    fn permits(&self, algorithm: Algorithm) -> bool {
        self.material.permits(algorithm) && self.algorithm.is_none_or(|only| only == algorithm)
    }
}

impl Material {
    fn rsa(modulus: &[u8], exponent: &[u8]) -> Result<Material, &'static str> {
        let unpadded = |number: &[u8]| -> Vec<u8> {
            number.iter().copied().skip_while(|byte| *byte == 0).collect()
        };
        let (modulus, exponent) = (unpadded(modulus), unpadded(exponent));
        let bits = modulus.first().map_or(0, |it| modulus.len() * 8 - it.leading_zeros() as usize);
        let is_odd = exponent.last().is_some_and(|byte| byte % 2 == 1);
        if (2_048..=8_192).contains(&bits) && is_odd && exponent != [1] && exponent.len() <= 4 {
            Ok(Material::Rsa { modulus, exponent })
        } else {
            Err(UNSUPPORTED)
        }
    }

    fn from_pkcs1(der: &[u8]) -> Result<Material, &'static str> {
        let (_, key) = RSAPublicKey::from_der(der).map_err(|_| MALFORMED)?;
        Material::rsa(key.modulus, key.exponent)
    }

    /// Finds the curve on which `point` lies.
    fn ecdsa(point: &[u8]) -> Result<Material, &'static str> {
        if ParsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, point).is_ok() {
            Ok(Material::P256(point.to_vec()))
        } else if ParsedPublicKey::new(&ECDSA_P384_SHA384_FIXED, point).is_ok() {
            Ok(Material::P384(point.to_vec()))
        } else {
            Err(UNSUPPORTED)
        }
    }

    fn ed25519(point: &[u8]) -> Result<Material, &'static str> {
        if point.len() == 32 { Ok(Material::Ed25519(point.to_vec())) } else { Err(UNSUPPORTED) }
    }

    fn from_key_info(info: &SubjectPublicKeyInfo<'_>) -> Result<Material, &'static str> {
        let (kind, key) = (&info.algorithm.algorithm, &info.subject_public_key.data);
        if *kind == OID_PKCS1_RSAENCRYPTION {
            Material::from_pkcs1(key)
        } else if *kind == OID_KEY_TYPE_EC_PUBLIC_KEY {
            Material::ecdsa(key)
        } else if *kind == OID_SIG_ED25519 {
            Material::ed25519(key)
        } else {
            Err(UNSUPPORTED)
        }
    }

    fn permits(&self, algorithm: Algorithm) -> bool {
        match self {
            Material::Rsa { .. } => algorithm.family() == AlgorithmFamily::Rsa,
            Material::P256(_) => algorithm == Algorithm::ES256,
            Material::P384(_) => algorithm == Algorithm::ES384,
            Material::Ed25519(_) => algorithm == Algorithm::EdDSA,
        }
    }
}

/// Parses the sections of a PEM file. Text outside the sections is ignored, and so is a section
/// that is commented out with `#`.
fn parse_pem(text: &str) -> Result<Vec<Key>, KeyError> {
    let (mut keys, mut lines) = (Vec::new(), (1..).zip(text.lines().map(str::trim)));
    while let Some((number, line)) = lines.next() {
        if line.starts_with('#') || !line.contains("-----BEGIN") && !line.contains("-----END") {
            continue;
        }
        let invalid = |problem| KeyError::Section(number, problem);
        let label = line.strip_prefix("-----BEGIN ").and_then(|it| it.strip_suffix("-----"));
        let label = label.ok_or(invalid("expected a line such as `-----BEGIN PUBLIC KEY-----`"))?;
        let (end, mut body) = (format!("-----END {label}-----"), String::new());
        loop {
            match lines.next() {
                Some((_, line)) if line == end => break,
                Some((_, line)) if !line.starts_with("-----") => body.push_str(line),
                _ => return Err(invalid("the section does not end with its own END line")),
            }
        }
        let material = Arc::new(parse_section(label, &body).map_err(invalid)?);
        keys.push(Key { id: None, algorithm: None, material });
    }
    if keys.is_empty() { Err(KeyError::NoKey) } else { Ok(keys) }
}

fn parse_section(label: &str, body: &str) -> Result<Material, &'static str> {
    let der = || BASE64.decode(body.as_bytes()).map_err(|_| "the section is not valid base64");
    match label {
        "PUBLIC KEY" => {
            let der = der()?;
            let (_, info) = SubjectPublicKeyInfo::from_der(&der).map_err(|_| MALFORMED)?;
            Material::from_key_info(&info)
        }
        "CERTIFICATE" => {
            let der = der()?;
            let (_, certificate) = X509Certificate::from_der(&der).map_err(|_| MALFORMED)?;
            Material::from_key_info(certificate.public_key())
        }
        "RSA PUBLIC KEY" => Material::from_pkcs1(&der()?),
        _ if label.ends_with("PRIVATE KEY") => Err(SECRET),
        _ => Err("expected a PUBLIC KEY, RSA PUBLIC KEY or CERTIFICATE section"),
    }
}

/// Parses a JWKS. An issuer publishes all its keys in one set, so the unusable ones are skipped (RFC
/// 7517, section 5). A secret is an error, because the operator has installed the wrong file.
fn parse_jwks(text: &str) -> Result<KeySet, KeyError> {
    let set: Value = serde_json::from_str(text).map_err(|error| KeyError::Json(error.line()))?;
    let listed = set["keys"].as_array().ok_or(KeyError::NoKey)?;
    let (mut keys, mut skipped) = (Vec::new(), Vec::new());
    for (number, jwk) in (1..).zip(listed) {
        if jwk["kty"] == "oct" || jwk.get("d").is_some() {
            return Err(KeyError::Jwk(number, SECRET));
        }
        match parse_jwk(jwk) {
            Ok(key) => keys.push(key),
            Err(problem) => skipped.push(KeyError::Jwk(number, problem)),
        }
    }
    match skipped.first() {
        Some(first) if keys.is_empty() => Err(first.clone()),
        Some(_) | None => Ok(KeySet { keys, skipped }),
    }
}

fn parse_jwk(jwk: &Value) -> Result<Key, &'static str> {
    let text = |name: &str| jwk[name].as_str();
    let bytes = |name: &str| {
        let encoded = text(name).map(|it| it.trim_end_matches('=').as_bytes());
        let decoded = encoded.and_then(|it| BASE64URL_NOPAD.decode(it).ok());
        decoded.ok_or("one of `n`, `e`, `x` and `y` is missing or is not base64url")
    };
    let operations = jwk["key_ops"].as_array();
    // A SPIFFE bundle marks its keys for JWTs with `jwt-svid`.
    let is_for_signatures = matches!(text("use"), None | Some("sig" | "jwt-svid"))
        && operations.is_none_or(|list| list.iter().any(|it| it.as_str() == Some("verify")));
    if !is_for_signatures {
        return Err("`use` or `key_ops` says that the key does not verify JWTs");
    }
    let algorithm = text("alg").map(str::parse::<Algorithm>).transpose();
    let algorithm = algorithm.map_err(|_| "`alg` is not a supported signature algorithm")?;
    let material = match (text("kty").ok_or("`kty` is missing")?, text("crv")) {
        ("RSA", _) => Material::rsa(&bytes("n")?, &bytes("e")?)?,
        // The first byte marks an uncompressed point.
        ("EC", Some("P-256" | "P-384")) => {
            Material::ecdsa(&[vec![4], bytes("x")?, bytes("y")?].concat())?
        }
        ("OKP", Some("Ed25519")) => Material::ed25519(&bytes("x")?)?,
        _ => return Err(UNSUPPORTED),
    };
    if algorithm.is_some_and(|it| !material.permits(it)) {
        return Err("`alg` does not fit the type of the key");
    }
    Ok(Key { id: text("kid").map(Arc::from), algorithm, material: Arc::new(material) })
}

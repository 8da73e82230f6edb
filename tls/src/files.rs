//! Certificates and keys in PEM files.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::pem::{Document, Section, decode};
use crate::problem::describe;

/// The size limit of a PEM file. An operating system's full CA bundle is about 250 kB.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// The first bytes of a Java keystore, and of a DER structure such as a PKCS#12 file.
const BINARY_STARTS: [&[u8]; 4] = [b"\xfe\xed\xfe\xed", b"\x30\x80", b"\x30\x81", b"\x30\x82"];

const BINARY: &str = "the file is not PEM, but DER, PKCS#12 or a Java keystore; convert it with `openssl x509 -inform der`, \
                      `openssl pkey -inform der`, `openssl pkcs12 -nodes` or `keytool -importkeystore`";

/// The contents of the pipes that this process has read. A pipe delivers its contents only once,
/// but several ports load the same path, and so does each reload.
static PIPES: Mutex<BTreeMap<PathBuf, Vec<u8>>> = Mutex::new(BTreeMap::new());

const MALFORMED: &str = "a malformed certificate: its base64 text or its END line is incomplete";

const CRL_IGNORED: &str = "the certificate revocation list (CRL) is ignored among certificates; \
                           a node reads lists only through --tls-crl and its variants";

/// A certificate or key file that is unreadable or invalid.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{}: {problem}", path.display())]
pub struct FileError {
    /// The file's path.
    pub path: PathBuf,
    /// A description of the problem and, where possible, its remedy.
    pub problem: String,
}

/// How serious a [`Problem`] is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Severity {
    /// Handshakes can succeed, but the configuration may not do what the operator intends.
    Warning,
    /// Handshakes fail, or part of a file cannot be used.
    Invalid,
    /// Handshakes fail because a certificate has expired or is not valid yet.
    OutOfDate,
}

/// A problem in a certificate or CA file that did not prevent loading the file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Problem {
    /// The problem's severity.
    pub severity: Severity,
    /// The affected file and a description of the problem.
    pub error: FileError,
}

impl Problem {
    pub(crate) fn new(severity: Severity, path: &Path, problem: impl Into<String>) -> Problem {
        Problem { severity, error: file_error(path, problem) }
    }
}

/// The paths of a certificate and its private key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct IdentityFiles {
    /// The certificate file: the leaf certificate, followed by any intermediate certificates.
    pub cert: PathBuf,
    /// The file with the certificate's private key.
    pub key: PathBuf,
}

impl IdentityFiles {
    /// Converts a rustls error about this certificate and key into an error that names the faulty
    /// file.
    pub(crate) fn to_file_error(&self, error: &rustls::Error) -> FileError {
        if let rustls::Error::InconsistentKeys(_) = error {
            let problem = format!(
                "the private key does not match the certificate in {}",
                self.cert.display()
            );
            return file_error(&self.key, problem);
        }
        if let rustls::Error::General(_) = error {
            let problem = "unsupported private key: use RSA with at least 2048 bits, ECDSA with P-256, P-384 or P-521, or Ed25519";
            return file_error(&self.key, problem);
        }
        file_error(&self.cert, format!("the certificate {}", describe(error)))
    }
}

/// The contents of a certificate file.
#[derive(Clone, Debug, Default)]
pub struct Bundle {
    /// The certificates, in file order. [`Bundle::read`] returns at least one.
    pub certificates: Vec<CertificateDer<'static>>,
    /// Problems with parts of the file that were skipped, such as a revocation list. They are
    /// reported because the operator probably expects those parts to take effect.
    pub ignored: Vec<Problem>,
}

impl Bundle {
    /// Reads a PEM file.
    pub fn read(path: &Path) -> Result<Bundle, FileError> {
        let Document { sections, strays, .. } = Document::parse(&read_text(path)?);
        let mut bundle = Bundle::default();
        let skipped = |line: usize, what: &str| {
            Problem::new(Severity::Invalid, path, format!("line {line}: cannot use {what}"))
        };
        bundle.ignored.extend(strays.iter().map(|(line, what)| skipped(*line, what)));
        for section in &sections {
            let line = section.line;
            match (section.label.as_str(), section.decode()) {
                (_, Some(certificate)) => bundle.certificates.push(certificate),
                ("CERTIFICATE", None) if section.starts_line => {
                    return Err(file_error(path, format!("line {line}: {MALFORMED}")));
                }
                ("CERTIFICATE", None) => bundle.ignored.push(skipped(line, MALFORMED)),
                (label @ ("TRUSTED CERTIFICATE" | "X509 CERTIFICATE" | "PKCS7"), None) => {
                    let what = format!(
                        "a `{label}` section; convert it to `BEGIN CERTIFICATE` with openssl"
                    );
                    bundle.ignored.push(skipped(line, &what));
                }
                ("X509 CRL", None) => {
                    let problem = format!("line {line}: {CRL_IGNORED}");
                    bundle.ignored.push(Problem::new(Severity::Warning, path, problem));
                }
                _ => {}
            }
        }
        if !bundle.certificates.is_empty() {
            return Ok(bundle);
        }
        if sections.iter().any(|section| section.label.ends_with("PRIVATE KEY")) {
            return Err(file_error(path, "expected a certificate, but found a private key"));
        }
        let none =
            "no certificate found; expected a PEM file with the line `-----BEGIN CERTIFICATE-----`";
        let skipped = bundle.ignored.into_iter().find(|it| it.severity != Severity::Warning);
        Err(skipped.map_or_else(|| file_error(path, none), |problem| problem.error))
    }
}

/// Reads the certificates in a PEM file. Fails if there are none.
pub fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, FileError> {
    Bundle::read(path).map(|bundle| bundle.certificates)
}

/// Reads the first private key in a PEM file, in PKCS#8, PKCS#1 or SEC1 format.
pub fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>, FileError> {
    let pem = read_text(path)?;
    Document::parse(&pem).sections.iter().find_map(Section::decode).ok_or_else(|| {
        let problem = if pem.contains("ENCRYPTED") {
            "the private key is encrypted with a password; decrypt it with `openssl pkey -in FILE \
             -out NEW`"
        } else if pem.contains("BEGIN CERTIFICATE") {
            "expected a private key, but found a certificate"
        } else {
            "no private key found; expected a PEM file with the line `-----BEGIN PRIVATE KEY-----`"
        };
        file_error(path, problem)
    })
}

pub(crate) fn file_error(path: &Path, problem: impl Into<String>) -> FileError {
    FileError { path: path.to_owned(), problem: problem.into() }
}

/// Reads a file, or returns what a pipe has delivered.
pub(crate) fn read_bytes(path: &Path, bytes_max: u64) -> Result<Vec<u8>, FileError> {
    if path.metadata().ok().is_none_or(|file| file.is_file()) {
        return read(path, bytes_max);
    }
    let mut pipes = PIPES.lock().unwrap_or_else(PoisonError::into_inner);
    if !pipes.contains_key(path) {
        pipes.insert(path.to_owned(), read(path, bytes_max)?);
    }
    Ok(pipes[path].clone())
}

fn read_text(path: &Path) -> Result<String, FileError> {
    let bytes = read_bytes(path, FILE_BYTES_MAX)?;
    let text = decode(&bytes).map_err(|problem| file_error(path, problem))?;
    if BINARY_STARTS.iter().any(|start| bytes.starts_with(start)) && !text.contains("-----BEGIN") {
        return Err(file_error(path, BINARY));
    }
    Ok(text)
}

fn read(path: &Path, bytes_max: u64) -> Result<Vec<u8>, FileError> {
    let mut bytes = Vec::new();
    let file = File::open(path).map_err(|error| open_error(path, &error))?;
    let read = file.take(bytes_max + 1).read_to_end(&mut bytes);
    read.map_err(|error| file_error(path, error.to_string()))?;
    if bytes.len() as u64 > bytes_max {
        return Err(file_error(path, format!("the file exceeds the limit of {bytes_max} bytes")));
    }
    Ok(bytes)
}

fn open_error(path: &Path, error: &io::Error) -> FileError {
    let is_denied = error.kind() == io::ErrorKind::PermissionDenied;
    let remedy = if is_denied { "; make it readable by the user of this process" } else { "" };
    file_error(path, format!("{error}{remedy}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: for a key that only root could read, the error gave no useful advice.
    #[test]
    fn only_a_denied_permission_gets_advice_on_access() {
        let advises = |kind: io::ErrorKind| {
            open_error(Path::new("node.key"), &kind.into()).problem.contains("readable by the user")
        };
        assert!(advises(io::ErrorKind::PermissionDenied));
        assert!(!advises(io::ErrorKind::NotFound));
    }
}

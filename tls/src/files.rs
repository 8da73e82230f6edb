//! Certificates and keys in PEM files.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

/// The authorities of a whole operating system take a quarter of a megabyte.
const FILE_BYTES_MAX: u64 = 4 << 20;

const OLD_VERSION: &str = "a certificate that is not of X.509 version 3; `openssl x509 -req` makes one if it is given \
                           `-extfile FILE` with a line such as `subjectAltName=DNS:HOST`";

/// A file that does not hold what it should.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{}: {problem}", path.display())]
pub struct FileError {
    /// The file.
    pub path: PathBuf,
    /// What is wrong, and what would be right.
    pub problem: String,
}

/// What one side shows of itself.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct IdentityFiles {
    /// Its certificate, followed by those that stand between it and its authority.
    pub cert: PathBuf,
    /// The private key of the certificate.
    pub key: PathBuf,
}

pub(crate) type Chain = Vec<CertificateDer<'static>>;

impl IdentityFiles {
    pub(crate) fn read(&self) -> Result<(Chain, PrivateKeyDer<'static>), FileError> {
        let chain = certificates(&self.cert)?;
        let pem = read(&self.key)?;
        let key = PrivateKeyDer::from_pem_slice(&pem).map_err(|_| {
            let is_locked = contains(&pem, "ENCRYPTED");
            let problem = if is_locked {
                "the key is locked with a password; `openssl pkey -in FILE -out NEW` writes it without one"
            } else if contains(&pem, "BEGIN CERTIFICATE") {
                "a certificate, where its private key is wanted"
            } else {
                "no private key; a PEM file with one has a line `-----BEGIN PRIVATE KEY-----`"
            };
            wrong(&self.key, problem)
        })?;
        Ok((chain, key))
    }

    /// Why the two are of no use together.
    pub(crate) fn refused(&self, error: &rustls::Error) -> FileError {
        if let rustls::Error::InconsistentKeys(_) = error {
            let problem = format!("not the key of the certificate in {}", self.cert.display());
            return wrong(&self.key, problem);
        }
        let problem = error.to_string();
        // rustls has no variant for it, and passes on the name that its parser has.
        if problem.contains("UnsupportedCertVersion") {
            return wrong(&self.cert, OLD_VERSION);
        }
        wrong(&self.cert, problem)
    }
}

/// The certificates of a file, of which there is at least one.
pub fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, FileError> {
    let pem = read(path)?;
    let certificates: Result<Chain, _> = CertificateDer::pem_slice_iter(&pem).collect();
    match certificates {
        Ok(certificates) if !certificates.is_empty() => Ok(certificates),
        Ok(_) if contains(&pem, "PRIVATE KEY") => {
            Err(wrong(path, "a private key, where a certificate is wanted"))
        }
        Ok(_) => Err(wrong(
            path,
            "no certificate; a PEM file with one has a line `-----BEGIN CERTIFICATE-----`",
        )),
        Err(error) => Err(wrong(path, format!("a certificate that is damaged: {error}"))),
    }
}

/// The authorities of a file.
pub(crate) fn roots(path: &Path) -> Result<RootCertStore, FileError> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(path)? {
        roots.add(certificate).map_err(|error| wrong(path, error.to_string()))?;
    }
    Ok(roots)
}

pub(crate) fn wrong(path: &Path, problem: impl Into<String>) -> FileError {
    FileError { path: path.to_owned(), problem: problem.into() }
}

fn read(path: &Path) -> Result<Vec<u8>, FileError> {
    let mut bytes = Vec::new();
    let file = File::open(path).map_err(|error| wrong(path, error.to_string()))?;
    let read = file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes);
    read.map_err(|error| wrong(path, error.to_string()))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(wrong(path, format!("more than {FILE_BYTES_MAX} bytes")));
    }
    // Some editors put a mark before the first line, which hides it.
    let has_mark = bytes.starts_with(b"\xef\xbb\xbf");
    Ok(if has_mark { bytes.split_off(3) } else { bytes })
}

fn contains(pem: &[u8], word: &str) -> bool {
    pem.windows(word.len()).any(|window| window == word.as_bytes())
}

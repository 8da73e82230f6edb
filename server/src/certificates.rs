//! What stands in a certificate.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use tls::{CertificateDer, FileError};
use tokio::task::spawn_blocking;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::clock::Clock;

const LOOK_EVERY: Duration = Duration::from_mins(5);

/// The names of users stand in certificates behind this, as a URI.
pub const USER_SCHEME: &str = "holdfast:";

/// What a certificate says.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Certificate {
    /// For whom it is: the names and addresses of a node, or a user.
    pub names: Vec<String>,
    /// Who has signed it.
    pub issuer: String,
    /// From when on it holds, in seconds since 1970.
    pub begins: i64,
    /// Until when.
    pub ends: i64,
    /// Whether it may sign others.
    pub is_authority: bool,
}

impl Certificate {
    /// Reads the first certificate of a PEM file.
    pub fn read(path: &Path) -> Result<Certificate, FileError> {
        Ok(Certificate::read_all(path)?.swap_remove(0))
    }

    /// Reads all certificates of a PEM file, of which there is at least one.
    pub fn read_all(path: &Path) -> Result<Vec<Certificate>, FileError> {
        let damaged = || FileError {
            path: path.to_owned(),
            problem: "a certificate that is damaged".to_owned(),
        };
        let certificates = tls::certificates(path)?;
        certificates.iter().map(|it| Certificate::of(it).ok_or_else(damaged)).collect()
    }

    /// How it stands with it at a time, in seconds since 1970.
    pub fn age(&self, now: i64) -> Age {
        if now < self.begins {
            return Age::Early;
        }
        // Some hold for hours and are renewed as often, some for years.
        let due = (self.ends - self.begins) / 5;
        match self.ends - now {
            ..0 => Age::Ended,
            left if left < due.min(DUE_SECONDS) => Age::Due { left },
            left => Age::Good { left },
        }
    }

    /// What these bytes say.
    pub fn of(certificate: &CertificateDer<'_>) -> Option<Certificate> {
        let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
        let extension = parsed.subject_alternative_name().ok()?;
        let names = extension.iter().flat_map(|names| &names.value.general_names);
        Some(Certificate {
            names: names.filter_map(name_of).collect(),
            issuer: parsed.issuer().to_string(),
            begins: parsed.validity().not_before.timestamp(),
            ends: parsed.validity().not_after.timestamp(),
            is_authority: parsed.is_ca(),
        })
    }
}

/// Another one is due in the last two weeks, or in the last fifth of a shorter time.
const DUE_SECONDS: i64 = 14 * 86_400;

/// How a certificate stands with the time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Age {
    /// It does not hold yet.
    Early,
    /// It holds for so many more seconds.
    Good {
        /// Until its end.
        left: i64,
    },
    /// The same, and another one should be made.
    Due {
        /// Until its end.
        left: i64,
    },
    /// Nobody takes it any more.
    Ended,
}

impl fmt::Display for Age {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Age::Early => f.write_str("does not hold yet"),
            Age::Ended => f.write_str("has ended"),
            Age::Good { left } | Age::Due { left } if left < 2 * 86_400 => {
                write!(f, "holds for {} hours", left / 3_600)
            }
            Age::Good { left } | Age::Due { left } => write!(f, "holds for {} days", left / 86_400),
        }
    }
}

/// When the first of the certificates ends that a node shows, in seconds since 1970; 0 if it shows none.
#[derive(Clone, Debug, Default)]
pub struct FirstEnd(Arc<AtomicI64>);

impl FirstEnd {
    /// When that is.
    pub fn seconds(&self) -> i64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Looks at the certificates of a node from time to time, and tells the log once a day of those that end soon.
pub async fn mind(files: Vec<PathBuf>, first_end: FirstEnd, clock: Clock) {
    let files = Arc::new(files);
    let mut told = None;
    while !files.is_empty() {
        let names = Arc::clone(&files);
        // A disk that hangs must not hold up a thread that others need.
        let certificates = spawn_blocking(move || readable(&names)).await.unwrap_or_default();
        let ends = certificates.iter().map(|(_, certificate)| certificate.ends).min();
        first_end.0.store(ends.unwrap_or(0), Ordering::Relaxed);
        let now = clock.wall_s();
        let (today, mut tells) = (Some(now / 86_400), false);
        for (file, certificate) in certificates {
            let age = certificate.age(now);
            if !matches!(age, Age::Good { .. }) && told != today {
                tells = true;
                tracing::warn!(file = %file.display(), intermediate = certificate.is_authority, "a certificate that {age}: put another one in its place, which needs no restart");
            }
        }
        if tells {
            told = today;
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// All certificates of the files that can be read, each with its file: a chain holds no longer than any of its links.
fn readable(files: &[PathBuf]) -> Vec<(PathBuf, Certificate)> {
    let mut all = Vec::new();
    for file in files {
        let chain = Certificate::read_all(file).unwrap_or_default();
        all.extend(chain.into_iter().map(|certificate| (file.clone(), certificate)));
    }
    all
}

fn name_of(name: &GeneralName<'_>) -> Option<String> {
    match name {
        GeneralName::DNSName(name) | GeneralName::RFC822Name(name) | GeneralName::URI(name) => {
            Some((*name).to_owned())
        }
        GeneralName::IPAddress(bytes) => match *bytes {
            [a, b, c, d] => Some(std::net::Ipv4Addr::new(*a, *b, *c, *d).to_string()),
            bytes => {
                <[u8; 16]>::try_from(bytes).ok().map(|it| std::net::Ipv6Addr::from(it).to_string())
            }
        },
        GeneralName::OtherName(..)
        | GeneralName::X400Address(_)
        | GeneralName::DirectoryName(_)
        | GeneralName::EDIPartyName(_)
        | GeneralName::RegisteredID(_)
        | GeneralName::Invalid(..) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One file could not be read, and the warning that the next one ends soon had the name of the first.
    #[test]
    fn certificate_keeps_the_name_of_its_file_behind_one_that_is_missing() {
        let dir = tempfile::tempdir().unwrap();
        let files = ["missing.pem", "node.pem"].map(|name| dir.path().join(name));
        let made = rcgen::generate_simple_self_signed(["node".to_owned()]).unwrap();
        std::fs::write(&files[1], made.cert.pem()).unwrap();
        assert_eq!(readable(&files), [(files[1].clone(), Certificate::read(&files[1]).unwrap())]);
    }

    /// An intermediate certificate ended and nobody got in, while the metric and the log knew only of the first in the file.
    #[test]
    fn intermediate_certificate_is_looked_at_too() {
        let dir = tempfile::tempdir().unwrap();
        let files = [dir.path().join("chain.pem")];
        let made = rcgen::generate_simple_self_signed(["node".to_owned()]).unwrap();
        let mut params = rcgen::CertificateParams::default();
        params.not_after = rcgen::date_time_ymd(2020, 1, 1);
        let ended = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
        std::fs::write(&files[0], [made.cert.pem(), ended.pem()].concat()).unwrap();
        let first_end = readable(&files).iter().map(|(_, certificate)| certificate.ends).min();
        assert_eq!(first_end, Some(1_577_836_800));
    }
}

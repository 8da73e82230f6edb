//! Parses X.509 certificates and monitors their expiry.

use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use data_encoding::HEXLOWER;
use tls::{CertificateDer, Credentials, FileError, RELOAD_INTERVAL};
use x509_parser::asn1_rs::ToDer;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer, X509Certificate};
use x509_parser::x509::AttributeTypeAndValue;

use crate::clock::Clock;

/// The URI scheme that marks a subject alternative name in a certificate as a holdfast user name.
pub const USER_SCHEME: &str = "holdfast:";

/// The fields of an X.509 certificate that holdfast uses.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Certificate {
    /// The subject alternative names. A node certificate lists host names and addresses; a client
    /// certificate names a user.
    pub names: Vec<String>,
    /// The distinguished name of the issuer.
    pub issuer: String,
    /// The start of the validity period, in Unix seconds.
    pub begins: i64,
    /// The end of the validity period, in Unix seconds.
    pub ends: i64,
    /// Whether this is a CA certificate.
    pub is_authority: bool,
}

/// The names of a certificate's owner.
#[derive(Debug)]
pub struct Names {
    /// The subject alternative names.
    pub alternative: Vec<String>,
    /// The common name (CN) in the subject.
    pub common: Option<String>,
    /// The whole subject; `None` if one of its attributes is not text.
    pub subject: Option<String>,
}

impl Certificate {
    /// Reads the first certificate of a PEM file.
    pub fn read(path: &Path) -> Result<Certificate, FileError> {
        Ok(Certificate::read_all(path)?.swap_remove(0))
    }

    /// Reads all certificates of a PEM file. The result is never empty.
    pub fn read_all(path: &Path) -> Result<Vec<Certificate>, FileError> {
        let malformed =
            || FileError { path: path.to_owned(), problem: "malformed certificate".to_owned() };
        let certificates = tls::certificates(path)?;
        certificates.iter().map(|it| Certificate::parse(it).ok_or_else(malformed)).collect()
    }

    /// The validity of the certificate at `now`, in Unix seconds.
    pub fn validity(&self, now: i64) -> Validity {
        self.validity_as(Source::Chain, now)
    }

    fn validity_as(&self, source: Source, now: i64) -> Validity {
        if now < self.begins {
            return Validity::Early;
        }
        match self.ends - now {
            ..0 => Validity::Ended,
            left if now > self.renewal_due(source) => Validity::Due { left },
            left => Validity::Good { left },
        }
    }

    /// When the certificate should be renewed, in Unix seconds: the margin of `source` before it
    /// expires, or in the last fifth of a shorter lifetime.
    fn renewal_due(&self, source: Source) -> i64 {
        self.ends - source.renewal_margin_seconds().min((self.ends - self.begins) / 5)
    }

    /// Parses a DER certificate. Returns `None` if it is malformed.
    pub fn parse(certificate: &CertificateDer<'_>) -> Option<Certificate> {
        let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
        Some(Certificate {
            names: alternative_names(&parsed)?,
            issuer: parsed.issuer().to_string(),
            begins: parsed.validity().not_before.timestamp(),
            ends: parsed.validity().not_after.timestamp(),
            is_authority: parsed.is_ca(),
        })
    }
}

impl Names {
    /// Parses a DER certificate. Returns `None` if it is malformed.
    pub fn parse(certificate: &CertificateDer<'_>) -> Option<Names> {
        let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
        let alternative = alternative_names(&parsed).unwrap_or_default();
        Some(Names { alternative, common: common_name(&parsed), subject: subject(&parsed) })
    }
}

/// Returns `None` if the extension is malformed.
fn alternative_names(parsed: &X509Certificate<'_>) -> Option<Vec<String>> {
    let extension = parsed.subject_alternative_name().ok()?;
    Some(extension.iter().flat_map(|it| &it.value.general_names).filter_map(name_of).collect())
}

fn common_name(parsed: &X509Certificate<'_>) -> Option<String> {
    // Use the last common name, which is the most specific if the subject has several.
    let name = parsed.subject().iter_common_name().last()?.as_str().ok()?;
    (!name.is_empty()).then(|| name.to_owned())
}

/// Formats the subject as RFC 2253 and Java do: the most specific attribute comes first.
fn subject(parsed: &X509Certificate<'_>) -> Option<String> {
    let mut names = Vec::new();
    for name in parsed.subject().iter_rdn() {
        let attributes: Option<Vec<String>> = name.iter().map(format_attribute).collect();
        names.push(attributes?.join("+"));
    }
    names.reverse();
    Some(names.join(","))
}

/// Formats one attribute of a distinguished name. An attribute without a short name in RFC 2253
/// appears as its OID and its DER value in hexadecimal.
fn format_attribute(attribute: &AttributeTypeAndValue<'_>) -> Option<String> {
    const SHORT_NAMES: [(&str, &str); 9] = [
        ("2.5.4.3", "CN"),
        ("2.5.4.6", "C"),
        ("2.5.4.7", "L"),
        ("2.5.4.8", "ST"),
        ("2.5.4.9", "STREET"),
        ("2.5.4.10", "O"),
        ("2.5.4.11", "OU"),
        ("0.9.2342.19200300.100.1.1", "UID"),
        ("0.9.2342.19200300.100.1.25", "DC"),
    ];
    let oid = attribute.attr_type().to_id_string();
    let Some((_, name)) = SHORT_NAMES.iter().find(|(known, _)| *known == oid) else {
        let der = attribute.attr_value().to_der_vec().ok()?;
        return Some(format!("{oid}=#{}", HEXLOWER.encode(&der)));
    };
    let (value, mut text) = (attribute.as_str().ok()?, format!("{name}="));
    for (at, letter) in value.char_indices() {
        if ",=+<>#;\"\\".contains(letter) || letter == ' ' && (at == 0 || at + 1 == value.len()) {
            text.push('\\');
        }
        text.push(letter);
    }
    Some(text)
}

/// The file from which a node has a certificate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Source {
    /// The node's certificate file, which it presents in handshakes.
    Chain,
    /// The CA file. The node ignores the dates of these certificates, but its clients may not.
    CaFile,
}

impl Source {
    /// The replacement of a CA involves every client, and so needs more notice.
    fn renewal_margin_seconds(self) -> i64 {
        match self {
            Source::Chain => 14 * 86_400,
            Source::CaFile => 90 * 86_400,
        }
    }
}

/// The remedy for a CA that expires.
pub const ROTATE_CA: &str = "clients reject the certificates of an expired CA; replace it as \
    `Rotate the CA` in docs/operations/tls.md describes";

/// The validity of a certificate at some time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Validity {
    /// The certificate is not valid yet.
    Early,
    /// The certificate is valid.
    Good {
        /// Seconds until expiry.
        left: i64,
    },
    /// The certificate is valid, but should be renewed.
    Due {
        /// Seconds until expiry.
        left: i64,
    },
    /// The certificate has expired.
    Ended,
}

impl fmt::Display for Validity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Validity::Early => f.write_str("not valid yet"),
            Validity::Ended => f.write_str("expired"),
            Validity::Good { left } | Validity::Due { left } if left < 2 * 86_400 => {
                write!(f, "expires in {}", crate::text::counted(left / 3_600, "hour"))
            }
            Validity::Good { left } | Validity::Due { left } => {
                write!(f, "expires in {} days", left / 86_400)
            }
        }
    }
}

/// The earliest expiry and renewal times among a node's certificates of each [`Source`].
#[derive(Clone, Debug, Default)]
pub struct EarliestExpiry {
    end: Arc<[AtomicI64; 2]>,
    renewal: Arc<[AtomicI64; 2]>,
}

impl EarliestExpiry {
    /// The earliest expiry, in Unix seconds. 0 without certificates.
    pub fn seconds(&self, source: Source) -> i64 {
        self.end[source as usize].load(Ordering::Relaxed)
    }

    /// The earliest time at which a renewal is due, in Unix seconds. 0 without certificates.
    pub fn renewal_seconds(&self, source: Source) -> i64 {
        self.renewal[source as usize].load(Ordering::Relaxed)
    }

    fn publish(&self, in_use: &[InUse<'_>]) {
        for source in [Source::Chain, Source::CaFile] {
            let all = || in_use.iter().filter(|it| it.source == source).map(|it| &it.certificate);
            let ends = all().map(|certificate| certificate.ends).min();
            let due = all().map(|certificate| certificate.renewal_due(source)).min();
            self.renewal[source as usize].store(due.unwrap_or(0), Ordering::Relaxed);
            self.end[source as usize].store(ends.unwrap_or(0), Ordering::Relaxed);
        }
    }
}

/// A certificate on which a node's handshakes depend.
#[derive(PartialEq, Eq, Debug)]
pub struct InUse<'a> {
    /// The kind of `file`.
    pub source: Source,
    /// The file, which may now contain a different certificate if the node has rejected that one.
    pub file: &'a Path,
    /// The position in the chain or in the CA file, from 0.
    pub position: usize,
    certificate: Certificate,
}

impl InUse<'_> {
    /// The validity of the certificate at `now`, in Unix seconds.
    pub fn validity(&self, now: i64) -> Validity {
        self.certificate.validity_as(self.source, now)
    }
}

/// Monitors a node's certificates until the runtime stops. Reloads changed certificate files and
/// publishes the expiry times in `earliest`. Warns once a day if a certificate is invalid or
/// expires soon.
pub async fn monitor(credentials: Vec<Credentials>, earliest: EarliestExpiry, clock: Clock) {
    let mut warned_on = None;
    while !credentials.is_empty() {
        let certificates = in_use(&credentials);
        earliest.publish(&certificates);
        let now = clock.wall_s();
        let today = Some(now / 86_400);
        let has_warned = warned_on == today;
        for certificate in certificates {
            let (file, age) = (certificate.file.display(), certificate.validity(now));
            if matches!(age, Validity::Good { .. }) || has_warned {
                continue;
            }
            warned_on = today;
            if certificate.source == Source::CaFile {
                tracing::warn!(%file, "CA certificate {age}: {ROTATE_CA}");
            } else {
                tracing::warn!(%file, intermediate = certificate.position > 0, "certificate \
                    {age}: replace the file; the node reloads it without a restart");
            }
        }
        tokio::time::sleep(RELOAD_INTERVAL).await;
        for credentials in &credentials {
            credentials.refresh().await;
        }
    }
}

/// Returns the certificates that TLS handshakes currently use, and the latest certificate of each
/// CA above them.
pub fn in_use(credentials: &[Credentials]) -> Vec<InUse<'_>> {
    let mut all = Vec::new();
    for credentials in credentials {
        let parse = |source, file, (position, der): (usize, CertificateDer<'static>)| {
            Some(InUse { source, file, position, certificate: Certificate::parse(&der)? })
        };
        let chain = credentials.in_use().into_iter().enumerate();
        let chain = chain.filter_map(|it| parse(Source::Chain, credentials.file()?, it));
        let authorities = credentials.authorities().into_iter().filter_map(|versions| {
            let file = credentials.ca_file()?;
            let versions = versions.into_iter().filter_map(|it| parse(Source::CaFile, file, it));
            versions.max_by_key(|it| it.certificate.ends)
        });
        for certificate in chain.chain(authorities) {
            if !all.contains(&certificate) {
                all.push(certificate);
            }
        }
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

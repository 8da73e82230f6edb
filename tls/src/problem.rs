//! Human-readable descriptions of TLS handshake and certificate errors.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "rustls may add error variants, which use its own descriptions"
)]

use std::io;

use rustls::pki_types::UnixTime;
use rustls::{AlertDescription, CertificateError, Error, ExtendedKeyPurpose};

pub(crate) const WEAK_SIGNATURE: &str =
    "is signed with an unsupported algorithm, such as SHA-1 or MD5; sign it with SHA-256";

const CA_AS_LEAF: &str = "is a CA certificate (CA:TRUE), which cannot identify a node or a client; \
                          `openssl req -x509` needs `-addext basicConstraints=critical,CA:FALSE`";

/// Describes a permanent TLS failure, such as a certificate that either side rejected. Returns
/// `None` for any other error, such as a broken connection.
pub fn refusal(error: &io::Error) -> Option<String> {
    let error = error.get_ref()?.downcast_ref::<Error>()?;
    Some(match error {
        Error::InvalidCertificate(why) => {
            format!("the remote certificate {}", describe_certificate(why))
        }
        Error::AlertReceived(AlertDescription::CertificateRequired) => {
            "the server requires a client certificate, but none was presented".to_owned()
        }
        Error::AlertReceived(alert) if is_certificate_alert(*alert) => {
            let why = match alert {
                AlertDescription::CertificateExpired => {
                    "it has expired or is not valid yet, according to the remote clock"
                }
                AlertDescription::UnknownCA | AlertDescription::DecryptError => {
                    "it is not signed by a CA that the remote side trusts"
                }
                AlertDescription::CertificateRevoked => "it was revoked",
                _ => "it failed verification",
            };
            format!("the remote side rejected the local certificate: {why}")
        }
        Error::AlertReceived(AlertDescription::ProtocolVersion) | Error::PeerIncompatible(_) => {
            "the remote side does not support TLS 1.3".to_owned()
        }
        Error::InvalidMessage(_) => "the remote side does not use TLS".to_owned(),
        _ => return None,
    })
}

/// Explains a verification error, as a phrase that follows "the certificate".
pub(crate) fn describe(error: &Error) -> String {
    match error {
        Error::InvalidCertificate(why) => describe_certificate(why),
        error => format!("is not valid: {error}"),
    }
}

fn describe_certificate(why: &CertificateError) -> String {
    match why {
        // Report both errors as an untrusted issuer. A bad signature means that the issuer is a
        // different CA with the same name as a trusted one.
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "is not signed by a trusted CA".to_owned()
        }
        CertificateError::ExpiredContext { time, not_after } => {
            format!("expired {} ago", format_span(*not_after, *time))
        }
        CertificateError::NotValidYetContext { time, not_before } => {
            format!("only becomes valid in {}; check the clock", format_span(*time, *not_before))
        }
        CertificateError::Expired => "expires before it becomes valid".to_owned(),
        CertificateError::NotValidForNameContext { expected, presented } => {
            let hosts = hosts(presented);
            let hosts = if hosts.is_empty() { "no host".to_owned() } else { hosts.join(", ") };
            format!("is for {hosts}, not for {}", expected.to_str())
        }
        CertificateError::InvalidPurposeContext { required, .. } => {
            let usage = match required {
                ExtendedKeyPurpose::ClientAuth => "clientAuth",
                _ => "serverAuth",
            };
            format!("lacks the extended key usage {usage}")
        }
        CertificateError::UnsupportedSignatureAlgorithmContext { .. } => WEAK_SIGNATURE.to_owned(),
        CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "has a signature that the trusted CA's key type cannot verify".to_owned()
        }
        CertificateError::BadEncoding => "is malformed".to_owned(),
        // rustls has no variants for the remaining errors, so match the names that its certificate
        // parser reports.
        CertificateError::Other(other) => match other.to_string().as_str() {
            "CaUsedAsEndEntity" => CA_AS_LEAF.to_owned(),
            "EndEntityUsedAsCa" => "has an issuer that is not a CA".to_owned(),
            "NameConstraintViolation" => {
                "has a name that the name constraints of its CA forbid".to_owned()
            }
            name => format!("is not valid: {}", words(name)),
        },
        why => format!("is not valid: {}", words(&why.to_string())),
    }
}

/// Extracts the host names and IP addresses from the names listed in a name mismatch error.
pub(crate) fn hosts(presented: &[String]) -> Vec<&str> {
    let hosts = presented.iter().filter_map(|name| {
        name.strip_prefix("DnsName(").or_else(|| name.strip_prefix("IpAddress("))
    });
    hosts.map(|host| host.trim_matches(['"', ')'])).collect()
}

/// Turns `PathLenConstraintViolated` into `path len constraint violated`.
fn words(name: &str) -> String {
    let mut words = String::new();
    for letter in name.chars().take_while(|letter| !matches!(letter, '(' | '{')) {
        if letter.is_ascii_uppercase() && words.ends_with(char::is_alphabetic) {
            words.push(' ');
        }
        words.push(letter.to_ascii_lowercase());
    }
    words
}

/// Formats the time between `from` and `to` in days, or in minutes if it is less than a day.
fn format_span(from: UnixTime, to: UnixTime) -> String {
    let seconds = to.as_secs().saturating_sub(from.as_secs());
    match seconds / 86_400 {
        0 => format!("{} minutes", seconds / 60),
        days => format!("{days} days"),
    }
}

fn is_certificate_alert(alert: AlertDescription) -> bool {
    matches!(
        alert,
        AlertDescription::BadCertificate
            | AlertDescription::UnsupportedCertificate
            | AlertDescription::CertificateRevoked
            | AlertDescription::CertificateExpired
            | AlertDescription::CertificateUnknown
            | AlertDescription::UnknownCA
            | AlertDescription::AccessDenied
            | AlertDescription::DecryptError
    )
}

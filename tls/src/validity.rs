//! From when until when certificates hold.

use std::path::Path;

use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, Error, RootCertStore};

use crate::files::{FileError, certificates, wrong};
use crate::problem::span;
use crate::provider;

/// Refuses a chain with a certificate that has ended or does not hold yet.
pub(crate) fn check(file: &Path) -> Result<(), FileError> {
    let now = UnixTime::now();
    for (index, certificate) in certificates(file)?.iter().enumerate() {
        let what = if index == 0 { "a certificate" } else { "an intermediate certificate" };
        let problem = match refusal(certificate, now) {
            Some(CertificateError::ExpiredContext { time, not_after }) => {
                format!("{what} that ended {} ago", span(not_after, time))
            }
            Some(CertificateError::NotValidYetContext { time, not_before }) => {
                format!("{what} that begins in {}; is the clock right?", span(time, not_before))
            }
            _ => continue,
        };
        return Err(wrong(file, problem));
    }
    Ok(())
}

/// Why a certificate is not taken by somebody who trusts nobody: its time is looked at first.
fn refusal(certificate: &CertificateDer<'_>, now: UnixTime) -> Option<CertificateError> {
    let certificate = ParsedCertificate::try_from(certificate).ok()?;
    let algorithms = provider().signature_verification_algorithms.all;
    let nobody = RootCertStore::empty();
    let verified =
        verify_server_cert_signed_by_trust_anchor(&certificate, &nobody, &[], now, algorithms);
    if let Err(Error::InvalidCertificate(why)) = verified { Some(why) } else { None }
}

//! Creates, extends and renews `ca.crl`, the CA's certificate revocation list.
//!
//! The file is the only record of revocations, so a file that cannot be verified is never replaced.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use data_encoding::HEXUPPER_PERMISSIVE;
use rcgen::{CertificateRevocationListParams, RevokedCertParams, SerialNumber, date_time_ymd};
use support::clock::Clock;
use time::OffsetDateTime;
use tls::{RevocationList, format_serial};
use x509_parser::prelude::{CertificateRevocationList, FromDer};

use super::authority::{Authority, parse, pem};
use super::issue::{BACKDATE, DAY};
use crate::outcome::Failure;

/// The maximum length of a serial number in RFC 5280.
const SERIAL_BYTES_MAX: usize = 20;

/// The big-endian bytes of a serial number.
#[derive(Clone, Debug)]
pub(super) struct Serial(Vec<u8>);

/// The list that [`update`] has written.
pub(super) struct Updated {
    pub(super) path: PathBuf,
    /// All serial numbers in the list.
    pub(super) serials: Vec<String>,
    /// The requested serial numbers that the list already had.
    pub(super) repeated: Vec<String>,
    /// When the list becomes outdated, in Unix seconds.
    pub(super) next_update: i64,
}

/// Parses a serial number as `cert show` and OpenSSL print it.
pub(super) fn parse_serial(text: &str) -> Result<Serial, String> {
    let digits = text.trim_start_matches("0x").replace(':', "");
    let padded = format!("{}{digits}", "0".repeat(digits.len() % 2));
    let bytes = HEXUPPER_PERMISSIVE.decode(padded.as_bytes()).ok();
    let serial = bytes.filter(|bytes| (1..=SERIAL_BYTES_MAX).contains(&bytes.len())).map(Serial);
    serial.ok_or_else(|| format!("expected 1 to {} hexadecimal digits", 2 * SERIAL_BYTES_MAX))
}

/// Adds the certificates in `files` and the `serials` to `ca.crl` in `dir`, and signs the list for
/// another `days`.
pub(super) fn update(
    dir: &Path,
    files: &[PathBuf],
    mut serials: Vec<Serial>,
    days: u32,
) -> Result<Updated, Failure> {
    let ca = Authority::read(dir)?;
    for file in files {
        serials.extend(serials_in(file, &ca, dir)?);
    }
    // Concurrent commands must not overwrite each other's entries.
    let directory = File::open(dir).and_then(|directory| directory.lock().map(|()| directory));
    let directory = directory.map_err(|error| io_failure(dir, &error))?;
    let path = dir.join("ca.crl");
    let (mut entries, number) = read(&path, &ca)?;
    let now = date_time_ymd(1970, 1, 1) + Duration::from_millis(Clock::start().wall_ms());
    let mut repeated = Vec::new();
    for Serial(serial) in serials {
        let text = format_serial(&serial);
        if entries.iter().any(|entry| serial_of(entry) == text) {
            repeated.push(text);
        } else {
            entries.push(entry(&serial, now));
        }
    }
    let (serials, next_update) = (entries.iter().map(serial_of).collect(), now + DAY * days);
    let params = CertificateRevocationListParams {
        this_update: now - BACKDATE,
        next_update,
        crl_number: SerialNumber::from(number.saturating_add(1)),
        issuing_distribution_point: None,
        revoked_certs: entries,
        key_identifier_method: ca.key_identifier(),
    };
    let failed = |why: String| Failure::failed(format!("cannot create the revocation list: {why}"));
    let der = ca.sign_list(&params).map_err(|error| failed(error.to_string()))?;
    if !RevocationList::parse(&der).map_err(failed)?[0].is_signed_by(&ca.certificate) {
        return Err(failed("ca.key is not the key of any certificate in ca.crt".to_owned()));
    }
    let written = replace(&path, &pem("X509 CRL", &der)).and_then(|()| directory.sync_all());
    written.map_err(|error| io_failure(&path, &error))?;
    Ok(Updated { path, serials, repeated, next_update: next_update.unix_timestamp() })
}

/// Returns the serial numbers of the certificates in `file`, without those of their issuers.
fn serials_in(file: &Path, ca: &Authority, dir: &Path) -> Result<Vec<Serial>, Failure> {
    let certificates = tls::certificates(file).map_err(|error| {
        Failure::failed(error.to_string()).hint("pass a certificate file, or use --serial")
    })?;
    let failed = |why: &str| Failure::failed(format!("{}: {why}", file.display()));
    let mut serials = Vec::new();
    for (position, der) in certificates.iter().enumerate() {
        let certificate = parse(der).ok_or_else(|| failed("the certificate is malformed"))?;
        if position > 0 && certificate.is_ca() {
            continue;
        }
        if *der == ca.certificate {
            return Err(failed("a CA cannot revoke itself")
                .hint("create a new CA, and remove this one from every CA file"));
        }
        if !tls::is_issued_by(der, &ca.certificate) {
            let ca_file = dir.join("ca.crt");
            return Err(failed(&format!("the CA in {} did not issue it", ca_file.display()))
                .hint("pass the directory of the issuing CA with --dir"));
        }
        serials.push(Serial(certificate.raw_serial().to_vec()));
    }
    Ok(serials)
}

/// Returns the entries and the number of the existing list.
fn read(path: &Path, ca: &Authority) -> Result<(Vec<RevokedCertParams>, u64), Failure> {
    let (mut entries, mut number) = (Vec::new(), 0);
    if path.symlink_metadata().is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
        return Ok((entries, number));
    }
    let failed = |why: &str| {
        Failure::failed(format!("{}: {why}", path.display())).hint(
            "nothing was written; restore the file from a node, and keep only this CA's list in \
             it. Moving it away starts an empty list, which undoes all earlier revocations",
        )
    };
    for list in RevocationList::read(path).map_err(|error| failed(&error.problem))? {
        if !list.is_signed_by(&ca.certificate) {
            return Err(failed("the list is corrupt, or another CA has signed it"));
        }
        let (_, list) = CertificateRevocationList::from_der(list.der())
            .map_err(|_| failed("the list is malformed"))?;
        number = number.max(list.crl_number().and_then(|it| u64::try_from(it).ok()).unwrap_or(0));
        let revoked = list.iter_revoked_certificates();
        entries.extend(revoked.map(|it| entry(it.raw_serial(), it.revocation_date.to_datetime())));
    }
    Ok((entries, number))
}

fn entry(serial: &[u8], revocation_time: OffsetDateTime) -> RevokedCertParams {
    let serial_number = SerialNumber::from_slice(serial);
    RevokedCertParams { serial_number, revocation_time, reason_code: None, invalidity_date: None }
}

fn serial_of(entry: &RevokedCertParams) -> String {
    format_serial(entry.serial_number.as_ref())
}

/// Replaces `path`, or the target of that symlink, so that a node never reads a partial file.
#[expect(clippy::disallowed_methods, reason = "the caller syncs the directory")]
fn replace(path: &Path, text: &str) -> io::Result<()> {
    let path = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let temporary = path.with_added_extension("tmp");
    let mut file = File::create(&temporary)?;
    // The list is public, and nodes run as another user.
    file.set_permissions(fs::Permissions::from_mode(0o644))?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(temporary, path)
}

fn io_failure(path: &Path, error: &io::Error) -> Failure {
    Failure::failed(format!("{}: {error}", path.display()))
}

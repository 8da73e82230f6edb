//! Creates, extends and renews `ca.crl`, the CA's certificate revocation list.
//!
//! The file is the CA's only record of revocations. So a file that cannot be verified is never
//! replaced, and a missing one is created only with the CA, or on request.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use data_encoding::HEXUPPER_PERMISSIVE;
use rcgen::{
    CertificateRevocationListParams, RevocationReason, RevokedCertParams, SerialNumber,
    date_time_ymd,
};
use support::clock::Clock;
use time::OffsetDateTime;
use tls::{RevocationList, format_serial};
use x509_parser::prelude::{CertificateRevocationList, FromDer, ReasonCode};

use super::authority::{Authority, parse, pem};
use super::issue::{BACKDATE, DAY};
use super::record::{self, LIST, io_failure, replace_public};
use crate::outcome::Failure;

/// The maximum length of a serial number in RFC 5280.
const SERIAL_BYTES_MAX: usize = 20;

/// The big-endian bytes of a serial number.
#[derive(Clone, Debug)]
pub(super) struct Serial(Vec<u8>);

/// The certificates to revoke. Empty for a renewal of the list.
#[derive(Default)]
pub(super) struct Targets {
    pub(super) files: Vec<PathBuf>,
    pub(super) users: Vec<String>,
    pub(super) serials: Vec<Serial>,
    /// Whether a missing list means that the CA has revoked nothing.
    pub(super) may_create: bool,
}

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

/// Writes the empty list of the new CA in `dir`, in place of the list of a CA that it has replaced.
pub(super) fn create(dir: &Path, days: u32) -> Result<Updated, Failure> {
    let path = dir.join(LIST);
    if path.symlink_metadata().is_ok() {
        fs::remove_file(&path).map_err(|error| io_failure(&path, &error))?;
    }
    update(dir, Targets { may_create: true, ..Targets::default() }, days)
}

/// Adds the `targets` to `ca.crl` in `dir`, and signs the list for another `days`.
pub(super) fn update(dir: &Path, targets: Targets, days: u32) -> Result<Updated, Failure> {
    let Targets { mut files, users, mut serials, may_create } = targets;
    let ca = Authority::read(dir)?;
    for user in &users {
        files.extend(record::of_user(dir, user, &ca)?);
    }
    for file in &files {
        serials.extend(serials_in(file, &ca, dir)?);
    }
    // Concurrent commands must not overwrite each other's entries.
    let directory = File::open(dir).and_then(|directory| directory.lock().map(|()| directory));
    let directory = directory.map_err(|error| io_failure(dir, &error))?;
    let path = dir.join(LIST);
    let (mut entries, number) = match path.symlink_metadata() {
        Err(error) if error.kind() == io::ErrorKind::NotFound && may_create => (Vec::new(), 0),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return Err(Failure::failed(format!("{} does not exist", path.display())).hint(
                "a new list would lack the earlier revocations, so copy the current list from a \
                 node; if this CA has never had one, create it with `holdfast cert crl --new`",
            ));
        }
        _ => read(&path, &ca)?,
    };
    let now = date_time_ymd(1970, 1, 1) + Duration::from_millis(Clock::start().wall_ms());
    let mut repeated = Vec::new();
    for Serial(serial) in serials {
        let text = format_serial(&serial);
        match entries.iter_mut().find(|entry| serial_of(entry) == text) {
            Some(held) if held.reason_code.is_some() => *held = entry(&serial, now),
            Some(_) => repeated.push(text),
            None => entries.push(entry(&serial, now)),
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
    let written = replace_public(&path, &pem("X509 CRL", &der)).and_then(|()| directory.sync_all());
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
    let failed = |why: &str| {
        Failure::failed(format!("{}: {why}", path.display())).hint(
            "nothing was written; restore the file from a node, and keep only this CA's list in \
             it. A new list would lack all earlier revocations",
        )
    };
    for list in RevocationList::read(path).map_err(|error| failed(&error.problem))? {
        if !list.is_signed_by(&ca.certificate) {
            return Err(failed("the list is corrupt, or another CA has signed it"));
        }
        let (_, list) = CertificateRevocationList::from_der(list.der())
            .map_err(|_| failed("the list is malformed"))?;
        number = number.max(list.crl_number().and_then(|it| u64::try_from(it).ok()).unwrap_or(0));
        for revoked in list.iter_revoked_certificates() {
            // Without its reason, a hold would become permanent on the nodes.
            let is_held =
                revoked.reason_code().is_some_and(|it| it.1 == ReasonCode::CertificateHold);
            entries.push(RevokedCertParams {
                reason_code: is_held.then_some(RevocationReason::CertificateHold),
                ..entry(revoked.raw_serial(), revoked.revocation_date.to_datetime())
            });
        }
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

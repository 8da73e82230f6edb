//! Parses certificate revocation lists (CRLs) of version 1 and 2.
//!
//! webpki's parser rejects version 1, which `openssl ca` writes by default, and its verifier cannot
//! check an open connection. A list belongs to the key that signed it, not to an issuer's name: two
//! CAs may share a name, and tools encode one name in different ways.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::OnceLock;

use rustls::pki_types::CertificateDer;

use crate::der::{Extension, Fields, INTEGER, SEQUENCE, common_name, extensions, only, take};
use crate::files::{FileError, file_error, read_bytes};
use crate::list_encoding::{self, MALFORMED};
use crate::signature::{self, Signed};

/// The size limit of a file of lists. 100,000 entries take about 7 MB as PEM.
const FILE_BYTES_MAX: u64 = 64 << 20;

const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;
const LIST_EXTENSIONS: u8 = 0xa0;

const LIST_NUMBER: &[u8] = &[0x55, 0x1d, 20];
const REASON_CODE: &[u8] = &[0x55, 0x1d, 21];
const DELTA_INDICATOR: &[u8] = &[0x55, 0x1d, 27];
const DISTRIBUTION_POINT: &[u8] = &[0x55, 0x1d, 28];
const AUTHORITY_KEY: &[u8] = &[0x55, 0x1d, 35];

/// The encoded reason code `certificateHold`.
const CERTIFICATE_HOLD: &[u8] = &[0x0a, 1, 6];

/// One certificate revocation list.
#[derive(Debug)]
pub struct RevocationList {
    der: Vec<u8>,
    issuer: Vec<u8>,
    /// The issuer's common name, for messages.
    pub(crate) issuer_name: String,
    /// How the list refers to its signer's key; empty if it does not.
    authority_key: Vec<u8>,
    pub(crate) edition: Edition,
    pub(crate) next_update: Option<Time>,
    /// By serial number.
    pub(crate) entries: BTreeMap<Vec<u8>, Reason>,
    /// The public key that verified the signature.
    signer: OnceLock<Vec<u8>>,
}

/// Whether a revocation is permanent, or a hold that the CA can lift.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Reason {
    Permanent,
    Hold,
}

/// The position of a list among those of its CA.
#[derive(Clone, Debug)]
pub(crate) struct Edition {
    /// The issuing distribution point, by which a CA partitions its lists; empty without one.
    pub(crate) scope: Vec<u8>,
    /// The contents of the CRL number, a DER integer; empty without one.
    pub(crate) number: Vec<u8>,
    /// The field `thisUpdate`, in Unix seconds.
    pub(crate) issued_s: i64,
}

/// One certificate of a verified chain, as a revocation list identifies it.
#[derive(Clone, Debug)]
pub(crate) struct Link {
    pub(crate) serial: Vec<u8>,
    pub(crate) issuer_key: Vec<u8>,
    /// The issuer's common name, for messages.
    pub(crate) issuer_name: String,
}

/// A time in UTC: year, month, day, hour, minute and second.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Time([i64; 6]);

impl RevocationList {
    /// Reads the lists in a PEM, DER or base64 file. Fails if there are none, or if the file has a
    /// part that may be a list but cannot be used.
    pub fn read(path: &Path) -> Result<Vec<RevocationList>, FileError> {
        let bytes = read_bytes(path, FILE_BYTES_MAX)?;
        RevocationList::parse(&bytes).map_err(|problem| file_error(path, problem))
    }

    /// Parses the contents of a file. Does not verify signatures.
    pub fn parse(bytes: &[u8]) -> Result<Vec<RevocationList>, String> {
        list_encoding::split(bytes, RevocationList::from_der)
    }

    /// Returns the list's encoding.
    pub fn der(&self) -> &[u8] {
        &self.der
    }

    /// Returns whether the key of `ca` has signed the list.
    pub fn is_signed_by(&self, ca: &CertificateDer<'_>) -> bool {
        Fields::of(ca).is_some_and(|ca| self.is_signed_with(ca.public_key))
    }

    /// The public key that has verified the signature, if any has so far.
    pub(crate) fn signer(&self) -> Option<&Vec<u8>> {
        self.signer.get()
    }

    /// Returns whether this list releases a certificate that the edition `since` has put on hold.
    pub(crate) fn lifts(&self, serial: &[u8], since: &Edition) -> bool {
        self.edition.is_newer_than(since) && !self.entries.contains_key(serial)
    }

    /// Returns whether this list names the same signer as `old`, and repeats or lifts all its
    /// entries.
    pub(crate) fn replaces(&self, old: &RevocationList) -> bool {
        let is_newer = self.edition.is_newer_than(&old.edition);
        (&self.issuer, &self.authority_key) == (&old.issuer, &old.authority_key)
            && old.entries.iter().all(|(serial, reason)| {
                self.entries.get(serial) == Some(&Reason::Permanent)
                    || *reason == Reason::Hold && is_newer
            })
    }

    pub(crate) fn is_signed_with(&self, public_key: &[u8]) -> bool {
        if let Some(signer) = self.signer() {
            return signer == public_key;
        }
        let is_valid = Signed::of(&self.der).is_some_and(|it| it.is_signed_with(public_key));
        if is_valid {
            self.signer.get_or_init(|| public_key.to_vec());
        }
        is_valid
    }

    /// The error is a phrase that follows "the list".
    pub(crate) fn from_der(der: &[u8]) -> Result<RevocationList, &'static str> {
        let signed = Signed::of(der).ok_or(MALFORMED)?;
        let mut critical = Vec::new();
        let list = RevocationList::from_fields(der, &signed, &mut critical).ok_or(MALFORMED)?;
        if critical.contains(&DELTA_INDICATOR) {
            return Err("is a delta CRL, which is not supported; use the CA's complete list");
        }
        // A distribution point only narrows the scope, which does not affect the listed entries.
        if critical.iter().any(|id| *id != DISTRIBUTION_POINT) {
            return Err("has an unsupported critical extension, such as that of an indirect CRL");
        }
        if !signature::is_supported(signed.algorithm) {
            return Err("is signed with an unsupported algorithm, such as SHA-1; use SHA-256");
        }
        Ok(list)
    }

    /// Parses the signed fields, and appends the IDs of all critical extensions to `critical`.
    fn from_fields<'a>(
        der: &[u8],
        signed: &Signed<'a>,
        critical: &mut Vec<&'a [u8]>,
    ) -> Option<RevocationList> {
        let mut parse_extensions = |encoded: &'a [u8]| {
            let all = extensions(only(SEQUENCE, encoded)?)?;
            critical.extend(all.iter().filter(|it| it.is_critical).map(|it| it.id));
            Some(all)
        };
        let mut rest = only(SEQUENCE, signed.message)?;
        let version = take(INTEGER, &mut rest).unwrap_or(&[0]);
        let algorithm = take(SEQUENCE, &mut rest)?;
        let issuer = take(SEQUENCE, &mut rest)?.to_vec();
        let this_update = Time::take(&mut rest)?;
        let next_update = Time::take(&mut rest);
        let mut entries = take(SEQUENCE, &mut rest).unwrap_or_default();
        let mut reasons = BTreeMap::new();
        while !entries.is_empty() {
            let mut entry = take(SEQUENCE, &mut entries)?;
            let serial = magnitude(take(INTEGER, &mut entry)?);
            let _revoked_at = Time::take(&mut entry)?;
            let reason = reasons.entry(serial).or_insert(Reason::Hold);
            if entry.is_empty() || value(&parse_extensions(entry)?, REASON_CODE) != CERTIFICATE_HOLD
            {
                *reason = Reason::Permanent;
            }
        }
        let of_list = if rest.is_empty() {
            Vec::new()
        } else {
            parse_extensions(only(LIST_EXTENSIONS, rest)?)?
        };
        let edition = Edition {
            scope: value(&of_list, DISTRIBUTION_POINT).to_vec(),
            number: only(INTEGER, value(&of_list, LIST_NUMBER)).unwrap_or_default().to_vec(),
            issued_s: this_update.seconds(),
        };
        (matches!(version, [0 | 1]) && algorithm == signed.algorithm).then(|| RevocationList {
            der: der.to_vec(),
            issuer_name: display_name(&issuer),
            issuer,
            authority_key: value(&of_list, AUTHORITY_KEY).to_vec(),
            edition,
            next_update,
            entries: reasons,
            signer: OnceLock::new(),
        })
    }
}

impl Edition {
    /// Orders two lists of one scope by their numbers (RFC 5280, section 5.2.3), or by their dates
    /// if the numbers do not decide.
    pub(crate) fn is_newer_than(&self, other: &Edition) -> bool {
        let has_numbers = !self.number.is_empty() && !other.number.is_empty();
        let rank = |edition: &Edition| {
            let number = if has_numbers { magnitude(&edition.number) } else { Vec::new() };
            (number.len(), number, edition.issued_s)
        };
        self.scope == other.scope && rank(self) > rank(other)
    }
}

impl Link {
    pub(crate) fn new(certificate: &Fields<'_>, issuer_key: &[u8]) -> Link {
        Link {
            serial: magnitude(certificate.serial),
            issuer_key: issuer_key.to_vec(),
            issuer_name: display_name(certificate.issuer),
        }
    }
}

/// Formats a serial number as OpenSSL does.
pub fn format_serial(serial: &[u8]) -> String {
    let digits: Vec<_> = magnitude(serial).iter().map(|byte| format!("{byte:02X}")).collect();
    if digits.is_empty() { "00".to_owned() } else { digits.concat() }
}

/// Returns the value of the extension `id`, which is empty if there is none.
fn value<'a>(extensions: &[Extension<'a>], id: &[u8]) -> &'a [u8] {
    extensions.iter().find(|it| it.id == id).map_or(&[], |it| it.value)
}

fn display_name(issuer: &[u8]) -> String {
    common_name(issuer).unwrap_or("unnamed CA").escape_debug().to_string()
}

/// Strips the leading zeros of a serial number, on which some CAs and their lists disagree.
fn magnitude(serial: &[u8]) -> Vec<u8> {
    serial.iter().copied().skip_while(|byte| *byte == 0).collect()
}

impl Time {
    /// Consumes a `UTCTime` or a `GeneralizedTime`. Consumes nothing on failure.
    fn take(input: &mut &[u8]) -> Option<Time> {
        let mut rest = *input;
        let text = match take(UTC_TIME, &mut rest) {
            Some(text) => [if *text.first()? < b'5' { b"20" } else { b"19" }, text].concat(),
            None => take(GENERALIZED_TIME, &mut rest)?.to_vec(),
        };
        let digits = text.strip_suffix(b"Z").filter(|it| it.len() == 14)?;
        let number = |at: usize, length: usize| {
            digits[at..at + length].iter().try_fold(0, |number, digit| {
                Some(10 * number + i64::from(char::from(*digit).to_digit(10)?))
            })
        };
        let [month, day, hour, minute, second] = [4, 6, 8, 10, 12].map(|at| number(at, 2));
        let time = Time([number(0, 4)?, month?, day?, hour?, minute?, second?]);
        *input = rest;
        Some(time)
    }

    /// The seconds since the Unix epoch.
    pub(crate) fn seconds(self) -> i64 {
        const DAYS_TO_EPOCH: i64 = 719_469;
        let [year, month, day, hour, minute, second] = self.0;
        // Count the year from March, so that the leap day is its last day.
        let (year, month) = if month > 2 { (year, month - 3) } else { (year - 1, month + 9) };
        let leap_days = year / 4 - year / 100 + year / 400;
        let days = 365 * year + leap_days + (153 * month + 2) / 5 + day - DAYS_TO_EPOCH;
        ((days * 24 + hour) * 60 + minute) * 60 + second
    }
}

impl std::fmt::Display for Time {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let [year, month, day, hour, minute, second] = self.0;
        write!(f, "{year}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02} UTC")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::der::element;

    #[test]
    fn both_time_formats_convert_to_unix_time() {
        for (tag, text, seconds) in [
            (UTC_TIME, "700101000000Z", Some(0)),
            (UTC_TIME, "240229235959Z", Some(1_709_251_199)),
            (UTC_TIME, "491231235959Z", Some(2_524_607_999)),
            (GENERALIZED_TIME, "21000301000000Z", Some(4_107_542_400)),
            (GENERALIZED_TIME, "240229235959Z", None),
            (UTC_TIME, "2402292359+9Z", None),
            (UTC_TIME, "", None),
        ] {
            let time = Time::take(&mut &element(tag, &[text.as_bytes()])[..]);
            assert_eq!(time.map(Time::seconds), seconds, "{text}");
        }
    }
}

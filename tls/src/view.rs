//! Re-encodes a certificate in the profile that webpki supports.
//!
//! webpki implements the rules of the public web, and rejects several kinds of certificates that
//! private CAs issue and that etcd accepts. A view is a copy with only these differences:
//!
//! | Certificate | View |
//! | --- | --- |
//! | Version 1 or 2 | Version 3 without extensions, so it cannot be an issuer |
//! | A leaf with basic constraints, such as CA:TRUE | No basic constraints |
//! | An intermediate whose key usage lacks `keyCertSign` | No basic constraints, so it is no CA |
//! | Certificate policies | None, because no policy is required |
//! | A leaf without alternative names, on request | Its common name as the alternative name |
//!
//! A view is a function of the signed bytes alone. Its signature is valid only for those bytes,
//! which [`View::signed_bytes_of`] supplies to the signature check.

use std::net::IpAddr;

use rustls::pki_types::CertificateDer;
use rustls::{CertificateError, Error};

use crate::der::{
    BIT_STRING, BOOLEAN, EXTENSIONS, Fields, INTEGER, OCTET_STRING, OID, SEQUENCE, VERSION,
    element, only, take,
};

const KEY_USAGE: &[u8] = &[0x55, 0x1d, 15];
const ALTERNATIVE_NAMES: &[u8] = &[0x55, 0x1d, 17];
const BASIC_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 19];
const CERTIFICATE_POLICIES: &[u8] = &[0x55, 0x1d, 32];

const VERSION_3: &[u8] = &[VERSION, 3, INTEGER, 1, 2];
/// The bit of `keyCertSign` in the first byte of a key usage.
const KEY_CERT_SIGN: u8 = 0x04;
const DNS_NAME: u8 = 0x82;
const IP_ADDRESS: u8 = 0x87;

/// The place of a certificate in a chain.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Position {
    Leaf,
    /// A leaf whose common name counts as its host name if it has no alternative names.
    LeafWithCommonName,
    Intermediate,
}

/// A certificate, and its encoding for webpki.
pub(crate) struct View<'a> {
    pub(crate) original: Fields<'a>,
    pub(crate) der: CertificateDer<'static>,
    /// The `TBSCertificate` element of `der`.
    signed: Vec<u8>,
}

impl<'a> View<'a> {
    pub(crate) fn new(certificate: &'a [u8], position: Position) -> Result<View<'a>, Error> {
        let original = Fields::of(certificate).ok_or(CertificateError::BadEncoding)?;
        let may_issue = position == Position::Intermediate
            && original.extension(KEY_USAGE).is_none_or(allows_certificate_signing);
        let kept = original.extensions.iter().filter(|extension| match extension.id {
            BASIC_CONSTRAINTS => may_issue,
            CERTIFICATE_POLICIES => false,
            _ => true,
        });
        let mut extensions: Vec<u8> = kept.flat_map(|it| it.encoded).copied().collect();
        if position == Position::LeafWithCommonName
            && original.extension(ALTERNATIVE_NAMES).is_none()
        {
            extensions.extend(original.common_name().map_or_default(alternative_name));
        }
        let extensions = element(EXTENSIONS, &[&element(SEQUENCE, &[&extensions])]);
        let signed = element(SEQUENCE, &[VERSION_3, original.body, &extensions]);
        let der = element(SEQUENCE, &[&signed, original.signature]).into();
        Ok(View { original, der, signed })
    }

    /// Returns the bytes that the issuer has signed, if `message` is their form in this view.
    pub(crate) fn signed_bytes_of(&self, message: &[u8]) -> Option<&'a [u8]> {
        (self.signed == message).then_some(self.original.signed)
    }

    /// Returns whether the original certificate has CA:FALSE.
    pub(crate) fn is_marked_as_leaf(&self) -> bool {
        self.original.extension(BASIC_CONSTRAINTS).is_some() && !self.is_ca()
    }

    /// Returns whether the original certificate has CA:TRUE.
    pub(crate) fn is_ca(&self) -> bool {
        let constraints = self.original.extension(BASIC_CONSTRAINTS);
        constraints.and_then(|it| take(BOOLEAN, &mut only(SEQUENCE, it)?)) == Some(&[0xff])
    }
}

fn allows_certificate_signing(key_usage: &[u8]) -> bool {
    matches!(only(BIT_STRING, key_usage), Some([_unused_bits, bits, ..]) if bits & KEY_CERT_SIGN != 0)
}

/// Encodes an extension with `host` as the only subject alternative name.
fn alternative_name(host: &str) -> Vec<u8> {
    let name = match host.parse() {
        Ok(IpAddr::V4(address)) => element(IP_ADDRESS, &[&address.octets()]),
        Ok(IpAddr::V6(address)) => element(IP_ADDRESS, &[&address.octets()]),
        Err(_) => element(DNS_NAME, &[host.as_bytes()]),
    };
    let value = element(OCTET_STRING, &[&element(SEQUENCE, &[&name])]);
    element(SEQUENCE, &[&element(OID, &[ALTERNATIVE_NAMES]), &value])
}

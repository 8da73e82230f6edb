//! Splits a DER certificate into the fields that rustls does not expose, and encodes elements.
//!
//! The parser accepts only DER: expected tags, minimal lengths and no trailing data.

pub(crate) const BOOLEAN: u8 = 0x01;
pub(crate) const INTEGER: u8 = 0x02;
pub(crate) const BIT_STRING: u8 = 0x03;
pub(crate) const OCTET_STRING: u8 = 0x04;
pub(crate) const OID: u8 = 0x06;
pub(crate) const SEQUENCE: u8 = 0x30;
const SET: u8 = 0x31;
pub(crate) const VERSION: u8 = 0xa0;
pub(crate) const EXTENSIONS: u8 = 0xa3;

const COMMON_NAME: &[u8] = &[0x55, 4, 3];
const RSA_ENCRYPTION: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 1];

/// The fields of a certificate. Unless stated otherwise, each is given without its tag and length.
pub(crate) struct Fields<'a> {
    /// The whole `TBSCertificate` element, which is what the issuer has signed.
    pub(crate) signed: &'a [u8],
    /// The elements after `signed`: the signature and its algorithm.
    pub(crate) signature: &'a [u8],
    /// The elements from the serial number to the public key, which every version has.
    pub(crate) body: &'a [u8],
    pub(crate) serial: &'a [u8],
    pub(crate) signature_algorithm: &'a [u8],
    pub(crate) issuer: &'a [u8],
    pub(crate) subject: &'a [u8],
    pub(crate) public_key: &'a [u8],
    pub(crate) extensions: Vec<Extension<'a>>,
}

/// One extension of a certificate or a revocation list.
#[derive(Clone, Copy)]
pub(crate) struct Extension<'a> {
    /// The whole element.
    pub(crate) encoded: &'a [u8],
    pub(crate) id: &'a [u8],
    pub(crate) is_critical: bool,
    pub(crate) value: &'a [u8],
}

impl<'a> Fields<'a> {
    /// Parses a certificate of X.509 version 1, 2 or 3. Returns `None` if it is malformed, has
    /// unique identifiers, or has extensions although its version is not 3.
    pub(crate) fn of(certificate: &'a [u8]) -> Option<Fields<'a>> {
        let outer = only(SEQUENCE, certificate)?;
        let mut signature = outer;
        let mut rest = take(SEQUENCE, &mut signature)?;
        let version = take(VERSION, &mut rest).map_or(Some(&[0][..]), |it| only(INTEGER, it))?;
        let start = rest;
        let serial = take(INTEGER, &mut rest)?;
        let signature_algorithm = take(SEQUENCE, &mut rest)?;
        let issuer = take(SEQUENCE, &mut rest)?;
        let _validity = take(SEQUENCE, &mut rest)?;
        let subject = take(SEQUENCE, &mut rest)?;
        let public_key = take(SEQUENCE, &mut rest)?;
        let extensions = match (version, rest) {
            ([0..=2], []) => Vec::new(),
            ([2], rest) => extensions(only(SEQUENCE, only(EXTENSIONS, rest)?)?)?,
            _ => return None,
        };
        Some(Fields {
            signed: consumed(outer, signature),
            signature,
            body: consumed(start, rest),
            serial,
            signature_algorithm,
            issuer,
            subject,
            public_key,
            extensions,
        })
    }

    /// Returns the value of the extension `id`.
    pub(crate) fn extension(&self, id: &[u8]) -> Option<&'a [u8]> {
        self.extensions.iter().find(|it| it.id == id).map(|it| it.value)
    }

    /// Returns whether the issuer has the subject's name, as in a root certificate.
    pub(crate) fn is_self_issued(&self) -> bool {
        self.issuer == self.subject
    }

    /// Returns the size of the public key in bits, if it is an RSA key.
    pub(crate) fn rsa_bits(&self) -> Option<usize> {
        let mut rest = self.public_key;
        take(OID, &mut take(SEQUENCE, &mut rest)?).filter(|id| *id == RSA_ENCRYPTION)?;
        let key = only(BIT_STRING, rest)?.strip_prefix(&[0])?;
        let modulus = take(INTEGER, &mut only(SEQUENCE, key)?)?;
        Some(modulus.len() * 8 - modulus.first()?.leading_zeros() as usize)
    }

    /// Returns the subject's last common name, which is the most specific one. It serves only as a
    /// host name, never as a user's identity.
    pub(crate) fn common_name(&self) -> Option<&'a str> {
        common_name(self.subject)
    }
}

/// Returns the last common name in the contents of a distinguished name.
pub(crate) fn common_name(mut names: &[u8]) -> Option<&str> {
    let mut last = None;
    while let Some(mut attributes) = take(SET, &mut names) {
        while let Some(mut attribute) = take(SEQUENCE, &mut attributes) {
            if take(OID, &mut attribute)? == COMMON_NAME {
                last = only(*attribute.first()?, attribute);
            }
        }
    }
    str::from_utf8(last?).ok()
}

/// Consumes one element with `tag`, and returns its contents. Consumes nothing on failure.
pub(crate) fn take<'a>(tag: u8, input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, rest) = match input.strip_prefix(&[tag])? {
        [short @ 0..=0x7f, rest @ ..] | [0x81, short @ 0x80..=0xff, rest @ ..] => {
            (usize::from(*short), rest)
        }
        [0x82, high @ 1..=0xff, low, rest @ ..] => {
            (usize::from(*high) << 8 | usize::from(*low), rest)
        }
        [0x83, high @ 1..=0xff, middle, low, rest @ ..] => {
            (usize::from(*high) << 16 | usize::from(*middle) << 8 | usize::from(*low), rest)
        }
        [0x84, top @ 1..=0xff, high, middle, low, rest @ ..] => {
            let digits = [top, high, middle, low].into_iter();
            (digits.fold(0, |length, digit| length << 8 | usize::from(*digit)), rest)
        }
        _ => return None,
    };
    let (contents, rest) = rest.split_at_checked(length)?;
    *input = rest;
    Some(contents)
}

/// Returns the contents of `input` if it is exactly one element with `tag`.
pub(crate) fn only(tag: u8, mut input: &[u8]) -> Option<&[u8]> {
    take(tag, &mut input).filter(|_| input.is_empty())
}

/// Encodes an element whose contents are the concatenation of `parts`.
pub(crate) fn element(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let contents = parts.concat();
    let digits = contents.len().to_le_bytes().into_iter().rev().skip_while(|digit| *digit == 0);
    let mut length: Vec<u8> = digits.collect();
    match length[..] {
        [] => length.push(0),
        [0..=0x7f] => {}
        _ => length.insert(0, 0x80 | u8::try_from(length.len()).expect("a usize has few bytes")),
    }
    [&[tag][..], &length, &contents].concat()
}

pub(crate) fn extensions(mut list: &[u8]) -> Option<Vec<Extension<'_>>> {
    let mut extensions = Vec::new();
    while !list.is_empty() {
        let start = list;
        let mut fields = take(SEQUENCE, &mut list)?;
        let id = take(OID, &mut fields)?;
        let is_critical = take(BOOLEAN, &mut fields).is_some_and(|flag| flag != [0]);
        let value = only(OCTET_STRING, fields)?;
        extensions.push(Extension { encoded: consumed(start, list), id, is_critical, value });
    }
    Some(extensions)
}

/// Returns the part of `whole` that precedes its suffix `rest`.
pub(crate) fn consumed<'a>(whole: &'a [u8], rest: &[u8]) -> &'a [u8] {
    &whole[..whole.len() - rest.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_or_corrupt_certificate_does_not_panic() {
        let made = rcgen::generate_simple_self_signed(["node".to_owned()]).unwrap();
        let der = made.cert.der();
        let fields = Fields::of(der).unwrap();
        assert_eq!(fields.issuer, fields.subject);
        assert_eq!(fields.common_name(), Some("rcgen self signed cert"));
        assert!(Fields::of(&[der, &[0][..]].concat()).is_none());
        for at in 0..der.len() {
            assert!(Fields::of(&der[..at]).is_none());
            for byte in [0, 0x80, 0x82, 0xff] {
                let mut corrupt = der.to_vec();
                corrupt[at] = byte;
                Fields::of(&corrupt).map(|it| (it.rsa_bits(), it.common_name()));
            }
        }
    }

    #[test]
    fn only_minimal_lengths_are_written_and_read() {
        for length in [0, 1, 0x7f, 0x80, 0xff, 0x100, 0xffff, 0x1_0000, 0x100_0000] {
            let contents = vec![7; length];
            assert_eq!(only(SEQUENCE, &element(SEQUENCE, &[&contents])), Some(&contents[..]));
        }
        for padded in
            [&[SEQUENCE, 0x81, 1, 7][..], &[SEQUENCE, 0x82, 0, 1, 7], &[SEQUENCE, 0x83, 0, 0, 1, 7]]
        {
            assert_eq!(only(SEQUENCE, padded), None);
        }
    }
}

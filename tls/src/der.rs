//! Parses the few certificate fields that rustls does not expose.
//!
//! The fields are used to diagnose and monitor a chain, never for authentication.

const VERSION_TAG: u8 = 0xa0;

/// The DER contents of selected certificate fields, without their tags and lengths.
#[derive(Clone, Copy)]
pub(crate) struct Fields<'a> {
    pub(crate) signature_algorithm: &'a [u8],
    pub(crate) issuer: &'a [u8],
    pub(crate) subject: &'a [u8],
}

impl<'a> Fields<'a> {
    /// Parses a DER certificate. Returns `None` if it is malformed.
    pub(crate) fn of(mut certificate: &'a [u8]) -> Option<Fields<'a>> {
        let mut signed = take(&mut certificate)?;
        let mut fields = take(&mut signed)?;
        if fields.first() == Some(&VERSION_TAG) {
            take(&mut fields)?;
        }
        let _serial = take(&mut fields)?;
        let signature_algorithm = take(&mut fields)?;
        let issuer = take(&mut fields)?;
        let _validity = take(&mut fields)?;
        Some(Fields { signature_algorithm, issuer, subject: take(&mut fields)? })
    }
}

/// Consumes one DER element and returns its contents.
fn take<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let [_tag, first, rest @ ..] = *input else { return None };
    let (length, rest) = match usize::from(*first) {
        short @ 0..=0x7f => (short, rest),
        long @ 0x81..=0x83 => {
            let (digits, rest) = rest.split_at_checked(long - 0x80)?;
            (digits.iter().fold(0, |length, digit| length << 8 | usize::from(*digit)), rest)
        }
        _ => return None,
    };
    let (contents, rest) = rest.split_at_checked(length)?;
    *input = rest;
    Some(contents)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_or_corrupt_certificate_does_not_panic() {
        let made = rcgen::generate_simple_self_signed(["node".to_owned()]).unwrap();
        let der = made.cert.der();
        let fields = Fields::of(der).unwrap();
        assert!(fields.issuer == fields.subject && fields.subject.ends_with(b"self signed cert"));
        for at in 0..der.len() {
            assert!(Fields::of(&der[..at]).is_none());
            for byte in [0, 0x80, 0x83, 0xff] {
                let mut corrupt = der.to_vec();
                corrupt[at] = byte;
                Fields::of(&corrupt);
            }
        }
    }
}

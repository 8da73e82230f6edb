//! Parses the scalars that the proto3 JSON mapping lets a client spell in several ways.
//!
//! The parsers accept every spelling that etcd accepts, and other spellings that have only one
//! possible value. They never round.

use base64::engine::general_purpose::{GeneralPurpose, GeneralPurposeConfig, NO_PAD};
use base64::{Engine, alphabet};

/// Parses a decimal number such as `7`, `7.0` or `0.7e1`, whose value must be an integer. Returns
/// `None` for a fraction, and for an integer that does not fit the result.
pub(super) fn parse_integer(text: &str) -> Option<i128> {
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (is_negative, mantissa) = split_sign(mantissa);
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let digits = || whole.bytes().chain(fraction.bytes());
    if !is_decimal(digits()) || !is_decimal(split_sign(exponent).1.bytes()) {
        return None;
    }
    if digits().all(|digit| digit == b'0') {
        return Some(0);
    }
    // Without its trailing zeros, the mantissa is no multiple of ten, so a negative power of ten
    // always leaves a fraction.
    let length = digits().count() - digits().rev().take_while(|digit| *digit == b'0').count();
    let power = exponent.parse::<isize>().ok()?.checked_add_unsigned(whole.len())?;
    let power = u32::try_from(power.checked_sub_unsigned(length)?).ok()?;
    let significand = digits().take(length).try_fold(0_i128, |number, digit| {
        number.checked_mul(10)?.checked_add((digit - b'0').into())
    })?;
    let magnitude = significand.checked_mul(10_i128.checked_pow(power)?)?;
    Some(if is_negative { -magnitude } else { magnitude })
}

/// Decodes standard or URL-safe base64. Ignores padding, line breaks, and the bits of the last
/// character that belong to no byte.
pub(super) fn decode_base64(text: &str) -> Option<Vec<u8>> {
    const LENIENT: GeneralPurposeConfig = NO_PAD.with_decode_allow_trailing_bits(true);
    const STANDARD: GeneralPurpose = GeneralPurpose::new(&alphabet::STANDARD, LENIENT);
    const URL_SAFE: GeneralPurpose = GeneralPurpose::new(&alphabet::URL_SAFE, LENIENT);
    let decode = |text: &str| {
        let text = text.trim_end_matches('=');
        STANDARD.decode(text).or_else(|_| URL_SAFE.decode(text)).ok()
    };
    decode(text).or_else(|| decode(&text.replace(['\r', '\n'], "")))
}

/// Returns whether `text` is negative, and `text` without its sign.
fn split_sign(text: &str) -> (bool, &str) {
    (text.starts_with('-'), text.strip_prefix(['+', '-']).unwrap_or(text))
}

/// Whether `text` consists of one or more digits.
fn is_decimal(text: impl Iterator<Item = u8>) -> bool {
    let mut text = text.peekable();
    text.peek().is_some() && text.all(|byte| byte.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression test: numbers were parsed as `f64`, which rejected large integers and rounded
    /// some fractions to integers.
    #[test]
    fn integer_is_parsed_exactly() {
        for (text, expected) in [
            ("-7", -7),
            ("1e17", 100_000_000_000_000_000),
            ("9007199254740993.0", 9_007_199_254_740_993),
            ("1.8446744073709551615E+19", u64::MAX.into()),
            ("1200e-2", 12),
            ("0.001e3", 1),
            ("-0.0e99999999999999999999", 0),
            ("+1", 1),
            ("01", 1),
            (".5e1", 5),
            ("1.", 1),
        ] {
            assert_eq!(parse_integer(text), Some(expected), "{text}");
        }
        let fractions = ["1.5", "1e-400", "1.0000000000000000001", "120e-2"];
        let too_large = ["1e39", "1e4294967296", "1e9223372036854775807", &"9".repeat(40)];
        let malformed = ["", "-", ".", "e1", "0e", "0e+", "--1", "1.2.3", " 1", "0x1", "NaN"];
        for text in [&fractions[..], &too_large, &malformed].concat() {
            assert_eq!(parse_integer(text), None, "{text}");
        }
    }

    /// Regression test: base64 whose unused bits were not zero was rejected.
    #[test]
    fn base64_is_decoded_whatever_its_padding_and_unused_bits() {
        for text in ["YQ==", "YQ", "YR==", "Yf", "YQ=", "YQ===", "Y\r\nQ==\n"] {
            assert_eq!(decode_base64(text).unwrap(), b"a", "{text}");
        }
        for text in ["+/8=", "+/9=", "-_9"] {
            assert_eq!(decode_base64(text).unwrap(), [0xfb, 0xff], "{text}");
        }
        assert_eq!(decode_base64("").unwrap(), b"");
        for text in ["Y", "YWJjZ", "+_8=", "YQ==YQ==", "Y Q=", "é"] {
            assert_eq!(decode_base64(text), None, "{text}");
        }
    }
}

//! Parses sizes and durations, in the spellings that common tools print. A spelling that tools
//! interpret differently, such as `512M` or a month, is rejected with the reason.
//!
//! An error describes what is allowed, so that it can follow "expected" or "is not".

use std::time::Duration;

use jiff::{Span, SpanRelativeTo};

const SIZE_FORMS: &str = "a size in bytes, such as 65536, 64KiB, 256MiB or 1GiB";
const DURATION_FORMS: &str = "a duration with a unit, such as 500ms, 10s, 5m, 1h or 7d";
const FRACTION: &str = "only the last number may have a fraction, with a leading digit and a unit \
    of at most hours; write 36h for 1.5d";
const COMMA: &str = "a comma can separate decimals or thousands; use a decimal point, or no comma";

/// The prefixes of sizes, from the first power of 1,000 or 1,024 upward.
const SIZE_PREFIXES: [char; 4] = ['K', 'M', 'G', 'T'];

/// Parses a size. A fraction is rounded down to whole bytes.
///
/// | unit | meaning |
/// | --- | --- |
/// | none, `B`, `bytes` | bytes |
/// | `KiB` to `TiB` and `Ki` to `Ti`, in any case | powers of 1,024 |
/// | `kB`, and `KB` to `TB` | powers of 1,000 |
/// | `K` to `T`, `kb` to `tb` | an error, because tools disagree |
pub fn parse_bytes(text: &str) -> Result<u64, String> {
    let because = |cause: &str| format!("{SIZE_FORMS} ({cause})");
    if text.contains(',') {
        return Err(because(COMMA));
    }
    let Some((number, unit, "")) = split_term(text.trim()) else {
        return Err(SIZE_FORMS.to_owned());
    };
    let upper = unit.to_ascii_uppercase();
    let factor = if ["", "B", "BYTE", "BYTES"].contains(&upper.as_str()) {
        if number.contains('.') {
            return Err(because("a fraction needs a unit"));
        }
        1
    } else {
        let mut prefixes = (1..).zip(SIZE_PREFIXES);
        let (power, prefix) = prefixes.find(|(_, it)| upper.starts_with(*it)).ok_or(SIZE_FORMS)?;
        match &upper[1..] {
            "I" | "IB" => 1_024_u64.pow(power),
            "B" if unit.ends_with('B') => 1_000_u64.pow(power),
            "" | "B" => {
                return Err(because(&format!(
                    "`{unit}` can mean a power of 1,000 or of 1,024; write {number}{prefix}B or \
                     {number}{prefix}iB"
                )));
            }
            _ => return Err(SIZE_FORMS.to_owned()),
        }
    };
    let bytes = multiply(number, factor).ok_or(SIZE_FORMS)?;
    u64::try_from(bytes).map_err(|_| because("the value is too large"))
}

/// Formats a size for a table, rounded down to a tenth of its unit.
pub fn format_bytes(bytes: u64) -> String {
    let units = (1..).zip(SIZE_PREFIXES).map(|(power, prefix)| (1_024_u64.pow(power), prefix));
    let Some((unit, prefix)) = units.take_while(|(unit, _)| *unit <= bytes).last() else {
        return format!("{bytes} B");
    };
    match (bytes / unit, bytes % unit * 10 / unit) {
        (whole, 0) => format!("{whole} {prefix}iB"),
        (whole, tenths) => format!("{whole}.{tenths} {prefix}iB"),
    }
}

/// Parses a duration of whole milliseconds: `0`, numbers with units in descending order, such as
/// `90s`, `1.5h`, `1h30m` or `15 minutes`, or ISO 8601, such as `PT1H30M`. Only the last number may
/// have a fraction, and only with hours or a smaller unit.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let because = |cause: &str| format!("{DURATION_FORMS} ({cause})");
    let months = || because("months and years vary in length; use days, or `m` for minutes");
    let text = text.trim();
    if text == "0" {
        return Ok(Duration::ZERO);
    }
    if text.contains(',') {
        return Err(because(COMMA));
    }
    if !text.starts_with('P') && text.split(|it: char| !it.is_alphabetic()).any(|it| it == "M") {
        return Err(months());
    }
    let malformed = |_| if text.contains('.') { because(FRACTION) } else { DURATION_FORMS.into() };
    let span: Span = text.to_lowercase().parse().map_err(malformed)?;
    let length = span.to_duration(SpanRelativeTo::days_are_24_hours()).map_err(|_| months())?;
    let length = Duration::try_from(length).map_err(|_| DURATION_FORMS)?;
    if !length.subsec_nanos().is_multiple_of(1_000_000) {
        return Err(because("the resolution is 1ms"));
    }
    Ok(length)
}

/// Like [`parse_duration`], but also accepts the other forms of Go, such as `.5s` and `1.5h30m`.
pub fn parse_go_duration(text: &str) -> Result<Duration, String> {
    let Some((number, unit, rest)) = split_term(text.trim()) else { return parse_duration(text) };
    let zero = if number.starts_with('.') { "0" } else { "" };
    let first = parse_duration(&format!("{zero}{number}{}", unit.replace('\u{3bc}', "u")))?;
    if rest.is_empty() { Ok(first) } else { Ok(first.saturating_add(parse_go_duration(rest)?)) }
}

/// Splits `text` into a number, the letters that follow it, and the rest.
fn split_term(text: &str) -> Option<(&str, &str, &str)> {
    let rest = text.trim_start_matches(|it: char| it.is_ascii_digit() || it == '.');
    let (number, rest) = (&text[..text.len() - rest.len()], rest.trim_start());
    let after = rest.trim_start_matches(char::is_alphabetic);
    (!number.is_empty()).then(|| (number, &rest[..rest.len() - after.len()], after.trim_start()))
}

/// Multiplies a decimal number by `factor`, and rounds the product down.
fn multiply(number: &str, factor: u64) -> Option<u128> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
    let scale = 10_u128.checked_pow(u32::try_from(fraction.len()).ok()?)?;
    let part = fraction.parse::<u128>().ok()?.checked_mul(factor.into())?;
    let whole = if whole.is_empty() { 0 } else { whole.parse::<u128>().ok()? };
    whole.checked_mul(factor.into())?.checked_add(part / scale)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_bytes_or_have_a_binary_unit() {
        assert_eq!(parse_bytes("0"), Ok(0));
        assert_eq!(parse_bytes("4096"), Ok(4096));
        assert_eq!(parse_bytes("64KiB"), Ok(65_536));
        assert_eq!(parse_bytes("256 MiB"), Ok(268_435_456));
        assert_eq!(parse_bytes("1GiB"), Ok(1_073_741_824));
    }

    #[test]
    fn malformed_and_oversized_sizes_are_rejected() {
        for bad in [
            "",
            "MiB",
            "-1",
            "+1",
            "1.5",
            "1.GiB",
            "1Gi2",
            "1M",
            "1mb",
            "1\u{e9}",
            "x",
            "18446744073709551615KiB",
        ] {
            assert!(parse_bytes(bad).is_err(), "{bad}");
        }
    }

    /// Regression: the spellings of Kubernetes, Go and `date` were rejected.
    #[test]
    fn spellings_of_other_tools_are_accepted_unless_they_are_ambiguous() {
        for (text, bytes) in [("1Gi", 1 << 30), ("1.5GiB", 3 << 29), ("1TiB", 1 << 40), ("7B", 7)] {
            assert_eq!(parse_bytes(text), Ok(bytes), "{text}");
        }
        for (text, minutes) in
            [("4w", 40_320), ("168h0m0s", 10_080), ("1.5h", 90), ("1 hour 5 minutes", 65)]
        {
            assert_eq!(parse_duration(text), Ok(Duration::from_mins(minutes)), "{text}");
        }
        for (text, bytes) in [("1.5 GB", 1_500_000_000), ("2kB", 2_000), (" 4gib\r", 4 << 30)] {
            assert_eq!(parse_bytes(text), Ok(bytes), "{text}");
        }
        for (text, ms) in [
            ("0", 0),
            ("1.5s", 1_500),
            ("15 minutes", 900_000),
            ("PT1H30M", 5_400_000),
            ("2000\u{b5}s", 2),
            ("PT1M30S", 90_000),
            (" 1H\r", 3_600_000),
            ("1m0.25s", 60_250),
        ] {
            assert_eq!(parse_duration(text), Ok(Duration::from_millis(ms)), "{text}");
        }
        assert!(parse_bytes("512M").unwrap_err().contains("1,024; write 512MB or 512MiB"));
        assert!(parse_bytes("1,500MiB").unwrap_err().contains("comma"));
        assert!(parse_duration("1500us").unwrap_err().contains("resolution"));
        assert!(parse_duration("5M").unwrap_err().contains("`m` for minutes"));
        assert!(parse_duration("6mo").unwrap_err().contains("use days"));
    }

    #[test]
    fn go_durations_may_have_a_fraction_in_any_term() {
        for (text, ms) in
            [("0", 0), (".5s", 500), ("1.5h30m", 7_200_000), ("1m.5s", 60_500), ("2000\u{3bc}s", 2)]
        {
            assert_eq!(parse_go_duration(text), Ok(Duration::from_millis(ms)), "{text}");
        }
        for bad in ["", "10", "-1s", "1h30", "1,5s", "1h-5m", "5M"] {
            assert!(parse_go_duration(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn negative_and_calendar_durations_are_rejected() {
        for bad in ["1h ago", "-PT1H", "P1M", "1y"] {
            assert!(parse_duration(bad).is_err(), "{bad}");
        }
        assert!(parse_duration("1.5d").unwrap_err().contains("36h"));
    }

    #[test]
    fn durations_require_a_unit() {
        assert_eq!(parse_duration("250ms"), Ok(Duration::from_millis(250)));
        assert_eq!(parse_duration("10s"), Ok(Duration::from_secs(10)));
        assert_eq!(parse_duration("5m"), Ok(Duration::from_mins(5)));
        assert_eq!(parse_duration("7d"), Ok(Duration::from_hours(7 * 24)));
        assert_eq!(parse_duration("24h"), Ok(Duration::from_hours(24)));
        for bad in ["", "10", "s", "-1s", "0.5ms", "1h30", "1m1h", "1,5s", "18446744073709551615h"]
        {
            assert!(parse_duration(bad).is_err(), "{bad}");
        }
    }
}

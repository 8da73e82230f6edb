//! Parses sizes and durations, in the spellings that common tools print. A spelling that tools
//! interpret differently, such as `1GB` or a month, is rejected with the reason.

use std::time::Duration;

const SIZE_FORMS: &str = "a size in bytes, such as 65536, 64KiB, 256MiB or 1GiB";
const DURATION_FORMS: &str = "a duration with a unit, such as 500ms, 10s, 5m, 1h or 7d";

/// The spellings of each unit of time, and its length in milliseconds.
const TIME_UNITS: [(&[&str], u64); 6] = [
    (&["ms", "millisecond", "milliseconds"], 1),
    (&["s", "sec", "secs", "second", "seconds"], 1_000),
    (&["m", "min", "mins", "minute", "minutes"], 60_000),
    (&["h", "hour", "hours"], 3_600_000),
    (&["d", "day", "days"], 86_400_000),
    (&["w", "week", "weeks"], 604_800_000),
];

/// Parses a size: a number of bytes, or a number with a binary unit from `KiB` to `TiB`, whose `B`
/// is optional. A fraction is rounded down to whole bytes.
pub fn parse_bytes(text: &str) -> Result<u64, String> {
    let Some((number, unit, "")) = split_term(text) else { return Err(SIZE_FORMS.to_owned()) };
    let bits = match unit.strip_suffix('B').unwrap_or(unit) {
        "" if !number.contains('.') => 0,
        "Ki" => 10,
        "Mi" => 20,
        "Gi" => 30,
        "Ti" => 40,
        "k" | "K" | "M" | "G" | "T" => {
            return Err(format!("{SIZE_FORMS} (`{unit}` can mean a power of 1,000 or of 1,024)"));
        }
        _ => return Err(SIZE_FORMS.to_owned()),
    };
    multiply(number, 1 << bits).map(|(bytes, _)| bytes).ok_or_else(|| SIZE_FORMS.to_owned())
}

/// Parses a duration of whole milliseconds: one or more numbers with units in descending order,
/// such as `90s`, `1.5h`, `1h30m` or `15 minutes`.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let (mut rest, mut total_ms, mut previous_ms) = (text, 0_u64, u64::MAX);
    loop {
        let (number, unit, after) = split_term(rest).ok_or(DURATION_FORMS)?;
        if ["M", "mo", "month", "months", "y", "year", "years"].contains(&unit) {
            return Err(format!("{DURATION_FORMS} (months and years vary in length; use days)"));
        }
        let unit = TIME_UNITS.iter().find(|(names, ms)| names.contains(&unit) && *ms < previous_ms);
        previous_ms = unit.ok_or(DURATION_FORMS)?.1;
        let exact = multiply(number, previous_ms).filter(|(_, is_exact)| *is_exact);
        total_ms = exact.and_then(|(ms, _)| total_ms.checked_add(ms)).ok_or(DURATION_FORMS)?;
        if after.is_empty() {
            return Ok(Duration::from_millis(total_ms));
        }
        rest = after;
    }
}

/// Splits `text` into a number, the letters that follow it, and the rest.
fn split_term(text: &str) -> Option<(&str, &str, &str)> {
    let rest = text.trim_start_matches(|it: char| it.is_ascii_digit() || it == '.');
    let (number, rest) = (&text[..text.len() - rest.len()], rest.trim_start());
    let after = rest.trim_start_matches(|it: char| it.is_ascii_alphabetic());
    (!number.is_empty()).then(|| (number, &rest[..rest.len() - after.len()], after.trim_start()))
}

/// Multiplies a decimal number by `factor`. Returns the product, and whether it is exact.
fn multiply(number: &str, factor: u64) -> Option<(u64, bool)> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
    let scale = 10_u128.checked_pow(u32::try_from(fraction.len()).ok()?)?;
    let part = fraction.parse::<u128>().ok()?.checked_mul(factor.into())?;
    let product = whole.parse::<u64>().ok()?.checked_mul(factor)?;
    Some((product.checked_add(u64::try_from(part / scale).ok()?)?, part.is_multiple_of(scale)))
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
        for bad in
            ["", "MiB", "-1", "+1", "1.5", "1.GiB", "1Gi2", "1MB", "x", "18446744073709551615KiB"]
        {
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
        assert!(parse_bytes("1GB").unwrap_err().contains("1,000 or of 1,024"));
        assert!(parse_duration("6mo").unwrap_err().contains("use days"));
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

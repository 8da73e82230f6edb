//! Parses sizes and durations, in the spellings that common tools print. A spelling that tools
//! interpret differently, such as `512M` or a month, is rejected with the reason.
//!
//! An error describes what is allowed, so that it can follow "expected" or "is not".

use std::time::Duration;

const SIZE_FORMS: &str = "a size in bytes, such as 65536, 64KiB, 256MiB or 1GiB";
const DURATION_FORMS: &str = "a duration with a unit, such as 500ms, 10s, 5m, 1h or 7d";
const COMMA: &str = "a comma can separate decimals or thousands; use a decimal point, or no comma";

/// The prefixes of sizes, from the first power of 1,000 or 1,024 upward.
const SIZE_PREFIXES: [char; 4] = ['K', 'M', 'G', 'T'];

const MS: u64 = 1_000_000;
/// The spellings of each unit of time, and its length in nanoseconds.
const TIME_UNITS: [(&[&str], u64); 8] = [
    (&["ns"], 1),
    (&["us", "\u{b5}s", "\u{3bc}s"], 1_000),
    (&["ms", "msec", "millisecond", "milliseconds"], MS),
    (&["s", "sec", "secs", "second", "seconds"], 1_000 * MS),
    (&["m", "min", "mins", "minute", "minutes"], 60_000 * MS),
    (&["h", "hr", "hrs", "hour", "hours"], 3_600_000 * MS),
    (&["d", "day", "days"], 86_400_000 * MS),
    (&["w", "week", "weeks"], 604_800_000 * MS),
];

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
    let (bytes, _) = multiply(number, factor).ok_or(SIZE_FORMS)?;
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

/// Parses a duration of whole milliseconds: `0`, or numbers with units in descending order, such as
/// `90s`, `1.5h`, `1h30m` or `15 minutes`. Java's spelling of times, `PT1H30M`, is accepted too.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let because = |cause: &str| format!("{DURATION_FORMS} ({cause})");
    let too_precise = || because("the resolution is 1ms");
    let text = text.trim();
    let text = text.strip_prefix("PT").map_or_else(|| text.to_owned(), str::to_lowercase);
    if text == "0" {
        return Ok(Duration::ZERO);
    }
    if text.contains(',') {
        return Err(because(COMMA));
    }
    let (mut rest, mut total_ns, mut previous_ns) = (text.as_str(), 0_u128, u64::MAX);
    while !rest.is_empty() || previous_ns == u64::MAX {
        let (number, unit, after) = split_term(rest).ok_or(DURATION_FORMS)?;
        let lower = unit.to_lowercase();
        if unit == "M" || ["mo", "month", "months", "y", "year", "years"].contains(&&*lower) {
            return Err(because("months and years vary in length; use days, or `m` for minutes"));
        }
        if unit.is_empty() {
            return Err(DURATION_FORMS.to_owned());
        }
        let unit = TIME_UNITS.iter().find(|(names, _)| names.contains(&lower.as_str()));
        let unit_ns = unit.ok_or(DURATION_FORMS)?.1;
        if unit_ns >= previous_ns {
            return Err(because("each unit may appear once, with the largest first"));
        }
        let (ns, is_exact) = multiply(number, unit_ns).ok_or(DURATION_FORMS)?;
        if !is_exact {
            return Err(too_precise());
        }
        (rest, total_ns, previous_ns) = (after, total_ns.saturating_add(ns), unit_ns);
    }
    let ms = u64::try_from(total_ns / u128::from(MS));
    let ms = ms.map_err(|_| because("the value is too large"))?;
    if total_ns.is_multiple_of(MS.into()) {
        Ok(Duration::from_millis(ms))
    } else {
        Err(too_precise())
    }
}

/// Splits `text` into a number, the letters that follow it, and the rest.
fn split_term(text: &str) -> Option<(&str, &str, &str)> {
    let rest = text.trim_start_matches(|it: char| it.is_ascii_digit() || it == '.');
    let (number, rest) = (&text[..text.len() - rest.len()], rest.trim_start());
    let after = rest.trim_start_matches(char::is_alphabetic);
    (!number.is_empty()).then(|| (number, &rest[..rest.len() - after.len()], after.trim_start()))
}

/// Multiplies a decimal number by `factor`. Returns the product, and whether it is exact.
fn multiply(number: &str, factor: u64) -> Option<(u128, bool)> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
    let scale = 10_u128.checked_pow(u32::try_from(fraction.len()).ok()?)?;
    let part = fraction.parse::<u128>().ok()?.checked_mul(factor.into())?;
    let whole = if whole.is_empty() { 0 } else { whole.parse::<u128>().ok()? };
    let product = whole.checked_mul(factor.into())?.checked_add(part / scale)?;
    Some((product, part.is_multiple_of(scale)))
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
            (".5s", 500),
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

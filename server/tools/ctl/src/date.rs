//! Formats and parses the times in output and arguments.

use std::time::Duration;

use time::OffsetDateTime;

mod time_text;

pub use time_text::parse_time;

/// The Gregorian calendar repeats exactly after this many years.
const YEARS_PER_CYCLE: u64 = 400;
const SECONDS_PER_CYCLE: u64 = 146_097 * 86_400;

/// Formats milliseconds since the Unix epoch as `2026-12-21 01:48:17 UTC`.
pub fn utc(ms: u64) -> String {
    // Split the timestamp into whole 400-year calendar cycles and a remainder, and pass only the
    // remainder to the `time` crate. That crate supports years only up to 9999, but a backup or a
    // server can supply any timestamp.
    let seconds = ms / 1_000;
    let (cycles, rest) = (seconds / SECONDS_PER_CYCLE, seconds % SECONDS_PER_CYCLE);
    let at = OffsetDateTime::UNIX_EPOCH + Duration::from_secs(rest);
    let year = cycles * YEARS_PER_CYCLE + u64::from(at.year().unsigned_abs());
    let (month, day) = (u8::from(at.month()), at.day());
    let (hour, minute, second) = at.to_hms();
    format!("{year:04}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02} UTC")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_are_formatted_as_utc_dates() {
        for (ms, date) in [
            (0, "1970-01-01 00:00:00 UTC"),
            (951_782_399_999, "2000-02-28 23:59:59 UTC"),
            (951_782_400_000, "2000-02-29 00:00:00 UTC"),
            (1_700_000_000_000, "2023-11-14 22:13:20 UTC"),
            (4_107_542_400_000, "2100-03-01 00:00:00 UTC"),
            (253_402_300_800_000, "10000-01-01 00:00:00 UTC"),
            (u64::MAX, "584556019-04-03 14:25:51 UTC"),
        ] {
            assert_eq!(utc(ms), date);
        }
    }
}

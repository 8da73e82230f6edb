//! Formats and parses the times in output and arguments.

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;
use support::units::parse_duration;

const TIME_FORMS: &str = "expected a time with a zone in the form of 2026-03-14T09:26:53Z, \
    2026-03-14T10:26:53.5+01:00 (`date -Iseconds`) or '2026-03-14 09:26:53 UTC', or a relative \
    time such as '15m ago'";

/// The Gregorian calendar repeats exactly after this many years.
const YEARS_PER_CYCLE: u64 = 400;
const SECONDS_PER_CYCLE: u64 = 146_097 * 86_400;

/// Formats milliseconds since the Unix epoch as `2026-12-21 01:48:17 UTC`.
pub fn utc(ms: u64) -> String {
    // Split the timestamp into whole 400-year calendar cycles and a remainder, and pass only the
    // remainder to `jiff`. That crate supports years only up to 9999, but a backup or a
    // server can supply any timestamp.
    let seconds = ms / 1_000;
    let (cycles, rest) = (seconds / SECONDS_PER_CYCLE, seconds % SECONDS_PER_CYCLE);
    let at = Timestamp::from_second(rest.cast_signed()).expect("one cycle is in range");
    let at = Offset::UTC.to_datetime(at);
    let year = cycles * YEARS_PER_CYCLE + u64::from(at.year().unsigned_abs());
    format!("{year:04}-{} UTC", at.strftime("%m-%d %H:%M:%S"))
}

/// Parses a time into milliseconds since the Unix epoch.
///
/// A time without a zone is an error, because a wrong guess would select the wrong hour.
pub fn parse_time(text: &str, now_ms: u64) -> Result<u64, String> {
    let text = text.trim();
    let ms = if let Some(duration) = text.strip_suffix("ago") {
        let ago = parse_duration(duration);
        let ago = ago.map_err(|allowed| format!("expected a time; `ago` follows {allowed}"))?;
        i128::from(now_ms) - ago.as_millis().cast_signed()
    } else if let Ok(at) = text.replace(" UTC", "Z").parse::<Timestamp>() {
        at.as_millisecond().into()
    } else if text.contains(':') && text.parse::<DateTime>().is_ok() {
        return Err(
            "the time has no zone; append Z for UTC, or an offset such as +01:00".to_owned()
        );
    } else {
        return Err(TIME_FORMS.to_owned());
    };
    u64::try_from(ms).map_err(|_| "the time is before 1970".to_owned())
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

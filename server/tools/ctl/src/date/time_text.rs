//! Parses a time in the spellings that logs, `date` and other tools print.
//!
//! A time without a zone is an error, because a wrong guess would select the wrong hour.

use support::units::parse_duration;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

const TIME_FORMS: &str = "expected a time with a zone, such as 2026-03-14T09:26:53Z, \
    2026-03-14T10:26:53.5+01:00 or '2026-03-14 09:26:53 UTC', or a relative time such as '15m ago'";
const MONTHS: [&str; 12] =
    ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];
const WEEKDAYS: [&str; 7] = ["Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun"];
/// A greater Unix time would be after the year 5000 in seconds, so it has another unit.
const UNIX_MS_MAX: u128 = 100_000_000_000_000;

/// Parses a time into milliseconds since the Unix epoch.
pub fn parse_time(text: &str, now_ms: u64) -> Result<u64, String> {
    let text = text.trim();
    let ms = if let Some(duration) = text.strip_suffix("ago") {
        let ago = parse_duration(duration.trim_end());
        let ago = ago.map_err(|allowed| format!("expected a time; `ago` follows {allowed}"))?;
        i128::from(now_ms) - ago.as_millis().cast_signed()
    } else if let Some(seconds) = text.strip_prefix('@') {
        // Drop the digits below a millisecond.
        let seconds = seconds.find('.').and_then(|at| seconds.get(..at + 4)).unwrap_or(seconds);
        let is_number = seconds.bytes().all(|it| it.is_ascii_digit() || it == b'.');
        let since = parse_duration(&format!("{seconds}s")).ok().map(|since| since.as_millis());
        let since = since.filter(|ms| is_number && *ms < UNIX_MS_MAX);
        since.ok_or("expected a time; `@` precedes the seconds since 1970")?.cast_signed()
    } else {
        let (date, clock, zone) =
            split_iso(text).or_else(|| split_words(text)).ok_or(TIME_FORMS)?;
        let seconds = if clock.len() == "09:26".len() { ":00" } else { "" };
        let parse =
            |zone| OffsetDateTime::parse(&format!("{date}T{clock}{seconds}{zone}"), &Rfc3339);
        parse("Z".to_owned()).map_err(|_| TIME_FORMS)?;
        parse(standard_zone(&zone)?).map_err(|_| TIME_FORMS)?.unix_timestamp_nanos() / 1_000_000
    };
    u64::try_from(ms).map_err(|_| "the time is before 1970".to_owned())
}

/// Splits a time such as `2026-03-14 10:26:53 +0100` into its date, time of day and zone.
fn split_iso(text: &str) -> Option<(String, String, String)> {
    let (date, rest) = text.split_once(['T', 't', ' ']).filter(|(date, _)| date.contains('-'))?;
    let zone = rest.trim_start_matches(|it: char| it.is_ascii_digit() || ":.,".contains(it));
    Some((date.to_owned(), rest[..rest.len() - zone.len()].replace(',', "."), zone.to_owned()))
}

/// Splits a time with the name of a month, such as `Sat Mar 14 09:26:53 UTC 2026`.
fn split_words(text: &str) -> Option<(String, String, String)> {
    let mut words: Vec<&str> = text.split([' ', ',']).filter(|word| !word.is_empty()).collect();
    words.retain(|word| !WEEKDAYS.contains(word));
    let mut take =
        |is_it: fn(&str) -> bool| words.iter().position(|it| is_it(it)).map(|at| words.remove(at));
    let month = take(|word| MONTHS.contains(&word))?;
    let month = 1 + MONTHS.iter().position(|name| *name == month)?;
    let year = take(|word| word.len() == 4 && is_digits(word))?;
    let day = take(|word| word.len() <= 2 && is_digits(word))?;
    let clock = take(|word| word.split_once(':').is_some_and(|(hour, _)| is_digits(hour)))?;
    let (hour, rest) = clock.split_once(':')?;
    let hour = match (hour.parse::<u8>().ok()?, take(|word| ["AM", "PM"].contains(&word))) {
        (hour, None) => hour,
        (hour @ 1..=12, Some(half)) => hour % 12 + if half == "PM" { 12 } else { 0 },
        (_, Some(_)) => return None,
    };
    Some((format!("{year}-{month:02}-{day:0>2}"), format!("{hour:02}:{rest}"), words.join(" ")))
}

/// Rewrites a zone as RFC 3339 requires it. Go prints the zone's name after its offset.
fn standard_zone(zone: &str) -> Result<String, String> {
    let is_name = |word: &str| word.bytes().all(|it| it.is_ascii_alphabetic());
    let offset = match zone.split_whitespace().collect::<Vec<_>>()[..] {
        [] => Err("the time has no zone; append Z for UTC, or an offset such as +01:00".to_owned()),
        ["Z" | "z" | "UTC" | "GMT"] => Ok("+00"),
        [name] if is_name(name) => {
            Err(format!("the zone `{name}` is ambiguous; use UTC, or an offset such as +01:00"))
        }
        [offset] => Ok(offset),
        [offset, name] if is_name(name) && !["AM", "PM"].contains(&name) => Ok(offset),
        _ => Err(TIME_FORMS.to_owned()),
    }?;
    Ok(match offset.split_at_checked(3) {
        Some((hours, "")) => format!("{hours}:00"),
        Some((hours, minutes)) if is_digits(minutes) => format!("{hours}:{minutes}"),
        _ => offset.to_owned(),
    })
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|it| it.is_ascii_digit())
}

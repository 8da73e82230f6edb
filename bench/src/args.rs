//! Parses, validates and formats the values of command-line options. Every layer of this crate may
//! use these helpers.

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

use clap::ValueEnum;

use crate::error::{Error, usage};

/// Parses a number within `allowed`. The error states the allowed range.
pub(crate) fn parse_number<N: FromStr + PartialOrd + fmt::Display>(
    text: &str,
    allowed: &RangeInclusive<N>,
) -> Result<N, String> {
    let number = text.parse().ok().filter(|number| allowed.contains(number));
    number.ok_or_else(|| {
        format!("`{text}` is not a number from {} to {}", allowed.start(), allowed.end())
    })
}

/// Parses an enum value by its command-line name. The error lists the valid names.
pub(crate) fn parse_named<T: ValueEnum + fmt::Display>(name: &str) -> Result<T, String> {
    T::from_str(name, true).map_err(|_| {
        let names: Vec<String> = T::value_variants().iter().map(T::to_string).collect();
        format!("`{name}` is not one of {}", names.join(", "))
    })
}

/// Implements `Display` for enums, as the command-line name of each value.
macro_rules! display_as_name {
    ($($name:ty),+) => {$(
        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                let value = clap::ValueEnum::to_possible_value(self);
                f.write_str(value.expect("no value is hidden").get_name())
            }
        }
    )+};
}
pub(crate) use display_as_name;

/// Checks a value size against the protocol's limit.
pub(crate) fn check_value_bytes(given: usize) -> Result<usize, Error> {
    let max = protocol::VALUE_BYTES_MAX;
    if given > max {
        return Err(usage(format!("--value-bytes {given} exceeds the limit of {max}")));
    }
    Ok(given)
}

/// Converts the value of `option` from seconds to nanoseconds. Rejects negative values and more
/// than 100 days.
#[expect(clippy::cast_possible_truncation, reason = "the range was checked")]
#[expect(clippy::cast_sign_loss, reason = "the range was checked")]
pub(crate) fn seconds_to_ns(
    option: &str,
    seconds: f64,
    must_be_positive: bool,
) -> Result<u64, Error> {
    let is_good = (0.0..=8_640_000.0).contains(&seconds) && (seconds > 0.0 || !must_be_positive);
    if !is_good {
        return Err(usage(format!("{option} {seconds} is not a valid number of seconds")));
    }
    Ok((seconds * 1e9) as u64)
}

//! The order of rounds, statistics over them, and number formatting.

/// Returns the order in which the `count` compared systems or configurations run in round number
/// `round`.
///
/// An odd round reverses the previous round, so that no participant always has the same
/// predecessor. The order rotates only after each pair of rounds, because with two participants a
/// rotation would undo the reversal.
pub fn round_order(round: usize, count: usize) -> impl Iterator<Item = usize> {
    (0..count).map(move |turn| {
        let position = if round.is_multiple_of(2) { turn } else { count - 1 - turn };
        (round / 2 + position) % count
    })
}

/// Returns the median, or `None` if there are no values. For an even count, averages the two middle
/// values.
pub fn median(values: impl IntoIterator<Item = f64>) -> Option<f64> {
    let mut values: Vec<f64> = values.into_iter().collect();
    values.sort_by(f64::total_cmp);
    let last = values.len().checked_sub(1)?;
    Some(values[last / 2].midpoint(values[last.div_ceil(2)]))
}

/// Returns the minimum and the maximum of `values`.
pub fn min_max(values: impl Iterator<Item = f64>) -> (f64, f64) {
    values.fold((f64::MAX, f64::MIN), |(low, high), value| (low.min(value), high.max(value)))
}

/// Converts a count to floating point.
#[expect(clippy::cast_precision_loss, reason = "reports need fewer than 15 significant digits")]
pub fn to_f64(count: u64) -> f64 {
    count as f64
}

/// Rounds to the nearest integer, saturating at the bounds of `u64`.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the cast saturates")]
pub fn round_to_u64(value: f64) -> u64 {
    value.round() as u64
}

/// Formats a number with three digits: `0.457`, `12.3`, `456 k`.
pub fn short(value: f64) -> String {
    match value {
        0.0 => "0".to_owned(),
        ..0.9995 => format!("{value:.3}"),
        ..9.995 => format!("{value:.2}"),
        ..99.95 => format!("{value:.1}"),
        ..999.5 => format!("{value:.0}"),
        ..999_500.0 => format!("{} k", short(value / 1e3)),
        ..1e12 => format!("{} M", short(value / 1e6)),
        _ => value.to_string(),
    }
}

/// Formats the duration `us`, given in microseconds, with three digits and a unit of µs, ms or s.
pub fn time(us: f64) -> String {
    match us {
        ..999.5 => format!("{} µs", short(us)),
        ..999_500.0 => format!("{} ms", short(us / 1e3)),
        _ => format!("{} s", short(us / 1e6)),
    }
}

/// Formats the minimum and the maximum of `values`: `1.20 k to 3.40 k`.
pub fn spread(values: impl Iterator<Item = f64>) -> String {
    let (low, high) = min_max(values);
    format!("{} to {}", short(low), short(high))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn median_of_an_even_count_averages_the_middle_values() {
        assert_eq!(median([9.0, 1.0, 2.0]), Some(2.0));
        assert_eq!(median([9.0, 1.0, 2.0, 4.0]), Some(3.0));
        assert_eq!(median([]), None);
    }

    #[test]
    fn numbers_keep_three_digits_when_rounded_up() {
        assert_eq!(
            [0.4567, 9.999, 999.7, 1_234_567.0].map(short),
            ["0.457", "10.0", "1.00 k", "1.23 M"]
        );
        assert_eq!([45.67, 999.7, 2e6].map(time), ["45.7 µs", "1.00 ms", "2.00 s"]);
    }

    #[test]
    fn round_order_is_a_permutation_that_varies() {
        let orders =
            |count| [0, 1, 2, 3].map(|round| round_order(round, count).collect::<Vec<_>>());
        assert_eq!(orders(3), [[0, 1, 2], [2, 1, 0], [1, 2, 0], [0, 2, 1]]);
        assert_eq!(orders(2), [[0, 1], [1, 0], [1, 0], [0, 1]]);
    }
}

//! The same run several times, and what its rounds come to.

use serde::Serialize;

use crate::error::Error;
use crate::figures::{median, short, time};
use crate::report::Report;
use crate::table::cell;

/// The figures of one round, or the medians of several; `None` where there are none.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize)]
pub struct Sample {
    /// Operations done a second.
    pub ops_per_s: Option<f64>,
    /// Half of the operations took at most this, in microseconds.
    pub p50_us: Option<f64>,
    /// 99 in 100.
    pub p99_us: Option<f64>,
    /// 999 in 1,000.
    pub p999_us: Option<f64>,
    /// All of them, of several rounds too.
    pub max_us: Option<f64>,
    /// Operations that failed, or may have; of several rounds the sum.
    pub errors: u64,
}

/// One of the figures of a sample.
pub type Figure = fn(&Sample) -> Option<f64>;

impl Sample {
    /// The heads of [`Sample::cells`].
    pub const HEADS: [&str; 4] = ["ops/s", "p50", "p99", "errors"];

    /// What a run came to. One that got nothing done is a result too, and no reason to lose the other rounds.
    pub fn of(run: Result<Report, Error>) -> Result<Sample, Error> {
        match run {
            Ok(report) => Ok(Sample {
                ops_per_s: Some(report.ops_per_s),
                p50_us: Some(report.p50_us),
                p99_us: Some(report.p99_us),
                p999_us: Some(report.p999_us),
                max_us: Some(report.max_us),
                errors: report.errors,
            }),
            Err(Error::NothingDone { errors }) => {
                Ok(Sample { errors: errors.values().sum(), ..Sample::of_rate(0.0) })
            }
            Err(error) => Err(error),
        }
    }

    /// A rate, of which no more is known.
    pub fn of_rate(ops_per_s: f64) -> Sample {
        Sample { ops_per_s: Some(ops_per_s), ..Sample::default() }
    }

    /// The medians of `rounds`, but the longest latency of all and the sum of the errors.
    pub fn median(rounds: &[Sample]) -> Sample {
        let of = |figure: Figure| median(rounds.iter().filter_map(figure));
        Sample {
            ops_per_s: of(|round| round.ops_per_s),
            p50_us: of(|round| round.p50_us),
            p99_us: of(|round| round.p99_us),
            p999_us: of(|round| round.p999_us),
            max_us: rounds.iter().filter_map(|round| round.max_us).reduce(f64::max),
            errors: rounds.iter().map(|round| round.errors).sum(),
        }
    }

    /// What every table shows of it.
    pub fn cells(&self) -> [String; 4] {
        [
            cell(self.ops_per_s, short),
            cell(self.p50_us, time),
            cell(self.p99_us, time),
            self.errors.to_string(),
        ]
    }

    /// Tells on standard error that a round is done.
    pub fn announce(&self, round: usize, what: &str) {
        let [rate, p50, p99, errors] = self.cells();
        eprintln!(
            "round {}, {what}: {rate} ops/s, p50 {p50}, p99 {p99}, {errors} errors",
            round + 1
        );
    }
}

/// A figure of `above` by that of `below` in the same round, where they have met the same state of the machine: the median.
pub fn ratio(above: &[Sample], below: &[Sample], figure: Figure) -> Option<f64> {
    let ratios = above.iter().zip(below).filter_map(|(a, b)| Some(figure(a)? / figure(b)?));
    median(ratios.filter(|ratio| ratio.is_finite()))
}

/// The order in which `count` things take their turns in a round. An odd round is the one before it backwards, so that nobody
/// always follows the same other. Only pairs of rounds rotate: with two things, rotating would undo the reversal.
pub fn turns(round: usize, count: usize) -> impl Iterator<Item = usize> {
    (0..count).map(move |turn| {
        let place = if round.is_multiple_of(2) { turn } else { count - 1 - turn };
        (round / 2 + place) % count
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratios_are_taken_within_a_round_and_never_by_zero() {
        let above = [10.0, 20.0, 90.0, 5.0].map(Sample::of_rate);
        let below = [5.0, 40.0, 45.0, 0.0].map(Sample::of_rate);
        assert_eq!(ratio(&above, &below, |round| round.ops_per_s), Some(2.0));
        assert_eq!(ratio(&above, &below, |round| round.p50_us), None);
    }

    #[test]
    fn the_longest_latency_is_that_of_the_worst_round() {
        let rounds = [Some(1.0), Some(9.0), None, Some(2.0)]
            .map(|max_us| Sample { max_us, ..Sample::default() });
        assert_eq!(Sample::median(&rounds).max_us, Some(9.0));
    }

    #[test]
    fn everybody_has_one_turn_and_not_always_after_the_same_other() {
        let orders = |count| [0, 1, 2, 3].map(|round| turns(round, count).collect::<Vec<_>>());
        assert_eq!(orders(3), [[0, 1, 2], [2, 1, 0], [1, 2, 0], [0, 2, 1]]);
        assert_eq!(orders(2), [[0, 1], [1, 0], [1, 0], [0, 1]]);
    }
}

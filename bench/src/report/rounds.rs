//! Aggregates and compares the results of several benchmark rounds.

use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::report::Report;
use crate::report::stats::{median, short, time};
use crate::report::table::cell;

/// The results of one round, or the aggregate of several. A metric is `None` if it was not
/// measured.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize)]
pub struct Sample {
    /// Successful operations per second.
    pub ops_per_s: Option<f64>,
    /// Median latency in microseconds.
    pub p50_us: Option<f64>,
    /// p99 latency in microseconds.
    pub p99_us: Option<f64>,
    /// p99.9 latency in microseconds.
    pub p999_us: Option<f64>,
    /// Maximum latency in microseconds. An aggregate holds the maximum over all rounds.
    pub max_us: Option<f64>,
    /// The load generator's CPU time per successful operation, in microseconds.
    pub client_cpu_us: Option<f64>,
    /// The CPU time of all nodes per successful operation, in microseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub server_cpu_us: Option<f64>,
    /// Number of operations that failed or have an unknown outcome. An aggregate holds the sum over
    /// all rounds.
    pub errors: u64,
}

/// Selects one metric of a sample.
pub type Metric = fn(&Sample) -> Option<f64>;

impl Sample {
    /// The column headers for [`Sample::cells`].
    pub const HEADERS: [&str; 4] = ["ops/s", "p50", "p99", "errors"];

    /// Converts the result of a run to a sample. If no operation succeeded, the sample has zero
    /// throughput. That case is not an error, so that the remaining rounds still run.
    pub fn of(run: Result<Report, Error>) -> Result<Sample, Error> {
        match run {
            Ok(report) => Ok(Sample {
                ops_per_s: Some(report.ops_per_s),
                p50_us: Some(report.p50_us),
                p99_us: Some(report.p99_us),
                p999_us: Some(report.p999_us),
                max_us: Some(report.max_us),
                client_cpu_us: Some(report.client_cpu_us),
                server_cpu_us: None,
                errors: report.errors,
            }),
            Err(Error::NothingDone { errors }) => {
                Ok(Sample { errors: errors.values().sum(), ..Sample::of_rate(0.0) })
            }
            Err(error) => Err(error),
        }
    }

    /// Creates a sample that has only a throughput.
    pub fn of_rate(ops_per_s: f64) -> Sample {
        Sample { ops_per_s: Some(ops_per_s), ..Sample::default() }
    }

    /// Aggregates the results of several rounds. Each field holds the median, except that `max_us`
    /// holds the maximum and `errors` holds the sum.
    pub fn median(rounds: &[Sample]) -> Sample {
        let of = |metric: Metric| median(rounds.iter().filter_map(metric));
        Sample {
            ops_per_s: of(|round| round.ops_per_s),
            p50_us: of(|round| round.p50_us),
            p99_us: of(|round| round.p99_us),
            p999_us: of(|round| round.p999_us),
            max_us: rounds.iter().filter_map(|round| round.max_us).reduce(f64::max),
            client_cpu_us: of(|round| round.client_cpu_us),
            server_cpu_us: of(|round| round.server_cpu_us),
            errors: rounds.iter().map(|round| round.errors).sum(),
        }
    }

    /// Formats the columns common to all tables: throughput, p50, p99 and errors.
    pub fn cells(&self) -> [String; 4] {
        [
            cell(self.ops_per_s, short),
            cell(self.p50_us, time),
            cell(self.p99_us, time),
            self.errors.to_string(),
        ]
    }

    /// Prints the result of a round to stderr.
    pub fn announce(&self, round: usize, what: &str) {
        let [rate, p50, p99, errors] = self.cells();
        eprintln!(
            "round {}, {what}: {rate} ops/s, p50 {p50}, p99 {p99}, {errors} errors",
            round + 1
        );
    }
}

/// Compares two series of rounds on one metric. Divides each round of `above` by the same round of
/// `below`, and returns the median ratio. Pairing by round cancels out host noise.
pub fn ratio(above: &[Sample], below: &[Sample], metric: Metric) -> Option<f64> {
    let ratios = above.iter().zip(below).filter_map(|(a, b)| Some(metric(a)? / metric(b)?));
    median(ratios.filter(|ratio| ratio.is_finite()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratios_are_paired_by_round_and_skip_zero_divisors() {
        let above = [10.0, 20.0, 90.0, 5.0].map(Sample::of_rate);
        let below = [5.0, 40.0, 45.0, 0.0].map(Sample::of_rate);
        assert_eq!(ratio(&above, &below, |round| round.ops_per_s), Some(2.0));
        assert_eq!(ratio(&above, &below, |round| round.p50_us), None);
    }

    #[test]
    fn max_latency_comes_from_the_worst_round() {
        let rounds = [Some(1.0), Some(9.0), None, Some(2.0)]
            .map(|max_us| Sample { max_us, ..Sample::default() });
        assert_eq!(Sample::median(&rounds).max_us, Some(9.0));
    }
}

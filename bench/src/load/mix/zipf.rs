//! Samples a Zipfian distribution, in which low ranks are far more frequent than high ranks.

use crate::load::random::Random;
use crate::report::stats::{round_to_u64, to_f64};

/// YCSB's default skew. Rank `r`, counted from 1, is drawn in proportion to `r^-SKEW`.
const SKEW: f64 = 0.99;

/// A Zipfian distribution, sampled by inverting the integral of `x^-SKEW`.
///
/// Rank `r` gets the area from `r - 0.5` to `r + 0.5`, which is within 2.2% of its true weight for
/// `r >= 2`. The approximation is worse for rank 1, so that rank gets its exact weight.
#[derive(Debug, Clone, Copy)]
pub(super) struct Zipf {
    count: u64,
    area_start: f64,
    area_end: f64,
}

impl Zipf {
    /// Creates a distribution over `count` ranks. Requires: `count > 0`.
    pub(super) fn new(count: u64) -> Zipf {
        assert!(count > 0);
        let area_upto = |x: f64| x.powf(1.0 - SKEW) / (1.0 - SKEW);
        Zipf { count, area_start: area_upto(1.5) - 1.0, area_end: area_upto(to_f64(count) + 0.5) }
    }

    /// Draws a zero-based rank.
    pub(super) fn draw(&self, random: &mut Random) -> u64 {
        let share = to_f64(random.next_u64()) / to_f64(u64::MAX);
        let area = self.area_start + share * (self.area_end - self.area_start);
        round_to_u64((area * (1.0 - SKEW)).powf(1.0 / (1.0 - SKEW))).clamp(1, self.count) - 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranks_are_drawn_in_proportion_to_their_weights() {
        let (zipf, mut random, mut drawn) = (Zipf::new(10), Random::new(1, 0), [0.0; 10]);
        for _ in 0..100_000 {
            drawn[usize::try_from(zipf.draw(&mut random)).unwrap()] += 1e-5;
        }
        let weights = (1..=10).map(|rank| to_f64(rank).powf(-SKEW));
        let sum: f64 = weights.clone().sum();
        for (share, weight) in drawn.iter().zip(weights) {
            assert!((share * sum / weight - 1.0).abs() < 0.05, "{drawn:?}");
        }
    }
}

//! Ranks of which the first are drawn far more often than the others.

use crate::figures::{real, whole};
use crate::random::Random;

/// Rank `r`, from 1, is drawn in proportion to `r^-SKEW`. This is the skew of YCSB.
const SKEW: f64 = 0.99;

/// Zipf's distribution, drawn by inverting the integral of `x^-SKEW`.
///
/// A rank has the area from half below it to half above it. That is within 2.2 % of its weight from the second on; the first,
/// for which it is not, is given exactly its own.
#[derive(Debug, Clone, Copy)]
pub struct Zipf {
    count: u64,
    area_start: f64,
    area_end: f64,
}

impl Zipf {
    /// A distribution over `count` ranks. Requires: `count > 0`.
    pub fn new(count: u64) -> Zipf {
        assert!(count > 0);
        let area_upto = |x: f64| x.powf(1.0 - SKEW) / (1.0 - SKEW);
        Zipf { count, area_start: area_upto(1.5) - 1.0, area_end: area_upto(real(count) + 0.5) }
    }

    /// A rank, counted from 0.
    pub fn draw(&self, random: &mut Random) -> u64 {
        let share = real(random.next_u64()) / real(u64::MAX);
        let area = self.area_start + share * (self.area_end - self.area_start);
        whole((area * (1.0 - SKEW)).powf(1.0 / (1.0 - SKEW))).clamp(1, self.count) - 1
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
        let weights = (1..=10).map(|rank| real(rank).powf(-SKEW));
        let sum: f64 = weights.clone().sum();
        for (share, weight) in drawn.iter().zip(weights) {
            assert!((share * sum / weight - 1.0).abs() < 0.05, "{drawn:?}");
        }
    }
}

//! Collects per-round measurements and formats their medians and ratios as a table.

use std::collections::BTreeMap;
use std::fmt;

use crate::work::{Measurement, System, Workload};

/// The measurements of all rounds.
#[derive(Default)]
pub(crate) struct Table {
    rounds: Vec<Round>,
}

type Round = BTreeMap<(Workload, System), Measurement>;

impl Table {
    pub(crate) fn add(&mut self, round: Vec<Measurement>) {
        self.rounds.push(round.into_iter().map(|f| ((f.work, f.system), f)).collect());
    }

    /// Applies `value` to the measurements of each round, and collects the results that are not
    /// `None`.
    fn per_round(&self, value: impl Fn(&Round) -> Option<f64>) -> Vec<f64> {
        self.rounds.iter().filter_map(value).collect()
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "medians of {} rounds; ratios are median (min to max) over the rounds\n",
            self.rounds.len()
        )?;
        writeln!(f, "| workload | system | entries/s | MB/s to disk | holdfast ÷ this |")?;
        writeln!(f, "| --- | --- | --- | --- | --- |")?;
        for &(work, system) in self.rounds.first().into_iter().flat_map(BTreeMap::keys) {
            let rate = median(self.per_round(|round| Some(round.get(&(work, system))?.rate)));
            let bytes = median(self.per_round(|round| Some(round.get(&(work, system))?.bytes)));
            let ratios = self.per_round(|round| {
                let (ours, other) =
                    (round.get(&(work, System::Holdfast))?, round.get(&(work, system))?);
                Some(if system == System::Raw {
                    ours.bytes / other.bytes
                } else {
                    ours.rate / other.rate
                })
            });
            write!(f, "| {} | {} | {rate:.0} | ", work.name(), system.name())?;
            if bytes > 0.0 {
                write!(f, "{:.1}", bytes / 1e6)?;
            }
            write!(f, " | ")?;
            if system != System::Holdfast && !ratios.is_empty() {
                let lowest = ratios.iter().copied().fold(f64::INFINITY, f64::min);
                let highest = ratios.iter().copied().fold(0.0, f64::max);
                write!(f, "{:.2} ({lowest:.2} to {highest:.2})", median(ratios))?;
            }
            writeln!(f, " |")?;
        }
        Ok(())
    }
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or_default()
}

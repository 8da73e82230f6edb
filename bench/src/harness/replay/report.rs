//! The results of `replay`.

use std::fmt;

use serde::Serialize;

use crate::report::stats::{median, short, spread};
use crate::report::table::{Table, cell, write_notes};

/// The results of `replay`. Serialized as the JSON output.
#[derive(Debug, Serialize)]
pub struct ReplayReport {
    pub(super) changes: u64,
    pub(super) value_bytes: usize,
    pub(super) fill_changes_per_s: f64,
    /// The node's peak resident memory until the end of the fill.
    pub(super) fill_resident_mib_max: u64,
    /// The node's peak resident memory from its last restart to the end of all replays.
    pub(super) replay_resident_mib_max: u64,
    /// The total rate of the readers beside the quiet client, in each round.
    pub(super) readers_events_per_s: Vec<f64>,
    pub(super) rows: Vec<Row>,
    pub(super) notes: Vec<String>,
}

/// A figure and its baseline.
#[derive(Debug, Serialize)]
pub(super) struct Row {
    name: &'static str,
    #[serde(skip)]
    label: &'static str,
    /// The median of the rounds' ratios.
    ratio: Option<f64>,
    values: Vec<f64>,
    baselines: Vec<f64>,
}

impl Row {
    pub(super) fn new(name: &'static str, label: &'static str, rounds: [Vec<f64>; 2]) -> Row {
        let [values, baselines] = rounds;
        let ratio = median(values.iter().zip(&baselines).map(|(value, baseline)| value / baseline));
        Row { name, label, ratio, values, baselines }
    }
}

impl fmt::Display for ReplayReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let middle = |all: &[f64]| cell(median(all.iter().copied()), short);
        let headers = ["ratio", "median", "per round", "baseline", "per round"];
        let mut table = Table::new(&["figure ÷ baseline"], &headers);
        for row in &self.rows {
            let sides = [&row.values, &row.baselines];
            let sides =
                sides.into_iter().flat_map(|all| [middle(all), spread(all.iter().copied())]);
            table.push([row.label.to_owned(), cell(row.ratio, short)].into_iter().chain(sides));
        }
        let ReplayReport { changes, fill_resident_mib_max, replay_resident_mib_max, .. } = self;
        let (fill, readers) = (short(self.fill_changes_per_s), middle(&self.readers_events_per_s));
        writeln!(f, "{table}")?;
        writeln!(f, "- Each replay delivered all {changes} changes once and in order.")?;
        writeln!(
            f,
            "- The node's peak resident memory was {fill_resident_mib_max} MiB during the fill, \
             and {replay_resident_mib_max} MiB during the replays."
        )?;
        writeln!(f, "- The fill wrote {fill} changes/s.")?;
        writeln!(
            f,
            "- Beside the quiet client, the readers received {readers} events/s in total."
        )?;
        write_notes(&self.notes, f)
    }
}

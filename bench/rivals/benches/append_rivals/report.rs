//! Formats the results as tables or as JSON.

use std::fmt;

use bench_report::stats::{median, short, spread, time, to_f64};
use bench_report::table::{Table, cell};
use serde_json::{Value, json};

use crate::appends::Appended;
use crate::flushes::Flushes;
use crate::reads::Recovered;
use crate::space::Space;
use crate::tasks::Served;

/// A measured quantity: its JSON key, its label, its value in a round, and its format.
type Figure<T> = (&'static str, &'static str, fn(&T) -> Option<f64>, fn(f64) -> String);

const RECOVERY: [Figure<Recovered>; 9] = [
    ("open_us", "time to open", |it| Some(it.open_us), time),
    ("replay_us", "time to open and replay", |it| Some(it.replay_us), time),
    ("first_read_us", "first read after opening", |it| Some(it.first_read_us), time),
    ("opened_reads_per_s", "random reads/s after opening", |it| Some(it.opened_reads_per_s), short),
    ("preload_us", "time to open with a preload", |it| Some(it.preload_us), time),
    (
        "preloaded_reads_per_s",
        "random reads/s after a preload",
        |it| Some(it.preloaded_reads_per_s),
        short,
    ),
    ("reads_per_s", "random reads/s after a replay, cold", |it| Some(it.reads_per_s), short),
    ("warm_neighbors_per_s", "neighbor reads/s, warm", |it| Some(it.warm_neighbors_per_s), short),
    ("warm_reads_per_s", "repeated random reads/s, warm", |it| Some(it.warm_reads_per_s), short),
];
const NEIGHBORS: [Figure<Option<u64>>; 1] =
    [("read_bytes", "device bytes for 1,000 entries", |it| it.map(to_f64), short)];
const SPACE: [Figure<Space>; 2] = [
    ("new_bytes", "bytes of a new log with one entry", |it| Some(it.new_bytes), short),
    ("paused_bytes", "bytes per 100-byte entry, 10 ms pauses", |it| Some(it.paused_bytes), short),
];
const FLUSHES: [Figure<Flushes>; 2] = [
    ("per_vote", "flushes per vote", |it| it.per_vote, short),
    ("per_job", "flushes per consumed and trimmed job", |it| it.per_job, short),
];
const TASKS: [Figure<Served>; 3] = [
    ("entries_per_s", "entries/s", |it| Some(it.entries_per_s), short),
    ("p99_us", "p99", |it| it.p99_us, time),
    ("extra_threads", "peak of extra threads", |it| Some(it.extra_threads), short),
];

#[derive(Default)]
pub(crate) struct Report {
    pub(crate) rounds: usize,
    /// The rows of each workload. The event loop is the first, and `Wal` the last.
    pub(crate) appends: Vec<(&'static str, Vec<Row<Appended>>)>,
    /// `Wal` is the last row.
    pub(crate) reads: Vec<Row<Recovered>>,
    /// Device bytes read. `Wal` is the last row.
    pub(crate) neighbors: Vec<Row<Option<u64>>>,
    /// `Wal` is the last row.
    pub(crate) space: Vec<Row<Space>>,
    /// `Wal` is the only row.
    pub(crate) flushes: Vec<Row<Flushes>>,
    /// The async writers are the last row.
    pub(crate) tasks: Vec<Row<Served>>,
    pub(crate) notes: Vec<String>,
}

/// The results of one system.
pub(crate) struct Row<T> {
    pub(crate) name: &'static str,
    pub(crate) rounds: Vec<T>,
}

impl<T> Row<T> {
    pub(crate) fn new(name: &'static str) -> Row<T> {
        Row { name, rounds: Vec::new() }
    }

    /// The figure of this row divided by that of `other`, for each round that has both.
    fn ratios(&self, other: &Row<T>, figure: fn(&T) -> Option<f64>) -> Vec<f64> {
        let pairs = self.rounds.iter().zip(&other.rounds);
        let ratios = pairs.filter_map(|(own, other)| Some(figure(own)? / figure(other)?));
        ratios.filter(|it| it.is_finite()).collect()
    }

    fn to_json(&self, workload: &str, round: impl Fn(&T) -> Value) -> Value {
        let rounds: Vec<Value> = self.rounds.iter().map(round).collect();
        json!({ "workload": workload, "system": self.name, "rounds": rounds })
    }
}

impl Report {
    pub(crate) fn to_json(&self) -> String {
        let appended = |&Appended { entries_per_s, p99_us, amplification }: &Appended| json!({ "entries_per_s": entries_per_s, "p99_us": p99_us, "amplification": amplification });
        let appends = (self.appends.iter())
            .flat_map(|(workload, rows)| rows.iter().map(|row| row.to_json(workload, appended)));
        let rows: Vec<Value> = appends
            .chain(figures_json("recovery", &self.reads, &RECOVERY))
            .chain(figures_json("neighbors", &self.neighbors, &NEIGHBORS))
            .chain(figures_json("space", &self.space, &SPACE))
            .chain(figures_json("flushes", &self.flushes, &FLUSHES))
            .chain(figures_json("async", &self.tasks, &TASKS))
            .collect();
        format!("{}\n", json!({ "rows": rows }))
    }

    fn appends_table(&self) -> Table {
        let columns = [
            "entries/s",
            "holdfast ÷ this",
            "ratio per round",
            "Wal ÷ this",
            "ratio per round",
            "p99",
            "device ÷ payload bytes",
        ];
        let mut table = Table::new(&["workload", "system"], &columns);
        for (workload, rows) in &self.appends {
            for row in rows {
                let rate = |round: &Appended| Some(round.entries_per_s);
                let mut cells = vec![(*workload).to_owned(), row.name.to_owned()];
                cells.push(cell(median(row.rounds.iter().filter_map(rate)), short));
                for ours in [&rows[0], &rows[rows.len() - 1]] {
                    cells.extend(ratio_cells(ours.ratios(row, rate)));
                }
                cells.push(cell(median(row.rounds.iter().filter_map(|it| it.p99_us)), time));
                cells
                    .push(cell(median(row.rounds.iter().filter_map(|it| it.amplification)), short));
                table.push(cells);
            }
        }
        table
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.appends.is_empty() {
            writeln!(f, "{}", self.appends_table())?;
        }
        let tables = [
            figures_table("recovery", "Wal", &self.reads, &RECOVERY),
            figures_table("neighbors", "Wal", &self.neighbors, &NEIGHBORS),
            figures_table("space", "Wal", &self.space, &SPACE),
            figures_table("flushes", "Wal", &self.flushes, &FLUSHES),
            figures_table("async", "tasks", &self.tasks, &TASKS),
        ];
        tables.iter().flatten().try_for_each(|table| writeln!(f, "{table}"))?;
        writeln!(f, "- Medians of {} rounds.", self.rounds)?;
        self.notes.iter().try_for_each(|note| writeln!(f, "- {note}"))
    }
}

fn figures_json<T>(workload: &str, rows: &[Row<T>], figures: &[Figure<T>]) -> Vec<Value> {
    let round = |round: &T| figures.iter().map(|(key, _, value, _)| (*key, value(round))).collect();
    rows.iter().map(|row| row.to_json(workload, round)).collect()
}

/// Compares each row with the last one, which the header calls `last_name`. A workload that has not
/// run has no table.
fn figures_table<T>(
    workload: &str,
    last_name: &str,
    rows: &[Row<T>],
    figures: &[Figure<T>],
) -> Option<Table> {
    let last = rows.last()?;
    let ratio = format!("{last_name} ÷ this");
    let mut table = Table::new(&[workload, "log"], &["median", &ratio, "ratio per round"]);
    for &(_, label, value, format) in figures {
        for row in rows {
            let median = cell(median(row.rounds.iter().filter_map(value)), format);
            let cells = [label.to_owned(), row.name.to_owned(), median];
            table.push(cells.into_iter().chain(ratio_cells(last.ratios(row, value))));
        }
    }
    Some(table)
}

/// Formats the median and the range of `ratios`.
fn ratio_cells(ratios: Vec<f64>) -> [String; 2] {
    match median(ratios.iter().copied()) {
        Some(median) => [short(median), spread(ratios.into_iter())],
        None => ["–", "–"].map(String::from),
    }
}

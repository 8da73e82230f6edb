//! The `scale` command: measures throughput and latency while varying connections, requests in
//! flight, value size, keys or nodes.

use std::path::PathBuf;
use std::{fmt, fs};

use clap::{Args, ValueEnum};
use serde::Serialize;

use self::axis::{Axis, Points, Setting};
use crate::error::Error;
use crate::harness::holdfast::Holdfast;
use crate::harness::{Harness, Servers, parse_node_count, parse_program};
use crate::load::plan::OpKind;
use crate::load::workload::{Concurrency, Workload};
use crate::report::chart::{Chart, Panel, Ticks};
use crate::report::rounds::{Metric, Sample};
use crate::report::table::{Table, write_notes};

pub mod axis;

/// Server flags that raise the connection limit. The largest run must be able to connect while the
/// previous run's connections are still closing.
const FLAGS: [&str; 1] = ["--connections-max=20000"];

/// Options of `scale`.
#[derive(Debug, Clone, Args)]
pub struct ScaleOptions {
    /// Parameter to vary: connections, inflight, value-bytes, keys or nodes, optionally with its
    /// points; may be repeated [default: all]
    #[arg(long, value_name = "NAME[=N,…]")]
    axis: Vec<Points>,

    /// The operations to measure
    #[arg(long, value_name = "OP,…", value_delimiter = ',', default_value = "put,get")]
    op: Vec<OpKind>,

    /// Connections and requests in flight per connection [default: 30x33; 1x1 if either is the
    /// axis]
    #[arg(long, value_name = "CxP")]
    shape: Option<Concurrency>,

    /// Runs of each operation at each point
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,

    /// Nodes in the cluster
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = parse_node_count)]
    nodes: usize,

    /// Server binary [default: next to this program]
    #[arg(long, value_name = "PATH", value_parser = parse_program)]
    holdfast: Option<PathBuf>,

    /// Write a chart of each axis to `scale-NAME.svg` in this directory
    #[arg(long, value_name = "DIR")]
    svg_dir: Option<PathBuf>,

    /// Options shared by all commands that start servers.
    #[command(flatten)]
    pub harness: Harness,
}

/// The results of varying one parameter (an axis). Serialized as one line of the JSON output.
#[derive(Debug, Serialize)]
pub struct Curve {
    /// The parameter that was varied.
    pub axis: Axis,
    /// One row for each combination of operation and parameter value.
    pub rows: Vec<Row>,
    /// Notes on the method and the server configuration.
    pub notes: Vec<String>,
}

/// The results of one operation at one value of the varied parameter.
#[derive(Debug, Serialize)]
pub struct Row {
    /// The value of the varied parameter.
    pub at: u32,
    /// The workload.
    pub work: Workload,
    /// The number of keys.
    pub keys: u64,
    /// The number of nodes in the cluster.
    pub nodes: usize,
    /// The leader's resident memory after the runs, in MiB.
    pub resident_mib: u64,
    /// The leader's peak resident memory since its start, in MiB.
    pub resident_mib_max: u64,
    /// The medians over all rounds.
    #[serde(flatten)]
    pub median: Sample,
    /// The result of each round.
    pub rounds: Vec<Sample>,
}

/// Measures each varied parameter (axis) in turn, and passes its results to `show` at once.
pub fn run(
    options: &ScaleOptions,
    show: impl Fn(&Curve) -> Result<(), Error>,
) -> Result<(), Error> {
    options.harness.check()?;
    options.svg_dir.iter().try_for_each(|dir| fs::create_dir_all(dir).map_err(Error::file(dir)))?;
    let mut axes = options.axis.clone();
    if axes.is_empty() {
        axes.extend(Axis::value_variants().iter().map(|axis| axis.default_points()));
    }
    for points in &axes {
        let curve = measure_axis(options, points)?;
        show(&curve)?;
        if let Some(dir) = &options.svg_dir {
            curve.chart().save(&dir.join(format!("scale-{}.svg", curve.axis)))?;
        }
    }
    Ok(())
}

fn measure_axis(options: &ScaleOptions, points: &Points) -> Result<Curve, Error> {
    let (axis, mut rows, mut setup) = (points.axis, Vec::new(), String::new());
    let shape = options.shape.unwrap_or(axis.default_shape());
    let mut kept = None;
    for &at in &points.at {
        let setting = axis
            .apply(at, Setting { harness: options.harness.clone(), nodes: options.nodes, shape });
        let start = || {
            Holdfast::start(&setting.harness, options.holdfast.as_deref(), setting.nodes, &FLAGS)
        };
        let mut servers = kept.take().map_or_else(|| start().map(|cluster| cluster.servers), Ok)?;
        for &op in &options.op {
            let work = Workload { op, shape: setting.shape, rate: None };
            let rounds =
                measure_point(options, &mut servers, work, &format!("{axis} {at}, {work}"))?;
            let [resident_mib, resident_mib_max] = servers.leader_memory_mib()?;
            let (keys, nodes) = (setting.harness.keys, setting.nodes);
            let median = Sample::median(&rounds);
            rows.push(Row {
                at,
                work,
                keys,
                nodes,
                resident_mib,
                resident_mib_max,
                median,
                rounds,
            });
        }
        setup.clone_from(&servers.setup);
        kept = axis.varies_concurrency().then_some(servers);
    }
    rows.sort_by_key(|row| (options.op.iter().position(|op| *op == row.work.op), row.at));
    let rounds = format!(
        "Medians of {} runs; a row's own parameters override those on the next line.",
        options.rounds
    );
    Ok(Curve { axis, rows, notes: vec![rounds, options.harness.method(), setup] })
}

fn measure_point(
    options: &ScaleOptions,
    servers: &mut Servers,
    work: Workload,
    name: &str,
) -> Result<Vec<Sample>, Error> {
    let rounds = (0..usize::from(options.rounds)).map(|round| {
        options.harness.wait_until_idle();
        Sample::of(servers.measure(work)).inspect(|sample| sample.announce(round, name))
    });
    rounds.collect()
}

impl Curve {
    /// Plots throughput and p50, p99 and p99.9 latency against the varied parameter, with one line
    /// per operation.
    pub fn chart(&self) -> Chart {
        let lines: Vec<&[Row]> = self.rows.chunk_by(|a, b| a.work.op == b.work.op).collect();
        let panel = |title: &str, y, metric: Metric| {
            let point = |row: &Row| Some((f64::from(row.at), metric(&row.median)?));
            let mark = |row: &Row| (f64::from(row.at), self.axis.label(row.at));
            Panel {
                title: title.to_owned(),
                caption: self.axis.to_string(),
                x: Ticks::Named(lines[0].iter().map(mark).collect()),
                y,
                lines: lines.iter().map(|rows| rows.iter().filter_map(point).collect()).collect(),
            }
        };
        let panels = vec![
            panel("operations/s", Ticks::Counts, |of| of.ops_per_s),
            panel("latency, p50", Ticks::Times, |of| of.p50_us),
            panel("latency, p99", Ticks::Times, |of| of.p99_us),
            panel("latency, p99.9", Ticks::Times, |of| of.p999_us),
        ];
        Chart { legend: lines.iter().map(|rows| rows[0].work.op.to_string()).collect(), panels }
    }
}

impl fmt::Display for Curve {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let columns = [&Sample::HEADERS[..], &["leader MiB", "peak MiB"]].concat();
        let mut table = Table::new(&[&self.axis.to_string(), "work", "cluster"], &columns);
        for Row { at, work, keys, nodes, resident_mib, resident_mib_max, median, .. } in &self.rows
        {
            let names =
                [self.axis.label(*at), work.to_string(), format!("of {nodes}, {keys} keys")];
            let memory = [resident_mib, resident_mib_max].map(u64::to_string);
            table.push(names.into_iter().chain(median.cells()).chain(memory));
        }
        writeln!(f, "\n{table}")?;
        write_notes(&self.notes, f)
    }
}

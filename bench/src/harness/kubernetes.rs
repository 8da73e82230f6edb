//! `kubernetes`: finds the largest simulated Kubernetes cluster whose objectives a store meets.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use serde::Serialize;

use super::holdfast::Holdfast;
use super::rivals::{Programs, Rival};
use super::{Harness, parse_program};
use crate::args::{display_as_name, seconds_to_ns};
use crate::error::{Error, usage};
use crate::load::scenarios::kubernetes::{self, KubernetesPlan, KubernetesReport};
use crate::report::stats::{short, time, to_f64};
use crate::report::table::{Table, write_notes};
use crate::targets::Target;

/// The examples in the command's help.
pub const HELP: &str = "\
Examples:
  holdfast-bench kubernetes
      find the largest cluster that holdfast and etcd each support
  holdfast-bench kubernetes --systems holdfast --nodes-simulated 100000
      make one run
  holdfast-bench kubernetes --endpoints 127.0.0.1:7430 --nodes-simulated 5000
      make one run on an existing test cluster, and compact its history";

const STORE_NODES: usize = 3;
/// The number of simulated nodes in the first run of a search.
const FIRST_NODES: u64 = 10_000;
const NODES_MIN: u64 = 100;
const NODES_MAX: u64 = 10_000_000;

/// Options of `kubernetes`.
#[derive(Debug, Clone, Args)]
pub struct KubernetesOptions {
    /// Make one run with this many simulated nodes, instead of searching for the largest number
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(NODES_MIN..=NODES_MAX))]
    nodes_simulated: Option<u64>,

    /// Systems to measure, each as a new cluster of three nodes for every run
    #[arg(long, value_name = "NAME,…", value_delimiter = ',', default_value = "holdfast,etcd")]
    systems: Vec<System>,

    /// Load the etcd API of this test cluster instead; the run writes under /holdfast-bench/ and
    /// compacts the whole history
    #[arg(long, value_name = "ADDR,…", value_delimiter = ',', requires = "nodes_simulated", conflicts_with_all = ["systems", "holdfast", "serve_flag"])]
    endpoints: Vec<String>,

    /// Seconds of load in each run
    #[arg(long, value_name = "S", default_value_t = 120.0)]
    seconds: f64,

    /// Seconds between compactions, and between the full lists of each API server [default:
    /// --seconds]
    #[arg(long, value_name = "S")]
    period: Option<f64>,

    /// The holdfast server binary [default: next to this binary]
    #[arg(long, value_name = "PATH", value_parser = parse_program)]
    holdfast: Option<PathBuf>,

    /// The etcd server binary; kube-apiserver needs the progress reports of 3.5.13 or later
    #[arg(long, value_name = "PATH", default_value = "etcd")]
    etcd: PathBuf,

    /// Extra argument for `holdfast serve`; may be repeated
    #[arg(long, value_name = "WORD", allow_hyphen_values = true)]
    serve_flag: Vec<String>,

    /// Directory on the disk under test; files created in it are removed afterwards
    #[arg(long, default_value = ".")]
    dir: PathBuf,

    /// Threads of the load generator
    #[arg(long, value_name = "T", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1024))]
    threads: u32,

    /// Print one JSON line instead of a table
    #[arg(long)]
    pub json: bool,
}

/// A store that the command can start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum System {
    Holdfast,
    Etcd,
}

/// The runs of all systems.
#[derive(Debug, Serialize)]
pub struct SearchReport {
    systems: Vec<SystemReport>,
}

#[derive(Debug, Serialize)]
struct SystemReport {
    system: String,
    /// The largest number of nodes whose run has met the objectives.
    largest_nodes: Option<u64>,
    runs: Vec<KubernetesReport>,
}

/// Runs the benchmark. The systems take turns, so that both meet the same conditions.
pub fn run(options: &KubernetesOptions) -> Result<SearchReport, Error> {
    let seconds = |flag, seconds| seconds_to_ns(flag, seconds, true).map(Duration::from_nanos);
    let plan = KubernetesPlan {
        endpoints: options.endpoints.clone(),
        nodes: options.nodes_simulated.unwrap_or(FIRST_NODES),
        duration: seconds("--seconds", options.seconds)?,
        period: seconds("--period", options.period.unwrap_or(options.seconds))?,
        threads: options.threads,
    };
    if !plan.endpoints.is_empty() {
        let mut report = SystemReport::new(plan.endpoints.join(","));
        report.add(kubernetes::run(&plan)?);
        return Ok(SearchReport { systems: vec![report] });
    }
    let programs = Programs::with_etcd(options.etcd.clone());
    if let Some(missing) = programs.missing(Rival::Etcd)
        && options.systems.contains(&System::Etcd)
    {
        return Err(usage(format!("{missing}; pass --etcd, or --systems holdfast")));
    }
    let mut systems: Vec<_> =
        options.systems.iter().map(|it| SystemReport::new(it.to_string())).collect();
    let next_nodes = |report: &SystemReport| match options.nodes_simulated {
        Some(nodes) => report.runs.is_empty().then_some(nodes),
        None => next_nodes(report.runs.iter().map(|run| (run.nodes, run.holds))),
    };
    while systems.iter().any(|report| next_nodes(report).is_some()) {
        for (system, report) in options.systems.iter().zip(&mut systems) {
            let Some(nodes) = next_nodes(report) else { continue };
            let run =
                options.run_on(*system, &programs, &KubernetesPlan { nodes, ..plan.clone() })?;
            eprintln!("{system}, {nodes} nodes: {}", verdict(&run));
            report.add(run);
        }
    }
    Ok(SearchReport { systems })
}

/// Chooses the size of the next run from the sizes and results of earlier runs. The search doubles
/// or halves the size, and then bisects until the result is known to within a quarter.
fn next_nodes(runs: impl Iterator<Item = (u64, bool)> + Clone) -> Option<u64> {
    let held = runs.clone().filter(|(_, holds)| *holds).map(|(nodes, _)| nodes).max();
    let failed = runs.filter(|(_, holds)| !holds).map(|(nodes, _)| nodes).min();
    let next = match (held, failed) {
        (None, None) => FIRST_NODES,
        (Some(held), None) => held * 2,
        (None, Some(failed)) => failed / 2,
        (Some(held), Some(failed)) if failed * 4 <= held * 5 => return None,
        (Some(held), Some(failed)) => held.midpoint(failed),
    };
    (NODES_MIN..=NODES_MAX).contains(&next).then_some(next)
}

impl KubernetesOptions {
    /// Starts a cluster of `system`, and makes one run on it.
    fn run_on(
        &self,
        system: System,
        programs: &Programs,
        plan: &KubernetesPlan,
    ) -> Result<KubernetesReport, Error> {
        let harness = Harness::for_own_load(self.dir.clone(), self.serve_flag.clone());
        let mut servers = match system {
            System::Holdfast => {
                let program = self.holdfast.as_deref();
                Holdfast::start_with_apis(&harness, program, STORE_NODES, &[], &[Target::Etcd])?
                    .servers
            }
            System::Etcd => programs.start(Rival::Etcd, &harness, STORE_NODES)?,
        };
        let endpoints = servers.common.endpoints.clone();
        harness.wait_until_idle();
        let report = kubernetes::run(&KubernetesPlan { endpoints, ..*plan });
        servers.sandbox.require_alive()?;
        report
    }
}

impl SystemReport {
    fn new(system: String) -> SystemReport {
        SystemReport { system, largest_nodes: None, runs: Vec::new() }
    }

    fn add(&mut self, run: KubernetesReport) {
        self.largest_nodes = self.largest_nodes.max(run.holds.then_some(run.nodes));
        self.runs.push(run);
    }
}

impl SearchReport {
    /// Returns whether a store has returned a wrong result.
    pub fn has_errors(&self) -> bool {
        self.systems.iter().flat_map(|system| &system.runs).any(|run| !run.errors.is_empty())
    }
}

fn verdict(run: &KubernetesReport) -> String {
    if run.holds {
        "holds".to_owned()
    } else {
        [&run.errors[..], &run.violations].concat().join("; ")
    }
}

display_as_name!(System);

impl fmt::Display for SearchReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let columns = [
            "nodes",
            "writes/s",
            "write p99",
            "event p99",
            "progress p99",
            "longest list",
            "holds",
        ];
        let (mut table, mut notes) = (Table::new(&["system"], &columns), Vec::new());
        for SystemReport { system, largest_nodes, runs } in &self.systems {
            for run in runs {
                let times =
                    [run.write_p99_us, run.event_p99_us, run.progress_p99_us, run.list_max_us];
                let first = [system.clone(), run.nodes.to_string(), short(run.writes_per_s)];
                let holds = if run.holds { "yes" } else { "no" }.to_owned();
                table
                    .push(first.into_iter().chain(times.map(|us| time(to_f64(us)))).chain([holds]));
                notes.extend(
                    (!run.holds)
                        .then(|| format!("{system}, {} nodes: {}", run.nodes, verdict(run))),
                );
            }
            notes.extend(largest_nodes.map(|nodes| format!("{system} holds {nodes} nodes.")));
        }
        writeln!(f, "{table}")?;
        write_notes(&notes, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the sizes that a search tries on a store that holds up to `limit` nodes.
    fn search(limit: u64) -> Vec<u64> {
        let mut tried = Vec::new();
        while let Some(nodes) = next_nodes(tried.iter().map(|nodes| (*nodes, *nodes <= limit))) {
            tried.push(nodes);
        }
        tried
    }

    #[test]
    fn search_brackets_the_limit_and_ends() {
        assert_eq!(search(27_000), [10_000, 20_000, 40_000, 30_000, 25_000]);
        assert_eq!(search(8_000), [10_000, 5_000, 7_500, 8_750]);
        assert_eq!(search(0).last(), Some(&156));
    }
}

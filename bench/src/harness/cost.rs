//! The `cost` command: measures each thread's cost per operation, and derives the throughput limit
//! of a node on a dedicated machine.
//!
//! Tracing uses CPU time, so each workload runs three times. The first run is untraced and reads
//! the `/proc` counters. Two short traced runs then count system calls and socket bytes.

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::Args;

use self::perf::Perf;
pub use self::report::{Case, Costs, ThreadCost};
use self::threads::{Thread, Tid};
use crate::error::{Error, usage};
use crate::harness::holdfast::Holdfast;
use crate::harness::{Harness, Servers, parse_node_count, parse_program};
use crate::load::plan::Plan;
use crate::load::workload::Workload;
use crate::report::rounds::Sample;
use crate::report::stats::to_f64;

mod perf;
mod report;
mod threads;

/// Maximum duration of a traced run, in nanoseconds.
const TRACED_NS_MAX: u64 = 1_000_000_000;
/// The name of the load generator's process in the cost report.
const LOAD: &str = "load";

/// Options of `cost`.
#[derive(Debug, Clone, Args)]
pub struct CostOptions {
    /// Workloads, as for `compare`
    #[arg(
        long,
        value_name = "OP:CxP[@RATE]",
        value_delimiter = ',',
        default_value = "put:30x33,get:30x33,lock:30x33"
    )]
    work: Vec<Workload>,

    /// Cluster sizes to measure
    #[arg(long, value_name = "N,…", value_delimiter = ',', default_value = "1,3", value_parser = parse_node_count)]
    nodes: Vec<usize>,

    /// Server binary [default: next to this program]
    #[arg(long, value_name = "PATH", value_parser = parse_program)]
    holdfast: Option<PathBuf>,

    /// Do not run `perf`; omits system calls and socket bytes
    #[arg(long)]
    no_perf: bool,

    /// Options shared by all commands that start servers.
    #[command(flatten)]
    pub harness: Harness,
}

/// Measures the per-operation costs of every workload on every cluster size.
pub fn run(options: &CostOptions) -> Result<Costs, Error> {
    let harness = &options.harness;
    harness.check()?;
    if harness.threads > 1 {
        return Err(usage(format!(
            "--threads {}: the threads would exit before their cost is measured; use one thread",
            harness.threads
        )));
    }
    let mut costs = Costs { cases: Vec::new(), notes: vec![harness.method()] };
    for &nodes in &options.nodes {
        let mut servers =
            Holdfast::start(harness, options.holdfast.as_deref(), nodes, &[])?.servers;
        costs.note(servers.setup.clone());
        for &work in &options.work {
            eprintln!("{work} on a cluster of {nodes}");
            harness.wait_until_idle();
            let mut probe = Probe::warmed_up(&mut servers, work)?;
            let ops_per_s = probe.read_counters()?;
            if !options.no_perf {
                probe.count_system_calls(&mut costs)?;
                probe.count_socket_bytes(&mut costs)?;
            }
            costs.cases.push(Case::new(
                work,
                nodes,
                ops_per_s,
                probe.threads.into_values().collect(),
            ));
        }
    }
    Ok(costs)
}

/// Runs one workload and collects its per-thread costs.
struct Probe<'a> {
    servers: &'a mut Servers,
    work: Workload,
    /// The role of each process by PID: load generator, leader or follower.
    roles: BTreeMap<u32, String>,
    threads: BTreeMap<Tid, ThreadCost>,
}

impl Probe<'_> {
    fn warmed_up(servers: &mut Servers, work: Workload) -> Result<Probe<'_>, Error> {
        let plan = servers.plan(work);
        Sample::of(servers.run(Plan { measured_ns: 0, ..plan }))?;
        let leader = servers.leader()?;
        let role = |node| {
            if node == leader { "leader".to_owned() } else { format!("follower {}", node + 1) }
        };
        let nodes = servers.sandbox.pids().map(|(node, pid)| (pid, role(node)));
        let roles = nodes.chain([(std::process::id(), LOAD.to_owned())]).collect();
        Ok(Probe { servers, work, roles, threads: BTreeMap::new() })
    }

    /// Runs the workload untraced and records each thread's `/proc` counters per operation. Returns
    /// operations/s.
    fn read_counters(&mut self) -> Result<f64, Error> {
        let plan = Plan { warmup_ns: 0, ..self.servers.plan(self.work) };
        let before = threads::read(self.roles.keys())?;
        let report = self.servers.run(plan)?;
        for (tid, after) in threads::read(self.roles.keys())? {
            let each = |count: fn(&Thread) -> Option<u64>| {
                let grown = count(&after)?.checked_sub(before.get(&tid).map_or(Some(0), count)?)?;
                Some(to_f64(grown) / to_f64(report.ops_in_all))
            };
            let cost = ThreadCost {
                process: self.roles[&after.pid].clone(),
                thread: after.name.clone(),
                processor_us: each(|thread| thread.processor_ns).map(|ns| ns / 1e3),
                switches: each(|thread| thread.switches),
                device_bytes: each(|thread| thread.device_bytes),
                ..ThreadCost::default()
            };
            self.threads.insert(tid, cost);
        }
        Ok(report.ops_per_s)
    }

    fn count_system_calls(&mut self, costs: &mut Costs) -> Result<(), Error> {
        let perf = Perf::count_system_calls(self.servers.sandbox.dir(), self.roles.keys());
        let ops = self.run_briefly()?;
        match perf.and_then(Perf::system_calls) {
            Ok(calls) => self.record_per_op(&calls, ops, |cost| &mut cost.system_calls),
            Err(why) => costs.note(format!("Cannot count system calls: perf: {why}")),
        }
        Ok(())
    }

    fn count_socket_bytes(&mut self, costs: &mut Costs) -> Result<(), Error> {
        let perf = Perf::record_sockets(self.servers.sandbox.dir(), self.roles.keys());
        let ops = self.run_briefly()?;
        match perf.and_then(Perf::socket_bytes) {
            Ok(bytes) => {
                self.record_per_op(&bytes.sent, ops, |cost| &mut cost.sent_bytes);
                self.record_per_op(&bytes.received, ops, |cost| &mut cost.received_bytes);
            }
            Err(why) => costs.note(format!("Cannot count socket bytes: perf: {why}")),
        }
        Ok(())
    }

    /// Runs the workload briefly, while `perf` traces it: for at most `TRACED_NS_MAX` nanoseconds.
    /// Returns the number of completed operations.
    fn run_briefly(&mut self) -> Result<u64, Error> {
        let plan = self.servers.plan(self.work);
        let measured_ns = plan.measured_ns.min(TRACED_NS_MAX);
        Ok(self.servers.run(Plan { warmup_ns: 0, measured_ns, ..plan })?.ops_in_all)
    }

    fn record_per_op(
        &mut self,
        counts: &perf::Counts,
        ops: u64,
        field: fn(&mut ThreadCost) -> &mut Option<f64>,
    ) {
        for (tid, cost) in &mut self.threads {
            *field(cost) = Some(to_f64(counts.get(tid).copied().unwrap_or(0)) / to_f64(ops));
        }
    }
}

//! The `cost` command: measures each thread's cost per operation, and derives the throughput limit
//! of a node on a dedicated machine.
//!
//! Tracing uses CPU time, so each workload runs several times. The first run is untraced and reads
//! the `/proc` counters. Short traced runs then count system calls, socket bytes and allocations.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};

use self::perf::Perf;
pub use self::report::{Case, Costs, ThreadCost};
use crate::error::{Error, usage};
use crate::harness::holdfast::Api;
use crate::harness::threads::{self, Thread, Tid};
use crate::harness::{Harness, Servers, parse_node_count, parse_program};
use crate::load::plan::Plan;
use crate::load::workload::Workload;
use crate::report::stats::to_f64;

mod allocator;
mod perf;
mod report;

/// Maximum duration of a traced run, in nanoseconds.
const TRACED_NS_MAX: u64 = 1_000_000_000;
/// The name of the load generator's process in the cost report.
const LOAD: &str = "load";
const LEADER: &str = "leader";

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

    /// API through which to load holdfast
    #[arg(long, value_name = "NAME", default_value = "native")]
    api: Api,

    /// What to count with `perf`, in one more run each
    #[arg(
        long,
        value_name = "NAME,…",
        value_delimiter = ',',
        default_value = "system-calls,socket-bytes,allocations"
    )]
    count: Vec<Count>,

    /// Do not run `perf`; omits everything that --count offers
    #[arg(long, conflicts_with = "count")]
    no_perf: bool,

    /// Options shared by all commands that start servers.
    #[command(flatten)]
    pub harness: Harness,
}

/// A cost that only `perf` can count.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Count {
    /// System calls of every process
    SystemCalls,
    /// Bytes that every process sends and receives
    SocketBytes,
    /// Heap allocations of the leader
    Allocations,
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
        let mut servers = options.api.start(harness, options.holdfast.as_deref(), nodes)?;
        costs.note(servers.setup.clone());
        for &work in &options.work {
            eprintln!("{work} on a cluster of {nodes}");
            harness.wait_until_idle();
            let mut probe = Probe::new(&mut servers, work)?;
            let ops_per_s = probe.read_counters()?;
            for count in options.count.iter().filter(|_| !options.no_perf) {
                match count {
                    Count::SystemCalls => probe.count_system_calls(&mut costs)?,
                    Count::SocketBytes => probe.count_socket_bytes(&mut costs)?,
                    Count::Allocations => probe.count_allocations(&mut costs)?,
                }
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
    fn new(servers: &mut Servers, work: Workload) -> Result<Probe<'_>, Error> {
        let leader = servers.leader()?;
        let role = |node| {
            if node == leader { LEADER.to_owned() } else { format!("follower {}", node + 1) }
        };
        let nodes = servers.sandbox.pids().map(|(node, pid)| (pid, role(node)));
        let roles = nodes.chain([(std::process::id(), LOAD.to_owned())]).collect();
        Ok(Probe { servers, work, roles, threads: BTreeMap::new() })
    }

    /// Runs the workload untraced and records each thread's `/proc` counters per operation. Returns
    /// operations/s.
    fn read_counters(&mut self) -> Result<f64, Error> {
        let plan = self.servers.plan(self.work);
        let (report, before) =
            self.servers.run_counted(plan, || threads::read(self.roles.keys()))?;
        let before = before?;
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
        let (ops, perf) = self.trace(|dir, roles| Perf::count_system_calls(dir, roles.keys()))?;
        match perf.and_then(Perf::counts) {
            Ok(calls) => self.record_per_op(&calls, ops, |cost| Some(&mut cost.system_calls)),
            Err(why) => costs.note(format!("Cannot count system calls: perf: {why}")),
        }
        Ok(())
    }

    fn count_socket_bytes(&mut self, costs: &mut Costs) -> Result<(), Error> {
        let (ops, perf) = self.trace(|dir, roles| Perf::record_sockets(dir, roles.keys()))?;
        match perf.and_then(Perf::socket_bytes) {
            Ok(bytes) => {
                self.record_per_op(&bytes.sent, ops, |cost| Some(&mut cost.sent_bytes));
                self.record_per_op(&bytes.received, ops, |cost| Some(&mut cost.received_bytes));
            }
            Err(why) => costs.note(format!("Cannot count socket bytes: perf: {why}")),
        }
        Ok(())
    }

    fn count_allocations(&mut self, costs: &mut Costs) -> Result<(), Error> {
        let (ops, perf) = self.trace(|dir, roles| {
            let leader = roles.iter().find(|(_, role)| *role == LEADER);
            let pid = *leader.expect("one node is the leader").0;
            Perf::count_calls(dir, pid, &allocator::entry_points(pid)?)
        })?;
        match perf.and_then(Perf::counts) {
            Ok(calls) => self.record_per_op(&calls, ops, |cost| {
                (cost.process == LEADER).then_some(&mut cost.allocations)
            }),
            Err(why) => costs.note(format!("Cannot count allocations: {why}")),
        }
        Ok(())
    }

    /// Runs the workload for at most `TRACED_NS_MAX` nanoseconds, under the `perf` that `start`
    /// starts after the warm-up. Also returns the number of traced operations.
    fn trace(
        &mut self,
        start: impl FnOnce(&Path, &BTreeMap<u32, String>) -> io::Result<Perf>,
    ) -> Result<(u64, io::Result<Perf>), Error> {
        let (plan, dir) = (self.servers.plan(self.work), self.servers.sandbox.dir().to_owned());
        let plan = Plan { measured_ns: plan.measured_ns.min(TRACED_NS_MAX), ..plan };
        let (report, perf) = self.servers.run_counted(plan, || start(&dir, &self.roles))?;
        Ok((report.ops_in_all, perf))
    }

    /// Stores each thread's count per operation in `field`, which is `None` for an untraced thread.
    fn record_per_op(
        &mut self,
        counts: &perf::Counts,
        ops: u64,
        field: fn(&mut ThreadCost) -> Option<&mut Option<f64>>,
    ) {
        for (tid, cost) in &mut self.threads {
            if let Some(field) = field(cost) {
                *field = Some(to_f64(counts.get(tid).copied().unwrap_or(0)) / to_f64(ops));
            }
        }
    }
}

//! Runs a development cluster of real server processes on this machine.
//!
//! The nodes are started once and monitored, but never restarted. They exit when this process
//! exits, even if it is killed.

use std::path::PathBuf;
use std::time::Duration;

use client::{Client, ClientOptions};
use ctl::outcome::{Exit, Failure};
use ctl::output::Output;
use ctl::signals::Signals;
use node::config::{IoBackend, unknown_variables};
use tokio::time::timeout;

use self::cluster_dir::ClusterDir;
use self::leader::{Leader, LeaderPoller};
use self::nodes::Nodes;
use self::plan::Plan;

mod banner;
mod cluster_dir;
mod leader;
mod nodes;
mod plan;

/// How long to wait for the cluster to accept writes.
const READY_TIMEOUT: Duration = Duration::from_mins(1);

/// The configuration of a development cluster.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    /// The number of nodes, at most 9. `None` means the size of the existing cluster in `dir`, or
    /// 3.
    pub(crate) nodes: Option<usize>,
    /// The directory for data and logs. `None` means a temporary directory.
    pub(crate) dir: Option<PathBuf>,
    /// The client port of the first node, at most 65,506. 0 picks free ports.
    pub(crate) base_port: u16,
    /// The I/O backend of the nodes.
    pub(crate) io: IoBackend,
}

/// Runs a cluster until a termination signal arrives or all nodes have exited.
pub(crate) async fn run(options: Options) -> Result<Exit, Failure> {
    let mut signals = Signals::catch()?;
    for warning in unknown_variables(std::env::vars_os()) {
        banner::notice(&format!("warning: {warning}"));
    }
    let cluster_dir = ClusterDir::open(options.dir.clone())?;
    let mut plan = Plan::new(&options, cluster_dir.nodes_count(options.nodes)?);
    let _claim = (options.base_port == 0).then(|| plan.claim_free_ports()).transpose()?;
    plan.check_ports()?;
    for warning in plan::Api::ALL.into_iter().flat_map(|api| plan.assign_ports(api)) {
        banner::notice(&format!("warning: {warning}"));
    }
    let mut nodes = Nodes::start(&plan, &cluster_dir)?;
    let result = tokio::select! {
        result = supervise(&plan, &cluster_dir, &mut nodes) => result,
        _ = signals.next() => Ok(Exit::Done),
    };
    nodes.stop().await;
    cluster_dir.remove()?;
    result
}

async fn supervise(
    plan: &Plan,
    cluster_dir: &ClusterDir,
    nodes: &mut Nodes,
) -> Result<Exit, Failure> {
    let client = Client::connect(&plan.client_addresses(), ClientOptions::default())?;
    let mut watch = LeaderPoller::new(&client, plan.client_addresses());
    let mut output = Output::stdout();
    let mut leader = until_ready(&mut watch, cluster_dir, nodes).await?;
    output.line(&format!("ready {}", plan.client_addresses().join(",")))?;
    output.write(banner::text(plan, cluster_dir, nodes).as_bytes())?;
    loop {
        output.line(&leader.to_string())?;
        leader = until_leader_changes(&mut watch, nodes, &leader).await?;
    }
}

/// Waits until the cluster accepts writes. Fails if any node exits before then.
async fn until_ready(
    watch: &mut LeaderPoller,
    cluster_dir: &ClusterDir,
    nodes: &mut Nodes,
) -> Result<Leader, Failure> {
    let ended = tokio::select! {
        ready = timeout(READY_TIMEOUT, watch.ready()) => match ready {
            Ok(Ok(leader)) => return Ok(leader),
            Ok(Err(error)) => return Err(no_space_failure(&error, cluster_dir)),
            Err(_) => None,
        },
        ended = nodes.next_exit() => Some(ended),
    };
    let message = ended.map_or_else(|| not_ready(watch, nodes), |ended| ended.text);
    let failure = Failure::failed(message);
    if cluster_dir.is_temporary() {
        return Err(failure.hint("use --dir to keep the logs of all nodes"));
    }
    Err(failure.hint(format!("the logs of all nodes are in {}", cluster_dir.path().display())))
}

fn no_space_failure(error: &client::Error, cluster_dir: &ClusterDir) -> Failure {
    let path = cluster_dir.path().display();
    Failure::failed(format!("the cluster in {path} cannot accept writes: {error}"))
        .hint("if the disk is full (`df -h`), use --dir or TMPDIR to choose another one")
}

fn not_ready(watch: &LeaderPoller, nodes: &Nodes) -> String {
    let seconds = READY_TIMEOUT.as_secs();
    format!("the cluster is not ready after {seconds} s: {}\n{}", watch.problem(), nodes.tails())
}

/// Waits for a new leader, and reports nodes that exit in the meantime. Fails when no node is left.
async fn until_leader_changes(
    watch: &mut LeaderPoller,
    nodes: &mut Nodes,
    leader: &Leader,
) -> Result<Leader, Failure> {
    let mut changed = Box::pin(watch.change_from(leader));
    loop {
        let ended = tokio::select! {
            leader = &mut changed => return Ok(leader),
            ended = nodes.next_exit() => ended,
        };
        banner::notice(&format!("warning: {}", ended.text));
        if ended.left == 0 {
            return Err(Failure::failed("all nodes have exited"));
        }
    }
}

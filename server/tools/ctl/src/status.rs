//! `holdfast status`: shows the state of every node, and checks readiness.

use serde_json::Value;
use support::cluster_report::ClusterReport;

use crate::connect::{ConnectArgs, block_on};
use crate::outcome::{AUTH_HINT, Exit, Failure};
use crate::output::{ListFormat, ListOutputArgs, Output};
use crate::timing::RESPONSE_TIMEOUT;

mod json;
mod node_ready;
mod ready;
mod survey;
mod table;

pub(crate) use survey::{Node, survey};

const LONG_ABOUT: &str = "\
Show the status of the nodes at --endpoints and of all their peers.

  COMMIT    the highest log index that is known to be committed
  APPLIED   the highest log index that is applied, and so visible to reads
  DURABLE   the highest log index on the node's own disk
  DISK      the I/O backend (io_uring or system calls), direct or buffered I/O, and any corruption
  LAG       the replication lag in log entries, as reported by the leader

The lines below the table show each node's version, the cluster's feature level, \
the history that is retained for `get --revision` and `history`, the highest memory use, \
and each node that is starting, restoring, behind, leaderless or stopping, \
or that lacks history. \
Warnings name every reason for which writes are refused, every broken link between two members, \
and any danger to the quorum, each with its remedy. \
The exit code is 5 if no node responds.

--ready waits until the cluster commits a test write, which changes no key and needs no \
permission, and until no restore or import is unfinished. The exit code is 0, or 5 after --timeout.

--node-ready is a health check of one node. The check sends one request to the metrics port, \
without authentication; with --timeout, it repeats the request until the node is ready. \
The exit code is 0 if the node is a member, is in contact with a leader \
and has caught up, also with the history, and 5 otherwise. A full disk alone does not make a node unready.";

const AFTER_HELP: &str = "\
Examples:
  holdfast status
  holdfast status --endpoints 10.0.0.1:7400     discover the other nodes from this one
  holdfast status -o json                       an array with one object for each node
  holdfast status --ready --timeout 60s         wait until the cluster accepts writes
  holdfast status --node-ready 127.0.0.1:7430   health check of one node, for containers";

const NODE_READY_HELP: &str =
    "Check the readiness of the node with this metrics port [env: HOLDFAST_METRICS_LISTEN]";

/// Show the status and replication lag of each node
#[derive(Debug, clap::Args)]
#[command(long_about = LONG_ABOUT, after_help = AFTER_HELP)]
pub struct Args {
    /// Wait until the cluster accepts writes, and report the result in the exit code
    #[arg(long, conflicts_with = "format")]
    ready: bool,
    /// With --ready: succeed even if the cluster holds an unfinished restore or import
    #[arg(long, requires = "ready")]
    allow_restoring: bool,
    #[arg(long, help = NODE_READY_HELP, value_name = "ADDR", conflicts_with_all = ["format", "ready", "endpoints"])]
    #[expect(clippy::option_option, reason = "clap's type for a flag with an optional value")]
    node_ready: Option<Option<String>>,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    output: ListOutputArgs,
}

/// Runs `holdfast status`.
pub fn run(args: &Args) -> Result<Exit, Failure> {
    if args.ready {
        return block_on(ready::wait(&args.connect, args.allow_restoring));
    }
    if let Some(address) = &args.node_ready {
        return block_on(node_ready::probe(address.as_deref(), &args.connect));
    }
    let nodes = block_on(collect(&args.connect))?;
    let mut output = Output::stdout();
    match args.output.format {
        ListFormat::Plain | ListFormat::Table => output.write(table::table(&nodes).as_bytes())?,
        ListFormat::Json => output.json(&json::nodes(&nodes).into())?,
    };
    require_any_response(&nodes)?;
    Ok(Exit::Done)
}

/// Fails unless at least one node responded.
pub(crate) fn require_any_response(nodes: &[Node]) -> Result<(), Failure> {
    if nodes.iter().any(|node| node.status.is_ok()) {
        Ok(())
    } else {
        Err(no_response_failure(nodes))
    }
}

/// Returns the report of the cluster, as all nodes that respond know it together.
pub async fn collect_report(connect: &ConnectArgs) -> Result<ClusterReport, Failure> {
    Ok(survey::cluster_report(&collect(connect).await?))
}

async fn collect(connect: &ConnectArgs) -> Result<Vec<Node>, Failure> {
    let cluster = connect.cluster()?;
    let client = cluster.client.with_timeout(connect.timeout.min(RESPONSE_TIMEOUT));
    Ok(survey(&client, &cluster.endpoints).await)
}

/// Returns all nodes as `status -o json` prints them, with all their statistics added.
pub async fn collect_json(connect: &ConnectArgs) -> Result<Value, Failure> {
    let nodes = collect(connect).await?;
    let object = |(mut object, node): (Value, &Node)| {
        object["figures"] =
            node.figures.iter().map(|(name, value)| (name.clone(), Value::from(*value))).collect();
        object
    };
    Ok(json::nodes(&nodes).into_iter().zip(&nodes).map(object).collect())
}

fn no_response_failure(nodes: &[Node]) -> Failure {
    let failures = || nodes.iter().filter_map(|node| node.status.as_ref().err());
    let problems = failures().map(|failure| failure.why.as_str()).collect::<Vec<_>>().join("; ");
    if failures().any(|failure| failure.is_access_denied) {
        return Failure::failed(format!("no node accepts this client's credentials: {problems}"))
            .hint(AUTH_HINT);
    }
    Failure::new(Exit::Unavailable, format!("no node is available: {problems}")).hint(
        "check that a majority of the nodes is running, and that --endpoints or \
             HOLDFAST_ENDPOINTS has their addresses",
    )
}

#[cfg(test)]
pub(crate) use survey::tests;

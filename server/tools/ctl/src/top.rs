//! `holdfast top`: shows the throughput and latency of every node, refreshed each second.

use std::future::pending;
use std::time::Duration;

use serde_json::Value;
use tokio::time::{Instant, sleep_until};

use self::sample::{Rates, Sample};
use self::screen::Screen;
use self::tenants::Tenants;
use crate::connect::{Cluster, ConnectArgs, block_on};
use crate::outcome::{Exit, Failure};
use crate::output::{Format, Output, OutputArgs};
use crate::signals::Signals;
use crate::status;

mod sample;
mod screen;
mod tables;
mod tenants;

const LONG_ABOUT: &str = "\
Show live throughput, p50 and p99 latency, and replication lag for each node.

The display refreshes every second until you press `q` or ctrl-C. If stdout is not a terminal, \
each refresh is appended to the output.

A request is counted by the node that responded to it. P50 is the median latency and P99 is the \
99th percentile, measured from the request's arrival at the node's replica thread to the \
response. Lock latency includes the wait for the lock. The DISK columns show durable log writes. \
LAG is the replication lag in log entries, as reported by the leader.

An administrator also sees the three heaviest connections by each of requests, bytes and memory, \
and the five fullest quotas.";

const AFTER_HELP: &str = "\
Examples:
  holdfast top
  holdfast top --once                      print one sample, for scripts
  holdfast top -o json                     print one JSON array of nodes per second
  holdfast top --endpoints 10.0.0.1:7400   discover the other nodes from this one";

/// The refresh interval, over which rates are measured.
const INTERVAL: Duration = Duration::from_secs(1);

/// Show live throughput, p99 latency and replication lag
#[derive(Debug, clap::Args)]
#[command(long_about = LONG_ABOUT, after_help = AFTER_HELP)]
pub struct Args {
    /// Sample for one second, print the result and exit
    #[arg(long)]
    once: bool,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Runs `holdfast top`.
pub fn run(args: &Args) -> Result<Exit, Failure> {
    block_on(async {
        // Resolve the credentials before catching signals, so that ctrl-C aborts a password prompt.
        let cluster = args.connect.cluster()?;
        let mut signals = Signals::catch()?;
        let is_live = !args.once && args.output.format == Format::Plain;
        let mut screen = if is_live { Screen::enter() } else { None };
        let keys = screen.as_ref().map(|_| Screen::keys());
        let quit = async {
            match keys {
                Some(keys) => keys.quit().await,
                None => pending().await,
            }
        };
        tokio::select! {
            result = watch(args, &cluster, screen.as_mut()) => result,
            _ = signals.next() => Ok(Exit::Done),
            () = quit => Ok(Exit::Done),
        }
    })
}

/// Samples the nodes and prints their rates in a loop. Returns after one round with `--once`, or
/// when stdout is closed.
async fn watch(
    args: &Args,
    cluster: &Cluster,
    mut screen: Option<&mut Screen>,
) -> Result<Exit, Failure> {
    let mut output = Output::stdout();
    let mut timeout = INTERVAL;
    let mut before = sample(args, cluster, &mut timeout).await;
    status::require_any_response(&before.nodes)?;
    let (target, mut tenants) = (args.connect.target()?, Tenants::default());
    tenants.sample(target, &before.nodes, timeout).await;
    loop {
        sleep_until(before.at + INTERVAL).await;
        let now = sample(args, cluster, &mut timeout).await;
        let rates: Vec<Rates> = now.since(&before);
        tenants.sample(target, &now.nodes, timeout).await;
        let text = || tables::text(&rates) + &tenants.text();
        let json = |rates: &Rates| {
            let mut object = rates.json();
            tenants.annotate(&rates.node.address, &mut object);
            object
        };
        let is_read = match (&mut screen, args.output.format) {
            (Some(screen), _) => {
                screen.show(&text());
                true
            }
            (None, Format::Plain) => output.write(text().as_bytes())?,
            (None, Format::Json) => output.json(&rates.iter().map(json).collect::<Value>())?,
        };
        if args.once || !is_read {
            return Ok(Exit::Done);
        }
        before = now;
    }
}

/// Samples the nodes. If none responds within `timeout`, tries again with twice the time, up to
/// `--timeout`. Once the nodes are fast again, `timeout` returns to one interval.
async fn sample(args: &Args, cluster: &Cluster, timeout: &mut Duration) -> Sample {
    loop {
        let client = cluster.client.with_timeout(args.connect.timeout.min(*timeout));
        let at = Instant::now();
        let nodes = status::survey(&client, &cluster.endpoints).await;
        let is_silent = status::require_any_response(&nodes).is_err();
        if !is_silent || at.elapsed() < *timeout || *timeout >= args.connect.timeout {
            *timeout = (2 * at.elapsed()).clamp(INTERVAL, *timeout);
            return Sample { at, nodes };
        }
        *timeout *= 2;
    }
}

//! `holdfast import`: copies data from another system into an empty cluster.

use backup::{ImportTarget, Unfinished};
use clap::Subcommand;
use ctl::connect::{ConnectArgs, block_on};
use ctl::outcome::{Exit, Failure};
use ctl::output::{Format, Output, OutputArgs, notice};
use serde_json::json;

mod etcd;
mod file;
mod limits;
mod live;
mod revisions;
mod screen;
mod target;
mod users;
mod zookeeper;

const LONG_ABOUT: &str = "\
Copies the keys, leases, users and roles of etcd into an empty cluster, from a snapshot file or from \
a live cluster, or copies the znode tree of a live ZooKeeper ensemble. To combine both, import \
ZooKeeper first. `holdfast import etcd --help` and `holdfast import zookeeper --help` describe the \
steps.";

const AFTER_HELP: &str = "\
Examples:
  holdfast import etcd snapshot.db                import a snapshot file
  holdfast import etcd --from http://etcd-1:2379  copy a live cluster, and follow it until Ctrl-C
  holdfast import zookeeper --from zk-1:2181      copy a live ensemble, and follow it until Ctrl-C
  holdfast import status                          check whether an import was interrupted";

const STATUS_AFTER_HELP: &str = "\
Examples:
  holdfast import status

Exit codes: 4 if a restore or an import is running or was interrupted.";

const CLEAR_LONG_ABOUT: &str = "\
Accepts the data of an unfinished restore or import as it is. No key is deleted, and the cluster \
serves clients again. A command that is still writing fails.

Keys, znodes, leases and users may be missing. Users are written last, so the command fails if the \
source may have had users, unless the cluster already requires authentication. To get the complete \
data, run the interrupted command again with --restart.";

const CLEAR_AFTER_HELP: &str = "\
Examples:
  holdfast import clear";

const BLOCKED: &str = "a restore or an import is running or was interrupted; the data is \
    incomplete, and the cluster does not serve it\nwait for that command, or run it again with \
    --restart; `holdfast import clear` accepts the data as it is";

const NOT_BLOCKED: &str = "an import of an earlier release is running or was interrupted; the \
    data may be incomplete, but the cluster serves it\nrun that command again with --restart; \
    `holdfast import clear` accepts the data as it is";

/// Import data from another system
#[derive(Debug, clap::Args)]
#[command(long_about = LONG_ABOUT, after_help = AFTER_HELP)]
pub struct Args {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Copy an etcd snapshot file or a live etcd cluster into an empty cluster
    Etcd(Box<etcd::Args>),
    /// Copy the znode tree of a live ZooKeeper ensemble into an empty cluster
    Zookeeper(Box<zookeeper::Args>),
    /// Check whether the cluster holds an unfinished restore or import
    #[command(after_help = STATUS_AFTER_HELP)]
    Status(Box<MarkerArgs>),
    /// Serve the data of an unfinished restore or import as it is
    #[command(long_about = CLEAR_LONG_ABOUT, after_help = CLEAR_AFTER_HELP)]
    Clear(Box<ClearArgs>),
}

#[derive(Debug, clap::Args)]
struct MarkerArgs {
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, clap::Args)]
struct ClearArgs {
    /// Serve the data without authentication, although its source may have had users
    #[arg(long)]
    without_users: bool,
    #[command(flatten)]
    marker: MarkerArgs,
}

/// Runs `holdfast import`.
pub fn run(args: &Args) -> Result<Exit, Failure> {
    match &args.action {
        Action::Etcd(args) => etcd::run(args),
        Action::Zookeeper(args) => zookeeper::run(args),
        Action::Status(args) => block_on(status(args)),
        Action::Clear(args) => block_on(clear(args)),
    }
}

async fn status(args: &MarkerArgs) -> Result<Exit, Failure> {
    let unfinished = ImportTarget::connect(&args.connect).await?.unfinished().await?;
    let (is_unfinished, is_blocking) =
        (unfinished.is_some(), unfinished.is_some_and(Unfinished::is_blocking));
    let mut output = Output::stdout();
    match args.output.format {
        Format::Plain if is_blocking => output.line(BLOCKED)?,
        Format::Plain if is_unfinished => output.line(NOT_BLOCKED)?,
        Format::Plain => output.line("no unfinished import")?,
        Format::Json => {
            output.json(&json!({ "unfinished": is_unfinished, "blocking": is_blocking }))?
        }
    };
    Ok(if is_unfinished { Exit::ConditionFalse } else { Exit::Done })
}

async fn clear(ClearArgs { without_users, marker: args }: &ClearArgs) -> Result<Exit, Failure> {
    let target = ImportTarget::connect(&args.connect).await?;
    // The cluster already serves the data of a marker that does not block.
    let would_open = target.unfinished().await?.is_some_and(|it| it.is_blocking() && !it.is_open());
    if would_open && !without_users && !target.requires_authentication().await? {
        let message = "the source of the data may have required authentication, but this cluster \
            would serve it to every client; nothing was changed";
        return Err(Failure::usage(message).hint(
            "first add an administrator with `holdfast user add NAME --role admin`, or pass \
             --without-users",
        ));
    }
    let is_cleared = target.clear_marker().await?;
    if is_cleared {
        notice("note: keys, znodes, leases and users may be missing; see `holdfast user list`");
    }
    let mut output = Output::stdout();
    match args.output.format {
        Format::Plain if is_cleared => output.line("the cluster serves its data as it is")?,
        Format::Plain => output.line("no unfinished import")?,
        Format::Json => output.json(&json!({ "cleared": is_cleared }))?,
    };
    Ok(Exit::Done)
}

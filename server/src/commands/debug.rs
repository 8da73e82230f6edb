//! `holdfast debug`: collects diagnostics for a bug report.

use std::path::PathBuf;

use clap::Subcommand;
use ctl::connect::ConnectArgs;
use ctl::outcome::{Exit, Failure};

use super::settings::ConfigArgs;

mod bundle;

const LONG_ABOUT: &str = "\
Collect diagnostics for a bug report.

`bundle` writes a tar archive with the version, this node's configuration, the output of \
`holdfast doctor`, the status and metrics of all nodes, and the member list. If this node is \
stopped, the archive also has the result of `holdfast wal verify`.

The archive contains addresses and paths, but no keys, values, lock names, session labels, \
passwords or certificates. If a part cannot be collected, the archive records the reason.";

const AFTER_HELP: &str = "\
Examples:
  holdfast debug bundle report.tar --config /etc/holdfast.toml
  holdfast debug bundle - --endpoints 10.0.0.1:7400 | gzip > report.tar.gz";

/// Collect diagnostics for a bug report
#[derive(Debug, clap::Args)]
#[command(long_about = LONG_ABOUT, after_help = AFTER_HELP)]
pub(crate) struct Args {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Write a diagnostics archive that contains no keys, values or secrets
    Bundle(Box<BundleArgs>),
}

#[derive(Debug, clap::Args)]
struct BundleArgs {
    /// The tar file to create; `-` is stdout
    #[arg(value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    settings: ConfigArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Runs `holdfast debug`.
pub(crate) fn run(args: &Args) -> Result<Exit, Failure> {
    match &args.action {
        Action::Bundle(args) => bundle::run(args),
    }
}

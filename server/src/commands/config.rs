//! `holdfast config`: validates, prints or translates a node's configuration without starting the
//! node.

mod translate;

use std::fmt::Display;
use std::io::{ErrorKind, Write};

use clap::Subcommand;
use ctl::outcome::{Exit, Failure};
use ctl::output::{Format, Output, OutputArgs, json_text};
use node::NodeError;
use node::config::{NodeConfig, unknown_variables};
use node::preflight::{self, Severity};
use serde_json::json;
use support::keys::{Keys, LoadError};

use super::serve::{fail_if_any, failure, issue_failure};
use super::settings::ConfigArgs;

const LONG_ABOUT: &str = "\
Validates or prints the configuration that `holdfast serve` would use, without starting a node.

`check` and `print` take the same file, environment variables and flags as `serve`. `check` reports \
every error, with its location and the allowed values, and exits with code 2 if there are any. \
`print` writes the effective configuration as a file for --config, with the source of each value.

`check` runs the same validation as `serve`, and verifies the certificates as clients and peers \
do. A listen address that this machine does not have is only a warning, so that a file can be \
checked on another machine.

`from-etcd` and `from-zookeeper` translate the configuration of an existing deployment.";

const AFTER_HELP: &str = "\
Examples:
  holdfast config check --config /etc/holdfast.toml        validate before a restart
  holdfast config print --config /etc/holdfast.toml        show the effective configuration
  holdfast config print --id 1 --data /var/lib/holdfast > holdfast.toml
  holdfast config from-etcd /etc/default/etcd > holdfast.toml
  holdfast config from-zookeeper zoo.cfg > holdfast.toml";

/// Validate, print or translate a node's configuration
#[derive(Debug, clap::Args)]
#[command(long_about = LONG_ABOUT, after_help = AFTER_HELP)]
pub(crate) struct Args {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Validate the configuration and report every error
    Check(Box<ActionArgs>),
    /// Print the effective configuration and the source of each value
    Print(Box<ActionArgs>),
    FromEtcd(translate::EtcdArgs),
    #[command(name = "from-zookeeper")]
    FromZooKeeper(translate::ZooKeeperArgs),
}

#[derive(Debug, clap::Args)]
struct ActionArgs {
    #[command(flatten)]
    settings: ConfigArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Runs `holdfast config`.
pub(crate) fn run(args: &Args) -> Result<Exit, Failure> {
    match &args.action {
        Action::Check(action) => {
            let config = action.settings.load()?.config;
            let warnings = check(&config)?;
            Output::stdout().line(&summary(&config, &warnings, action.output.format))?;
        }
        Action::Print(action) => {
            let loaded = action.settings.load()?;
            let keys = loaded.config.data_key_file.as_deref().map(Keys::load);
            if let Some(Err(error @ LoadError::KeyAsPath)) = keys {
                return Err(Failure::usage(format!("--data-key-file: {error}")));
            }
            unknown_variables(std::env::vars_os()).iter().for_each(warn);
            match action.output.format {
                Format::Plain => Output::stdout().write(loaded.to_file().as_bytes())?,
                Format::Json => Output::stdout().json(&loaded.to_json())?,
            };
        }
        Action::FromEtcd(args) => return translate::from_etcd(args),
        Action::FromZooKeeper(args) => return translate::from_zookeeper(args),
    }
    Ok(Exit::Done)
}

/// Validates `config`. Prints any warnings to stderr and returns them. If there are errors, returns
/// one failure that lists them all.
fn check(config: &NodeConfig) -> Result<Vec<String>, Failure> {
    let (mut warnings, mut failures) = (Vec::new(), Vec::new());
    for issue in preflight::check(config).issues {
        if issue.severity == Severity::Warning {
            warnings.push(issue.message);
        } else {
            failures.push(issue_failure(&issue));
        }
    }
    for error in preflight::startup_errors(config) {
        if may_work_elsewhere(&error) {
            warnings.push(format!("the node would not start on this machine: {error}"));
        } else {
            failures.push(failure(&error));
        }
    }
    warnings.iter().for_each(warn);
    fail_if_any(failures.into_iter())?;
    Ok(warnings)
}

/// Whether a startup error may be specific to this machine. If so, the configuration could still be
/// valid on the machine where the node will run.
fn may_work_elsewhere(error: &NodeError) -> bool {
    matches!(error, NodeError::Resolve { .. })
        || matches!(error, NodeError::Listen { source, .. } if source.kind() != ErrorKind::AddrInUse)
}

fn warn(warning: impl Display) {
    // A closed stderr cannot be reported anywhere.
    writeln!(std::io::stderr().lock(), "warning: {warning}").ok();
}

/// Summarizes a valid configuration, so that the operator can confirm that the right file was
/// checked.
fn summary(config: &NodeConfig, warnings: &[String], format: Format) -> String {
    let (node, nodes) = (config.id, config.peers.len().max(1));
    let data = config.data.to_string_lossy();
    match format {
        Format::Plain => format!("valid: node {node} of {nodes}, data in {data}"),
        Format::Json => {
            json_text(&json!({ "node": node, "nodes": nodes, "data": data, "warnings": warnings }))
        }
    }
}

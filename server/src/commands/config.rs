//! `holdfast config`: the settings of a node, looked at without starting it.

use std::io::Write;

use clap::Subcommand;

use super::outcome::{Exit, Failure};
use super::output::Output;
use super::settings::ConfigArgs;
use crate::certificates::{Age, Certificate};
use crate::clock::Clock;
use crate::config::{Loaded, NodeConfig, unknown_variables};
use crate::ports::{Ports, host_of};

const LONG_ABOUT: &str = "\
Looks at the settings that `holdfast serve` would start with, and starts nothing.

Both take the same file, environment variables and flags as `serve`. `check` names everything that is wrong, \
with its place and what would be right, and ends with code 2 then. `print` writes all settings as a file for --config, \
each with the place where it was found.";

const AFTER_HELP: &str = "\
Examples:
  holdfast config check --config /etc/holdfast.toml        before a restart
  holdfast config print --config /etc/holdfast.toml        what comes of file, variables and flags
  holdfast config print --id 1 --data /var/lib/holdfast > holdfast.toml";

/// Check or show the settings of a node
#[derive(Debug, clap::Args)]
#[command(long_about = LONG_ABOUT, after_help = AFTER_HELP)]
pub struct Args {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Name everything that is wrong
    Check(Box<ConfigArgs>),
    /// Write all settings as a file, each with where it comes from
    Print(Box<ConfigArgs>),
}

/// Runs the command.
pub fn run(args: &Args) -> Result<Exit, Failure> {
    let (Action::Check(settings) | Action::Print(settings)) = &args.action;
    let loaded = settings.load()?;
    for warning in unknown_variables(std::env::vars_os()) {
        // Nowhere is left to say that stderr is closed.
        writeln!(std::io::stderr().lock(), "warning: {warning}").ok();
    }
    let text = match args.action {
        Action::Check(_) => {
            let sound = Ports::open(loaded.config.tls.as_ref());
            sound.map_err(|error| Failure::usage(error.to_string()))?;
            check_certificate(&loaded.config)?;
            summary(&loaded)
        }
        Action::Print(_) => loaded.to_file(),
    };
    Output::stdout().write(text.as_bytes())?;
    Ok(Exit::Done)
}

/// Nobody takes a certificate before or after its time, and the other nodes let this one in only with one for where they reach it.
fn check_certificate(config: &NodeConfig) -> Result<(), Failure> {
    let Some(tls) = &config.tls else { return Ok(()) };
    let wrong = |message: String| {
        Failure::usage(message).hint("`holdfast cert node HOST…` makes another one")
    };
    for file in tls.shown() {
        let chain = Certificate::read_all(&file).map_err(|error| wrong(error.to_string()))?;
        let mut ages = chain.iter().map(|certificate| certificate.age(Clock::start().wall_s()));
        if let Some(age) = ages.find(|age| matches!(age, Age::Early | Age::Ended)) {
            return Err(wrong(format!("{}: this certificate {age}", file.display())));
        }
    }
    let Some(address) = config.peers.get(&config.id) else { return Ok(()) };
    let (path, host) = (&tls.peer_identity.cert, host_of(address));
    let chain = tls::certificates(path).map_err(|error| Failure::usage(error.to_string()))?;
    if chain.first().is_some_and(|first| tls::is_for(first, host)) {
        return Ok(());
    }
    let (path, id) = (path.display(), config.id);
    let message =
        format!("{path}: this certificate is not for {host}, where `peers` has node {id}");
    Err(Failure::usage(message).hint(format!(
        "`holdfast cert node {host}` makes one that the other nodes let in; `holdfast cert show {path}` tells for whom this one is"
    )))
}

/// Enough to see that it is the right file.
fn summary(loaded: &Loaded) -> String {
    let config = &loaded.config;
    let nodes = config.peers.len().max(1);
    format!("sound: node {} of {nodes}, data in {}\n", config.id, config.data.display())
}

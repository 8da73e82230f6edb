//! `holdfast doctor`: whether a node can run well here.

use std::path::Path;

use super::connect::{ConnectArgs, block_on};
use super::outcome::{Exit, Failure};
use super::output::{Format, Output, OutputArgs};
use super::settings::ConfigArgs;
use crate::certificates::{Age, Certificate};
use crate::clock::Clock;
use crate::config::{Loaded, Mistakes, NodeConfig, TlsConfig};

pub(super) mod finding;
mod machine;
mod others;
mod ports;
mod writes;

use finding::{Finding, Grade};

const LONG_ABOUT: &str = "\
Looks at what a node needs: a disk on which a durable write stays, and how long one takes; space, limits, ports, \
the clock, and the other nodes.

It takes the settings of `serve`, and --data alone is enough for the disk. The times are those of real writes, in a file \
of its own beside the data, which is removed afterwards. The log itself is not touched, so a node may run meanwhile. \
It connects to the nodes of --peers and --endpoints, and to nobody else.

Each check has one line: ok, warning, or bad, and what to do. The exit code is 1 if something is bad. \
A disk that calls a write durable which is only in its memory cannot be found out.";

const AFTER_HELP: &str = "\
Examples:
  holdfast doctor --config /etc/holdfast.toml     before the first start, and when a node is slow
  holdfast doctor --data /var/lib/holdfast
  holdfast doctor --endpoints 10.0.0.1:7400,10.0.0.2:7400 -o json";

/// Check whether a node can run well on this machine
#[derive(Debug, clap::Args)]
#[command(long_about = LONG_ABOUT, after_help = AFTER_HELP)]
pub struct Args {
    #[command(flatten)]
    settings: ConfigArgs,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Runs the command.
pub fn run(args: &Args) -> Result<Exit, Failure> {
    let findings = match args.settings.read() {
        Ok(loaded) => examine(&loaded, &args.connect)?,
        Err(mistakes) => refused(&mistakes),
    };
    let mut output = Output::stdout();
    match args.output.format {
        Format::Plain => output.write(finding::text(&findings).as_bytes())?,
        Format::Json => output.json(&finding::json(&findings))?,
    };
    Ok(if finding::worst(&findings) == Grade::Bad { Exit::Failed } else { Exit::Done })
}

/// Every check, the disk first.
pub(super) fn examine(loaded: &Loaded, connect: &ConnectArgs) -> Result<Vec<Finding>, Failure> {
    let config = &loaded.config;
    let mut findings = machine::disk(config);
    findings.push(machine::space(config));
    findings.extend(machine::limits(config));
    findings.extend(ports::ports(config));
    findings.extend(others::peers(config));
    findings.extend(certificates(config));
    let asked = block_on(async {
        let mut findings = vec![machine::clock().await];
        if connect.names_endpoints() {
            findings.extend(others::clocks(&connect.cluster()?).await);
        }
        Ok(findings)
    });
    findings.extend(asked?);
    Ok(findings)
}

/// How long others take what this node shows.
fn certificates(config: &NodeConfig) -> Vec<Finding> {
    let files = config.tls.as_ref().map(TlsConfig::shown).unwrap_or_default();
    let now = Clock::start().wall_s();
    files.iter().flat_map(|file| chain(file, now)).collect()
}

/// A finding for each certificate of the file, at a time in seconds since 1970.
fn chain(file: &Path, now: i64) -> Vec<Finding> {
    const ADVICE: &str = "put another one in its place: `holdfast cert node` makes it, and the node takes it without a restart";
    const CHAIN_ADVICE: &str = "put the current chain of your authority in its place, which the node takes without a restart";
    let finding = |(index, certificate): (usize, &Certificate)| {
        let age = certificate.age(now);
        let (text, advice) = if index == 0 {
            (format!("{}: {age}", file.display()), ADVICE)
        } else {
            (format!("{}, certificate {}: {age}", file.display(), index + 1), CHAIN_ADVICE)
        };
        match age {
            Age::Good { .. } => Finding::ok("certificate", text),
            Age::Due { .. } => Finding::warning("certificate", text, advice),
            Age::Early | Age::Ended => Finding::bad("certificate", text, advice),
        }
    };
    match Certificate::read_all(file) {
        Ok(certificates) => certificates.iter().enumerate().map(finding).collect(),
        Err(error) => vec![Finding::bad("certificate", error.to_string(), ADVICE)],
    }
}

/// Without settings nobody knows where to look.
fn refused(mistakes: &Mistakes) -> Vec<Finding> {
    let advice = "`holdfast serve --help` lists all settings";
    mistakes.0.iter().map(|mistake| Finding::bad("settings", mistake.to_string(), advice)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Nobody got in since an intermediate certificate had ended, and `doctor` called the file ok.
    #[test]
    fn chain_with_a_certificate_that_has_ended_is_bad() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("chain.pem");
        let made = rcgen::generate_simple_self_signed(["node".to_owned()]).unwrap();
        let mut params = rcgen::CertificateParams::default();
        params.not_after = rcgen::date_time_ymd(2020, 1, 1);
        let ended = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
        std::fs::write(&file, [made.cert.pem(), ended.pem()].concat()).unwrap();
        let findings = chain(&file, 1_700_000_000);
        assert_eq!(finding::worst(&findings[..1]), Grade::Ok);
        assert_eq!(finding::worst(&findings[1..]), Grade::Bad);
    }
}

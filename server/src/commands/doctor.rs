//! `holdfast doctor`: checks whether this machine is suitable for running a node.

use ctl::connect::{ConnectArgs, block_on};
use ctl::outcome::{Exit, Failure};
use ctl::output::{Format, Output, OutputArgs};
use node::NodeError;
use node::config::{ConfigErrors, Loaded, NodeConfig};
use node::ports::Ports;
use node::preflight::{self, Issue, Severity};
use support::certificates::{self, InUse, ROTATE_CA, Source, Validity};
use support::clock::Clock;

use super::serve::failure;
use super::settings::ConfigArgs;

mod encryption;
pub(super) mod finding;
mod machine;
mod memory;
mod peers;
mod ports;
mod write_latency;

use finding::{Finding, Grade};

const LONG_ABOUT: &str = "\
Checks whether this machine is suitable for a node: the file system, durable write latency, \
encryption, free space, resource limits, ports, clock synchronization and connectivity to the other \
nodes. It also runs every check of `config check`.

It takes the same settings as `serve`; the disk checks need only --data. Latency is measured with \
real writes to a temporary file in the data directory. The log is not touched, so you can run this \
while the node is running. It connects only to the nodes in --peers and --endpoints.

Each check prints one line with its result (ok, warning or bad) and a recommended action. The exit \
code is 1 if any result is bad. The checks cannot detect a disk that reports a write as durable \
while the data is still in its volatile cache.";

const AFTER_HELP: &str = "\
Examples:
  holdfast doctor --config /etc/holdfast.toml     before the first start, or to diagnose a slow node
  holdfast doctor --data /var/lib/holdfast
  holdfast doctor --endpoints 10.0.0.1:7400,10.0.0.2:7400 -o json";

/// Check whether a node can run well on this machine
#[derive(Debug, clap::Args)]
#[command(long_about = LONG_ABOUT, after_help = AFTER_HELP)]
pub(crate) struct Args {
    #[command(flatten)]
    settings: ConfigArgs,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Runs `holdfast doctor`.
pub(crate) fn run(args: &Args) -> Result<Exit, Failure> {
    let findings = match args.settings.read() {
        Ok(loaded) => examine(&loaded, &args.connect)?,
        Err(errors) => config_findings(&errors),
    };
    let mut output = Output::stdout();
    match args.output.format {
        Format::Plain => output.write(finding::text(&findings).as_bytes())?,
        Format::Json => output.json(&finding::json(&findings))?,
    };
    Ok(if finding::worst(&findings) == Grade::Bad { Exit::Failed } else { Exit::Done })
}

/// Runs every `doctor` check, starting with the disk.
pub(super) fn examine(loaded: &Loaded, connect: &ConnectArgs) -> Result<Vec<Finding>, Failure> {
    let config = &loaded.config;
    let mut findings = machine::disk(config);
    let validated = validation(config);
    // If the key does not open the directory, that is the only verdict on encryption.
    if !validated.iter().any(|it| it.check == encryption::CHECK && it.grade == Grade::Bad) {
        findings.push(encryption::encryption(config));
    }
    findings.push(machine::space(config));
    findings.extend(machine::limits(config));
    findings.push(memory::memory(config));
    findings.extend(ports::ports(config));
    findings.extend(peers::reachability(config));
    findings.extend(validated);
    let async_findings = block_on(async {
        let mut findings = vec![machine::clock().await];
        if connect.names_endpoints() {
            findings.extend(peers::clocks(&connect.cluster()?).await);
        }
        Ok(findings)
    });
    findings.extend(async_findings?);
    Ok(findings)
}

/// Runs the validation of `serve` and `config check`, and reports how long the certificates remain
/// valid.
fn validation(config: &NodeConfig) -> Vec<Finding> {
    let report = preflight::check(config);
    let mut findings: Vec<Finding> = report.issues.iter().map(of_issue).collect();
    findings.extend(report.ports.iter().flat_map(expiry));
    let lists = report.ports.iter().flat_map(|ports| &ports.revocations);
    findings
        .extend(lists.flat_map(tls::Revocations::describe).map(|it| Finding::ok("revocation", it)));
    for error in preflight::startup_errors(config) {
        let check = if matches!(error, NodeError::Open(_) | NodeError::OtherCluster { .. }) {
            "data"
        } else {
            "port"
        };
        let Failure { message, hint, .. } = failure(&error);
        findings.push(Finding { grade: Grade::Bad, advice: hint, ..Finding::ok(check, message) });
    }
    findings
}

fn of_issue(Issue { check, severity, message, hint }: &Issue) -> Finding {
    match severity {
        Severity::Warning => Finding::warning(check, message, hint),
        Severity::Error | Severity::Fatal => Finding::bad(check, message, hint),
    }
}

/// Reports how long the node's TLS certificates and their CAs remain valid. Skips invalid and
/// expired certificates, because the configuration check already reports them.
fn expiry(ports: &Ports) -> Vec<Finding> {
    const ADVICE: &str =
        "renew it, for example with `holdfast cert node`; the node reloads it without a restart";
    let now = Clock::start().wall_s();
    let problems: Vec<_> = ports.credentials.iter().flat_map(tls::Credentials::problems).collect();
    let mut findings = Vec::new();
    for certificate in certificates::in_use(&ports.credentials) {
        let InUse { source, file, position, .. } = certificate;
        let is_invalid =
            |it: &tls::Problem| it.error.path == file && it.severity != tls::Severity::Warning;
        let (name, age) = (file.display(), certificate.validity(now));
        let text = match position {
            0 => format!("{name}: {age}"),
            _ => format!("{name}, certificate {}: {age}", position + 1),
        };
        match age {
            _ if problems.iter().any(is_invalid) => {}
            Validity::Good { .. } => findings.push(Finding::ok("certificate", text)),
            Validity::Due { .. } | Validity::Early | Validity::Ended => {
                let advice = if source == Source::CaFile { ROTATE_CA } else { ADVICE };
                findings.push(Finding::warning("certificate", text, advice));
            }
        }
    }
    findings
}

/// Reports configuration errors as findings. No other check can run without a valid configuration.
fn config_findings(errors: &ConfigErrors) -> Vec<Finding> {
    let advice = "`holdfast serve --help` lists all settings";
    errors.0.iter().map(|error| Finding::bad("settings", error.to_string(), advice)).collect()
}

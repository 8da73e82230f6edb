//! `holdfast serve`: runs one node.

use std::error::Error;
use std::io::{self, ErrorKind, IsTerminal};
use std::sync::Arc;

use ctl::exec::ParentArgs;
use ctl::outcome::{Exit, Failure};
use ctl::{shell, signals};
use engine::OpenError;
use engine::disk::open::OpenDiskError;
use node::config::{Loaded, LogFormat};
use node::log_output::{self, LogOutput};
use node::preflight::{self, Issue, Severity};
use node::shutdown::Stop;
use node::{self, NodeError};
use replica::ReplicaError;

use super::data_key;
use super::settings::ConfigArgs;

const LONG_ABOUT: &str = "\
Runs one node of a cluster until it receives SIGTERM or SIGINT (Ctrl-C).

Settings come from four sources, in increasing order of precedence: defaults, the --config file, \
HOLDFAST_* environment variables, and flags. The file is TOML, and its keys are the flag names \
with _ instead of -. A list of addresses may be comma-separated, a repeated flag or a TOML array. \
The node validates all settings before it starts. `holdfast config from-etcd` and \
`from-zookeeper` translate an existing configuration.

Give every node the same --peers list. The nodes bootstrap the cluster once all of them are \
running for the first time. With --join, a node does not bootstrap a cluster: it waits for \
`holdfast member add` and then learns the membership from the cluster.

The node logs to stderr. HOLDFAST_LOG sets the log level: error, warn, info or debug.";

const AFTER_SHORT_HELP: &str = "\
Examples:
  holdfast serve --data /var/lib/holdfast       run a single node on loopback
  holdfast serve --config /etc/holdfast.toml    read the settings from a file

`holdfast serve --help` lists all settings, with their defaults and environment variables.";

const AFTER_HELP: &str = "\
Examples:
  holdfast serve --data /var/lib/holdfast
      run a single node that accepts only local connections
  holdfast serve --id 1 --data /var/lib/holdfast --listen 10.0.0.1:7400 \\
      --peers 1=10.0.0.1:7410,2=10.0.0.2:7410,3=10.0.0.3:7410 \\
      --tls-cert 10.0.0.1.crt --tls-key 10.0.0.1.key --tls-ca ca.crt
      run the first of three nodes; `holdfast cert --help` shows how to create the certificates
  holdfast serve --join --id 4 --data /var/lib/holdfast --listen 10.0.0.4:7400 \\
      --peers 1=10.0.0.1:7410,2=10.0.0.2:7410,3=10.0.0.3:7410,4=10.0.0.4:7410 \\
      --tls-cert 10.0.0.4.crt --tls-key 10.0.0.4.key --tls-ca ca.crt
      run a fourth node, which waits for `holdfast member add 4`
  holdfast serve --config /etc/holdfast.toml
      read the settings from a TOML file, with lines such as `id = 1`";

/// Run a node
#[derive(Debug, clap::Args)]
#[command(long_about = LONG_ABOUT, after_help = AFTER_SHORT_HELP, after_long_help = AFTER_HELP)]
pub(crate) struct Args {
    #[command(flatten)]
    settings: ConfigArgs,
    #[command(flatten)]
    parent: ParentArgs,
}

/// Runs `holdfast serve`.
pub(crate) fn run(args: &Args) -> Result<Exit, Failure> {
    let loaded = args.settings.load();
    let format = loaded.as_ref().map_or(LogFormat::Text, |loaded| loaded.config.log_format);
    let log = LogOutput::to_stderr(format).map_err(|error| cannot_log(&error))?;
    let ended = loaded.and_then(|loaded| serve(args, &loaded, &log));
    // Send any error through the log writer, so that it follows the last log lines. A direct write
    // to stderr could block if the process that reads stderr has stalled.
    let (exit, final_message) = match ended {
        Ok(()) => (Exit::Done, String::new()),
        Err(failure) => (failure.exit, failure.to_string()),
    };
    log.finish_with(&final_message);
    Ok(exit)
}

fn serve(args: &Args, loaded: &Loaded, log: &LogOutput) -> Result<(), Failure> {
    let config = &loaded.config;
    let report = preflight::check(config);
    fail_if_any(
        report.issues.iter().filter(|issue| report.prevents_start(issue)).map(issue_failure),
    )?;
    let ports = report.ports.expect("certificates that cannot be loaded prevent the start");
    args.parent.die_with_parent()?;
    start_logging(log, config.log_format)?;
    let fields = [
        "id",
        "data",
        "listen",
        "peer-listen",
        "admin-listen",
        "metrics-listen",
        "etcd-listen",
        "zookeeper-listen",
        "kafka-listen",
        "kafka-advertise",
        // The hash would let a reader of the log guess the password offline.
        "zookeeper-super-digest",
    ];
    tracing::info!(
        version = env!("CARGO_PKG_VERSION"),
        node = config.id,
        data = &*config.data.to_string_lossy(),
        listen = config.listen,
        peer_listen = config.peer_listen,
        admin_listen = config.admin_listen,
        metrics_listen = config.metrics_listen,
        etcd_listen = config.etcd.listen,
        zookeeper_listen = config.zookeeper.listen,
        kafka_listen = config.kafka.listen,
        kafka_advertise = config.kafka.advertised(),
        settings = loaded.overrides(&fields),
        "starting"
    );
    for Issue { severity, message, hint, .. } in &report.issues {
        if *severity == Severity::Warning {
            tracing::warn!("{message}");
        } else {
            tracing::error!("{message}; {hint}");
        }
    }
    signals::claim(&signals::EXIT_SIGNALS);
    node::run_with(config, &ports, Stop::on_signals()).map_err(|error| failure(&error))?;
    tracing::info!("stopped");
    Ok(())
}

pub(super) fn issue_failure(issue: &Issue) -> Failure {
    Failure::usage(&issue.message).hint(&issue.hint)
}

/// Combines `failures` into one error with the exit code for invalid settings. Succeeds if there
/// are none.
pub(super) fn fail_if_any(failures: impl Iterator<Item = Failure>) -> Result<(), Failure> {
    let joined = failures.reduce(|before, next| Failure {
        message: format!("{}error: {}", &before.to_string()["error: ".len()..], next.message),
        ..next
    });
    joined.map_or(Ok(()), |failure| Err(Failure { exit: Exit::Usage, ..failure }))
}

/// Converts a node error to a failure, adding a hint where one helps.
#[expect(clippy::wildcard_enum_match_arm, reason = "most errors need no hint")]
pub(super) fn failure(error: &NodeError) -> Failure {
    let is_read_only = has_cause(error, ErrorKind::ReadOnlyFilesystem);
    match error {
        // The engine's own error has the advice for a file system that was writable at startup.
        NodeError::Replica(_) if is_read_only => Failure::failed(error.to_string()),
        _ if is_read_only => Failure::failed(error.to_string()).hint(
            "the data directory is on a read-only file system; the systemd unit only lets the node write to /var/lib/holdfast, so add ReadWritePaths=DIR with `systemctl edit holdfast`; in a container, mount a writable volume there; if the file system has failed, read the kernel log",
        ),
        NodeError::Open(_) | NodeError::Disk(OpenDiskError::Directory { .. })
            if has_cause(error, ErrorKind::PermissionDenied) =>
        {
            let user = rustix::process::geteuid().as_raw();
            Failure::failed(error.to_string()).hint(format!(
                "user {user} must be able to write the data directory and its files; start the \
                 node as their owner, or run `chown -R {user} DIR`; in Kubernetes, set `fsGroup`"
            ))
        }
        NodeError::Listen { flag, source, .. } => {
            let hint = match source.kind() {
                ErrorKind::AddrInUse => {
                    format!("stop the process that uses this port, or choose another port with \
                             {flag}")
                }
                ErrorKind::AddrNotAvailable => {
                    format!("set {flag} to an address of this machine, or to 0.0.0.0 for all \
                             interfaces")
                }
                ErrorKind::PermissionDenied => {
                    format!("set {flag} to port 1024 or higher; lower ports require root or \
                             CAP_NET_BIND_SERVICE")
                }
                _ => format!("choose another address with {flag}"),
            };
            Failure::failed(error.to_string()).hint(hint)
        }
        NodeError::Certificate(_) => Failure::usage(error.to_string())
            .hint("`holdfast cert show FILE` prints the contents of a certificate file"),
        NodeError::DataKey(error) => data_key::failure(error),
        NodeError::Open(OpenError::Key { .. }) => Failure::usage(error.to_string()),
        NodeError::Resolve { flag, .. } => Failure::failed(error.to_string())
            .hint(format!("check /etc/hosts and /etc/resolv.conf, or set {flag} to an IP address")),
        NodeError::Loopback { flag, .. } => Failure::failed(error.to_string())
            .hint(format!("set {flag} to an IP address that the other nodes can reach, to 0.0.0.0 \
                for all interfaces, or to 127.0.0.1 if loopback is intended")),
        NodeError::OtherPeers { .. } => Failure::usage(error.to_string())
            .hint("to change the membership, leave --peers unchanged and see `holdfast member \
                   --help`; if this node bootstrapped its own cluster by mistake, restart it with \
                   an empty --data directory and --join, then run `holdfast member add` or \
                   `holdfast member replace`"),
        NodeError::OtherCluster { .. } => Failure::usage(error.to_string())
            .hint("check --data; `holdfast member force-new-cluster` gives a cluster a new ID"),
        NodeError::ClusterLost { .. } => Failure::failed(error.to_string())
            .hint("check --data; if the data is lost, start without --cluster-id and restore a \
                   backup"),
        NodeError::CutOff { path } => Failure::failed(error.to_string())
            .hint(format!("no data is lost: run `holdfast member force-new-cluster --yes {}` again", shell::word(path.display()))),
        // These errors mean that the local log cannot be recovered. The other members still have
        // its contents.
        NodeError::Open(
            OpenError::Damaged { .. }
            | OpenError::SlotMissing { .. }
            | OpenError::SlotLength { .. }
            | OpenError::SegmentMissing { .. }
            | OpenError::SegmentTwice { .. }
            | OpenError::Gap { .. }
            | OpenError::Short { .. }
            | OpenError::CheckpointLost { .. }
            | OpenError::CheckpointUnusable { .. },
        )
        | NodeError::Replica(ReplicaError::Stored(_)) => Failure::failed(error.to_string())
            .hint("inspect the data directory with `holdfast wal verify DIR`; if the cluster has \
                   other members, `holdfast member rebuild --yes DIR` makes this node recover its \
                   data from them"),
        _ => Failure::failed(error.to_string()),
    }
}

/// Whether an I/O error of this kind is among the causes of an error.
fn has_cause(error: &(dyn Error + 'static), kind: ErrorKind) -> bool {
    std::iter::successors(Some(error), |error| (*error).source()).any(|cause| {
        let shared = cause.downcast_ref::<Arc<io::Error>>().map(AsRef::as_ref);
        let cause = cause.downcast_ref::<io::Error>().or(shared);
        cause.is_some_and(|cause| cause.kind() == kind)
    })
}

fn cannot_log(error: &dyn Error) -> Failure {
    Failure::failed(format!("cannot initialize logging: {error}"))
}

fn start_logging(output: &LogOutput, format: LogFormat) -> Result<(), Failure> {
    output.capture_panics();
    let lines = tracing_subscriber::fmt()
        .with_env_filter(log_output::filter().map_err(Failure::usage)?)
        .with_writer(output.clone())
        // Disable the internal errors of `tracing`. It would write them directly to stderr,
        // bypassing the log writer.
        .log_internal_errors(false);
    let started = match format {
        LogFormat::Text => lines.with_ansi(std::io::stderr().is_terminal()).try_init(),
        LogFormat::Json => lines.json().flatten_event(true).try_init(),
    };
    started.map_err(|error| cannot_log(&*error))
}

#[cfg(test)]
mod tests {
    use rustix::io::Errno;

    use super::*;

    /// Regression test: with a data directory outside the systemd unit's sandbox, or on a volume of
    /// another user, the node failed on every restart without an explanation.
    #[test]
    fn unwritable_data_directory_gets_the_hint_for_its_cause() {
        for code in [Errno::ROFS, Errno::ACCESS, Errno::IO] {
            let open =
                OpenError::Io { what: "create LOCK".to_owned(), source: Arc::new(code.into()) };
            let disk = OpenDiskError::Directory { path: "/srv".into(), source: code.into() };
            for error in [NodeError::Open(open), NodeError::Disk(disk)] {
                let text = failure(&error).to_string();
                assert_eq!(text.contains("ReadWritePaths="), code == Errno::ROFS, "{text}");
                assert_eq!(text.contains("chown -R"), code == Errno::ACCESS, "{text}");
            }
        }
    }
}

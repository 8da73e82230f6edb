//! The checks before a node starts. `serve`, `config check` and `doctor` all call [`check`].
//!
//! Certificates get the same verification here as when a running node reloads them.
//!
//! | severity | `serve` | `config check` | `doctor` |
//! | --- | --- | --- | --- |
//! | warning | logs it | prints it | `warning` |
//! | error | exits with code 2 if the node is new; otherwise logs it | exits with code 2 | `bad` |
//! | fatal | exits with code 2 | exits with code 2 | `bad` |

use std::fs;
use std::os::unix::fs::MetadataExt;

use engine::OpenError;
use replica::membership::LocalMembership;
use support::shell;

use super::bootstrap::check_cluster_id;
use super::error::NodeError;
use super::listeners::{dry_run, look_up};
use crate::config::{NodeConfig, existing_data, ignored_variables};
use crate::encryption::{keyring_for, peek_meta};
use crate::insecure_check::{self, Verdict};
use crate::ports::{Ports, host_of, is_revocation_list, revoked_file};
use crate::{jwt_keys, log_output};

const RENEW_LIST: &str = "give the node a current list of each CA; `holdfast cert crl` renews one";
const RESTORE_REVOKED: &str = "copy the file from another member, or start the node once with \
    --tls-crl-reset, which keeps only the revocations of the installed lists";

/// How serious an [`Issue`] is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Severity {
    /// The node can start and works normally.
    Warning,
    /// The node can run, but TLS handshakes fail, or an intended setting has no effect.
    Error,
    /// The node cannot run.
    Fatal,
}

/// One problem that the startup checks found.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Issue {
    /// The name of the check in the output of `doctor`.
    pub check: &'static str,
    /// How serious the issue is.
    pub severity: Severity,
    /// What is wrong.
    pub message: String,
    /// How the operator can fix the issue.
    pub hint: String,
}

/// The results of the checks that run before a node starts.
pub struct Report {
    /// All issues found, without duplicates.
    pub issues: Vec<Issue>,
    /// The TLS configuration of the node's ports. `None` if the certificates could not be loaded;
    /// `issues` then contains a fatal issue.
    pub ports: Option<Ports>,
    is_new: bool,
}

impl Report {
    /// Whether an issue keeps the node from starting.
    ///
    /// A node with data starts despite certificate errors: it may be needed for the quorum, its
    /// clients may verify less strictly, and it reloads corrected files without a restart.
    pub fn prevents_start(&self, issue: &Issue) -> bool {
        issue.severity == Severity::Fatal || issue.severity == Severity::Error && self.is_new
    }
}

/// Runs the checks before a node starts: unknown environment variables, the log filter, another
/// system's data directory, the key file, ports that are open without TLS, and the certificates.
pub fn check(config: &NodeConfig) -> Report {
    let mut issues = Vec::new();
    let mut add = |check, severity, message: String, hint: &str| {
        let issue = Issue { check, severity, message, hint: hint.to_owned() };
        // Skip duplicates: clients and peers usually share their certificate files.
        if !issues.contains(&issue) {
            issues.push(issue);
        }
    };
    for ignored in ignored_variables(std::env::vars_os()) {
        let severity =
            if ignored.is_misspelled_setting { Severity::Error } else { Severity::Warning };
        add("settings", severity, ignored.message, "unset the variable or correct its name");
    }
    if let Err(error) = log_output::filter() {
        add("settings", Severity::Fatal, error, "set it to error, warn, info or debug");
    }
    let is_new = !config.data.join("META").exists();
    if is_new
        && !config.ignore_foreign_data
        && let Some((system, import)) = existing_data(&config.data)
    {
        let message = format!(
            "{} is a data directory of {system}, which holdfast cannot open; the node would start \
             without any data",
            config.data.display()
        );
        let hint = format!(
            "start the node with another --data, then {import}; --ignore-foreign-data creates an \
             empty store beside {system}'s files"
        );
        add("data", Severity::Fatal, message, &hint);
    }
    let make = "`holdfast cert --help` shows how to create certificates for --tls-cert, --tls-key \
        and --tls-ca";
    match insecure_check::check(config) {
        Verdict::None => {}
        Verdict::Warned(why) => add("exposure", Severity::Warning, why, make),
        Verdict::Refused(why) => {
            add("exposure", Severity::Fatal, why, &format!("{make}; --insecure runs without TLS"));
        }
    }
    for (api, verdict) in [
        ("etcd", insecure_check::check_etcd(config)),
        ("zookeeper", insecure_check::check_zookeeper(config)),
        ("kafka", insecure_check::check_kafka(config)),
    ] {
        let secure = format!(
            "set --{api}-tls-cert, --{api}-tls-key and --{api}-tls-ca to require certificates"
        );
        match verdict {
            Verdict::None => {}
            Verdict::Warned(why) => add("exposure", Severity::Warning, why, &secure),
            Verdict::Refused(why) => {
                let hint = format!("{secure}; --{api}-plaintext runs without TLS");
                add("exposure", Severity::Fatal, why, &hint);
            }
        }
    }
    let show = "`holdfast cert show FILE` prints the contents of a certificate file";
    let ports = Ports::load(config)
        .inspect_err(|error| {
            let hint = match &error.path {
                path if *path == revoked_file(config) => RESTORE_REVOKED,
                path if is_revocation_list(config, path) => RENEW_LIST,
                _ => show,
            };
            add("certificate", Severity::Fatal, error.to_string(), hint);
        })
        .ok();
    let allows_invalid = config.tls.as_ref().is_some_and(|tls| tls.allows_invalid);
    let host = config.peers.get(&config.id).map_or("HOST", |address| host_of(address));
    let host = shell::word(host);
    let replace = format!(
        "correct the file, or create a certificate with `holdfast cert node {host}`; \
         --tls-allow-invalid uses the files as they are"
    );
    let credentials = ports.iter().flat_map(|ports| &ports.credentials);
    for problem in credentials.flat_map(tls::Credentials::problems) {
        if allows_invalid || problem.severity == tls::Severity::Warning {
            add("certificate", Severity::Warning, problem.error.to_string(), show);
        } else {
            add("certificate", Severity::Error, problem.error.to_string(), &replace);
        }
    }
    issues.extend(ports.iter().flat_map(|ports| revocation_issues(ports, allows_invalid)));
    issues.extend(reset_issue(config));
    issues.extend(data_key_issue(config));
    issues.extend(jwt_keys_issue(config));
    Report { issues, ports, is_new }
}

/// Checks the revocation lists, and whether they revoke the node's own certificates.
fn revocation_issues(ports: &Ports, allows_invalid: bool) -> Vec<Issue> {
    const REISSUE: &str = "issue a new certificate and key, for example with `holdfast cert node`";
    let issue = |problem: tls::Problem| {
        let (severity, hint) = match problem.severity {
            tls::Severity::Warning => (Severity::Warning, RENEW_LIST),
            _ if allows_invalid => (Severity::Warning, REISSUE),
            tls::Severity::Invalid | tls::Severity::OutOfDate => (Severity::Error, REISSUE),
        };
        let message = problem.error.to_string();
        Issue { check: "revocation", severity, message, hint: hint.to_owned() }
    };
    ports.revocation_problems().into_iter().map(issue).collect()
}

fn reset_issue(config: &NodeConfig) -> Option<Issue> {
    config.resets_revocations.then(|| Issue {
        check: "revocation",
        severity: Severity::Warning,
        message: "with --tls-crl-reset, every start forgets the revocations that the installed \
                  lists do not have"
            .to_owned(),
        hint: "remove the setting after one start".to_owned(),
    })
}

fn jwt_keys_issue(config: &NodeConfig) -> Option<Issue> {
    let message = format!("--jwt-keys {}", jwt_keys::read(config.jwt.keys.as_ref()?).err()?);
    let hint = "give the public keys of the tokens' issuer, as PEM or as its JWKS".to_owned();
    Some(Issue { check: "settings", severity: Severity::Fatal, message, hint })
}

/// Checks `--data-key-file` before the node binds a port, locks its directory or contacts a peer.
fn data_key_issue(config: &NodeConfig) -> Option<Issue> {
    let issue = |severity, message, hint: &str| {
        Some(Issue { check: "encryption", severity, message, hint: hint.to_owned() })
    };
    let file = config.data_key_file.as_deref();
    if let Err(error) = keyring_for(&config.data, file) {
        return issue(Severity::Fatal, error.to_string(), error.hint());
    }
    let file = file?.canonicalize().ok()?;
    let shown = file.display();
    if config.data.canonicalize().is_ok_and(|data| file.starts_with(data)) {
        let message =
            format!("the key file {shown} is in the data directory, so every copy includes it");
        return issue(Severity::Warning, message, "move the key file to another volume");
    }
    if fs::metadata(&file).is_ok_and(|metadata| metadata.mode() & 0o004 != 0) {
        let message = format!("every user can read the key file {shown}");
        return issue(Severity::Warning, message, "restrict it with `chmod o-r`");
    }
    None
}

/// Predicts the errors that a node would get when it binds its addresses and opens its data
/// directory. The check binds no configured port and changes no file, so it is safe while a node is
/// running.
pub fn startup_errors(config: &NodeConfig) -> Vec<NodeError> {
    let mut errors = dry_run(config, &look_up);
    errors.extend(directory_mismatch(config).map(NodeError::Open));
    errors.extend(cluster_mismatch(config));
    errors
}

fn cluster_mismatch(config: &NodeConfig) -> Option<NodeError> {
    let meta = peek_meta(&config.data)?;
    check_cluster_id(config, Some(&LocalMembership::decode(&meta.application).ok()?)).err()
}

fn directory_mismatch(config: &NodeConfig) -> Option<OpenError> {
    let meta = peek_meta(&config.data)?;
    let dir = config.data.display().to_string();
    if meta.node != config.id {
        return Some(OpenError::WrongNode { dir, found: meta.node, expected: config.id });
    }
    let (found, expected) = (meta.slot_bytes, config.slot_bytes);
    (found != expected).then_some(OpenError::WrongSlotBytes { dir, found, expected })
}

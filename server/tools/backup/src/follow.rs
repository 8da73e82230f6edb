//! `holdfast backup follow`: archives a cluster continuously, as bases and change files.
//! Decision 0037 explains the design.
//!
//! Four [workers](worker) share the [state](shared), and none waits for another:
//!
//! ```text
//! cluster --> reader --> spool --> uploader --> store <--> keeper (verification, retention)
//!        \--> base taker ---------------------/
//! ```
//!
//! Invariants:
//! - Every object states facts about the cluster's history, so two agents cannot contradict each
//!   other. Nothing depends on the lock or on conditional writes.
//! - The reader cursor never passes a revision that is only in memory or in the spool, unless the
//!   history after that revision is already lost.
//! - If no base and chain of changes leads to the agent's position, a base is due.

use std::ffi::OsString;
use std::io::IsTerminal;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ctl::connect::{ConnectArgs, bytes_of, duration_within, escaped, word_parser};
use ctl::outcome::{Exit, Failure};
use objects::Location;
use parking_lot::Mutex;
use protocol::KEY_BYTES_MAX;
use state::{LOG_KEYS, RESERVED_KEYS};
use support::address::parse_endpoint;
use support::units::parse_bytes;

use self::policy::{KeepSource, Settings};
use self::shared::State;
use self::supervisor::Supervisor;
use crate::catalog::FOREVER_MS;
use crate::format::changes::EXCLUDED_MAX;
use crate::plaintext::PlaintextArgs;
use crate::source::BACKUP_SUFFIX;
use crate::store::StoreArgs;

mod bases;
mod cluster;
mod directory;
mod http;
mod identity;
mod keeper;
mod leases;
mod logs;
mod metrics;
mod policy;
mod reader;
mod recorder;
mod shared;
mod spool;
mod supervisor;
mod uploader;
mod worker;
mod znodes;

const LONG_ABOUT: &str = "\
Archive a cluster continuously, for a restore to any point in time.

This runs the backup agent. It writes a base backup, and then a file with the latest changes at \
each interval. It verifies each new base against the previous one, and deletes what is older than \
--keep. Writes to the cluster never wait for it. A second agent with the same URL and store waits \
as a spare.

SIGTERM or ctrl-C uploads the remaining changes and stops the agent. After a fatal error, the \
agent exits only once the store has every change that it has read. It ignores SIGHUP.";

const AFTER_HELP: &str = "\
Examples:
  holdfast backup follow /mnt/backups/holdfast
  holdfast backup follow s3://backups/holdfast --key-file backup.key --keep 30d --http '[::]:7490'

Exit codes: 4 if the cluster is behind its own archive.";

const DAY_MS: u64 = 24 * 60 * 60 * 1_000;
const KEEP_MS_DEFAULT: u64 = 7 * DAY_MS;
const SPOOL_BYTES_MIN: u64 = 1 << 20;

/// Archive a cluster continuously, for a restore to any point in time
#[derive(Debug, clap::Args)]
#[command(long_about = LONG_ABOUT, after_help = AFTER_HELP)]
pub(crate) struct Args {
    /// The archive: a directory, or an s3://, gs:// or az:// URL
    #[arg(value_name = "URL")]
    archive: Location,
    /// Upload the latest changes at this interval
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = every_arg)]
    every: Duration,
    /// Take a new base at least at this interval
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = long_time_arg)]
    base_every: Duration,
    /// Keep every revision restorable for this long, or `forever` to delete nothing
    /// [default: the retention that the archive records, or 7d]
    #[arg(long, value_name = "TIME", value_parser = keep_arg)]
    keep: Option<u64>,
    /// Repeat --keep to shorten the archive's retention, which deletes older objects
    #[arg(long, value_name = "TIME", value_parser = keep_arg, requires = "keep")]
    confirm_keep: Option<u64>,
    /// Create the missing parent directories of an archive in a directory
    #[arg(long)]
    create_parents: bool,
    /// Do not archive the keys and logs with this prefix; may be repeated
    #[arg(long, value_name = "PREFIX", value_parser = word_parser())]
    exclude: Vec<OsString>,
    /// Directory for temporary files; the default is `$TMPDIR`, or /tmp
    #[arg(long, value_name = "DIR")]
    spool_dir: Option<PathBuf>,
    /// Maximum size of the changes that wait on disk while the store is unavailable
    #[arg(long, value_name = "SIZE", default_value = "1GiB", value_parser = spool_bytes_arg)]
    spool_bytes_max: u64,
    /// Serve /metrics, /livez and /readyz at this address; may be repeated, and `[::]` includes IPv4
    #[arg(long, value_name = "HOST:PORT", value_parser = address_arg)]
    http: Vec<String>,
    #[command(flatten)]
    plaintext: PlaintextArgs,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    store: StoreArgs,
}

pub(crate) fn run(args: &Args) -> Result<Exit, Failure> {
    if args.archive.split().is_some_and(|(_, name)| name.ends_with(BACKUP_SUFFIX)) {
        let message = format!("{} names one backup, but an archive is a folder", args.archive);
        return Err(Failure::usage(message));
    }
    let (settings, store) = (args.settings()?, args.store.open(&args.archive)?);
    if let Some(path) = args.archive.as_path() {
        directory::prepare(path, args.create_parents)?;
    }
    // Prompt for any password before catching signals, so that ctrl-C can end the prompt.
    args.connect.target()?;
    let log = tracing_subscriber::fmt().with_writer(std::io::stderr).with_target(false);
    log.with_ansi(std::io::stderr().is_terminal()).log_internal_errors(false).init();

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime
        .map_err(|error| Failure::failed(format!("cannot start the async runtime: {error}")))?;
    // A worker may be in the middle of a request when the process exits, so the runtime must stay.
    Box::leak(Box::new(runtime)).block_on(async {
        let state = Arc::new(Mutex::new(State::new()));
        for address in &args.http {
            let listeners = http::listen(address).await.map_err(|error| {
                Failure::failed(format!("cannot listen on {address} (--http): {error}"))
            })?;
            tracing::info!("serving metrics at http://{address}/metrics");
            for listener in listeners {
                tokio::spawn(http::serve(listener, Arc::clone(&state), settings.clone()));
            }
        }
        let (connect, client) = (args.connect.clone(), args.connect.cluster()?.client);
        Supervisor { connect, client, store, settings, state, plaintext: args.plaintext }
            .run()
            .await?;
        tracing::info!("stopped");
        Ok(Exit::Done)
    })
}

impl Args {
    fn settings(&self) -> Result<Settings, Failure> {
        let mut excluded: Vec<Bytes> = self.exclude.iter().cloned().map(bytes_of).collect();
        excluded.sort_unstable();
        excluded.dedup();
        if excluded.len() > EXCLUDED_MAX {
            let count = excluded.len();
            let message =
                format!("--exclude has {count} prefixes, but the limit is {EXCLUDED_MAX}");
            return Err(Failure::usage(message));
        }
        for prefix in &excluded {
            if prefix.len() > KEY_BYTES_MAX {
                let message = format!("a prefix in --exclude exceeds {KEY_BYTES_MAX} bytes");
                return Err(Failure::usage(message));
            }
            if RESERVED_KEYS.starts_with(prefix) || prefix.starts_with(RESERVED_KEYS) {
                let prefix = escaped(prefix);
                let message = format!("--exclude `{prefix}` covers the keys of users and znodes");
                return Err(Failure::usage(message));
            }
            if prefix.starts_with(LOG_KEYS) {
                let prefix = escaped(prefix);
                let message = format!("--exclude `{prefix}` covers the internal keys of logs");
                return Err(Failure::usage(message).hint("exclude logs by their names"));
            }
        }
        let keep_source = match self.keep {
            None => KeepSource::Default,
            Some(_) if self.confirm_keep == self.keep => KeepSource::Confirmed,
            Some(_) => KeepSource::Given,
        };
        Ok(Settings {
            every_ms: ms(self.every),
            base_every_ms: ms(self.base_every),
            keep_ms: self.keep.unwrap_or(KEEP_MS_DEFAULT),
            keep_source,
            excluded,
            spool_dir: self.spool_dir.clone().unwrap_or_else(std::env::temp_dir),
            spool_bytes_max: self.spool_bytes_max,
        })
    }
}

fn every_arg(text: &str) -> Result<Duration, String> {
    duration_within(text, 100..=3_600_000, "100ms to 1h")
}

fn long_time_arg(text: &str) -> Result<Duration, String> {
    duration_within(text, 1_000..=36_500 * DAY_MS, "1s to 36500d")
}

fn keep_arg(text: &str) -> Result<u64, String> {
    if text == "forever" {
        return Ok(FOREVER_MS);
    }
    long_time_arg(text).map(ms).map_err(|problem| format!("{problem}, or `forever`"))
}

fn ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).expect("the parser limits it")
}

fn spool_bytes_arg(text: &str) -> Result<u64, String> {
    let bytes = parse_bytes(text).map_err(|allowed| format!("expected {allowed}"))?;
    if bytes < SPOOL_BYTES_MIN { Err("the minimum is 1MiB".to_owned()) } else { Ok(bytes) }
}

fn address_arg(text: &str) -> Result<String, String> {
    let endpoint = parse_endpoint(text).map_err(|allowed| format!("expected {allowed}"))?;
    if endpoint.wants_tls == Some(true) {
        return Err("the backup agent serves only plain HTTP".to_owned());
    }
    Ok(endpoint.address)
}

#[cfg(test)]
mod tests;

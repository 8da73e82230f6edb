//! `holdfast export etcd`: writes all keys at one revision as an etcd snapshot file.

use std::io::Write;
use std::ops::ControlFlow;
use std::path::PathBuf;

use backup::{NodeFigures, PlaintextArgs, Progress, RETRY_TIMEOUT, Target, Unfinished, count_logs};
use clap::Subcommand;
use client::{BulkClient, Client, KeyRange, Scan};
use ctl::connect::{ConnectArgs, unexpected};
use ctl::outcome::{Exit, Failure};
use ctl::output::{Format, Output, OutputArgs, notice};
use ctl::tree::count_znodes;
use etcd_snapshot::{Export, ExportOptions, ExportSummary, STORAGE_VERSION_MIN, ScanPage, Source};
use protocol::{ErrorCode, LeaseStatus, Request, Response};
use serde_json::json;
use support::clock::Clock;
use support::text::counted;

/// The memory for sorting keys by revision. The export scans the cluster once per this many bytes.
const WINDOW_BYTES: usize = 256 << 20;

const LONG_ABOUT: &str = "\
Writes all keys at one revision as an etcd snapshot file, with their revisions, leases, users and \
roles. `etcdutl snapshot restore` of etcd 3.6 or later creates an etcd data directory from the \
file, and `holdfast import etcd` reads it, too.

A key with a TTL gets a lease. Like a backup, the file has no locks and no ephemeral keys of native \
sessions. etcd cannot store logs, znodes, quotas, tokens, permissions on locks, or passwords that \
were not set through the etcd API. If the cluster has any, the command fails unless --partial is \
given.

If FILE is `-`, the snapshot is written to stdout.";

const AFTER_HELP: &str = "\
Examples:
  holdfast export etcd snapshot.db
  etcdutl snapshot restore snapshot.db --data-dir /var/lib/etcd";

/// Export data for another system
#[derive(Debug, clap::Args)]
#[command(long_about = LONG_ABOUT, after_help = AFTER_HELP)]
pub struct Args {
    #[command(subcommand)]
    format: ExportFormat,
}

#[derive(Debug, Subcommand)]
enum ExportFormat {
    /// Write all keys as an etcd snapshot file
    #[command(long_about = LONG_ABOUT, after_help = AFTER_HELP)]
    Etcd(EtcdArgs),
}

#[derive(Debug, clap::Args)]
struct EtcdArgs {
    /// The snapshot file; `-` is stdout
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Overwrite an existing file
    #[arg(long)]
    force: bool,
    /// Omit users and roles, so that etcd starts with authentication disabled
    #[arg(long)]
    without_users: bool,
    /// Omit the data that etcd cannot store, such as logs and znodes, instead of failing
    #[arg(long)]
    partial: bool,
    #[command(flatten)]
    plaintext: PlaintextArgs,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Runs `holdfast export`.
pub fn run(args: &Args) -> Result<Exit, Failure> {
    let ExportFormat::Etcd(args) = &args.format;
    args.connect.target()?;
    let target = Target::open(&args.file, args.force)?;
    let is_file = target.is_file();
    let (summary, logs) = match target.fill(async |target| export(args, target).await)? {
        ControlFlow::Continue(summary) => summary,
        ControlFlow::Break(exit) => return Ok(exit),
    };
    warn_of_losses(&summary);
    if is_file {
        report(&summary, logs, args.output.format)?;
    }
    Ok(Exit::Done)
}

/// Writes the file. Returns its summary, and the number of logs that it omits.
async fn export(args: &EtcdArgs, target: &mut Target) -> Result<(ExportSummary, u64), Failure> {
    let client = args.connect.cluster()?.client;
    // The first reads have the user's `--timeout`, so that a cluster without a quorum fails the
    // command before the longer timeout of the scans.
    if let Some(unfinished) = Unfinished::visible(&client, 0).await.map_err(explain)? {
        return Err(unfinished.refuse("an export"));
    }
    let keys = client.count(0, KeyRange::all()).await.map_err(explain)?.count;
    let figures = NodeFigures::read(&client).await?;
    args.plaintext.check(&figures, "the file").map_err(|failure| {
        failure.hint("etcd's format has no encryption; pass --plaintext, and protect the file")
    })?;
    let znodes = omitted_znodes(&client, args.partial).await?;
    let timeout = client.timeout().max(RETRY_TIMEOUT);
    let bulk = args.connect.target()?.bulk_client(timeout);
    let cluster = Cluster { client: client.with_timeout(timeout), bulk };
    let options = ExportOptions {
        now_ms: figures.lowest("clock_ms").unwrap_or_else(|| Clock::start().wall_ms()),
        window_bytes: WINDOW_BYTES,
        with_users: !args.without_users,
        storage_version: STORAGE_VERSION_MIN,
        znodes,
    };
    let progress = Progress::new("exporting", None);
    let keys = counted(keys, "key");
    progress.show_text(&keys);
    let mut export = Export::begin(cluster, options).await?;
    if let Some(omitted) = export.summary().losses().filter(|_| !args.partial) {
        return Err(refuse_partial(&omitted));
    }
    let logs =
        if export.summary().omits_logs { count_logs(&client).await.map_err(explain)? } else { 0 };
    let (mut written, total) = (0, export.summary().file_bytes);
    while let Some(piece) = export.next().await? {
        target.write_all(&piece).map_err(target.failure())?;
        written += piece.len();
        progress.show_text(&format!("{keys}, {} of {} MiB", written >> 20, total >> 20));
    }
    Ok((export.summary().clone(), logs))
}

/// The cluster to export.
struct Cluster {
    client: Client,
    bulk: BulkClient,
}

impl Source for Cluster {
    type Error = Failure;

    async fn scan(&mut self, scan: Scan) -> Result<ScanPage, Failure> {
        let response = self.client.call(Request::Scan(scan)).await.map_err(explain)?;
        let Response::Range { revision, items, more } = response else {
            return Err(unexpected(&response));
        };
        Ok(ScanPage { revision, items, more })
    }

    async fn leases(&mut self) -> Result<Vec<LeaseStatus>, Failure> {
        self.bulk.leases().await.map_err(explain)
    }

    async fn counter(&mut self) -> Result<u64, Failure> {
        let response = self.client.call(Request::Figures).await.map_err(explain)?;
        let Response::Figures(figures) = response else { return Err(unexpected(&response)) };
        Ok(figures.iter().find(|it| it.name == "fencing_token").map_or(0, |it| it.value))
    }
}

fn explain(error: client::Error) -> Failure {
    Failure::from(error)
        .hint_if(
            ErrorCode::PermissionDenied,
            "an export requires the `backup` permission: `holdfast role grant ROLE backup`",
        )
        .hint_if(
            ErrorCode::Compacted,
            "retry; if it fails again, retain more history on all nodes: `serve --history 1h`",
        )
}

/// Counts the znodes, for which etcd has no equivalent. A user who may not count them needs
/// `may_be_partial`.
async fn omitted_znodes(client: &Client, may_be_partial: bool) -> Result<u64, Failure> {
    match count_znodes(client).await {
        Err(failure) if failure.code == Some(ErrorCode::PermissionDenied) => {
            if !may_be_partial {
                return Err(refuse_partial("any znodes and quotas, which this user may not read"));
            }
            notice("warning: the file omits any znodes; `holdfast backup save` includes them");
            Ok(0)
        }
        result => result,
    }
}

fn refuse_partial(omitted: &str) -> Failure {
    Failure::failed(format!("the file would omit {omitted}"))
        .hint(format!("{}; --partial exports the rest", ExportSummary::ADVICE))
}

fn warn_of_losses(summary: &ExportSummary) {
    if let Some(omitted) = summary.omissions() {
        notice(&format!("warning: the file omits {omitted}; {}", ExportSummary::ADVICE));
    }
    if !summary.users_without_password.is_empty() {
        let users = summary.users_without_password.join(", ");
        notice(&format!(
            "warning: etcd cannot verify the passwords of these users: {users}; set them with \
             `etcdctl user passwd` and export again, or export with --without-users"
        ));
    }
}

fn report(summary: &ExportSummary, logs: u64, format: Format) -> Result<bool, Failure> {
    let ExportSummary { revision, keys, leases, users, roles, file_bytes, .. } = summary;
    match format {
        Format::Plain => Output::stdout().line(&format!(
            "exported {}, {}, {} and {} at revision {revision}",
            counted(*keys, "key"),
            counted(*leases, "lease"),
            counted(*users, "user"),
            counted(*roles, "role")
        )),
        Format::Json => Output::stdout().json(&json!({
            "revision": revision,
            "keys": keys,
            "leases": leases,
            "users": users,
            "roles": roles,
            "file_bytes": file_bytes,
            "omitted_keys": summary.omitted_keys,
            "omitted_logs": logs,
            "omitted_znodes": summary.omitted_znodes,
            "omitted_quotas": summary.omitted_quotas,
            "omitted_tokens": summary.omitted_tokens,
            "omitted_permissions": summary.omitted_permissions,
            "users_without_password": summary.users_without_password,
        })),
    }
}

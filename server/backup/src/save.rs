//! `holdfast backup save`: writes all keys, logs, leases and znodes at one revision to a file, an
//! object or a stream.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::ops::ControlFlow;

use bytes::Bytes;
use client::{BulkClient, Client, KeyRange, RangeItem, RangePage, Scan};
use ctl::connect::{ConnectArgs, needs_upgrade, unexpected};
use ctl::outcome::{Exit, Failure};
use ctl::output::{OutputArgs, notice};
use ctl::tree::Tree;
use protocol::{ErrorCode, LeaseStatus, Request, Response};
use state::RESERVED_KEYS;
use support::clock::Clock;

use crate::fold::is_excluded;
use crate::format::{Header, KeyRecord, LeaseRecord, Record, Totals, Writer};
use crate::import::Unfinished;
use crate::progress::Progress;
use crate::source::Place;
use crate::store::StoreArgs;
use crate::target::{Target, cannot_write};
use crate::{RETRY_TIMEOUT, print_saved, tree};

const PERMISSION_HINT: &str =
    "saving a backup requires the `backup` permission: `holdfast role grant ROLE backup`";
const USERS_OMITTED_WARNING: &str = "warning: users and roles are not in the backup, and neither \
    are any znodes: saving them requires the `backup` permission";

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The backup: a file, a URL that ends in `.hfb`, or `-` for stdout
    #[arg(value_name = "FILE")]
    place: Place,
    /// Overwrite an existing file or object
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    store: StoreArgs,
}

/// What [`save`] leaves out and shows.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SaveOptions<'a> {
    /// The prefixes of the keys and logs to leave out. They do not apply to users, roles and
    /// znodes.
    pub(crate) exclude: &'a [Bytes],
    /// Whether to show a progress line on a terminal.
    pub(crate) show_progress: bool,
    /// The name of the destination in error messages.
    pub(crate) destination: &'a str,
}

/// The summary of a backup that has been written.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Saved {
    pub(crate) header: Header,
    pub(crate) totals: Totals,
    /// The number of keys that store users and roles.
    pub(crate) reserved_keys: u64,
    /// False if users, roles and znodes are missing, because the user may not read them.
    pub(crate) is_complete: bool,
}

pub(crate) fn run(args: &Args) -> Result<Exit, Failure> {
    args.connect.target()?;
    let target = Target::create(&args.place, args.force, &args.store)?;
    let (destination, is_file) = (target.name().to_owned(), target.is_file());
    let saved = target.fill(async |target| {
        let client = args.connect.cluster()?.client;
        let bulk = args.connect.target()?.bulk_client(client.timeout().max(RETRY_TIMEOUT));
        let options = SaveOptions { exclude: &[], show_progress: true, destination: &destination };
        save(&client, bulk, options, target).await
    })?;
    let Saved { header, totals, reserved_keys, is_complete } = match saved {
        ControlFlow::Continue(saved) => saved,
        ControlFlow::Break(exit) => return Ok(exit),
    };
    if !is_complete {
        notice(USERS_OMITTED_WARNING);
    }
    if !is_file {
        return Ok(Exit::Done);
    }
    print_saved(args.output.format, &header, totals, reserved_keys)
}

/// Writes a backup. The writes block the calling thread. If the revision is compacted meanwhile,
/// the failure has the code `Compacted`.
pub(crate) async fn save(
    client: &Client,
    bulk: BulkClient,
    options: SaveOptions<'_>,
    to: &mut dyn Write,
) -> Result<Saved, Failure> {
    let response = client.call(Request::Status).await?;
    let Response::Status(status) = response else { return Err(unexpected(&response)) };
    // The first reads are linearizable and have the user's `--timeout`. Without a quorum, the
    // backup fails here, instead of retrying for the `RETRY_TIMEOUT` that applies to the scan.
    if let Some(unfinished) = Unfinished::visible(client, 0).await? {
        return Err(unfinished.refuse_backup());
    }
    // Only a range with exactly this end includes the keys that store logs.
    let range = KeyRange::between(Bytes::new(), RESERVED_KEYS);
    let keys = client.count(0, range.clone()).await.map_err(Failure::from);
    let keys = keys.map_err(|it| it.hint_if(ErrorCode::PermissionDenied, PERMISSION_HINT))?.count;
    let retrying = client.with_timeout(client.timeout().max(RETRY_TIMEOUT));
    let mut pages = retrying.pages(Scan::new(range));
    let mut page = pages.next().await?;
    let revision = page.as_ref().map_or(status.revision, |page| page.revision);
    let unfinished = Unfinished::visible(&retrying, revision).await;
    if let Some(unfinished) = unfinished.map_err(|error| scan_failure(revision, error))? {
        return Err(unfinished.refuse_backup());
    }
    let (token, created_ms) = token_and_time(&retrying).await?;
    let mut is_denied = false;
    let tree = match Tree::open(&retrying, revision).await {
        Err(error) if error.code() == ErrorCode::PermissionDenied => {
            is_denied = true;
            None
        }
        Err(error) if needs_upgrade(&error) => None,
        tree => tree.map_err(|error| scan_failure(revision, error))?,
    };
    let (cluster, has_tree) = (status.cluster_id, tree.is_some());
    let header = Header { cluster, revision, token, created_ms, has_tree };
    // The list includes every lease that a key has at `revision`, as long as that revision is
    // readable. The scan of the users and roles below fails if it is not.
    let leases = list_leases(bulk).await?;
    let lease_ids = leases.iter().map(|lease| (lease.session, lease.id)).collect();

    let progress =
        if options.show_progress { Progress::new("saved", Some(keys)) } else { Progress::hidden() };
    let cannot_write = |error| cannot_write(options.destination, &error);
    let mut writer = Writer::begin(to, &header).map_err(cannot_write)?;
    for record in lease_records(&leases) {
        writer.push(&record).map_err(cannot_write)?;
    }
    while let Some(RangePage { mut items, .. }) = page {
        items.retain(|item| !is_excluded(options.exclude, &item.key));
        push(&mut writer, items, &lease_ids).map_err(cannot_write)?;
        progress.show(writer.totals());
        page = pages.next().await.map_err(|error| scan_failure(revision, error))?;
    }
    let keys = writer.totals().keys;
    // Users and roles are stored in reserved keys, which sort after all other keys. Reading the
    // reserved keys requires a separate permission.
    let end = has_tree.then_some(Bytes::from_static(znode::keys::PREFIX));
    let reserved =
        Scan { revision, ..Scan::new(KeyRange { end, ..KeyRange::from(RESERVED_KEYS) }) };
    let mut pages = retrying.pages(reserved);
    loop {
        match pages.next().await {
            Ok(Some(page)) => push(&mut writer, page.items, &lease_ids).map_err(cannot_write)?,
            Ok(None) => break,
            Err(error) if error.code() == ErrorCode::PermissionDenied => {
                is_denied = true;
                break;
            }
            // The cluster's release is too old to scan the reserved keys. Such a cluster has no
            // users or roles to save.
            Err(error) if needs_upgrade(&error) => break,
            Err(error) => return Err(scan_failure(revision, error)),
        }
    }
    if let Some(tree) = &tree {
        let saved = tree::save(tree, &mut writer, &cannot_write, &progress).await;
        saved.map_err(|failure| scan_failure(revision, failure))?;
    }
    let totals = writer.finish().map_err(cannot_write)?;
    Ok(Saved { header, totals, reserved_keys: totals.keys - keys, is_complete: !is_denied })
}

/// Writes keys. `lease_ids` maps each session that represents a lease to the lease's ID.
fn push(
    writer: &mut Writer<impl Write>,
    items: Vec<RangeItem>,
    lease_ids: &BTreeMap<u64, i64>,
) -> io::Result<()> {
    for RangeItem { key, item } in items {
        // Skip ephemeral keys, because their sessions will not exist in a restored cluster.
        if let Some(record) = KeyRecord::of(key, item, |session| lease_ids.get(&session).copied()) {
            writer.push(&Record::Key(record))?;
        }
    }
    Ok(())
}

async fn list_leases(mut bulk: BulkClient) -> Result<Vec<LeaseStatus>, Failure> {
    match bulk.leases().await {
        // Report no leases, because a cluster has none until all its nodes support leases.
        Err(error) if needs_upgrade(&error) => Ok(Vec::new()),
        leases => Ok(leases?),
    }
}

/// Returns one record per lease ID, in the order of the file. If an ID was reused, the record
/// describes its latest lease.
fn lease_records(leases: &[LeaseStatus]) -> impl Iterator<Item = Record> {
    let entry = |&LeaseStatus { id, ttl_s, remaining_ms, .. }| {
        let record =
            Record::Lease(LeaseRecord { id, ttl_s, remaining_ms: remaining_ms.unwrap_or(0) });
        (record.position(), record)
    };
    let mut records = BTreeMap::new();
    records.extend(leases.iter().map(entry));
    records.into_values()
}

/// Returns the highest fencing token and the cluster's time. A restore to a point in time compares
/// that time with the times of changes, so the local clock is only a fallback for older releases.
async fn token_and_time(client: &Client) -> Result<(u64, u64), Failure> {
    let response = client.call(Request::Figures).await?;
    let Response::Figures(figures) = response else { return Err(unexpected(&response)) };
    let figure = |name: &str| figures.iter().find(|it| it.name == name).map(|it| it.value);
    let time_ms = figure("clock_ms").unwrap_or_else(|| Clock::start().wall_ms());
    Ok((figure("fencing_token").unwrap_or(0), time_ms))
}

fn scan_failure(revision: u64, error: impl Into<Failure>) -> Failure {
    let failure = error.into();
    if failure.code != Some(ErrorCode::Compacted) {
        return failure;
    }
    let message = format!("revision {revision} was compacted before the backup was complete");
    Failure { code: failure.code, ..Failure::failed(message) }
        .hint("retry; if it fails again, retain more history on all nodes: `serve --history 1h`")
}

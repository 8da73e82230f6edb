//! `holdfast backup save`: writes all keys, logs, leases and znodes at one revision to a file, an
//! object or a stream.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::ops::ControlFlow;

use bytes::Bytes;
use client::{BulkClient, Client, KeyRange, RangeItem, RangePage, Scan};
use ctl::connect::{ConnectArgs, escaped, unexpected};
use ctl::outcome::{Exit, Failure};
use ctl::output::{OutputArgs, notice};
use ctl::tree::Tree;
use protocol::{ErrorCode, LeaseStatus, Request, Response};
use state::{RELEASE_0_2_LEVEL, RESERVED_KEYS};

use crate::figures::NodeFigures;
use crate::format::{
    Excluded, Header, KeyRecord, LeaseRecord, Omissions, Record, Totals, Writer, is_excluded,
};
use crate::import::Unfinished;
use crate::logs::BatchScan;
use crate::plaintext::PlaintextArgs;
use crate::progress::Progress;
use crate::source::Place;
use crate::store::StoreArgs;
use crate::target::{Target, cannot_write};
use crate::{RETRY_TIMEOUT, note_omissions, print_saved, tree};

const PERMISSION_HINT: &str =
    "saving a backup requires the `backup` permission: `holdfast role grant ROLE backup`";
const PARTIAL_HINT: &str = "grant it with `holdfast role grant ROLE backup`, or pass --partial to \
    save only the keys, logs and leases";
const GAP_HINT: &str = "retry when the log discards fewer messages and no node is short of space, \
    or pass --allow-gaps to save everything else";

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The backup: a file, a URL that ends in `.hfb`, or `-` for stdout
    #[arg(value_name = "FILE")]
    place: Place,
    /// Overwrite an existing file or object
    #[arg(long)]
    force: bool,
    /// Without the `backup` permission, omit users, roles, quotas and znodes instead of failing
    #[arg(long)]
    partial: bool,
    /// If a log discards messages before they are saved, mark it as incomplete instead of failing
    #[arg(long)]
    allow_gaps: bool,
    #[command(flatten)]
    plaintext: PlaintextArgs,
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
    /// Whether to omit what the user may not read, instead of failing.
    pub(crate) may_be_partial: bool,
    /// Whether to mark a log that discards unread batches as incomplete, instead of failing.
    pub(crate) allows_gaps: bool,
    /// Whether to show a progress line on a terminal.
    pub(crate) show_progress: bool,
    /// The name of the destination in error messages.
    pub(crate) destination: &'a str,
}

/// The summary of a backup that has been written.
#[derive(Clone, Debug)]
pub(crate) struct Saved {
    pub(crate) header: Header,
    pub(crate) totals: Totals,
    /// The number of keys that store users and roles.
    pub(crate) reserved_keys: u64,
    pub(crate) omissions: Omissions,
    pub(crate) incomplete_logs: Vec<Bytes>,
}

pub(crate) fn run(args: &Args) -> Result<Exit, Failure> {
    args.connect.target()?;
    let target = Target::create(&args.place, args.force, &args.store)?;
    let (destination, is_file) = (target.name().to_owned(), target.is_file());
    let saved = target.fill(async |target| {
        let client = args.connect.cluster()?.client;
        let bulk = args.connect.target()?.bulk_client(client.timeout().max(RETRY_TIMEOUT));
        let is_plaintext = args.store.keys()?.is_none();
        if is_plaintext || matches!(args.place, Place::Object(_)) {
            let figures = NodeFigures::read(&client).await?;
            if is_plaintext {
                args.plaintext.check(&figures, "the backup")?;
            }
            target.reserve(figures.backup_bytes_max())?;
        }
        let options = SaveOptions {
            exclude: &[],
            may_be_partial: args.partial,
            allows_gaps: args.allow_gaps,
            show_progress: true,
            destination: &destination,
        };
        save(&client, bulk, options, target).await
    })?;
    let Saved { header, totals, reserved_keys, omissions, incomplete_logs } = match saved {
        ControlFlow::Continue(saved) => saved,
        ControlFlow::Break(exit) => return Ok(exit),
    };
    note_omissions(&omissions);
    for log in &incomplete_logs {
        notice(&format!("note: {}, and is incomplete", describe_gap(log)));
    }
    if !is_file {
        return Ok(Exit::Done);
    }
    print_saved(args.output.format, &header, &omissions, totals, reserved_keys)
}

/// Writes a backup. The writes block the calling thread. If the revision is compacted meanwhile,
/// the failure has the code `Compacted`.
pub(crate) async fn save(
    client: &Client,
    mut bulk: BulkClient,
    options: SaveOptions<'_>,
    to: &mut dyn Write,
) -> Result<Saved, Failure> {
    let response = client.call(Request::Status).await?;
    let Response::Status(status) = response else { return Err(unexpected(&response)) };
    // The first reads are linearizable and have the user's `--timeout`. Without a quorum, the
    // backup fails here, instead of retrying for the `RETRY_TIMEOUT` that applies to the scan.
    if let Some(unfinished) = Unfinished::visible(client, 0).await? {
        return Err(unfinished.refuse("a backup"));
    }
    // Only a range with exactly this end includes the keys that store logs.
    let range = KeyRange::between(Bytes::new(), RESERVED_KEYS);
    let keys = client.count(0, range.clone()).await.map_err(Failure::from);
    let keys = keys.map_err(|it| it.hint_if(ErrorCode::PermissionDenied, PERMISSION_HINT))?.count;
    let is_partial = !may_read_reserved_keys(client, options.may_be_partial).await?;
    let retrying = client.with_timeout(client.timeout().max(RETRY_TIMEOUT));
    let mut pages = retrying.pages(Scan::new(range));
    let mut page = pages.next().await?;
    let revision = page.as_ref().map_or(status.revision, |page| page.revision);
    let batches = BatchScan::begin(&retrying, revision).await;
    let mut batches = batches.map_err(|error| scan_failure(revision, error))?;
    let unfinished = Unfinished::visible(&retrying, revision).await;
    if let Some(unfinished) = unfinished.map_err(|error| scan_failure(revision, error))? {
        return Err(unfinished.refuse("a backup"));
    }
    let (token, created_ms, level) = token_time_and_level(&retrying).await?;
    let tree = if is_partial { Ok(None) } else { Tree::open(&retrying, revision).await };
    let tree = tree.map_err(|error| scan_failure(revision, error))?;
    let (cluster, has_tree) = (status.cluster_id, tree.is_some());
    let header = Header { cluster, revision, token, created_ms, has_tree };
    // The list includes every lease that a key has at `revision`, as long as that revision is
    // readable. The scan of the users and roles below fails if it is not.
    let leases = bulk.leases().await?;
    let lease_ids = leases.iter().map(|lease| (lease.session, lease.id)).collect();

    let progress =
        if options.show_progress { Progress::new("saved", Some(keys)) } else { Progress::hidden() };
    let cannot_write = |error| cannot_write(options.destination, &error);
    // Until the feature level rises, an agent of release 0.1.6 must be able to read a base.
    // The archive also records its exclusions beside each base.
    let recorded = options.exclude.iter().filter(|_| level >= RELEASE_0_2_LEVEL.into());
    let omissions = Omissions { is_partial, excluded: Excluded(recorded.cloned().collect()) };
    let mut writer = Writer::begin(to, &header, &omissions).map_err(cannot_write)?;
    for record in lease_records(&leases) {
        writer.push(&record).map_err(cannot_write)?;
    }
    while let Some(RangePage { mut items, .. }) = page {
        items.retain(|item| !is_excluded(options.exclude, &item.key));
        batches.announce(items.iter().map(|item| &item.key));
        for mut item in items {
            while let Some(records) =
                batches.next_before(&item.key).await.map_err(|it| scan_failure(revision, it))?
            {
                let mut records = records.into_iter().map(Record::Key);
                records.try_for_each(|record| writer.push(&record)).map_err(cannot_write)?;
                progress.show(writer.totals());
            }
            if let Some(log) = batches.missed.keys().next().filter(|_| !options.allows_gaps) {
                return Err(Failure::failed(describe_gap(log)).hint(GAP_HINT));
            }
            batches.mark_incomplete(&mut item);
            push(&mut writer, [item], &lease_ids).map_err(cannot_write)?;
        }
        progress.show(writer.totals());
        page = pages.next().await.map_err(|error| scan_failure(revision, error))?;
    }
    let keys = writer.totals().keys;
    // Users and roles are stored in reserved keys, which sort after all other keys.
    let end = has_tree.then_some(Bytes::from_static(znode::keys::PREFIX));
    let reserved =
        Scan { revision, ..Scan::new(KeyRange { end, ..KeyRange::from(RESERVED_KEYS) }) };
    if !is_partial {
        let mut pages = retrying.pages(reserved);
        while let Some(page) = pages.next().await.map_err(|error| scan_failure(revision, error))? {
            push(&mut writer, page.items, &lease_ids).map_err(cannot_write)?;
        }
    }
    if let Some(tree) = &tree {
        let saved = tree::save(tree, &mut writer, &cannot_write, &progress).await;
        saved.map_err(|failure| scan_failure(revision, failure))?;
    }
    let totals = writer.finish().map_err(cannot_write)?;
    let incomplete_logs = batches.missed.into_keys().collect();
    Ok(Saved { header, totals, reserved_keys: totals.keys - keys, omissions, incomplete_logs })
}

pub(crate) fn describe_gap(log: &[u8]) -> String {
    format!("log `{}` has discarded messages before the backup could read them", escaped(log))
}

/// Returns whether the user may read users, roles, quotas and znodes. Fails instead of returning
/// `false`, unless `may_be_partial` is set.
async fn may_read_reserved_keys(client: &Client, may_be_partial: bool) -> Result<bool, Failure> {
    let first = Scan { limit: 1, keys_only: true, ..Scan::new(KeyRange::from(RESERVED_KEYS)) };
    match client.call(Request::Scan(first)).await {
        Err(error) if error.code() == ErrorCode::PermissionDenied => {
            let message = "the backup would omit users, roles, quotas and znodes, because reading \
                them requires the `backup` permission";
            let failure = Failure { code: Some(error.code()), ..Failure::failed(message) };
            if may_be_partial { Ok(false) } else { Err(failure.hint(PARTIAL_HINT)) }
        }
        Err(error) => Err(error.into()),
        Ok(_) => Ok(true),
    }
}

/// Writes keys. `lease_ids` maps each session that represents a lease to the lease's ID.
fn push(
    writer: &mut Writer<impl Write>,
    items: impl IntoIterator<Item = RangeItem>,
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

/// Returns the highest fencing token, the cluster's time and its feature level.
async fn token_time_and_level(client: &Client) -> Result<(u64, u64, u64), Failure> {
    let response = client.call(Request::Figures).await?;
    let Response::Figures(figures) = response else { return Err(unexpected(&response)) };
    let figure = |name| figures.iter().find(|it| it.name == name).map_or(0, |it| it.value);
    Ok((figure("fencing_token"), figure("clock_ms"), figure("feature_level")))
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

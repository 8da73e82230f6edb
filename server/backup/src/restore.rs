//! `holdfast backup restore`: loads a backup, or one point of an archive, into an empty cluster.
//!
//! A key is written as a new key, unless it has an etcd lease. Such a key keeps its revisions,
//! because etcd's locks and elections order their waiters by create revision.

use std::env;

use bytes::Bytes;
use client::{Client, Condition, Error, Expect, Operation, Session};
use ctl::access::ReservedKeys;
use ctl::connect::{ConnectArgs, block_on, escaped, needs_upgrade};
use ctl::outcome::{Exit, Failure};
use ctl::output::{Format, Output, OutputArgs, notice};
use ctl::timing::POLL_INTERVAL;
use ctl::tree::count_znodes;
use protocol::{ErrorCode, Quota, Tally};
use serde_json::json;
use state::{CounterSource, RESERVED_KEYS};
use support::text::counted;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::archive::{ClusterArgs, Folded};
use crate::cluster_clock::ClusterClock;
use crate::counters::CounterArgs;
use crate::fold::Excluded;
use crate::format::{BackupError, KeyRecord, LeaseRecord, Reader, Record, Totals, Writer};
use crate::import::{
    ImportScope, ImportTarget, Importer, Unfinished, encoded_bytes_max, importer_client,
    marker_key, znode_problem,
};
use crate::interrupt::{Interrupts, Stage, with_restart_hint};
use crate::live::{self, LiveArgs};
use crate::logs::{self, LogDecoder, LogRestorer, Part};
use crate::point::{PointArgs, Wanted};
use crate::progress::Progress;
use crate::scratch::Scratch;
use crate::source::{Input, Place, Source};
use crate::store::StoreArgs;
use crate::tree::TreeRestorer;
use crate::{RETRY_TIMEOUT, format_counts, needs_archive, reserved};

/// Maximum number of puts in flight. A session allows twice as many unanswered requests.
const REQUESTS_MAX: usize = 512;
const REQUESTS_BYTES_MAX: usize = 8 << 20;
/// Number of backup blocks that the reader thread may read ahead of the puts.
const BLOCKS_AHEAD: usize = 2;

const NOT_EMPTY_HINT: &str = "restore into a new cluster; to get data back into this one, \
    preview the change with `--into-live --dry-run` and --prefix P or --znode PATH";
const UNFINISHED_HINT: &str =
    "an unfinished restore or import has left this data; --restart deletes it and starts again";
const UNMARKED_WARNING: &str = "warning: the cluster's release cannot mark an unfinished restore; \
    keep clients away, and after an interruption restore into a new cluster";
const INCOMPLETE_BACKUP_WARNING: &str =
    "warning: the backup was saved during an unfinished import, so its data may be incomplete";

const LONG_ABOUT: &str = "\
Restore a backup or an archive into an empty cluster, or put a range back into a running cluster.

An archive is restored to its latest state, or to the one that --at or --revision selects. Nothing \
is written before every needed object has been verified, which takes temporary space in TMPDIR for \
about twice the size of a backup. Only a backup from a pipe is restored as it arrives.

The cluster serves no data until the restore has finished. After an interruption, run the command \
again with --restart.

With --into-live, the command first shows the difference: + creates, ~ overwrites, - deletes, and ! \
is skipped. A key that another client changes in the meantime is left alone and reported. \
--prefix also selects whole logs by name. An existing log is skipped, unless --replace-logs is \
given.";

const AFTER_HELP: &str = "\
Examples:
  holdfast backup restore monday.hfb --endpoints new-1:7400
  holdfast backup restore s3://backups/prod --endpoints new-1:7400
  holdfast backup restore s3://backups/prod --at 2026-03-14T09:26:53Z
  holdfast backup restore s3://backups/prod --at '15m ago' --prefix app/ --into-live
  holdfast backup restore monday.hfb --prefix orders --into-live --replace-logs
  holdfast backup restore monday.hfb --znode /app --into-live --dry-run

Exit codes: 1 if the data is corrupt or the point is not restorable, 4 if the cluster is not \
empty, an existing log was skipped, or other clients interfered.";

/// Restore into an empty cluster, or put a range back into a running one
#[derive(Debug, clap::Args)]
#[command(long_about = LONG_ABOUT, after_help = AFTER_HELP)]
pub(crate) struct Args {
    /// The backup or the archive: a path, a URL, or `-` for stdin
    #[arg(value_name = "FILE")]
    place: Place,
    #[command(flatten)]
    point: PointArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Do not restore users, roles and tokens
    #[arg(long)]
    without_users: bool,
    /// Delete all keys, logs, leases and znodes of an unfinished restore or import, and start again
    #[arg(long)]
    restart: bool,
    #[command(flatten)]
    counters: CounterArgs,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    live: LiveArgs,
    #[command(flatten)]
    store: StoreArgs,
}

pub(crate) fn run(args: &Args) -> Result<Exit, Failure> {
    // Prompt for any password first, because folding an archive may take minutes.
    args.connect.target()?;
    let scratch = Scratch::new(env::temp_dir(), args.store.keys()?.is_some());
    let interrupts = &Interrupts::catch()?;
    let (source, excluded, reached) = open(args, &scratch)?;
    if args.live.into_live {
        let input =
            live::Input { source: &source, excluded: &excluded, scratch: &scratch, interrupts };
        return live::run(&args.live, &input, &args.connect, args.output.format);
    }
    restore(args, &source, reached, interrupts)
}

/// Returns the backup to restore. For an archive, also returns the key prefixes that it omits, and
/// how far its cluster had come.
fn open(
    args: &Args,
    scratch: &Scratch,
) -> Result<(Source, Excluded, Option<CounterSource>), Failure> {
    let Place::Archive(location) = &args.place else {
        let source = Source::open(&args.place, &args.store)?;
        if args.point.wanted() != Wanted::Latest || args.cluster.is_set() {
            return Err(needs_archive("--at, --revision and --cluster", &args.place));
        }
        // `--restart` deletes data, so even a stream must be verified first.
        let needs_copy = args.restart && !source.is_repeatable();
        return Ok((
            if needs_copy { copy(&source, scratch)? } else { source },
            Excluded::default(),
            None,
        ));
    };
    let mut archive = args.cluster.open(&args.store.open(location)?)?;
    let Folded { file, excluded, reached, .. } = archive.fold_and_report(args.point.wanted())?;
    Ok((file.into_source(), excluded, Some(reached)))
}

/// Copies a stream to a scratch file, and validates it on the way.
fn copy(stream: &Source, scratch: &Scratch) -> Result<Source, Failure> {
    let cannot_write = |error| scratch.failure(&error);
    let (mut reader, mut file) = (stream.reader()?, scratch.create().map_err(cannot_write)?);
    let mut writer = Writer::begin(&mut file, reader.header()).map_err(cannot_write)?;
    let progress = Progress::new("read", None);
    while let Some(block) = reader.next().map_err(|error| stream.failure(&error))? {
        block.iter().try_for_each(|record| writer.push(record)).map_err(cannot_write)?;
        progress.show(writer.totals());
    }
    writer.finish().map_err(cannot_write)?;
    Ok(file.finish().map_err(cannot_write)?.into_source())
}

fn restore(
    args: &Args,
    source: &Source,
    reached: Option<CounterSource>,
    interrupts: &Interrupts,
) -> Result<Exit, Failure> {
    let mut reader = source.reader()?;
    let source_revision = reader.header().revision;
    let restored = block_on(async {
        let client = importer_client(&args.connect)?;
        let (mut keys, mut log) = (None, None);
        if source.is_repeatable() {
            // Verify a regular file in a first pass, so that no key is restored from a corrupt
            // backup.
            let checked = check(source, reader, &args.connect).await?;
            (keys, log) = (Some(checked.keys), checked.log);
            reader = source.reader()?;
        }
        let header = *reader.header();
        let first_counter = args.counters.first_counter(reached.unwrap_or(header.reached()))?;
        let mut puts = Restorer::begin(args, &client, header.has_tree, log, interrupts).await?;
        // The revision rises only now. Once it is above their zxids, only the marker keeps the
        // ZooKeeper clients of the old cluster away from the incomplete tree.
        let written = async {
            puts.revision = bump_revision(&client, first_counter).await?;
            put_all(source, reader, &mut puts, &Progress::new("restored", keys)).await
        };
        written.await.map_err(|failure| partial_restore_failure(puts.done, failure))?;
        interrupts.enter(Stage::Finished);
        Ok(puts.finish().await)
    })?;
    let Restored { totals, reserved_keys, users_note, revision } = restored;
    if let Some(note) = users_note {
        notice(&format!("note: {note}"));
    }
    let mut output = Output::stdout();
    match args.output.format {
        Format::Plain => {
            output.line(&format!("restored {}", format_counts(totals, reserved_keys)))?
        }
        Format::Json => output.json(&json!({
            "keys": totals.keys - totals.log_keys,
            "logs": totals.logs,
            "bytes": totals.bytes,
            "leases": totals.leases,
            "znodes": totals.znodes,
            "revision": revision,
            "source_revision": source_revision,
        }))?,
    };
    Ok(Exit::Done)
}

/// Validates a backup, checks that the cluster accepts its largest value, batch and znode.
async fn check(
    source: &Source,
    mut reader: Reader<Input>,
    connect: &ConnectArgs,
) -> Result<Checked, Failure> {
    let progress = Progress::new("checked", None);
    let (mut decoder, mut log, mut largest_batch) =
        (LogDecoder::default(), None, (0, Bytes::new()));
    let (mut done, mut largest) = (Totals::default(), KeyRecord::default());
    let (mut tree, mut largest_znode) = (TreeRestorer::default(), None);
    while let Some(block) = reader.next().map_err(|error| source.failure(&error))? {
        for record in block {
            match record {
                Record::Lease(_) => {}
                Record::Key(record) if done.is_log_key(&record.key) => {
                    done.add_key(&record);
                    match decoder.decode(&record.key, &record.value)? {
                        Some((name, Part::Batch(batch))) => {
                            largest_batch = largest_batch.max((batch.bytes.len(), name));
                        }
                        Some((name, Part::Head(head))) if !head.is_restoring => log = Some(name),
                        _ => {}
                    }
                }
                Record::Key(record) => {
                    done.add_key(&record);
                    if limit_needed(&record) > limit_needed(&largest) {
                        largest = record;
                    }
                }
                Record::Acl(acl) => tree.add_acl(&acl),
                Record::Znode(znode) => {
                    done.znodes += 1;
                    let candidates = largest_znode.into_iter().chain([tree.operation(znode)]);
                    largest_znode = candidates.max_by_key(encoded_bytes_max);
                }
            }
        }
        progress.show(done);
    }
    decoder.finish()?;
    let checked = Checked { keys: done.keys, log };
    let limit = match connect.target()?.bulk_client(connect.timeout).value_bytes_max().await {
        Err(error) if needs_upgrade(&error) => return Ok(checked),
        limit => limit?,
    };
    let problem = if limit_needed(&largest) > limit {
        let (key, bytes) = (escaped(&largest.key), limit_needed(&largest));
        let what = if largest.expires_ms == 0 { "the value of" } else { "with its TTL," };
        format!("{what} key `{key}` has {bytes} bytes, but the cluster's limit is {limit}")
    } else if largest_batch.0 > limit {
        logs::oversized_batch(&largest_batch.1, largest_batch.0, limit)
    } else if let Some(znode) = largest_znode
        && let Some(problem) = znode_problem(&znode, limit)
    {
        format!("znode `{}` does not fit: {problem}", escaped(znode.to_ref().path()))
    } else {
        return Ok(checked);
    };
    Err(Failure::failed(format!("{problem}; nothing was restored"))
        .hint("raise --value-bytes-max on all nodes"))
}

/// Fails unless the cluster is empty or `--restart` may empty it. Returns the cluster as the target
/// of an import, or `None` if its release has no imports.
async fn check_target(args: &Args, client: &Client) -> Result<Option<ImportTarget>, Failure> {
    let target = match ImportTarget::connect(&args.connect).await {
        Err(failure) if is_too_old(&failure) => {
            return bump_revision(client, 0).await.map(|_| None);
        }
        target => target?,
    };
    if args.restart && target.unfinished().await?.is_some()
        || target.has_only_agent_locks().await? && target.count_znodes().await? == 0
    {
        return Ok(Some(target));
    }
    if let logs @ 1.. = target.count_logs().await? {
        return Err(
            not_empty(client, &format!("the cluster holds {}", counted(logs, "log"))).await?
        );
    }
    // A bump to 0 raises no counter. It waits until the cluster has formed, and fails if the
    // cluster is in use, so that such a cluster never gets an import marker.
    bump_revision(client, 0).await?;
    Ok(Some(target))
}

/// Marks the cluster. An unfinished import is replaced, so that its marker and leases are removed.
async fn begin_import(
    target: ImportTarget,
    has_tree: bool,
    interrupts: &Interrupts,
) -> Result<Importer, Failure> {
    let scope = if has_tree { ImportScope::Tree } else { ImportScope::Keys };
    if target.unfinished().await?.is_none() {
        return target.begin(scope, interrupts).await;
    }
    let scope = if target.count_znodes().await? > 0 { ImportScope::Tree } else { scope };
    let mut importer = target.restart(scope, interrupts).await?;
    importer.clear_tree().await?;
    Ok(importer)
}

/// Returns whether a member of the cluster runs a release without imports.
fn is_too_old(failure: &Failure) -> bool {
    matches!(failure.code, Some(ErrorCode::UnsupportedVersion | ErrorCode::UpgradePending))
}

/// Returns the smallest size limit for values under which a key can be written. Only a transaction
/// sets a TTL, and the limit applies to all of it.
fn limit_needed(record: &KeyRecord) -> usize {
    match record.expires_ms {
        0 => record.value.len(),
        _ => Tally::of(&[reserved::put(record, 0)]).bytes,
    }
}

/// Raises the revision and fencing token counters of an empty cluster to at least `number`, and
/// returns the new revision.
async fn bump_revision(client: &Client, number: u64) -> Result<u64, Failure> {
    let begun = Instant::now();
    let error = loop {
        match client.jump_ahead(number).await {
            Ok(revision) => return Ok(revision),
            // A new cluster refuses to advance its revision and token counters until all its
            // members have connected, so retry.
            Err(error) if is_cluster_forming(&error) && begun.elapsed() < client.timeout() => {
                sleep(POLL_INTERVAL).await;
            }
            Err(error) => break error,
        }
    };
    if let Error::Refused(rejection) = &error
        && rejection.code == ErrorCode::NotEmpty
    {
        let contents = match count_znodes(client).await? {
            0 => rejection.message.clone(),
            znodes => format!("the cluster holds {}", counted(znodes, "znode")),
        };
        return Err(not_empty(client, &contents).await?);
    }
    Err(error.into())
}

/// Returns the failure for a cluster that is in use. `contents` says what it holds.
async fn not_empty(client: &Client, contents: &str) -> client::Result<Failure> {
    // Clients may have written since an earlier release left its marker.
    let is_unused = Unfinished::visible(client, 0).await?.is_some_and(Unfinished::is_blocking);
    let hint = if is_unused { UNFINISHED_HINT } else { NOT_EMPTY_HINT };
    let message = format!("{contents}; a backup can be restored only into an empty cluster");
    Ok(Failure::new(Exit::ConditionFalse, message).hint(hint))
}

fn is_cluster_forming(error: &Error) -> bool {
    error.code() == ErrorCode::UpgradePending
}

async fn put_all(
    source: &Source,
    reader: Reader<Input>,
    puts: &mut Restorer,
    progress: &Progress,
) -> Result<(), Failure> {
    let (mut tree, mut decoder) = (TreeRestorer::default(), LogDecoder::default());
    let (mut blocks, mut reserved, mut quotas) = (read_ahead(reader), Vec::new(), Vec::new());
    while let Some(block) = blocks.recv().await {
        let block = match block {
            Ok(block) => block,
            Err(error) => {
                // Wait for the puts in flight. The error reports how many keys were restored, and
                // the cluster must match that count.
                puts.flush().await?;
                return Err(source.failure(&error));
            }
        };
        for record in block {
            match record {
                Record::Lease(lease) => puts.add_lease(lease)?,
                Record::Key(record) if puts.done.is_log_key(&record.key) => {
                    puts.done.add_key(&record);
                    if let Some((log, part)) = decoder.decode(&record.key, &record.value)? {
                        puts.logs.push(log, part, false).await?;
                    }
                }
                Record::Key(record) if *record.key < *RESERVED_KEYS => puts.put(record).await?,
                // An earlier release may have saved an import marker, which would replace ours.
                Record::Key(record) if record.key == marker_key() => {
                    notice(INCOMPLETE_BACKUP_WARNING);
                }
                Record::Key(record) => match state::decode_quota(&record.key, &record.value) {
                    Some(quota) => quotas.push((record, quota)),
                    None if puts.skip_reserved => {}
                    None => reserved.push(record),
                },
                Record::Acl(acl) => tree.add_acl(&acl),
                Record::Znode(znode) => {
                    puts.flush().await?;
                    tree.put(znode, puts.importer()?).await?;
                    puts.done.znodes += 1;
                }
            }
        }
        progress.show(puts.done);
    }
    decoder.finish()?;
    puts.finish_logs().await?;
    puts.flush().await?;
    if let Some(importer) = &mut puts.importer {
        tree.finish(importer).await?;
    }
    puts.grant_leases().await?;
    puts.set_quotas(quotas).await?;
    puts.put_reserved(&reserved).await
}

/// Reads blocks on a separate thread, so that a slow input stream cannot block the session's
/// keep-alives.
fn read_ahead(mut reader: Reader<Input>) -> mpsc::Receiver<Result<Vec<Record>, BackupError>> {
    let (blocks, ahead) = mpsc::channel(BLOCKS_AHEAD);
    std::thread::spawn(move || {
        while let Some(block) = reader.next().transpose() {
            let is_last = block.is_err();
            if blocks.blocking_send(block).is_err() || is_last {
                break;
            }
        }
    });
    ahead
}

/// Writes restored keys to the cluster through a bounded pipeline. The session makes each put
/// exactly-once, even across a leader change.
struct Restorer {
    interrupts: Interrupts,
    session: Session,
    clock: ClusterClock,
    /// The importer that holds the marker, and writes znodes and the keys with a lease. `None` if
    /// the cluster's release has no imports.
    importer: Option<Importer>,
    leases: Vec<LeaseRecord>,
    logs: LogRestorer,
    in_flight: JoinSet<Result<PutDone, Failure>>,
    bytes: usize,
    done: Totals,
    reserved_keys: u64,
    /// Whether to skip users, roles and tokens (`--without-users`).
    skip_reserved: bool,
    /// A note for the operator, set when the backup's users are restored. It says whether they were
    /// merged with existing users, and lists the administrators.
    users_note: Option<String>,
    /// The highest revision seen in a response.
    revision: u64,
}

/// What the first pass has found in a backup.
struct Checked {
    keys: u64,
    /// The name of one of the logs.
    log: Option<Bytes>,
}

struct PutDone {
    bytes: usize,
    revision: u64,
}

struct Restored {
    totals: Totals,
    /// How many of the restored keys are reserved keys for users, roles and quotas.
    reserved_keys: u64,
    users_note: Option<String>,
    revision: u64,
}

impl Restorer {
    /// Checks and marks the cluster. `log` names a log of the backup, if one is known.
    async fn begin(
        args: &Args,
        client: &Client,
        has_tree: bool,
        log: Option<Bytes>,
        interrupts: &Interrupts,
    ) -> Result<Restorer, Failure> {
        let target = check_target(args, client).await?;
        if let Some(log) = log {
            logs::require_support(client, &log).await?;
        }
        let bytes_max = target.as_ref().map_or(usize::MAX, ImportTarget::value_bytes_max);
        let client = client.with_timeout(client.timeout().max(RETRY_TIMEOUT));
        let session = client.session(RETRY_TIMEOUT, "backup restore").await?;
        let clock = ClusterClock::read(&client).await?;
        let importer = match target {
            Some(target) => {
                match begin_import(target.written_by(&session), has_tree, interrupts).await {
                    Err(failure) if is_too_old(&failure) => None,
                    importer => Some(importer?),
                }
            }
            None => None,
        };
        if importer.is_none() {
            if has_tree {
                return Err(needs_imports());
            }
            notice(UNMARKED_WARNING);
            interrupts.enter(Stage::Writing);
        }
        let (in_flight, done) = (JoinSet::new(), Totals::default());
        Ok(Restorer {
            interrupts: interrupts.clone(),
            logs: LogRestorer::new(session.clone(), bytes_max),
            session,
            clock,
            importer,
            leases: Vec::new(),
            in_flight,
            bytes: 0,
            done,
            reserved_keys: 0,
            skip_reserved: args.without_users,
            users_note: None,
            revision: 0,
        })
    }

    fn importer(&mut self) -> Result<&mut Importer, Failure> {
        self.importer.as_mut().ok_or_else(needs_imports)
    }

    /// Remembers a lease. Leases precede all keys in a backup, so a cluster that cannot import them
    /// is still empty when this fails.
    fn add_lease(&mut self, lease: LeaseRecord) -> Result<(), Failure> {
        self.importer()?;
        self.leases.push(lease);
        Ok(())
    }

    /// Grants the leases and attaches their keys. Skips ended leases that have no keys.
    async fn grant_leases(&mut self) -> Result<(), Failure> {
        let Some(importer) = &mut self.importer else { return Ok(()) };
        let (mut leases, with_keys) = (std::mem::take(&mut self.leases), importer.lease_ids());
        leases.retain(|lease| lease.remaining_ms > 0 || with_keys.contains(&lease.id));
        self.done.leases = leases.len() as u64;
        importer.grant_leases(leases).await
    }

    async fn put(&mut self, record: KeyRecord) -> Result<(), Failure> {
        if record.lease != 0 {
            self.done.add_key(&record);
            let importer = self.importer.as_mut().filter(|_| !self.leases.is_empty());
            let importer = importer.ok_or_else(|| {
                let key = escaped(&record.key);
                Failure::failed(format!("key `{key}` has a lease, but the backup has no leases"))
            })?;
            return importer.put(record).await;
        }
        let bytes = record.bytes();
        while self.in_flight.len() >= REQUESTS_MAX
            || self.bytes > 0 && self.bytes + bytes > REQUESTS_BYTES_MAX
        {
            self.complete_one().await?;
        }
        self.bytes += bytes;
        self.interrupts.count_key();
        self.done.add_key(&record);
        let (session, now_ms) = (self.session.clone(), self.clock.now_ms());
        let limit = self.importer.as_ref().map_or(usize::MAX, |it| it.target().value_bytes_max());
        self.in_flight.spawn(async move {
            let key = &record.key;
            let revision = if record.expires_ms == 0 {
                let value = Some(record.value.clone());
                let put = session.compare_and_set(key.clone(), Expect::Absent, value).await?;
                put.swapped.then_some(put.revision)
            } else {
                let absent = Operation::Require(Condition::absent(key.clone()));
                let mut operations = vec![absent, reserved::put(&record, now_ms)];
                if Tally::of(&operations).bytes > limit {
                    // A node of release 0.1.3 counts the condition. The import marker keeps other
                    // writers away.
                    operations.remove(0);
                }
                match session.transaction(operations).await {
                    Err(error) if error.code() == ErrorCode::ConditionFailed => None,
                    put => Some(put?.revision),
                }
            };
            revision.map(|revision| PutDone { bytes, revision }).ok_or_else(|| {
                let message =
                    format!("another client wrote key `{}` during the restore", escaped(key));
                Failure::new(Exit::ConditionFalse, message)
            })
        });
        Ok(())
    }

    async fn finish_logs(&mut self) -> Result<(), Failure> {
        self.logs.finish().await?;
        let Some(log) = self.logs.outcome.existing.first() else { return Ok(()) };
        let message = format!("another client created log `{}` during the restore", escaped(log));
        Err(Failure::new(Exit::ConditionFalse, message))
    }

    /// Restores the quotas, each with the reserved key that defines it. They precede the users,
    /// which may lock this client out.
    async fn set_quotas(&mut self, quotas: Vec<(KeyRecord, Quota)>) -> Result<(), Failure> {
        let (records, quotas): (Vec<_>, Vec<_>) = quotas.into_iter().unzip();
        match &mut self.importer {
            Some(importer) => importer.set_quotas(&quotas).await?,
            None => crate::import::warn_of_omitted_quotas(&quotas),
        }
        self.reserved_keys += records.len() as u64;
        for record in &records {
            self.done.add_key(record);
        }
        Ok(())
    }

    /// Restores the reserved keys, which store users, roles and tokens. Existing users remain, but
    /// the backup overwrites users of the same name. If there is an import, the transaction that
    /// writes the users also finishes it, so that an interrupted restore never looks complete.
    async fn put_reserved(&mut self, records: &[KeyRecord]) -> Result<(), Failure> {
        self.reserved_keys += records.len() as u64;
        if !records.is_empty() {
            // Read the existing users first: the restore may enable authentication or replace this
            // client's password.
            let existing = ReservedKeys::read(self.session.client()).await?;
            self.users_note = Some(users_note(existing, records));
        }
        if let Some(importer) = self.importer.take() {
            self.revision = importer.finish(records).await?;
        } else if !records.is_empty() {
            self.revision = reserved::put_all(&self.session, records, Vec::new()).await?;
        }
        for record in records {
            self.done.add_key(record);
        }
        Ok(())
    }

    async fn complete_one(&mut self) -> Result<(), Failure> {
        if let Some(put) = self.in_flight.join_next().await {
            let put = put.map_err(|error| Failure::failed(error.to_string()))??;
            self.bytes -= put.bytes;
            self.revision = self.revision.max(put.revision);
        }
        Ok(())
    }

    /// Waits for all puts in flight.
    async fn flush(&mut self) -> Result<(), Failure> {
        while !self.in_flight.is_empty() {
            self.complete_one().await?;
        }
        Ok(())
    }

    async fn finish(self) -> Restored {
        // All keys are restored. If the close fails, the session simply expires.
        self.session.close().await.ok();
        let Restorer { done: totals, reserved_keys, users_note, revision, .. } = self;
        Restored { totals, reserved_keys, users_note, revision }
    }
}

/// Builds a note for the operator about the cluster's users after the restore. `keys` holds the
/// cluster's existing user and role records, and `restored` holds those of the backup.
fn users_note(mut keys: ReservedKeys, restored: &[KeyRecord]) -> String {
    let outcome = if keys.is_empty() {
        "the cluster now has the users, passwords and tokens of the backup"
    } else {
        "the users, roles and tokens of the backup were merged with those of the cluster, and \
         users that exist in both now have the password from the backup"
    };
    keys.extend(restored.iter().map(|record| record.key.clone()));
    match keys.administrators().join(", ").as_str() {
        "" => format!("{outcome}; administrators: none"),
        names => format!("{outcome}; administrators: {names}"),
    }
}

fn needs_imports() -> Failure {
    Failure::failed("the backup has leases or znodes, which the cluster's release cannot store")
        .hint("upgrade all nodes first")
}

fn partial_restore_failure(done: Totals, failure: Failure) -> Failure {
    let mut keys = counted(done.keys - done.log_keys, "key");
    if done.logs > 0 {
        keys = format!("{keys} and {}", counted(done.logs, "log"));
    }
    let message = format!("the restore failed after about {keys}: {}", failure.message);
    with_restart_hint(Failure { message, ..failure })
}

//! `holdfast backup restore`: loads a backup, or one point of an archive, into an empty cluster.
//!
//! A key is written as a new key, unless it has an etcd lease. Such a key keeps its revisions,
//! because etcd's locks and elections order their waiters by create revision.

use std::env;

use client::{Client, Condition, Error, Expect, KeyRange, Operation, Session};
use ctl::access::ReservedKeys;
use ctl::connect::{ConnectArgs, block_on, escaped};
use ctl::outcome::{Exit, Failure};
use ctl::output::{Format, Output, OutputArgs, notice};
use ctl::tree::count_znodes;
use protocol::{ErrorCode, Quota};
use serde_json::json;
use state::{CounterSource, RESERVED_KEYS, RESTORE_MARKER};
use support::text::counted;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use self::survey::Survey;
use crate::archive::{ClusterArgs, Folded};
use crate::cluster_clock::ClusterClock;
use crate::counters::CounterArgs;
use crate::figures::NodeFigures;
use crate::format::{
    BackupError, KeyRecord, LeaseRecord, Omissions, Reader, Record, Totals, Writer,
};
use crate::forming::retry_while_forming;
use crate::import::{ImportScope, ImportTarget, Importer, Unfinished, importer_client, marker_key};
use crate::interrupt::{Interrupts, Stage, with_restart_hint};
use crate::live::{self, LiveArgs};
use crate::logs::{self, LogDecoder, LogRestorer, Part};
use crate::point::{PointArgs, Wanted};
use crate::positions::PositionArgs;
use crate::preflight::{Preflight, PreflightArgs};
use crate::progress::Progress;
use crate::scratch::Scratch;
use crate::source::{Input, Place, Source};
use crate::store::StoreArgs;
use crate::tree::TreeRestorer;
use crate::{RETRY_TIMEOUT, format_counts, needs_archive, note_omissions, reserved};

mod survey;
mod users;

/// Maximum number of puts in flight. A session allows twice as many unanswered requests.
const REQUESTS_MAX: usize = 512;
const REQUESTS_BYTES_MAX: usize = 8 << 20;
/// Number of backup blocks that the reader thread may read ahead of the puts.
const BLOCKS_AHEAD: usize = 2;

const NOT_EMPTY_HINT: &str = "restore into a new cluster; to get data back into this one, \
    preview the change with `--into-live --dry-run` and --prefix P, --log NAME or --znode PATH";
const UNFINISHED_HINT: &str =
    "an unfinished restore or import has left this data; --restart deletes it and starts again";

const LONG_ABOUT: &str = "\
Restore a backup or an archive into an empty cluster, or put a range back into a running cluster.

An archive is restored to its latest state, or to the one that --at or --revision selects. Nothing \
is written before every needed object has been verified, which takes temporary space in TMPDIR for \
about twice the size of a backup. The command also checks the size limit, the quotas, memory, disk space \
and permissions first; --dry-run stops there. Only a backup from a pipe is restored into an empty \
cluster as it arrives. A user who exists in the cluster keeps the password and the tokens.

The cluster serves no data until the restore has finished. After an interruption, run the command \
again with --restart.

With --into-live, the command first shows the difference: + creates, ~ overwrites, - deletes, and ! \
is skipped. A key that another client changes in the meantime is left alone and reported. \
--prefix also selects whole logs by name, and --log selects one log. An existing log is skipped, \
unless --replace-logs is given with its exact name. --new-name restores a log beside the existing \
one.";

const AFTER_HELP: &str = "\
Examples:
  holdfast backup restore monday.hfb --endpoints new-1:7400
  holdfast backup restore s3://backups/prod --endpoints new-1:7400
  holdfast backup restore s3://backups/prod --at 2026-03-14T09:26:53Z
  holdfast backup restore s3://backups/prod --at '15m ago' --prefix app/ --into-live
  holdfast backup restore monday.hfb --log orders --new-name orders-monday --into-live
  holdfast backup restore monday.hfb --log orders --into-live --replace-logs
  holdfast backup restore monday.hfb --znode /app --into-live --dry-run

Exit codes: 1 if the data is corrupt or does not fit, or the point is not restorable, 4 if the cluster is not \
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
    /// Check everything, show the whole difference with --into-live, and change nothing
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    #[command(flatten)]
    preflight: PreflightArgs,
    #[command(flatten)]
    positions: PositionArgs,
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
    let (source, reached) = open(args, &scratch)?;
    if args.live.into_live {
        let Args { dry_run, preflight, positions, .. } = *args;
        let (source, scratch) = (&source, &scratch);
        let input = live::Input { source, scratch, interrupts, dry_run, preflight, positions };
        return live::run(&args.live, &input, &args.connect, args.output.format);
    }
    restore(args, &source, reached, interrupts)
}

/// Returns the backup to restore. For an archive, also returns how far its cluster had come.
fn open(args: &Args, scratch: &Scratch) -> Result<(Source, Option<CounterSource>), Failure> {
    let Place::Archive(location) = &args.place else {
        let source = Source::open(&args.place, &args.store)?;
        if args.point.wanted() != Wanted::Latest || args.cluster.is_set() {
            return Err(needs_archive("--at, --revision and --cluster", &args.place));
        }
        // `--restart` deletes data, so even a stream must be verified first.
        let needs_copy = args.restart && !source.is_repeatable();
        return Ok((if needs_copy { copy(&source, scratch)? } else { source }, None));
    };
    let mut archive = args.cluster.open(&args.store.open(location)?)?;
    let Folded { file, reached, .. } = archive.fold_and_report(args.point.wanted())?;
    Ok((file.into_source(), Some(reached)))
}

/// Copies a stream to a scratch file, and validates it on the way.
fn copy(stream: &Source, scratch: &Scratch) -> Result<Source, Failure> {
    let cannot_write = |error| scratch.failure(&error);
    let (mut reader, mut file) = (stream.reader()?, scratch.create().map_err(cannot_write)?);
    let writer = Writer::begin(&mut file, reader.header(), reader.omissions());
    let mut writer = writer.map_err(cannot_write)?;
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
    let (header, omissions) = (*reader.header(), reader.omissions().clone());
    note_omissions(&omissions);
    let restored = block_on(async {
        let client = importer_client(&args.connect)?;
        let mut preflight = Preflight::begin(args.preflight, &args.connect).await?;
        let mut survey = None;
        if source.is_repeatable() || args.dry_run {
            survey = Some(Survey::take(source, &mut reader, !args.without_users, &mut preflight)?);
        }
        let first_counter = args.counters.first_counter(reached.unwrap_or(header.reached()))?;
        let target = check_target(args, &client).await?;
        check_partial(args, &omissions, &target).await?;
        if let Some(log) = survey.as_ref().and_then(|survey| survey.log.as_ref()) {
            logs::require_support(&client, log, client.timeout()).await?;
        }
        let figures = NodeFigures::read(&client).await?;
        preflight.check(&figures, true)?;
        if let Some(Survey { totals, reserved_keys, .. }) = survey {
            if args.dry_run {
                return Ok(Restored { totals, reserved_keys, ..Restored::default() });
            }
            reader = source.reader()?;
        }
        // The users are at the end of a backup, so those of a stream are still unknown.
        let has_no_users = survey.as_ref().is_some_and(|survey| !survey.enables_authentication);
        let target =
            target.for_open_data(args.without_users || has_no_users && !omissions.is_partial);
        let mut puts = Restorer::begin(args, &client, target, header.has_tree, interrupts).await?;
        // The revision rises only now. Once it is above their zxids, only the marker keeps the
        // ZooKeeper clients of the old cluster away from the incomplete tree.
        let written = async {
            bump_revision(&client, first_counter).await?;
            // The source's named readers are unknown, and must not start as new ones.
            puts.session.client().commit_offset(RESTORE_MARKER, 1).await?;
            let progress = Progress::new("restored", survey.map(|survey| survey.totals.keys));
            put_all(source, reader, &mut puts, &mut preflight, &figures, &progress).await
        };
        let (reserved, quotas) =
            written.await.map_err(|it| partial_restore_failure(puts.done, it))?;
        let done = puts.done;
        puts.finish(reserved, quotas).await.map_err(|it| partial_restore_failure(done, it))
    })?;
    report(args, &restored, header.revision)
}

fn report(args: &Args, restored: &Restored, source_revision: u64) -> Result<Exit, Failure> {
    let Restored { totals, reserved_keys, notes, messages, revision } = restored;
    for note in notes {
        notice(&format!("note: {note}"));
    }
    let mut output = Output::stdout();
    match args.output.format {
        Format::Plain => {
            let verb = if args.dry_run { "would restore" } else { "restored" };
            output.line(&format!("{verb} {}", format_counts(*totals, *reserved_keys)))?
        }
        Format::Json => output.json(&json!({
            "keys": totals.keys - totals.log_keys,
            "logs": totals.logs,
            "messages": messages,
            "bytes": totals.bytes,
            "leases": totals.leases,
            "znodes": totals.znodes,
            "revision": revision,
            "source_revision": source_revision,
        }))?,
    };
    Ok(Exit::Done)
}

/// Fails unless the cluster is empty or `--restart` may empty it. Returns the cluster as the target
/// of an import.
async fn check_target(args: &Args, client: &Client) -> Result<ImportTarget, Failure> {
    let target = ImportTarget::connect(&args.connect).await?;
    if args.restart && target.unfinished().await?.is_some()
        || target.has_only_agent_locks().await? && target.count_znodes().await? == 0
    {
        return Ok(target);
    }
    if let logs @ 1.. = target.count_logs().await? {
        return Err(
            not_empty(client, &format!("the cluster holds {}", counted(logs, "log"))).await?
        );
    }
    // A bump to 0 raises no counter. It waits until the cluster has formed, and fails if the
    // cluster is in use, so that such a cluster never gets an import marker.
    bump_revision(client, 0).await?;
    Ok(target)
}

/// Fails if the restore would serve a partial backup, whose source required authentication, to
/// everyone.
async fn check_partial(
    args: &Args,
    omissions: &Omissions,
    target: &ImportTarget,
) -> Result<(), Failure> {
    if !omissions.is_partial || args.without_users || target.requires_authentication().await? {
        return Ok(());
    }
    let message = "the backup lacks the users of its cluster, so this cluster would serve the data \
        without authentication; nothing was restored";
    Err(Failure::usage(message).hint(
        "first add an administrator with `holdfast user add NAME --role admin`, or pass \
         --without-users",
    ))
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

/// Raises the revision and fencing token counters of an empty cluster to at least `number`, and
/// returns the new revision.
async fn bump_revision(client: &Client, number: u64) -> Result<u64, Failure> {
    let error = match retry_while_forming(client.timeout(), || client.jump_ahead(number)).await {
        Ok(revision) => return Ok(revision),
        Err(error) => error,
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

/// Restores everything except the reserved keys. Returns those of users and roles, and the quotas.
async fn put_all(
    source: &Source,
    reader: Reader<Input>,
    puts: &mut Restorer<'_>,
    preflight: &mut Preflight,
    figures: &NodeFigures,
    progress: &Progress,
) -> Result<(Vec<KeyRecord>, Vec<(KeyRecord, Quota)>), Failure> {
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
                Record::Lease(lease) => puts.leases.push(lease),
                Record::Key(record) if puts.done.is_log_key(&record.key) => {
                    puts.done.add_key(&record);
                    if let Some((log, part)) = decoder.decode(&record.key, &record.value)? {
                        if let Part::Head(head) = &part {
                            // A stream has had no first pass.
                            preflight.add_retention(&log, head.retention);
                            preflight.check_level(figures)?;
                        }
                        puts.logs.push(log, part, false).await?;
                    }
                }
                Record::Key(record) if *record.key < *RESERVED_KEYS => puts.put(record).await?,
                // An earlier release may have saved an import marker, which would replace ours.
                Record::Key(record) if record.key == marker_key() => {
                    puts.args.preflight.check_marker()?;
                }
                Record::Key(record) => match state::decode_quota(&record.key, &record.value) {
                    Some(quota) => quotas.push((record, quota)),
                    None if puts.args.without_users => {}
                    None => reserved.push(record),
                },
                Record::Acl(acl) => tree.add_acl(&acl),
                Record::Znode(znode) => {
                    puts.flush().await?;
                    tree.put(znode, &mut puts.importer).await?;
                    puts.done.znodes += 1;
                }
            }
        }
        progress.show(puts.done);
    }
    decoder.finish()?;
    puts.finish_logs().await?;
    puts.flush().await?;
    tree.finish(&mut puts.importer).await?;
    puts.grant_leases().await?;
    Ok((reserved, quotas))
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
struct Restorer<'a> {
    args: &'a Args,
    interrupts: Interrupts,
    session: Session,
    clock: ClusterClock,
    /// The importer that holds the marker, and writes znodes and the keys with a lease.
    importer: Importer,
    leases: Vec<LeaseRecord>,
    logs: LogRestorer,
    /// The puts in flight, each of which returns its size.
    in_flight: JoinSet<Result<usize, Failure>>,
    bytes: usize,
    done: Totals,
    /// The number of keys whose TTL had ended before they were restored.
    expired_keys: u64,
}

#[derive(Default)]
struct Restored {
    totals: Totals,
    /// How many of the restored keys are reserved keys for users, roles and quotas.
    reserved_keys: u64,
    /// What the operator must know about the resulting cluster.
    notes: Vec<String>,
    /// The number of messages that the cluster holds. `None` in a dry run, like the revision.
    messages: Option<u64>,
    revision: Option<u64>,
}

impl<'a> Restorer<'a> {
    /// Marks the cluster.
    async fn begin(
        args: &'a Args,
        client: &Client,
        target: ImportTarget,
        has_tree: bool,
        interrupts: &Interrupts,
    ) -> Result<Restorer<'a>, Failure> {
        let client = client.with_timeout(client.timeout().max(RETRY_TIMEOUT));
        let session = client.session(RETRY_TIMEOUT, "backup restore").await?;
        Ok(Restorer {
            args,
            interrupts: interrupts.clone(),
            logs: LogRestorer::new(session.clone(), target.value_bytes_max(), args.preflight)
                .await?,
            clock: ClusterClock::read(&client).await?,
            importer: begin_import(target.written_by(&session), has_tree, interrupts).await?,
            session,
            leases: Vec::new(),
            in_flight: JoinSet::new(),
            bytes: 0,
            done: Totals::default(),
            expired_keys: 0,
        })
    }

    /// Grants the leases and attaches their keys. Skips ended leases that have no keys.
    async fn grant_leases(&mut self) -> Result<(), Failure> {
        let (mut leases, with_keys) = (std::mem::take(&mut self.leases), self.importer.lease_ids());
        leases.retain(|lease| lease.remaining_ms > 0 || with_keys.contains(&lease.id));
        self.done.leases = leases.len() as u64;
        self.importer.grant_leases(leases).await
    }

    async fn put(&mut self, record: KeyRecord) -> Result<(), Failure> {
        if record.lease != 0 {
            self.done.add_key(&record);
            if self.leases.is_empty() {
                let key = escaped(&record.key);
                let message = format!("key `{key}` has a lease, but the backup has no leases");
                return Err(Failure::failed(message));
            }
            return self.importer.put(record).await;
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
        self.expired_keys += u64::from((1..=now_ms).contains(&record.expires_ms));
        self.in_flight.spawn(async move {
            let key = &record.key;
            let revision = if record.expires_ms == 0 {
                let value = Some(record.value.clone());
                let put = session.compare_and_set(key.clone(), Expect::Absent, value).await?;
                put.swapped.then_some(put.revision)
            } else {
                let absent = Operation::Require(Condition::absent(key.clone()));
                match session.transaction([absent, reserved::put(&record, now_ms)]).await {
                    Err(error) if error.code() == ErrorCode::ConditionFailed => None,
                    put => Some(put?.revision),
                }
            };
            revision.map(|_| bytes).ok_or_else(|| {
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

    async fn complete_one(&mut self) -> Result<(), Failure> {
        if let Some(put) = self.in_flight.join_next().await {
            self.bytes -= put.map_err(|error| Failure::failed(error.to_string()))??;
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

    /// Restores the quotas, and then the `reserved` keys of users, roles and tokens. The transaction
    /// that writes the users also finishes the import, so that an interrupted restore never looks
    /// complete. It may lock this client out, so all reads precede it.
    async fn finish(
        mut self,
        mut reserved: Vec<KeyRecord>,
        quotas: Vec<(KeyRecord, Quota)>,
    ) -> Result<Restored, Failure> {
        let (quota_keys, quotas): (Vec<_>, Vec<_>) = quotas.into_iter().unzip();
        self.importer.set_quotas(&quotas).await?;
        let (messages, mut notes) = self.describe_contents().await?;
        if !reserved.is_empty() {
            let existing = ReservedKeys::read(self.session.client()).await?;
            notes.push(users::merge(existing, &mut reserved));
        }
        let revision = self.importer.finish(&reserved, self.args.positions).await?;
        self.interrupts.enter(Stage::Finished);
        // If the close fails, the session expires.
        self.session.close().await.ok();
        reserved.extend(quota_keys);
        for record in &reserved {
            self.done.add_key(record);
        }
        let (totals, reserved_keys) = (self.done, reserved.len() as u64);
        Ok(Restored {
            totals,
            reserved_keys,
            notes,
            messages: Some(messages),
            revision: Some(revision),
        })
    }

    /// Returns the number of messages in the cluster, and notes on what remains of the backup.
    async fn describe_contents(&self) -> Result<(u64, Vec<String>), Failure> {
        let logs = logs::list(self.session.client(), KeyRange::all()).await?;
        let messages = logs.iter().map(|log| log.messages).sum();
        let mut notes = Vec::new();
        if !logs.is_empty() {
            let (messages, logs) = (counted(messages, "message"), counted(logs.len(), "log"));
            notes.push(format!("the cluster now holds {messages} in {logs}"));
        }
        let expiring = logs.iter().filter(|log| log.retention.age_ms > 0 && log.messages > 0);
        notes.extend(expiring.min_by_key(|log| log.retention.age_ms).map(logs::describe));
        if self.expired_keys > 0 {
            let keys = counted(self.expired_keys, "key");
            notes.push(format!("the cluster deletes {keys} whose TTL has ended since the backup"));
        }
        Ok((messages, notes))
    }
}

fn partial_restore_failure(done: Totals, failure: Failure) -> Failure {
    let mut keys = counted(done.keys - done.log_keys, "key");
    if done.logs > 0 {
        keys = format!("{keys} and {}", counted(done.logs, "log"));
    }
    let message = format!("the restore failed after about {keys}: {}", failure.message);
    with_restart_hint(Failure { message, ..failure })
}

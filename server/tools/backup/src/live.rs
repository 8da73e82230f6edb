//! `holdfast backup restore --into-live`: puts the keys and logs with a prefix, named logs, or a
//! znode subtree back into a cluster that is in use.
//!
//! The command compares the backup with one revision of the cluster, and shows the difference. It
//! writes only after it has validated the whole backup, has checked that the cluster will accept the
//! writes, and the user has agreed.
//!
//! Every write except
//! the replacement of a log is conditional, so it never overwrites a change that the user has not
//! seen. The writes are not atomic as a whole, but running the command again continues where it
//! stopped.

use std::ffi::OsString;
use std::io::{self, IsTerminal, Write};

use bytes::Bytes;
use clap::ArgGroup;
use client::KeyRange;
use ctl::connect::{ConnectArgs, block_on, bytes_of, escaped, unexpected, word_parser};
use ctl::outcome::{Exit, Failure};
use ctl::output::{Format, Output, notice};
use protocol::{LogStatus, Request, Response, is_log_name};
use serde_json::{Value, json};
use support::text::counted;

use self::difference::{Applied, Backup, CONFLICTS_NAMED_MAX, Difference, Recorder};
use self::logs::{Collector, Plan, Selection};
use crate::figures::NodeFigures;
use crate::interrupt::{Interrupts, Stage};
use crate::positions::{CopiedPositions, PositionArgs};
use crate::preflight::{Preflight, PreflightArgs, require_write};
use crate::scratch::Scratch;
use crate::source::Source;
use crate::{RETRY_TIMEOUT, note_omissions};

mod difference;
mod keys;
mod logs;
mod tree;

const RETRY_HINT: &str = "run the command again to see and restore the remaining difference";

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Restoring into a running cluster")]
#[command(group = ArgGroup::new("part").requires("into_live"))]
#[expect(clippy::struct_excessive_bools, reason = "each is a command-line flag")]
pub(crate) struct LiveArgs {
    /// Show how --prefix, --log or --znode differs from the backup, and restore only that part
    #[arg(long, requires = "part", conflicts_with_all = ["restart", "without_users", "counter_floor", "skip_clock_check"])]
    pub(crate) into_live: bool,
    /// Make the keys with this prefix equal to the backup, and create the missing logs with it
    #[arg(long, value_name = "P", group = "part", value_parser = word_parser())]
    prefix: Option<OsString>,
    /// Restore the log with exactly this name; may be repeated
    #[arg(long, value_name = "NAME", group = "part", value_parser = log_arg)]
    log: Vec<Bytes>,
    /// Restore the log under this name, and leave the one with its own name alone
    #[arg(long, value_name = "NAME", requires = "log", conflicts_with_all = ["prefix", "znode"], value_parser = log_arg)]
    new_name: Option<Bytes>,
    /// Create the missing znodes of this subtree
    #[arg(long, value_name = "PATH", group = "part", value_parser = path_arg)]
    znode: Option<String>,
    /// Only create missing keys and logs; do not overwrite or delete any
    #[arg(long, requires = "into_live")]
    only_missing: bool,
    /// Replace each existing log that differs and is named exactly; its newer messages are lost
    #[arg(long, requires = "into_live", conflicts_with_all = ["only_missing", "znode"])]
    replace_logs: bool,
    /// Overwrite and delete data although the backup is of another cluster
    #[arg(long, requires = "into_live")]
    other_cluster: bool,
    /// Do not ask for confirmation
    #[arg(long, requires = "into_live")]
    yes: bool,
}

/// What a restore into a running cluster reads, and the flags that all restores have.
pub(crate) struct Input<'a> {
    pub(crate) source: &'a Source,
    pub(crate) scratch: &'a Scratch,
    pub(crate) interrupts: &'a Interrupts,
    pub(crate) dry_run: bool,
    pub(crate) preflight: PreflightArgs,
    pub(crate) positions: PositionArgs,
}

/// The result of the comparison.
struct Compared {
    difference: Difference,
    logs: Option<Plan>,
    preflight: Preflight,
    /// The positions that the cluster must pass.
    positions: CopiedPositions,
}

impl LiveArgs {
    fn prefix(&self) -> Option<Bytes> {
        self.prefix.clone().map(bytes_of)
    }

    fn noun(&self) -> &'static str {
        if self.znode.is_some() { "znode" } else { "key" }
    }
}

pub(crate) fn run(
    args: &LiveArgs,
    input: &Input<'_>,
    connect: &ConnectArgs,
    format: Format,
) -> Result<Exit, Failure> {
    if args.new_name.is_some() && args.log.len() > 1 {
        return Err(Failure::usage("--new-name needs exactly one --log"));
    }
    let mut backup = Backup::open(input.source)?;
    note_omissions(backup.omissions());
    let mut compared = block_on(compare(args, input, connect, &mut backup))?;
    let header = backup.finish(input.preflight)?;
    let source_revision = header.revision;
    if check_cluster(args, input, connect, header.cluster, &compared.difference)? {
        // The cluster's counter has passed the positions that the cluster itself has assigned.
        compared.positions = CopiedPositions::default();
    } else {
        compared.positions.add_counter(header.token);
        compared.positions.add_revision(header.revision);
    }
    let (difference, noun) = (&compared.difference, args.noun());
    let listing = difference.show(format, input.dry_run)?;
    let mut applied = Applied::default();
    let result = block_on(check(args, input, connect, &compared)).and_then(|()| {
        if input.dry_run {
            return Ok(Vec::new());
        }
        if difference.writes() > 0 {
            confirm(args, difference, noun)?;
            input.interrupts.enter(Stage::WritingLive);
        }
        block_on(apply(args, input, connect, &compared, &mut applied))
    });
    let restored_logs = result.as_deref().unwrap_or_default();
    listing.finish(&json!({
        "source_revision": source_revision,
        "applied": applied.done + applied.logs,
        "conflicts": applied.conflicts,
        "restored_logs": restored_logs.iter().map(log_json).collect::<Value>(),
    }))?;
    for status in &result? {
        notice(&format!("note: {}", crate::logs::describe(status)));
    }
    if !applied.too_large.is_empty() {
        return Err(size_failure(&applied));
    }
    if applied.conflicts > 0 {
        return Err(conflict_failure(&applied, noun));
    }
    let skipped_logs: Vec<_> = compared.logs.iter().flat_map(Plan::skipped).collect();
    if !skipped_logs.is_empty() && !input.dry_run && !args.only_missing {
        return Err(existing_logs_failure(&applied, &skipped_logs));
    }
    if format == Format::Plain {
        let done = counts(applied.done, noun, applied.logs);
        let restored = format!("restored {done} from revision {source_revision}");
        let outcome = match (applied.done + applied.logs, difference.skipped()) {
            _ if input.dry_run && difference.writes() > 0 => {
                format!("would {}", difference.summary(noun))
            }
            (0, 0) => format!("nothing to restore from revision {source_revision}"),
            (_, 0) => restored,
            (_, skipped) => format!("{restored}, skipped {skipped}"),
        };
        Output::stdout().line(&outcome)?;
    }
    Ok(Exit::Done)
}

async fn compare(
    args: &LiveArgs,
    input: &Input<'_>,
    connect: &ConnectArgs,
    backup: &mut Backup<'_>,
) -> Result<Compared, Failure> {
    let mut recorder = Recorder::new(input.scratch)?;
    let mut preflight = Preflight::begin(input.preflight, connect).await?;
    let (excluded, mut positions) =
        (backup.omissions().excluded.clone(), CopiedPositions::default());
    let logs = if let Some(path) = &args.znode {
        tree::compare(connect, path.as_bytes(), backup, &mut recorder, &mut preflight).await?;
        None
    } else {
        let selection = match args.prefix() {
            Some(prefix) => Selection::Prefix(prefix),
            None => Selection::Names { names: args.log.clone(), new_name: args.new_name.clone() },
        };
        let mut logs = Collector::new(selection, &excluded, input.scratch)?;
        if let Some(prefix) = args.prefix() {
            let scope =
                keys::Scope { prefix, only_missing: args.only_missing, excluded: &excluded };
            positions =
                keys::compare(connect, &scope, backup, &mut logs, &mut recorder, &mut preflight)
                    .await?;
        } else {
            logs.read_all(backup)?;
        }
        let client = connect.cluster()?.client;
        Some(logs.compare(&client, args.replace_logs, &mut recorder, &mut preflight).await?)
    };
    Ok(Compared { difference: recorder.finish()?, logs, preflight, positions })
}

/// Fails if the cluster is known to reject a write of the restore. Changes nothing.
async fn check(
    args: &LiveArgs,
    input: &Input<'_>,
    connect: &ConnectArgs,
    compared: &Compared,
) -> Result<(), Failure> {
    let Compared { difference, logs, preflight, positions } = compared;
    let client = connect.cluster()?.client;
    if let Some(prefix) = args.prefix() {
        if difference.writes() > difference.log_writes() {
            require_write(&client, KeyRange::prefix(prefix.clone())).await?;
        }
        positions.check(&client, &prefix, input.positions).await?;
    }
    if let Some(logs) = logs {
        crate::logs::require_permission(&client, &logs.written()).await?;
    }
    preflight.check(&NodeFigures::read(&client).await?, false)
}

/// Warns if the backup is of another cluster, and fails if it would then destroy data unasked.
/// Returns whether the backup is of this cluster.
fn check_cluster(
    args: &LiveArgs,
    input: &Input<'_>,
    connect: &ConnectArgs,
    source: u128,
    difference: &Difference,
) -> Result<bool, Failure> {
    let response = block_on(async { Ok(connect.cluster()?.client.call(Request::Status).await?) })?;
    let Response::Status(status) = &response else { return Err(unexpected(&response)) };
    let target = status.cluster_id;
    if target == source || args.other_cluster {
        return Ok(target == source);
    }
    let message =
        format!("the backup is of cluster {source:032x}, but this is cluster {target:032x}");
    if input.dry_run || !difference.destroys_data() {
        notice(&format!("warning: {message}"));
        return Ok(false);
    }
    Err(Failure::usage(format!("{message}; nothing was changed")).hint(
        "check the endpoints; if this cluster is meant, for example because it was restored from \
         that one, pass --other-cluster",
    ))
}

fn confirm(args: &LiveArgs, difference: &Difference, noun: &str) -> Result<(), Failure> {
    if args.yes {
        return Ok(());
    }
    let summary = difference.summary(noun);
    if !io::stdin().is_terminal() {
        return Err(Failure::usage(format!("this would {summary}; nothing was changed"))
            .hint("confirm with --yes, or see the whole difference with --dry-run"));
    }
    let mut answer = String::new();
    write!(io::stderr(), "This will {summary}. Continue? [y/N] ")
        .and_then(|()| io::stdin().read_line(&mut answer))
        .map_err(|error| Failure::failed(format!("cannot ask for confirmation: {error}")))?;
    let agrees = matches!(answer.trim().to_lowercase().as_str(), "y" | "yes");
    agrees.then_some(()).ok_or_else(|| Failure::failed("not confirmed; nothing was changed"))
}

/// Writes the difference, and returns the status of the restored logs.
async fn apply(
    args: &LiveArgs,
    input: &Input<'_>,
    connect: &ConnectArgs,
    compared: &Compared,
    applied: &mut Applied,
) -> Result<Vec<LogStatus>, Failure> {
    let Compared { difference, logs, preflight, positions } = compared;
    let client = connect.cluster()?.client;
    let client = client.with_timeout(client.timeout().max(RETRY_TIMEOUT));
    if let Some(prefix) = args.prefix() {
        // Advance the positions even if nothing is written. The source may have trimmed all its
        // records, while its readers still remember their positions.
        positions.advance(&client, &prefix, input.positions).await?;
    }
    if difference.writes() == 0 {
        return Ok(Vec::new());
    }
    let written = async {
        let mut steps = difference.steps()?;
        let Some(logs) = logs else {
            let bulk = connect.target()?.bulk_client(client.timeout());
            return tree::apply(client.clone(), bulk, steps, applied).await.map(|()| Vec::new());
        };
        keys::apply(&client, &mut steps, applied).await?;
        logs.apply(&client, preflight, &mut steps, applied).await
    };
    written.await.map_err(|failure: Failure| {
        let (done, logs) = (applied.done + applied.logs, difference.log_writes());
        let all = counts(difference.writes() - logs, args.noun(), logs);
        ctl::steps::record(format!("the restore wrote {done} of {all}"));
        let hint = failure.hint.iter().map(String::as_str).chain([RETRY_HINT]).collect::<Vec<_>>();
        Failure::new(failure.exit, &failure.message).hint(hint.join("; "))
    })
}

fn log_json(status: &LogStatus) -> Value {
    json!({ "name": escaped(&status.name), "messages": status.messages })
}

/// Counts keys or znodes, and logs if there are any.
fn counts(count: u64, noun: &str, logs: u64) -> String {
    match logs {
        0 => counted(count, noun),
        _ => format!("{} and {}", counted(count, noun), counted(logs, "log")),
    }
}

fn existing_logs_failure(applied: &Applied, skipped: &[&Bytes]) -> Failure {
    let names: Vec<_> = skipped.iter().take(CONFLICTS_NAMED_MAX).map(|it| escaped(it)).collect();
    let message = format!(
        "restored {}, but skipped {} with other contents in the cluster, including `{}`",
        counts(applied.done, "key", applied.logs),
        counted(skipped.len(), "log"),
        names.join("`, `")
    );
    Failure::new(Exit::ConditionFalse, message).hint(
        "`--log NAME --new-name NEW` restores a log beside the existing one; `--log NAME \
         --replace-logs` replaces it, and discards its newer messages",
    )
}

fn size_failure(applied: &Applied) -> Failure {
    let names: Vec<_> = applied.too_large.iter().map(|name| escaped(name)).collect();
    let message = format!(
        "restored {}, but these exceed the cluster's size limit: `{}`",
        counts(applied.done, "key", applied.logs),
        names.join("`, `")
    );
    Failure::failed(message).hint("raise --value-bytes-max on all nodes, and run the command again")
}

fn conflict_failure(applied: &Applied, noun: &str) -> Failure {
    let names: Vec<_> = applied.first_conflicts.iter().map(|name| escaped(name)).collect();
    let message = format!(
        "restored {}, but left out {} that other clients changed after the comparison, \
         including `{}`",
        counts(applied.done, noun, applied.logs),
        applied.conflicts,
        names.join("`, `")
    );
    Failure::new(Exit::ConditionFalse, message).hint(RETRY_HINT)
}

fn log_arg(text: &str) -> Result<Bytes, &'static str> {
    let name = is_log_name(text.as_bytes()).then(|| Bytes::copy_from_slice(text.as_bytes()));
    name.ok_or("expected the name of a log")
}

fn path_arg(text: &str) -> Result<String, &'static str> {
    let path = znode::path::is_valid(text.as_bytes()).then(|| text.to_owned());
    path.ok_or("expected an absolute znode path without a trailing slash, such as /app/config")
}

//! `holdfast backup restore --into-live`: puts the keys and logs with a prefix, or a znode subtree,
//! back into a cluster that is in use.
//!
//! The command compares the backup with one revision of the cluster, and shows the difference. It
//! writes only after it has validated the whole backup and the user has agreed. Every write except
//! the replacement of a log is conditional, so it never overwrites a change that the user has not
//! seen. The writes are not atomic as a whole, but running the command again continues where it
//! stopped.

use std::ffi::OsString;
use std::io::{self, IsTerminal, Write};
use std::os::unix::ffi::{OsStrExt, OsStringExt};

use bytes::Bytes;
use clap::ArgGroup;
use ctl::connect::{ConnectArgs, block_on, escaped, unexpected, word_parser};
use ctl::outcome::{Exit, Failure};
use ctl::output::{Format, Output, notice};
use protocol::{Request, Response};
use serde_json::json;
use support::text::counted;

use self::difference::{Applied, Backup, CONFLICTS_NAMED_MAX, Difference, Recorder};
use self::logs::{Collector, Plan};
use crate::RETRY_TIMEOUT;
use crate::fold::Excluded;
use crate::interrupt::{Interrupts, Stage};
use crate::positions::CopiedPositions;
use crate::scratch::Scratch;
use crate::source::Source;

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
    /// Show how --prefix or --znode differs from the backup, and restore only that part
    #[arg(long, requires = "part", conflicts_with_all = ["restart", "without_users", "counter_floor", "skip_clock_check"])]
    pub(crate) into_live: bool,
    /// Make the keys with this prefix equal to the backup, and create the missing logs with it
    #[arg(long, value_name = "P", group = "part", value_parser = word_parser())]
    prefix: Option<OsString>,
    /// Create the missing znodes of this subtree
    #[arg(long, value_name = "PATH", group = "part", value_parser = path_arg)]
    znode: Option<String>,
    /// Only create missing keys and logs; do not overwrite or delete any
    #[arg(long, requires = "into_live")]
    only_missing: bool,
    /// Replace the existing logs that differ from the backup; their newer messages are lost
    #[arg(long, requires = "prefix", conflicts_with_all = ["only_missing", "znode"])]
    replace_logs: bool,
    /// Show the whole difference, and change nothing
    #[arg(long, requires = "into_live", conflicts_with = "yes")]
    dry_run: bool,
    /// Overwrite and delete data although the backup is of another cluster
    #[arg(long, requires = "into_live")]
    other_cluster: bool,
    /// Do not ask for confirmation
    #[arg(long, requires = "into_live")]
    yes: bool,
}

/// What a restore into a running cluster reads.
pub(crate) struct Input<'a> {
    pub(crate) source: &'a Source,
    /// The prefixes about which the backup says nothing.
    pub(crate) excluded: &'a Excluded,
    pub(crate) scratch: &'a Scratch,
    pub(crate) interrupts: &'a Interrupts,
}

pub(crate) fn run(
    args: &LiveArgs,
    input: &Input<'_>,
    connect: &ConnectArgs,
    format: Format,
) -> Result<Exit, Failure> {
    let mut backup = Backup::open(input.source)?;
    let mut recorder = Recorder::new(input.scratch)?;
    let (mut positions, logs) = block_on(async {
        match (&args.prefix, &args.znode) {
            (Some(prefix), _) => {
                let scope = keys::Scope {
                    prefix: prefix.clone().into_vec().into(),
                    only_missing: args.only_missing,
                    excluded: input.excluded,
                };
                let mut logs = Collector::new(scope.prefix.clone(), input.excluded, input.scratch)?;
                let positions =
                    keys::compare(connect, &scope, &mut backup, &mut logs, &mut recorder).await?;
                let client = connect.cluster()?.client;
                Ok((
                    positions,
                    Some(logs.compare(&client, args.replace_logs, &mut recorder).await?),
                ))
            }
            (None, Some(path)) => {
                tree::compare(connect, path.as_bytes(), &mut backup, &mut recorder).await?;
                Ok((CopiedPositions::default(), None))
            }
            (None, None) => unreachable!("clap requires one of the two flags"),
        }
    })?;
    let header = backup.finish()?;
    let source_revision = header.revision;
    let difference = recorder.finish()?;
    let is_own = check_cluster(args, connect, header.cluster, &difference)?;
    positions.add_counter(header.token);
    positions.add_revision(header.revision);
    // The cluster's counter has passed the positions that the cluster itself has assigned.
    let positions = if is_own { CopiedPositions::default() } else { positions };
    let noun = if args.znode.is_some() { "znode" } else { "key" };
    let listing = difference.show(format, args.dry_run)?;
    let mut applied = Applied::default();
    let mut result = Ok(());
    if !args.dry_run && difference.writes() > 0 {
        result = confirm(args, &difference, noun)
            .inspect(|()| input.interrupts.enter(Stage::WritingLive))
            .and_then(|()| {
                apply(args, connect, &difference, logs.as_ref(), positions, &mut applied, noun)
            });
    } else if let Some(prefix) = args.prefix.as_ref().filter(|_| !args.dry_run && !is_own) {
        // Advance the positions even though nothing was written. The source may have trimmed all
        // its records, while its readers still remember their positions.
        result = block_on(async {
            positions.advance(&connect.cluster()?.client, prefix.as_bytes()).await
        });
    }
    listing.finish(&json!({
        "source_revision": source_revision,
        "applied": applied.done + applied.logs,
        "conflicts": applied.conflicts,
    }))?;
    result?;
    if !applied.too_large.is_empty() {
        return Err(size_failure(&applied));
    }
    if applied.conflicts > 0 {
        return Err(conflict_failure(&applied, noun));
    }
    let skipped_logs: Vec<_> = logs.iter().flat_map(Plan::skipped).collect();
    if !skipped_logs.is_empty() && !args.dry_run && !args.only_missing {
        return Err(existing_logs_failure(&applied, &skipped_logs));
    }
    if format == Format::Plain {
        let done = counts(applied.done, noun, applied.logs);
        let restored = format!("restored {done} from revision {source_revision}");
        let outcome = match (applied.done + applied.logs, difference.skipped()) {
            _ if args.dry_run && difference.writes() > 0 => {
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

/// Warns if the backup is of another cluster, and fails if it would then destroy data unasked.
/// Returns whether the backup is of this cluster.
fn check_cluster(
    args: &LiveArgs,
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
    if args.dry_run || !difference.destroys_data() {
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

fn apply(
    args: &LiveArgs,
    connect: &ConnectArgs,
    difference: &Difference,
    logs: Option<&Plan>,
    positions: CopiedPositions,
    applied: &mut Applied,
    noun: &str,
) -> Result<(), Failure> {
    let result = block_on(async {
        let client = connect.cluster()?.client;
        let (logs, mut bytes_max) = (logs.filter(|logs| logs.writes()), 0);
        if let Some(logs) = logs {
            bytes_max = connect.target()?.bulk_client(client.timeout()).value_bytes_max().await?;
            logs.check(&client, bytes_max).await?;
        }
        let client = client.with_timeout(client.timeout().max(RETRY_TIMEOUT));
        if let Some(prefix) = &args.prefix {
            positions.advance(&client, prefix.as_bytes()).await?;
            let mut steps = difference.steps()?;
            keys::apply(&client, &mut steps, applied).await?;
            let Some(logs) = logs else { return Ok(()) };
            logs.apply(&client, bytes_max, &mut steps, applied).await
        } else {
            let bulk = connect.target()?.bulk_client(client.timeout());
            tree::apply(client, bulk, difference.steps()?, applied).await
        }
    });
    result.map_err(|failure| {
        let (done, logs) = (applied.done + applied.logs, difference.log_writes());
        let all = counts(difference.writes() - logs, noun, logs);
        let message = format!("the restore stopped after {done} of {all}: {}", failure.message);
        let hint = failure.hint.iter().map(String::as_str).chain([RETRY_HINT]).collect::<Vec<_>>();
        Failure::new(failure.exit, message).hint(hint.join("; "))
    })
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
    Failure::new(Exit::ConditionFalse, message)
        .hint("--replace-logs replaces such logs as a whole, and discards their newer messages")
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

fn path_arg(text: &str) -> Result<String, &'static str> {
    let path = znode::path::is_valid(text.as_bytes()).then(|| text.to_owned());
    path.ok_or("expected an absolute znode path without a trailing slash, such as /app/config")
}

//! `holdfast backup restore --into-live`: puts a key prefix or a znode subtree back into a cluster
//! that is in use.
//!
//! The command compares the backup with one revision of the cluster, and shows the difference. It
//! writes only after it has validated the whole backup and the user has agreed. Every write is
//! conditional, so it never overwrites a change that the user has not seen. The writes are not
//! atomic as a whole, but running the command again continues where it stopped.

use std::ffi::OsString;
use std::io::{self, IsTerminal, Write};
use std::os::unix::ffi::{OsStrExt, OsStringExt};

use clap::ArgGroup;
use ctl::connect::{ConnectArgs, block_on, escaped, unexpected, word_parser};
use ctl::outcome::{Exit, Failure};
use ctl::output::{Format, Output, notice};
use protocol::{Request, Response};
use serde_json::json;
use support::text::counted;

use self::difference::{Applied, Backup, Difference, Recorder};
use crate::RETRY_TIMEOUT;
use crate::fold::Excluded;
use crate::interrupt::{Interrupts, Stage};
use crate::positions::CopiedPositions;
use crate::scratch::Scratch;
use crate::source::Source;

mod difference;
mod keys;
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
    /// Make the keys with this prefix equal to the backup: create, overwrite and delete
    #[arg(long, value_name = "P", group = "part", value_parser = word_parser())]
    prefix: Option<OsString>,
    /// Create the missing znodes of this subtree
    #[arg(long, value_name = "PATH", group = "part", value_parser = path_arg)]
    znode: Option<String>,
    /// Only create missing keys; do not overwrite or delete any
    #[arg(long, requires = "into_live")]
    only_missing: bool,
    /// Show the whole difference, and change nothing
    #[arg(long, requires = "into_live", conflicts_with = "yes")]
    dry_run: bool,
    /// Overwrite and delete keys although the backup is of another cluster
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
    let positions = block_on(async {
        match (&args.prefix, &args.znode) {
            (Some(prefix), _) => {
                let scope = keys::Scope {
                    prefix: prefix.clone().into_vec().into(),
                    only_missing: args.only_missing,
                    excluded: input.excluded,
                };
                keys::compare(connect, &scope, &mut backup, &mut recorder).await
            }
            (None, Some(path)) => {
                tree::compare(connect, path.as_bytes(), &mut backup, &mut recorder).await?;
                Ok(CopiedPositions::default())
            }
            (None, None) => unreachable!("clap requires one of the two flags"),
        }
    })?;
    let header = backup.finish()?;
    let source_revision = header.revision;
    let difference = recorder.finish()?;
    let is_own = check_cluster(args, connect, header.cluster, &difference)?;
    // The cluster's counter has passed the positions that the cluster itself has assigned.
    let positions = if is_own { CopiedPositions::default() } else { positions };
    let noun = if args.znode.is_some() { "znode" } else { "key" };
    let listing = difference.show(format, args.dry_run)?;
    let mut applied = Applied::default();
    let mut result = Ok(());
    if !args.dry_run && difference.writes() > 0 {
        result = confirm(args, &difference, noun)
            .inspect(|()| input.interrupts.enter(Stage::WritingLive))
            .and_then(|()| apply(args, connect, &difference, positions, &mut applied, noun));
    }
    listing.finish(&json!({
        "source_revision": source_revision,
        "applied": applied.done,
        "conflicts": applied.conflicts,
    }))?;
    result?;
    if !applied.too_large.is_empty() {
        return Err(size_failure(&applied));
    }
    if applied.conflicts > 0 {
        return Err(conflict_failure(&applied, noun));
    }
    if format == Format::Plain {
        let restored =
            format!("restored {} from revision {source_revision}", counted(applied.done, noun));
        let outcome = match (applied.done, difference.skipped()) {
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
    positions: CopiedPositions,
    applied: &mut Applied,
    noun: &str,
) -> Result<(), Failure> {
    let result = block_on(async {
        let client = connect.cluster()?.client;
        let client = client.with_timeout(client.timeout().max(RETRY_TIMEOUT));
        if let Some(prefix) = &args.prefix {
            positions.advance(&client, prefix.as_bytes()).await?;
            keys::apply(&client, difference.steps()?, applied).await
        } else {
            let bulk = connect.target()?.bulk_client(client.timeout());
            tree::apply(client, bulk, difference.steps()?, applied).await
        }
    });
    result.map_err(|failure| {
        let (done, all) = (applied.done, counted(difference.writes(), noun));
        let message = format!("the restore stopped after {done} of {all}: {}", failure.message);
        let hint = failure.hint.iter().map(String::as_str).chain([RETRY_HINT]).collect::<Vec<_>>();
        Failure::new(failure.exit, message).hint(hint.join("; "))
    })
}

fn size_failure(applied: &Applied) -> Failure {
    let names: Vec<_> = applied.too_large.iter().map(|name| escaped(name)).collect();
    let message = format!(
        "restored {}, but these exceed the cluster's size limit: `{}`",
        counted(applied.done, "key"),
        names.join("`, `")
    );
    Failure::failed(message).hint("raise --value-bytes-max on all nodes, and run the command again")
}

fn conflict_failure(applied: &Applied, noun: &str) -> Failure {
    let names: Vec<_> = applied.first_conflicts.iter().map(|name| escaped(name)).collect();
    let message = format!(
        "restored {}, but left out {} that other clients changed after the comparison, \
         including `{}`",
        counted(applied.done, noun),
        applied.conflicts,
        names.join("`, `")
    );
    Failure::new(Exit::ConditionFalse, message).hint(RETRY_HINT)
}

fn path_arg(text: &str) -> Result<String, &'static str> {
    let path = znode::path::is_valid(text.as_bytes()).then(|| text.to_owned());
    path.ok_or("expected an absolute znode path without a trailing slash, such as /app/config")
}

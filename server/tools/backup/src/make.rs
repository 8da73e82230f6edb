//! `holdfast backup make`: turns one point of an archive into an ordinary backup.

use std::io;

use ctl::connect::escaped;
use ctl::outcome::{Exit, Failure};
use ctl::output::OutputArgs;
use objects::Location;

use crate::archive::{ClusterArgs, Folded};
use crate::point::PointArgs;
use crate::source::Place;
use crate::store::StoreArgs;
use crate::target::Target;
use crate::{note_omissions, print_saved};

const LONG_ABOUT: &str = "\
Make a backup file from an archive, at any restorable time or revision.

The command needs no cluster. It writes nothing before it has verified every object that it uses, \
and needs temporary space in TMPDIR for about twice the size of the backup. With --key-file, the \
new backup is encrypted too. The backup records the prefixes that the archive excludes.";

const AFTER_HELP: &str = "\
Examples:
  holdfast backup make s3://backups/prod latest.hfb
  holdfast backup make s3://backups/prod --at 2026-03-14T09:26:53Z before.hfb
  holdfast backup make /mnt/backups --revision 48211 - | zstd > before.zst";

/// Make a backup file from an archive, at any time or revision
#[derive(Debug, clap::Args)]
#[command(long_about = LONG_ABOUT, after_help = AFTER_HELP)]
pub(crate) struct Args {
    /// The archive that `holdfast backup follow` writes: a URL or a directory
    #[arg(value_name = "URL")]
    archive: Location,
    /// The backup to write: a file, a URL that ends in .hfb, or `-` for stdout
    #[arg(value_name = "FILE")]
    file: Place,
    #[command(flatten)]
    point: PointArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Overwrite an existing file
    #[arg(long)]
    force: bool,
    /// Accept a point in a gap of a log; a restore of the backup then omits that log
    #[arg(long)]
    accept_incomplete: bool,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    store: StoreArgs,
}

pub(crate) fn run(args: &Args) -> Result<Exit, Failure> {
    let mut archive = args.cluster.open(&args.store.open(&args.archive)?)?;
    let Folded { file, header, totals, reserved_keys, omissions, incomplete_logs, .. } =
        archive.fold_and_report(args.point.wanted())?;
    if let Some(log) = incomplete_logs.first().filter(|_| !args.accept_incomplete) {
        let (log, revision) = (escaped(log), header.revision);
        let message = format!("the archive lacks messages of log `{log}` at revision {revision}");
        return Err(Failure::failed(message)
            .hint("choose an earlier or a later point, or pass --accept-incomplete"));
    }
    // Create the target only now, so that interrupting the fold leaves no temporary file behind.
    let mut target = Target::create(&args.file, args.force, &args.store)?;
    let scratch_failure = |error| archive.workspace.scratch.failure(&error);
    target.reserve(file.bytes().map_err(scratch_failure)?)?;
    let mut backup = file.reader().map_err(scratch_failure)?;
    io::copy(&mut backup, &mut target).map_err(target.failure())?;
    let is_stream = !target.is_file();
    target.commit()?;
    note_omissions(&omissions);
    if is_stream {
        return Ok(Exit::Done);
    }
    print_saved(args.output.format, &header, &omissions, totals, reserved_keys)
}

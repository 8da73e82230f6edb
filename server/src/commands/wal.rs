//! `holdfast wal`: inspects the data directory of a stopped node without modifying it.

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use clap::Subcommand;
use ctl::outcome::{Exit, Failure};
use ctl::output::OutputArgs;
use engine::disk::offline::OfflineDisk;
use engine::keyring::Keyring;
use engine::{HoleFate, InspectLock, Inspection, LockWait, OpenError, SegmentKind};
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::Value;

use super::data_key::DataKeyArgs;
use super::lock_wait;

mod dump;
mod operations;
mod verify;

const LONG_ABOUT: &str = "\
Inspect the write-ahead log (WAL) and the checkpoints of a stopped node, and check them for \
corruption.

These commands do not modify the data directory. A node that starts in the meantime waits for \
them to finish.

Exit codes:
  0   intact (`sound`)
  1   torn tail: a crash interrupted the last writes. They were never acknowledged, and the node
      truncates them when it starts
  2   corrupt (`damaged`); the output gives the location
  64  invalid usage
  66  the directory is unreadable, its key is missing or wrong, or a running node has locked it";

const AFTER_HELP: &str = "\
Examples:
  holdfast wal verify /var/lib/holdfast            check for missing or corrupt data
  holdfast wal verify /var/lib/holdfast -o json
  holdfast wal dump /var/lib/holdfast              print log segments, then value segments
  holdfast wal dump --commands /var/lib/holdfast   also print the commands in each entry";

/// Inspect a stopped node's write-ahead log, and check it for corruption
#[derive(Debug, clap::Args)]
#[command(long_about = LONG_ABOUT, after_help = AFTER_HELP)]
pub(crate) struct Args {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Check the log and both checkpoints for corruption
    Verify(verify::Args),
    /// Print every readable checkpoint, segment, frame and record
    Dump(dump::Args),
}

/// The arguments that `wal verify` and `wal dump` share.
#[derive(Debug, clap::Args)]
struct CommonArgs {
    /// The data directory of a stopped node
    #[arg(value_name = "DIR")]
    dir: PathBuf,
    #[command(flatten)]
    key: DataKeyArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Runs `holdfast wal`.
pub(crate) fn run(args: Args) -> Result<Exit, Failure> {
    match args.action {
        Action::Verify(args) => verify::run(&args),
        Action::Dump(args) => dump::run(&args),
    }
}

/// The condition of a data directory. Scripts rely on the corresponding exit codes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    Intact,
    Torn,
    Damaged,
    Unreadable,
}

impl State {
    fn of(found: &Result<Inspection, OpenError>) -> State {
        match found {
            Ok(found) if !found.damaged.is_empty() || !found.rotten.is_empty() => State::Damaged,
            Ok(found)
                if found.recovered.report.holes.iter().any(|(_, fate)| is_unrepaired(*fate)) =>
            {
                State::Damaged
            }
            Ok(found) if found.recovered.report.lost_segment.is_some() => State::Damaged,
            Ok(found) if found.recovered.report.torn.is_some() => State::Torn,
            Ok(_) => State::Intact,
            Err(error) => State::of_error(error),
        }
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "every other open error indicates corruption"
    )]
    fn of_error(error: &OpenError) -> State {
        match error {
            OpenError::Io { .. }
            | OpenError::Key { .. }
            | OpenError::Locked { .. }
            | OpenError::MetaForeign { .. }
            | OpenError::Unreadable { .. }
            | OpenError::Unsteady { .. } => State::Unreadable,
            _ => State::Damaged,
        }
    }

    fn name(self) -> &'static str {
        match self {
            State::Intact => "sound",
            State::Torn => "torn tail",
            State::Damaged => "damaged",
            State::Unreadable => "unreadable",
        }
    }

    fn exit(self) -> Exit {
        match self {
            State::Intact => Exit::Done,
            State::Torn => Exit::Of(1),
            State::Damaged => Exit::Of(2),
            State::Unreadable => Exit::Of(66),
        }
    }
}

/// The name of a segment kind in JSON. Plain output prints it in upper case.
fn kind_name(kind: SegmentKind) -> &'static str {
    match kind {
        SegmentKind::Log => "log",
        SegmentKind::Values => "val",
    }
}

/// Whether a hole still needs repair. A hole is a corrupt stretch in the middle of the log. It
/// counts as repaired once the log contains later copies of its entries.
fn is_unrepaired(fate: HoleFate) -> bool {
    fate != HoleFate::Repaired
}

/// Returns the result of `wal verify` as JSON, for a debug bundle. Fails immediately if the
/// directory is locked.
pub(super) fn inspect(dir: &Path, key: &DataKeyArgs) -> Result<Value, Failure> {
    let inspected = InspectedDir::open_with(dir, key, &mut |_| ControlFlow::Break(()))?;
    let found = inspected.verify()?;
    Ok(verify::object(&found, State::of(&found)))
}

/// A data directory that is locked for inspection, so that no node can open it meanwhile.
struct InspectedDir<'a> {
    dir: &'a Path,
    keyring: Option<Arc<dyn Keyring>>,
    _lock: InspectLock,
}

impl<'a> InspectedDir<'a> {
    fn open(dir: &'a Path, key: &DataKeyArgs) -> Result<InspectedDir<'a>, Failure> {
        InspectedDir::open_with(dir, key, &mut lock_wait::print_wait)
    }

    fn open_with(
        dir: &'a Path,
        key: &DataKeyArgs,
        on_wait: &mut dyn FnMut(&LockWait<'_>) -> ControlFlow<()>,
    ) -> Result<InspectedDir<'a>, Failure> {
        if !dir.join("META").try_exists().map_err(|error| cannot_open(dir, &error))? {
            let message =
                format!("{} is not a holdfast data directory: it has no META file", dir.display());
            return Err(Failure::new(Exit::Of(66), message));
        }
        let keyring = key.keyring_for(dir);
        let keyring = keyring.map_err(|failure| Failure { exit: Exit::Of(66), ..failure })?;
        let lock = InspectLock::acquire_with(dir, on_wait).map_err(|error| unreadable(&error))?;
        Ok(InspectedDir { dir, keyring, _lock: lock })
    }

    /// Opens a read-only disk on the directory. `on_read` is called with the size of each read.
    fn disk(&self, on_read: impl FnMut(u64) + 'static) -> Result<OfflineDisk, Failure> {
        OfflineDisk::open(self.dir, on_read).map_err(|error| cannot_open(self.dir, &error))
    }

    /// Verifies the directory, with a progress bar on the terminal.
    fn verify(&self) -> Result<Result<Inspection, OpenError>, Failure> {
        let bar =
            ProgressBar::new(bytes_in(&self.dir.join("seg")) + bytes_in(&self.dir.join("ckpt")));
        let style = "{msg} {wide_bar} {bytes}/{total_bytes} {bytes_per_sec}";
        bar.set_style(ProgressStyle::with_template(style).expect("the template is well formed"));
        bar.set_message("reading");
        let shown = bar.clone();
        let disk = self.disk(move |bytes| shown.inc(bytes))?;
        let found = engine::verify_with(disk, self.dir, self.keyring.as_deref());
        bar.finish_and_clear();
        match found {
            Err(error) if State::of_error(&error) == State::Unreadable => Err(unreadable(&error)),
            found => Ok(found),
        }
    }
}

fn cannot_open(dir: &Path, error: &io::Error) -> Failure {
    Failure::new(Exit::Of(66), format!("cannot open {}: {error}", dir.display()))
}

fn unreadable(error: &OpenError) -> Failure {
    Failure::new(Exit::Of(66), error.to_string())
}

/// The total size of the files in a directory. Unreadable entries count as zero.
fn bytes_in(dir: &Path) -> u64 {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.metadata().ok()).map(|metadata| metadata.len()).sum()
}

//! `holdfast backup`: saves the keys, logs and znodes of a cluster, and verifies or restores them.
//!
//! A *backup* is one file with the state at one revision. An *archive* holds backups, called
//! *bases*, and the changes between them. Any revision of an archive is restored by *folding* a
//! base and its changes into an ordinary backup.
//!
//! The commands that import and export data reuse the [`Importer`], the [`Target`] file and the
//! [`Progress`] line.

use std::time::Duration;

use clap::Subcommand;
use ctl::connect::escaped;
use ctl::outcome::{Exit, Failure};
use ctl::output::{Format, Output, notice};
use serde_json::{Value, json};
use support::text::counted;

pub use self::counters::{CLOCK_HINT, CounterArgs};
pub use self::figures::NodeFigures;
use self::format::{Header, Omissions, Totals};
pub use self::format::{KeyRecord, LeaseRecord};
pub use self::import::{ImportScope, ImportTarget, Importer, Unfinished, znode_problem};
pub use self::interrupt::{Interrupts, with_restart_hint};
pub use self::logs::count_logs;
pub use self::plaintext::PlaintextArgs;
pub use self::positions::PositionArgs;
pub use self::preflight::KEY_MEMORY_BYTES;
pub use self::progress::Progress;
use self::source::Place;
pub use self::target::Target;

mod archive;
mod audit;
mod catalog;
mod cluster_clock;
mod counters;
mod deep;
mod figures;
mod fold;
mod follow;
mod format;
mod forming;
mod import;
mod interrupt;
mod keygen;
mod list;
mod live;
mod logs;
mod make;
mod offsets;
mod plaintext;
mod point;
mod positions;
mod preflight;
mod progress;
mod reserved;
mod restore;
mod save;
mod scratch;
mod source;
mod store;
mod stored;
mod target;
mod tree;
mod verify;

const LONG_ABOUT: &str = "\
Save, verify and restore backups.

A backup is a consistent copy of all keys and logs at one revision, taken while the cluster serves \
requests. A backup includes logs, users, roles, etcd leases with their keys, and the znode tree, \
but not sessions, locks, ephemeral keys or ephemeral znodes. For disaster recovery, restore it \
into an empty cluster.

An archive, which `follow` writes to an object store or a directory, holds backups and every \
change between them. It can be restored to any time or revision. A URL names one backup if it ends \
in .hfb, and otherwise an archive.

If FILE is `-`, `save` writes to stdout, and `verify` and `restore` read from stdin.";

const AFTER_HELP: &str = "\
Examples:
  holdfast backup save monday.hfb                    back up a running cluster
  holdfast backup verify monday.hfb                  check the file for corruption
  holdfast backup restore monday.hfb --endpoints new-1:7400
  holdfast backup save - | zstd | aws s3 cp - s3://backups/monday.zst
  aws s3 cp s3://backups/monday.zst - | zstd -d | holdfast backup restore -
  holdfast backup follow s3://backups/prod           back up continuously
  holdfast backup list s3://backups/prod             show what can be restored
  holdfast backup restore s3://backups/prod --at 2026-03-14T09:26:53Z

Exit codes: 1 if the backup is corrupt, 4 if the cluster to restore into is not empty.";

/// How long a backup or restore keeps retrying after a cluster failure, for example during a leader
/// election.
pub const RETRY_TIMEOUT: Duration = Duration::from_mins(1);

/// Save, verify and restore backups
#[derive(Debug, clap::Args)]
#[command(long_about = LONG_ABOUT, after_help = AFTER_HELP)]
pub struct Args {
    #[command(subcommand)]
    action: Box<Action>,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Save a consistent backup of all keys and logs to a file or an object store
    Save(save::Args),
    Follow(follow::Args),
    List(list::Args),
    Verify(verify::Args),
    Make(make::Args),
    Restore(restore::Args),
    /// Generate a key for encrypted backups
    Keygen(keygen::Args),
}

#[cfg(any(test, feature = "simulated"))]
pub use self::format::changes::fuzzing::changes_decode;
#[cfg(any(test, feature = "simulated"))]
pub use self::format::fuzzing::backup_decode;

/// Runs `holdfast backup`.
pub fn run(args: &Args) -> Result<Exit, Failure> {
    match &*args.action {
        Action::Save(args) => save::run(args),
        Action::Follow(args) => follow::run(args),
        Action::List(args) => list::run(args),
        Action::Verify(args) => verify::run(args),
        Action::Make(args) => make::run(args),
        Action::Restore(args) => restore::run(args),
        Action::Keygen(args) => keygen::run(args),
    }
}

/// The failure for flags that were given with a single backup.
fn needs_archive(flags: &str, place: &Place) -> Failure {
    Failure::usage(format!("{flags} need an archive, but {place} is a single backup"))
        .hint("pass the URL that `holdfast backup follow` writes to")
}

/// Reports a backup that has been written.
fn print_saved(
    format: Format,
    header: &Header,
    omissions: &Omissions,
    totals: Totals,
    reserved_keys: u64,
) -> Result<Exit, Failure> {
    let mut output = Output::stdout();
    match format {
        Format::Plain => {
            let counts = format_counts(totals, reserved_keys);
            output.line(&format!("saved {counts} at revision {}", header.revision))?
        }
        Format::Json => output.json(&summary_json(header, omissions, totals))?,
    };
    Ok(Exit::Done)
}

/// Tells the user what a backup omits.
fn note_omissions(omissions: &Omissions) {
    for omission in omissions.describe() {
        notice(&format!("note: {omission}"));
    }
}

/// Summarizes a backup as JSON.
fn summary_json(header: &Header, omissions: &Omissions, totals: Totals) -> Value {
    let excluded: Vec<_> = omissions.excluded.0.iter().map(|prefix| escaped(prefix)).collect();
    json!({
        "cluster": format!("{:032x}", header.cluster),
        "revision": header.revision,
        "fencing_token": header.token,
        "made_ms": header.created_ms,
        "keys": totals.keys - totals.log_keys,
        "logs": totals.logs,
        "bytes": totals.bytes,
        "leases": totals.leases,
        "znodes": totals.znodes,
        "partial": omissions.is_partial,
        "excluded": excluded,
    })
}

/// Formats a backup's key, log and znode counts for the user. `reserved_keys` counts the keys that
/// store users and roles. They are shown separately, because key listings omit them.
fn format_counts(totals: Totals, reserved_keys: u64) -> String {
    let mut text = counted(totals.keys - totals.log_keys - reserved_keys, "key");
    if reserved_keys > 0 {
        text = format!("{text} (plus {reserved_keys} for users, roles and quotas)");
    }
    if totals.logs > 0 {
        let separator = if totals.znodes == 0 { " and" } else { "," };
        text = format!("{text}{separator} {}", counted(totals.logs, "log"));
    }
    if totals.znodes == 0 {
        text
    } else {
        format!("{text} and {}", counted(totals.znodes, "znode"))
    }
}

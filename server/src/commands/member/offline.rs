//! `member rebuild` and `member force-vote`, which modify the data directory of a stopped node.

use std::fmt::Display;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use ctl::connect::{ConnectArgs, block_on};
use ctl::outcome::{Exit, Failure};
use ctl::output::OutputArgs;
use ctl::shell;
use engine::disk::offline::OfflineDisk;
use engine::disk::open::{Backend, open_disk};
use engine::{DirLock, InspectLock, Meta};
use raft::{LogId, LogIndex, RecoveryId};
use replica::membership::LocalMembership;
use serde_json::json;
use support::random::random;
use tokio::time::Instant;

use self::old_log::OldLog;
use super::owner::OwnerArgs;
use super::peer_check::{self, Verdict};
use super::report::Report;
use crate::commands::data_key::DataKeyArgs;
use crate::commands::lock_wait;

mod old_log;

const REBUILD_ABOUT: &str = "\
Reset a stopped node after corruption, so that it recovers from its peers.

The node keeps its identity and its membership, but restarts with an empty log and replicates all \
data from the leader.

The old log is moved to DIR/before-rebuild-1 (or -2, and so on), because it may hold the only \
intact copy of data that is corrupt on the peers without their knowledge. Delete it after the \
node has caught up and `holdfast status` reports no corruption. If the disk has no space for a \
second log, the command changes nothing: free disk space, or add --discard-old-log, which lets \
the node delete the old log.

The command first queries the nodes at --endpoints and their peers, and changes nothing unless one \
of them is known to have a complete, intact copy of the data.

The node cannot vote until it has caught up, because it has lost its record of earlier votes and \
acknowledged entries. A two-member cluster cannot elect a leader without both votes: in that case \
add --force, then run `holdfast member force-vote`.";

const FORCE_VOTE_ABOUT: &str = "\
Allow a stopped node to vote before it has recovered (can lose writes).

A node that was rebuilt or newly added normally cannot vote until it has caught up, because it \
may have lost earlier votes and acknowledged entries. This command lifts that restriction. A node \
with an empty log votes for other nodes, but never becomes the leader.

Use this as a last resort, when no leader can be elected without this node's vote. Acknowledged \
writes may be lost. Choose the node with the most complete log. Rebuild any absent member before it \
returns, because it may still have the lost writes.";

/// Flags of `member rebuild`.
#[derive(Debug, clap::Args)]
#[command(long_about = REBUILD_ABOUT)]
pub(super) struct RebuildArgs {
    /// The data directory of a stopped node
    #[arg(value_name = "DIR")]
    dir: PathBuf,
    /// Confirm that the node's data is to be discarded
    #[arg(long)]
    yes: bool,
    /// Skip the check that another node has an intact copy of the data
    #[arg(long)]
    force: bool,
    /// Delete the old log if there is no space to keep it; data that exists only in that log is
    /// then lost permanently
    #[arg(long)]
    discard_old_log: bool,
    #[command(flatten)]
    key: DataKeyArgs,
    #[command(flatten)]
    owner: OwnerArgs,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Flags of `member force-vote`.
#[derive(Debug, clap::Args)]
#[command(long_about = FORCE_VOTE_ABOUT)]
pub(super) struct ForceVoteArgs {
    /// The data directory of a stopped node
    #[arg(value_name = "DIR")]
    dir: PathBuf,
    #[command(flatten)]
    key: DataKeyArgs,
    #[command(flatten)]
    owner: OwnerArgs,
    #[command(flatten)]
    output: OutputArgs,
}

pub(super) fn rebuild(args: &RebuildArgs) -> Result<Exit, Failure> {
    let dir = args.dir.display();
    if !args.yes {
        return Err(Failure::failed(format!("this would discard all data in {dir}"))
            .hint("add --yes if the other members have a copy of the data"));
    }
    check_data_dir(&args.dir)?;
    args.key.keyring_for(&args.dir)?;
    args.owner.act_as_owner(&args.dir)?;
    let (meta, charter) = read_membership(&args.dir)?;
    if !args.force {
        require_intact_copy(args, meta.node, charter.founding.cluster_id().0)?;
    }
    let (log_id, doubt) =
        (u128::from_le_bytes(random_bytes()?), u64::from_le_bytes(random_bytes()?) | 1);
    let lock = lock(&args.dir)?;
    let kept = preserve(args)?;
    change(&args.dir, &lock, |meta, charter| {
        meta.log_id = log_id;
        (charter.doubt, charter.discarded) = (Some(RecoveryId(doubt)), None);
        // Record that this node joined a cluster that already had log entries. The node then never
        // leads with an empty log, even after `force-vote`.
        charter.admitted = charter.admitted.max(LogIndex(1));
    })?;
    let kept = kept.map(|kept| kept.display().to_string());
    let cleanup = kept.as_ref().map_or_else(String::new, |kept| {
        format!(
            "the old log was kept; after the node has caught up and `holdfast status` reports no \
             corruption, delete it: rm -r {}\n",
            shell::word(kept)
        )
    });
    let plain = cleanup
        + "start the node: it replicates all data from the leader, and can vote once it has caught up";
    Report { plain, json: json!({ "node": meta.node, "old_log": kept }) }.print(args.output)
}

/// Moves the node's old log to a backup directory, and returns that directory's path. Returns
/// `None` if there is no log. Also returns `None` if there is no space to keep the log and
/// `--discard-old-log` allows discarding it.
fn preserve(args: &RebuildArgs) -> Result<Option<PathBuf>, Failure> {
    let dir = args.dir.display();
    let failed = |error| Failure::failed(format!("cannot move the old log in {dir}: {error}"));
    let Some(old) = OldLog::of(&args.dir).map_err(failed)? else { return Ok(None) };
    if old.has_space_for_copy().map_err(failed)? {
        return old.preserve().map(Some).map_err(failed);
    }
    if args.discard_old_log {
        return Ok(None);
    }
    let mib = old.bytes >> 20;
    Err(Failure::failed(format!(
        "not enough disk space to keep the old log ({mib} MiB) and write a new one; {dir} \
         is unchanged"
    ))
    .hint(
        "free disk space, or copy the directory elsewhere and add --discard-old-log, which \
         deletes the old log",
    ))
}

/// Fails unless another node is known to have a complete, intact copy of the data.
fn require_intact_copy(args: &RebuildArgs, node: u64, cluster_id: u128) -> Result<(), Failure> {
    let until = Instant::now() + args.connect.timeout;
    let verdict = block_on(async {
        Ok(peer_check::check(&args.connect.cluster()?, node, cluster_id, until).await)
    })?;
    let (why, remedy) = match verdict {
        Verdict::Safe(_) => return Ok(()),
        Verdict::NoResponse => (
            "no other node of this cluster is reachable".to_owned(),
            "pass the addresses of the other members with --endpoints",
        ),
        Verdict::NoLeader => (
            "the other nodes have no leader".to_owned(),
            "start the other members, and wait until `holdfast status` shows a leader",
        ),
        Verdict::Corrupt(nodes) => {
            let nodes: Vec<String> = nodes.iter().map(ToString::to_string).collect();
            let why = format!("node {} reports corruption", nodes.join(", "));
            (why, "wait until `holdfast status` shows a caught-up node without corruption")
        }
    };
    let dir = args.dir.display();
    Err(Failure::failed(format!(
        "{why}, so node {node} may have the only intact copy of the data; {dir} is unchanged"
    ))
    .hint(format!("{remedy}; --force skips this check")))
}

pub(super) fn force_vote(args: &ForceVoteArgs) -> Result<Exit, Failure> {
    check_data_dir(&args.dir)?;
    args.key.keyring_for(&args.dir)?;
    args.owner.act_as_owner(&args.dir)?;
    let mut was_recovering = false;
    change(&args.dir, &lock(&args.dir)?, |_, charter| {
        // A node that has discarded its log refuses the candidates that lack its last entry.
        let last = charter.discarded.as_mut().map(|discarded| std::mem::take(&mut discarded.last));
        was_recovering = charter.doubt.take().is_some() || last > Some(LogId::default());
    })?;
    let done = if was_recovering {
        "start the node: it can now vote"
    } else {
        "nothing changed: the node can already vote"
    };
    Report { plain: done.to_owned(), json: json!({ "changed": was_recovering }) }.print(args.output)
}

/// Reads the data directory's `META` file and the membership record in it, without modifying the
/// directory.
fn read_membership(dir: &Path) -> Result<(Meta, LocalMembership), Failure> {
    let _lock = InspectLock::acquire_with(dir, &mut lock_wait::print_wait)
        .map_err(|error| Failure::failed(error.to_string()))?;
    let of_dir = |error: &dyn Display| Failure::failed(format!("{}: {error}", dir.display()));
    let disk = OfflineDisk::open(dir, |_| {}).map_err(|error| of_dir(&error))?;
    let meta = engine::read_meta(disk, dir);
    let meta = meta.map_err(|error| Failure::failed(error.to_string()))?;
    let charter = LocalMembership::decode(&meta.application).map_err(|error| of_dir(&error))?;
    Ok((meta, charter))
}

pub(super) fn check_data_dir(dir: &Path) -> Result<(), Failure> {
    let shown = dir.display();
    match dir.join("META").try_exists() {
        Ok(true) => Ok(()),
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            Err(Failure::failed(format!("cannot open {shown}: {error}"))
                .hint("run the command as the owner of the directory, or as root"))
        }
        Ok(false) | Err(_) => Err(Failure::failed(format!(
            "{shown} is not a holdfast data directory: it has no META file"
        ))),
    }
}

fn lock(dir: &Path) -> Result<DirLock, Failure> {
    DirLock::acquire_with(dir, &mut lock_wait::print_wait)
        .map_err(|error| Failure::failed(error.to_string()))
}

/// Atomically updates the data directory's `META` file and the membership record in it.
fn change(
    dir: &Path,
    _lock: &DirLock,
    change: impl FnOnce(&mut Meta, &mut LocalMembership),
) -> Result<(), Failure> {
    let failed = |error: &dyn Display| Failure::failed(error.to_string());
    let (disk, _) = open_disk(dir, Backend::Syscall).map_err(|error| failed(&error))?;
    let mut member = Ok(());
    let changed =
        engine::change_meta(disk, dir, |meta| match LocalMembership::decode(&meta.application) {
            Ok(mut charter) => {
                change(meta, &mut charter);
                meta.application = charter.encode();
            }
            Err(error) => member = Err(Failure::failed(format!("{}: {error}", dir.display()))),
        });
    changed.map_err(|error| failed(&error))?;
    member
}

fn random_bytes<const N: usize>() -> Result<[u8; N], Failure> {
    random().map_err(|error| Failure::failed(error.to_string()))
}

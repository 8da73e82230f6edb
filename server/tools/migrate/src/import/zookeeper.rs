//! `holdfast import zookeeper`: checks the source and the target, and then copies the znode tree.
//!
//! ZooKeeper cannot read a tree at one zxid. The import walks the tree once, and then follows a
//! recursive watch. That watch misses changes of ACLs, so the switch walks the metadata once more.
//! The import ends if neither that walk nor the watch has found a client's write.
//!
//! Before release 3.6, ZooKeeper has no recursive watch, and the import repeats its walk instead.
//! It ends after a walk that finds no write: each znode was then unchanged between its last two
//! reads, so the copy is the tree as it was between those two walks.

use backup::{ImportScope, ImportTarget, Importer, Interrupts, PositionArgs, with_restart_hint};
use ctl::connect::{ConnectArgs, block_on, escaped};
use ctl::outcome::{Exit, Failure};
use ctl::output::{Format, Output, OutputArgs, notice};
use ctl::timing::{LOCAL_POLL_INTERVAL, OUTAGE_PAUSE};
use serde_json::json;
use support::text::counted;
use tokio::time::{Instant, sleep, sleep_until};

use self::mirror::{Depth, Mirror};
use self::quotas::Quotas;
use self::walk::{Survey, Walk};
use super::limits::Limits;
use super::revisions::{RevisionArgs, Rule, Start};
use super::target::check_target;
use crate::timing::{FOLLOW_INTERVAL, QUIET_PERIOD};
use crate::zookeeper_client::{ZooKeeperArgs, ZooKeeperClient};

mod mirror;
mod needs;
mod quotas;
mod walk;

/// How far the cluster's revision starts above ZooKeeper's zxid under [`Rule::Source`]. A client
/// can see later zxids than the import, because sessions and leader elections also use them. The
/// gap is 256 epochs.
const ZXID_GAP: u64 = 1 << 40;
/// The number of walks with changes after which `--once` gives up.
const ONCE_WALKS_MAX: u32 = 3;

const LONG_ABOUT: &str = "\
Copies the znode tree of a live ZooKeeper ensemble into an empty cluster. Znodes keep their data, \
ACLs, zxids, times, versions and sequence counters, and the revision continues above ZooKeeper's \
zxid. Anything that does not fit is listed before anything is copied, and so is each setting of the \
cluster that would hinder the clients.

The command copies the tree, and then follows its changes. To switch, stop the clients that write \
to ZooKeeper, then press Ctrl-C or send SIGUSR1. The command follows until ZooKeeper has had no \
writes for 3 s, compares the metadata of both trees and exits. Start the clients on holdfast after that.

Hard quotas move, but sessions, ephemeral znodes and soft quotas do not. Containers and TTL \
znodes become persistent, because ZooKeeper does not reveal these modes to a client. If ACLs \
restrict reading, authenticate as ZooKeeper's superuser.

The cluster serves no data until the command has succeeded. After an interruption, run it again \
with --restart.";

const AFTER_HELP: &str = "\
Examples:
  holdfast import zookeeper --from zk-1:2181 --dry-run
  holdfast import zookeeper --from zk-1:2181,zk-2:2181,zk-3:2181
  holdfast import zookeeper --from zk-1:2181 --from-user super --once

Exit codes: 1 if something does not fit, 4 if the cluster is not empty.";

#[derive(Debug, clap::Args)]
#[command(long_about = LONG_ABOUT, after_help = AFTER_HELP)]
#[expect(clippy::struct_excessive_bools, reason = "each one is an independent flag")]
pub(super) struct Args {
    #[command(flatten)]
    zookeeper: ZooKeeperArgs,
    /// Finish without waiting for a signal, and fail if the tree keeps changing
    #[arg(long)]
    once: bool,
    /// Check the source and the target, but copy nothing
    #[arg(long)]
    dry_run: bool,
    /// Delete all znodes of an unfinished import, and start again
    #[arg(long)]
    restart: bool,
    /// Omit the znodes and hard quotas that do not fit, and their descendants, instead of failing
    #[arg(long)]
    skip_incompatible: bool,
    #[command(flatten)]
    revisions: RevisionArgs,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

pub(super) fn run(args: &Args) -> Result<Exit, Failure> {
    args.zookeeper.hide_password()?;
    let mut source = ZooKeeperClient::new(&args.zookeeper, args.connect.timeout)?;
    args.connect.target()?;
    let interrupts = Interrupts::catch()?;
    block_on(async {
        let imported = import(args, &mut source, &interrupts).await;
        source.close().await;
        imported.map(|()| Exit::Done)
    })
}

async fn import(
    args: &Args,
    source: &mut ZooKeeperClient,
    interrupts: &Interrupts,
) -> Result<(), Failure> {
    let mut target = ImportTarget::connect(&args.connect).await?;
    let is_restart = check_tree_target(&mut target, args.restart).await?;
    let survey = Walk::survey(source, target.value_bytes_max()).await?;
    survey.report_problems();
    survey.require_fit(args.skip_incompatible)?;
    let quotas = Quotas::read(source).await?;
    quotas.require_complete(args.skip_incompatible)?;
    let limits = Limits::read(&args.connect).await?;
    let is_authenticated = !target.reserved_keys().await?.administrators().is_empty();
    let warn = |last: &Survey| {
        let of_acls = survey.acls.warnings(&limits, is_authenticated);
        for warning in last.sizes.warnings(&limits).into_iter().chain(of_acls) {
            notice(&format!("warning: {warning}"));
        }
    };
    warn(&survey);
    let start = args.revisions.start(Rule::clock_if_above(source.zxid()), source.zxid())?;
    if args.dry_run {
        return report(&survey, &quotas, source.zxid(), None, args.output.format);
    }
    if !args.once {
        interrupts.allow_switch();
    }
    // Each znode is written with its ACL, so a part of the tree is no more open than the whole.
    let (scope, target) = (ImportScope::Tree, target.for_open_data(true));
    let importer = if is_restart {
        target.restart(scope, interrupts).await?
    } else {
        target.begin(scope, interrupts).await?
    };
    let (last, quotas, revision) =
        copy(args, source, importer, start, interrupts).await.map_err(with_restart_hint)?;
    // A znode may have grown or stopped fitting since the first survey.
    last.report_problems();
    warn(&last);
    report(&last, &quotas, source.zxid(), Some(revision), args.output.format)
}

/// Fails unless the cluster is empty, or holds an unfinished import of znodes and `may_restart` is
/// set. Returns whether the cluster holds an unfinished import.
async fn check_tree_target(target: &mut ImportTarget, may_restart: bool) -> Result<bool, Failure> {
    let refuse = |message| Err(Failure::new(Exit::ConditionFalse, message));
    if check_target(target, may_restart, "znodes").await? {
        // Keys and logs come from an etcd import or a restore, which this command cannot complete.
        if let logs @ 1.. = target.count_logs().await? {
            let logs = counted(logs, "log");
            return refuse(format!("the cluster holds {logs}, which a restart would delete"));
        }
        return match target.count_keys().await? {
            0 => Ok(true),
            keys => refuse(format!(
                "the cluster holds {}, which a restart would delete",
                counted(keys, "key")
            )),
        };
    }
    match target.count_znodes().await? {
        0 => Ok(false),
        znodes => refuse(format!(
            "the cluster holds {}; data can be imported only into an empty cluster",
            counted(znodes, "znode")
        )),
    }
}

/// Copies the tree and follows it until the switchover. Returns the survey of the last walk, the
/// quotas, and the cluster's revision.
async fn copy(
    args: &Args,
    source: &mut ZooKeeperClient,
    mut importer: Importer,
    start: Start,
    interrupts: &Interrupts,
) -> Result<(Survey, Quotas, u64), Failure> {
    let is_switching = || args.once || interrupts.is_switching();
    importer.clear_tree().await?;
    start.apply(&mut importer).await?;
    let gap = if start.rule == Rule::Source { ZXID_GAP } else { 0 };
    importer.advance(source.zxid().saturating_add(gap)).await?;
    importer.flush().await?;
    let mut mirror = Mirror::new(source, &mut importer, args.skip_incompatible);
    let mut started = Instant::now();
    let znodes = counted(mirror.walk().await?.znodes, "znode");
    mirror.compare_target(Depth::Contents).await?;
    // Catch up with the writes during the copy, before the operator stops the clients.
    mirror.refresh().await?;
    if !is_switching() {
        notice(&format!(
            "copied {znodes}, and following changes; to switch, stop the clients that write to \
             ZooKeeper, then press Ctrl-C or send SIGUSR1"
        ));
    }
    loop {
        // Without a watch, pause for as long as the last walk took, which halves ZooKeeper's load.
        let pause =
            if mirror.can_watch() { FOLLOW_INTERVAL } else { started.elapsed().max(OUTAGE_PAUSE) };
        let resume = Instant::now() + pause;
        while Instant::now() < resume && !is_switching() {
            sleep(LOCAL_POLL_INTERVAL).await;
        }
        if is_switching() {
            break;
        }
        started = Instant::now();
        if !mirror.refresh().await? {
            mirror.walk().await?;
        }
    }
    let survey = wait_until_quiet(&mut mirror, args.once).await?;
    drop(mirror);
    importer.advance(source.zxid().saturating_add(gap)).await?;
    let quotas = Quotas::read(source).await?;
    quotas.require_complete(args.skip_incompatible)?;
    importer.set_quotas(&quotas.hard).await?;
    Ok((survey, quotas, importer.finish(&[], PositionArgs::default()).await?))
}

/// Follows the source until it has had no writes for [`QUIET_PERIOD`], nor during a walk.
async fn wait_until_quiet(mirror: &mut Mirror<'_>, is_once: bool) -> Result<Survey, Failure> {
    let (mut walks, mut has_lost_watch) = (0, false);
    mirror.refresh().await?;
    loop {
        // With a watch, the walk and the comparison overlap the quiet period. The session is idle
        // during a comparison, so a watch that was lost once may be lost in every pass.
        let is_watched = mirror.can_watch() && !has_lost_watch;
        if !is_watched {
            sleep_until(mirror.written_at() + QUIET_PERIOD).await;
        }
        mirror.take_change();
        let started = Instant::now();
        let survey = mirror.walk().await?;
        mirror.compare_target(Depth::Metadata).await?;
        sleep_until(mirror.written_at() + QUIET_PERIOD).await;
        let is_complete = !is_watched || mirror.refresh().await?;
        let message = match mirror.take_change() {
            None if is_complete => return Ok(survey),
            None => "the connection to ZooKeeper was lost during the last check".to_owned(),
            Some(path) => {
                format!("ZooKeeper's tree is still changing, for example `{}`", escaped(&path))
            }
        };
        walks += 1;
        has_lost_watch |= !is_complete;
        if is_once && walks == ONCE_WALKS_MAX {
            return Err(Failure::failed(message).hint("stop the clients that write to ZooKeeper"));
        }
        notice(&message);
        // Only two walks that are this far apart show that no client is still changing ACLs.
        sleep_until(started + QUIET_PERIOD).await;
    }
}

/// Reports the result of an import, or of a dry run if there is no `revision`.
fn report(
    survey: &Survey,
    quotas: &Quotas,
    zxid: u64,
    revision: Option<u64>,
    format: Format,
) -> Result<(), Failure> {
    survey.report_omissions();
    quotas.report();
    let (znodes, mut output) = (counted(survey.znodes, "znode"), Output::stdout());
    match (format, revision) {
        (Format::Plain, None) => {
            output.line(&format!("{znodes} at zxid {zxid:#x} can be imported"))?
        }
        (Format::Plain, Some(revision)) => output.line(&format!(
            "imported {znodes} from zxid {zxid:#x}, and both trees are equal; the cluster \
             is at revision {revision}"
        ))?,
        (Format::Json, _) => output.json(&json!({
            "source_zxid": zxid,
            "revision": revision,
            "znodes": survey.znodes,
            "ephemeral_znodes": survey.ephemerals,
            "skipped_znodes": survey.misfits,
            "quotas": quotas.hard.len(),
        }))?,
    };
    Ok(())
}

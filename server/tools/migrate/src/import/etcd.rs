//! `holdfast import etcd`: checks the source and the target, and then copies keys, leases and users.

use std::path::PathBuf;

use backup::{
    ImportScope, ImportTarget, Importer, Interrupts, LeaseRecord, PositionArgs, Unfinished,
    with_restart_hint,
};
use clap::ArgGroup;
use ctl::connect::{ConnectArgs, block_on};
use ctl::outcome::{Exit, Failure};
use ctl::output::{Format, Output, OutputArgs, notice};
use serde_json::json;
use support::text::counted;

use super::file::SnapshotFile;
use super::limits::Limits;
use super::live::LiveCluster;
use super::revisions::{RevisionArgs, Rule};
use super::screen::Screen;
use super::target::check_target;
use super::users::Users;
use crate::etcd_client::{EtcdArgs, EtcdClient};

const LONG_ABOUT: &str = "\
Copies an etcd snapshot file or a live etcd cluster into an empty cluster. Keys keep their create \
revision, mod revision, version and lease, and the revision continues above that of etcd. Older \
revisions are not copied. Anything that does not fit is listed before anything is copied, and so is \
each limit of the cluster that would hinder the clients.

With --from, the command copies the cluster at one revision, and then follows its changes and \
shows the lag. To switch, stop the clients of etcd, then press Ctrl-C or send SIGUSR1. The command \
follows until etcd has had no writes for 3 s, compares all keys, starts the leases and exits. \
Start the clients on holdfast after that.

A snapshot file includes users and roles. A live cluster does not reveal password hashes, so pass \
a snapshot with --users-from. If etcd requires authentication, the command fails unless it has \
that flag or --without-users, or this cluster has an administrator.

The cluster serves no data until the command has succeeded. After an interruption, run it again \
with --restart.";

const AFTER_HELP: &str = "\
Examples:
  holdfast import etcd snapshot.db
  holdfast import etcd --from http://etcd-1:2379 --dry-run
  holdfast import etcd --from https://etcd-1:2379 --from-cacert ca.crt \\
      --from-cert client.crt --from-key client.key

Exit codes: 1 if something does not fit or the file is corrupt, 4 if the cluster is not empty.";

#[derive(Debug, clap::Args)]
#[command(long_about = LONG_ABOUT, after_help = AFTER_HELP)]
#[command(group = ArgGroup::new("source").required(true).args(["file", "from"]))]
#[expect(clippy::struct_excessive_bools, reason = "each one is an independent flag")]
pub(super) struct Args {
    /// The snapshot file, from `etcdctl snapshot save` or `holdfast export etcd`
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    #[command(flatten)]
    etcd: EtcdArgs,
    /// Copy the live cluster at one revision and exit, without following its changes
    #[arg(long, conflicts_with = "file")]
    once: bool,
    /// Take the users and roles of the live cluster from this snapshot file
    #[arg(long, value_name = "FILE", conflicts_with_all = ["file", "without_users"])]
    users_from: Option<PathBuf>,
    /// Accept --users-from although etcd cannot confirm that its users are unchanged, as in etcd 3.4
    #[arg(long, requires = "users_from")]
    skip_users_check: bool,
    /// Do not import users and roles, even if the data is then open to every client
    #[arg(long)]
    without_users: bool,
    /// Check the source and the target, but copy nothing
    #[arg(long)]
    dry_run: bool,
    /// Delete all keys, logs and leases of an unfinished import, and start again
    #[arg(long)]
    restart: bool,
    /// Omit the keys that do not fit, instead of failing
    #[arg(long)]
    skip_incompatible: bool,
    /// Accept a file without a valid digest, such as member/snap/db of a stopped etcd
    #[arg(long)]
    skip_hash_check: bool,
    #[command(flatten)]
    revisions: RevisionArgs,
    #[command(flatten)]
    positions: PositionArgs,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

enum Source {
    File(SnapshotFile),
    Live(LiveCluster),
}

/// The result of a finished import.
struct Summary {
    source_revision: u64,
    revision: u64,
    keys: u64,
    leases: usize,
    skipped_keys: usize,
}

pub(super) fn run(args: &Args) -> Result<Exit, Failure> {
    args.etcd.hide_password()?;
    let open = |path: &PathBuf| SnapshotFile::open(path, args.skip_hash_check);
    let (mut source, auth_store) = if let Some(path) = &args.file {
        let mut file = open(path)?;
        let auth_store = (!args.without_users).then(|| file.auth_store()).transpose()?;
        (Source::File(file), auth_store)
    } else {
        let auth_store =
            args.users_from.as_ref().map(|path| open(path)?.auth_store()).transpose()?;
        let client = EtcdClient::new(&args.etcd, args.connect.timeout)?;
        (Source::Live(LiveCluster::new(client)), auth_store)
    };
    args.connect.target()?;
    let interrupts = &Interrupts::catch()?;
    block_on(async {
        let mut target = ImportTarget::connect(&args.connect).await?;
        require_complete_tree(&target).await?;
        let is_restart = check_target(&mut target, args.restart, "keys, logs and leases").await?;
        let existing = target.reserved_keys().await?;
        let value_bytes_max = target.value_bytes_max();
        let users = Users::new(auth_store.unwrap_or_default(), &existing, value_bytes_max);
        let limits = Limits::read(&args.connect).await?;
        let screen = || Screen::new(value_bytes_max, args.skip_incompatible, limits.clone());
        let revision = check_source(&mut source, screen().measuring(), &users).await?;
        let mut is_open = !users.enables_authentication();
        if let Source::Live(cluster) = &mut source
            && check_live_users(args, cluster, &users, &target).await?
        {
            notice("note: the users of this cluster apply; --users-from imports those of etcd");
            is_open = false;
        }
        let is_followed = args.file.is_none() && !args.once;
        let default = if is_followed { Rule::for_followed_etcd(revision) } else { Rule::Clock };
        let start = args.revisions.start(default, revision)?;
        if args.dry_run {
            return report_dry_run(revision, args.output.format);
        }
        let (scope, target) = (ImportScope::Keys, target.for_open_data(is_open));
        let mut importer = if is_restart {
            target.restart(scope, interrupts).await?
        } else {
            target.begin(scope, interrupts).await?
        };
        start.apply(&mut importer).await.map_err(with_restart_hint)?;
        let summary = copy(args, source, importer, screen(), &users, interrupts)
            .await
            .map_err(with_restart_hint)?;
        report(&summary, &users, args.output.format)
    })
}

/// Fails if an unfinished import has written znodes. A restart would mark that import as finished
/// without completing the tree.
async fn require_complete_tree(target: &ImportTarget) -> Result<(), Failure> {
    if target.unfinished().await?.is_some_and(Unfinished::has_tree)
        && let znodes @ 1.. = target.count_znodes().await?
    {
        let message = format!(
            "the cluster holds {} of an import or a restore that is running or was interrupted, \
             and `import etcd` cannot complete the tree",
            counted(znodes, "znode")
        );
        return Err(Failure::new(Exit::ConditionFalse, message).hint(
            "repeat the interrupted command: `holdfast import zookeeper --restart` or `holdfast \
             backup restore --restart`",
        ));
    }
    Ok(())
}

/// Reads the whole source, and lists everything that the target cluster cannot store. Returns the
/// source's revision.
async fn check_source(
    source: &mut Source,
    mut screen: Screen,
    users: &Users,
) -> Result<u64, Failure> {
    let revision = match source {
        Source::File(file) => file.check(&mut screen)?,
        Source::Live(cluster) => cluster.check(&mut screen).await?,
    };
    for problem in screen.problems().chain(users.problems().iter().cloned()) {
        notice(&format!("does not fit: {problem}"));
    }
    screen.require_fit()?;
    users.require_fit()?;
    warn_of_limits(&screen);
    Ok(revision)
}

/// Fails if the import would make the data of a live etcd more open, or import outdated users.
/// Returns whether it relies on the users of `target` instead of those of etcd.
async fn check_live_users(
    args: &Args,
    cluster: &mut LiveCluster,
    users: &Users,
    target: &ImportTarget,
) -> Result<bool, Failure> {
    if args.users_from.is_some() {
        return cluster.check_users(users, args.skip_users_check).await.map(|()| false);
    }
    if args.without_users {
        return Ok(false);
    }
    let Some(reason) = cluster.protection(args.etcd.has_credentials()).await else {
        return Ok(false);
    };
    if target.requires_authentication().await? {
        return Ok(true);
    }
    let message = format!("{reason}, but this cluster would serve the data to every client");
    Err(Failure::usage(message).hint(
        "import etcd's users with --users-from SNAPSHOT, or first add an administrator with \
         `holdfast user add NAME --role admin`; --without-users accepts an open cluster",
    ))
}

async fn copy(
    args: &Args,
    source: Source,
    mut importer: Importer,
    mut screen: Screen,
    users: &Users,
    interrupts: &Interrupts,
) -> Result<Summary, Failure> {
    let mut cluster = match source {
        Source::File(mut file) => {
            let revision = file.copy(&mut screen, &mut importer).await?;
            return finish(args, importer, revision, file.leases()?, &screen, users).await;
        }
        Source::Live(cluster) => cluster,
    };
    cluster.copy(&mut screen, &mut importer).await?;
    let leases = if args.once {
        cluster.finish_once(&screen, &mut importer).await?
    } else {
        interrupts.allow_switch();
        cluster.follow_and_finish(&mut screen, &mut importer, interrupts).await?
    };
    // etcd's users may have changed since the first check.
    check_live_users(args, &mut cluster, users, importer.target()).await?;
    // A key may have grown since the first check.
    warn_of_limits(&screen);
    finish(args, importer, cluster.revision(), leases, &screen, users).await
}

/// Starts the leases, writes the users and roles, and marks the import as finished.
async fn finish(
    args: &Args,
    mut importer: Importer,
    source_revision: u64,
    leases: Vec<LeaseRecord>,
    screen: &Screen,
    users: &Users,
) -> Result<Summary, Failure> {
    screen.require_fit()?;
    let (lease_count, skipped_keys) = (leases.len(), screen.rejected_keys());
    importer.advance(source_revision).await?;
    importer.grant_leases(leases).await?;
    let keys = importer.target().count_keys().await?;
    let revision = importer.finish(users.records(), args.positions).await?;
    Ok(Summary { source_revision, revision, keys, leases: lease_count, skipped_keys })
}

fn warn_of_limits(screen: &Screen) {
    for warning in screen.warnings() {
        notice(&format!("warning: {warning}"));
    }
}

fn report_dry_run(revision: u64, format: Format) -> Result<Exit, Failure> {
    let mut output = Output::stdout();
    match format {
        Format::Plain => output.line(&format!("revision {revision} of etcd can be imported"))?,
        Format::Json => output.json(&json!({ "source_revision": revision }))?,
    };
    Ok(Exit::Done)
}

fn report(summary: &Summary, users: &Users, format: Format) -> Result<Exit, Failure> {
    let Summary { source_revision, revision, keys, leases, skipped_keys } = summary;
    if *skipped_keys > 0 {
        notice(&format!("warning: omitted {} that did not fit", counted(*skipped_keys, "key")));
    }
    if users.enables_authentication() {
        notice(
            "note: the cluster now requires authentication, with the users and passwords of etcd",
        );
    }
    let (mut output, (users, roles)) = (Output::stdout(), users.counts());
    match format {
        Format::Plain => output.line(&format!(
            "imported {}, {}, {} and {} from revision {source_revision}; the cluster is at revision \
             {revision}", counted(*keys, "key"), counted(*leases, "lease"), counted(users, "user"), counted(roles, "role")
        ))?,
        Format::Json => output.json(&json!({
            "source_revision": source_revision,
            "revision": revision,
            "keys": keys,
            "leases": leases,
            "users": users,
            "roles": roles,
            "skipped_keys": skipped_keys,
        }))?,
    };
    Ok(Exit::Done)
}

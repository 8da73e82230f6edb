//! Cuts the power under real nodes, on a real file system whose disk has a volatile cache.
//!
//! Each round writes, cuts the power of all disks, mounts what is left, restarts the nodes and reads
//! every acknowledged write back. A disk without power fails all I/O, so the nodes must stop by
//! themselves. They are not killed first, and an acknowledgement counts even if it follows the cut.
//!
//! The seed selects the values and the losses. Timing decides which writes a cut interrupts, but
//! not the verdict: a correct node passes with any timing. If the seed is a multiple of 3, the data
//! directories are encrypted, and every start after a cut rotates the key.
//!
//! With `--return-files`, the cuts interrupt the [return of log files](returns).

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::{Parser, ValueEnum};
use kit::Capability;
use kit::cluster::{Cluster, Layout, Site};
use kit::disk::{Disk, FileSystem, Loss};
use kit::tool::tool;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::sleep;

use self::ledger::Ledger;
use self::messages::Messages;
use self::returns::Returns;
use crate::cluster::{Observe, WAIT_TIMEOUT, poll_for};
use crate::sim::random::Random;

mod ledger;
mod messages;
mod returns;
mod wal;

/// The argument with which this executable must run [`kit::disk::serve`].
pub const DISK_SERVER: &str = "disk-server";

/// Small log files, frequent checkpoints and a short history, so that cuts also interrupt
/// checkpoints, garbage collection and the reuse of log files.
const FLAGS: &str = "--slot-bytes 1MiB --value-bytes-max 64KiB --history-bytes-max 1MiB";
const CHECKPOINT_INTERVAL: &str = "4MiB";
const WRITERS: usize = 8;

/// Cuts the power of all nodes' disks under load, and checks that no acknowledged write is lost.
#[derive(Clone, Debug, Parser)]
#[command(name = "holdfast-chaos power", bin_name = "holdfast-chaos power")]
pub struct Options {
    /// Seed of the workload and of the blocks that each cut loses. A multiple of 3 also encrypts
    /// the data directories.
    #[arg(long)]
    pub seed: u64,
    /// Number of power cuts under load. Every third is followed by another during startup.
    #[arg(long, default_value_t = 100)]
    cuts: u64,
    /// Number of nodes. With three or more, the writes must survive without the old leader's disk.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=9))]
    nodes: u64,
    /// The nodes' disk backend.
    #[arg(long, default_value = "uring", value_parser = ["uring", "syscall"])]
    io: String,
    /// The file system on the disks.
    #[arg(long, value_enum, default_value_t = Format::Ext4)]
    file_system: Format,
    /// Make the disks ignore flushes once the nodes run. This control must report lost writes.
    #[arg(long)]
    ignore_flushes: bool,
    /// Test the library `engine::Wal` in place of nodes.
    #[arg(long, conflicts_with = "nodes")]
    wal: bool,
    /// Keep growing and draining the data, and cut the power while the nodes return log files to
    /// the file system or create them again. Only the cuts during a return count toward --cuts.
    #[arg(long, conflicts_with = "wal")]
    return_files: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Format {
    Ext4,
    Xfs,
}

impl Options {
    /// What the run needs from the machine, besides namespaces.
    pub fn needs(&self) -> Vec<Capability> {
        let ring = (self.io == "uring").then_some(Capability::IoUring);
        self.file_system().needs().into_iter().chain(ring).collect()
    }

    fn file_system(&self) -> FileSystem {
        match self.file_system {
            Format::Ext4 => FileSystem::Ext4,
            Format::Xfs => FileSystem::Xfs,
        }
    }
}

/// Statistics of a run that lost nothing.
#[derive(Clone, Copy, Debug, Default)]
pub struct Report {
    cuts: u64,
    /// The number of blocks that the cuts found in the disks' caches.
    cached_blocks: u64,
    acknowledged: u64,
    messages: u64,
    is_encrypted: bool,
    returns: Option<returns::Counts>,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Report { cuts, cached_blocks, acknowledged, messages, is_encrypted, returns } = self;
        writeln!(f, "storage    {}", if *is_encrypted { "encrypted" } else { "plaintext" })?;
        writeln!(f, "faults     {cuts} power cuts, with {cached_blocks} blocks not flushed")?;
        returns.iter().try_for_each(|counts| writeln!(f, "log files  {counts}"))?;
        if *messages > 0 {
            writeln!(f, "messages   {messages} acknowledged")?;
        }
        write!(f, "writes     {acknowledged} acknowledged, no data lost")
    }
}

/// Runs nodes of `program` through the power cuts. The error describes the first violation, and
/// includes the nodes' logs.
///
/// Requires: this process runs in private namespaces, inside a Tokio runtime.
pub async fn run(options: &Options, program: &Path) -> Result<Report, String> {
    tool("ip", "link set lo up")?;
    let dir = kit::scratch::dir();
    let count = usize::try_from(options.nodes).expect("there are at most nine nodes");
    let disks = Disk::mount_all(dir.path(), count, options.file_system(), DISK_SERVER);
    let mut disks = disks.map_err(disk_error)?;
    if options.wal {
        return wal::run(options, &mut disks[0]);
    }

    let site = Arc::new(Mounts(disks.iter().map(|disk| disk.path().to_owned()).collect()));
    let layout = Layout::new(program, options.nodes).map_err(|error| error.to_string())?;
    let interval =
        if options.return_files { returns::CHECKPOINT_INTERVAL } else { CHECKPOINT_INTERVAL };
    let flags = ["--io", &options.io, "--checkpoint-interval-bytes", interval];
    let flags = FLAGS.split_whitespace().chain(flags);
    let mut layout = layout.at(site).flags(flags);
    let key_file = options.seed.is_multiple_of(3).then(|| dir.path().join("data.key"));
    if let Some(file) = &key_file {
        write_keys(file, 0)?;
        layout = layout.env("HOLDFAST_DATA_KEY_FILE", file);
    }
    let cluster = Cluster::new(layout).without_deadline();
    let mut random = Random::new(options.seed);
    let ledger = Arc::new(Mutex::new(Ledger::new(random.split())));
    let directories = cluster.ids().into_iter().map(|id| cluster.data(id)).collect();
    let returns = options.return_files.then(|| Returns::new(directories, random.split()));
    let (messages, report) = Default::default();
    let mut test =
        PowerTest { cluster, disks, key_file, ledger, messages, returns, random, report };
    for round in 0.. {
        if test.returns.as_ref().map_or(round, |it| it.counts.in_returns) >= options.cuts {
            break;
        }
        if let Err(reason) = test.round(round, options.ignore_flushes).await {
            let log = |id| format!("\n--- log of node {id}\n{}", test.cluster.log(id));
            let logs: String = test.cluster.ids().into_iter().map(log).collect();
            return Err(format!("round {round}: {reason}{logs}"));
        }
    }
    let acknowledged = test.ledger.lock().acknowledged();
    let is_encrypted = test.cluster.log(1).contains("the data directory is encrypted");
    let returns = test.returns.map(|returns| returns.counts);
    Ok(Report {
        acknowledged,
        messages: test.messages.acknowledged(),
        is_encrypted,
        returns,
        ..test.report
    })
}

struct PowerTest {
    /// Declared before the disks, so that the nodes are killed first.
    cluster: Cluster,
    disks: Vec<Disk>,
    key_file: Option<PathBuf>,
    ledger: Arc<Mutex<Ledger>>,
    messages: Messages,
    returns: Option<Returns>,
    random: Random,
    report: Report,
}

impl PowerTest {
    async fn round(&mut self, round: u64, ignore_flushes: bool) -> Result<(), String> {
        self.cluster.start_all();
        // Wait for every node: a cut during the bootstrap is not the subject of this test.
        self.cluster.formed().await;
        if ignore_flushes {
            self.disks.iter().try_for_each(Disk::ignore_flushes).map_err(disk_error)?;
        }
        // Losing the whole cache exposes a missing flush most surely; random loss tears frames.
        let leader = self.cut_under_load(round.is_multiple_of(2)).await?;
        self.cut_resumed_returns(leader).await?;
        if round % 3 == 2 {
            self.cut_during_startup(leader).await?;
        }
        // The other nodes are a quorum, so at least one of them has every acknowledged write.
        let absent = (self.disks.len() >= 3).then_some(leader);
        for id in self.cluster.ids().into_iter().filter(|id| Some(*id) != absent) {
            self.cluster.start_node(id);
        }
        self.cluster.leader().await;
        let client = self.cluster.client().with_timeout(WAIT_TIMEOUT);
        ledger::check(&self.ledger, &client).await?;
        self.messages.check(&client).await
    }

    /// Writes, cuts the power and restores it. Returns the node that led when the writes began.
    async fn cut_under_load(&mut self, loses_all: bool) -> Result<u64, String> {
        let leader = self.cluster.leader().await;
        let (client, mut writers) = (self.cluster.client(), JoinSet::new());
        let goal = self.ledger.lock().acknowledged() + self.random.within(&(100..=500));
        for _ in 0..WRITERS {
            writers.spawn(ledger::write(Arc::clone(&self.ledger), client.clone()));
        }
        // The retained messages would keep the log files that a drain must free.
        if self.returns.is_none() {
            writers.spawn(self.messages.clone().write(client.clone()));
        }
        wait_until("the writes make progress", || self.ledger.lock().acknowledged() >= goal)
            .await?;
        let mut first = None;
        if let Some(returns) = &mut self.returns {
            writers.spawn(returns::compact(client));
            first = returns.grow(&self.ledger).await?;
            if first.is_none() {
                Returns::drain(&self.ledger).await?;
                delay_flushes(&self.disks, returns::FLUSH_DELAY)?;
                first = Some(returns.wait_for_return().await?);
            }
        }
        self.cut_power(first, leader, loses_all)?;

        // A minority may keep running, because it cannot elect a leader and so never writes.
        let (cluster, mut exited) = (&mut self.cluster, Vec::new());
        let ids = cluster.ids();
        let has_stopped = || {
            exited.extend(ids.iter().filter_map(|id| cluster.try_exit_status(*id)));
            exited.len() * 2 >= ids.len()
        };
        wait_until("the nodes stop after their writes fail", has_stopped).await?;
        if let Some(status) = exited.iter().find(|status| status.success()) {
            return Err(format!("a node whose disk failed reported success: {status}"));
        }
        writers.shutdown().await;
        self.restore_power()?;
        Ok(leader)
    }

    /// While the cuts interrupt returns, restarts the nodes and interrupts the next one.
    async fn cut_resumed_returns(&mut self, leader: u64) -> Result<(), String> {
        while let Some(returns) = &mut self.returns
            && returns.inspect_cut()
        {
            delay_flushes(&self.disks, returns::FLUSH_DELAY)?;
            self.cluster.start_all();
            let first = returns.wait_for_resumed_return().await;
            let loses_all = self.random.chance(500_000);
            self.cut_power(first, leader, loses_all)?;
            self.restore_power()?;
        }
        Ok(())
    }

    async fn cut_during_startup(&mut self, leader: u64) -> Result<(), String> {
        self.cluster.start_all();
        sleep(Duration::from_millis(self.random.skewed(&(5..=400)))).await;
        self.cut_power(None, leader, false)?;
        self.restore_power()
    }

    /// The disk of the node `first` fails first. Otherwise the leader's disk fails last, so that
    /// the leader has time to acknowledge a write wrongly.
    fn cut_power(
        &mut self,
        first: Option<u64>,
        leader: u64,
        loses_all: bool,
    ) -> Result<(), String> {
        let mut disks: Vec<(u64, &Disk)> = (1..).zip(&self.disks).collect();
        disks.sort_by_key(|(id, _)| (Some(*id) != first, *id == leader));
        for (_, disk) in disks {
            let (seed, tears) = (self.random.number(), disk.survives_torn_blocks());
            let loss = if loses_all { Loss::All } else { Loss::Random { seed, tears } };
            self.report.cached_blocks += disk.cut_power(loss).map_err(disk_error)?;
        }
        self.report.cuts += 1;
        Ok(())
    }

    fn restore_power(&mut self) -> Result<(), String> {
        self.cluster.kill_all();
        delay_flushes(&self.disks, Duration::ZERO)?;
        self.key_file.iter().try_for_each(|file| write_keys(file, self.report.cuts))?;
        self.disks.iter_mut().try_for_each(Disk::restore_power).map_err(disk_error)
    }
}

fn delay_flushes(disks: &[Disk], delay: Duration) -> Result<(), String> {
    disks.iter().try_for_each(|disk| disk.delay_flushes(delay)).map_err(disk_error)
}

/// Writes a key file with two keys, whose order changes with each of the `cuts`.
fn write_keys(file: &Path, cuts: u64) -> Result<(), String> {
    let lines = [cuts % 2, 1 - cuts % 2].map(|key| format!("{key:064x}\n"));
    std::fs::write(file, lines.concat()).map_err(|error| format!("cannot write the keys: {error}"))
}

/// Puts each node's data on its own disk.
struct Mounts(Vec<PathBuf>);

impl Site for Mounts {
    fn data(&self, id: u64) -> Option<PathBuf> {
        Some(self.0[usize::try_from(id - 1).ok()?].join("node"))
    }
}

async fn wait_until(what: &str, mut condition: impl FnMut() -> bool) -> Result<(), String> {
    poll_for(what, async || condition().then_some(())).await
}

#[expect(clippy::needless_pass_by_value, reason = "the argument of `map_err`")]
fn disk_error(error: std::io::Error) -> String {
    format!("cannot set up a disk: {error}")
}

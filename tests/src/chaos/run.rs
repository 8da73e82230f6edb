//! The main loop: rounds of load and faults. Each round's history is checked after its faults are
//! healed.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use checker::history::{Outcome, Record, Reply};
use checker::{Verdict, linearizable, lock};
use client::Client;
use kit::cluster::{Cluster, Layout};
use kit::network::Network;
use tokio::time::Instant;

use super::appends::Appends;
use super::fault::Fault;
use super::hosts::Hosts;
use super::journal::Journal;
use super::locks::Locks;
use super::nemesis::Nemesis;
use crate::cluster::Observe;
use crate::sim::random::Random;
use crate::workload::{Finished, Workload};

/// Server flags for small log files and frequent checkpoints, so that the log is recycled while
/// nodes are down and some nodes catch up by snapshot.
const FLAGS: [&str; 6] =
    ["--slot-bytes", "1MiB", "--value-bytes-max", "64KiB", "--checkpoint-interval-bytes", "4MiB"];
const KEY_CLIENTS: u64 = 6;
const LOCK_CLIENTS: u64 = 3;
const APPEND_CLIENTS: u64 = 2;
/// Number of fault episodes in a round. An episode injects one to three overlapping faults and
/// heals them. Each round uses new keys, and its history is checked when it ends.
const EPISODES_PER_ROUND: u64 = 5;
const KEY_READERS: u64 = 2;
/// Request timeout, short enough that a client leaves an unresponsive node while a fault is still
/// active.
const TIMEOUT: Duration = Duration::from_secs(1);
/// Number of writes that must be acknowledged after each group of faults is healed, to show that
/// the cluster makes progress.
const PROGRESS: u64 = 50;

/// Minimum average rate of successful operations, per second. A run below this rate reports a
/// coverage gap, a warning that it tested too little. A low rate never fails a run, because rates
/// depend on the seed and on the machine's load.
const OPS_PER_SECOND_MIN: f64 = 50.0;
const GRANTS_PER_SECOND_MIN: f64 = 1.0;
const FAULTS_PER_SECOND_MIN: f64 = 0.2;

/// Parameters of a run.
#[derive(Clone, Debug)]
pub struct Options {
    /// The `holdfast` binary.
    pub program: PathBuf,
    /// Seed of the fault schedule and the workload.
    pub seed: u64,
    /// Number of nodes.
    pub nodes: u64,
    /// No new round starts after this duration.
    pub length: Duration,
}

/// Statistics of a run.
#[derive(Clone, Debug, Default)]
pub struct Report {
    seconds: f64,
    rounds: u64,
    faults: BTreeMap<Fault, u64>,
    done: u64,
    refused: u64,
    unknown: u64,
    grants: u64,
    appends: usize,
    longest_pause: Duration,
    /// Why a checker reached no verdict on a history.
    undecided: BTreeSet<String>,
}

/// Runs a cluster through faults. Panics if it violates a guarantee or stops making progress.
///
/// Requires: this process runs in private namespaces, inside a Tokio runtime.
pub async fn run(options: Options, journal: Arc<Journal>) -> Result<Report, String> {
    let start = Instant::now();
    let network = Network::new(options.nodes)?;
    let hosts = Arc::new(Hosts::new());
    let mut random = Random::new(options.seed);
    let mut flags = FLAGS.to_vec();
    if random.chance(250_000) {
        flags.push("--lease-reads");
    }
    journal.note(format!("{} nodes with {}", options.nodes, flags.join(" ")));
    let layout = Layout::new(options.program, options.nodes).map_err(|error| error.to_string())?;
    let mut cluster = Cluster::new(layout.at(hosts.clone()).flags(flags)).without_deadline();
    journal.set_dir(cluster.dir());
    for id in cluster.ids() {
        journal.note(format!("node {id} has its data in {}", cluster.data(id).display()));
    }
    cluster.start_all();
    cluster.leader().await;

    let (locks, appends) = (Locks::new(), Arc::new(Appends::default()));
    journal.register_history("locks", locks.history());
    let mut nemesis = Nemesis::new(cluster, hosts, network, random.split(), Arc::clone(&journal));
    let mut report = Report::default();
    let mut rounds = Vec::new();
    while start.elapsed() < options.length {
        journal.note(format!("round {}", report.rounds));
        let lock_load = locks.load(clients(&nemesis.cluster, LOCK_CLIENTS));
        let append_load = appends.load(clients(&nemesis.cluster, APPEND_CLIENTS));
        rounds.push(round(&mut nemesis, &journal, &mut report, random.number()).await);
        lock_load.finish().await;
        append_load.finish().await;
        report.check_locks(&locks.history().lock());
        nemesis.cluster.converged().await;
    }
    // Reread the keys of every round. After a round has ended, only its requests with an unknown
    // outcome may still change its keys.
    for mut load in rounds {
        journal.register_history("keys", load.history());
        report.check_keys(&load.read().await);
    }
    report.appends = appends.check(&nemesis.cluster.client()).await;
    report.seconds = start.elapsed().as_secs_f64();
    report.faults.clone_from(nemesis.counts());
    Ok(report)
}

/// Creates `count` clients that share no connections.
fn clients(cluster: &Cluster, count: u64) -> Vec<Client> {
    (0..count).map(|_| cluster.client()).collect()
}

/// Runs one round: injects faults under load, heals them, and checks the history.
async fn round(
    nemesis: &mut Nemesis,
    journal: &Journal,
    report: &mut Report,
    seed: u64,
) -> Finished {
    let name = format!("round-{}", report.rounds);
    let workload = Workload {
        name,
        clients: KEY_CLIENTS,
        readers: KEY_READERS,
        timeout: TIMEOUT,
        seed,
        ..Workload::default()
    };
    let load = workload.start_at(&nemesis.cluster.client(), &nemesis.cluster.endpoints());
    journal.register_history("keys", load.history());
    for _ in 0..EPISODES_PER_ROUND {
        load.progress(PROGRESS).await;
        nemesis.episode().await;
    }
    load.progress(PROGRESS).await;
    nemesis.cluster.leader().await;
    report.longest_pause = report.longest_pause.max(load.take_longest_pause());
    let mut load = load.stop().await;
    let history = load.read().await;
    report.check_keys(&history);
    report.add(&history);
    load
}

impl Report {
    fn add(&mut self, history: &[Record]) {
        self.rounds += 1;
        for record in history {
            match record.outcome {
                Outcome::Ok { .. } => self.done += 1,
                Outcome::Fail { .. } => self.refused += 1,
                Outcome::Unknown => self.unknown += 1,
            }
        }
    }

    /// Panics if a checker found a violation. An inconclusive verdict is recorded as a coverage
    /// gap, a warning that the run tested too little.
    fn record_verdict(&mut self, verdict: Verdict) {
        if let Verdict::Unknown { reason } = verdict {
            self.undecided.insert(reason);
        } else {
            verdict.expect_ok();
        }
    }

    fn check_keys(&mut self, history: &[Record]) {
        self.record_verdict(linearizable::check(history, &linearizable::Options::default()));
    }

    fn check_locks(&mut self, history: &[Record]) {
        self.record_verdict(lock::check(history, 1));
        let is_grant = |record: &&Record| matches!(record.reply(), Some(Reply::Lock { .. }));
        self.grants = history.iter().filter(is_grant).count() as u64;
    }

    fn faults(&self) -> u64 {
        self.faults.values().sum()
    }

    /// Lists the run's coverage gaps: inconclusive history checks, and too low a rate of
    /// operations, lock grants or faults.
    #[expect(clippy::cast_precision_loss, reason = "rates")]
    fn coverage_gaps(&self) -> Vec<String> {
        let mut gaps: Vec<String> = self.undecided.iter().cloned().collect();
        for (what, count, least) in [
            ("operations", self.done, OPS_PER_SECOND_MIN),
            ("locks", self.grants, GRANTS_PER_SECOND_MIN),
            ("faults", self.faults(), FAULTS_PER_SECOND_MIN),
        ] {
            let rate = count as f64 / self.seconds;
            if rate < least {
                gaps.push(format!("{rate:.2} {what}/s, expected at least {least}"));
            }
        }
        gaps
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Report { seconds, rounds, done, refused, unknown, grants, .. } = self;
        let verdict = if self.undecided.is_empty() { "all linearizable" } else { "no violation" };
        writeln!(f, "ran        {seconds:.0} s, {rounds} rounds, {verdict}, no data lost")?;
        writeln!(f, "operations {done} succeeded, {refused} rejected, {unknown} unknown")?;
        writeln!(f, "locks      {grants} granted")?;
        writeln!(f, "appends    {} acknowledged", self.appends)?;
        writeln!(
            f,
            "pause      {:.1} s (longest interval without a write)",
            self.longest_pause.as_secs_f64()
        )?;
        write!(f, "faults     {}:", self.faults())?;
        self.faults.iter().try_for_each(|(fault, count)| write!(f, " {fault:?} {count}"))?;
        self.coverage_gaps().iter().try_for_each(|gap| write!(f, "\ncoverage gap: {gap}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_or_undecided_run_is_a_coverage_gap_and_not_a_failure() {
        // Regression test: a run on a busy machine failed for its low rates, although the cluster
        // had violated no guarantee.
        let mut report = Report { seconds: 10.0, ..Report::default() };
        report.check_keys(&[]);
        report.check_locks(&[]);
        assert_eq!(report.to_string().matches("\ncoverage gap: ").count(), 5, "{report}");
    }

    #[test]
    #[should_panic(expected = "illegal history")]
    fn violation_fails_the_run() {
        Report::default()
            .record_verdict(Verdict::Illegal { key: "k".into(), explanation: String::new() });
    }
}

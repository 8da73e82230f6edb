//! Statistics of one or many seeds, which show how much a passing run has exercised.

use std::collections::BTreeMap;
use std::fmt;

use state::{LEVEL_MIN, State};

use super::context::Context;
use super::counters::Counters;
use super::members::Changes;
use super::network::NetCounters;
use super::node::Node;
use super::profile::{MinimumActivity, Plan, Profile};
use super::recorder::Recorder;

/// The statistics of one seed.
#[derive(Clone, Debug)]
pub struct Report {
    /// The seed of the run.
    pub seed: u64,
    /// The concrete profile, after resolving `Mixed`.
    pub profile: Profile,
    /// The minimum numbers of successful requests and injected faults for this seed.
    pub minimum: MinimumActivity,
    /// The hash of all events of the run, which is equal for equal seeds.
    pub trace_hash: u128,
    /// Number of events in the trace.
    pub events: u64,
    /// The simulated duration of the run, in microseconds.
    pub simulated_us: u64,
    /// Number of terms that had a leader.
    pub elections: u64,
    /// Number of successful operations in the history.
    pub acknowledged: u64,
    /// Counts of membership events.
    pub changes: Changes,
    /// Counts of requests, faults and cluster events.
    pub counters: Counters,
    /// Network statistics.
    pub net: NetCounters,
    /// Disk statistics, summed over all nodes.
    pub disk: BTreeMap<&'static str, u64>,
}

impl MinimumActivity {
    /// Whether `counters` show enough successful requests and injected faults.
    pub fn is_reached(&self, counters: &Counters) -> bool {
        counters.ops_with("ok") >= self.ops && counters.faults_total() >= self.faults
    }
}

impl Report {
    /// Collects the statistics at the end of a run.
    pub fn new(
        seed: u64,
        plan: &Plan,
        ctx: &Context,
        recorder: &Recorder,
        nodes: &[Node],
    ) -> Report {
        let mut disk = BTreeMap::new();
        for (name, count) in nodes.iter().flat_map(|node| numbers_of(node, plan)) {
            *disk.entry(name).or_default() += count;
        }
        Report {
            seed,
            profile: plan.profile,
            minimum: plan.minimum(),
            trace_hash: ctx.trace.hash(),
            events: ctx.trace.events(),
            simulated_us: ctx.now_us(),
            elections: ctx.oracle.elections(),
            acknowledged: recorder.acknowledged() as u64,
            changes: ctx.oracle.members().changes().clone(),
            counters: ctx.counters.clone(),
            net: ctx.network.counters(),
            disk,
        }
    }

    /// Whether the run had too few successful requests or injected faults to be meaningful (pitfall
    /// P55).
    pub fn is_below_minimum(&self) -> bool {
        !self.minimum.is_reached(&self.counters)
    }
}

fn numbers_of(node: &Node, plan: &Plan) -> [(&'static str, u64); 21] {
    let counters = node.disk().counters();
    let (moved, scrubbed, purged) = node.background_work();
    let shared = node.replica().map(replica::Replica::state);
    let state = shared.as_ref().map(|state| state.read());
    let is_upgraded =
        plan.upgrade_us > 0 && state.as_ref().is_some_and(|it| it.level() > LEVEL_MIN);
    [
        ("packed extents at the end", state.map_or(0, |state| count_packed_extents(&state))),
        ("nodes that have converted their logs", is_upgraded.into()),
        ("writes", counters.writes),
        ("bytes written", counters.bytes_written),
        ("reads", counters.reads),
        ("syncs", counters.syncs),
        ("renames (checkpoints and META)", counters.renames),
        ("errors injected", counters.errors_injected + counters.short_writes),
        ("out-of-space errors", counters.full_errors),
        ("writes lost", counters.lost_writes),
        ("writes misdirected", counters.misdirected_writes),
        ("corrupt reads", counters.flipped_reads + counters.misdirected_reads),
        ("values moved by the cleaner", moved),
        ("bytes scrubbed", scrubbed),
        ("keys purged out of order", purged),
        ("stalls", counters.stalls),
        ("crashes", counters.crashes),
        ("kills", counters.kills),
        ("sectors dropped at crashes", counters.sectors_dropped),
        ("sectors corrupted at crashes", counters.sectors_mangled),
        ("directory entries lost at crashes", counters.entries_dropped),
    ]
}

fn count_packed_extents(state: &State) -> u64 {
    let values = state.stored_logs(b"").flat_map(|log| log.values_from(0));
    values.filter(|value| value.content.batches > 1).count() as u64
}

/// Statistics aggregated over many seeds.
#[derive(Clone, Debug, Default)]
pub struct Summary {
    seeds: u64,
    failed: u64,
    below_minimum: Vec<u64>,
    profiles: BTreeMap<&'static str, u64>,
    ops: BTreeMap<(&'static str, &'static str), u64>,
    numbers: BTreeMap<&'static str, u64>,
    changes: Changes,
    faults: BTreeMap<&'static str, u64>,
    disk: BTreeMap<&'static str, u64>,
    simulated_us: u64,
    trace_hash: u128,
}

impl Summary {
    /// Number of seeds that were run.
    pub fn seeds(&self) -> u64 {
        self.seeds
    }

    /// Number of seeds that failed.
    pub fn failed(&self) -> u64 {
        self.failed
    }

    /// The seeds that had too few successful requests or injected faults to be meaningful.
    pub fn below_minimum(&self) -> &[u64] {
        &self.below_minimum
    }

    /// Looks up a counter by its name in the printed summary.
    pub fn number(&self, name: &str) -> u64 {
        let tables = [&self.numbers, &self.changes, &self.faults, &self.disk];
        tables.into_iter().find_map(|table| table.get(name)).copied().unwrap_or(0)
    }

    /// Returns the number of requests with this kind and outcome. Both are named as in the printed
    /// summary.
    pub fn requests(&self, kind: &'static str, outcome: &'static str) -> u64 {
        self.ops.get(&(kind, outcome)).copied().unwrap_or(0)
    }

    /// Adds the statistics of one seed.
    pub fn add(&mut self, report: &Report, is_ok: bool) {
        self.seeds += 1;
        self.failed += u64::from(!is_ok);
        if report.is_below_minimum() {
            self.below_minimum.push(report.seed);
        }
        *self.profiles.entry(report.profile.name()).or_default() += 1;
        add_all(&mut self.ops, &report.counters.ops);
        add_all(&mut self.changes, &report.changes);
        add_all(&mut self.faults, &report.counters.faults);
        add_all(&mut self.disk, &report.disk);
        self.simulated_us += report.simulated_us;
        // Combine the trace hashes by addition, so that the result does not depend on the order in
        // which threads finish.
        self.trace_hash = self.trace_hash.wrapping_add(report.trace_hash);
        let counters = &report.counters;
        let numbers = [
            ("acknowledged", report.acknowledged),
            ("elections", report.elections),
            ("events", report.events),
            ("turns", counters.turns),
            ("turns under a lease", counters.turns_under_lease),
            ("starts", counters.starts),
            ("power failures during startup", counters.crashed_starts),
            ("exits on disk errors", counters.failures),
            ("startups failed on corruption", counters.refusals),
            ("nodes rebuilt", counters.rebuilds),
            ("state reloads", counters.state_reloads),
            ("corrupt entries", counters.entries_damaged),
            ("entries served for repair", counters.entries_served),
            ("values served for repair", counters.values_served),
            ("checkpoints discarded", counters.checkpoints_discarded),
            ("snapshots offered", counters.snapshots_offered),
            ("snapshot chunks", counters.snapshot_chunks),
            ("history pages", counters.history_pages),
            ("nodes that discarded their data", counters.discards),
            ("log files returned", counters.log_files_returned),
            ("power failures while returning log files", counters.interrupted_returns),
            ("appends rejected", counters.appends_rejected),
            ("lease operations", counters.lease_results),
            ("turns that held requests", counters.turns_with_hold),
            ("key-value operations", counters.kv_results),
            ("import batches", counters.import_batches),
            ("sessions", counters.sessions),
            ("sessions lost or closed", counters.sessions_lost),
            ("watch events delivered", counters.watch_events),
            ("local watch events", counters.local_watch_events),
            ("replayed events", counters.replayed_events),
            ("runs fetched", counters.feed_runs),
            ("ZooKeeper replies", counters.znode_replies),
            ("ZooKeeper events", counters.znode_events),
            ("ZooKeeper session moves", counters.znode_session_moves),
            ("watch progress replies", counters.watch_progress_replies),
            ("watches compacted", counters.watches_compacted),
            ("requests forwarded", counters.requests_forwarded),
            ("connections", report.net.conns),
            ("packets", report.net.packets),
            ("packets retransmitted", report.net.resends),
            ("connections reset", report.net.resets),
        ];
        for (name, count) in numbers {
            *self.numbers.entry(name).or_default() += count;
        }
    }

    /// Merges the summary of other seeds into this one.
    pub fn merge(&mut self, other: &Summary) {
        self.seeds += other.seeds;
        self.failed += other.failed;
        self.below_minimum.extend(&other.below_minimum);
        add_all(&mut self.profiles, &other.profiles);
        add_all(&mut self.ops, &other.ops);
        add_all(&mut self.numbers, &other.numbers);
        add_all(&mut self.changes, &other.changes);
        add_all(&mut self.faults, &other.faults);
        add_all(&mut self.disk, &other.disk);
        self.simulated_us += other.simulated_us;
        self.trace_hash = self.trace_hash.wrapping_add(other.trace_hash);
    }
}

fn add_all<K: Ord + Copy>(to: &mut BTreeMap<K, u64>, from: &BTreeMap<K, u64>) {
    for (name, count) in from {
        *to.entry(*name).or_default() += count;
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.simulated_us / 1_000_000;
        writeln!(
            f,
            "seeds      {} ({} failed), {seconds} simulated seconds",
            self.seeds, self.failed
        )?;
        writeln!(f, "profiles   {}", listed(&self.profiles))?;
        let ops =
            self.ops.iter().map(|((kind, outcome), count)| format!("{kind} {outcome} {count}"));
        writeln!(f, "requests   {}", ops.collect::<Vec<_>>().join(", "))?;
        writeln!(f, "faults     {}", listed(&self.faults))?;
        writeln!(f, "cluster    {}", listed(&self.numbers))?;
        writeln!(f, "members    {}", listed(&self.changes))?;
        writeln!(f, "disks      {}", listed(&self.disk))?;
        if !self.below_minimum.is_empty() {
            let below_minimum: Vec<String> =
                self.below_minimum.iter().take(20).map(u64::to_string).collect();
            writeln!(
                f,
                "too idle   {} seeds, such as {}",
                self.below_minimum.len(),
                below_minimum.join(" ")
            )?;
        }
        write!(f, "trace      {:032x}", self.trace_hash)
    }
}

fn listed(numbers: &BTreeMap<&'static str, u64>) -> String {
    let each = numbers.iter().map(|(name, count)| format!("{name} {count}"));
    each.collect::<Vec<_>>().join(", ")
}

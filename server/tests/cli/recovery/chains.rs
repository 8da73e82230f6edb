//! Runs seeded chains of saves, backup agents, restores, imports, forced new clusters, wrong clocks,
//! store outages and interruptions with real processes. Over any chain:
//!
//! - A restored point equals a read at that point, and an unfinished restore serves no data.
//! - A change that the archive lacks is reported with its revision.
//! - A recovery with a right clock or a floor starts above every number of every earlier cluster.
//! - A clock that is earlier than the data is refused.
//!
//! The seed selects the events and their variants, but not their timing. The backup crate runs the
//! same events against a simulated cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::process::Command;

use kit::cluster::Port;
use rustix::process::Signal;
use support::clock::Clock;

use super::command::{FakeTime, kill_after, kill_partway};
use super::counters;
use crate::support::archive::{Agent, Archive};
use crate::support::{Node, Run, SNAPSHOT, holdfast, run};
use crate::znodes::session::Session;

/// A backup that release 0.1.3 saved after three restores in a row, each of which added 2^40.
const RELEASED: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/tools/backup/tests/golden_backup/restored_thrice.hfb");
const RELEASED_CONTENTS: &str = "city\tBerlin\ncountry\tGermany\ngeneration\t4\n";
const RELEASED_REVISION: u64 = 1_888_151_313_317_899;

/// A clock that is earlier than every backup.
const EARLY_CLOCK: &str = "@2021-01-01 00:00:00";
/// How far the time of a change may precede its request.
const STAMP_ERROR_MS: u64 = 100;
/// The agent does not record an offset of the clocks that changes by less than this.
const OFFSET_ERROR_MS: u64 = 2_000;
const TIMEOUT: [&str; 2] = ["--timeout", "60s"];

/// Every chain has these events, in the order of its seed.
const EVENTS: [fn(&mut Chain); 11] = [
    Chain::save,
    Chain::restart_agent,
    Chain::compact_without_agent,
    Chain::store_outage,
    Chain::clock_ahead,
    Chain::restore_backup,
    Chain::restore_backup,
    Chain::restore_archive,
    Chain::restore_archive,
    Chain::import,
    Chain::force_new_cluster,
];

/// The number of variants that [`Chain::count`] distinguishes.
const VARIANTS: usize = 21;

struct Chain {
    random: DefaultHasher,
    fake_time: Option<FakeTime>,
    node: Node,
    agent: Option<Agent>,
    archive: Archive,
    /// All clusters so far. The last one is that of `node`.
    clusters: Vec<Cluster>,
    backups: Vec<Backup>,
    /// The highest revision or token of any cluster so far.
    issued: u64,
    variants: Vec<&'static str>,
}

#[derive(Default)]
struct Cluster {
    id: String,
    reads: BTreeMap<u64, Read>,
    /// The revision from which the agents lose no change, once one has run.
    archived_from: Option<u64>,
    /// The revisions that an agent has reported as restorable.
    restorable: BTreeSet<u64>,
    hours_ahead: u64,
    is_archive_ahead: bool,
}

/// The contents of a revision, which was created within `after_ms..=before_ms` of the true time.
struct Read {
    contents: String,
    after_ms: u64,
    before_ms: u64,
}

#[derive(Clone)]
struct Backup {
    path: String,
    contents: String,
    is_ahead: bool,
}

/// How the time of a recovery's source compares with a right clock.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SourceTime {
    Unknown,
    Past,
    Ahead,
}

impl Chain {
    /// Starts with an empty cluster, or for an odd seed with the backup of the earlier release.
    fn new(seed: u64) -> Chain {
        let mut random = DefaultHasher::new();
        seed.hash(&mut random);
        let (agent, clusters, backups, issued, variants) = Default::default();
        let (fake_time, node, archive) = (FakeTime::find(), Node::start(), Archive::new());
        let mut chain =
            Chain { random, fake_time, node, agent, archive, clusters, backups, issued, variants };
        if seed % 2 == 1 {
            let (path, contents) = (RELEASED.to_owned(), RELEASED_CONTENTS.to_owned());
            chain.backups.push(Backup { path, contents, is_ahead: false });
            chain.issued = RELEASED_REVISION;
            chain.restore_backup();
        } else {
            chain.adopt("", 0);
        }
        chain.save();
        chain
    }

    fn run(mut self) -> Vec<&'static str> {
        let mut events = EVENTS.to_vec();
        while !events.is_empty() {
            let event = events.swap_remove(self.below(events.len()));
            self.write();
            event(&mut self);
        }
        self.variants
    }

    fn below(&mut self, bound: usize) -> usize {
        0_u8.hash(&mut self.random);
        usize::try_from(self.random.finish() % bound as u64).unwrap()
    }

    fn count(&mut self, variant: &'static str) {
        eprintln!("  {variant}");
        self.variants.push(variant);
    }

    fn cluster(&mut self) -> &mut Cluster {
        self.clusters.last_mut().unwrap()
    }

    /// Creates one revision, and returns it.
    fn write(&mut self) -> u64 {
        let after_ms = now_ms();
        let (key, value) = (format!("key/{}", self.below(4)), self.below(1 << 30).to_string());
        let arguments = match self.below(4) {
            0 if self.node.run(&["get", &key]).code == Some(0) => vec!["del", &key],
            1 => vec!["put", &key, &value, "--ttl", "30d"],
            _ => vec!["put", &key, &value],
        };
        run(self.node.client(&arguments).args(TIMEOUT)).expect(0, &[]);
        self.observe(after_ms)
    }

    /// Reads the revisions that are new since `after_ms`, and returns the current one.
    fn observe(&mut self, after_ms: u64) -> u64 {
        let counted = run(self.node.client(&["count", "-o", "json"]).args(TIMEOUT)).expect(0, &[]);
        let (current, before_ms) = (counted.json()["revision"].as_u64().unwrap(), now_ms());
        let first = self.cluster().reads.last_key_value().map_or(current, |it| it.0 + 1);
        for revision in first..=current {
            let contents = contents(&self.node, &["--revision", &revision.to_string()]);
            self.cluster().reads.insert(revision, Read { contents, after_ms, before_ms });
        }
        self.issued = self.issued.max(current);
        current
    }

    /// Checks the contents and the counters of the new cluster of `node`.
    fn adopt(&mut self, expected: &str, hours_ahead: u64) {
        assert_eq!(contents(&self.node, &[]), expected);
        let status = self.node.run(&["status", "-o", "json"]).expect(0, &[]).json();
        let id = status[0]["cluster_id"].as_str().unwrap().to_owned();
        self.clusters.push(Cluster { id, hours_ahead, ..Cluster::default() });
        let (after_ms, [revision, token]) = (now_ms(), counters(&self.node));
        assert!(revision.min(token) > self.issued, "{revision}, {token} ≤ {}", self.issued);
        self.issued = token;
        self.observe(after_ms);
    }

    fn save(&mut self) {
        self.count("save");
        let path = self.archive.0.path(&format!("{}.hfb", self.backups.len()));
        self.node.run(&["backup", "save", &path]).expect(0, &[]);
        let (contents, is_ahead) = (contents(&self.node, &[]), self.cluster().hours_ahead > 0);
        self.backups.push(Backup { path, contents, is_ahead });
    }

    /// Writes, and waits until an agent has archived that write. Starts the agent if necessary.
    fn archive(&mut self) {
        let revision = self.write();
        self.agent.get_or_insert_with(|| self.archive.follow(&self.node, &[])).wait_for(revision);
        self.cluster().mark_restorable(revision);
    }

    fn restart_agent(&mut self) {
        self.archive();
        let (agent, revision) = (self.agent.take().unwrap(), self.write());
        if self.below(2) == 0 {
            self.count("stopped agent");
            agent.stop();
            self.cluster().mark_restorable(revision);
        } else {
            self.count("killed agent");
            drop(agent);
            self.write();
            self.archive();
        }
    }

    fn compact_without_agent(&mut self) {
        self.count("gap");
        self.archive();
        self.agent.take().unwrap().stop();
        let (lost, kept) = (self.write(), self.write());
        self.node.run(&["compact", "--force", &kept.to_string()]).expect(0, &[]);
        self.cluster().archived_from = None;
        self.archive();
        let id = self.cluster().id.clone();
        self.make(&["--cluster", &id, "--revision", &lost.to_string()])
            .expect(1, &[&format!("the changes of revisions {lost} to ")]);
    }

    fn store_outage(&mut self) {
        self.archive();
        self.archive.unmount();
        let (revision, mut agent) = (self.write(), self.agent.take().unwrap());
        agent.wait_for_spool();
        let unsaved = format!("uploading the changes of revisions {revision} to {revision}");
        match self.below(3) {
            0 => {
                self.count("outage that ends");
                self.archive.mount();
                self.agent = Some(agent);
                self.archive();
            }
            1 => {
                self.count("outage that outlasts the agent");
                agent.process.signal(Signal::TERM);
                agent.process.signal(Signal::INT);
                assert_eq!(agent.process.wait().code(), Some(1));
                assert!(agent.log().contains(&format!("before {unsaved}")), "{}", agent.log());
                self.archive.mount();
            }
            _ => {
                self.count("outage that outlasts the cluster");
                let lost = self.clusters.len() - 1;
                self.force_new_cluster();
                agent.wait_for_log(&format!("{unsaved} before exiting"));
                self.archive.mount();
                assert_eq!(agent.process.wait().code(), Some(1));
                self.clusters[lost].mark_restorable(revision);
                self.restore_point(lost, revision, &["--revision", &revision.to_string()]);
            }
        }
    }

    /// Runs the node for one write with a clock that is ahead. The cluster time stays there.
    fn clock_ahead(&mut self) {
        if self.fake_time.is_none() {
            return eprintln!("  no wrong clocks: libfaketime is not installed");
        }
        self.count("clock ahead");
        self.archive();
        self.node.kill();
        self.cluster().hours_ahead += 1;
        let clock = format!("+{}h", self.cluster().hours_ahead);
        let mut serve = self.node.cluster.serve(1, &[]);
        self.fake_time.as_ref().unwrap().apply(&mut serve, &clock);
        self.node.cluster.spawn(1, &mut serve);
        self.node.run(&["count", "--timeout", "60s"]).expect(0, &[]);
        self.write();
        self.node.restart();
        self.archive();
        self.archive();
        // Whichever point the chain restores later, no time of this cluster may select a wrong one.
        let cluster = self.clusters.len() - 1;
        for revision in self.cluster().restorable.clone() {
            self.select_by_time(cluster, revision);
        }
    }

    fn make(&self, flags: &[&str]) -> Run {
        let file = self.archive.0.path("made.hfb");
        self.archive.run("make", &[&[&file, "--force", "-o", "json"], flags].concat())
    }

    /// Selects a point by a true time at which `revision` was current. Returns the selected revision
    /// and the flags, or `None` if the command has a reason to refuse that time.
    fn select_by_time(&mut self, cluster: usize, revision: u64) -> Option<(u64, Vec<String>)> {
        let Cluster { id, reads, restorable, is_archive_ahead, .. } = &self.clusters[cluster];
        let time_ms = reads[&revision].before_ms;
        let fraction = format!(".{:03}Z", time_ms % 1_000);
        let at = format!("--at={}", ctl::date::utc(time_ms).replace(" UTC", &fraction));
        let is_archived = |offset| restorable.contains(&revision.wrapping_add_signed(offset));
        let is_covered = [-1, 1].map(is_archived) == [true; 2]
            && reads[&(revision + 1)].after_ms > time_ms + STAMP_ERROR_MS;
        for (clock, error_ms) in [(None, 0), (Some("--clock=agent"), OFFSET_ERROR_MS)] {
            let flags: Vec<_> = [&*at].into_iter().chain(clock).collect();
            let made = self.make(&[&["--cluster", id], &flags[..]].concat());
            if made.code != Some(0) {
                let cause = if *is_archive_ahead { "cannot " } else { "cannot restore" };
                assert!(*is_archive_ahead || !is_covered, "{made:?}");
                made.expect(1, &[cause]);
                continue;
            }
            let selected = made.json()["revision"].as_u64().unwrap();
            let had_begun = reads[&selected].after_ms <= time_ms + STAMP_ERROR_MS + error_ms;
            let had_ended =
                reads.get(&(selected + 1)).is_some_and(|it| it.before_ms + error_ms <= time_ms);
            assert!(had_begun && !had_ended, "{flags:?} selects {selected}, not {revision}");
            return Some((selected, flags.into_iter().map(str::to_owned).collect()));
        }
        None
    }

    /// Restores the archive of any cluster so far, at its end, a revision or a time.
    fn restore_archive(&mut self) {
        (0..4).for_each(|_| self.archive());
        self.write();
        self.lose_cluster();
        let archived =
            (0..self.clusters.len()).filter(|it| !self.clusters[*it].restorable.is_empty());
        let archived: Vec<_> = archived.collect();
        let cluster = archived[self.below(archived.len())];
        let revisions: Vec<_> = self.clusters[cluster].restorable.iter().copied().collect();
        let (index, choice) = (self.below(revisions.len()), self.below(3));
        let revision = revisions[index];
        if choice == 0 {
            self.count("latest point");
            let made = self.make(&["--cluster", &self.clusters[cluster].id]).expect(0, &[]);
            let latest = made.json()["revision"].as_u64().unwrap();
            assert!(Some(&latest) >= revisions.last());
            self.restore_point(cluster, latest, &[]);
        } else if choice == 1
            && let Some((selected, flags)) = revisions
                .iter()
                .cycle()
                .skip(index)
                .take(revisions.len())
                .find_map(|it| self.select_by_time(cluster, *it))
        {
            self.count("point by time");
            let flags: Vec<_> = flags.iter().map(String::as_str).collect();
            self.restore_point(cluster, selected, &flags);
        } else {
            self.count("point by revision");
            self.restore_point(cluster, revision, &["--revision", &revision.to_string()]);
        }
    }

    fn restore_point(&mut self, cluster: usize, revision: u64, flags: &[&str]) {
        let Cluster { id, reads, is_archive_ahead, .. } = &self.clusters[cluster];
        let (url, id, expected) =
            (self.archive.url(), id.clone(), reads[&revision].contents.clone());
        let arguments = [&["backup", "restore", &url, "--cluster", &id], flags].concat();
        // With a clock before the archive, `--at` fails for another reason.
        let has_right_clock = flags.iter().any(|flag| flag.starts_with("--at"));
        self.load(&arguments, SourceTime::of(*is_archive_ahead), has_right_clock, &expected);
    }

    fn restore_backup(&mut self) {
        let index = self.below(self.backups.len());
        let Backup { path, contents, is_ahead } = self.backups[index].clone();
        self.count(if path == RELEASED { "backup of the earlier release" } else { "backup" });
        self.load(&["backup", "restore", &path], SourceTime::of(is_ahead), false, &contents);
    }

    fn import(&mut self) {
        if self.below(2) == 0 {
            self.count("import from etcd");
            let arguments = ["import", "etcd", SNAPSHOT, "--without-users"];
            self.load(&arguments, SourceTime::Unknown, false, "city\tBerlin\nleased\tx\n");
        } else {
            self.count("import from ZooKeeper");
            let (source, address) = Node::listening(Port::Zookeeper, &[]);
            Session::open(&address, 0).create("/app", Some(b"data"), 0);
            let arguments = ["import", "zookeeper", "--from", &address, "--once"];
            self.load(&arguments, SourceTime::Unknown, false, &contents(&source, &[]));
        }
    }

    /// Destroys the cluster, and then its agent.
    fn lose_cluster(&mut self) {
        if self.node.cluster.is_running(1) {
            self.node.kill();
        }
        self.agent = None;
    }

    /// Replaces the cluster with a new one, into which a restore or an import loads `expected`.
    fn load(
        &mut self,
        arguments: &[&str],
        time: SourceTime,
        has_right_clock: bool,
        expected: &str,
    ) {
        self.lose_cluster();
        self.node = Node::start();
        let endpoint = self.node.endpoint.clone();
        let arguments = [arguments, &["--endpoints", &endpoint], &TIMEOUT].concat();
        let mut command = self.accepted_command(&arguments, time, has_right_clock);
        let slices = self.below(16) as u64;
        if self.below(2) == 0 {
            self.count("interrupted load");
            kill_partway(&mut self.node, &mut command, slices);
            let status = self.node.run(&["import", "status", "--timeout", "60s"]);
            if status.code == Some(0) {
                return self.adopt(expected, 0);
            }
            status.expect(4, &[]);
            self.count("restarted load");
            assert!(
                self.node.run(&["range", "--timeout", "200ms"]).expect(5, &[]).stdout.is_empty()
            );
            command.arg("--restart");
        }
        run(&mut command).expect(0, &[]);
        self.adopt(expected, 0);
    }

    fn force_new_cluster(&mut self) {
        self.count("forced new cluster");
        let (expected, hours_ahead) = (contents(&self.node, &[]), self.cluster().hours_ahead);
        self.lose_cluster();
        let directory = self.node.directory().to_str().unwrap().to_owned();
        let arguments = ["member", "force-new-cluster", "--yes", &directory];
        let mut command = self.accepted_command(&arguments, SourceTime::of(hours_ahead > 0), false);
        if self.below(2) == 0 {
            self.count("interrupted forced new cluster");
            kill_after(&mut command, u32::try_from(self.below(150)).unwrap());
        }
        run(&mut command).expect(0, &[]);
        self.node.start_again();
        self.adopt(&expected, hours_ahead);
    }

    /// Draws the clock of the machine that recovers. Checks that a clock before the data is refused,
    /// and returns the command with the flag that the manual prescribes for that clock.
    fn accepted_command(
        &mut self,
        arguments: &[&str],
        time: SourceTime,
        has_right_clock: bool,
    ) -> Command {
        let mut command = holdfast(arguments);
        let is_early = self.below(3) == 0 && !has_right_clock;
        let fake_time = self.fake_time.as_ref().filter(|_| is_early);
        let is_early = fake_time.inspect(|it| it.apply(&mut command, EARLY_CLOCK)).is_some();
        if time == SourceTime::Ahead || is_early && time == SourceTime::Past {
            run(&mut command).expect(1, &["earlier than the time of the data", "--counter-floor"]);
        }
        if is_early {
            self.count("floor");
            command.args(["--counter-floor", &self.issued.to_string()]);
        } else if time == SourceTime::Ahead {
            self.count("source ahead");
            command.arg("--skip-clock-check");
        }
        command
    }
}

impl Cluster {
    fn mark_restorable(&mut self, revision: u64) {
        let first = *self.archived_from.get_or_insert(revision);
        self.restorable.extend(first..=revision);
        self.is_archive_ahead = self.hours_ahead > 0;
    }
}

impl SourceTime {
    fn of(is_ahead: bool) -> SourceTime {
        if is_ahead { SourceTime::Ahead } else { SourceTime::Past }
    }
}

/// Returns the keys with their values, and the paths of the znodes if there is a tree.
fn contents(node: &Node, flags: &[&str]) -> String {
    let keys = run(node.client(&["range"]).args(flags).args(TIMEOUT)).expect(0, &[]);
    let znodes = run(node.client(&["znode", "ls", "--recursive"]).args(flags).args(TIMEOUT));
    assert!(znodes.code == Some(0) || znodes.stderr.contains("no znode tree"), "{znodes:?}");
    [keys.text(), znodes.text()].concat()
}

fn now_ms() -> u64 {
    Clock::start().wall_ms()
}

fn run_chain(seed: u64) -> Vec<&'static str> {
    eprintln!("seed {seed}");
    Chain::new(seed).run()
}

/// Regression: a cluster restored from a restored cluster's backup was twelve days ahead, so later
/// recoveries reused its numbers. An import started its tokens at 1.
#[test]
fn recovery_chain_restores_exact_points_and_never_reuses_a_number() {
    run_chain(1);
}

/// `HOLDFAST_RECOVERY_SEED=N` selects the first seed.
#[test]
#[ignore = "long: scripts/soak runs it"]
fn twenty_recovery_chains_pass() {
    let first = std::env::var("HOLDFAST_RECOVERY_SEED").map_or(0, |it| it.parse().unwrap());
    let mut counts = BTreeMap::<_, u64>::new();
    for variant in (first..first + 20).flat_map(run_chain) {
        *counts.entry(variant).or_default() += 1;
    }
    eprintln!("{counts:?}");
    assert!(FakeTime::find().is_none() || counts.len() == VARIANTS, "a variant never occurred");
}

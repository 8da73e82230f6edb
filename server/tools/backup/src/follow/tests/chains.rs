//! Draws seeded chains of saves, agents, restores, imports, forced new clusters, wrong clocks,
//! store outages and interruptions.
//!
//! The agent's workers, the archive, the selection of a point and the choice of counters are the
//! production code. The cluster, and the loading of records into it, are simulated. Over any chain:
//!
//! - A restored point equals a read at that point, or the restore fails.
//! - An agent that stops has stored every revision that it has read, or names those that it lost.
//! - A recovery with a right clock or a floor starts above every number of every earlier cluster.
//! - A clock that is earlier than the data is refused.

use std::collections::BTreeMap;
use std::io::Read;

use state::{CLOCK_TOLERANCE_MS, CounterBound, CounterSource};

use super::*;
use crate::follow::cluster::Cluster;
use crate::format::{self, Header, KeyRecord};

const HOUR_MS: u64 = 3_600_000;
const EVENTS_PER_CHAIN: usize = 24;

/// What each revision of a cluster held, and the true time of its creation.
type History = BTreeMap<u64, (u64, Vec<KeyRecord>)>;

struct Chain {
    site: Site,
    agent: Option<Agent>,
    histories: BTreeMap<u128, History>,
    backups: Vec<Vec<u8>>,
    /// The highest revision or token of any cluster so far.
    issued: u64,
    /// How often each outcome has occurred.
    outcomes: BTreeMap<&'static str, u64>,
}

impl Chain {
    fn new(seed: u64) -> Chain {
        let mut site = Site::new(seed);
        site.keys = seed.is_multiple_of(5).then(Keys::ephemeral);
        site.settings.base_every_ms = 20_000;
        let (agent, histories, backups, issued, outcomes) = Default::default();
        let mut chain = Chain { site, agent, histories, backups, issued, outcomes };
        chain.observe();
        chain.save();
        // The chain begins with the recoveries of release 2b420b19, by its rule.
        for _ in 0..chain.below(4) {
            let (header, records) = chain.any_backup();
            let seconds = chain.site.world().now_ms / 1_000;
            chain.replace_cluster(
                records,
                (header.reached().highest + (1 << 40)).max(seconds << 20),
            );
            chain.save();
        }
        chain
    }

    fn below(&self, bound: u64) -> u64 {
        self.site.world().below(bound)
    }

    fn pick<'a, T>(&self, items: &'a [T]) -> &'a T {
        &items[usize::try_from(self.below(items.len() as u64)).unwrap()]
    }

    fn pass(&self, time_ms: u64) {
        self.site.world().now_ms += time_ms;
    }

    fn count(&mut self, outcome: &'static str) {
        *self.outcomes.entry(outcome).or_default() += 1;
    }

    fn event(&mut self) {
        match self.below(20) {
            0..=6 => self.serve(),
            7 => self.save(),
            8 => self.agent = Some(self.site.start()),
            9 => self.stop_agent(),
            10 => {
                let outage = Faults { fail: 1.0, ..Faults::default() };
                self.site.memory.set_faults(*self.pick(&[outage, FAULTS, Faults::default()]));
            }
            11 => {
                // A leader's clock is ahead for a moment, and the cluster time stays there.
                let jump_ms = *self.pick(&[30_000, HOUR_MS]);
                self.site.world().ahead_ms += jump_ms;
                self.serve();
            }
            12 => self.pass(*self.pick(&[HOUR_MS, 20 * DAY_MS])),
            13 => self.site.compact_all(),
            14 => {
                let (header, records) = self.any_backup();
                self.recover(records, header.reached(), "restore of a backup");
            }
            15 => {
                // A snapshot of another system tells only its revision.
                let (header, records) = self.any_backup();
                let source = CounterSource { highest: header.revision, time_ms: 0 };
                self.recover(records, source, "import");
            }
            16 => self.force_new_cluster(),
            _ => self.restore_archive(),
        }
    }

    /// Lets clients write while the agent works.
    fn serve(&mut self) {
        let mut agent = self.agent.take().unwrap_or_else(|| self.site.start());
        for _ in 0..=self.below(4) {
            self.site.run(&mut agent, 25).unwrap();
            self.site.write(1);
            self.observe();
        }
        self.site.run(&mut agent, 25).unwrap();
        self.agent = Some(agent);
    }

    /// Reads the revisions that are new.
    fn observe(&mut self) {
        let world = self.site.world();
        let history = self.histories.entry(world.cluster).or_default();
        for revision in world.start + history.len() as u64..=world.revision() {
            history.insert(revision, (world.now_ms, world.records_at(revision, &[])));
        }
        self.issued = self.issued.max(world.revision()).max(world.token);
    }

    fn save(&mut self) {
        let mut backup = Vec::new();
        self.site.model.save(&[], &mut backup).unwrap();
        self.backups.push(backup);
    }

    fn any_backup(&self) -> (Header, Vec<KeyRecord>) {
        self.read_backup(&self.pick(&self.backups)[..])
    }

    /// Returns the keys of a backup, which must equal a read at its revision.
    fn read_backup(&self, backup: impl Read) -> (Header, Vec<KeyRecord>) {
        let (mut reader, mut keys) = (format::Reader::open(backup).unwrap(), Vec::new());
        while let Some(block) = reader.next().unwrap() {
            let key = |record| if let Record::Key(key) = record { Some(key) } else { None };
            keys.extend(block.into_iter().filter_map(key));
        }
        let header = *reader.header();
        assert_eq!(keys, self.histories[&header.cluster][&header.revision].1);
        (header, keys)
    }

    /// Stops the agent with a limited time for its uploads, and checks what it reports.
    fn stop_agent(&mut self) {
        let Some(mut agent) = self.agent.take() else { return };
        agent.shared.state.lock().role = Role::Stopping;
        let is_flushed = (0..150).any(|_| self.site.step(&mut agent).unwrap() == Step::Finished);
        let (archived, read) = {
            let state = agent.shared.state.lock();
            (state.archived(), state.read)
        };
        let (cluster, unsaved) = (agent.shared.cluster, agent.shared.unsaved());
        assert!(!is_flushed || unsaved.is_none(), "{unsaved:?}");
        let catalog =
            Catalog::from_listing(cluster, self.site.memory.names().iter().map(|it| (it, 0)));
        let has_read_changes =
            read > archived || agent.shared.state.lock().counters.change_files > 0;
        if has_read_changes && catalog.highest_revision() < Some(read) {
            // Without a report, the run has broken off, and the agent has counted that.
            let is_reported = unsaved.is_some_and(|it| it.contains(&read.to_string()));
            assert!(is_reported || !agent.shared.state.lock().is_unbroken());
            self.count("reported loss");
        }
    }

    fn force_new_cluster(&mut self) {
        let (records, source) = {
            let mut world = self.site.world();
            // The survivor may lack the last revisions.
            let lost = world.below(3).min(world.revision() - world.start);
            let highest = (world.revision() - lost).max(world.token - lost);
            let source = CounterSource { highest, time_ms: world.time_ms() };
            (world.records_at(world.revision() - lost, &[]), source)
        };
        self.recover(records, source, "forced new cluster");
    }

    /// Restores the archive of any cluster so far, at its end, a revision or a true time.
    fn restore_archive(&mut self) {
        self.site.memory.set_faults(Faults::default());
        let clusters: Vec<_> = self.histories.keys().copied().collect();
        let newest = clusters[clusters.len() - 1];
        let cluster = if self.below(2) == 0 { newest } else { *self.pick(&clusters) };
        let (store, history) = (self.site.store(), &self.histories[&cluster]);
        let mut archive = Archive::new(&store, archive::list(&store, cluster).unwrap());
        archive.workspace.memory_bytes = 64 << 10;
        let revisions: Vec<_> = history.keys().copied().collect();
        let revision = *self.pick(&revisions);
        let time_ms = history[&revision].0 + self.below(1_000);
        let (trusts_agent, now_ms) = (self.below(2) == 0, self.site.world().now_ms);
        let at = Wanted::WallTime(WallTime { time_ms, trusts_agent, now_ms });
        let wanted = *self.pick(&[Wanted::Latest, Wanted::Revision(revision), at, at]);
        let folded = match archive.fold(wanted, None) {
            Ok(folded) => folded,
            Err(failure) => {
                let is_offset = failure.message.starts_with("cannot tell the state");
                assert!(is_offset || failure.message.starts_with("cannot restore"), "{failure}");
                let is_restorable = archive.catalog.plans(revision).next().is_some();
                assert!(wanted != Wanted::Revision(revision) || !is_restorable, "{failure}");
                return self.count(if is_offset { "refused time" } else { "refused point" });
            }
        };
        let (header, records) = self.read_backup(folded.file.reader().unwrap());
        let expected = match wanted {
            Wanted::Latest => archive.catalog.highest_revision().unwrap(),
            Wanted::Revision(revision) => revision,
            Wanted::Time(_) | Wanted::WallTime(_) => {
                *history.iter().rfind(|(_, (created_ms, _))| *created_ms <= time_ms).unwrap().0
            }
        };
        assert_eq!(header.revision, expected, "{wanted:?} in {:?}", archive.catalog);
        if wanted == at && !archive.catalog.offsets().is_empty() {
            self.count("time despite an offset");
        }
        self.recover(records, folded.reached, "restore of an archive");
    }

    /// Recovers a new cluster on a machine whose clock may be behind, as an operator would.
    fn recover(&mut self, records: Vec<KeyRecord>, source: CounterSource, kind: &'static str) {
        self.pass(1 + self.below(2) * 60_000);
        let behind_ms = *self.pick(&[0, 0, 0, HOUR_MS, 400 * DAY_MS]);
        let now_ms = self.site.world().now_ms - behind_ms;
        let checked = source.first_counter(CounterBound::Clock, now_ms);
        assert!(checked.is_err() || source.time_ms <= now_ms + CLOCK_TOLERANCE_MS);
        if checked.is_err() {
            self.count("refused clock");
        }
        let first = match checked {
            _ if behind_ms > 0 => source.first_counter(CounterBound::Floor(self.issued), now_ms),
            // This clock is right, and the source's was ahead.
            Err(_) => source.first_counter(CounterBound::UncheckedClock, now_ms),
            Ok(first) => Ok(first),
        };
        let first = first.unwrap();
        assert!(first > self.issued, "{kind}: {first} is not above {}", self.issued);
        if self.below(5) == 0 {
            // The command is interrupted after it has raised the counters, and runs again.
            self.issued = first;
            self.count("interrupted recovery");
            return self.recover(records, source, kind);
        }
        self.count(kind);
        self.replace_cluster(records, first);
    }

    fn replace_cluster(&mut self, records: Vec<KeyRecord>, first: u64) {
        // The old cluster is gone, and its agent has only what it has read.
        self.site.world().failure_percent = 100;
        self.stop_agent();
        {
            let mut world = self.site.world();
            (world.failure_percent, world.ahead_ms) = (0, 0);
            world.recover(records, first);
        }
        self.site.write(1);
        self.observe();
    }
}

/// `HOLDFAST_RECOVERY_CHAINS=N` runs another number of chains.
#[test]
fn recoveries_restore_exact_points_and_never_reuse_a_number() {
    let chains = std::env::var("HOLDFAST_RECOVERY_CHAINS").map_or(250, |it| it.parse().unwrap());
    let mut outcomes = BTreeMap::<_, u64>::new();
    for seed in 0..chains {
        eprintln!("seed {seed}");
        let mut chain = Chain::new(seed);
        (0..EVENTS_PER_CHAIN).for_each(|_| chain.event());
        for (outcome, count) in chain.outcomes {
            *outcomes.entry(outcome).or_default() += count;
        }
    }
    eprintln!("{outcomes:?}");
    assert_eq!(outcomes.len(), 10, "an outcome never occurred: {outcomes:?}");
}

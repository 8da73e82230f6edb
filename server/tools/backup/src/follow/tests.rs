//! Runs the agent's workers step by step, in a seeded order, against a simulated cluster and a
//! faulty store. The archive is then folded, and compared with the cluster's state at each revision.

use std::collections::BTreeSet;

use objects::{Faults, Keys, Memory, Store};

use self::model::{CLUSTER, Model, SKIPPED, World};
use super::bases::BaseTaker;
use super::keeper::Keeper;
use super::metrics::Sample;
use super::reader::Reader;
use super::shared::{Role, Shared};
use super::uploader::Uploader;
use super::worker::{Step, Worker};
use super::*;
use crate::archive::{self, Archive};
use crate::catalog::Catalog;
use crate::fold::Fold;
use crate::format::Record;
use crate::point::{WallTime, Wanted};

mod chains;
mod logs;
mod model;
mod unreadable;

/// The simulated time that one step takes.
const STEP_MS: u64 = 50;
const FAULTS: Faults = Faults { fail: 0.1, lose_answer: 0.1, list_late: 0.3, hang: 0.05 };

/// A cluster, a store, and the settings of the next agent.
struct Site {
    model: Model,
    memory: Memory,
    keys: Option<Keys>,
    settings: Settings,
}

/// An agent process. Dropping it kills it.
struct Agent {
    shared: Arc<Shared>,
    /// The reader comes first.
    workers: [Box<dyn Worker>; 4],
}

impl Site {
    fn new(seed: u64) -> Site {
        let settings = Settings {
            every_ms: 1_000,
            base_every_ms: DAY_MS,
            keep_ms: FOREVER_MS,
            keep_source: KeepSource::Confirmed,
            excluded: Vec::new(),
            spool_dir: std::env::temp_dir(),
            spool_bytes_max: 1 << 20,
        };
        let site =
            Site { model: Model::new(seed), memory: Memory::new(seed), keys: None, settings };
        site.write(5);
        site
    }

    fn world(&self) -> std::cell::RefMut<'_, World> {
        self.model.0.borrow_mut()
    }

    fn write(&self, revisions: usize) {
        (0..revisions).for_each(|_| self.world().write());
    }

    fn store(&self) -> Store {
        self.memory.store().with_keys(self.keys.clone())
    }

    fn catalog(&self) -> Catalog {
        archive::list(&self.store(), self.world().cluster).unwrap()
    }

    fn start(&self) -> Agent {
        let state = Arc::new(Mutex::new(State::new()));
        state.lock().activate(self.world().now_ms);
        let cluster = self.world().cluster;
        let shared =
            Arc::new(Shared::new(cluster, self.store(), self.settings.clone(), state).unwrap());
        let workers: [Box<dyn Worker>; 4] = [
            Box::new(Reader::new(Arc::clone(&shared), self.model.clone())),
            Box::new(Uploader(Arc::clone(&shared))),
            Box::new(BaseTaker::new(Arc::clone(&shared), self.model.clone())),
            Box::new(Keeper::new(Arc::clone(&shared))),
        ];
        Agent { shared, workers }
    }

    /// Runs one step of a random worker. The reader gets half of the steps. Fails if the agent
    /// would exit.
    fn step(&self, agent: &mut Agent) -> Result<Step, Failure> {
        self.world().now_ms += STEP_MS;
        let worker = usize::try_from(self.world().below(6).saturating_sub(2)).unwrap();
        let now_ms = self.world().now_ms;
        let step = agent.workers[worker].step(now_ms);
        step.or_else(|fault| agent.shared.state.lock().count(&fault).map_or(Ok(Step::Idle), Err))
    }

    fn run(&self, agent: &mut Agent, steps: usize) -> Result<(), Failure> {
        (0..steps).try_for_each(|_| self.step(agent).map(drop))
    }

    /// Ends all faults and writes, and runs `agent` until the current revision is restorable and
    /// every base is verified.
    fn settle(&self, agent: &mut Agent) {
        self.memory.set_faults(Faults::default());
        let revision = {
            let mut world = self.world();
            (world.write_percent, world.failure_percent, world.compaction_percent) = (0, 0, 0);
            world.revision()
        };
        for _ in 0..100 {
            self.run(agent, 100).unwrap();
            let state = agent.shared.state.lock();
            if state.archived() == revision && state.is_unbroken() && state.unverified.is_empty() {
                return assert_eq!(self.catalog().latest().unwrap().revision, revision);
            }
        }
        panic!("the agent does not catch up");
    }

    /// Starts an agent that has taken its first base.
    fn settled(&self) -> Agent {
        let mut agent = self.start();
        self.settle(&mut agent);
        agent
    }

    /// Folds the ends of each span, and every `stride`-th revision. Returns the number of spans.
    fn check(&self, stride: usize) -> usize {
        let mut archive = Archive::new(&self.store(), self.catalog());
        archive.workspace.memory_bytes = 64 << 10;
        let spans = archive.catalog.spans();
        for span in &spans {
            let (first, last) = (span.first.revision, span.last.revision);
            for revision in (first..last).step_by(stride).chain([last]) {
                let plan = archive.catalog.plans(revision).next().unwrap();
                let mut fold =
                    Fold::start(&archive.stored, &plan, &archive.workspace, None).unwrap();
                let (mut keys, mut leases) = (Vec::new(), BTreeSet::from([0]));
                while let Some(record) = fold.next().unwrap() {
                    match record {
                        Record::Key(key) => keys.push(key),
                        Record::Lease(lease) => assert!(leases.insert(lease.id)),
                        Record::Acl(_) | Record::Znode(_) => panic!("the model has no tree"),
                    }
                }
                let expected = self.world().records_at(revision, &self.settings.excluded);
                assert_eq!(keys, expected, "revision {revision}");
                assert!(fold.excluded.0.iter().eq(&self.settings.excluded), "revision {revision}");
                assert!(keys.iter().all(|key| leases.contains(&key.lease)), "revision {revision}");
            }
        }
        spans.len()
    }

    /// Returns the revision that a restore selects for a true time, or its error.
    fn revision_at(&self, time_ms: u64, trusts_agent: bool) -> Result<u64, String> {
        let wanted =
            Wanted::WallTime(WallTime { time_ms, trusts_agent, now_ms: self.world().now_ms });
        let mut archive = Archive::new(&self.store(), self.catalog());
        archive.workspace.memory_bytes = 64 << 10;
        archive.fold(wanted, None).map(|it| it.header.revision).map_err(|it| it.to_string())
    }

    fn remove_notes(&self) {
        let notes = self.memory.names().into_iter().filter(|name| name.contains(".v1"));
        notes.for_each(|name| self.memory.remove(&name));
    }

    fn begin_faults(&self) {
        self.memory.set_faults(FAULTS);
        let mut world = self.world();
        (world.write_percent, world.failure_percent) = (20, 5);
    }

    /// Compacts as far as the reader cursor allows.
    fn compact(&self) {
        let mut world = self.world();
        world.oldest = world.oldest.max(world.cursor);
    }

    fn compact_all(&self) {
        let mut world = self.world();
        world.oldest = world.revision();
    }
}

/// Runs a test for each seed. `HOLDFAST_FOLLOW_SEEDS=N` runs more of them.
fn for_seeds(test: impl Fn(Site)) {
    let seeds = std::env::var("HOLDFAST_FOLLOW_SEEDS").map_or(6, |seeds| seeds.parse().unwrap());
    for seed in 0..seeds {
        eprintln!("seed {seed}");
        let mut site = Site::new(seed);
        site.settings.excluded.extend((seed % 2 == 1).then(|| SKIPPED.into()));
        site.keys = (seed % 3 == 1).then(Keys::ephemeral);
        test(site);
    }
}

#[test]
fn kills_and_faults_leave_no_gap_while_the_cursor_holds_the_history() {
    for_seeds(|mut site| {
        site.settings.base_every_ms = 15_000;
        let mut agent = site.settled();
        site.begin_faults();
        for _ in 0..40 {
            let steps = usize::try_from(site.world().below(60)).unwrap();
            site.run(&mut agent, steps).unwrap();
            site.compact();
            agent = site.start();
        }
        site.settle(&mut agent);
        assert_eq!(site.check(7), 1);
    });
}

#[test]
fn two_active_agents_and_lost_history_never_yield_a_wrong_restore() {
    for_seeds(|mut site| {
        (site.settings.base_every_ms, site.settings.spool_bytes_max) = (20_000, 4_000);
        let mut agents = [site.start(), site.start()];
        site.begin_faults();
        site.world().compaction_percent = 3;
        for _ in 0..1_500 {
            let agent = &mut agents[usize::from(site.world().below(2) == 0)];
            let event = site.world().below(300);
            match event {
                0 => *agent = site.start(),
                1 => site.compact_all(),
                2 => agent.shared.state.lock().role = Role::Spare,
                3..=9 => agent.shared.state.lock().activate(0),
                _ => drop(site.step(agent).unwrap()),
            }
        }
        agents[0].shared.state.lock().activate(0);
        site.settle(&mut agents[0]);
        site.check(3);
        for agent in agents {
            assert_eq!(agent.shared.state.lock().counters.verification_failures, 0);
        }
    });
}

#[test]
fn retention_keeps_the_whole_period_restorable_across_kills() {
    const KEEP_MS: u64 = 20_000;
    for_seeds(|mut site| {
        (site.settings.base_every_ms, site.settings.keep_ms) = (8_000, KEEP_MS);
        let mut agent = site.settled();
        let first = site.catalog().bases()[0];
        for _ in 0..12 {
            site.begin_faults();
            site.run(&mut agent, 150).unwrap();
            agent = site.start();
            site.memory.set_faults(Faults::default());
            let (catalog, cutoff_ms) = (site.catalog(), site.world().now_ms - KEEP_MS);
            assert!(catalog.bases()[0].time_ms <= cutoff_ms.max(first.time_ms));
        }
        site.settle(&mut agent);
        assert_eq!(site.check(5), 1);
        let catalog = site.catalog();
        assert!(catalog.bases()[0] > first && catalog.changes()[0].first > first.revision + 1);
        assert!(!site.memory.names().contains(&first.exclusions_name(CLUSTER)));
    });
}

/// Regression: if an agent died between the two objects of a base, the exclusions stayed forever.
#[test]
fn retention_deletes_exclusions_whose_base_is_gone() {
    let mut site = Site::new(1);
    site.settings.excluded.push(SKIPPED.into());
    site.settings.base_every_ms = 100_000;
    let mut agent = site.settled();
    for _ in 0..3 {
        site.write(3);
        site.world().now_ms += 100_000;
        site.settle(&mut agent);
    }
    // The first base was being deleted, and the last one may still be on its way to the store.
    let bases = site.catalog().bases().to_vec();
    site.memory.remove(&bases[0].name(CLUSTER));
    site.memory.remove(&bases[3].name(CLUSTER));
    (site.settings.base_every_ms, site.settings.keep_ms) = (DAY_MS, 1_000);
    site.run(&mut site.settled(), 100).unwrap();
    let names = site.memory.names();
    let remain = bases.iter().map(|base| names.contains(&base.exclusions_name(CLUSTER)));
    assert_eq!(remain.collect::<Vec<_>>(), [false, true, true, true]);
}

#[test]
fn spool_bridges_an_outage_that_outlasts_the_history_until_it_is_full() {
    for (spool_bytes_max, spans) in [(1 << 20, 1), (2_000, 2)] {
        let mut site = Site::new(1);
        site.settings.spool_bytes_max = spool_bytes_max;
        let mut agent = site.settled();
        site.memory.set_faults(Faults { fail: 1.0, ..Faults::default() });
        for _ in 0..20 {
            site.write(5);
            site.run(&mut agent, 60).unwrap();
            site.compact_all();
        }
        assert_eq!(site.world().cursor, 5, "the cursor waits for the upload");
        assert!(agent.shared.state.lock().restorable_age_ms(site.world().now_ms) >= 60_000);
        site.settle(&mut agent);
        assert_eq!(site.check(1), spans);
        let state = agent.shared.state.lock();
        assert_eq!((state.gaps(), state.counters.history_losses), (spans - 1, spans as u64 - 1));
        assert!(state.restorable_age_ms(site.world().now_ms) < 1_000);
    }
}

#[test]
fn idle_cluster_stays_current_without_new_objects() {
    let site = Site::new(1);
    let mut agent = site.settled();
    let names = site.memory.names();
    site.run(&mut agent, 1_000).unwrap();
    assert_eq!(site.memory.names(), names);
    assert!(agent.shared.state.lock().restorable_age_ms(site.world().now_ms) < 1_000);
}

#[test]
fn changes_in_memory_are_uploaded_when_the_cluster_dies_or_the_agent_stops() {
    for is_stopping in [false, true] {
        let mut site = Site::new(1);
        site.settings.every_ms = DAY_MS;
        let mut agent = site.settled();
        for _ in 0..2 {
            site.write(10);
            site.run(&mut agent, 100).unwrap();
        }
        assert!(site.catalog().latest().unwrap().revision < 25);
        if is_stopping {
            site.write(10);
            agent.shared.state.lock().role = Role::Stopping;
            assert!((0..1_000).any(|_| site.step(&mut agent).unwrap() == Step::Finished));
        } else {
            site.world().failure_percent = 100;
            site.run(&mut agent, 100).unwrap();
        }
        assert_eq!(site.catalog().latest().unwrap().revision, site.world().revision());
    }
}

#[test]
fn corrupt_or_deleted_change_file_leads_to_a_new_base() {
    for is_deleted in [false, true] {
        let mut site = Site::new(1);
        site.settings.base_every_ms = if is_deleted { DAY_MS } else { 60_000 };
        let mut agent = site.settled();
        site.write(10);
        site.settle(&mut agent);
        let name = site.catalog().changes()[0].name(CLUSTER);
        if is_deleted {
            site.memory.remove(&name);
        } else {
            site.memory.set_raw(&name, b"hfchange".to_vec());
        }
        site.world().now_ms += 3_600_000;
        site.settle(&mut agent);
        let counters = agent.shared.state.lock().counters;
        let expected = if is_deleted { (2, 0) } else { (3, 1) };
        assert_eq!((counters.bases, counters.verification_failures), expected);
        assert_eq!(counters.object_losses, u64::from(is_deleted));
    }
}

#[test]
fn retention_spares_the_predecessor_of_a_corrupt_base() {
    let mut site = Site::new(1);
    site.settings.base_every_ms = 100_000;
    let mut agent = site.settled();
    for _ in 0..2 {
        site.write(10);
        site.world().now_ms += 100_000;
        site.settle(&mut agent);
    }
    let bases = site.catalog().bases().to_vec();
    site.memory.set_raw(&bases[1].name(CLUSTER), b"hfbackup".to_vec());
    (site.settings.base_every_ms, site.settings.keep_ms) = (DAY_MS, 50_000);
    site.run(&mut site.settled(), 200).unwrap();
    assert_eq!(site.catalog().bases()[0], bases[0]);
}

#[test]
fn changed_exclusions_or_new_encryption_start_a_new_base() {
    let mut site = Site::new(1);
    let mut agent = site.settled();
    site.write(10);
    site.settle(&mut agent);
    let new_bases = |site: &Site| site.settled().shared.state.lock().counters.bases;
    assert_eq!(new_bases(&site), 0);
    site.settings.excluded.push(SKIPPED.into());
    assert_eq!(new_bases(&site), 1);
    site.settings.excluded.clear();
    site.keys = Some(Keys::ephemeral());
    assert_eq!(new_bases(&site), 1);
}

/// Regression: an agent that died between its first change file and its new base left the old
/// base in use, and restores silently lacked the older keys of a prefix that was no longer excluded.
#[test]
fn exclusions_are_compared_with_those_of_the_newest_base() {
    let mut site = Site::new(1);
    site.settings.excluded.push(SKIPPED.into());
    site.settled();
    assert_eq!(site.settled().shared.state.lock().counters.bases, 0);

    site.settings.excluded.clear();
    let [mut reader, mut uploader, ..] = site.start().workers;
    site.write(10);
    while site.catalog().changes().is_empty() {
        let now_ms = site.world().now_ms;
        reader.step(now_ms).and_then(|_| uploader.step(now_ms)).unwrap();
    }
    let mut archive = Archive::new(&site.store(), site.catalog());
    assert!(
        archive.fold(Wanted::Latest, None).unwrap().omissions.excluded.contains(SKIPPED.as_bytes())
    );
    assert_eq!(site.settled().shared.state.lock().counters.bases, 1);
}

#[test]
fn agent_refuses_a_wrong_key_a_missing_permission_and_a_rolled_back_cluster() {
    let mut site = Site::new(1);
    let keys = Some(Keys::ephemeral());
    site.keys.clone_from(&keys);
    let mut running = site.settled();
    let names = site.memory.names();
    let refusal = |site: &Site| site.run(&mut site.start(), 100).unwrap_err().to_string();

    for other in [None, Some(Keys::ephemeral())] {
        site.keys = other;
        assert!(refusal(&site).contains("key"));
    }
    site.keys = keys;
    site.world().is_denied = true;
    assert!(refusal(&site).contains("ROLE backup,tail"));
    site.world().is_denied = false;
    site.world().revisions.pop();
    assert!(
        refusal(&site).contains("behind its own archive: it is at revision 4, the archive at 5")
    );
    assert_eq!(site.run(&mut running, 100).unwrap_err().exit, Exit::ConditionFalse);
    assert_eq!(site.memory.names(), names);
}

/// Regression: the agent refused a rolled-back cluster only until new writes passed the archive.
#[test]
fn agent_never_appends_the_history_that_follows_a_rollback() {
    for writes in [0, 20] {
        let site = Site::new(1);
        let mut running = site.settled();
        site.write(10);
        site.settle(&mut running);
        site.world().revisions.truncate(8);
        site.write(writes);
        assert_eq!(site.run(&mut running, 100).unwrap_err().exit, Exit::ConditionFalse);
        site.write(20);
        running.shared.state.lock().role = Role::Stopping;
        site.run(&mut running, 100).unwrap();
        assert_eq!(site.run(&mut site.start(), 100).unwrap_err().exit, Exit::ConditionFalse);
        assert_eq!(site.catalog().highest_revision(), Some(15));
    }
}

#[test]
fn local_clock_that_jumps_ahead_causes_one_base_and_no_delete() {
    let mut site = Site::new(1);
    (site.settings.base_every_ms, site.settings.keep_ms) = (100_000, DAY_MS);
    let mut agent = site.settled();
    for _ in 0..2 {
        site.world().now_ms += 100_000;
        site.settle(&mut agent);
    }
    for _ in 0..50 {
        site.world().now_ms += STEP_MS;
        let now_ms = site.world().now_ms + 365 * DAY_MS;
        for worker in &mut agent.workers {
            worker.step(now_ms).unwrap();
        }
    }
    assert_eq!(site.catalog().bases().len(), 4);
}

/// Regression: only the time of a change file revealed a rollback.
#[test]
fn rollback_is_detected_in_an_archive_that_ends_with_a_base() {
    let site = Site::new(1);
    site.settled();
    site.world().revisions.truncate(3);
    site.write(20);
    assert_eq!(site.run(&mut site.start(), 100).unwrap_err().exit, Exit::ConditionFalse);
}

/// Regression: the age of the restorable point stayed 0 until the local clock had caught up.
#[test]
fn stall_is_reported_if_the_local_clock_is_behind() {
    let site = Site::new(1);
    let mut agent = site.start();
    let mut run = |steps| {
        for _ in 0..steps {
            site.write(1);
            site.world().now_ms += STEP_MS;
            let now_ms = site.world().now_ms - DAY_MS;
            for worker in &mut agent.workers {
                worker.step(now_ms).ok();
            }
        }
        agent.shared.state.lock().restorable_age_ms(site.world().now_ms - DAY_MS)
    };
    assert!(run(100) < 3_000);
    site.memory.set_faults(Faults { fail: 1.0, ..Faults::default() });
    assert!(run(100) >= 100 * STEP_MS);
}

/// Regression: an agent that shared its lock with the agent of another store looked healthy.
#[test]
fn spare_is_ready_only_once_its_archive_has_a_base() {
    let site = Site::new(1);
    let mut spare = site.start();
    spare.shared.state.lock().role = Role::Spare;
    let mut problem = || {
        site.run(&mut spare, 400).unwrap();
        let (state, now_ms) = (&*spare.shared.state.lock(), site.world().now_ms);
        http::problem(&Sample { state, settings: &site.settings, now_ms })
    };
    assert!(problem().unwrap().contains("no base"));
    site.settled();
    assert_eq!(problem(), None);
}

/// Regression: a base that became due during the outage could precede the reader's check.
#[test]
fn base_of_a_rolled_back_cluster_is_not_uploaded() {
    let site = Site::new(1);
    let [.., mut base_taker, _] = site.settled().workers;
    let names = site.memory.names();
    site.world().revisions.truncate(3);
    site.write(1);
    site.world().now_ms += DAY_MS;
    let now_ms = site.world().now_ms;
    assert!((0..2).all(|_| base_taker.step(now_ms).is_err()));
    assert_eq!(site.memory.names(), names);
}

/// Regression: after one wrong clock, a time silently selected the state from before that clock.
#[test]
fn time_selects_the_true_state_or_fails_with_the_offset_of_the_clocks() {
    let site = Site::new(1);
    let mut agent = site.settled();
    let mut write_and_wait = || {
        site.write(1);
        site.settle(&mut agent);
        let world = site.world();
        (world.now_ms - 2_000, world.revision())
    };
    let (before_ms, before) = write_and_wait();
    site.world().ahead_ms = 3_600_000;
    write_and_wait();
    let (good_ms, good) = write_and_wait();
    write_and_wait();

    assert_eq!(site.revision_at(before_ms, false), Ok(before));
    assert_eq!(site.revision_at(good_ms, true), Ok(good));
    let error = site.revision_at(good_ms, false).unwrap_err();
    assert!(
        error.contains("3600 s ahead") && error.contains(&format!("revision {good} by")),
        "{error}"
    );

    // The agent of an earlier release has recorded no offset.
    site.remove_notes();
    assert!(site.revision_at(good_ms, false).unwrap_err().contains("the archive ends 359"));
    site.world().now_ms += DAY_MS;
    site.settled();
    assert!(site.revision_at(good_ms, true).unwrap_err().contains("3600 s ahead"));
}

/// Regression: a base reached the store before the changes that led to it, which showed as a gap.
#[test]
fn new_base_never_opens_a_gap() {
    for_seeds(|mut site| {
        (site.settings.every_ms, site.settings.base_every_ms) = (DAY_MS, 3_000);
        let mut agent = site.settled();
        site.world().write_percent = 10;
        for _ in 0..400 {
            site.step(&mut agent).unwrap();
            assert_eq!(site.catalog().gaps(), []);
        }
        assert!(site.catalog().bases().len() > 3);
    });
}

/// Regression: an agent with a shorter `--keep`, or with none, deleted most of an archive at once.
#[test]
fn only_a_confirmation_shortens_the_retention() {
    for is_recorded in [true, false] {
        let mut site = Site::new(1);
        site.settings.base_every_ms = 100_000;
        let mut agent = site.settled();
        for _ in 0..4 {
            site.write(3);
            site.world().now_ms += 100_000;
            site.settle(&mut agent);
        }
        if !is_recorded {
            site.remove_notes();
        }
        (site.settings.base_every_ms, site.settings.keep_ms) = (DAY_MS, 1_000);
        for (source, bases) in
            [(KeepSource::Default, 5), (KeepSource::Given, 5), (KeepSource::Confirmed, 2)]
        {
            site.settings.keep_source = source;
            site.run(&mut site.settled(), 100).unwrap();
            assert_eq!(site.catalog().bases().len(), bases, "{source:?}");
        }
        assert_eq!(site.catalog().retention().unwrap().keep_ms, 1_000);
    }
}

#[test]
fn stopping_agent_waits_for_a_first_base_that_it_has_read() {
    let site = Site::new(1);
    let mut agent = site.start();
    while agent.shared.state.lock().staged_base.is_none() {
        site.step(&mut agent).unwrap();
    }
    site.memory.set_faults(Faults { fail: 1.0, ..Faults::default() });
    agent.shared.state.lock().role = Role::Stopping;
    assert!((0..200).all(|_| site.step(&mut agent).unwrap() != Step::Finished));
    assert_eq!(agent.shared.unsaved().unwrap(), "the base at revision 5");
    site.memory.set_faults(Faults::default());
    assert!((0..200).any(|_| site.step(&mut agent).unwrap() == Step::Finished));
    assert_eq!((agent.shared.unsaved(), site.check(1)), (None, 1));
}

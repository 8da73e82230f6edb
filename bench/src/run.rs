//! Executes one run: prepares the keys, connects, applies the load, reads the keys back if a
//! history is recorded, and builds the report.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};
use tokio::task::JoinSet;

use crate::clock::Clock;
use crate::directory::Directory;
use crate::error::Error;
use crate::lane::{Lane, Shared};
use crate::load::Load;
use crate::locks::Locks;
use crate::material::Values;
use crate::mix::Mix;
use crate::options::{OpKind, Plan};
use crate::pace::{Pace, Window};
use crate::pacer;
use crate::progress;
use crate::random::Random;
use crate::report::{Course, Report};
use crate::scribe::{HistoryFile, Scribe};
use crate::sweep::{Act, Sweep};
use crate::tally::{Meter, Tally};

/// Number of connections that prepare the keys.
const FILL_LANES: u32 = 4;
const FILL_INFLIGHT_MAX: usize = 256;
const FILL_BYTES_MAX: usize = 4 << 20;
/// Maximum number of concurrent connection attempts. More could overflow the server's listen
/// backlog.
const CONNECTING_MAX: usize = 32;

/// Executes the run that `plan` describes on a new runtime.
pub fn run(plan: Plan) -> Result<Report, Error> {
    runtime(plan.threads)?.block_on(Run::new(plan)?.make())
}

/// Writes every key of `plan` once, so that later runs can skip this step.
pub fn write_keys(plan: Plan) -> Result<(), Error> {
    runtime(plan.threads)?.block_on(Run::new(plan)?.write_keys())
}

/// Builds a runtime with `threads` worker threads. With one thread, tasks run on the calling
/// thread.
pub fn runtime(threads: u32) -> Result<tokio::runtime::Runtime, Error> {
    let mut runtime = match threads {
        1 => tokio::runtime::Builder::new_current_thread(),
        _ => tokio::runtime::Builder::new_multi_thread(),
    };
    runtime.worker_threads(threads as usize).enable_all().build().map_err(Error::Runtime)
}

/// A worker with the state that it keeps between the phases of a run.
struct Worker {
    number: u32,
    lane: Lane,
    scribe: Option<Scribe>,
}

struct Run {
    plan: Arc<Plan>,
    shared: Arc<Shared>,
    values: Arc<Values>,
    mix: Arc<Mix>,
    tally: Arc<Mutex<Tally>>,
    wakes: Vec<Arc<Notify>>,
    history: Option<Arc<HistoryFile>>,
}

impl Run {
    fn new(plan: Plan) -> Result<Run, Error> {
        let history = plan.history.as_deref().map(HistoryFile::create).transpose()?.map(Arc::new);
        let shared = Shared {
            clock: Clock::start(),
            directory: Directory::new(plan.endpoints.clone()),
            tls: plan.tls.clone(),
            target: plan.target,
            timeout_ns: plan.timeout_ns,
            ops: AtomicU64::new(0),
            reconnects: AtomicU64::new(0),
        };
        Ok(Run {
            shared: Arc::new(shared),
            values: Arc::new(Values::new(plan.value_bytes, plan.seed)),
            mix: Arc::new(Mix::new(plan.op, plan.keys, plan.range_limit)),
            tally: Arc::default(),
            wakes: (0..plan.lanes).map(|_| Arc::new(Notify::new())).collect(),
            history,
            plan: Arc::new(plan),
        })
    }

    async fn make(&self) -> Result<Report, Error> {
        self.prepare().await?;
        let workers = self.connected_workers().await?;
        let ops_before = self.shared.ops.load(Ordering::Relaxed);
        let begin = self.shared.clock.now_ns();
        let from = begin + self.plan.warmup_ns;
        let until = from + self.plan.measured_ns;
        let window = Window { from, until, deadline: until + self.plan.timeout_ns };
        let watch = tokio::spawn(progress::watch(Arc::clone(&self.shared), window));
        let workers = tokio::select! {
            workers = self.load(workers, begin, window) => workers?,
            error = self.keep_pace(begin) => return Err(error),
        };
        let measured_ns = window.measured_ns(self.tally.lock().last_done_ns);
        let course = Course {
            measured_ns,
            ops_in_all: self.shared.ops.load(Ordering::Relaxed) - ops_before,
            inserted: self.mix.inserted(),
            reconnects: self.shared.reconnects.load(Ordering::Relaxed),
            gap_ns: watch.await.expect("the progress task does not panic"),
        };
        self.read_back(workers).await?;
        if let Some(history) = &self.history {
            history.finish()?;
        }
        let tally = self.tally.lock();
        if tally.ops() == 0 {
            return Err(Error::NothingDone { errors: tally.errors.clone() });
        }
        Ok(Report::new(&self.plan, &tally, course))
    }

    /// Runs the pacer of an open loop. Returns only if the pacer fails, and never in a closed loop.
    async fn keep_pace(&self, begin: u64) -> Error {
        let Some(rate) = self.plan.rate else { return std::future::pending().await };
        let Err(error) = pacer::wake_in_turn(self.shared.clock, begin, rate, &self.wakes).await;
        Error::Runtime(error)
    }

    async fn connected_workers(&self) -> Result<Vec<Worker>, Error> {
        let inflight = self.plan.inflight;
        let mut tasks = JoinSet::new();
        let turns = Arc::new(Semaphore::new(CONNECTING_MAX));
        for (number, wake) in (0..).zip(&self.wakes) {
            let wake = self.plan.rate.map(|_| Arc::clone(wake));
            let mut lane = Lane::new(Arc::clone(&self.shared), wake, inflight);
            let (file, turns) = (self.history.clone(), Arc::clone(&turns));
            tasks.spawn(async move {
                let _turn = turns.acquire().await;
                lane.open().await?;
                let scribe = file.map(|file| Scribe::new(file, number, inflight));
                Ok(Worker { number, lane, scribe })
            });
        }
        join(tasks).await
    }

    /// Writes the keys that the workload will read. For a recorded run, deletes the keys instead,
    /// because a history starts from an empty state.
    async fn prepare(&self) -> Result<(), Error> {
        if self.plan.op == OpKind::Lock {
            Ok(())
        } else if self.history.is_some() {
            self.fill("deleting", |_| Act::Delete).await
        } else if self.plan.op == OpKind::Put || self.plan.is_filled {
            Ok(())
        } else {
            self.write_keys().await
        }
    }

    async fn write_keys(&self) -> Result<(), Error> {
        let random = |lane| Random::new(!self.plan.seed, u64::from(lane));
        self.fill("writing", |lane| Act::Put(Arc::clone(&self.values), random(lane))).await
    }

    /// Applies an action to every key. Dedicated workers keep this phase fast regardless of the
    /// run's concurrency.
    async fn fill(&self, what: &'static str, act: impl Fn(u32) -> Act) -> Result<(), Error> {
        let inflight = (FILL_BYTES_MAX / self.plan.value_bytes.max(1)).clamp(1, FILL_INFLIGHT_MAX);
        let inflight = u32::try_from(inflight).expect("the value is clamped");
        let sweeps = (0..FILL_LANES).map(|number| {
            let lane = Lane::new(Arc::clone(&self.shared), None, inflight);
            let worker = Worker { number, lane, scribe: None };
            (worker, self.new_sweep(act(number), number, FILL_LANES, inflight))
        });
        self.sweep(what, sweeps.collect()).await
    }

    /// Reads every key after the load, so that the history includes the effect of the last writes.
    async fn read_back(&self, workers: Vec<Worker>) -> Result<(), Error> {
        if self.history.is_none() || self.plan.op == OpKind::Lock {
            return Ok(());
        }
        let Plan { lanes, inflight, .. } = *self.plan;
        let sweeps = workers.into_iter().map(|mut worker| {
            let scribe =
                worker.scribe.take().expect("every worker of a recorded run has a recorder");
            let sweep = self.new_sweep(Act::Get(scribe), worker.number, lanes, inflight);
            (worker, sweep)
        });
        self.sweep("reading back", sweeps.collect()).await
    }

    fn new_sweep(&self, act: Act, lane: u32, lanes: u32, inflight: u32) -> Sweep {
        Sweep::new(act, self.plan.keys, lane, lanes, inflight, self.shared.clock.now_ns())
    }

    async fn sweep(&self, what: &'static str, sweeps: Vec<(Worker, Sweep)>) -> Result<(), Error> {
        let shared = Arc::clone(&self.shared);
        let progress = tokio::spawn(progress::show_keys(shared, what, self.plan.keys));
        let mut tasks = JoinSet::new();
        for (mut worker, mut sweep) in sweeps {
            tasks.spawn(async move {
                worker.lane.run(&mut sweep).await?;
                sweep.finish()
            });
        }
        let result = join(tasks).await;
        progress.abort();
        result.map(drop)
    }

    async fn load(
        &self,
        workers: Vec<Worker>,
        begin: u64,
        window: Window,
    ) -> Result<Vec<Worker>, Error> {
        let mut tasks = JoinSet::new();
        for mut worker in workers {
            let lanes = u64::from(self.plan.lanes);
            let pace = match self.plan.rate {
                None => Pace::closed(begin, window),
                Some(rate) => Pace::open(begin, window, rate, u64::from(worker.number), lanes),
            };
            let (meter, scribe) = (Meter::new(Arc::clone(&self.tally)), worker.scribe.take());
            if self.plan.op == OpKind::Lock {
                let locks = Locks::new(&self.plan, worker.number, pace, meter, scribe);
                tasks.spawn(load_locks(worker, locks));
            } else {
                let (mix, values) = (Arc::clone(&self.mix), Arc::clone(&self.values));
                let mut load = Load::new(&self.plan, worker.number, pace, meter, mix, values);
                if let Some(scribe) = scribe {
                    load = load.recorded(&self.plan, scribe);
                }
                tasks.spawn(load_keys(worker, load));
            }
        }
        join(tasks).await
    }
}

async fn load_keys(mut worker: Worker, mut load: Load) -> Result<Worker, Error> {
    worker.lane.run(&mut load).await?;
    worker.scribe = load.finish();
    Ok(worker)
}

async fn load_locks(mut worker: Worker, mut locks: Locks) -> Result<Worker, Error> {
    worker.lane.run(&mut locks).await?;
    locks.finish();
    Ok(worker)
}

/// Collects the results of all tasks. The first error is returned and aborts the remaining tasks.
async fn join<T: 'static>(mut tasks: JoinSet<Result<T, Error>>) -> Result<Vec<T>, Error> {
    let mut results = Vec::new();
    while let Some(result) = tasks.join_next().await {
        results.push(result.expect("no task panics or is cancelled")?);
    }
    Ok(results)
}

//! Executes one run: prepares the keys, connects, applies the load, reads the keys back if a
//! history is recorded, and builds the report.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use client::Client;
use parking_lot::Mutex;
use redis::aio::MultiplexedConnection;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{Notify, Semaphore};
use tokio::task::JoinSet;

use self::summary::{RunTotals, build_report};
use crate::clock::cpu_time;
use crate::error::Error;
use crate::load::counters::{Counters, Meter};
use crate::load::data::{Values, key};
use crate::load::jobs::kv::KvJob;
use crate::load::jobs::locks::LockJob;
use crate::load::jobs::sweep::{Action, Sweep};
use crate::load::mix::Mix;
use crate::load::plan::{Driver, OpKind, Plan};
use crate::load::progress;
use crate::load::random::Random;
use crate::load::recorder::{HistoryFile, Recorder};
use crate::load::revisions::Revisions;
use crate::load::schedule::{Schedule, Window, pacer};
use crate::load::tasks::Task;
use crate::load::worker::{Shared, Worker};
use crate::report::Report;
use crate::targets::{Target, library};

mod summary;

/// Number of connections that write or delete the benchmark's keys before the measured load starts.
const FILL_WORKERS: u32 = 4;
const FILL_INFLIGHT_MAX: usize = 256;
const FILL_BYTES_MAX: usize = 4 << 20;
/// Maximum number of concurrent connection attempts. More could overflow the server's listen
/// backlog.
const CONNECTING_MAX: usize = 32;

/// Executes the run that `plan` describes on a new runtime.
pub fn run(plan: Plan) -> Result<Report, Error> {
    runtime(plan.threads)?.block_on(Run::new(plan)?.execute())
}

/// Like [`run`], but lets the warm-up's requests finish, and then calls `start_counting`. A counter
/// that starts there sees only the operations in [`Report::ops_in_all`]: no preparation, no new
/// connection, and no buffer's first growth. Requires: the plan uses the raw driver.
pub fn run_counted<T>(
    plan: Plan,
    start_counting: impl FnOnce() -> T,
) -> Result<(Report, T), Error> {
    runtime(plan.threads)?.block_on(async {
        let run = Run::new(plan)?;
        let (states, _) = run.apply(run.set_up().await?, run.plan.warmup_ns, 0).await?;
        // The last requests of the warm-up were recorded as late.
        *run.counters.lock() = Counters::default();
        let counter = start_counting();
        let (_, totals) = run.apply(Connections::Raw(states), 0, run.plan.measured_ns).await?;
        Ok((run.report(totals)?, counter))
    })
}

/// Writes every key of `plan` once, so that later runs can skip this step.
pub fn write_keys(plan: Plan) -> Result<(), Error> {
    runtime(plan.threads)?.block_on(Run::new(plan)?.write_keys())
}

/// Builds a runtime with `threads` worker threads. With one thread, tasks run on the calling
/// thread.
pub fn runtime(threads: u32) -> Result<Runtime, Error> {
    let mut runtime = match threads {
        1 => Builder::new_current_thread(),
        _ => Builder::new_multi_thread(),
    };
    runtime.worker_threads(threads as usize).enable_all().build().map_err(Error::Runtime)
}

/// Builds a runtime whose tasks run on one other thread, also while the calling thread blocks.
pub fn background_runtime() -> Result<Runtime, Error> {
    Builder::new_multi_thread().worker_threads(1).enable_all().build().map_err(Error::Runtime)
}

/// A worker, which drives one connection, with the state that it keeps between the phases of a run.
struct WorkerState {
    number: u32,
    worker: Worker,
    recorder: Option<Recorder>,
}

/// The connections of a run.
enum Connections {
    Raw(Vec<WorkerState>),
    Holdfast(Vec<Client>),
    Redis(Vec<MultiplexedConnection>),
}

struct Run {
    plan: Arc<Plan>,
    shared: Arc<Shared>,
    values: Arc<Values>,
    mix: Arc<Mix>,
    /// Empty unless the workload is [`OpKind::Txn`].
    revisions: Arc<Revisions>,
    counters: Arc<Mutex<Counters>>,
    wakes: Vec<Arc<Notify>>,
    history: Option<Arc<HistoryFile>>,
}

impl Run {
    fn new(plan: Plan) -> Result<Run, Error> {
        let history = plan.history.as_deref().map(HistoryFile::create).transpose()?.map(Arc::new);
        let shared =
            Shared::new(plan.target, plan.endpoints.clone(), plan.tls.clone(), plan.timeout_ns);
        Ok(Run {
            shared: Arc::new(shared),
            values: Arc::new(Values::new(plan.value_bytes, plan.seed)),
            mix: Arc::new(Mix::new(plan.op, plan.keys, plan.range_limit)),
            revisions: Arc::new(Revisions::new(if plan.op == OpKind::Txn {
                plan.keys
            } else {
                0
            })?),
            counters: Arc::default(),
            wakes: (0..plan.callers()).map(|_| Arc::new(Notify::new())).collect(),
            history,
            plan: Arc::new(plan),
        })
    }

    async fn execute(&self) -> Result<Report, Error> {
        let Plan { warmup_ns, measured_ns, .. } = *self.plan;
        let (states, totals) = self.apply(self.set_up().await?, warmup_ns, measured_ns).await?;
        self.read_back(states).await?;
        if let Some(history) = &self.history {
            history.finish()?;
        }
        self.report(totals)
    }

    /// Prepares the keys, and connects.
    async fn set_up(&self) -> Result<Connections, Error> {
        self.prepare().await?;
        if self.plan.op == OpKind::Txn {
            // Without the current revisions, the first update of every key would be a conflict.
            self.fill("reading", |_| Action::GetRevision(Arc::clone(&self.revisions))).await?;
        }
        self.connect().await
    }

    /// Applies the load for a warm-up and a measurement, and waits for the last replies.
    async fn apply(
        &self,
        connections: Connections,
        warmup_ns: u64,
        measured_ns: u64,
    ) -> Result<(Vec<WorkerState>, RunTotals), Error> {
        let (ops_before, cpu_before) = (self.shared.ops.load(Ordering::Relaxed), cpu_time());
        let begin = self.shared.clock.now_ns();
        let from = begin + warmup_ns;
        let until = from + measured_ns;
        let window = Window { from, until, deadline: until + self.plan.timeout_ns };
        let monitor = tokio::spawn(progress::monitor(Arc::clone(&self.shared), window));
        let states = tokio::select! {
            states = self.load(connections, begin, window) => states?,
            error = self.run_pacer(begin) => return Err(error),
        };
        let measured_ns = window.measured_ns(self.counters.lock().last_done_ns);
        let totals = RunTotals {
            measured_ns,
            ops_in_all: self.shared.ops.load(Ordering::Relaxed) - ops_before,
            inserted: self.mix.inserted(),
            reconnects: self.shared.reconnects.load(Ordering::Relaxed),
            cpu: cpu_time().saturating_sub(cpu_before),
            gap_ns: monitor.await.expect("the progress task does not panic"),
        };
        Ok((states, totals))
    }

    fn report(&self, totals: RunTotals) -> Result<Report, Error> {
        let counters = self.counters.lock();
        if counters.ops() == 0 {
            return Err(Error::NothingDone { errors: counters.errors.clone() });
        }
        Ok(build_report(&self.plan, &counters, totals))
    }

    /// Runs the pacer, which wakes workers when open-loop operations are due. Returns only if the
    /// pacer fails. A closed loop has no pacer, so the future then never completes.
    async fn run_pacer(&self, begin: u64) -> Error {
        let Some(rate) = self.plan.rate else { return std::future::pending().await };
        let Err(error) = pacer::wake_round_robin(self.shared.clock, begin, rate, &self.wakes).await;
        Error::Runtime(error)
    }

    /// Connects in advance, so that connection setup is not measured.
    async fn connect(&self) -> Result<Connections, Error> {
        let Plan { driver, target, endpoints, tls, connections, .. } = &*self.plan;
        if *driver == Driver::Raw {
            return self.connect_workers().await.map(Connections::Raw);
        }
        let unreachable = |problem| Error::Unreachable { endpoints: endpoints.join(","), problem };
        if *target == Target::Redis {
            let mut all = Vec::new();
            for _ in 0..*connections {
                let connection = library::redis(&endpoints[0]).await;
                all.push(connection.map_err(|error| unreachable(error.to_string()))?);
            }
            return Ok(Connections::Redis(all));
        }
        let mut all = Vec::new();
        for _ in 0..*connections {
            let client = library::holdfast(endpoints, tls.as_ref())?;
            client.get(key(0).to_vec()).await.map_err(|error| unreachable(error.to_string()))?;
            // The default timeout adapts to the cluster, as it does for an application.
            let timeout = Duration::from_nanos(self.plan.timeout_ns);
            all.push(if timeout == client.timeout() {
                client
            } else {
                client.with_timeout(timeout)
            });
        }
        Ok(Connections::Holdfast(all))
    }

    async fn connect_workers(&self) -> Result<Vec<WorkerState>, Error> {
        let inflight = self.plan.inflight;
        let mut tasks = JoinSet::new();
        let permits = Arc::new(Semaphore::new(CONNECTING_MAX));
        for (number, wake) in (0..).zip(&self.wakes) {
            let wake = self.plan.rate.map(|_| Arc::clone(wake));
            let mut worker = Worker::new(Arc::clone(&self.shared), wake, inflight);
            let (file, permits) = (self.history.clone(), Arc::clone(&permits));
            tasks.spawn(async move {
                let _permit = permits.acquire().await;
                worker.open().await?;
                let recorder = file.map(|file| Recorder::new(file, number, inflight));
                Ok(WorkerState { number, worker, recorder })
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
            self.fill("deleting", |_| Action::Delete).await
        } else if self.plan.op == OpKind::Put || self.plan.is_filled {
            Ok(())
        } else {
            self.write_keys().await
        }
    }

    async fn write_keys(&self) -> Result<(), Error> {
        let random = |worker| Random::new(!self.plan.seed, u64::from(worker));
        self.fill("writing", |worker| Action::Put(Arc::clone(&self.values), random(worker))).await
    }

    /// Writes, reads or deletes every key once, as `action` specifies. This phase uses
    /// `FILL_WORKERS` separate connections, so it is fast even if the measured load has little
    /// concurrency.
    async fn fill(&self, what: &'static str, action: impl Fn(u32) -> Action) -> Result<(), Error> {
        let inflight = (FILL_BYTES_MAX / self.plan.value_bytes.max(1)).clamp(1, FILL_INFLIGHT_MAX);
        let inflight = u32::try_from(inflight).expect("the value is clamped");
        let sweeps = (0..FILL_WORKERS).map(|number| {
            let worker = Worker::new(Arc::clone(&self.shared), None, inflight);
            let state = WorkerState { number, worker, recorder: None };
            (state, self.new_sweep(action(number), number, FILL_WORKERS, inflight))
        });
        self.sweep(what, sweeps.collect()).await
    }

    /// Reads every key after the load, so that the history includes the effect of the last writes.
    async fn read_back(&self, states: Vec<WorkerState>) -> Result<(), Error> {
        if self.history.is_none() || self.plan.op == OpKind::Lock {
            return Ok(());
        }
        let Plan { connections, inflight, .. } = *self.plan;
        let sweeps = states.into_iter().map(|mut state| {
            let recorder =
                state.recorder.take().expect("every worker of a recorded run has a recorder");
            let sweep = self.new_sweep(Action::Get(recorder), state.number, connections, inflight);
            (state, sweep)
        });
        self.sweep("reading back", sweeps.collect()).await
    }

    fn new_sweep(&self, action: Action, worker: u32, workers: u32, inflight: u32) -> Sweep {
        Sweep::new(action, self.plan.keys, worker, workers, inflight, self.shared.clock.now_ns())
    }

    async fn sweep(
        &self,
        what: &'static str,
        sweeps: Vec<(WorkerState, Sweep)>,
    ) -> Result<(), Error> {
        let shared = Arc::clone(&self.shared);
        let progress = tokio::spawn(progress::show_keys(shared, what, self.plan.keys));
        let mut tasks = JoinSet::new();
        for (mut state, mut sweep) in sweeps {
            tasks.spawn(async move {
                state.worker.run(&mut sweep).await?;
                sweep.finish()
            });
        }
        let result = join(tasks).await;
        progress.abort();
        result.map(drop)
    }

    /// Applies the load. Returns the workers of a raw run.
    async fn load(
        &self,
        connections: Connections,
        begin: u64,
        window: Window,
    ) -> Result<Vec<WorkerState>, Error> {
        let tasks = (0..).zip(&self.wakes).map(|(number, wake)| {
            let task = Task {
                shared: Arc::clone(&self.shared),
                mix: Arc::clone(&self.mix),
                values: Arc::clone(&self.values),
                random: Random::new(self.plan.seed, u64::from(number)),
                schedule: self.schedule(number, begin, window),
                meter: Meter::new(Arc::clone(&self.counters)),
            };
            (task, Arc::clone(wake))
        });
        let running: JoinSet<()> = match connections {
            Connections::Raw(states) => return self.load_workers(states, begin, window).await,
            Connections::Holdfast(all) if self.plan.driver == Driver::Batches => {
                let tasks = tasks.zip(all.into_iter().cycle());
                tasks
                    .map(|((task, _), client)| task.send_batches(client, self.plan.batch))
                    .collect()
            }
            Connections::Holdfast(all) => {
                let tasks = tasks.zip(all.into_iter().cycle());
                tasks.map(|((task, wake), client)| task.call(client, wake)).collect()
            }
            Connections::Redis(all) => {
                let tasks = tasks.zip(all.into_iter().cycle());
                tasks.map(|((task, wake), connection)| task.call(connection, wake)).collect()
            }
        };
        running.join_all().await;
        Ok(Vec::new())
    }

    /// The schedule of the worker or task `number`.
    fn schedule(&self, number: u32, begin: u64, window: Window) -> Schedule {
        let (number, callers) = (u64::from(number), u64::from(self.plan.callers()));
        match self.plan.rate {
            None => Schedule::closed(begin, window),
            Some(rate) => Schedule::open(begin, window, rate, number, callers),
        }
    }

    async fn load_workers(
        &self,
        states: Vec<WorkerState>,
        begin: u64,
        window: Window,
    ) -> Result<Vec<WorkerState>, Error> {
        let mut tasks = JoinSet::new();
        for mut state in states {
            let schedule = self.schedule(state.number, begin, window);
            let (meter, recorder) = (Meter::new(Arc::clone(&self.counters)), state.recorder.take());
            if self.plan.op == OpKind::Lock {
                let locks = LockJob::new(&self.plan, state.number, schedule, meter, recorder);
                tasks.spawn(load_locks(state, locks));
            } else {
                let (mix, values) = (Arc::clone(&self.mix), Arc::clone(&self.values));
                let (number, revisions) = (state.number, Arc::clone(&self.revisions));
                let mut load =
                    KvJob::new(&self.plan, number, schedule, meter, mix, values, revisions);
                if let Some(recorder) = recorder {
                    load = load.with_recorder(&self.plan, recorder);
                }
                tasks.spawn(load_keys(state, load));
            }
        }
        join(tasks).await
    }
}

async fn load_keys(mut state: WorkerState, mut load: KvJob) -> Result<WorkerState, Error> {
    state.worker.run(&mut load).await?;
    state.recorder = load.finish();
    Ok(state)
}

async fn load_locks(mut state: WorkerState, mut locks: LockJob) -> Result<WorkerState, Error> {
    state.worker.run(&mut locks).await?;
    locks.finish();
    Ok(state)
}

/// Collects the results of all tasks. On the first error, aborts the remaining tasks and returns
/// that error.
pub(crate) async fn join<T: 'static>(
    mut tasks: JoinSet<Result<T, Error>>,
) -> Result<Vec<T>, Error> {
    let mut results = Vec::new();
    while let Some(result) = tasks.join_next().await {
        results.push(result.expect("no task panics or is cancelled")?);
    }
    Ok(results)
}

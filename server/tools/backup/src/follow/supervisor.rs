//! Runs an agent: connects, competes for the lock, schedules the workers, and stops cleanly.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "any other response type, present or future, is a server bug"
)]

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use client::{Client, KeyRange, LockGuard, LockOptions, Session, Wait};
use ctl::connect::{ConnectArgs, unexpected};
use ctl::outcome::Failure;
use ctl::signals::Signals;
use ctl::timing::{CLEANUP_TIMEOUT, OUTAGE_PAUSE, POLL_INTERVAL};
use ctl::tree::count_znodes;
use objects::Store;
use parking_lot::Mutex;
use protocol::{ErrorCode, Request, Response, SESSION_TTL_MS_DEFAULT};
use rustix::process::Signal;
use support::clock::Clock;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::bases::BaseTaker;
use super::cluster::Remote;
use super::identity::Names;
use super::keeper::Keeper;
use super::policy::Settings;
use super::reader::Reader;
use super::shared::{Role, Shared, State};
use super::uploader::Uploader;
use super::worker::{Fault, Step, Worker};
use crate::figures::NodeFigures;
use crate::import::Unfinished;
use crate::plaintext::PlaintextArgs;

/// How long an agent waits for its last uploads after a signal.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(20);
/// How often an agent without a key checks whether a node has begun to encrypt its data.
const ENCRYPTION_CHECK_INTERVAL: Duration = Duration::from_mins(1);
/// The least time between two log lines about the failures of one job.
const LOG_EVERY_MS: u64 = 30_000;
/// The scheduling priority of the verification, which must not slow down a node on this machine.
const KEEPER_NICENESS: i32 = 10;

/// An agent process.
pub(super) struct Supervisor {
    pub(super) connect: ConnectArgs,
    pub(super) client: Client,
    pub(super) store: Store,
    pub(super) settings: Settings,
    pub(super) state: Arc<Mutex<State>>,
    pub(super) plaintext: PlaintextArgs,
}

/// Reports the failures of one job, and computes its backoff.
struct Retries {
    job: &'static str,
    state: Arc<Mutex<State>>,
    backoff_max: Duration,
    /// The number of consecutive failures.
    failures: u32,
    logged_ms: u64,
}

/// The end of a worker: the reader has finished, or any worker has failed for good.
type Ended = Result<(), Failure>;

impl Supervisor {
    /// Follows the cluster until a signal or a fatal error, and then uploads the remaining changes.
    pub(super) async fn run(&self) -> Result<(), Failure> {
        let mut signals = Signals::catch_all(&[Signal::INT, Signal::TERM])?;
        // Like a node, an agent survives the SIGHUP of a log rotation or a closed terminal.
        let _ignored = Signals::catch_all(&[Signal::HUP])?;
        let (shared, names) = tokio::select! {
            prepared = self.prepare() => prepared?,
            _ = signals.next() => return Ok(()),
        };
        let (mut ended, mut session) = (self.spawn_workers(&shared, &names)?, None);
        let outcome = tokio::select! {
            Err(failure) = self.compete(&names, &mut session) => Err(failure),
            failure = self.watch_encryption() => Err(failure),
            Some(outcome) = ended.recv() => outcome,
            _ = signals.next() => Ok(()),
        };
        self.state.lock().role = Role::Stopping;
        if let Err(failure) = &outcome {
            // A spare may be able to continue, and must not wait for the store with this agent.
            close(session.take()).await;
            if let Some(unsaved) = shared.unsaved() {
                tracing::error!("{}; uploading {unsaved} before exiting", failure.message);
            }
        }
        let is_flushed = self.flush(&mut ended, &mut signals, outcome.is_err()).await;
        close(session).await;
        if is_flushed {
            if self.state.lock().restorable().is_none() {
                tracing::warn!("the archive has no base yet, so nothing is restorable");
            }
            return outcome;
        }
        let archived = self.state.lock().archived();
        let unsaved = shared.unsaved();
        let stopped = |unsaved| format!("stopped before uploading {unsaved}");
        Err(match (outcome, unsaved) {
            (Err(failure), None) => failure,
            (Err(failure), Some(unsaved)) => {
                Failure { message: format!("{}; {}", failure.message, stopped(unsaved)), ..failure }
            }
            (Ok(()), unsaved) => {
                let unsaved = unsaved.unwrap_or(format!("the changes after revision {archived}"));
                Failure::failed(stopped(unsaved)).hint(
                    "restart the backup agent soon: it resumes while the cluster has these changes",
                )
            }
        })
    }

    /// Waits for the last uploads, and returns whether they have succeeded.
    ///
    /// After a fatal error, the agent may hold the only copy of some changes, so only a signal
    /// limits the wait. A store that has never accepted this agent ends it at once.
    async fn flush(
        &self,
        ended: &mut mpsc::UnboundedReceiver<Ended>,
        signals: &mut Signals,
        has_failed: bool,
    ) -> bool {
        let mut flushed = pin!(async {
            while let Some(end) = ended.recv().await {
                if end.is_ok() || self.state.lock().is_rejected {
                    return end.is_ok();
                }
            }
            false
        });
        if has_failed {
            tokio::select! {
                is_flushed = &mut flushed => return is_flushed,
                _ = signals.next() => {}
            }
        }
        tokio::select! {
            is_flushed = timeout(FLUSH_TIMEOUT, flushed) => is_flushed.unwrap_or(false),
            _ = signals.next() => false,
        }
    }

    /// Waits until the cluster and the store respond, and until there is something to archive. An
    /// agent leaves an empty cluster alone, because a restore of release 0.1.6 refuses a cluster
    /// with locks.
    async fn prepare(&self) -> Result<(Arc<Shared>, Names), Failure> {
        let mut retries = Retries::new("starting", &self.state, OUTAGE_PAUSE);
        let shared = loop {
            match self.open_archive().await {
                Ok(shared) => break shared,
                Err(fault) => sleep(retries.fail(&fault)?).await,
            }
        };
        tracing::info!("archiving cluster {:032x} in {}", shared.cluster, self.store.url(""));
        while self.state.lock().catalog().bases().is_empty() {
            match self.has_data().await {
                Ok(true) => break,
                Ok(false) => {
                    if std::mem::replace(&mut self.state.lock().role, Role::Waiting)
                        != Role::Waiting
                    {
                        tracing::info!(
                            "waiting for the cluster's first key or znode, and for any import"
                        );
                    }
                    sleep(POLL_INTERVAL).await;
                }
                Err(failure) => sleep(retries.fail(&Fault::of_cluster(failure))?).await,
            }
        }
        loop {
            let (store, cluster) = (self.store.clone(), shared.cluster);
            let names = spawn_blocking(move || Names::load(&store, cluster));
            match names.await.expect("the store does not panic") {
                Ok(names) => return Ok((shared, names)),
                Err(error) => sleep(retries.fail(&error.into())?).await,
            }
        }
    }

    async fn open_archive(&self) -> Result<Arc<Shared>, Fault> {
        let cluster = match self.client.call(Request::Status).await.map_err(Fault::of_cluster)? {
            Response::Status(status) => status.cluster_id,
            other => return Err(Fault::Fatal(unexpected(&other))),
        };
        self.check_encryption().await?;
        let (store, settings) = (self.store.clone(), self.settings.clone());
        let shared = Shared::new(cluster, store, settings, Arc::clone(&self.state));
        let shared = Arc::new(shared.map_err(Fault::Fatal)?);
        let list = move || shared.list(Clock::start().wall_ms()).map(|()| shared);
        spawn_blocking(list).await.expect("the listing does not panic")
    }

    /// Fails if the archive is plaintext although a node encrypts its data, unless that is allowed.
    async fn check_encryption(&self) -> Result<(), Fault> {
        if self.store.keys().is_some() {
            return Ok(());
        }
        let figures = NodeFigures::read(&self.client).await.map_err(Fault::of_cluster)?;
        self.plaintext.check(&figures, "the archive").map_err(Fault::Fatal)
    }

    /// Returns once [`Supervisor::check_encryption`] fails for good. The workers report outages.
    async fn watch_encryption(&self) -> Failure {
        loop {
            sleep(ENCRYPTION_CHECK_INTERVAL).await;
            if let Err(Fault::Fatal(failure)) = self.check_encryption().await {
                return failure;
            }
        }
    }

    /// Returns whether the cluster has data that no import or restore is still writing.
    async fn has_data(&self) -> Result<bool, Failure> {
        let is_finished = async || Unfinished::read(&self.client, 0).await.map(|it| it.is_none());
        // The nodes refuse the reads below during an import, and one may begin between them.
        if !is_finished().await? {
            return Ok(false);
        }
        let keys = self.client.range_keys(KeyRange::all(), 1).await?;
        let has_data = !keys.items.is_empty()
            || crate::logs::count_logs(&self.client).await? > 0
            || count_znodes(&self.client).await? > 0;
        Ok(has_data && is_finished().await?)
    }

    fn spawn_workers(
        &self,
        shared: &Arc<Shared>,
        names: &Names,
    ) -> Result<mpsc::UnboundedReceiver<Ended>, Failure> {
        let (end, ended) = mpsc::unbounded_channel();
        let remote = || Remote::new(&self.connect, &self.client, names.archive.clone());
        let shared = || Arc::clone(shared);
        let spawn = |job, backoff_max, niceness, mut worker: Box<dyn Worker + Send>| {
            let (end, retries) = (end.clone(), Retries::new(job, &self.state, backoff_max));
            let spawned = thread::Builder::new().name(job.to_owned()).spawn(move || {
                // On Linux, this affects only the calling thread. It is merely an optimization.
                rustix::process::nice(niceness).ok();
                work(&mut *worker, retries, &end);
            });
            spawned.map_err(|error| Failure::failed(format!("cannot start a thread: {error}")))
        };
        spawn("reading", OUTAGE_PAUSE, 0, Box::new(Reader::new(shared(), remote()?)))?;
        spawn("uploading", OUTAGE_PAUSE, 0, Box::new(Uploader(shared())))?;
        let bases = Box::new(BaseTaker::new(shared(), remote()?));
        spawn("taking a base", 10 * OUTAGE_PAUSE, 0, bases)?;
        spawn("maintenance", 300 * OUTAGE_PAUSE, KEEPER_NICENESS, Box::new(Keeper::new(shared())))?;
        Ok(ended)
    }

    /// Holds the lock or waits for it, and sets the role accordingly.
    ///
    /// The lock only avoids duplicate work. An agent whose session has expired therefore stays
    /// active until it sees that another one holds the lock. For the same reason, an agent works
    /// without the lock while the cluster has no space to store it.
    async fn compete(
        &self,
        names: &Names,
        session: &mut Option<Session>,
    ) -> Result<Infallible, Failure> {
        let mut retries = Retries::new("locking", &self.state, OUTAGE_PAUSE);
        loop {
            match self.hold_lock(names, session).await {
                Ok(reason) => tracing::warn!("lost the lock: {reason}"),
                Err(error) => {
                    if error.code() == ErrorCode::ResourceExhausted {
                        self.state.lock().activate(Clock::start().wall_ms());
                    }
                    sleep(retries.fail(&Fault::of_cluster(error))?).await;
                }
            }
        }
    }

    /// Returns why the lock was lost.
    async fn hold_lock(
        &self,
        names: &Names,
        session: &mut Option<Session>,
    ) -> Result<String, client::Error> {
        if let Some(previous) = session {
            // A new leader restarts the TTL, so the lost session may still hold the lock.
            self.client.call(Request::SessionClose { session: previous.id() }).await?;
        }
        // A spare waits for this long after the active agent has died.
        let ttl = Duration::from_millis(SESSION_TTL_MS_DEFAULT);
        let session = session.insert(self.client.session(ttl, "backup follow").await?);
        let lock = self.acquire(session, &names.archive, LockOptions::default()).await?;
        // An agent of release 0.1.6 holds this lock exclusively. Newer agents share it.
        let _shared = self.acquire(session, &names.url, LockOptions::shared()).await?;
        self.inherit_cursor(names).await?;
        self.state.lock().activate(Clock::start().wall_ms());
        Ok(lock.lost().await)
    }

    /// Acquires a lock, and is a spare while it waits.
    async fn acquire(
        &self,
        session: &Session,
        name: &Bytes,
        options: LockOptions,
    ) -> Result<LockGuard, client::Error> {
        let mut wait = Wait::Try;
        loop {
            if let Some(lock) = session.lock_with([name.clone()], options, wait).await? {
                return Ok(lock);
            }
            tracing::info!("another backup agent holds the lock: waiting as a spare");
            (self.state.lock().role, wait) = (Role::Spare, Wait::Forever);
        }
    }

    /// Takes over the reader cursor of an agent of release 0.1.6, which would retain history.
    async fn inherit_cursor(&self, names: &Names) -> Result<(), client::Error> {
        let readers = self.client.readers().await?;
        let Some(old) = readers.iter().find(|it| it.name == names.url) else { return Ok(()) };
        if !readers.iter().any(|it| it.name == names.archive) {
            self.client.commit_offset(names.archive.clone(), old.revision).await?;
        }
        self.client.commit_offset(names.url.clone(), 0).await
    }
}

async fn close(session: Option<Session>) {
    if let Some(session) = session {
        // If the close fails, the session expires.
        timeout(CLEANUP_TIMEOUT, session.close()).await.ok();
    }
}

/// Runs a worker's steps until it has finished. After a fatal failure, the worker continues,
/// because the reader and the uploader must still flush.
fn work(worker: &mut dyn Worker, mut retries: Retries, end: &mpsc::UnboundedSender<Ended>) {
    // A send fails only if the process is exiting.
    loop {
        let pause = match worker.step(Clock::start().wall_ms()) {
            Ok(Step::Finished) => return end.send(Ok(())).unwrap_or(()),
            Ok(step) => {
                retries.record(step);
                // The pause of an idle reader determines the size of its pages.
                if step == Step::Busy { Duration::ZERO } else { POLL_INTERVAL }
            }
            Err(fault) => retries.fail(&fault).unwrap_or_else(|failure| {
                end.send(Err(failure)).ok();
                OUTAGE_PAUSE
            }),
        };
        thread::park_timeout(pause);
    }
}

impl Retries {
    fn new(job: &'static str, state: &Arc<Mutex<State>>, backoff_max: Duration) -> Retries {
        Retries { job, state: Arc::clone(state), backoff_max, failures: 0, logged_ms: 0 }
    }

    /// Returns the time to wait before the next attempt, or the failure if it is fatal.
    fn fail(&mut self, fault: &Fault) -> Result<Duration, Failure> {
        self.state.lock().count(fault).map_or(Ok(()), Err)?;
        let (Failure { message, hint, .. }, now_ms) = (fault.failure(), Clock::start().wall_ms());
        if now_ms.abs_diff(self.logged_ms) >= LOG_EVERY_MS {
            self.logged_ms = now_ms;
            let hint = hint.as_ref().map_or_default(|hint| format!("; {hint}"));
            tracing::warn!("{} failed, and will be retried: {message}{hint}", self.job);
        }
        self.failures = self.failures.saturating_add(1);
        Ok(POLL_INTERVAL.saturating_mul(2_u32.saturating_pow(self.failures)).min(self.backoff_max))
    }

    /// Ends a series of failures if `step` has done any work.
    fn record(&mut self, step: Step) {
        // A single failure can alternate with successes for a long time, and would flood the log.
        if step != Step::Idle && std::mem::take(&mut self.failures) > 1 {
            tracing::info!("{} works again", self.job);
            self.logged_ms = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression test: an agent that could never write its archive logged `maintenance works
    /// again` when it stopped.
    #[test]
    fn only_successful_work_ends_a_series_of_failures() {
        let state = Arc::new(Mutex::new(State::new()));
        for (step, failures) in [(Step::Idle, 2), (Step::CaughtUp, 0), (Step::Busy, 0)] {
            let mut retries = Retries::new("maintenance", &state, OUTAGE_PAUSE);
            for _ in 0..2 {
                retries.fail(&Fault::Store(Failure::failed("read-only"))).unwrap();
            }
            retries.record(step);
            assert_eq!(retries.failures, failures);
        }
    }
}

//! The clients that run during a condition. They share one thread and record into one journal.

use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;
use tokio::task::{LocalSet, spawn_local};
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::journal::{Event, Journal, Kind};
use crate::clock::Clock;
use crate::error::Error;
use crate::load::run::runtime;
use crate::targets::Target;
use crate::targets::resilient::{
    Etcd, Native, Observation, Observer, RETRY_PAUSE, Resilient, WATCHED_KEY, Zookeeper,
};

const VALUE: Bytes = Bytes::from_static(&[b'v'; 256]);
const BULK_KEY: &str = "degraded-bulk";
const WRITE_INTERVAL: Duration = Duration::from_millis(200);
/// The write interval in a failover, whose duration it must resolve.
const PROBE_INTERVAL: Duration = Duration::from_millis(20);
const BULK_INTERVAL: Duration = Duration::from_millis(100);
const BUSY_CONNECTIONS: usize = 8;

/// An API, and the address at which each node serves it.
pub(super) type Api = (Target, Vec<String>);

/// The load on a cluster. In all cases, each API has one writer per node, whose writes start on a
/// schedule and do not wait for each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Load {
    /// Each API also has one lock contender and one watcher per node.
    Light,
    /// Like `Light`, and one more client writes ten values of this size per second.
    Bulk { value_bytes: usize },
    /// Eight more connections, divided among the APIs, write without a pause.
    Busy,
}

/// Running clients, which stop when this value is dropped.
pub(super) struct Clients {
    recorder: Recorder,
    apis: Vec<Api>,
    load: Load,
    running: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

#[derive(Clone)]
struct Recorder {
    clock: Clock,
    journal: Arc<Mutex<Journal>>,
}

/// The clients of one API that start at one node.
#[derive(Clone)]
struct Group {
    recorder: Recorder,
    api: Target,
    node: usize,
    /// The API's endpoints, starting with the one of `node`.
    endpoints: Vec<String>,
}

impl Clients {
    pub(super) fn start(apis: Vec<Api>, load: Load) -> Result<Clients, Error> {
        let recorder = Recorder { clock: Clock::start(), journal: Arc::default() };
        let mut groups = Vec::new();
        for node in 0..apis[0].1.len() {
            for (api, endpoints) in &apis {
                let endpoints = [&endpoints[node..], &endpoints[..node]].concat();
                groups.push(Group { recorder: recorder.clone(), api: *api, node, endpoints });
            }
        }
        let (runtime, (stop, stopped), first_api) = (runtime(1)?, oneshot::channel(), apis[0].0);
        let thread = thread::spawn(move || {
            LocalSet::new().block_on(&runtime, async {
                for (number, group) in groups.iter().enumerate() {
                    let busy = (number..BUSY_CONNECTIONS).step_by(groups.len()).count();
                    let is_first_api = group.api == first_api;
                    let started = match group.api {
                        Target::Holdfast => group.start::<Native>(load, busy, is_first_api),
                        Target::Etcd => group.start::<Etcd>(load, busy, is_first_api),
                        Target::Zookeeper => group.start::<Zookeeper>(load, busy, is_first_api),
                        Target::Redis | Target::Nats => unreachable!("not one of the systems"),
                    };
                    started.expect("the endpoints are well-formed");
                }
                stopped.await.unwrap_or_default();
            });
        });
        Ok(Clients { recorder, apis, load, running: Some((stop, thread)) })
    }

    /// The time on the journal's clock.
    pub(super) fn now(&self) -> Duration {
        self.recorder.clock.elapsed()
    }

    /// Locks the journal. The clients wait while it is locked.
    pub(super) fn journal(&self) -> MutexGuard<'_, Journal> {
        self.recorder.journal.lock()
    }

    pub(super) fn apis(&self) -> impl Iterator<Item = Target> {
        self.apis.iter().map(|(api, _)| *api)
    }

    /// Whether each API has completed a write that began after `since`.
    pub(super) fn have_written(&self, since: Duration) -> bool {
        self.apis().all(|api| self.journal().first_write(api, since).is_some())
    }

    /// Whether each API has completed a write, and each contender and watcher has made progress.
    pub(super) fn have_progressed(&self, since: Duration) -> bool {
        let is_complete = |(api, endpoints): &Api| {
            let by_all =
                |observation| self.journal().observers(*api, observation, since) == endpoints.len();
            by_all(Observation::Acquired) && by_all(Observation::Changed)
        };
        self.have_written(since) && (self.load == Load::Busy || self.apis.iter().all(is_complete))
    }
}

impl Drop for Clients {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.running.take() {
            drop(stop);
            // A panic of the thread has been printed already.
            thread.join().ok();
        }
    }
}

impl Group {
    /// Starts the group's clients. Each has its own connection, so that a writer's timeout does not
    /// move an idle watcher or waiter to another node.
    fn start<C: Resilient>(&self, load: Load, busy: usize, is_first_api: bool) -> io::Result<()> {
        let connect = || C::new(self.endpoints.clone(), self.observer());
        if is_first_api {
            let (endpoint, observer) = (self.endpoints[0].clone(), self.observer());
            repeat(async move || C::monitor(&endpoint, &observer).await);
        }
        if load == Load::Busy {
            self.write_every(PROBE_INTERVAL, connect()?, WATCHED_KEY, VALUE);
            for _ in 0..busy {
                let (group, client) = (self.clone(), connect()?);
                repeat(async move || {
                    loop {
                        group.write(&client, WATCHED_KEY, VALUE).await?;
                    }
                });
            }
            return Ok(());
        }
        self.write_every(WRITE_INTERVAL, connect()?, WATCHED_KEY, VALUE);
        let (contender, watcher) = (connect()?, connect()?);
        repeat(async move || contender.contend().await);
        repeat(async move || watcher.watch().await);
        if let Load::Bulk { value_bytes } = load
            && is_first_api
            && self.node == 0
        {
            // Zeros take no memory on the disks.
            self.write_every(BULK_INTERVAL, connect()?, BULK_KEY, vec![0; value_bytes].into());
        }
        Ok(())
    }

    fn write_every<C: Resilient>(
        &self,
        period: Duration,
        client: C,
        key: &'static str,
        value: Bytes,
    ) {
        let writer = Rc::new((self.clone(), client));
        // The writers of the nodes take turns.
        let fraction = |count: usize| u32::try_from(count).expect("a cluster is small");
        let offset = period * fraction(self.node) / fraction(self.endpoints.len());
        spawn_local(async move {
            sleep(offset).await;
            let mut ticks = interval(period);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
            loop {
                ticks.tick().await;
                let (writer, value) = (Rc::clone(&writer), value.clone());
                spawn_local(async move { writer.0.write(&writer.1, key, value).await });
            }
        });
    }

    async fn write(
        &self,
        client: &impl Resilient,
        key: &'static str,
        value: Bytes,
    ) -> io::Result<()> {
        let begun = self.recorder.clock.elapsed();
        let result = client.put(key, value).await;
        self.record(Kind::Write { begun, has_succeeded: result.is_ok() });
        result
    }

    fn observer(&self) -> Observer {
        let group = self.clone();
        Rc::new(move |observation| group.record(Kind::Observed(observation)))
    }

    fn record(&self, kind: Kind) {
        let Recorder { clock, journal } = &self.recorder;
        let event = Event { at: clock.elapsed(), api: self.api, node: self.node, kind };
        journal.lock().0.push(event);
    }
}

/// Repeats `task` until the clients stop. Its errors are expected; the journal has their effects.
fn repeat(task: impl AsyncFn() -> io::Result<()> + 'static) {
    spawn_local(async move {
        loop {
            task().await.ok();
            sleep(RETRY_PAUSE).await;
        }
    });
}

//! The storage load of a Kubernetes cluster with a given number of nodes, through etcd's API.
//!
//! Three simulated API servers write in an open loop (`writes`), follow the changes with watch
//! caches (`cache`), serve consistent lists from those caches, and periodically verify them with
//! full lists. The first API server also compacts. `report` decides whether the run has met its
//! objectives.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use indicatif::ProgressBar;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use self::cache::WatchCache;
pub use self::report::KubernetesReport;
use self::report::{Measurements, PROGRESS_TIMEOUT};
use self::resource::Resource;
use self::writes::{Objects, Stream};
use crate::error::Error;
use crate::load::run::runtime;
use crate::targets::etcd::storage::Storage;

mod cache;
mod report;
mod resource;
mod writes;

const API_SERVERS: u32 = 3;
/// The number of resources without changes that each API server watches.
const IDLE_RESOURCES: usize = 60;
/// The interval between the consistent lists of one API server.
const CONSISTENT_LIST_INTERVAL: Duration = Duration::from_millis(100);
/// How long the requests and lists in flight may take after the load has ended.
const DRAIN_TIMEOUT: Duration = Duration::from_mins(1);

/// The parameters of one run.
#[derive(Debug, Clone)]
pub struct KubernetesPlan {
    /// The addresses of the etcd API.
    pub endpoints: Vec<String>,
    /// The number of simulated Kubernetes nodes.
    pub nodes: u64,
    /// The duration of the load.
    pub duration: Duration,
    /// The interval between compactions, and between the full lists of one API server.
    pub period: Duration,
    /// The number of threads of the load generator.
    pub threads: u32,
}

/// Creates the objects, runs the load, and reports whether the store has met the objectives.
pub fn run(plan: &KubernetesPlan) -> Result<KubernetesReport, Error> {
    runtime(plan.threads)?.block_on(simulate(plan)).map_err(Error::Etcd)
}

async fn simulate(plan: &KubernetesPlan) -> io::Result<KubernetesReport> {
    let progress = ProgressBar::new_spinner().with_message("creating objects");
    progress.enable_steady_tick(Duration::from_millis(200));
    let storage = Storage::connect(&plan.endpoints[0]).await?;
    let [leases, nodes, pods] = Resource::busy();
    let leases = Objects::create(leases, plan.nodes, &storage).await?;
    let nodes = Objects::create(nodes, plan.nodes, &storage).await?;
    let pods = Objects::create(pods, plan.nodes, &storage).await?;
    let events = Objects::create(Resource::events(), 0, &storage).await?;

    progress.set_message("filling the watch caches");
    let measurements = Arc::new(Measurements::new());
    let mut servers = Vec::new();
    for server in 0..API_SERVERS as usize {
        let resources = Resource::busy().into_iter().chain((0..IDLE_RESOURCES).map(Resource::idle));
        let mut caches = Vec::new();
        for (resource, endpoint) in resources.zip(plan.endpoints.iter().cycle().skip(server)) {
            caches.push(WatchCache::start(resource, endpoint, &measurements).await?);
        }
        servers.push(Arc::<[WatchCache]>::from(caches));
    }

    let streams = Stream::all([leases, nodes, pods, events], plan.nodes, &plan.endpoints).await?;
    progress.set_message(format!("simulating {} nodes", plan.nodes));
    measurements.begin(plan.duration);
    let mut tasks = JoinSet::new();
    for stream in streams {
        tasks.spawn(stream.run(Arc::clone(&measurements)));
    }
    for (caches, number) in servers.iter().zip(1..) {
        // Spread the API servers' full lists over the first three quarters of each period.
        let (first, period) = (plan.period * number / (API_SERVERS + 1), plan.period);
        tasks.spawn(list_consistently(Arc::clone(caches), Arc::clone(&measurements)));
        tasks.spawn(verify_caches(Arc::clone(caches), first, period, Arc::clone(&measurements)));
    }
    tasks.spawn(compact(storage, plan.period, Arc::clone(&measurements)));

    measurements.ended().await;
    if timeout(DRAIN_TIMEOUT, tasks.join_all()).await.is_err() {
        measurements.abort("requests were still in flight a minute after the load had ended");
    }
    progress.finish_and_clear();
    Ok(measurements.report(plan.nodes))
}

/// Serves the consistent lists of one API server, alternately from a busy and from an idle cache.
async fn list_consistently(caches: Arc<[WatchCache]>, measurements: Arc<Measurements>) {
    let (busy, mut lists) = (caches.len() - IDLE_RESOURCES, JoinSet::new());
    let mut ticks = interval(CONSISTENT_LIST_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for number in 0_usize.. {
        if measurements.unless_ended(ticks.tick()).await.is_none() {
            break;
        }
        let round = number / 2;
        let index = if number % 2 == 0 { round % busy } else { busy + round % IDLE_RESOURCES };
        let (caches, measurements) = (Arc::clone(&caches), Arc::clone(&measurements));
        lists.spawn(async move {
            let began_ns = measurements.now_ns();
            if let Ok(Err(error)) = timeout(PROGRESS_TIMEOUT, caches[index].catch_up()).await {
                measurements.record_failure("a consistent list", &error);
            }
            measurements.record_progress(began_ns);
        });
        while lists.try_join_next().is_some() {}
    }
    lists.join_all().await;
}

/// Compares the busy caches of one API server with full lists: after `first`, then every `period`.
async fn verify_caches(
    caches: Arc<[WatchCache]>,
    first: Duration,
    period: Duration,
    measurements: Arc<Measurements>,
) {
    let mut ticks = interval(period);
    ticks.reset_after(first);
    while measurements.unless_ended(ticks.tick()).await.is_some() {
        for cache in &caches[..caches.len() - IDLE_RESOURCES] {
            let began_ns = measurements.now_ns();
            match cache.matches_list().await {
                Ok(true) => measurements.record_list(began_ns),
                Ok(false) => measurements.record_error("a watch cache differs from a full list"),
                Err(error) => measurements.record_failure("a full list", &error),
            }
        }
    }
}

/// Compacts once per `period`, to the revision of half a period earlier.
async fn compact(storage: Storage, period: Duration, measurements: Arc<Measurements>) {
    let compact_once = async || {
        // Choose a revision before the second API server's list, and compact after the third
        // server's list has begun.
        sleep(period * 3 / 8).await;
        let revision = storage.revision(resource::ROOT).await?;
        sleep(period / 2).await;
        storage.compact(revision, false).await
    };
    let mut ticks = interval(period);
    while measurements.unless_ended(ticks.tick()).await.is_some() {
        match measurements.unless_ended(compact_once()).await {
            Some(Ok(())) => measurements.record_compaction(),
            Some(Err(error)) => measurements.record_failure("a compaction", &error),
            None => {}
        }
    }
}

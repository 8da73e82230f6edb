//! The `fanout` command: measures how many events per second reach many watchers of one prefix.
//!
//! The time runs from the first put until the last watcher has received the last event.

use std::time::Duration;
use std::{fmt, io};

use bytes::Bytes;
use client::{Client, ClientOptions, KeyRange, Tls, Watch, Watcher};
use serde::Serialize;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::clock::Clock;
use crate::error::Error;
use crate::targets::Target;
use crate::targets::etcd::watch::{Watches, Writer};

/// The maximum number of watchers.
pub const WATCHERS_MAX: u32 = 10_000;
/// The default number of clients over which the watchers are spread.
pub const CLIENTS_DEFAULT: u32 = 100;
/// The default number of puts to the watched prefix.
pub const CHANGES_DEFAULT: u32 = 5_000;
/// The default number of concurrent puts.
pub const INFLIGHT_DEFAULT: u32 = 32;

const PREFIX: &str = "fanout/";
/// The number of keys under the watched prefix.
const KEYS: u32 = 100;
/// The timeout for a request, and for a watcher's next event.
const TIMEOUT: Duration = Duration::from_mins(1);

/// The validated parameters of `fanout`.
#[derive(Debug, Clone)]
pub struct FanoutPlan {
    /// The API to use: holdfast or etcd.
    pub target: Target,
    /// The client addresses of the nodes.
    pub endpoints: Vec<String>,
    /// The TLS configuration for holdfast's native protocol, if TLS is enabled.
    pub tls: Option<Tls>,
    /// The number of watchers.
    pub watchers: u32,
    /// The number of clients over which the watchers are spread.
    pub clients: u32,
    /// The number of puts to the watched prefix.
    pub changes: u32,
    /// The number of concurrent puts.
    pub inflight: u32,
    /// The size of each value in bytes.
    pub value_bytes: usize,
    /// Whether to print one JSON line instead of a table.
    pub json: bool,
}

/// The results of `fanout`. Serialized as the JSON output.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct FanoutReport {
    /// The number of watchers.
    pub watchers: u32,
    /// The number of events received, summed over all watchers.
    pub events: u64,
    /// The time from the first put until the last watcher received its last event, in seconds.
    pub seconds: f64,
    /// Events received per second, summed over all watchers.
    pub events_per_s: f64,
    /// The number of watchers that missed an event, or received an unexpected, duplicate or
    /// out-of-order event.
    pub failed: usize,
}

impl fmt::Display for FanoutReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let FanoutReport { watchers, events, seconds, events_per_s, failed } = self;
        writeln!(f, "watchers    {watchers}, of which {failed} received wrong events")?;
        write!(f, "events      {events} in {seconds:.2} s: {events_per_s:.0} events/s")
    }
}

/// Starts the watchers, writes to the watched prefix, and measures the rate of delivered events.
pub fn run(plan: &FanoutPlan) -> Result<FanoutReport, Error> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let runtime = runtime.map_err(Error::Runtime)?;
    if plan.target == Target::Etcd {
        return runtime.block_on(run_etcd(plan)).map_err(Error::Etcd);
    }
    runtime.block_on(run_native(plan))
}

async fn run_native(plan: &FanoutPlan) -> Result<FanoutReport, Error> {
    let connect = || -> Result<Client, Error> {
        let mut options = ClientOptions::default();
        options.tls.clone_from(&plan.tls);
        Ok(Client::connect(&plan.endpoints, options)?.with_timeout(TIMEOUT))
    };
    let clients = (0..plan.clients.min(plan.watchers)).map(|_| connect());
    let clients = clients.collect::<Result<Vec<Client>, Error>>()?;
    let (mut watchers, count) = (JoinSet::new(), plan.changes as usize);
    for (_, client) in (0..plan.watchers).zip(clients.iter().cycle()) {
        let watcher = client.watch(Watch::new(KeyRange::prefix(PREFIX))).await?;
        watchers.spawn(async move { vec![receive(watcher, count).await] });
    }
    let writer = connect()?;
    let put = |key, value| {
        let writer = writer.clone();
        async move { writer.put(key, value).await }
    };
    Ok(measure(plan, watchers, put).await?)
}

/// Runs the fan-out scenario over etcd's API. Spreads the watching clients over all endpoints, and
/// writes through the first endpoint.
async fn run_etcd(plan: &FanoutPlan) -> io::Result<FanoutReport> {
    let (mut watchers, clients) = (JoinSet::new(), plan.clients.min(plan.watchers));
    for (client, endpoint) in (0..clients).zip(plan.endpoints.iter().cycle()) {
        let count = (plan.watchers - client).div_ceil(clients) as usize;
        let stream = Watches::start(endpoint, PREFIX, count).await?;
        watchers.spawn(receive_etcd(stream, plan.changes as usize));
    }
    let writer = Writer::connect(&plan.endpoints[0]).await?;
    measure(plan, watchers, |key, value| writer.put(key, value)).await
}

/// Writes the changes with `put`, which yields the revision of a write. Each task in `watchers`
/// yields the revisions that each of its watches has received.
async fn measure<E: Send + 'static, Put>(
    plan: &FanoutPlan,
    watchers: JoinSet<Vec<Vec<u64>>>,
    put: impl Fn(String, Bytes) -> Put,
) -> Result<FanoutReport, E>
where
    Put: Future<Output = Result<u64, E>> + Send + 'static,
{
    let clock = Clock::start();
    let value = Bytes::from(vec![b'v'; plan.value_bytes]);
    let (mut puts, mut written) = (JoinSet::new(), Vec::new());
    for number in 0..plan.changes {
        if puts.len() >= plan.inflight as usize
            && let Some(put) = puts.join_next().await
        {
            written.push(put.expect("a put does not panic")?);
        }
        puts.spawn(put(format!("{PREFIX}{}", number % KEYS), value.clone()));
    }
    for put in puts.join_all().await {
        written.push(put?);
    }
    let received: Vec<Vec<u64>> = watchers.join_all().await.into_iter().flatten().collect();
    let seconds = Duration::from_nanos(clock.now_ns()).as_secs_f64();

    written.sort_unstable();
    let events: u64 = received.iter().map(|revisions| revisions.len() as u64).sum();
    let failed = received.iter().filter(|revisions| **revisions != written).count();
    #[expect(clippy::cast_precision_loss, reason = "the count is far below 2^53")]
    let events_per_s = events as f64 / seconds;
    Ok(FanoutReport { watchers: plan.watchers, events, seconds, events_per_s, failed })
}

/// Returns the revisions of the first `count` events. Returns fewer revisions if the watch fails or
/// times out.
async fn receive(mut watcher: Watcher, count: usize) -> Vec<u64> {
    let mut revisions = Vec::with_capacity(count);
    while revisions.len() < count
        && let Ok(Ok(events)) = timeout(TIMEOUT, watcher.next()).await
    {
        revisions.extend(events.iter().map(|event| event.revision));
    }
    revisions
}

/// Returns the revisions of the first `count` events of each watch. Returns fewer revisions if the
/// stream fails or times out.
async fn receive_etcd(mut watches: Watches, count: usize) -> Vec<Vec<u64>> {
    let mut received = vec![Vec::new(); watches.count()];
    while received.iter().any(|revisions| revisions.len() < count)
        && let Ok(Ok((watch, revisions))) = timeout(TIMEOUT, watches.next()).await
    {
        received[watch].extend(revisions);
    }
    received
}

//! The `fanout` command: measures how many events per second reach many watchers of one prefix.
//!
//! The time runs from the first put until the last watcher has received the last event.

use std::time::Duration;
use std::{fmt, io};

use bytes::Bytes;
use clap::builder::RangedU64ValueParser;
use clap::{Args, value_parser};
use client::{Client, KeyRange, Tls, Watch, Watcher};
use etcd_api::PutRequest;
use serde::Serialize;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::clock::Clock;
use crate::error::{Error, usage};
use crate::load::options::ClusterOptions;
use crate::report::stats::to_f64;
use crate::targets::Target;
use crate::targets::etcd::storage::Storage;
use crate::targets::etcd::watch::Watches;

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

/// The examples in the command's help.
pub const HELP: &str = "\
Examples:
  holdfast-bench fanout
      deliver 5,000 changes to each of 1,000 watchers on 100 connections
  holdfast-bench fanout --clients 1000 --inflight 1 --changes 1000
      use one connection per watcher, and write one key at a time
  holdfast-bench fanout --target etcd --endpoints 127.0.0.1:2379
      use etcd's API, on etcd or on holdfast's etcd port";

/// Options of `fanout`.
#[derive(Debug, Clone, Args)]
pub struct FanoutOptions {
    #[command(flatten)]
    pub(crate) cluster: ClusterOptions,

    /// The TLS configuration for the native protocol, which only `compare` sets.
    #[arg(skip)]
    pub(crate) tls: Option<Tls>,

    /// API to use: holdfast or etcd
    #[arg(long, value_name = "NAME", default_value_t = Target::Holdfast, hide_possible_values = true)]
    pub(crate) target: Target,

    /// Watchers, which all watch the same prefix
    #[arg(long, value_name = "N", default_value_t = 1_000, value_parser = value_parser!(u32).range(1..=i64::from(WATCHERS_MAX)))]
    pub(crate) watchers: u32,

    /// Number of clients over which the watchers are spread
    #[arg(long, value_name = "N", default_value_t = CLIENTS_DEFAULT, value_parser = value_parser!(u32).range(1..=10_000))]
    pub(crate) clients: u32,

    /// Puts to the prefix
    #[arg(long, value_name = "N", default_value_t = CHANGES_DEFAULT, value_parser = value_parser!(u32).range(1..=100_000))]
    pub(crate) changes: u32,

    /// Concurrent puts
    #[arg(long, value_name = "N", default_value_t = INFLIGHT_DEFAULT, value_parser = value_parser!(u32).range(1..=4_096))]
    pub(crate) inflight: u32,

    /// Size of each value, in bytes
    #[arg(long, value_name = "N", default_value_t = 256, value_parser = RangedU64ValueParser::<usize>::new().range(..=1 << 20))]
    pub(crate) value_bytes: usize,

    /// Print one JSON line instead of a table
    #[arg(long)]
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
pub fn run(options: &FanoutOptions) -> Result<FanoutReport, Error> {
    let endpoints = options.cluster.endpoints()?;
    if !options.target.supports_watches() {
        return Err(usage(format!("`fanout` is not supported for {}", options.target)));
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let runtime = runtime.map_err(Error::Runtime)?;
    if options.target == Target::Etcd {
        return runtime.block_on(run_etcd(options, &endpoints)).map_err(Error::Etcd);
    }
    runtime.block_on(run_native(options))
}

async fn run_native(options: &FanoutOptions) -> Result<FanoutReport, Error> {
    let connect =
        || options.cluster.connect(options.tls.as_ref()).map(|it| it.with_timeout(TIMEOUT));
    let clients = (0..options.clients.min(options.watchers)).map(|_| connect());
    let clients = clients.collect::<Result<Vec<Client>, Error>>()?;
    let (mut watchers, count) = (JoinSet::new(), options.changes as usize);
    for (_, client) in (0..options.watchers).zip(clients.iter().cycle()) {
        let watcher = client.watch(Watch::new(KeyRange::prefix(PREFIX))).await?;
        watchers.spawn(async move { vec![receive(watcher, count).await] });
    }
    let writer = connect()?;
    let put = |key, value| {
        let writer = writer.clone();
        async move { writer.put(key, value).await }
    };
    Ok(measure(options, watchers, put).await?)
}

/// Runs the fan-out scenario over etcd's API. Spreads the watching clients over all endpoints, and
/// writes through the first endpoint.
async fn run_etcd(options: &FanoutOptions, endpoints: &[String]) -> io::Result<FanoutReport> {
    let (mut watchers, clients) = (JoinSet::new(), options.clients.min(options.watchers));
    for (client, endpoint) in (0..clients).zip(endpoints.iter().cycle()) {
        let count = (options.watchers - client).div_ceil(clients) as usize;
        let stream = Watches::start(endpoint, PREFIX, count).await?;
        watchers.spawn(receive_etcd(stream, options.changes as usize));
    }
    let writer = Storage::connect(&endpoints[0]).await?;
    let put = |key, value| {
        let writer = writer.clone();
        async move { writer.put(PutRequest::new(key, value)).await.map(i64::cast_unsigned) }
    };
    measure(options, watchers, put).await
}

/// Writes the changes with `put`, which yields the revision of a write. Each task in `watchers`
/// yields the revisions that each of its watches has received.
async fn measure<E: Send + 'static, Put>(
    options: &FanoutOptions,
    watchers: JoinSet<Vec<Vec<u64>>>,
    put: impl Fn(String, Bytes) -> Put,
) -> Result<FanoutReport, E>
where
    Put: Future<Output = Result<u64, E>> + Send + 'static,
{
    let clock = Clock::start();
    let value = Bytes::from(vec![b'v'; options.value_bytes]);
    let (mut puts, mut written) = (JoinSet::new(), Vec::new());
    for number in 0..options.changes {
        if puts.len() >= options.inflight as usize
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
    let seconds = clock.elapsed().as_secs_f64();

    written.sort_unstable();
    let events: u64 = received.iter().map(|revisions| revisions.len() as u64).sum();
    let failed = received.iter().filter(|revisions| **revisions != written).count();
    let events_per_s = to_f64(events) / seconds;
    Ok(FanoutReport { watchers: options.watchers, events, seconds, events_per_s, failed })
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
    while watches.received.iter().any(|revisions| revisions.len() < count)
        && let Ok(Ok(())) = timeout(TIMEOUT, watches.receive()).await
    {}
    watches.received
}

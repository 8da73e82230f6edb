//! The `fanout` command: measures how many events per second reach many watchers of one prefix.
//!
//! The time runs from the first put until the last watcher has received the last event.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use client::{Client, ClientOptions, KeyRange, Watch, Watcher};
use serde::Serialize;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::clock::Clock;
use crate::error::Error;

const PREFIX: &str = "fanout/";
/// The number of keys under the watched prefix.
const KEYS: u32 = 100;
/// The timeout for a request, and for a watcher's next event.
const TIMEOUT: Duration = Duration::from_mins(1);

/// The validated parameters of `fanout`.
#[derive(Debug, Clone)]
pub struct FanoutPlan {
    /// The client addresses of the nodes.
    pub endpoints: Vec<String>,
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
    runtime.map_err(Error::Runtime)?.block_on(measure(plan))
}

async fn measure(plan: &FanoutPlan) -> Result<FanoutReport, Error> {
    let connect = || -> Result<Client, Error> {
        Ok(Client::connect(&plan.endpoints, ClientOptions::default())?.with_timeout(TIMEOUT))
    };
    let clients = (0..plan.clients.min(plan.watchers)).map(|_| connect());
    let clients = clients.collect::<Result<Vec<Client>, Error>>()?;
    let mut watchers = JoinSet::new();
    for (_, client) in (0..plan.watchers).zip(clients.iter().cycle()) {
        let watcher = client.watch(Watch::new(KeyRange::prefix(PREFIX))).await?;
        watchers.spawn(receive(watcher, plan.changes as usize));
    }

    let (writer, clock) = (connect()?, Clock::start());
    let value = Bytes::from(vec![b'v'; plan.value_bytes]);
    let (mut puts, mut written) = (JoinSet::new(), Vec::new());
    for number in 0..plan.changes {
        if puts.len() >= plan.inflight as usize
            && let Some(put) = puts.join_next().await
        {
            written.push(put.expect("a put does not panic")?);
        }
        let (writer, value) = (writer.clone(), value.clone());
        puts.spawn(async move { writer.put(format!("{PREFIX}{}", number % KEYS), value).await });
    }
    for put in puts.join_all().await {
        written.push(put?);
    }
    let received = watchers.join_all().await;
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

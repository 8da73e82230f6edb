//! The `watch` command: checks that many watchers receive every event exactly once and in order.
//! Also measures how much the watchers slow down puts to other keys.
//!
//! Each round runs the put load once without watchers and once with them. The watched keys change
//! in both runs.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use clap::{Args, value_parser};
use client::{Client, Event, KeyRange, Watch, Watcher};
use parking_lot::Mutex;
use protocol::{Hello, Request};
use serde::Serialize;
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use crate::args::seconds_to_ns;
use crate::clock::Clock;
use crate::error::{Error, usage};
use crate::load::counters::Counters;
use crate::load::options::RunOptions;
use crate::load::plan::OpKind;
use crate::load::run;
use crate::report::stats::median;

const WATCHED_PREFIX: &str = "followed/";
/// Number of keys under the watched prefix.
const WATCHED_KEYS: u64 = 100;
/// Timeout for requests and for a watcher's next event. Also the TTL of the writer's session.
const TIMEOUT: Duration = Duration::from_mins(1);
/// Number of watches that each non-reading client requests.
const UNREAD_WATCHES: usize = 64;

/// The examples in the command's help.
pub const HELP: &str = "\
Examples:
  holdfast-bench watch --connections 8 --inflight 64 --seconds 4
      compare runs without and with 10,000 watchers, 100 of which receive 200 events/s
  holdfast-bench watch --connections 1 --idle 0 --deaf 10 --transfer 3
      add clients that never read, and transfer leadership every 3 s";

/// Options of `watch`, which include the options of `run` for the put load.
#[derive(Debug, Clone, Args)]
pub struct WatchOptions {
    /// The put load whose throughput is measured.
    #[command(flatten)]
    pub load: RunOptions,

    /// Watchers that each watch a separate range that never changes
    #[arg(long, value_name = "N", default_value_t = 9_900)]
    idle: u32,

    /// Active watchers, which all watch the same changing keys
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = value_parser!(u32).range(1..=10_000))]
    followers: u32,

    /// Clients that watch all keys and never read
    #[arg(long, value_name = "N", default_value_t = 0)]
    deaf: u32,

    /// Number of clients over which the watchers are spread
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = value_parser!(u32).range(1..=10_000))]
    clients: u32,

    /// Writes per second to the watched keys
    #[arg(long, value_name = "R", default_value_t = 200, value_parser = value_parser!(u32).range(1..=100_000))]
    changes: u32,

    /// Number of rounds, each with one run without watchers and one with them
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = value_parser!(u32).range(1..=1_000))]
    rounds: u32,

    /// Transfer leadership every S seconds
    #[arg(long, value_name = "S")]
    transfer: Option<f64>,
}

/// The results of `watch`. Serialized as the JSON output.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct WatchReport {
    /// Number of watchers on ranges that never change.
    pub idle: u32,
    /// Number of watchers that receive every change of the watched keys.
    pub followers: u32,
    /// Number of clients that watch all keys and never read.
    pub deaf: u32,
    /// Puts per second without watchers, for each round.
    pub alone: Vec<f64>,
    /// Puts per second with watchers, for each round.
    pub watched: Vec<f64>,
    /// The put throughput with watchers divided by the throughput without them. The value is the
    /// median of the per-round ratios.
    pub ratio: f64,
    /// Total number of events delivered to the watchers of the changing keys.
    pub told: u64,
    /// Median latency from sending a put to receiving its event, in microseconds.
    pub p50_us: f64,
    /// p99 latency from sending a put to receiving its event, in microseconds.
    pub p99_us: f64,
    /// Number of events that were not delivered, summed over watchers.
    pub lost: u64,
    /// Number of events that were duplicated, out of order, or delivered to the wrong watcher.
    pub misplaced: u64,
}

impl WatchReport {
    /// Whether every event was delivered exactly once and in order.
    pub fn is_success(&self) -> bool {
        self.lost == 0 && self.misplaced == 0
    }
}

impl fmt::Display for WatchReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let WatchReport { idle, followers, deaf, told, lost, misplaced, .. } = self;
        let listed = |rates: &[f64]| {
            let rates: Vec<String> = rates.iter().map(|rate| format!("{rate:.0}")).collect();
            rates.join(" ")
        };
        writeln!(f, "watchers    {idle} idle, {followers} active, {deaf} not reading")?;
        writeln!(f, "baseline    {} puts/s", listed(&self.alone))?;
        writeln!(f, "watched     {} puts/s", listed(&self.watched))?;
        writeln!(f, "ratio       {:.2} (median of the rounds)", self.ratio)?;
        writeln!(
            f,
            "events      {told} delivered, {lost} lost, {misplaced} duplicated or out of order"
        )?;
        let [p50, p99] = [self.p50_us, self.p99_us].map(|us| us / 1000.0);
        write!(f, "latency     p50 {p50:.1} ms, p99 {p99:.1} ms")
    }
}

/// Runs all rounds. Each round measures the put load without and then with watchers.
pub fn run(options: &WatchOptions) -> Result<WatchReport, Error> {
    if options.load.plain_plan("watch")?.op != OpKind::Put {
        return Err(usage("`watch` supports only puts"));
    }
    options.transfer.map(|every| seconds_to_ns("--transfer", every, true)).transpose()?;
    let baseline = WatchOptions { idle: 0, followers: 0, deaf: 0, ..options.clone() };
    let (runtime, deliveries) = (run::background_runtime()?, Arc::default());
    let (mut alone, mut watched) = (Vec::new(), Vec::new());
    for _ in 0..options.rounds {
        alone.push(round(&runtime, &baseline, &deliveries)?);
        watched.push(round(&runtime, options, &deliveries)?);
    }
    let ratio = median(watched.iter().zip(&alone).map(|(watched, alone)| watched / alone));
    let all = deliveries.lock();
    Ok(WatchReport {
        idle: options.idle,
        followers: options.followers,
        deaf: options.deaf,
        alone,
        watched,
        ratio: ratio.expect("there is at least one round"),
        told: all.latency.ops(),
        p50_us: all.latency.quantile_us(0.5),
        p99_us: all.latency.quantile_us(0.99),
        lost: all.lost,
        misplaced: all.misplaced,
    })
}

/// Runs the put load once, and returns its throughput.
fn round(
    runtime: &Runtime,
    options: &WatchOptions,
    deliveries: &Arc<Mutex<Deliveries>>,
) -> Result<f64, Error> {
    let clock = Clock::start();
    let watchers = runtime.block_on(Watchers::start(options, clock, Arc::clone(deliveries)))?;
    let (stop, stopped) = watch::channel(false);
    let writer = runtime.spawn(write_watched_keys(options.clone(), clock, stopped));
    let report = run::run(options.load.plan()?)?;
    stop.send_replace(true);
    let changes = runtime.block_on(writer).expect("the writer task does not panic")?;
    runtime.block_on(watchers.finish(&changes));
    Ok(report.ops_per_s)
}

fn connect(options: &WatchOptions) -> Result<Client, Error> {
    Ok(options.load.cluster.connect(None)?.with_timeout(TIMEOUT))
}

/// Writes the watched keys at a fixed rate until `stopped` is set. Each value holds its send time.
/// Returns the revisions of the writes.
async fn write_watched_keys(
    options: WatchOptions,
    clock: Clock,
    stopped: watch::Receiver<bool>,
) -> Result<BTreeSet<u64>, Error> {
    let client = connect(&options)?;
    let session = Arc::new(client.session(TIMEOUT, "holdfast-bench").await?);
    let mut due = interval(Duration::from_secs(1) / options.changes);
    due.set_missed_tick_behavior(MissedTickBehavior::Burst);
    let transfers =
        tokio::spawn(transfer_periodically(client, options.transfer.map(Duration::from_secs_f64)));
    let mut puts = JoinSet::new();
    for number in 0.. {
        due.tick().await;
        if *stopped.borrow() {
            break;
        }
        let session = Arc::clone(&session);
        let key = format!("{WATCHED_PREFIX}{}", number % WATCHED_KEYS);
        puts.spawn(async move { session.put(key, clock.now_ns().to_string()).await });
    }
    let mut revisions = BTreeSet::new();
    while let Some(put) = puts.join_next().await {
        revisions.insert(put.expect("a put does not panic")?);
    }
    transfers.abort();
    Ok(revisions)
}

/// Transfers leadership at a fixed interval. Errors are ignored, because a later attempt may
/// succeed.
async fn transfer_periodically(client: Client, every: Option<Duration>) {
    let Some(every) = every else { return };
    loop {
        sleep(every).await;
        client.transfer(None).await.ok();
    }
}

/// All watchers of one run.
struct Watchers {
    /// Tells the watcher tasks when to stop. Once the writer has finished, this channel carries the
    /// revision of its last write to the watched keys.
    last: watch::Sender<Option<u64>>,
    followers: Vec<JoinHandle<Vec<u64>>>,
    idle: JoinSet<()>,
    /// Connections that never read, held here to keep them open.
    deaf: Vec<client::Connection>,
    deliveries: Arc<Mutex<Deliveries>>,
}

/// Statistics on the delivery of watch events.
#[derive(Default)]
struct Deliveries {
    latency: Counters,
    lost: u64,
    misplaced: u64,
}

impl Deliveries {
    /// Counts one watcher's lost, duplicated, reordered and unexpected events. `received` holds the
    /// revisions that the watcher received, and `changes` holds the revisions that were written.
    fn compare(&mut self, received: &[u64], changes: &BTreeSet<u64>) {
        let once: BTreeSet<u64> = received.iter().copied().collect();
        self.lost += changes.difference(&once).count() as u64;
        let late = received.array_windows().filter(|[a, b]| a >= b).count();
        self.misplaced += (late + once.difference(changes).count()) as u64;
    }
}

impl Watchers {
    /// Starts all watchers, and returns once their watches are established.
    async fn start(
        options: &WatchOptions,
        clock: Clock,
        deliveries: Arc<Mutex<Deliveries>>,
    ) -> Result<Watchers, Error> {
        let (last, _) = watch::channel(None);
        let (mut followers, mut idle, mut deaf) = (Vec::new(), JoinSet::new(), Vec::new());
        let watcher_count = options.idle + options.followers;
        let clients = (0..options.clients.min(watcher_count)).map(|_| connect(options));
        let clients = clients.collect::<Result<Vec<Client>, Error>>()?;
        for (_, client) in (0..options.followers).zip(clients.iter().cycle()) {
            let watcher = client.watch(Watch::new(KeyRange::prefix(WATCHED_PREFIX))).await?;
            let (last, deliveries) = (last.subscribe(), Arc::clone(&deliveries));
            followers.push(tokio::spawn(receive_events(watcher, last, clock, deliveries)));
        }
        let mut begun = JoinSet::new();
        for (number, client) in (0..options.idle).zip(clients.iter().cycle()) {
            let (client, range) = (client.clone(), KeyRange::prefix(format!("idle/{number}/")));
            begun.spawn(async move { client.watch(Watch::new(range)).await });
        }
        while let Some(watcher) = begun.join_next().await {
            let mut watcher = watcher.expect("starting a watch does not panic")?;
            let deliveries = Arc::clone(&deliveries);
            idle.spawn(async move {
                // An idle watcher's range never changes, so any event is an error.
                if watcher.next().await.is_ok() {
                    deliveries.lock().misplaced += 1;
                }
            });
        }
        for _ in 0..options.deaf {
            deaf.push(connect_non_reader(options).await?);
        }
        Ok(Watchers { last, followers, idle, deaf, deliveries })
    }

    /// Waits until the watchers of the changing keys have finished, and checks their events against
    /// the written revisions in `changes`.
    async fn finish(self, changes: &BTreeSet<u64>) {
        let Watchers { last, followers, idle, deaf, deliveries } = self;
        last.send_replace(changes.last().copied());
        for follower in followers {
            let received = follower.await.expect("a watcher task does not panic");
            deliveries.lock().compare(&received, changes);
        }
        drop((idle, deaf));
    }
}

/// Receives events until the last written revision arrives, or the watch fails or times out.
/// Returns the received revisions.
async fn receive_events(
    mut watcher: Watcher,
    mut last: watch::Receiver<Option<u64>>,
    clock: Clock,
    deliveries: Arc<Mutex<Deliveries>>,
) -> Vec<u64> {
    let mut received: Vec<u64> = Vec::new();
    loop {
        let goal = *last.borrow_and_update();
        if goal.is_some_and(|goal| received.last().is_some_and(|newest| *newest >= goal)) {
            return received;
        }
        let events = tokio::select! {
            events = timeout(TIMEOUT, watcher.next()) => events,
            changed = last.changed() => {
                changed.expect("the sender outlives the watcher tasks");
                continue;
            }
        };
        let Ok(Ok(events)) = events else { return received };
        let (now, mut deliveries) = (clock.now_ns(), deliveries.lock());
        for event in events {
            deliveries.latency.done(now.saturating_sub(sent_ns(&event)));
            received.push(event.revision);
        }
    }
}

/// Returns the send time of the put that caused `event`, in nanoseconds. The writer stores that
/// time as the key's value.
fn sent_ns(event: &Event) -> u64 {
    let value = event.item.as_ref().map(|item| String::from_utf8_lossy(&item.value).into_owned());
    value.and_then(|value| value.parse().ok()).expect("every watched value is a timestamp")
}

/// Opens a connection that watches all keys and never reads, like a hung client.
async fn connect_non_reader(options: &WatchOptions) -> Result<client::Connection, Error> {
    let newest = connect(options)?.get(WATCHED_PREFIX).await?.revision;
    let mut connection = client::Connection::connect(
        &options.load.cluster.endpoints()?[0],
        &Hello::new("holdfast-bench"),
    )
    .await?;
    let watch = Request::Watch(Watch::after(KeyRange::all(), newest));
    for _ in 0..UNREAD_WATCHES {
        connection.submit(&watch);
    }
    // Exchange data for at most 100 ms, which is long enough to send all watch requests. Any
    // responses are discarded.
    let sent = timeout(Duration::from_millis(100), connection.exchange(&mut Vec::new())).await;
    sent.unwrap_or(Ok(()))?;
    Ok(connection)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_duplicated_and_reordered_events_are_counted() {
        let changes = BTreeSet::from([2, 3, 5, 7]);
        let count = |received: &[u64]| {
            let mut deliveries = Deliveries::default();
            deliveries.compare(received, &changes);
            (deliveries.lost, deliveries.misplaced)
        };
        assert_eq!(count(&[2, 3, 5, 7]), (0, 0));
        assert_eq!(count(&[2, 5, 7]), (1, 0));
        assert_eq!(count(&[2, 3, 3, 5, 7]), (0, 1));
        assert_eq!(count(&[3, 2, 5, 7]), (0, 1));
        assert_eq!(count(&[2, 3, 4, 5]), (1, 1));
    }
}

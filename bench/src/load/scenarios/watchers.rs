//! The `watch` command: checks that many watchers receive every event exactly once and in order.
//! Also measures how much the watchers slow down puts to other keys.
//!
//! Each round runs the put load once without watchers and once with them. The watched keys change
//! in both runs.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use client::{Client, ClientOptions, Event, KeyRange, Watch, Watcher};
use parking_lot::Mutex;
use protocol::{Hello, Request};
use serde::Serialize;
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use crate::clock::Clock;
use crate::error::Error;
use crate::load::counters::Counters;
use crate::load::plan::Plan;
use crate::load::run;
use crate::report::stats::median;

const WATCHED_PREFIX: &str = "followed/";
/// Number of keys under the watched prefix.
const WATCHED_KEYS: u64 = 100;
/// Timeout for requests and for a watcher's next event. Also the TTL of the writer's session.
const TIMEOUT: Duration = Duration::from_mins(1);
/// Number of watches that each non-reading client requests.
const UNREAD_WATCHES: usize = 64;

/// The validated parameters of `watch`.
#[derive(Debug, Clone)]
pub struct WatchPlan {
    /// The put load whose throughput is measured.
    pub load: Plan,
    /// Number of watchers on ranges that never change.
    pub idle: u32,
    /// Number of watchers that receive every change of the watched keys.
    pub followers: u32,
    /// Number of clients that watch all keys and never read.
    pub deaf: u32,
    /// Number of clients over which the watchers are spread.
    pub clients: u32,
    /// Writes per second to the watched keys.
    pub changes: u32,
    /// Number of rounds, each with one run without watchers and one with them.
    pub rounds: u32,
    /// Interval between leadership transfers, if any.
    pub transfer: Option<Duration>,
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

/// Runs all rounds of `plan`. Each round measures the put load without and then with watchers.
pub fn run(plan: &WatchPlan) -> Result<WatchReport, Error> {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let runtime = runtime.map_err(Error::Runtime)?;
    let (mut alone, mut watched, mut ratios) = (Vec::new(), Vec::new(), Vec::new());
    let mut all = Deliveries::default();
    for _ in 0..plan.rounds {
        let baseline = WatchPlan { idle: 0, followers: 0, deaf: 0, ..plan.clone() };
        alone.push(round(&runtime, &baseline)?.0);
        let (rate, deliveries) = round(&runtime, plan)?;
        watched.push(rate);
        all.merge(&deliveries);
        ratios.push(watched[watched.len() - 1] / alone[alone.len() - 1]);
    }
    Ok(WatchReport {
        idle: plan.idle,
        followers: plan.followers,
        deaf: plan.deaf,
        alone,
        watched,
        ratio: median(ratios).expect("there is at least one round"),
        told: all.latency.ops(),
        p50_us: all.latency.quantile_us(0.5),
        p99_us: all.latency.quantile_us(0.99),
        lost: all.lost,
        misplaced: all.misplaced,
    })
}

/// Runs the put load once. Returns its throughput and the watchers' delivery statistics.
fn round(runtime: &Runtime, plan: &WatchPlan) -> Result<(f64, Deliveries), Error> {
    let clock = Clock::start();
    let watchers = runtime.block_on(Watchers::start(plan, clock))?;
    let (stop, stopped) = watch::channel(false);
    let writer = runtime.spawn(write_watched_keys(plan.clone(), clock, stopped));
    let report = run::run(plan.load.clone())?;
    stop.send_replace(true);
    let changes = runtime.block_on(writer).expect("the writer task does not panic")?;
    Ok((report.ops_per_s, runtime.block_on(watchers.finish(&changes))))
}

fn connect(plan: &WatchPlan) -> Result<Client, Error> {
    Ok(Client::connect(&plan.load.endpoints, ClientOptions::default())?.with_timeout(TIMEOUT))
}

/// Writes the watched keys at a fixed rate until `stopped` is set. Each value holds its send time.
/// Returns the revisions of the writes.
async fn write_watched_keys(
    plan: WatchPlan,
    clock: Clock,
    stopped: watch::Receiver<bool>,
) -> Result<BTreeSet<u64>, Error> {
    let client = connect(&plan)?;
    let session = Arc::new(client.session(TIMEOUT, "holdfast-bench").await?);
    let mut due = interval(Duration::from_secs(1) / plan.changes);
    due.set_missed_tick_behavior(MissedTickBehavior::Burst);
    let transfers = tokio::spawn(transfer_periodically(client, plan.transfer));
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
#[derive(Clone, Default)]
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

    fn merge(&mut self, other: &Deliveries) {
        self.latency.merge(&other.latency);
        self.lost += other.lost;
        self.misplaced += other.misplaced;
    }
}

impl Watchers {
    /// Starts all watchers, and returns once their watches are established.
    async fn start(plan: &WatchPlan, clock: Clock) -> Result<Watchers, Error> {
        let (last, _) = watch::channel(None);
        let deliveries = Arc::new(Mutex::new(Deliveries::default()));
        let (mut followers, mut idle, mut deaf) = (Vec::new(), JoinSet::new(), Vec::new());
        let watcher_count = plan.idle + plan.followers;
        let clients = (0..plan.clients.min(watcher_count)).map(|_| connect(plan));
        let clients = clients.collect::<Result<Vec<Client>, Error>>()?;
        for (_, client) in (0..plan.followers).zip(clients.iter().cycle()) {
            let watcher = client.watch(Watch::new(KeyRange::prefix(WATCHED_PREFIX))).await?;
            let (last, deliveries) = (last.subscribe(), Arc::clone(&deliveries));
            followers.push(tokio::spawn(receive_events(watcher, last, clock, deliveries)));
        }
        let mut begun = JoinSet::new();
        for (number, client) in (0..plan.idle).zip(clients.iter().cycle()) {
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
        for _ in 0..plan.deaf {
            deaf.push(connect_non_reader(plan).await?);
        }
        Ok(Watchers { last, followers, idle, deaf, deliveries })
    }

    /// Waits until the watchers of the changing keys have finished, and checks their events against
    /// the written revisions in `changes`.
    async fn finish(self, changes: &BTreeSet<u64>) -> Deliveries {
        let Watchers { last, followers, idle, deaf, deliveries } = self;
        last.send_replace(changes.last().copied());
        for follower in followers {
            let received = follower.await.expect("a watcher task does not panic");
            deliveries.lock().compare(&received, changes);
        }
        drop((idle, deaf));
        deliveries.lock().clone()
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
async fn connect_non_reader(plan: &WatchPlan) -> Result<client::Connection, Error> {
    let newest = connect(plan)?.get(WATCHED_PREFIX).await?.revision;
    let mut connection =
        client::Connection::connect(&plan.load.endpoints[0], &Hello::new("holdfast-bench")).await?;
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

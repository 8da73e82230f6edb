//! Many who watch, beside a load of puts on other keys: is everybody told every change, once and in order, and what does that
//! cost the puts?
//!
//! Rounds alternate: in one somebody watches, in the next nobody does. The changes that are followed are made in both.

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
use crate::figures::median;
use crate::options::CrowdPlan;
use crate::run;
use crate::tally::Tally;

const FOLLOWED: &str = "followed/";
/// How many keys change there.
const FOLLOWED_KEYS: u64 = 100;
/// How long those who follow may take for what is left when the last change was made.
const PATIENCE: Duration = Duration::from_mins(1);
/// What somebody asks for who then takes nothing.
const UNREAD_WATCHES: usize = 64;

/// What came of it.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct CrowdReport {
    /// How many wait for changes that never come.
    pub idle: u32,
    /// How many are told every change.
    pub followers: u32,
    /// How many ask for everything and read nothing.
    pub deaf: u32,
    /// Puts a second while nobody watches, round by round.
    pub alone: Vec<f64>,
    /// Puts a second while they do.
    pub watched: Vec<f64>,
    /// The second by the first: the median of the rounds.
    pub ratio: f64,
    /// Changes that followers were told, all together.
    pub told: u64,
    /// Half of them after so long, from before the change was asked for, in microseconds.
    pub p50_us: f64,
    /// 99 in 100.
    pub p99_us: f64,
    /// Changes that some follower was not told.
    pub lost: u64,
    /// Changes that came twice or too late, or to somebody who does not follow them.
    pub misplaced: u64,
}

impl CrowdReport {
    /// Whether everybody was told what there was to tell.
    pub fn is_sound(&self) -> bool {
        self.lost == 0 && self.misplaced == 0
    }
}

impl fmt::Display for CrowdReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let CrowdReport { idle, followers, deaf, told, lost, misplaced, .. } = self;
        let listed = |rates: &[f64]| {
            let rates: Vec<String> = rates.iter().map(|rate| format!("{rate:.0}")).collect();
            rates.join(" ")
        };
        writeln!(f, "watchers    {idle} idle, {followers} follow, {deaf} read nothing")?;
        writeln!(f, "alone       {} puts/s", listed(&self.alone))?;
        writeln!(f, "watched     {} puts/s", listed(&self.watched))?;
        writeln!(f, "ratio       {:.2}, the median of the rounds", self.ratio)?;
        writeln!(f, "told        {told}, {lost} lost, {misplaced} twice or out of order")?;
        let [p50, p99] = [self.p50_us, self.p99_us].map(|us| us / 1000.0);
        write!(f, "after       p50 {p50:.1} ms, p99 {p99:.1} ms")
    }
}

/// Makes all rounds that `plan` describes.
pub fn run(plan: &CrowdPlan) -> Result<CrowdReport, Error> {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let runtime = runtime.map_err(Error::Runtime)?;
    let (mut alone, mut watched, mut ratios) = (Vec::new(), Vec::new(), Vec::new());
    let mut all = Heard::default();
    for _ in 0..plan.rounds {
        let nobody = CrowdPlan { idle: 0, followers: 0, deaf: 0, ..plan.clone() };
        alone.push(round(&runtime, &nobody)?.0);
        let (rate, heard) = round(&runtime, plan)?;
        watched.push(rate);
        all.merge(&heard);
        ratios.push(watched[watched.len() - 1] / alone[alone.len() - 1]);
    }
    Ok(CrowdReport {
        idle: plan.idle,
        followers: plan.followers,
        deaf: plan.deaf,
        alone,
        watched,
        ratio: median(ratios).expect("there is a round"),
        told: all.lateness.ops(),
        p50_us: all.lateness.quantile_us(0.5),
        p99_us: all.lateness.quantile_us(0.99),
        lost: all.lost,
        misplaced: all.misplaced,
    })
}

/// One load of puts, and what was heard meanwhile.
fn round(runtime: &Runtime, plan: &CrowdPlan) -> Result<(f64, Heard), Error> {
    let clock = Clock::start();
    let crowd = runtime.block_on(Crowd::gather(plan, clock))?;
    let (stop, stopped) = watch::channel(false);
    let writer = runtime.spawn(change(plan.clone(), clock, stopped));
    let report = run::run(plan.load.clone())?;
    stop.send_replace(true);
    let changes = runtime.block_on(writer).expect("writing does not panic")?;
    Ok((report.ops_per_s, runtime.block_on(crowd.finish(&changes))))
}

fn connect(plan: &CrowdPlan) -> Result<Client, Error> {
    Ok(Client::connect(&plan.load.endpoints, ClientOptions::default())?.with_timeout(PATIENCE))
}

/// Changes the followed keys at a steady rate until it is told to stop. Answers the revisions. Each value says when it was sent.
async fn change(
    plan: CrowdPlan,
    clock: Clock,
    stopped: watch::Receiver<bool>,
) -> Result<BTreeSet<u64>, Error> {
    let client = connect(&plan)?;
    let session = Arc::new(client.session(PATIENCE, "holdfast-bench").await?);
    let mut due = interval(Duration::from_secs(1) / plan.changes);
    due.set_missed_tick_behavior(MissedTickBehavior::Burst);
    let hands_over = tokio::spawn(hand_over(client, plan.transfer));
    let mut puts = JoinSet::new();
    for number in 0.. {
        due.tick().await;
        if *stopped.borrow() {
            break;
        }
        let session = Arc::clone(&session);
        let key = format!("{FOLLOWED}{}", number % FOLLOWED_KEYS);
        puts.spawn(async move { session.put(key, clock.now_ns().to_string()).await });
    }
    let mut revisions = BTreeSet::new();
    while let Some(put) = puts.join_next().await {
        revisions.insert(put.expect("a put does not panic")?);
    }
    hands_over.abort();
    Ok(revisions)
}

/// Lets another node lead, again and again. Where none can, the next try may find one.
async fn hand_over(client: Client, every: Option<Duration>) {
    let Some(every) = every else { return };
    loop {
        sleep(every).await;
        client.transfer(None).await.ok();
    }
}

/// All who watch.
struct Crowd {
    /// The last change, once it is known.
    last: watch::Sender<Option<u64>>,
    followers: Vec<JoinHandle<Vec<u64>>>,
    idle: JoinSet<()>,
    /// They hold their connections open.
    deaf: Vec<client::Connection>,
    heard: Arc<Mutex<Heard>>,
}

/// What was heard.
#[derive(Clone, Default)]
struct Heard {
    lateness: Tally,
    lost: u64,
    misplaced: u64,
}

impl Heard {
    /// Notes what a follower was told, by its revision, where these changes were made.
    fn compare(&mut self, told: &[u64], changes: &BTreeSet<u64>) {
        let once: BTreeSet<u64> = told.iter().copied().collect();
        self.lost += changes.difference(&once).count() as u64;
        let late = told.array_windows().filter(|[a, b]| a >= b).count();
        self.misplaced += (late + once.difference(changes).count()) as u64;
    }

    fn merge(&mut self, other: &Heard) {
        self.lateness.merge(&other.lateness);
        self.lost += other.lost;
        self.misplaced += other.misplaced;
    }
}

impl Crowd {
    /// Returns when everybody watches.
    async fn gather(plan: &CrowdPlan, clock: Clock) -> Result<Crowd, Error> {
        let (last, _) = watch::channel(None);
        let heard = Arc::new(Mutex::new(Heard::default()));
        let (mut followers, mut idle, mut deaf) = (Vec::new(), JoinSet::new(), Vec::new());
        let everybody = plan.idle + plan.followers;
        let clients = (0..plan.clients.min(everybody)).map(|_| connect(plan));
        let clients = clients.collect::<Result<Vec<Client>, Error>>()?;
        for (_, client) in (0..plan.followers).zip(clients.iter().cycle()) {
            let watcher = client.watch(Watch::new(KeyRange::prefix(FOLLOWED))).await?;
            let (last, heard) = (last.subscribe(), Arc::clone(&heard));
            followers.push(tokio::spawn(follow(watcher, last, clock, heard)));
        }
        let mut begun = JoinSet::new();
        for (number, client) in (0..plan.idle).zip(clients.iter().cycle()) {
            let (client, range) = (client.clone(), KeyRange::prefix(format!("idle/{number}/")));
            begun.spawn(async move { client.watch(Watch::new(range)).await });
        }
        while let Some(watcher) = begun.join_next().await {
            let mut watcher = watcher.expect("asking does not panic")?;
            let heard = Arc::clone(&heard);
            idle.spawn(async move {
                // Nothing ever changes there.
                if watcher.next().await.is_ok() {
                    heard.lock().misplaced += 1;
                }
            });
        }
        for _ in 0..plan.deaf {
            deaf.push(ask_and_read_nothing(plan).await?);
        }
        Ok(Crowd { last, followers, idle, deaf, heard })
    }

    /// Compares what followers were told with the changes that were made.
    async fn finish(self, changes: &BTreeSet<u64>) -> Heard {
        let Crowd { last, followers, idle, deaf, heard } = self;
        last.send_replace(changes.last().copied());
        for follower in followers {
            let told = follower.await.expect("following does not panic");
            heard.lock().compare(&told, changes);
        }
        drop((idle, deaf));
        heard.lock().clone()
    }
}

/// Takes all changes, until the last one that is made has come or nothing comes any more.
async fn follow(
    mut watcher: Watcher,
    mut last: watch::Receiver<Option<u64>>,
    clock: Clock,
    heard: Arc<Mutex<Heard>>,
) -> Vec<u64> {
    let mut told: Vec<u64> = Vec::new();
    loop {
        let goal = *last.borrow_and_update();
        if goal.is_some_and(|goal| told.last().is_some_and(|newest| *newest >= goal)) {
            return told;
        }
        let events = tokio::select! {
            events = timeout(PATIENCE, watcher.next()) => events,
            changed = last.changed() => {
                changed.expect("the crowd outlives its followers");
                continue;
            }
        };
        let Ok(Ok(events)) = events else { return told };
        let (now, mut heard) = (clock.now_ns(), heard.lock());
        for event in events {
            heard.lateness.done(now.saturating_sub(sent_ns(&event)));
            told.push(event.revision);
        }
    }
}

/// When the change was asked for.
fn sent_ns(event: &Event) -> u64 {
    let value = event.item.as_ref().map(|item| String::from_utf8_lossy(&item.value).into_owned());
    value.and_then(|value| value.parse().ok()).expect("the writer writes nothing else")
}

/// A client that wants to know everything, and whose program stands still.
async fn ask_and_read_nothing(plan: &CrowdPlan) -> Result<client::Connection, Error> {
    let newest = connect(plan)?.get(FOLLOWED).await?.revision;
    let mut connection =
        client::Connection::connect(&plan.load.endpoints[0], &Hello::new("holdfast-bench")).await?;
    let watch = Request::Watch(Watch::after(KeyRange::all(), newest));
    for _ in 0..UNREAD_WATCHES {
        connection.submit(&watch);
    }
    // That is enough for all of it to be sent.
    let sent = timeout(Duration::from_millis(100), connection.exchange(&mut Vec::new())).await;
    sent.unwrap_or(Ok(()))?;
    Ok(connection)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_that_are_missing_come_twice_or_too_late_are_counted() {
        let changes = BTreeSet::from([2, 3, 5, 7]);
        let count = |told: &[u64]| {
            let mut heard = Heard::default();
            heard.compare(told, &changes);
            (heard.lost, heard.misplaced)
        };
        assert_eq!(count(&[2, 3, 5, 7]), (0, 0));
        assert_eq!(count(&[2, 5, 7]), (1, 0));
        assert_eq!(count(&[2, 3, 3, 5, 7]), (0, 1));
        assert_eq!(count(&[3, 2, 5, 7]), (0, 1));
        assert_eq!(count(&[2, 3, 4, 5]), (1, 1));
    }
}

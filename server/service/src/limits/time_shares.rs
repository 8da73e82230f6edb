//! Shares the time of the client threads among hosts, and among the connections of a host.
//!
//! The runtime runs its tasks in turn, so a small request would wait for one turn of every busy
//! connection. A connection therefore passes a queue before a turn that may exceed its quantum,
//! judging by its longest recent turn. Each time that the other tasks have run, the queue releases
//! a round of such turns per thread: one long turn, or several short ones.
//!
//! The queue has two levels, hosts and their connections. Each has a virtual time, which advances
//! by the time that it runs, and the earliest goes next.
//!
//! A lead in virtual time makes a connection wait for that much time of every other one. A queue of
//! n times [`SHORT_QUEUE`] therefore divides the quantum, the saved time and the weight of the
//! expected turn by n, and so approaches round robin.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use parking_lot::Mutex;
use support::clock::thread_cpu_time;
use tokio::sync::oneshot;
use tokio::task::yield_now;
use tokio::time::Instant;

/// How long a connection runs between two passes through a short queue. A pass takes a few
/// microseconds.
const QUANTUM: Duration = Duration::from_micros(250);
/// The length of a short queue, whose quanta add up to 100 ms.
const SHORT_QUEUE: usize = 400;
/// The length of the turns that are released at once, per thread. A small request waits for them.
const ROUND: Duration = Duration::from_millis(1);
/// The least that a released turn counts, because its connection may run for a whole quantum.
const TURN_MIN: Duration = Duration::from_micros(50);
/// The expected length of a new connection's turn. Its first turns therefore pass the queue.
const FIRST_TURN: Duration = Duration::from_millis(2);
/// The most that one turn counts, which bounds the connection's wait after it.
const TURN_MAX: Duration = Duration::from_millis(5);
/// How much unused time a host or a connection saves, so that an occasional large value does not
/// wait.
const CREDIT: Duration = Duration::from_millis(20);

/// The queue of a node's busy connections.
#[derive(Debug)]
pub(crate) struct TimeShares(Mutex<Queue>);

#[derive(Debug, Default)]
struct Queue {
    /// The total length of the released turns. Connections wait only from `released_max` on.
    released: Duration,
    released_max: Duration,
    /// The virtual time up to which the hosts have been served.
    served: Duration,
    /// The hosts that have a connection.
    hosts: BTreeMap<IpAddr, Host>,
    /// The hosts that have a waiting connection, by virtual time.
    waiting: BTreeSet<(Duration, IpAddr)>,
    arrivals: u64,
}

#[derive(Debug, Default)]
struct Host {
    connections: usize,
    time: Duration,
    /// The latest virtual time at which one of its connections was served.
    served: Duration,
    /// The waiting connections, by the expected end of their turn and then by arrival.
    waiting: BTreeMap<(Duration, u64), Waiter>,
}

#[derive(Debug)]
struct Waiter {
    time: Duration,
    /// The charge for its host, which must also cover the coming turn: the connection may not join
    /// the queue again.
    cost: Duration,
    /// What its permit counts toward [`Queue::released`].
    turn: Duration,
    sender: oneshot::Sender<Permit>,
}

/// One connection's share of the client threads.
#[derive(Debug)]
pub(crate) struct Share {
    shares: Arc<TimeShares>,
    host: IpAddr,
    time: Duration,
    /// The longest recent turn.
    expected: Duration,
    /// How long the connection runs until its next pass, at most [`QUANTUM`].
    quantum: Duration,
}

/// A released turn. Dropping it releases the next waiting connections.
#[derive(Debug)]
struct Permit {
    shares: Option<Arc<TimeShares>>,
    turn: Duration,
}

impl TimeShares {
    /// Creates a queue for this number of client threads.
    pub(crate) fn new(threads: usize) -> Arc<TimeShares> {
        let released_max = ROUND * threads.try_into().unwrap_or(u32::MAX);
        let queue = Queue { released_max, ..Queue::default() };
        Arc::new(TimeShares(Mutex::new(queue)))
    }

    /// Returns the share of a new connection, which has no saved time.
    pub(crate) fn share(self: &Arc<Self>, host: IpAddr) -> Share {
        let mut queue = self.0.lock();
        let entry = queue.hosts.entry(host).or_default();
        entry.connections += 1;
        let shares = Arc::clone(self);
        Share { shares, host, time: entry.served, expected: FIRST_TURN, quantum: QUANTUM }
    }

    /// Takes back a turn of the length `ended`, and releases the waiting connections that now fit.
    fn release(self: &Arc<Self>, mut ended: Duration) {
        loop {
            let Some(Waiter { turn, sender, .. }) = self.0.lock().release(ended) else { return };
            // A send fails if the connection was closed while it waited. Emptying its permit avoids
            // a recursion.
            let unsent = sender.send(Permit { shares: Some(Arc::clone(self)), turn }).err();
            ended = unsent.and_then(|mut it| it.shares.take()).map_or(Duration::ZERO, |_| turn);
        }
    }
}

impl Share {
    /// Runs a connection's `task` within its share.
    pub(crate) async fn run<F: Future>(mut self, mut task: Pin<&mut F>) -> F::Output {
        loop {
            let mut used = None;
            // A task that has used its quantum joins the queue only once it has work again.
            let quantum = poll_fn(|cx| {
                if used.is_some_and(|used| used + self.expected >= self.quantum) {
                    return Poll::Ready(None);
                }
                let began = Instant::now();
                let poll = task.as_mut().poll(cx);
                let turn = cpu_time_of(began.elapsed()).min(TURN_MAX);
                *used.get_or_insert(Duration::ZERO) += turn;
                self.expected = turn.max(self.expected * 3 / 4);
                poll.map(Some)
            });
            match quantum.await {
                Some(output) => return output,
                None => self.pass(used.unwrap_or_default()).await,
            }
        }
    }

    /// Charges the time that the connection has `used`, and waits for its next turn.
    async fn pass(&mut self, used: Duration) {
        let permit = self.join(used).await.expect("a waiter stays queued until it is served");
        // The turn starts at once. Its permit returns once it and the other tasks have run.
        tokio::spawn(async move {
            yield_now().await;
            drop(permit);
        });
    }

    fn join(&mut self, used: Duration) -> oneshot::Receiver<Permit> {
        let (sender, receiver) = oneshot::channel();
        let mut guard = self.shares.0.lock();
        let queue = &mut *guard;
        let host = queue.hosts.get_mut(&self.host).expect("the host has this connection");
        let hosts = queue.waiting.len() + usize::from(host.waiting.is_empty());
        let length = hosts * (host.waiting.len() + 1);
        let crowding = u32::try_from(length / SHORT_QUEUE).unwrap_or(u32::MAX).max(1);
        if host.waiting.is_empty() {
            host.time = host.time.max(queue.served.saturating_sub(CREDIT / crowding));
            queue.waiting.insert((host.time, self.host));
        }
        // A shortened quantum counts as a whole one, so that the noise in the length of short turns
        // does not decide their order.
        let charge = used + QUANTUM.saturating_sub(self.quantum);
        self.time = self.time.max(host.served.saturating_sub(CREDIT / crowding)) + charge;
        self.quantum = QUANTUM / crowding;
        queue.arrivals += 1;
        let (cost, turn) = (used.max(self.expected), self.expected.clamp(TURN_MIN, ROUND));
        let waiter = Waiter { time: self.time, cost, turn, sender };
        host.waiting.insert((self.time + self.expected / crowding, queue.arrivals), waiter);
        drop(guard);
        self.shares.release(Duration::ZERO);
        receiver
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let mut queue = self.shares.0.lock();
        let host = queue.hosts.get_mut(&self.host).expect("the host has this connection");
        host.connections -= 1;
        if host.connections == 0 {
            let time = host.time;
            queue.waiting.remove(&(time, self.host));
            queue.hosts.remove(&self.host);
        }
    }
}

impl Queue {
    /// Takes back a turn of the length `ended`, and removes the next connection if it may run.
    fn release(&mut self, ended: Duration) -> Option<Waiter> {
        self.released -= ended;
        if self.released >= self.released_max {
            return None;
        }
        let (time, address) = self.waiting.pop_first()?;
        let host = self.hosts.get_mut(&address).expect("a waiting host has a connection");
        let (_, waiter) = host.waiting.pop_first().expect("a waiting host has a waiter");
        // A host that keeps reconnecting always enters behind `served`, so its turns must advance it.
        let hosts = u32::try_from(self.waiting.len() + 1).unwrap_or(u32::MAX);
        let advance = if time < self.served { waiter.cost / hosts } else { Duration::ZERO };
        self.served = self.served.max(time) + advance;
        host.served = host.served.max(waiter.time);
        host.time += waiter.cost;
        if !host.waiting.is_empty() {
            self.waiting.insert((host.time, address));
        }
        self.released += waiter.turn;
        Some(waiter)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        if let Some(shares) = &self.shares {
            shares.release(self.turn);
        }
    }
}

/// Estimates the CPU time of the turn that this thread has just run for `elapsed`.
///
/// A connection that paid for its thread's wait for a core or a lock would then wait until every
/// other connection had run as long. Reading the CPU time is a system call, so it happens only once
/// per quantum. The estimate can therefore include what the thread has done between turns.
fn cpu_time_of(elapsed: Duration) -> Duration {
    thread_local! {
        /// The last reading of the thread's CPU time, and the length of its turns since then.
        static USAGE: Cell<(Duration, Duration)> = Cell::default();
    }
    let (reading, turns) = USAGE.get();
    if turns + elapsed < QUANTUM {
        USAGE.set((reading, turns + elapsed));
        return elapsed;
    }
    let now = thread_cpu_time();
    USAGE.set((now, Duration::ZERO));
    elapsed.min(now.saturating_sub(reading + turns))
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::pin::pin;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::task::JoinSet;

    use super::*;

    const CROWDED: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 2));
    const OTHER: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 3));
    const BUSY: usize = 64;

    /// Busy connections of one host, which count their turns.
    struct Crowd {
        shares: Arc<TimeShares>,
        turns: Arc<AtomicUsize>,
        tasks: JoinSet<()>,
    }

    impl Crowd {
        fn start() -> Crowd {
            let (turns, tasks) = Default::default();
            let mut crowd = Crowd { shares: TimeShares::new(1), turns, tasks };
            for _ in 0..BUSY {
                let (mut share, turns) = (crowd.shares.share(CROWDED), Arc::clone(&crowd.turns));
                share.expected = ROUND;
                crowd.tasks.spawn(async move {
                    loop {
                        share.pass(ROUND).await;
                        turns.fetch_add(1, Ordering::Relaxed);
                    }
                });
            }
            crowd
        }

        /// Returns how many turns the crowd takes during `step`.
        async fn turns_during(&self, step: impl Future<Output = ()>) -> usize {
            let before = self.turns.load(Ordering::Relaxed);
            step.await;
            self.turns.load(Ordering::Relaxed) - before
        }

        async fn run_rounds(&self, rounds: usize) {
            let end = self.turns.load(Ordering::Relaxed) + rounds * BUSY;
            while self.turns.load(Ordering::Relaxed) < end {
                yield_now().await;
            }
        }
    }

    /// Regression: a small request waited for one turn of every busy connection.
    #[tokio::test]
    async fn light_task_waits_for_few_of_the_busy_ones() {
        let crowd = Crowd::start();
        for _ in 0..100 {
            assert!(crowd.turns_during(yield_now()).await <= 2);
        }
    }

    #[tokio::test]
    async fn host_with_one_connection_gets_as_much_time_as_a_host_with_many() {
        let crowd = Crowd::start();
        let mut share = crowd.shares.share(OTHER);
        share.expected = ROUND;
        let turns = crowd.turns_during(async {
            for _ in 0..500 {
                share.pass(ROUND * 4).await;
            }
        });
        let turns = turns.await;
        assert!((1_800..2_200).contains(&turns), "{turns}");
    }

    /// Regression: a value of 1 MB waited for eight turns of every busy connection, which took longer
    /// than its client's session timeout.
    #[tokio::test]
    async fn occasional_large_value_overtakes_the_busy_connections_of_its_host() {
        let crowd = Crowd::start();
        let mut share = crowd.shares.share(CROWDED);
        crowd.run_rounds(100).await;
        share.expected = Duration::ZERO;
        for _ in 0..8 {
            assert!(crowd.turns_during(share.pass(QUANTUM)).await <= 2);
        }
    }

    /// Regression: hosts that kept reconnecting went ahead of an established host for ever.
    #[tokio::test]
    async fn reconnecting_hosts_do_not_starve_the_others() {
        let mut crowd = Crowd::start();
        crowd.run_rounds(5).await;
        let visits = Arc::new(AtomicUsize::new(0));
        for number in 10..14 {
            let (shares, visits) = (Arc::clone(&crowd.shares), Arc::clone(&visits));
            crowd.tasks.spawn(async move {
                loop {
                    shares.share(IpAddr::from([127, 0, 0, number])).pass(QUANTUM).await;
                    visits.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        let turns = crowd.turns_during(async {
            while visits.load(Ordering::Relaxed) < 1_000 {
                yield_now().await;
            }
        });
        assert!(turns.await >= 200);
    }

    /// Regression: a connection paid for the time in which its thread was preempted, and then
    /// waited for that much time of every other connection.
    #[tokio::test]
    #[expect(clippy::disallowed_methods, reason = "the thread must wait within a turn")]
    async fn turn_costs_the_cpu_time_of_its_thread_and_not_its_waits() {
        let (shares, before) = (TimeShares::new(1), thread_cpu_time());
        cpu_time_of(QUANTUM);
        let task = pin!(async {
            let end = thread_cpu_time() + ROUND;
            while thread_cpu_time() < end {}
            std::thread::sleep(TURN_MAX);
            yield_now().await;
            shares.0.lock().hosts[&OTHER].served
        });
        let charged = shares.share(OTHER).run(task).await;
        assert!(ROUND <= charged && before + charged <= thread_cpu_time(), "{charged:?}");
    }

    /// Regression: short turns left the queue one at a time, which raised the p99 of gets by half.
    #[test]
    fn queue_releases_one_round_of_turns_at_a_time() {
        for (expected, count) in [(ROUND * 4, 1), (ROUND / 2, 2), (Duration::ZERO, 20)] {
            let shares = TimeShares::new(1);
            let mut crowd: Vec<_> = (0..BUSY).map(|_| shares.share(CROWDED)).collect();
            let join = |share: &mut Share| {
                share.expected = expected;
                share.join(QUANTUM)
            };
            let mut waiting: Vec<_> = crowd.iter_mut().map(join).collect();
            for _ in 0..3 {
                let permits: Vec<_> =
                    waiting.iter_mut().flat_map(oneshot::Receiver::try_recv).collect();
                assert_eq!(permits.len(), count, "{expected:?}");
            }
        }
    }

    /// Regression: among thousands of light connections, requests timed out. A connection waited
    /// until every other one had used its saved time, a first turn's time and a whole quantum.
    #[tokio::test]
    async fn long_queue_serves_a_new_connection_within_a_second() {
        for hosts in [1, 50] {
            let (shares, mut tasks) = (TimeShares::new(1), JoinSet::new());
            let spent = Arc::new(Mutex::new(Duration::ZERO));
            for host in (2..2 + hosts).cycle().take(8_000) {
                let mut share = shares.share(IpAddr::from([127, 0, 0, host]));
                let spent = Arc::clone(&spent);
                share.expected = Duration::ZERO;
                tasks.spawn(async move {
                    loop {
                        share.pass(share.quantum).await;
                        *spent.lock() += share.quantum;
                    }
                });
            }
            while shares.0.lock().arrivals < 16_000 {
                yield_now().await;
            }
            // The crowd has saved as much time as it can.
            shares.0.lock().hosts.get_mut(&CROWDED).unwrap().served += CREDIT;
            let before = *spent.lock();
            shares.share(CROWDED).pass(QUANTUM).await;
            let wait = spent.lock().saturating_sub(before);
            assert!(wait < Duration::from_secs(1), "{hosts} hosts, {wait:?}");
        }
    }

    /// Regression: a connection waited for all other tasks even if the queue had room for its turn.
    #[tokio::test]
    async fn released_turn_starts_before_the_other_tasks() {
        let other = tokio::spawn(async {});
        TimeShares::new(1).share(OTHER).pass(QUANTUM).await;
        assert!(!other.is_finished());
    }

    #[tokio::test(start_paused = true)]
    async fn closed_connections_return_their_permits() {
        let mut crowd = Crowd::start();
        crowd.run_rounds(1).await;
        crowd.tasks.shutdown().await;
        // The paused clock advances once all tasks have run.
        tokio::time::sleep(ROUND).await;
        let queue = crowd.shares.0.lock();
        assert_eq!(
            (queue.released, queue.waiting.len(), queue.hosts.len()),
            (Duration::ZERO, 0, 0)
        );
    }

    #[tokio::test]
    async fn new_task_waits_for_a_permit_after_its_first_turn() {
        assert_waits_for_permit(TimeShares::new(1).share(CROWDED)).await;
    }

    #[tokio::test(start_paused = true)]
    async fn task_waits_for_a_permit_if_its_turn_exceeds_a_shortened_quantum() {
        let mut share = TimeShares::new(1).share(CROWDED);
        (share.expected, share.quantum) = (QUANTUM / 2, QUANTUM / 10);
        assert_waits_for_permit(share).await;
    }

    async fn assert_waits_for_permit(share: Share) {
        let shares = Arc::clone(&share.shares);
        let permit = shares.share(OTHER).join(QUANTUM).await.unwrap();
        let busy = tokio::spawn(async move {
            let task = pin!(async {
                for _ in 0..100 {
                    yield_now().await;
                }
            });
            share.run(task).await;
        });
        while shares.0.lock().waiting.is_empty() {
            assert!(!busy.is_finished());
            yield_now().await;
        }
        drop(permit);
        busy.await.unwrap();
    }
}

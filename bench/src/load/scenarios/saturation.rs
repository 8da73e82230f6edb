//! Loads one `Client` beyond the capacity of its link, and measures what still works.
//!
//! Both scenarios run on the caller's runtime. They do not limit the link themselves.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use client::{Client, LockGuard, Wait};
use parking_lot::Mutex;
use tokio::task::{JoinSet, yield_now};
use tokio::time::{interval, sleep};

use crate::clock::Clock;
use crate::error::{Error, Failure};
use crate::load::counters::Counters;
use crate::load::data::{key, value_of};
use crate::load::schedule::{Window, due_ns};
use crate::report::stats::to_f64;

/// The TTL of the sessions that hold the locks.
pub const LOCK_TTL: Duration = Duration::from_secs(5);
/// Number of locks that are held during the load, each in its own session.
pub const LOCKS: u64 = 10;

const TICK: Duration = Duration::from_millis(1);
/// The pause between two acquisitions of a free lock.
const PROBE_PAUSE: Duration = Duration::from_millis(500);

/// What happened to a client's locks while it saturated its link.
#[derive(Debug, Clone, Copy)]
pub struct LockOutcome {
    /// Number of locks that the client reported as lost, or that the cluster no longer held for it.
    pub lost: u64,
    /// Number of attempts to acquire and release a free lock that failed.
    pub probes_failed: u64,
    /// The longest of those attempts, whether it failed or not.
    pub probe_max: Duration,
    /// Successful gets and puts per second.
    pub calls_per_s: f64,
}

/// Starts `rate` gets per second over `keys` keys until the `window` ends, each in its own task and
/// regardless of responses. Returns the results of the gets that *completed* within the window,
/// whose times count from this call.
pub async fn overload(client: &Client, keys: u64, rate: u64, window: Window) -> Counters {
    let (clock, counters) = (Clock::start(), Arc::new(Mutex::new(Counters::default())));
    let (mut calls, mut ticker, mut number) = (JoinSet::new(), interval(TICK), 0);
    while clock.now_ns() < window.until {
        while due_ns(0, number, rate) <= clock.now_ns() {
            let (client, counters) = (client.clone(), Arc::clone(&counters));
            calls.spawn(async move {
                let result = client.get(key_bytes(number % keys)).await;
                let now = clock.now_ns();
                match result.map_err(Failure::from) {
                    _ if !window.contains(now) => {}
                    Ok(_) => counters.lock().done(now - due_ns(0, number, rate)),
                    Err(failure) => counters.lock().failed(&failure.code, failure.is_unknown),
                }
            });
            number += 1;
        }
        while calls.try_join_next().is_some() {}
        ticker.tick().await;
    }
    counters.lock().clone()
}

/// Holds [`LOCKS`] locks for at least `duration`, while `tasks` tasks of the same client get and put
/// values of `value_bytes` bytes. Meanwhile, the client also acquires and releases free locks.
///
/// The lock names start with `prefix`. `observer` is a client on another link, which checks that
/// the cluster agrees with the guards.
pub async fn hold_locks(
    client: &Client,
    observer: &Client,
    prefix: &str,
    tasks: u32,
    value_bytes: usize,
    duration: Duration,
) -> Result<LockOutcome, Error> {
    let mut value = Vec::new();
    value_of(0, 0, value_bytes, &mut value);
    let value = Bytes::from(value);
    observer.put(key_bytes(0), value.clone()).await?;
    let mut guards = Vec::new();
    for number in 0..LOCKS {
        guards.push(take(client, format!("{prefix}held/{number}")).await?);
    }

    let (calls, mut load) = (Arc::new(AtomicU64::new(0)), JoinSet::new());
    for task in 0..tasks {
        let value = task.is_multiple_of(2).then(|| value.clone());
        load.spawn(call_forever(client.clone(), value, Arc::clone(&calls)));
    }
    let mut outcome =
        LockOutcome { lost: 0, probes_failed: 0, probe_max: Duration::ZERO, calls_per_s: 0.0 };
    let clock = Clock::start();
    for number in (0_u64..).take_while(|_| clock.elapsed() < duration) {
        sleep(PROBE_PAUSE).await;
        let probe = Clock::start();
        let is_done = match take(client, format!("{prefix}free/{number}")).await {
            Ok(guard) => guard.release().await.is_ok(),
            Err(_) => false,
        };
        outcome.probes_failed += u64::from(!is_done);
        outcome.probe_max = outcome.probe_max.max(probe.elapsed());
    }
    outcome.calls_per_s = to_f64(calls.load(Ordering::Relaxed)) / clock.elapsed().as_secs_f64();
    for guard in &guards {
        let holder = observer.lock_state(guard.name().clone()).await?.holder;
        let is_held = holder.is_some_and(|holder| holder.token == guard.token());
        outcome.lost += u64::from(guard.is_lost() || !is_held);
    }
    Ok(outcome)
}

/// Acquires a lock that no other client uses.
async fn take(client: &Client, name: String) -> Result<LockGuard, Error> {
    let guard = client.lock(name.clone(), Wait::Try, LOCK_TTL, "holdfast-bench").await?;
    guard.ok_or(Error::LockHeld { name })
}

/// Puts `value` again and again, or gets it if `value` is `None`. Counts the successes in `calls`.
async fn call_forever(client: Client, value: Option<Bytes>, calls: Arc<AtomicU64>) {
    loop {
        let is_done = match &value {
            Some(value) => client.put(key_bytes(0), value.clone()).await.is_ok(),
            None => client.get(key_bytes(0)).await.is_ok(),
        };
        calls.fetch_add(u64::from(is_done), Ordering::Relaxed);
        // A call can fail without waiting, which would starve the other tasks.
        yield_now().await;
    }
}

fn key_bytes(index: u64) -> Bytes {
    Bytes::copy_from_slice(&key(index))
}

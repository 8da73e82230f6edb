//! The replica's event loop: take the ready inputs, run one iteration, and wait when idle.
//!
//! The loop and the peer links are tasks of one single-threaded runtime. A peer's message is
//! therefore received, appended and acknowledged without waking another thread, and a single wait
//! covers sockets, the disk and timers.

use std::io::ErrorKind::WouldBlock;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use engine::Engine;
use engine::disk::open::AnyDisk;
use engine::disk::signal::Signal;
use raft::Micros;
use replica::Replica;
use service::budget::Budget;
use service::counters::ClientCounters;
use service::inbox::{Inbox, Kinds};
use support::clock::Clock;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::task::yield_now;
use tokio::time::{Instant, Sleep, sleep};

use super::batching::Batching;
use super::error::NodeError;
use super::spin::Spin;
use crate::outbox::NetworkOutbox;

/// An iteration that takes at least this long is logged, because it delays heartbeats.
const SLOW_ITERATION_US: u64 = 100_000;
/// Minimum interval between two warnings about slow iterations.
const WARNING_INTERVAL_US: u64 = 10_000_000;

/// Runs the event loop until the replica stops, and returns the result and the log. `completed`
/// signals disk completions.
pub(super) async fn drive(
    mut replica: Box<Replica<AnyDisk, NetworkOutbox>>,
    (inbox, counters, budget): (Arc<Inbox>, Arc<ClientCounters>, Arc<Budget>),
    completed: Signal,
    spin: Spin,
    clock: Clock,
) -> (Result<(), NodeError>, Engine<AnyDisk>) {
    let result = run_loop(&mut replica, (&inbox, &counters, &budget), completed, spin, clock).await;
    // Yield, so that the peer links can send their last messages before the replica is dropped.
    // Dropping a large state is slow.
    yield_now().await;
    (result, replica.into_engine())
}

async fn run_loop(
    replica: &mut Replica<AnyDisk, NetworkOutbox>,
    (inbox, counters, budget): (&Inbox, &ClientCounters, &Budget),
    completed: Signal,
    mut spin: Spin,
    clock: Clock,
) -> Result<(), NodeError> {
    #[expect(
        deprecated,
        reason = "the replacement is unsafe; `Signal` owns its descriptor, so this call is sound"
    )]
    let completed = AsyncFd::with_interest(completed, Interest::READABLE)?;
    let (mut alarm, mut batching) = (Alarm::new(), Batching::default());
    let (mut inputs, mut next_warning) = (Vec::new(), Micros(0));
    loop {
        // Clear the readiness of the disk's completion signal, because this iteration handles all
        // completions so far.
        completed.try_io(Interest::READABLE, |_| Err::<(), _>(WouldBlock.into())).ok();
        inbox.take(&mut inputs);
        let (began, taken) = (clock.now(), Kinds::of(&inputs));
        counters.requests.begin_turn(began);
        if !inputs.is_empty() {
            spin.record_input(began);
        }
        replica.turn(began, clock.wall_ms(), &mut inputs)?;
        let ended = clock.now();
        warn_if_slow(began, ended, &mut next_warning);
        if replica.is_stopped() {
            return Ok(replica.ended()?);
        }
        let held = batching.held();
        let in_flight =
            Kinds { commands: replica.is_committing(), reads: replica.is_confirming_reads() };
        batching.update(ended, taken, in_flight, budget.requests());
        if batching.held() != held {
            inbox.hold(batching.held());
        }
        if held.commands && !batching.held().commands && !inbox.is_empty() {
            // Propose the next entry before the link tasks run, so that it shares a socket write
            // with the commit of the previous entry.
            continue;
        }
        let due = if inbox.is_empty() { replica.rest(ended) } else { None };
        let Some(due) = due else {
            // Let the link tasks send this iteration's messages and receive new ones.
            yield_now().await;
            continue;
        };
        tokio::select! {
            biased;
            ready = completed.readable() => ready?.retain_ready(),
            () = inbox.filled() => {}
            () = alarm.wait_until(batching.limit_sleep(due), ended) => {}
            never = spin.run(clock), if spin.is_active(ended) => match never {},
        }
    }
}

fn warn_if_slow(began: Micros, ended: Micros, next_warning: &mut Micros) {
    let took_us = ended.0 - began.0;
    if took_us >= SLOW_ITERATION_US && ended >= *next_warning {
        *next_warning = Micros(ended.0 + WARNING_INTERVAL_US);
        tracing::warn!(
            took_ms = took_us / 1000,
            "event loop stalled: peers received no messages from this node during the stall; the \
             machine may be overloaded, swapping or paused; if this happens regularly, raise \
             --election-timeout-ms"
        );
    }
}

/// The event loop's wake-up timer, which may fire early. An early wake-up is nearly free, whereas
/// resetting the timer for every wait would cost a system call.
struct Alarm {
    timer: Pin<Box<Sleep>>,
    set_for: Option<Micros>,
}

impl Alarm {
    fn new() -> Alarm {
        Alarm { timer: Box::pin(sleep(Duration::ZERO)), set_for: None }
    }

    /// Completes at `due` or earlier.
    async fn wait_until(&mut self, due: Micros, now: Micros) {
        if self.set_for.is_none_or(|set_for| due < set_for) {
            self.set_for = Some(due);
            self.timer.as_mut().reset(Instant::now() + Duration::from_micros(due.0 - now.0));
        }
        self.timer.as_mut().await;
        self.set_for = None;
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn alarm_fires_at_the_earliest_requested_time() {
        let (mut alarm, began) = (Alarm::new(), Instant::now());
        for due_ms in [90, 30] {
            timeout(Duration::ZERO, alarm.wait_until(Micros(due_ms * 1_000), Micros(0)))
                .await
                .unwrap_err();
        }
        alarm.wait_until(Micros(60_000), Micros(0)).await;
        assert_eq!(began.elapsed().as_millis(), 30);
        alarm.wait_until(Micros(60_000), Micros(30_000)).await;
        assert_eq!(began.elapsed().as_millis(), 60);
    }
}

//! The replica's event loop: take the ready inputs, run one iteration, and wait when idle.
//!
//! The loop and the peer links are tasks of one single-threaded runtime. A peer's message is
//! therefore received, appended and acknowledged without waking another thread, and a single wait
//! covers sockets, the disk and timers.

use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::task::{Poll, Waker};

use engine::Engine;
use engine::disk::open::AnyDisk;
use engine::disk::signal::Signal;
use parking_lot::Mutex;
use raft::Micros;
use replica::Replica;
use service::budget::Budget;
use service::counters::ClientCounters;
use service::inbox::{Batching, Inbox, Kinds};
use support::clock::Clock;
use support::rate_limiter::RateLimiter;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::runtime::{Builder, Runtime};
use tokio::task::yield_now;

use super::error::NodeError;
use crate::alarm::Alarm;
use crate::outbox::NetworkOutbox;

/// An iteration that takes at least this long is logged, because it delays heartbeats.
const SLOW_ITERATION_US: u64 = 100_000;
/// A busy loop polls its sockets between iterations, once it has run for this long.
const POLL_INTERVAL_US: u64 = 200;

/// Holds the waker of the event loop, which the runtime calls at the end of its next wait.
///
/// An io_uring completion interrupts the wait instead of reporting an event. Without this call, the
/// event loop would need a second wait to learn of the completion.
#[derive(Clone, Default)]
pub(super) struct Unparked(Arc<Mutex<Option<Waker>>>);

/// Creates the runtime of the replica's thread.
pub(super) fn runtime() -> io::Result<(Runtime, Unparked)> {
    let unparked = Unparked::default();
    let Unparked(waker) = unparked.clone();
    let wake = move || waker.lock().take().into_iter().for_each(Waker::wake);
    let runtime = Builder::new_current_thread().enable_all().on_thread_unpark(wake).build()?;
    Ok((runtime, unparked))
}

/// What the event loop needs besides its replica.
pub(super) struct EventLoop {
    pub(super) inbox: Arc<Inbox>,
    pub(super) counters: Arc<ClientCounters>,
    pub(super) budget: Arc<Budget>,
    pub(super) waiter: Waiter,
}

impl EventLoop {
    /// Runs the loop until the replica stops, and returns the result and the log. The result is
    /// boxed, because the runtime copies a task's whole output after every poll.
    pub(super) async fn drive(
        self,
        mut replica: Box<Replica<AnyDisk, NetworkOutbox>>,
    ) -> Box<(Result<(), NodeError>, Engine<AnyDisk>)> {
        let result = self.run(&mut replica).await;
        // Yield, so that the peer links can send their last messages before the replica is dropped.
        // Dropping a large state is slow.
        yield_now().await;
        Box::new((result, replica.into_engine()))
    }

    async fn run(self, replica: &mut Replica<AnyDisk, NetworkOutbox>) -> Result<(), NodeError> {
        let EventLoop { inbox, counters, budget, mut waiter } = self;
        let (clock, warnings) = (waiter.clock, RateLimiter::default());
        let (mut batching, mut inputs) = (Batching::default(), Vec::new());
        loop {
            inbox.take(&mut inputs);
            let (began, taken) = (clock.now(), Kinds::of(&inputs));
            counters.requests.begin_turn(began);
            replica.process(began, clock.wall_ms(), &mut inputs)?;
            if replica.take_has_dequeued() || taken.commands {
                // Send a new entry before writing it, because a follower's copy takes longer.
                run_woken_tasks().await;
            }
            replica.submit(clock.now())?;
            let ended = clock.now();
            warn_if_slow(began, ended, &warnings);
            if replica.is_stopped() {
                return Ok(replica.ended()?);
            }
            let held = batching.held();
            batching.update(ended, taken, Kinds::in_flight(replica), budget.requests());
            if batching.held() != held {
                inbox.hold(batching.held());
            }
            if held.commands && !batching.held().commands && !inbox.is_empty() {
                // Propose the next entry before the link tasks run, so that it shares a socket
                // write with the commit of the previous entry.
                continue;
            }
            let due = |now| replica.rest(now).map(|due| batching.limit_sleep(due));
            waiter.wait(&inbox, due, ended).await?;
        }
    }
}

/// Lets the tasks that are already woken run first. Unlike [`yield_now`], this does not make the
/// runtime poll its sockets.
async fn run_woken_tasks() {
    let mut has_waited = false;
    poll_fn(|cx| {
        if std::mem::replace(&mut has_waited, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// Spends the time between two iterations, with as few system calls as possible.
pub(super) struct Waiter {
    completed: AsyncFd<Signal>,
    unparked: Unparked,
    alarm: Alarm,
    clock: Clock,
    /// When the loop last gave the runtime a chance to poll its sockets.
    polled_at: Micros,
}

impl Waiter {
    /// `completed` signals disk completions, and `unparked` comes from [`runtime`].
    pub(super) fn new(completed: Signal, unparked: Unparked, clock: Clock) -> io::Result<Waiter> {
        #[expect(
            deprecated,
            reason = "the replacement is unsafe; `Signal` owns its descriptor, so this call is sound"
        )]
        let completed = AsyncFd::with_interest(completed, Interest::READABLE)?;
        Ok(Waiter { completed, unparked, alarm: Alarm::new(), clock, polled_at: Micros(0) })
    }

    /// Lets the other tasks run, and returns once the next iteration has work. `due` polls the disk,
    /// and returns the time of the next iteration, or `None` if that is now.
    async fn wait(
        &mut self,
        inbox: &Inbox,
        mut due: impl FnMut(Micros) -> Option<Micros>,
        mut now: Micros,
    ) -> io::Result<()> {
        let mut has_slept = false;
        poll_fn(|cx| {
            if has_slept {
                now = self.clock.now();
                self.polled_at = now;
            }
            while inbox.is_empty() {
                // Clear the readiness first, because `due` collects all completions so far.
                while let Poll::Ready(ready) = self.completed.poll_read_ready(cx) {
                    ready?.clear_ready();
                }
                let Some(due) = due(now).filter(|due| *due > now) else { break };
                if self.alarm.poll(cx, due, || now).is_ready() {
                    now = self.clock.now();
                } else if inbox.poll_filled(cx).is_pending() {
                    *self.unparked.0.lock() = Some(cx.waker().clone());
                    has_slept = true;
                    return Poll::Pending;
                }
            }
            Poll::Ready(io::Result::Ok(()))
        })
        .await?;
        if has_slept {
            return Ok(());
        }
        if now.0 - self.polled_at.0 < POLL_INTERVAL_US {
            run_woken_tasks().await;
        } else {
            yield_now().await;
            self.polled_at = self.clock.now();
        }
        Ok(())
    }
}

fn warn_if_slow(began: Micros, ended: Micros, warnings: &RateLimiter) {
    let took_us = ended.0 - began.0;
    if took_us >= SLOW_ITERATION_US && warnings.try_acquire(ended).is_some() {
        tracing::warn!(
            took_ms = took_us / 1000,
            "event loop stalled: peers received no messages from this node during the stall; the \
             machine may be overloaded, swapping or paused; if this happens regularly, raise \
             --election-timeout-ms"
        );
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::time::Duration;

    use tokio::time::sleep;

    use super::*;

    /// The runtime does not promise this order. Without it, entries would be sent after the submit.
    #[test]
    fn woken_tasks_run_first_and_without_a_poll_of_the_sockets() {
        let (runtime, _) = runtime().unwrap();
        let task = runtime.spawn(async {
            let has_run = Arc::new(AtomicBool::new(false));
            let flag = Arc::clone(&has_run);
            let polled = tokio::spawn(yield_now());
            tokio::spawn(async move { flag.store(true, Ordering::Relaxed) });
            run_woken_tasks().await;
            run_woken_tasks().await;
            (has_run.load(Ordering::Relaxed), polled.is_finished())
        });
        assert_eq!(runtime.block_on(task).unwrap(), (true, false));
    }

    #[test]
    fn disk_is_polled_after_a_wait_that_only_woke_another_task() {
        const NEVER: Micros = Micros(60_000_000);
        let (runtime, unparked) = runtime().unwrap();
        let task = runtime.spawn(async {
            let (completed, clock) = (Signal::new().unwrap(), Clock::start());
            let mut waiter = Waiter::new(completed, unparked, clock).unwrap();
            let other = tokio::spawn(sleep(Duration::from_millis(1)));
            let due = |_| (!other.is_finished()).then_some(NEVER);
            waiter.wait(&Inbox::default(), due, clock.now()).await.unwrap();
            assert!(other.is_finished() && clock.now() < NEVER);
        });
        runtime.block_on(task).unwrap();
    }
}

//! A timer for loops whose deadline moves with every message.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use raft::Micros;
use tokio::task::unconstrained;
use tokio::time::{Instant, Sleep, sleep};

/// A timer that only moves earlier, so that postponing a deadline costs nothing. It may therefore
/// fire before the current deadline, and its owner must then read the clock and wait again.
///
/// Requires: only one task polls it.
pub(crate) struct Alarm {
    timer: Pin<Box<Sleep>>,
    /// The time for which the timer is running, with the task's waker.
    set_for: Option<Micros>,
}

impl Alarm {
    pub(crate) fn new() -> Alarm {
        Alarm { timer: Box::pin(sleep(Duration::ZERO)), set_for: None }
    }

    /// Becomes ready at `due` at the latest. `now` reads the clock of `due`.
    pub(crate) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        due: Micros,
        now: impl FnOnce() -> Micros,
    ) -> Poll<()> {
        if self.set_for.is_some_and(|at| at <= due) {
            if !self.timer.is_elapsed() {
                return Poll::Pending;
            }
            self.set_for = None;
            return Poll::Ready(());
        }
        self.timer.as_mut().reset(Instant::now() + Duration::from_micros(due.since(now())));
        // Bypass Tokio's cooperative budget. A task that has used it up would get `Pending`, but
        // the timer would not register its waker.
        let poll = Pin::new(&mut unconstrained(self.timer.as_mut())).poll(cx);
        self.set_for = poll.is_pending().then_some(due);
        poll
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use tokio::task::coop::{consume_budget, has_budget_remaining};

    use super::*;

    /// Sets the alarm for each of `dues_ms` in turn, and returns the time at which it fires.
    async fn fires_at_ms(alarm: &mut Alarm, began: Instant, dues_ms: &[u64]) -> u128 {
        let now = || Micros(u64::try_from(began.elapsed().as_micros()).unwrap());
        let mut dues = dues_ms.iter().map(|ms| Micros(ms * 1_000));
        let last = dues.next_back().unwrap();
        poll_fn(|cx| {
            assert!(dues.by_ref().all(|due| alarm.poll(cx, due, now).is_pending()));
            alarm.poll(cx, last, now)
        })
        .await;
        began.elapsed().as_millis()
    }

    #[tokio::test(start_paused = true)]
    async fn alarm_fires_at_the_earliest_time_that_was_requested() {
        let (alarm, began) = (&mut Alarm::new(), Instant::now());
        assert_eq!(fires_at_ms(alarm, began, &[90, 30, 60]).await, 30);
        assert_eq!(fires_at_ms(alarm, began, &[60]).await, 60);
        assert_eq!(fires_at_ms(alarm, began, &[10]).await, 60);
    }

    #[tokio::test(start_paused = true)]
    async fn alarm_wakes_a_task_that_had_no_budget_when_it_set_the_alarm() {
        let task = tokio::spawn(async {
            while has_budget_remaining() {
                consume_budget().await;
            }
            fires_at_ms(&mut Alarm::new(), Instant::now(), &[30]).await
        });
        let fired_at_ms = tokio::time::timeout(Duration::from_secs(1), task).await;
        assert_eq!(fired_at_ms.unwrap().unwrap(), 30);
    }
}

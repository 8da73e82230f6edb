//! Tests of the round robin on a runtime with a paused clock. They count turns, not time.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use tokio::task::{JoinHandle, LocalSet, spawn_local};
use tokio::time::advance;

use super::queue::{OPENING_TURNS, SLICE};
use super::*;

const CROWDED: u8 = 2;
const OTHER: u8 = 3;
const BUSY: u32 = 400;
/// The turns of the busy connections that fill a time slice.
const SLICE_TURNS: u32 = 10;

/// Busy connections of one host, which count their turns.
struct Crowd {
    round_robin: Arc<RoundRobin>,
    turns: Rc<Cell<u32>>,
    tasks: Vec<JoinHandle<()>>,
    last_id: u64,
}

impl Crowd {
    /// Starts the connections, and waits until they have had their opening turns.
    async fn start() -> Crowd {
        let (turns, tasks, last_id) = Default::default();
        let mut crowd = Crowd { round_robin: RoundRobin::new(1), turns, tasks, last_id };
        for _ in 0..BUSY {
            let turns = Rc::clone(&crowd.turns);
            let task = crowd.connect(CROWDED, async move {
                loop {
                    turns.set(turns.get() + 1);
                    advance(SLICE / SLICE_TURNS).await;
                }
            });
            crowd.tasks.push(task);
        }
        while crowd.turns.get() < 2 * u32::from(OPENING_TURNS) * BUSY {
            yield_now().await;
        }
        crowd
    }

    fn connect(&mut self, host: u8, task: impl Future<Output = ()> + 'static) -> JoinHandle<()> {
        self.last_id += 1;
        let member = self.round_robin.join(ClientId(self.last_id), [127, 0, 0, host].into());
        spawn_local(async move { member.run(pin!(task)).await })
    }

    /// Returns the crowd's turns during a new connection that needs `turns` of the length `each`.
    async fn turns_during(&mut self, host: u8, turns: u32, each: Duration) -> u32 {
        let before = self.turns.get();
        let task = self.connect(host, async move {
            for _ in 1..turns {
                advance(each).await;
            }
        });
        task.await.unwrap();
        self.turns.get() - before
    }
}

async fn beside_crowd(test: impl AsyncFnOnce(Crowd)) {
    LocalSet::new().run_until(async { test(Crowd::start().await).await }).await;
}

/// Regression: a health probe waited for 18 to 72 rounds of the busy connections of its address.
#[tokio::test(start_paused = true)]
async fn new_connection_of_a_busy_host_waits_for_one_round() {
    beside_crowd(async |mut crowd| {
        let turns = crowd.turns_during(CROWDED, OPENING_TURNS.into(), Duration::ZERO).await;
        assert!((BUSY / 2..BUSY * 3 / 2).contains(&turns), "{turns}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn established_connection_gets_one_turn_per_round() {
    beside_crowd(async |mut crowd| {
        let turns = u32::from(OPENING_TURNS) + 9;
        let turns = crowd.turns_during(CROWDED, turns, Duration::ZERO).await;
        assert!((9 * BUSY..11 * BUSY).contains(&turns), "{turns}");
    })
    .await;
}

/// Regression: a small request waited for one turn of every busy connection.
#[tokio::test(start_paused = true)]
async fn quiet_host_waits_for_a_few_slices_per_turn() {
    beside_crowd(async |mut crowd| {
        let turns = crowd.turns_during(OTHER, 100, Duration::ZERO).await;
        assert!(turns <= 100 * 3 * SLICE_TURNS, "{turns}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn host_with_short_turns_gets_a_slice_for_each_long_turn_of_another() {
    beside_crowd(async |mut crowd| {
        let turns = crowd.turns_during(OTHER, 100, 5 * SLICE).await;
        assert!(turns >= 99 * (SLICE_TURNS - 1), "{turns}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn aborted_connections_return_their_permit() {
    beside_crowd(async |mut crowd| {
        crowd.tasks.iter().for_each(JoinHandle::abort);
        // The paused clock reaches the timeout only if no task can run.
        let served = tokio::time::timeout(SLICE, crowd.turns_during(OTHER, 3, Duration::ZERO));
        assert_eq!(served.await, Ok(0));
    })
    .await;
}

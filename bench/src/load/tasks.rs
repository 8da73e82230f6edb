//! Generates load through a client library, as an application does: many tasks share a client, and
//! each awaits one call or one batch at a time.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use client::Client;
use tokio::sync::Notify;

use crate::error::Failure;
use crate::load::counters::Meter;
use crate::load::data::{Values, key};
use crate::load::mix::{Access, Mix};
use crate::load::random::Random;
use crate::load::schedule::Schedule;
use crate::load::worker::Shared;
use crate::targets::library::Library;

const UNSUPPORTED: &str = "the plan allows only the operations of its driver";

/// One task of the load.
#[derive(Debug)]
pub struct Task {
    /// The run's clock and its count of operations.
    pub shared: Arc<Shared>,
    /// Chooses the operations. Requires: it draws only gets, puts and appends.
    pub mix: Arc<Mix>,
    /// The values to write.
    pub values: Arc<Values>,
    /// The task's own random numbers.
    pub random: Random,
    /// The start times of the task's operations.
    pub schedule: Schedule,
    /// Records the results.
    pub meter: Meter,
}

impl Task {
    /// Makes one call at a time until the schedule ends. In an open loop, `wake` signals that a
    /// call is due.
    pub async fn call(mut self, mut library: impl Library, wake: Arc<Notify>) {
        let mut now = self.shared.clock.now_ns();
        while !self.schedule.is_over(now) {
            let Some(start_ns) = self.schedule.take(now) else {
                wake.notified().await;
                now = self.shared.clock.now_ns();
                continue;
            };
            let result = match self.mix.draw(&mut self.random) {
                Access::Get(index) => library.get(&key(index)).await,
                Access::Put(index) => {
                    library.put(&key(index), self.values.draw(&mut self.random)).await
                }
                Access::Append => library.append(self.values.draw(&mut self.random)).await,
                Access::Insert(_) | Access::Range(..) | Access::Modify(_) | Access::Txn(_) => {
                    unreachable!("{UNSUPPORTED}")
                }
            };
            now = self.shared.clock.now_ns();
            let ops = self.record(start_ns, now, result);
            self.report(ops).await;
        }
        self.meter.counters().add_errors("never_started", self.schedule.unstarted());
    }

    /// Sends one batch of `calls` calls at a time until the schedule ends. Each call has the
    /// latency of its batch. Requires: the loop is closed.
    pub async fn send_batches(mut self, client: Client, calls: u32) {
        let mut pipeline = client.pipeline();
        while let Some(start_ns) = self.schedule.take(self.shared.clock.now_ns()) {
            for _ in 0..calls {
                match self.mix.draw(&mut self.random) {
                    Access::Get(index) => pipeline.get(key(index)),
                    Access::Put(index) => {
                        pipeline.put(key(index), self.values.draw(&mut self.random))
                    }
                    Access::Insert(_)
                    | Access::Range(..)
                    | Access::Modify(_)
                    | Access::Txn(_)
                    | Access::Append => {
                        unreachable!("{UNSUPPORTED}")
                    }
                };
            }
            let results = pipeline.run().await;
            let (end_ns, mut ops) = (self.shared.clock.now_ns(), 0);
            for result in results {
                ops += self.record(start_ns, end_ns, result.map(drop).map_err(Failure::from));
            }
            self.report(ops).await;
        }
    }

    /// Adds `ops` successful calls to the run's progress.
    async fn report(&self, ops: u64) {
        self.shared.ops.fetch_add(ops, Ordering::Relaxed);
        if ops == 0 {
            // A call can fail without waiting, which would starve the other tasks.
            tokio::task::yield_now().await;
        }
    }

    /// Records a completed call. Returns 1 if it succeeded, and otherwise 0.
    fn record(&mut self, start_ns: u64, end_ns: u64, result: Result<(), Failure>) -> u64 {
        let ops = u64::from(result.is_ok());
        self.meter.record(&self.schedule, start_ns, end_ns, result.err().as_ref());
        ops
    }
}

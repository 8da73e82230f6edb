//! Counts and times the calls of one method, for the metrics. Each event costs one relaxed atomic
//! addition, and the clock is read once for each batch of calls that start or complete together.

use std::sync::atomic::{AtomicU64, Ordering};

use service::counters::AtomicLatencies;
use tokio::time::Instant;

use crate::status::{Code, Status};

/// The counters of one method, over gRPC and the JSON gateway together.
#[derive(Debug, Default)]
pub struct CallCounters {
    started: AtomicU64,
    received_bytes: AtomicU64,
    sent_bytes: AtomicU64,
    /// The number of completed calls, indexed by status code.
    handled: [AtomicU64; Code::ALL.len()],
    durations: AtomicLatencies,
}

/// A unary call that has completed, and whose duration is not recorded yet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Completion {
    pub(crate) counters: &'static CallCounters,
    pub(crate) started_at: Instant,
}

/// A call that has started. Dropping it counts the call as completed.
pub(crate) struct OpenCall {
    counters: &'static CallCounters,
    code: Code,
}

impl CallCounters {
    /// The number of calls that have started.
    pub fn started(&self) -> u64 {
        self.started.load(Ordering::Relaxed)
    }

    /// The number of calls that have completed with `code`.
    pub fn handled(&self, code: Code) -> u64 {
        self.handled[code as usize].load(Ordering::Relaxed)
    }

    /// The total size of the request messages, in their protobuf encoding.
    pub fn received_bytes(&self) -> u64 {
        self.received_bytes.load(Ordering::Relaxed)
    }

    /// The total size of the response messages, in their protobuf encoding.
    pub fn sent_bytes(&self) -> u64 {
        self.sent_bytes.load(Ordering::Relaxed)
    }

    /// The durations of the completed calls, whatever their result. Empty for a streaming method.
    pub fn durations(&self) -> &AtomicLatencies {
        &self.durations
    }

    pub(crate) fn start(&'static self) -> OpenCall {
        self.started.fetch_add(1, Ordering::Relaxed);
        OpenCall { counters: self, code: Code::Canceled }
    }

    pub(crate) fn received(&self, bytes: usize) {
        self.received_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(crate) fn sent(&self, bytes: usize) {
        self.sent_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

impl Completion {
    /// Records the durations of calls that have just completed. Calls of one method that also
    /// started together are recorded as one.
    pub(crate) fn record_all(batch: &[Completion]) {
        if batch.is_empty() {
            return;
        }
        let now = Instant::now();
        let is_alike = |one: &Completion, other: &Completion| {
            std::ptr::eq(one.counters, other.counters) && one.started_at == other.started_at
        };
        for alike in batch.chunk_by(is_alike) {
            let Completion { counters, started_at } = alike[0];
            let us = u64::try_from((now - started_at).as_micros()).unwrap_or(u64::MAX);
            counters.durations.record(us, alike.len() as u64);
        }
    }
}

impl OpenCall {
    /// Records the result of the call. A call without a result counts as canceled.
    pub(crate) fn finish(&mut self, error: Option<&Status>) {
        self.code = error.map_or(Code::Ok, Status::code);
    }
}

impl Drop for OpenCall {
    fn drop(&mut self) {
        self.counters.handled[self.code as usize].fetch_add(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_call_of_a_batch_is_timed_from_its_own_start_for_its_own_method() {
        let [put, range] = [(); 2].map(|()| &*Box::leak(Box::<CallCounters>::default()));
        let call = |counters| Completion { counters, started_at: Instant::now() };
        let mut batch = vec![call(put), call(put), call(range)];
        tokio::time::advance(Duration::from_millis(5)).await;
        batch.push(call(range));
        tokio::time::advance(Duration::from_millis(1)).await;
        Completion::record_all(&batch);
        let totals =
            [put, range].map(|it| it.durations().load()).map(|it| (it.count(), it.sum_us()));
        assert_eq!(totals, [(2, 12_000), (2, 7_000)]);
    }
}

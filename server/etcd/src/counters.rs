//! Counts the calls of one method, for the metrics. Each event costs one relaxed atomic addition.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::status::{Code, Status};

/// The counters of one method, over gRPC and the JSON gateway together.
#[derive(Debug, Default)]
pub struct CallCounters {
    started: AtomicU64,
    received_bytes: AtomicU64,
    sent_bytes: AtomicU64,
    /// The number of completed calls, indexed by status code.
    handled: [AtomicU64; Code::ALL.len()],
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

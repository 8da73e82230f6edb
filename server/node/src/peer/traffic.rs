//! Counts the bytes that this process exchanges with each peer, for the metrics.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use raft::NodeId;

/// The counters of all peers. Clones share the counters, which outlive restarts of the replica.
#[derive(Clone, Debug, Default)]
pub struct PeerTraffic(Arc<Mutex<BTreeMap<NodeId, Arc<Traffic>>>>);

/// The bytes on the established links to one peer, without the overhead of TLS.
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    pub(crate) sent: ByteCounter,
    pub(crate) received: ByteCounter,
}

#[derive(Debug, Default)]
pub(crate) struct ByteCounter(AtomicU64);

impl PeerTraffic {
    pub(super) fn with(&self, peer: NodeId) -> Arc<Traffic> {
        Arc::clone(self.0.lock().entry(peer).or_default())
    }

    /// Returns the counters of every peer that has had a link, in the order of their IDs.
    pub(crate) fn all(&self) -> BTreeMap<NodeId, Arc<Traffic>> {
        self.0.lock().clone()
    }
}

impl ByteCounter {
    pub(super) fn add(&self, bytes: usize) {
        self.0.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

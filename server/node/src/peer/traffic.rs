//! Records what this process observes on its links to each peer, for the metrics and the console.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use raft::NodeId;
use replica::peer_message::Release;
use service::counters::AtomicLatencies;

/// The counters of all peers. Clones share the counters, which outlive restarts of the replica.
#[derive(Clone, Debug, Default)]
pub struct PeerTraffic(Arc<Mutex<BTreeMap<NodeId, Arc<Traffic>>>>);

/// The observations of one peer.
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    /// The bytes sent on established links, without the overhead of TLS.
    pub(crate) sent: Counter,
    /// The bytes received on established links, without the overhead of TLS.
    pub(crate) received: Counter,
    /// The failed dials and the lost links.
    pub(crate) failures: Counter,
    pub(crate) round_trips: AtomicLatencies,
    /// The version that the peer announced on its newest link. Releases before 0.1.4 announce none.
    pub(crate) release: Mutex<Option<Release>>,
}

#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

impl PeerTraffic {
    pub(super) fn with(&self, peer: NodeId) -> Arc<Traffic> {
        Arc::clone(self.0.lock().entry(peer).or_default())
    }

    /// Returns the counters of every peer that has had a link or a failed dial, in the order of
    /// their IDs.
    pub(crate) fn all(&self) -> BTreeMap<NodeId, Arc<Traffic>> {
        self.0.lock().clone()
    }
}

impl Counter {
    pub(super) fn add(&self, count: usize) {
        self.0.fetch_add(count as u64, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

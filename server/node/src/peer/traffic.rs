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
pub(crate) struct PeerTraffic(Arc<Mutex<BTreeMap<NodeId, Arc<Traffic>>>>);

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
    /// The moving average after each round trip. etcd's alert thresholds assume such an average,
    /// and would fire on a few outliers among the raw samples.
    pub(crate) smoothed_round_trips: AtomicLatencies,
    smoothed_us: AtomicU64,
    /// The version that the peer has announced last.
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

impl Traffic {
    pub(super) fn record_round_trip(&self, us: u64) {
        self.round_trips.record(us, 1);
        // The newest sample has a weight of 1/8, as in TCP.
        let smoothed_us = match self.smoothed_us.load(Ordering::Relaxed) {
            0 => us,
            before => (7 * before + us) / 8,
        };
        self.smoothed_us.store(smoothed_us, Ordering::Relaxed);
        self.smoothed_round_trips.record(smoothed_us, 1);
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outlier_has_an_eighth_of_its_weight_in_the_smoothed_round_trips() {
        let traffic = Traffic::default();
        traffic.record_round_trip(800);
        traffic.record_round_trip(800_000);
        assert_eq!(traffic.round_trips.load().sum_us(), 800_800);
        assert_eq!(traffic.smoothed_round_trips.load().sum_us(), 800 + 100_700);
    }
}

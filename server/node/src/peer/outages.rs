//! Tracks unreachable peers, so that each outage is logged once.

use std::collections::BTreeMap;
use std::time::Duration;

use raft::NodeId;
use tokio::time::Instant;

/// An outage is logged once it has lasted this long. Shorter ones, such as a peer's restart, are
/// not logged.
const LOG_AFTER: Duration = Duration::from_secs(5);

/// The peers that are currently unreachable. An outage begins with a failed dial and ends when a
/// link is established.
#[derive(Debug, Default)]
pub(super) struct Outages(BTreeMap<NodeId, Outage>);

#[derive(Debug)]
struct Outage {
    since: Instant,
    is_logged: bool,
}

impl Outages {
    /// Records a failed dial that started at `began`. Returns the duration of the outage if the
    /// caller should log it. That happens once per outage, after `LOG_AFTER`.
    pub(super) fn failed(&mut self, peer: NodeId, began: Instant) -> Option<Duration> {
        let outage = self.0.entry(peer).or_insert(Outage { since: began, is_logged: false });
        let duration = outage.since.elapsed();
        let should_log = duration >= LOG_AFTER && !outage.is_logged;
        outage.is_logged |= should_log;
        should_log.then_some(duration)
    }

    /// Records an established link. Returns the duration of the outage if it was logged.
    pub(super) fn linked(&mut self, peer: NodeId) -> Option<Duration> {
        let outage = self.0.remove(&peer)?;
        outage.is_logged.then(|| outage.since.elapsed())
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    /// Regression test: a cluster did not recover after a restart, and no log message named the
    /// unreachable peers.
    #[tokio::test(start_paused = true)]
    async fn long_outage_and_its_end_are_logged_once() {
        let mut outages = Outages::default();
        let (peer, began) = (NodeId(2), Instant::now());
        assert_eq!(outages.failed(peer, began), None);
        advance(LOG_AFTER).await;
        assert_eq!(outages.failed(peer, Instant::now()), Some(LOG_AFTER));
        assert_eq!(outages.failed(peer, Instant::now()), None);
        advance(LOG_AFTER).await;
        assert_eq!(outages.linked(peer), Some(2 * LOG_AFTER));
        assert_eq!(outages.linked(peer), None);
    }

    #[tokio::test(start_paused = true)]
    async fn short_outage_is_not_logged() {
        let mut outages = Outages::default();
        let began = Instant::now();
        advance(LOG_AFTER / 2).await;
        assert_eq!(outages.failed(NodeId(2), began), None);
        assert_eq!(outages.linked(NodeId(2)), None);
        advance(LOG_AFTER).await;
        assert_eq!(outages.failed(NodeId(2), Instant::now()), None);
    }
}

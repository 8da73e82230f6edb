//! Checks that the cluster keeps the history that it has not compacted.

use super::World;
use crate::sim::node::Node;
use crate::sim::profile::Profile;

impl World {
    /// Fails if the same changes are missing from the feed of every node. A single node may have a
    /// gap after a snapshot, and fills it from a peer.
    ///
    /// The other profiles may lose history, because their disks fill up, fail or are replaced.
    pub(super) fn check_feeds(&self) -> Result<(), String> {
        if !matches!(self.plan.profile, Profile::Calm | Profile::Crash | Profile::Partition) {
            return Ok(());
        }
        let gap_of = |node: &Node| node.replica()?.state().read().feed().gap();
        let gaps = self.nodes.iter().map(gap_of).collect::<Option<Vec<_>>>().unwrap_or_default();
        match gaps.into_iter().reduce(|a, b| a.start.max(b.start)..a.end.min(b.end)) {
            Some(lost) if !lost.is_empty() => Err(format!("no node has the changes {lost:?}")),
            Some(_) | None => Ok(()),
        }
    }
}

//! Finds the retained changes that a group of nodes has lost.

use std::ops::Range;

use protocol::ChangePosition;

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
        match common_gap(&self.nodes.iter().collect::<Vec<_>>()) {
            Some(lost) => Err(format!("no node has the changes {lost:?}")),
            None => Ok(()),
        }
    }
}

/// Returns the first changes that are missing from the feeds of all `nodes`. A node that is down
/// counts as having all changes.
pub(super) fn common_gap(nodes: &[&Node]) -> Option<Range<ChangePosition>> {
    let mut from = ChangePosition::default();
    loop {
        let gap_of = |node: &&Node| node.replica()?.state().read().feed().gap_from(from);
        let gaps = nodes.iter().map(gap_of).collect::<Option<Vec<_>>>()?;
        let common = gaps.into_iter().reduce(|a, b| a.start.max(b.start)..a.end.min(b.end))?;
        if !common.is_empty() {
            return Some(common);
        }
        from = common.start;
    }
}

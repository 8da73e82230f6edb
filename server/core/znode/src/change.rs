//! Interprets changes to record keys as watch events. The log stores no events, so every node
//! derives them from its history.

use crate::acl_table;
use crate::keys::{self, Key};
use crate::record::Node;
use crate::tree::{Entry, Tree};

/// A change to the record of one znode.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeChange {
    /// The znode's path.
    pub path: Key,
    /// The znode before the change, unless the change created it.
    pub before: Option<Node>,
    /// The znode after the change, unless the change deleted it.
    pub after: Option<Node>,
}

/// What happened to a znode, with ZooKeeper's numbers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EventKind {
    /// The znode was created.
    Created = 1,
    /// The znode was deleted.
    Deleted = 2,
    /// The znode's data was written.
    DataChanged = 3,
    /// A child was created or deleted.
    ChildrenChanged = 4,
}

impl NodeChange {
    /// Interprets a change to `key`. Returns `None` unless the key holds a znode's record.
    pub fn new(
        key: &[u8],
        before: Option<Entry<'_>>,
        after: Option<Entry<'_>>,
    ) -> Option<NodeChange> {
        let path = keys::path_of(key)?;
        Some(NodeChange {
            path,
            before: before.and_then(Entry::to_node),
            after: after.and_then(Entry::to_node),
        })
    }

    /// Returns whether `tree` still stores the ACL that decides who may see the change.
    pub fn has_acl_in(&self, tree: &impl Tree) -> bool {
        self.after.or(self.before).is_none_or(|node| acl_table::contains(tree, node.record.acl))
    }

    /// Returns the event that watches on the znode's path see. A change to the ACL has none.
    pub fn event(&self) -> Option<EventKind> {
        let (before, after) = match (&self.before, &self.after) {
            (None, None) => return None,
            (None, Some(_)) => return Some(EventKind::Created),
            (Some(_), None) => return Some(EventKind::Deleted),
            (Some(before), Some(after)) => (&before.record, &after.record),
        };
        if before.children != after.children {
            return Some(EventKind::ChildrenChanged);
        }
        let is_written = (before.version, before.mzxid) != (after.version, after.mzxid);
        is_written.then_some(EventKind::DataChanged)
    }
}

//! Local watches: watch streams that depend only on this node, as in etcd.
//!
//! A local watch differs from an [`Op::Watch`](crate::Op::Watch) stream in these ways:
//!
//! - It is acknowledged with [`OpResult::WatchOpened`](crate::OpResult::WatchOpened) before any event.
//! - It starts from this node's state, and stays open while the node has no leader.
//! - It cannot start in [hidden](crate::Op::HideHistory) history, and never sees reserved keys.
//! - The `session` field of its items holds the bits of the lease ID, or 0 without a lease.
//! - The previous item of an event is the item at the preceding revision, even if one revision
//!   changes the key several times.
//! - A page that ends within a revision is always followed by a page that ends that revision.
//! - [`Op::LocalProgress`](crate::Op::LocalProgress) is never answered with a revision below that
//!   of an event that the watch has delivered.

use bytes::Bytes;
use protocol::{EventKind, KeyRange, Watch};
use state::RESERVED_KEYS;

/// The parameters of a local watch: an etcd-style watch that starts from this node's state, and
/// stays open while the node has no leader.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LocalWatch {
    /// The watched keys.
    pub range: KeyRange,
    /// The first revision whose events are delivered, which may be in the future. 0 stands for the
    /// revision after this node's current revision.
    pub start: u64,
    /// The kinds of events to deliver.
    pub kind: EventKind,
    /// Whether events include the previous item.
    pub previous: bool,
}

/// The acknowledgement of a local watch: an etcd-style watch that depends only on this node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct WatchOpened {
    /// This node's revision when the watch was opened.
    pub revision: u64,
    /// The revision below which the history was hidden from etcd clients by a `Compact` call when
    /// the watch was opened, or 0.
    pub hidden_below: u64,
}

impl LocalWatch {
    /// The memory that the keys of the watch hold.
    pub(crate) fn key_bytes(&self) -> usize {
        self.range.start.len() + self.range.end.as_ref().map_or(0, Bytes::len)
    }

    /// Returns the parameters of the first read on a node that is at `revision`.
    pub(crate) fn first_read(&self, revision: u64) -> Watch {
        // Copy the keys: a slice would keep the whole receive buffer alive while the watch waits.
        let clamp = |key: &[u8]| Bytes::copy_from_slice(key.min(RESERVED_KEYS));
        let end = self.range.end.as_deref().unwrap_or(RESERVED_KEYS);
        let range = KeyRange { start: clamp(&self.range.start), end: Some(clamp(end)) };
        let after = self.start.checked_sub(1).unwrap_or(revision);
        Watch { kind: self.kind, previous: self.previous, ..Watch::after(range, after) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_range_reaches_the_reserved_keys() {
        let reserved = Bytes::from([RESERVED_KEYS, b"u"].concat());
        let from_reserved = KeyRange { start: reserved.clone(), end: None };
        for range in [KeyRange::all(), KeyRange::key(reserved.clone()), from_reserved] {
            let watch = LocalWatch { range, start: 0, kind: EventKind::Any, previous: false };
            assert!(!watch.first_read(1).range.contains(&reserved));
        }
    }
}

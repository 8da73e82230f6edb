//! The rules in which the watches of the native API and of the etcd API differ.

use bytes::Bytes;
use protocol::{Error, KeyRange, Watch};
use replica::{Availability, AvailabilityReport};
use state::RESERVED_KEYS;

/// Selects the rules of a watch stream or of a progress request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WatchPolicy {
    /// The rules of the native API. Progress is linearizable, and a stream ends when its node has
    /// no leader. The first page is the one that a long poll would return.
    Native,
    /// The rules of the etcd API, under which a watch depends only on this node:
    ///
    /// - It is acknowledged with [`OpResult::WatchOpened`](crate::OpResult::WatchOpened) before
    ///   any event, or rejected with an ordinary reply.
    /// - It starts from this node's state, and stays open while the cluster has no leader.
    /// - It cannot start in [hidden](crate::Op::HideHistory) history, and never sees reserved keys.
    /// - The `session` field of its items holds the bits of the lease ID, or 0 without a lease.
    /// - The previous item of an event is the item at the preceding revision, even if one revision
    ///   changes the key several times.
    /// - A page that ends within a revision is always followed by a page that ends that revision.
    /// - Progress is this node's revision, and never below that of a delivered event.
    Local,
}

/// The acknowledgement of a [local](WatchPolicy::Local) watch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct WatchOpened {
    /// This node's revision when the watch was opened.
    pub revision: u64,
    /// The revision below which the history was hidden from etcd clients by a `Compact` call when
    /// the watch was opened, or 0.
    pub hidden_below: u64,
}

impl WatchPolicy {
    pub(crate) const ALL: [WatchPolicy; 2] = [WatchPolicy::Native, WatchPolicy::Local];

    /// Returns the error that ends the watches of this policy, if the node must not serve them.
    pub(crate) fn error_for(self, report: &AvailabilityReport) -> Option<Error> {
        match (report.availability, self) {
            (Availability::Starting | Availability::Serving, _) => None,
            (Availability::Leaderless, WatchPolicy::Native) => report.no_leader.clone(),
            // `no leader` would end the watch in etcd's Go client, which must resume it elsewhere.
            (Availability::Leaderless, WatchPolicy::Local) => {
                report.is_partitioned.then(|| Availability::Behind.error())
            }
            (Availability::Restoring | Availability::Behind | Availability::Stopping, _) => {
                Some(report.availability.error())
            }
        }
    }
}

/// Restricts a [local](WatchPolicy::Local) watch to the keys before the reserved ones.
pub(crate) fn without_reserved_keys(watch: &Watch) -> Watch {
    // Copy the keys: a slice would keep the whole receive buffer alive while the watch waits.
    let clamp = |key: &[u8]| Bytes::copy_from_slice(key.min(RESERVED_KEYS));
    let end = watch.range.end.as_deref().unwrap_or(RESERVED_KEYS);
    Watch { range: KeyRange { start: clamp(&watch.range.start), end: Some(clamp(end)) }, ..*watch }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_range_reaches_the_reserved_keys() {
        let reserved = Bytes::from([RESERVED_KEYS, b"u"].concat());
        let from_reserved = KeyRange { start: reserved.clone(), end: None };
        for range in [KeyRange::all(), KeyRange::key(reserved.clone()), from_reserved] {
            assert!(!without_reserved_keys(&Watch::new(range)).range.contains(&reserved));
        }
    }
}

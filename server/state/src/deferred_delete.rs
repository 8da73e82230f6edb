//! A large delete that is committed at once, and whose keys are purged from the index afterwards.
//!
//! The commit takes a revision and reserves one position in the change list for each key. The keys
//! stay in the index, where reads skip them. A purge then moves them to the history in key order, a
//! few at a time, while later commands are applied. Whether and how far a node has purged is local
//! to it, and affects neither outcomes nor reads.
//!
//! Invariants:
//! - A store has at most one deferred delete, which covers none of the reserved keys.
//! - An unpurged key has no later change, and no tombstone of this delete. A command that would
//!   write it waits for the purge.
//! - The unpurged keys, in key order, belong to the remaining reserved positions.

use std::ops;

use engine::tree::CompactKey;
use protocol::Expiry;

use mutant::Mutant;

use crate::expiry_index::ExpiryIndex;
use crate::item::{Item, ItemTree};

#[cfg(feature = "simulated")]
thread_local! {
    /// Counts the unpurged keys that this thread has visited for state hashes and expiry times.
    pub static UNPURGED_VISITS: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
}

/// Records that a caller visits unpurged keys one by one, so that tests can find such scans.
#[inline]
#[cfg_attr(not(feature = "simulated"), expect(unused_variables, reason = "only tests count"))]
pub(crate) fn count_visits(keys: u64) {
    #[cfg(feature = "simulated")]
    UNPURGED_VISITS.set(UNPURGED_VISITS.get() + keys);
}

/// The keys that a deferred delete has not purged yet.
#[derive(Clone, Debug)]
pub(crate) enum Unpurged {
    /// The keys in `start..end`; an end of `None` is unbounded. The purge advances `start`.
    Range { start: Vec<u8>, end: Option<Vec<u8>> },
    /// The ephemeral keys of a session, or the keys of a lease.
    Session(u64),
}

/// A committed delete with unpurged keys.
#[derive(Clone, Debug)]
pub(crate) struct DeferredDelete {
    pub(crate) revision: u64,
    /// The number of deleted keys, including the purged ones.
    pub(crate) count: u64,
    pub(crate) keys: Unpurged,
    /// The numbers of the changes that are reserved for the unpurged keys; never empty.
    pub(crate) changes: ops::Range<u64>,
}

/// The key index and the expiry index, both including the unpurged keys.
pub(crate) type Indexes<'a> = (&'a ItemTree, &'a ExpiryIndex);

impl Unpurged {
    /// Returns whether the key, whose expiry is `expiry`, is one of these keys.
    pub(crate) fn contains(&self, key: &[u8], expiry: Expiry) -> bool {
        let contains = match self {
            Unpurged::Range { start, end } => {
                start.as_slice() <= key && end.as_deref().is_none_or(|end| key < end)
            }
            Unpurged::Session(session) => expiry == Expiry::Session(*session),
        };
        contains && !mutant::is(Mutant::DeleteSeenInPart)
    }

    /// Counts those of the keys that are in `from..to`, without visiting them.
    pub(crate) fn count(
        &self,
        (tree, expiry_index): Indexes<'_>,
        from: &[u8],
        to: Option<&[u8]>,
    ) -> u64 {
        match self {
            Unpurged::Range { start, end } => {
                tree.count(from.max(start), to.into_iter().chain(end.as_deref()).min())
            }
            Unpurged::Session(session) => expiry_index.count_of_session(*session, from, to),
        }
    }

    /// Iterates over the keys in key order, without the first `skipped` ones. Yields `None` for a key
    /// that memory corruption has left only in the expiry index.
    pub(crate) fn iter<'a>(
        &self,
        (tree, expiry_index): Indexes<'a>,
        skipped: u64,
    ) -> Box<dyn Iterator<Item = Option<(&'a CompactKey, &'a Item)>> + Send + 'a> {
        match self {
            Unpurged::Range { start, end } => {
                let items = tree.range(start, end.as_deref()).skipping(skipped);
                Box::new(items.map(Some))
            }
            Unpurged::Session(session) => {
                let keys = expiry_index.keys_of_session(*session, skipped);
                Box::new(keys.map(|key| tree.get_entry(key)))
            }
        }
    }

    /// Records that `last` and all keys before it have been purged.
    pub(crate) fn advance_past(&mut self, last: &[u8]) {
        if let Unpurged::Range { start, .. } = self {
            *start = [last, &[0]].concat();
        }
    }
}

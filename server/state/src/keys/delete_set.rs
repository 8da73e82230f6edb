//! The sets of keys that one command deletes.

use std::ops::Deref;

use protocol::Expiry;

use crate::deferred_delete::Unpurged;

/// A set of keys that are deleted in one revision.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum DeleteSet<'a> {
    /// The keys in `start..end`; an end of `None` is unbounded.
    Range(&'a [u8], Option<&'a [u8]>),
    /// The keys whose expiry is in `first..=last`.
    Expiring(Expiry, Expiry),
}

impl DeleteSet<'_> {
    /// Selects the ephemeral keys of a session.
    pub(crate) fn of_session(session: u64) -> Self {
        DeleteSet::Expiring(Expiry::Session(session), Expiry::Session(session))
    }

    /// Selects the keys whose TTL has passed at `now_ms`.
    pub(crate) fn expired(now_ms: u64) -> Self {
        DeleteSet::Expiring(Expiry::Time(0), Expiry::Time(now_ms))
    }

    pub(super) fn of_unpurged(keys: &Unpurged) -> DeleteSet<'_> {
        match keys {
            Unpurged::Range { start, end } => DeleteSet::Range(start, end.as_deref()),
            Unpurged::Session(session) => DeleteSet::of_session(*session),
        }
    }

    /// Returns the set as the keys of a deferred delete. Returns `None` for expired keys, which
    /// the leader deletes in batches instead.
    pub(crate) fn to_unpurged(self) -> Option<Unpurged> {
        match self {
            DeleteSet::Range(start, end) => {
                Some(Unpurged::Range { start: start.to_vec(), end: end.map(<[u8]>::to_vec) })
            }
            DeleteSet::Expiring(first @ Expiry::Session(session), last) if first == last => {
                Some(Unpurged::Session(session))
            }
            DeleteSet::Expiring(..) => None,
        }
    }
}

/// The keys for one step of a delete, each with its expiry. They are copied into one buffer, so
/// that the index can change while they are visited.
#[derive(Default)]
pub(crate) struct SelectedKeys {
    bytes: Vec<u8>,
    /// The expiry and the length of each key.
    keys: Vec<(Expiry, usize)>,
}

impl SelectedKeys {
    pub(crate) fn len(&self) -> u64 {
        self.keys.len() as u64
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (Expiry, &[u8])> {
        let mut rest = self.bytes.as_slice();
        self.keys.iter().map(move |&(end, length)| {
            (end, rest.split_off(..length).expect("the buffer holds every key"))
        })
    }
}

impl<K: Deref<Target = [u8]>> FromIterator<(Expiry, K)> for SelectedKeys {
    fn from_iter<I: IntoIterator<Item = (Expiry, K)>>(keys: I) -> SelectedKeys {
        let mut selected = SelectedKeys::default();
        for (end, key) in keys {
            selected.bytes.extend_from_slice(&key);
            selected.keys.push((end, key.len()));
        }
        selected
    }
}

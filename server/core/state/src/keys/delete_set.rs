//! The sets of keys that one command deletes.

use std::ops::Deref;

use protocol::Expiry;

/// A set of keys that are deleted in one revision.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum DeleteSet<'a> {
    /// The keys in `start..end`; an end of `None` is unbounded.
    Range(&'a [u8], Option<&'a [u8]>),
    /// The ephemeral keys of a session, or the keys of a lease.
    Session(u64),
    /// The keys whose TTL has passed at this cluster time, in milliseconds.
    Expired(u64),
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

    pub(super) fn push(&mut self, end: Expiry, key: &[u8]) {
        self.bytes.extend_from_slice(key);
        self.keys.push((end, key.len()));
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
            selected.push(end, &key);
        }
        selected
    }
}

//! Converts between etcd's key permissions and holdfast's grants.
//!
//! Invariant: a valid permission converts to a grant and back without change.

use std::collections::BTreeMap;

use bytes::Bytes;
use state::{Grant, KEY_BYTES_MAX, Record, ResourceKind, Verb, Verbs};

use crate::error::AccessError;

/// A single zero byte. As a key, this is etcd's smallest key. As a range end, it means that the
/// range has no upper bound.
const NUL: &[u8] = &[0];

/// The kind of access that a permission allows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeyAccess {
    /// Reading and watching.
    Read,
    /// Putting and deleting.
    Write,
    /// Both reading and writing.
    ReadWrite,
}

/// A role's permission on a key or a key range.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyPermission {
    /// The allowed access.
    pub access: KeyAccess,
    /// The key, or the inclusive start of the range.
    pub key: Bytes,
    /// The exclusive end of the range: empty for a single key, and one zero byte for no bound.
    pub range_end: Bytes,
}

impl KeyAccess {
    /// The verbs that this access stands for.
    pub(crate) fn verbs(self) -> &'static [Verb] {
        match self {
            KeyAccess::Read => &[Verb::Read, Verb::Watch],
            KeyAccess::Write => &[Verb::Write],
            KeyAccess::ReadWrite => &[Verb::Read, Verb::Write, Verb::Watch],
        }
    }

    /// Returns the access that allows everything that `self` or `other` allows.
    pub(crate) fn union(self, other: KeyAccess) -> KeyAccess {
        if self == other { self } else { KeyAccess::ReadWrite }
    }
}

impl KeyPermission {
    /// The permission that etcd reports for the role `root`. Its empty key cannot be granted.
    pub(crate) const ALL: KeyPermission = KeyPermission {
        access: KeyAccess::ReadWrite,
        key: Bytes::new(),
        range_end: Bytes::from_static(NUL),
    };

    /// Converts a grant. Returns `None` if the grant allows neither reading nor writing keys.
    pub(crate) fn from_grant(grant: &Grant<'_>) -> Option<KeyPermission> {
        let access = match (grant.verbs.has(Verb::Read), grant.verbs.has(Verb::Write)) {
            _ if grant.over != ResourceKind::Keys => return None,
            (true, true) => KeyAccess::ReadWrite,
            (true, false) => KeyAccess::Read,
            (false, true) => KeyAccess::Write,
            (false, false) => return None,
        };
        let range_end = match grant.end {
            None => NUL,
            Some(end) if is_one_key(grant.start, end) && !grant.verbs.has_explicit_range() => &[],
            Some(end) => end,
        };
        let key = if grant.start.is_empty() { NUL } else { grant.start };
        let [key, range_end] = [key, range_end].map(Bytes::copy_from_slice);
        Some(KeyPermission { access, key, range_end })
    }

    /// Returns the key of the record that grants this permission to the stored role `role`.
    pub(crate) fn to_key(&self, role: &str) -> Result<Vec<u8>, AccessError> {
        self.validate()?;
        let successor = [&self.key, NUL].concat();
        // Start the grant at the empty key if the permission starts at etcd's smallest key, because
        // native requests for all keys start at the empty key.
        let range_start = if self.key == NUL { &[] } else { &self.key[..] };
        let (start, end) = match &self.range_end[..] {
            [] => (&self.key[..], Some(&successor[..])),
            NUL => (range_start, None),
            end => (range_start, Some(end)),
        };
        let mut verbs = Verbs::of(self.access.verbs().iter().copied());
        if is_one_key(start, &self.range_end) && end.is_some() {
            verbs = verbs.with_explicit_range();
        }
        let grant = Grant { verbs, over: ResourceKind::Keys, start, end };
        let key = Record::Grant { role, grant }.to_key();
        if key.len() <= KEY_BYTES_MAX { Ok(key) } else { Err(AccessError::RangeTooLong) }
    }

    /// Checks that the range contains a key, and that its bounds can be encoded.
    pub(crate) fn validate(&self) -> Result<(), AccessError> {
        let KeyPermission { key, range_end, .. } = self;
        if key.is_empty() || !(range_end.is_empty() || range_end == NUL || key < range_end) {
            Err(AccessError::RangeEmpty)
        } else if key.len() + range_end.len() > KEY_BYTES_MAX {
            Err(AccessError::RangeTooLong)
        } else {
            Ok(())
        }
    }

    /// Returns whether this permission has exactly the given key and range end.
    pub(crate) fn has_range(&self, key: &[u8], range_end: &[u8]) -> bool {
        self.key == key && self.range_end == range_end
    }
}

/// Combines the permissions that have the same range. Keeps the order of first occurrence.
pub(crate) fn merge(permissions: impl IntoIterator<Item = KeyPermission>) -> Vec<KeyPermission> {
    let mut merged: Vec<KeyPermission> = Vec::new();
    let mut places = BTreeMap::new();
    for permission in permissions {
        let range = (permission.key.clone(), permission.range_end.clone());
        let place = *places.entry(range).or_insert(merged.len());
        match merged.get_mut(place) {
            Some(earlier) => earlier.access = earlier.access.union(permission.access),
            None => merged.push(permission),
        }
    }
    merged
}

/// Returns the key of the record that makes the members of `role` administrators.
pub(crate) fn admin_grant_key(role: &str) -> Vec<u8> {
    let verbs = Verbs::of([Verb::Admin]);
    let grant = Grant { verbs, over: ResourceKind::Keys, start: &[], end: None };
    Record::Grant { role, grant }.to_key()
}

fn is_one_key(start: &[u8], end: &[u8]) -> bool {
    end.strip_suffix(NUL) == Some(start)
}

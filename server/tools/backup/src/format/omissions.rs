//! What a backup omits, and the block in which format version 4 records that.

use std::collections::BTreeSet;

use bytes::{Buf, BufMut, Bytes};
use ctl::connect::escaped;
use protocol::{KEY_BYTES_MAX, KeyRange};
use state::{LOG_KEYS, RESERVED_KEYS};

use super::record::{KeyRecord, Record};

const HAS_TREE: u8 = 1;
const IS_PARTIAL: u8 = 2;

/// The data of the source cluster about which a backup says nothing.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Omissions {
    /// Whether users, roles, quotas and znodes are missing, because the user could not read them.
    pub(crate) is_partial: bool,
    pub(crate) excluded: Excluded,
}

/// The prefixes of the keys and logs that an archive omits. They do not apply to users and roles.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Excluded(pub(crate) BTreeSet<Bytes>);

impl Excluded {
    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        is_excluded(&self.0, key)
    }

    pub(crate) fn covers(&self, record: &Record) -> bool {
        matches!(record, Record::Key(KeyRecord { key, .. }) if self.contains(key))
    }
}

impl Omissions {
    pub(crate) fn is_empty(&self) -> bool {
        !self.is_partial && self.excluded.0.is_empty()
    }

    /// Describes each omission in one line.
    pub(crate) fn describe(&self) -> impl Iterator<Item = String> {
        let partial = "the backup is partial: it has no users, roles, quotas or znodes";
        let excluded =
            |prefix: &Bytes| format!("the backup excludes the prefix `{}`", escaped(prefix));
        let partial = self.is_partial.then(|| partial.to_owned());
        partial.into_iter().chain(self.excluded.0.iter().map(excluded))
    }

    pub(super) fn encode(&self, has_tree: bool) -> Vec<u8> {
        let flags = (u8::from(has_tree) * HAS_TREE) | (u8::from(self.is_partial) * IS_PARTIAL);
        let mut out = vec![flags];
        for prefix in &self.excluded.0 {
            out.put_u16_le(u16::try_from(prefix.len()).expect("a prefix has at most 4 KiB"));
            out.put_slice(prefix);
        }
        out
    }

    /// Returns the omissions and whether the backup has a tree, or `None` if `bytes` is malformed.
    pub(super) fn decode(mut bytes: Bytes) -> Option<(Omissions, bool)> {
        let flags = bytes.try_get_u8().ok().filter(|it| it & !(HAS_TREE | IS_PARTIAL) == 0)?;
        let mut excluded = Excluded::default();
        while !bytes.is_empty() {
            let length = usize::from(bytes.try_get_u16_le().ok()?);
            if !(1..=KEY_BYTES_MAX.min(bytes.len())).contains(&length) {
                return None;
            }
            excluded.0.insert(bytes.split_to(length));
        }
        Some((Omissions { is_partial: flags & IS_PARTIAL != 0, excluded }, flags & HAS_TREE != 0))
    }
}

/// Returns whether `key` has one of `prefixes`, or stores a part of a log whose name has one.
pub(crate) fn is_excluded<'a>(prefixes: impl IntoIterator<Item = &'a Bytes>, key: &[u8]) -> bool {
    let is_in_log = |prefix: &Bytes| {
        key.starts_with(LOG_KEYS)
            && state::log_key_range(&KeyRange::prefix(prefix.clone())).contains(key)
    };
    key < RESERVED_KEYS && prefixes.into_iter().any(|it| key.starts_with(it) || is_in_log(it))
}

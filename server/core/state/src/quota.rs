//! Quotas: their definitions, and the table that finds the quotas of a key.
//!
//! A definition is a reserved key, so it is replicated, checkpointed and backed up like any key.
//! Usage is derived from the index on each node, and is neither stored nor hashed: nodes purge a
//! large delete at their own pace, so their usage differs at the same log index. No outcome of a
//! command may therefore depend on a quota. The leader enforces quotas before it proposes.

use std::iter;
use std::ops::{Add, Range, Sub};

use bytes::Bytes;
use protocol::{KeyRange, QUOTA_SCOPE_BYTES_MAX, Quota, QuotaScope};

use crate::hash::low_word;
use crate::item::{Item, hash_key};
use crate::log_format::LOG_KEYS;
use crate::rbac::{RESERVED_KEYS, Record};

mod usage;

pub(crate) use usage::QuotaUsage;
pub use usage::QuotaUse;

/// The stored limit that stands for no limit.
const UNLIMITED: u64 = u64::MAX;

/// A number of keys or znodes and their size, or a change of both.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Amount {
    /// The number of keys or znodes.
    pub keys: i64,
    /// The size, in bytes.
    pub bytes: i64,
}

impl Amount {
    /// No keys and no bytes.
    pub const ZERO: Amount = Amount { keys: 0, bytes: 0 };

    /// Returns the larger number of keys and the larger size.
    #[must_use]
    pub fn max(self, other: Amount) -> Amount {
        Amount { keys: self.keys.max(other.keys), bytes: self.bytes.max(other.bytes) }
    }

    /// Returns the smaller number of keys and the smaller size.
    #[must_use]
    pub fn min(self, other: Amount) -> Amount {
        Amount { keys: self.keys.min(other.keys), bytes: self.bytes.min(other.bytes) }
    }

    /// Returns the amount of one key or znode of this size.
    pub(crate) fn one(bytes: usize) -> Amount {
        Amount { keys: 1, bytes: i64::try_from(bytes).expect("a key and its value are small") }
    }

    /// Returns what an item adds to the usage of its quotas. A znode is measured by its record,
    /// because the data of a sequential znode is not stored under its path.
    pub(crate) fn of_item(key: &[u8], item: Option<&Item>) -> Amount {
        let Some(item) = item else { return Amount::ZERO };
        if !key.starts_with(znode::keys::ROOT) {
            return Amount::one(key.len() + item.value.bytes() as usize);
        }
        let record = znode::Record::from_bytes(item.to_ref().to_tree_entry().value);
        Amount::one(record.map_or(0, |record| record.data_bytes as usize))
    }
}

impl Add for Amount {
    type Output = Amount;

    fn add(self, other: Amount) -> Amount {
        Amount { keys: self.keys + other.keys, bytes: self.bytes + other.bytes }
    }
}

impl Sub for Amount {
    type Output = Amount;

    fn sub(self, other: Amount) -> Amount {
        Amount { keys: self.keys - other.keys, bytes: self.bytes - other.bytes }
    }
}

/// Returns why no quota can have this scope, or `None` if it is valid.
pub fn quota_scope_problem(scope: &QuotaScope) -> Option<String> {
    let bytes = scope.name().len();
    match scope {
        _ if bytes > QUOTA_SCOPE_BYTES_MAX => Some(format!(
            "the quota's {} has {bytes} bytes; the limit is {QUOTA_SCOPE_BYTES_MAX}",
            scope.kind()
        )),
        QuotaScope::Prefix(prefix) if **prefix >= *RESERVED_KEYS => {
            Some("the reserved keys cannot have a quota".to_owned())
        }
        QuotaScope::Znode(path) if !znode::path::is_valid(path) => {
            Some(format!("`{}` is not a valid znode path, such as `/app`", path.escape_ascii()))
        }
        QuotaScope::Prefix(_) | QuotaScope::Znode(_) => None,
    }
}

/// Returns the reserved key that defines the quota of `scope`.
pub fn quota_key(scope: &QuotaScope) -> Vec<u8> {
    let is_znode = matches!(scope, QuotaScope::Znode(_));
    Record::Quota { is_znode, name: scope.name() }.to_key()
}

/// Returns the value of the [key](quota_key) that defines `quota`.
pub fn quota_value(quota: &Quota) -> Vec<u8> {
    [quota.keys_max, quota.bytes_max].map(|max| max.unwrap_or(UNLIMITED).to_le_bytes()).concat()
}

/// Decodes a reserved key and its value. Returns `None` unless they define a valid quota.
pub fn decode_quota(key: &[u8], value: &[u8]) -> Option<Quota> {
    let Record::Quota { is_znode, name } = Record::of(key)? else { return None };
    let ([keys_max, bytes_max], []) = value.as_chunks() else { return None };
    let limit = |bytes: &[u8; 8]| Some(u64::from_le_bytes(*bytes)).filter(|max| *max != UNLIMITED);
    let name = Bytes::copy_from_slice(name);
    let scope = if is_znode { QuotaScope::Znode(name) } else { QuotaScope::Prefix(name) };
    let quota = Quota { scope, keys_max: limit(keys_max), bytes_max: limit(bytes_max) };
    quota_scope_problem(&quota.scope).is_none().then_some(quota)
}

/// A quota in the table.
#[derive(Debug)]
struct Definition {
    quota: Quota,
    id: u64,
    /// The prefix of all names in the scope. The name of a znode is its path with a final slash.
    prefix: Vec<u8>,
    /// The position of the innermost other quota whose scope contains this one.
    parent: Option<usize>,
    /// The ranges of the index that hold the scope's keys and logs, or its znode records, in ascending order.
    ranges: Vec<Range<Vec<u8>>>,
}

impl Definition {
    fn new(quota: Quota) -> Definition {
        let (prefix, ranges) = match &quota.scope {
            QuotaScope::Prefix(prefix) => {
                let range = |prefix: Vec<u8>, limit: &[u8]| {
                    let end = KeyRange::prefix(prefix.clone()).end;
                    prefix..end.as_deref().map_or(limit, |end| end.min(limit)).to_vec()
                };
                let logs = range([LOG_KEYS, prefix].concat(), RESERVED_KEYS);
                let ranges = [range(prefix.to_vec(), LOG_KEYS), logs];
                (prefix.to_vec(), ranges.into_iter().filter(|it| !it.is_empty()).collect())
            }
            QuotaScope::Znode(path) => {
                let (node, (start, end)) =
                    (znode::keys::node(path), znode::keys::descendants(path));
                let own = node.to_vec()..[&node[..], &[0]].concat();
                let name = with_final_slash(znode::keys::Key::from(&path[..]));
                (name.to_vec(), vec![own, start.to_vec()..end.to_vec()])
            }
        };
        let id = low_word(hash_key(&quota_key(&quota.scope)).finish()) >> 16;
        Definition { quota, id, prefix, parent: None, ranges }
    }

    fn is_znode(&self) -> bool {
        matches!(self.quota.scope, QuotaScope::Znode(_))
    }
}

/// The quotas of a state: first those of key prefixes, then those of znodes, each sorted by prefix.
#[derive(Debug)]
struct Table {
    definitions: Vec<Definition>,
    /// The position of the first quota of a znode.
    first_znode: usize,
}

impl Table {
    fn new(quotas: Vec<Quota>) -> Table {
        let mut definitions: Vec<Definition> = quotas.into_iter().map(Definition::new).collect();
        definitions.sort_by(|a, b| (a.is_znode(), &a.prefix).cmp(&(b.is_znode(), &b.prefix)));
        let first_znode = definitions.partition_point(|it| !it.is_znode());
        let mut table = Table { definitions, first_znode };
        for position in 0..table.definitions.len() {
            let first = if position < first_znode { 0 } else { first_znode };
            let parent = table.innermost(first..position, &table.definitions[position].prefix);
            table.definitions[position].parent = parent;
        }
        table
    }

    /// Iterates over the positions of the quotas that count this key of the index, innermost first.
    fn covering(&self, key: &[u8]) -> impl Iterator<Item = usize> + use<'_> {
        let znodes = self.first_znode..self.definitions.len();
        let innermost = if key < RESERVED_KEYS {
            self.innermost(0..self.first_znode, key_name(key))
        } else if znodes.is_empty() {
            None
        } else {
            znode_name(key).and_then(|name| self.innermost(znodes, &name))
        };
        self.with_ancestors(innermost)
    }

    /// Iterates over the positions of the quotas that may count a key from `first` to `last`. These
    /// keys must differ only in a number of fixed width at their end.
    fn covering_any(&self, first: &[u8], last: &[u8]) -> impl Iterator<Item = usize> + use<'_> {
        let later = if first < RESERVED_KEYS {
            self.between(0..self.first_znode, key_name(first), key_name(last))
        } else if let Some((first, last)) = znode_name(first).zip(znode_name(last)) {
            self.between(self.first_znode..self.definitions.len(), &first, &last)
        } else {
            Vec::new()
        };
        self.covering(first).chain(later)
    }

    /// Returns the quotas at `positions` whose prefix sorts after `first` and not after `last`, and
    /// is no longer than those names.
    fn between(&self, positions: Range<usize>, first: &[u8], last: &[u8]) -> Vec<usize> {
        let definitions = &self.definitions[positions.clone()];
        let after = |name: &[u8]| definitions.partition_point(|it| *it.prefix <= *name);
        let found = after(first)..after(last);
        let found = found.filter(|at| definitions[*at].prefix.len() <= first.len());
        found.map(|at| positions.start + at).collect()
    }

    /// Finds the longest prefix of `name` among the quotas at `positions`. Every prefix of `name` is
    /// also a prefix of the last quota that does not sort after `name`.
    fn innermost(&self, positions: Range<usize>, name: &[u8]) -> Option<usize> {
        let first = positions.start;
        let count = self.definitions[positions].partition_point(|it| *it.prefix <= *name);
        let mut candidates = self.with_ancestors(count.checked_sub(1).map(|last| first + last));
        candidates.find(|position| name.starts_with(&self.definitions[*position].prefix))
    }

    fn with_ancestors(&self, position: Option<usize>) -> impl Iterator<Item = usize> + use<'_> {
        iter::successors(position, |position| self.definitions[*position].parent)
    }
}

/// Returns the name under which quotas match a key. For a key that stores part of a log, the result
/// starts with the log's name.
fn key_name(key: &[u8]) -> &[u8] {
    key.strip_prefix(LOG_KEYS).unwrap_or(key)
}

/// Returns the name under which quotas match the znode with this record key.
fn znode_name(key: &[u8]) -> Option<znode::keys::Key> {
    znode::keys::path_of(key).map(with_final_slash)
}

fn with_final_slash(mut path: znode::keys::Key) -> znode::keys::Key {
    if *path != *znode::path::ROOT {
        path.push(b'/');
    }
    path
}

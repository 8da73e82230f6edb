//! Summarizes what the commands that a leader has admitted, but not applied, may change.
//!
//! Invariant: the summary never omits a change. It may include changes that do not happen, or that
//! have been applied.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::ops::Bound;

use znode::Write;

use crate::command::CommandRef;
use crate::entry::peek_command;
use crate::lease::LeaseCommand;
use crate::log_format::LOG_KEYS;
use crate::operation::{Operation, Operations, prefix_of};
use crate::rbac::RESERVED_KEYS;

/// The keys in `start..end`; an end of `None` is unbounded.
pub(super) type Span<'a> = (&'a [u8], Option<&'a [u8]>);

/// The changes of a leader's unapplied commands, in two generations that are forgotten as a whole.
#[derive(Default, Debug)]
pub struct UnappliedWrites {
    older: Writes,
    newer: Writes,
}

/// What some commands or operations may change.
#[derive(Default, Debug)]
pub(super) struct Writes {
    /// Whether anything may change, including permissions.
    pub(super) is_unknown: bool,
    /// Whether keys that have a TTL, a session or a lease may be deleted.
    pub(super) ends_lifetimes: bool,
    pub(super) grants_leases: bool,
    /// The number of commands, each of which creates at most one revision.
    pub(super) commands: u64,
    keys: BTreeSet<Vec<u8>>,
    ranges: BTreeSet<(Vec<u8>, Option<Vec<u8>>)>,
    /// The number of created and deleted children, by the record key of their parent.
    children: BTreeMap<Vec<u8>, u64>,
}

impl UnappliedWrites {
    /// Creates a summary whose older generation stands for commands that were not recorded.
    pub fn unknown() -> UnappliedWrites {
        let older = Writes { is_unknown: true, ..Writes::default() };
        UnappliedWrites { older, newer: Writes::default() }
    }

    /// Adds a command to the newer generation.
    pub fn record(&mut self, command: &CommandRef<'_>) {
        self.newer.add_command(command);
    }

    /// Like [`UnappliedWrites::record`], for an [encoded command](crate::encode_command).
    pub fn record_encoded(&mut self, command: &[u8]) {
        if let Some(decoded) = peek_command(command) {
            self.record(&decoded.command);
        }
    }

    /// Forgets the older generation, whose commands must be applied, and starts a new one.
    pub fn rotate(&mut self) {
        self.older = mem::take(&mut self.newer);
    }

    pub(super) fn any(&self, predicate: impl Fn(&Writes) -> bool) -> bool {
        [&self.older, &self.newer].into_iter().any(|it| it.is_unknown || predicate(it))
    }

    /// Adds up a count, which is `u64::MAX` if it is unknown.
    pub(super) fn sum(&self, count: impl Fn(&Writes) -> u64) -> u64 {
        if self.any(|_| false) { u64::MAX } else { count(&self.older) + count(&self.newer) }
    }
}

impl Writes {
    /// Whether no key is named.
    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.ranges.is_empty()
    }

    /// Whether any of these keys or ranges overlaps the span.
    pub(super) fn overlaps(&self, start: &[u8], end: Option<&[u8]>) -> bool {
        let is_below = |key: &[u8], end: Option<&[u8]>| end.is_none_or(|end| key < end);
        let mut keys = self.keys.range::<[u8], _>((Bound::Included(start), Bound::Unbounded));
        keys.next().is_some_and(|key| is_below(key, end))
            || self.ranges.iter().any(|it| is_below(&it.0, end) && is_below(start, it.1.as_deref()))
    }

    /// Returns how many children of the znode with this record key are created or deleted by name.
    pub(super) fn child_changes(&self, parent: &[u8]) -> u64 {
        self.children.get(parent).copied().unwrap_or(0)
    }

    pub(super) fn add_operation(&mut self, operation: &Operation<'_>) {
        match *operation {
            Operation::Put { key, .. }
            | Operation::PutWithLease { key, .. }
            | Operation::Add { key, .. }
            | Operation::Advance { key, .. } => self.add_key(key),
            Operation::PutSequential { prefix, .. } => self.add_numbered(prefix),
            Operation::Append { key, .. } => self.add_numbered(prefix_of(key)),
            Operation::Log(_) => self.add_range(LOG_KEYS, Some(RESERVED_KEYS)),
            Operation::Delete { start, end } | Operation::DeleteUnlimited { start, end } => {
                self.add_range(start, end);
            }
            Operation::If { .. }
            | Operation::Condition(_)
            | Operation::Require { .. }
            | Operation::LeaseCondition { .. }
            | Operation::CheckRead { .. } => {}
        }
    }

    /// Adds all keys that consist of `prefix` and a number.
    fn add_numbered(&mut self, prefix: &[u8]) {
        self.add_range(&[prefix, b"0"].concat(), Some(&[prefix, b":"].concat()));
    }

    fn add_command(&mut self, command: &CommandRef<'_>) {
        self.commands += 1;
        match *command {
            CommandRef::Put { key, .. }
            | CommandRef::Delete { key }
            | CommandRef::CompareAndSet { key, .. } => self.add_key(key),
            CommandRef::DeleteRange { start, end } => self.add_range(start, end),
            CommandRef::Transaction { operations } => {
                let all = Operations::new(operations, 0).walk();
                all.for_each(|located| self.add_operation(&located.operation));
            }
            CommandRef::Tree { .. } => {
                let Some(tree) = command.to_tree() else { return };
                self.is_unknown |= tree.is_import();
                tree.operations().for_each(|operation| self.add_znode(operation.write));
            }
            CommandRef::Expire
            | CommandRef::ExpireBatch { .. }
            | CommandRef::SessionClose { .. }
            | CommandRef::SessionExpire { .. }
            | CommandRef::Lease(LeaseCommand::Revoke { .. } | LeaseCommand::Expire { .. }) => {
                self.ends_lifetimes = true;
            }
            CommandRef::Lease(LeaseCommand::Grant { .. }) => self.grants_leases = true,
            CommandRef::JumpAhead { .. } | CommandRef::Import { .. } => self.is_unknown = true,
            CommandRef::Lease(LeaseCommand::Renew { .. })
            | CommandRef::Compact { .. }
            | CommandRef::CompactPart { .. }
            | CommandRef::HideHistory { .. }
            | CommandRef::KeepPlace { .. }
            | CommandRef::SessionOpen { .. }
            | CommandRef::SetMetadata { .. }
            | CommandRef::LockAcquire { .. }
            | CommandRef::LockRelease { .. }
            | CommandRef::LockRevoke { .. }
            | CommandRef::LockCancel { .. } => {}
        }
    }

    fn add_znode(&mut self, write: Write<&[u8]>) {
        let path = write.path();
        if let Write::Create { is_sequential: true, .. } = write {
            let [start, end] = [b"0", b":"].map(|it| znode::keys::node(&[path, it].concat()));
            self.ranges.insert((start.to_vec(), Some(end.to_vec())));
        } else if !matches!(write, Write::Check { .. } | Write::Fail) {
            self.keys.insert(znode::keys::node(path).to_vec());
        }
        if matches!(write, Write::Create { .. } | Write::Delete { .. })
            && let Some(parent) = znode::path::parent(path)
        {
            *self.children.entry(znode::keys::node(parent).to_vec()).or_default() += 1;
        }
    }

    fn add_key(&mut self, key: &[u8]) {
        self.is_unknown |= key >= RESERVED_KEYS;
        self.keys.insert(key.to_vec());
    }

    fn add_range(&mut self, start: &[u8], end: Option<&[u8]>) {
        if end.and_then(<[u8]>::split_last) == Some((&0, start)) {
            return self.add_key(start);
        }
        self.is_unknown |= end.is_none_or(|end| end > RESERVED_KEYS);
        self.ranges.insert((start.to_vec(), end.map(<[u8]>::to_vec)));
    }
}

//! Executes the operations that change the tree. Their checks run in ZooKeeper's order, which
//! determines the error when several apply.
//!
//! Readers of the history rely on the order of the changes within an operation:
//! - The record of the named znode changes first, then that of its parent, and no other record.
//! - An ACL is stored before, and deleted after, the change to the record that refers to it.

use std::collections::BTreeMap;

use protocol::Expiry;

use crate::acl::{AclEntry, Permissions, encode_acl};
use crate::command::{Operation, Operations, StoredData, Write, length_u32};
use crate::error::{Error, Failure};
use crate::keys::{self, Key};
use crate::record::{DataForm, Mode, Node, Record};
use crate::results::{EntryResults, Written, sequence_suffix};
use crate::tree::{TreeMut, find_by_key};
use crate::{acl_table, path};

/// The znodes that every tree has, and that cannot be deleted.
pub const BUILT_IN_PATHS: [&[u8]; 4] =
    [path::ROOT, b"/zookeeper", b"/zookeeper/quota", b"/zookeeper/config"];

/// The version that matches every version.
const ANY_VERSION: i32 = -1;

/// The client on whose behalf operations are executed. Import operations ignore it.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sender<'a> {
    /// The session that owns new ephemeral znodes.
    pub session: u64,
    /// The client's [encoded identities](crate::Identities::as_bytes).
    pub identities: &'a [u8],
}

/// The data that an operation writes.
#[derive(Clone, Copy)]
struct NewData<'a> {
    bytes: Option<&'a [u8]>,
    stored: Option<StoredData<'a>>,
}

/// The parent of the znode that an operation creates or deletes.
struct Parent {
    key: Key,
    node: Node,
}

/// The execution of one command.
struct Execution<'a, T> {
    tree: &'a mut T,
    sender: Sender<'a>,
    results: &'a mut EntryResults,
    /// The permissions that each ACL has granted so far. Without this cache, a `multi` of many small
    /// operations would search a large ACL once for each of them.
    granted: BTreeMap<u32, u32>,
}

/// Creates the built-in znodes, with the metadata that they have in a new ZooKeeper ensemble.
///
/// Requires: the tree has no keys.
pub fn initialize(tree: &mut impl TreeMut) {
    let read_only = encode_acl(&[AclEntry::anyone(Permissions::READ)]).expect("the ACL is valid");
    let (empty, acl) = (Record::default(), acl_table::acquire(tree, &read_only));
    let records = [
        Record { children: 1, ..empty },
        Record { children: 2, ..empty },
        empty,
        Record { acl, aversion: -1, ..empty },
    ];
    for (path, record) in BUILT_IN_PATHS.into_iter().zip(records) {
        put_node(tree, &keys::node(path), &Node { record, owner: 0 });
    }
}

/// Executes operations in order, and appends their results. If one fails, the command has no
/// results, and the caller must roll back all changes.
pub fn execute(
    tree: &mut impl TreeMut,
    sender: Sender<'_>,
    operations: Operations<'_>,
    results: &mut EntryResults,
) -> Result<(), Failure> {
    run_all(tree, sender, operations, results).inspect_err(|_| results.roll_back())
}

/// Like [`execute`], but keeps the results of the operations before a failure.
pub(crate) fn run_all(
    tree: &mut impl TreeMut,
    sender: Sender<'_>,
    operations: Operations<'_>,
    results: &mut EntryResults,
) -> Result<(), Failure> {
    let mut execution = Execution { tree, sender, results, granted: BTreeMap::new() };
    (0..).zip(operations.iter()).try_for_each(|(position, operation)| {
        execution.run(&operation).map_err(|error| Failure { operation: position, error })
    })
}

/// Deletes the znode whose record key has expired or has lost its session, together with its data.
/// Returns `false`, and changes nothing, if `key` does not hold a znode's record.
pub fn remove(tree: &mut impl TreeMut, key: &[u8]) -> bool {
    let path = keys::path_of(key).filter(|path| *keys::node(path) == *key);
    let Some((path, node)) = path.zip(find_by_key(tree, key)) else { return false };
    let (revision, mut parent) = (tree.revision(), find_parent(tree, &path).ok());
    delete_node(tree, key, &node.record, parent.as_mut(), Some(revision));
    true
}

impl<T: TreeMut> Execution<'_, T> {
    fn run(&mut self, &Operation { write, stored }: &Operation<'_>) -> Result<(), Error> {
        match write {
            Write::Create { path, data: bytes, acl, mode, is_sequential } => {
                self.create(path, is_sequential, NewData { bytes, stored }, acl, mode)
            }
            Write::Delete { path, version } => self.delete(path, version),
            Write::SetData { path, data: bytes, version } => {
                self.set_data(path, NewData { bytes, stored }, version)
            }
            Write::SetAcl { path, acl, version } => self.set_acl(path, acl, version),
            Write::Check { path, version } => {
                let node = self.open(path, &keys::node(path), Permissions::READ)?;
                check_version(node.record.version, version)
            }
            Write::Fail => Err(Error::Rejected),
            Write::Put { path, data: bytes, acl, record } => {
                self.import(path, NewData { bytes, stored }, acl, &record)
            }
            Write::Remove { path } => self.remove(path),
            Write::SetMode { path, mode } => self.set_mode(path, mode),
            Write::Require { key, value } => {
                let holds = self.tree.get(key).is_some_and(|entry| entry.value == value);
                holds.then_some(()).ok_or(Error::Rejected)
            }
        }
    }

    fn create(
        &mut self,
        path: &[u8],
        is_sequential: bool,
        data: NewData<'_>,
        acl: &[u8],
        mode: Mode,
    ) -> Result<(), Error> {
        let mut parent = find_parent(self.tree, path)?;
        self.check(&parent.node, Permissions::CREATE)?;
        let sequence = is_sequential.then_some(parent.node.record.creates);
        let numbered = sequence.map(|sequence| {
            let mut path = Key::from(path);
            path.extend_from_slice_copy(&sequence_suffix(sequence));
            path
        });
        let path = numbered.as_deref().unwrap_or(path);
        if !path::is_valid(path) {
            return Err(Error::BadArguments);
        }
        let key = keys::node(path);
        if self.tree.get(&key).is_some() {
            return Err(Error::NodeExists);
        }
        check_may_have_children(&parent.node)?;
        let (revision, now) = (self.tree.revision(), self.tree.time_ms());
        let mut record = Record {
            czxid: revision,
            mzxid: revision,
            pzxid: revision,
            ctime: now,
            mtime: now,
            acl: self.acquire(acl),
            mode,
            ..Record::default()
        };
        replace_data(self.tree, &key, &mut record, data);
        let owner = if mode == Mode::Ephemeral { self.sender.session } else { 0 };
        self.put_with_result(&key, &Node { record, owner }, sequence);
        let counters = &mut parent.node.record;
        counters.creates = counters.creates.wrapping_add(1);
        counters.children = counters.children.saturating_add(1);
        counters.pzxid = revision;
        put_node(self.tree, &parent.key, &parent.node);
        Ok(())
    }

    fn delete(&mut self, path: &[u8], version: i32) -> Result<(), Error> {
        check_not_built_in(path)?;
        let (mut parent, key) = (find_parent(self.tree, path)?, keys::node(path));
        self.check(&parent.node, Permissions::DELETE)?;
        let Node { record, .. } = find(self.tree, path, &key).ok_or(Error::NoNode)?;
        check_version(record.version, version)?;
        check_empty(&record)?;
        let revision = self.tree.revision();
        delete_node(self.tree, &key, &record, Some(&mut parent), Some(revision));
        Ok(())
    }

    fn set_data(&mut self, path: &[u8], data: NewData<'_>, version: i32) -> Result<(), Error> {
        let key = keys::node(path);
        let mut node = self.open(path, &key, Permissions::WRITE)?;
        let record = &mut node.record;
        check_version(record.version, version)?;
        record.version = record.version.wrapping_add(1);
        (record.mzxid, record.mtime) = (self.tree.revision(), self.tree.time_ms());
        replace_data(self.tree, &key, record, data);
        self.put_with_result(&key, &node, None);
        Ok(())
    }

    fn set_acl(&mut self, path: &[u8], acl: &[u8], version: i32) -> Result<(), Error> {
        let key = keys::node(path);
        let mut node = self.open(path, &key, Permissions::ADMIN)?;
        let former = node.record;
        check_version(former.aversion, version)?;
        node.record.aversion = former.aversion.wrapping_add(1);
        node.record.acl = self.acquire(acl);
        self.put_with_result(&key, &node, None);
        acl_table::release(self.tree, former.acl);
        Ok(())
    }

    fn import(
        &mut self,
        path: &[u8],
        data: NewData<'_>,
        acl: &[u8],
        source: &Record,
    ) -> Result<(), Error> {
        if !path::is_valid(path) {
            return Err(Error::BadArguments);
        }
        let (mut parent, key) = (find_parent(self.tree, path)?, keys::node(path));
        check_may_have_children(&parent.node)?;
        let existing = find_by_key(self.tree, &key);
        let former = existing.unwrap_or_default().record;
        if former.mode == Mode::Ephemeral {
            return Err(Error::NodeExists);
        }
        let mut record = Record {
            children: former.children,
            data_bytes: former.data_bytes,
            data: former.data,
            acl: self.acquire(acl),
            mode: Mode::Persistent,
            ..*source
        };
        replace_data(self.tree, &key, &mut record, data);
        put_node(self.tree, &key, &Node { record, owner: 0 });
        if existing.is_none() {
            parent.node.record.children = parent.node.record.children.saturating_add(1);
            put_node(self.tree, &parent.key, &parent.node);
        }
        acl_table::release(self.tree, former.acl);
        Ok(())
    }

    fn remove(&mut self, path: &[u8]) -> Result<(), Error> {
        check_not_built_in(path)?;
        let key = keys::node(path);
        let Some(Node { record, .. }) = find(self.tree, path, &key) else { return Ok(()) };
        check_empty(&record)?;
        let mut parent = find_parent(self.tree, path)?;
        delete_node(self.tree, &key, &record, Some(&mut parent), None);
        Ok(())
    }

    fn set_mode(&mut self, path: &[u8], mode: Mode) -> Result<(), Error> {
        check_not_built_in(path)?;
        let key = keys::node(path);
        let Some(Node { record, .. }) = find(self.tree, path, &key) else { return Ok(()) };
        if record.mode == Mode::Ephemeral {
            return Err(Error::BadArguments);
        }
        put_node(self.tree, &key, &Node { record: Record { mode, ..record }, owner: 0 });
        Ok(())
    }

    /// Returns the znode with this path and record key if the sender has the permission `wanted` on
    /// it.
    fn open(&mut self, path: &[u8], key: &[u8], wanted: Permissions) -> Result<Node, Error> {
        if !path::is_valid(path) {
            return Err(Error::BadArguments);
        }
        let node = find_by_key(self.tree, key).ok_or(Error::NoNode)?;
        self.check(&node, wanted).map(|()| node)
    }

    /// Writes a znode's record, and reports its metadata as the operation's result.
    fn put_with_result(&mut self, key: &[u8], node: &Node, sequence: Option<u32>) {
        put_node(self.tree, key, node);
        self.results.push(Written { stat: node.stat(), sequence });
    }

    fn check(&mut self, node: &Node, wanted: Permissions) -> Result<(), Error> {
        let id = node.record.acl;
        if id == acl_table::OPEN || self.granted.get(&id).is_some_and(|it| it & wanted.0 != 0) {
            return Ok(());
        }
        acl_table::check(self.tree, id, self.sender.identities, wanted)?;
        *self.granted.entry(id).or_default() |= wanted.0;
        Ok(())
    }

    fn acquire(&mut self, acl: &[u8]) -> u32 {
        let id = acl_table::acquire(self.tree, acl);
        // The ID may have belonged to another ACL that this command has deleted.
        self.granted.remove(&id);
        id
    }
}

fn check_version(actual: i32, expected: i32) -> Result<(), Error> {
    if expected == ANY_VERSION || expected == actual { Ok(()) } else { Err(Error::BadVersion) }
}

fn check_empty(record: &Record) -> Result<(), Error> {
    if record.children == 0 { Ok(()) } else { Err(Error::NotEmpty) }
}

fn check_not_built_in(path: &[u8]) -> Result<(), Error> {
    if BUILT_IN_PATHS.contains(&path) { Err(Error::BadArguments) } else { Ok(()) }
}

fn check_may_have_children(parent: &Node) -> Result<(), Error> {
    if parent.record.mode == Mode::Ephemeral { Err(Error::NoChildrenForEphemerals) } else { Ok(()) }
}

/// Looks up the znode with this record key, unless its `path` is invalid.
fn find(tree: &impl TreeMut, path: &[u8], key: &[u8]) -> Option<Node> {
    path::is_valid(path).then(|| find_by_key(tree, key))?
}

#[inline]
fn find_parent(tree: &impl TreeMut, path: &[u8]) -> Result<Parent, Error> {
    let path = path::parent(path).ok_or(Error::BadArguments)?;
    let key = keys::node(path);
    Ok(Parent { node: find(tree, path, &key).ok_or(Error::NoNode)?, key })
}

/// Writes a znode's record. The expiry of the key makes the state machine call [`remove`] when the
/// znode is due. A new deadline is always in the future, so the expiry that is being applied never
/// selects a parent that it has just emptied.
fn put_node(tree: &mut impl TreeMut, key: &[u8], Node { record, owner }: &Node) {
    let (now, is_empty) = (tree.time_ms(), record.children == 0);
    let after = |ms: u64| Expiry::Time(ms.max(now).saturating_add(1).min(i64::MAX.cast_unsigned()));
    let expiry = match record.mode {
        Mode::Ephemeral => Expiry::Session(*owner),
        Mode::Container { grace_ms } if is_empty && record.creates > 0 => {
            after(now.saturating_add(grace_ms))
        }
        Mode::Ttl { ttl_ms } if is_empty => after(record.mtime.saturating_add(ttl_ms)),
        Mode::Persistent | Mode::Container { .. } | Mode::Ttl { .. } => Expiry::Never,
    };
    tree.put(key, &record.to_bytes(), expiry);
}

/// Deletes a znode and updates its `parent`. An import passes no `revision`, so that the parent
/// keeps its `pzxid`.
fn delete_node(
    tree: &mut impl TreeMut,
    key: &[u8],
    record: &Record,
    parent: Option<&mut Parent>,
    revision: Option<u64>,
) {
    replace_data(tree, key, &mut { *record }, NewData { bytes: None, stored: None });
    tree.delete(key);
    if let Some(parent) = parent {
        let counters = &mut parent.node.record;
        counters.children = counters.children.saturating_sub(1);
        counters.pzxid = revision.unwrap_or(counters.pzxid);
        put_node(tree, &parent.key, &parent.node);
    }
    acl_table::release(tree, record.acl);
}

/// Replaces the data that the `record` at `record_key` describes, and updates `record`.
fn replace_data(tree: &mut impl TreeMut, record_key: &[u8], record: &mut Record, new: NewData<'_>) {
    let (was_staged, bytes) = (record.data == DataForm::Staged, new.bytes.unwrap_or_default());
    record.data = if new.bytes.is_some() { DataForm::Direct } else { DataForm::Null };
    if !was_staged && record.data_bytes == 0 && bytes.is_empty() {
        return;
    }
    let key = keys::data_of(record_key);
    if was_staged && let Some(staged) = tree.get(&key).map(|link| keys::staged_data(link.value)) {
        tree.delete(&staged);
    }
    match new.stored {
        Some(StoredData { key: stored_key, value, checksum, key_offset }) => {
            tree.put_stored(stored_key, value, checksum, key_offset);
            if *stored_key != *key {
                tree.put(&key, keys::link_to(stored_key), Expiry::Never);
                record.data = DataForm::Staged;
            }
        }
        None if !bytes.is_empty() => tree.put(&key, bytes, Expiry::Never),
        None if record.data_bytes > 0 => tree.delete(&key),
        None => {}
    }
    record.data_bytes = length_u32(bytes);
}

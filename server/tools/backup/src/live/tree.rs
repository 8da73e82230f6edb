//! Creates the missing znodes of a subtree in a running cluster. It never changes the data or the
//! ACL of an existing znode.
//!
//! The import operation that writes a znode with its old metadata is unconditional. Each batch
//! therefore requires the records of the existing parents to be unchanged since their children were
//! found missing: creating a child always changes its parent's record.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use client::{BulkClient, Client};
use ctl::connect::{ConnectArgs, escaped};
use ctl::outcome::{Exit, Failure};
use ctl::tree::Tree;
use protocol::{BulkRequest, ErrorCode};
use znode::{Command, Mode, Node, Write, keys, path};

use super::difference::{Applied, Backup, Kind, Recorder, Step, Steps};
use crate::format::changes::Change;
use crate::format::{AclRecord, Record, ZnodeRecord};
use crate::preflight::Preflight;

const BATCH_ZNODES: usize = 128;
/// An upper bound on the encoded size of a znode and the guard on its parent, without their paths,
/// the data and the ACL.
const OVERHEAD_BYTES: usize = 320;
/// How often a write is tried while other clients keep changing the znode that guards it.
const ATTEMPTS_MAX: usize = 100;

/// Writes to the tree of a running cluster.
struct TreeWriter<'a> {
    client: Client,
    bulk: BulkClient,
    applied: &'a mut Applied,
    /// The containers and TTL znodes that were written. They get their mode last, so that the
    /// cluster does not delete a znode whose children are still to be restored.
    modes: Vec<(Bytes, znode::Record)>,
}

/// A znode of the backup with its encoded ACL.
struct Saved {
    znode: ZnodeRecord,
    acl: Bytes,
}

pub(super) async fn compare(
    connect: &ConnectArgs,
    top: &[u8],
    backup: &mut Backup<'_>,
    recorder: &mut Recorder,
    preflight: &mut Preflight,
) -> Result<(), Failure> {
    let (parent, (start, end)) = (parent_of(top), keys::descendants(top));
    let mut acls = BTreeMap::new();
    let mut next_saved = || {
        backup.find(|record| match record {
            Record::Acl(AclRecord { id, acl }) => {
                acls.insert(id, AclRecord { id, acl: Bytes::copy_from_slice(&acl) });
                None
            }
            Record::Znode(znode) => {
                let is_below = (&start..&end).contains(&&keys::node(&znode.path));
                let acl = acls.get(&znode.record.acl).cloned();
                (is_below || znode.path == top || znode.path == parent).then_some((znode, acl))
            }
            Record::Lease(_) | Record::Key(_) => None,
        })
    };
    let mut next = next_saved()?;
    let tree = open(&connect.cluster()?.client).await?;
    if tree.node(parent).await?.is_none_or(|node| node.record.mode == Mode::Ephemeral) {
        let parent = escaped(parent);
        return Err(Failure::new(Exit::NotFound, format!("the cluster has no znode `{parent}`"))
            .hint(format!("restore the parent too: --znode {}", ctl::shell::word(&parent))));
    }
    let (mut descendants, mut has_top) = (tree.descendants(top), false);
    let mut scanned = descendants.next().await?;
    while let Some((znode, acl)) = next {
        let (name, key) = (znode.path.clone(), keys::node(&znode.path));
        while scanned.as_ref().is_some_and(|(path, _)| keys::node(path) < key) {
            scanned = descendants.next().await?;
        }
        has_top |= name == top;
        let current = match &scanned {
            Some((path, node)) if *path == name => Some(*node),
            _ if name == top || name == parent => tree.node(&name).await?,
            _ => None,
        };
        let kind = classify(&znode.record, current);
        if let Some(kind) = kind.filter(|kind| has_top || *kind == Kind::RaiseCounter) {
            if kind == Kind::Create {
                preflight.add_znode(&name, znode.data.as_ref().map_or(0, Bytes::len));
            }
            let changes = acl.map(Change::PutAcl).into_iter().chain([Change::PutZnode(znode)]);
            recorder.push(&Step { kind, name, seen: 0, changes: changes.collect() })?;
        }
        next = next_saved()?;
    }
    has_top.then_some(()).ok_or_else(|| {
        Failure::new(Exit::NotFound, format!("the backup has no znode `{}`", escaped(top)))
            .hint("choose a point before the znode was deleted; ephemeral znodes are not backed up")
    })
}

/// Decides what to do with a znode. Returns `None` if there is no difference.
fn classify(saved: &znode::Record, current: Option<Node>) -> Option<Kind> {
    match current.map(|node| node.record) {
        None => Some(Kind::Create),
        Some(current) if current.mode == Mode::Ephemeral => Some(Kind::Owned),
        // A client has created the znode again, and its sequence numbers have restarted.
        Some(current) if current.creates < saved.creates => Some(Kind::RaiseCounter),
        Some(current) => (current.mzxid != saved.mzxid).then_some(Kind::Modified),
    }
}

pub(super) async fn apply(
    client: Client,
    bulk: BulkClient,
    steps: Steps<'_>,
    applied: &mut Applied,
) -> Result<(), Failure> {
    let mut writer = TreeWriter { client, bulk, applied, modes: Vec::new() };
    let written = writer.write_all(steps).await;
    // Set the modes after a failure too, because a second run leaves existing znodes alone.
    written.and(writer.set_modes().await)
}

impl TreeWriter<'_> {
    async fn write_all(&mut self, mut steps: Steps<'_>) -> Result<(), Failure> {
        let bytes_max = self.bulk.value_bytes_max().await?;
        let (mut batch, mut batch_bytes) = (Vec::new(), 0);
        while let Some(Step { kind, changes, .. }) = steps.next().await? {
            let saved = Saved::from_changes(changes);
            if kind == Kind::RaiseCounter {
                self.raise_counter(&saved.znode).await?;
                continue;
            }
            if batch.len() == BATCH_ZNODES || batch_bytes + saved.bytes() > bytes_max {
                self.create_all(&std::mem::take(&mut batch)).await?;
                batch_bytes = 0;
            }
            batch_bytes += saved.bytes();
            batch.push(saved);
        }
        self.create_all(&batch).await
    }

    /// Creates znodes whose parents precede them. Halves the batch whenever a parent has changed.
    async fn create_all(&mut self, mut rest: &[Saved]) -> Result<(), Failure> {
        let (mut size, mut attempts) = (rest.len(), 0);
        while let [first, ..] = rest {
            let (batch, after) = rest.split_at(size.min(rest.len()));
            if self.try_create(batch).await? {
                (rest, attempts) = (after, 0);
            } else if attempts < ATTEMPTS_MAX {
                (size, attempts) = (size.div_ceil(2), attempts + 1);
            } else {
                return Err(too_busy(parent_of(&first.znode.path)));
            }
        }
        Ok(())
    }

    /// Returns `false`, and changes nothing, if another client has changed a parent meanwhile.
    async fn try_create(&mut self, batch: &[Saved]) -> Result<bool, Failure> {
        let tree = open(&self.client).await?;
        let (mut guards, mut puts, mut conflicts) = (BTreeMap::new(), Vec::new(), Vec::new());
        let mut created = BTreeSet::new();
        for Saved { znode: ZnodeRecord { path, record, data }, acl } in batch {
            let parent = parent_of(path);
            if !created.contains(parent) {
                let parent_node = match guards.get(parent) {
                    Some(node) => Some(*node),
                    None => tree.node(parent).await?,
                };
                let parent_node = parent_node.filter(|node| node.record.mode != Mode::Ephemeral);
                match (parent_node, tree.node(path).await?) {
                    (Some(parent_node), None) => drop(guards.insert(parent, parent_node)),
                    // An earlier attempt was applied, but its response was lost.
                    (_, Some(node)) if node.record.czxid == record.czxid => continue,
                    _ => {
                        conflicts.push(path.clone());
                        continue;
                    }
                }
            }
            created.insert(&path[..]);
            let (path, data, acl) = (path.clone(), data.clone(), acl.clone());
            puts.push(Write::Put { path, data, acl, record: *record });
        }
        let guards = guards.into_iter().map(|(path, node)| guard(path, &node));
        if !puts.is_empty() && !self.send(&guards.chain(puts).collect::<Vec<_>>()).await? {
            return Ok(false);
        }
        for Saved { znode: ZnodeRecord { path, record, .. }, .. } in batch {
            if conflicts.contains(path) {
                self.applied.conflict(path.clone());
                continue;
            }
            self.applied.done += 1;
            if record.mode != Mode::Persistent {
                self.modes.push((Bytes::copy_from_slice(path), *record));
            }
        }
        Ok(true)
    }

    /// Rewrites an existing znode with the next sequence number of `saved`.
    async fn raise_counter(&mut self, saved: &ZnodeRecord) -> Result<(), Failure> {
        let (path, creates) = (&saved.path, saved.record.creates);
        for _ in 0..ATTEMPTS_MAX {
            let tree = open(&self.client).await?;
            let node = tree.node(path).await?.filter(|node| node.record.mode != Mode::Ephemeral);
            let Some(node) = node else {
                self.applied.conflict(path.clone());
                return Ok(());
            };
            let record = znode::Record { creates: creates.max(node.record.creates), ..node.record };
            let (data, acl) = (tree.data(path, &node).await?, tree.acl(record.acl).await?);
            let put = Write::Put { path: path.clone(), data, acl, record };
            if self.send(&[guard(path, &node), put]).await? {
                self.applied.done += 1;
                if record.mode != Mode::Persistent {
                    self.modes.push((path.clone(), record));
                }
                return Ok(());
            }
        }
        Err(too_busy(path))
    }

    async fn set_modes(&mut self) -> Result<(), Failure> {
        for (path, record) in std::mem::take(&mut self.modes) {
            self.set_mode(path, &record).await?;
        }
        Ok(())
    }

    /// Sets the mode of the znode that `written` describes, unless a client has replaced it.
    async fn set_mode(&mut self, path: Bytes, written: &znode::Record) -> Result<(), Failure> {
        for _ in 0..ATTEMPTS_MAX {
            let node = open(&self.client).await?.node(&path).await?;
            let Some(node) = node.filter(|node| node.record.czxid == written.czxid) else {
                return Ok(());
            };
            let set_mode = Write::SetMode { path: path.clone(), mode: written.mode };
            if self.send(&[guard(&path, &node), set_mode]).await? {
                return Ok(());
            }
        }
        Err(too_busy(&path))
    }

    /// Applies `writes` atomically. Returns `false` if a guard among them does not hold.
    async fn send(&mut self, writes: &[Write]) -> Result<bool, Failure> {
        let mut command = Vec::new();
        Command::Import(writes).encode(&mut command);
        match self.bulk.call_all(&[BulkRequest::ImportTree { command: command.into() }]).await {
            Ok(_) => Ok(true),
            Err(error) if error.code() == ErrorCode::ConditionFailed => Ok(false),
            Err(error) => Err(error.into()),
        }
    }
}

impl Saved {
    fn from_changes(mut changes: Vec<Change>) -> Saved {
        let Some(Change::PutZnode(znode)) = changes.pop() else {
            unreachable!("`compare` records the znode last")
        };
        let acl = if let Some(Change::PutAcl(it)) = changes.pop() { it.acl } else { Bytes::new() };
        Saved { znode, acl }
    }

    /// The path occurs in the operation, before long data, and in the guard.
    fn bytes(&self) -> usize {
        let data_bytes = self.znode.data.as_ref().map_or(0, Bytes::len);
        OVERHEAD_BYTES + 3 * self.znode.path.len() + data_bytes + self.acl.len()
    }
}

async fn open(client: &Client) -> Result<Tree, Failure> {
    Tree::open(client, 0).await?.ok_or_else(|| {
        Failure::new(Exit::NotFound, "the cluster has no znode tree")
            .hint("the first ZooKeeper client that connects creates the tree")
    })
}

/// Returns the operation that fails unless the znode at `path` still has the record of `node`.
fn guard(path: &[u8], node: &Node) -> Write {
    let (key, value) = (keys::node(path).into_vec(), node.record.to_bytes().to_vec());
    Write::Require { key: key.into(), value: value.into() }
}

fn parent_of(path: &[u8]) -> &[u8] {
    path::parent(path).unwrap_or(path::ROOT)
}

fn too_busy(path: &[u8]) -> Failure {
    let message = format!("other clients keep changing znode `{}`", escaped(path));
    Failure::new(Exit::ConditionFalse, message).hint("pause those clients")
}

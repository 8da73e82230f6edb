//! Reads the znode tree at one revision, through the native protocol.
//!
//! The tree is stored in reserved keys, so reading it needs the `backup` permission. This module
//! checks no ACL. [`znode::keys`] defines the keys.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use client::{Client, Error, Item, KeyRange, Pages, RangeItem, Scan};
use protocol::ErrorCode;
use znode::keys::{self, Key};
use znode::{DataForm, Entry, Node};

use crate::connect::escaped;
use crate::outcome::Failure;

/// The number of znodes whose data is read concurrently.
const BATCH_ZNODES: usize = 256;
/// The size of the data at which a batch takes no further znode.
const BATCH_BYTES: usize = 4 << 20;

const PERMISSION_HINT: &str =
    "reading znodes requires the `backup` permission: `holdfast role grant ROLE backup`";

/// The znode tree of a cluster at one revision.
#[derive(Clone)]
pub struct Tree {
    client: Client,
    revision: u64,
}

/// A znode with its data.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Znode {
    /// The path.
    pub path: Bytes,
    /// The metadata, which includes the ID of the ACL.
    pub node: Node,
    /// The data, or `None` for a null buffer.
    pub data: Option<Bytes>,
}

/// A scan of znodes without their data. A parent precedes its children.
pub struct Nodes(Cursor);

/// A scan of all znodes with their data. A parent precedes its children.
pub struct Znodes {
    tree: Tree,
    nodes: Nodes,
    /// The data keys, which have the same order as the znodes.
    data: Cursor,
}

/// A scan that yields one key at a time.
struct Cursor {
    pages: Pages,
    items: VecDeque<RangeItem>,
}

impl Tree {
    /// Opens the tree at `revision`, where 0 means the current revision. Returns `None` if the
    /// cluster has no tree, because it has never had a ZooKeeper client.
    pub async fn open(client: &Client, revision: u64) -> Result<Option<Tree>, Error> {
        let root = client.get_at(revision, keys::ROOT).await?;
        let revision = if revision == 0 { root.revision } else { revision };
        Ok(root.item.map(|_| Tree::at(client, revision)))
    }

    /// Returns the tree at a revision at which it is known to exist.
    pub(crate) fn at(client: &Client, revision: u64) -> Tree {
        Tree { client: client.clone(), revision }
    }

    /// The revision at which the tree is read.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Counts the znodes, except the built-in ones.
    pub async fn count(&self) -> Result<u64, Failure> {
        let all = self.client.count(self.revision, all_nodes()).await?.count;
        Ok(all.saturating_sub(znode::BUILT_IN_PATHS.len() as u64))
    }

    /// Reads the metadata of the znode at `path`, which must be valid.
    pub async fn node(&self, path: &[u8]) -> Result<Option<Node>, Failure> {
        let item = self.get(&keys::node(path)).await?;
        item.map(|item| entry_of(&item).to_node().ok_or_else(|| inconsistent(path))).transpose()
    }

    /// Reads the data of the znode that `node` describes. Returns `None` for a null buffer.
    pub async fn data(&self, path: &[u8], node: &Node) -> Result<Option<Bytes>, Failure> {
        let value = self.get(&keys::data(path)).await?.map(|item| item.value);
        self.resolve_data(path, node, value).await
    }

    /// Reads the [encoded](znode::encode_acl) ACL with this ID.
    pub async fn acl(&self, id: u32) -> Result<Bytes, Failure> {
        let mut acls = self.read_acls(range_of(keys::acl_entries(id))).await?;
        Ok(acls.remove(&id).unwrap_or_default())
    }

    /// Reads all [encoded](znode::encode_acl) ACLs by ID. The open ACL, with ID 0, is not stored.
    pub async fn acls(&self) -> Result<BTreeMap<u32, Bytes>, Failure> {
        self.read_acls(range_of(keys::all_acls())).await
    }

    /// Scans the children of the znode at `path`, in the order of their names.
    pub fn children(&self, path: &[u8]) -> Nodes {
        Nodes(self.scan(range_of(keys::children(path))))
    }

    /// Scans the descendants of the znode at `path`.
    pub fn descendants(&self, path: &[u8]) -> Nodes {
        Nodes(self.scan(range_of(keys::descendants(path))))
    }

    /// Scans all znodes with their data, in the order of their [record keys](keys::node).
    pub fn znodes(&self) -> Znodes {
        let (nodes, data) = (Nodes(self.scan(all_nodes())), self.scan(range_of(keys::all_data())));
        Znodes { tree: self.clone(), nodes, data }
    }

    async fn get(&self, key: &[u8]) -> Result<Option<Item>, Failure> {
        Ok(self.client.get_at(self.revision, Bytes::copy_from_slice(key)).await?.item)
    }

    fn scan(&self, range: KeyRange) -> Cursor {
        let pages = self.client.pages(Scan { revision: self.revision, ..Scan::new(range) });
        Cursor { pages, items: VecDeque::new() }
    }

    /// Returns a znode's data, given the `value` of its data key.
    async fn resolve_data(
        &self,
        path: &[u8],
        Node { record, .. }: &Node,
        value: Option<Bytes>,
    ) -> Result<Option<Bytes>, Failure> {
        let mut data = value.unwrap_or_default();
        if record.data == DataForm::Staged {
            let staged = self.get(&keys::staged_data(&data)).await?;
            data = staged.map_or_default(|item| item.value);
        }
        if data.len() != record.data_bytes as usize {
            return Err(inconsistent(path));
        }
        Ok((record.data != DataForm::Null).then_some(data))
    }

    async fn read_acls(&self, range: KeyRange) -> Result<BTreeMap<u32, Bytes>, Failure> {
        let (mut cursor, mut acls) = (self.scan(range), BTreeMap::<u32, Vec<u8>>::new());
        while let Some(RangeItem { key, .. }) = cursor.next_if(|_| true).await? {
            let id = keys::acl_id_of(&key).ok_or_else(|| inconsistent(&key))?;
            acls.entry(id).or_default().extend_from_slice(keys::acl_entry_of(&key));
        }
        Ok(acls.into_iter().map(|(id, acl)| (id, acl.into())).collect())
    }
}

impl Nodes {
    /// Returns the path and the metadata of the next znode.
    pub async fn next(&mut self) -> Result<Option<(Bytes, Node)>, Failure> {
        let Some(RangeItem { key, item }) = self.0.next_if(|_| true).await? else {
            return Ok(None);
        };
        let decoded = keys::path_of(&key).zip(entry_of(&item).to_node());
        let (path, node) = decoded.ok_or_else(|| inconsistent(&key))?;
        Ok(Some((Bytes::copy_from_slice(&path), node)))
    }
}

impl Znodes {
    /// Returns the next znodes, or `None` after the last one.
    pub async fn next(&mut self) -> Result<Option<Vec<Znode>>, Failure> {
        // Staged data needs one request per znode, so the znodes are completed concurrently.
        let (mut tasks, mut bytes) = (Vec::new(), 0);
        while tasks.len() < BATCH_ZNODES
            && bytes < BATCH_BYTES
            && let Some((path, node)) = self.nodes.next().await?
        {
            let key = keys::data(&path);
            let value = self.data.next_if(|next| *next == *key).await?.map(|it| it.item.value);
            bytes += node.record.data_bytes as usize;
            let tree = self.tree.clone();
            tasks.push(tokio::spawn(async move {
                let data = tree.resolve_data(&path, &node, value).await;
                data.map(|data| Znode { path, node, data })
            }));
        }
        let mut znodes = Vec::with_capacity(tasks.len());
        for task in tasks {
            znodes.push(task.await.map_err(|error| Failure::failed(error.to_string()))??);
        }
        Ok((!znodes.is_empty()).then_some(znodes))
    }
}

impl Cursor {
    /// Returns the next item if its key is `wanted`.
    async fn next_if(
        &mut self,
        wanted: impl Fn(&[u8]) -> bool,
    ) -> Result<Option<RangeItem>, Error> {
        while self.items.is_empty() {
            let Some(page) = self.pages.next().await? else { return Ok(None) };
            self.items = page.items.into();
        }
        let is_wanted = self.items.front().is_some_and(|item| wanted(&item.key));
        Ok(if is_wanted { self.items.pop_front() } else { None })
    }
}

/// Counts the cluster's current znodes, except the built-in ones.
pub async fn count_znodes(client: &Client) -> Result<u64, Failure> {
    match Tree::open(client, 0).await? {
        Some(tree) => tree.count().await,
        None => Ok(0),
    }
}

/// Adds a hint to a failure that a missing permission has caused.
pub(crate) fn explain(failure: Failure) -> Failure {
    failure.hint_if(ErrorCode::PermissionDenied, PERMISSION_HINT)
}

pub(crate) fn entry_of(item: &Item) -> Entry<'_> {
    Entry { value: &item.value, expiry: item.end() }
}

pub(crate) fn range_of(bounds: (Key, Key)) -> KeyRange {
    let (start, end) = bounds;
    KeyRange::between(start.into_vec(), end.into_vec())
}

fn all_nodes() -> KeyRange {
    KeyRange::between(keys::ROOT, keys::NODES_END)
}

fn inconsistent(name: &[u8]) -> Failure {
    Failure::failed(format!("the stored znode tree is inconsistent at `{}`", escaped(name)))
}

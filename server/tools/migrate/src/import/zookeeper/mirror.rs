//! Keeps the cluster's tree equal to ZooKeeper's. For each imported znode, the mirror holds the
//! path, the metadata and a hash of the contents in memory.
//!
//! Every change of a znode changes its metadata, so the mirror reads the data and the ACL only of
//! znodes whose metadata differs.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};

use backup::{Importer, Progress};
use bytes::Bytes;
use ctl::connect::escaped;
use ctl::outcome::Failure;
use ctl::tree::Znode;
use support::text::counted;
use tokio::time::Instant;
use znode::{BUILT_IN_PATHS, Node, Record, Write, path};

use super::walk::{Contents, Known, Survey, Visit, Walk, child_path};
use crate::zookeeper_client::ZooKeeperClient;

pub(super) struct Mirror<'a> {
    source: &'a mut ZooKeeperClient,
    importer: &'a mut Importer,
    may_skip: bool,
    znodes: BTreeMap<Bytes, Imported>,
    hasher: RandomState,
    /// The number of the current pass over either tree.
    pass: u64,
    /// The last znode that a client has changed, since the caller last asked.
    changed: Option<Bytes>,
    /// When the mirror last found a write. A change of an ACL does not count, because it has no
    /// event and may be old.
    written_at: Instant,
    progress: Progress,
}

/// What a comparison reads from the cluster.
#[derive(Clone, Copy)]
pub(super) enum Depth {
    Metadata,
    /// The data and the ACLs as well.
    Contents,
}

/// A znode as it was written to the cluster.
struct Imported {
    record: Record,
    data_bytes: usize,
    contents_hash: u64,
    /// The last pass that found the znode.
    pass: u64,
}

impl<'a> Mirror<'a> {
    /// Requires: the cluster has only the built-in znodes. `may_skip` allows omitting the znodes
    /// that do not fit.
    pub(super) fn new(
        source: &'a mut ZooKeeperClient,
        importer: &'a mut Importer,
        may_skip: bool,
    ) -> Mirror<'a> {
        Mirror {
            source,
            importer,
            may_skip,
            znodes: BTreeMap::new(),
            hasher: RandomState::new(),
            pass: 0,
            changed: None,
            written_at: Instant::now(),
            progress: Progress::new("importing:", None),
        }
    }

    pub(super) fn written_at(&self) -> Instant {
        self.written_at
    }

    /// Returns a znode that a client has changed since the last call.
    pub(super) fn take_change(&mut self) -> Option<Bytes> {
        self.changed.take()
    }

    /// Returns whether ZooKeeper reports its changes, so that [`Mirror::refresh`] can succeed.
    pub(super) fn can_watch(&self) -> bool {
        self.source.can_watch()
    }

    /// Walks ZooKeeper's whole tree, and writes the differences to the cluster.
    pub(super) async fn walk(&mut self) -> Result<Survey, Failure> {
        self.source.watch_tree().await;
        let walk = Walk::start(self.source, self.importer.target().value_bytes_max()).await?;
        let survey = self.copy(walk).await?;
        let missing = self.znodes.iter().filter(|(_, znode)| znode.pass != self.pass);
        self.remove(missing.map(|(path, _)| path.clone()).collect()).await?;
        Ok(survey)
    }

    /// Copies the znodes for which ZooKeeper has sent events. Afterward, the cluster has every
    /// acknowledged write except changes of ACLs. Returns `false` if events may be missing.
    pub(super) async fn refresh(&mut self) -> Result<bool, Failure> {
        let Some(mut paths) = self.source.take_events().await? else { return Ok(false) };
        // A create or a delete also changes the metadata of the parent.
        let parents = paths.iter().filter_map(|it| path::parent(it).map(Bytes::copy_from_slice));
        paths.extend(parents.collect::<Vec<_>>());
        self.copy(Walk::of(&paths, self.importer.target().value_bytes_max())).await?;
        let mut missing = BTreeSet::new();
        for path in paths {
            if self.znodes.get(&path).is_some_and(|znode| znode.pass != self.pass) {
                let prefix = child_path(&path, b"");
                let after = self.znodes.range(prefix.clone()..).map(|(path, _)| path);
                missing.extend(after.take_while(|it| it.starts_with(&prefix)).cloned());
                missing.insert(path);
            }
        }
        self.remove(missing).await?;
        Ok(true)
    }

    /// Reads the cluster's tree, and fails unless it equals what the mirror has read from ZooKeeper.
    pub(super) async fn compare_target(&mut self, depth: Depth) -> Result<(), Failure> {
        self.progress.show_text("comparing both trees");
        self.pass += 1;
        match (self.importer.target().tree().await?, depth) {
            (None, _) => {}
            (Some(tree), Depth::Metadata) => {
                if let Some(root) = tree.node(path::ROOT).await? {
                    self.compare(path::ROOT, &root, None)?;
                }
                let mut nodes = tree.descendants(path::ROOT);
                while let Some((path, node)) = nodes.next().await? {
                    self.compare(&path, &node, None)?;
                }
            }
            (Some(tree), Depth::Contents) => {
                let (acls, mut znodes) = (tree.acls().await?, tree.znodes());
                while let Some(batch) = znodes.next().await? {
                    for Znode { path, node, data } in batch {
                        let acl = acls.get(&node.record.acl).cloned().unwrap_or_default();
                        let hash = self.hasher.hash_one(Contents { data, acl });
                        self.compare(&path, &node, Some(hash))?;
                    }
                }
            }
        }
        let missing = self.znodes.iter().find(|(_, znode)| znode.pass != self.pass);
        missing.map_or(Ok(()), |(path, _)| Err(difference(path)))
    }

    fn compare(&mut self, path: &[u8], node: &Node, hash: Option<u64>) -> Result<(), Failure> {
        let is_equal = match self.znodes.get_mut(path) {
            Some(known) => {
                known.pass = self.pass;
                known.record == Record::from_stat(&node.stat())
                    && hash.is_none_or(|hash| hash == known.contents_hash)
            }
            // A built-in znode exists even if the walk has skipped it.
            None => BUILT_IN_PATHS.contains(&path),
        };
        if is_equal { Ok(()) } else { Err(difference(path)) }
    }

    /// Writes the znodes of `walk` that differ, and marks all of them with a new pass.
    async fn copy(&mut self, mut walk: Walk) -> Result<Survey, Failure> {
        self.pass += 1;
        loop {
            let known = |path: &[u8]| {
                self.znodes
                    .get(path)
                    .map(|it| Known { record: it.record, data_bytes: it.data_bytes })
            };
            let Some(visits) = walk.next(self.source, known).await? else { break };
            walk.found().require_fit(self.may_skip)?;
            for visit in visits {
                self.apply(visit).await?;
            }
            let (read, copied) = (counted(walk.found().znodes, "znode"), self.znodes.len());
            self.progress.show_text(&format!("{read} read, {copied} in the cluster"));
        }
        Ok(walk.into_survey())
    }

    /// Writes a znode unless the cluster already has it.
    async fn apply(&mut self, Visit { path, record, contents }: Visit) -> Result<(), Failure> {
        let Some(contents) = contents else {
            self.znodes.get_mut(&path).expect("a walk reads all of a new znode").pass = self.pass;
            return Ok(());
        };
        // An event can name a znode below one that was skipped, or that was missing a moment ago.
        let has_parent = path::parent(&path).is_some_and(|it| self.znodes.contains_key(it));
        if !has_parent && path != path::ROOT {
            return Ok(());
        }
        let contents_hash = self.hasher.hash_one(&contents);
        let data_bytes = contents.data.as_ref().map_or(0, Bytes::len);
        let old = self
            .znodes
            .insert(path.clone(), Imported { record, data_bytes, contents_hash, pass: self.pass });
        // The end of a session deletes its ephemeral znodes, which changes only their parent's
        // pzxid. That is no sign of a running client.
        let old = old.map(|old| Record { pzxid: record.pzxid, ..old.record });
        if old != Some(record) {
            self.changed = Some(path.clone());
        }
        if old.map(|old| Record { aversion: record.aversion, ..old }) != Some(record) {
            self.written_at = Instant::now();
        }
        let Contents { data, acl } = contents;
        self.importer.write_znode(Write::Put { path, data, acl, record }).await
    }

    /// Deletes `paths`, which include their descendants, and sends all buffered writes.
    async fn remove(&mut self, paths: BTreeSet<Bytes>) -> Result<(), Failure> {
        // A path sorts after the path of its parent.
        for path in paths.into_iter().rev() {
            self.znodes.remove(&path);
            (self.changed, self.written_at) = (Some(path.clone()), Instant::now());
            if !BUILT_IN_PATHS.contains(&&path[..]) {
                self.importer.write_znode(Write::Remove { path }).await?;
            }
        }
        self.importer.flush().await
    }
}

fn difference(path: &[u8]) -> Failure {
    Failure::failed(format!("znode `{}` differs between ZooKeeper and the cluster", escaped(path)))
        .hint("no client may write to the cluster's tree during the import")
}

//! The simulated file system: files, directory entries, and the pending effects of in-flight
//! operations.
//!
//! Directory entries behave like data: a completed change is visible to the process immediately,
//! but is durable only once a directory sync covers it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::sync::Arc;

use super::file::File;
use super::image::Page;
use super::random::Random;
use super::{Covered, Crash, Fate, OpNumber, PAGE_BYTES, Unsynced};
use crate::disk::{WriteSync, path};
use crate::format::TAIL_PATH;

/// Identifies a file independently of its name.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Inode(u64);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Node {
    Dir,
    File(Inode),
}

/// An unsynced change to a directory.
#[derive(Clone, Debug)]
struct Change {
    op: OpNumber,
    removes: Option<String>,
    adds: Option<(String, Node)>,
}

impl Change {
    fn path(&self) -> &str {
        match (&self.adds, &self.removes) {
            (Some((path, _)), _) | (None, Some(path)) => path,
            (None, None) => "",
        }
    }

    fn apply(self, names: &mut BTreeMap<String, Node>) {
        if let Some(path) = self.removes {
            names.remove(&path);
        }
        if let Some((path, node)) = self.adds {
            names.insert(path, node);
        }
    }
}

/// The pending effect of an in-flight operation, recorded so that a crash can apply it partially.
#[derive(Clone, Debug)]
pub(super) enum Effect {
    Write { inode: Inode, offset: u64, pages: Vec<Arc<Page>>, sync: WriteSync },
    Size { inode: Inode, bytes: u64 },
    Reserve { inode: Inode, range: Range<u64> },
    Create { path: String },
    Rename { from: String, to: String },
    Remove { path: String },
    MakeDir { path: String },
}

#[derive(Clone, Debug, Default)]
pub(super) struct Volume {
    files: BTreeMap<Inode, File>,
    names: BTreeMap<String, Node>,
    durable_names: BTreeMap<String, Node>,
    changes: Vec<Change>,
    pending_effects: BTreeMap<OpNumber, Effect>,
    inodes: u64,
}

impl Volume {
    /// Records the pending effect of a submitted operation.
    pub(super) fn start(&mut self, op: OpNumber, effect: Effect) {
        self.pending_effects.insert(op, effect);
    }

    /// Applies an operation's pending effect, making it visible to the process.
    pub(super) fn apply_pending(&mut self, op: OpNumber) -> io::Result<()> {
        match self.pending_effects.remove(&op) {
            Some(effect) => self.perform(op, effect),
            None => Ok(()),
        }
    }

    /// Cancels and returns an operation's pending effect.
    pub(super) fn cancel(&mut self, op: OpNumber) -> Option<Effect> {
        self.pending_effects.remove(&op)
    }

    pub(super) fn is_reserving(&self, op: OpNumber) -> bool {
        matches!(self.pending_effects.get(&op), Some(Effect::Reserve { .. }))
    }

    fn perform(&mut self, op: OpNumber, effect: Effect) -> io::Result<()> {
        match effect {
            Effect::Write { inode, offset, pages, sync } => {
                let file = self.file_mut(inode);
                match sync {
                    WriteSync::Durable => file.write_durable(offset, &pages),
                    WriteSync::Deferred => file.write_cached(op, offset, &pages),
                }
                Ok(())
            }
            Effect::Size { inode, bytes } => {
                self.file_mut(inode).set_bytes(op, bytes);
                Ok(())
            }
            Effect::Reserve { inode, range } => {
                self.file_mut(inode).reserve(op, range);
                Ok(())
            }
            Effect::Create { path } => self.create(op, path),
            Effect::Rename { from, to } => self.rename(op, from, to),
            Effect::Remove { path } => self.remove(op, path),
            Effect::MakeDir { path } => self.make_dir(op, path),
        }
    }

    pub(super) fn open(&self, path: &str) -> io::Result<Inode> {
        match self.names.get(path) {
            Some(Node::File(inode)) => Ok(*inode),
            Some(Node::Dir) => Err(error(io::ErrorKind::IsADirectory, path)),
            None => Err(error(io::ErrorKind::NotFound, path)),
        }
    }

    pub(super) fn file(&self, inode: Inode) -> &File {
        self.files.get(&inode).expect("a referenced inode exists")
    }

    pub(super) fn file_mut(&mut self, inode: Inode) -> &mut File {
        self.files.get_mut(&inode).expect("a referenced inode exists")
    }

    /// Returns all files that have a name, as targets for misdirected operations.
    pub(super) fn inodes(&self) -> Vec<Inode> {
        self.names.values().filter_map(Node::inode).collect()
    }

    /// Whether `inode` has the final name of a log file, or is a tail file that has been synced.
    pub(super) fn is_log_file(&self, inode: Inode) -> bool {
        let is_log = |path: &str| match path {
            TAIL_PATH => self.file(inode).durable.bytes() > 0,
            _ => path.rsplit_once('.').is_some_and(|(_, kind)| kind == "seg"),
        };
        self.names.iter().any(|(path, node)| *node == Node::File(inode) && is_log(path))
    }

    pub(super) fn used_bytes(&self) -> u64 {
        let linked: BTreeSet<Inode> = self.names.values().filter_map(Node::inode).collect();
        linked.iter().map(|inode| self.file(*inode).allocated_bytes()).sum()
    }

    fn create(&mut self, op: OpNumber, path: String) -> io::Result<()> {
        path::check_file(&path)?;
        self.check_parent(&path)?;
        if self.names.contains_key(&path) {
            return Err(error(io::ErrorKind::AlreadyExists, &path));
        }
        let inode = self.add_file(File::default());
        self.change(Change { op, removes: None, adds: Some((path, Node::File(inode))) });
        Ok(())
    }

    fn rename(&mut self, op: OpNumber, from: String, to: String) -> io::Result<()> {
        path::check_file(&to)?;
        let node = Node::File(self.open(&from)?);
        self.check_parent(&to)?;
        if self.names.get(&to) == Some(&Node::Dir) {
            return Err(error(io::ErrorKind::IsADirectory, &to));
        }
        self.change(Change { op, removes: Some(from), adds: Some((to, node)) });
        Ok(())
    }

    fn remove(&mut self, op: OpNumber, path: String) -> io::Result<()> {
        self.open(&path)?;
        self.change(Change { op, removes: Some(path), adds: None });
        Ok(())
    }

    fn make_dir(&mut self, op: OpNumber, path: String) -> io::Result<()> {
        path::check_file(&path)?;
        self.check_parent(&path)?;
        match self.names.get(&path) {
            Some(Node::Dir) => Ok(()),
            Some(Node::File(_)) => Err(error(io::ErrorKind::NotADirectory, &path)),
            None => {
                self.change(Change { op, removes: None, adds: Some((path, Node::Dir)) });
                Ok(())
            }
        }
    }

    fn change(&mut self, change: Change) {
        change.clone().apply(&mut self.names);
        self.changes.push(change);
    }

    fn add_file(&mut self, file: File) -> Inode {
        let inode = Inode(self.inodes);
        self.inodes += 1;
        self.files.insert(inode, file);
        inode
    }

    fn check_parent(&self, path: &str) -> io::Result<()> {
        self.check_dir(parent_of(path))
    }

    pub(super) fn check_dir(&self, dir: &str) -> io::Result<()> {
        match self.names.get(dir) {
            Some(Node::Dir) => Ok(()),
            Some(Node::File(_)) => Err(error(io::ErrorKind::NotADirectory, dir)),
            None if dir.is_empty() => Ok(()),
            None => Err(error(io::ErrorKind::NotFound, dir)),
        }
    }

    pub(super) fn sync_dir(&mut self, dir: &str, covered: &Covered) {
        let (synced, rest): (Vec<Change>, _) = std::mem::take(&mut self.changes)
            .into_iter()
            .partition(|change| covered.contains(change.op) && parent_of(change.path()) == dir);
        self.changes = rest;
        for change in synced {
            change.apply(&mut self.durable_names);
        }
    }

    /// Drops every file that is no longer referenced. A name, an unsynced change, an in-flight
    /// operation and an open handle each count as a reference.
    pub(super) fn forget_unlinked(&mut self, open: &BTreeSet<Inode>) {
        let pending_effects = self.pending_effects.values().filter_map(Effect::inode);
        let added = self.changes.iter().filter_map(|change| change.adds.as_ref()?.1.inode());
        let named = self.names.values().chain(self.durable_names.values()).filter_map(Node::inode);
        let kept: BTreeSet<Inode> =
            named.chain(added).chain(pending_effects).chain(open.iter().copied()).collect();
        self.files.retain(|inode, _| kept.contains(inode));
    }

    /// Simulates a process kill: each in-flight operation takes effect with a probability of 50%.
    pub(super) fn kill(&mut self, random: &mut Random) {
        for (op, effect) in std::mem::take(&mut self.pending_effects) {
            if random.chance(500_000) {
                // Ignore an operation that can no longer be applied, such as the rename of a
                // removed file.
                drop(self.perform(op, effect));
            }
        }
    }

    /// Simulates power loss: `crash` chooses the fate of every unsynced change.
    pub(super) fn crash(&mut self, crash: &mut Crash<'_>) {
        for (op, effect) in std::mem::take(&mut self.pending_effects) {
            self.interrupt(op, effect);
        }
        for (inode, path) in self.paths() {
            self.file_mut(inode).crash(&path, crash);
        }
        for change in std::mem::take(&mut self.changes) {
            let item = Unsynced::Entry { path: change.path().into() };
            match (crash.choose)(&item) {
                Fate::New => change.apply(&mut self.durable_names),
                Fate::Old | Fate::Version(_) | Fate::Garbage | Fate::Zero => {
                    crash.counters.entries_dropped += 1;
                }
            }
        }
        self.drop_orphans();
        self.names = self.durable_names.clone();
        self.forget_unlinked(&BTreeSet::new());
    }

    /// Turns an in-flight operation into an unsynced change, so that a power loss can undo it. This
    /// applies even to a durable write.
    fn interrupt(&mut self, op: OpNumber, effect: Effect) {
        match effect {
            Effect::Write { inode, offset, pages, sync: _ } => {
                self.file_mut(inode).write_cached(op, offset, &pages);
            }
            other @ (Effect::Size { .. }
            | Effect::Reserve { .. }
            | Effect::Create { .. }
            | Effect::Rename { .. }
            | Effect::Remove { .. }
            | Effect::MakeDir { .. }) => drop(self.perform(op, other)),
        }
    }

    /// Returns every file that has a current, durable or unsynced name, in a deterministic order.
    fn paths(&self) -> Vec<(Inode, Arc<str>)> {
        let mut seen = BTreeSet::new();
        let added = self.changes.iter().filter_map(|change| change.adds.as_ref());
        let named = self.names.iter().chain(&self.durable_names);
        named
            .chain(added.map(|(path, node)| (path, node)))
            .filter_map(|(path, node)| Some((node.inode()?, Arc::from(path.as_str()))))
            .filter(|(inode, _)| seen.insert(*inode))
            .collect()
    }

    /// After a crash, removes the directory entries whose parent directory was lost.
    fn drop_orphans(&mut self) {
        let names = &mut self.durable_names;
        let dirs: BTreeSet<String> = names
            .iter()
            .filter(|(_, node)| **node == Node::Dir)
            .map(|(path, _)| path.clone())
            .collect();
        names.retain(|path, _| parent_of(path).is_empty() || dirs.contains(parent_of(path)));
    }

    /// Lists the direct children of a directory.
    pub(super) fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        self.check_dir(dir)?;
        let inside = self.names.keys().filter(|path| parent_of(path) == dir);
        Ok(inside.map(|path| path.rsplit('/').next().unwrap_or(path).to_owned()).collect())
    }

    pub(super) fn paths_of_files(&self) -> Vec<String> {
        let files = self.names.iter().filter(|(_, node)| node.inode().is_some());
        files.map(|(path, _)| path.clone()).collect()
    }

    /// Durably creates or replaces a file, and creates its directory if needed.
    pub(super) fn write_durably(&mut self, path: &str, bytes: &[u8]) {
        path::check_file(path).expect("the path is inside the data directory");
        let inode = self.add_file(File::with_bytes(bytes));
        for names in [&mut self.names, &mut self.durable_names] {
            if !parent_of(path).is_empty() {
                names.insert(parent_of(path).to_owned(), Node::Dir);
            }
            names.insert(path.to_owned(), Node::File(inode));
        }
        self.changes.retain(|change| change.path() != path);
    }

    /// Durably removes a file.
    pub(super) fn remove_durably(&mut self, path: &str) {
        self.names.remove(path);
        self.durable_names.remove(path);
        self.changes.retain(|change| change.path() != path);
    }

    /// Picks a random file and offset for a misdirected operation of `pages` pages.
    pub(super) fn random_location(
        &self,
        pages: usize,
        random: &mut Random,
    ) -> Option<(Inode, u64)> {
        let candidates: Vec<(Inode, u64)> = self
            .inodes()
            .into_iter()
            .filter_map(|inode| {
                let room = self.file(inode).current.bytes() / PAGE_BYTES as u64;
                Some((inode, room.checked_sub(pages as u64)? + 1))
            })
            .collect();
        let (inode, offsets) = *candidates.get(random.index(candidates.len().max(1)))?;
        Some((inode, random.below(offsets) * PAGE_BYTES as u64))
    }
}

impl Node {
    fn inode(&self) -> Option<Inode> {
        match self {
            Node::File(inode) => Some(*inode),
            Node::Dir => None,
        }
    }
}

impl Effect {
    fn inode(&self) -> Option<Inode> {
        match self {
            Effect::Write { inode, .. }
            | Effect::Size { inode, .. }
            | Effect::Reserve { inode, .. } => Some(*inode),
            Effect::Create { .. }
            | Effect::Rename { .. }
            | Effect::Remove { .. }
            | Effect::MakeDir { .. } => None,
        }
    }
}

fn parent_of(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(dir, _)| dir)
}

fn error(kind: io::ErrorKind, path: &str) -> io::Error {
    io::Error::new(kind, format!("{path}: {kind}"))
}

//! Evaluates the requests that do not change the tree, including those that set or remove watches.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::acl::{AclEntry, Permissions, decode_acl};
use crate::change::EventKind;
use crate::error::Error;
use crate::record::{DataForm, Node, Stat};
use crate::tree::{Tree, find};
use crate::watch::{WatchKinds, Watches};
use crate::{acl_table, keys, path};

/// The estimated size of a result without its data, names or ACL.
const RESULT_BYTES: usize = 128;

/// A request that does not change the tree. `watch` sets a one-time watch on `path`.
#[derive(Clone, PartialEq, Eq, Debug)]
#[expect(missing_docs, reason = "the fields are explained with their variants")]
pub enum Read {
    /// Reads a znode's metadata. The watch is set even if the znode does not exist.
    Exists { path: Bytes, watch: bool },
    /// Reads a znode's data.
    Data { path: Bytes, watch: bool },
    /// Lists a znode's children.
    Children { path: Bytes, watch: bool },
    /// Reads a znode's ACL.
    Acl { path: Bytes },
    /// Counts a znode's descendants.
    Descendants { path: Bytes },
    /// Lists the session's ephemeral znodes whose paths start with `prefix`.
    Ephemerals { prefix: Bytes },
    /// Reads nothing. Like every read, it waits until the node has caught up with the leader.
    Sync,
    /// Evaluates several reads at one revision. Each succeeds or fails on its own.
    Multi(Vec<Read>),
    /// Sets watches of these `kinds`.
    AddWatch { path: Bytes, kinds: WatchKinds },
    /// Fails unless there is a watch of one of these `kinds`.
    CheckWatch { path: Bytes, kinds: WatchKinds },
    /// Removes the watches of these `kinds`, and fails if there is none.
    RemoveWatch { path: Bytes, kinds: WatchKinds },
    /// Sets the watches of a client that has reconnected after it had `seen` a revision. A one-time
    /// watch whose znode has changed since then yields its event instead.
    RestoreWatches { seen: u64, watches: Vec<(WatchedState, Bytes)> },
}

/// What a reconnected client was watching on a path.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WatchedState {
    /// The data of a znode that existed.
    Data,
    /// A znode that did not exist.
    Absence,
    /// The children of a znode.
    Children,
    /// Every change, with [`WatchKinds::PERSISTENT`].
    Persistent,
    /// Every change in the subtree, with [`WatchKinds::RECURSIVE`].
    Recursive,
}

/// The result of a successful [`Read`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Found {
    /// The request has no result.
    Done,
    /// A znode's metadata.
    Stat(Stat),
    /// A znode's data, which is `None` for a null buffer.
    Data(Option<Bytes>, Stat),
    /// The names of a znode's children, in byte order.
    Children(Names, Stat),
    /// A znode's ACL.
    Acl(Vec<AclEntry>, Stat),
    /// The number of a znode's descendants.
    Count(u64),
    /// The paths of ephemeral znodes.
    Paths(Names),
    /// The results of a [`Read::Multi`].
    Multi(Vec<Result<Found, Error>>),
    /// The events that a reconnected client has missed.
    Missed(Vec<(EventKind, Bytes)>),
}

/// A list of names or paths in one allocation.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Names {
    /// Each name, followed by a zero byte.
    bytes: Vec<u8>,
    count: usize,
}

/// The current keys of the tree, with their data.
pub trait ReadTree: Tree {
    /// Counts the keys in `start..end`.
    fn count(&self, start: &[u8], end: &[u8]) -> u64;

    /// Passes the keys that start with `prefix` and end with `session` to `visit` in order, until it
    /// returns `false`.
    fn session_keys(&self, session: u64, prefix: &[u8], visit: &mut dyn FnMut(&[u8]) -> bool);

    /// Returns the value of a key. If the value is on disk, the implementation may return nothing,
    /// and fill in the value later through [`Found::for_each_data`].
    fn load(&mut self, key: &[u8]) -> Bytes;
}

/// Evaluates the reads of one client.
pub struct Reader<'a, T> {
    tree: T,
    session: u64,
    identities: &'a [u8],
    /// The watch table and the client's subscriber ID.
    watches: Option<(&'a mut Watches, u64)>,
    /// The watches that the current read sets if it fits.
    new_watches: Vec<(Bytes, WatchKinds)>,
    /// The result of each ACL check so far, by ACL and wanted permissions.
    checked: BTreeMap<(u32, u32), Result<(), Error>>,
    bytes: usize,
    bytes_max: usize,
    /// The number of ACL entries and restored watches so far. The results do not show their cost.
    visited: usize,
    visited_max: usize,
}

/// The reason why a read has no result.
enum Stop {
    Failed(Error),
    TooLarge,
}

impl Read {
    /// Returns whether the request needs the watch table.
    pub fn uses_watches(&self) -> bool {
        match self {
            Read::Exists { watch, .. }
            | Read::Data { watch, .. }
            | Read::Children { watch, .. } => *watch,
            Read::Multi(reads) => reads.iter().any(Read::uses_watches),
            Read::Acl { .. } | Read::Descendants { .. } | Read::Ephemerals { .. } | Read::Sync => {
                false
            }
            Read::AddWatch { .. }
            | Read::CheckWatch { .. }
            | Read::RemoveWatch { .. }
            | Read::RestoreWatches { .. } => true,
        }
    }
}

impl Found {
    /// Visits the data that came from [`ReadTree::load`], in the order of those calls.
    pub fn for_each_data(&mut self, visit: &mut dyn FnMut(&mut Bytes)) {
        if let Found::Data(Some(data), Stat { data_length: 1.., .. }) = self {
            visit(data);
        } else if let Found::Multi(results) = self {
            results.iter_mut().flatten().for_each(|found| found.for_each_data(visit));
        }
    }
}

impl Names {
    /// Returns the number of names.
    pub fn count(&self) -> usize {
        self.count
    }

    /// Iterates over the names.
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        self.bytes.split(|byte| *byte == 0).take(self.count)
    }

    fn push(&mut self, name: &[u8]) {
        self.bytes.extend_from_slice(name);
        self.bytes.push(0);
        self.count += 1;
    }
}

impl From<Error> for Stop {
    fn from(error: Error) -> Stop {
        Stop::Failed(error)
    }
}

impl<'a, T: ReadTree> Reader<'a, T> {
    /// Creates a reader for the client with this session and these encoded identities. `watches` is
    /// the watch table and the client's subscriber ID, if a read [uses](Read::uses_watches) them.
    pub fn new(
        tree: T,
        session: u64,
        identities: &'a [u8],
        watches: Option<(&'a mut Watches, u64)>,
    ) -> Reader<'a, T> {
        Reader {
            tree,
            session,
            identities,
            watches,
            new_watches: Vec::new(),
            checked: BTreeMap::new(),
            bytes: 0,
            bytes_max: 0,
            visited: 0,
            visited_max: usize::MAX,
        }
    }

    /// Starts no further read, also within a [`Read::Multi`], once the reader has visited more than
    /// `visited_max` ACL entries and restored watches.
    #[must_use]
    pub fn with_visited_max(self, visited_max: usize) -> Reader<'a, T> {
        Reader { visited_max, ..self }
    }

    /// Returns the tree that the reader was created with.
    pub fn into_tree(self) -> T {
        self.tree
    }

    /// Returns the tree, so that the caller can prepare it for the next read.
    pub fn tree_mut(&mut self) -> &mut T {
        &mut self.tree
    }

    /// Returns the estimated size of all results so far.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Evaluates a read. Returns `None`, and changes no watch, if its result would take
    /// [`Reader::bytes`] above `bytes_max`, or if the reader has [visited](Reader::with_visited_max)
    /// too much.
    pub fn read(&mut self, read: &Read, bytes_max: usize) -> Option<Result<Found, Error>> {
        let before = self.bytes;
        self.bytes_max = bytes_max;
        let Ok(result) = self.attempt(read) else {
            self.bytes = before;
            self.new_watches.clear();
            return None;
        };
        self.add_new_watches();
        Some(result)
    }

    /// Sets the watches that a read of data or children sets, without building its result. The
    /// caller must evaluate the read on the same tree with a reader that has no watch table.
    pub fn watch_only(&mut self, read: &Read) {
        match read {
            Read::Multi(reads) => reads.iter().for_each(|read| self.watch_only(read)),
            Read::Data { path, watch: true } | Read::Children { path, watch: true } => {
                let is_data = matches!(read, Read::Data { .. });
                let is_found = self.open(path, Permissions::READ).is_ok();
                let kinds = if is_data { WatchKinds::DATA } else { WatchKinds::CHILDREN };
                self.watch_if(is_found, path, kinds);
            }
            Read::Exists { watch: true, .. } => drop(self.evaluate(read)),
            Read::Exists { .. }
            | Read::Data { .. }
            | Read::Children { .. }
            | Read::Acl { .. }
            | Read::Descendants { .. }
            | Read::Ephemerals { .. }
            | Read::Sync => {}
            Read::AddWatch { .. }
            | Read::CheckWatch { .. }
            | Read::RemoveWatch { .. }
            | Read::RestoreWatches { .. } => unreachable!("only reads of znodes are large"),
        }
        self.add_new_watches();
    }

    fn add_new_watches(&mut self) {
        for (path, kinds) in self.new_watches.drain(..) {
            if let Some((watches, id)) = &mut self.watches {
                watches.add(*id, &path, kinds);
            }
        }
    }

    /// Evaluates a read. The outer error is always [`Stop::TooLarge`].
    fn attempt(&mut self, read: &Read) -> Result<Result<Found, Error>, Stop> {
        if self.visited > self.visited_max {
            return Err(Stop::TooLarge);
        }
        match self.charge(RESULT_BYTES).and_then(|()| self.evaluate(read)) {
            Ok(found) => Ok(Ok(found)),
            Err(Stop::Failed(error)) => Ok(Err(error)),
            Err(Stop::TooLarge) => Err(Stop::TooLarge),
        }
    }

    fn evaluate(&mut self, read: &Read) -> Result<Found, Stop> {
        match read {
            Read::Exists { path, .. } if path.contains(&0) => Err(Error::BadArguments.into()),
            Read::Exists { path, watch } => {
                let node = self.open(path, Permissions::READ);
                self.watch_if(*watch && node != Err(Error::NoAuth), path, WatchKinds::DATA);
                Ok(Found::Stat(node?.stat()))
            }
            Read::Data { path, watch } => {
                let node = self.open(path, Permissions::READ)?;
                self.watch_if(*watch, path, WatchKinds::DATA);
                Ok(Found::Data(self.data(path, &node)?, node.stat()))
            }
            Read::Children { path, watch } => {
                let node = self.open(path, Permissions::READ)?;
                self.watch_if(*watch, path, WatchKinds::CHILDREN);
                Ok(Found::Children(self.children(path)?, node.stat()))
            }
            Read::Acl { path } => self.acl(path),
            Read::Descendants { path } => {
                self.open(path, Permissions::READ)?;
                let (start, end) = keys::descendants(path);
                Ok(Found::Count(self.tree.count(&start, &end)))
            }
            Read::Ephemerals { prefix } => self.ephemerals(prefix),
            Read::Sync => Ok(Found::Done),
            Read::Multi(reads) => {
                let results = reads.iter().map(|read| self.attempt(read));
                Ok(Found::Multi(results.collect::<Result<_, _>>()?))
            }
            Read::AddWatch { path, kinds } => {
                self.watch_if(true, path, *kinds);
                Ok(Found::Done)
            }
            Read::CheckWatch { path, kinds } => {
                self.expect_watch(|watches, id| watches.contains(id, path, *kinds))
            }
            Read::RemoveWatch { path, kinds } => {
                self.expect_watch(|watches, id| watches.remove(id, path, *kinds))
            }
            Read::RestoreWatches { seen, watches } => Ok(self.restore_watches(*seen, watches)),
        }
    }

    /// Returns the znode at `path` if the client has one of the `wanted` permissions on it.
    fn open(&mut self, path: &[u8], wanted: Permissions) -> Result<Node, Error> {
        let node = find(&self.tree, path).ok_or(Error::NoNode)?;
        let id = node.record.acl;
        if id == acl_table::OPEN {
            return Ok(node);
        }
        let Reader { tree, identities, checked, visited, .. } = self;
        let check = || acl_table::check_counting(tree, id, wanted, identities, visited);
        checked.entry((id, wanted.0)).or_insert_with(check).map(|()| node)
    }

    fn charge(&mut self, bytes: usize) -> Result<(), Stop> {
        self.bytes += bytes;
        if self.bytes <= self.bytes_max { Ok(()) } else { Err(Stop::TooLarge) }
    }

    fn watch_if(&mut self, is_wanted: bool, path: &Bytes, kinds: WatchKinds) {
        if is_wanted {
            self.new_watches.push((path.clone(), kinds));
        }
    }

    fn expect_watch(&mut self, has: impl FnOnce(&mut Watches, u64) -> bool) -> Result<Found, Stop> {
        let is_found = self.watches.as_mut().is_some_and(|(watches, id)| has(watches, *id));
        if is_found { Ok(Found::Done) } else { Err(Error::NoWatcher.into()) }
    }

    fn data(&mut self, path: &[u8], Node { record, .. }: &Node) -> Result<Option<Bytes>, Stop> {
        self.charge(record.data_bytes as usize)?;
        if record.data_bytes == 0 {
            return Ok((record.data != DataForm::Null).then(Bytes::new));
        }
        let mut key = keys::data(path);
        if record.data == DataForm::Staged {
            key = keys::staged_data(self.tree.get(&key).map_or(&[], |link| link.value));
        }
        Ok(Some(self.tree.load(&key)))
    }

    fn children(&mut self, path: &[u8]) -> Result<Names, Stop> {
        let ((start, end), mut names) = (keys::children(path), Names::default());
        let bytes_left = self.bytes_max - self.bytes;
        self.tree.scan(&start, &end, &mut |key| {
            names.push(&key[start.len()..]);
            names.bytes.len() <= bytes_left
        });
        self.charge(names.bytes.len()).map(|()| names)
    }

    /// Reads an ACL. Password hashes are hidden from a client that may not change the ACL.
    fn acl(&mut self, path: &[u8]) -> Result<Found, Stop> {
        let node = self.open(path, Permissions::READ | Permissions::ADMIN)?;
        let encoded = acl_table::load(&self.tree, node.record.acl);
        self.charge(encoded.len())?;
        let mut acl = decode_acl(&encoded);
        if self.open(path, Permissions::ADMIN).is_err() {
            acl.iter_mut().for_each(AclEntry::mask);
        }
        Ok(Found::Acl(acl, node.stat()))
    }

    fn ephemerals(&mut self, prefix: &[u8]) -> Result<Found, Stop> {
        let prefix =
            if matches!(prefix.trim_ascii(), b"" | path::ROOT) { path::ROOT } else { prefix };
        let (mut paths, bytes_left) = (Names::default(), self.bytes_max - self.bytes);
        for keys in keys::with_path_prefix(prefix) {
            self.tree.session_keys(self.session, &keys, &mut |key| {
                if let Some(path) = keys::path_of(key) {
                    paths.push(&path);
                }
                paths.bytes.len() <= bytes_left
            });
        }
        self.charge(paths.bytes.len()).map(|()| Found::Paths(paths))
    }

    fn restore_watches(&mut self, seen: u64, watches: &[(WatchedState, Bytes)]) -> Found {
        let mut missed = Vec::new();
        self.visited += watches.len();
        for (watched, path) in watches {
            let record = find(&self.tree, path).map(|node| node.record);
            let outcome = match (watched, record) {
                (WatchedState::Data | WatchedState::Children, None) => Err(EventKind::Deleted),
                (WatchedState::Absence, Some(_)) => Err(EventKind::Created),
                (WatchedState::Data, Some(it)) if it.mzxid > seen => Err(EventKind::DataChanged),
                (WatchedState::Children, Some(it)) if it.pzxid > seen => {
                    Err(EventKind::ChildrenChanged)
                }
                (WatchedState::Data | WatchedState::Absence, _) => Ok(WatchKinds::DATA),
                (WatchedState::Children, _) => Ok(WatchKinds::CHILDREN),
                (WatchedState::Persistent, _) => Ok(WatchKinds::PERSISTENT),
                (WatchedState::Recursive, _) => Ok(WatchKinds::RECURSIVE),
            };
            match outcome {
                Ok(kinds) => self.watch_if(true, path, kinds),
                Err(event) => missed.push((event, path.clone())),
            }
        }
        Found::Missed(missed)
    }
}

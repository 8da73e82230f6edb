//! A naive znode tree, against which [`crate::tree`] checks the state machine. It is a map from
//! paths to whole znodes, and it rolls back by keeping a copy.

use std::collections::BTreeMap;

use bytes::Bytes;
use znode::{
    AclEntry, Error, Failure, Mode, Permissions, Scheme, Stat, Write, Written, decode_acl,
};

#[derive(Clone, Debug, Default)]
pub(crate) struct Znode {
    pub(crate) data: Option<Bytes>,
    /// Whether a sequential create wrote the data.
    pub(crate) is_sequential: bool,
    pub(crate) acl: Vec<AclEntry>,
    pub(crate) stat: Stat,
    mode: Mode,
    creates: u32,
    /// When the znode or its list of children last changed.
    touched_ms: u64,
}

#[derive(Clone, Debug)]
pub(crate) struct Model {
    pub(crate) znodes: BTreeMap<String, Znode>,
    pub(crate) revision: u64,
    pub(crate) now_ms: u64,
}

/// A session, and its name in the `sasl` scheme.
pub(crate) type Sender = (u64, &'static str);

impl Model {
    /// Returns the tree that the first session has created at `revision`.
    pub(crate) fn new(revision: u64) -> Model {
        let built_in = |num_children: u32, aversion, permissions| {
            let cversion = -num_children.cast_signed();
            let stat = Stat { cversion, aversion, num_children, ..Stat::default() };
            let acl = vec![AclEntry::anyone(permissions)];
            Znode { data: Some(Bytes::new()), acl, stat, ..Znode::default() }
        };
        let znodes = [
            ("/", built_in(1, 0, Permissions::ALL)),
            ("/zookeeper", built_in(2, 0, Permissions::ALL)),
            ("/zookeeper/quota", built_in(0, 0, Permissions::ALL)),
            ("/zookeeper/config", built_in(0, -1, Permissions::READ)),
        ];
        let znodes = znodes.into_iter().map(|(path, znode)| (path.to_owned(), znode)).collect();
        Model { znodes, revision, now_ms: 0 }
    }

    pub(crate) fn children<'a>(&'a self, path: &'a str) -> impl Iterator<Item = &'a str> {
        let paths = self.znodes.keys().filter(move |it| *it != "/" && parent_of(it) == path);
        paths.map(|child| child.rsplit('/').next().unwrap())
    }

    /// Returns the znodes that have a deadline, in the order in which they expire.
    pub(crate) fn deadlines(&self) -> Vec<(u64, String)> {
        let deadline = |(path, znode): (&String, &Znode)| {
            let last_ms = match znode.mode {
                _ if znode.stat.num_children > 0 => None,
                Mode::Container { grace_ms } if znode.creates > 0 => {
                    Some(znode.touched_ms + grace_ms)
                }
                Mode::Ttl { ttl_ms } => Some(znode.touched_ms.max(znode.stat.mtime + ttl_ms)),
                _ => None,
            };
            Some((last_ms? + 1, path.clone()))
        };
        let mut deadlines: Vec<_> = self.znodes.iter().filter_map(deadline).collect();
        deadlines.sort_by_key(|(ms, path)| (*ms, znode::keys::node(path.as_bytes())));
        deadlines
    }

    pub(crate) fn ephemerals(&self, session: u64) -> Vec<String> {
        let owned = self.znodes.iter().filter(|(_, it)| it.stat.ephemeral_owner == session);
        owned.map(|(path, _)| path.clone()).collect()
    }

    /// Deletes znodes in one revision, as the cluster does on its own.
    pub(crate) fn remove_all(&mut self, paths: &[String]) {
        self.revision += u64::from(!paths.is_empty());
        for path in paths {
            self.remove(path);
        }
    }

    pub(crate) fn write(&mut self, by: Sender, writes: &[Write]) -> Result<Vec<Written>, Failure> {
        let mut next = self.clone();
        next.revision += u64::from(writes.iter().any(|it| !matches!(it, Write::Check { .. })));
        let run =
            |(operation, write)| next.run(by, write).map_err(|error| Failure { operation, error });
        let results = (0..).zip(writes).map(run).collect::<Result<Vec<_>, _>>()?;
        *self = next;
        Ok(results.into_iter().flatten().collect())
    }

    fn run(&mut self, sender: Sender, write: &Write) -> Result<Option<Written>, Error> {
        let path = std::str::from_utf8(write.to_ref().path()).unwrap();
        let (revision, now_ms) = (self.revision, self.now_ms);
        match write {
            Write::Create { data, acl, mode, is_sequential, .. } => {
                let parent = self.open(sender, parent_of(path), Permissions::CREATE)?;
                let sequence = is_sequential.then_some(parent.creates);
                let number = sequence.map_or_default(|it| format!("{it:010}"));
                let (path, is_ephemeral) =
                    (format!("{path}{number}"), parent.mode == Mode::Ephemeral);
                fail_if(self.znodes.contains_key(&path), Error::NodeExists)?;
                fail_if(is_ephemeral, Error::NoChildrenForEphemerals)?;
                let stat = Stat {
                    czxid: revision,
                    mzxid: revision,
                    pzxid: revision,
                    ctime: now_ms,
                    mtime: now_ms,
                    ephemeral_owner: if *mode == Mode::Ephemeral { sender.0 } else { 0 },
                    data_length: length_of(data.as_ref()),
                    ..Stat::default()
                };
                let (data, acl, mode, is_sequential) =
                    (data.clone(), decode_acl(acl), *mode, *is_sequential);
                let znode =
                    Znode { data, is_sequential, acl, stat, mode, creates: 0, touched_ms: now_ms };
                self.znodes.insert(path.clone(), znode);
                let parent = self.touch_parent(&path);
                parent.creates += 1;
                parent.stat.num_children += 1;
                Ok(Some(Written { stat, sequence }))
            }
            Write::Delete { version, .. } => {
                let is_built_in = znode::BUILT_IN_PATHS.contains(&path.as_bytes());
                fail_if(is_built_in, Error::BadArguments)?;
                self.open(sender, parent_of(path), Permissions::DELETE)?;
                let stat = self.znodes.get(path).ok_or(Error::NoNode)?.stat;
                check_version(stat.version, *version)?;
                fail_if(self.children(path).next().is_some(), Error::NotEmpty)?;
                self.remove(path);
                Ok(None)
            }
            Write::SetData { data, version, .. } => {
                let znode = self.open(sender, path, Permissions::WRITE)?;
                check_version(znode.stat.version, *version)?;
                (znode.data, znode.is_sequential, znode.touched_ms) = (data.clone(), false, now_ms);
                let (version, data_length) = (znode.stat.version + 1, length_of(data.as_ref()));
                znode.stat =
                    Stat { mzxid: revision, mtime: now_ms, version, data_length, ..znode.stat };
                Ok(Some(Written { stat: znode.stat, sequence: None }))
            }
            Write::SetAcl { acl, version, .. } => {
                let znode = self.open(sender, path, Permissions::ADMIN)?;
                check_version(znode.stat.aversion, *version)?;
                (znode.acl, znode.touched_ms) = (decode_acl(acl), now_ms);
                znode.stat.aversion += 1;
                Ok(Some(Written { stat: znode.stat, sequence: None }))
            }
            Write::Check { version, .. } => {
                let stat = self.open(sender, path, Permissions::READ)?.stat;
                check_version(stat.version, *version).map(|()| None)
            }
            _ => Err(Error::Rejected),
        }
    }

    fn open(&mut self, by: Sender, path: &str, wanted: Permissions) -> Result<&mut Znode, Error> {
        let znode = self.znodes.get_mut(path).ok_or(Error::NoNode)?;
        let mut own = znode.acl.iter().filter(|it| it.scheme == Scheme::World || it.id == by.1);
        fail_if(own.all(|entry| entry.permissions.0 & wanted.0 == 0), Error::NoAuth)?;
        Ok(znode)
    }

    fn remove(&mut self, path: &str) {
        self.znodes.remove(path);
        self.touch_parent(path).stat.num_children -= 1;
    }

    fn touch_parent(&mut self, path: &str) -> &mut Znode {
        let parent = self.znodes.get_mut(parent_of(path)).unwrap();
        parent.stat.cversion += 1;
        (parent.stat.pzxid, parent.touched_ms) = (self.revision, self.now_ms);
        parent
    }
}

fn parent_of(path: &str) -> &str {
    &path[..path.rfind('/').unwrap().max(1)]
}

fn length_of(data: Option<&Bytes>) -> u32 {
    data.map_or(0, Bytes::len).try_into().unwrap()
}

fn fail_if(is_failure: bool, error: Error) -> Result<(), Error> {
    if is_failure { Err(error) } else { Ok(()) }
}

fn check_version(actual: i32, expected: i32) -> Result<(), Error> {
    fail_if(expected != -1 && expected != actual, Error::BadVersion)
}

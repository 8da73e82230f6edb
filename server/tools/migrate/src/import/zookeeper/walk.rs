//! Reads ZooKeeper's whole tree or selected znodes once, and decides which znodes can be imported.

use std::collections::BTreeSet;

use backup::{Progress, znode_problem};
use bytes::Bytes;
use ctl::connect::escaped;
use ctl::outcome::Failure;
use ctl::output::notice;
use support::text::counted;
use znode::jute::RawAclEntry;
use znode::{AclEntry, Permissions, Record, Scheme, Stat, Write, path};

use super::needs::{Acls, Sizes};
use crate::zookeeper_client::{Children, Reply, ZooKeeperClient};

/// The number of znodes that are read concurrently.
const STEP_ZNODES: usize = 512;
/// The size of the data at which a step takes no further znode.
const STEP_BYTES: u64 = 64 << 20;
/// The size up to which reading a znode's data costs less than a request for its metadata alone.
const SMALL_BYTES: usize = 8 << 10;
/// The number of problems that are listed individually.
const PROBLEMS_MAX: usize = 100;

pub(super) const QUOTA_PATH: &[u8] = b"/zookeeper/quota";
/// The znodes that describe the ensemble itself. The cluster has its own.
const ENSEMBLE_PATHS: [&[u8]; 2] = [QUOTA_PATH, b"/zookeeper/config"];

const DENIED: &str = "its ACL does not permit reading it; authenticate with --from-user";
const MASKED: &str = "ZooKeeper hides the password hashes in its ACL from a client without the \
    admin permission; authenticate with --from-user";

/// A walk of the tree in which a parent precedes its children.
pub(super) struct Walk {
    /// The paths that are still to be read, the next one last.
    pending: Vec<Bytes>,
    /// Whether the walk continues with the children of each znode.
    is_recursive: bool,
    value_bytes_max: usize,
    survey: Survey,
}

/// What a walk has found.
#[derive(Default)]
pub(super) struct Survey {
    /// The number of znodes that can be imported.
    pub(super) znodes: u64,
    pub(super) ephemerals: u64,
    /// The number of znodes that do not fit, without their descendants.
    pub(super) misfits: u64,
    pub(super) sizes: Sizes,
    /// The ACLs of the znodes whose contents were read.
    pub(super) acls: Acls,
    /// The sessions that own the ephemeral znodes.
    sessions: BTreeSet<u64>,
    /// The descriptions of the first znodes that do not fit.
    problems: Vec<String>,
}

/// A znode as an earlier walk has read it.
#[derive(Clone, Copy)]
pub(super) struct Known {
    pub(super) record: Record,
    pub(super) data_bytes: usize,
}

/// A znode that can be imported.
pub(super) struct Visit {
    pub(super) path: Bytes,
    /// The metadata, which was read before the contents. If the znode changed in between, the next
    /// walk therefore finds other metadata.
    pub(super) record: Record,
    /// `None` if the caller did not ask for the contents.
    pub(super) contents: Option<Contents>,
}

#[derive(Hash)]
pub(super) struct Contents {
    /// `None` for a null buffer.
    pub(super) data: Option<Bytes>,
    /// The [encoded](znode::encode_acl) ACL.
    pub(super) acl: Bytes,
}

impl Walk {
    /// Starts a walk that sees every write that ZooKeeper has acknowledged so far.
    pub(super) async fn start(
        source: &mut ZooKeeperClient,
        value_bytes_max: usize,
    ) -> Result<Walk, Failure> {
        source.sync().await?;
        let pending = vec![Bytes::from_static(path::ROOT)];
        Ok(Walk { pending, is_recursive: true, value_bytes_max, survey: Survey::default() })
    }

    /// Starts a walk of only these paths.
    pub(super) fn of(paths: &BTreeSet<Bytes>, value_bytes_max: usize) -> Walk {
        let is_quota = |path: &&Bytes| path.starts_with(&child_path(QUOTA_PATH, b""));
        let pending = paths.iter().rev().filter(|path| !is_quota(path)).cloned().collect();
        Walk { pending, is_recursive: false, value_bytes_max, survey: Survey::default() }
    }

    /// Reads the whole tree, and returns only what the walk has found.
    pub(super) async fn survey(
        source: &mut ZooKeeperClient,
        value_bytes_max: usize,
    ) -> Result<Survey, Failure> {
        let (mut walk, progress) =
            (Walk::start(source, value_bytes_max).await?, Progress::new("checked", None));
        while walk.next(source, |_| None).await?.is_some() {
            progress.show_text(&counted(walk.survey.znodes, "znode"));
        }
        Ok(walk.survey)
    }

    pub(super) fn found(&self) -> &Survey {
        &self.survey
    }

    pub(super) fn into_survey(self) -> Survey {
        self.survey
    }

    /// Returns the next znodes, or `None` at the end. `known` returns what the caller has of a
    /// znode. The walk reads the data and the ACL of each znode whose metadata differs from that.
    pub(super) async fn next(
        &mut self,
        source: &mut ZooKeeperClient,
        known: impl Fn(&[u8]) -> Option<Known>,
    ) -> Result<Option<Vec<Visit>>, Failure> {
        let mut paths = self.pending.split_off(self.pending.len().saturating_sub(STEP_ZNODES));
        if paths.is_empty() {
            return Ok(None);
        }
        paths.reverse();
        let listings = if self.is_recursive {
            let is_small = |path: &[u8]| known(path).is_some_and(|it| it.data_bytes <= SMALL_BYTES);
            source.list_all(&paths, is_small).await?
        } else {
            let stats = source.read_all::<Stat>(&paths).await?.into_iter();
            stats.map(|reply| reply.map(|stat| Children { names: Vec::new(), stat })).collect()
        };
        let (mut visits, mut incomplete, mut bytes) = (Vec::new(), Vec::new(), 0);
        let mut listed = paths.into_iter().zip(listings);
        while bytes < STEP_BYTES
            && let Some((path, listing)) = listed.next()
        {
            let Some(children) = self.screen(&path, listing) else { continue };
            let visit = Visit { path, record: Record::from_stat(&children.stat), contents: None };
            if known(&visit.path).is_none_or(|it| it.record != visit.record) {
                bytes += u64::from(children.stat.data_length);
                incomplete.push((visit, children));
            } else {
                visits.push(self.descend(visit, &children));
            }
        }
        self.pending.extend(listed.rev().map(|(path, _)| path));
        let paths: Vec<_> = incomplete.iter().map(|(visit, _)| visit.path.clone()).collect();
        let (data, acls) = (source.read_all(&paths).await?, source.read_all(&paths).await?);
        for ((visit, children), replies) in incomplete.into_iter().zip(data.into_iter().zip(acls)) {
            let contents = match replies {
                (Reply::Found(data), Reply::Found(acl)) => self.convert(&visit, data, acl),
                (Reply::Missing, _) | (_, Reply::Missing) => continue,
                (Reply::Denied, _) | (_, Reply::Denied) => Err(DENIED.to_owned()),
            };
            match contents {
                Ok(it) => {
                    visits.push(self.descend(Visit { contents: Some(it), ..visit }, &children));
                }
                Err(problem) => self.survey.reject(&visit.path, &problem),
            }
        }
        Ok(Some(visits))
    }

    /// Returns the listing of a znode, unless it shows that the znode is not to be imported.
    fn screen(&mut self, path: &[u8], listing: Reply<Children>) -> Option<Children> {
        let survey = &mut self.survey;
        match listing {
            _ if ENSEMBLE_PATHS.contains(&path) => {}
            Reply::Missing => {}
            Reply::Denied => survey.reject(path, DENIED),
            Reply::Found(Children { stat, .. }) if is_ephemeral(&stat) => {
                survey.ephemerals += 1;
                survey.sessions.insert(stat.ephemeral_owner);
            }
            Reply::Found(_) if !path::is_valid(path) => {
                survey.reject(path, "its path is invalid, or has more than 4,000 bytes");
            }
            Reply::Found(children) => return Some(children),
        }
        None
    }

    /// Converts the contents of a znode, or returns the reason why they do not fit.
    fn convert(
        &self,
        Visit { path, record, .. }: &Visit,
        data: Option<Bytes>,
        acl: Vec<RawAclEntry>,
    ) -> Result<Contents, String> {
        let (bytes, bytes_max) = (data.as_ref().map_or(0, Bytes::len), self.value_bytes_max);
        if bytes > bytes_max {
            return Err(format!(
                "its data has {bytes} bytes, and the cluster's --value-bytes-max is {bytes_max}"
            ));
        }
        let acl = convert_acl(acl)?;
        let put = Write::Put {
            path: path.clone(),
            data: data.clone(),
            acl: acl.clone(),
            record: *record,
        };
        znode_problem(&put, bytes_max).map_or(Ok(Contents { data, acl }), Err)
    }

    /// Counts a znode, and queues its children.
    fn descend(&mut self, visit: Visit, Children { names, stat }: &Children) -> Visit {
        self.survey.znodes += 1;
        self.survey.sizes.add(&visit.path, stat.data_length);
        if let Some(contents) = &visit.contents {
            self.survey.acls.add(&contents.acl);
        }
        self.pending.extend(names.iter().map(|name| child_path(&visit.path, name)));
        visit
    }
}

impl Survey {
    /// Lists the znodes that do not fit.
    pub(super) fn report_problems(&self) {
        for problem in &self.problems {
            notice(&format!("does not fit: {problem}"));
        }
        if let more @ 1.. = self.misfits - self.problems.len() as u64 {
            notice(&format!("does not fit: {}", counted(more, "more znode")));
        }
    }

    /// Fails if a znode does not fit, unless such znodes may be skipped.
    pub(super) fn require_fit(&self, may_skip: bool) -> Result<(), Failure> {
        let Some(first) = self.problems.first().filter(|_| !may_skip) else { return Ok(()) };
        let message = match self.misfits {
            1 => format!("1 znode does not fit: {first}"),
            misfits => format!("{misfits} znodes do not fit; the first is {first}"),
        };
        Err(Failure::failed(message).hint("--skip-incompatible omits them and their descendants"))
    }

    /// Reports what an import leaves behind.
    pub(super) fn report_omissions(&self) {
        if let misfits @ 1.. = self.misfits {
            notice(&format!(
                "warning: omitting {} and any descendants, which do not fit",
                counted(misfits, "znode")
            ));
        }
        notice(&format!(
            "note: sessions and ephemeral znodes do not move ({} of {}); each \
             client finds its session expired, and must open a new one",
            counted(self.ephemerals, "ephemeral znode"),
            counted(self.sessions.len(), "session")
        ));
        notice("note: containers and TTL znodes become persistent znodes");
    }

    fn reject(&mut self, path: &[u8], problem: &str) {
        self.misfits += 1;
        if self.problems.len() < PROBLEMS_MAX {
            self.problems.push(format!("`{}`: {problem}", escaped(path)));
        }
    }
}

pub(super) fn child_path(parent: &[u8], name: &[u8]) -> Bytes {
    [if parent == path::ROOT { &[] } else { parent }, b"/", name].concat().into()
}

fn is_ephemeral(stat: &Stat) -> bool {
    stat.ephemeral_owner != 0
}

/// Encodes an ACL of ZooKeeper, or returns the reason why the cluster cannot store it.
fn convert_acl(acl: Vec<RawAclEntry>) -> Result<Bytes, String> {
    let convert = |RawAclEntry { permissions, scheme, id }| {
        let unsupported = || format!("its ACL uses the unsupported scheme `{}`", escaped(&scheme));
        let scheme = Scheme::from_name(&scheme).ok_or_else(unsupported)?;
        if scheme == Scheme::Digest && id.ends_with(b":x") {
            return Err(MASKED.to_owned());
        }
        let id = String::from_utf8(id.into()).map_err(|_| "its ACL is not UTF-8".to_owned())?;
        Ok(AclEntry { permissions: Permissions(permissions), scheme, id })
    };
    let entries: Vec<_> = acl.into_iter().map(convert).collect::<Result<_, String>>()?;
    znode::encode_acl(&entries).ok_or_else(|| "its ACL is empty or has an invalid ID".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn convert(scheme: &'static str, id: &'static str) -> Result<Bytes, String> {
        convert_acl(vec![RawAclEntry { permissions: 31, scheme: scheme.into(), id: id.into() }])
    }

    #[test]
    fn acl_that_would_change_its_meaning_does_not_fit() {
        assert_eq!(convert("world", "anyone"), Ok(Bytes::new()));
        assert!(convert("digest", "ada:aGFzaA==").is_ok() && convert("ip", "10.0.0.0/8").is_ok());
        assert_eq!(convert("digest", "ada:x"), Err(MASKED.to_owned()));
        assert!(convert("key", "7").unwrap_err().contains("unsupported scheme `key`"));
        assert!(convert("ip", "host").is_err() && convert_acl(Vec::new()).is_err());
    }
}

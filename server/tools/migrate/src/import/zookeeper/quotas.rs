//! Reads ZooKeeper's quotas. The limits of `/a` are the data of
//! `/zookeeper/quota/a/zookeeper_limits`.
//!
//! A hard limit rejects writes, and becomes a quota. A soft limit only makes ZooKeeper log a
//! warning, so enforcing it could break a client.

use bytes::Bytes;
use ctl::connect::escaped;
use ctl::outcome::Failure;
use ctl::output::notice;
use protocol::{QUOTAS_MAX, Quota, QuotaScope};
use support::text::counted;

use super::walk::{QUOTA_PATH, child_path};
use crate::zookeeper_client::{Reply, ZooKeeperClient};

const LIMITS: &[u8] = b"/zookeeper_limits";
/// The number of znodes that are read concurrently.
const STEP_ZNODES: usize = 512;

/// The quotas of an ensemble.
#[derive(Default)]
pub(super) struct Quotas {
    pub(super) hard: Vec<Quota>,
    /// The quotas that ZooKeeper may enforce but that do not move, each with the reason.
    omissions: Vec<String>,
    /// The soft limits, which do not move either.
    soft: Vec<String>,
}

impl Quotas {
    pub(super) async fn read(source: &mut ZooKeeperClient) -> Result<Quotas, Failure> {
        let (mut quotas, mut pending) = (Quotas::default(), vec![Bytes::from_static(QUOTA_PATH)]);
        while !pending.is_empty() {
            let paths = pending.split_off(pending.len().saturating_sub(STEP_ZNODES));
            let (limits, parents): (Vec<_>, Vec<_>) =
                paths.into_iter().partition(|path| path.ends_with(LIMITS));
            for (path, listing) in parents.iter().zip(source.list_all(&parents, |_| true).await?) {
                match listing {
                    Reply::Found(it) => {
                        pending.extend(it.names.iter().map(|it| child_path(path, it)));
                    }
                    Reply::Denied => quotas.omit_unreadable(path),
                    Reply::Missing => {}
                }
            }
            for (path, data) in limits.iter().zip(source.read_all::<Option<Bytes>>(&limits).await?)
            {
                match data {
                    Reply::Found(data) => {
                        let path = path.slice(QUOTA_PATH.len()..path.len() - LIMITS.len());
                        quotas.add(path, &data.unwrap_or_default());
                    }
                    Reply::Denied => quotas.omit_unreadable(path),
                    Reply::Missing => {}
                }
            }
        }
        Ok(quotas)
    }

    /// Fails if a quota that ZooKeeper may enforce does not move, unless it may be skipped.
    pub(super) fn require_complete(&self, may_skip: bool) -> Result<(), Failure> {
        let Some(omission) = self.omissions.first().filter(|_| !may_skip) else { return Ok(()) };
        Err(Failure::failed(format!("the import would omit {omission}"))
            .hint("correct that in ZooKeeper, or pass --skip-incompatible"))
    }

    pub(super) fn report(&self) {
        for omission in self.omissions.iter().chain(&self.soft) {
            notice(&format!("warning: omitting {omission}"));
        }
        if !self.hard.is_empty() {
            notice(&format!(
                "note: holdfast enforces {}, even if ZooKeeper runs without enforceQuota; see \
                 `holdfast quota list`",
                counted(self.hard.len(), "hard quota")
            ));
        }
    }

    fn add(&mut self, path: Bytes, limits: &[u8]) {
        let scope = QuotaScope::Znode(if path.is_empty() { "/".into() } else { path });
        let Some([count, bytes, keys_max, bytes_max]) = parse(limits) else {
            let limits = escaped(limits);
            return self.omissions.push(format!("the quota on {scope}: `{limits}` is malformed"));
        };
        let soft = [("--keys", count, keys_max), ("--bytes", bytes, bytes_max)];
        for (flag, soft, hard) in soft {
            if let (Some(soft), None) = (soft, hard) {
                self.soft.push(format!(
                    "a soft limit on {scope}, which ZooKeeper only logs; to enforce it, pass \
                     `{flag} {soft}` to `holdfast quota set`"
                ));
            }
        }
        if keys_max.is_none() && bytes_max.is_none() {
            return;
        }
        let is_full = self.hard.len() == QUOTAS_MAX;
        let excess = is_full.then(|| format!("a cluster has at most {QUOTAS_MAX} quotas"));
        match state::quota_scope_problem(&scope).or(excess) {
            Some(problem) => self.omissions.push(format!("the quota on {scope}: {problem}")),
            None => self.hard.push(Quota { scope, keys_max, bytes_max }),
        }
    }

    fn omit_unreadable(&mut self, path: &[u8]) {
        let path = escaped(path);
        self.omissions
            .push(format!("any quotas in `{path}`, whose ACL does not permit reading it"));
    }
}

/// Returns the soft limits on znodes and bytes, and then the hard ones. A negative limit is none.
fn parse(limits: &[u8]) -> Option<[Option<u64>; 4]> {
    const NAMES: [&str; 4] = ["count", "bytes", "countHardLimit", "byteHardLimit"];
    let mut values = [None; 4];
    for pair in str::from_utf8(limits).ok()?.split([',', ';']).filter(|pair| !pair.is_empty()) {
        // ZooKeeper puts an equals sign before the hard limits, at which older releases stop.
        let (name, value) = pair.trim_end_matches('=').split_once('=')?;
        if let Some(position) = NAMES.iter().position(|known| *known == name) {
            values[position] = u64::try_from(value.parse::<i64>().ok()?).ok();
        }
    }
    Some(values)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hard_limits_become_quotas_and_the_others_are_reported() {
        let mut quotas = Quotas::default();
        quotas.add("/a".into(), b"count=-1,bytes=-1=;byteHardLimit=100;countHardLimit=0");
        quotas.add("/b".into(), b"count=5,bytes=-1");
        quotas.add("/c".into(), b"count=many");
        quotas.add("/d".into(), b"count=-1,bytes=-1=;byteHardLimit=-1;countHardLimit=-1");
        let scope = QuotaScope::Znode("/a".into());
        assert_eq!(quotas.hard, [Quota { scope, keys_max: Some(0), bytes_max: Some(100) }]);
        let ([soft], [malformed]) = (&quotas.soft[..], &quotas.omissions[..]) else {
            panic!("{:?} {:?}", quotas.soft, quotas.omissions)
        };
        assert!(soft.contains("`/b`") && soft.contains("--keys 5"), "{soft}");
        assert!(malformed.contains("`/c`") && malformed.contains("malformed"), "{malformed}");
    }

    /// Regression: the import omitted a quota that ZooKeeper enforces, and only warned.
    #[test]
    fn only_soft_limits_are_omitted_unasked() {
        let mut quotas = Quotas::default();
        quotas.add("/b".into(), b"count=5,bytes=-1");
        quotas.require_complete(false).unwrap();
        quotas.omit_unreadable(b"/zookeeper/quota/a");
        assert!(quotas.require_complete(false).unwrap_err().message.contains("/quota/a"));
        quotas.require_complete(true).unwrap();
    }
}

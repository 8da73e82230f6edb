//! Checks, before a restore changes anything, that the cluster will accept what the restore writes.
//!
//! The caller records each write in the order of the restore. The size limit and the quotas are
//! exact, unless other clients write meanwhile. Memory and disk space are estimates.

use bytes::Bytes;
use client::{Client, KeyRange, Operation};
use ctl::connect::{ConnectArgs, escaped};
use ctl::outcome::Failure;
use protocol::{ErrorCode, LogRetention, QuotaScope, QuotaStatus, Tally};
use state::{Amount, RELEASE_0_2_LEVEL};
use support::units::format_bytes;

use crate::figures::NodeFigures;
use crate::format::KeyRecord;
use crate::reserved;

/// The approximate memory of a key in the index, if its name compresses well.
pub const KEY_MEMORY_BYTES: u64 = 100;

const OVERRIDE_HINT: &str = "--skip-capacity-check restores nevertheless";

/// What restoring one log requires of the cluster.
#[derive(Default)]
pub(crate) struct LogNeeds {
    /// A close upper bound on what a quota counts for the log.
    pub(crate) size: Amount,
    pub(crate) batch_bytes_max: usize,
    pub(crate) has_fingerprint: bool,
    pub(crate) retention: LogRetention,
}

/// The flags that say what a restore does with data that would otherwise stop it.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct PreflightArgs {
    /// Restore although the data may exceed a quota, or the memory or disk space of a node
    #[arg(long)]
    skip_capacity_check: bool,
    /// Accept a backup of an unfinished restore or import, or a gap in a log; omit incomplete logs
    #[arg(long)]
    pub(crate) accept_incomplete: bool,
    /// Restore logs without their age and size limits
    #[arg(long)]
    pub(crate) without_retention: bool,
}

/// What a restore will ask of a cluster.
pub(crate) struct Preflight {
    args: PreflightArgs,
    value_bytes_max: usize,
    /// The quotas of key prefixes, or `None` if the user may not list them.
    quotas: Option<Vec<(QuotaStatus, Growth)>>,
    total: Growth,
    /// The first thing that exceeds the size limit.
    oversized: Option<String>,
    /// Why the restore needs [`RELEASE_0_2_LEVEL`], if it does.
    needs_level: Option<String>,
    /// A log whose replacement is larger than the log itself.
    growing_log: Option<Bytes>,
    has_replacement: bool,
}

/// The change of a usage so far, and the highest that it has been.
#[derive(Clone, Copy, Default)]
struct Growth {
    current: Amount,
    peak: Amount,
}

impl PreflightArgs {
    /// Fails unless the user accepts a backup that has an import marker.
    pub(crate) fn check_marker(self) -> Result<(), Failure> {
        self.check_incomplete("the backup is incomplete, because it was saved during an import")
    }

    /// Fails unless the user accepts incomplete data. `problem` says what is incomplete.
    pub(crate) fn check_incomplete(self, problem: &str) -> Result<(), Failure> {
        if self.accept_incomplete {
            return Ok(());
        }
        Err(Failure::failed(problem).hint(
            "use an earlier or a later backup, or pass --accept-incomplete to restore the rest",
        ))
    }
}

impl Preflight {
    /// Reads the cluster's size limit and quotas.
    pub(crate) async fn begin(
        args: PreflightArgs,
        connect: &ConnectArgs,
    ) -> Result<Preflight, Failure> {
        let mut bulk = connect.target()?.bulk_client(connect.timeout);
        let value_bytes_max = bulk.value_bytes_max().await?;
        let quotas = match bulk.quotas().await {
            Err(error) if error.code() == ErrorCode::PermissionDenied => None,
            quotas => Some(quotas?),
        };
        let of_prefixes = |quotas: Vec<QuotaStatus>| {
            let is_prefix = |it: &QuotaStatus| matches!(it.quota.scope, QuotaScope::Prefix(_));
            quotas.into_iter().filter(is_prefix).map(|it| (it, Growth::default())).collect()
        };
        Ok(Preflight {
            args,
            value_bytes_max,
            quotas: quotas.map(of_prefixes),
            total: Growth::default(),
            oversized: None,
            needs_level: None,
            growing_log: None,
            has_replacement: false,
        })
    }

    pub(crate) fn args(&self) -> PreflightArgs {
        self.args
    }

    pub(crate) fn value_bytes_max(&self) -> usize {
        self.value_bytes_max
    }

    /// Records that `key` gets the value of `saved`, or is deleted. `current_bytes` is the size of
    /// its value in the cluster.
    pub(crate) fn add_key(
        &mut self,
        key: &[u8],
        saved: Option<&KeyRecord>,
        current_bytes: Option<usize>,
    ) {
        let size =
            |bytes: Option<usize>| bytes.map_or(Amount::ZERO, |it| amount(1, key.len() + it));
        self.grow(key, size(saved.map(|it| it.value.len())) - size(current_bytes));
        match saved {
            None => {}
            Some(saved) if saved.expires_ms == 0 => {
                self.add_size(saved.value.len(), || format!("the value of key `{}`", escaped(key)));
            }
            // Only a transaction sets a TTL, and the limit applies to all of it.
            Some(saved) => self.add_size(Tally::of(&[reserved::put(saved, 0)]).bytes, || {
                format!("with its TTL, key `{}`", escaped(key))
            }),
        }
    }

    /// Records the write of a log. `replaced` is the size of the log that it replaces.
    pub(crate) fn add_log(&mut self, name: &Bytes, log: &LogNeeds, replaced: Option<Amount>) {
        let growth = log.size - replaced.unwrap_or_default();
        self.grow(name, growth);
        self.add_size(log.batch_bytes_max, || format!("a message of log `{}`", escaped(name)));
        self.has_replacement |= replaced.is_some();
        if replaced.is_some() && (growth.bytes > 0 || growth.keys > 0) {
            self.growing_log = Some(name.clone());
        }
        if log.has_fingerprint {
            self.needs_level.get_or_insert_with(|| {
                format!("cannot store the fingerprints of the producers of log `{}`", escaped(name))
            });
        }
        self.add_retention(name, log.retention);
    }

    /// Records the limits of a log in the backup.
    pub(crate) fn add_retention(&mut self, name: &[u8], retention: LogRetention) {
        if retention.age_ms > 0 && !self.args.without_retention {
            self.needs_level.get_or_insert_with(|| {
                format!(
                    "would apply the age limit of log `{}` at once, unless you pass \
                     --without-retention",
                    escaped(name)
                )
            });
        }
    }

    /// Records that the restore writes SCRAM verifiers.
    pub(crate) fn add_scram_verifiers(&mut self) {
        self.needs_level
            .get_or_insert_with(|| "cannot store the SCRAM verifiers of the users".to_owned());
    }

    /// Records that the restore deletes what an interrupted restore has left of the log `name`.
    pub(crate) fn discard_log(&mut self, name: &[u8], size: Amount) {
        self.grow(name, Amount::ZERO - size);
    }

    /// Records the write of a znode, which needs one key for its metadata and one for its data.
    pub(crate) fn add_znode(&mut self, path: &[u8], data_bytes: usize) {
        self.total.add(amount(2, 2 * path.len() + data_bytes));
        self.add_size(data_bytes, || format!("the data of znode `{}`", escaped(path)));
    }

    /// Records a request of `bytes`, to which the cluster's size limit applies.
    pub(crate) fn add_size(&mut self, bytes: usize, subject: impl FnOnce() -> String) {
        let limit = self.value_bytes_max;
        if bytes > limit {
            let subject = subject();
            self.reject_size(format!(
                "{subject} has {bytes} bytes, but the cluster's limit is {limit}"
            ));
        }
    }

    /// Records that something exceeds the cluster's size limit.
    pub(crate) fn reject_size(&mut self, problem: String) {
        self.oversized.get_or_insert(problem);
    }

    /// Fails if the cluster would reject a recorded write. `is_emptied` says that the restore begins
    /// with an empty cluster, which enforces no quota until the restore has finished.
    pub(crate) fn check(&self, figures: &NodeFigures, is_emptied: bool) -> Result<(), Failure> {
        self.decide(figures, is_emptied).map_err(nothing_restored)
    }

    /// Fails if the cluster's feature level is too low for a recorded write.
    pub(crate) fn check_level(&self, figures: &NodeFigures) -> Result<(), Failure> {
        let level = figures.feature_level();
        let Some(problem) = self.needs_level.as_ref().filter(|_| level < RELEASE_0_2_LEVEL.into())
        else {
            return Ok(());
        };
        let message = format!("at feature level {level}, the cluster {problem}");
        Err(Failure::failed(message).hint("upgrade all nodes first"))
    }

    fn decide(&self, figures: &NodeFigures, is_emptied: bool) -> Result<(), Failure> {
        if let Some(problem) = &self.oversized {
            return Err(Failure::failed(problem).hint("raise --value-bytes-max on all nodes"));
        }
        self.check_level(figures)?;
        if self.args.skip_capacity_check {
            return Ok(());
        }
        if !is_emptied {
            self.check_quotas()?;
        }
        self.check_nodes(figures, is_emptied)
    }

    fn check_quotas(&self) -> Result<(), Failure> {
        if let (None, Some(log)) = (&self.quotas, &self.growing_log) {
            let message = format!(
                "replacing log `{}` deletes it first, and only an administrator can check that \
                 the larger log of the backup fits the quotas",
                escaped(log)
            );
            return Err(Failure::failed(message).hint(format!(
                "run the command as an administrator, or keep the log with --new-name; \
                 {OVERRIDE_HINT}"
            )));
        }
        for (status, Growth { peak, .. }) in self.quotas.iter().flatten() {
            let QuotaStatus { quota, keys, bytes, .. } = status;
            for (unit, max, used, growth) in [
                ("bytes", quota.bytes_max, *bytes, peak.bytes),
                ("keys", quota.keys_max, *keys, peak.keys),
            ] {
                let needed = used + growth.unsigned_abs();
                if let Some(max) = max.filter(|max| growth > 0 && needed > *max) {
                    let scope = &quota.scope;
                    let message =
                        format!("{scope} would hold {needed} {unit}, but its quota is {max}");
                    let hint =
                        format!("raise the quota with `holdfast quota set`; {OVERRIDE_HINT}");
                    return Err(Failure::failed(message).hint(hint));
                }
            }
        }
        Ok(())
    }

    fn check_nodes(&self, figures: &NodeFigures, is_emptied: bool) -> Result<(), Failure> {
        let [keys, bytes] = [self.total.peak.keys, self.total.peak.bytes].map(i64::unsigned_abs);
        let memory_uses = &["memory_keys_bytes", "memory_sessions_bytes"][..];
        for (resource, setting, needed, limit, uses, full) in [
            (
                "disk space",
                "--space-max",
                bytes,
                "space_bytes_max",
                &["data_bytes"][..],
                "out_of_space",
            ),
            (
                "memory",
                "--memory-max",
                keys * KEY_MEMORY_BYTES,
                "state_bytes_max",
                memory_uses,
                "out_of_memory",
            ),
        ] {
            let free = figures.least_free(limit, if is_emptied { &[] } else { uses });
            let message = if let Some(free) = free.filter(|free| needed > *free) {
                let [needed, free] = [needed, free].map(format_bytes);
                format!("the data needs about {needed} of {resource}, but a node has {free} left")
            } else if figures.any(full) && !is_emptied && (needed > 0 || self.has_replacement) {
                format!("a node is out of {resource}")
            } else {
                continue;
            };
            let hint = format!("free some {resource}, or raise {setting}; {OVERRIDE_HINT}");
            return Err(Failure::failed(message).hint(hint));
        }
        Ok(())
    }

    fn grow(&mut self, name: &[u8], change: Amount) {
        self.total.add(change);
        for (status, growth) in self.quotas.iter_mut().flatten() {
            if name.starts_with(status.quota.scope.name()) {
                growth.add(change);
            }
        }
    }
}

impl Growth {
    fn add(&mut self, change: Amount) {
        self.current = self.current + change;
        self.peak = self.peak.max(self.current);
    }
}

/// Fails unless the user may write the keys and logs in `range`. Changes nothing.
pub(crate) async fn require_write(client: &Client, range: KeyRange) -> Result<(), Failure> {
    // The cluster checks the permissions of both branches, but runs only the empty one.
    let (conditions, then, otherwise) = (Vec::new(), Vec::new(), vec![Operation::Delete(range)]);
    let checked = client.transaction([Operation::If { conditions, then, otherwise }]).await;
    checked.map(drop).map_err(|error| nothing_restored(error.into()))
}

/// Adds to the failure of a check that the cluster is unchanged.
pub(crate) fn nothing_restored(failure: Failure) -> Failure {
    Failure { message: format!("{}; nothing was restored", failure.message), ..failure }
}

pub(crate) fn amount(keys: usize, bytes: usize) -> Amount {
    let [keys, bytes] = [keys, bytes].map(|it| i64::try_from(it).expect("the data fits a disk"));
    Amount { keys, bytes }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn preflight() -> Preflight {
        Preflight {
            args: PreflightArgs {
                skip_capacity_check: false,
                accept_incomplete: false,
                without_retention: false,
            },
            value_bytes_max: 1 << 20,
            quotas: Some(Vec::new()),
            total: Growth::default(),
            oversized: None,
            needs_level: None,
            growing_log: None,
            has_replacement: false,
        }
    }

    /// Returns the problem on two nodes, of which only the second reports `figures`.
    fn problem(preflight: &Preflight, figures: &[(&str, u64)], is_emptied: bool) -> String {
        let node = figures.iter().map(|(name, value)| ((*name).to_owned(), *value)).collect();
        let decided = preflight.decide(&NodeFigures(vec![[].into(), node]), is_emptied);
        decided.err().map_or_default(|failure| failure.message)
    }

    /// Regression: a restore began although a node reported that it had no room for the data.
    #[test]
    fn data_must_fit_the_memory_and_disk_space_of_every_node() {
        let mut preflight = preflight();
        preflight.grow(b"a", amount(10, 1_000));
        for (limit, used, resource) in [
            ("space_bytes_max", "data_bytes", "disk space"),
            ("state_bytes_max", "memory_keys_bytes", "memory"),
        ] {
            let full = [(limit, 1_500), (used, 501)];
            assert_eq!(problem(&preflight, &[(limit, 1_500), (used, 500)], false), "");
            assert!(problem(&preflight, &full, false).contains(resource));
            assert_eq!(problem(&preflight, &full, true), "");
        }
        assert_eq!(
            problem(&preflight, &[("out_of_space", 1)], false),
            "a node is out of disk space"
        );
        preflight.args.skip_capacity_check = true;
        assert_eq!(problem(&preflight, &[("out_of_space", 1)], false), "");
    }

    /// Regression: a cluster discarded the restored messages that exceeded the age limit.
    #[test]
    fn age_limit_needs_a_cluster_that_counts_it_from_the_restore() {
        let retention = LogRetention { age_ms: 1_000, bytes: 0 };
        let (mut preflight, log) = (preflight(), LogNeeds { retention, ..LogNeeds::default() });
        preflight.add_log(&"audit".into(), &log, None);
        assert!(problem(&preflight, &[("feature_level", 12)], false).contains("`audit`"));
        assert_eq!(problem(&preflight, &[("feature_level", 13)], false), "");
    }
}

//! The conditions under which a node refuses writes, cannot vote or has a wrong time, each with its
//! cause and remedy.
//!
//! Errors, log lines, metrics and the [cluster report](crate::cluster_report) all use these texts.

/// A condition of one node. The discriminants are bit positions in [`Conditions`], which peers and
/// clients receive, so they must not change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Condition {
    /// This node leads, and rejects writes that add data.
    GrowthRefused = 0,
    /// The disk is full, or the node has reached `--space-max`.
    OutOfSpace = 1,
    /// The file system has no free inodes.
    OutOfInodes = 2,
    /// The log files have used up their file descriptors.
    OutOfDescriptors = 3,
    /// The disk is full, and overwriting a log file needs new blocks.
    SharedBlocks = 4,
    /// The keys have reached their memory limit.
    OutOfMemory = 5,
    /// Files of the data directory have disappeared.
    FilesMissing = 6,
    /// etcd's `NOSPACE` alarm is active.
    NoSpaceAlarm = 7,
    /// etcd's `CORRUPT` alarm is active.
    CorruptAlarm = 8,
    /// This node has recently rejected a write because of a quota.
    QuotaExceeded = 9,
    /// This node may have lost acknowledged data, and does not vote until it has caught up.
    Recovering = 10,
    /// This node's wall clock is far from those of a majority of the voters.
    ClockSkew = 11,
    /// This node leads, and the cluster time is far ahead of the clocks of a majority.
    ClusterTimeAhead = 12,
    /// This node is the only voter, and has not followed a jump of its clock.
    ClusterTimeBehind = 13,
}

/// The name, the cause and the remedy of a condition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Description {
    /// The name in metrics and JSON.
    pub name: &'static str,
    /// What is wrong.
    pub cause: &'static str,
    /// What the operator can do.
    pub remedy: &'static str,
}

impl Condition {
    /// All conditions, indexed by discriminant.
    pub const ALL: [Condition; 14] = [
        Condition::GrowthRefused,
        Condition::OutOfSpace,
        Condition::OutOfInodes,
        Condition::OutOfDescriptors,
        Condition::SharedBlocks,
        Condition::OutOfMemory,
        Condition::FilesMissing,
        Condition::NoSpaceAlarm,
        Condition::CorruptAlarm,
        Condition::QuotaExceeded,
        Condition::Recovering,
        Condition::ClockSkew,
        Condition::ClusterTimeAhead,
        Condition::ClusterTimeBehind,
    ];

    /// Describes the condition to an operator.
    pub fn describe(self) -> Description {
        let (name, cause, remedy) = match self {
            Condition::GrowthRefused => (
                "growth_refused",
                "the cluster refuses writes that add data, because nodes lack the disk space or \
                 the memory for them",
                "relieve the nodes that the other warnings name; reads, deletes, locks and \
                 overwrites that are no larger still work",
            ),
            Condition::OutOfSpace => (
                "out_of_space",
                "the disk is full",
                "free space, trim logs or delete keys, or raise --space-max if it is set",
            ),
            Condition::OutOfInodes => (
                "out_of_inodes",
                "the disk has no free inodes (`df -i`)",
                "delete other files on that disk, or keys",
            ),
            Condition::OutOfDescriptors => (
                "out_of_descriptors",
                "the log files have reached the limit on open files",
                "raise the limit (`ulimit -n`, or LimitNOFILE= in systemd), lower \
                 --connections-max, trim logs or delete keys",
            ),
            Condition::SharedBlocks => (
                "shared_blocks",
                "the disk is full, and the log may share blocks with a copy or a snapshot",
                "delete any such copy or snapshot, or free other space",
            ),
            Condition::OutOfMemory => (
                "out_of_memory",
                "the memory for keys, sessions and locks is full",
                "trim logs, delete keys, or raise --memory-max or the memory limit",
            ),
            Condition::FilesMissing => (
                "files_missing",
                "data files were deleted, moved or replaced, so no write is acknowledged",
                "read the node's log before you stop it",
            ),
            Condition::NoSpaceAlarm => (
                "nospace_alarm",
                "the NOSPACE alarm is active, so the etcd API refuses writes that store data",
                "delete keys and compact, or raise --etcd-quota-bytes, and then run `etcdctl \
                 alarm disarm`",
            ),
            Condition::CorruptAlarm => (
                "corrupt_alarm",
                "the CORRUPT alarm is active, so the etcd API refuses writes",
                "check the member that `etcdctl alarm list` names, and then run `etcdctl alarm \
                 disarm`",
            ),
            Condition::QuotaExceeded => (
                "quota_exceeded",
                "a quota has refused writes in the last minute",
                "find it with `holdfast quota list`, and delete data or raise its limit",
            ),
            Condition::Recovering => (
                "recovering",
                "the data is still being recovered from the leader, so the node cannot vote",
                "keep the other voters running until it has caught up",
            ),
            Condition::ClockSkew => (
                "clock_skew",
                "the clock does not agree with a majority of the voters to within 10 s",
                "synchronize the clocks with NTP",
            ),
            Condition::ClusterTimeAhead => (
                "cluster_time_ahead",
                "the cluster time is more than 10 s ahead of the voters' clocks, so new timestamps \
                 are too",
                "correct the clocks if they are behind; the cluster time never goes back, and TTLs \
                 keep their length",
            ),
            Condition::ClusterTimeBehind => (
                "cluster_time_behind",
                "the cluster time is more than 10 s behind the only voter's clock, because it \
                 follows no jump of that clock",
                "if the clock is wrong, correct it before the node restarts; if it is right, \
                 restart the node, which expires everything that is due by that clock",
            ),
        };
        Description { name, cause, remedy }
    }

    /// Whether the condition concerns the cluster, whichever node reports it.
    pub fn is_cluster_wide(self) -> bool {
        use Condition::{
            ClusterTimeAhead, ClusterTimeBehind, CorruptAlarm, GrowthRefused, NoSpaceAlarm,
            QuotaExceeded,
        };
        matches!(self, GrowthRefused | NoSpaceAlarm | CorruptAlarm | QuotaExceeded)
            || matches!(self, ClusterTimeAhead | ClusterTimeBehind)
    }

    /// Whether the condition is part of the replicated state, so that only the newest state counts.
    pub fn is_replicated(self) -> bool {
        matches!(self, Condition::NoSpaceAlarm | Condition::CorruptAlarm)
    }

    /// Whether the condition sets the statistic `writes_refused`. Full memory and quotas do not:
    /// the leader reports the former as `growth_refused`, and the latter affect only the keys that
    /// they cover.
    pub fn refuses_writes(self) -> bool {
        use Condition::{
            ClockSkew, ClusterTimeAhead, ClusterTimeBehind, OutOfMemory, QuotaExceeded, Recovering,
        };
        !matches!(
            self,
            OutOfMemory
                | QuotaExceeded
                | Recovering
                | ClockSkew
                | ClusterTimeAhead
                | ClusterTimeBehind
        )
    }
}

/// A set of conditions, with one bit for each. The bits of later releases are ignored.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Conditions(pub u64);

impl Conditions {
    /// Whether the set has `condition`.
    pub fn contains(self, condition: Condition) -> bool {
        self.0 >> (condition as u8) & 1 == 1
    }

    /// Returns the set without the [replicated](Condition::is_replicated) conditions.
    #[must_use]
    pub fn local(self) -> Conditions {
        let replicated = Condition::ALL.into_iter().filter(|it| it.is_replicated());
        Conditions(self.0 & !replicated.collect::<Conditions>().0)
    }

    /// Whether any of the conditions [refuses writes](Condition::refuses_writes).
    pub fn refuse_writes(self) -> bool {
        Condition::ALL.into_iter().any(|it| self.contains(it) && it.refuses_writes())
    }
}

impl FromIterator<Condition> for Conditions {
    fn from_iter<I: IntoIterator<Item = Condition>>(conditions: I) -> Conditions {
        Conditions(conditions.into_iter().fold(0, |bits, it| bits | 1 << (it as u8)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conditions_keep_their_bits_and_names() {
        let names = "growth_refused out_of_space out_of_inodes out_of_descriptors shared_blocks \
            out_of_memory files_missing nospace_alarm corrupt_alarm quota_exceeded recovering \
            clock_skew cluster_time_ahead cluster_time_behind";
        assert!(names.split(' ').eq(Condition::ALL.map(|it| it.describe().name)));
        assert!(Condition::ALL.map(|it| it as u8).into_iter().eq(0..14));
        let set = Conditions::from_iter([Condition::OutOfSpace, Condition::Recovering]);
        assert_eq!(set, Conditions(0b100_0000_0010));
        assert!(set.refuse_writes() && !Conditions(0b1111 << 10 | 1 << 63).refuse_writes());
    }
}

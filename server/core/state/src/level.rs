//! Feature levels: the versions of the replicated formats and semantics that a cluster may use.

/// The initial feature level (format version). At this level, entries and snapshots have the format
/// of the first release.
pub const FIRST_LEVEL: u16 = 0;

/// The feature level (format version) that enables revision history and the detection of reused
/// sequence numbers. It also allows transactions, key expiry, users, change feed consumers, and all
/// lock operations beyond plain exclusive locks.
pub const HISTORY_LEVEL: u16 = 1;

/// From this feature level on, a command is applied only if its [`Credential`](crate::Credential)
/// is still valid.
pub const CREDENTIAL_LEVEL: u16 = 2;

/// The feature level that the etcd API requires. It allows leases and the other commands of that
/// API, and snapshots have version 4 from this level on.
pub const LEASE_LEVEL: u16 = 3;

/// The feature level that allows [`ExpireBatch`](crate::Command::ExpireBatch), which deletes a
/// bounded number of expired keys.
pub const EXPIRY_BATCH_LEVEL: u16 = 4;

/// The feature level that the ZooKeeper API requires. It allows [`Tree`](crate::Command::Tree).
pub const TREE_LEVEL: u16 = 5;

/// The feature level that allows metadata records of the kind
/// [`Priority`](crate::MetadataKind::Priority).
pub const PRIORITY_LEVEL: u16 = 6;

/// The feature level that allows the formats for large and shared clusters, such as quotas.
pub const SCALE_LEVEL: u16 = 7;

/// The feature level that allows [`Operation::Append`](crate::Operation::Append).
pub const APPEND_LEVEL: u16 = 8;

/// The feature level that stores the history in [runs](crate::Run). It allows
/// [`CompactPart`](crate::Command::CompactPart), and snapshots have version 6 from this level on.
pub const FEED_LEVEL: u16 = 9;

/// From this feature level on, a node may return log files to the file system, and the cluster
/// stores its history retention.
pub const CAPACITY_LEVEL: u16 = 10;

/// From this feature level on, snapshots have version 7. An earlier release then rejects a
/// checkpoint for its version, and does not mistake a retention record for corruption.
pub const RETENTION_SNAPSHOT_LEVEL: u16 = 11;

/// The feature level that allows [`Operation::Log`](crate::Operation::Log). From this level on, a
/// sequential put never lands before a record of its prefix.
pub const LOG_LEVEL: u16 = 12;

/// The feature level that every peer must support, and that a cluster reaches before it accepts a
/// command. The lower levels occur only in stored data, and before a new cluster's first raise.
pub const LEVEL_MIN: u16 = LOG_LEVEL;

/// The feature level of release 0.2.0. All formats and rules that this release adds share it.
pub const RELEASE_0_2_LEVEL: u16 = 13;

/// The highest feature level that this release supports.
pub const SUPPORTED_LEVEL: u16 = RELEASE_0_2_LEVEL;

//! The timing that the imports from etcd and ZooKeeper share.

use std::time::Duration;

/// The time limit for one reply of the source. It allows for a large page from a busy server.
pub(crate) const REPLY_TIMEOUT: Duration = Duration::from_secs(20);
/// The pause between two copies of the source's latest changes.
pub(crate) const FOLLOW_INTERVAL: Duration = Duration::from_millis(200);
/// The switchover waits until no client has written to the source for this long.
pub(crate) const QUIET_PERIOD: Duration = Duration::from_secs(3);

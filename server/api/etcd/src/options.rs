//! The settings of the etcd port that affect how it answers requests.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;

/// How far a gRPC message may exceed [`Options::request_bytes_max`], as in etcd. A write within
/// this margin gets `request is too large`; a larger message gets gRPC's own error.
const MESSAGE_MARGIN_BYTES: usize = 512 << 10;

/// Renders the page at `/metrics`, in the Prometheus text format.
pub type MetricsPage = Arc<dyn Fn() -> BoxFuture<'static, String> + Send + Sync>;

/// The settings of the etcd port. The default limits on requests are etcd's.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Options {
    /// The URLs at which etcd clients reach this node.
    pub advertise: Vec<String>,
    /// Whether the Snapshot call omits logs and znodes instead of failing.
    pub partial_snapshots: bool,
    /// Whether the Snapshot call sends plaintext although the node encrypts its data.
    pub plaintext_snapshots: bool,
    /// The data size above which a write raises a `NOSPACE` alarm, in bytes; 0 for no quota.
    pub quota_bytes: u64,
    /// How long a majority of the voters must have been connected before a membership change.
    pub reconfig_stable: Duration,
    /// The maximum encoded size of a write request, in bytes.
    pub request_bytes_max: usize,
    /// The maximum number of comparisons, and of operations per branch, in a transaction.
    pub txn_ops_max: usize,
    /// The maximum number of concurrent calls on one HTTP/2 connection.
    pub streams_max: u32,
    /// How long a login token stays valid without being used.
    pub token_ttl: Duration,
    /// The interval between progress notifications to an idle watch that has requested
    /// notifications. Must not be zero.
    pub watch_progress_interval: Duration,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            advertise: Vec::new(),
            partial_snapshots: false,
            plaintext_snapshots: false,
            quota_bytes: 0,
            reconfig_stable: Duration::from_secs(5),
            request_bytes_max: 1536 << 10,
            txn_ops_max: 128,
            streams_max: 16_384,
            token_ttl: Duration::from_mins(5),
            watch_progress_interval: Duration::from_secs(5),
        }
    }
}

impl Options {
    /// The maximum size of any request message, in bytes.
    pub(crate) fn message_bytes_max(&self) -> usize {
        self.request_bytes_max + MESSAGE_MARGIN_BYTES
    }
}

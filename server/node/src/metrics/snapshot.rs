//! Everything that metrics are made of, at one moment.

use std::path::PathBuf;
use std::sync::Arc;

use replica::Report;
use rustix::fs::statvfs;
use service::counters::ClientCounters;
use service::native::Budget;
use support::certificates::FirstEnd;
use support::process::Process;

/// What stays the same while a process runs.
#[derive(Clone, Debug)]
pub(crate) struct Node {
    pub(crate) counters: Arc<ClientCounters>,
    pub(crate) budget: Arc<Budget>,
    /// How many clients may be connected at once.
    pub(crate) connections_max: usize,
    /// The data directory.
    pub(crate) data: PathBuf,
    /// What it may have, in bytes; 0 is what the file system has.
    pub(crate) space_bytes_max: u64,
    /// When the process began, in milliseconds since 1970.
    pub(crate) started_ms: u64,
    /// When the first of its certificates ends.
    pub(crate) certificate_end: FirstEnd,
}

/// See the module's head.
#[derive(Debug)]
pub(crate) struct Snapshot {
    pub(crate) node: Node,
    /// Of the replica; none while it opens its log or founds its cluster.
    pub(crate) report: Option<Box<Report>>,
    /// Whether it can serve.
    pub(crate) is_ready: bool,
    pub(crate) process: Process,
    /// What is left for the data directory, in bytes.
    pub(crate) free_bytes: Option<u64>,
}

impl Snapshot {
    /// Looks around. `report` has just come.
    pub(crate) fn take(node: Node, report: Option<Box<Report>>, is_ready: bool) -> Snapshot {
        let used_bytes = report.as_ref().map_or(0, |report| report.used_bytes);
        let free_bytes = statvfs(&node.data).ok().map(|file_system| {
            let free_bytes = file_system.f_bavail.saturating_mul(file_system.f_frsize);
            match node.space_bytes_max {
                0 => free_bytes,
                bytes_max => free_bytes.min(bytes_max.saturating_sub(used_bytes)),
            }
        });
        Snapshot { node, report, is_ready, process: Process::look(), free_bytes }
    }
}

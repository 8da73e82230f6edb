//! What the Kafka front end learns about logs from this node's state, which may lag.

use std::sync::Arc;

use bytes::Bytes;
use protocol::LogRetention;
use state::{ExtentInfo, LogCompaction, LogHold, RELEASE_0_2_LEVEL, TOPIC_RECORDS};

use super::Service;
use crate::api::topics::Bounds;

/// Changes with every append to a log, and when the log is replaced.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogVersion {
    /// Distinguishes the log from earlier ones with its name.
    pub id: u64,
    /// The position of the last message, or 0.
    pub last: u64,
}

/// What decides whether a log is compacted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CompactionSurvey {
    /// The log's ID and its retained offsets.
    pub bounds: Bounds,
    /// The log's limits.
    pub retention: LogRetention,
    /// The stored progress.
    pub progress: LogCompaction,
    /// The first retained extent.
    pub first: ExtentInfo,
    /// The extent in which the clean offsets end, unless all are clean.
    pub first_dirty: Option<ExtentInfo>,
    /// For each revision of the request, the last extent that has nothing later.
    pub last: [Option<ExtentInfo>; 2],
}

/// One node's view of the logs that make up topics. It checks no permissions.
#[derive(Clone, Copy)]
pub struct Topics<'a> {
    service: &'a Service,
}

impl<'a> Topics<'a> {
    /// The number of lookups in one call of [`Topics::names_from`].
    const NAMES_MAX: usize = 1_024;

    /// Creates the view of the node that runs `service`.
    pub fn of(service: &'a Arc<Service>) -> Topics<'a> {
        Topics { service }
    }

    /// Returns whether the cluster's feature level allows record batches.
    pub fn are_available(self) -> bool {
        self.service.replica.read_state().level() >= RELEASE_0_2_LEVEL
    }

    /// Returns the cluster time, in milliseconds since the Unix epoch.
    pub fn now_ms(self) -> u64 {
        self.service.cluster_time_ms()
    }

    /// Returns the version of a log, if it exists.
    pub fn version(self, log: &[u8]) -> Option<LogVersion> {
        let state = self.service.replica.read_state();
        state.log(log).map(|log| LogVersion { id: log.id(), last: log.last() })
    }

    /// Returns the offset of a log's first retained message, if the log exists.
    pub fn start_offset(self, log: &[u8]) -> Option<u64> {
        self.service.replica.read_state().log(log).map(|log| log.offset_of(0))
    }

    /// Returns the revision that this node has applied.
    pub fn revision(self) -> u64 {
        self.service.replica.read_state().revision()
    }

    /// Returns what backups still need of the logs, if this node is the leader.
    pub fn hold(self) -> Option<LogHold> {
        *self.service.replica.signals.log_hold.lock()
    }

    /// Describes a log that has an extent to compact. Its [last](CompactionSurvey::last) extents have
    /// no batch after `time_ms`.
    pub fn survey(self, log: &[u8], revisions: [u64; 2], time_ms: u64) -> Option<CompactionSurvey> {
        let state = self.service.replica.read_state();
        let log = state.log(log)?;
        let (progress, start) = (log.compaction()?, log.offset_of(0));
        Some(CompactionSurvey {
            bounds: Bounds { id: log.id(), start, end: log.end_offset() },
            retention: log.retention(),
            progress,
            first: log.extent_at(start)?,
            first_dirty: log.extent_at(progress.clean_offset.max(start)),
            last: revisions.map(|revision| log.last_extent_upto(revision, time_ms)),
        })
    }

    /// Describes the first retained extent that ends after `offset`, in the log with this ID.
    pub fn extent_at(self, log: &[u8], id: u64, offset: u64) -> Option<ExtentInfo> {
        self.service.replica.read_state().log(log).filter(|it| it.id() == id)?.extent_at(offset)
    }

    /// Lists some of the logs from the name `first` on that may be topics: those without a slash,
    /// and the [records of topics](TOPIC_RECORDS). Also returns where the list continues.
    pub fn names_from(self, first: &[u8]) -> (Vec<Bytes>, Option<Vec<u8>>) {
        let state = self.service.replica.read_state();
        let (mut names, mut next) = (Vec::new(), first.to_vec());
        for _ in 0..Topics::NAMES_MAX {
            let Some(log) = state.logs(&next, None).next() else { return (names, None) };
            let name = log.name();
            let slash = name.iter().position(|byte| *byte == b'/');
            if let Some(slash) = slash.filter(|_| !name.starts_with(TOPIC_RECORDS.as_bytes())) {
                next = [&name[..slash], &[b'/' + 1]].concat();
            } else {
                // No name has a control character, so none lies between these two.
                next = [name, b" "].concat();
                names.push(Bytes::copy_from_slice(name));
            }
        }
        (names, Some(next))
    }
}

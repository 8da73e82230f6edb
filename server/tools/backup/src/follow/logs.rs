//! The feed of the batches that a cluster stores outside its keys.
//!
//! The cluster sorts the batches of a *window* of revisions by log, so the feed collects a whole
//! window before the recorder writes it. A window that outgrows its limit loses its last revisions,
//! which the next window reads again.
//!
//! Invariant: each batch of a completed window is delivered, excluded, or covered by a gap.

use std::collections::BTreeMap;

use bytes::Bytes;
use ctl::outcome::Failure;
use protocol::{BatchPage, ChangePosition, KeyRange, LogBatches, LogChanges, LogPlace};
use state::{LOG_KEYS, LogRecord, RESERVED_KEYS};

use super::cluster::Cluster;
use crate::format::changes::LogGap;
use crate::format::{KeyRecord, is_excluded};
use crate::logs::batch_records;

/// The size limit of a window, unless it has only one revision.
const WINDOW_BYTES_MAX: usize = 16 << 20;

/// See the [module documentation](self).
#[derive(Default)]
pub(super) struct LogFeed {
    /// The last revision of the last completed window.
    pub(super) upto: u64,
    /// The cluster time of the last page.
    pub(super) time_ms: u64,
    window: Option<Window>,
    /// The logs that were deleted after `upto` and may have been forgotten, each with the revision
    /// of its delete. They explain the forgotten batches up to the revision `searched`.
    deleted: Vec<(Bytes, u64)>,
    searched: u64,
}

/// The batches and the gaps of the revisions after [`LogFeed::upto`].
#[derive(Default)]
pub(super) struct Window {
    last: u64,
    next: LogPlace,
    bytes: usize,
    pub(super) revisions: BTreeMap<u64, Appended>,
    pub(super) gaps: Vec<LogGap>,
}

/// The batches of one revision.
#[derive(Default)]
pub(super) struct Appended {
    /// A time that is not after the revision's. A restored batch has its original time.
    pub(super) time_ms: u64,
    pub(super) records: Vec<KeyRecord>,
}

impl LogFeed {
    pub(super) fn after(revision: u64) -> LogFeed {
        LogFeed { upto: revision, ..LogFeed::default() }
    }

    /// Returns the next request, unless the feed has reached `revision`.
    pub(super) fn next_read(&self, revision: u64) -> Option<LogChanges> {
        let (revision, from) = match &self.window {
            Some(window) => (window.last, window.next.clone()),
            None => (revision, LogPlace::default()),
        };
        (self.upto < revision).then_some(LogChanges { after: self.upto, revision, from })
    }

    /// If the cluster has forgotten a deleted log with unread batches, finds the logs that this may
    /// be. The cluster no longer knows the name, but its history has the delete of the head.
    pub(super) fn find_forgotten(
        &mut self,
        cluster: &mut impl Cluster,
        page: &BatchPage,
    ) -> Result<(), Failure> {
        if page.forgotten <= self.upto {
            return Ok(());
        }
        let (mut at, mut deleted) =
            (ChangePosition::from(self.searched.max(self.upto)), Vec::new());
        while at.revision < page.revision {
            let changes = cluster.watch(KeyRange::between(LOG_KEYS, RESERVED_KEYS), at)?;
            let removals = changes.events.iter().filter(|event| event.item.is_none());
            deleted.extend(removals.filter_map(|event| {
                Some((Bytes::copy_from_slice(LogRecord::log_of_head(&event.key)?), event.revision))
            }));
            at = changes.upto;
        }
        self.deleted.extend(deleted);
        self.searched = at.revision;
        Ok(())
    }

    /// Records the response to `read`, and returns the window if that completes it. Fails with a
    /// description if a batch is malformed.
    pub(super) fn record(
        &mut self,
        read: &LogChanges,
        page: BatchPage,
        excluded: &[Bytes],
    ) -> Result<Option<Window>, String> {
        let (first, is_wanted) = (self.upto + 1, |log: &[u8]| !is_excluded(excluded, log));
        let mut window = self.window.take().unwrap_or_default();
        (window.last, self.time_ms) = (read.revision, page.time_ms);
        for LogBatches { log, id, missed, batches } in page.logs {
            if !is_wanted(&log) {
                continue;
            }
            if let Some((position, last)) = missed {
                let log = Bytes::copy_from_slice(&log);
                window.gaps.push(LogGap { log, id, position, first, last });
            }
            for batch in batches {
                let appended = window.revisions.entry(batch.revision).or_default();
                appended.time_ms = appended.time_ms.max(batch.batch.time_ms.min(page.time_ms));
                let records = batch_records(&log, id, batch)?;
                window.bytes += size_of_records(&records);
                appended.records.extend(records);
            }
        }
        window.shrink();
        if let Some(next) = page.next {
            let position = if is_wanted(&next.log) { next.position } else { u64::MAX };
            self.window = Some(Window { next: LogPlace { position, ..next }, ..window });
            return Ok(None);
        }
        self.deleted.retain(|(log, revision)| *revision >= first && is_wanted(log));
        window.gaps.extend(self.deleted.iter().map(|(log, last)| LogGap {
            log: log.clone(),
            id: last - 1,
            position: u64::MAX,
            first,
            last: *last,
        }));
        self.upto = window.last;
        Ok(Some(window))
    }

    /// Discards the incomplete window.
    pub(super) fn abandon(&mut self) {
        self.window = None;
    }
}

impl Window {
    fn shrink(&mut self) {
        while self.bytes > WINDOW_BYTES_MAX
            && self.revisions.len() > 1
            && let Some((revision, appended)) = self.revisions.pop_last()
        {
            self.bytes -= size_of_records(&appended.records);
            self.last = revision - 1;
        }
    }
}

fn size_of_records(records: &[KeyRecord]) -> usize {
    size_of_val(records) + records.iter().map(KeyRecord::bytes).sum::<usize>()
}

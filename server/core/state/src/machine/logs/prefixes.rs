//! Looks at all logs under a prefix, for their readers and consumers.

use protocol::{LogStatus, prefix_log_name};

use super::State;
use crate::log_format::{LogKeys, MarkerQueue, horizon_key, parse_queued};
use crate::log_view::{LogView, Loss, PrefixReader};

/// The lag of a prefix's consumers covers this many of the prefix's most recently appended logs.
const LAG_LOGS_MAX: usize = 4_096;
/// Limits the search for those logs among all others.
const LAG_SEARCH_MAX: usize = 65_536;
/// Limits the pairs of a log and a consumer with unread messages in it.
const LAG_COUNTS_MAX: usize = 16_384;

/// A deleted log of which a reader of a prefix has not read all messages.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DeletedLog {
    /// The log with this name.
    Named(Vec<u8>),
    /// A log with the prefix whose marker is gone.
    Unnamed,
    /// A log whose marker has been evicted, and which may not have had the prefix.
    Forgotten,
}

impl State {
    /// Returns a log's status at the time `now_ms`, and the number of other logs that it has read.
    /// The lag of a consumer of a prefix counts the logs under that prefix.
    pub fn log_status(&self, log: &LogView<'_>, now_ms: u64) -> (LogStatus, usize) {
        let mut status = log.status(now_ms);
        let Some(prefix) = log.consumed_prefix().filter(|_| !status.consumers.is_empty()) else {
            return (status, 0);
        };
        let (deleted, revision) = log.prefix_deletes();
        for consumer in status.consumers.iter_mut().filter(|it| it.position <= deleted) {
            let reader = log.prefix_consumer(&consumer.name, consumer.position);
            consumer.has_missed = revision > reader.accepted_revision;
        }
        let lowest = status.consumers.iter().map(|it| it.position).min().unwrap_or(0);
        let (mut visited, mut counts) = (0, 0);
        for stored in self.store.logs.newest_under(prefix, LAG_SEARCH_MAX).take(LAG_LOGS_MAX) {
            visited += 1;
            if stored.last_position() < lowest || counts >= LAG_COUNTS_MAX {
                continue;
            }
            let Some(other) = self.log(stored.name()).filter(|it| it.id() == stored.id()) else {
                continue;
            };
            for consumer in status.consumers.iter_mut().filter(|it| it.position <= other.last()) {
                let (lag, lag_ms) = other.lag(consumer.position, now_ms);
                (consumer.lag, consumer.lag_ms) = (consumer.lag + lag, consumer.lag_ms.max(lag_ms));
                // Only a running reader knows which restores it has seen.
                let reader = log.prefix_consumer(&consumer.name, consumer.position);
                consumer.has_missed |= other.loss(reader) == Some(Loss::Discarded);
                counts += 1;
            }
        }
        (status, visited + counts)
    }

    /// Finds a log under `prefix` that was deleted after `revision`, with messages that `reader` has
    /// not read.
    pub fn deleted_log_under(
        &self,
        prefix: &[u8],
        revision: u64,
        reader: PrefixReader,
    ) -> Option<DeletedLog> {
        let (keys, revision) = (&self.store.keys, revision.max(reader.accepted_revision));
        let first_later = |queue| LogKeys(&[]).queued(queue, revision.saturating_add(1));
        for queue in MarkerQueue::ALL {
            for (key, _) in keys.range(&first_later(queue), Some(&queue.bounds()[1])) {
                let key = key.bytes();
                if let Some(LogKeys(name)) = parse_queued(&key)
                    && name.starts_with(prefix)
                    && self.log_or_marker(name).is_some_and(|log| log.loss(reader).is_some())
                {
                    return Some(DeletedLog::Named(name.to_vec()));
                }
            }
        }
        if reader.is_consumer {
            let (deleted, deleted_revision) = self.log(&prefix_log_name(prefix))?.prefix_deletes();
            let is_missed = deleted >= reader.position && deleted_revision > revision;
            return is_missed.then_some(DeletedLog::Unnamed);
        }
        // A queue evicts its oldest marker, so it has evicted no later one while it has an earlier one.
        let has_only_later = |queue: MarkerQueue| {
            let [start, end] = queue.bounds();
            keys.count(&start, Some(&end)) > 0 && keys.count(&start, Some(&first_later(queue))) == 0
        };
        let may_be_forgotten = self.log_horizon() >= reader.position
            && keys.mod_revision(&horizon_key()) > revision
            && [MarkerQueue::Deleted, MarkerQueue::Missed].into_iter().any(has_only_later);
        may_be_forgotten.then_some(DeletedLog::Forgotten)
    }
}

//! Looks at all logs under a prefix, for their readers and consumers.

use protocol::{ConsumerStatus, LogStatus, prefix_log_name};

use super::State;
use crate::log_format::{LogKeys, MarkerQueue, horizon_key, parse_queued};
use crate::log_view::{LogView, PrefixReader};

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
        let reader_of = |it: &ConsumerStatus| log.prefix_consumer(&it.name, it.position);
        let readers: Vec<_> = status.consumers.iter().map(reader_of).collect();
        for (consumer, reader) in status.consumers.iter_mut().zip(&readers) {
            consumer.has_missed = log.has_missed_delete(*reader);
        }
        let (mut visited, mut counts) = (0, 0);
        for stored in self.store.logs.newest_under(prefix, LAG_SEARCH_MAX).take(LAG_LOGS_MAX) {
            visited += 1;
            if counts >= LAG_COUNTS_MAX {
                break;
            }
            let Some(other) = self.log(stored.name()).filter(|it| it.id() == stored.id()) else {
                continue;
            };
            let last = if other.head.restored_ms > 0 { u64::MAX } else { other.last() };
            let consumers = status.consumers.iter_mut().zip(&readers);
            for (consumer, reader) in consumers.filter(|(it, _)| it.position <= last) {
                let (lag, lag_ms) = other.lag(consumer.position, now_ms);
                (consumer.lag, consumer.lag_ms) = (consumer.lag + lag, consumer.lag_ms.max(lag_ms));
                consumer.has_missed |= other.loss(*reader).is_some();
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
            return self
                .log(&prefix_log_name(prefix))?
                .has_missed_delete(reader)
                .then_some(DeletedLog::Unnamed);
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

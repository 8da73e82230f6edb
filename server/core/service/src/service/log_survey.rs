//! Surveys one node's logs for the metrics, which have room for a limited number of them.
//!
//! A Kafka group counts as a consumer of each log on which it has an offset, under the name of its
//! own log.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use protocol::{ConsumerStatus, CursorKind, GroupPage, KeyRange, LogRetention, LogStatus};
use state::{GROUP_LOGS, LogView, State, group_as_consumer};
use tokio::task::yield_now;

use super::Service;

/// About how many logs and consumers are read under one state lock.
const STEP_COUNT: usize = 256;

/// A selection of the logs, and totals over all of them.
#[derive(Debug, Default)]
pub struct LogSurvey {
    /// The selected logs with consumers, in the order of their names.
    pub consumed: Vec<LogSummary>,
    /// The selected logs without consumers. They get the room that the others leave.
    pub unconsumed: Vec<LogSummary>,
    /// The number of logs with consumers that were not selected.
    pub omitted_consumed: u64,
    /// The number of logs without consumers that were not selected.
    pub omitted_unconsumed: u64,
    /// The sum of [`LogSummary::overtaken_consumers`] over all logs, selected or not.
    pub overtaken_consumers: u64,
    /// The number of consumers of all logs that are close to being overtaken by retention.
    pub lagging_consumers: u64,
    /// The number of groups whose offsets were not all read.
    pub omitted_groups: u64,
    /// The number of logs and consumers in `consumed`.
    consumed_count: usize,
}

/// What the metrics report about one log.
#[derive(Debug)]
pub struct LogSummary {
    /// The log's extent, retention and consumers. A group's position is its offset.
    pub status: LogStatus,
    /// The number of consumers whose unread messages retention or a trim has discarded.
    pub overtaken_consumers: u64,
}

/// The offsets of the groups.
struct Groups {
    /// The groups of each log that the survey has not visited yet.
    by_log: BTreeMap<Bytes, Vec<ConsumerStatus>>,
    unreadable: BTreeSet<Bytes>,
    /// The first group whose offsets were not all listed.
    first_unlisted: Option<Bytes>,
}

impl Service {
    /// Returns whether this node's state has the log of a Kafka group.
    pub fn has_groups(&self) -> bool {
        let KeyRange { start, end } = KeyRange::prefix(GROUP_LOGS);
        self.replica.read_state().logs(&start, end.as_deref()).next().is_some()
    }

    /// Visits all logs, and selects logs until they and their consumers number `count_max`. `groups`
    /// has the offsets of the groups, as far as the caller has listed them.
    pub async fn survey_logs(&self, count_max: usize, groups: GroupPage) -> LogSurvey {
        let mut groups = Groups::of(groups);
        let (mut survey, mut start) = (LogSurvey::default(), Vec::new());
        while let Some(next) = self.survey_step(&start, count_max, &mut groups, &mut survey) {
            start = next;
            yield_now().await;
        }
        survey
    }

    /// Adds some logs from the name `start` on. Returns the next name, if there is one.
    fn survey_step(
        &self,
        start: &[u8],
        count_max: usize,
        groups: &mut Groups,
        survey: &mut LogSurvey,
    ) -> Option<Vec<u8>> {
        let (state, mut count) = (self.replica.read_state(), 0);
        let now_ms = self.cluster_time_ms();
        for view in state.logs(start, None) {
            if count >= STEP_COUNT {
                return Some(view.name().to_vec());
            }
            survey.omitted_groups += u64::from(groups.is_omitted(view.name()));
            let groups = groups.by_log.remove(view.name()).unwrap_or_default();
            count += survey.add(&state, (&view, groups), now_ms, count_max);
        }
        None
    }
}

impl LogSurvey {
    /// Selects or omits a log. Returns the number of logs and consumers that it has read.
    fn add(
        &mut self,
        state: &State,
        (view, mut groups): (&LogView<'_>, Vec<ConsumerStatus>),
        now_ms: u64,
        count_max: usize,
    ) -> usize {
        let is_full = self.consumed_count + self.unconsumed.len() >= count_max;
        if is_full && groups.is_empty() && view.count_cursors(CursorKind::Consumer) == 0 {
            // A cluster can have millions of such logs, so their status is not computed.
            self.omitted_unconsumed += 1;
            return 1;
        }
        let (mut status, other_logs) = state.log_status(view, now_ms);
        // Two series must not have the same labels.
        groups.retain(|group| {
            status.consumers.binary_search_by(|it| it.name.cmp(&group.name)).is_err()
        });
        // Unlike its named consumers, the groups of a log have no limit of their own.
        let has_room = self.consumed_count + groups.len() < count_max;
        status.consumers.extend(groups);
        let log = LogSummary::of(status);
        let count = log.count();
        self.overtaken_consumers += log.overtaken_consumers;
        let lagging = log.status.consumers.iter().filter(|it| is_lagging(&log.status, it));
        self.lagging_consumers += lagging.count() as u64;
        if log.status.consumers.is_empty() {
            self.unconsumed.push(log);
        } else if has_room {
            self.consumed_count += count;
            self.consumed.push(log);
        } else {
            self.omitted_consumed += 1;
        }
        let room = count_max.saturating_sub(self.consumed_count);
        self.omitted_unconsumed += self.unconsumed.len().saturating_sub(room) as u64;
        self.unconsumed.truncate(room);
        count + other_logs
    }
}

impl Groups {
    fn of(page: GroupPage) -> Groups {
        let mut by_log = BTreeMap::<_, Vec<_>>::new();
        for group in &page.offsets {
            by_log.entry(group.log.clone()).or_default().push(group_as_consumer(group));
        }
        let unreadable = page.unreadable.into_iter().collect();
        Groups { by_log, unreadable, first_unlisted: page.next.map(|next| next.group) }
    }

    /// Returns whether `log` stores a group of which offsets are missing.
    fn is_omitted(&self, log: &[u8]) -> bool {
        log.strip_prefix(GROUP_LOGS.as_bytes()).is_some_and(|group| {
            self.unreadable.contains(group)
                || self.first_unlisted.as_deref().is_some_and(|first| first <= group)
        })
    }
}

impl LogSummary {
    fn of(status: LogStatus) -> LogSummary {
        let overtaken = status.consumers.iter().filter(|it| it.has_missed);
        LogSummary { overtaken_consumers: overtaken.count() as u64, status }
    }

    /// Counts the log and its consumers.
    fn count(&self) -> usize {
        1 + self.status.consumers.len()
    }
}

/// Returns whether the unread messages of a consumer have reached 4/5 of a retention limit. Their
/// size is estimated from their number.
fn is_lagging(log: &LogStatus, consumer: &ConsumerStatus) -> bool {
    let LogRetention { age_ms, bytes } = log.retention;
    let unread_bytes =
        u128::from(log.bytes) * u128::from(consumer.lag) / u128::from(log.messages.max(1));
    let is_near = |amount: u128, limit: u64| limit > 0 && amount * 5 >= u128::from(limit) * 4;
    !consumer.has_missed
        && (is_near(consumer.lag_ms.into(), age_ms) || is_near(unread_bytes, bytes))
}

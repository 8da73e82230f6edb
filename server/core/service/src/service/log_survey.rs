//! Surveys one node's logs for the metrics, which have room for a limited number of them.

use protocol::{CursorKind, LogStatus};
use state::{LogView, State};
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
    /// The number of logs and consumers in `consumed`.
    consumed_count: usize,
}

/// What the metrics report about one log.
#[derive(Debug)]
pub struct LogSummary {
    /// The log's extent, retention and consumers.
    pub status: LogStatus,
    /// The number of consumers whose unread messages retention or a trim has discarded.
    pub overtaken_consumers: u64,
}

impl Service {
    /// Visits all logs, and selects logs until they and their consumers number `count_max`.
    pub async fn survey_logs(&self, count_max: usize) -> LogSurvey {
        let (mut survey, mut start) = (LogSurvey::default(), Vec::new());
        while let Some(next) = self.survey_step(&start, count_max, &mut survey) {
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
        survey: &mut LogSurvey,
    ) -> Option<Vec<u8>> {
        let (state, mut count) = (self.replica.read_state(), 0);
        let now_ms = self.cluster_time_ms();
        for view in state.logs(start, None) {
            if count >= STEP_COUNT {
                return Some(view.name().to_vec());
            }
            count += survey.add(&state, &view, now_ms, count_max);
        }
        None
    }
}

impl LogSurvey {
    /// Selects or omits a log. Returns the number of logs and consumers that it has read.
    fn add(&mut self, state: &State, view: &LogView<'_>, now_ms: u64, count_max: usize) -> usize {
        let is_full = self.consumed_count + self.unconsumed.len() >= count_max;
        if is_full && view.count_cursors(CursorKind::Consumer) == 0 {
            // A cluster can have millions of such logs, so their status is not computed.
            self.omitted_unconsumed += 1;
            return 1;
        }
        let (status, other_logs) = state.log_status(view, now_ms);
        let log = LogSummary::of(status);
        let count = log.count();
        self.overtaken_consumers += log.overtaken_consumers;
        if log.status.consumers.is_empty() {
            self.unconsumed.push(log);
        } else if self.consumed_count < count_max {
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

//! The targets that holdfast must meet, and the check of a run's figures against them.

use std::fmt;
use std::time::Duration;

use super::journal::{ApiFigures, Elections};

/// The number of terms that an election or the adaptation of timeouts may take.
pub(super) const TERMS_MAX: u64 = 3;
/// The time for which a cluster must keep its leader once it has adapted.
pub(super) const STABLE_MS: u64 = 60_000;
const HANDOVER_MS_MAX: u64 = 3000;
/// A cluster that pauses for longer has stopped serving.
pub(super) const PAUSE_MS_MAX: u64 = 5000;
/// A contender or a watcher that waits for longer is no longer served.
const WAIT_MS_MAX: u64 = 10_000;

/// The target of a condition. Every API must meet it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Goal {
    Resumes { within_ms: u64 },
    Undisturbed,
    Adapts,
    LocksAndWatchesContinue,
    FailsOver { within_ms: u64 },
    Serves { pause_ms_max: u64 },
}

impl Goal {
    /// The goal for a leader crash while every flush takes `flush`: 1 s and eight flushes.
    pub(super) fn resume_with_slow_flushes(flush: Duration) -> Goal {
        Goal::Resumes {
            within_ms: 1000 + 8 * u64::try_from(flush.as_millis()).expect("a flush takes seconds"),
        }
    }

    /// Describes each figure that misses this goal.
    pub(super) fn misses(self, elections: Elections, apis: &[ApiFigures]) -> Vec<String> {
        let mut misses = Vec::new();
        let terms_max = match self {
            Goal::Resumes { .. } | Goal::Adapts => TERMS_MAX,
            Goal::Undisturbed => 0,
            Goal::LocksAndWatchesContinue | Goal::FailsOver { .. } | Goal::Serves { .. } => {
                u64::MAX
            }
        };
        if elections.terms > terms_max {
            misses.push(format!("terms {}", elections.terms));
        }
        if self == Goal::Adapts && elections.stable_ms < STABLE_MS {
            misses.push(format!("stable_ms {}", elections.stable_ms));
        }
        for figures in apis {
            let exceeded =
                self.limits(figures).into_iter().filter(|(_, value, limit)| value > limit);
            misses.extend(
                exceeded.map(|(name, value, _)| format!("{} API {name} {value}", figures.api)),
            );
        }
        misses
    }

    /// The name, the value and the limit of each figure of an API that this goal restricts.
    fn limits(self, figures: &ApiFigures) -> Vec<(&'static str, u64, u64)> {
        let measured =
            |value: Option<u64>| value.expect("the condition's load measures the figure");
        let pause = |limit| ("pause_ms", figures.pause_ms, limit);
        let resume = |limit| ("resume_ms", measured(figures.resume_ms), limit);
        let lock = |limit| ("lock_pause_ms", measured(figures.lock_pause_ms), limit);
        let watch = |limit| ("watch_pause_ms", measured(figures.watch_pause_ms), limit);
        let lost_sessions = ("lost_sessions", figures.lost_sessions, 0);
        match self {
            Goal::Resumes { within_ms } => vec![resume(within_ms)],
            Goal::Undisturbed => vec![
                ("failed", figures.failed, 0),
                ("disconnects", figures.disconnects, 0),
                lost_sessions,
            ],
            Goal::LocksAndWatchesContinue => vec![lock(HANDOVER_MS_MAX), watch(HANDOVER_MS_MAX)],
            Goal::FailsOver { within_ms } => vec![resume(within_ms), pause(within_ms)],
            Goal::Adapts => vec![pause(PAUSE_MS_MAX)],
            Goal::Serves { pause_ms_max } => {
                vec![pause(pause_ms_max), lock(WAIT_MS_MAX), watch(WAIT_MS_MAX), lost_sessions]
            }
        }
    }
}

impl fmt::Display for Goal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Goal::Resumes { within_ms } => {
                write!(f, "≤ {TERMS_MAX} terms; resumes in ≤ {within_ms} ms")
            }
            Goal::Undisturbed => f.write_str("no election, failed write or disconnect"),
            Goal::Adapts => write!(
                f,
                "≤ {TERMS_MAX} terms, then none for {} s; pause ≤ {PAUSE_MS_MAX} ms",
                STABLE_MS / 1000
            ),
            Goal::LocksAndWatchesContinue => {
                write!(f, "lock and watch pause ≤ {HANDOVER_MS_MAX} ms")
            }
            Goal::FailsOver { within_ms } => write!(f, "resumes in ≤ {within_ms} ms"),
            Goal::Serves { pause_ms_max } => write!(
                f,
                "pause ≤ {pause_ms_max} ms; lock, watch ≤ {WAIT_MS_MAX} ms; no lost session"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_slow_api_misses_the_goal() {
        let api = |name: &str, ms| ApiFigures {
            api: name.to_owned(),
            resume_ms: Some(ms),
            ..ApiFigures::default()
        };
        let goal = Goal::resume_with_slow_flushes(Duration::from_millis(300));
        let misses =
            goal.misses(Elections::default(), &[api("etcd", 3400), api("zookeeper", 3401)]);
        assert_eq!(misses, ["zookeeper API resume_ms 3401"]);
    }

    #[test]
    fn adapting_needs_few_terms_and_a_stable_minute() {
        let misses = |terms, stable_ms| {
            Goal::Adapts.misses(Elections { terms, leader_changes: 0, stable_ms }, &[])
        };
        assert!(misses(3, 60_000).is_empty());
        assert_eq!(misses(4, 59_999), ["terms 4", "stable_ms 59999"]);
    }
}

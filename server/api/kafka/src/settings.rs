//! The settings of a topic.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use protocol::LogRetention;

/// The settings that were given to a topic. All others have their defaults.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Settings(BTreeMap<String, String>);

impl Settings {
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }

    /// Returns the retention of each partition, given the port's default.
    pub(crate) fn retention(&self, default: LogRetention) -> LogRetention {
        // Kafka's -1 means no limit, which is 0 for a log.
        let limit = |name| self.number(name).map(|it| u64::try_from(it).map_or(0, |it| it.max(1)));
        LogRetention {
            age_ms: limit("retention.ms").unwrap_or(default.age_ms),
            bytes: limit("retention.bytes").unwrap_or(default.bytes),
        }
    }

    /// Returns the topic's own limit on the size of a batch.
    pub(crate) fn batch_bytes_max(&self) -> Option<usize> {
        self.number("max.message.bytes").and_then(|bytes| bytes.try_into().ok())
    }

    /// Returns whether the time of the append replaces the producer's timestamps.
    pub(crate) fn uses_append_time(&self) -> bool {
        self.0.get("message.timestamp.type").is_some_and(|it| it == "LogAppendTime")
    }

    /// Returns the timestamps that a producer may set at the time `now_ms`.
    pub(crate) fn timestamps(&self, now_ms: i64) -> RangeInclusive<i64> {
        let before = self.number("message.timestamp.before.max.ms").unwrap_or(i64::MAX);
        let after = self.number("message.timestamp.after.max.ms").unwrap_or(3_600_000);
        now_ms.saturating_sub(before)..=now_ms.saturating_add(after)
    }

    fn number(&self, name: &str) -> Option<i64> {
        self.0.get(name)?.parse().ok()
    }
}

/// Collects the lines of a stored record, which were checked when they were set.
impl<'a> FromIterator<(&'a str, &'a str)> for Settings {
    fn from_iter<I: IntoIterator<Item = (&'a str, &'a str)>>(lines: I) -> Settings {
        Settings(lines.into_iter().map(|(name, value)| (name.into(), value.into())).collect())
    }
}

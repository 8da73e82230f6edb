//! The settings of a topic.
//!
//! Only [`Settings::set`] takes a client's value. It stores a canonical form, so no name or value
//! has a newline, and a topic's record stays small.

mod kind;
mod table;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::str::FromStr;

use kafka_protocol::ResponseError;
use protocol::LogRetention;

pub(crate) use self::kind::{Kind, items};
pub(crate) use self::table::{Definition, Environment};
use crate::failure::Failure;

pub(crate) const RETENTION_MS: &str = "retention.ms";
pub(crate) const RETENTION_BYTES: &str = "retention.bytes";
const CLEANUP_POLICY: &str = "cleanup.policy";
const BATCH_BYTES: &str = "max.message.bytes";

/// The default of `message.timestamp.after.max.ms`.
const AHEAD_MS_MAX: i64 = 3_600_000;

/// The settings that were given to a topic. All others have their defaults.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Settings(BTreeMap<String, String>);

impl Settings {
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }

    /// Returns the value that applies, if the topic has its own.
    pub(crate) fn get(&self, setting: &Definition, environment: &Environment) -> Option<String> {
        self.0.get(setting.name).map(|stored| setting.effective(stored, environment))
    }

    /// Fails with `INVALID_CONFIG` if the value is invalid or not supported.
    pub(crate) fn set(
        &mut self,
        setting: &Definition,
        value: &str,
        environment: &Environment,
    ) -> Result<(), Failure> {
        self.0.insert(setting.name.to_owned(), setting.check(value, environment)?);
        Ok(())
    }

    /// Fails with `INVALID_CONFIG` if the settings contradict each other.
    pub(crate) fn check(&self) -> Result<(), Failure> {
        match (self.number("min.compaction.lag.ms"), self.number("max.compaction.lag.ms")) {
            (Some(min), Some(max)) if min > max => Err(invalid(format!(
                "`min.compaction.lag.ms` of {min} exceeds `max.compaction.lag.ms` of {max}"
            ))),
            _ => Ok(()),
        }
    }

    /// Returns a setting to its default.
    pub(crate) fn reset(&mut self, setting: &Definition) {
        self.0.remove(setting.name);
    }

    /// Replaces each retention limit that differs from `actual`, which a log has. A native call can
    /// change that, and so can a new default of the port.
    pub(crate) fn adopt_retention(&mut self, actual: LogRetention, default: LogRetention) {
        let expected = self.retention(default);
        for (name, actual, expected) in [
            (RETENTION_MS, actual.age_ms, expected.age_ms),
            (RETENTION_BYTES, actual.bytes, expected.bytes),
        ] {
            if actual != expected {
                self.0.insert(name.to_owned(), table::limit_text(actual));
            }
        }
    }

    /// Returns the retention of each partition, given the port's default.
    pub(crate) fn retention(&self, default: LogRetention) -> LogRetention {
        if !self.deletes() {
            return LogRetention::default();
        }
        // Kafka's -1 means no limit, which is 0 for a log.
        let limit = |name| self.number(name).map(|it| u64::try_from(it).map_or(0, |it| it.max(1)));
        LogRetention {
            age_ms: limit(RETENTION_MS).unwrap_or(default.age_ms),
            bytes: limit(RETENTION_BYTES).unwrap_or(default.bytes),
        }
    }

    /// Returns whether the cleanup policy lets retention and `DeleteRecords` discard messages.
    pub(crate) fn deletes(&self) -> bool {
        self.0.get(CLEANUP_POLICY).is_none_or(|it| items(it).any(|policy| policy == "delete"))
    }

    pub(crate) fn compacts(&self) -> bool {
        self.0.get(CLEANUP_POLICY).is_some_and(|it| items(it).any(|policy| policy == "compact"))
    }

    /// Returns the topic's own limit on the size of a batch.
    pub(crate) fn batch_bytes_max(&self) -> Option<usize> {
        self.number(BATCH_BYTES).and_then(|bytes| bytes.try_into().ok())
    }

    /// Returns whether the time of the append replaces the producer's timestamps.
    pub(crate) fn uses_append_time(&self) -> bool {
        self.0.get("message.timestamp.type").is_some_and(|it| it == "LogAppendTime")
    }

    /// Returns the timestamps that a producer may set at the time `now_ms`.
    pub(crate) fn timestamps(&self, now_ms: i64) -> RangeInclusive<i64> {
        let before = self.number("message.timestamp.before.max.ms").unwrap_or(i64::MAX);
        let after = self.number("message.timestamp.after.max.ms").unwrap_or(AHEAD_MS_MAX);
        now_ms.saturating_sub(before)..=now_ms.saturating_add(after)
    }

    /// Returns the value of a setting whose default is fixed, unless the record has an invalid one.
    pub(crate) fn value<T: FromStr>(&self, name: &str) -> Option<T> {
        self.0
            .get(name)
            .map(String::as_str)
            .or_else(|| Definition::fixed_default(name))?
            .parse()
            .ok()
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

/// Returns the error for a setting that is unknown, invalid or not supported.
pub(crate) fn invalid(message: String) -> Failure {
    Failure::new(ResponseError::InvalidConfig, message)
}

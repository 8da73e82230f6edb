//! The topic settings of Kafka 4, with their types, defaults and valid values.

use protocol::LogRetention;

use super::kind::Kind::{self, Boolean, Choice, Int, List, Long, Ratio};
use super::{AHEAD_MS_MAX, BATCH_BYTES, CLEANUP_POLICY, RETENTION_BYTES, RETENTION_MS, items};
use crate::failure::Failure;

const INT_MAX: i32 = i32::MAX;
const NEVER: &str = "9223372036854775807";

/// Kafka's default of `max.decompressed.message.bytes`.
const KAFKA_RECORD_BYTES: i32 = INT_MAX - 8;

const NO_THROTTLE: &str = "replication cannot be throttled for one topic";

/// One setting.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Definition {
    pub(crate) name: &'static str,
    /// The name of the broker's setting that holds the default.
    pub(crate) broker_name: Option<&'static str>,
    pub(crate) kind: Kind,
    rule: Rule,
}

/// The properties of a node and its cluster on which defaults and limits depend.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Environment {
    /// The retention of a partition whose topic sets none.
    pub(crate) retention: LogRetention,
    /// The size of the largest batch that the node stores.
    pub(crate) batch_bytes_max: usize,
    pub(crate) voters: usize,
}

/// The default of a setting, and which of its valid values are accepted.
#[derive(Clone, Copy, Debug)]
enum Rule {
    /// This is the default, and every value is accepted.
    Any(&'static str),
    /// Only the default is accepted. The second text is the reason.
    Only(&'static str, &'static str),
    Policy,
    RetentionMs,
    RetentionBytes,
    AheadMs,
    BatchBytes,
    RecordBytes,
    Quorum,
}

/// Each row has a name, the name of the broker's setting or `""`, a type and a rule.
#[rustfmt::skip]
const TABLE: [(&str, &str, Kind, Rule); 37] = {
    use Rule::{Any, Only};
    [
        // Enforced.
        (RETENTION_MS, "log.retention.ms", Long(-1), Rule::RetentionMs),
        (RETENTION_BYTES, "log.retention.bytes", Long(i64::MIN), Rule::RetentionBytes),
        (BATCH_BYTES, "message.max.bytes", Int(0, INT_MAX), Rule::BatchBytes),
        ("message.timestamp.type", "log.message.timestamp.type",
            Choice(&["CreateTime", "LogAppendTime"]), Any("CreateTime")),
        ("message.timestamp.before.max.ms", "log.message.timestamp.before.max.ms",
            Long(0), Any(NEVER)),
        ("message.timestamp.after.max.ms", "log.message.timestamp.after.max.ms",
            Long(0), Rule::AheadMs),
        (CLEANUP_POLICY, "log.cleanup.policy", List, Rule::Policy),
        ("delete.retention.ms", "log.cleaner.delete.retention.ms", Long(0), Any("86400000")),
        ("max.compaction.lag.ms", "log.cleaner.max.compaction.lag.ms", Long(1), Any(NEVER)),
        ("min.cleanable.dirty.ratio", "log.cleaner.min.cleanable.ratio", Ratio, Any("0.5")),
        ("min.compaction.lag.ms", "log.cleaner.min.compaction.lag.ms", Long(0), Any("0")),

        // A log has no segments, but compaction waits for as long as it would for Kafka's active one.
        ("segment.bytes", "log.segment.bytes", Int(1 << 20, INT_MAX), Any("1073741824")),
        ("segment.ms", "log.roll.ms", Long(1), Any("604800000")),

        // Accepted with the values that describe what a log does anyway.
        ("compression.type", "compression.type",
            Choice(&["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"]),
            Only("producer", "batches are stored as their producer has compressed them")),
        ("errors.deadletterqueue.group.enable", "", Boolean,
            Only("false", "share groups are not supported")),
        ("follower.replication.throttled.replicas", "", List, Only("", NO_THROTTLE)),
        ("leader.replication.throttled.replicas", "", List, Only("", NO_THROTTLE)),
        ("max.decompressed.message.bytes", "max.decompressed.message.bytes",
            Int(1, KAFKA_RECORD_BYTES), Rule::RecordBytes),
        ("min.insync.replicas", "min.insync.replicas", Int(1, INT_MAX), Rule::Quorum),
        ("remote.storage.enable", "", Boolean, Only("false", "tiered storage is not supported")),
        ("unclean.leader.election.enable", "unclean.leader.election.enable", Boolean,
            Only("false", "only a node with all committed messages can become the leader")),

        // Hints about Kafka's files. Every acknowledged batch is synced.
        ("file.delete.delay.ms", "log.segment.delete.delay.ms", Long(0), Any("60000")),
        ("flush.messages", "log.flush.interval.messages", Long(1), Any(NEVER)),
        ("flush.ms", "log.flush.interval.ms", Long(0), Any(NEVER)),
        ("index.interval.bytes", "log.index.interval.bytes", Int(0, INT_MAX), Any("4096")),
        ("preallocate", "log.preallocate", Boolean, Any("false")),
        ("segment.index.bytes", "log.index.size.max.bytes", Int(4, INT_MAX), Any("10485760")),
        ("segment.jitter.ms", "log.roll.jitter.ms", Long(0), Any("0")),

        // In Kafka too, these have no effect without recompression or tiered storage.
        ("compression.gzip.level", "compression.gzip.level", Int(-1, 9), Any("-1")),
        ("compression.lz4.level", "compression.lz4.level", Int(1, 17), Any("9")),
        ("compression.zstd.level", "compression.zstd.level", Int(-131_072, 22), Any("3")),
        ("local.retention.bytes", "log.local.retention.bytes", Long(-2), Any("-2")),
        ("local.retention.ms", "log.local.retention.ms", Long(-2), Any("-2")),
        ("remote.copy.lag.bytes", "log.remote.copy.lag.bytes", Long(-1), Any("-1")),
        ("remote.copy.lag.ms", "log.remote.copy.lag.ms", Long(-1), Any("0")),
        ("remote.log.copy.disable", "", Boolean, Any("false")),
        ("remote.log.delete.on.disable", "", Boolean, Any("false")),
    ]
};

impl Definition {
    pub(crate) fn all() -> impl Iterator<Item = Definition> {
        TABLE.iter().map(|&(name, broker_name, kind, rule)| {
            let broker_name = Some(broker_name).filter(|it| !it.is_empty());
            Definition { name, broker_name, kind, rule }
        })
    }

    /// Fails with `INVALID_CONFIG` if no setting has this name.
    pub(crate) fn of(name: &str) -> Result<Definition, Failure> {
        let found = Definition::all().find(|it| it.name == name);
        found.ok_or_else(|| super::invalid(format!("unknown topic setting `{name}`")))
    }

    /// Returns the value that applies to a topic without this setting.
    pub(crate) fn default(&self, environment: &Environment) -> String {
        match self.rule {
            Rule::Any(value) | Rule::Only(value, _) => value.to_owned(),
            Rule::Policy => "delete".to_owned(),
            Rule::RetentionMs => limit_text(environment.retention.age_ms),
            Rule::RetentionBytes => limit_text(environment.retention.bytes),
            Rule::AheadMs => AHEAD_MS_MAX.to_string(),
            Rule::BatchBytes | Rule::RecordBytes => environment.batch_bytes_max.to_string(),
            Rule::Quorum => environment.quorum().to_string(),
        }
    }

    /// Returns the default of a setting that does not depend on the environment.
    pub(super) fn fixed_default(name: &str) -> Option<&'static str> {
        let (.., rule) = TABLE.iter().find(|(own, ..)| *own == name)?;
        if let Rule::Any(value) = rule { Some(value) } else { None }
    }

    /// Returns the value that applies to a topic with the value `stored`.
    pub(super) fn effective(&self, stored: &str, environment: &Environment) -> String {
        let is_size = matches!(self.rule, Rule::BatchBytes | Rule::RecordBytes);
        let exceeds = |bytes: usize| bytes > environment.batch_bytes_max;
        if is_size && stored.parse().is_ok_and(exceeds) {
            return self.default(environment);
        }
        stored.to_owned()
    }

    /// Checks a client's value, and returns its canonical form, which is short and has one line.
    pub(super) fn check(&self, text: &str, environment: &Environment) -> Result<String, Failure> {
        let refuse = |reason| super::invalid(format!("cannot set `{}`: {reason}", self.name));
        let value = self.kind.parse(text).map_err(refuse)?;
        self.refusal(&value, environment).map_or(Ok(value), |reason| Err(refuse(reason)))
    }

    /// Returns the reason why a valid value is not supported.
    fn refusal(&self, value: &str, environment: &Environment) -> Option<String> {
        let bytes_max = environment.batch_bytes_max;
        let number = value.parse::<usize>().unwrap_or(0);
        match self.rule {
            Rule::Only(only, reason) if value != only => {
                Some(format!("{reason}, so the value must be `{only}`, not `{value}`"))
            }
            Rule::Policy if !items(value).all(|it| ["compact", "delete"].contains(&it)) => {
                Some(format!("the policies are `compact` and `delete`, not `{value}`"))
            }
            Rule::RecordBytes if number != bytes_max && value != KAFKA_RECORD_BYTES.to_string() => {
                Some(format!(
                    "the limit is {bytes_max} bytes for all topics, not {value}; it follows \
                     --value-bytes-max"
                ))
            }
            Rule::Quorum if number > environment.quorum() => Some(format!(
                "a write is acknowledged by a quorum, which is {} of {} voters, not {value}",
                environment.quorum(),
                environment.voters
            )),
            Rule::Any(_)
            | Rule::Only(..)
            | Rule::Policy
            | Rule::RetentionMs
            | Rule::RetentionBytes
            | Rule::AheadMs
            | Rule::BatchBytes
            | Rule::RecordBytes
            | Rule::Quorum => None,
        }
    }
}

impl Environment {
    fn quorum(&self) -> usize {
        self.voters / 2 + 1
    }
}

/// Formats a retention limit of a log. Its 0 means no limit, which is -1 for Kafka.
pub(super) fn limit_text(limit: u64) -> String {
    if limit == 0 { -1 } else { i64::try_from(limit).unwrap_or(i64::MAX) }.to_string()
}

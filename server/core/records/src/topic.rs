//! The record that describes a topic, and the logs of that topic's partitions.
//!
//! The record is text with one `name=value` per line: `version` (1), `id`, `partitions`, and then
//! the topic's settings.

use std::str::Lines;

use bytes::Bytes;

/// The maximum number of partitions of one topic. One write creates or deletes them all.
pub const PARTITIONS_MAX: u32 = 1_024;

/// The part of a topic's record that precedes its settings.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TopicHead {
    /// Distinguishes the topic from earlier ones with its name. It is 0 for a native log.
    pub id: u64,
    /// The number of partitions.
    pub partitions: u32,
}

impl TopicHead {
    /// Describes a native log, which appears as a topic without a record.
    pub const NATIVE_LOG: TopicHead = TopicHead { id: 0, partitions: 1 };

    /// Decodes the head of a record, and returns it with the remaining lines.
    pub fn decode(record: &[u8]) -> Option<(TopicHead, Lines<'_>)> {
        let mut lines = str::from_utf8(record).ok()?.lines();
        let mut number = |expected| match lines.next()?.split_once('=')? {
            (name, value) if name == expected => value.parse::<u64>().ok().filter(|it| *it > 0),
            _ => None,
        };
        number("version").filter(|version| *version == 1)?;
        let id = number("id")?;
        let partitions =
            number("partitions")?.try_into().ok().filter(|it| *it <= PARTITIONS_MAX)?;
        Some((TopicHead { id, partitions }, lines))
    }

    /// Encodes the first lines of a record.
    pub fn encode(self) -> String {
        format!("version=1\nid={}\npartitions={}\n", self.id, self.partitions)
    }

    /// Returns the name of the log that stores a partition of `topic`.
    pub fn log_name(self, topic: &str, partition: u32) -> Bytes {
        if self.id == 0 { topic.to_owned() } else { format!("{topic}/{partition}") }.into()
    }
}

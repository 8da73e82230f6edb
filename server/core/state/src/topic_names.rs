//! The names of the logs that make up a Kafka topic.
//!
//! Partition P of the topic T is the log `T/P`. The topic exists while the log `@topic/T` does, whose
//! last message describes it. No topic has `@` or `/` in its name.

/// The prefix of the logs that describe topics.
pub const TOPIC_RECORDS: &str = "@topic/";

/// Returns the name of the log that describes a topic.
pub fn topic_record_name(topic: &[u8]) -> Vec<u8> {
    [TOPIC_RECORDS.as_bytes(), topic].concat()
}

/// Returns the topic to which a log with this name belongs, if that topic exists.
pub(crate) fn topic_of_partition(log: &[u8]) -> Option<&[u8]> {
    let (topic, partition) = str::from_utf8(log).ok()?.split_once('/')?;
    let is_number = partition.parse().is_ok_and(|number: u32| number.to_string() == partition);
    is_number.then_some(topic.as_bytes())
}

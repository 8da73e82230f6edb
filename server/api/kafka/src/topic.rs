//! A topic, its name, and the [record](TopicHead) that describes it.

use std::fmt::Write;

use bytes::Bytes;
use kafka_protocol::ResponseError;
use protocol::LOG_NAME_BYTES_MAX;
use records::TopicHead;
use service::topics::{Refusal, TOPIC_RECORDS};

use crate::failure::Failure;
use crate::settings::Settings;

/// Kafka allows one more byte, but the log of the topic's record needs a valid name too.
const NAME_BYTES_MAX: usize = LOG_NAME_BYTES_MAX - TOPIC_RECORDS.len();

/// A topic with a record, or a native log that appears as a topic with one partition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Topic {
    pub(crate) name: String,
    /// A random number that distinguishes the topic from earlier ones with its name. A restore
    /// keeps it. It is 0 for a native log.
    pub(crate) id: u64,
    pub(crate) partitions: u32,
    pub(crate) settings: Settings,
}

impl Topic {
    /// Describes the native log `name`.
    pub(crate) fn of_log(name: &str) -> Topic {
        let TopicHead { id, partitions } = TopicHead::NATIVE_LOG;
        Topic { name: name.to_owned(), id, partitions, settings: Settings::default() }
    }

    /// Decodes the record of the topic `name`.
    pub(crate) fn decode(name: &str, record: &[u8]) -> Option<Topic> {
        let (TopicHead { id, partitions }, lines) = TopicHead::decode(record)?;
        let settings = lines.map(|line| line.split_once('=')).collect::<Option<_>>()?;
        Some(Topic { name: name.to_owned(), id, partitions, settings })
    }

    /// Encodes the topic's record.
    pub(crate) fn encode(&self) -> String {
        let mut record = self.head().encode();
        for (name, value) in self.settings.iter() {
            writeln!(record, "{name}={value}").expect("a string has room");
        }
        record
    }

    pub(crate) fn is_native_log(&self) -> bool {
        self.id == 0
    }

    /// Returns the name of a partition's log.
    pub(crate) fn log(&self, partition: i32) -> Result<Bytes, Failure> {
        let partition = u32::try_from(partition).ok().filter(|it| *it < self.partitions);
        Ok(self.log_name(partition.ok_or(Refusal::NoLog)?))
    }

    /// Iterates over the names of the logs from the partition `first` on.
    pub(crate) fn logs_from(&self, first: u32) -> impl Iterator<Item = Bytes> {
        (first..self.partitions).map(|partition| self.log_name(partition))
    }

    fn log_name(&self, partition: u32) -> Bytes {
        self.head().log_name(&self.name, partition)
    }

    fn head(&self) -> TopicHead {
        TopicHead { id: self.id, partitions: self.partitions }
    }
}

/// Fails unless `name` is valid for a topic.
pub(crate) fn check_name(name: &str) -> Result<(), Failure> {
    if (1..=NAME_BYTES_MAX).contains(&name.len())
        && !matches!(name, "." | "..")
        && name.bytes().all(is_name_byte)
    {
        return Ok(());
    }
    let message = format!(
        "invalid topic name: a name has 1 to {NAME_BYTES_MAX} ASCII letters, digits, `.`, `_` or \
         `-`, and is neither `.` nor `..`"
    );
    Err(Failure::new(ResponseError::InvalidTopicException, message))
}

/// Returns whether a topic's name may contain this byte.
pub(crate) fn is_name_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"._-".contains(&byte)
}

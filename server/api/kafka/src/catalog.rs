//! Finds, lists, creates, changes and deletes topics. It checks no permissions.
//!
//! A topic's record is the last message of the log `@topic/NAME`. The catalog caches each decoded
//! record with the version of that log, so a lookup is as current as this node's state.
//!
//! Each change is one write of the record and the partitions, on the condition that the record is
//! still the one that was read.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use kafka_protocol::ResponseError;
use protocol::{
    BATCH_OVERHEAD_BYTES, Error, ErrorCode, KeyRange, LOG_OPERATION_BYTES, LogAction, LogOperation,
    LogRequest, LogResponse, LogRetention, LogStart, LogWrite,
};
use quick_cache::sync::Cache;
use service::cluster::Cluster;
use service::topics::{TOPIC_RECORDS, topic_record_name};
use service::{LogVersion, Service, Topics};
use tokio::task::yield_now;

use crate::failure::Failure;
use crate::options::PARTITIONS_MAX;
use crate::own_logs;
use crate::topic::{Topic, check_name};

const CACHED_TOPICS_MAX: usize = 16_384;

/// The topics that one node knows.
pub(crate) struct Catalog {
    service: Arc<Service>,
    records: Cache<String, (LogVersion, Arc<Topic>)>,
}

/// The result of a conditional write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[must_use]
pub(crate) enum Written {
    Done,
    /// The topic has changed since it was read, and the write had no effect.
    Conflict,
}

impl Catalog {
    pub(crate) fn new(service: Arc<Service>) -> Catalog {
        Catalog { service, records: Cache::new(CACHED_TOPICS_MAX) }
    }

    /// Returns the topic with this name. Fails if the name is invalid.
    pub(crate) async fn find(&self, name: &str) -> Result<Option<Arc<Topic>>, Failure> {
        check_name(name)?;
        let (topics, log) = (Topics::of(&self.service), topic_record_name(name.as_bytes()));
        let Some(version) = topics.version(&log) else {
            return Ok(topics.version(name.as_bytes()).map(|_| Arc::new(Topic::of_log(name))));
        };
        match self.records.get(name) {
            Some((cached, topic)) if cached == version => Ok(Some(topic)),
            _ => self.load(name).await,
        }
    }

    /// Returns the position of a topic's record, or 0. A record that is found afterwards is at
    /// least as new, so this is the condition for its change.
    pub(crate) fn position(&self, name: &str) -> u64 {
        Topics::of(&self.service).version(&record_log(name)).map_or(0, |version| version.last)
    }

    /// Describes a topic whose record is [malformed]. Its partitions are the consecutive logs from
    /// partition 0 on, and it may have none.
    pub(crate) fn salvage(&self, name: &str) -> Topic {
        let topics = Topics::of(&self.service);
        let all = Topic { id: u64::MAX, partitions: PARTITIONS_MAX, ..Topic::of_log(name) };
        let found = all.logs_from(0).take_while(|log| topics.version(log).is_some());
        Topic { partitions: found.fold(0, |count, _| count + 1), ..all }
    }

    /// Returns the retention that the log of a topic's first partition has.
    pub(crate) async fn retention(&self, topic: &Topic) -> Result<LogRetention, Failure> {
        let list = LogRequest::List(KeyRange::key(topic.log(0)?));
        let LogResponse::List { logs, .. } = own_logs::request(&self.service, list).await? else {
            unreachable!("a list answers a request for one")
        };
        Ok(logs.first().map_or_default(|log| log.retention))
    }

    /// Lists the names of all topics.
    pub(crate) async fn names(&self) -> BTreeSet<String> {
        let (mut names, mut next) = (BTreeSet::new(), Some(Vec::new()));
        while let Some(first) = next {
            let logs;
            (logs, next) = Topics::of(&self.service).names_from(&first);
            let texts = logs.iter().filter_map(|log| str::from_utf8(log).ok());
            let topics = texts.map(|log| log.strip_prefix(TOPIC_RECORDS).unwrap_or(log));
            names.extend(topics.filter(|name| check_name(name).is_ok()).map(str::to_owned));
            yield_now().await;
        }
        names
    }

    /// Lists some of the topics that have a record, from the name `first` on. Also returns where the
    /// list continues.
    pub(crate) fn recorded_from(&self, first: &str) -> (Vec<String>, Option<String>) {
        let (logs, next) = Topics::of(&self.service).names_from(&record_log(first));
        let name = |log: &[u8]| Some(str::from_utf8(log).ok()?.strip_prefix(TOPIC_RECORDS)?.into());
        (logs.iter().filter_map(|log| name(log)).collect(), next.and_then(|next| name(&next)))
    }

    /// Creates a topic with a new ID, and gives each of its partitions `retention`.
    ///
    /// Requires: the topic is valid, and this node has caught up since the request arrived.
    pub(crate) async fn create(
        &self,
        mut topic: Topic,
        retention: LogRetention,
    ) -> Result<Arc<Topic>, Failure> {
        let random = getrandom::u64()
            .map_err(|error| Failure::new(ResponseError::UnknownServerError, error.to_string()));
        topic.id = random?.max(1);
        self.check_new(&topic)?;
        let record = [own_logs::append([topic.encode()], Some(0))];
        let write = write_of(&topic, record, 0, Some(LogAction::Retain(retention)));
        match self.write(write).await? {
            Written::Done => Ok(Arc::new(topic)),
            Written::Conflict => Err(exists(&topic.name)),
        }
    }

    /// Replaces the record at `position` with that of `topic`, and applies `action` to the
    /// partitions from `first` on. A native log has no record.
    pub(crate) async fn update(
        &self,
        topic: &Topic,
        position: u64,
        first: u32,
        action: Option<LogAction>,
    ) -> Result<Written, Failure> {
        let record = [
            own_logs::append([topic.encode()], Some(position)),
            LogAction::Trim { before: position + 1 },
        ];
        Ok(self.write(write_of(topic, record, first, action)).await?)
    }

    /// Deletes a topic whose record is at `position`, with its partitions.
    pub(crate) async fn delete(&self, topic: &Topic, position: u64) -> Result<Written, Failure> {
        // Only an append has a condition. The record goes first, because it protects the
        // partitions.
        let record = [own_logs::append([""], Some(position)), LogAction::Delete];
        match self.write(write_of(topic, record, 0, Some(LogAction::Delete))).await {
            // A full cluster refuses the append. It also refuses every concurrent change of the
            // record, so the condition can be checked beforehand.
            Err(error) if error.code == ErrorCode::ResourceExhausted => {
                Cluster::of(&self.service).try_catch_up().await?;
                if self.position(&topic.name) != position {
                    return Ok(Written::Conflict);
                }
                let write = write_of(topic, [LogAction::Delete], 0, Some(LogAction::Delete));
                Ok(self.write(write).await?)
            }
            result => Ok(result?),
        }
    }

    /// Fails if `topic` cannot be created.
    pub(crate) fn check_new(&self, topic: &Topic) -> Result<(), Failure> {
        topic.settings.check()?;
        self.check_size(topic)?;
        self.check_unused(topic, 0)
    }

    /// Fails unless one write can change the record and all partitions of `topic`. Every topic can
    /// therefore be deleted.
    pub(crate) fn check_size(&self, topic: &Topic) -> Result<(), Failure> {
        let Topic { name, partitions, .. } = topic;
        let bytes_max = self.service.limits().value_bytes_max as usize;
        // The limit must not depend on the random ID. The record's two operations and one more are
        // exempt from it.
        let record = Topic { id: u64::MAX, ..topic.clone() }.encode().len() + BATCH_OVERHEAD_BYTES;
        let fitting = bytes_max.checked_sub(record).map_or(0, |it| it / LOG_OPERATION_BYTES + 1);
        let limit = if *partitions > PARTITIONS_MAX {
            PARTITIONS_MAX.to_string()
        } else if *partitions as usize > fitting && !topic.is_native_log() {
            format!("{fitting} with a --value-bytes-max of {bytes_max} bytes")
        } else {
            return Ok(());
        };
        let message =
            format!("topic `{name}` cannot have {partitions} partitions: the limit is {limit}");
        Err(Failure::new(ResponseError::PolicyViolation, message))
    }

    /// Fails if the partitions from `first` on would take over a log, and apply their retention to
    /// it. For partition 0, also fails if the topic exists.
    pub(crate) fn check_unused(&self, topic: &Topic, first: u32) -> Result<(), Failure> {
        let (name, topics) = (&topic.name, Topics::of(&self.service));
        if !topics.are_available() {
            let message = "topics need feature level 13; finish the upgrade of all nodes";
            return Err(Failure::new(ResponseError::NotLeaderOrFollower, message));
        }
        let is_used = |log: &[u8]| topics.version(log).is_some();
        // This comes first, so that a topic that is being created is never mistaken for such logs.
        let obstacle = topic.logs_from(first).find(|log| is_used(log));
        if first == 0 && (is_used(&record_log(name)) || is_used(name.as_bytes())) {
            return Err(exists(name));
        }
        let Some(log) = obstacle else { return Ok(()) };
        let log = String::from_utf8_lossy(&log);
        let message =
            format!("a partition of topic `{name}` needs the name of the existing log `{log}`");
        Err(Failure::new(ResponseError::PolicyViolation, message))
    }

    /// Reads a topic's record linearizably.
    async fn load(&self, name: &str) -> Result<Option<Arc<Topic>>, Failure> {
        let messages = own_logs::read(&self.service, &record_log(name), LogStart::Last(1)).await?;
        if messages.version.id == 0 {
            return Ok(None);
        }
        let topic = messages.values.last().and_then(|(_, record)| Topic::decode(name, record));
        let topic = Arc::new(topic.ok_or_else(|| malformed(name))?);
        self.records.insert(name.to_owned(), (messages.version, Arc::clone(&topic)));
        Ok(Some(topic))
    }

    async fn write(&self, write: LogWrite) -> Result<Written, Error> {
        if write.log_operations.is_empty() {
            return Ok(Written::Done);
        }
        match own_logs::write(&self.service, write).await {
            Ok(_) => Ok(Written::Done),
            Err(error) if error.code == ErrorCode::ConditionFailed => Ok(Written::Conflict),
            Err(error) => Err(error),
        }
    }
}

/// Returns the error with which a lookup fails if a native call has damaged the topic's record.
pub(crate) fn malformed(name: &str) -> Failure {
    let message = format!(
        "the last message of the log `{TOPIC_RECORDS}{name}` is no record of a topic; append a \
         valid record, or delete the topic"
    );
    Failure::new(ResponseError::UnknownServerError, message)
}

/// Returns the write that applies `record` to the log of the topic's record, if it has one, and
/// then `action` to each partition from `first` on.
fn write_of<const N: usize>(
    topic: &Topic,
    record: [LogAction; N],
    first: u32,
    action: Option<LogAction>,
) -> LogWrite {
    let record = record.into_iter().filter(|_| !topic.is_native_log());
    let mut write = LogWrite::new(record_log(&topic.name), record);
    if let Some(action) = action {
        let operation = |log| LogOperation { log, action: action.clone() };
        write.log_operations.extend(topic.logs_from(first).map(operation));
    }
    write
}

/// Returns the name of the log that holds a topic's record.
fn record_log(topic: &str) -> Bytes {
    topic_record_name(topic.as_bytes()).into()
}

fn exists(name: &str) -> Failure {
    Failure::new(ResponseError::TopicAlreadyExists, format!("topic `{name}` already exists"))
}

//! Finds, lists and creates topics. It checks no permissions.
//!
//! A topic's record is the last message of the log `@topic/NAME`. The catalog caches each decoded
//! record with the version of that log, so a lookup is as current as this node's state.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use kafka_protocol::ResponseError;
use protocol::{ErrorCode, LogAction, LogOperation, LogRetention, LogStart, LogWrite};
use quick_cache::sync::Cache;
use service::topics::{TOPIC_RECORDS, topic_record_name};
use service::{LogVersion, Service, Topics};
use tokio::task::yield_now;

use crate::failure::Failure;
use crate::own_logs;
use crate::topic::{Topic, check_name};

const CACHED_TOPICS_MAX: usize = 16_384;

/// The topics that one node knows.
pub(crate) struct Catalog {
    service: Arc<Service>,
    records: Cache<String, (LogVersion, Arc<Topic>)>,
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
            _ => Ok(self.load(name).await?.map(|(_, topic)| topic)),
        }
    }

    /// Reads a topic's record linearizably, with the version of its log.
    pub(crate) async fn load(
        &self,
        name: &str,
    ) -> Result<Option<(LogVersion, Arc<Topic>)>, Failure> {
        let log = record_log(name);
        let messages = own_logs::read(&self.service, &log, LogStart::Last(1)).await?;
        if messages.version.id == 0 {
            return Ok(None);
        }
        let topic = messages.values.last().and_then(|(_, record)| Topic::decode(name, record));
        let topic = topic.ok_or_else(|| {
            let message = format!(
                "the last message of the log `{TOPIC_RECORDS}{name}` is no record of a topic"
            );
            Failure::new(ResponseError::UnknownServerError, message)
        })?;
        let record = (messages.version, Arc::new(topic));
        self.records.insert(name.to_owned(), record.clone());
        Ok(Some(record))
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
        self.check_unused(&topic, 0)?;
        let mut write =
            LogWrite::new(record_log(&topic.name), [own_logs::append([topic.encode()], Some(0))]);
        let create = |log| LogOperation { log, action: LogAction::Retain(retention) };
        write.log_operations.extend(topic.logs_from(0).map(create));
        match own_logs::write(&self.service, write).await {
            Ok(_) => Ok(Arc::new(topic)),
            Err(error) if error.code == ErrorCode::ConditionFailed => Err(exists(&topic.name)),
            Err(error) => Err(error.into()),
        }
    }

    /// Fails if the partitions from `first` on would take over a log, and apply their retention to it.
    /// For partition 0, also fails if the topic exists.
    pub(crate) fn check_unused(&self, topic: &Topic, first: u32) -> Result<(), Failure> {
        let (name, topics) = (&topic.name, Topics::of(&self.service));
        if !topics.are_available() {
            let message = "topics need feature level 13; finish the upgrade of all nodes";
            return Err(Failure::new(ResponseError::NotLeaderOrFollower, message));
        }
        let is_used = |log: &[u8]| topics.version(log).is_some();
        if first == 0 && (is_used(&record_log(name)) || is_used(name.as_bytes())) {
            return Err(exists(name));
        }
        let Some(log) = topic.logs_from(first).find(|log| is_used(log)) else { return Ok(()) };
        let log = String::from_utf8_lossy(&log);
        let message =
            format!("a partition of topic `{name}` needs the name of the existing log `{log}`");
        Err(Failure::new(ResponseError::PolicyViolation, message))
    }
}

/// Returns the name of the log that holds a topic's record.
pub(crate) fn record_log(topic: &str) -> Bytes {
    topic_record_name(topic.as_bytes()).into()
}

fn exists(name: &str) -> Failure {
    Failure::new(ResponseError::TopicAlreadyExists, format!("topic `{name}` already exists"))
}

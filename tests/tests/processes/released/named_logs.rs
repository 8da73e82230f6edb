//! Opens the logs that releases from 0.1.6 (commit ae369e1f) on have written, and checks them
//! against `tests/golden/COMMIT/named-logs/contents.json`.

use std::collections::BTreeMap;

use client::{Client, ErrorCode, KeyRange, Log, LogStart, ProducerOptions};
use kit::cluster::Cluster;
use serde::Deserialize;
use tests::cluster::{Observe, connect, until};

use super::contents::short_digest;
use super::set::{BACKUPS, Set};
use crate::processes::run;

/// A message: its position, its time in milliseconds, and its value's digest.
type Message = (u64, u64, String);

/// The expected contents of one cluster.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Sample {
    logs: BTreeMap<String, Expected>,
    /// The count of the producer `importer` of the log `bulk`.
    importer: u64,
    /// The value of the key that the consumer `billing` has changed in its commits.
    billed: String,
    /// Whether the log `deleted` is gone.
    deleted: bool,
}

/// The expected contents of one log.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Expected {
    messages: Vec<Message>,
    last: u64,
    /// The limits on the age in milliseconds and on the size in bytes.
    retention: (u64, u64),
    consumers: BTreeMap<String, Next>,
}

/// What a consumer receives first.
#[derive(Deserialize, PartialEq, Debug)]
#[serde(rename_all = "lowercase")]
enum Next {
    Missed,
    /// The position of a message, or `None` at the end of the log.
    #[serde(untagged)]
    Message(Option<u64>),
}

#[test]
fn data_directories_of_ae369e1f_keep_logs_consumers_and_producers() {
    let Some(set) = Set::<Sample>::unpack("ae369e1f/named-logs") else { return };
    run(async {
        let (cluster, sample) = set.start_plain().await;
        sample.check(&cluster).await;
    });
}

#[test]
fn encrypted_directory_of_ae369e1f_keeps_logs_consumers_and_producers() {
    let Some(set) = Set::<Sample>::unpack("ae369e1f/named-logs") else { return };
    run(async {
        let (cluster, sample) = set.start_encrypted().await;
        sample.check(&cluster).await;
    });
}

#[test]
fn backup_and_archive_of_ae369e1f_restore_logs_consumers_and_producers() {
    let Some(set) = Set::<Sample>::unpack("ae369e1f/named-logs") else { return };
    run(async {
        for source in BACKUPS {
            let (cluster, sample) = set.restore(source).await;
            sample.check(&cluster).await;
        }
    });
}

impl Sample {
    /// Reads each node's own copy, and then continues the consumers, the producer and the logs.
    async fn check(&self, cluster: &Cluster) {
        for id in cluster.ids() {
            // A client reads logs from the leader.
            let leads =
                async || cluster.run(&["member", "transfer", &id.to_string()]).status.success();
            until("the node leads", leads).await;
            self.check_contents(&connect(&[cluster.endpoint(id)])).await;
        }
        let client = cluster.client();
        for (name, expected) in &self.logs {
            for (consumer, next) in &expected.consumers {
                assert_eq!(next_of(&client.log(name), consumer).await, *next, "{consumer}");
            }
        }
        let importer = ProducerOptions::new().named("importer");
        let importer = client.log("bulk").producer(importer).await.unwrap();
        assert_eq!(importer.resumed_count(), self.importer);
        importer.close().await.unwrap();

        let last = self.logs.values().map(|log| log.last).max().unwrap();
        for name in self.logs.keys() {
            let position = client.log(name).append(["new"]).await.unwrap().start;
            assert!(position > last, "{name} reuses position {position}");
        }
    }

    async fn check_contents(&self, client: &Client) {
        let listed = client.logs(KeyRange::all()).await.unwrap();
        let names: Vec<_> = listed.iter().map(|log| &log.name).collect();
        assert_eq!(names, self.logs.keys().collect::<Vec<_>>());
        for (status, (name, expected)) in listed.iter().zip(&self.logs) {
            let retention = (status.retention.age_ms, status.retention.bytes);
            assert_eq!((status.last, retention), (expected.last, expected.retention), "{name}");
            let consumers: Vec<_> = status.consumers.iter().map(|it| &it.name).collect();
            assert_eq!(consumers, expected.consumers.keys().collect::<Vec<_>>(), "{name}");
            assert!(messages(&client.log(name)).await == expected.messages, "messages of {name}");
        }
        assert_eq!(client.log("deleted").status().await.unwrap().is_none(), self.deleted);
        assert_eq!(client.get("billed").await.unwrap().item.unwrap().value, self.billed);
    }
}

async fn messages(log: &Log) -> Vec<Message> {
    let (mut reader, mut messages) = (log.reader(LogStart::Beginning), Vec::new());
    loop {
        let page = reader.try_next().await.unwrap();
        if page.is_empty() {
            return messages;
        }
        messages.extend(page.iter().map(|it| (it.position, it.time_ms, short_digest(&it.value))));
    }
}

async fn next_of(log: &Log, consumer: &str) -> Next {
    match log.consumer(consumer).await.unwrap().try_next().await {
        Err(error) if error.code() == ErrorCode::MessagesMissed => Next::Missed,
        page => Next::Message(page.unwrap().first().map(|message| message.position)),
    }
}

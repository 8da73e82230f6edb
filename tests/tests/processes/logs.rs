//! Logs under crashes, snapshots and a full memory, tested through the client API.

use std::ops::Range;
use std::time::Duration;

use client::{
    Client, Commit, Consumer, Error, ErrorCode, Lifetime, Log, LogRetention, LogStart, Message,
    Operation, OperationResult, Producer, ProducerOptions,
};
use kit::cluster::Cluster;
use tests::cluster::{Observe, WAIT_TIMEOUT, until};
use tokio::task::JoinHandle;

use super::snapshots::SMALL;
use super::{STABLE, nodes, run, three_nodes};

/// Returns the message `index` of a stream. One in 500 is large, which closes an extent of small
/// batches, so that the nodes pack them.
fn message(index: u64) -> Vec<u8> {
    let mut value = format!("{index} ").into_bytes();
    value.resize(if index % 500 == 499 { 33 << 10 } else { 40 }, b'.');
    value
}

/// Asserts that `messages` are exactly those with `indexes`, at rising positions.
#[track_caller]
fn assert_messages(messages: &[Message], indexes: Range<u64>) {
    for (found, index) in messages.iter().zip(indexes.clone()) {
        let start = String::from_utf8_lossy(&found.value[..found.value.len().min(20)]);
        assert!(found.value == message(index), "expected message {index}, found {start}");
    }
    assert_eq!(messages.len() as u64, indexes.end - indexes.start);
    assert!(messages.is_sorted_by(|a, b| a.position < b.position));
}

/// Waits until the cluster has enabled logs. Returns a client with a long timeout.
async fn ready(cluster: &Cluster) -> Client {
    let client = super::ready(cluster).await;
    until("logs are enabled", async || client.log("probe").append(["x"]).await.is_ok()).await;
    client
}

async fn read_all(log: &Log) -> Vec<Message> {
    let (mut reader, mut all) = (log.reader(LogStart::Beginning), Vec::new());
    loop {
        let messages = reader.try_next().await.expect("the log is readable");
        if messages.is_empty() {
            return all;
        }
        all.extend(messages);
    }
}

/// Returns the number of retained messages, or 0 if the log is missing or the cluster unavailable.
async fn count(log: &Log) -> u64 {
    log.status().await.ok().flatten().map_or(0, |status| status.messages)
}

async fn open_producer(log: &Log) -> Result<Producer, Error> {
    log.producer(ProducerOptions::new().named("writer")).await
}

/// Resumes the stream in the log `source`, and continues it until an error.
async fn produce(client: &Client) -> Result<(), Error> {
    let producer = open_producer(&client.log("source")).await?;
    let mut index = producer.resumed_count();
    loop {
        drop(producer.send(message(index)).await?);
        index += 1;
        if index.is_multiple_of(10) {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    }
}

/// Copies the log `source` to the log `copy`, and counts the messages in a key, until an error.
async fn consume(client: &Client) -> Result<(), Error> {
    let mut consumer = client.log("source").consumer("copier").await?;
    loop {
        copy_next(&mut consumer).await?;
    }
}

async fn copy_next(consumer: &mut Consumer) -> Result<(), Error> {
    let values: Vec<_> = consumer.next().await?.into_iter().map(|it| it.value).collect();
    let add = Operation::add("copied", values.len().try_into().expect("a page is short"));
    consumer.commit(Commit::new().with(add).append("copy", values)).await
}

/// Starts a producer and a consumer, each with its own client. They reopen only when they are
/// fenced, which a delayed open of a predecessor can cause.
fn start_pipeline(cluster: &Cluster) -> [JoinHandle<()>; 2] {
    [true, false].map(|is_producer| {
        let client = cluster.client().with_timeout(WAIT_TIMEOUT);
        tokio::spawn(async move {
            loop {
                let ended =
                    if is_producer { produce(&client).await } else { consume(&client).await };
                let error = ended.expect_err("only an error ends the client");
                assert_eq!(error.code(), ErrorCode::Fenced, "{error}");
            }
        })
    })
}

/// Drops a task with its requests in flight, and asserts that it had not failed.
async fn abandon(task: JoinHandle<()>) {
    task.abort();
    let ended = task.await.expect_err("the task never returns");
    assert!(ended.is_cancelled(), "{ended}");
}

/// Waits until `more` further messages have passed the pipeline that ends in `copy`.
async fn progress(source: &Log, copy: &Log, more: u64) {
    let status = source.status().await.expect("a majority is running");
    let target = status.map_or(0, |status| status.messages) + more;
    until("the pipeline makes progress", async || count(copy).await >= target).await;
}

/// Regression: the appends that a client had in flight were stored out of order after a failover.
#[test]
fn pipeline_delivers_each_message_once_and_in_order_while_nodes_and_clients_crash() {
    run(async {
        let mut cluster = three_nodes();
        cluster.formed().await;
        let client = ready(&cluster).await;
        let (source, copy) = (client.log("source"), client.log("copy"));
        for kills_leader in [true, false, true, true] {
            let tasks = start_pipeline(&cluster);
            progress(&source, &copy, 500).await;
            let leader = cluster.leader().await;
            let victim = if kills_leader { leader } else { leader % 3 + 1 };
            cluster.kill(victim);
            progress(&source, &copy, 500).await;
            for task in tasks {
                abandon(task).await;
            }
            cluster.start_node(victim);
            cluster.wait_until_ready(victim);
        }
        let producer = open_producer(&source).await.unwrap();
        let (resumed, mut receipts) = (producer.resumed_count(), Vec::new());
        let total = resumed + 600;
        for index in resumed..total {
            receipts.push(producer.send(message(index)).await.unwrap());
        }
        producer.flush().await.unwrap();
        let mut consumer = source.consumer("copier").await.unwrap();
        while copy.status().await.unwrap().unwrap().messages < total {
            copy_next(&mut consumer).await.unwrap();
        }
        assert!(consumer.try_next().await.unwrap().is_empty());

        cluster.kill_all();
        cluster.start_all();
        cluster.leader().await;
        let stored = read_all(&source).await;
        assert_messages(&stored, 0..total);
        assert_messages(&read_all(&copy).await, 0..total);
        for (receipt, found) in receipts.into_iter().zip(&stored[stored.len() - 600..]) {
            assert_eq!(receipt.await.unwrap(), found.position);
        }
        let copied = client.transaction([Operation::add("copied", 0)]).await.unwrap();
        assert_eq!(copied.results, [OperationResult::Added(total.try_into().unwrap())]);
    });
}

#[test]
fn member_that_installs_a_snapshot_has_the_messages_cursors_and_trims_of_a_log() {
    run(async {
        let mut cluster = Cluster::start(nodes(3).flags(SMALL).flags(STABLE));
        let follower = cluster.formed().await % 3 + 1;
        let client = ready(&cluster).await;
        cluster.kill(follower);
        let log = client.log("source");
        let producer = open_producer(&log).await.unwrap();
        for index in 0..510 {
            let receipt = producer.send(message(index)).await.unwrap();
            if index % 10 == 8 {
                receipt.await.unwrap();
            }
        }
        producer.flush().await.unwrap();
        let before = read_all(&log).await;
        assert_messages(&before, 0..510);
        let mut consumer = log.consumer("copier").await.unwrap();
        consumer.set_limits(205, 1 << 20);
        copy_next(&mut consumer).await.unwrap();
        log.trim(before[105].position).await.unwrap();
        // These 20 MB recycle the entries that the follower lacks, and retention trims most of them.
        let filler = client.log("filler");
        filler.retain(LogRetention { age_ms: 0, bytes: 512 << 10 }).await.unwrap();
        let trimmed = filler.append(["first"]).await.unwrap().start;
        for round in 0..200_u8 {
            filler.append([vec![round; 100 << 10]]).await.unwrap();
        }
        until("retention applies", async || (1..=5).contains(&count(&filler).await)).await;

        cluster.start_node(follower);
        cluster.converged().await;
        assert!(cluster.log(follower).contains("snapshot installed"), "{}", cluster.log(follower));
        let leads = async || {
            client.transfer(Some(follower)).await.ok();
            cluster.current_leader().await == Some(follower)
        };
        until("the restored member leads", leads).await;
        assert!(read_all(&log).await == before[105..], "the retained messages differ");
        assert!(read_all(&filler).await.pop().unwrap().value == vec![199; 100 << 10]);
        let mut late = filler.reader(LogStart::Position(trimmed));
        assert_eq!(late.try_next().await.unwrap_err().code(), ErrorCode::MessagesMissed);
        // The epochs survive, until successors fence them.
        producer.send(message(510)).await.unwrap().await.unwrap();
        assert_eq!(open_producer(&log).await.unwrap().resumed_count(), 511);
        let zombie = producer.send(message(511)).await.unwrap().await;
        assert_eq!(zombie.unwrap_err().code(), ErrorCode::Fenced);
        let mut successor = log.consumer("copier").await.unwrap();
        assert_eq!(copy_next(&mut consumer).await.unwrap_err().code(), ErrorCode::Fenced);
        copy_next(&mut successor).await.unwrap();
        assert_messages(&read_all(&client.log("copy")).await, 0..511);
    });
}

/// Writes keys until the node refuses even a single one. Long keys that share no prefix and have a
/// TTL take the most memory for each byte written.
async fn fill_memory(client: &Client) {
    let (padding, mut numbers) = ("k".repeat(3_900), 0_u64..);
    for batch_size in [200, 10, 1] {
        let error = loop {
            let keys = numbers.by_ref().take(batch_size).map(|it| format!("{it}/{padding}"));
            let puts = keys.map(|key| Operation::put_for(Lifetime::Millis(3_600_000), key, "x"));
            if let Err(error) = client.transaction(puts.collect::<Vec<_>>()).await {
                break error;
            }
        };
        assert_eq!(error.code(), ErrorCode::ResourceExhausted, "{error}");
    }
}

/// Regression: a node with a full memory refused the consumers that would have drained its backlog.
#[test]
fn consumer_opens_reads_commits_and_trims_on_a_node_with_a_full_memory() {
    run(async {
        let cluster = Cluster::start(nodes(1).flags(["--memory-max", "256MiB"]));
        let client = ready(&cluster).await;
        let log = client.log("backlog");
        log.append((0..100).map(message)).await.unwrap();
        drop(log.consumer("known").await.unwrap());
        fill_memory(&client).await;
        let mut total = 100;
        let error = loop {
            match log.append([message(total)]).await {
                Ok(_) => total += 1,
                Err(error) => break error,
            }
        };
        assert_eq!(error.code(), ErrorCode::ResourceExhausted, "{error}");

        let mut position = 0;
        for name in ["known", "new"] {
            let mut all = Vec::new();
            // Each round resumes from the commit of the previous one.
            loop {
                let mut consumer = log.consumer(name).await.unwrap();
                consumer.set_limits(60, 1 << 20);
                let messages = consumer.try_next().await.unwrap();
                if messages.is_empty() {
                    break;
                }
                all.extend(messages);
                consumer.commit(Commit::new()).await.unwrap();
                position = consumer.position();
            }
            assert_messages(&all, 0..total);
        }
        log.trim(position).await.unwrap();
        let status = log.status().await.unwrap().unwrap();
        let lags: Vec<u64> = status.consumers.iter().map(|consumer| consumer.lag).collect();
        assert_eq!((status.messages, lags), (0, vec![0, 0]));
    });
}

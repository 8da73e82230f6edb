//! Tests the Rust client's logs against real nodes.

use std::fmt::Debug;
use std::pin::pin;
use std::task::{Context, Waker};
use std::time::Duration;

use client::{
    AppendOptions, Bytes, Certainty, Client, Commit, Condition, Error, ErrorCode, KeyRange, Log,
    LogReader, LogStart, Message, Operation, ProducerOptions, Wait,
};
use kit::cluster::Cluster;
use protocol::{CursorKind, LogAction};
use tests::cluster::{Observe, until};

use super::recipes::session;
use super::{one_node, ready, run, three_nodes};

/// Waits until logs are enabled, and returns a client and a log that does not exist.
async fn new_log(cluster: &Cluster) -> (Client, Log) {
    let client = ready(cluster).await;
    let log = client.log("log");
    until("logs are enabled", async || log.delete().await.is_ok()).await;
    (client, log)
}

fn values(messages: &[Message]) -> Vec<Bytes> {
    messages.iter().map(|message| message.value.clone()).collect()
}

async fn drain(reader: &mut LogReader) -> Vec<Message> {
    let mut all = Vec::new();
    loop {
        let messages = reader.try_next().await.unwrap();
        if messages.is_empty() {
            return all;
        }
        all.extend(messages);
    }
}

async fn stored(log: &Log) -> Vec<Bytes> {
    values(&drain(&mut log.reader(LogStart::Beginning)).await)
}

#[track_caller]
fn code<T: Debug>(result: Result<T, Error>) -> ErrorCode {
    result.unwrap_err().code()
}

/// Polls a future once, and drops it. Returns its output if it has one.
fn poll_once<F: Future>(future: F) -> Option<F::Output> {
    let poll = pin!(future).poll(&mut Context::from_waker(Waker::noop()));
    if let std::task::Poll::Ready(output) = poll { Some(output) } else { None }
}

#[test]
fn producer_keeps_its_order_across_a_failover() {
    const COUNT: usize = 40_000;
    let message = |number: usize| format!("{number:0200}");
    run(async {
        let mut cluster = three_nodes();
        let (_, log) = new_log(&cluster).await;
        let leader = cluster.leader().await;
        let producer = log.producer(ProducerOptions::new()).await.unwrap();
        let mut receipts = Vec::new();
        for number in 0..COUNT {
            receipts.push(producer.send(message(number)).await.unwrap());
            if number == COUNT / 2 {
                cluster.kill(leader);
            }
        }
        tokio::spawn(producer.close()).await.unwrap().unwrap();
        let messages = drain(&mut log.reader(LogStart::Beginning)).await;
        assert_eq!(messages.len(), COUNT);
        for (number, (read, receipt)) in messages.iter().zip(receipts).enumerate() {
            assert_eq!(read.value, message(number));
            assert_eq!(receipt.await, Ok(read.position));
        }
    });
}

#[test]
fn oversized_message_leaves_the_producer_usable() {
    run(async {
        let cluster = one_node();
        let (_, log) = new_log(&cluster).await;
        let options = ProducerOptions::new().require(Condition::absent("stop"));
        let producer = log.producer(options).await.unwrap();
        let limit = producer.message_bytes_max();
        producer.send("a").await.unwrap();
        assert_eq!(code(producer.send(vec![0; limit + 1]).await), ErrorCode::TooLarge);
        producer.send(vec![0; limit]).await.unwrap();
        producer.send("").await.unwrap();
        producer.flush().await.unwrap();
        assert_eq!(stored(&log).await.iter().map(Bytes::len).collect::<Vec<_>>(), [1, limit, 0]);
    });
}

#[test]
fn named_producer_resumes_and_fences_its_predecessor() {
    run(async {
        let cluster = one_node();
        let (_, log) = new_log(&cluster).await;
        let old = log.producer(ProducerOptions::new().named("p")).await.unwrap();
        old.send("a").await.unwrap();
        old.send("b").await.unwrap().await.unwrap();
        let new = log.producer(ProducerOptions::new().named("p")).await.unwrap();
        assert_eq!((old.resumed_count(), new.resumed_count()), (0, 2));
        let error = old.send("fenced").await.unwrap().await.unwrap_err();
        assert_eq!((error.code(), error.certainty()), (ErrorCode::Fenced, Certainty::NotDone));
        assert_eq!(old.send("later").await.unwrap_err(), error);
        assert_eq!(old.close().await, Err(error));
        new.send("c").await.unwrap();
        new.close().await.unwrap();
        assert_eq!(stored(&log).await, ["a", "b", "c"]);
    });
}

#[test]
fn unnamed_producer_replaces_its_lost_cursor_and_sends_after_it_is_dropped() {
    run(async {
        let cluster = one_node();
        let (client, log) = new_log(&cluster).await;
        let producer = log.producer(ProducerOptions::new()).await.unwrap();
        let (kind, epoch) = (CursorKind::Producer, client.get("key").await.unwrap().revision);
        producer.send("first").await.unwrap().await.unwrap();
        log.write(vec![LogAction::Forget { kind, name: Bytes::new(), epoch }]).await.unwrap();
        producer.send("a").await.unwrap();
        let last = producer.send("b").await.unwrap();
        drop(producer);
        client.settle().await.unwrap();
        assert!(matches!(poll_once(last), Some(Ok(_))));
        assert_eq!(stored(&log).await, ["first", "a", "b"]);
    });
}

#[test]
fn unnamed_producer_does_not_create_its_deleted_log_again() {
    run(async {
        let cluster = one_node();
        let (_, log) = new_log(&cluster).await;
        let producer = log.producer(ProducerOptions::new()).await.unwrap();
        log.delete().await.unwrap();
        assert_eq!(code(producer.send("a").await.unwrap().await), ErrorCode::ConditionFailed);
        assert_eq!(log.status().await.unwrap(), None);
    });
}

/// Regression: a named producer skipped the start of another input, because only counts were compared.
#[test]
fn named_producer_resumes_only_on_its_own_input() {
    run(async {
        let cluster = one_node();
        let (_, log) = new_log(&cluster).await;
        let open = async || log.producer(ProducerOptions::new().named("p")).await.unwrap();
        for input in [&["a", "b"][..], &["a", "b", "c"]] {
            let producer = open().await;
            for row in producer.resume(input).unwrap() {
                producer.send_from(row, format!("after {row}").as_bytes()).await.unwrap();
                producer.flush().await.unwrap();
            }
        }
        let producer = open().await;
        assert_eq!(
            (producer.has_fingerprint(), producer.resumed_source()),
            (true, &b"after c"[..])
        );
        for other in [&["a", "b"][..], &["a", "x", "c", "d"], &["ab", "", "c"]] {
            assert_eq!(code(producer.resume(other)), ErrorCode::ConditionFailed, "{other:?}");
        }
        assert_eq!(stored(&log).await, ["a", "b", "c"]);
        let listed = log.producers().await.unwrap();
        assert_eq!(
            listed.iter().map(|it| (&it.name[..], it.count)).collect::<Vec<_>>(),
            [(&b"p"[..], 3)]
        );
    });
}

#[test]
fn producer_without_a_fingerprint_adopts_that_of_its_input() {
    run(async {
        let cluster = one_node();
        let (_, log) = new_log(&cluster).await;
        let (kind, name) = (CursorKind::Producer, Bytes::from("p"));
        let (epoch, _) =
            log.write(vec![LogAction::Open { kind, name: name.clone() }]).await.unwrap();
        log.write(vec![LogAction::Advance { kind, name, epoch, sequence: 0, progress: 1 }])
            .await
            .unwrap();
        let open = async || log.producer(ProducerOptions::new().named("p")).await.unwrap();
        let producer = open().await;
        assert!(!producer.has_fingerprint());
        producer.send(producer.resume(["a", "b"]).unwrap().next().unwrap()).await.unwrap();
        producer.close().await.unwrap();
        let producer = open().await;
        assert_eq!(code(producer.resume(["x", "b"])), ErrorCode::ConditionFailed);
        assert_eq!(producer.resume(["a", "b", "c"]).unwrap().next(), Some("c"));
    });
}

/// Regression: nothing waited for the messages of an open producer, or reported those of a dropped one.
#[test]
fn closing_the_client_stores_all_messages_or_reports_their_number() {
    run(async {
        let cluster = one_node();
        let (client, log) = new_log(&cluster).await;
        let open = log.producer(ProducerOptions::new()).await.unwrap();
        let failing = ProducerOptions::new().require(Condition::holds("lock", 1));
        let dropped = client.log("other").producer(failing).await.unwrap();
        for _ in 0..1_000 {
            open.send("a").await.unwrap();
        }
        dropped.send("lost").await.unwrap();
        drop(dropped);
        let error = client.clone().close().await.unwrap_err();
        assert!(matches!(error, Error::Unsent { messages: 1, .. }), "{error}");
        assert_eq!(log.status().await.unwrap().unwrap().messages, 1_000);
        assert_eq!(
            (error.code(), code(open.send("late").await)),
            (ErrorCode::NotHolder, ErrorCode::ShuttingDown)
        );
        client.close().await.unwrap();
    });
}

/// Regression: a quota or a disk that was full for a moment ended the producer.
#[test]
fn producer_waits_for_space_until_its_timeout() {
    run(async {
        let cluster = one_node();
        let (_, log) = new_log(&cluster).await;
        let message = |index: u8| vec![index; 300_000];
        let producer = log.producer(ProducerOptions::new()).await.unwrap();
        let hasty = ProducerOptions::new().timeout(Duration::from_millis(500));
        let hasty = log.producer(hasty).await.unwrap();
        let scope = protocol::QuotaScope::Prefix("log".into());
        let quota =
            protocol::Quota { scope: scope.clone(), keys_max: None, bytes_max: Some(100_000) };
        let mut admin =
            client::BulkClient::new(&cluster.endpoints(), client::ClientOptions::default());
        admin.set_quota(quota).await.unwrap();
        let mut receipts = Vec::new();
        for index in 0..6 {
            receipts.push(producer.send(message(index)).await.unwrap());
        }
        hasty.send(message(9)).await.unwrap();
        let error = hasty.flush().await.unwrap_err();
        assert!(error.is_quota_exceeded() && error.certainty() == Certainty::NotDone, "{error}");
        assert!(poll_once(&mut receipts[0]).is_none());
        admin.remove_quota(scope).await.unwrap();
        producer.close().await.unwrap();
        assert!(stored(&log).await.into_iter().eq((0..6).map(message)));
    });
}

/// Regression: the end was fixed only by the first read, and until then the position meant the beginning.
#[test]
fn reader_from_the_end_gets_every_later_message() {
    run(async {
        let cluster = one_node();
        let (_, log) = new_log(&cluster).await;
        let end = log.append(["old"]).await.unwrap().end;
        let (mut eager, mut opened) =
            (log.reader(LogStart::End), log.open_reader(LogStart::End).await.unwrap());
        assert_eq!(opened.position(), end);
        let unresolved = LogStart::Position(eager.position());
        assert_eq!(code(log.reader(unresolved).try_next().await), ErrorCode::FutureRevision);
        log.append(["reply"]).await.unwrap();
        for reader in [&mut eager, &mut opened] {
            assert_eq!(values(&drain(reader).await), ["reply"]);
        }
    });
}

#[test]
fn consumer_commits_a_part_of_its_messages_but_never_more() {
    run(async {
        let cluster = one_node();
        let (_, log) = new_log(&cluster).await;
        log.append(["old"]).await.unwrap();
        let mut consumer = log.consumer_from("c", LogStart::End).await.unwrap();
        let positions = log.append(["a", "b"]).await.unwrap();
        assert_eq!(code(consumer.commit_position(positions.end).await), ErrorCode::BadRequest);
        assert_eq!(values(&consumer.next().await.unwrap()), ["a", "b"]);
        poll_once(consumer.commit_position(positions.start));
        consumer.commit_position(positions.start + 1).await.unwrap();
        let mut successor = log.consumer_from("c", LogStart::End).await.unwrap();
        assert_eq!(values(&successor.next().await.unwrap()), ["b"]);
        assert_eq!(code(consumer.next().await), ErrorCode::Fenced);
    });
}

/// Regression: only the text distinguished a concurrent writer from a failed condition on a key.
#[test]
fn failed_append_gives_the_last_position_only_if_that_differs() {
    run(async {
        let cluster = one_node();
        let (_, log) = new_log(&cluster).await;
        let last = log.append(["a"]).await.unwrap().start;
        for (after, expected) in [(0, Some(last)), (last, None)] {
            let never = Operation::Require(Condition::exists("missing"));
            let error = log
                .append_with(["b"], AppendOptions::new().after(after).with(never))
                .await
                .unwrap_err();
            assert_eq!(
                (error.code(), error.last_position()),
                (ErrorCode::ConditionFailed, expected)
            );
        }
    });
}

#[test]
fn watch_from_a_future_revision_fails_like_a_read_from_a_future_position() {
    run(async {
        let cluster = one_node();
        let (client, _) = new_log(&cluster).await;
        let watch = client::Watch::after(KeyRange::prefix("a"), 1 << 40);
        assert_eq!(code(client.watch(watch).await), ErrorCode::FutureRevision);
    });
}

#[test]
fn end_of_the_runtime_fails_receipts() {
    let cluster = one_node();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let (producer, receipt) = runtime.block_on(async {
        let producer = new_log(&cluster).await.1.producer(ProducerOptions::new()).await.unwrap();
        let receipt = producer.send("unsent").await.unwrap();
        (producer, receipt)
    });
    drop(runtime);
    assert!(matches!(poll_once(receipt), Some(Err(Error::Closed { .. }))));
    assert!(matches!(poll_once(producer.close()), Some(Err(Error::Closed { .. }))));
}

#[test]
fn append_requires_its_expected_position_atomically_with_its_keys() {
    run(async {
        let cluster = one_node();
        let (client, _) = new_log(&cluster).await;
        let session = session(&client).await;
        let log = session.log("log");
        let after = |last| AppendOptions::new().after(last).with(Operation::add("count", 1));
        let positions = log.append_with(["a", "b"], after(0)).await.unwrap();
        for stale in [0, positions.start] {
            let result = log.append_with(["stale"], after(stale)).await;
            assert_eq!(code(result), ErrorCode::ConditionFailed);
        }
        log.append_with(["c"], after(positions.end - 1)).await.unwrap();
        assert_eq!(code(log.append([""; 0]).await), ErrorCode::BadRequest);
        assert_eq!(stored(&log).await, ["a", "b", "c"]);
        assert_eq!(client.get_number("count").await, Ok(Some(2)));
    });
}

#[test]
fn producer_stops_when_its_lock_is_released() {
    run(async {
        let cluster = one_node();
        let (client, log) = new_log(&cluster).await;
        let guard = session(&client).await.acquire("writer", Wait::Try).await.unwrap();
        let options = ProducerOptions::new().require(Condition::holds("writer", guard.token()));
        let producer = log.producer(options).await.unwrap();
        producer.send("held").await.unwrap().await.unwrap();
        guard.release().await.unwrap();
        producer.send("released").await.unwrap();
        assert_eq!(code(producer.flush().await), ErrorCode::NotHolder);
        assert_eq!(stored(&log).await, ["held"]);
    });
}

#[test]
fn reader_reports_trimmed_messages_until_it_skips_them() {
    run(async {
        let cluster = one_node();
        let (_, log) = new_log(&cluster).await;
        log.append(["a"]).await.unwrap();
        let mut reader = log.reader(LogStart::Beginning);
        assert_eq!(values(&reader.next().await.unwrap()), ["a"]);
        reader.skip_missed();
        assert!(drain(&mut reader).await.is_empty(), "nothing was missed");
        log.trim(log.append(["b", "c"]).await.unwrap().end - 1).await.unwrap();
        assert_eq!(code(reader.try_next().await), ErrorCode::MessagesMissed);
        assert_eq!(code(reader.next().await), ErrorCode::MessagesMissed);
        reader.skip_missed();
        assert_eq!(values(&reader.next().await.unwrap()), ["c"]);
    });
}

#[test]
fn readers_and_consumers_start_at_a_time() {
    run(async {
        let cluster = one_node();
        let (_, log) = new_log(&cluster).await;
        log.append(["old"]).await.unwrap();
        tokio::time::sleep(Duration::from_millis(300)).await;
        log.append(["new"]).await.unwrap();
        let all = drain(&mut log.reader(LogStart::Beginning)).await;
        let start = LogStart::Time(all[0].time_ms + 1);
        assert_eq!(drain(&mut log.reader(start)).await, all[1..]);
        log.move_consumer("c", start).await.unwrap();
        assert_eq!(log.consumer("c").await.unwrap().next().await.unwrap(), all[1..]);
        log.move_consumer("c", LogStart::End).await.unwrap();
        assert!(log.consumer("c").await.unwrap().try_next().await.unwrap().is_empty());
    });
}

/// Regression test: a reader returned its whole backlog, whose results did not fit a transaction.
#[test]
fn consumer_commits_a_backlog_in_bounded_steps_across_restarts() {
    run(async {
        let cluster = one_node();
        let (client, log) = new_log(&cluster).await;
        let jobs: Vec<String> = (0..10_000).map(|number| format!("{number:0200}")).collect();
        for chunk in jobs.chunks(2_500) {
            log.append(chunk).await.unwrap();
        }
        for step in 0..10 {
            let mut consumer = log.consumer("c").await.unwrap();
            let messages = consumer.next().await.unwrap();
            assert_eq!(messages.len(), 1_000, "step {step}");
            let commit = Commit::new().append("results", values(&messages));
            consumer.commit(commit.with(Operation::add("steps", 1))).await.unwrap();
        }
        assert_eq!(stored(&client.log("results")).await, jobs);
        assert_eq!(client.get_number("steps").await, Ok(Some(10)));
        assert_eq!(log.status().await.unwrap().unwrap().consumers[0].lag, 0);

        let mut reader = log.reader(LogStart::Beginning);
        for (bytes_max, count) in [(599, 2), (600, 3), (0, 1)] {
            reader.set_limits(1_000, bytes_max);
            assert_eq!(reader.next().await.unwrap().len(), count);
        }
        let mut resumed = log.reader(LogStart::Position(reader.position()));
        assert_eq!(values(&drain(&mut resumed).await), jobs[6..]);
    });
}

#[test]
fn fenced_consumer_commits_nothing_and_ends() {
    run(async {
        let cluster = one_node();
        let (client, log) = new_log(&cluster).await;
        log.append(["job"]).await.unwrap();
        let mut old = log.consumer("c").await.unwrap();
        old.next().await.unwrap();
        let mut new = log.consumer("c").await.unwrap();
        let commit = Commit::new().with(Operation::add("done", 1));
        assert_eq!(code(old.commit(commit).await), ErrorCode::Fenced);
        assert_eq!(code(old.try_next().await), ErrorCode::Fenced);
        assert_eq!(values(&new.next().await.unwrap()), ["job"]);
        assert_eq!(client.get_number("done").await, Ok(None));
    });
}

#[test]
fn cancelled_calls_lose_and_repeat_nothing() {
    run(async {
        let cluster = one_node();
        let (client, log) = new_log(&cluster).await;
        let mut consumer = log.consumer("c").await.unwrap();
        for round in 0..20 {
            // The response to this request has no message, and is out of date when it is taken.
            // If this thread is preempted during the poll, the response can arrive within it.
            assert!(poll_once(consumer.try_next()).is_none_or(|it| it.unwrap().is_empty()));
            client.settle().await.unwrap();
            log.append([round.to_string()]).await.unwrap();
            assert_eq!(values(&consumer.try_next().await.unwrap()), [round.to_string()]);

            assert!(poll_once(consumer.next()).is_none());
            assert!(consumer.try_next().await.unwrap().is_empty());
            log.append(["awaited"]).await.unwrap();
            assert_eq!(values(&consumer.next().await.unwrap()), ["awaited"]);

            let commit = Commit::new().with(Operation::add("commits", 1));
            poll_once(consumer.commit(commit.clone()));
            consumer.commit(commit).await.unwrap();
        }
        assert_eq!(client.get_number("commits").await, Ok(Some(40)));
    });
}

/// Regression test: the range delete that trimmed `account-1` also deleted all of `account-10`.
#[test]
fn trim_leaves_names_that_start_with_its_own() {
    run(async {
        let cluster = one_node();
        let (client, _) = new_log(&cluster).await;
        let (one, ten) = (client.log("account-1"), client.log("account-10"));
        ten.append(["a", "b"]).await.unwrap();
        one.trim(one.append(["c", "d"]).await.unwrap().end - 1).await.unwrap();
        assert_eq!(stored(&one).await, ["d"]);
        assert_eq!(stored(&ten).await, ["a", "b"]);
        assert_eq!(one.status().await.unwrap().unwrap().name, "account-1");
        assert_eq!(client.logs(KeyRange::prefix("account-")).await.unwrap().len(), 2);
    });
}

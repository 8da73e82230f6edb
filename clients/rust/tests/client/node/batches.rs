//! Tests of pipelines, multi-gets and the limit of the queue.

use std::pin::pin;

use client::PipelineReply;
use futures_util::FutureExt;
use futures_util::future::join_all;

use super::*;

#[tokio::test]
async fn pipeline_has_one_result_per_call_and_can_be_reused() {
    let node = Fake::leader().await;
    let mut pipeline = client(&[&node]).pipeline();
    let key = String::from("a");
    pipeline.put(&key, b"1").put("", "no key").get(key.as_str()).delete("b");
    pipeline.compare_and_set("a", Expect::Absent, Some(b"2")).put_with_ttl("c", "3", TTL);
    let [put, invalid, got, deleted, compared, expiring] = &pipeline.run().await[..] else {
        panic!("six calls have six results");
    };
    assert_eq!(put, &Ok(PipelineReply::Put { revision: 2 }));
    assert_eq!(invalid.as_ref().unwrap_err().certainty(), Certainty::NotDone);
    assert!(matches!(got, Ok(PipelineReply::Get(got)) if got.value() == Some(b"1")));
    assert!(matches!(deleted, Ok(PipelineReply::Delete(reply)) if reply.deleted == 0));
    assert!(matches!(compared, Ok(PipelineReply::CompareAndSet(reply)) if !reply.swapped));
    assert!(matches!(expiring, Ok(PipelineReply::Transaction(_))));
    assert!(pipeline.is_empty() && pipeline.run().await.is_empty());
}

#[tokio::test]
async fn pipeline_beyond_all_limits_is_applied_once_across_a_disconnect() {
    let node = Fake::leader().await;
    let session = client(&[&node]).session(60 * TTL, "test").await.unwrap();
    let mut pipeline = session.pipeline();
    for number in 0..10_000 {
        pipeline.put(number.to_string(), "v");
    }
    node.inject(Fault::ApplyAndDisconnect);
    assert!(pipeline.run().await.iter().all(Result::is_ok));
    assert_eq!(node.executed(), 10_000);
}

#[tokio::test]
async fn pipeline_tells_sent_calls_from_unsent_ones_after_a_timeout() {
    let node = Fake::leader().await;
    let client = client(&[&node]);
    client.put("warm", "up").await.unwrap();
    node.pause();
    let mut pipeline = client.with_timeout(Duration::from_millis(300)).pipeline();
    for _ in 0..20_000 {
        pipeline.put("k", "v");
    }
    let errors: Vec<Error> = pipeline.run().await.into_iter().map(Result::unwrap_err).collect();
    let sent = errors.iter().filter(|error| error.certainty() == Certainty::Unknown).count();
    node.until(|state| state.postponed() >= sent).await;
    assert!(sent < 5_000 && node.resume() == sent, "{sent}");
    assert!(errors.iter().all(|error| error.code() == ErrorCode::Timeout));
}

#[tokio::test]
async fn get_many_reads_one_revision_while_keys_change() {
    let node = Fake::leader().await;
    let (reader, writer) = (client(&[&node]), client(&[&node]));
    let churn = async {
        loop {
            writer.put("k", "v").await.unwrap();
            writer.delete("k").await.unwrap();
        }
    };
    let checks = async {
        for _ in 0..3 {
            let reply = reader.get_many(["k"; 1_000]).await.unwrap();
            let expected = reader.get_at(reply.revision, "k").await.unwrap().item;
            assert!(reply.items == vec![expected; 1_000]);
        }
    };
    tokio::select! {
        () = churn => {}
        () = checks => {}
    }
    assert_eq!(reader.get_many([""; 0]).await.unwrap().items, []);
}

#[tokio::test]
async fn callers_wait_for_room_in_the_queue_and_locks_do_not() {
    let node = Fake::leader().await;
    let mut options = ClientOptions::default();
    options.queue_bytes_max = 25_000;
    let client = Client::connect(&[node.addr()], options).unwrap();
    node.pause();
    let mut puts = pin!(join_all((0..5).map(|_| client.put("k", vec![0; 10_000]))));
    assert!(puts.as_mut().now_or_never().is_none());
    node.until(|state| state.postponed() == 2).await;

    let late = client.with_timeout(Duration::from_millis(10)).get("k").await.unwrap_err();
    assert!(late.to_string().contains("`queue_bytes_max`"), "{late}");
    assert_eq!((late.code(), late.certainty()), (ErrorCode::Timeout, Certainty::NotDone));
    in_time(client.acquire("l", Wait::Forever, TTL, "test"))
        .await
        .unwrap()
        .release()
        .await
        .unwrap();

    assert_eq!(node.resume(), 2);
    assert!(puts.await.iter().all(Result::is_ok));
}

#[tokio::test]
async fn call_does_not_wait_behind_futures_that_are_not_polled() {
    // Futures in a `buffer_unordered` were given room in the queue, and held it until their next poll.
    let node = Fake::leader().await;
    let mut options = ClientOptions::default();
    options.queue_bytes_max = 25_000;
    let client = Client::connect(&[node.addr()], options).unwrap();
    let mut puts = pin!(join_all((0..8).map(|_| client.put("k", vec![0; 10_000]))));
    assert!(puts.as_mut().now_or_never().is_none());
    client.get("k").await.unwrap();
    assert!(puts.await.iter().all(Result::is_ok));
}

//! Tests of what outlives what: a client and its runtime, a result and its buffer, and a call and its
//! future.

use std::pin::pin;

use client::{LockGuard, ReadFrom, SessionState};
use futures_util::FutureExt;
use protocol::{KeyRange, Request, Scan};
use tokio::runtime::{Builder, Runtime};
use tokio::task::yield_now;

use super::*;

fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

async fn lock_on_new_node(ttl: Duration) -> (Fake, LockGuard) {
    let node = Fake::leader().await;
    let guard = client(&[&node]).lock("l", Wait::Try, ttl, "test").await.unwrap().unwrap();
    (node, guard)
}

/// Regression: the guard reported its lock as safe forever, and errors did not name the runtime.
#[test]
fn lock_is_lost_when_its_runtime_is_dropped() {
    let (_node, guard) = runtime().block_on(lock_on_new_node(TTL));
    assert!(guard.is_lost() && guard.session().state().is_lost());
    assert!(guard.lost().now_or_never().unwrap().contains("runtime"));
    let error = runtime().block_on(guard.session().put("k", "v")).unwrap_err();
    assert!(error.to_string().contains("runtime"), "{error}");
    assert_eq!(error.certainty(), Certainty::NotDone);
}

/// Regression: the state was the last one that the client's task had published.
#[test]
fn session_state_follows_the_clock_while_its_runtime_does_not_run() {
    let (idle, other) = (runtime(), runtime());
    let ttl = Duration::from_secs(2);
    let (_node, guard) = idle.block_on(lock_on_new_node(ttl));
    other.block_on(async {
        let change = guard.session().changed(&SessionState::Safe);
        let state = tokio::time::timeout(10 * ttl, change).await.expect("the state changes");
        assert_ne!(state, SessionState::Safe);
        tokio::time::sleep(ttl / 2).await;
    });
    assert!(guard.is_lost());
}

/// Regression: after the runtime had been blocked, a call timed out while its response was arriving.
#[tokio::test]
async fn response_that_arrives_during_a_stall_is_read_before_the_call_times_out() {
    let node = Fake::leader().await;
    let client = client(&[&node]);
    client.put("k", vec![7; 1_000_000]).await.unwrap();
    tokio::time::pause();
    let client = client.with_timeout(Duration::from_secs(1));
    let mut get = pin!(client.get("k"));
    assert!(get.as_mut().now_or_never().is_none());
    yield_now().await;
    tokio::time::advance(TTL).await;
    // A paused clock advances automatically only while the runtime is idle.
    let result = loop {
        match get.as_mut().now_or_never() {
            Some(result) => break result,
            None => yield_now().await,
        }
    };
    assert_eq!(result.map(drop), Ok(()));
}

/// Regression: a guard looked safe while the cluster was passing its lock on.
#[tokio::test]
async fn lock_is_lost_as_soon_as_its_session_is_asked_to_close() {
    let (_node, guard) = lock_on_new_node(TTL).await;
    assert!(guard.session().clone().close().now_or_never().is_none());
    assert!(guard.is_lost());
}

/// Regression: a session whose result was never taken was renewed until the client was dropped.
#[tokio::test]
async fn session_that_opens_after_the_last_poll_is_closed() {
    let node = Fake::leader().await;
    let client = client(&[&node]);
    {
        let mut opening = pin!(client.session(TTL, "test"));
        assert!(opening.as_mut().now_or_never().is_none());
        client.settle().await.unwrap();
        assert_eq!(node.sessions(), 1);
    }
    client.settle().await.unwrap();
    assert_eq!(node.sessions(), 0);
}

/// Regression: each cancelled `next` discarded the request for the first page.
#[tokio::test]
async fn mirror_makes_progress_although_every_next_is_cancelled() {
    let node = Fake::leader().await;
    let client = client(&[&node]);
    client.put("k", "v").await.unwrap();
    let mut mirror = client.mirror(KeyRange::all());
    node.pause();
    for _ in 0..10 {
        assert!(mirror.next().now_or_never().is_none());
        client.get("k").await.unwrap();
    }
    assert_eq!(node.resume(), 1);
    client.settle().await.unwrap();
    assert_eq!(mirror.next().now_or_never().unwrap().unwrap().len(), 1);
}

/// Regression: each result kept a read buffer of 64 KiB, or a whole page, allocated.
#[tokio::test]
async fn results_own_no_more_memory_than_they_show() {
    let node = Fake::leader().await;
    let client = client(&[&node]);
    let mut watcher = client.watch(Watch::new(KeyRange::all())).await.unwrap();
    client.put("a", "small").await.unwrap();
    client.put("b", "small").await.unwrap();
    let got = client.get("a").await.unwrap().item.unwrap();
    let mut page = client.range(KeyRange::all(), 0).await.unwrap().items;
    let mut events = in_time(watcher.next()).await.unwrap();
    let (listed, event) = (page.remove(0), events.remove(0));
    for kept in [got.value, listed.key, listed.item.value, event.key, event.item.unwrap().value] {
        let owned = kept.try_into_mut().expect("the allocation is not shared");
        assert_eq!(owned.capacity(), owned.len());
    }
}

/// Regression: dropped calls were kept until their timeout, and sent once a node was reachable.
#[tokio::test]
async fn dropped_unsent_write_is_discarded() {
    let node = Fake::leader().await;
    let client = client(&[&node]);
    let value = Bytes::from(vec![7; 100]);
    for _ in 0..20 {
        assert!(client.put("dropped", value.clone()).now_or_never().is_none());
    }
    client.put("kept", "v").await.unwrap();
    assert_eq!(node.executed(), 1);
    assert!(value.is_unique());
}

#[tokio::test]
async fn settle_waits_for_a_dropped_write_that_was_sent() {
    let node = Fake::leader().await;
    let client = client(&[&node]);
    node.pause();
    tokio::select! {
        _ = client.put("k", "v") => panic!("the node is paused"),
        () = node.until(|state| state.postponed() == 1) => {}
    }
    let mut settle = pin!(client.settle());
    assert!(settle.as_mut().now_or_never().is_none());
    client.get("k").await.unwrap();
    assert!(settle.as_mut().now_or_never().is_none());
    node.resume();
    settle.await.unwrap();
}

/// Regression: `settle` ignored the reads of a client that reads from its endpoints.
#[tokio::test]
async fn settle_waits_for_a_read_at_the_endpoints() {
    let node = Fake::leader().await;
    let mut options = ClientOptions::default();
    options.read_from = ReadFrom::Endpoints;
    let client = Client::connect(&[node.addr()], options).unwrap();
    node.pause();
    let mut read = pin!(client.call(Request::Scan(Scan::new(KeyRange::all()))));
    tokio::select! {
        _ = &mut read => panic!("the node is paused"),
        () = node.until(|state| state.postponed() == 1) => {}
    }
    let hurried = client.with_timeout(Duration::from_millis(50));
    assert!(matches!(hurried.settle().await, Err(client::Error::Timeout { .. })));
    node.resume();
    client.settle().await.unwrap();
    read.await.unwrap();
}

/// Regression: a call to `proclaim` timed out and was retried concurrently with a later call. The
/// retry could overwrite the newer value.
#[tokio::test]
async fn cancelled_proclamation_completes_before_the_next_one() {
    let node = Fake::leader().await;
    let client = client(&[&node]);
    let session = client.session(TTL, "test").await.unwrap();
    let mut leads = session.campaign("chief", "zero", Wait::Try).await.unwrap().unwrap();
    node.pause();
    for value in ["first", "second"] {
        assert!(leads.proclaim(value).now_or_never().is_none());
        yield_now().await;
        // This request shares the connection of the updates, so they have arrived before it returns.
        assert!(session.lock("chief", Wait::Try).await.unwrap().is_none());
    }
    node.until(|state| state.postponed() > 0).await;
    assert_eq!(node.resume(), 1, "the second update waits for the first");
    leads.proclaim("third").await.unwrap();
    assert_eq!(client.get("elections/chief").await.unwrap().item.unwrap().value, "third");
    assert_eq!(node.executed(), 3);
}

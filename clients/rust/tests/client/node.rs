//! Tests the client against in-process fake nodes, with fault injection.

mod batches;
mod cancellation;
mod drafts;
mod ergonomics;
mod lifetimes;

use std::time::Duration;

use bytes::Bytes;
use client::{
    BulkClient, Client, ClientOptions, Connection, Error, KeyRange, Login, Order, Scan, Wait,
    Watch, Watcher,
};
use protocol::{Certainty, Consistency, ErrorCode, Expect, Hello, Origin, Request, Response};

use crate::fake::{self, Fake, Fault, proxy};
use crate::in_time;

fn client(endpoints: &[&Fake]) -> Client {
    let endpoints: Vec<String> = endpoints.iter().map(|node| node.addr()).collect();
    Client::connect(&endpoints, ClientOptions::default()).expect("the endpoints are valid")
}

const TTL: Duration = Duration::from_secs(10);

#[tokio::test]
async fn keys_can_be_put_read_swapped_and_deleted() {
    let node = Fake::leader().await;
    let client = client(&[&node]);
    assert_eq!(client.put("a", "1").await.unwrap(), 2);
    let item = client.get("a").await.unwrap().item.expect("the key exists");
    assert_eq!((item.value, item.mod_revision), (Bytes::from_static(b"1"), 2));

    let one = Expect::Value(Bytes::from_static(b"1"));
    let two = Some(Bytes::from_static(b"2"));
    assert!(client.compare_and_set("a", one.clone(), two.clone()).await.unwrap().swapped);
    assert!(!client.compare_and_set("a", one, two).await.unwrap().swapped);

    client.put("b", "3").await.unwrap();
    let page = client.range(KeyRange::all(), 1).await.unwrap();
    assert!(page.more);
    let next = KeyRange::all().after(&page.items[0].key);
    let page = client.range(next, 1).await.unwrap();
    assert_eq!(page.items[0].key, Bytes::from_static(b"b"));
    assert!(!page.more);

    assert_eq!(client.delete_range(KeyRange::all()).await.unwrap().deleted, 2);
    assert_eq!(client.delete("a").await.unwrap().deleted, 0);
    assert_eq!(client.get("a").await.unwrap().item, None);
}

#[tokio::test]
async fn past_revisions_are_readable_until_compacted() {
    let node = Fake::leader().await;
    let client = client(&[&node]);
    let first = client.put("a", "1").await.unwrap();
    client.put("a", "2").await.unwrap();
    client.delete("a").await.unwrap();
    let newest = client.put("b", "3").await.unwrap();

    let item =
        client.get_at(first, "a").await.unwrap().item.expect("the key existed at that revision");
    assert_eq!(item.value, Bytes::from_static(b"1"));
    assert_eq!(client.get_at(0, "a").await.unwrap().item, None);
    assert_eq!(client.count(first, KeyRange::all()).await.unwrap().count, 1);

    let page = client.history("a", 0, 2).await.unwrap();
    let changes: Vec<_> =
        page.changes.iter().map(|change| (change.revision, change.item.is_some())).collect();
    assert_eq!((changes, page.more), (vec![(4, false), (3, true)], true));
    let page = client.history("a", 3, 2).await.unwrap();
    assert_eq!((page.changes[0].revision, page.more), (first, false));

    assert_eq!(client.compact(newest).await.unwrap(), newest);
    let code = |error: Error| (error.code(), error.certainty());
    let gone = client.get_at(first, "a").await.expect_err("the revision is compacted");
    assert_eq!(code(gone), (ErrorCode::Compacted, Certainty::NotDone));
    let early = client.compact(newest + 2).await.expect_err("the revision is in the future");
    assert_eq!(code(early), (ErrorCode::FutureRevision, Certainty::NotDone));
    assert_eq!(client.figures(&node.addr()).await.unwrap()["revision"], newest);
}

#[tokio::test]
async fn scan_pages_share_one_revision_in_either_order() {
    let node = Fake::leader().await;
    let client = client(&[&node]);
    for key in ["a", "b", "c"] {
        client.put(key, "1").await.unwrap();
    }
    for (order, expected) in [(Order::Ascending, "abc"), (Order::Descending, "cba")] {
        let scan = Scan { order, limit: 2, ..Scan::new(KeyRange::between("a", "d")) };
        let mut pages = client.pages(scan);
        let mut keys = Vec::new();
        while let Some(page) = pages.next().await.unwrap() {
            keys.extend(page.items.iter().flat_map(|item| item.key.to_vec()));
            client.put("aa", "came between").await.unwrap();
            client.put("bb", "came between").await.unwrap();
        }
        assert_eq!(keys, expected.as_bytes());
        assert_eq!(client.delete("aa").await.unwrap().deleted, 1);
        assert_eq!(client.delete("bb").await.unwrap().deleted, 1);
    }
}

#[tokio::test]
async fn leader_is_discovered_through_follower() {
    let leader = Fake::leader().await;
    let follower = Fake::follower_of(&leader).await;
    let client = client(&[&follower]);
    client.put("a", "1").await.unwrap();
    assert_eq!(leader.executed(), 1);
    assert_eq!(follower.executed(), 0);
    assert_eq!(client.status(&follower.addr()).await.unwrap().node, follower.node());
}

#[tokio::test]
async fn sessionless_write_with_lost_response_is_unknown() {
    let node = Fake::leader().await;
    let client = client(&[&node]);
    client.put("warm", "up").await.unwrap();
    node.inject(Fault::ApplyAndDisconnect);
    let error = client.put("a", "1").await.expect_err("the response was lost");
    assert_eq!(error.certainty(), Certainty::Unknown);
    assert!(matches!(error, Error::Disconnected { .. }), "{error}");
    assert_eq!(node.executed(), 2);
    assert_eq!(client.put("a", "2").await.unwrap(), 4, "the client connects again");
}

#[tokio::test]
async fn session_write_with_lost_response_is_applied_once() {
    let node = Fake::leader().await;
    let client = client(&[&node]);
    let session = client.session(TTL, "test").await.unwrap();
    node.inject(Fault::ApplyAndDisconnect);
    assert_eq!(session.put("a", "1").await.unwrap(), 2, "the retry returns the cached response");
    assert_eq!(node.executed(), 1);
    session.close().await.unwrap();
    assert_eq!(node.sessions(), 0);
}

#[tokio::test]
async fn calls_of_many_tasks_share_one_connection() {
    let node = Fake::leader().await;
    let client = client(&[&node]);
    let puts = (0..500).map(|number| {
        let client = client.clone();
        tokio::spawn(async move { client.put(format!("key {number}"), "v").await })
    });
    for put in puts.collect::<Vec<_>>() {
        put.await.unwrap().unwrap();
    }
    assert_eq!(node.executed(), 500);
    assert_eq!(node.connections(), 1);
}

#[tokio::test]
async fn released_lock_is_granted_to_next_waiter() {
    let node = Fake::leader().await;
    let client = client(&[&node]);
    let first = client.session(TTL, "first").await.unwrap();
    let second = client.session(TTL, "second").await.unwrap();
    let guard = first.lock("l", Wait::Try).await.unwrap().expect("the lock is free");
    assert!(second.lock("l", Wait::Try).await.unwrap().is_none());
    let state = client.lock_state("l").await.unwrap();
    assert_eq!(state.holder.map(|holder| holder.token), Some(guard.token()));

    let waiting = tokio::spawn({
        let second = second.clone();
        async move { second.lock("l", Wait::Forever).await }
    });
    node.until(|state| state.waiters == 1).await;
    let token = guard.token();
    guard.release().await.unwrap();
    let guard =
        in_time(waiting).await.unwrap().unwrap().expect("`Wait::Forever` does not time out");
    assert!(guard.token() > token);
}

#[tokio::test]
async fn dropped_guard_releases_lock_and_dropped_acquire_leaves_queue() {
    let node = Fake::leader().await;
    let client = client(&[&node]);
    let first = client.session(TTL, "first").await.unwrap();
    let second = client.session(TTL, "second").await.unwrap();
    let guard = first.lock("l", Wait::Try).await.unwrap().expect("the lock is free");

    let waiting = tokio::spawn({
        let second = second.clone();
        async move { second.lock("l", Wait::Forever).await.map(|_| ()) }
    });
    node.until(|state| state.waiters == 1).await;
    waiting.abort();
    assert!(waiting.await.is_err());
    node.until(|state| state.waiters == 0).await;
    drop(guard);
    node.until(|state| state.held == 0).await;
    assert!(!second.is_lost());
}

#[tokio::test]
async fn guard_learns_that_its_session_is_lost() {
    let node = Fake::leader().await;
    let client = client(&[&node]);
    let session = client.session(TTL, "test").await.unwrap();
    let guard = session.lock("l", Wait::Try).await.unwrap().expect("the lock is free");
    assert!(!guard.is_lost());
    node.end_all_sessions();
    let error = session.put("a", "1").await.expect_err("the session has ended");
    assert_eq!(error.code(), ErrorCode::SessionUnknown);
    assert!(in_time(guard.lost()).await.contains("no such session"));
    assert!(guard.is_lost());
    let error = session.put("a", "1").await.expect_err("the session stays lost");
    assert_eq!(error.certainty(), Certainty::NotDone);
}

#[tokio::test]
async fn dropped_session_is_closed_even_when_it_was_the_last_handle() {
    let node = Fake::leader().await;
    let client = client(&[&node]);
    let session = client.session(TTL, "test").await.unwrap();
    let guard = session.lock("l", Wait::Try).await.unwrap().expect("the lock is free");
    assert_eq!(node.sessions(), 1);
    drop(client);
    drop(session);
    drop(guard);
    node.until(|state| state.sessions.is_empty() && state.held == 0).await;
}

#[tokio::test]
async fn invalid_frame_closes_connection_and_call_is_retried() {
    let good = Fake::leader().await;
    let bad = Fake::follower_of(&good).await;
    bad.inject(Fault::GarbageHandshake);
    let client = client(&[&bad]);
    client.put("a", "1").await.unwrap();
    assert_eq!(good.executed(), 1);
    assert_eq!(bad.connections(), 1, "garbage first, then a welcome");
}

#[tokio::test]
async fn unreachable_node_fails_only_its_own_calls() {
    let node = Fake::leader().await;
    let client = client(&[&node]);
    let gone = Fake::leader().await;
    let addr = gone.shut_down().await;
    let error = client.status(&addr).await.expect_err("the node is down");
    assert_eq!(error.code(), ErrorCode::Unavailable);
    assert_eq!(error.certainty(), Certainty::NotDone);
    assert!(error.to_string().contains(&addr), "{error}");
    client.put("a", "1").await.unwrap();
}

#[tokio::test]
async fn connection_matches_many_replies_to_their_requests() {
    let node = Fake::leader().await;
    let mut connection = Connection::connect(&node.addr(), &Hello::new("test")).await.unwrap();
    assert_eq!(connection.welcome().node, node.node());
    let mut expected: Vec<u64> =
        (0..1000).map(|_| connection.submit_put(Origin::NONE, b"k", b"v")).collect();
    expected.push(connection.submit(&Request::Ping));
    let mut replies = Vec::new();
    while replies.len() < expected.len() {
        in_time(connection.exchange(&mut replies)).await.unwrap();
    }
    assert_eq!(connection.queued_bytes(), 0);
    let answered: Vec<u64> = replies.iter().map(|reply| reply.request_id).collect();
    assert_eq!(answered, expected, "the fake node responds in order");
    assert_eq!(replies.last().map(|reply| &reply.response), Some(&Response::Pong));
    assert_eq!(node.executed(), 1000);
}

/// Regression: once an operator had lowered the value limit, a `Connection` failed on the larger
/// values that the cluster already stored.
#[tokio::test]
async fn value_above_the_limit_of_the_node_is_readable() {
    let node = Fake::leader().await;
    let value = vec![7; protocol::VALUE_BYTES_MAX];
    let mut connection = Connection::connect(&node.addr(), &Hello::new("test")).await.unwrap();
    assert!(value.len() > connection.welcome().limits.reply_body_bytes_max() as usize);
    // The fake node does not enforce its limit.
    connection.submit_put(Origin::NONE, b"k", &value);
    connection.submit_get(Consistency::Linearizable, b"k");
    let mut replies = Vec::new();
    while replies.len() < 2 {
        in_time(connection.exchange(&mut replies)).await.unwrap();
    }
    let Response::Get { item: Some(item), .. } = &replies[1].response else {
        panic!("the response has no value");
    };
    assert!(item.value == value);
    assert!(client(&[&node]).get("k").await.unwrap().item.unwrap().value == value);
}

#[tokio::test]
async fn broken_connection_leaves_requests_unknown() {
    let node = Fake::leader().await;
    let mut connection = Connection::connect(&node.addr(), &Hello::new("test")).await.unwrap();
    node.inject(Fault::ApplyAndDisconnect);
    connection.submit_put(Origin::NONE, b"k", b"v");
    let error = in_time(connection.exchange(&mut Vec::new()))
        .await
        .expect_err("the node closed the connection");
    assert_eq!(error.certainty(), Certainty::Unknown);
}

#[tokio::test]
async fn connection_to_another_cluster_fails_with_wrong_cluster() {
    let node = Fake::leader().await;
    let hello = Hello { cluster_id: Some(12345), ..Hello::new("test") };
    let refused = Connection::connect(&node.addr(), &hello).await.map(|_| ());
    let error = refused.expect_err("the cluster ID differs");
    assert_eq!(error.code(), ErrorCode::WrongCluster);
}

/// Regression: a waiting acquire failed when its session expired, although it held no lock yet.
#[tokio::test]
async fn waiting_acquire_rejoins_queue_in_new_session() {
    let node = Fake::leader().await;
    let client = client(&[&node]);
    let holder = client.session(TTL, "holder").await.unwrap();
    let guard = holder.lock("l", Wait::Try).await.unwrap().expect("the lock is free");
    let waiting = tokio::spawn({
        let client = client.clone();
        async move { client.lock("l", Wait::Forever, Duration::from_secs(1), "waiter").await }
    });
    node.until(|state| state.waiters == 1).await;
    node.end_session(holder.id() + 1);
    node.until(|state| state.waiters == 1).await;
    guard.release().await.unwrap();
    let guard =
        in_time(waiting).await.unwrap().unwrap().expect("`Wait::Forever` does not time out");
    assert_eq!(guard.session().id(), holder.id() + 2);
}

#[tokio::test]
async fn settle_waits_for_withdrawal_of_dropped_acquire() {
    let node = Fake::leader().await;
    let client = client(&[&node]);
    let holder = client.session(TTL, "holder").await.unwrap();
    let _guard = holder.lock("l", Wait::Try).await.unwrap().expect("the lock is free");
    let acquire = client.lock("l", Wait::Forever, TTL, "waiter");
    tokio::select! {
        _ = acquire => panic!("the lock is held"),
        () = node.until(|state| state.waiters == 1) => {}
    }
    client.settle().await.unwrap();
    assert_eq!(node.sessions(), 1, "only the holder's session remains");
}

/// Regression: a large value never finished transferring over a slow link. Only complete responses
/// counted as activity, so the connection timed out after 1 s and the transfer restarted.
#[tokio::test]
async fn large_value_crosses_slow_link_in_both_directions() {
    let node = Fake::leader().await;
    let proxy = proxy::slow(&node.addr(), 600_000).await;
    let client = Client::connect(&[proxy], ClientOptions::default()).unwrap();
    let client = client.with_timeout(Duration::from_secs(30));
    let value = Bytes::from(vec![7; 1_000_000]);
    client.put("large", value.clone()).await.unwrap();
    assert_eq!(client.get("large").await.unwrap().item.map(|item| item.value), Some(value));
    assert_eq!((node.executed(), node.connections()), (1, 1));
}

#[tokio::test]
async fn client_tells_the_user_to_upgrade_an_old_node() {
    let node = Fake::leader().await;
    node.speak_only_version_9();
    let through_client = client(&[&node]).get("k").await.unwrap_err();
    let direct = Connection::connect(&node.addr(), &Hello::new("test")).await.unwrap_err();
    for error in [through_client, direct] {
        assert_eq!(error.code(), ErrorCode::UnsupportedVersion);
        assert_eq!(error.certainty(), Certainty::NotDone);
        assert!(error.to_string().contains("0.1.6, stop all nodes and upgrade them"), "{error}");
    }
}

/// Polls `Watcher::next` until the node has registered the watch, then cancels the call. The watch
/// keeps running in the background.
async fn start_waiting(node: &Fake, watcher: &mut Watcher) {
    tokio::select! {
        biased;
        batch = watcher.next() => panic!("the keys are idle, but got {batch:?}"),
        () = node.until(|state| state.watches.len() == 1) => {}
    }
}

/// Reads from `watcher` until it reports that it has caught up, and returns the revisions of the
/// events read.
async fn catch_up(watcher: &mut Watcher) -> Vec<u64> {
    watcher.request_progress();
    let mut revisions = Vec::new();
    loop {
        let events = in_time(watcher.next()).await.expect("the node is healthy");
        if events.is_empty() {
            return revisions;
        }
        revisions.extend(events.iter().map(|event| event.revision));
    }
}

#[tokio::test]
async fn watcher_sees_each_event_once_across_connections() {
    let node = Fake::leader().await;
    let client = client(&[&node]);
    let session = client.session(TTL, "writer").await.unwrap();
    let mut watcher = client.watch(Watch::new(KeyRange::key("k"))).await.unwrap();
    start_waiting(&node, &mut watcher).await;
    let mut written = Vec::new();
    for _ in 0..4 {
        node.inject(Fault::ApplyAndDisconnect);
        for _ in 0..20 {
            written.push(session.put("k", "v").await.unwrap());
        }
    }
    assert_eq!(catch_up(&mut watcher).await, written);
    node.until(|state| state.watches.streams_opened == 5).await;
}

#[tokio::test]
async fn progress_advances_an_idle_watcher() {
    let node = Fake::leader().await;
    let client = client(&[&node]);
    let mut watcher = client.mirror(KeyRange::key("k"));
    assert_eq!(catch_up(&mut watcher).await, []);
    for _ in 0..3 {
        let revision = client.put("k", "v").await.unwrap();
        assert_eq!(catch_up(&mut watcher).await, [revision]);
        let other = client.put("other", "v").await.unwrap();
        assert_eq!(catch_up(&mut watcher).await, []);
        assert_eq!(watcher.upto(), Some(other.into()));
    }
    node.until(|state| state.watches.len() == 1).await;
}

#[tokio::test]
async fn repeated_progress_request_discards_the_earlier_result() {
    let node = Fake::leader().await;
    let client = client(&[&node]);
    let mut watcher = client.watch(Watch::new(KeyRange::key("k"))).await.unwrap();
    client.put("k", "v").await.unwrap();
    watcher.request_progress();
    assert_eq!(in_time(watcher.next()).await.unwrap().len(), 1);
    let newest = client.put("k", "v").await.unwrap();
    assert_eq!(catch_up(&mut watcher).await, [newest]);
}

#[tokio::test]
async fn unread_watcher_is_paused_and_loses_no_event() {
    let node = Fake::leader().await;
    let client = client(&[&node]);
    let mut watcher = client.watch(Watch::new(KeyRange::key("k"))).await.unwrap();
    start_waiting(&node, &mut watcher).await;
    let (value, mut written) = (Bytes::from(vec![7; 100_000]), Vec::new());
    for _ in 0..100 {
        written.push(client.put("k", value.clone()).await.unwrap());
    }
    node.until(|state| state.watches.len() == 0).await;
    assert_eq!(watcher.upto(), Some(1.into()), "buffered events are not delivered yet");
    assert_eq!(catch_up(&mut watcher).await, written);
    assert_eq!(node.connections(), 1);
}

#[tokio::test]
async fn open_stream_does_not_delay_settle_and_is_canceled_on_drop() {
    let node = Fake::leader().await;
    let client = client(&[&node]);
    let mut watcher = client.watch(Watch::new(KeyRange::key("k"))).await.unwrap();
    start_waiting(&node, &mut watcher).await;
    client.settle().await.unwrap();
    drop(watcher);
    node.until(|state| state.watches.len() == 0).await;
}

#[tokio::test]
async fn watcher_reports_compaction_on_every_call() {
    let node = Fake::leader().await;
    let client = client(&[&node]);
    let mut watcher = client.watch(Watch::new(KeyRange::key("k"))).await.unwrap();
    let newest = client.put("k", "v").await.unwrap();
    client.compact(newest).await.unwrap();
    for _ in 0..2 {
        assert_eq!(in_time(watcher.next()).await.unwrap_err().code(), ErrorCode::Compacted);
        assert_eq!(watcher.upto(), Some(1.into()));
    }
}

#[tokio::test]
async fn watcher_retries_an_error_that_it_did_not_wait_for() {
    let node = Fake::leader().await;
    let client = client(&[&node]);
    let mut watcher = client.watch(Watch::new(KeyRange::key("k"))).await.unwrap();
    assert_eq!(catch_up(&mut watcher).await, []);
    node.fail_watches(ErrorCode::Internal);
    let revision = client.put("k", "v").await.unwrap();
    assert_eq!(in_time(watcher.next()).await.unwrap()[0].revision, revision);

    let (result, ()) =
        tokio::join!(in_time(watcher.next()), async { node.fail_watches(ErrorCode::Internal) });
    assert_eq!(result.unwrap_err().code(), ErrorCode::Internal);
}

/// Regression: the bulk client kept its first token, so `holdfast tail` exited at the first
/// ephemeral key after the token was rotated.
#[tokio::test]
async fn bulk_client_logs_in_again_with_a_rotated_token() {
    let name = format!("bulk-token-{}", std::process::id());
    let file = std::path::Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    let (valid_token, receiver) = tokio::sync::watch::channel("first");
    let mut options = ClientOptions::default();
    options.login = Some(Login::Token("first".to_owned()));
    options.login_file = Some(file.clone());
    let mut client = BulkClient::new(&[fake::bulk::start(receiver).await], options);
    // The first rotation precedes the connection, and the second one ends its login.
    for token in ["second", "third"] {
        std::fs::write(&file, token).unwrap();
        valid_token.send_replace(token);
        assert_eq!(client.leases().await.unwrap(), []);
    }
    std::fs::remove_file(&file).unwrap();
    valid_token.send_replace("unknown to the client");
    assert_eq!(client.leases().await.unwrap_err().code(), ErrorCode::Unauthenticated);
}

//! Sessions and locks against real processes.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use client::{Client, ClientOptions, Condition, ErrorCode, KeyRange, Operation, Wait};
use tests::cluster::PATIENCE;
use tokio::task::JoinSet;

use super::{run, runtime, three_nodes};

const TTL: Duration = Duration::from_secs(2);

#[test]
fn lock_passes_to_the_next_waiter_with_a_higher_token() {
    run(async {
        let cluster = three_nodes();
        cluster.leader().await;
        let client = cluster.client();
        let first = client.session(TTL, "first").await.unwrap();
        let second = client.session(TTL, "second").await.unwrap();
        let held = first.lock("job", Wait::Try).await.unwrap().expect("the lock is free");
        assert!(second.lock("job", Wait::Try).await.unwrap().is_none());
        let waiting = tokio::spawn(async move {
            let guard =
                second.lock("job", Wait::Forever).await.unwrap().expect("the wait has no timeout");
            (guard.token(), second)
        });
        while client.lock_state("job").await.unwrap().waiters == 0 {
            tokio::task::yield_now().await;
        }
        let token = held.token();
        held.release().await.unwrap();
        let (next, _second) = waiting.await.unwrap();
        assert!(next > token);
    });
}

#[test]
fn lock_survives_the_leader_and_ends_with_its_session() {
    run(async {
        let mut cluster = three_nodes();
        let leader = cluster.leader().await;
        let client = cluster.client().with_timeout(PATIENCE);
        // The holder gets its own runtime, so that it can die without closing its session.
        let owner = runtime();
        let endpoints = cluster.endpoints();
        let acquired = owner.spawn(async move {
            let client = Client::connect(&endpoints, ClientOptions::default()).unwrap();
            let session = client.session(TTL, "holder").await.unwrap();
            session.lock("job", Wait::Try).await.unwrap().expect("the lock is free")
        });
        let held = acquired.await.unwrap();
        let token = held.token();
        cluster.kill(leader);
        cluster.start_node(leader);
        let state = client.lock_state("job").await.unwrap();
        assert_eq!(state.holder.map(|holder| holder.token), Some(token));
        owner.shutdown_background();
        std::mem::forget(held);
        let waiter = client.session(TTL, "waiter").await.unwrap();
        let guard =
            waiter.lock("job", Wait::Forever).await.unwrap().expect("the wait has no timeout");
        assert!(guard.token() > token);
    });
}

#[test]
fn acquire_that_waits_too_long_is_told_so_and_leaves_the_queue() {
    run(async {
        let cluster = three_nodes();
        cluster.leader().await;
        let client = cluster.client();
        let first = client.session(TTL, "first").await.unwrap();
        let second = client.session(TTL, "second").await.unwrap();
        let _held = first.lock("job", Wait::Try).await.unwrap().expect("the lock is free");
        assert!(second.lock("job", Wait::Millis(200)).await.unwrap().is_none());
        assert_eq!(client.lock_state("job").await.unwrap().waiters, 0);
    });
}

/// Each paused holder and its successor both believe that they hold the lock. Only the store can
/// tell which one does.
#[test]
fn holders_that_were_paused_for_too_long_are_refused_by_the_store() {
    const HOLDERS: usize = 500;
    run(async {
        let cluster = three_nodes();
        cluster.leader().await;
        let client = cluster.client().with_timeout(PATIENCE);
        // Shutting down this runtime simulates a paused process.
        let paused = runtime();
        let endpoints = cluster.endpoints();
        let acquired = paused.spawn(async move {
            let client = Client::connect(&endpoints, ClientOptions::default()).unwrap();
            let mut holders = JoinSet::new();
            for number in 0..HOLDERS {
                let client = client.with_timeout(PATIENCE);
                holders.spawn(async move {
                    let session = client.session(TTL, "paused").await.unwrap();
                    let guard = session.lock(format!("job/{number}"), Wait::Try).await.unwrap();
                    (number, guard.expect("the lock is free"))
                });
            }
            holders.join_all().await
        });
        let held = acquired.await.unwrap();
        paused.shutdown_background();
        let mut refused = JoinSet::new();
        for (number, guard) in &held {
            let (client, name, token) = (client.clone(), format!("job/{number}"), guard.token());
            refused.spawn(async move {
                let session = client.session(PATIENCE, "next").await.unwrap();
                let next = session.lock(name.clone(), Wait::Forever).await.unwrap().unwrap();
                assert!(next.token() > token);
                let write = |token| {
                    let held = Operation::Require(Condition::holds(name.clone(), token));
                    client.transaction([held, Operation::put(name.clone(), token.to_string())])
                };
                write(next.token()).await.unwrap();
                assert_eq!(write(token).await.unwrap_err().code(), ErrorCode::NotHolder);
                let stored = client.get(name.clone()).await.unwrap().item.unwrap().value;
                assert_eq!(stored, next.token().to_string());
            });
        }
        assert_eq!(refused.join_all().await.len(), HOLDERS);
        std::mem::forget(held);
    });
}

#[test]
fn a_thousand_waiters_get_a_lock_in_the_order_in_which_they_came() {
    const WAITERS: usize = 1_000;
    run(async {
        let cluster = three_nodes();
        cluster.leader().await;
        let client = cluster.client().with_timeout(PATIENCE);
        let first = client.lock("job", Wait::Try, PATIENCE, "first").await.unwrap().unwrap();
        let (granted, mut waiters) = (Mutex::new(Vec::new()), JoinSet::new());
        let granted = Arc::new(granted);
        for number in 0..WAITERS {
            let session = client.session(PATIENCE, "waiter").await.unwrap();
            let granted = Arc::clone(&granted);
            waiters.spawn(async move {
                let guard = session.lock("job", Wait::Forever).await.unwrap().unwrap();
                granted.lock().unwrap().push((number, guard.token()));
                guard.release().await.unwrap();
            });
            while (client.lock_state("job").await.unwrap().waiters as usize) <= number {
                tokio::task::yield_now().await;
            }
        }
        first.release().await.unwrap();
        waiters.join_all().await;
        let granted = granted.lock().unwrap();
        assert!(granted.iter().map(|(number, _)| *number).eq(0..WAITERS), "{granted:?}");
        assert!(granted.is_sorted_by(|(_, token), (_, next)| token < next));
    });
}

/// Regression test: a client configured with only the leader's address lost its locks when that
/// node died.
#[test]
fn client_that_was_given_one_address_goes_on_when_that_node_is_gone() {
    run(async {
        let mut cluster = three_nodes();
        let leader = cluster.leader().await;
        let client = Client::connect(&[cluster.endpoint(leader)], ClientOptions::default());
        let client = client.unwrap().with_timeout(PATIENCE);
        let mut watcher = client.mirror(KeyRange::key("k"));
        assert!(watcher.next().await.unwrap().is_empty());
        let guard = client.lock("job", Wait::Try, PATIENCE, "holder").await.unwrap().unwrap();
        cluster.kill(leader);
        guard.session().put("k", "1").await.unwrap();
        assert_eq!(watcher.next().await.unwrap().len(), 1);
        guard.release().await.unwrap();
    });
}

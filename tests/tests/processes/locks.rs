//! Sessions and locks against real processes.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use client::{Condition, ErrorCode, KeyRange, LockOptions, Operation, Wait};
use tests::cluster::{Observe, WAIT_TIMEOUT, connect};
use tokio::task::JoinSet;

use super::{one_node, ready, run, runtime, three_nodes};

const TTL: Duration = Duration::from_secs(2);

#[test]
fn lock_survives_failover_and_expires_with_its_session() {
    run(async {
        let mut cluster = three_nodes();
        let leader = cluster.leader().await;
        let client = cluster.client().with_timeout(WAIT_TIMEOUT);
        // The holder gets its own runtime, so that it can die without closing its session.
        let owner = runtime();
        let endpoints = cluster.endpoints();
        let acquired = owner.spawn(async move {
            let client = connect(&endpoints);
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
fn acquire_with_holds_every_name_or_fails() {
    run(async {
        let cluster = one_node();
        let (client, options) = (ready(&cluster).await, LockOptions::default());
        let both = client.acquire_with(["from", "to"], options, Wait::Try, WAIT_TIMEOUT, "first");
        let both = both.await.unwrap();
        let second = both.session().acquire_with(["other", "to"], options, Wait::Try).await;
        assert_eq!(second.unwrap_err(), client::Error::LockUnavailable { name: "other".into() });
    });
}

/// Each paused lock holder and its successor both believe that they hold the lock. Only the store
/// can tell which one does, by the fencing token.
#[test]
fn paused_holders_are_fenced_by_the_store() {
    const HOLDERS: usize = 500;
    run(async {
        let cluster = one_node();
        let client = ready(&cluster).await;
        // The lock holders run on their own runtime. Shutting it down later simulates a paused
        // process.
        let paused = runtime();
        let endpoints = cluster.endpoints();
        let acquired = paused.spawn(async move {
            let client = connect(&endpoints);
            let mut holders = JoinSet::new();
            for number in 0..HOLDERS {
                let client = client.with_timeout(WAIT_TIMEOUT);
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
                let session = client.session(WAIT_TIMEOUT, "next").await.unwrap();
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
fn thousand_waiters_acquire_a_lock_in_fifo_order() {
    const WAITERS: usize = 1_000;
    run(async {
        let cluster = one_node();
        let client = ready(&cluster).await;
        let first = client.lock("job", Wait::Try, WAIT_TIMEOUT, "first").await.unwrap().unwrap();
        let (granted, mut waiters) = (Mutex::new(Vec::new()), JoinSet::new());
        let granted = Arc::new(granted);
        let mut sessions = JoinSet::new();
        for _ in 0..WAITERS {
            let client = client.clone();
            sessions.spawn(async move { client.session(WAIT_TIMEOUT, "waiter").await.unwrap() });
        }
        for (number, session) in sessions.join_all().await.into_iter().enumerate() {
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
fn client_with_one_endpoint_survives_the_loss_of_that_node() {
    run(async {
        let mut cluster = three_nodes();
        let leader = cluster.leader().await;
        let client = connect(&[cluster.endpoint(leader)]).with_timeout(WAIT_TIMEOUT);
        let mut watcher = client.mirror(KeyRange::key("k"));
        assert!(watcher.next().await.unwrap().is_empty());
        let guard = client.lock("job", Wait::Try, WAIT_TIMEOUT, "holder").await.unwrap().unwrap();
        cluster.kill(leader);
        guard.session().put("k", "1").await.unwrap();
        assert_eq!(watcher.next().await.unwrap().len(), 1);
        guard.release().await.unwrap();
    });
}

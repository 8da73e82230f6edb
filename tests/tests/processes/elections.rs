//! The client's leader election API, tested against real processes.

use std::time::Duration;

use bytes::Bytes;
use client::{Condition, ErrorCode, Leadership, Observer, Operation, Session, SessionState, Wait};
use tests::cluster::{Observe, WAIT_TIMEOUT, connect};
use tokio::runtime::Builder;
use tokio::sync::oneshot;

use super::{one_node, ready, run, three_nodes};

const TTL: Duration = Duration::from_secs(2);

async fn campaign(session: &Session, value: &'static str) -> Leadership {
    let leadership = session.campaign("chief", value, Wait::Forever).await;
    leadership.expect("the cluster is available").expect("the wait has no timeout")
}

/// The value of the next leader that an observer sees, or `NO_LEADER`.
async fn next(observer: &mut Observer) -> Bytes {
    let leader = observer.next().await.expect("the cluster is available");
    leader.map_or(NO_LEADER, |leader| leader.value)
}

const NO_LEADER: Bytes = Bytes::from_static(b"no leader");

#[test]
fn candidates_lead_in_order_and_observers_see_every_change() {
    run(async {
        let cluster = one_node();
        let client = ready(&cluster).await;
        let mut observer = client.observe("chief");
        assert_eq!(next(&mut observer).await, NO_LEADER);
        let (first, second) = tokio::join!(
            client.session(WAIT_TIMEOUT, "first"),
            client.session(WAIT_TIMEOUT, "second")
        );
        let (first, second) = (first.unwrap(), second.unwrap());
        let mut leads = campaign(&first, "first").await;
        assert!(second.campaign("chief", "second", Wait::Try).await.unwrap().is_none());
        let id = second.id();
        let waiting = tokio::spawn(async move {
            let leadership = campaign(&second, "second").await;
            (leadership.token(), leadership)
        });
        while client.lock_state("chief").await.unwrap().waiters == 0 {
            tokio::task::yield_now().await;
        }
        leads.proclaim("first, still").await.unwrap();
        let token = leads.token();
        leads.resign().await.unwrap();
        let (next_token, _leads) = waiting.await.unwrap();
        assert!(next_token > token);
        for seen in ["first", "first, still", "no leader"] {
            assert_eq!(next(&mut observer).await, seen);
        }
        let leader = observer.next().await.unwrap().expect("the second leads");
        assert_eq!((&leader.value[..], leader.session), (&b"second"[..], id));
        let late = client.observe("chief").next().await.unwrap();
        assert_eq!(late, Some(leader), "a new observer sees the current leader");
    });
}

/// A client wins an election and then pauses for longer than its session's TTL. When it resumes, it
/// still believes that it is the leader.
#[test]
fn paused_leader_is_replaced_and_fenced() {
    run(async {
        let cluster = one_node();
        let client = ready(&cluster).await;
        let endpoints = cluster.endpoints();
        let (wake, asleep) = std::sync::mpsc::channel();
        let (tell, told) = oneshot::channel();
        let sleeper = tokio::task::spawn_blocking(move || {
            let runtime = Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async {
                let client = connect(&endpoints);
                let session = client.session(TTL, "sleeper").await.unwrap();
                let mut leads = campaign(&session, "sleeper").await;
                tell.send(leads.token()).unwrap();
                // Simulate a paused process: blocking the only runtime thread also stops the
                // session's keep-alives.
                asleep.recv().unwrap();
                leads.proclaim("sleeper, again").await
            })
        });
        let token = told.await.unwrap();
        let mut observer = client.observe("chief");
        assert_eq!(next(&mut observer).await, "sleeper");

        let awake = client.session(WAIT_TIMEOUT, "awake").await.unwrap();
        let leads = campaign(&awake, "awake").await;
        assert_eq!(next(&mut observer).await, NO_LEADER);
        assert_eq!(next(&mut observer).await, "awake");
        wake.send(()).unwrap();
        assert!(sleeper.await.unwrap().is_err());

        let order = |token| {
            [Operation::Require(Condition::holds("chief", token)), Operation::put("order", "go")]
        };
        let late = client.transaction(order(token)).await;
        assert_eq!(late.unwrap_err().code(), ErrorCode::NotHolder);
        awake.transaction(order(leads.token())).await.unwrap();
        assert_eq!(next(&mut client.observe("chief")).await, "awake");
    });
}

#[test]
fn leadership_survives_failovers_and_is_released_on_drop() {
    run(async {
        let mut cluster = three_nodes();
        let client = ready(&cluster).await;
        let session = client.session(WAIT_TIMEOUT, "candidate").await.unwrap();
        let mut leads = campaign(&session, "0").await;
        for number in 1..=3 {
            let node = cluster.leader().await;
            cluster.kill(node);
            leads.proclaim(number.to_string()).await.unwrap();
            cluster.start_node(node);
        }
        let node = cluster.leader().await;
        cluster.kill(node);
        // Cancel the `proclaim` call while it is in flight, and drop the leadership without
        // waiting.
        tokio::time::timeout(Duration::from_millis(1), leads.proclaim("unheard")).await.ok();
        drop(leads);
        client.settle().await.unwrap();
        let mut observer = client.observe("chief");
        assert_eq!(next(&mut observer).await, NO_LEADER);
        assert_eq!(client.lock_state("chief").await.unwrap().holder, None);
        assert_eq!(session.state(), SessionState::Safe);
    });
}

/// Regression test: when an election leader's lock was revoked, its published value stayed visible
/// until its session expired.
#[test]
fn revoked_leader_removes_only_its_own_value() {
    run(async {
        let cluster = one_node();
        let client = ready(&cluster).await;
        let session = client.session(WAIT_TIMEOUT, "former").await.unwrap();
        let mut former = campaign(&session, "former").await;
        client.revoke_lock("chief", former.token()).await.unwrap();
        let mut observer = client.observe("chief");
        assert_eq!(next(&mut observer).await, "former");
        assert_eq!(former.proclaim("still").await.unwrap_err().code(), ErrorCode::NotHolder);
        assert_eq!(former.resign().await.unwrap_err().code(), ErrorCode::NotHolder);
        assert_eq!(next(&mut observer).await, NO_LEADER);

        let former = campaign(&session, "former").await;
        client.revoke_lock("chief", former.token()).await.unwrap();
        let other = client.session(WAIT_TIMEOUT, "next").await.unwrap();
        let _leads = campaign(&other, "next").await;
        drop(former);
        client.settle().await.unwrap();
        assert_eq!(next(&mut client.observe("chief")).await, "next");
    });
}

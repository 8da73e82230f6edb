//! Batched keep-alives, backpressure, and the end of a connection.

use protocol::{Certainty, ErrorCode, Limits, Request, Response};
use service::simulated::Cluster;
use service::{Busy, Credentials, Order, Output};

use crate::client::{Client, execute, get, put};

fn open_session(cluster: &mut Cluster, client: &mut Client) -> u64 {
    client.submit(Request::SessionOpen { nonce: 1, ttl_ms: 1_000, label: "test".into() });
    let Ok(Response::SessionOpened { session, .. }) = client.reply(cluster) else { panic!() };
    session
}

#[test]
fn many_touches_through_a_follower_cost_two_keep_alives() {
    let mut cluster = Cluster::start(3);
    let mut client = Client::of(&cluster, cluster.follower());
    let session = open_session(&mut cluster, &mut client);
    // Ten rounds of 500 ms outlast the session's TTL of 1 s, so the session survives only if the
    // keep-alives work.
    for _ in 0..10 {
        (0..100).for_each(|_| client.dispatcher.touch(session).unwrap());
        for _ in 0..2 {
            let output = client.next(&mut cluster);
            assert!(matches!(output, Output::KeptAlive { ttl_ms: Ok(1_000), .. }), "{output:?}");
        }
        client.assert_silent(&mut cluster, 500);
    }
    client.assert_silent(&mut cluster, 3_000);
    client.dispatcher.touch(session).unwrap();
    let Output::KeptAlive { ttl_ms: Err(error), .. } = client.next(&mut cluster) else { panic!() };
    assert_eq!(error.code, ErrorCode::SessionUnknown);
}

#[test]
fn full_connection_is_busy_until_its_replies_are_taken_but_accepts_touches() {
    for order in [Order::Any, Order::Fifo] {
        let limits = Limits { inflight_requests_max: 2, ..Limits::default() };
        let mut cluster = Cluster::with_limits(3, limits);
        let mut client = Client::with_order(&cluster, cluster.follower(), order);
        client.submit(get("a"));
        client.submit(put("a", 1));
        assert_eq!(client.dispatcher.submit(9, get("a")), Err(Busy));
        client.reply(&mut cluster).unwrap();
        client.reply(&mut cluster).unwrap();
        client.submit(put("a", 1));
        client.submit(put("a", 1));
        assert_eq!(client.dispatcher.touch(1), Ok(()));
    }
}

#[tokio::test]
async fn handle_reports_the_end_of_its_node() {
    let mut cluster = Cluster::start(1);
    let mut handle = cluster.service(1).connect(Credentials::default(), Order::Any).await.unwrap();
    assert!(cluster.budget(1).held_bytes() > 0, "a connection counts against the memory budget");
    cluster.drive(handle.call(put("a", 1))).await.unwrap();
    cluster.stop(1);
    let Output::Closed(error) = cluster.drive(handle.next()).await else { panic!() };
    assert_eq!((error.code, error.certainty), (ErrorCode::ShuttingDown, Certainty::NotDone));
    assert_eq!(handle.call(put("a", 2)).await.unwrap_err().code, ErrorCode::ShuttingDown);
}

/// Regression test: a stopping leader ignored forwarded writes once it had handed over leadership.
/// A follower that learned of the new term slightly later reported an unknown outcome.
#[test]
fn write_forwarded_to_a_stopping_former_leader_is_safe_to_retry() {
    let mut cluster = Cluster::start(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let term = cluster.service(leader).term();
    cluster.isolate(follower);
    execute(&mut cluster, [put("a", 1)]);
    cluster.stop(leader);
    cluster.run_until(|it| (it.service(leader).term() > term).then_some(()));
    cluster.end_isolation();
    let mut client = Client::of(&cluster, follower);
    client.submit(put("b", 1));
    let error = client.reply(&mut cluster).unwrap_err();
    assert_eq!((error.code, error.certainty), (ErrorCode::Unavailable, Certainty::NotDone));
    assert!(error.message.starts_with(&format!("node {leader}:")), "{error}");
}

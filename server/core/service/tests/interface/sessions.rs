//! Keep-alives, backpressure, and the end of a connection.

use bytes::BytesMut;
use protocol::{Certainty, ErrorCode, Limits, Origin, Request, Response};
use service::authenticator::Caller;
use service::native::Connection;
use service::simulated::Cluster;
use service::{Busy, Credentials, Output};

use crate::client::{Client, execute, get, put};

#[test]
fn full_connection_is_busy_until_its_replies_are_taken() {
    let limits = Limits { inflight_requests_max: 2, ..Limits::default() };
    let mut cluster = Cluster::with_limits(3, limits);
    let mut client = Client::of(&cluster, cluster.follower());
    client.submit(get("a"));
    client.submit(put("a", 1));
    assert_eq!(client.dispatcher.submit(9, get("a")), Err(Busy));
    client.reply(&mut cluster).unwrap();
    client.reply(&mut cluster).unwrap();
    client.submit(put("a", 1));
    client.submit(put("a", 1));
}

/// Regression: keep-alives were stuck behind the requests of a client that read its replies slowly.
#[test]
fn native_session_whose_keep_alives_are_not_read_lives_exactly_while_its_client_reads() {
    let mut cluster = Cluster::start(3);
    let value = vec![7; 100_000].into();
    execute(&mut cluster, [Request::Put { origin: Origin::NONE, key: "a".into(), value }]);
    let service = cluster.service(cluster.leader()).clone();
    let mut connection = Connection::new(&service, Caller::Nobody, BytesMut::new());
    let mut wire = BytesMut::new();
    Request::SessionOpen { nonce: 1, ttl_ms: 1_000, label: "test".into() }
        .encode_into(1, &mut wire);
    (2..1_000).for_each(|id| get("a").encode_into(id, &mut wire));
    connection.receive(&wire);
    let mut run = |checks, reads: bool| {
        for _ in 0..checks {
            if reads {
                connection.take_output();
            }
            for _ in 0..250 {
                connection.take_answers();
                connection.work();
                cluster.step();
            }
            assert!(connection.holds_back_keep_alives());
            connection.renew_sessions(cluster.now_ms());
        }
        service.state().read().sessions().count()
    };
    assert_eq!([run(12, true), run(6, false)], [1, 0]);
}

#[tokio::test]
async fn handle_reports_the_end_of_its_node() {
    let mut cluster = Cluster::start(1);
    let mut handle = cluster.service(1).connect(Credentials::default()).await.unwrap();
    assert!(cluster.budget(1).held_bytes() > 0, "a connection counts against the memory budget");
    cluster.drive(handle.call(put("a", 1))).await.unwrap();
    cluster.stop(1);
    let Output::Closed(error) = cluster.drive(handle.next()).await else { panic!() };
    assert_eq!((error.code, error.certainty), (ErrorCode::ShuttingDown, Certainty::NotDone));
    assert_eq!(handle.call(put("a", 2)).await.unwrap_err().code, ErrorCode::ShuttingDown);
}

#[test]
fn answer_for_a_closed_connection_does_not_reach_the_next_connection() {
    let mut cluster = Cluster::start(3);
    let mut closed = Client::of(&cluster, 1);
    closed.submit(put("a", 1));
    closed.dispatcher.process();
    drop(closed);
    let mut next = Client::of(&cluster, 1);
    let delete = Request::Delete { origin: Origin::NONE, key: "absent".into() };
    let reply = next.call(&mut cluster, delete).unwrap();
    assert!(!matches!(reply, Response::Put { .. }), "{reply:?}");
    next.assert_silent(&mut cluster, 100);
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
    let error = client.call(&mut cluster, put("b", 1)).unwrap_err();
    assert_eq!((error.code, error.certainty), (ErrorCode::Unavailable, Certainty::NotDone));
    assert!(error.message.starts_with(&format!("node {leader}:")), "{error}");
}

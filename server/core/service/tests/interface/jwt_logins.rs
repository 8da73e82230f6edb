//! What the end of a JWT login does to the operations of a connection.

use std::task::{Context, Waker};

use bytes::BytesMut;
use protocol::{
    Certainty, ErrorCode, KeyRange, Login, Operation, Origin, Request, Response, Scan, Wait, frame,
};
use service::auth::{Claims, Identity};
use service::authenticator::Caller;
use service::jwt::login_ended;
use service::jwt::simulated::{Issuer, NOW_S};
use service::native::Connection;
use service::simulated::Cluster;
use service::znodes::ZnodeOp;
use service::{Credentials, Output, Source, ZnodeConnection};
use state::{ADMIN_ROLE, Record};

use crate::client::{Client, execute, get, put, put_record, transaction};

/// Enables authentication, and logs `ann` in at the leader. Also returns a function that lets her
/// token expire.
async fn start() -> (Cluster, Caller, impl Fn()) {
    let (mut cluster, issuer) = (Cluster::start(3), Issuer::new(1));
    let records = [Record::User("ann"), Record::Member { user: "ann", role: ADMIN_ROLE }];
    execute(&mut cluster, [transaction(records.map(|it| Operation::put(it.to_key(), "")))]);
    let (service, verifier) = (cluster.service(cluster.leader()).clone(), issuer.verifier());
    service.accept_jwts(verifier.clone());
    let login = Some(Login::Token(issuer.token("ann", NOW_S + 1)));
    let caller = service.authenticate(Credentials { login, ..Credentials::default() });
    let caller = cluster.drive(caller).await.unwrap();
    (cluster, caller, move || verifier.advance((NOW_S + 1) * 1_000))
}

fn connect(cluster: &Cluster, caller: Caller) -> Client {
    let mut client = Client::of(cluster, cluster.leader());
    client.dispatcher.set_caller(caller);
    client
}

#[tokio::test]
async fn expiry_answers_the_writes_in_flight_and_fails_everything_else_as_retryable() {
    let (mut cluster, caller, expire) = start().await;
    let mut client = connect(&cluster, caller);
    client.watch("watched/", cluster.service(cluster.leader()).revision());
    client.page(&mut cluster);
    let scan = Operation::Read(Scan::new(KeyRange::key("key")));
    let writes = [put("key", 1), transaction([Operation::put("key", "2"), scan])];
    let writes = writes.map(|write| client.submit(write));
    client.submit(get("key"));
    client.dispatcher.process();
    expire();
    client.submit(put("late", 1));
    let (mut answered, mut failed) = (Vec::new(), 0);
    let error = loop {
        #[expect(clippy::wildcard_enum_match_arm, reason = "any other output fails the test")]
        match client.next(&mut cluster) {
            Output::Reply { id, result: Ok(_), .. } => answered.push(id),
            Output::Reply { result: Err(error), .. } | Output::WatchFailed { error, .. } => {
                assert_eq!(error, login_ended());
                failed += 1;
            }
            Output::Closed(error) => break error,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!((answered, failed), (writes.to_vec(), 3));
    assert_eq!(error, login_ended());
    let leader = cluster.leader();
    assert!(cluster.service(leader).state().read().get(b"late").is_none());
}

/// Returns a native connection whose request 1 waits for a lock.
fn wait_for_lock(cluster: &mut Cluster, caller: Caller) -> Connection {
    let acquire = |session| {
        let origin = Origin { session, sequence: 1, lowest_unanswered: 1 };
        Request::LockAcquire { origin, name: "lock".into(), wait: Wait::Forever }
    };
    let mut holder = connect(cluster, Caller::Administrator);
    let session = holder.open_session(cluster, "holder");
    holder.call(cluster, acquire(session)).unwrap();
    let open = Request::SessionOpen { nonce: 2, ttl_ms: 60_000, label: "waiter".into() };
    let opened = connect(cluster, caller.clone()).call(cluster, open);
    let Ok(Response::SessionOpened { session, .. }) = opened else { panic!("{opened:?}") };

    let mut input = BytesMut::new();
    acquire(session).encode_into(1, &mut input);
    let mut waiter = Connection::new(cluster.service(cluster.leader()), caller, input);
    assert!(waiter.work());
    (0..100).for_each(|_| cluster.step());
    waiter
}

/// Returns the request ID, the code and the certainty of each error in the connection's output.
fn take_errors(connection: &mut Connection) -> Vec<(u64, ErrorCode, Certainty)> {
    let mut output = connection.take_output();
    let frames = std::iter::from_fn(|| frame::decode(&mut output, u32::MAX).unwrap());
    let errors = frames.map(|it| {
        let response = Response::decode(it.header.kind, it.body).unwrap();
        let Response::Error(error) = response else { panic!("{response:?}") };
        (it.header.request_id, error.code, error.certainty)
    });
    errors.collect()
}

/// Regression: the close had an unknown outcome, and so had every write that was on its way.
#[tokio::test]
async fn expiry_closes_with_not_done_after_it_has_answered_a_waiting_acquire() {
    let (mut cluster, caller, expire) = start().await;
    let mut waiter = wait_for_lock(&mut cluster, caller);
    let (queue, mut cx) = (waiter.queue(), Context::from_waker(Waker::noop()));
    // Consume any earlier signal.
    if queue.poll_ready(&mut cx).is_ready() {
        assert!(waiter.work());
    }
    assert!(queue.poll_ready(&mut cx).is_pending());
    expire();
    assert!(queue.poll_ready(&mut cx).is_ready());
    assert!(!waiter.work());
    let expected = [
        (1, ErrorCode::Unavailable, Certainty::Unknown),
        (0, ErrorCode::Unavailable, Certainty::NotDone),
    ];
    assert_eq!(take_errors(&mut waiter), expected);
}

/// Regression: a connection with a revoked credential closed without an error, or stayed open for as
/// long as an acquisition waited.
#[tokio::test]
async fn revocation_closes_with_not_done_after_it_has_answered_a_waiting_acquire() {
    let (mut cluster, caller, _) = start().await;
    let mut waiter = wait_for_lock(&mut cluster, caller);
    let mut administrator = connect(&cluster, Caller::Administrator);
    administrator.call(&mut cluster, put_record(Record::User("bob"))).unwrap();
    let delete = transaction([Operation::delete(Record::User("ann").to_key())]);
    administrator.call(&mut cluster, delete).unwrap();
    let mut input = BytesMut::new();
    put("key", 1).encode_into(2, &mut input);
    waiter.receive(&input);
    assert!(!waiter.work());
    let expected = [
        (2, ErrorCode::Unauthenticated, Certainty::NotDone),
        (1, ErrorCode::Unavailable, Certainty::Unknown),
        (0, ErrorCode::Unavailable, Certainty::NotDone),
    ];
    assert_eq!(take_errors(&mut waiter), expected);
}

#[tokio::test]
async fn expiry_fails_a_queued_read_before_it_closes_the_connection() {
    let (mut cluster, caller, expire) = start().await;
    let mut client = connect(&cluster, caller);
    client.submit(get("key"));
    expire();
    assert!(client.dispatcher.take_output().is_none());
    assert_eq!(client.reply(&mut cluster), Err(login_ended()));
}

#[tokio::test]
async fn expiry_ends_cached_identities_and_administrative_access() {
    let (mut cluster, _, expire) = start().await;
    let service = cluster.service(cluster.leader()).clone();
    let token = Issuer::new(1).token("ann", NOW_S + 1);
    let claims = Claims { token: Some(token.as_bytes()), ..Claims::default() };
    let identity = cluster.drive(Identity::verify(&service, claims)).await.unwrap();
    let credentials = Credentials { login: Some(Login::Token(token)), ..Credentials::default() };
    let mut handle = cluster.drive(service.connect(credentials)).await.unwrap();
    assert!(identity.is_current(&service) && handle.sessions(0, 1).is_ok());
    expire();
    assert!(!identity.is_current(&service));
    assert_eq!(handle.sessions(0, 1), Err(login_ended()));
}

#[tokio::test]
async fn expiry_wakes_and_refuses_a_zookeeper_client_that_logged_in_after_connecting() {
    let (cluster, caller, expire) = start().await;
    let service = cluster.service(cluster.leader());
    let mut connection = ZnodeConnection::open(service, Caller::Nobody, Source::default());
    connection.set_caller(caller);
    let (queue, mut cx) = (connection.queue(), Context::from_waker(Waker::noop()));
    assert!(connection.is_admitted() && queue.poll_ready(&mut cx).is_pending());
    expire();
    assert!(!connection.is_admitted() && queue.poll_ready(&mut cx).is_ready());
    connection.submit(1, ZnodeOp::Open { password: 1, timeout_ms: 30_000 });
    let (_, result) = connection.take_result().unwrap().unwrap();
    assert_eq!(result.err(), Some(login_ended()));
}

#[tokio::test]
async fn debug_output_contains_no_token() {
    let (_cluster, caller, _) = start().await;
    let token = Issuer::new(1).token("ann", NOW_S + 1);
    let claims = Claims { token: Some(token.as_bytes()), ..Claims::default() };
    let credentials =
        Credentials { login: Some(Login::Token(token.clone())), ..Credentials::default() };
    let shown = format!("{caller:?} {claims:?} {credentials:?}");
    // Every JWT starts with `eyJ`.
    assert!(!shown.contains("eyJ") && !shown.contains("101, 121, 74"), "{shown}");
}

#[tokio::test]
async fn deleting_the_user_ends_a_login_before_its_expiry() {
    let (mut cluster, caller, _) = start().await;
    let mut administrator = connect(&cluster, Caller::Administrator);
    administrator.call(&mut cluster, put_record(Record::User("bob"))).unwrap();
    let delete = transaction([Operation::delete(Record::User("ann").to_key())]);
    administrator.call(&mut cluster, delete).unwrap();
    let error = connect(&cluster, caller).call(&mut cluster, put("key", 1)).unwrap_err();
    assert_eq!(error.code, ErrorCode::Unauthenticated);
}

#[tokio::test]
async fn token_of_an_unknown_user_is_refused_before_authentication_is_enabled() {
    let (mut cluster, issuer) = (Cluster::start(1), Issuer::new(1));
    let service = cluster.service(cluster.leader()).clone();
    service.accept_jwts(issuer.verifier());
    let login = Some(Login::Token(issuer.token("ann", NOW_S + 1)));
    let caller = service.authenticate(Credentials { login, ..Credentials::default() });
    assert_eq!(cluster.drive(caller).await.unwrap_err().code, ErrorCode::Unauthenticated);
}

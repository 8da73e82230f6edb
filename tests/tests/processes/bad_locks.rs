//! Misuse of locks and sessions: each case has a specific error code and message, both on the wire
//! and in the client.

use std::time::Duration;

use bytes::Bytes;
use client::{Condition, Connection, LockOptions, Operation};
use kit::cluster::Cluster;
use protocol::{ErrorCode, Hello, LockMode, Origin, Request, Response, Wait};

use super::{one_node, ready, run};

/// An expected error code and a substring of its message.
type ExpectedError = (ErrorCode, &'static str);

const NO_SESSION: ExpectedError =
    (ErrorCode::SessionUnknown, "no such session; open a new session");
const ENDED: ExpectedError = (ErrorCode::SessionUnknown, "has expired or is closing");
const LOST: ExpectedError = (ErrorCode::SessionExpired, "the session is lost");
const NOT_HOLDER: ExpectedError = (ErrorCode::NotHolder, "does not hold the lock with this token");
const NOT_HELD: ExpectedError = (ErrorCode::NotHolder, "the lock is not held with this token");
const OTHER_LIMIT: ExpectedError = (ErrorCode::LimitDiffers, "another limit for this semaphore");
const NO_PERMITS: ExpectedError = (ErrorCode::BadRequest, "1 to 100000 permits, not 0");
const MANY_PERMITS: ExpectedError = (ErrorCode::BadRequest, "1 to 100000 permits, not 100001");
const TWICE: ExpectedError = (ErrorCode::BadRequest, "the lock \"a\" is named twice");
const NO_NAME: ExpectedError = (ErrorCode::BadRequest, "must name at least one lock");
const SHORT_TTL: ExpectedError =
    (ErrorCode::BadRequest, "TTL must be 1000 to 86400000 ms, not 999 ms");
const LONG_TTL: ExpectedError =
    (ErrorCode::BadRequest, "TTL must be 1000 to 86400000 ms, not 86400001 ms");

/// A time to live that outlasts every test.
const HOUR_MS: u64 = 3_600_000;

/// A raw connection that sends requests without validating them.
struct RawConnection(Connection);

impl RawConnection {
    async fn to(cluster: &Cluster) -> RawConnection {
        let connected = Connection::connect(&cluster.endpoint(1), &Hello::new("careless")).await;
        RawConnection(connected.expect("the node serves"))
    }

    async fn call(&mut self, request: &Request) -> Response {
        self.0.submit(request);
        let mut replies = Vec::new();
        self.0.exchange(&mut replies).await.expect("the connection stays open");
        replies.remove(0).response
    }

    async fn session(&mut self, nonce: u128, ttl_ms: u64) -> u64 {
        let opened = self.call(&open(nonce, ttl_ms)).await;
        let Response::SessionOpened { session, .. } = opened else { panic!("{opened:?}") };
        session
    }

    async fn token(&mut self, request: &Request) -> u64 {
        let granted = self.call(request).await;
        let Response::LockGranted { token } = granted else { panic!("{granted:?}") };
        token
    }
}

fn open(nonce: u128, ttl_ms: u64) -> Request {
    Request::SessionOpen { nonce, ttl_ms, label: Bytes::new() }
}

fn from(session: u64, sequence: u64) -> Origin {
    Origin { session, sequence, lowest_unanswered: 1 }
}

fn acquire(origin: Origin, name: &'static str, wait: Wait) -> Request {
    Request::LockAcquire { origin, name: name.into(), wait }
}

fn claim(origin: Origin, names: &[&'static str], mode: LockMode) -> Request {
    let names = names.iter().copied().map(Bytes::from).collect();
    Request::LockClaim { origin, names, mode, delay_ms: 0, wait: Wait::Try }
}

fn release(origin: Origin, name: &'static str, token: u64) -> Request {
    Request::LockRelease { origin, name: name.into(), token }
}

#[test]
fn lock_and_session_misuse_has_specific_errors_on_the_wire() {
    run(async {
        let cluster = one_node();
        ready(&cluster).await;
        let mut wire = RawConnection::to(&cluster).await;
        let (own, other) = (wire.session(1, HOUR_MS).await, wire.session(2, HOUR_MS).await);
        let expired = wire.session(3, 1_000).await;
        // Let the short-lived session take the lock, so that the next acquire returns only after
        // that session has expired.
        wire.call(&acquire(from(expired, 1), "held", Wait::Try)).await;
        let token = wire.token(&acquire(from(own, 1), "held", Wait::Forever)).await;
        wire.token(&claim(from(own, 2), &["three"], LockMode::Limited(3))).await;
        let table = [
            (acquire(from(u64::MAX, 1), "a", Wait::Try), NO_SESSION),
            (acquire(from(expired, 2), "a", Wait::Try), NO_SESSION),
            (release(from(expired, 3), "held", token), NO_SESSION),
            (Request::SessionKeepAlive { session: u64::MAX }, ENDED),
            (Request::SessionKeepAlive { session: expired }, ENDED),
            (release(from(own, 3), "held", token + 1), NOT_HOLDER),
            (release(from(own, 4), "free", token), NOT_HOLDER),
            (release(from(other, 1), "held", token), NOT_HOLDER),
            (claim(from(other, 2), &["three"], LockMode::Limited(2)), OTHER_LIMIT),
            (claim(from(other, 3), &["three"], LockMode::Shared), OTHER_LIMIT),
            (acquire(from(other, 4), "three", Wait::Try), OTHER_LIMIT),
            (claim(from(other, 5), &["held"], LockMode::Limited(3)), OTHER_LIMIT),
            (claim(from(other, 6), &["a"], LockMode::Limited(100_001)), MANY_PERMITS),
            (claim(from(other, 7), &["a", "b", "a"], LockMode::Exclusive), TWICE),
            (claim(from(other, 8), &[], LockMode::Exclusive), NO_NAME),
            (open(4, 999), SHORT_TTL),
            (open(5, 86_400_001), LONG_TTL),
        ];
        for (request, (code, message)) in table {
            let answer = wire.call(&request).await;
            let Response::Error(error) = &answer else { panic!("{request:?}: {answer:?}") };
            assert!(
                error.code == code && error.message.contains(message),
                "{request:?}: {error:?}"
            );
        }
        let released = wire.call(&release(from(own, 5), "held", token)).await;
        assert_eq!(released, Response::LockReleased, "no rejected request has released the lock");
    });
}

#[test]
fn lock_and_session_misuse_has_specific_errors_in_the_client() {
    run(async {
        let cluster = one_node();
        let client = ready(&cluster).await;
        let session = async |ttl_ms: u64| client.session(Duration::from_millis(ttl_ms), "").await;
        let (own, other) = (session(HOUR_MS).await.unwrap(), session(HOUR_MS).await.unwrap());
        let three = own.lock_with(["three"], LockOptions::limited(3), Wait::Try).await;
        let three = three.unwrap().unwrap();
        let revoked = own.lock("revoked", Wait::Try).await.unwrap().unwrap();
        client.revoke_lock("revoked", revoked.token()).await.unwrap();
        let ended = session(HOUR_MS).await.unwrap();
        let mut wire = RawConnection::to(&cluster).await;
        wire.call(&Request::SessionClose { session: ended.id() }).await;
        // This call makes sure that the client notices the closed session.
        assert!(ended.lock("a", Wait::Try).await.is_err());
        ended.lost().await;

        let take = async |names: Vec<&'static str>, options: LockOptions| {
            other.lock_with(names, options, Wait::Try).await.err()
        };
        let stale = Operation::Require(Condition::holds("three", three.token() + 1));
        let table = [
            (ended.lock("a", Wait::Try).await.err(), LOST),
            (revoked.release().await.err(), NOT_HOLDER),
            (own.transaction([stale]).await.err(), NOT_HELD),
            (take(vec!["three"], LockOptions::limited(2)).await, OTHER_LIMIT),
            (take(vec!["three"], LockOptions::shared()).await, OTHER_LIMIT),
            (take(vec!["three"], LockOptions::default()).await, OTHER_LIMIT),
            (take(vec!["a"], LockOptions::limited(0)).await, NO_PERMITS),
            (take(vec!["a"], LockOptions::limited(100_001)).await, MANY_PERMITS),
            (take(vec!["a", "b", "a"], LockOptions::default()).await, TWICE),
            (take(vec![], LockOptions::default()).await, NO_NAME),
            (session(999).await.err(), SHORT_TTL),
            (session(86_400_001).await.err(), LONG_TTL),
        ];
        for (row, (error, (code, message))) in table.into_iter().enumerate() {
            let Some(error) = error else { panic!("row {row} was not rejected: {message}") };
            assert!(
                error.code() == code && error.to_string().contains(message),
                "row {row}: {error:?}"
            );
        }
        three.release().await.expect("no rejected request has released the lock");
    });
}

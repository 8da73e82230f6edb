//! What a revoked login ends, and how failed logins affect a connection.

use protocol::{Error, ErrorCode, Origin};
use service::authenticator::Caller;
use state::Record;

use crate::acls::{certified, sasl, sasl_with};
use crate::harness::*;
use crate::slow::ping;

const SHORT: Session = Session { timeout_ms: 3_000, ..NEW };

/// Opens a session with a timeout of 3 s that holds the ephemeral znode `/lock`.
fn lock_holder(ensemble: &Ensemble, caller: Caller) -> Client {
    let mut client = ensemble.dial(1, |it| it.caller = caller).handshake(SHORT, 0).unwrap();
    client.create("/lock", EPHEMERAL);
    client
}

fn delete_user(ensemble: &Ensemble, user: &str) {
    let (origin, key) = (Origin::NONE, Record::User(user).to_key().into());
    ensemble.native(Caller::Administrator, protocol::Request::Delete { origin, key }).unwrap();
}

fn with_users(nodes: u64) -> Ensemble {
    let ensemble = Ensemble::start(nodes);
    ensemble.store(Record::User("ann"));
    ensemble.store(Record::User("bob"));
    ensemble
}

/// Sends a `digest` identity, and answers its login with `result` in place of the transport.
fn add_digest(client: &mut Client, result: Result<Caller, Error>) -> Option<i32> {
    client.send(&Request::auth("digest", "name:secret"));
    client.raw.connection.take_login().unwrap();
    client.raw.connection.logged_in(result);
    client.raw.connection.process(client.now_ms());
    client.reply().map(|reply| reply.code)
}

/// Regression test: pings needed no user, so a deleted user kept its locks indefinitely.
#[test]
fn ping_of_a_client_that_is_no_longer_admitted_closes_the_connection() {
    let (with_users, open) = (with_users(1), Ensemble::start(1));
    let holders = [lock_holder(&with_users, certified("ann")), lock_holder(&open, Caller::Nobody)];
    delete_user(&with_users, "ann");
    open.store(Record::User("bob"));
    for (mut holder, ensemble) in holders.into_iter().zip([with_users, open]) {
        holder.send(&Request::ping());
        holder.assert_closes();
        drop(holder);
        ensemble.wait(4_000);
        assert_eq!(ensemble.sessions_and_ephemerals(), (0, 0));
    }
}

/// Regression test: reconnecting with only the session's password kept the session alive for good.
#[test]
fn session_without_a_login_ends_after_two_timeouts() {
    let ensemble = with_users(3);
    let holder = lock_holder(&ensemble, certified("ann"));
    let end_ms = holder.now_ms() + 2 * u64::from(SHORT.timeout_ms) + 200;
    delete_user(&ensemble, "ann");
    for node in (1..=3).cycle().take_while(|_| holder.now_ms() < end_ms) {
        let resumed = ensemble.connect(node, holder.session, holder.seen);
        if let Some(mut resumed) = resumed.filter(|it| it.session.id != 0) {
            resumed.send(&Request::ping());
        }
        ensemble.wait(100);
    }
    assert_eq!(ensemble.sessions_and_ephemerals(), (0, 0));
}

/// Regression test: a reconnect before the login got the full timeout, but the session was not
/// renewed. Its client still trusted a lock that another client had taken.
#[test]
fn session_lives_for_the_timeout_that_a_handshake_without_a_login_grants() {
    for node in 1..=3 {
        let ensemble = with_users(3);
        let holder = lock_holder(&ensemble, certified("ann"));
        ensemble.wait(2_500);
        let longer = Session { timeout_ms: 9_000, ..holder.session };
        let resumed = ensemble.connect(node, longer, holder.seen).unwrap();
        ensemble.wait(u64::from(resumed.session.timeout_ms) - 50);
        assert_eq!(ensemble.sessions_and_ephemerals(), (1, 1), "on node {node}");
        assert_eq!(resumed.session.timeout_ms, SHORT.timeout_ms);
    }
}

/// Regression test: a partitioned node answered an `auth` request behind an unconfirmed ping, and
/// the client took that reply as a renewal.
#[test]
fn auth_is_not_answered_before_the_leader_confirms_an_earlier_ping() {
    let ensemble = Ensemble::start(3);
    let node = ensemble.cluster().follower();
    let (mut client, auth) = (ensemble.open(node), Request::auth("digest", "name:secret"));
    ping(&mut client);
    let xid = client.send(&auth);
    assert_eq!([(); 2].map(|()| client.reply().unwrap().xid), [-2, xid]);

    ensemble.cluster().isolate(node);
    ping(&mut client);
    client.send(&auth);
    ensemble.wait(100);
    assert!(client.raw.poll(ensemble.cluster().now_ms()).is_none());
}

#[test]
fn client_that_logs_in_after_its_handshake_resumes_its_session() {
    let ensemble = with_users(3);
    let mut previous = lock_holder(&ensemble, certified("ann"));
    for node in (1..=3).cycle().take(6) {
        let mut resumed = ensemble.resume(node, &previous);
        assert_eq!(add_digest(&mut resumed, Ok(certified("ann"))), Some(OK));
        resumed.ok(&Request::ping());
        resumed.set("/lock", b"");
        previous.assert_closes();
        previous = resumed;
        ensemble.wait(1_000);
    }
    let mut waiting = ensemble.resume(1, &previous);
    waiting.assert_closes();
    assert_eq!(ensemble.sessions_and_ephemerals(), (0, 0), "it ended with its session");
}

/// Regression test: the login took the session back from a later connection, and the write behind
/// it was applied.
#[test]
fn late_login_on_an_abandoned_connection_starts_no_write() {
    let ensemble = with_users(3);
    let holder = lock_holder(&ensemble, certified("ann"));
    let mut abandoned = ensemble.resume(2, &holder);
    let mut current = ensemble.resume(3, &holder);
    assert_eq!(add_digest(&mut current, Ok(certified("ann"))), Some(OK));
    assert!(current.stat("/late").is_none());

    add_digest(&mut abandoned, Ok(certified("ann")));
    abandoned.send(&Request::create("/late", b"", PERSISTENT));
    abandoned.assert_closes();
    let mut observer =
        ensemble.dial(1, |it| it.caller = certified("bob")).handshake(NEW, 0).unwrap();
    assert!(observer.stat("/late").is_none());
}

/// Regression test: the same for a client that does not wait for the reply to its handshake, such
/// as Java's with TLS, if the node replied only after the later connection had the session.
#[test]
fn write_behind_the_handshake_of_an_abandoned_connection_does_not_start() {
    let ensemble = with_users(3);
    let holder = lock_holder(&ensemble, certified("ann"));
    let mut abandoned = ensemble.dial(2, |_| {});
    abandoned.raw.send_handshake(holder.session, 0);
    abandoned.raw.send(&Request::auth("digest", "name:secret"));
    abandoned.send(&Request::create("/late", b"", PERSISTENT));
    let mut current = ensemble.resume(3, &holder);
    assert_eq!(add_digest(&mut current, Ok(certified("ann"))), Some(OK));
    assert!(current.stat("/late").is_none());
    ensemble.wait(100);

    assert!(matches!(abandoned.next(), Some(Packet::Handshake(_))));
    abandoned.raw.connection.take_login().unwrap();
    abandoned.raw.connection.logged_in(Ok(certified("ann")));
    abandoned.raw.connection.process(abandoned.now_ms());
    assert_eq!(abandoned.reply().map(|reply| reply.code), Some(OK));
    abandoned.assert_closes();
}

#[test]
fn deleted_user_can_close_its_session() {
    let ensemble = with_users(1);
    let mut holder = lock_holder(&ensemble, certified("ann"));
    // Leave no keep-alive pending, so that only the close triggers the next one.
    holder.ok(&Request::ping());
    ensemble.wait(1_000);
    delete_user(&ensemble, "ann");
    holder.ok(&Request::close());
    assert_eq!(ensemble.sessions_and_ephemerals(), (0, 0));
}

/// Regression test: a throttled `digest` closed the connection, although it is only an identity for
/// ACLs.
#[test]
fn digest_that_cannot_be_checked_as_a_login_keeps_the_connection() {
    let ensemble = with_users(1);
    let throttled = || Err(Error::not_done(ErrorCode::TooManyRequests, "throttled"));
    let [mut user, mut other] = [1; 2].map(|node| ensemble.open(node));
    assert_eq!(add_digest(&mut user, throttled()), Some(OK));
    assert_eq!(add_digest(&mut user, Ok(certified("ann"))), Some(OK));
    user.create("/a", PERSISTENT);

    // The digest may have been the right login, so the client must get no fatal error.
    assert_eq!(add_digest(&mut other, throttled()), Some(OK));
    other.send(&Request::get_data("/a", false));
    other.assert_closes();
}

/// Regression test: the directives that the server offers were not checked.
#[test]
fn sasl_response_must_follow_the_rfc() {
    let mut ensemble = Ensemble::start(1);
    ensemble.options.sasl_users = "ann:secret".parse().unwrap();
    let cases = [
        ("zk-sasl-md5", "charset=UTF-8,maxbuf=65536,", OK),
        ("zk-sasl-md5", "x=1,x=2,", OK),
        ("other", "", AUTH_FAILED),
        ("", "", AUTH_FAILED),
        ("zk-sasl-md5", "charset=koi8,", AUTH_FAILED),
        ("zk-sasl-md5", "maxbuf=x,", AUTH_FAILED),
        ("zk-sasl-md5", "x=\"1\"", AUTH_FAILED),
        ("zk-sasl-md5", "qop=auth,", AUTH_FAILED),
    ];
    let run = |(realm, extra, _)| {
        (realm, extra, sasl_with(&mut ensemble.open(1), ("ann", "secret"), realm, extra))
    };
    assert_eq!(cases.map(run), cases);
}

/// Regression test: SASL passwords could be guessed without any delay.
#[test]
fn wrong_sasl_passwords_slow_down_only_their_address() {
    let mut ensemble = Ensemble::start(1);
    ensemble.options.sasl_users = "ann:secret".parse().unwrap();
    let log_in = |host: u8, password| {
        let client = ensemble.dial(1, |peer| peer.address = ([10, 0, 0, host], 1).into());
        let mut client = client.handshake(NEW, 0).unwrap();
        let start_ms = client.now_ms();
        (sasl(&mut client, "ann", password), client.now_ms() - start_ms > 300)
    };
    (0..6).for_each(|_| assert_eq!(log_in(1, "guess").0, AUTH_FAILED));
    assert_eq!(log_in(1, "guess"), (AUTH_FAILED, true));
    assert_eq!(log_in(2, "secret"), (OK, false));
    assert_eq!(log_in(1, "secret"), (OK, true));
    assert_eq!(log_in(1, "guess").0, AUTH_FAILED);
    assert_eq!(log_in(1, "secret"), (OK, false), "it has succeeded from this address");
}

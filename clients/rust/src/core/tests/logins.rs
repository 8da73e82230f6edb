//! Tests of the time between the two steps of a rotation, in which nodes reject the client's login.

use protocol::{KeyRange, Login, Watch};

use super::*;
use crate::core::{WatchId, WatchOutput, WatchSpec};

/// Advances the clock while the node refuses every handshake with `code`.
fn refuse_logins(world: &mut World, code: ErrorCode, ms: u64) {
    for _ in 0..ms / 10 {
        world.advance(10 * MS);
        while world.links.contains_key("a:1") {
            world.refuse("a:1", code);
        }
    }
}

/// Regression: the first rejected login failed a watch, and an expired JWT did so after 5 s.
#[test]
fn watch_waits_for_a_login_as_long_as_for_a_slow_cluster() {
    for (refusal, reported) in [
        (ErrorCode::Unauthenticated, ErrorCode::Unauthenticated),
        (ErrorCode::Unavailable, ErrorCode::Timeout),
    ] {
        let mut world = World::with_leader();
        world.break_link("a:1");
        let spec = WatchSpec::new(Watch::new(KeyRange::key("k")), 5.into(), 5_000 * MS);
        world.core.open_watch(world.now, WatchId(1), WatchSpec { adapts_timeout: true, ..spec });
        refuse_logins(&mut world, refusal, 29_900);
        assert_eq!(world.core.poll_watch_output(), None);
        refuse_logins(&mut world, refusal, 200);
        let output = world.core.poll_watch_output();
        assert!(matches!(output, Some((_, WatchOutput::Failed(it))) if it.code() == reported));
    }
}

#[test]
fn watch_reports_a_rejected_certificate_at_once() {
    let mut world = World::new(&["a:1"]);
    let spec = WatchSpec::new(Watch::new(KeyRange::key("k")), 5.into(), 5_000 * MS);
    world.core.open_watch(world.now, WatchId(1), spec);
    world.drain_outputs();
    world.core.distrusted(world.now, world.link("a:1"), "it was revoked");
    assert!(matches!(world.core.poll_watch_output(), Some((_, WatchOutput::Failed(_)))));
}

/// Regression: a rejected login ended a release, so the session kept the lock after the rotation.
#[test]
fn release_waits_for_a_login_while_other_calls_fail() {
    let (mut world, session) = World::with_session();
    world.core.release_unwatched(world.now, session, Bytes::from_static(b"job"), 41);
    world.drain_outputs();
    world.answer("a:1", refusal(ErrorCode::Unauthenticated, Certainty::NotDone));
    world.break_link("a:1");
    let write = world.call_in(session, put(), 5_000 * MS);
    refuse_logins(&mut world, ErrorCode::Unauthenticated, 1_000);
    assert_eq!(world.result(write).unwrap_err().code(), ErrorCode::Unauthenticated);
    world.next_link();
    world.welcome("a:1", 1, None);
    world.advance(100 * MS);
    assert!(matches!(world.take("a:1").request, Request::LockRelease { token: 41, .. }));
}

/// Creates a client with `token` whose first handshake has not been answered.
fn with_token(token: &str) -> (World, Ticket) {
    let mut world = World::new(&["a:1"]);
    world.core.log_in(Login::Token(token.to_owned()), true);
    let ping = world.call(Request::Ping, 5_000 * MS);
    (world, ping)
}

/// Creates a client that has logged in with `token`, and has then lost its connection.
fn after_login(token: &str) -> World {
    let (mut world, ping) = with_token(token);
    world.welcome("a:1", 1, None);
    world.answer("a:1", Response::Pong);
    assert_eq!(world.result(ping), Ok(Response::Pong));
    world.break_link("a:1");
    world
}

/// Regression: calls failed for good if the issuer's new key reached the nodes after the new token.
#[test]
fn refused_jwt_is_retried_for_a_minute_from_the_first_refusal() {
    for first in [ErrorCode::Unauthenticated, ErrorCode::Unavailable] {
        let mut world = after_login("eyJh.eyJz.c2ln");
        let write = world.call(put(), 100_000 * MS);
        refuse_logins(&mut world, first, 30_000);
        refuse_logins(&mut world, ErrorCode::Unauthenticated, 29_000);
        assert!(!world.done.contains_key(&write));
        refuse_logins(&mut world, ErrorCode::Unauthenticated, 10_000);
        let error = world.result(write).unwrap_err();
        assert_eq!(error.code(), ErrorCode::Unauthenticated);
        assert_eq!(error.certainty(), Certainty::NotDone);
    }
}

#[test]
fn first_jwt_and_other_tokens_are_not_retried() {
    let (mut world, ping) = with_token("eyJh.eyJz.c2ln");
    world.refuse("a:1", ErrorCode::Unauthenticated);
    assert_eq!(world.result(ping).unwrap_err().code(), ErrorCode::Unauthenticated);

    let mut world = after_login("secret");
    let write = world.call(put(), 100_000 * MS);
    refuse_logins(&mut world, ErrorCode::Unauthenticated, 5_000);
    assert_eq!(world.result(write).unwrap_err().code(), ErrorCode::Unauthenticated);
}

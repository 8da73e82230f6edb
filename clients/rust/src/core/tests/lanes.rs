//! Tests of the separate connections for control and data, and of the limits on waiting requests.

use protocol::{KeyRange, Watch};

use super::*;
use crate::core::{WatchId, WatchOutput, WatchSpec};

#[test]
fn write_rejected_as_overload_does_not_delay_keep_alives() {
    let (mut world, _) = World::with_session();
    world.call(put(), 60_000 * MS);
    let busy = Refusal::not_done(ErrorCode::TooManyRequests, "busy").with_retry_after_ms(20_000);
    world.answer("a:1", Response::Error(busy));
    world.advance(3_400 * MS);
    assert_eq!(world.take("a:1").request, Request::SessionKeepAlive { session: 9 });
    assert!(!world.has_request("a:1"));
}

#[test]
fn idle_control_connection_is_closed_when_the_data_connection_times_out() {
    let (mut world, _) = World::with_session();
    world.call(put(), 5_000 * MS);
    assert_eq!(world.addrs.len(), 2);
    world.advance(1_010 * MS);
    assert!(
        matches!(world.core.conns.values().collect::<Vec<_>>()[..], [data] if data.is_draining)
    );
}

#[test]
fn wait_beyond_the_limit_fails_at_once_and_names_the_limit() {
    let (mut world, session) = World::with_session();
    world.core.set_waits_max(1);
    let first = world.call_in(session, acquire(Wait::Forever), 60_000 * MS);
    let second = world.call_in(session, acquire(Wait::Forever), 60_000 * MS);
    let spec = WatchSpec::new(Watch::new(KeyRange::all()), 1.into(), 5_000 * MS);
    world.core.open_watch(world.now, WatchId(1), spec.clone());
    world.core.open_watch(world.now, WatchId(2), spec);
    let Some((WatchId(2), WatchOutput::Failed(watch))) = world.core.poll_watch_output() else {
        panic!("the second watch fails");
    };
    for error in [world.result(second).unwrap_err(), watch] {
        assert_eq!(error.code(), ErrorCode::TooManyRequests);
        assert!(error.to_string().contains("`waits_max`"), "{error}");
    }
    world.core.abandon(world.now, first);
    world.call_in(session, acquire(Wait::Forever), 60_000 * MS);
    assert!(world.done.is_empty(), "an abandoned acquisition does not count");
}

#[test]
fn lock_is_requested_while_writes_fill_the_session_window() {
    let (mut world, session) = World::with_session();
    for _ in 0..2 * SESSION_WINDOW {
        world.call_in(session, put(), 5_000 * MS);
    }
    world.call_in(session, acquire(Wait::Forever), 5_000 * MS);
    let last = world.requests_at("a:1").pop().unwrap().request;
    assert!(matches!(last, Request::LockAcquire { .. }), "{last:?}");
}

#[test]
fn release_does_not_overtake_an_abandoned_write() {
    let (mut world, session) = World::with_session();
    let release = |world: &mut World| {
        world.core.release_unwatched(world.now, session, Bytes::from_static(b"l"), 1);
        world.drain_outputs();
        conn_of(world.take("a:1").id)
    };
    let ticket = world.call(put(), 5_000 * MS);
    let write = world.take("a:1").id;
    assert_ne!(release(&mut world), conn_of(write));
    world.core.abandon(world.now, ticket);
    assert_eq!(release(&mut world), conn_of(write));
    world.answer_to("a:1", write, &PUT_DONE);
    assert_ne!(release(&mut world), conn_of(write));
}

#[test]
fn release_does_not_overtake_a_write_that_timed_out() {
    // Only a cancelled write held back a release.
    let (mut world, session) = World::with_session();
    let ticket = world.call(put(), 100 * MS);
    let write = world.take("a:1").id;
    world.advance(100 * MS);
    assert_eq!(world.certainty(ticket), Certainty::Unknown);
    world.core.release_unwatched(world.now, session, Bytes::from_static(b"l"), 1);
    world.drain_outputs();
    assert_eq!(conn_of(world.take("a:1").id), conn_of(write));
}

#[test]
fn session_uses_the_data_connection_while_the_node_accepts_no_other() {
    // Session requests waited for a control connection until they timed out.
    let mut world = World::with_leader();
    let data = world.link("a:1");
    world.core.open_session(world.now, 10_000, Bytes::new(), world.now.plus(5_000 * MS));
    let Some(Output::Connect { conn, .. }) = world.core.poll_output() else {
        panic!("the client opens a control connection");
    };
    world.addrs.insert(conn, "a:1".to_owned());
    world.core.connected(world.now, conn);
    let mut wire = BytesMut::new();
    Refusal::not_done(ErrorCode::TooManyRequests, "full").encode_into(1, &mut wire);
    world.deliver_on(conn, wire);
    let open = world.take("a:1").id;
    assert_eq!(conn_of(open), Some(data));
    let opened = Response::SessionOpened { session: 9, generation: 1, ttl_ms: 10_000 };
    world.answer_to("a:1", open, &opened);

    // The first keep-alive also retries the control connection, and the second one uses it.
    for is_shared in [true, false] {
        world.advance(3_400 * MS);
        let keep_alive = world.take("a:1").id;
        assert_eq!(conn_of(keep_alive) == Some(data), is_shared);
        world.answer_to("a:1", keep_alive, &Response::SessionAlive { ttl_ms: 10_000 });
    }
}

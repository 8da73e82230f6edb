//! Tests that blocking lock acquisitions never delay a release, and are canceled when their caller
//! stops waiting.

use super::*;

/// Regression: a release was queued in the client behind the acquires that were waiting for it.
#[test]
fn blocking_acquires_leave_slots_for_release() {
    let (mut world, session) = World::with_session();
    let mut sessions = vec![session];
    while sessions.len() < 6 {
        let deadline = world.now.plus(5_000 * MS);
        sessions.push(world.core.open_session(world.now, 10_000, Bytes::new(), deadline).0);
        world.drain_outputs();
        let opened = Response::SessionOpened { session: 10, generation: 1, ttl_ms: 10_000 };
        world.answer("a:1", opened);
    }
    for waiting in &sessions[1..] {
        for _ in 0..1_000 {
            world.call_in(*waiting, acquire(Wait::Forever), 60_000 * MS);
        }
    }
    let is_acquire = |request: &Request| matches!(request, Request::LockAcquire { .. });
    let arrived = world.requests_at("a:1");
    assert!(arrived.len() >= 2_000 && arrived.iter().all(|one| is_acquire(&one.request)));

    let (origin, name) = (Origin::NONE, Bytes::from_static(b"l"));
    world.call_in(session, Request::LockRelease { origin, name, token: 1 }, 5_000 * MS);
    world.call(put(), 5_000 * MS);
    let arrived = world.requests_at("a:1");
    let others = arrived.iter().filter(|one| !is_acquire(&one.request)).count();
    assert_eq!(others, 2, "the release and the put are sent");
}

/// Regression: a session that was waiting for one lock and had used up its sequence numbers with
/// writes could not release another lock. The release was rejected like the writes, and the error
/// was not reported.
#[test]
fn releases_are_sent_when_window_is_full_behind_blocking_acquire() {
    let (mut world, session) = World::with_session();
    world.call_in(session, acquire(Wait::Forever), 60_000 * MS);
    for _ in 0..SESSION_WINDOW {
        world.call_in(session, put(), 5_000 * MS);
    }
    let waiting = world.take("a:1");
    let sent = world.requests_at("a:1").len();
    assert_eq!(sent as u64, SESSION_WINDOW - RESERVED_SEQUENCES - 1, "the other puts wait");

    let operations = vec![protocol::Operation::delete("chief")];
    let resign = Request::Transaction { origin: Origin::NONE, operations };
    world.call_in(session, resign, 5_000 * MS);
    for token in 0..RESERVED_SEQUENCES {
        world.core.release_unwatched(world.now, session, Bytes::from_static(b"m"), token);
    }
    world.drain_outputs();
    let is_sent = |arrived: &&ReceivedRequest| !matches!(arrived.request, Request::Put { .. });
    let releases_sent =
        |world: &World| world.requests_at("a:1").iter().filter(is_sent).count() as u64;
    assert_eq!(releases_sent(&world), RESERVED_SEQUENCES);

    world.answer_to("a:1", waiting.id, &Response::LockNotAcquired);
    assert_eq!(
        releases_sent(&world),
        RESERVED_SEQUENCES + 1,
        "the last release waited for space in the window"
    );
}

#[test]
fn abandoned_acquire_is_withdrawn() {
    let (mut world, session) = World::with_session();
    let ticket = world.call_in(session, acquire(Wait::Forever), 60_000 * MS);
    let first = world.take("a:1");
    world.core.abandon(world.now, ticket);
    world.drain_outputs();
    let again = world.take("a:1");
    assert_eq!(again.request.origin(), first.request.origin(), "the same acquire");
    let waits_on = matches!(again.request, Request::LockAcquire { wait: Wait::Millis(1), .. });
    assert!(waits_on, "{:?}", again.request);
    let moved = refusal(ErrorCode::Unavailable, Certainty::Unknown);
    world.answer_to("a:1", first.id, &moved);
    world.answer_to("a:1", again.id, &Response::LockNotAcquired);
    assert_eq!(world.core.pending_calls(), 0);
    assert!(world.done.is_empty());
}

/// Regression: after a leader change, a timed acquire restarted its full wait.
#[test]
fn retried_acquire_waits_only_for_remaining_time() {
    let (mut world, session) = World::with_session();
    world.call_in(session, acquire(Wait::Millis(3_000)), 60_000 * MS);
    world.take("a:1");
    world.advance(300 * MS);
    world.break_link("a:1");
    world.advance(100 * MS);
    world.welcome("a:1", 1, None);
    let again = world.take("a:1").request;
    let Request::LockAcquire { wait: Wait::Millis(left), .. } = again else { panic!("{again:?}") };
    assert!((2_500..=2_700).contains(&left), "{left}");
}

//! Tests of the session states that the core reports: safe, in jeopardy and lost.

use super::*;

const TTL: u64 = 10_000 * MS;
const ALIVE: Response = Response::SessionAlive { ttl_ms: 10_000 };

/// Advances the clock while the node answers pings but not keep-alives. Returns the request IDs of
/// the unanswered keep-alives.
fn advance_without_keep_alives(world: &mut World, micros: u64) -> Vec<u64> {
    let until = world.now.plus(micros);
    let mut unanswered = Vec::new();
    while world.now < until {
        world.advance((until.0 - world.now.0).min(100 * MS));
        while world.has_request("a:1") {
            let ReceivedRequest { id, request, .. } = world.take("a:1");
            if matches!(request, Request::SessionKeepAlive { .. }) {
                unanswered.push(id);
            } else {
                world.answer_to("a:1", id, &Response::Pong);
            }
        }
    }
    unanswered
}

#[test]
fn session_enters_jeopardy_after_two_thirds_of_ttl() {
    let (mut world, session) = World::with_session();
    advance_without_keep_alives(&mut world, TTL * 2 / 3 - MS);
    assert!(world.state_changes.is_empty());
    advance_without_keep_alives(&mut world, 2 * MS);
    assert_eq!(world.state_changes, [Output::SessionInJeopardy { session }]);
    advance_without_keep_alives(&mut world, TTL / 3 - 2 * MS);
    assert!(world.lost.is_empty());
    advance_without_keep_alives(&mut world, 2 * MS);
    assert_eq!(world.lost, [session]);
    assert_eq!(world.state_changes.len(), 1, "a lost session reports no further state");
}

#[test]
fn late_keep_alive_response_ends_jeopardy() {
    let (mut world, session) = World::with_session();
    let unanswered = advance_without_keep_alives(&mut world, TTL * 4 / 5);
    let [keep_alive] = unanswered[..] else { panic!("one at a time: {unanswered:?}") };
    world.answer_to("a:1", keep_alive, &ALIVE);
    let state_changes = [Output::SessionInJeopardy { session }, Output::SessionSafe { session }];
    assert_eq!(world.state_changes, state_changes);
}

#[test]
fn closed_session_is_neither_in_jeopardy_nor_safe() {
    let (mut world, session) = World::with_session();
    let deadline = world.now.plus(TTL * 2);
    world.core.close_session(world.now, session, deadline);
    advance_without_keep_alives(&mut world, TTL);
    assert_eq!((world.state_changes.len(), world.lost.len()), (0, 1));
}

/// Regression: every tick visited every session, so each held lock slowed down all calls.
#[test]
#[expect(clippy::disallowed_methods, reason = "compares the CPU time of two turns")]
fn idle_sessions_do_not_slow_down_tick() {
    // The minimum of many short measurements does not depend on the machine's load.
    let fastest_turn = |world: &mut World| {
        let turn = |_| {
            let began = std::time::Instant::now();
            world.core.tick(world.now);
            std::hint::black_box(world.core.wake_at());
            began.elapsed()
        };
        (0..200).map(turn).min().unwrap()
    };
    let (mut world, _) = World::with_session();
    let with_one = fastest_turn(&mut world);
    for session in 10..3_000 {
        world.core.open_session(world.now, 10_000, Bytes::new(), Micros::NEVER);
        world.drain_outputs();
        world.answer("a:1", Response::SessionOpened { session, generation: 1, ttl_ms: 10_000 });
    }
    let with_many = fastest_turn(&mut world);
    assert!(with_many < with_one * 10, "{with_many:?} compared with {with_one:?}");

    world.advance(10_000 * MS);
    assert!(world.core.sessions.is_empty() && world.core.session_timers.is_empty());
}

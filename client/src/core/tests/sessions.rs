//! Tests of the session states that the core reports: safe, in jeopardy and lost.

use super::*;

const TTL: u64 = 10_000 * MS;
const ALIVE: Response = Response::SessionAlive { ttl_ms: 10_000 };

/// Advances the clock while the node answers pings but not keep-alives. Returns the request IDs of
/// the unanswered keep-alives.
fn pass_unheard(world: &mut World, micros: u64) -> Vec<u64> {
    let until = world.now.plus(micros);
    let mut unheard = Vec::new();
    while world.now < until {
        world.advance((until.0 - world.now.0).min(100 * MS));
        while world.has_request("a:1") {
            let Arrived { id, request, .. } = world.take("a:1");
            if matches!(request, Request::SessionKeepAlive { .. }) {
                unheard.push(id);
            } else {
                world.answer_to("a:1", id, &Response::Pong);
            }
        }
    }
    unheard
}

#[test]
fn session_is_in_jeopardy_two_thirds_of_its_ttl_after_the_last_answered_keep_alive_was_sent() {
    let (mut world, session) = World::with_session();
    pass_unheard(&mut world, TTL * 2 / 3 - MS);
    assert!(world.told.is_empty());
    pass_unheard(&mut world, 2 * MS);
    assert_eq!(world.told, [Output::SessionInJeopardy { session }]);
    pass_unheard(&mut world, TTL / 3 - 2 * MS);
    assert!(world.lost.is_empty());
    pass_unheard(&mut world, 2 * MS);
    assert_eq!(world.lost, [session]);
    assert_eq!(world.told.len(), 1, "a lost session reports no further state");
}

#[test]
fn session_whose_keep_alive_is_answered_after_all_is_safe_again() {
    let (mut world, session) = World::with_session();
    let unheard = pass_unheard(&mut world, TTL * 4 / 5);
    let [keep_alive] = unheard[..] else { panic!("one at a time: {unheard:?}") };
    world.answer_to("a:1", keep_alive, &ALIVE);
    let told = [Output::SessionInJeopardy { session }, Output::SessionSafe { session }];
    assert_eq!(world.told, told);
}

#[test]
fn closed_session_is_neither_in_jeopardy_nor_safe() {
    let (mut world, session) = World::with_session();
    let deadline = world.now.plus(TTL * 2);
    world.core.close_session(world.now, session, deadline);
    pass_unheard(&mut world, TTL);
    assert_eq!((world.told.len(), world.lost.len()), (0, 1));
}

/// Regression: every tick visited every session, so each held lock slowed down all calls.
#[test]
#[expect(clippy::disallowed_methods, reason = "compares the processor time of two turns")]
fn idle_sessions_do_not_slow_down_a_turn() {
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
        world.settle();
        world.answer("a:1", Response::SessionOpened { session, generation: 1, ttl_ms: 10_000 });
    }
    let with_many = fastest_turn(&mut world);
    assert!(with_many < with_one * 10, "{with_many:?} against {with_one:?}");

    world.advance(10_000 * MS);
    assert!(world.core.sessions.is_empty() && world.core.session_timers.is_empty());
}

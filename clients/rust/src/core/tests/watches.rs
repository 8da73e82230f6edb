//! Tests of the ping interval on connections that carry only watches.

use protocol::{KeyRange, Watch};

use super::*;

fn watch() -> Request {
    Request::Watch(Watch::new(KeyRange::key("k")))
}

/// Creates a client of a two-node cluster, with `watches` watches pending on the first node.
fn watching(watches: usize) -> World {
    let mut world = World::new(&["a:1", "b:1"]);
    for _ in 0..watches {
        world.call(watch(), 600_000 * MS);
    }
    world.welcome("a:1", 1, None);
    for _ in 0..watches {
        assert_eq!(world.take("a:1").request, watch());
    }
    world
}

/// Answers every ping for `millis` milliseconds, and returns the number of pings.
fn answer_pings(world: &mut World, millis: u64) -> usize {
    let mut pings = 0;
    for _ in 0..millis / 10 {
        world.advance(10 * MS);
        if world.has_request("a:1") {
            assert_eq!(world.answer("a:1", Response::Pong), Request::Ping);
            pings += 1;
        }
    }
    pings
}

fn assert_moves_to_the_other_node_within(world: &mut World, millis: u64) {
    let until = world.now.plus(millis * MS);
    let step = |world: &mut World| {
        world.advance(10 * MS);
        assert!(world.now <= until, "the watch is still at the silent node");
    };
    while !world.links.contains_key("b:1") {
        step(world);
    }
    world.welcome("b:1", 2, None);
    while !world.requests_at("b:1").iter().any(|arrived| arrived.request == watch()) {
        step(world);
    }
}

/// Regression: the first ping was sent after 5 s of silence, even in the middle of a stream of
/// events.
#[test]
fn active_watch_notices_a_silent_node_as_fast_as_other_calls() {
    let mut world = watching(1);
    answer_pings(&mut world, 10_000);
    world.call(watch(), 600_000 * MS);
    world.core.progressed(world.now, world.link("a:1"));
    assert_moves_to_the_other_node_within(&mut world, 1_010);
}

/// Regression: an idle watch took up to 5.6 s to fail over from a silent node.
#[test]
fn idle_watch_notices_a_silent_node_within_about_two_seconds() {
    for idle_ms in (10_000..11_500).step_by(100) {
        let mut world = watching(1);
        answer_pings(&mut world, idle_ms);
        assert_moves_to_the_other_node_within(&mut world, 2_110);
    }
}

#[test]
fn idle_watches_share_fewer_than_one_ping_per_second() {
    let mut world = watching(100);
    assert_eq!(answer_pings(&mut world, 30_000), 21);
}

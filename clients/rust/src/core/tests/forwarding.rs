//! Tests of request forwarding by followers, for clients that cannot reach the leader.

use super::*;

/// Responds to the next request at the node `addr`, and returns that request's forwarding flag.
fn answer_next(world: &mut World, addr: &str, response: &Response) -> IfNotLeader {
    let ReceivedRequest { id, if_not_leader, .. } = world.take(addr);
    world.answer_to(addr, id, response);
    if_not_leader
}

/// Creates a client that can reach only a follower, because the leader refuses its connections.
fn with_unreachable_leader() -> World {
    let mut world = World::new(&["a:1"]);
    let ticket = world.call(put(), 5_000 * MS);
    world.welcome("a:1", 1, Some((2, "b:1")));
    world.break_link("b:1");
    assert_eq!(answer_next(&mut world, "a:1", &not_leader(Some((2, "b:1")))), IfNotLeader::Refuse);
    assert_eq!(answer_next(&mut world, "a:1", &PUT_DONE), IfNotLeader::Relay);
    assert_eq!(world.result(ticket), Ok(PUT_DONE));
    world
}

#[test]
fn follower_forwards_when_leader_is_unreachable() {
    let mut world = with_unreachable_leader();
    let ticket = world.call(put(), 5_000 * MS);
    assert_eq!(answer_next(&mut world, "a:1", &PUT_DONE), IfNotLeader::Relay);
    assert_eq!(world.result(ticket), Ok(PUT_DONE));
}

/// Regression: of several in-flight requests, only the first was forwarded immediately. The others
/// followed the hint to the unreachable leader.
#[test]
fn concurrently_redirected_requests_are_all_forwarded() {
    let mut world = World::new(&["a:1"]);
    let tickets: Vec<Ticket> = (0..10).map(|_| world.call(put(), 5_000 * MS)).collect();
    world.welcome("a:1", 1, Some((2, "b:1")));
    world.break_link("b:1");
    for _ in 0..10 {
        assert_eq!(
            answer_next(&mut world, "a:1", &not_leader(Some((2, "b:1")))),
            IfNotLeader::Refuse
        );
    }
    for ticket in tickets {
        assert_eq!(answer_next(&mut world, "a:1", &PUT_DONE), IfNotLeader::Relay);
        assert_eq!(world.result(ticket), Ok(PUT_DONE));
    }
}

/// All nodes are behind a load balancer and advertise its address.
#[test]
fn follower_forwards_behind_load_balancer() {
    let mut world = World::new(&["balancer:1"]);
    let ticket = world.call(put(), 5_000 * MS);
    world.welcome("balancer:1", 1, Some((2, "balancer:1")));
    assert_eq!(answer_next(&mut world, "balancer:1", &PUT_DONE), IfNotLeader::Relay);
    assert_eq!(world.result(ticket), Ok(PUT_DONE));
    assert_eq!(world.connects, ["balancer:1"]);
}

#[test]
fn forwarding_stops_once_leader_is_reachable() {
    let mut world = with_unreachable_leader();
    for _ in 0..11 {
        world.advance(1_000 * MS);
        if world.links.contains_key("b:1") && world.core.conn(world.link("b:1")).node == 0 {
            world.welcome("b:1", 2, Some((2, "b:1")));
        }
        let ticket = world.call(put(), 5_000 * MS);
        while !world.done.contains_key(&ticket) {
            if world.has_request("b:1") {
                world.answer("b:1", PUT_DONE);
            } else {
                let ReceivedRequest { id, if_not_leader, .. } = world.take("a:1");
                let is_relayed = if_not_leader == IfNotLeader::Relay;
                let answer = if is_relayed { PUT_DONE } else { not_leader(Some((2, "b:1"))) };
                world.answer_to("a:1", id, &answer);
            }
        }
    }
    world.call(put(), 5_000 * MS);
    assert!(world.has_request("b:1"));
}

/// The leader's address drops packets: connections are neither accepted nor refused.
#[test]
fn blackholed_leader_delays_only_first_call() {
    let mut world = World::new(&["a:1"]);
    let ticket = world.call(put(), 5_000 * MS);
    world.welcome("a:1", 1, Some((2, "b:1")));
    world.advance(200 * MS);
    answer_next(&mut world, "a:1", &not_leader(Some((2, "b:1"))));
    assert_eq!(answer_next(&mut world, "a:1", &PUT_DONE), IfNotLeader::Relay);
    assert_eq!(world.result(ticket), Ok(PUT_DONE));
    world.advance(60_000 * MS);
    world.call(put(), 5_000 * MS);
    answer_next(&mut world, "a:1", &not_leader(Some((2, "b:1"))));
    assert_eq!(answer_next(&mut world, "a:1", &PUT_DONE), IfNotLeader::Relay);
}

/// Regression: the client waited 1 s for a new leader that was also unreachable, and its session
/// expired meanwhile.
#[test]
fn forwarding_resumes_while_connecting_to_new_leader() {
    let mut world = with_unreachable_leader();
    world.advance(5_000 * MS);
    let ticket = world.call(put(), 5_000 * MS);
    answer_next(&mut world, "a:1", &not_leader(Some((3, "c:1"))));
    world.advance(200 * MS);
    answer_next(&mut world, "a:1", &not_leader(Some((3, "c:1"))));
    assert_eq!(answer_next(&mut world, "a:1", &PUT_DONE), IfNotLeader::Relay);
    assert_eq!(world.result(ticket), Ok(PUT_DONE));
}

/// Regression: a follower that had just resumed rejected one forwarded request, because it had not
/// heard from the leader yet. The client then waited for the leader, whose address drops packets.
#[test]
fn failed_forward_is_retried_on_same_follower() {
    let mut world = World::new(&["a:1"]);
    let ticket = world.call(put(), 5_000 * MS);
    world.welcome("a:1", 1, Some((2, "b:1")));
    world.advance(200 * MS);
    for _ in 0..3 {
        answer_next(&mut world, "a:1", &not_leader(Some((2, "b:1"))));
        world.advance(50 * MS);
    }
    assert_eq!(answer_next(&mut world, "a:1", &PUT_DONE), IfNotLeader::Relay);
    assert_eq!(world.result(ticket), Ok(PUT_DONE));
}

/// The followers do not know yet that the leader has failed, so a forwarded write would have an
/// unknown outcome.
#[test]
fn requests_are_not_forwarded_to_just_failed_leader() {
    let mut world = World::new(&["a:1", "b:1"]);
    let ticket = world.call(put(), 5_000 * MS);
    world.welcome("a:1", 1, None);
    world.answer("a:1", PUT_DONE);
    assert_eq!(world.result(ticket), Ok(PUT_DONE));
    world.break_link("a:1");
    world.call(put(), 5_000 * MS);
    world.welcome("b:1", 2, None);
    for _ in 0..100 {
        world.advance(10 * MS);
        if world.links.contains_key("a:1") {
            world.break_link("a:1");
        }
        while world.has_request("b:1") {
            let refused = not_leader(Some((1, "a:1")));
            assert_eq!(answer_next(&mut world, "b:1", &refused), IfNotLeader::Refuse);
        }
    }
}

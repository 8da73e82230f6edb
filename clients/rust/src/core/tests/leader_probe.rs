//! Tests of failover from a leader that stops responding while its connection stays open.

use protocol::Role;

use super::*;

fn status(node: u64, role: Role) -> Response {
    let Response::Status(mut status) = discovery::status(&[]) else { unreachable!() };
    (status.node, status.role) = (node, role);
    Response::Status(status)
}

/// Sends `request` to the leader, node 1, which does not respond. Advances the clock until the
/// client has connected to node 2 to look for a new leader.
fn unanswered(request: Request) -> (World, Ticket) {
    let mut world = World::new(&["a:1", "b:1"]);
    let ticket = world.call(request, 5_000 * MS);
    world.welcome("a:1", 1, None);
    world.advance(249 * MS);
    assert_eq!(world.connects, ["a:1"]);
    world.advance(MS);
    world.welcome("b:1", 2, Some((1, "a:1")));
    (world, ticket)
}

/// Regression: the cluster elected a new leader after 300 ms, but clients waited 1 s for the old
/// leader.
#[test]
fn idempotent_call_moves_to_new_leader_immediately() {
    let (mut world, _) = unanswered(get());
    assert_eq!(world.answer("b:1", status(2, Role::Follower)), Request::Status);
    assert!(!world.has_request("b:1"));
    world.advance(25 * MS);
    world.answer("b:1", status(2, Role::Leader));
    assert_eq!(world.take("b:1").request, get());
}

/// Regression: a client that was given only some of the endpoints kept probing a follower, although
/// that follower named the new leader.
#[test]
fn new_leader_that_is_not_among_the_endpoints_is_probed_too() {
    let (mut world, _) = unanswered(get());
    let Response::Status(mut follower) = status(2, Role::Follower) else { unreachable!() };
    follower.leader = Some(protocol::LeaderHint { node: 3, addr: "c:1".to_owned() });
    world.answer("b:1", Response::Status(follower));
    world.advance(25 * MS);
    world.welcome("c:1", 3, Some((3, "c:1")));
    assert_eq!(world.answer("c:1", status(3, Role::Leader)), Request::Status);
    assert_eq!(world.take("c:1").request, get());
}

/// Regression: in a cluster whose leaders could not serve, a probe that found the next leader
/// erased the errors of the nodes, and the timeout did not name the cause.
#[test]
fn timeout_reports_errors_from_before_a_probe() {
    let mut world = World::new(&["a:1", "b:1"]);
    let ticket = world.call(get(), 600 * MS);
    world.welcome("a:1", 1, None);
    let cause = "entries are corrupt";
    world.answer("a:1", Response::Error(protocol::Error::not_done(ErrorCode::Unavailable, cause)));
    world.advance(50 * MS);
    world.welcome("b:1", 2, None);
    assert_eq!(world.take("b:1").request, get());
    world.advance(300 * MS);
    assert_eq!(world.answer("a:1", status(1, Role::Leader)), Request::Status);
    world.advance(250 * MS);
    let error = world.result(ticket).unwrap_err();
    assert!(error.to_string().contains(&format!("a:1: {cause}")), "{error}");
}

#[test]
fn sessionless_write_stays_on_old_leader_while_later_writes_move() {
    let (mut world, first) = unanswered(put());
    world.answer("b:1", status(2, Role::Leader));
    let second = world.call(put(), 5_000 * MS);
    world.answer("b:1", PUT_DONE);
    assert_eq!(world.result(second), Ok(PUT_DONE));
    world.answer("a:1", PUT_DONE);
    assert_eq!(world.result(first), Ok(PUT_DONE));
}

#[test]
fn leader_that_responds_during_probe_is_kept() {
    let (mut world, _) = unanswered(get());
    world.core.progressed(world.now, world.link("a:1"));
    world.answer("b:1", status(2, Role::Leader));
    assert!(world.has_request("a:1") && !world.has_request("b:1"));
}

#[test]
fn same_leader_at_another_address_causes_no_failover() {
    let (mut world, _) = unanswered(get());
    world.answer("b:1", status(1, Role::Leader));
    assert!(world.has_request("a:1") && !world.has_request("b:1"));
}

#[test]
fn node_has_at_most_one_pending_probe() {
    let (mut world, _) = unanswered(get());
    world.advance(300 * MS);
    assert_eq!(world.requests_at("b:1").len(), 1);
}

/// Regression: a write without a session kept its caller waiting for a hung leader for 1 s.
#[test]
fn sessionless_write_fails_soon_after_its_silent_leader_is_replaced() {
    let (mut world, ticket) = unanswered(put());
    world.answer("b:1", status(2, Role::Leader));
    world.advance(110 * MS);
    assert_eq!(world.certainty(ticket), Certainty::Unknown);
}

#[test]
fn replaced_leader_that_answers_pings_may_finish_its_write() {
    let (mut world, ticket) = unanswered(put());
    world.answer("b:1", status(2, Role::Leader));
    let write = world.take("a:1");
    assert_eq!(world.answer("a:1", Response::Pong), Request::Ping);
    world.advance(900 * MS);
    world.answer_to("a:1", write.id, &PUT_DONE);
    assert_eq!(world.result(ticket), Ok(PUT_DONE));
}

#[test]
fn probes_continue_after_the_ping_timeout_while_a_write_waits() {
    let (mut world, ticket) = unanswered(put());
    for (role, ms) in [(Role::Follower, 3_000), (Role::Leader, 600)] {
        assert!(world.done.is_empty());
        for _ in 0..ms / 10 {
            world.advance(10 * MS);
            if world.has_request("b:1") {
                world.answer("b:1", status(2, role));
            }
        }
    }
    assert_eq!(world.certainty(ticket), Certainty::Unknown);
}

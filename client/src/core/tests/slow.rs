//! Tests of slow links, high latency and slow DNS: the client waits for as long as there is
//! progress, and otherwise times out.

use super::*;

/// Returns a put of 1 MiB, which takes a long time on a slow link.
fn large_put() -> Request {
    let value = Bytes::from(vec![7; 1 << 20]);
    Request::Put { origin: Origin::NONE, key: Bytes::from_static(b"k"), value }
}

/// Advances the clock to `ms` milliseconds after `start`.
fn until(world: &mut World, start: Micros, ms: u64) {
    world.advance(start.plus(ms * MS).since(world.now));
}

/// Regression: only complete frames counted as activity. A 1 MB response on a 4 Mbit/s link timed
/// out after 1 s and was retried indefinitely.
#[test]
fn slowly_arriving_response_does_not_time_out() {
    let mut world = World::with_leader();
    let ticket = world.call(get(), 60_000 * MS);
    let asked = world.take("a:1");
    for _ in 0..100 {
        world.advance(300 * MS);
        world.core.progressed(world.now, world.link("a:1"));
    }
    let got = Response::Get { revision: 2, item: None };
    world.answer_to("a:1", asked.id, &got);
    assert_eq!(world.result(ticket), Ok(got));
    assert_eq!(world.connects, ["a:1"]);
}

/// Regression: a large put without a session failed with an unknown outcome after just over 1 s.
#[test]
fn large_request_does_not_time_out_while_in_transit() {
    let mut world = World::with_leader();
    let ticket = world.call(large_put(), 60_000 * MS);
    let asked = world.take("a:1");
    for _ in 0..10 {
        world.advance(900 * MS);
        world.core.progressed(world.now, world.link("a:1"));
    }
    world.advance(2_000 * MS);
    world.answer_to("a:1", asked.id, &PUT_DONE);
    assert_eq!(world.result(ticket), Ok(PUT_DONE));
    let pings = world.requests_at("a:1");
    assert!(pings.len() <= 1, "one ping waits behind the value: {}", pings.len());
}

#[test]
fn dead_node_times_out_within_seconds_for_any_request_size() {
    for (request, ms) in [(put(), 1_010), (large_put(), 3_010)] {
        let mut world = World::with_leader();
        let ticket = world.call(request, 60_000 * MS);
        world.advance(ms * MS);
        assert_eq!(world.certainty(ticket), Certainty::Unknown);
    }
}

/// Even if the driver never reports partial transfers, each retry gets a longer timeout than the
/// previous attempt.
#[test]
fn slow_link_gets_longer_timeout_on_retry() {
    let (mut world, session) = World::with_session();
    world.call_in(session, large_put(), 60_000 * MS);
    let lasted = [(), ()].map(|()| {
        let (start, conn) = (world.now, world.link("a:1"));
        while world.links.get("a:1") == Some(&conn) {
            world.advance(50 * MS);
        }
        let lasted = world.now.since(start);
        world.next_link();
        world.welcome("a:1", 1, None);
        lasted
    });
    assert!(lasted[1] > lasted[0] + 1_000 * MS, "{lasted:?}");
}

/// Regression: every request failed if the round-trip time exceeded 500 ms.
#[test]
fn high_latency_node_does_not_time_out() {
    let mut world = World::new(&["a:1"]);
    let start = world.now;
    let target = Target::Endpoint("a:1".to_owned());
    let call = Call { target, ..Call::to_leader(get(), world.now.plus(30_000 * MS)) };
    let ticket = world.submit(call);
    until(&mut world, start, 1_500);
    world.accept("a:1");
    until(&mut world, start, 3_000);
    world.send_welcome("a:1", 1, None);
    until(&mut world, start, 4_700);
    let got = Response::Get { revision: 2, item: None };
    world.answer("a:1", &got);
    assert_eq!(world.result(ticket), Ok(got));
    assert_eq!(world.connects, ["a:1"]);
}

#[test]
fn slow_handshake_races_other_nodes_and_first_wins() {
    let mut world = World::new(&["a:1", "b:1", "c:1"]);
    let ticket = world.call(put(), 5_000 * MS);
    world.advance(1_050 * MS);
    assert_eq!(world.connects, ["a:1", "b:1"]);
    world.welcome("a:1", 1, None);
    world.answer("a:1", PUT_DONE);
    assert_eq!(world.result(ticket), Ok(PUT_DONE));
}

/// Regression: time spent waiting for a dead DNS server counted against the connection timeout, and
/// every retry restarted the lookup.
#[test]
fn dns_resolution_has_separate_timeout() {
    let mut world = World::new(&["node:1"]);
    let ticket = world.call(put(), 20_000 * MS);
    let conn = world.link("node:1");
    world.core.resolving(world.now, conn);
    world.advance(10_000 * MS);
    world.core.resolved(world.now, conn);
    world.advance(900 * MS);
    world.welcome("node:1", 1, None);
    world.answer("node:1", PUT_DONE);
    assert_eq!(world.result(ticket), Ok(PUT_DONE));
    assert_eq!(world.connects, ["node:1"]);
}

#[test]
fn call_times_out_if_dns_never_resolves() {
    let mut world = World::new(&["node:1"]);
    let ticket = world.call(put(), 5_000 * MS);
    world.core.resolving(world.now, world.link("node:1"));
    world.advance(5_000 * MS);
    let error = world.result(ticket).expect_err("the name was never resolved");
    assert_eq!((error.code(), error.certainty()), (ErrorCode::Timeout, Certainty::NotDone));
    assert!(error.to_string().contains("node:1: DNS resolution has not completed"), "{error}");
}

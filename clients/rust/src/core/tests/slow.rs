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
        world.call(request, 60_000 * MS);
        world.advance(ms * MS);
        assert!(!world.core.conn(world.link("a:1")).is_usable());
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

/// Regression: the client waited a second for each silent endpoint in turn, so a call timed out
/// before the client had tried the only node that a firewall let through.
#[test]
fn only_the_first_silent_endpoint_costs_a_second() {
    let endpoints = ["a:1", "b:1", "c:1", "d:1", "e:1"];
    let mut world = World::new(&endpoints);
    let ticket = world.call(put(), 3_000 * MS);
    world.advance(1_700 * MS);
    assert_eq!(world.connects, endpoints);
    world.welcome("e:1", 5, None);
    world.answer("e:1", PUT_DONE);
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

/// Lets `ms` pass, while the node answers pings but nothing else.
pub(super) fn answer_pings(world: &mut World, ms: u64) {
    for _ in 0..ms / 100 {
        world.advance(100 * MS);
        let (conn, is_ping) =
            (world.link("a:1"), |it: &mut ReceivedRequest| it.request == Request::Ping);
        let pings: Vec<_> =
            world.arrived.entry(conn).or_default().extract_if(.., is_ping).collect();
        for ping in pings {
            world.answer_to("a:1", ping.id, &Response::Pong);
        }
    }
}

fn adaptive_put(world: &mut World) -> Ticket {
    let ticket = world.call(put(), 5_000 * MS);
    world.core.adapt_deadline(ticket);
    ticket
}

/// Returns after how many seconds an adaptive call fails once the node is gone.
fn seconds_until_failure(world: &mut World) -> u64 {
    world.break_link("a:1");
    let (start, ticket) = (world.now, adaptive_put(world));
    while !world.done.contains_key(&ticket) {
        world.advance(100 * MS);
    }
    world.now.since(start) / (1_000 * MS)
}

#[test]
fn adaptive_deadline_waits_for_a_responsive_node_for_30_seconds() {
    let mut world = World::with_leader();
    let (adaptive, fixed) = (adaptive_put(&mut world), world.call(put(), 5_000 * MS));
    answer_pings(&mut world, 5_000);
    assert_eq!(world.certainty(fixed), Certainty::Unknown);
    answer_pings(&mut world, 24_900);
    assert!(!world.done.contains_key(&adaptive));
    answer_pings(&mut world, 100);
    assert_eq!(world.certainty(adaptive), Certainty::Unknown);
}

#[test]
fn adaptive_deadline_follows_the_latency_of_writes_up_and_down() {
    let after = |fast_writes| {
        let mut world = World::with_leader();
        adaptive_put(&mut world);
        answer_pings(&mut world, 2_000);
        world.answer("a:1", PUT_DONE);
        for _ in 0..fast_writes {
            world.advance(10_000 * MS);
            adaptive_put(&mut world);
            world.answer("a:1", PUT_DONE);
        }
        seconds_until_failure(&mut world)
    };
    assert_eq!([after(0), after(1), after(8)], [21, 13, 5]);
}

/// Regression: a node that paused repeatedly for more than 1 s lost its connection every time.
#[test]
fn ping_timeout_backs_off_after_a_timeout_and_returns() {
    let mut world = World::with_leader();
    let survives_pause = |world: &mut World| {
        let ticket = world.call(put(), 60_000 * MS);
        if !world.has_request("a:1") {
            world.next_link();
            world.welcome("a:1", 1, None);
        }
        world.advance(1_300 * MS);
        let survives = world.core.conn(world.link("a:1")).is_usable();
        world.answer("a:1", PUT_DONE);
        world.answer("a:1", Response::Pong);
        assert_eq!(world.result(ticket), Ok(PUT_DONE));
        if !survives {
            world.break_link("a:1");
        }
        survives
    };
    assert_eq!([(); 3].map(|()| survives_pause(&mut world)), [false, true, true]);
    for _ in 0..2 {
        world.advance(10_000 * MS);
        world.call(put(), 5_000 * MS);
        world.answer("a:1", PUT_DONE);
    }
    assert!(!survives_pause(&mut world));
}

/// Regression: a session whose opening took longer than its TTL was lost at once.
#[test]
fn session_that_opens_late_counts_its_ttl_from_a_keep_alive() {
    let mut world = World::with_leader();
    let (_, ticket) = world.core.open_session(world.now, 5_000, Bytes::new(), Micros::NEVER);
    world.drain_outputs();
    answer_pings(&mut world, 6_000);
    let opened = Response::SessionOpened { session: 9, generation: 1, ttl_ms: 5_000 };
    world.answer("a:1", &opened);
    assert!(world.done.is_empty());
    let renewal = world.answer("a:1", Response::SessionAlive { ttl_ms: 5_000 });
    assert_eq!(renewal, Request::SessionKeepAlive { session: 9 });
    assert_eq!(world.result(ticket), Ok(opened));
    answer_pings(&mut world, 4_900);
    assert_eq!(world.lost, []);
}

#[test]
fn node_that_declines_is_skipped_in_the_search_for_a_leader() {
    let mut world = World::new(&["a:1", "b:1", "c:1"]);
    world.call(get(), 5_000 * MS);
    let (declined, no_leader) = (ErrorCode::Unavailable, ErrorCode::NotLeader);
    for (node, addr, code) in [(1, "a:1", declined), (2, "b:1", no_leader), (3, "c:1", no_leader)] {
        world.welcome(addr, node, None);
        world.answer(addr, Response::Error(Refusal::not_done(code, "no")));
        world.advance(20 * MS);
    }
    assert!(world.has_request("b:1") && !world.has_request("a:1"));
}

/// Sends large reads and then `write`, abandons the reads, and answers the first of them late.
/// Returns the write's ticket, and whether the client has closed the connection.
fn write_behind_unwanted_responses(
    world: &mut World,
    write: impl FnOnce(&mut World) -> Ticket,
) -> (Ticket, bool) {
    let reads: Vec<Ticket> = (0..8).map(|_| world.call(get(), 5_000 * MS)).collect();
    let (write, conn) = (write(world), world.link("a:1"));
    for read in reads {
        world.core.abandon(world.now, read);
    }
    world.now = world.now.plus(1_000 * MS);
    let value = Bytes::from(vec![7; 1 << 20]);
    let item =
        protocol::Item { value, create_revision: 2, mod_revision: 2, version: 1, session: 0 };
    world.answer("a:1", Response::Get { revision: 2, item: Some(item) });
    (write, !world.addrs.contains_key(&conn))
}

#[test]
fn connection_with_unwanted_responses_stays_open_for_a_sessionless_write() {
    let mut world = World::with_leader();
    let (write, is_closed) =
        write_behind_unwanted_responses(&mut world, |it| it.call(put(), 5_000 * MS));
    assert!(!is_closed && !world.done.contains_key(&write));
}

#[test]
fn write_on_a_replaced_connection_counts_as_sent() {
    let (mut world, session) = World::with_session();
    let (write, is_closed) =
        write_behind_unwanted_responses(&mut world, |it| it.call_in(session, put(), 5_000 * MS));
    assert!(is_closed);
    world.answer("a:1", refusal(ErrorCode::ResourceExhausted, Certainty::NotDone));
    assert_eq!(world.certainty(write), Certainty::Unknown);
}

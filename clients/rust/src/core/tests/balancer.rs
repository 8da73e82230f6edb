//! Tests of a single address that leads to several nodes, of which some are dead.

use super::*;

/// Returns the client's connections, oldest first.
fn conns(world: &World) -> Vec<ConnId> {
    world.addrs.keys().copied().collect()
}

fn welcome_on(world: &mut World, conn: ConnId) {
    world.core.connected(world.now, conn);
    world.drain_outputs();
    world.deliver_on(conn, world.encoded_welcome(1, None));
}

/// Regression: a slow attempt started attempts only to other addresses, so a client with one
/// address waited 3 s for a dead host.
#[test]
fn slow_attempt_to_the_only_address_is_raced_until_one_succeeds() {
    for balancer_accepts in [false, true] {
        let mut world = World::new(&["a:1"]);
        let ticket = world.call(put(), 5_000 * MS);
        if balancer_accepts {
            world.accept("a:1");
        }
        world.advance(650 * MS);
        let [_, _, third] = conns(&world)[..] else { panic!("{:?}", world.addrs) };
        welcome_on(&mut world, third);
        assert_eq!(conns(&world), [third], "the slower attempts are closed");
        world.answer("a:1", PUT_DONE);
        assert_eq!(world.result(ticket), Ok(PUT_DONE));
    }
}

#[test]
fn slow_attempt_can_still_win_after_a_later_one_has_failed() {
    let mut world = World::new(&["a:1"]);
    let target = Target::Endpoint("a:1".to_owned());
    let ticket =
        world.submit(Call { target, ..Call::to_leader(put(), world.now.plus(5_000 * MS)) });
    world.advance(250 * MS);
    let [first, second] = conns(&world)[..] else { panic!("{:?}", world.addrs) };
    world.core.disconnected(world.now, second, "connection refused");
    world.forget(second);
    welcome_on(&mut world, first);
    world.answer("a:1", PUT_DONE);
    assert_eq!(world.result(ticket), Ok(PUT_DONE));
}

#[test]
fn attempts_to_a_dead_address_are_few_and_end_with_the_last_call() {
    let mut world = World::new(&["a:1"]);
    world.call(put(), 60_000 * MS);
    for _ in 0..600 {
        world.advance(100 * MS);
        assert!(conns(&world).len() <= 6, "{:?}", world.addrs);
    }
    world.advance(13_000 * MS);
    assert_eq!(conns(&world), []);
}

#[test]
fn client_with_several_addresses_makes_one_attempt_to_each() {
    let mut world = World::new(&["a:1", "b:1"]);
    world.call(put(), 5_000 * MS);
    world.advance(2_900 * MS);
    assert_eq!(world.addrs.values().collect::<Vec<_>>(), ["a:1", "b:1"]);
}

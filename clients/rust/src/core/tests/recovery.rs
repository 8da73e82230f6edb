//! Tests of a client whose cluster has been replaced by a disaster recovery.

use super::*;

/// Completes the handshake at `addr` as a node of another cluster.
fn welcome_as_new_cluster(world: &mut World, addr: &str) {
    let (version, limits) = (world.version, Limits::default());
    let welcome = Welcome { version, cluster_id: CLUSTER + 1, node: 2, leader: None, limits };
    let mut wire = BytesMut::new();
    welcome.encode_into(1, &mut wire);
    world.accept(addr);
    world.deliver(addr, wire);
}

/// Returns a client whose first node has failed, and whose second node has just turned out to
/// belong to another cluster, with the call that has found this.
fn after_promotion() -> (World, Ticket) {
    let mut world = World::new(&["a:1", "b:1"]);
    world.call(put(), 1_000 * MS);
    world.welcome("a:1", 1, None);
    world.answer("a:1", PUT_DONE);
    world.break_link("a:1");
    let call = world.call(put(), 1_000 * MS);
    welcome_as_new_cluster(&mut world, "b:1");
    (world, call)
}

/// Regression: while a lost node did not answer, calls failed with a timeout, which is retryable.
#[test]
fn new_cluster_is_reported_although_a_node_is_down() {
    let (mut world, first) = after_promotion();
    // This call reaches no node at all before its deadline.
    let second = world.call(put(), 2_000 * MS);
    world.advance(2_000 * MS);
    for call in [first, second] {
        let error = world.result(call).expect_err("the client's cluster is gone");
        assert_eq!(error.code(), ErrorCode::WrongCluster, "{error}");
        assert_eq!(error.certainty(), Certainty::NotDone);
        let named = format!("b:1: it belongs to cluster {:032x}", CLUSTER + 1);
        assert!(error.to_string().starts_with(&named), "{error}");
    }
}

#[test]
fn outage_is_a_timeout_again_once_the_own_cluster_has_answered() {
    let (mut world, call) = after_promotion();
    while world.next_link() == "b:1" {
        welcome_as_new_cluster(&mut world, "b:1");
    }
    world.welcome("a:1", 1, None);
    world.answer("a:1", PUT_DONE);
    assert_eq!(world.result(call), Ok(PUT_DONE));
    world.break_link("a:1");
    let later = world.call(put(), 1_000 * MS);
    world.advance(1_000 * MS);
    assert_eq!(world.result(later).unwrap_err().code(), ErrorCode::Timeout);
}

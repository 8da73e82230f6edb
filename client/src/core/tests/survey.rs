//! A client that was given one address.

use protocol::{DiskStatus, NodeStatus, PeerState, PeerStatus, Role};

use super::*;

/// What a node tells that has these peers.
pub(super) fn status(peers: &[&str]) -> Response {
    let peer = |(node, addr): (u64, &&str)| PeerStatus {
        node,
        addr: (*addr).to_owned(),
        match_index: 0,
        lag_entries: 0,
        state: PeerState::Replicate,
        connected: true,
    };
    Response::Status(Box::new(NodeStatus {
        node: 1,
        cluster_id: CLUSTER,
        version: "test".to_owned(),
        role: Role::Leader,
        term: 1,
        leader: None,
        commit_index: 0,
        applied_index: 0,
        last_index: 0,
        durable_index: 0,
        revision: 1,
        keys: 0,
        sessions: 0,
        locks: 0,
        connections: 1,
        disk: DiskStatus { backend: "none".to_owned(), direct: false, damaged: 0 },
        peers: (2..).zip(peers).map(peer).collect(),
    }))
}

/// It had asked nobody but the one node that it was given, also when that was gone.
#[test]
fn client_that_was_given_one_address_asks_until_it_knows_the_others_and_goes_on_with_them() {
    let mut world = World::new(&["a:1"]);
    world.core.knows_one = true;
    let use_node = |world: &mut World| {
        world.call(Request::Ping, 60_000 * MS);
        assert_eq!(world.next_link(), "a:1");
        world.welcome("a:1", 1, None);
        world.answer("a:1", Response::Pong);
    };
    use_node(&mut world);
    assert_eq!(world.take("a:1").request, Request::Status);
    world.break_link("a:1");

    use_node(&mut world);
    // A node that has just started knows how many there are, and not yet where.
    assert_eq!(world.answer("a:1", status(&["", ""])), Request::Status);
    world.call(Request::Ping, 60_000 * MS);
    world.answer("a:1", Response::Pong);
    assert_eq!(world.answer("a:1", status(&["", "b:1"])), Request::Status);
    world.call(Request::Ping, 60_000 * MS);
    world.answer("a:1", Response::Pong);
    assert!(!world.has_request("a:1"), "once is enough");
    world.break_link("a:1");
    world.call(put(), 60_000 * MS);
    assert_eq!(world.next_link(), "b:1");
}

//! Tests of node discovery by a client that was given a single endpoint.

use protocol::{DiskStatus, NodeStatus, PeerState, PeerStatus, Role};

use super::*;

/// Returns the status response of a leader whose peers have these addresses.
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

/// Regression: a client with a single endpoint never tried another node, even after that node had
/// failed.
#[test]
fn single_endpoint_client_discovers_peers_and_fails_over() {
    let mut world = World::new(&["a:1"]);
    world.core.needs_discovery = true;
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
    // A node that has just started knows its peers, but not yet their addresses.
    assert_eq!(world.answer("a:1", status(&["", ""])), Request::Status);
    world.call(Request::Ping, 60_000 * MS);
    world.answer("a:1", Response::Pong);
    assert_eq!(world.answer("a:1", status(&["", "b:1"])), Request::Status);
    world.call(Request::Ping, 60_000 * MS);
    world.answer("a:1", Response::Pong);
    assert!(!world.has_request("a:1"), "discovery is not repeated");
    world.break_link("a:1");
    world.call(put(), 60_000 * MS);
    assert_eq!(world.next_link(), "b:1");
}

//! Rolling upgrade and rollback from earlier releases.

use bytes::Bytes;
use engine::format::FORMAT_VERSION;
use replica::ReplicaError;
use replica::peer_message::PeerMessage;
use replica::simulated::Recorder;
use state::{Command, LEVEL_MIN, Origin, Outcome, SUPPORTED_LEVEL, State};

use super::contents::Set;
use crate::cluster::Cluster;

const ARCHIVE: &str = "ae369e1f/apis/data";

/// Starts a node as a release that supports feature levels up to `supported`.
fn start(nodes: &mut Cluster, id: u64, supported: u16) {
    nodes.settings.tuning.level_max = supported;
    nodes.start(id, Recorder::default());
    nodes.reconnect(id);
}

fn kill(nodes: &mut Cluster, id: u64) {
    nodes.crash(id);
    nodes.close_links(id);
}

fn restart(nodes: &mut Cluster, id: u64, supported: u16) {
    kill(nodes, id);
    start(nodes, id, supported);
}

/// Checks that the cluster accepts a write, then gives the leader time to raise the feature level.
fn put(nodes: &mut Cluster) {
    let leader = nodes.leader();
    let (key, value) = (Bytes::from("key"), Bytes::from("value"));
    let put = nodes.outcome(leader, Origin::NONE, &Command::Put { key, value });
    assert!(matches!(put, Outcome::Put { .. }), "{put:?}");
    nodes.advance(2_000);
    nodes.catch_up();
}

fn levels(nodes: &mut Cluster) -> Vec<u16> {
    nodes.ids().into_iter().map(|id| nodes.read(id, State::level)).collect()
}

#[test]
fn level_rises_after_last_upgrade_and_then_rejects_older_releases() {
    let Some(set) = Set::unpack(ARCHIVE) else { return };
    let mut nodes = Cluster::of(&set);
    for id in nodes.ids() {
        start(&mut nodes, id, LEVEL_MIN);
    }
    put(&mut nodes);
    for upgraded in [1, 2] {
        restart(&mut nodes, upgraded, SUPPORTED_LEVEL);
        put(&mut nodes);
        assert_eq!(levels(&mut nodes), [LEVEL_MIN; 3]);
    }
    // Stop node 3, so that an upgraded node becomes leader. Only such a leader could raise the
    // feature level too early.
    kill(&mut nodes, 3);
    nodes.leader();
    start(&mut nodes, 3, LEVEL_MIN);
    put(&mut nodes);
    assert_ne!(nodes.leader(), 3);
    assert_eq!(levels(&mut nodes), [LEVEL_MIN; 3]);
    // No data in a newer format has been written, so a node can roll back to the old release.
    restart(&mut nodes, 1, LEVEL_MIN);
    put(&mut nodes);
    restart(&mut nodes, 3, SUPPORTED_LEVEL);
    put(&mut nodes);
    assert_eq!(levels(&mut nodes), [LEVEL_MIN; 3]);
    restart(&mut nodes, 1, SUPPORTED_LEVEL);
    nodes.run_until(|nodes| (levels(nodes) == [SUPPORTED_LEVEL; 3]).then_some(()));
    put(&mut nodes);

    restart(&mut nodes, 2, LEVEL_MIN);
    let refused = nodes.error_within(10_000).expect("node 2 exits");
    assert!(matches!(refused, ReplicaError::Level { .. }));
    assert!(refused.to_string().contains("start this node with the release"), "{refused}");
    kill(&mut nodes, 2);
    put(&mut nodes);
    start(&mut nodes, 2, SUPPORTED_LEVEL);
    put(&mut nodes);
    assert_eq!(levels(&mut nodes), [SUPPORTED_LEVEL; 3]);
}

/// A node exits when a peer reports a cluster feature level that the node does not support. This
/// happens to an outdated node that missed an upgrade or has just joined.
#[test]
fn outdated_node_learns_the_level_from_a_peer_before_the_log() {
    let Some(set) = Set::unpack(ARCHIVE) else { return };
    let mut nodes = Cluster::of(&set);
    nodes.start_all();
    nodes.catch_up();
    let level = SUPPORTED_LEVEL + 1;
    nodes.deliver(2, 1, PeerMessage::Levels { state: level, supported: level });
    let refused = nodes.error_within(10_000).expect("node 1 exits");
    assert!(matches!(refused, ReplicaError::Level { supported: SUPPORTED_LEVEL, .. }));
}

/// Release 0.1.4 cannot open a directory that has runs, or that has returned a log file.
#[test]
fn node_without_an_upgraded_quorum_can_roll_back() {
    let Some(set) = Set::unpack("da75c5be/data") else { return };
    let mut nodes = Cluster::of(&set);
    nodes.settings.tuning.run_changes = 4;
    nodes.start(1, Recorder::default());
    nodes.advance_seconds(40);
    assert_eq!(nodes.read(1, State::level), state::SCALE_LEVEL);
    assert!(nodes.read(1, |state| state.feed().runs().is_empty()));
    let engine = nodes.node(1).engine();
    assert_eq!((engine.status().slots_returned, engine.meta().format), (0, FORMAT_VERSION));
    assert!(!engine.wants_space(), "the idle log would return its surplus files");
}

//! The cluster metadata table.

use bytes::Bytes;
use state::fuzzing::harness::*;
use state::{
    Command, LEASE_LEVEL, METADATA_RECORDS_MAX, MetadataChange, MetadataKey, MetadataKind, Origin,
    Outcome,
};

use crate::shorthands::node_at;

fn raise_alarm(node: u64) -> (Origin, Command) {
    let key = MetadataKey { kind: MetadataKind::NoSpaceAlarm, node };
    let change = MetadataChange::Put(Bytes::new());
    (Origin::NONE, Command::SetMetadata { key, change, by_node: false })
}

#[test]
fn metadata_is_bounded_creates_no_revision_and_survives_a_snapshot() {
    let mut node = node_at(LEASE_LEVEL);
    let count = METADATA_RECORDS_MAX as u64;
    node.apply(&(0..count).map(raise_alarm).collect::<Vec<_>>());
    let outcomes = node.apply(&[raise_alarm(0), raise_alarm(count)]);
    let outcomes: Vec<Outcome> = outcomes.iter().map(|applied| applied.outcome).collect();
    assert_eq!(outcomes, [Outcome::MetadataSet { existed: true }, Outcome::MetadataFull]);
    assert_eq!(node.state.revision(), 1);

    let restored = restore(&snapshot(&node)).state;
    assert!(restored.metadata().has_alarm());
    assert_eq!(restored.hash(), node.state.hash());
}

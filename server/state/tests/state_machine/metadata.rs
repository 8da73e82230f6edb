//! The cluster metadata table, and its part of the reference model and the generator.

use std::collections::BTreeMap;

use bytes::Bytes;
use state::{
    Command, LEASE_LEVEL, METADATA_RECORDS_MAX, MetadataChange, MetadataKey, MetadataKind, Origin,
    Outcome,
};

use crate::generator::Random;
use crate::harness::*;

pub(crate) fn apply_to_model(
    table: &mut BTreeMap<MetadataKey, Bytes>,
    key: MetadataKey,
    change: &MetadataChange<Bytes>,
) -> Outcome {
    let existed = table.contains_key(&key);
    match change {
        MetadataChange::Put(value) => drop(table.insert(key, value.clone())),
        MetadataChange::Create(value) => drop(table.entry(key).or_insert(value.clone())),
        MetadataChange::Delete => drop(table.remove(&key)),
    }
    Outcome::MetadataSet { existed }
}

pub(crate) fn random_command(random: &mut Random) -> Command {
    let kind = MetadataKind::ALL[random.below_usize(MetadataKind::ALL.len())];
    let value = Bytes::from("v".repeat(random.below_usize(4)));
    let change = match random.below(3) {
        0 => MetadataChange::Put(value),
        1 => MetadataChange::Create(value),
        _ => MetadataChange::Delete,
    };
    let key = MetadataKey { kind, node: random.below(2) };
    Command::SetMetadata { key, change, by_node: random.below(2) == 0 }
}

fn raise_alarm(node: u64) -> (Origin, Command) {
    let key = MetadataKey { kind: MetadataKind::NoSpaceAlarm, node };
    let change = MetadataChange::Put(Bytes::new());
    (Origin::NONE, Command::SetMetadata { key, change, by_node: false })
}

#[test]
fn metadata_is_bounded_creates_no_revision_and_survives_a_snapshot() {
    let mut node = Node::new();
    node.raise(LEASE_LEVEL);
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

//! The cluster metadata's part of the reference model and of the command generator.

use std::collections::BTreeMap;

use bytes::Bytes;
use state::{Command, MetadataChange, MetadataKey, MetadataKind, Outcome};

use crate::generator::Random;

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

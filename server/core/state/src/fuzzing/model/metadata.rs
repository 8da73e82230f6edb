//! The cluster metadata's part of the reference model.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::{MetadataChange, MetadataKey, Outcome};

pub(super) fn apply(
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

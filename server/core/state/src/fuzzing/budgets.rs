//! Applying an entry in steps must give the same result as applying it at once, and reads between
//! steps must see each command completely or not at all.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::generator::Random;
use super::harness::{Node, entry};
use super::model::{ModelItem, Step};
use crate::{
    Applied, ApplyBudget, CheckStatus, Command, EntrySource, ItemRef, LoadedValues, Origin,
    Progress,
};

/// Applies an entry in several steps, each with a small random work budget. `steps` are the model's
/// states before the entry and after each command.
pub fn apply(
    node: &mut Node,
    commands: &[(Origin, Command)],
    steps: &[Step],
    random: &mut Random,
) -> Vec<Applied> {
    let index = node.state.applied_index() + 1;
    let payload = entry(1_000 + index, commands);
    let place = node.log.put(&payload);
    let (mut out, mut last) = (Vec::new(), 0);
    loop {
        let compared = node.state.values_to_compare(&payload);
        let loaded = compared
            .iter()
            .map(|it| (it.request.location, it.prefix_of(node.log.read(&it.request))));
        let loaded: LoadedValues = loaded.collect();
        let source = EntrySource { payload: &payload, place, loaded: &loaded };
        let mut budget = ApplyBudget::new(1 + random.below(4));
        let progress = node.state.apply_step(index, &source, &mut budget, &mut out).unwrap();
        node.state.take_deferred_drop();
        assert_eq!(node.state.hash(), node.state.recompute_hash());
        if progress == Progress::Whole {
            assert!(!node.state.is_within_entry());
            return out;
        }
        assert!(node.state.is_within_entry() && out.is_empty());
        assert_eq!(node.state.applied_index(), index - 1);
        last += matching_step(node, &steps[last..]);
        relocate_random_value(node, random);
        assert_ne!(node.state.check(1 + random.below_usize(5)), CheckStatus::Rotten);
    }
}

/// Returns the index of the model state in `steps` that the node's state matches, and checks that
/// all read methods agree with it.
fn matching_step(node: &Node, steps: &[Step]) -> usize {
    let state = &node.state;
    let (mut keys, revision) = (BTreeMap::new(), state.revision());
    state.range(b"", None, usize::MAX, usize::MAX, |key, item| {
        keys.insert(Bytes::copy_from_slice(key), to_model(node, key, &item));
    });
    let found = steps.iter().position(|step| *step == (revision, keys.clone()));
    assert_eq!(state.count(b"", None), keys.len() as u64);
    assert!(state.changes_after(revision.into()).map_or(0, Iterator::count) == 0);
    found.expect("reads never see a partial command")
}

pub fn to_model(node: &Node, key: &[u8], item: &ItemRef<'_>) -> ModelItem {
    let value = node.value_in(key, item);
    assert_eq!(item.checksum, crc32fast::hash(&value));
    let ItemRef { create_revision, mod_revision, version, end, .. } = *item;
    ModelItem { value, create_revision, mod_revision, version, end }
}

/// Relocates a random value, as the garbage collector does.
pub fn relocate_random_value(node: &mut Node, random: &mut Random) {
    let long =
        node.state.scan(b"", None).filter_map(|(key, item)| item.value_request(&key.bytes()));
    let long = long.collect::<Vec<_>>();
    if long.is_empty() {
        return;
    }
    let wanted = &long[random.below_usize(long.len())];
    let value = node.log.read(wanted);
    let to = node.log.put(&Bytes::from([&wanted.key[..], &value[..]].concat()));
    node.state.relocate(&wanted.key, wanted.location, to, wanted.checksum);
    assert!(node.state.is_stored_at(&wanted.key, to, wanted.checksum));
}

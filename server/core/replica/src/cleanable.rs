//! Runs the engine's garbage collector on the state, and prefaults the segment cache.

use engine::disk::Disk;
use engine::tree::Hint;
use engine::{Location, StoredValue, ValueIndex};
use raft::Kind;
use state::{EntryReader, INLINE_BYTES_MAX, NewItem, State};

use crate::context::Context;
use crate::input::Outbox;
use crate::log_store::kind_of;

/// Lets [`engine::Engine::clean`] find and relocate the live values of a state.
#[expect(missing_debug_implementations, reason = "a state is too large to print")]
pub struct Cleanable<'a>(pub &'a mut State);

impl ValueIndex for Cleanable<'_> {
    /// Returns the bytes of current values in the log file `slot`. Values of old revisions do not
    /// count, because garbage collection does not move them. Their log file is freed once they are
    /// compacted.
    fn live_bytes(&self, slot: u32) -> u64 {
        self.0.live_bytes(slot)
    }

    fn superseded_bytes(&self, slot: u32) -> u64 {
        self.0.superseded_bytes(slot)
    }

    /// The feed points to the old location of a moved value, so moving it would free nothing.
    fn is_retained(&self, slot: u32) -> bool {
        self.0.feed().runs().keeps_slot(slot)
    }

    fn values_of<'a>(&self, kind: u8, payload: &'a [u8], show: &mut dyn FnMut(StoredValue<'a>)) {
        if kind_of(kind) != Some(Kind::Normal) {
            return;
        }
        // An entry that does not decode is never applied, so it has no live values.
        let Ok(entry) = EntryReader::open(payload) else { return };
        for item in entry.commands().flat_map(|decoded| decoded.new_items()) {
            let NewItem { key, value, value_checksum: checksum, key_offset: start } = item;
            if value.len() > INLINE_BYTES_MAX {
                show(StoredValue { start, key, value, checksum });
            }
        }
    }

    fn is_live(&self, key: &[u8], at: Location, checksum: u32) -> bool {
        self.0.is_stored_at(key, at, checksum)
    }

    fn retain_live(&self, place: Location, values: &mut Vec<StoredValue<'_>>) {
        let mut hints =
            self.0.prefetch(values.len(), values.iter().map(|value| value.key)).into_iter();
        values.retain(|value| {
            let key = (value.key, hints.next().unwrap_or(Hint::NONE));
            self.0.is_stored_at_hinted(key, place.plus(value.start), value.checksum)
        });
    }

    fn relocate(&mut self, key: &[u8], from: Location, to: Location, checksum: u32) {
        self.0.relocate(key, from, to, checksum);
    }
}

/// Runs a step of the garbage collector, if it has work.
pub(crate) fn collect_garbage(cx: &mut Context<'_, impl Disk, impl Outbox>) {
    if cx.engine.is_cleaning_due(cx.now.0) {
        cx.engine.clean(&mut Cleanable(&mut cx.state.write()));
    }
}

/// Lets the worker allocate the memory of the next log writes. While the segment cache grows, the
/// page faults would otherwise take a sixth of the replica thread's time.
pub(crate) fn prefault_cache(cx: &mut Context<'_, impl Disk, impl Outbox>) {
    if let Some(prefault) = cx.engine.take_prefault() {
        cx.worker.spawn(move || prefault.run());
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use state::{CommandRef, EntryBuilder, LoadedValues, Origin, encode_command_ref};

    use super::*;
    use crate::log_store::kind_code;

    /// Uses 50,000 keys, because from that size on the index lookups are batched.
    #[test]
    fn only_values_that_were_not_overwritten_are_live() {
        let (mut state, mut entries) = (State::new(), Vec::new());
        for (slot, step) in [(1, 1), (2, 3)] {
            let mut entry = EntryBuilder::new();
            entry.begin(0);
            for number in (0..50_000).step_by(step) {
                let (key, mut command) = (format!("{number:05}"), BytesMut::new());
                let put = CommandRef::Put { key: key.as_bytes(), value: &[7; 65] };
                encode_command_ref(Origin::NONE, &put, &mut command);
                entry.push(&command);
            }
            let (payload, place) = (entry.finish(), Location::new(slot, 0));
            state
                .apply(slot.into(), &payload, place, &LoadedValues::new(), &mut Vec::new())
                .unwrap();
            entries.push((payload, place));
        }
        let (index, (payload, place), mut values) =
            (Cleanable(&mut state), &entries[0], Vec::new());
        index.values_of(kind_code(Kind::Normal), payload, &mut |value| values.push(value));
        index.retain_live(*place, &mut values);
        let kept = (0..50_000)
            .filter(|number| number % 3 != 0)
            .map(|number| format!("{number:05}").into_bytes());
        assert!(values.iter().map(|value| value.key.to_vec()).eq(kept));
    }
}

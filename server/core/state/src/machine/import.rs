//! Executes an import command. [`crate::import`] explains how the history stays consistent.

use protocol::{Expiry, ImportChange, ImportStep};

use crate::entry::DecodedCommand;
use crate::import::{ImportMarker, LocatedChange, import_changes};
use crate::item::{Item, NewValue, VersionWord, WrittenAt};
use crate::lease::Leases;
use crate::outcome::Outcome;
use crate::rbac::Record;
use crate::source::EntrySource;
use crate::store::Store;

/// Returns the outcome of a batch that must not be applied, because it is a retry or its
/// precondition does not hold. `locks` is the number of locks in the state.
pub(super) fn refusal(
    store: &Store,
    locks: u64,
    batch: ImportMarker,
    step: ImportStep,
) -> Option<Outcome> {
    let marker = store.keys.item(&Record::Import.to_key());
    let applied =
        store.import_marker().filter(|it| it.import == batch.import).map(|it| it.sequence);
    if applied.is_some_and(|applied| applied >= batch.sequence) {
        return Some(Outcome::Imported { is_applied: true });
    }
    let is_next = match step {
        ImportStep::Begin => marker.is_none(),
        ImportStep::Restart => marker.is_some(),
        ImportStep::Continue => applied.is_some_and(|applied| applied + 1 == batch.sequence),
    };
    if !is_next {
        return Some(Outcome::Imported { is_applied: false });
    }
    let keys = super::logs::count_application_keys(store);
    (step == ImportStep::Begin && (keys > 0 || locks > 0))
        .then_some(Outcome::NotEmpty { keys, locks })
}

/// Applies the changes of a batch and stores its marker. Returns the number of changes.
pub(super) fn apply(
    store: &mut Store,
    leases: &Leases,
    batch: ImportMarker,
    decoded: &DecodedCommand<'_>,
    source: &EntrySource<'_>,
) -> u64 {
    let (mut revision, mut count) = (store.revision + 1, 0);
    let (encoded, offset) = decoded.import_changes();
    for LocatedChange { change, value_checksum, key_offset } in import_changes(encoded) {
        count += 1;
        match change {
            ImportChange::Put { key, value, create_revision, mod_revision, version } => {
                let value = source.new_value(offset + key_offset, value, value_checksum);
                let at = WrittenAt { revision: mod_revision, sub_revision: 0 };
                let item = Item::set(None, at, value);
                let version_word = VersionWord::new(version, 0);
                store.overwrite(key, Some(Item { create_revision, version_word, ..item }));
                revision = revision.max(mod_revision);
            }
            ImportChange::Delete { key } => store.overwrite(key, None),
            ImportChange::Attach { key, lease } => {
                let attached =
                    store.keys.item(key).zip(leases.session_of(lease)).map(|(item, session)| {
                        Item { end: Expiry::Session(session).to_word(), ..item.clone() }
                    });
                store.overwrite(key, attached);
            }
            ImportChange::Advance { revision: at_least } => revision = revision.max(at_least),
        }
    }
    // Reuse the batch's log position for the marker. The marker is short enough to be stored
    // inline, so the position is never read.
    let bytes = &batch.to_bytes();
    let marker = NewValue { bytes, checksum: engine::crc(bytes), place: source.place, end: None };
    let at = WrittenAt { revision, sub_revision: 0 };
    store.overwrite(&Record::Import.to_key(), Some(Item::set(None, at, marker)));
    store.skip_to(revision);
    count
}

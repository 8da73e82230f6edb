//! The reference model of the import command.

use bytes::Bytes;
use protocol::{Expiry, ImportChange, ImportStep};

use super::{Model, ModelItem};
use crate::{ImportMarker, Outcome, RESERVED_KEYS, Record, import_changes};

impl Model {
    /// Returns the refusal of a command that needs a cluster without application keys and locks.
    pub(super) fn not_empty(&self) -> Option<Outcome> {
        let keys = self.keys.keys().filter(|key| ***key < *RESERVED_KEYS).count() as u64;
        let locks = self.locks.seen().len() as u64;
        (keys + locks > 0).then_some(Outcome::NotEmpty { keys, locks })
    }

    pub(super) fn import(
        &mut self,
        batch: ImportMarker,
        step: ImportStep,
        changes: &[u8],
    ) -> Outcome {
        let marker_key = Bytes::from(Record::Import.to_key());
        let stored = self.keys.get(&marker_key).map(|item| ImportMarker::from_bytes(&item.value));
        let own = stored.flatten().filter(|it| it.import == batch.import).map(|it| it.sequence);
        match (step, own) {
            (_, Some(applied)) if batch.sequence <= applied => {
                return Outcome::Imported { is_applied: true };
            }
            (ImportStep::Begin, _) if stored.is_none() => {
                if let Some(refusal) = self.not_empty() {
                    return refusal;
                }
            }
            (ImportStep::Restart, _) if stored.is_some() => {}
            (ImportStep::Continue, Some(applied)) if batch.sequence == applied + 1 => {}
            _ => return Outcome::Imported { is_applied: false },
        }
        self.revision += 1;
        for located in import_changes(changes) {
            self.import_change(located.change);
        }
        let (value, revision) = (Bytes::copy_from_slice(&batch.to_bytes()), self.revision);
        let (create_revision, mod_revision, end) = (revision, revision, Expiry::Never);
        self.keys.insert(
            marker_key,
            ModelItem { value, create_revision, mod_revision, version: 1, end },
        );
        (self.floor, self.kept_from) = (Some(revision), revision + 1);
        Outcome::Imported { is_applied: true }
    }

    fn import_change(&mut self, change: ImportChange<&[u8]>) {
        match change {
            ImportChange::Put { key, value, create_revision, mod_revision, version } => {
                let (value, end) = (Bytes::copy_from_slice(value), Expiry::Never);
                let item = ModelItem { value, create_revision, mod_revision, version, end };
                self.keys.insert(Bytes::copy_from_slice(key), item);
                self.revision = self.revision.max(mod_revision);
            }
            ImportChange::Attach { key, lease } if self.leases.contains_key(&lease) => {
                if let Some(item) = self.keys.get_mut(key) {
                    item.end = Expiry::Session(self.leases[&lease]);
                }
            }
            ImportChange::Delete { key } | ImportChange::Attach { key, .. } => {
                self.keys.remove(key);
            }
            ImportChange::Advance { revision } => self.revision = self.revision.max(revision),
        }
    }
}

//! Recognizes the commands that store an access control record that needs feature level 13.

use protocol::ImportChange;

use crate::command::CommandRef;
use crate::import::import_changes;
use crate::operation::{Operation, Operations};
use crate::rbac::{Record, Verb};

impl CommandRef<'_> {
    /// Returns whether the command may store a grant with [`Verb::Manage`], or a SCRAM verifier.
    pub(crate) fn stores_new_record(&self) -> bool {
        let is_new = |key: &[u8]| match Record::of(key) {
            Some(Record::Grant { grant, .. }) => grant.verbs.has(Verb::Manage),
            record => matches!(record, Some(Record::Scram { .. })),
        };
        if let CommandRef::Transaction { operations } = *self {
            return Operations::new(operations, 0).walk().any(
                |placed| matches!(placed.operation, Operation::Put { key, .. } if is_new(key)),
            );
        }
        if let CommandRef::Import { changes, .. } = *self {
            return import_changes(changes)
                .any(|it| matches!(it.change, ImportChange::Put { key, .. } if is_new(key)));
        }
        matches!(*self, CommandRef::Put { key, .. }
            | CommandRef::CompareAndSet { key, value: Some(_), .. } if is_new(key))
    }
}

//! Recognizes the commands that grant `manage`, which needs feature level 13.

use protocol::ImportChange;

use crate::command::CommandRef;
use crate::import::import_changes;
use crate::operation::{Operation, Operations};
use crate::rbac::{Record, Verb};

impl CommandRef<'_> {
    /// Returns whether the command may store a grant with [`Verb::Manage`].
    pub(crate) fn grants_manage(&self) -> bool {
        let is_grant = |key: &[u8]| {
            matches!(Record::of(key), Some(Record::Grant { grant, .. })
                if grant.verbs.has(Verb::Manage))
        };
        if let CommandRef::Transaction { operations } = *self {
            return Operations::new(operations, 0).walk().any(
                |placed| matches!(placed.operation, Operation::Put { key, .. } if is_grant(key)),
            );
        }
        if let CommandRef::Import { changes, .. } = *self {
            return import_changes(changes)
                .any(|it| matches!(it.change, ImportChange::Put { key, .. } if is_grant(key)));
        }
        matches!(*self, CommandRef::Put { key, .. }
            | CommandRef::CompareAndSet { key, value: Some(_), .. } if is_grant(key))
    }
}

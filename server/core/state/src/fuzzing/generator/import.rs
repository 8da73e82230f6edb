//! Generates import commands.

use bytes::Bytes;
use protocol::{ImportChange, ImportStep};

use super::Clients;
use crate::{Command, ImportMarker, Record, encode_import_changes};

impl Clients {
    /// Generates an import batch or, because an import can begin only in an empty store, a put of
    /// the import marker. Sequence numbers come from a small range, so that a batch often follows
    /// the stored marker.
    pub(super) fn import(&mut self) -> Command {
        let (import, sequence) = (1 + self.random.below(5) / 4, self.random.below(4));
        if self.random.one_in(3) {
            let value = Bytes::copy_from_slice(&ImportMarker { import, sequence: 0 }.to_bytes());
            return Command::Put { key: Record::Import.to_key().into(), value };
        }
        let step = [ImportStep::Begin, ImportStep::Restart, ImportStep::Continue];
        let step = step[self.random.below_usize(3)];
        let changes: Vec<_> = (0..self.random.below(6)).map(|_| self.import_change()).collect();
        Command::Import { import, sequence, step, changes: encode_import_changes(&changes) }
    }

    fn import_change(&mut self) -> ImportChange {
        let revision = (self.revision + 3).saturating_sub(self.random.below(20)).max(1);
        match self.random.below(8) {
            0 => ImportChange::Delete { key: self.key() },
            1 | 2 => ImportChange::Attach { key: self.key(), lease: self.lease_id() },
            3 => ImportChange::Advance { revision },
            _ => ImportChange::Put {
                key: self.key(),
                value: self.value(),
                create_revision: 1 + self.random.below(revision),
                mod_revision: revision,
                version: 1 + self.random.below(5),
            },
        }
    }
}

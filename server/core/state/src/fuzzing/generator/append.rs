//! Generates appends, and assigns their positions as a leader does.

use protocol::{Lifetime, SEQUENTIAL_DIGITS, numbered_key};

use super::Clients;
use crate::{
    COUNTER_FLOOR_MAX, Command, Operation, OperationWriter, Operations, encode_operations,
};

impl Clients {
    /// Generates a transaction with records, under the prefixes of the sequential keys.
    pub(super) fn append(&mut self) -> Command {
        // The depth rules out an `if`.
        let mut operations: Vec<_> = (0..self.random.below(3)).map(|_| self.operation(3)).collect();
        for _ in 0..=self.random.below(3) {
            let life = if self.random.one_in(4) { self.life() } else { Lifetime::Endless };
            let prefix = format!("queue-{}/", self.random.below(2));
            let record = protocol::Operation::put_numbered(life, prefix, self.value());
            operations.insert(self.random.below_usize(operations.len() + 1), record);
        }
        self.with_positions(Command::Transaction { operations: encode_operations(&operations) })
    }

    /// Gives the records of a command new consecutive positions, as every attempt gets. Some are
    /// too low, like those of a leader that has not seen a put of a record's key.
    pub(super) fn with_positions(&mut self, command: Command) -> Command {
        let Command::Transaction { operations } = &command else { return command };
        let operations = Operations::new(operations, 0);
        let Some(last) = self.position.filter(|_| operations.has_appends()) else { return command };
        let behind = if self.random.one_in(6) { self.random.below(8) } else { 0 };
        let mut position = last.min(COUNTER_FLOOR_MAX).saturating_sub(behind);
        let mut writer = OperationWriter::default();
        for located in operations.iter() {
            if let Operation::Append { key, value, life, number } = located.operation {
                position += 1;
                let key = &numbered_key(&key[..key.len() - SEQUENTIAL_DIGITS], position);
                writer.write(&Operation::Append { key, value, life, number });
            } else {
                writer.write(&located.operation);
            }
        }
        self.position = Some(last.max(position));
        Command::Transaction { operations: writer.finish() }
    }
}

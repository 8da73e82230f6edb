//! Derives the positions of a transaction's appends from its outcome.
//!
//! The leader gives consecutive positions to the appends of all branches, in the order of the
//! request. The outcome has the first position that was used, and the branches that were taken.

use protocol::{Batch, Operation, OperationResult};

struct Positions {
    /// One bit for each remaining `if`, set if its conditions held.
    branches: u64,
    /// The position of the next append's first message.
    next: u64,
    results: Vec<OperationResult>,
}

/// Returns the results of the appends that were executed, in order.
pub(super) fn append_results(
    operations: &[Operation],
    branches: u64,
    first_position: u64,
) -> Vec<OperationResult> {
    let mut positions = Positions { branches, next: first_position, results: Vec::new() };
    positions.add(operations, true);
    positions.results
}

impl Positions {
    fn add(&mut self, operations: &[Operation], is_executed: bool) {
        for operation in operations {
            if let Operation::If { then, otherwise, .. } = operation {
                let held = self.branches & 1 == 1;
                self.branches >>= 1;
                self.add(then, is_executed && held);
                self.add(otherwise, is_executed && !held);
            } else if let Operation::LogAppend { batch, .. } = operation
                && (is_executed || !self.results.is_empty())
            {
                let first = self.next;
                self.next += Batch::open(batch).map_or(0, |batch| batch.summary().count);
                let result = OperationResult::Appended { first, last: self.next - 1 };
                self.results.extend(is_executed.then_some(result));
            }
        }
    }
}

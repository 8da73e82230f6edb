//! Appends to logs as operations of a transaction, and the rules of such a transaction.

use bytes::Bytes;

use super::{Operation, Tally};
use crate::batch::{AsMessage, BatchBuilder};
use crate::error::Error;
use crate::limits::TRANSACTION_BRANCHES_WITH_APPENDS_MAX;
use crate::validate::require;

impl Operation {
    /// Appends one or more messages to a log, which it creates if it does not exist.
    pub fn log_append(
        log: impl Into<Bytes>,
        messages: impl IntoIterator<Item: AsMessage>,
    ) -> Operation {
        Operation::LogAppend { log: log.into(), batch: pack(messages), last: None }
    }

    /// Like [`Operation::log_append`], but aborts the transaction unless the log's last message has
    /// the position `last`. Position 0 requires that the log never had a message.
    pub fn log_append_after(
        log: impl Into<Bytes>,
        last: u64,
        messages: impl IntoIterator<Item: AsMessage>,
    ) -> Operation {
        Operation::LogAppend { log: log.into(), batch: pack(messages), last: Some(last) }
    }

    /// Returns whether the operation, or one in its branches, appends to a log.
    pub fn appends_to_log(&self) -> bool {
        self.any(&|it| matches!(it, Operation::LogAppend { .. }))
    }

    fn any(&self, is_match: &impl Fn(&Operation) -> bool) -> bool {
        let Operation::If { then, otherwise, .. } = self else { return is_match(self) };
        then.iter().chain(otherwise).any(|it| it.any(is_match))
    }
}

/// Checks the rules of a transaction that appends to a log. Its outcome has room for one position
/// and a few branches.
pub(super) fn check(operations: &[Operation]) -> Result<(), Error> {
    if !operations.iter().any(Operation::appends_to_log) {
        return Ok(());
    }
    let has_number = |it: &Operation| {
        matches!(it, Operation::PutSequential { .. } | Operation::PutNumbered { .. })
    };
    require(!operations.iter().any(|it| it.any(&has_number)), || {
        "a transaction that appends to a log cannot have a sequential or numbered put".to_owned()
    })?;
    let (branches, limit) = (Tally::of(operations).branches, TRANSACTION_BRANCHES_WITH_APPENDS_MAX);
    require(branches <= limit, || {
        format!(
            "the transaction has {branches} `if` operations, but the limit is {limit} if it \
             appends to a log"
        )
    })
}

fn pack(messages: impl IntoIterator<Item: AsMessage>) -> Bytes {
    let mut batch = BatchBuilder::new();
    for message in messages {
        batch.push(&message);
    }
    batch.finish().unwrap_or_default()
}

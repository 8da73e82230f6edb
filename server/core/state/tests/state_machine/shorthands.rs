//! Shorthands for commands without a session.

use state::fuzzing::harness::Node;
use state::{AbortReason, Command, OperationWriter, Origin, Outcome, encode_operations};

/// Returns an empty node at the feature level `level`.
pub(crate) fn node_at(level: u16) -> Node {
    let mut node = Node::new();
    node.raise(level);
    node
}

pub(crate) fn execute(node: &mut Node, command: Command) -> Outcome {
    node.outcome(Origin::NONE, command)
}

pub(crate) fn transaction(operations: &[protocol::Operation]) -> Command {
    Command::Transaction { operations: encode_operations(operations) }
}

/// Like [`transaction`], with a page check for each read.
pub(crate) fn checked_transaction(operations: &[protocol::Operation]) -> Command {
    let mut writer = OperationWriter::with_page_checks(100);
    writer.write_request(operations);
    Command::Transaction { operations: writer.finish() }
}

pub(crate) fn transact(node: &mut Node, operations: &[protocol::Operation]) -> Outcome {
    execute(node, transaction(operations))
}

pub(crate) fn abort_reason(outcome: Outcome) -> Option<AbortReason> {
    if let Outcome::TransactionUndone { why, .. } = outcome { Some(why) } else { None }
}

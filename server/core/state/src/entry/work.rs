//! Estimates the work of applying a command, where its size does not show that work.
//!
//! The estimate is a *weight*: the number of command bytes that take about as long to replicate and
//! apply. It depends on the state of one node, so it may only decide when a command is proposed.

use protocol::Condition;
use smallvec::SmallVec;

use super::decoded::peek_command;
use super::layout::{self, DELETE_RANGE, LEASE_REVOKE, SESSION_CLOSE, TRANSACTION};
use crate::command::CommandRef;
use crate::keys::{DeleteSet, Keys};
use crate::lease::{LeaseCommand, Leases};
use crate::operation::Operation;

const VISITED_KEY_WEIGHT: u64 = 8;
const DELETED_KEY_WEIGHT: u64 = 128;
/// The number of bytes of a compared value that weigh as much as one byte of a command.
const COMPARED_BYTES_PER_WEIGHT: u64 = 4;
/// A larger delete is deferred, or split into several commands.
const DELETED_KEYS_MAX: u64 = 4_096;
/// The estimate examines at most this many operations, and as many values of compared ranges.
const EXAMINED_MAX: usize = 1_024;
const WEIGHT_MAX: usize = 32 << 20;

/// The parts of a command whose cost depends on the state.
#[derive(Debug)]
pub struct CommandWork<'a>(SmallVec<Part<'a>, 1>);

#[derive(Clone, Copy, Debug)]
enum Part<'a> {
    Visit(&'a [u8], Option<&'a [u8]>),
    CompareValue(&'a [u8]),
    CompareValues(&'a [u8], Option<&'a [u8]>),
    Delete(DeleteSet<'a>),
    Revoke(i64),
}

impl<'a> CommandWork<'a> {
    /// Examines an [encoded command](crate::encode_command), which need not be valid. Returns `None`
    /// if its cost follows from its size, as for all writes of single keys.
    #[inline]
    pub fn of(command: &'a [u8]) -> Option<CommandWork<'a>> {
        let (kind, ..) = layout::peek_command(command)?;
        if !matches!(kind, TRANSACTION | DELETE_RANGE | SESSION_CLOSE | LEASE_REVOKE) {
            return None;
        }
        let decoded = peek_command(command)?;
        let own = if let CommandRef::DeleteRange { start, end } = decoded.command {
            Some(Part::Delete(DeleteSet::Range(start, end)))
        } else if let CommandRef::SessionClose { session } = decoded.command {
            Some(Part::Delete(DeleteSet::Session(session)))
        } else if let CommandRef::Lease(LeaseCommand::Revoke { id }) = decoded.command {
            Some(Part::Revoke(id))
        } else {
            None
        };
        let nested = decoded.operations().conditions_and_deletes().filter_map(Part::of);
        let parts = own.into_iter().chain(nested).filter(|part| !part.is_single_key());
        let parts: SmallVec<_, _> = parts.take(EXAMINED_MAX).collect();
        (!parts.is_empty()).then_some(CommandWork(parts))
    }

    /// Returns the weight of the work in all branches.
    pub(crate) fn weigh(&self, keys: &Keys, leases: &Leases) -> usize {
        let deleted = |set| keys.count_delete_set(set).min(DELETED_KEYS_MAX) * DELETED_KEY_WEIGHT;
        let compared = |bytes: u32| u64::from(bytes) / COMPARED_BYTES_PER_WEIGHT;
        let mut values_left = EXAMINED_MAX;
        let weights = self.0.iter().map(|part| match *part {
            Part::Visit(start, end) => {
                keys.count(start, end).min(protocol::TRANSACTION_KEYS_MAX) * VISITED_KEY_WEIGHT
            }
            Part::CompareValue(key) => keys.item(key).map_or(0, |it| compared(it.value.bytes())),
            Part::CompareValues(start, end) => {
                let items = keys.range(start, end).take(values_left).inspect(|_| values_left -= 1);
                items.map(|(_, item)| DELETED_KEY_WEIGHT + compared(item.value.bytes())).sum()
            }
            Part::Delete(set) => deleted(set),
            Part::Revoke(id) => leases.session_of(id).map(DeleteSet::Session).map_or(0, deleted),
        });
        usize::try_from(weights.sum::<u64>()).unwrap_or(usize::MAX).min(WEIGHT_MAX)
    }
}

impl<'a> Part<'a> {
    fn of(operation: Operation<'a>) -> Option<Part<'a>> {
        match operation {
            Operation::Condition(condition) | Operation::Require { condition, .. } => {
                match condition {
                    // An equality test reads only a value that is as long as its operand.
                    Condition::Value { key, relation, .. } => {
                        relation.is_order().then_some(Part::CompareValue(key))
                    }
                    Condition::Values { start, end, .. } => Some(Part::CompareValues(start, end)),
                    Condition::Number { start, end, .. } => Some(Part::Visit(start, end)),
                    Condition::Holds { .. } | Condition::Counter { .. } => None,
                }
            }
            Operation::LeaseCondition { start, end, .. }
            | Operation::CheckRead { start, end, page: Some(_), .. } => {
                Some(Part::Visit(start, end))
            }
            Operation::Delete { start, end } | Operation::DeleteUnlimited { start, end } => {
                Some(Part::Delete(DeleteSet::Range(start, end)))
            }
            Operation::If { .. }
            | Operation::Put { .. }
            | Operation::Add { .. }
            | Operation::PutSequential { .. }
            | Operation::Append { .. }
            | Operation::Log(_)
            | Operation::Advance { .. }
            | Operation::PutWithLease { .. }
            | Operation::CheckRead { .. } => None,
        }
    }

    fn is_single_key(self) -> bool {
        let (Part::Visit(start, end) | Part::Delete(DeleteSet::Range(start, end))) = self else {
            return false;
        };
        end.and_then(<[u8]>::split_last) == Some((&0, start))
    }
}

//! The model of appends.

use bytes::Bytes;
use protocol::{Expiry, Lifetime, SEQUENTIAL_DIGITS};

use super::Model;
use crate::{AbortReason, Operation, Operations, Outcome};

impl Model {
    /// Creates a record, unless the next key in order is a record of the same prefix.
    pub(super) fn append(
        &mut self,
        key: &[u8],
        value: &[u8],
        life: Lifetime,
    ) -> Result<(), AbortReason> {
        let next = self.keys.keys().find(|other| ***other >= *key);
        let prefix = |key| split(key).map(|(prefix, _)| prefix);
        if next.is_some_and(|next| prefix(next) == prefix(key)) {
            return Err(AbortReason::KeyExists);
        }
        let end = life.end(self.time_ms);
        if let Expiry::Session(session) = end
            && self.session_mut(session).is_none()
        {
            return Err(AbortReason::SessionUnknown);
        }
        self.change(&Bytes::copy_from_slice(key), &Bytes::copy_from_slice(value)).end = end;
        Ok(())
    }

    /// Advances the fencing tokens past the records of a committed transaction, and returns its
    /// outcome. Returns `None` if the transaction has no record.
    pub(super) fn commit_records(&mut self, operations: Operations<'_>) -> Option<Outcome> {
        let positions = operations.iter().filter_map(|located| match located.operation {
            Operation::Append { key, .. } => Some(split(key).unwrap().1),
            _ => None,
        });
        let positions: Vec<u64> = positions.collect();
        self.locks.grants = self.locks.grants.max(*positions.last()?);
        Some(Outcome::Appended { revision: self.revision, position: positions[0], branches: 0 })
    }
}

/// Returns the operations of a transaction without the positions, which differ in a retry.
pub(super) fn without_positions(operations: &[u8]) -> Vec<Operation<'_>> {
    let operations = Operations::new(operations, 0).iter().map(|located| match located.operation {
        Operation::Append { key, value, life, number } => {
            Operation::Append { key: split(key).unwrap().0, value, life, number }
        }
        other => other,
    });
    operations.collect()
}

/// Splits a record's key into its prefix and its position.
fn split(key: &[u8]) -> Option<(&[u8], u64)> {
    let (prefix, digits) = key.split_at(key.len().checked_sub(SEQUENTIAL_DIGITS)?);
    Some((prefix, str::from_utf8(digits).ok()?.parse().ok()?))
}

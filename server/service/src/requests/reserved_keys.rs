//! Hides the reserved keys, which store users and roles, from range requests. Reserved keys sort
//! after all application keys, so a request for all keys covers only application keys.

use bytes::Bytes;
use protocol::{Condition, KeyRange, Operation, Request};
use state::RESERVED_KEYS;

/// Truncates the key ranges in `request` so that they exclude the reserved keys, which store users
/// and roles. A range that starts among the reserved keys is left unchanged.
#[inline]
pub(super) fn hide_in_request(request: &mut Request) {
    match request {
        Request::Range { range, .. }
        | Request::Count { range, .. }
        | Request::DeleteRange { range, .. } => hide_reserved_keys(range),
        Request::Scan(scan) => hide_reserved_keys(&mut scan.range),
        Request::Watch(watch) => hide_reserved_keys(&mut watch.range),
        Request::Transaction { operations, .. } => hide_in_operations(operations),
        Request::Ping
        | Request::Status
        | Request::Figures
        | Request::Members
        | Request::ChangeMembers(_)
        | Request::Transfer { .. }
        | Request::Put { .. }
        | Request::Delete { .. }
        | Request::CompareAndSet { .. }
        | Request::Compact { .. }
        | Request::JumpAhead { .. }
        | Request::KeepPlace { .. }
        | Request::Get { .. }
        | Request::GetAt { .. }
        | Request::History { .. }
        | Request::Readers { .. }
        | Request::SessionOpen { .. }
        | Request::SessionKeepAlive { .. }
        | Request::SessionClose { .. }
        | Request::LockAcquire { .. }
        | Request::LockClaim { .. }
        | Request::LockRelease { .. }
        | Request::LockQuery { .. }
        | Request::Locks { .. } => {}
    }
}

fn hide_in_operations(operations: &mut [Operation]) {
    for operation in operations {
        match operation {
            Operation::If { conditions, then, otherwise } => {
                conditions.iter_mut().for_each(hide_in_condition);
                hide_in_operations(then);
                hide_in_operations(otherwise);
            }
            Operation::Require(condition) => hide_in_condition(condition),
            Operation::Delete(range) => hide_reserved_keys(range),
            Operation::Read(scan) => hide_reserved_keys(&mut scan.range),
            Operation::Put { .. }
            | Operation::Add { .. }
            | Operation::PutSequential { .. }
            | Operation::Advance { .. } => {}
        }
    }
}

fn hide_in_condition(condition: &mut Condition) {
    match condition {
        Condition::Values { start, end, .. } | Condition::Number { start, end, .. } => {
            if let Some(limit) = truncated_end(start, end.as_ref()) {
                *end = Some(limit);
            }
        }
        Condition::Value { .. } | Condition::Holds { .. } => {}
    }
}

/// Truncates `range` so that it excludes the reserved keys, which store users and roles. A range
/// that starts among the reserved keys is left unchanged.
pub(crate) fn hide_reserved_keys(range: &mut KeyRange) {
    if let Some(limit) = truncated_end(&range.start, range.end.as_ref()) {
        range.end = Some(limit);
    }
}

fn truncated_end(start: &Bytes, end: Option<&Bytes>) -> Option<Bytes> {
    let overlaps = end.is_none_or(|end| **end > *RESERVED_KEYS);
    (**start < *RESERVED_KEYS && overlaps).then(|| Bytes::from_static(RESERVED_KEYS))
}

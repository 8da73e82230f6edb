//! Hides the reserved keys, which store users, roles and the znode tree, and the keys of logs from
//! range requests. They sort after all application keys, so a request for all keys covers only
//! application keys. Likewise, a request for all users and roles does not cover the tree.

use bytes::Bytes;
use protocol::{Condition, KeyRange, Operation, Request};
use state::RESERVED_KEYS;

/// The keys that a range must not cross, in ascending order.
type Boundaries = &'static [&'static [u8]];

/// Truncates each key range in `request` at the first boundary after its start.
#[inline]
pub(super) fn hide_in_request(request: &mut Request, boundaries: Boundaries) {
    match request {
        Request::DeleteRange { range, .. } => hide_reserved_keys(range, boundaries),
        Request::Range { range, .. } | Request::Count { range, .. } => {
            hide_unless_backup(range, boundaries);
        }
        Request::Scan(scan) => hide_unless_backup(&mut scan.range, boundaries),
        Request::Watch(watch) => hide_unless_backup(&mut watch.range, boundaries),
        Request::Transaction { operations, .. } => hide_in_operations(operations, boundaries),
        Request::Ping
        | Request::Status
        | Request::Figures
        | Request::Members
        | Request::Survey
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
        _ => unreachable!("the server handles every request of the protocol"),
    }
}

pub(super) fn hide_in_operations(operations: &mut [Operation], boundaries: Boundaries) {
    for operation in operations {
        match operation {
            Operation::If { conditions, then, otherwise } => {
                for condition in conditions {
                    hide_in_condition(condition, boundaries);
                }
                hide_in_operations(then, boundaries);
                hide_in_operations(otherwise, boundaries);
            }
            Operation::Require(condition) => hide_in_condition(condition, boundaries),
            Operation::Delete(range) => hide_reserved_keys(range, boundaries),
            Operation::Read(scan) => hide_reserved_keys(&mut scan.range, boundaries),
            Operation::Put { .. }
            | Operation::Add { .. }
            | Operation::PutSequential { .. }
            | Operation::PutNumbered { .. }
            | Operation::LogAppend { .. }
            | Operation::Advance { .. } => {}
            _ => unreachable!("the server handles every operation of the protocol"),
        }
    }
}

fn hide_in_condition(condition: &mut Condition, boundaries: Boundaries) {
    match condition {
        Condition::Values { start, end, .. } | Condition::Number { start, end, .. } => {
            if let Some(limit) = truncated_end(start, end.as_ref(), boundaries) {
                *end = Some(limit);
            }
        }
        Condition::Value { .. } | Condition::Holds { .. } | Condition::Counter { .. } => {}
    }
}

/// Truncates `range` at the first boundary after its start.
pub(crate) fn hide_reserved_keys(range: &mut KeyRange, boundaries: Boundaries) {
    if let Some(limit) = truncated_end(&range.start, range.end.as_ref(), boundaries) {
        range.end = Some(limit);
    }
}

/// Like [`hide_reserved_keys`], but a read that ends exactly at the reserved keys includes the logs.
/// The backup tools of every release read that range, so none of them omits logs.
pub(crate) fn hide_unless_backup(range: &mut KeyRange, boundaries: Boundaries) {
    if range.end.as_deref() != Some(RESERVED_KEYS) {
        hide_reserved_keys(range, boundaries);
    }
}

fn truncated_end(start: &[u8], end: Option<&Bytes>, boundaries: Boundaries) -> Option<Bytes> {
    let boundary = *boundaries.iter().find(|boundary| start < **boundary)?;
    end.is_none_or(|end| **end > *boundary).then(|| Bytes::from_static(boundary))
}

//! The Lock and Election services.
//!
//! Both keep a queue of ordinary keys, in the layout that etcd's client libraries use for their own
//! locks and elections, so that the two exclude each other. A contender writes the key
//! `NAME/LEASE_ID`, attached to its lease. The key with the lowest create revision owns the name.
//!
//! The services use the KV, Lease and Watch operations with the caller's permissions.

use crate::status::{Code, Status};

mod changes;
pub(crate) mod election;
pub(crate) mod lock;
mod queue;

/// Converts the error of a KV, Lease or Watch operation that a Lock or Election call has made. etcd
/// reports such errors with their usual text, but with the code `Unknown`. The code `Unavailable`
/// is kept, because it tells clients to retry.
fn indirect(status: Status) -> Status {
    if status.code() == Code::Unavailable {
        return status;
    }
    Status::new(Code::Unknown, status.message().to_owned())
}

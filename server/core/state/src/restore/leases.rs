//! Decodes and validates the lease records of an untrusted snapshot.
#![deny(clippy::indexing_slicing)]

use super::items::LENGTH_MISMATCH;
use crate::lease::{LEASE_TTL_S_MAX, Lease};
use crate::session::Sessions;
use crate::snapshot::records::Problem;
use engine::bytes_reader::Cursor;

/// Adds the lease in `record` to the session table of a store at `revision`.
///
/// Requires: all native sessions have been restored.
pub(super) fn restore_lease(
    record: &[u8],
    sessions: &mut Sessions,
    revision: u64,
) -> Result<(), Problem> {
    let (session, lease) = read_lease(&mut Cursor::new(record)).ok_or(LENGTH_MISMATCH)?;
    if sessions.leases.from(session).next().is_some() {
        return Err("it is out of order");
    }
    if session == 0 || session > sessions.opened || sessions.view(session).is_some() {
        return Err("its session number was never assigned to a lease");
    }
    if lease.id == 0 || lease.is_live() && sessions.leases.session_of(lease.id).is_some() {
        return Err("its ID is 0 or belongs to another live lease");
    }
    if lease.ttl_s > LEASE_TTL_S_MAX || !lease.is_long() && lease.deadline_ms != 0 {
        return Err("its TTL or deadline is out of range");
    }
    let last_revision = lease.ended_revision.unwrap_or(revision);
    if lease.granted_revision > last_revision || last_revision > revision {
        return Err("its revisions are out of range");
    }
    sessions.leases.insert(session, lease);
    Ok(())
}

fn read_lease(reader: &mut Cursor<'_>) -> Option<(u64, Lease)> {
    let session = reader.u64()?;
    let lease = Lease {
        id: reader.u64()?.cast_signed(),
        ttl_s: reader.u64()?,
        deadline_ms: reader.u64()?,
        granted_revision: reader.u64()?,
        ended_revision: Some(reader.u64()?).filter(|revision| *revision != 0),
    };
    (reader.remaining() == 0).then_some((session, lease))
}

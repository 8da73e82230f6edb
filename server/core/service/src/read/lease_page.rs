//! Lists leases by session, for backups and the change feed.

use protocol::{BulkResponse, LEASE_PAGE_MAX, LeaseStatus};
use state::Lease;

use super::View;

/// Returns up to `limit` leases from `first_session` on. A limit of 0 means a full page.
pub(super) fn page(view: &View<'_>, first_session: u64, limit: u32) -> BulkResponse {
    let limit = if limit == 0 { LEASE_PAGE_MAX } else { limit.min(LEASE_PAGE_MAX) };
    let status = |(session, lease): (u64, Lease)| {
        let remaining_ms = lease.is_live().then(|| lease.remaining_ms(view.now_ms));
        LeaseStatus { session, id: lease.id, ttl_s: lease.ttl_s, remaining_ms }
    };
    let mut all = view.state.leases_from(first_session);
    let leases = all.by_ref().take(limit as usize).map(status).collect();
    BulkResponse::Leases { leases, more: all.next().is_some() }
}

//! Tracks the etcd leases, whose grants and renewals are not in the change feed.
//!
//! A key names only its session, so this table also tells the sessions that are leases from the
//! native ones. Session numbers only increase, and a cluster lists an ended lease for as long as a
//! readable revision refers to it. A session that an event names and a later listing omits is
//! therefore native, provided that the event's revision was still readable after the listing.

use std::collections::BTreeMap;

use protocol::{Event, Expiry, LeaseStatus};
use state::SHORT_LEASE_TTL_S_MAX;

use super::cluster::Status;
use crate::format::changes::LeaseState;

/// The least change of a deadline that counts as a renewal. A deadline is computed from two
/// responses, so it varies slightly between listings.
const RENEWAL_MS_MIN: u64 = 1_000;

/// The leases that the agent has seen, by session.
#[derive(Default)]
pub(super) struct Leases {
    by_session: BTreeMap<u64, Lease>,
    /// Every session up to this one is native unless it is in `by_session`.
    classified: u64,
}

struct Lease {
    state: LeaseState,
    /// Whether the next change file must record the lease.
    is_pending: bool,
}

impl Leases {
    /// Returns the first and the last session that must be classified before `events` can be
    /// recorded.
    pub(super) fn unclassified(&self, events: &[Event]) -> Option<(u64, u64)> {
        let sessions = events.iter().filter_map(|event| match event.item.as_ref()?.end() {
            Expiry::Session(session) => Some(session),
            Expiry::Never | Expiry::Time(_) => None,
        });
        sessions
            .max()
            .filter(|last| *last > self.classified)
            .map(|last| (self.classified + 1, last))
    }

    /// Adds the listing for the sessions that [`Leases::unclassified`] returned. `status` must have
    /// been read after the listing.
    pub(super) fn classify(&mut self, last_session: u64, listing: &[LeaseStatus], status: &Status) {
        self.classified = last_session;
        for lease in listing {
            self.observe(lease, status);
        }
    }

    /// Applies a listing of all leases, in session order. `status` must have been read after it.
    /// The revisions up to `recorded` need no lease any more.
    pub(super) fn refresh(&mut self, listing: &[LeaseStatus], status: &Status, recorded: u64) {
        for lease in listing {
            self.observe(lease, status);
        }
        self.by_session.retain(|session, lease| {
            if listing.binary_search_by_key(session, |it| it.session).is_ok() {
                return true;
            }
            lease.end(status.revision);
            lease.is_pending || lease.state.ended_revision > recorded
        });
    }

    /// Returns the ID of the lease that `session` stands for, and includes that lease in the next
    /// change file. Returns `None` for a native session.
    pub(super) fn reference(&mut self, session: u64) -> Option<i64> {
        assert!(session <= self.classified, "session {session} has not been classified");
        let lease = self.by_session.get_mut(&session)?;
        lease.is_pending = true;
        Some(lease.state.id)
    }

    /// Returns the states for the next change file. If an ID was reused, its state is that of the
    /// latest lease.
    pub(super) fn take_pending(&mut self) -> Vec<LeaseState> {
        let mut by_id = BTreeMap::new();
        for lease in self.by_session.values_mut() {
            if std::mem::take(&mut lease.is_pending) || by_id.contains_key(&lease.state.id) {
                by_id.insert(lease.state.id, lease.state);
            }
        }
        by_id.into_values().collect()
    }

    fn observe(&mut self, listed: &LeaseStatus, status: &Status) {
        let LeaseStatus { session, id, ttl_s, remaining_ms } = *listed;
        // A lease that was never seen alive gets its whole TTL.
        let left_ms = remaining_ms.unwrap_or(ttl_s.saturating_mul(1_000));
        let expires_ms = status.time_ms.saturating_add(left_ms);
        let state = LeaseState { id, ttl_s, expires_ms, ended_revision: 0 };
        let lease = self.by_session.entry(session).or_insert(Lease { state, is_pending: true });
        if remaining_ms.is_none() {
            lease.end(status.revision);
        } else if ttl_s > SHORT_LEASE_TTL_S_MAX
            && expires_ms.abs_diff(lease.state.expires_ms) >= RENEWAL_MS_MIN
        {
            *lease = Lease { state, is_pending: true };
        }
    }
}

impl Lease {
    fn end(&mut self, revision: u64) {
        if self.state.ended_revision == 0 {
            self.state.ended_revision = revision;
            self.is_pending = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lease(session: u64, id: i64, remaining_ms: Option<u64>) -> LeaseStatus {
        LeaseStatus { session, id, ttl_s: 100, remaining_ms }
    }

    fn refresh(leases: &mut Leases, listing: &[LeaseStatus], revision: u64) -> Vec<(u64, u64)> {
        let status = Status { revision, time_ms: 1_000 * revision, ..Status::default() };
        leases.refresh(listing, &status, revision);
        leases.take_pending().iter().map(|it| (it.expires_ms, it.ended_revision)).collect()
    }

    #[test]
    fn lease_is_recorded_when_it_is_granted_renewed_or_ended() {
        let leases = &mut Leases::default();
        assert_eq!(refresh(leases, &[lease(1, 7, Some(100_000))], 1), [(101_000, 0)]);
        assert_eq!(refresh(leases, &[lease(1, 7, Some(99_010))], 2), []);
        assert_eq!(refresh(leases, &[lease(1, 7, Some(100_000))], 3), [(103_000, 0)]);
        assert_eq!(refresh(leases, &[lease(1, 7, None)], 4), [(103_000, 4)]);
        assert_eq!(refresh(leases, &[lease(1, 7, None)], 5), []);
        assert_eq!(refresh(leases, &[], 6), []);
        assert!(leases.by_session.is_empty());
    }

    #[test]
    fn lease_that_vanishes_from_the_listing_has_ended() {
        let leases = &mut Leases::default();
        refresh(leases, &[lease(1, 7, Some(5_000))], 1);
        assert_eq!(refresh(leases, &[], 2), [(6_000, 2)]);
    }

    #[test]
    fn end_of_an_old_lease_does_not_hide_a_new_one_with_its_id() {
        let leases = &mut Leases::default();
        let listing = [lease(1, 7, None), lease(2, 7, Some(5_000))];
        leases.classify(3, &listing, &Status { revision: 1, ..Status::default() });
        leases.take_pending();
        assert_eq!([1, 3].map(|session| leases.reference(session)), [Some(7), None]);
        assert_eq!(
            refresh(leases, &[lease(1, 7, None), lease(2, 7, Some(3_000))], 2),
            [(5_000, 0)]
        );
    }
}

//! Leases: the sessions of the etcd API.
//!
//! A lease takes its session number from the same counter as a native session, and its keys are
//! ephemeral keys of that session. Clients know only the lease ID, which they may choose, and may
//! use again after the lease has ended. A session number is never reused.
//!
//! Leases are a separate partition of the session table. A lookup by lease ID therefore cannot find
//! a native session, and a lookup of a native session cannot find a lease.
//!
//! A *long* lease stores its deadline in cluster time, and its renewals are logged. The deadline of
//! a *short* lease exists only on the leader, like that of a native session.
//!
//! Invariants:
//! - `live` maps the ID of every lease that has not ended to its session number.
//! - An ended lease stays in `table` and `ended` while the retained history may refer to it, so
//!   that old versions and changes keep their lease ID.
//! - `sum` is the sum of the hashes of all leases in `table`.

use std::collections::{BTreeMap, BTreeSet};

use engine::tree::Tree;
use protocol::Expiry;

use crate::hash::{Domain, ItemHash, low_word};
use crate::heap_size::collection_bytes;
use crate::self_check::{CheckStatus, Sum};
use crate::session_key::{key_of, session_of_key};

/// The maximum TTL of a lease, in seconds.
pub const LEASE_TTL_S_MAX: u64 = 9_000_000_000;

/// The maximum TTL, in seconds, of a lease whose deadline exists only on the leader. A lease with a
/// longer TTL stores its deadline in the state, and its renewals are logged. This threshold is part
/// of the state format.
pub const SHORT_LEASE_TTL_S_MAX: u64 = 60;

/// A command that changes a lease. Requires [`LEASE_LEVEL`](crate::LEASE_LEVEL).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LeaseCommand {
    /// Creates a lease.
    Grant {
        /// The lease ID, or 0 to let the state machine choose a positive ID.
        id: i64,
        /// The TTL in seconds, at most [`LEASE_TTL_S_MAX`].
        ttl_s: u64,
        /// The time until the first deadline in milliseconds, for a lease with a TTL above 60 s. A
        /// value above the TTL counts as the TTL. An import uses this field to continue a lease of
        /// another cluster.
        remaining_ms: u64,
    },
    /// Ends a lease, and deletes its keys in one revision.
    Revoke {
        /// The lease ID.
        id: i64,
    },
    /// Moves a lease's stored deadline to one TTL after the entry's time. Only a lease with a TTL
    /// above 60 s stores a deadline.
    Renew {
        /// The session number of the lease.
        session: u64,
    },
    /// Ends a lease whose deadline has passed. Only the leader sends this command.
    Expire {
        /// The session number of the lease.
        session: u64,
        /// The stored deadline that has passed. The command does nothing if a renewal has changed
        /// the deadline, or if the cluster time has not reached it.
        deadline_ms: u64,
    },
}

/// The result of a [`LeaseCommand`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LeaseOutcome {
    /// The lease was created.
    Granted {
        /// The lease ID.
        id: i64,
        /// The session number of the lease.
        session: u64,
    },
    /// The deadline of the lease was moved.
    Renewed {
        /// The session number of the lease.
        session: u64,
    },
    /// The lease was revoked or has expired.
    Ended {
        /// The session number of the lease.
        session: u64,
        /// The store's revision after the lease's keys were deleted.
        revision: u64,
    },
    /// A live lease already has the requested ID, so the command changed nothing.
    Exists,
    /// No live lease matches the command, so the command changed nothing.
    NotFound,
}

/// A lease that is live, or to which the retained history may still refer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Lease {
    /// The lease ID, which is never 0.
    pub id: i64,
    /// The granted TTL, in seconds.
    pub ttl_s: u64,
    /// The lease's deadline in cluster time, in milliseconds. It is 0 if the TTL is at most 60 s,
    /// because only the leader tracks the deadline of such a lease.
    pub deadline_ms: u64,
    /// The store's revision when the lease was granted.
    pub granted_revision: u64,
    /// The store's revision after the lease ended, or `None` while it is live.
    pub ended_revision: Option<u64>,
}

impl Lease {
    /// Returns whether the lease stores its deadline and logs its renewals.
    pub fn is_long(&self) -> bool {
        self.ttl_s > SHORT_LEASE_TTL_S_MAX
    }

    /// Returns whether the lease has not ended.
    pub fn is_live(&self) -> bool {
        self.ended_revision.is_none()
    }

    /// Returns the granted TTL, in milliseconds.
    pub fn ttl_ms(&self) -> u64 {
        self.ttl_s * 1_000
    }

    /// Returns the time that the lease has left at cluster time `now_ms`. If the TTL is at most 60
    /// s, only the leader knows the deadline, and this returns the full TTL.
    pub fn remaining_ms(&self, now_ms: u64) -> u64 {
        if self.is_long() { self.deadline_ms.saturating_sub(now_ms) } else { self.ttl_ms() }
    }

    /// Returns the fields as snapshots and the state hash encode them.
    pub(crate) fn to_words(self, session: u64) -> [u64; 6] {
        let Lease { id, ttl_s, deadline_ms, granted_revision, ended_revision } = self;
        let ended_revision = ended_revision.unwrap_or(0);
        [session, id.cast_unsigned(), ttl_s, deadline_ms, granted_revision, ended_revision]
    }

    pub(crate) fn hash(self, session: u64) -> u128 {
        ItemHash::new(Domain::Lease).words(self.to_words(session)).finish()
    }

    /// Sets the stored deadline to `remaining_ms` after `now_ms`, but at most one TTL. Only a lease
    /// with a TTL above 60 s stores a deadline.
    fn with_deadline(self, now_ms: u64, remaining_ms: u64) -> Lease {
        let deadline_ms = now_ms.saturating_add(remaining_ms.min(self.ttl_ms()));
        if self.is_long() { Lease { deadline_ms, ..self } } else { self }
    }
}

/// The leases of the session table, by session number.
#[derive(Clone, Default)]
pub(crate) struct Leases {
    pub(crate) table: Tree<Lease>,
    live: BTreeMap<i64, u64>,
    /// The ended leases as (revision of the end, session number).
    ended: BTreeSet<(u64, u64)>,
    sum: Sum,
}

impl Leases {
    /// Returns the session number of the live lease with this ID.
    pub(crate) fn session_of(&self, id: i64) -> Option<u64> {
        self.live.get(&id).copied()
    }

    /// Returns the lease ID of an item with this expiry, or 0 if the item has no lease.
    pub(crate) fn id_of(&self, end: Expiry) -> i64 {
        let Expiry::Session(session) = end else { return 0 };
        self.table.get(&key_of(session)).map_or(0, |lease| lease.id)
    }

    /// Returns the live lease with this session number.
    pub(crate) fn get(&self, session: u64) -> Option<Lease> {
        self.table.get(&key_of(session)).copied().filter(Lease::is_live)
    }

    /// Estimates the heap bytes of the leases. Each is in `table`, and in `live` or `ended`.
    pub(crate) fn memory_bytes(&self) -> u64 {
        let indexed = self.live.len() + self.ended.len();
        self.table.memory_bytes() + collection_bytes::<(u64, u64)>(indexed)
    }

    pub(crate) fn live_count(&self) -> usize {
        self.live.len()
    }

    /// Iterates over the live and ended leases whose session number is at least `session`.
    pub(crate) fn from(&self, session: u64) -> impl Iterator<Item = (u64, Lease)> {
        self.table.range(&key_of(session), None).map(|(key, lease)| (session_of_key(key), *lease))
    }

    /// Derives a lease ID that no live lease has. The ID depends on `now_ms`, so a restored cluster
    /// is unlikely to repeat an ID that the original cluster issued.
    pub(crate) fn unused_id(&self, session: u64, now_ms: u64) -> i64 {
        let mut hash = ItemHash::new(Domain::LeaseId).words([session, now_ms]);
        loop {
            // Clear bit 63 and set bit 62, so that the ID is positive and has 16 hex digits.
            let id = (low_word(hash.finish()) >> 2 | 1 << 62).cast_signed();
            if !self.live.contains_key(&id) {
                return id;
            }
            hash = hash.word(session);
        }
    }

    /// Inserts a new lease whose TTL starts at `now_ms`.
    pub(crate) fn grant(&mut self, session: u64, lease: Lease, now_ms: u64, remaining_ms: u64) {
        self.insert(session, lease.with_deadline(now_ms, remaining_ms));
    }

    /// Restarts a lease's TTL at `now_ms`, if the lease stores a deadline (its TTL is above 60 s).
    pub(crate) fn renew(&mut self, session: u64, now_ms: u64) -> LeaseOutcome {
        let Some(lease) = self.get(session).filter(Lease::is_long) else {
            return LeaseOutcome::NotFound;
        };
        self.remove(session);
        self.insert(session, lease.with_deadline(now_ms, u64::MAX));
        LeaseOutcome::Renewed { session }
    }

    /// Ends a live lease whose keys have been deleted. `revision` is the store's revision now.
    pub(crate) fn end(&mut self, session: u64, revision: u64) {
        let Some(lease) = self.remove(session) else { return };
        // Keep the ended lease only if a key changed during its lifetime. Otherwise no version in
        // the history can refer to the lease.
        if lease.granted_revision < revision {
            self.insert(session, Lease { ended_revision: Some(revision), ..lease });
        }
    }

    /// Returns the revision to compact to so that at most `leases_max` ended leases remain.
    pub(crate) fn compactable(&self, leases_max: u64) -> Option<u64> {
        let excess = self.ended.len().checked_sub(usize::try_from(leases_max).ok()?)?;
        self.ended.iter().nth(excess.checked_sub(1)?).map(|(revision, _)| revision + 1)
    }

    /// Forgets up to `leases_max` leases that ended before `kept_from`, the first revision with
    /// retained changes. Returns their number.
    pub(crate) fn forget_ended_before(&mut self, kept_from: u64, leases_max: u64) -> u64 {
        let mut forgotten = 0;
        while let Some(&(revision, session)) = self.ended.first()
            && revision < kept_from
            && forgotten < leases_max
        {
            self.ended.pop_first();
            self.remove(session);
            forgotten += 1;
        }
        forgotten
    }

    /// Inserts a lease.
    ///
    /// Requires: no lease has this session number and, if the lease is live, no live lease has its
    /// ID.
    pub(crate) fn insert(&mut self, session: u64, lease: Lease) {
        if let Some(revision) = lease.ended_revision {
            self.ended.insert((revision, session));
        } else {
            self.live.insert(lease.id, session);
        }
        self.sum.add(&key_of(session), lease.hash(session));
        self.table.add(&key_of(session), lease);
    }

    /// Removes a lease from the table, and from `live` if it is live.
    fn remove(&mut self, session: u64) -> Option<Lease> {
        let lease = self.table.remove(&key_of(session))?;
        self.sum.subtract(&key_of(session), lease.hash(session));
        if lease.is_live() {
            self.live.remove(&lease.id);
        }
        Some(lease)
    }

    pub(crate) fn sum(&self) -> u128 {
        self.sum.total()
    }

    pub(crate) fn recompute_sum(&self) -> u128 {
        self.from(0).map(|(session, lease)| lease.hash(session)).fold(0, u128::wrapping_add)
    }

    /// Continues the memory self-check for about `items_max` leases; see [`super::self_check`].
    pub(crate) fn check(&mut self, items_max: usize) -> CheckStatus {
        self.sum.check(&self.table, items_max, |key, lease| (lease.hash(session_of_key(key)), 1))
    }
}

//! Divides a headroom among clients, so that one of them cannot lock out the others.
//!
//! A connection may hold as much of the headroom as stays free, and the connections of one party
//! together three times as much. Alone, they therefore get a half and three quarters.
//!
//! The state does not record which connection has opened a session or taken a lock, so a release
//! has no owner. It is credited to the smallest holders first.
//!
//! Invariant: the holdings add up to at most the part of the headroom that is in use. A client that
//! releases what it takes therefore never runs out of its share because of a larger holder.

use std::collections::{BTreeMap, BTreeSet};

use raft::NodeId;

use crate::peer_message::Sender;

/// How many times the free headroom the connections of one party may hold together.
const PARTY_FACTOR: u64 = 3;

/// The sender of a command, and the node that it is connected to.
pub(crate) type Claimant = (NodeId, Sender);

/// What each client holds of one headroom.
#[derive(Default)]
pub(super) struct Shares {
    parties: Holdings<u64>,
    connections: Holdings<(NodeId, u64)>,
}

struct Holdings<K> {
    bytes: BTreeMap<K, u64>,
    by_size: BTreeSet<(u64, K)>,
    total_bytes: u64,
}

impl Shares {
    /// Records that `used_bytes` of the headroom are in use, including the unapplied claims.
    pub(super) fn observe(&mut self, used_bytes: u64) {
        self.parties.reduce_to(used_bytes);
        self.connections.reduce_to(used_bytes);
    }

    /// Whether `claimant` may take `bytes`, after which `free_bytes` remain. A client that holds
    /// nothing may take the rest.
    pub(super) fn allows(&self, (node, sender): Claimant, bytes: u64, free_bytes: u64) -> bool {
        let fits = |held: u64, bytes_max: u64| held == 0 || held + bytes <= bytes_max;
        fits(self.connections.of((node, sender.connection)), free_bytes)
            && fits(self.parties.of(sender.party), free_bytes.saturating_mul(PARTY_FACTOR))
    }

    pub(super) fn charge(&mut self, (node, sender): Claimant, bytes: u64) {
        let connection = (node, sender.connection);
        self.parties.set(sender.party, self.parties.of(sender.party) + bytes);
        self.connections.set(connection, self.connections.of(connection) + bytes);
    }
}

impl<K> Default for Holdings<K> {
    fn default() -> Holdings<K> {
        Holdings { bytes: BTreeMap::new(), by_size: BTreeSet::new(), total_bytes: 0 }
    }
}

impl<K: Ord + Copy> Holdings<K> {
    fn of(&self, holder: K) -> u64 {
        self.bytes.get(&holder).copied().unwrap_or(0)
    }

    fn set(&mut self, holder: K, bytes: u64) {
        let before = self.bytes.remove(&holder).unwrap_or(0);
        self.by_size.remove(&(before, holder));
        self.total_bytes = self.total_bytes - before + bytes;
        if bytes > 0 {
            self.bytes.insert(holder, bytes);
            self.by_size.insert((bytes, holder));
        }
    }

    fn reduce_to(&mut self, total_bytes: u64) {
        while self.total_bytes > total_bytes
            && let Some(&(bytes, holder)) = self.by_size.first()
        {
            self.set(holder, bytes.saturating_sub(self.total_bytes - total_bytes));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEADROOM_BYTES: u64 = 1_000;

    #[derive(Default)]
    struct Headroom {
        shares: Shares,
        used_bytes: u64,
    }

    impl Headroom {
        /// Takes 10 bytes for a connection, if they fit and its share allows that.
        fn take(&mut self, party: u64, connection: u64) -> bool {
            let claimant = (NodeId(1), Sender { party, connection });
            self.shares.observe(self.used_bytes);
            let free_bytes = HEADROOM_BYTES.checked_sub(self.used_bytes + 10);
            let is_allowed = free_bytes.is_some_and(|free| self.shares.allows(claimant, 10, free));
            if is_allowed {
                self.shares.charge(claimant, 10);
                self.used_bytes += 10;
            }
            is_allowed
        }
    }

    #[test]
    fn connection_gets_a_half_and_its_party_three_quarters() {
        let mut headroom = Headroom::default();
        while headroom.take(1, 0) {}
        assert_eq!(headroom.used_bytes, 500);
        assert!((1..100).any(|connection| !headroom.take(1, connection)));
        assert_eq!(headroom.used_bytes, 750);
        assert!(headroom.take(2, 100));
    }

    #[test]
    fn releases_of_a_worker_do_not_raise_the_share_of_a_greedy_client() {
        let mut headroom = Headroom::default();
        for _ in 0..1_000 {
            while headroom.take(1, 0) {}
            assert!(headroom.take(1, 1) && headroom.take(1, 1));
            headroom.used_bytes -= 20;
        }
        assert_eq!(headroom.used_bytes, 500);
        headroom.used_bytes = 0;
        while headroom.take(1, 0) {}
        assert_eq!(headroom.used_bytes, 500, "its own releases restore its share");
    }
}

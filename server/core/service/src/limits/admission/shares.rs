//! Divides a full queue among the clients that fill it.
//!
//! Each [party](crate::limits::party) gets an equal part of the limit, and its connections divide
//! that part equally. A connection is counted only from when it meets a full queue until all its
//! reads are answered, so nothing is counted without an overload.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

/// The waiting requests that a connection may always have.
const SHARE_MIN: u64 = 4;

/// The number of connections of each party that compete for one queue.
#[derive(Debug, Default)]
pub(crate) struct Shares(Mutex<BTreeMap<u64, u64>>);

/// Counts one connection in its [`Shares`] until it is dropped.
#[derive(Debug)]
pub(crate) struct Claim {
    shares: Arc<Shares>,
    party: u64,
}

impl Shares {
    /// Returns whether a connection of `party` with `waiting` requests has used its share of
    /// `limit`. The connection must keep `claim` until it has no waiting request.
    pub(crate) fn is_exceeded(
        self: &Arc<Self>,
        claim: &mut Option<Claim>,
        party: u64,
        waiting: u64,
        limit: u64,
    ) -> bool {
        if waiting < SHARE_MIN {
            return waiting >= limit;
        }
        let mut parties = self.0.lock();
        let claim = claim.get_or_insert_with(|| {
            *parties.entry(party).or_default() += 1;
            Claim { shares: Arc::clone(self), party }
        });
        waiting >= limit / parties.len() as u64 / parties[&claim.party]
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let mut parties = self.shares.0.lock();
        let connections = parties.get_mut(&self.party).expect("the claim was counted");
        *connections -= 1;
        if *connections == 0 {
            parties.remove(&self.party);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_is_divided_among_parties_and_then_among_their_connections() {
        let shares = Arc::new(Shares::default());
        let share = |claim: &mut Option<Claim>, party| {
            (0..2_000).find(|waiting| shares.is_exceeded(claim, party, *waiting, 1_000)).unwrap()
        };
        let (mut bulk, mut other) = ([None, None, None, None], None);
        assert_eq!(bulk.each_mut().map(|claim| share(claim, 1)), [1_000, 500, 333, 250]);
        assert_eq!((share(&mut other, 2), share(&mut bulk[0], 1)), (500, 125));
        drop(bulk);
        assert_eq!(share(&mut other, 2), 1_000);
    }

    #[test]
    fn sequential_client_has_a_share_beside_any_number_of_connections() {
        let shares = Arc::new(Shares::default());
        let mut claims: Vec<_> = (0..2_000).map(|_| None).collect();
        let exceeded = claims.iter_mut().map(|claim| shares.is_exceeded(claim, 0, 9, 1_000));
        assert_eq!(exceeded.filter(|is_exceeded| !is_exceeded).count(), 100);
        let mut quiet = None;
        assert!(!shares.is_exceeded(&mut quiet, 0, 1, 1_000) && quiet.is_none());
    }
}

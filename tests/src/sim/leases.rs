//! The lease workload, and the checker of its guarantees (pitfall P42).
//!
//! The workload runs inside each node's process, as the etcd front end does, and uses the
//! production dispatcher. All nodes share a few lease IDs, so grants collide and IDs are reused.
//! Negative IDs are revoked at random. Positive IDs are never revoked, so each confirmed grant or
//! keep-alive guarantees that the lease lives for its TTL:
//!
//! - A short lease is checked against real time, like a session.
//! - A long lease is checked against cluster time: its stored deadline must cover the TTL, and
//!   every remaining time that was reported.

use std::collections::BTreeMap;

use service::lease::{LeaseOp, LeaseResult};
use state::{SHORT_LEASE_TTL_S_MAX, State};

use super::service_client::ServiceClient;
use super::ttl_checker::certain_us;

/// The lease IDs and their TTLs in seconds.
const LEASES: [(i64, u64); 7] = [(-2, 61), (-1, 2), (1, 1), (2, 2), (3, 5), (4, 61), (5, 3_600)];

/// A lease operation, with the real time and the cluster time of its submission.
#[derive(Clone, Copy, Debug)]
pub struct Submitted {
    op: LeaseOp,
    at_us: u64,
    /// The cluster time in the state of the submitting node.
    cluster_ms: u64,
}

/// Sends random lease operations to the service of one process.
pub type LeaseClient = ServiceClient<Submitted>;

impl LeaseClient {
    /// Submits the next operation, if it is due, and then pauses for at most `pause_us_max`.
    /// `cluster_ms` is the cluster time in the node's state.
    pub fn submit(&mut self, now_us: u64, cluster_ms: u64, pause_us_max: u64) {
        if !self.take_turn(now_us, pause_us_max) {
            return;
        }
        let (id, ttl_s) = *self.random.pick(&LEASES);
        let op = match self.random.below(10) {
            0..3 => LeaseOp::Grant { id, ttl_s },
            3 | 4 if id < 0 => LeaseOp::Revoke { id },
            3..8 => LeaseOp::KeepAlive { id },
            8 => LeaseOp::TimeToLive { id, keys: self.random.chance(500_000) },
            _ => LeaseOp::List,
        };
        self.send(op, Submitted { op, at_us: now_us, cluster_ms });
    }
}

/// The guaranteed lifetime of a lease, on any node that has applied the log up to `applied_index`.
#[derive(Clone, Copy, Debug)]
struct Guarantee {
    until: Until,
    confirmed_us: u64,
    applied_index: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Until {
    RealUs(u64),
    ClusterMs(u64),
}

/// Checks that no lease expires early, and that every reply agrees with the guarantees.
#[derive(Debug, Default)]
pub struct LeaseChecker {
    guarantees: BTreeMap<i64, Guarantee>,
}

impl LeaseChecker {
    /// Records and checks a result. `committed` is a log index that covers the operation.
    pub fn record(
        &mut self,
        submitted: Submitted,
        result: &LeaseResult,
        committed: u64,
        now_us: u64,
    ) -> Result<(), String> {
        let must_exist = |id: &i64| {
            self.guarantees.get(id).is_some_and(|guarantee| {
                let is_running = matches!(guarantee.until, Until::RealUs(us) if us > now_us);
                is_running && guarantee.confirmed_us < submitted.at_us
            })
        };
        let is_valid = match (submitted.op, result) {
            (LeaseOp::Grant { id, .. }, LeaseResult::Granted { .. }) if must_exist(&id) => false,
            (LeaseOp::Grant { id, ttl_s }, LeaseResult::Granted { .. })
            | (LeaseOp::KeepAlive { id }, &LeaseResult::Renewed { ttl_s }) => {
                self.guarantee(id, submitted.until(ttl_s), committed, now_us);
                true
            }
            (LeaseOp::KeepAlive { id } | LeaseOp::TimeToLive { id, .. }, LeaseResult::NotFound) => {
                !must_exist(&id)
            }
            (
                LeaseOp::TimeToLive { id, .. },
                LeaseResult::TimeToLive { ttl_s, remaining_ms, .. },
            ) => {
                if *ttl_s > SHORT_LEASE_TTL_S_MAX && *remaining_ms > 0 {
                    let until = Until::ClusterMs(submitted.cluster_ms + remaining_ms);
                    self.guarantee(id, until, committed, now_us);
                }
                *remaining_ms <= ttl_s * 1_000
            }
            (LeaseOp::List, LeaseResult::List(leases)) => {
                let mut required = self.guarantees.keys().filter(|id| must_exist(id));
                required.all(|id| leases.iter().any(|lease| lease.id == *id))
            }
            (LeaseOp::Grant { .. }, LeaseResult::Exists)
            | (LeaseOp::Revoke { .. }, LeaseResult::Revoked | LeaseResult::NotFound) => true,
            _ => false,
        };
        if is_valid {
            return Ok(());
        }
        Err(format!("{submitted:?} returned {result:?}, despite {:?}", self.guarantees))
    }

    /// Checks that no lease has expired early in `state`.
    pub fn check(&self, state: &State, now_us: u64) -> Result<(), String> {
        for (id, guarantee) in &self.guarantees {
            let is_met = match (guarantee.until, state.lease(*id)) {
                _ if state.applied_index() < guarantee.applied_index => true,
                (Until::RealUs(us), lease) => lease.is_some() || us <= now_us,
                (Until::ClusterMs(ms), Some(lease)) => ms <= lease.deadline_ms,
                (Until::ClusterMs(ms), None) => ms <= state.time_ms(),
            };
            if !is_met {
                return Err(format!("lease {id} expires before its TTL elapses: {guarantee:?}"));
            }
        }
        Ok(())
    }

    fn guarantee(&mut self, id: i64, until: Until, applied_index: u64, confirmed_us: u64) {
        if id > 0 && self.guarantees.get(&id).is_none_or(|guarantee| guarantee.until < until) {
            self.guarantees.insert(id, Guarantee { until, confirmed_us, applied_index });
        }
    }
}

impl Submitted {
    /// Returns the time until which a lease must live if this operation has granted or renewed the
    /// lease.
    fn until(self, ttl_s: u64) -> Until {
        if ttl_s > SHORT_LEASE_TTL_S_MAX {
            Until::ClusterMs(self.cluster_ms + ttl_s * 1_000)
        } else {
            Until::RealUs(self.at_us + certain_us(ttl_s * 1_000))
        }
    }
}

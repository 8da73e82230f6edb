//! Lease operations: their types, and the steps that execute them.
//!
//! A lease has no owner. Revoking or renewing it requires write permission on its keys, and listing
//! those keys requires read permission on them.
//!
//! | Operation | Steps |
//! | --- | --- |
//! | Grant, revoke | One command |
//! | Keep-alive | With access control, a linearizable permission check; a request to the leader's timer; for a long lease, one command |
//! | Time to live | A request to the leader's timer; with keys, a linearizable read |
//! | List | A linearizable read |

use bytes::Bytes;
use protocol::{Error, kind};
use replica::peer_message::{LeaseTimer, LeaseTimerRequest};
use state::{LeaseCommand, LeaseOutcome, SHORT_LEASE_TTL_S_MAX, State};

pub use state::LEASE_TTL_S_MAX;

/// An operation on leases. Its result is a [`LeaseReply`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LeaseOp {
    /// Creates a lease.
    Grant {
        /// The lease ID, or 0 to let the cluster choose one.
        id: i64,
        /// The TTL in seconds, at most [`LEASE_TTL_S_MAX`].
        ttl_s: u64,
    },
    /// Ends a lease, and deletes its keys in one revision.
    Revoke {
        /// The lease ID.
        id: i64,
    },
    /// Restarts the TTL of a lease.
    KeepAlive {
        /// The lease ID.
        id: i64,
    },
    /// Returns the time that a lease has left.
    TimeToLive {
        /// The lease ID.
        id: i64,
        /// Whether to return the attached keys.
        keys: bool,
    },
    /// Lists all leases.
    List,
}

/// The result of a [`LeaseOp`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LeaseReply {
    /// The revision of the result. After a keep-alive, the lease was live at this revision.
    pub revision: u64,
    /// The outcome of the operation.
    pub result: LeaseResult,
}

/// The outcome of a [`LeaseOp`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LeaseResult {
    /// The lease was created.
    Granted {
        /// The lease ID.
        id: i64,
    },
    /// The lease was revoked.
    Revoked,
    /// The lease was renewed. It lives for at least its TTL from when the request was sent.
    Renewed {
        /// The TTL, in seconds.
        ttl_s: u64,
    },
    /// The result of [`LeaseOp::TimeToLive`].
    TimeToLive {
        /// The granted TTL, in seconds.
        ttl_s: u64,
        /// The time until the lease expires, in milliseconds.
        remaining_ms: u64,
        /// The attached keys in order, if they were requested.
        keys: Vec<Bytes>,
    },
    /// All leases, in the order in which they were granted.
    List(Vec<ListedLease>),
    /// A live lease already has the requested ID.
    Exists,
    /// There is no such lease.
    NotFound,
}

/// A lease in a [`LeaseResult::List`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ListedLease {
    /// The lease ID.
    pub id: i64,
    /// An upper bound on the time until the lease expires, in milliseconds: the TTL if that is at
    /// most 60 s, and otherwise the time until the stored deadline.
    pub remaining_ms: u64,
}

/// A read of leases from the state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LeaseQuery {
    /// Reads the keys of the lease whose timer the leader has reported.
    Keys(LeaseTimer),
    /// Lists all leases.
    List,
}

/// A step of a lease operation that waits for the replica.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Stage {
    /// Catches up with the leader, so that the permission to renew this lease can be checked.
    Authorize { id: i64 },
    /// Asks the leader for the timer of a lease. `keys` states whether the reply must list the
    /// lease's keys.
    Timer { request: LeaseTimerRequest, keys: bool },
    /// Proposes a grant or a revocation.
    Command(LeaseCommand),
    /// Proposes the renewal of a lease with a TTL above 60 s. Only the renewals of such leases are
    /// logged.
    Renewal(LeaseTimer),
}

/// What a lease operation does next.
#[derive(Debug)]
pub(crate) enum Step {
    Await(Stage),
    Read(LeaseQuery),
    Reply(LeaseReply),
    Fail(Error),
}

impl LeaseOp {
    /// The native frame type under which metrics and logs count the operation.
    pub(crate) fn kind(self) -> u8 {
        match self {
            LeaseOp::Grant { .. } => kind::SESSION_OPEN,
            LeaseOp::Revoke { .. } => kind::SESSION_CLOSE,
            LeaseOp::KeepAlive { .. } => kind::SESSION_KEEP_ALIVE,
            LeaseOp::TimeToLive { .. } => kind::GET,
            LeaseOp::List => kind::RANGE,
        }
    }

    /// Returns the first step. `is_open` states whether access control is disabled.
    pub(crate) fn first_step(self, is_open: bool) -> Step {
        Step::Await(match self {
            LeaseOp::Grant { id, ttl_s } => {
                Stage::Command(LeaseCommand::Grant { id, ttl_s, remaining_ms: u64::MAX })
            }
            LeaseOp::Revoke { id } => Stage::Command(LeaseCommand::Revoke { id }),
            LeaseOp::KeepAlive { id } if is_open => Stage::renew(id),
            LeaseOp::KeepAlive { id } => Stage::Authorize { id },
            LeaseOp::TimeToLive { id, keys } => {
                Stage::Timer { request: LeaseTimerRequest { id, renew: false }, keys }
            }
            LeaseOp::List => return Step::Read(LeaseQuery::List),
        })
    }
}

impl Stage {
    /// The stage that asks the leader to renew a lease.
    pub(crate) fn renew(id: i64) -> Stage {
        Stage::Timer { request: LeaseTimerRequest { id, renew: true }, keys: false }
    }

    /// Returns the step that follows the leader's report of a timer. `revision` is this node's
    /// current revision.
    pub(crate) fn after_timer(self, timer: Option<LeaseTimer>, revision: u64) -> Step {
        let Stage::Timer { request, keys } = self else { unreachable!("{self:?} gets no timer") };
        let Some(timer) = timer else {
            return Step::Reply(LeaseReply { revision, result: LeaseResult::NotFound });
        };
        let LeaseTimer { ttl_s, remaining_ms, .. } = timer;
        let result = match (request.renew, keys) {
            (true, _) if ttl_s > SHORT_LEASE_TTL_S_MAX => {
                return Step::Await(Stage::Renewal(timer));
            }
            (true, _) => LeaseResult::Renewed { ttl_s },
            (false, true) => return Step::Read(LeaseQuery::Keys(timer)),
            (false, false) => LeaseResult::TimeToLive { ttl_s, remaining_ms, keys: Vec::new() },
        };
        // Reply with a revision no later than the leader's report, because this node may already
        // have applied the end of the lease.
        Step::Reply(LeaseReply { revision: revision.min(timer.revision), result })
    }

    /// Builds the client's reply from the outcome of an applied lease grant, revocation or renewal.
    /// `revision` is this node's current revision.
    pub(crate) fn after_command(self, outcome: LeaseOutcome, revision: u64) -> LeaseReply {
        let (revision, result) = match (outcome, self) {
            (LeaseOutcome::Granted { id, .. }, _) => (revision, LeaseResult::Granted { id }),
            (LeaseOutcome::Ended { revision, .. }, _) => (revision, LeaseResult::Revoked),
            (LeaseOutcome::Renewed { .. }, Stage::Renewal(timer)) => {
                (timer.revision, LeaseResult::Renewed { ttl_s: timer.ttl_s })
            }
            (LeaseOutcome::Exists, _) => (revision, LeaseResult::Exists),
            (LeaseOutcome::NotFound | LeaseOutcome::Renewed { .. }, _) => {
                (revision, LeaseResult::NotFound)
            }
        };
        LeaseReply { revision, result }
    }
}

impl LeaseQuery {
    /// Answers the query at cluster time `now_ms`.
    pub(crate) fn answer(self, state: &State, now_ms: u64) -> LeaseReply {
        let result = match self {
            LeaseQuery::Keys(timer) if state.lease_of_session(timer.session).is_none() => {
                LeaseResult::NotFound
            }
            LeaseQuery::Keys(LeaseTimer { session, ttl_s, remaining_ms, .. }) => {
                let keys = state.lease_keys(session).map(Bytes::copy_from_slice).collect();
                LeaseResult::TimeToLive { ttl_s, remaining_ms, keys }
            }
            LeaseQuery::List => {
                let live = state.leases_from(0).filter(|(_, lease)| lease.is_live());
                let listed = live.map(|(_, lease)| ListedLease {
                    id: lease.id,
                    remaining_ms: lease.remaining_ms(now_ms),
                });
                LeaseResult::List(listed.collect())
            }
        };
        LeaseReply { revision: state.revision(), result }
    }

    /// Returns the number of keys or leases that the query visits.
    pub(crate) fn cost(self, state: &State) -> u64 {
        match self {
            LeaseQuery::Keys(timer) => state.count_session_keys(timer.session),
            LeaseQuery::List => state.retained_leases_count(),
        }
    }

    /// Returns whether the reply would hold more than `bytes_max` bytes.
    pub(crate) fn exceeds(self, state: &State, bytes_max: usize) -> bool {
        match self {
            LeaseQuery::Keys(timer) => {
                let mut bytes = 0;
                state.lease_keys(timer.session).any(|key| {
                    bytes += size_of::<Bytes>() + key.len();
                    bytes > bytes_max
                })
            }
            LeaseQuery::List => self.cost(state) > (bytes_max / size_of::<ListedLease>()) as u64,
        }
    }
}

impl LeaseReply {
    /// The memory that the reply's keys or leases hold.
    pub(crate) fn payload_bytes(&self) -> usize {
        match &self.result {
            LeaseResult::TimeToLive { keys, .. } => {
                keys.iter().map(|key| size_of::<Bytes>() + key.len()).sum()
            }
            LeaseResult::List(leases) => size_of_val(leases.as_slice()),
            LeaseResult::Granted { .. }
            | LeaseResult::Revoked
            | LeaseResult::Renewed { .. }
            | LeaseResult::Exists
            | LeaseResult::NotFound => 0,
        }
    }
}

//! The leader's timers for lease expiry.
//!
//! All times are on the private clock of [`Deadlines`](super::Deadlines), so a jump of the leader's
//! wall clock expires no lease. A new leader gives each short lease its full TTL, and derives the
//! timer of a long lease from the deadline in the state.
//!
//! That deadline is in cluster time, which also runs during an outage. The new leader therefore adds
//! the duration of the outage to the timer. After a long outage it also logs a renewal, so that the
//! next leader does not count the outage either. Shorter outages leave the stored deadline alone, so
//! a lease expires even if the leader keeps changing. The next leader does not know of such an
//! extension, so replies report only the time until the stored deadline.
//!
//! Invariants: `due` holds one entry for each timer, under the timer's `due_us`. `long` counts the
//! timers with a stored deadline.

use std::collections::{BTreeMap, BTreeSet};

use state::mutant::{self, Mutant};
use state::{Command, Lease, LeaseCommand, LeaseOutcome, State};

use super::{TICK_EXPIRED_MAX, pop_first_if};
use crate::peer_message::{LeaseTimer, LeaseTimerRequest};
use crate::timing::PROPOSAL_RETRY_US;

/// The minimum time that a new leader leaves to a lease with a TTL above 60 s, so that a holder
/// that could not reach the cluster can still renew it.
const GRACE_MS: u64 = 3_000;

/// The shortest outage that postpones a long lease. [`GRACE_MS`] covers an ordinary election.
const OUTAGE_MS_MIN: u64 = 1_000;

/// The shortest outage after which the leader renews all long leases. It is the shortest interval at
/// which a client renews such a lease, and longer than a failover with disks that take 2 s to flush.
const RENEWING_OUTAGE_MS_MIN: u64 = 20_000;

/// While long leases exist, the leader logs the cluster time at this interval. A node that has
/// restarted can then tell an outage from a period without writes.
const STAMP_INTERVAL_MS: u64 = 10_000;

#[derive(Clone, Copy, Debug)]
struct Timer {
    /// The lease's deadline as stored in the replicated state. The expiry command must name this
    /// deadline.
    deadline_ms: u64,
    /// When the lease expires or, if it is expiring, when the expiry is proposed again.
    due_us: u64,
    /// Whether the lease's expiry is proposed but not yet applied. A lease with a TTL of at most 60
    /// s cannot be renewed during that time.
    is_expiring: bool,
}

/// The timers of all live leases, by session number. Empty on followers.
#[derive(Debug, Default)]
pub(super) struct LeaseTimers {
    timers: BTreeMap<u64, Timer>,
    due: BTreeSet<(u64, u64)>,
    long: usize,
    /// The long leases for which the leader has yet to propose a renewal after an outage.
    renewals: Vec<u64>,
    /// When the cluster time is next logged; `None` until the timers have started.
    stamp_due_us: Option<u64>,
}

impl LeaseTimers {
    /// Starts the timers of all leases when this node becomes leader at cluster time `now_ms`.
    /// `leaderless_ms` is the time since it last knew of a working leader, if it ever did.
    pub(super) fn begin(
        &mut self,
        state: &State,
        now_ms: u64,
        leaderless_ms: Option<u64>,
        clock_us: u64,
    ) {
        // The outage began after the last entry, and before the next stamp was due.
        let idle_ms = now_ms.saturating_sub(state.time_ms());
        let outage_ms = leaderless_ms
            .unwrap_or(idle_ms)
            .clamp(idle_ms.saturating_sub(STAMP_INTERVAL_MS), idle_ms);
        let available_ms = if outage_ms < OUTAGE_MS_MIN { now_ms } else { now_ms - outage_ms };
        for (session, lease) in state.leases_from(0).filter(|(_, lease)| lease.is_live()) {
            let mut remaining_ms = lease.remaining_ms(available_ms);
            if lease.is_long() {
                if outage_ms >= RENEWING_OUTAGE_MS_MIN && remaining_ms > 0 {
                    self.renewals.push(session);
                }
                remaining_ms = remaining_ms.clamp(GRACE_MS, lease.ttl_ms());
            }
            self.start(session, &lease, clock_us, remaining_ms);
        }
        self.stamp_due_us = Some(clock_us + STAMP_INTERVAL_MS.saturating_sub(idle_ms) * 1_000);
    }

    pub(super) fn is_started(&self) -> bool {
        self.stamp_due_us.is_some()
    }

    /// Handles the end of an outage during which this node stayed the leader.
    pub(super) fn resume(&mut self, outage_ms: u64) {
        if outage_ms >= RENEWING_OUTAGE_MS_MIN {
            let long = self.timers.iter().filter(|(_, it)| it.deadline_ms > 0 && !it.is_expiring);
            self.renewals = long.map(|(session, _)| *session).collect();
        }
    }

    /// Returns a command without effect if it is time to log the cluster time.
    pub(super) fn take_stamp(&mut self, clock_us: u64) -> Option<Command> {
        let due_us = self.stamp_due_us.as_mut().filter(|due_us| **due_us <= clock_us)?;
        *due_us = clock_us + STAMP_INTERVAL_MS * 1_000;
        // No lease has the session number 0.
        let stamp = LeaseCommand::Expire { session: 0, deadline_ms: 0 };
        (self.long > 0).then_some(Command::Lease(stamp))
    }

    /// Updates the timers after a lease command. `state` includes the command's whole entry.
    /// Returns whether the command ended a lease that had expired.
    pub(super) fn observe(&mut self, state: &State, outcome: LeaseOutcome, clock_us: u64) -> bool {
        match outcome {
            LeaseOutcome::Granted { session, .. } | LeaseOutcome::Renewed { session } => {
                if let Some(lease) = state.lease_of_session(session) {
                    self.start(session, &lease, clock_us, lease.remaining_ms(state.time_ms()));
                }
                false
            }
            LeaseOutcome::Ended { session, .. } => {
                self.stop(session).is_some_and(|timer| timer.is_expiring)
            }
            LeaseOutcome::Exists | LeaseOutcome::NotFound => false,
        }
    }

    /// Returns the timer of a lease, or `None` if the lease does not exist. If the request renews a
    /// lease with a TTL of at most 60 s, restarts the timer first, or returns `None` if that lease
    /// is already expiring. `now_ms` is the cluster time.
    pub(super) fn serve(
        &mut self,
        state: &State,
        request: LeaseTimerRequest,
        now_ms: u64,
        clock_us: u64,
    ) -> Option<LeaseTimer> {
        let session = state.lease_session(request.id)?;
        let lease = state.lease_of_session(session)?;
        let timer = *self.timers.get(&session)?;
        // Refuse to renew a lease with a TTL of at most 60 s once its expiry is proposed. With a
        // longer TTL, renewals are logged, and the order of the renewal and the expiry in the log
        // decides.
        if request.renew && timer.is_expiring && !lease.is_long() {
            return None;
        }
        let remaining_ms = if timer.is_expiring {
            0
        } else if request.renew && !lease.is_long() {
            if !mutant::is(Mutant::LeaseRenewalNotCounted) {
                self.start(session, &lease, clock_us, lease.ttl_ms());
            }
            lease.ttl_ms()
        } else {
            // The clock steps back by part of a tick if that tick turns out to be stalled.
            let timer_ms = (timer.due_us.saturating_sub(clock_us) / 1_000).min(lease.ttl_ms());
            timer_ms.min(lease.remaining_ms(now_ms))
        };
        Some(LeaseTimer { session, ttl_s: lease.ttl_s, remaining_ms, revision: state.revision() })
    }

    /// Calls `propose` with an expiry command for each overdue lease, and with the renewals that
    /// follow an outage, up to a limit per tick. Expiry stops when `may_expire` refuses a lease.
    pub(super) fn tick(
        &mut self,
        clock_us: u64,
        mut may_expire: impl FnMut(u64) -> bool,
        mut propose: impl FnMut(Command),
    ) {
        assert_eq!(self.due.len(), self.timers.len(), "each timer is due once");
        assert!(self.long <= self.timers.len(), "`long` counts timers");
        for session in self.renewals.drain(self.renewals.len().saturating_sub(TICK_EXPIRED_MAX)..) {
            propose(Command::Lease(LeaseCommand::Renew { session }));
        }
        for _ in 0..TICK_EXPIRED_MAX {
            let is_due =
                |&(due_us, session): &(u64, u64)| due_us <= clock_us && may_expire(session);
            let Some((_, session)) = pop_first_if(&mut self.due, is_due) else { break };
            let timer = self.timers.get_mut(&session).expect("a due entry has a timer");
            (timer.due_us, timer.is_expiring) = (clock_us + PROPOSAL_RETRY_US, true);
            self.due.insert((timer.due_us, session));
            let deadline_ms = timer.deadline_ms;
            propose(Command::Lease(LeaseCommand::Expire { session, deadline_ms }));
        }
    }

    fn start(&mut self, session: u64, lease: &Lease, clock_us: u64, remaining_ms: u64) {
        self.stop(session);
        let due_us = clock_us.saturating_add(remaining_ms.saturating_mul(1_000));
        let timer = Timer { deadline_ms: lease.deadline_ms, due_us, is_expiring: false };
        self.timers.insert(session, timer);
        self.long += usize::from(timer.deadline_ms > 0);
        self.due.insert((due_us, session));
    }

    fn stop(&mut self, session: u64) -> Option<Timer> {
        let timer = self.timers.remove(&session)?;
        self.due.remove(&(timer.due_us, session));
        self.long -= usize::from(timer.deadline_ms > 0);
        Some(timer)
    }
}

#[cfg(test)]
mod tests {
    use engine::Location;
    use state::{LEASE_LEVEL, LoadedValues, Outcome, encode_raise};

    use super::*;
    use crate::testing::entry_of;

    const SECOND_US: u64 = 1_000_000;

    /// A leader whose private clock and cluster time both start at 0.
    struct Leader {
        state: State,
        timers: LeaseTimers,
    }

    impl Leader {
        fn with_lease(id: i64, ttl_s: u64) -> Leader {
            let mut leader = Leader { state: State::new(), timers: LeaseTimers::default() };
            leader.apply_entry(0, &encode_raise(0, LEASE_LEVEL));
            leader.begin(0, None);
            let grant = LeaseCommand::Grant { id, ttl_s, remaining_ms: u64::MAX };
            leader.apply(0, &Command::Lease(grant));
            leader
        }

        fn apply(&mut self, seconds: u64, command: &Command) {
            self.apply_entry(seconds, &entry_of(seconds * 1_000, command));
        }

        fn apply_entry(&mut self, seconds: u64, payload: &[u8]) {
            let (index, mut out) = (self.state.applied_index() + 1, Vec::new());
            let (place, loaded) = (Location::new(0, 1 << 16), LoadedValues::new());
            self.state.apply(index, payload, place, &loaded, &mut out).unwrap();
            for applied in out {
                let Outcome::Lease(outcome) = applied.outcome else { panic!("{applied:?}") };
                self.timers.observe(&self.state, outcome, seconds * SECOND_US);
            }
        }

        /// Logs the stamps that are due until `seconds`.
        fn run(&mut self, seconds: u64) {
            for now in self.state.time_ms() / 1_000..=seconds {
                if let Some(stamp) = self.timers.take_stamp(now * SECOND_US) {
                    self.apply(now, &stamp);
                }
            }
        }

        fn begin(&mut self, seconds: u64, leaderless_ms: Option<u64>) {
            self.timers = LeaseTimers::default();
            self.timers.begin(&self.state, seconds * 1_000, leaderless_ms, seconds * SECOND_US);
        }

        /// Runs until `seconds`, and then changes the leader without an outage.
        fn elect(&mut self, seconds: u64) {
            self.run(seconds);
            self.begin(seconds, Some(300));
        }

        fn remaining_ms(&mut self, seconds: u64, id: i64, renew: bool) -> Option<u64> {
            let request = LeaseTimerRequest { id, renew };
            let timer =
                self.timers.serve(&self.state, request, seconds * 1_000, seconds * SECOND_US);
            Some(timer?.remaining_ms)
        }

        /// The time until the leader proposes the expiry of its only lease.
        fn timer_ms(&self, seconds: u64) -> u64 {
            (self.timers.due.first().unwrap().0 - seconds * SECOND_US) / 1_000
        }

        fn due(&mut self, seconds: u64) -> Vec<Command> {
            let mut due = Vec::new();
            self.timers.tick(seconds * SECOND_US, |_| true, |command| due.push(command));
            due
        }
    }

    #[test]
    fn short_lease_expires_one_ttl_after_its_last_renewal() {
        let mut leader = Leader::with_lease(7, 10);
        assert_eq!(leader.remaining_ms(9, 7, true), Some(10_000));
        assert_eq!(leader.due(18), []);
        let due = leader.due(19);
        assert_eq!(leader.remaining_ms(19, 7, true), None, "an expiring lease is not renewed");
        assert_eq!(leader.due(20), due, "an expiry is proposed until it is applied");
        leader.apply(20, &due[0]);
        assert_eq!((leader.state.lease(7), leader.due(30)), (None, vec![]));
    }

    /// Regression: a lease of 2 s reported 2,010 ms after a renewal during a stalled tick.
    #[test]
    fn remaining_time_never_exceeds_the_ttl() {
        let mut leader = Leader::with_lease(7, 10);
        leader.remaining_ms(2, 7, true);
        assert_eq!(leader.remaining_ms(1, 7, false), Some(10_000));
    }

    #[test]
    fn new_leader_restarts_a_short_lease() {
        let mut leader = Leader::with_lease(7, 60);
        leader.elect(50);
        assert_eq!(leader.remaining_ms(50, 7, false), Some(60_000));
    }

    #[test]
    fn new_leader_continues_a_long_lease_and_leaves_it_a_grace_period() {
        let mut leader = Leader::with_lease(7, 600);
        leader.elect(500);
        assert_eq!(leader.remaining_ms(500, 7, false), Some(100_000));
        leader.elect(900);
        assert_eq!((leader.timer_ms(900), leader.remaining_ms(900, 7, false)), (GRACE_MS, Some(0)));
    }

    #[test]
    fn restarted_leader_counts_the_outage_from_the_last_stamp() {
        let mut leader = Leader::with_lease(7, 600);
        leader.run(505);
        leader.begin(510, None);
        assert_eq!((leader.timer_ms(510), leader.due(510)), (100_000, vec![]));
        leader.begin(900, None);
        assert_eq!(leader.timer_ms(900), 100_000);
        assert_eq!(leader.due(900), [Command::Lease(LeaseCommand::Renew { session: 1 })]);
    }

    #[test]
    fn outage_revives_no_lease_that_was_overdue_before_it() {
        let mut leader = Leader::with_lease(7, 600);
        leader.run(600);
        leader.begin(900, None);
        assert_eq!((leader.timer_ms(900), leader.due(900)), (GRACE_MS, vec![]));
    }

    #[test]
    fn long_stall_renews_only_long_leases_and_short_leases_need_no_stamps() {
        for (ttl_s, commands) in [(60, 0), (61, 1)] {
            let mut leader = Leader::with_lease(7, ttl_s);
            leader.timers.resume(RENEWING_OUTAGE_MS_MIN - 1);
            assert_eq!(leader.due(1), []);
            leader.timers.resume(RENEWING_OUTAGE_MS_MIN);
            assert_eq!(leader.due(1).len(), commands);
            assert_eq!(leader.timers.take_stamp(10 * SECOND_US).iter().count(), commands);
        }
    }

    #[test]
    fn logged_renewal_overrides_an_expiry_that_follows_it_in_the_log() {
        let mut leader = Leader::with_lease(7, 600);
        let due = leader.due(600);
        leader.apply(600, &Command::Lease(LeaseCommand::Renew { session: 1 }));
        leader.apply(600, &due[0]);
        assert_eq!(leader.remaining_ms(601, 7, false), Some(599_000));
    }
}

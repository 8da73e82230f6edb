//! The leader's timers for session and lease expiry, and for lock acquire timeouts.
//!
//! Deadlines are not replicated. When one passes, the leader proposes a command that names the
//! exact session or acquire (pitfall P42). The deadline takes effect when that command is applied.
//!
//! Deadlines use a private clock that advances by at most [`PAUSE_US_MAX`] per tick, or by two
//! ticks if that is more. A process pause therefore delays them instead of expiring every session.
//! The TTLs of sessions and leases also pause while the leader cannot commit or confirm a renewal.
//! A deadline is only ever postponed, so no client can believe in a session that has expired.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use engine::SpaceLevel;
use engine::disk::Disk;
use protocol::ErrorCode;
use raft::{LogIndex, Micros, RoleKind};
use state::mutant::{self, Mutant};
use state::{Command, LeaseOutcome, Outcome, State};

use self::leases::LeaseTimers;
use self::stall::StallDetector;
use crate::context::Context;
use crate::input::{Answer, Outbox};
use crate::peer_message::LeaseTimerRequest;
use crate::report::LeaseCounters;
use crate::space::cluster_space_level;
use crate::timing::PROPOSAL_RETRY_US;

mod leases;
mod stall;

/// The longest pause of the leader that counts against sessions: between two ticks, or until a
/// usually fast commit. A longer pause therefore does not expire every session.
const PAUSE_US_MAX: u64 = 100_000;

/// A leader counts as without a quorum once this many heartbeats in a row are unanswered. It may
/// stay the leader much longer, because its election timeout adapts.
const SILENT_HEARTBEATS_MAX: u64 = 3;

/// Maximum number of sessions expired per tick.
const TICK_EXPIRED_MAX: usize = 1_000;

/// A tick expires no further session or lease once the expired ones own this many keys and locks.
/// Client writes wait for their removal, so the next expiries wait until they are applied.
const TICK_KEYS_MAX: u64 = 4_096;

/// A request to restart the TTL of a session.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Renewal {
    pub(crate) session: u64,
    /// Whether the client has yet to log in. Such renewals cannot keep a session alive
    /// indefinitely.
    pub(crate) is_provisional: bool,
}

impl Renewal {
    pub(crate) fn regular(session: u64) -> Renewal {
        Renewal { session, is_provisional: false }
    }

    pub(crate) fn provisional(session: u64) -> Renewal {
        Renewal { session, is_provisional: true }
    }
}

#[derive(Clone, Copy, Debug)]
struct SessionDeadline {
    generation: u64,
    lifetime_us: u64,
    deadline_us: u64,
    /// The deadline without the provisional renewals.
    regular_deadline_us: u64,
}

/// The deadlines of sessions and queued acquires. Empty on followers.
#[derive(Debug, Default)]
pub(crate) struct Deadlines {
    tick: Micros,
    clock_us: u64,
    last_tick: Option<Micros>,
    /// The part of `clock_us` that does not count against sessions and leases.
    stalled_us: u64,
    stall: StallDetector,
    /// When this node last knew that the cluster could renew leases. Also kept on followers.
    available_at: Option<Micros>,
    sessions: BTreeMap<u64, SessionDeadline>,
    due_sessions: BTreeSet<(u64, u64)>,
    /// Sessions whose expiry is proposed but not applied. They can no longer be renewed.
    expiring: BTreeSet<u64>,
    /// The entry with the expiries of the last tick that reached [`TICK_KEYS_MAX`].
    heavy_entry: Option<LogIndex>,
    leases: LeaseTimers,
    lease_counters: LeaseCounters,
    waits: BTreeMap<(u64, u64), (u64, Bytes)>,
    due_waits: BTreeSet<(u64, u64, u64)>,
}

impl Deadlines {
    /// Creates the deadlines of a node whose ticks are `tick` apart.
    pub(crate) fn new(tick: Micros) -> Deadlines {
        Deadlines { tick, ..Deadlines::default() }
    }

    /// Discards all deadlines, when leadership ends.
    pub(crate) fn clear(&mut self) {
        let Deadlines { lease_counters, available_at, .. } = *self;
        *self = Deadlines { available_at, lease_counters, ..Deadlines::new(self.tick) };
    }

    /// Gives each session its full TTL when this node becomes leader. `sessions` yields (ID,
    /// generation, TTL in milliseconds); the generation increases each time the client retries
    /// opening the session. The timeouts of queued lock acquires are kept, because they were set in
    /// the current term.
    pub(crate) fn begin(&mut self, sessions: impl Iterator<Item = (u64, u64, u64)>) {
        for (session, generation, ttl_ms) in sessions {
            self.open(self.ttl_clock_us(), session, generation, ttl_ms);
        }
    }

    /// Starts the timers of all leases, once this leader has applied its first entry. `now_ms` is
    /// the cluster time.
    pub(crate) fn begin_leases(&mut self, now: Micros, state: &State, now_ms: u64) {
        if !mutant::is(Mutant::DeadlinesForgotten) {
            let leaderless_ms = self.available_at.map(|at| now.since(at) / 1_000);
            self.leases.begin(state, now_ms, leaderless_ms, self.clock_at(now));
            self.available_at = Some(now);
        }
    }

    /// Whether at least one session is still waiting for its first keep-alive since this node
    /// became leader.
    pub(crate) fn has_unrenewed(&self) -> bool {
        self.sessions.values().any(|deadline| deadline.deadline_us == deadline.lifetime_us)
    }

    /// Starts the TTL of a newly opened session.
    fn opened(&mut self, now: Micros, session: u64, generation: u64, ttl_ms: u64) {
        self.open(self.clock_at(now), session, generation, ttl_ms);
    }

    /// Converts `now` to the private clock that session deadlines use. The result includes the time
    /// since the last tick. Otherwise a renewed TTL would start before its keep-alive arrived.
    fn clock_at(&self, now: Micros) -> u64 {
        self.ttl_clock_us() + self.step_us(now)
    }

    /// The clock of sessions and leases, as of the last tick.
    fn ttl_clock_us(&self) -> u64 {
        self.clock_us - self.stalled_us
    }

    fn step_us(&self, now: Micros) -> u64 {
        self.last_tick.map_or(0, |last| now.since(last)).min(PAUSE_US_MAX.max(2 * self.tick.0))
    }

    fn open(&mut self, from_us: u64, session: u64, generation: u64, ttl_ms: u64) {
        self.ended(session);
        let lifetime_us = ttl_ms.saturating_mul(1000);
        let deadline_us = from_us.saturating_add(lifetime_us);
        let deadline = SessionDeadline {
            generation,
            lifetime_us,
            deadline_us,
            regular_deadline_us: deadline_us,
        };
        self.sessions.insert(session, deadline);
        self.due_sessions.insert((deadline_us, session));
    }

    /// Forgets a session that was closed or has expired.
    fn ended(&mut self, session: u64) {
        self.expiring.remove(&session);
        if let Some(deadline) = self.sessions.remove(&session) {
            self.due_sessions.remove(&(deadline.deadline_us, session));
        }
    }

    /// Renews a session. Returns its TTL in milliseconds, or `None` if it is unknown or expiring.
    fn keep_alive(&mut self, now: Micros, renewal: Renewal) -> Option<u64> {
        let Renewal { session, is_provisional } = renewal;
        let clock_us = self.clock_at(now);
        if self.expiring.contains(&session) {
            return None;
        }
        // A session without a lifetime is closing.
        let deadline = self.sessions.get_mut(&session).filter(|it| it.lifetime_us > 0)?;
        if mutant::is(Mutant::KeepAliveNotCounted)
            || is_provisional && mutant::is(Mutant::ProvisionalRenewalNotCounted)
        {
            return Some(deadline.lifetime_us / 1000);
        }
        self.due_sessions.remove(&(deadline.deadline_us, session));
        deadline.deadline_us = clock_us.saturating_add(deadline.lifetime_us);
        self.due_sessions.insert((deadline.deadline_us, session));
        if !is_provisional {
            deadline.regular_deadline_us = deadline.deadline_us;
        }
        Some(deadline.lifetime_us / 1000)
    }

    /// Whether only provisional renewals have kept a session alive.
    fn needs_login(&self, now: Micros, session: u64) -> bool {
        self.sessions.get(&session).is_some_and(|it| it.regular_deadline_us <= self.clock_at(now))
    }

    /// Starts the timeout of a queued acquire.
    pub(crate) fn wait(&mut self, session: u64, sequence: u64, name: Bytes, wait_ms: u64) {
        self.wait_ended(session, sequence);
        let deadline_us = self.clock_us.saturating_add(wait_ms.saturating_mul(1000));
        self.waits.insert((session, sequence), (deadline_us, name));
        self.due_waits.insert((deadline_us, session, sequence));
    }

    /// Cancels the timeout of an acquire that has left its queue.
    pub(crate) fn wait_ended(&mut self, session: u64, sequence: u64) {
        if let Some((deadline_us, _)) = self.waits.remove(&(session, sequence)) {
            self.due_waits.remove(&(deadline_us, session, sequence));
        }
    }

    /// Advances the deadline clock to `now`. Calls `propose` with an expiry command for each
    /// overdue session or lease, until `may_expire` refuses its session number, and with a cancel
    /// command for each lock acquire that has timed out.
    fn tick(
        &mut self,
        now: Micros,
        is_stalled: bool,
        mut may_expire: impl FnMut(u64) -> bool,
        mut propose: impl FnMut(Command),
    ) {
        let step_us = self.step_us(now);
        self.clock_us += step_us;
        self.stalled_us += if is_stalled { step_us } else { 0 };
        self.last_tick = Some(now);
        let ttl_clock_us = self.ttl_clock_us();
        for _ in 0..TICK_EXPIRED_MAX {
            let due = pop_first_if(&mut self.due_sessions, |&(due_us, session)| {
                due_us <= ttl_clock_us && may_expire(session)
            });
            let Some((_, session)) = due else { break };
            self.expire(session, &mut propose);
        }
        self.leases.tick(ttl_clock_us, may_expire, &mut propose);
        while let Some(wait) = pop_first_if(&mut self.due_waits, |key| key.0 <= self.clock_us) {
            self.cancel(wait.1, wait.2, &mut propose);
        }
    }

    fn expire(&mut self, session: u64, propose: &mut impl FnMut(Command)) {
        let retry_us = self.ttl_clock_us() + PROPOSAL_RETRY_US;
        let Some(deadline) = self.sessions.get_mut(&session) else { return };
        self.expiring.insert(session);
        deadline.deadline_us = retry_us;
        self.due_sessions.insert((deadline.deadline_us, session));
        propose(Command::SessionExpire { session, generation: deadline.generation });
    }

    fn cancel(&mut self, session: u64, sequence: u64, propose: &mut impl FnMut(Command)) {
        let Some((deadline_us, name)) = self.waits.get_mut(&(session, sequence)) else { return };
        *deadline_us = self.clock_us + PROPOSAL_RETRY_US;
        self.due_waits.insert((*deadline_us, session, sequence));
        propose(Command::LockCancel { name: name.clone(), session, sequence });
    }

    /// Returns the commands that expire overdue sessions, leases and lock acquires, and advances
    /// the deadline clock. Returns nothing unless this node is the leader and is ready to serve.
    pub(crate) fn take_due(&mut self, cx: &Context<'_, impl Disk, impl Outbox>) -> Vec<Command> {
        let mut due = Vec::new();
        if cx.raft.role() != RoleKind::Leader && cx.raft.hears_a_leader() {
            self.available_at = Some(cx.now);
        }
        if !cx.raft.is_leader_ready() || !cx.is_running() {
            return due;
        }
        let is_stalled = self.is_stalled(cx);
        let last = cx.raft.last_index();
        self.heavy_entry.take_if(|entry| last.min(*entry) <= cx.raft.applied_index());
        // Sessions and leases have a budget each, so that neither kind starves the other.
        let mut spent = [if self.heavy_entry.is_some() { TICK_KEYS_MAX } else { 0 }; 2];
        let may_expire = |session| {
            let state = cx.state.read();
            let keys = &mut spent[usize::from(state.lease_of_session(session).is_some())];
            let has_room = *keys < TICK_KEYS_MAX;
            if has_room {
                *keys += state.count_session_keys(session);
                *keys += state.release_cost(session, TICK_KEYS_MAX);
            }
            has_room
        };
        self.tick(cx.now, is_stalled, may_expire, |command| due.push(command));
        if spent.iter().any(|keys| *keys >= TICK_KEYS_MAX) {
            self.heavy_entry.get_or_insert(last.next());
        }
        if !is_stalled && self.leases.is_started() {
            let since = self.available_at.replace(cx.now).unwrap_or(cx.now);
            self.leases.resume(cx.now.since(since) / 1_000);
            let has_room = || cluster_space_level(cx.raft, cx.engine) == SpaceLevel::Plenty;
            due.extend(self.leases.take_stamp(self.ttl_clock_us()).filter(|_| has_room()));
        }
        due
    }

    /// Whether this leader can neither commit nor confirm a renewal in the usual time.
    fn is_stalled(&mut self, cx: &Context<'_, impl Disk, impl Outbox>) -> bool {
        let config = cx.raft.config();
        let silence_us_max =
            SILENT_HEARTBEATS_MAX * u64::from(config.heartbeat_ticks) * config.tick.0;
        self.stall.is_stalled(cx.now, cx.raft.applied_index(), cx.raft.last_index())
            || cx.raft.quorum_silence().0 > silence_us_max
    }

    /// Starts or cancels a session's deadline if `outcome` opened or closed the session. Does
    /// nothing until this node is the leader and is ready to serve; it then loads all sessions from
    /// the state.
    pub(crate) fn observe(&mut self, cx: &Context<'_, impl Disk, impl Outbox>, outcome: &Outcome) {
        if !cx.raft.is_leader_ready() {
            return;
        }
        if let Outcome::SessionOpened { session, generation, ttl_ms } = outcome {
            self.opened(cx.now, *session, *generation, *ttl_ms);
        }
        // A closing session is due at once, so the next tick deletes more of its znodes.
        if let Outcome::SessionClosing { session, generation } = outcome {
            self.opened(cx.now, *session, *generation, 0);
        }
        if let Outcome::SessionClosed { session, existed: true } = outcome {
            self.ended(*session);
        }
    }

    /// Counts the outcome of a lease command and, on the leader, updates the lease's timer. The
    /// caller has locked `state`.
    pub(crate) fn observe_lease(
        &mut self,
        cx: &Context<'_, impl Disk, impl Outbox>,
        state: &State,
        outcome: LeaseOutcome,
    ) {
        self.lease_counters.granted += u64::from(matches!(outcome, LeaseOutcome::Granted { .. }));
        self.lease_counters.ended += u64::from(matches!(outcome, LeaseOutcome::Ended { .. }));
        if cx.raft.is_leader_ready() && self.leases.is_started() {
            let has_expired = self.leases.observe(state, outcome, self.clock_at(cx.now));
            self.lease_counters.expired += u64::from(has_expired);
        }
    }

    /// Reads or renews the timer of a lease, after a heartbeat round has confirmed leadership. Like
    /// [`Deadlines::renew`], fails if this node has stepped down since then. `now_ms` is the
    /// cluster time.
    pub(crate) fn lease_timer(
        &mut self,
        cx: &Context<'_, impl Disk, impl Outbox>,
        request: LeaseTimerRequest,
        now_ms: u64,
    ) -> Answer {
        if !cx.raft.is_leader_ready() {
            return Answer::Error(cx.not_leader());
        }
        let timer = self.leases.serve(&cx.state.read(), request, now_ms, self.clock_at(cx.now));
        self.lease_counters.renewed += u64::from(request.renew && timer.is_some());
        Answer::LeaseTimer(timer)
    }

    pub(crate) fn lease_counters(&self) -> LeaseCounters {
        self.lease_counters
    }

    /// Renews a session after a heartbeat round has confirmed leadership.
    ///
    /// This node may have stepped down since the confirmation, which discards all deadlines. The
    /// client then gets a not-leader error. Reporting the session as unknown would be wrong,
    /// because it may still be alive.
    pub(crate) fn renew(
        &mut self,
        cx: &Context<'_, impl Disk, impl Outbox>,
        renewal: Renewal,
    ) -> Answer {
        if !cx.raft.is_leader_ready() {
            return Answer::Error(cx.not_leader());
        }
        let session = renewal.session;
        if renewal.is_provisional && self.needs_login(cx.now, session) {
            let message =
                format!("the client of session {session} has not logged in within its timeout");
            return Answer::Error(protocol::Error::not_done(ErrorCode::Unauthenticated, message));
        }
        match self.keep_alive(cx.now, renewal) {
            Some(ttl_ms) => Answer::Alive { ttl_ms },
            None => Answer::Error(protocol::Error::not_done(
                ErrorCode::SessionUnknown,
                format!("session {session} has expired or is closing; open a new session"),
            )),
        }
    }
}

/// Removes and returns the first element, if it is due.
fn pop_first_if<T: Ord>(set: &mut BTreeSet<T>, is_due: impl FnOnce(&T) -> bool) -> Option<T> {
    set.first().is_some_and(is_due).then(|| set.pop_first()).flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expired(deadlines: &mut Deadlines, now_us: u64) -> Vec<u64> {
        let mut ended = Vec::new();
        deadlines.tick(
            Micros(now_us),
            false,
            |_| true,
            |command| {
                let Command::SessionExpire { session, .. } = command else { panic!("{command:?}") };
                ended.push(session);
            },
        );
        ended
    }

    fn run(deadlines: &mut Deadlines, from_us: u64, to_us: u64) -> Vec<u64> {
        (from_us..=to_us).step_by(10_000).flat_map(|now| expired(deadlines, now)).collect()
    }

    #[test]
    fn session_expires_once_after_its_time_to_live() {
        let mut deadlines = Deadlines::default();
        deadlines.opened(Micros(0), 1, 1, 1000);
        assert_eq!(run(&mut deadlines, 0, 990_000), [0; 0]);
        assert_eq!(run(&mut deadlines, 1_000_000, 1_500_000), [1]);
        assert_eq!(deadlines.keep_alive(Micros(1_500_000), Renewal::regular(1)), None);
    }

    /// Regression: each tick counted for at most 100 ms, so long ticks stretched every TTL.
    #[test]
    fn session_expires_on_time_with_long_ticks() {
        let mut deadlines = Deadlines::new(Micros(500_000));
        deadlines.clear();
        deadlines.opened(Micros(0), 1, 1, 1000);
        let counts = [0, 500_000, 1_000_000].map(|now_us| expired(&mut deadlines, now_us).len());
        assert_eq!(counts, [0, 0, 1]);
    }

    #[test]
    fn sessions_beyond_the_limit_of_one_tick_expire_in_the_next() {
        let (mut deadlines, sessions) = (Deadlines::default(), 1..=TICK_EXPIRED_MAX as u64 + 5);
        sessions.clone().for_each(|session| deadlines.opened(Micros(0), session, 1, 1000));
        assert_eq!(run(&mut deadlines, 0, 1_100_000), sessions.collect::<Vec<_>>());
    }

    #[test]
    fn expiry_that_was_not_applied_is_proposed_again_until_it_is() {
        let mut deadlines = Deadlines::default();
        deadlines.opened(Micros(0), 1, 1, 1000);
        assert_eq!(run(&mut deadlines, 0, 2_500_000), [1, 1]);
        deadlines.ended(1);
        assert_eq!(run(&mut deadlines, 2_510_000, 9_000_000), [0; 0]);
    }

    #[test]
    fn keep_alive_restores_the_full_ttl() {
        let mut deadlines = Deadlines::default();
        deadlines.opened(Micros(0), 1, 1, 1000);
        run(&mut deadlines, 0, 900_000);
        assert_eq!(deadlines.keep_alive(Micros(900_000), Renewal::regular(1)), Some(1000));
        assert_eq!(run(&mut deadlines, 910_000, 1_890_000), [0; 0]);
        assert_eq!(run(&mut deadlines, 1_900_000, 2_000_000), [1]);
    }

    /// Regression: a session's deadline was counted from the tick before its keep-alive, so a lock
    /// was reassigned just before its holder's TTL ended.
    #[test]
    fn keep_alive_between_ticks_counts_from_its_arrival() {
        let mut deadlines = Deadlines::default();
        deadlines.opened(Micros(0), 1, 1, 1000);
        run(&mut deadlines, 0, 900_000);
        assert_eq!(deadlines.keep_alive(Micros(909_000), Renewal::regular(1)), Some(1000));
        assert_eq!(run(&mut deadlines, 910_000, 1_900_000), [0; 0]);
        assert_eq!(run(&mut deadlines, 1_910_000, 2_000_000), [1]);
    }

    /// Once its expiry is proposed, a session rejects keep-alives. Otherwise the owner would be
    /// told that the session is alive just before it expires.
    #[test]
    fn expiring_session_cannot_be_renewed() {
        let mut deadlines = Deadlines::default();
        deadlines.opened(Micros(0), 7, 1, 1_000);
        assert_eq!(run(&mut deadlines, 0, 1_100_000), [7]);
        assert_eq!(deadlines.keep_alive(Micros(1_100_000), Renewal::regular(7)), None);
    }

    /// A leader that was paused for longer than every TTL must not expire all sessions when it
    /// resumes.
    #[test]
    fn process_pause_delays_deadlines() {
        let mut deadlines = Deadlines::default();
        deadlines.opened(Micros(0), 1, 1, 1000);
        run(&mut deadlines, 0, 500_000);
        assert_eq!(expired(&mut deadlines, 60_000_000), [0; 0]);
        assert_eq!(run(&mut deadlines, 60_010_000, 60_390_000), [0; 0]);
        assert_eq!(run(&mut deadlines, 60_400_000, 60_500_000), [1]);
    }

    #[test]
    fn stall_delays_deadlines_by_its_duration() {
        let mut deadlines = Deadlines::default();
        deadlines.opened(Micros(0), 1, 1, 1000);
        run(&mut deadlines, 0, 500_000);
        for now in (510_000..=4_500_000).step_by(10_000) {
            deadlines.tick(Micros(now), true, |_| true, |command| panic!("{command:?}"));
        }
        assert_eq!(run(&mut deadlines, 4_510_000, 4_990_000), [0; 0]);
        assert_eq!(run(&mut deadlines, 5_000_000, 5_100_000), [1]);
    }

    /// A new leader does not know when a session was last renewed. With less than the full TTL, a
    /// session could expire early and a lock could have two holders.
    #[test]
    fn new_leader_gives_every_session_its_full_time() {
        let mut deadlines = Deadlines::default();
        deadlines.begin([(1, 1, 4_000), (2, 1, 4_000)].into_iter());
        assert_eq!(run(&mut deadlines, 0, 3_000_000), [0; 0]);
        let kept = deadlines.keep_alive(Micros(3_000_000), Renewal::regular(1));
        assert_eq!((kept, deadlines.has_unrenewed()), (Some(4_000), true));
        assert_eq!(run(&mut deadlines, 3_010_000, 3_990_000), [0; 0]);
        assert_eq!(run(&mut deadlines, 4_000_000, 4_500_000), [2]);
        deadlines.ended(2);
        assert!(!deadlines.has_unrenewed());
    }

    #[test]
    fn queued_acquire_is_cancelled_after_its_timeout_even_during_a_stall() {
        let mut deadlines = Deadlines::default();
        deadlines.wait(4, 9, Bytes::from_static(b"lock"), 20);
        let mut cancelled = Vec::new();
        for now in [0, 10_000, 20_000, 30_000] {
            deadlines.tick(Micros(now), true, |_| true, |command| cancelled.push(command));
        }
        let cancel =
            Command::LockCancel { name: Bytes::from_static(b"lock"), session: 4, sequence: 9 };
        assert_eq!(cancelled, [cancel]);
    }
}

//! The lock job: repeatedly acquires and releases locks. A worker has one request slot per request
//! that it may have in flight. Each slot acts as one client with its own session, so slots contend
//! for the locks.
//!
//! One operation is an acquire plus its release. Its latency runs from the start of the acquire to
//! the release response. If a client cannot tell whether it holds a lock, it closes its session,
//! which releases all its locks, and opens a new one.

use bytes::Bytes;
use checker::history::{Op, Reply};
use protocol::{ErrorCode, LockMode, Origin, Request, Response, SESSION_TTL_MS_DEFAULT, Wait};

use crate::error::Failure;
use crate::load::counters::Meter;
use crate::load::data::key;
use crate::load::plan::Plan;
use crate::load::random::Random;
use crate::load::recorder::{Completion, Invocation, Recorder};
use crate::load::schedule::Schedule;
use crate::load::worker::job::{Completed, Job, Next};
use crate::targets::Link;

/// Interval between session keep-alives, in nanoseconds: a third of the session TTL.
const KEEP_ALIVE_NS: u64 = SESSION_TTL_MS_DEFAULT * 1_000_000 / 3;

/// Generates one worker's lock operations.
#[derive(Debug)]
pub struct LockJob {
    keys: u64,
    wait: Wait,
    schedule: Schedule,
    random: Random,
    slots: Vec<Slot>,
    /// Number of sessions that are or may be open. The job closes them before it finishes.
    open_count: usize,
    /// The index in `slots`, the list of simulated lock clients, at which the scan for due session
    /// keep-alives resumes.
    keep_alive_cursor: usize,
    keep_alive_due_ns: u64,
    meter: Meter,
    recorder: Option<Recorder>,
}

/// The session and lock state of one simulated lock client, which has at most one operation in
/// flight.
#[derive(Debug, Default)]
struct Slot {
    session: Option<Session>,
    state: State,
    /// The scheduled start of the current operation, in nanoseconds.
    start_ns: u64,
    invocation: Option<Invocation>,
}

#[derive(Debug)]
struct Session {
    id: u64,
    sequence: u64,
    renewed_ns: u64,
    is_renewing: bool,
}

/// The step that one simulated lock client has reached: opening a session, acquiring or releasing a
/// lock, or closing the session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum State {
    /// The client is idle. A client with a session can start an acquire.
    #[default]
    Free,
    /// The session is being opened.
    Opening,
    /// An acquire of the given lock number is in flight.
    Acquiring(u64),
    /// The client holds a lock. The fields are the lock number and the fencing token.
    Holding(u64, u64),
    /// A release is in flight. The fields are the lock number and the fencing token.
    Releasing(u64, u64),
    /// A request had an unknown outcome, so the session may hold a lock. The client must close the
    /// session.
    Unknown,
    /// The session is being closed.
    Closing,
}

impl LockJob {
    /// Creates the lock job for worker number `worker`. After the measurement, the job tries to
    /// close its sessions. The job gives up at the deadline in `schedule`.
    pub fn new(
        plan: &Plan,
        worker: u32,
        schedule: Schedule,
        meter: Meter,
        recorder: Option<Recorder>,
    ) -> LockJob {
        LockJob {
            keys: plan.keys,
            wait: Wait::Millis((plan.timeout_ns / 2_000_000).max(1)),
            schedule,
            random: Random::new(plan.seed, u64::from(worker)),
            slots: (0..plan.inflight).map(|_| Slot::default()).collect(),
            open_count: 0,
            keep_alive_cursor: 0,
            keep_alive_due_ns: 0,
            meter,
            recorder,
        }
    }

    /// Ends the job. Each scheduled operation that never started counts as an error.
    pub fn finish(self) {
        self.meter.counters().add_errors("never_started", self.schedule.unstarted());
    }

    /// Advances simulated lock client number `slot`. Returns the client's next request, or `None`
    /// if the client is idle.
    fn request(&mut self, slot: u32, now: u64) -> Option<Request> {
        let is_ending = self.schedule.is_over(now);
        let entry = &mut self.slots[slot as usize];
        match (entry.state, &mut entry.session) {
            (State::Free, None) if is_ending => None,
            (State::Free, None) => {
                entry.state = State::Opening;
                self.open_count += 1;
                let label = Bytes::from_static(b"holdfast-bench");
                let nonce = u128::from(self.random.next_u64()) << 64 | u128::from(now);
                Some(Request::SessionOpen { nonce, ttl_ms: SESSION_TTL_MS_DEFAULT, label })
            }
            (State::Unknown, Some(session)) => {
                entry.state = State::Closing;
                Some(Request::SessionClose { session: session.id })
            }
            (State::Free, Some(session)) if is_ending => {
                entry.state = State::Closing;
                Some(Request::SessionClose { session: session.id })
            }
            (State::Free, Some(session)) => {
                entry.start_ns = self.schedule.take(now)?;
                let lock = self.random.below(self.keys);
                entry.state = State::Acquiring(lock);
                let name = Bytes::copy_from_slice(&key(lock));
                Some(Request::LockAcquire { origin: session.next_origin(), name, wait: self.wait })
            }
            (State::Holding(lock, token), Some(session)) => {
                entry.state = State::Releasing(lock, token);
                let name = Bytes::copy_from_slice(&key(lock));
                Some(Request::LockRelease { origin: session.next_origin(), name, token })
            }
            (state, session) => unreachable!("a free slot is not {state:?} with {session:?}"),
        }
    }

    fn record_invocation(&mut self, slot: u32) {
        let entry = &mut self.slots[slot as usize];
        let Some(recorder) = &mut self.recorder else { return };
        entry.invocation = match entry.state {
            State::Acquiring(lock) => {
                let op = Op::Lock(LockMode::Exclusive);
                Some(recorder.invoke(slot, &key(lock), |_, _| op))
            }
            State::Releasing(lock, token) => {
                let op = Op::Unlock { token: Some(token) };
                Some(recorder.invoke(slot, &key(lock), |_, _| op))
            }
            State::Free | State::Opening | State::Holding(..) | State::Unknown | State::Closing => {
                None
            }
        };
    }

    /// Resets lock client number `slot` after its session has ended. The end of a session releases
    /// all of its locks.
    fn end_session(&mut self, slot: u32) {
        let entry = &mut self.slots[slot as usize];
        entry.session = None;
        entry.state = State::Free;
        self.open_count -= 1;
    }

    fn opened(&mut self, slot: u32, sent_ns: u64, result: &Result<Response, Failure>) {
        let entry = &mut self.slots[slot as usize];
        match result {
            &Ok(Response::SessionOpened { session: id, .. }) => {
                let renewed_ns = sent_ns;
                entry.session = Some(Session { id, sequence: 0, renewed_ns, is_renewing: false });
                entry.state = State::Free;
            }
            // If the server opened the session despite the error, that session holds no locks and
            // will expire.
            Ok(_) | Err(_) => self.end_session(slot),
        }
    }

    fn closed(&mut self, slot: u32, result: &Result<Response, Failure>) {
        match result {
            Ok(_) => self.end_session(slot),
            Err(failure) if ends_session(failure) => self.end_session(slot),
            Err(_) => self.slots[slot as usize].state = State::Unknown,
        }
    }

    /// Updates lock client number `slot` with the result of its acquire request. Returns the
    /// failure to count in the statistics, if any.
    fn acquired(
        &mut self,
        slot: u32,
        lock: u64,
        result: Result<Response, Failure>,
    ) -> Option<Failure> {
        let entry = &mut self.slots[slot as usize];
        let failure = match result {
            Ok(Response::LockGranted { token }) => {
                entry.state = State::Holding(lock, token);
                return None;
            }
            Ok(Response::LockNotAcquired) => not_acquired(),
            Ok(other) => Failure::unexpected(&other),
            Err(failure) => failure,
        };
        entry.state = if failure.is_unknown { State::Unknown } else { State::Free };
        if ends_session(&failure) {
            self.end_session(slot);
        }
        Some(failure)
    }

    /// Updates lock client number `slot` with the result of its release request. Returns the
    /// failure to count in the statistics, if any.
    fn released(
        &mut self,
        slot: u32,
        held: (u64, u64),
        result: Result<Response, Failure>,
    ) -> Option<Failure> {
        let entry = &mut self.slots[slot as usize];
        let failure = match result {
            Ok(Response::LockReleased) => {
                entry.state = State::Free;
                return None;
            }
            Ok(other) => Failure::unexpected(&other),
            Err(failure) => failure,
        };
        let is_lost = failure.code == ErrorCode::NotHolder.name();
        entry.state = match () {
            () if is_lost => State::Free,
            () if failure.is_unknown => State::Unknown,
            () => State::Holding(held.0, held.1),
        };
        if ends_session(&failure) {
            self.end_session(slot);
        }
        Some(failure)
    }

    fn record(&mut self, done: &Completed) {
        let Some(invocation) = self.slots[done.slot as usize].invocation.take() else { return };
        let reply = match (&invocation.op, &done.result) {
            (_, &Ok(Response::LockGranted { token })) => Ok(Reply::Lock { token }),
            (&Op::Unlock { token: Some(token) }, Ok(Response::LockReleased)) => {
                Ok(Reply::Unlock { token })
            }
            (_, Ok(Response::LockNotAcquired)) => Err(not_acquired()),
            (_, Ok(other)) => Err(Failure::unexpected(other)),
            (_, Err(failure)) => Err(failure.clone()),
        };
        let Some(recorder) = &self.recorder else { return };
        let Completed { node, sent_ns: call_ns, end_ns: return_ns, .. } = *done;
        recorder
            .complete(invocation, Completion { reply, revision: None, node, call_ns, return_ns });
    }
}

impl Session {
    fn next_origin(&mut self) -> Origin {
        self.sequence += 1;
        let sequence = self.sequence;
        Origin { session: self.id, sequence, lowest_unanswered: sequence }
    }
}

impl Job for LockJob {
    fn next(&mut self, slot: u32, now: u64, link: &mut dyn Link) -> Next {
        let Some(request) = self.request(slot, now) else { return Next::Idle };
        self.record_invocation(slot);
        Next::Sent { id: link.submit(&request), start_ns: now }
    }

    fn finished(&mut self, done: Completed) -> u64 {
        self.record(&done);
        let Completed { slot, sent_ns, end_ns, result, .. } = done;
        let entry = &self.slots[slot as usize];
        let start_ns = entry.start_ns;
        let failure = match entry.state {
            State::Opening => {
                self.opened(slot, sent_ns, &result);
                return 0;
            }
            State::Closing => {
                self.closed(slot, &result);
                return 0;
            }
            State::Acquiring(lock) => match self.acquired(slot, lock, result) {
                None => return 0,
                Some(failure) => Some(failure),
            },
            State::Releasing(lock, token) => self.released(slot, (lock, token), result),
            state @ (State::Free | State::Holding(..) | State::Unknown) => {
                unreachable!("a slot with a request in flight is not {state:?}")
            }
        };
        self.meter.record(&self.schedule, start_ns, end_ns, failure.as_ref());
        u64::from(failure.is_none())
    }

    fn is_over(&self, now: u64) -> bool {
        self.schedule.is_over(now) && (self.open_count == 0 || self.schedule.is_past_deadline(now))
    }

    fn submit_keep_alive(&mut self, now: u64, link: &mut dyn Link) -> Option<(u32, u64)> {
        if now < self.keep_alive_due_ns {
            return None;
        }
        while let Some(entry) = self.slots.get_mut(self.keep_alive_cursor) {
            let slot = u32::try_from(self.keep_alive_cursor).expect("slots are counted in 32 bits");
            self.keep_alive_cursor += 1;
            if entry.state == State::Closing {
                continue;
            }
            let Some(session) = &mut entry.session else { continue };
            if now >= session.renewed_ns + KEEP_ALIVE_NS && !session.is_renewing {
                session.is_renewing = true;
                session.renewed_ns = now;
                let request = Request::SessionKeepAlive { session: session.id };
                return Some((slot, link.submit(&request)));
            }
        }
        self.keep_alive_cursor = 0;
        self.keep_alive_due_ns = now + KEEP_ALIVE_NS / 8;
        None
    }

    /// Ignores the keep-alive's result. If the session has expired, its next lock request fails and
    /// reveals the expiry.
    fn keep_alive_finished(&mut self, slot: u32, _result: Result<Response, Failure>) {
        if let Some(session) = &mut self.slots[slot as usize].session {
            session.is_renewing = false;
        }
    }
}

fn not_acquired() -> Failure {
    Failure {
        code: "not_acquired".to_owned(),
        is_unknown: false,
        message: "another client held the lock".to_owned(),
    }
}

fn ends_session(failure: &Failure) -> bool {
    [ErrorCode::SessionUnknown, ErrorCode::SessionExpired]
        .iter()
        .any(|code| failure.code == code.name())
}

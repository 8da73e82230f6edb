//! A native client that writes, watches and contends for a lock, through the production client core.

use client::Error;
use client::core::{
    Call, Core, Micros, Output, SessionKey, Ticket, WatchId, WatchOutput, WatchSpec,
};
use protocol::{ChangePosition, KeyRange, Origin, Request, Response, Wait, Watch};

use super::liveness::{Api, Liveness};
use crate::sim::client::{Client, CoreEvent};
use crate::sim::context::Context;
use crate::sim::profile::degraded::Scenario;

const KEY: &str = "degraded/native";
const LOCK: &str = "degraded";
/// The client library's default timeout, in microseconds.
const TIMEOUT_US: u64 = 5_000_000;

pub(super) struct NativeClient {
    number: usize,
    scenario: Scenario,
    write: Task,
    /// Opens the session, and then acquires and releases the lock in turn.
    lock: Task,
    session: Option<SessionKey>,
    /// The fencing token, while the client holds the lock.
    token: Option<u64>,
    /// The position of the watch, once the first write has supplied one.
    position: Option<ChangePosition>,
    is_watching: bool,
}

/// A sequence of calls, one at a time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Task {
    IdleUntil(u64),
    Waiting(Ticket),
}

impl NativeClient {
    pub(super) fn new(number: usize, scenario: Scenario) -> NativeClient {
        NativeClient {
            number,
            scenario,
            write: Task::IdleUntil(0),
            lock: Task::IdleUntil(0),
            session: None,
            token: None,
            position: None,
            is_watching: false,
        }
    }

    pub(super) fn tick(
        &mut self,
        process: &mut Client,
        liveness: &mut Liveness,
        ctx: &mut Context,
    ) {
        let now_us = ctx.now_us();
        for event in process.take_events() {
            ctx.note(&[], || format!("native client {}: {event:?}", self.number));
            match event {
                CoreEvent::Call(Output::Done { ticket, result }) => {
                    self.handle_result(ticket, result, liveness, now_us);
                }
                CoreEvent::Call(Output::SessionLost { reason, .. }) => {
                    (self.session, self.token) = (None, None);
                    liveness.session_lost(Api::Native, reason);
                }
                CoreEvent::Watch(WatchOutput::Events { batch, buffer_bytes }) => {
                    self.position = Some(batch.upto);
                    let core = process.core(ctx);
                    core.watch_consumed(Micros(now_us), WatchId(0), buffer_bytes);
                }
                CoreEvent::Watch(WatchOutput::Failed(error)) => {
                    self.is_watching = false;
                    liveness.error(Api::Native, format_args!("the watch fails: {error}"));
                }
                CoreEvent::Call(_) | CoreEvent::Watch(_) => {}
            }
        }
        let timeout_us = TIMEOUT_US.max(self.scenario.bounds().pause_us_max);
        let (now, deadline) = (Micros(now_us), Micros(now_us + timeout_us));
        if let Some(position) = self.position {
            liveness.delivered(Api::Native, self.number, position.revision);
            if !std::mem::replace(&mut self.is_watching, true) {
                let spec = WatchSpec::new(Watch::new(KeyRange::key(KEY)), position, timeout_us);
                process.core(ctx).open_watch(now, WatchId(0), spec);
            }
        }
        if self.write.is_due(now_us) {
            let put = Request::Put { origin: Origin::NONE, key: KEY.into(), value: "v".into() };
            // Without a session, a put cannot be retried, so it waits for a hung leader until its
            // timeout. Only the first client writes that way.
            let session = self.session.filter(|_| self.number > 0);
            let call = Call { session, ..Call::to_leader(put, deadline) };
            self.write = Task::Waiting(process.core(ctx).submit(now, call));
        }
        if self.lock.is_due(now_us) {
            self.lock = Task::Waiting(self.next_lock_call(process.core(ctx), now, deadline));
        }
    }

    fn next_lock_call(&mut self, core: &mut Core, now: Micros, deadline: Micros) -> Ticket {
        if self.session.is_none() {
            let ttl_ms = self.scenario.ttl_s() * 1_000;
            let (session, ticket) = core.open_session(now, ttl_ms, "degraded".into(), deadline);
            self.session = Some(session);
            return ticket;
        }
        let (origin, name) = (Origin::NONE, LOCK.into());
        let request = match self.token.take() {
            Some(token) => Request::LockRelease { origin, name, token },
            None => Request::LockAcquire { origin, name, wait: Wait::Forever },
        };
        core.submit(now, Call { session: self.session, ..Call::to_leader(request, Micros::NEVER) })
    }

    fn handle_result(
        &mut self,
        ticket: Ticket,
        result: Result<Response, Error>,
        liveness: &mut Liveness,
        now_us: u64,
    ) {
        let is_write = self.write == Task::Waiting(ticket);
        let task = if is_write { &mut self.write } else { &mut self.lock };
        *task = Task::IdleUntil(now_us + self.scenario.think_us());
        match result {
            Ok(Response::Put { revision }) => {
                self.position.get_or_insert(revision.into());
                liveness.write_acknowledged(Api::Native, revision);
            }
            Ok(Response::LockGranted { token }) => {
                self.token = Some(token);
                liveness.lock_granted(Api::Native);
            }
            Ok(_) => {}
            Err(error) => liveness.error(Api::Native, error),
        }
    }
}

impl Task {
    fn is_due(self, now_us: u64) -> bool {
        matches!(self, Task::IdleUntil(at_us) if at_us <= now_us)
    }
}

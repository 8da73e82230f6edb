//! A native client that reads at twice the rate that its link carries, and uses a lock meanwhile.
//!
//! The reads that succeed must fill the link, and the others must fail in the client's queue. The
//! session and the lock must not notice the load.

use client::Error;
use client::core::{Call, Micros, Output, SessionKey, Ticket};
use protocol::{Consistency, Origin, Request, Response, Wait};

use super::liveness::{Api, Liveness};
use crate::sim::client::{Client, CoreEvent};
use crate::sim::context::Context;
use crate::sim::profile::degraded::{Condition, Scenario};
use crate::sim::values::{expand, name_of};

const KEY: &str = "degraded/overload";
const LOCK: &str = "degraded/overload";
const SECOND: u64 = 1_000_000;
/// The bandwidth of the client's link: 1 Mbit/s.
const BYTES_PER_SECOND: u64 = 125_000;
const TTL_MS: u64 = 5_000;
const READ_TIMEOUT_US: u64 = 5 * SECOND;
const LOCK_TIMEOUT_US: u64 = SECOND / 2;
/// How long the client may take to adapt to the overload, in microseconds.
const ADAPTING_US: u64 = 15 * SECOND;
/// The share of the link that successful reads must use afterwards, in percent.
const GOODPUT_PERCENT_MIN: u64 = 90;

pub(super) struct OverloadedClient {
    scenario: Scenario,
    value_bytes: u64,
    /// When the overload begins.
    begin_us: u64,
    session: Option<SessionKey>,
    /// The lock request in flight, and the fencing token while the client holds the lock.
    lock_call: Option<Ticket>,
    token: Option<u64>,
    next_lock_us: u64,
    requested_bytes: u64,
    /// The size of the values that were read successfully after `ADAPTING_US`.
    received_bytes: u64,
}

impl OverloadedClient {
    /// Returns the client of `scenario`, if it has one.
    pub(super) fn of(scenario: Scenario, begin_us: u64) -> Option<OverloadedClient> {
        let Condition::OverloadedClient(value_bytes) = scenario.condition else { return None };
        Some(OverloadedClient {
            scenario,
            value_bytes,
            begin_us,
            session: None,
            lock_call: None,
            token: None,
            next_lock_us: begin_us,
            requested_bytes: 0,
            received_bytes: 0,
        })
    }

    pub(super) fn tick(
        &mut self,
        process: &mut Client,
        liveness: &mut Liveness,
        ctx: &mut Context,
    ) {
        let now = Micros(ctx.now_us());
        for event in process.take_events() {
            match event {
                CoreEvent::Call(Output::Done { ticket, result }) => {
                    self.handle_result(ticket, result, liveness, now.0);
                }
                CoreEvent::Call(Output::SessionLost { reason, .. }) => {
                    liveness.session_lost(Api::Native, reason);
                }
                CoreEvent::Call(_) | CoreEvent::Watch(_) => {}
            }
        }
        if self.session.is_none() {
            let (core, value) = (process.core(ctx), expand(&name_of(0, 0, self.value_bytes)));
            let put = Request::Put { origin: Origin::NONE, key: KEY.into(), value };
            core.submit(now, Call::to_leader(put, Micros::NEVER));
            self.session = Some(core.open_session(now, TTL_MS, "overload".into(), Micros::NEVER).0);
        }
        let Some(elapsed_us) = now.0.checked_sub(self.begin_us) else { return };
        ctx.network.throttle(process.host(), BYTES_PER_SECOND);
        // The load starts with a burst of three seconds' worth of reads.
        while self.requested_bytes < 2 * BYTES_PER_SECOND * (elapsed_us + 3 * SECOND) / SECOND {
            self.requested_bytes += self.value_bytes;
            let get = Request::Get { consistency: Consistency::Linearizable, key: KEY.into() };
            process.core(ctx).submit(now, Call::to_leader(get, now.plus(READ_TIMEOUT_US)));
        }
        if self.lock_call.is_none() && self.next_lock_us <= now.0 {
            let (origin, name) = (Origin::NONE, LOCK.into());
            let request = match self.token.take() {
                Some(token) => Request::LockRelease { origin, name, token },
                None => Request::LockAcquire { origin, name, wait: Wait::Forever },
            };
            let call = Call::to_leader(request, now.plus(LOCK_TIMEOUT_US));
            self.lock_call =
                Some(process.core(ctx).submit(now, Call { session: self.session, ..call }));
        }
    }

    /// Fails the run if too few reads have succeeded. Call it at the end of the scenario.
    pub(super) fn check_throughput(&self, ctx: &mut Context) {
        let capacity_bytes =
            BYTES_PER_SECOND * (self.scenario.duration_us() - ADAPTING_US) / SECOND;
        let percent = 100 * self.received_bytes / capacity_bytes;
        let report = || format!("{}: successful reads use {percent} % of the link", self.scenario);
        ctx.note(&[], || format!("measured: {}", report()));
        ctx.oracle.expect(percent >= GOODPUT_PERCENT_MIN, report);
    }

    fn handle_result(
        &mut self,
        ticket: Ticket,
        result: Result<Response, Error>,
        liveness: &mut Liveness,
        now_us: u64,
    ) {
        let is_lock_call = self.lock_call.take_if(|call| *call == ticket).is_some();
        if is_lock_call {
            self.next_lock_us = now_us + SECOND;
        }
        let has_adapted = now_us >= self.begin_us + ADAPTING_US;
        match result {
            Ok(Response::LockGranted { token }) => self.token = Some(token),
            Ok(Response::Get { item: Some(item), .. }) if has_adapted => {
                self.received_bytes += item.value.len() as u64;
            }
            Err(error) if is_lock_call => {
                liveness
                    .error(Api::Native, format_args!("a free lock is delayed by reads: {error}"));
            }
            Err(error) if has_adapted && !error.to_string().contains("queue") => {
                liveness.error(Api::Native, format_args!("a read was sent too late: {error}"));
            }
            Ok(_) | Err(_) => {}
        }
    }
}

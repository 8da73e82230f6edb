//! A client that watches a key or a range through any node, and resumes from its last position
//! after any failure.

use client::Error;
use client::core::{Call, Core, Micros, Target, Ticket};
use protocol::{ErrorCode, EventKind, KeyRange, Request, Response, Watch};
use raft::NodeId;

use super::names::key_of;
use crate::sim::context::Context;
use crate::sim::node::address_of;
use crate::sim::profile::Plan;
use crate::sim::random::Random;
use crate::sim::watch_checker::{WatchChecker, WatchResponse};

/// A deadline longer than a node's maximum long-poll wait, so that a watch that the node has
/// forgotten gets no response at all.
const LONG_DEADLINE_US: u64 = 40_000_000;

#[derive(Debug)]
pub(super) struct Watcher {
    random: Random,
    /// The watch request, including the position up to which all events were received.
    watch: Watch,
    in_flight: Option<InFlight>,
    next_us: u64,
}

#[derive(Debug)]
struct InFlight {
    ticket: Ticket,
    /// When the watcher abandons this request and sends a new one.
    abandon_us: Option<u64>,
}

impl Watcher {
    pub(super) fn new(plan: &Plan, mut random: Random, now_us: u64) -> Watcher {
        let key = key_of(random.index(plan.keys));
        let ranges =
            [KeyRange::key(key), KeyRange::prefix("k"), KeyRange::prefix("b"), KeyRange::all()];
        let range = random.weighted(&[(0, 4), (1, 4), (2, 1), (3, 2)]);
        let kinds = [EventKind::Any, EventKind::Any, EventKind::Set, EventKind::Deleted];
        let watch = Watch {
            kind: *random.pick(&kinds),
            previous: random.chance(500_000),
            keys_only: random.chance(200_000),
            ..Watch::new(ranges.into_iter().nth(range).expect("the index is within bounds"))
        };
        let next_us = now_us + random.below(1_000_000);
        Watcher { random, watch, in_flight: None, next_us }
    }

    /// Handles a restart of the client process: the watcher resumes from its saved position.
    pub(super) fn restart(&mut self) {
        self.in_flight = None;
    }

    pub(super) fn waits_for(&self, ticket: Ticket) -> bool {
        self.in_flight.as_ref().is_some_and(|in_flight| in_flight.ticket == ticket)
    }

    /// The time of the watcher's next timer.
    pub(super) fn wake_us(&self) -> u64 {
        let abandons = |in_flight: &InFlight| in_flight.abandon_us.unwrap_or(u64::MAX);
        self.in_flight.as_ref().map_or(self.next_us, abandons)
    }

    /// Whether the watcher has received all its events. Trivially true if the cluster has no
    /// history, for example because one node never connected.
    pub(super) fn is_caught_up(&self, watch_checker: &WatchChecker) -> bool {
        !watch_checker.has_begun()
            || self.watch.after.is_some_and(|after| !watch_checker.has_more(&self.watch, after))
    }

    pub(super) fn tick(&mut self, core: &mut Core, plan: &Plan, ctx: &Context) {
        let now_us = ctx.now_us();
        if self.wake_us() > now_us {
            return;
        }
        if let Some(InFlight { ticket, .. }) = self.in_flight.take() {
            core.abandon(Micros(now_us), ticket);
        }
        let has_long_deadline = self.random.chance(500_000);
        let target = if ctx.faults_stopped || has_long_deadline {
            Target::Leader
        } else {
            Target::Endpoint(address_of(NodeId(self.random.below(plan.machines() as u64) + 1)))
        };
        let for_us = if has_long_deadline {
            LONG_DEADLINE_US
        } else {
            self.random.within(&plan.deadline_us)
        };
        let wait = self.random.chance(900_000);
        let request = Request::Watch(Watch { wait, ..self.watch.clone() });
        let call = Call { request, session: None, target, deadline: Micros(now_us + for_us) };
        let ticket = core.submit(Micros(now_us), call);
        let abandons = self.random.chance(50_000);
        let abandon_us = abandons.then(|| now_us + self.random.skewed(&(100..=1_000_000)));
        self.in_flight = Some(InFlight { ticket, abandon_us });
    }

    pub(super) fn handle_response(&mut self, result: Result<Response, Error>, ctx: &mut Context) {
        self.in_flight = None;
        let now_us = ctx.now_us();
        match result {
            Ok(Response::Events { upto, events, .. }) => {
                let watch = self.watch.clone();
                // Simulate a slow consumer.
                let is_slow = self.random.chance(50_000);
                self.next_us = now_us + if is_slow { self.random.below(3_000_000) } else { 0 };
                self.watch.after = Some(upto);
                ctx.counters.watch_events += events.len() as u64;
                let response =
                    WatchResponse { after: watch.after.unwrap_or(upto), watch, upto, events };
                ctx.note(&[upto.revision, upto.changes], || {
                    format!("a follower is told {response}")
                });
                if let Err(reason) = ctx.watch_checker.check_response(response) {
                    ctx.oracle.fail(|| reason);
                }
            }
            Ok(other) => ctx.oracle.fail(|| format!("a watch was answered with {other:?}")),
            Err(error) => {
                if error.code() == ErrorCode::Compacted {
                    ctx.counters.watches_compacted += 1;
                    self.watch.after = None;
                }
                self.next_us = now_us + self.random.within(&(10_000..=300_000));
            }
        }
    }
}

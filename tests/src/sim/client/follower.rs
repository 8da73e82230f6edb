//! A client that watches a key or a range through any node, and resumes from its last position
//! after any failure.

use client::Error;
use client::core::{Call, Core, Micros, Target, Ticket};
use protocol::{ErrorCode, EventKind, KeyRange, Request, Response, Watch};
use raft::NodeId;

use super::asking::key_of;
use crate::sim::chronicle::{Chronicle, Told};
use crate::sim::ground::Ground;
use crate::sim::node::address_of;
use crate::sim::profile::Plan;
use crate::sim::random::Random;

/// A deadline longer than a node's maximum long-poll wait, so that a watch that the node has
/// forgotten gets no response at all.
const PATIENT_US: u64 = 40_000_000;

#[derive(Debug)]
pub(super) struct Follower {
    random: Random,
    /// The watch request, including the position up to which all events were received.
    watch: Watch,
    waiting: Option<Waiting>,
    next_us: u64,
}

#[derive(Debug)]
struct Waiting {
    ticket: Ticket,
    /// When the watcher abandons this request and sends a new one.
    abandon_us: Option<u64>,
}

impl Follower {
    pub(super) fn new(plan: &Plan, mut random: Random, now_us: u64) -> Follower {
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
        Follower { random, watch, waiting: None, next_us }
    }

    /// Handles a restart of the client process: the watcher resumes from its saved position.
    pub(super) fn outlives_its_process(&mut self) {
        self.waiting = None;
    }

    pub(super) fn waits_for(&self, ticket: Ticket) -> bool {
        self.waiting.as_ref().is_some_and(|waiting| waiting.ticket == ticket)
    }

    /// The time of the watcher's next timer.
    pub(super) fn wake_us(&self) -> u64 {
        let abandons = |waiting: &Waiting| waiting.abandon_us.unwrap_or(u64::MAX);
        self.waiting.as_ref().map_or(self.next_us, abandons)
    }

    /// Whether the watcher has received all its events. Trivially true if the cluster has no
    /// history, for example because one node never connected.
    pub(super) fn is_level(&self, chronicle: &Chronicle) -> bool {
        !chronicle.has_begun()
            || self.watch.after.is_some_and(|after| !chronicle.has_more(&self.watch, after))
    }

    pub(super) fn tick(&mut self, core: &mut Core, plan: &Plan, ground: &Ground) {
        let now_us = ground.now_us();
        if self.wake_us() > now_us {
            return;
        }
        if let Some(Waiting { ticket, .. }) = self.waiting.take() {
            core.abandon(Micros(now_us), ticket);
        }
        let is_patient = self.random.chance(500_000);
        let target = if ground.is_calm || is_patient {
            Target::Leader
        } else {
            Target::Endpoint(address_of(NodeId(self.random.below(plan.machines() as u64) + 1)))
        };
        let for_us = if is_patient { PATIENT_US } else { self.random.within(&plan.deadline_us) };
        let wait = self.random.chance(900_000);
        let request = Request::Watch(Watch { wait, ..self.watch.clone() });
        let call = Call { request, session: None, target, deadline: Micros(now_us + for_us) };
        let ticket = core.submit(Micros(now_us), call);
        let abandons = self.random.chance(50_000);
        let abandon_us = abandons.then(|| now_us + self.random.skewed(&(100..=1_000_000)));
        self.waiting = Some(Waiting { ticket, abandon_us });
    }

    pub(super) fn answered(&mut self, result: Result<Response, Error>, ground: &mut Ground) {
        self.waiting = None;
        let now_us = ground.now_us();
        match result {
            Ok(Response::Events { upto, events, .. }) => {
                let watch = self.watch.clone();
                // Simulate a slow consumer.
                let is_slow = self.random.chance(50_000);
                self.next_us = now_us + if is_slow { self.random.below(3_000_000) } else { 0 };
                self.watch.after = Some(upto);
                ground.counters.changes_told += events.len() as u64;
                let told = Told { after: watch.after.unwrap_or(upto), watch, upto, events };
                ground
                    .note(&[upto.revision, upto.changes], || format!("a follower is told {told}"));
                if let Err(reason) = ground.chronicle.hear(told) {
                    ground.oracle.fail(|| reason);
                }
            }
            Ok(other) => ground.oracle.fail(|| format!("a watch was answered with {other:?}")),
            Err(error) => {
                if error.code() == ErrorCode::Compacted {
                    ground.counters.watches_compacted += 1;
                    self.watch.after = None;
                }
                self.next_us = now_us + self.random.within(&(10_000..=300_000));
            }
        }
    }
}

//! A client that watches a key or a range through any node, and resumes from its last position
//! after any failure.
//!
//! Most watchers open a watch in the client core, which uses a stream or long polls. The other
//! watchers send their own polls.

use std::ops::RangeInclusive;

use client::Error;
use client::core::{Call, Core, Micros, Target, Ticket, WatchId, WatchOutput, WatchSpec};
use protocol::{ChangePosition, ErrorCode, Event, EventKind, KeyRange, Request, Response, Watch};
use raft::NodeId;

use super::names::key_of;
use crate::sim::context::Context;
use crate::sim::node::address_of;
use crate::sim::profile::Plan;
use crate::sim::random::Random;
use crate::sim::watch_checker::{WatchChecker, WatchResponse};

/// A watch deadline that is longer than a node's maximum long-poll wait, in microseconds. With it,
/// a node that forgets a watch stalls the watcher visibly. A shorter deadline would hide the bug
/// with a retry.
const LONG_DEADLINE_US: u64 = 40_000_000;

/// How long a watcher waits after a progress reply before it requests progress again, as a range in
/// microseconds.
const PROGRESS_INTERVAL_US: RangeInclusive<u64> = 1_000..=2_000_000;

#[derive(Debug)]
pub(super) struct Watcher {
    id: WatchId,
    random: Random,
    /// The watch request, including the position up to which all events were received.
    watch: Watch,
    /// Whether the watcher uses the client core's watch API, which it can do once it has a start
    /// position. If false, the watcher sends its own long polls.
    subscribes: bool,
    activity: Activity,
}

#[derive(Debug)]
enum Activity {
    /// The watcher pauses before it sends its next long poll or opens its next watch.
    Idle {
        until_us: u64,
    },
    /// A long poll is in flight. At `abandon_us`, the watcher replaces the poll with a new one.
    Polling {
        ticket: Ticket,
        abandon_us: u64,
    },
    Subscribed(Subscription),
}

/// The timers and buffer accounting of a watch that is open in the client core. A time of
/// `u64::MAX` means never.
#[derive(Debug)]
struct Subscription {
    /// When the watcher closes the watch and opens a new one.
    close_us: u64,
    /// Bytes of event batches that the watcher has received but not yet reported to the client core
    /// as consumed.
    unconsumed_bytes: usize,
    /// When the watcher tells the client core that it has consumed the buffered event batches.
    consume_us: u64,
    /// When the watcher next sends a progress request for its watch.
    progress_us: u64,
    /// If a progress request is outstanding, the lowest revision that its reply may report.
    progress_revision_min: Option<u64>,
}

impl Watcher {
    pub(super) fn new(id: WatchId, plan: &Plan, mut random: Random, now_us: u64) -> Watcher {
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
        let activity = Activity::Idle { until_us: now_us + random.below(1_000_000) };
        let subscribes = random.chance(800_000);
        Watcher { id, random, watch, subscribes, activity }
    }

    /// Handles a restart of the client process: the watcher resumes from its saved position.
    pub(super) fn restart(&mut self) {
        self.activity = Activity::Idle { until_us: 0 };
    }

    pub(super) fn waits_for(&self, ticket: Ticket) -> bool {
        matches!(self.activity, Activity::Polling { ticket: sent, .. } if sent == ticket)
    }

    pub(super) fn id(&self) -> WatchId {
        self.id
    }

    /// The time of the watcher's next timer.
    pub(super) fn wake_us(&self) -> u64 {
        match &self.activity {
            Activity::Idle { until_us } => *until_us,
            Activity::Polling { abandon_us, .. } => *abandon_us,
            Activity::Subscribed(subscription) => subscription.wake_us(),
        }
    }

    /// Whether the watcher has received every event that matches its watch. Always true if the
    /// cluster has not started to retain key history, for example because one node never connected.
    pub(super) fn is_caught_up(&self, watch_checker: &WatchChecker) -> bool {
        !watch_checker.has_begun()
            || self.watch.after.is_some_and(|after| !watch_checker.has_more(&self.watch, after))
    }

    pub(super) fn tick(&mut self, core: &mut Core, plan: &Plan, ctx: &Context) {
        let now_us = ctx.now_us();
        if self.wake_us() > now_us {
            return;
        }
        match &mut self.activity {
            Activity::Idle { .. } => {}
            Activity::Polling { ticket, .. } => core.abandon(Micros(now_us), *ticket),
            Activity::Subscribed(subscription) if subscription.close_us > now_us => {
                return subscription.tick(self.id, core, ctx);
            }
            Activity::Subscribed(_) => core.close_watch(Micros(now_us), self.id),
        }
        self.activity = self.start(core, plan, ctx);
    }

    /// Sends a long poll or opens a watch in the client core, starting after the last event
    /// received.
    fn start(&mut self, core: &mut Core, plan: &Plan, ctx: &Context) -> Activity {
        let now_us = ctx.now_us();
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
        if let Some(after) = self.watch.after.filter(|_| self.subscribes) {
            let mut spec = WatchSpec::new(self.watch.clone(), after, for_us);
            spec.target = target;
            if self.random.chance(500_000) {
                spec.buffer_bytes_max = 300 + self.random.index(10_000);
            }
            core.open_watch(Micros(now_us), self.id, spec);
            // A watch with a long deadline gets an unlimited lifetime, so it is never reopened. If
            // the node forgets the stream, the watcher then stalls visibly.
            let lifetime_us =
                if has_long_deadline { u64::MAX } else { self.random.skewed(&(100..=5_000_000)) };
            return Activity::Subscribed(Subscription {
                close_us: now_us.saturating_add(lifetime_us),
                unconsumed_bytes: 0,
                consume_us: u64::MAX,
                progress_us: now_us + self.random.skewed(&PROGRESS_INTERVAL_US),
                progress_revision_min: None,
            });
        }
        let wait = self.random.chance(900_000);
        let request = Request::Watch(Watch { wait, ..self.watch.clone() });
        let call = Call { request, session: None, target, deadline: Micros(now_us + for_us) };
        let ticket = core.submit(Micros(now_us), call);
        let abandons = self.random.chance(50_000);
        let abandon_us =
            if abandons { now_us + self.random.skewed(&(100..=1_000_000)) } else { u64::MAX };
        Activity::Polling { ticket, abandon_us }
    }

    /// Handles the result of a long poll for watch events.
    pub(super) fn handle_response(&mut self, result: Result<Response, Error>, ctx: &mut Context) {
        match result {
            Ok(Response::Events { upto, events, .. }) => {
                self.activity =
                    Activity::Idle { until_us: ctx.now_us() + self.consumer_delay_us(ctx) };
                self.receive(upto, events, ctx);
            }
            Ok(other) => ctx.oracle.fail(|| format!("a watch was answered with {other:?}")),
            Err(error) => self.handle_error(&error, ctx),
        }
    }

    /// Handles an output of the watch that this watcher has opened in the client core.
    pub(super) fn handle_output(&mut self, output: WatchOutput, ctx: &mut Context) {
        let (now_us, delay_us) = (ctx.now_us(), self.consumer_delay_us(ctx));
        let Activity::Subscribed(subscription) = &mut self.activity else {
            return ctx.oracle.fail(|| format!("a closed watch has the output {output:?}"));
        };
        match output {
            WatchOutput::Events { batch, buffer_bytes } => {
                subscription.unconsumed_bytes += buffer_bytes;
                if subscription.consume_us == u64::MAX {
                    subscription.consume_us = now_us + delay_us;
                }
                let (upto, mut events) = (batch.upto, Vec::new());
                match batch.decode_events(&mut events) {
                    Ok(()) => self.receive(upto, events, ctx),
                    Err(error) => ctx.oracle.fail(|| format!("a batch is malformed: {error}")),
                }
            }
            WatchOutput::Progress { upto } => {
                ctx.counters.watch_progress_replies += 1;
                let revision_min = subscription.progress_revision_min.take();
                if revision_min.is_none_or(|revision_min| upto.revision < revision_min) {
                    ctx.oracle
                        .fail(|| format!("progress to {upto:?} is older than {revision_min:?}"));
                }
                subscription.progress_us = now_us + self.random.skewed(&PROGRESS_INTERVAL_US);
                // Check the progress reply as if it were an empty event batch. The check fails if
                // the reply arrived before an event that it covers.
                self.receive(upto, Vec::new(), ctx);
            }
            WatchOutput::Failed(error) => self.handle_error(&error, ctx),
            other => ctx.oracle.fail(|| format!("a watch has the unknown output {other:?}")),
        }
    }

    /// Returns how long the simulated application takes to consume a batch of events: usually no
    /// time, occasionally up to 3 s. Stalls end with the other faults, so that the deadline for
    /// catching up measures only the cluster.
    fn consumer_delay_us(&mut self, ctx: &Context) -> u64 {
        let stalls = self.random.chance(50_000) && !ctx.faults_stopped;
        if stalls { self.random.below(3_000_000) } else { 0 }
    }

    /// Checks that `events` are exactly the events between the watcher's position and `upto`, and
    /// advances the position to `upto`.
    fn receive(&mut self, upto: ChangePosition, events: Vec<Event>, ctx: &mut Context) {
        let watch = self.watch.clone();
        self.watch.after = Some(upto);
        ctx.counters.watch_events += events.len() as u64;
        let response = WatchResponse { after: watch.after.unwrap_or(upto), watch, upto, events };
        ctx.note(&[upto.revision, upto.changes], || format!("a watcher receives {response}"));
        if let Err(reason) = ctx.watch_checker.check_response(response) {
            ctx.oracle.fail(|| reason);
        }
    }

    fn handle_error(&mut self, error: &Error, ctx: &mut Context) {
        if error.code() == ErrorCode::Compacted {
            ctx.counters.watches_compacted += 1;
            self.watch.after = None;
        }
        let until_us = ctx.now_us() + self.random.within(&(10_000..=300_000));
        self.activity = Activity::Idle { until_us };
    }
}

impl Subscription {
    fn wake_us(&self) -> u64 {
        self.close_us.min(self.consume_us).min(self.progress_us)
    }

    fn tick(&mut self, id: WatchId, core: &mut Core, ctx: &Context) {
        let now_us = ctx.now_us();
        if self.consume_us <= now_us {
            self.consume_us = u64::MAX;
            core.watch_consumed(Micros(now_us), id, std::mem::take(&mut self.unconsumed_bytes));
        }
        if self.progress_us <= now_us {
            self.progress_us = u64::MAX;
            // Request progress only while faults are being injected. Afterwards, events must arrive
            // without the help of progress requests.
            if !ctx.faults_stopped {
                self.progress_revision_min = Some(ctx.watch_checker.linearizable_revision_min());
                core.request_progress(Micros(now_us), id);
            }
        }
    }
}

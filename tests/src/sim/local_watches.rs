//! The workload for the watches and compactions of the etcd API.
//!
//! It runs inside each node's process, as the etcd front end does. It opens and cancels local
//! watches, requests progress and hides history, and checks that:
//!
//! - each watch gets exactly the applied changes;
//! - a progress reply is neither ahead of nor behind the delivered events;
//! - hidden history is visible to no watch that opens later.

use std::collections::BTreeMap;
use std::sync::Arc;

use protocol::{ChangePosition, ErrorCode, Event, EventKind, KeyRange, Watch};
use service::authenticator::Caller;
use service::{Dispatcher, Op, OpResult, Output, OutputQueue, Service, WatchPolicy};

use super::context::Context;
use super::random::Random;
use super::watch_checker::WatchResponse;

/// The longest pause between two operations of one process, in microseconds.
const PAUSE_US_MAX: u64 = 100_000;
/// The maximum number of open watches of one process.
const WATCHES_MAX: usize = 3;

/// Sends random operations, one at a time, to the service of one process.
pub struct LocalWatchClient {
    dispatcher: Dispatcher<OutputQueue>,
    random: Random,
    last_id: u64,
    /// The unanswered operation, if any. Its ID is `last_id`.
    pending: Option<Op>,
    next_us: u64,
    /// The highest revision below which this client has hidden the history from etcd-style watches,
    /// as etcd's `Compact` call does.
    hidden_below: u64,
    watches: BTreeMap<u64, OpenWatch>,
}

struct OpenWatch {
    kind: EventKind,
    position: ChangePosition,
    /// The revision of the last delivered event.
    last_event: u64,
    /// Whether the watch starts in history that is hidden from etcd clients, and must therefore
    /// fail.
    is_hidden: bool,
}

impl LocalWatchClient {
    /// Opens a connection to `service`.
    pub fn new(service: &Arc<Service>, random: Random) -> LocalWatchClient {
        LocalWatchClient {
            dispatcher: service.open(Caller::Administrator, OutputQueue::default()),
            random,
            last_id: 0,
            pending: None,
            next_us: 0,
            hidden_below: 0,
            watches: BTreeMap::new(),
        }
    }

    /// Submits the next operation if it is due, and checks all output.
    pub fn run(&mut self, ctx: &mut Context) -> Result<(), String> {
        if !ctx.faults_stopped && self.pending.is_none() && ctx.now_us() >= self.next_us {
            self.next_us = ctx.now_us() + self.random.below(PAUSE_US_MAX);
            let op = self.next_op();
            self.last_id += 1;
            self.pending = self.dispatcher.submit(self.last_id, op.clone()).ok().map(|()| op);
        }
        while let Some(output) = self.dispatcher.poll() {
            self.check(output, ctx)?;
        }
        Ok(())
    }

    fn next_op(&mut self) -> Op {
        let newest = self.dispatcher.service().view().revision;
        let revision = (newest + 10).saturating_sub(self.random.below(300));
        match (self.random.below(20), self.watches.keys().next()) {
            (0, _) => Op::HideHistory { revision },
            (1..3, Some(&stream)) => Op::CancelWatch { stream },
            (3..10, _) if self.watches.len() < WATCHES_MAX => {
                let after = self.random.pick(&[0, revision]).checked_sub(1).map(Into::into);
                let kinds = [EventKind::Any, EventKind::Set, EventKind::Deleted];
                let (range, kind) = (KeyRange::all(), *self.random.pick(&kinds));
                Op::Watch(Watch { after, kind, ..Watch::new(range) }, WatchPolicy::Local)
            }
            _ => Op::Progress(WatchPolicy::Local),
        }
    }

    fn check(&mut self, output: Output, ctx: &mut Context) -> Result<(), String> {
        #[expect(clippy::wildcard_enum_match_arm, reason = "the workload causes no other output")]
        match output {
            Output::Value { id, value: OpResult::WatchOpened(opened), .. } => {
                let Some(Op::Watch(Watch { after, kind, .. }, _)) = self.pending.take() else {
                    return Err(format!("{opened:?} was not requested"));
                };
                let position = after.unwrap_or(opened.revision.into());
                let is_hidden = after
                    .is_some_and(|it| it.revision + 1 < self.hidden_below.max(opened.hidden_below));
                self.watches.insert(id, OpenWatch { kind, position, last_event: 0, is_hidden });
            }
            Output::Events { id, page } => {
                ctx.counters.local_watch_events += page.events().len() as u64;
                let watch = self.watches.get_mut(&id).ok_or("a closed watch has events")?;
                watch.advance(page.upto(), page.events(), ctx)?;
            }
            Output::Progress { revision, .. } => {
                self.pending = None;
                self.watches.values_mut().try_for_each(|watch| watch.progress(revision, ctx))?;
            }
            Output::WatchCanceled { stream, .. } => {
                self.pending = None;
                self.watches.remove(&stream);
            }
            Output::WatchFailed { id, .. } => drop(self.watches.remove(&id)),
            Output::Reply { result, .. } => {
                if let Some(Op::HideHistory { revision }) = self.pending.take() {
                    self.check_hidden(revision, result.map(drop).map_err(|error| error.code))?;
                }
            }
            Output::Closed(_) => return Err("the connection has closed".to_owned()),
            _ => {}
        }
        Ok(())
    }

    /// Checks the reply to a request to hide the history below `revision` from etcd clients.
    fn check_hidden(&mut self, revision: u64, result: Result<(), ErrorCode>) -> Result<(), String> {
        let in_state = self.dispatcher.service().state().read().hidden_below();
        let is_valid = match result {
            Ok(()) => in_state >= Some(revision) && revision >= self.hidden_below,
            Err(ErrorCode::Compacted) => in_state >= Some(revision),
            Err(_) => return Ok(()),
        };
        self.hidden_below = self.hidden_below.max(revision);
        if is_valid {
            return Ok(());
        }
        Err(format!("hiding below {revision} returned {result:?}, but the state has {in_state:?}"))
    }
}

impl OpenWatch {
    fn progress(&mut self, revision: u64, ctx: &mut Context) -> Result<(), String> {
        if revision < self.last_event {
            return Err(format!("progress {revision} follows an event at {}", self.last_event));
        }
        // A watch that starts in the future keeps its position.
        if self.position > revision.into() {
            Ok(())
        } else {
            self.advance(revision.into(), &[], ctx)
        }
    }

    fn advance(
        &mut self,
        upto: ChangePosition,
        events: &[Event],
        ctx: &mut Context,
    ) -> Result<(), String> {
        if self.is_hidden {
            return Err(format!("a watch runs from {:?}, which is hidden", self.position));
        }
        let after = std::mem::replace(&mut self.position, upto);
        self.last_event = events.last().map_or(self.last_event, |event| event.revision);
        let watch = Watch { kind: self.kind, ..Watch::new(KeyRange::all()) };
        let events = events.to_vec();
        ctx.watch_checker.check_response(WatchResponse { watch, after, upto, events })
    }
}

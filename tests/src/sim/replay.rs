//! The workload for the feed: the history on disk.
//!
//! It runs inside each node's process, and replays everything that the node retains, again and
//! again. It checks that:
//!
//! - a replay gets each applied change once, in order and with its value, from the runs and on into
//!   the window;
//! - only a position that the cluster has compacted is reported as compacted;
//! - a node can read its runs and their values, unless corruption was injected;
//! - once the faults have stopped, every member completes a replay.

use std::sync::Arc;

use bytes::Bytes;
use protocol::{ChangePosition, Error, ErrorCode, Event, KeyRange, Watch};
use service::authenticator::Caller;
use service::{Dispatcher, Op, Output, OutputQueue, Service, WatchPolicy};
use state::RESERVED_KEYS;

use super::context::Context;
use super::watch_checker::WatchResponse;

/// The pause between two replays of one process, in microseconds.
const PAUSE_US: u64 = 1_500_000;

/// The difference between the IDs of a watch and of its progress requests.
const PROGRESS_IDS: u64 = 1 << 32;

/// Replays the history of one process.
pub struct Replayer {
    dispatcher: Dispatcher<OutputQueue>,
    last_id: u64,
    next_us: u64,
    replay: Option<Replay>,
    is_finished: bool,
}

struct Replay {
    position: ChangePosition,
    /// The node's revision at the start, which ends the replay.
    last_revision: u64,
    /// Whether the faults had stopped at the start.
    is_final: bool,
}

impl Replayer {
    /// Opens a connection to `service`.
    pub fn new(service: &Arc<Service>) -> Replayer {
        let dispatcher = service.open(Caller::Administrator, OutputQueue::default());
        Replayer { dispatcher, last_id: 0, next_us: 0, replay: None, is_finished: false }
    }

    /// Whether a replay has succeeded that began after the faults had stopped.
    pub fn is_finished(&self) -> bool {
        self.is_finished
    }

    /// Starts the next replay if it is due, and checks all output.
    pub fn run(&mut self, ctx: &mut Context) -> Result<(), String> {
        if !self.is_finished && ctx.now_us() >= self.next_us {
            self.next_us = ctx.now_us() + PAUSE_US;
            if self.replay.is_none() {
                self.start(ctx);
            } else {
                // No page reports the last revisions if they have no event in the range.
                let progress = Op::Progress(WatchPolicy::Native);
                self.dispatcher.submit(self.last_id + PROGRESS_IDS, progress).ok();
            }
        }
        while let Some(output) = self.dispatcher.poll() {
            #[expect(clippy::wildcard_enum_match_arm, reason = "other outputs end no replay")]
            match output {
                Output::Events { id, page } if id == self.last_id => {
                    self.advance(ctx, page.upto(), page.events().to_vec())?;
                }
                Output::Progress { id, revision } if id == self.last_id + PROGRESS_IDS => {
                    self.advance(ctx, revision.into(), Vec::new())?;
                }
                Output::WatchFailed { id, error } if id == self.last_id => self.failed(&error)?,
                Output::Closed(_) => return Err("the connection has closed".to_owned()),
                _ => {}
            }
        }
        Ok(())
    }

    /// Checks that `events` are all changes from the replay's position to `upto`.
    fn advance(
        &mut self,
        ctx: &mut Context,
        upto: ChangePosition,
        events: Vec<Event>,
    ) -> Result<(), String> {
        let is_news = |replay: &&mut Replay| !events.is_empty() || upto >= replay.position;
        let Some(replay) = self.replay.as_mut().filter(is_news) else { return Ok(()) };
        let after = std::mem::replace(&mut replay.position, upto);
        if upto.revision >= replay.last_revision {
            self.is_finished = replay.is_final;
            self.stop();
        }
        ctx.counters.replayed_events += events.len() as u64;
        let watch = watch_after(after);
        ctx.watch_checker.check_response(WatchResponse { watch, after, upto, events })
    }

    fn start(&mut self, ctx: &Context) {
        let position = (self.first_revision().max(2) - 1).into();
        let last_revision = self.dispatcher.service().view().revision;
        self.last_id += 1;
        let watch = Op::Watch(watch_after(position), WatchPolicy::Native);
        let replay = Replay { position, last_revision, is_final: ctx.faults_stopped };
        self.replay = self.dispatcher.submit(self.last_id, watch).ok().map(|()| replay);
    }

    fn stop(&mut self) {
        let stream = self.last_id;
        (self.replay, self.last_id) = (None, stream + 1);
        self.dispatcher.submit(self.last_id, Op::CancelWatch { stream }).ok();
    }

    fn failed(&mut self, error: &Error) -> Result<(), String> {
        let Some(Replay { position, .. }) = self.replay.take() else { return Ok(()) };
        if error.code == ErrorCode::Compacted && position.revision + 1 >= self.first_revision() {
            return Err(format!("{position:?} is retained, but a replay failed with: {error}"));
        }
        Ok(())
    }

    /// Returns the first revision of the feed or the window.
    fn first_revision(&self) -> u64 {
        let state = self.dispatcher.service().state().read();
        state.feed().first_revision().min(state.feed().window_from())
    }
}

/// Returns a watch that gets its first page at once, even if there are no changes.
fn watch_after(after: ChangePosition) -> Watch {
    let range = KeyRange { start: Bytes::new(), end: Some(Bytes::from_static(RESERVED_KEYS)) };
    Watch { after: Some(after), wait: false, ..Watch::new(range) }
}

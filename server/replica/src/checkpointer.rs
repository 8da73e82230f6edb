//! Decides when to checkpoint the state, and writes checkpoints while entries are being applied.
//!
//! A checkpoint starts when enough log has accumulated. It is streamed in small steps from a view:
//! a frozen image of the state at one applied index. The file is opened only once that index is
//! durable in the local log, so a checkpoint is never ahead of the log.
//!
//! A checkpoint that is not urgent is rate-limited; see [`RateLimiter`]. Members take such
//! checkpoints in turn; see [`Rotation`].

use engine::disk::Disk;
use engine::{CheckpointOrigin, Engine, Position, SpaceLevel, ValueSlots};
use raft::{LogId, Membership, Micros, NodeId, SnapshotMeta};
use state::{DeferredDrop, State, ViewProgress};

use self::limiter::RateLimiter;
use self::rotation::Rotation;
use crate::checkpoint_body::encode_head;
use crate::context::Context;
use crate::input::Outbox;
use crate::report::Counters;

mod limiter;
mod rotation;

/// Backoff after a failed checkpoint. The usual cause is a full disk, so an immediate retry would
/// fail too.
const RETRY_US: u64 = 1_000_000;

/// Checkpoint bytes streamed per event-loop turn: a few tenths of a millisecond of work.
const TURN_BYTES_MAX: usize = 128 << 10;

/// Limits how many tree nodes of an obsolete state copy are freed per event-loop turn. This takes a
/// few tenths of a millisecond.
const TURN_NODES_MAX: usize = 64;

/// A checkpoint frees all compacted changes when it starts, so it waits until at most this many are
/// left: a few milliseconds of work.
const UNTRIMMED_CHANGES_MAX: u64 = 16_384;

/// At shutdown, the checkpoint interval is divided by this number to decide whether a final
/// checkpoint is due. A still shorter interval would retain so little log that a slightly lagging
/// peer would need a snapshot.
const LAST_INTERVAL_DIVISOR: u64 = 16;

#[derive(Debug, Default)]
enum Phase {
    #[default]
    Idle,
    /// The state to checkpoint is frozen, but the log is not durable up to its index yet. The
    /// fields are the state's log position, the log files that store its values, and an upper bound
    /// on its size in bytes.
    Viewing(SnapshotMeta, ValueSlots, u64),
    /// The frozen view of the state is being streamed into the checkpoint file.
    Streaming,
    /// The checkpoint file is complete; the engine verifies and renames it.
    Finishing,
}

/// The result of verifying the state while streaming it into a checkpoint.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[must_use]
pub(crate) enum Streamed {
    /// No corruption was found so far.
    Valid,
    /// The in-memory state does not match its own hash, so it is corrupt. The checkpoint file must
    /// not be finished.
    Corrupt,
}

/// The parts of the replica's status that decide whether a checkpoint may start.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Conditions {
    /// The last applied entry.
    pub(crate) applied: LogId,
    /// Whether the node is replaying its log after startup. During the replay, a checkpoint starts
    /// only if disk space is low.
    pub(crate) is_replaying: bool,
    /// Whether checkpoints are forbidden, because the state has failed verification or a snapshot
    /// is about to replace it.
    pub(crate) is_blocked: bool,
}

/// Takes checkpoints of the local state.
#[derive(Debug)]
pub(crate) struct Checkpointer {
    interval_bytes: u64,
    rotation: Rotation,
    phase: Phase,
    is_requested: bool,
    /// Whether a checkpoint is needed to free disk space.
    needs_space: bool,
    /// Whether the next checkpoint is the last one before shutdown.
    is_last_requested: bool,
    /// The rate limiter of the running checkpoint; `None` if the checkpoint is urgent.
    limiter: Option<RateLimiter>,
    /// No checkpoint starts before this monotonic time.
    retry_at: Micros,
    buffer: Vec<u8>,
    /// Obsolete in-memory trees, left by finished checkpoints, replaced states and large deletes.
    /// They are freed in steps, so that a large drop does not stall the event loop.
    deferred: Vec<DeferredDrop>,
}

impl Checkpointer {
    /// Creates a checkpointer that takes a checkpoint after every `interval_bytes` of log. If twice
    /// the size of the last checkpoint is larger, that is the interval.
    pub(crate) fn new(interval_bytes: u64) -> Checkpointer {
        let (phase, retry_at) = (Phase::Idle, Micros(0));
        let (buffer, deferred) = (Vec::new(), Vec::new());
        Checkpointer {
            interval_bytes,
            rotation: Rotation::default(),
            phase,
            is_requested: false,
            needs_space: false,
            is_last_requested: false,
            limiter: None,
            retry_at,
            buffer,
            deferred,
        }
    }

    /// Requests a checkpoint soon, regardless of the interval.
    pub(crate) fn request(&mut self) {
        self.is_requested = true;
    }

    /// Sets whether a checkpoint is needed to free disk space.
    pub(crate) fn set_needs_space(&mut self, needs_space: bool) {
        self.needs_space = needs_space;
    }

    /// Requests a final checkpoint before shutdown. Lowers the log size at which the next
    /// checkpoint is due, and lifts the rate limit.
    pub(crate) fn request_last(&mut self) {
        self.is_last_requested = true;
    }

    /// Sets this node's rank among the members, after the membership has changed.
    pub(crate) fn set_members(&mut self, node: NodeId, membership: &Membership) {
        self.rotation.set_members(node, membership);
    }

    /// Withdraws the request for a final checkpoint. Called when the shutdown proceeds and no
    /// longer waits for that checkpoint.
    pub(crate) fn cancel_last(&mut self) {
        self.is_last_requested = false;
    }

    /// Whether the checkpointer has work to do now: checkpoint bytes to write, or obsolete
    /// in-memory trees to free.
    pub(crate) fn is_busy<D: Disk>(&self, engine: &Engine<D>, now: Micros) -> bool {
        self.streamable_bytes(engine, now) > 0 || !self.deferred.is_empty()
    }

    /// Whether the next checkpoint should start as soon as the state allows it.
    pub(crate) fn is_pressing<D: Disk>(&self, engine: &Engine<D>) -> bool {
        self.is_urgent() || self.is_overdue(engine)
    }

    fn is_overdue<D: Disk>(&self, engine: &Engine<D>) -> bool {
        self.needs_space || engine.log_bytes_since_checkpoint() / 2 >= self.period_bytes(engine)
    }

    fn is_urgent(&self) -> bool {
        self.is_requested || self.needs_space || self.is_last_requested
    }

    /// The number of checkpoint bytes that may be streamed in this event-loop turn.
    fn streamable_bytes<D: Disk>(&self, engine: &Engine<D>, now: Micros) -> usize {
        let is_ahead =
            |limiter: RateLimiter| limiter.is_ahead(now, engine.log_bytes_since_checkpoint());
        let is_throttled = || !self.is_urgent() && self.limiter.is_some_and(is_ahead);
        if !matches!(self.phase, Phase::Streaming) || is_throttled() {
            return 0;
        }
        engine.checkpoint_room(CheckpointOrigin::Local).min(TURN_BYTES_MAX)
    }

    /// Returns how many bytes of log since the last checkpoint make the next checkpoint due. The
    /// threshold grows with the checkpoint size, so that a checkpoint costs less than the log
    /// replay that it saves.
    fn due_bytes<D: Disk>(&self, engine: &Engine<D>) -> u64 {
        if self.is_last_requested {
            (self.interval_bytes / LAST_INTERVAL_DIVISOR).max(last_body_bytes(engine))
        } else {
            self.rotation.due_bytes(self.period_bytes(engine))
        }
    }

    /// Returns the bytes of log between two regular checkpoints of this node.
    fn period_bytes<D: Disk>(&self, engine: &Engine<D>) -> u64 {
        self.interval_bytes.max(last_body_bytes(engine).saturating_mul(2))
    }

    /// Whether a checkpoint is due by log size, on request, or to free space.
    fn is_due<D: Disk>(&self, engine: &Engine<D>, now: Micros) -> bool {
        if now < self.retry_at {
            return false;
        }
        let is_long = engine.log_bytes_since_checkpoint() >= self.due_bytes(engine);
        (self.is_requested || self.needs_space || is_long) && matches!(self.phase, Phase::Idle)
    }

    /// Starts a checkpoint by opening a frozen view of the state. `meta` is the state's log
    /// position and membership.
    fn begin<D: Disk>(
        &mut self,
        engine: &mut Engine<D>,
        state: &mut State,
        meta: SnapshotMeta,
        now: Micros,
    ) {
        assert!(matches!(self.phase, Phase::Idle));
        assert_eq!(state.applied_index(), meta.last.index.0);
        // Free all remaining compacted history before the checkpoint. Little is left, unless the
        // checkpoint is overdue.
        state.trim(u64::MAX);
        let bytes = state.view_bytes_estimate();
        let began = (now, engine.log_bytes_since_checkpoint());
        let share_bytes = self.rotation.share_bytes(self.period_bytes(engine));
        self.limiter = (!self.is_urgent()).then(|| RateLimiter::new(bytes, began, share_bytes));
        self.rotation.began(self.is_urgent());
        self.is_requested = false;
        self.needs_space = false;
        self.is_last_requested = false;
        state.view_begin();
        let slots = engine.value_slots(state.view_slots().to_vec());
        self.phase = Phase::Viewing(meta, slots, bytes);
    }

    /// Aborts the running checkpoint, because the state is about to be replaced or has failed
    /// verification.
    pub(crate) fn cancel<D: Disk>(&mut self, engine: &mut Engine<D>, state: &mut State) {
        match std::mem::take(&mut self.phase) {
            Phase::Idle => {}
            Phase::Viewing(..) => self.end_view(state),
            Phase::Streaming => {
                engine.checkpoint_abort(CheckpointOrigin::Local);
                self.end_view(state);
            }
            Phase::Finishing => engine.checkpoint_abort(CheckpointOrigin::Local),
        }
    }

    fn end_view(&mut self, state: &mut State) {
        self.deferred.extend(state.view_end());
    }

    /// Schedules a replaced state to be freed in steps.
    pub(crate) fn defer_drop_state(&mut self, state: State) {
        self.deferred.extend(state.into_deferred_drops());
    }

    /// Schedules the tree nodes left by a large delete to be freed in steps.
    pub(crate) fn defer_drop(&mut self, deferred: Option<DeferredDrop>) {
        self.deferred.extend(deferred);
    }

    /// Frees a few of the tree nodes that are scheduled to be dropped.
    fn sweep(&mut self) {
        if let Some(deferred) = self.deferred.last_mut()
            && deferred.work(TURN_NODES_MAX)
        {
            self.deferred.pop();
        }
    }

    /// Whether [`Checkpointer::work`] has anything to do now. If not, the caller need not lock the
    /// state.
    fn is_active<D: Disk>(&self, engine: &Engine<D>, now: Micros) -> bool {
        matches!(self.phase, Phase::Viewing(..)) || self.streamable_bytes(engine, now) > 0
    }

    /// Advances the running checkpoint by one step: opens its file if necessary, then writes a
    /// limited number of bytes.
    fn work<D: Disk>(
        &mut self,
        engine: &mut Engine<D>,
        state: &mut State,
        now: Micros,
    ) -> Streamed {
        self.open_file(engine, state, now);
        self.stream(engine, state, now)
    }

    /// Opens the checkpoint file once the log is durable up to the checkpoint's index.
    fn open_file<D: Disk>(&mut self, engine: &mut Engine<D>, state: &mut State, now: Micros) {
        let Phase::Viewing(meta, slots, bytes) = &self.phase else { return };
        if engine.durable().0.index < meta.last.index.0 {
            return;
        }
        let at = Position { index: meta.last.index.0, term: meta.last.term.0 };
        let (announced, slots) = (*bytes, slots.clone());
        if let Err(error) = engine.checkpoint_begin(at, CheckpointOrigin::Local, announced, slots) {
            tracing::warn!(%error, "checkpoint postponed");
            self.failed(state, now);
            return;
        }
        tracing::info!(index = at.index, bytes = announced, "checkpoint started");
        let mut head = Vec::new();
        encode_head(meta, &mut head);
        engine.checkpoint_push(CheckpointOrigin::Local, &head);
        self.phase = Phase::Streaming;
    }

    /// Streams as many bytes as the engine and the rate limiter allow.
    fn stream<D: Disk>(
        &mut self,
        engine: &mut Engine<D>,
        state: &mut State,
        now: Micros,
    ) -> Streamed {
        let room = self.streamable_bytes(engine, now);
        if room == 0 {
            return Streamed::Valid;
        }
        self.buffer.clear();
        let progress = state.view_next(room, &mut self.buffer);
        engine.checkpoint_push(CheckpointOrigin::Local, &self.buffer);
        self.deferred.extend(state.view_release_streamed());
        if let Some(limiter) = &mut self.limiter {
            limiter.streamed(self.buffer.len());
        }
        if progress == ViewProgress::Done {
            if !state.view_is_valid() {
                return Streamed::Corrupt;
            }
            engine.checkpoint_finish(CheckpointOrigin::Local);
            self.end_view(state);
            self.buffer = Vec::new();
            self.phase = Phase::Finishing;
        }
        Streamed::Valid
    }

    /// Records that the checkpoint is durable.
    pub(crate) fn done(&mut self) {
        self.phase = Phase::Idle;
    }

    /// Records that the checkpoint failed, and starts the backoff.
    pub(crate) fn failed(&mut self, state: &mut State, now: Micros) {
        self.retry_at = Micros(now.0 + RETRY_US);
        if matches!(self.phase, Phase::Viewing(..) | Phase::Streaming) {
            self.end_view(state);
        }
        self.phase = Phase::Idle;
    }

    /// Starts a checkpoint if one is due, and advances the running checkpoint by one step. Called
    /// once per event-loop turn.
    pub(crate) fn step(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        conditions: Conditions,
        counters: &mut Counters,
    ) -> Streamed {
        if self.should_start(cx, conditions) {
            let last = conditions.applied;
            let membership = cx.raft.membership_at(last.index).cloned();
            let membership = membership.expect("the log has the membership of the applied index");
            self.begin(cx.engine, &mut cx.state.write(), SnapshotMeta { last, membership }, cx.now);
            counters.checkpoint_begins(cx.now);
        }
        self.sweep();
        if self.is_active(cx.engine, cx.now) {
            self.work(cx.engine, &mut cx.state.write(), cx.now)
        } else {
            Streamed::Valid
        }
    }

    /// Whether a shutdown should wait, because a checkpoint is running or the final checkpoint is
    /// about to start.
    pub(crate) fn delays_shutdown(
        &self,
        cx: &Context<'_, impl Disk, impl Outbox>,
        conditions: Conditions,
    ) -> bool {
        let is_next = self.is_last_requested && self.is_wanted(cx, conditions);
        (is_next || !matches!(self.phase, Phase::Idle)) && !cx.engine.is_stuck()
    }

    /// Whether a checkpoint is due and nothing prevents it.
    fn should_start(
        &self,
        cx: &Context<'_, impl Disk, impl Outbox>,
        conditions: Conditions,
    ) -> bool {
        if !self.is_wanted(cx, conditions) {
            return false;
        }
        let state = cx.state.read();
        !state.is_within_entry()
            && state.unpurged() == 0
            && (state.untrimmed() <= UNTRIMMED_CHANGES_MAX || self.is_overdue(cx.engine))
    }

    /// Whether a checkpoint is due, and at most the state's incremental work delays it.
    fn is_wanted(&self, cx: &Context<'_, impl Disk, impl Outbox>, conditions: Conditions) -> bool {
        !conditions.is_blocked
            && (!conditions.is_replaying || cx.engine.space_level() != SpaceLevel::Plenty)
            && self.is_due(cx.engine, cx.now)
            && conditions.applied.index.0 > newest_checkpoint(cx.engine)
    }
}

/// The size of the state in the newest checkpoint; 0 without one.
fn last_body_bytes(engine: &Engine<impl Disk>) -> u64 {
    engine.checkpoints().first().map_or(0, |info| info.body_bytes)
}

/// The index of the newest checkpoint; 0 without one.
pub(crate) fn newest_checkpoint(engine: &Engine<impl Disk>) -> u64 {
    engine.checkpoints().first().map_or(0, |info| info.at.index)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Fixture;

    /// Returns a leader with one applied entry, and conditions that allow a checkpoint.
    fn with_applied_entry() -> (Fixture, Conditions) {
        let node = Fixture::leader();
        let applied = node.last_entry();
        node.state.write().set_applied_index(applied.index.0);
        (node, Conditions { applied, is_replaying: false, is_blocked: false })
    }

    #[test]
    fn requested_checkpoint_starts_unless_something_prevents_it() {
        let ((mut node, ready), mut checkpointer) =
            (with_applied_entry(), Checkpointer::new(1 << 30));
        assert!(!checkpointer.should_start(&node.cx(), ready));
        checkpointer.request();
        assert!(checkpointer.should_start(&node.cx(), ready));
        for prevented in [
            Conditions { is_blocked: true, ..ready },
            Conditions { is_replaying: true, ..ready },
            Conditions { applied: LogId::default(), ..ready },
        ] {
            assert!(!checkpointer.should_start(&node.cx(), prevented), "{prevented:?}");
        }
    }

    #[test]
    fn file_is_not_opened_before_the_index_is_durable() {
        let ((mut node, ready), mut checkpointer) =
            (with_applied_entry(), Checkpointer::new(1 << 30));
        checkpointer.request();
        assert_eq!(
            checkpointer.step(&mut node.cx(), ready, &mut Counters::default()),
            Streamed::Valid
        );
        assert!(matches!(checkpointer.phase, Phase::Viewing(..)));
        assert!(checkpointer.delays_shutdown(&node.cx(), ready));
    }

    #[test]
    fn failed_checkpoint_is_retried_after_a_backoff() {
        let ((mut node, ready), mut checkpointer) =
            (with_applied_entry(), Checkpointer::new(1 << 30));
        checkpointer.failed(&mut node.state.write(), node.now);
        checkpointer.request();
        assert!(!checkpointer.should_start(&node.cx(), ready));
        node.now.0 += RETRY_US;
        assert!(checkpointer.should_start(&node.cx(), ready));
    }
}

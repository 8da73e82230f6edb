//! Decides when to checkpoint the state, and writes checkpoints while entries are being applied.
//!
//! A checkpoint starts when enough log has accumulated. The worker encodes it from a view, without
//! the state lock: a frozen image of the state at one applied index. The file is opened only once
//! that index is durable in the local log, so a checkpoint is never ahead of the log.
//!
//! A checkpoint that is not urgent is rate-limited, also if a snapshot waits for it; see
//! [`RateLimiter`]. Members take their regular checkpoints in turn; see [`Rotation`].
//!
//! The engine reserves space only for the current state. If checkpoints fail for lack of space,
//! each attempt gives up more than the one before:
//!
//! | Failures | Before the next attempt |
//! |---|---|
//! | 1 | The engine returns its free log files |
//! | 2 | The checkpoint omits the changes that no run holds, as any large one on a low disk does |
//! | 3 | The older checkpoint is deleted, with the log that only it needs |
//!
//! A node that restarts from a checkpoint without those changes fetches its window from a peer. The
//! only member of a cluster has none, so its checkpoints include them once a shutdown is requested.

use engine::disk::Disk;
use engine::{CheckpointInfo, CheckpointOrigin, Engine, Position, SpaceLevel, ValueSlots};
use raft::{LogId, Membership, Micros, NodeId, SnapshotMeta};
use state::{DeferredDrop, State};

pub(crate) use self::encoder::{Encoder, Encoding, ViewStatus};
use self::limiter::RateLimiter;
use self::rotation::Rotation;
use crate::checkpoint_body::encode_head;
use crate::context::Context;
use crate::input::Outbox;
use crate::report::Counters;
use crate::timing::SPACE_RETRY_US;

mod encoder;
mod limiter;
mod rotation;

/// The interval is at least this multiple of the last checkpoint's size. A higher factor makes
/// checkpoints cheaper per write, and the replay after a crash longer.
const INTERVAL_FACTOR_MIN: u64 = 2;

/// Large values fill the log with few writes, so their interval grows up to this multiple.
const INTERVAL_FACTOR_MAX: u64 = 10;

/// Large values extend the interval to at most this fraction (1/N) of the disk, which must hold the
/// log of two intervals.
const DISK_DIVISOR: u64 = 8;

/// A checkpoint is encoded before the log has grown by this fraction (1/N) of the interval. That
/// log adds to the replay after a crash.
const OVERLAP_DIVISOR: u64 = 8;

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
    /// fields are the state's log position, the log files that store its values, an upper bound on
    /// its size in bytes, and its encoder.
    Viewing(Position, ValueSlots, u64, Encoder),
    /// The frozen view of the state is being streamed into the checkpoint file.
    Streaming(Encoder),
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
#[expect(clippy::struct_excessive_bools, reason = "the conditions are independent")]
pub(crate) struct Checkpointer {
    interval_bytes: u64,
    /// The most space that the data directory can take.
    disk_bytes: u64,
    /// The size of the current keys and values at the last step.
    current_bytes: u64,
    rotation: Rotation,
    phase: Phase,
    is_requested: bool,
    /// Whether a snapshot waits for the next checkpoint.
    is_awaited: bool,
    /// Whether a checkpoint is needed to free disk space.
    needs_space: bool,
    /// Whether the next checkpoint is the last one before shutdown.
    is_last_requested: bool,
    /// Whether a shutdown was requested. The node serves its clients for a while after the final
    /// checkpoint, so a lack of space can still start another one.
    is_stopping: bool,
    /// The rate limiter of the running checkpoint; `None` if the checkpoint is urgent.
    limiter: Option<RateLimiter>,
    /// No checkpoint starts before this monotonic time.
    retry_at: Micros,
    /// How many checkpoints have found the disk full since the last one succeeded.
    space_failures: u32,
    /// Whether the running checkpoint omits the changes that no run holds.
    omits_history: bool,
    /// Whether the newest checkpoint has omitted the changes that no run holds.
    lacks_history: bool,
    /// The index of each recent checkpoint that has much history, and the percentage of its size
    /// that the history takes.
    history_shares: Vec<(u64, u64)>,
    /// Obsolete in-memory trees, left by replaced states and large deletes.
    /// They are freed in steps, so that a large drop does not stall the event loop.
    deferred: Vec<DeferredDrop>,
}

impl Checkpointer {
    /// Creates a checkpointer that takes a checkpoint after every `interval_bytes` of log, or less
    /// often for a large state.
    pub(crate) fn new(interval_bytes: u64) -> Checkpointer {
        let (phase, retry_at) = (Phase::Idle, Micros(0));
        Checkpointer {
            interval_bytes,
            disk_bytes: u64::MAX,
            current_bytes: 0,
            rotation: Rotation::default(),
            phase,
            is_requested: false,
            is_awaited: false,
            needs_space: false,
            is_last_requested: false,
            is_stopping: false,
            limiter: None,
            retry_at,
            space_failures: 0,
            omits_history: false,
            lacks_history: false,
            history_shares: Vec::new(),
            deferred: Vec::new(),
        }
    }

    /// Limits the interval for a data directory that can take at most `disk_bytes`.
    pub(crate) fn with_disk_bytes(self, disk_bytes: u64) -> Checkpointer {
        Checkpointer { disk_bytes, ..self }
    }

    /// Requests an urgent checkpoint, regardless of the interval.
    pub(crate) fn request(&mut self) {
        self.is_requested = true;
    }

    /// Requests a rate-limited checkpoint, regardless of the interval, unless one is running.
    pub(crate) fn request_paced(&mut self) {
        self.is_awaited |= self.is_idle();
    }

    /// Lifts the rate limit of the running checkpoint, or requests a checkpoint if none is running.
    pub(crate) fn expedite(&mut self) {
        self.is_requested |= self.is_idle();
        self.limiter = None;
    }

    /// Returns the status of the running checkpoint's view, while writes copy what it shares.
    pub(crate) fn view_status(&self) -> Option<ViewStatus> {
        match &self.phase {
            Phase::Viewing(.., encoder) | Phase::Streaming(encoder) => encoder.view_status(),
            Phase::Idle | Phase::Finishing => None,
        }
    }

    /// Whether no checkpoint is being written.
    pub(crate) fn is_idle(&self) -> bool {
        matches!(self.phase, Phase::Idle)
    }

    /// Sets whether a checkpoint is needed to free disk space.
    pub(crate) fn set_needs_space(&mut self, needs_space: bool) {
        self.needs_space = needs_space;
    }

    /// Requests a final checkpoint before shutdown. Lowers the log size at which the next
    /// checkpoint is due, and lifts the rate limit.
    pub(crate) fn request_last(&mut self) {
        self.is_last_requested = true;
        self.is_stopping = true;
    }

    /// Whether the final checkpoint is needed whatever the log's size, because a restart would
    /// otherwise lose the window. Like any checkpoint, it needs a new entry.
    pub(crate) fn must_save_window(&self) -> bool {
        self.is_last_requested
            && self.is_stopping_alone()
            && (self.lacks_history || self.omits_history)
    }

    /// Whether checkpoints include the history even on a low disk, because no peer has it.
    fn is_stopping_alone(&self) -> bool {
        self.is_stopping && self.rotation.is_alone()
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
        let may_encode = self.may_encode(engine, now);
        matches!(&self.phase, Phase::Streaming(encoder) if encoder.is_busy(engine, may_encode))
            || !self.deferred.is_empty()
    }

    /// Whether the next checkpoint should start as soon as the state allows it.
    pub(crate) fn is_pressing<D: Disk>(&self, engine: &Engine<D>) -> bool {
        self.is_urgent() || self.is_awaited || self.is_overdue(engine)
    }

    fn is_overdue<D: Disk>(&self, engine: &Engine<D>) -> bool {
        self.needs_space || engine.log_bytes_since_checkpoint() / 2 >= self.period_bytes(engine)
    }

    fn is_urgent(&self) -> bool {
        self.is_requested || self.needs_space || self.is_last_requested
    }

    /// Returns a function that decides whether the rate limit allows another piece now, given the
    /// bytes covered so far.
    fn may_encode<D: Disk>(
        &self,
        engine: &Engine<D>,
        now: Micros,
    ) -> impl Fn(u64) -> bool + use<D> {
        let limiter = self.limiter.filter(|_| !self.is_urgent());
        let log_bytes = engine.log_bytes_since_checkpoint();
        move |covered| limiter.is_none_or(|limiter| covered <= limiter.allowance(now, log_bytes))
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

    /// Returns the bytes of log between two regular checkpoints of this node. With half of the
    /// current data as the interval, a crash replays about one write for every two keys.
    fn period_bytes<D: Disk>(&self, engine: &Engine<D>) -> u64 {
        let body_bytes = last_body_bytes(engine);
        (self.current_bytes / 2)
            .min(self.disk_bytes / DISK_DIVISOR)
            .clamp(body_bytes * INTERVAL_FACTOR_MIN, body_bytes * INTERVAL_FACTOR_MAX)
            .max(self.interval_bytes)
    }

    /// Whether a checkpoint is due by log size, on request, or to free space.
    fn is_due<D: Disk>(&self, engine: &Engine<D>, now: Micros) -> bool {
        if now < self.retry_at {
            return false;
        }
        let is_long = engine.log_bytes_since_checkpoint() >= self.due_bytes(engine);
        let is_requested = self.is_requested || self.is_awaited || self.must_save_window();
        (is_requested || self.needs_space || is_long) && self.is_idle()
    }

    /// Starts a checkpoint by opening a frozen view of the state. `meta` is the state's log
    /// position and membership.
    fn begin(&mut self, cx: &mut Context<'_, impl Disk, impl Outbox>, meta: &SnapshotMeta) {
        assert!(matches!(self.phase, Phase::Idle));
        let view = {
            let mut state = cx.state.write();
            assert_eq!(state.applied_index(), meta.last.index.0);
            // Free all remaining compacted history before the checkpoint. Little is left, unless
            // the checkpoint is overdue.
            state.trim(u64::MAX);
            state.count_copies(true);
            let view = state.view();
            let history_bytes = view.bytes_max().saturating_sub(state.smallest_view_bytes());
            let is_large = history_bytes >= cx.engine.meta().slot_bytes / 4;
            // When disk space is low, new data takes priority over the history in checkpoints, as
            // it does over runs.
            let is_low = cx.engine.space_level() != SpaceLevel::Plenty;
            self.omits_history =
                self.space_failures >= 2 || is_large && is_low && !self.is_stopping_alone();
            let kept = cx.engine.checkpoints();
            self.history_shares.retain(|(index, _)| kept.iter().any(|it| it.at.index == *index));
            if is_large && !self.omits_history {
                let percent = history_bytes * 100 / view.bytes_max();
                self.history_shares.push((meta.last.index.0, percent));
            }
            if self.omits_history { state.view_without_history() } else { view }
        };
        let (bytes, period_bytes) = (view.bytes_max(), self.period_bytes(cx.engine));
        let log_bytes = cx.engine.log_bytes_since_checkpoint();
        let share_bytes =
            self.rotation.share_bytes(period_bytes).min(period_bytes / OVERLAP_DIVISOR);
        self.limiter =
            (!self.is_urgent()).then(|| RateLimiter::new(bytes, cx.now, log_bytes, share_bytes));
        self.rotation.began(self.is_urgent());
        self.is_requested = false;
        self.is_awaited = false;
        self.needs_space = false;
        self.is_last_requested = false;
        let at = Position { index: meta.last.index.0, term: meta.last.term.0 };
        let slots = cx.engine.value_slots(view.slots().to_vec());
        let mut head = Vec::new();
        encode_head(meta, &mut head);
        let bytes = bytes + head.len() as u64;
        let encoder = Encoder::new(cx.worker, CheckpointOrigin::Local, head, view);
        self.phase = Phase::Viewing(at, slots, bytes, encoder);
    }

    /// Aborts the running checkpoint, because the state is about to be replaced or has failed
    /// verification.
    pub(crate) fn cancel<D: Disk>(&mut self, engine: &mut Engine<D>) {
        match std::mem::take(&mut self.phase) {
            Phase::Idle | Phase::Viewing(..) => {}
            Phase::Streaming(_) | Phase::Finishing => {
                engine.checkpoint_abort(CheckpointOrigin::Local);
            }
        }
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

    /// Opens the checkpoint file once the log is durable up to the checkpoint's index, and the
    /// space for the file is reserved.
    fn open_file<D: Disk>(&mut self, engine: &mut Engine<D>, now: Micros) {
        self.phase = match std::mem::take(&mut self.phase) {
            Phase::Viewing(at, slots, bytes, encoder)
                if engine.durable().0.index >= at.index && !engine.is_reserving() =>
            {
                let begun = engine.checkpoint_begin(at, CheckpointOrigin::Local, bytes, slots);
                if let Err(error) = begun {
                    tracing::warn!(%error, "checkpoint postponed");
                    return self.failed(now);
                }
                tracing::info!(index = at.index, bytes, "checkpoint started");
                Phase::Streaming(encoder)
            }
            phase @ (Phase::Idle | Phase::Viewing(..) | Phase::Streaming(_) | Phase::Finishing) => {
                phase
            }
        };
    }

    /// Streams as many bytes as the worker, the engine and the rate limiter allow.
    fn stream<D: Disk>(&mut self, engine: &mut Engine<D>, now: Micros) -> Streamed {
        let may_encode = self.may_encode(engine, now);
        let Phase::Streaming(encoder) = &mut self.phase else { return Streamed::Valid };
        match encoder.advance(engine, may_encode) {
            Encoding::More => {}
            Encoding::Finished => self.phase = Phase::Finishing,
            Encoding::Corrupt => return Streamed::Corrupt,
        }
        Streamed::Valid
    }

    /// Records that the checkpoint is durable.
    pub(crate) fn done(&mut self) {
        self.phase = Phase::Idle;
        if self.omits_history && !self.lacks_history {
            let effect = if self.rotation.is_alone() {
                "a crash loses that history, and so does a shutdown that finds no space for it"
            } else {
                "after a restart, this node must fetch that history from its peers"
            };
            tracing::warn!("disk space is low, so checkpoints omit recent history; {effect}");
        }
        (self.lacks_history, self.space_failures) = (self.omits_history, 0);
    }

    /// Estimates how many bytes two more checkpoints would free on a disk that is low, by replacing
    /// checkpoints of a larger state or with more history.
    pub(crate) fn oversize_bytes(&self, engine: &Engine<impl Disk>) -> u64 {
        if engine.space_level() == SpaceLevel::Plenty {
            return 0;
        }
        let history_bytes = |info: &CheckpointInfo| {
            let share = self.history_shares.iter().find(|(index, _)| *index == info.at.index);
            share.map_or(0, |(_, percent)| info.body_bytes * percent / 100)
        };
        let history_bytes = engine.checkpoints().iter().take(2).map(history_bytes).sum();
        let bytes = engine.oversize_bytes().max(history_bytes);
        if bytes >= engine.meta().slot_bytes { bytes } else { 0 }
    }

    /// Records that the checkpoint has found the disk full; see the module's table.
    pub(crate) fn lacked_space(&mut self, engine: &mut Engine<impl Disk>, applied_index: u64) {
        // Only a durable, applied entry after a peer's snapshot proves that the log follows it.
        let reached = applied_index.min(engine.durable().0.index);
        let is_followed = |info: &CheckpointInfo| !info.installed || reached > info.at.index;
        let has_fallback = matches!(engine.checkpoints(), [newest, _, ..] if is_followed(newest));
        if self.space_failures >= 2 && has_fallback {
            tracing::warn!("no disk space for a checkpoint: deleting the older checkpoint");
            engine.drop_fallback();
        }
        self.space_failures = self.space_failures.saturating_add(1);
    }

    /// Records that the checkpoint failed, and starts the backoff.
    pub(crate) fn failed(&mut self, now: Micros) {
        self.retry_at = now.plus(SPACE_RETRY_US);
        self.phase = Phase::Idle;
    }

    /// Starts a checkpoint if one is due, and advances the running checkpoint by one step. Must be
    /// called at least once per Raft tick, and whenever [`Checkpointer::is_busy`].
    pub(crate) fn step(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        conditions: Conditions,
        counters: &mut Counters,
    ) -> Streamed {
        self.current_bytes = cx.state.read().current_bytes();
        if self.should_start(cx, conditions) {
            let last = conditions.applied;
            let membership = cx.raft.membership_at(last.index).cloned();
            let membership = membership.expect("the log has the membership of the applied index");
            self.begin(cx, &SnapshotMeta { last, membership });
            counters.checkpoint_begins(cx.now);
        }
        self.sweep();
        self.open_file(cx.engine, cx.now);
        self.stream(cx.engine, cx.now)
    }

    /// Whether a shutdown should wait, because a checkpoint is running or the final checkpoint is
    /// about to start.
    pub(crate) fn delays_shutdown(
        &self,
        cx: &Context<'_, impl Disk, impl Outbox>,
        conditions: Conditions,
    ) -> bool {
        let is_next = self.is_last_requested && self.is_wanted(cx, conditions)
            || self.must_save_window() && !conditions.is_blocked;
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
            && !state.feed().has_backlog()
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
    use std::time::Duration;

    use engine::{Append, Entry, HardState};

    use super::*;
    use crate::testing::{Fixture, put_entry};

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

    /// Regression: a follower that reconnected during the checkpoint for its snapshot caused a
    /// second, unthrottled checkpoint.
    #[test]
    fn checkpoint_for_a_snapshot_is_rate_limited_and_requests_no_other() {
        let ((mut node, ready), mut checkpointer) =
            (with_applied_entry(), Checkpointer::new(1 << 30));
        checkpointer.request_paced();
        let streamed = checkpointer.step(&mut node.cx(), ready, &mut Counters::default());
        assert!(streamed == Streamed::Valid && !checkpointer.is_idle());
        checkpointer.request_paced();
        assert!(!checkpointer.may_encode(&node.engine, node.now)(1));
        checkpointer.done();
        assert!(!checkpointer.should_start(&node.cx(), ready));
    }

    /// Regression: while a single node drained its clients, a checkpoint without the history could
    /// replace the one that had just saved the window.
    #[test]
    fn only_member_keeps_its_history_in_checkpoints_after_the_final_one() {
        let ((mut node, ready), mut checkpointer) =
            (with_applied_entry(), Checkpointer::new(1 << 30));
        checkpointer.lacks_history = true;
        checkpointer.request_last();
        let streamed = checkpointer.step(&mut node.cx(), ready, &mut Counters::default());
        assert!(streamed == Streamed::Valid && !checkpointer.is_idle());
        checkpointer.done();
        checkpointer.cancel_last();
        assert!(checkpointer.is_stopping_alone() && !checkpointer.must_save_window());
    }

    /// Regression: a node never deleted the checkpoint before a peer's snapshot, so it had no space
    /// for the next one, and stayed full.
    #[test]
    fn full_disk_gives_up_the_older_checkpoint_once_the_log_follows_a_snapshot() {
        let (mut node, mut checkpointer) = (Fixture::follower(), Checkpointer::new(1 << 30));
        let origin = CheckpointOrigin::Installed;
        for (write, index) in [(1, 10), (2, 20)] {
            let (at, slots) = (Position { index, term: 1 }, node.engine.value_slots(Vec::new()));
            node.engine.checkpoint_begin(at, origin, 0, slots).unwrap();
            node.engine.checkpoint_finish(origin);
            turn_until(&mut node, |node| node.engine.checkpoints().iter().any(|it| it.at == at));
            node.engine.append(Append {
                write,
                hard_state: Some(HardState { term: 1, vote: 0 }),
                reset: Some(at),
                repairs: Vec::new(),
                entries: vec![Entry { index: index + 1, term: 1, kind: 0, payload: put_entry() }],
            });
            turn_until(&mut node, |node| node.engine.durable().0.index > index);
        }
        let retained = [20, 20, 20, 21].map(|applied_index| {
            checkpointer.lacked_space(&mut node.engine, applied_index);
            node.engine.checkpoints().len()
        });
        assert_eq!(retained, [2, 2, 2, 1]);
    }

    fn turn_until(node: &mut Fixture, is_done: impl Fn(&Fixture) -> bool) {
        while !is_done(node) {
            node.engine.wait(Some(Duration::from_millis(1)));
            node.now.0 += 1_000;
            assert!(node.now.0 < 10_000_000, "the disk completes its writes");
            node.engine.turn(node.now.0, &mut Vec::new()).unwrap();
        }
    }

    /// Returns a leader with one key, and a checkpointer that has begun to stream it.
    fn streaming(flip: Option<state::BitFlip>) -> (Fixture, Checkpointer) {
        let (mut node, mut checkpointer) = (Fixture::leader(), Checkpointer::new(1 << 30));
        node.apply(&put_entry());
        assert!(flip.is_none_or(|flip| node.state.get_mut().flip(flip, 0)));
        // The fixture's entries never reach the log, so only an installed checkpoint can begin.
        let (origin, at) = (CheckpointOrigin::Installed, Position { index: 1, term: 1 });
        let (view, slots) = (node.state.read().view(), node.engine.value_slots(Vec::new()));
        node.engine.checkpoint_begin(at, origin, view.bytes_max(), slots).unwrap();
        checkpointer.phase = Phase::Streaming(Encoder::new(&node.worker, origin, Vec::new(), view));
        (node, checkpointer)
    }

    #[test]
    fn only_the_worker_encodes_and_it_needs_no_state_lock() {
        let (mut node, mut checkpointer) = streaming(None);
        let _locked = node.state.write();
        for _ in 0..3 {
            assert_eq!(checkpointer.stream(&mut node.engine, node.now), Streamed::Valid);
            assert!(!checkpointer.is_busy(&node.engine, node.now), "the replica may sleep");
        }
        node.jobs.run_next();
        assert!(checkpointer.is_busy(&node.engine, node.now));
        assert_eq!(checkpointer.stream(&mut node.engine, node.now), Streamed::Valid);
        assert!(matches!(checkpointer.phase, Phase::Finishing));
    }

    #[test]
    fn checkpoint_of_a_corrupt_state_is_not_finished() {
        let (mut node, mut checkpointer) = streaming(Some(state::BitFlip::Key));
        assert_eq!(checkpointer.stream(&mut node.engine, node.now), Streamed::Valid);
        node.jobs.run_next();
        assert_eq!(checkpointer.stream(&mut node.engine, node.now), Streamed::Corrupt);
        assert!(matches!(checkpointer.phase, Phase::Streaming(_)));
    }

    #[test]
    fn failed_checkpoint_is_retried_after_a_backoff() {
        let ((mut node, ready), mut checkpointer) =
            (with_applied_entry(), Checkpointer::new(1 << 30));
        checkpointer.failed(node.now);
        checkpointer.request();
        assert!(!checkpointer.should_start(&node.cx(), ready));
        node.now.0 += SPACE_RETRY_US;
        assert!(checkpointer.should_start(&node.cx(), ready));
    }
}

//! Behavior when disk space is low, on this node or on a majority.
//!
//! A slot is one log file. A follower's credit is the number of entry bytes that it allows its
//! leader to send.
//!
//! ```text
//! space   the leader rejects                         a follower grants  both write
//! Plenty  nothing                                    half a slot
//! Low     commands that add data: ResourceExhausted  a small credit     checkpoints to free slots
//! Full    the other commands too: TooManyRequests    no credit          a checkpoint
//! ```
//!
//! A node that is short of space first returns its free slots, then drops its oldest history, and
//! only then rejects growth. While it can free a slot of garbage or history, `Low` therefore only
//! slows the writes to the pace of the checkpoints: those that must wait get `TooManyRequests`.
//!
//! A follower does not know what an entry does before it is committed, so it signals low space
//! through its credit. The leader treats a majority's low space like its own, because entries that
//! a majority cannot store would block the entries that free space.
//!
//! A leader whose own disk is full transfers leadership if a majority of other voters has space.
//!
//! A slot is freed two checkpoints after its last value is deleted, and each checkpoint needs a
//! newly applied entry. A node that is idle or short of space therefore asks the leader for no-op
//! entries.

use bytes::BytesMut;
use engine::disk::Disk;
use engine::{Engine, SpaceLevel};
use protocol::ErrorCode;
use raft::{Lane, LogIndex, Micros, NodeId, Raft};
use state::{CAPACITY_LEVEL, Command, Origin, RELEASE_0_2_LEVEL, encode_command};
use support::condition::Description;

use crate::checkpointer::{Checkpointer, newest_checkpoint};
use crate::context::Context;
use crate::handover::Handover;
use crate::input::Outbox;
use crate::peer_message::{Forward, PeerMessage, SpaceNeed};
use crate::shortage::{disk_condition, resource_name};
use crate::timing::{
    CHECK_INTERVAL_US, FULL_HANDOVER_AFTER_US, PROPOSAL_RETRY_US, RETRY_AFTER_MS,
    WARNING_INTERVAL_US,
};

/// The largest replication credit: the entry bytes that a node allows its leader to send.
const CREDIT_BYTES_MAX: u32 = 32 << 20;

/// The flow control credit of a follower that is low on disk space: the entry bytes that its leader
/// may send. The credit is not zero, so that entries that free space still get through.
const CREDIT_LOW_BYTES: u32 = 64 << 10;

/// The flow control credit of a follower that has no space for new data yet, but can free some.
const CREDIT_WAIT_BYTES: u32 = CREDIT_LOW_BYTES + 1;

/// The flow control credit of a follower that accepts new data only because it is freeing space.
const CREDIT_SHORT_BYTES: u32 = 96 << 10;

/// The flow control credit of a follower whose disk is full, if the follower needs one more entry.
/// It can free log files only with a checkpoint, and each checkpoint requires a newly applied
/// entry.
const CREDIT_NEXT_BYTES: u32 = 4 << 10;

/// Why a node whose files are missing rejects writes and is not ready.
pub(crate) const MISSING_FILES: &str = "files of this node's data directory were deleted, moved or \
    replaced, so it accepts no writes; see its log";

/// Watches the local disk, and reports its free space and its progress to the Raft core.
#[derive(Debug, Default)]
pub(crate) struct DiskMonitor {
    /// Records when the size of the next checkpoint was last estimated: the index of the newest
    /// checkpoint, and the log growth since then in quarters of a log file.
    sized_at: Option<(u64, u64)>,
    /// When that size is estimated again, however little the log grows.
    next_estimate: Micros,
    /// The applied index, the unpurged keys and the newest checkpoint of the last estimate.
    estimated: Option<(u64, u64, u64)>,
    /// Whether checkpoints would free space, as of the last estimate.
    would_free: bool,
    /// When this node may next ask for an entry.
    next_request: Micros,
    /// The disk's progress counter at the last tick.
    progress: u64,
    handover: Handover,
    /// Whether the log says that the disk is full, and not yet that it has space again.
    is_reported_full: bool,
    /// When the log may next say that this node is reclaiming space.
    report_reclaiming_at: Micros,
}

impl DiskMonitor {
    /// Requests a checkpoint if one is needed to free disk space, and the entry that it needs. Also
    /// updates how many entry bytes the leader may send to this node.
    ///
    /// Returns whether the leader should propose empty entries, because clients may be unable to
    /// write.
    pub(crate) fn check_space(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        applied: LogIndex,
        checkpointer: &mut Checkpointer,
    ) -> bool {
        let level = cx.state.read().level();
        if level >= CAPACITY_LEVEL {
            cx.engine.allow_returning_slots();
        }
        if level >= RELEASE_0_2_LEVEL {
            cx.engine.add_tail_file(cx.now.0);
        }
        let is_short = cx.engine.is_short_of_slots();
        let is_estimated = self.expect_checkpoint(cx);
        let oversize_bytes = checkpointer.oversize_bytes(cx.engine);
        if is_estimated || is_short {
            self.would_free = would_free(cx, applied, oversize_bytes);
        }
        // Only a leader without a successor compacts the window for its own space.
        let compacts = cx.raft.is_leader_ready() && !has_successor(cx.raft);
        let relief = if is_short { relief_bytes(cx, compacts) + oversize_bytes } else { 0 };
        cx.engine.expect_relief(relief);
        self.report(cx, oversize_bytes);
        let is_moved = applied.0 > newest_checkpoint(cx.engine);
        let is_urgent = self.would_free || cx.engine.space_level() == SpaceLevel::Full;
        checkpointer.set_needs_space(is_moved && is_urgent);
        let needs_entry = self.would_free && !is_moved;
        cx.raft.set_credit(credit_bytes(cx, needs_entry, oversize_bytes));
        if needs_entry && cx.is_running() && cx.now >= self.next_request {
            self.next_request = cx.now.plus(PROPOSAL_RETRY_US);
            request_entry(cx);
        }
        cluster_space_level(cx.raft, cx.engine) != SpaceLevel::Plenty
    }

    /// Tells the Raft core whether the disk is making progress. A large append takes several disk
    /// writes and may wait for a new log file, which must not count as a stall.
    pub(crate) fn check_progress(&mut self, cx: &mut Context<'_, impl Disk, impl Outbox>) {
        let status = cx.engine.status();
        let done = status.frames - status.in_flight as u64 + status.prewrite_bytes;
        if std::mem::replace(&mut self.progress, done) != done {
            cx.raft.disk_progressed();
        }
    }

    /// Transfers leadership if this leader's disk is full and the other voters can do without it.
    pub(crate) fn hand_over_if_full(&mut self, cx: &mut Context<'_, impl Disk, impl Outbox>) {
        if !cx.raft.is_leader_ready() || accepts_data(cx.engine) {
            return self.handover.cancel();
        }
        if self.handover.is_due(cx.now, cx.now.plus(FULL_HANDOVER_AFTER_US))
            && let Some(successor) = successor_with_space(cx.raft, cx.engine)
            && self.handover.attempt(cx.raft, cx.now, |peer| peer.id == successor).is_some()
        {
            let is_missing = cx.engine.health().is_missing_files;
            let cause = if is_missing { "files are missing" } else { "the disk is full" };
            tracing::warn!(to = %successor, "{cause}: transferring leadership");
        }
    }

    /// Logs that the disk is full, or has space again. A node that can free space only slows the
    /// writes, which may recur every second.
    fn report(&mut self, cx: &Context<'_, impl Disk, impl Outbox>, oversize_bytes: u64) {
        if cx.engine.space_level() == SpaceLevel::Plenty {
            if std::mem::take(&mut self.is_reported_full) {
                tracing::info!("disk space is available again");
            }
            return;
        }
        if self.is_reported_full {
            return;
        }
        self.is_reported_full = is_exhausted(cx, oversize_bytes);
        let Description { cause, remedy, .. } = disk_condition(cx.engine.health()).describe();
        if self.is_reported_full {
            let effect = if cx.raft.is_leader_ready() && !has_successor(cx.raft) {
                "new data is rejected until space is freed"
            } else {
                "this node has no room for new data, and writes fail unless a majority has room"
            };
            tracing::warn!("{cause}: {effect}; {remedy}");
        } else if cx.now >= self.report_reclaiming_at {
            self.report_reclaiming_at = cx.now.plus(WARNING_INTERVAL_US);
            let resource = resource_name(cx.engine.health());
            tracing::warn!(
                "this node is low on {resource}: writes may wait while it reclaims some"
            );
        }
    }

    /// Updates the engine's estimate of the next checkpoint's size, after each checkpoint and each
    /// quarter of a log file. While the engine wants space, it does so regularly, because deletes
    /// shrink the state with little log. Returns whether it has updated the estimate.
    fn expect_checkpoint(&mut self, cx: &mut Context<'_, impl Disk, impl Outbox>) -> bool {
        let quarters = cx.engine.log_bytes_since_checkpoint() / (cx.engine.meta().slot_bytes / 4);
        let sized_at = Some((newest_checkpoint(cx.engine), quarters));
        let is_polled = cx.engine.wants_space() || self.would_free;
        let is_due = self.sized_at != sized_at || is_polled && cx.now >= self.next_estimate;
        if is_due {
            (self.sized_at, self.next_estimate) = (sized_at, cx.now.plus(CHECK_INTERVAL_US));
            // The estimate visits every session and lock, so an unchanged state keeps the last one.
            let state = cx.state.read();
            let version = (state.applied_index(), state.unpurged(), newest_checkpoint(cx.engine));
            if self.estimated.replace(version) != Some(version) {
                cx.engine.expect_checkpoint(state.smallest_view_bytes());
            }
        }
        is_due
    }
}

/// If this leader's disk is full but a majority of other voters has space, returns one of those.
pub(crate) fn successor_with_space(raft: &Raft, engine: &Engine<impl Disk>) -> Option<NodeId> {
    (!accepts_data(engine)).then(|| successor(raft)).flatten()
}

/// Whether this leader can hand over instead of compacting the window of members that have space.
pub(crate) fn has_successor(raft: &Raft) -> bool {
    successor(raft).is_some()
}

fn successor(raft: &Raft) -> Option<NodeId> {
    raft.successor_with_credit(CREDIT_SHORT_BYTES)
}

fn accepts_data(engine: &Engine<impl Disk>) -> bool {
    engine.has_space_to_grow() && !engine.health().is_missing_files
}

/// Whether this node or a majority lacks the disk space for new data, even without its history.
pub(crate) fn refuses_growth(raft: &Raft, engine: &Engine<impl Disk>) -> bool {
    !engine.has_space_to_grow() || raft.quorum_credit_bytes().is_some_and(|it| !has_space(it))
}

/// Whether this leader or a majority is short of disk space.
pub(crate) fn is_short_of_space(raft: &Raft, engine: &Engine<impl Disk>) -> bool {
    !has_space_for_history(engine) || refuses_growth(raft, engine)
}

/// Whether history may use disk space. Replicating new entries has priority.
pub(crate) fn has_space_for_history(engine: &Engine<impl Disk>) -> bool {
    engine.space_level() == SpaceLevel::Plenty && !engine.is_short_of_slots()
}

/// Whether a follower that grants `credit_bytes` has plenty of disk space.
pub(crate) fn has_space(credit_bytes: u32) -> bool {
    credit_bytes > CREDIT_WAIT_BYTES
}

/// Returns the disk space level that limits writes to the cluster. This is the worse of two levels:
/// this node's own, and that of a majority of the nodes.
pub(crate) fn cluster_space_level(raft: &Raft, engine: &Engine<impl Disk>) -> SpaceLevel {
    let own = engine.space_level();
    let majority = match raft.quorum_credit_bytes() {
        Some(bytes) if bytes < CREDIT_LOW_BYTES => SpaceLevel::Full,
        Some(bytes) if !has_space(bytes) => SpaceLevel::Low,
        Some(_) | None => SpaceLevel::Plenty,
    };
    match (own, majority) {
        (SpaceLevel::Full, _) | (_, SpaceLevel::Full) => SpaceLevel::Full,
        (SpaceLevel::Low, _) | (_, SpaceLevel::Low) => SpaceLevel::Low,
        (SpaceLevel::Plenty, SpaceLevel::Plenty) => SpaceLevel::Plenty,
    }
}

/// Returns the error for a command if there is no space for `bytes` more bytes of log.
/// `check_growth` receives the result of [`refuses_growth`], and rejects a command that would grow
/// a full state.
pub(crate) fn space_rejection(
    cx: &Context<'_, impl Disk, impl Outbox>,
    bytes: u64,
    check_growth: impl FnOnce(bool) -> Option<protocol::Error>,
) -> Option<protocol::Error> {
    if cx.engine.health().is_missing_files {
        return Some(protocol::Error::not_done(ErrorCode::Unavailable, MISSING_FILES));
    }
    let room = cluster_space_level(cx.raft, cx.engine);
    let is_full = room != SpaceLevel::Plenty && refuses_growth(cx.raft, cx.engine);
    let refusal = check_growth(is_full);
    // The client retries while the full nodes are freeing space, or this one is about to hand over.
    let is_undecided = || {
        if cx.engine.has_space_to_grow() {
            let is_freeing = cx.raft.quorum_credit_bytes() == Some(CREDIT_WAIT_BYTES);
            is_full && (room == SpaceLevel::Full || is_freeing)
        } else {
            cx.engine.expects_relief() || has_successor(cx.raft)
        }
    };
    if refusal.is_some() && !is_undecided() {
        return refusal;
    }
    if refusal.is_some() || room == SpaceLevel::Full || bytes > cx.engine.appendable_bytes() {
        let message =
            "the disk is overloaded: writes are waiting for a checkpoint or a free log file";
        let error = protocol::Error::not_done(ErrorCode::TooManyRequests, message);
        return Some(error.with_retry_after_ms(RETRY_AFTER_MS));
    }
    None
}

/// Whether this node lacks the disk space for new data, and cannot free any.
fn is_exhausted(cx: &Context<'_, impl Disk, impl Outbox>, oversize_bytes: u64) -> bool {
    !cx.engine.has_space_to_grow() && !can_free(cx, oversize_bytes)
}

/// Whether this node can free a log file, if the leader compacts the window.
fn can_free(cx: &Context<'_, impl Disk, impl Outbox>, oversize_bytes: u64) -> bool {
    relief_bytes(cx, true) + oversize_bytes >= cx.engine.meta().slot_bytes
}

/// Returns about how many bytes of log files this node can free without deleting current
/// data. `compacts` says whether the leader would compact the window for that.
fn relief_bytes(cx: &Context<'_, impl Disk, impl Outbox>, compacts: bool) -> u64 {
    let (state, slot_bytes) = (cx.state.read(), cx.engine.meta().slot_bytes);
    let with_live_max = |bytes_max| {
        let is_kept = |slot| {
            state.live_bytes(slot) > bytes_max || !compacts && state.superseded_bytes(slot) > 0
        };
        let live_bytes = |slot| u64::from(is_kept(slot)) * slot_bytes;
        cx.engine.freeable_bytes(state.applied_index(), &live_bytes)
    };
    // Garbage collection gains at least a third of a file that is at most two thirds live.
    let dead = with_live_max(0);
    // The leader releases all trimmed extents while space is short.
    dead + (with_live_max(slot_bytes / 3 * 2) - dead) / 3 + state.held_log_bytes()
}

/// Whether it is worth taking checkpoints early. The engine must want the space, and two
/// checkpoints must be able to free at least one log file. Unless the disk is short of space, they
/// must also free at least as many bytes as they write.
fn would_free(
    cx: &Context<'_, impl Disk, impl Outbox>,
    applied: LogIndex,
    oversize_bytes: u64,
) -> bool {
    if !cx.engine.wants_space() {
        return false;
    }
    let (state, slot_bytes) = (cx.state.read(), cx.engine.meta().slot_bytes);
    let live_bytes = |slot| {
        let is_history = state.feed().runs().keeps_slot(slot);
        if is_history { slot_bytes } else { state.live_bytes(slot) + state.superseded_bytes(slot) }
    };
    let bytes = cx.engine.freeable_bytes(applied.0, &live_bytes)
        + cx.engine.excess_reserve_bytes()
        + oversize_bytes;
    let newest = cx.engine.checkpoints().first().map_or(0, |info| info.body_bytes);
    let is_worth_it = || bytes >= newest.min(state.smallest_view_bytes()).saturating_mul(2);
    bytes >= slot_bytes && (cx.engine.is_short_of_slots() || is_worth_it())
}

/// Adds an entry without effect to the log. A follower forwards a compaction of nothing, and
/// ignores the response.
pub(crate) fn request_entry(cx: &mut Context<'_, impl Disk, impl Outbox>) {
    if let Some((leader, link)) = cx.peers.leader(cx.raft) {
        let (mut command, nothing) =
            (BytesMut::new(), Command::Compact { revision: 1, by_leader: true });
        encode_command(Origin::NONE, &nothing, &mut command);
        let relay = Forward::Command {
            room: SpaceNeed::Frees,
            sender: None,
            wait_ms: 0,
            command: command.freeze(),
        };
        cx.out.send(leader, link, Lane::Urgent, PeerMessage::Relay { id: 0, relay });
    } else {
        cx.raft.propose_noop().ok();
    }
}

/// The replication credit: how many entry bytes this node allows its leader to send.
fn credit_bytes(
    cx: &Context<'_, impl Disk, impl Outbox>,
    needs_entry: bool,
    oversize_bytes: u64,
) -> u32 {
    let engine = &*cx.engine;
    match engine.space_level() {
        _ if engine.health().is_missing_files => 0,
        SpaceLevel::Plenty | SpaceLevel::Low
            if engine.is_short_of_slots() && engine.has_space_to_grow() =>
        {
            CREDIT_SHORT_BYTES
        }
        SpaceLevel::Plenty => {
            let half = engine.meta().slot_bytes / 2;
            u32::try_from(half).unwrap_or(u32::MAX).min(CREDIT_BYTES_MAX)
        }
        SpaceLevel::Low if can_free(cx, oversize_bytes) => CREDIT_WAIT_BYTES,
        SpaceLevel::Low => CREDIT_LOW_BYTES,
        SpaceLevel::Full if needs_entry => CREDIT_NEXT_BYTES,
        SpaceLevel::Full => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Fixture;

    #[test]
    fn write_beyond_the_appendable_bytes_is_retryable() {
        let mut node = Fixture::leader();
        let appendable = node.engine.appendable_bytes();
        assert!(space_rejection(&node.cx(), appendable, |_| None).is_none());
        let error = space_rejection(&node.cx(), appendable + 1, |_| None).unwrap();
        assert_eq!(
            (error.code, error.retry_after_ms),
            (ErrorCode::TooManyRequests, Some(RETRY_AFTER_MS))
        );
    }
}

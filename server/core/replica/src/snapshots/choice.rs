//! Decides whether a lagging peer catches up from the log or from a snapshot, by comparing the
//! bytes that each must transfer.
//!
//! A snapshot replaces the receiver's history, which must then be transferred too. It also costs
//! both nodes a checkpoint, and interrupts the receiver's watches. It must therefore save a lot.
//! For an empty peer, only the bytes before it replicates count.
//!
//! A node that lacks history avoids sending snapshots, because the receiver may have the last copy.

use engine::SpaceLevel;
use engine::disk::Disk;
use raft::{LogIndex, Micros, RoleKind};
use state::{SCALE_LEVEL, State};

use crate::context::Context;
use crate::input::Outbox;
use crate::timing::POLL_INTERVAL_US;
use crate::tuning::Tuning;

/// An empty peer gets a snapshot from this fraction (1/N) of the minimum lag on.
const EMPTY_PEER_DIVISOR: u64 = 8;

/// A checkpoint is sent as it is if the log after it is at most this fraction (1/N) of the snapshot.
const TAIL_DIVISOR: u64 = 4;

/// The typical size of a key's record in a snapshot, without its value.
const KEY_RECORD_BYTES: u64 = 96;

/// The most log that a node keeps for its peers while it lacks history.
const KEPT_BYTES_MAX: u64 = 2 << 30;

#[derive(Debug, Default)]
pub(super) struct Choice {
    next_at: Micros,
}

impl Choice {
    /// Tells the Raft core from which lag on a snapshot is cheaper. Followers do so too, because a
    /// new leader decides within its first round trip.
    /// A peer gets the log if this node `is_blocked` from writing a checkpoint.
    pub(super) fn tick(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        applied: LogIndex,
        is_blocked: bool,
    ) {
        let lacks_history = cx.state.read().missing_history().is_some();
        let kept = if lacks_history { whole_log(cx) } else { cheaper_log(cx) };
        cx.engine.keep_log_after(kept.map(|index| index.0));
        if is_blocked || lacks_history || cx.engine.space_level() != SpaceLevel::Plenty {
            return cx.raft.prefer_snapshot_below(LogIndex(0));
        }
        if cx.now < self.next_at {
            return;
        }
        self.next_at = cx.now.plus(POLL_INTERVAL_US);
        let state = cx.state.read();
        let costs = [snapshot_bytes(&state), state.data_bytes()].map(|bytes| bytes / 2 * 3);
        drop(state);
        let below =
            snapshot_below(cx.tuning, costs, applied.0, |index| cx.engine.log_bytes_after(index));
        cx.raft.prefer_snapshot_below(LogIndex(below));
    }
}

/// Returns the lowest next index at which a peer gets the log, given the cost of a snapshot for
/// an empty peer and for any other.
fn snapshot_below(
    tuning: &Tuning,
    [empty_cost, cost]: [u64; 2],
    applied: u64,
    bytes_after: impl Fn(u64) -> u64,
) -> u64 {
    let unapplied = bytes_after(applied);
    let lag_bytes = |last: u64| bytes_after(last).saturating_sub(unapplied);
    if lag_bytes(0) <= empty_cost.max(tuning.snapshot_lag_bytes_min / EMPTY_PEER_DIVISOR) {
        return 0;
    }
    let (mut lagging, mut close) = (0, applied);
    while close - lagging > 1 {
        let middle = lagging.midpoint(close);
        let lags = lag_bytes(middle) > cost.max(tuning.snapshot_lag_bytes_min);
        *(if lags { &mut lagging } else { &mut close }) = middle;
    }
    close + 1
}

/// Returns the index of the oldest checkpoint that is worth sending: the newest one, unless so
/// much log follows it that writing another is cheaper.
pub(super) fn checkpoint_index_min(cx: &Context<'_, impl Disk, impl Outbox>) -> u64 {
    let (engine, state) = (&*cx.engine, cx.state.read());
    let Some(newest) = engine.checkpoints().first().map(|info| info.at.index) else { return 0 };
    let tail_bytes_max = snapshot_bytes(&state)
        .max(cx.tuning.snapshot_lag_bytes_min / EMPTY_PEER_DIVISOR)
        / TAIL_DIVISOR;
    let is_old = engine.log_bytes_after(newest) > tail_bytes_max;
    if is_old { state.applied_index().min(newest + 1) } else { newest }
}

/// Returns the start of the log, unless the log is too long to keep. A follower keeps it too,
/// because it may be elected when the nodes that have the history fail.
fn whole_log(cx: &Context<'_, impl Disk, impl Outbox>) -> Option<LogIndex> {
    let start = cx.raft.log_start().index;
    (cx.engine.log_bytes_after(start.0) <= KEPT_BYTES_MAX).then_some(start)
}

/// Returns the index after which a leader keeps its log for a lagging member, although its
/// checkpoints may no longer need that log, because it is cheaper than a snapshot.
fn cheaper_log(cx: &Context<'_, impl Disk, impl Outbox>) -> Option<LogIndex> {
    if cx.raft.role() != RoleKind::Leader {
        return None;
    }
    let state = cx.state.read();
    // Both ways transfer the values that have changed. A snapshot adds every key and the history.
    let added = state.keys() as u64 * KEY_RECORD_BYTES + state.data_bytes() - state.current_bytes();
    let bytes_max = added.min(snapshot_bytes(&state) / 2 * 3);
    let is_cheaper = |index: &LogIndex| {
        *index >= cx.raft.log_start().index && cx.engine.log_bytes_after(index.0) <= bytes_max
    };
    cx.raft.peers().map(|peer| peer.match_index).filter(is_cheaper).min()
}

/// Returns about how many bytes a snapshot of `state` has.
pub(super) fn snapshot_bytes(state: &State) -> u64 {
    if state.level() >= SCALE_LEVEL { state.current_bytes() } else { state.data_bytes() }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each entry has 1 MiB.
    fn below(cost_mib: u64, applied: u64, last: u64) -> u64 {
        snapshot_below(&Tuning::default(), [cost_mib << 20; 2], applied, |index| {
            (last - index) << 20
        })
    }

    #[test]
    fn snapshot_is_preferred_only_where_it_saves_bytes() {
        // A peer with 60 entries lacks 40 MiB, and gets the log from entry 61 on.
        assert_eq!(below(40, 100, 100), 61);
        assert_eq!(below(1, 100, 100), 69);
        assert_eq!(below(100, 100, 100), 0);
        // Only an empty peer gets a snapshot instead of a short log.
        assert_eq!(below(1, 10, 10), 2);
        assert_eq!(below(1, 4, 4), 0);
        // No snapshot covers the entries that are not applied.
        assert_eq!(below(1, 4, 100), 0);
    }
}

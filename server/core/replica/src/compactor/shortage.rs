//! Frees disk space by dropping history. A node that is short of space drops its oldest runs, but
//! only as many as it must. No other member is affected, and the node fetches the runs again once
//! it has space.

use std::collections::BTreeMap;

use engine::Engine;
use engine::disk::Disk;
use protocol::ChangePosition;
use raft::Micros;
use state::State;

use super::losses::{Cause, Losses};
use crate::context::Context;
use crate::input::Outbox;

/// The shortest time between two searches for runs to drop.
const SEARCH_INTERVAL_US: u64 = 50_000;
/// Each run adds this much to the time between two searches, so that searches take about 1% of the
/// CPU time.
const SEARCH_US_PER_RUN: u64 = 10;
/// The dropped runs of the window are written again after this time without a shortage.
const REWRITE_AFTER_US: u64 = 60_000_000;

#[derive(Debug, Default)]
pub(super) struct Shortage {
    search_at: Micros,
    /// Whether this tick has dropped all runs that free space, and needs more.
    remains: bool,
    rewrite_at: Option<Micros>,
}

impl Shortage {
    /// Drops as many of the oldest runs as the disk needs.
    pub(super) fn tick(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        losses: &mut Losses,
    ) {
        self.remains = false;
        if cx.engine.shortfall_bytes() == 0 {
            if self.rewrite_at.take_if(|at| *at <= cx.now).is_some() {
                cx.state.write().rewrite_window_runs();
            }
            return;
        }
        self.rewrite_at = Some(cx.now.plus(REWRITE_AFTER_US));
        if cx.now < self.search_at {
            return;
        }
        // Runs that have left the history must not be mistaken for a loss.
        cx.state.write().trim_runs(usize::MAX);
        let state = cx.state.read();
        let freeable = freeable_bytes(&state, cx.engine, |_| false);
        let excess_bytes = cx.engine.shortfall_bytes().saturating_sub(freeable);
        let runs = state.feed().runs().len();
        self.search_at = cx.now.plus(SEARCH_INTERVAL_US + runs * SEARCH_US_PER_RUN);
        if excess_bytes == 0 {
            return;
        }
        let (end, freed_bytes) = oldest_covering(&state, cx.engine, excess_bytes);
        drop(state);
        self.remains = freed_bytes < excess_bytes;
        if let Some(end) = end {
            cx.state.write().drop_runs(end);
            losses.record(Cause::DiskSpace, cx.now);
        }
    }

    /// Whether this tick has found that only a compaction of the window can end the shortage.
    pub(super) fn remains(&self) -> bool {
        self.remains
    }
}

/// Selects as few of the oldest runs as will free `bytes`, or as much as dropping runs can free.
/// Returns the end of the last selected run, and the number of bytes freed, capped at `bytes`.
fn oldest_covering(
    state: &State,
    engine: &Engine<impl Disk>,
    bytes: u64,
) -> (Option<ChangePosition>, u64) {
    let releasable = state.feed().releasable_slots();
    let released_at: BTreeMap<u32, ChangePosition> = releasable.iter().copied().collect();
    let freeable = |end: ChangePosition| {
        freeable_bytes(state, engine, |slot| released_at.get(&slot).is_some_and(|at| *at <= end))
    };
    let before = freeable(ChangePosition::default());
    let freed = |end| freeable(end).saturating_sub(before);
    let wanted = releasable.last().map_or(0, |(_, end)| freed(*end)).min(bytes);
    let count = releasable.partition_point(|(_, end)| freed(*end) < wanted);
    (releasable.get(count).filter(|_| wanted > 0).map(|(_, end)| *end), wanted)
}

/// Returns how many bytes checkpoints and garbage collection will free, if runs keep no slot that
/// `is_released`. Only the engine knows which slots it can free: none that it still writes.
fn freeable_bytes(
    state: &State,
    engine: &Engine<impl Disk>,
    is_released: impl Fn(u32) -> bool,
) -> u64 {
    let slot_bytes = engine.meta().slot_bytes;
    let live_bytes = |slot| {
        let live = state.live_bytes(slot);
        let is_kept = state.feed().runs().keeps_slot(slot) && !is_released(slot)
            || state.superseded_bytes(slot) > 0
            || !engine.collects(live);
        if is_kept { slot_bytes } else { live }
    };
    engine.freeable_bytes(state.applied_index(), &live_bytes)
}

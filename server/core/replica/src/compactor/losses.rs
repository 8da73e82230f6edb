//! Counts and logs the history that ends earlier than configured, or that a named reader has not
//! read yet.

use std::collections::BTreeMap;

use parking_lot::RwLock;
use raft::Micros;
use state::{RESTORE_MARKER, State};

use crate::timing::{CHECK_INTERVAL_US, WARNING_INTERVAL_US};

/// Why history has ended earlier than configured.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Cause {
    SizeLimit,
    EndedLeases,
    DiskSpace,
    WindowSpace,
}

#[derive(Debug, Default)]
pub(super) struct Losses {
    cuts: u64,
    /// When each cause may be logged again.
    warn_at: BTreeMap<Cause, Micros>,
    /// The number of overtaken readers at the last check.
    readers: usize,
    check_at: Micros,
}

impl Losses {
    /// Records that this node has cut the history short.
    pub(super) fn record(&mut self, cause: Cause, now: Micros) {
        self.cuts += 1;
        let warn_at = self.warn_at.entry(cause).or_default();
        if now < *warn_at {
            return;
        }
        *warn_at = now.plus(WARNING_INTERVAL_US);
        let reason = match cause {
            Cause::SizeLimit => "it has reached its size limit; raise --history-bytes-max",
            Cause::EndedLeases => {
                "it has too many ended leases; raise --history-changes-max or --memory-max"
            }
            Cause::DiskSpace => {
                "the disk is short of space, so this node drops its oldest history; it fetches \
                 that history again once it has space, if a peer still has it"
            }
            Cause::WindowSpace => {
                "old values fill the disk, so the leader compacts the window; reads at past \
                 revisions and watches with previous values lose those revisions; add disk space \
                 or lower --history-bytes-max"
            }
        };
        tracing::warn!("the history ends earlier than configured: {reason}");
    }

    /// Warns if a compaction has overtaken another named reader.
    pub(super) fn check_readers(&mut self, state: &RwLock<State>, now: Micros) {
        if now < self.check_at {
            return;
        }
        let state = state.read();
        let readers = overtaken_readers(&state).count();
        let is_new = readers > std::mem::replace(&mut self.readers, readers);
        self.check_at = now.plus(if is_new { WARNING_INTERVAL_US } else { CHECK_INTERVAL_US });
        if is_new && let Some((name, offset)) = overtaken_readers(&state).max_by_key(|it| it.1) {
            tracing::warn!(
                reader = %name.escape_ascii(),
                offset,
                readers,
                "history was compacted before a named reader had read it; the reader must \
                 resynchronize, and `holdfast tail --forget` removes an abandoned one"
            );
        }
    }

    pub(super) fn figures(&self, state: &State) -> [(&'static str, u64); 2] {
        let readers = overtaken_readers(state).count() as u64;
        [("history_cuts", self.cuts), ("history_readers_overtaken", readers)]
    }
}

/// Iterates over the named readers whose next change is compacted, as (name, offset).
fn overtaken_readers(state: &State) -> impl Iterator<Item = (&[u8], u64)> {
    let first = state.feed().first_revision().min(state.feed().window_from());
    state
        .consumers()
        .filter(move |(name, offset)| offset + 1 < first && *name != RESTORE_MARKER.as_bytes())
}

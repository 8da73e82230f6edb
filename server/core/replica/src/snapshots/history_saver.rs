//! Makes fetched history durable. The log does not have it, so only a checkpoint can.
//!
//! A checkpoint needs an entry that the previous one does not cover. In an idle cluster, the node
//! therefore asks the leader for a no-op entry. A checkpoint that omits history for lack of space
//! ends the wait too, because a repetition would omit it again.

use engine::disk::Disk;
use raft::Micros;

use crate::checkpointer::{Checkpointer, newest_checkpoint};
use crate::context::Context;
use crate::input::Outbox;
use crate::space::request_entry;
use crate::timing::PROPOSAL_RETRY_US;

/// A checkpoint stores the progress after at least this many log files of history.
const CHECKPOINT_SLOTS: u64 = 8;

#[derive(Clone, Copy, Debug, Default)]
pub(super) enum HistorySaver {
    /// The newest checkpoint has all history that was fetched.
    #[default]
    Saved,
    /// `unsaved_bytes` have arrived since a checkpoint was last requested.
    Fetching { unsaved_bytes: u64 },
    /// The fetch ended at the index `applied`, so any checkpoint of a later index has the history.
    Ended { applied: u64, ask_at: Micros },
}

impl HistorySaver {
    pub(super) fn is_saved(self) -> bool {
        matches!(self, HistorySaver::Saved)
    }

    /// Records that `bytes` of history have arrived.
    pub(super) fn received(&mut self, bytes: u64) {
        let before = match *self {
            HistorySaver::Fetching { unsaved_bytes } => unsaved_bytes,
            HistorySaver::Saved | HistorySaver::Ended { .. } => 0,
        };
        *self = HistorySaver::Fetching { unsaved_bytes: before + bytes };
    }

    /// Requests the checkpoint that is due, if any. `is_complete` tells whether the state has the
    /// whole history.
    pub(super) fn tick(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        checkpointer: &mut Checkpointer,
        is_complete: bool,
    ) {
        match self {
            HistorySaver::Saved => {}
            HistorySaver::Fetching { .. } if is_complete => {
                let applied = cx.state.read().applied_index();
                *self = HistorySaver::Ended { applied, ask_at: cx.now };
            }
            HistorySaver::Fetching { unsaved_bytes } => {
                let body_bytes = cx.engine.checkpoints().first().map_or(0, |info| info.body_bytes);
                let slots_bytes = CHECKPOINT_SLOTS * cx.engine.meta().slot_bytes;
                if *unsaved_bytes > slots_bytes.max(4 * body_bytes) {
                    *unsaved_bytes = 0;
                    checkpointer.request();
                }
            }
            HistorySaver::Ended { applied, ask_at } => {
                let newest = newest_checkpoint(cx.engine);
                let has_entry = cx.state.read().applied_index() > newest.max(*applied);
                if newest > *applied {
                    *self = HistorySaver::Saved;
                } else if has_entry {
                    checkpointer.expedite();
                } else if cx.now >= *ask_at {
                    *ask_at = cx.now.plus(PROPOSAL_RETRY_US);
                    request_entry(cx);
                }
            }
        }
    }
}

//! Appends the barrier entries that end a member's recovery; see `core/recovering.rs`.

use crate::Kind;
use crate::batch::barrier_for;
use crate::core::Core;
use crate::leader::progress::Barrier;
use crate::leader::{Leader, append};

impl Leader {
    /// Appends a barrier for each recovering member that has none. A member that holds its barrier
    /// but is still recovering after an election timeout gets a new one: it missed the first
    /// because a snapshot covered it or the member restarted.
    pub(super) fn append_barriers(&mut self, core: &mut Core) {
        // Append nothing during a transfer: the target must have the whole log, and will append its
        // own barriers.
        if !self.is_ready(core) || self.transfer.is_some() {
            return;
        }
        let committed = core.commit_index();
        for progress in &mut self.progress {
            let Some(recovery_id) = progress.report.doubt else { continue };
            let is_in_flight = progress.barrier.is_some_and(|barrier| {
                let is_there = barrier.index <= committed.min(progress.match_index);
                barrier.recovery_id == recovery_id
                    && (!is_there || core.is_recent(barrier.appended))
            });
            if !is_in_flight {
                let index =
                    append(core, Kind::Barrier, barrier_for(progress.id, recovery_id)).index;
                progress.barrier = Some(Barrier { recovery_id, index, appended: core.ticks() });
            }
        }
    }
}

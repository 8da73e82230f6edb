//! Appends barrier entries. A member that may have lost data votes again only once it holds a
//! committed barrier; see `raft/src/core/recovering.rs`.

use crate::Kind;
use crate::batch::barrier_for;
use crate::core::Core;
use crate::leader::progress::Barrier;
use crate::leader::{Leader, append};

impl Leader {
    /// Appends a barrier entry for each member that is recovering from data loss and has none yet.
    /// The recovery ends once the barrier is committed and durable on the member.
    ///
    /// A member can miss its barrier if it restarts or if a snapshot covers the entry. So if a
    /// member has the entry but is still recovering after an election timeout and a few writes,
    /// it gets a new barrier.
    pub(super) fn append_barriers(&mut self, core: &mut Core) {
        // Append no recovery barriers before the leader has committed an entry of its term, or
        // during a leadership transfer. The transfer target must catch up with the whole log, and
        // appends the pending barriers itself once it leads.
        if !self.is_ready(core) || self.transfer.is_some() {
            return;
        }
        let committed = core.commit_index();
        for progress in &mut self.progress {
            let Some(recovery_id) = progress.report.doubt else { continue };
            let timeout = core.election_timeout() + core.allowance(progress.latency(core));
            let is_in_flight = progress.barrier.is_some_and(|barrier| {
                let is_there = barrier.index <= committed.min(progress.match_index);
                barrier.recovery_id == recovery_id
                    && (!is_there || core.ticks() - barrier.appended < timeout)
            });
            if !is_in_flight {
                let index =
                    append(core, Kind::Barrier, barrier_for(progress.id, recovery_id)).index;
                progress.barrier = Some(Barrier { recovery_id, index, appended: core.ticks() });
            }
        }
    }
}

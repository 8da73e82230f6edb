//! [`State`], which combines the store, the sessions, the locks and the consumers.
//!
//! Its fields are private to this module. Its child modules implement groups of its methods, and
//! the steps of particular commands.

use engine::tree::Tree;

use self::verify::Check;
use crate::budget::{IncrementalDelete, PartialEntry};
use crate::consumers::Consumers;
use crate::feed::directory::Runs;
use crate::level::FIRST_LEVEL;
use crate::lock::{Lock, Locks, Release};
use crate::metadata::Metadata;
use crate::outcome::Applied;
use crate::session::Sessions;
use crate::snapshot::View;
use crate::snapshot::records::Header;
use crate::store::Store;
use crate::transaction::TransactionPlan;
use crate::tuning::StateTuning;

mod apply;
mod backfill;
mod execute;
mod import;
mod logs;
mod memory;
mod purge;
mod quota;
mod read;
mod reclaim;
mod revision_bump;
mod runs;
mod tree;
mod verify;
mod view;

pub use apply::ApplyError;
pub use logs::{CursorAdvance, DeletedLog, MergeTask};
pub use memory::MemoryUsage;
pub use quota::{
    Growth, KeyClass, KeyGrowth, QuotaCharge, QuotaCharges, QuotaEstimate, UnappliedWrites,
};
pub use verify::ReservedKeys;

/// The replicated state. All reads take `&State`.
#[derive(Clone)]
pub struct State {
    applied_index: u64,
    level: u16,
    time_ms: u64,
    store: Store,
    sessions: Sessions,
    locks: Locks,
    consumers: Consumers,
    metadata: Metadata,
    /// The runs on this node's disk. They are not replicated.
    runs: Runs,
    view: Option<View>,
    check: Check,
    /// Progress within the entry that is partially applied, if any.
    partial_entry: Option<PartialEntry>,
    incremental_delete: Option<Box<IncrementalDelete>>,
    /// The progress of the transaction that `incremental_delete` belongs to, if it belongs to one.
    paused_transaction: Option<TransactionPlan>,
    /// The old key-value store, left over after a large delete replaced it with an edited copy. It
    /// is kept so that it can be freed in steps.
    replaced_store: Option<Box<Store>>,
    /// A release of many locks, and the lock table that it modifies. Until its command ends,
    /// `locks` is a copy of the earlier table, so that readers see none of the release.
    paused_release: Option<Box<(Release, Locks)>>,
    /// The copy that readers used during the last paused release, kept to be freed in steps.
    replaced_locks: Option<Tree<Lock>>,
    /// Outcomes of the waiting lock acquisitions that the current command has granted or ended.
    /// Empty between commands.
    resolved: Vec<Applied>,
    /// Sequence numbers of waiting lock acquisitions that the current command has abandoned. A
    /// client abandons them by advancing its session's deduplication window past them. Empty
    /// between commands.
    withdrawn: Vec<u64>,
    /// The results of the znode writes in the current or last entry.
    tree_results: znode::EntryResults,
}

impl Default for State {
    fn default() -> State {
        State::new()
    }
}

impl State {
    /// Creates the empty state that precedes the first entry, at revision 1.
    pub fn new() -> State {
        State {
            applied_index: 0,
            level: FIRST_LEVEL,
            time_ms: 0,
            store: Store::new(),
            sessions: Sessions::new(),
            locks: Locks::new(),
            consumers: Consumers::default(),
            metadata: Metadata::default(),
            runs: Runs::default(),
            view: None,
            check: Check::default(),
            partial_entry: None,
            incremental_delete: None,
            paused_transaction: None,
            replaced_store: None,
            paused_release: None,
            replaced_locks: None,
            resolved: Vec::new(),
            withdrawn: Vec::new(),
            tree_results: znode::EntryResults::default(),
        }
    }

    /// Returns this new or restored state with other thresholds than the defaults.
    #[must_use]
    pub fn with_tuning(mut self, tuning: StateTuning) -> State {
        assert!(!self.is_within_entry(), "a paused delete would restore the old thresholds");
        assert!(
            tuning.deferred_deletes_max > 0 && tuning.hidden_steps_max > 0,
            "the thresholds must allow progress"
        );
        self.store.keys.tuning = tuning;
        self
    }

    /// Returns the thresholds of this state.
    pub fn tuning(&self) -> StateTuning {
        self.store.keys.tuning
    }

    /// Takes on the contents of `restored`, and keeps the thresholds. Returns the previous state.
    #[must_use = "dropping a large state at once is slow"]
    pub fn replace(&mut self, restored: State) -> State {
        std::mem::replace(self, restored.with_tuning(self.tuning()))
    }

    /// Assembles a state from the header and the restored tables of a snapshot.
    pub(crate) fn restored(
        header: &Header,
        store: Store,
        consumers: Consumers,
        metadata: Metadata,
        sessions: Sessions,
        locks: Locks,
    ) -> State {
        let Header { applied_index, level, time_ms, .. } = *header;
        State {
            applied_index,
            level,
            time_ms,
            store,
            sessions,
            locks,
            consumers,
            metadata,
            ..State::new()
        }
    }
}

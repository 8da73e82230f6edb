//! Hands committed entries to the state machine in bounded chunks. A chunk is handed out only after
//! the previous one is applied. The remaining entries wait in the log on disk, so they need no
//! memory.

use std::collections::VecDeque;

use crate::core::Core;
use crate::{Batch, Load, LoadId, LogId, LogIndex, More, RoleKind};

/// Committed entries that are no longer in memory, read back from the log.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Replay {
    load: Option<LoadId>,
    loaded: VecDeque<Batch>,
}

impl Core {
    pub(crate) fn applied_index(&self) -> LogIndex {
        self.applied_index
    }

    pub(crate) fn applied(&mut self, upto: LogIndex) {
        assert!(upto <= self.applying_index);
        self.applied_index = self.applied_index.max(upto);
    }

    /// Moves the applied index to `index` after the state machine has loaded a snapshot.
    pub(super) fn skip_to(&mut self, index: LogIndex) {
        self.applying_index = index;
        self.applied_index = index;
        self.replay = Replay::default();
    }

    /// The highest index that this node can apply from its own log. This is the commit index,
    /// unless an unreadable entry comes first.
    pub(crate) fn appliable_index(&self) -> LogIndex {
        self.commit_index.min(self.log.readable_upto())
    }

    /// Adds committed entries to the next `Ready`, from the entry cache or from entries that the
    /// caller has read back from disk.
    pub(super) fn emit_committed(&mut self) -> More {
        if self.applied_index < self.applying_index && !self.bugs().hands_out_unapplied() {
            return More::No;
        }
        let mut available_bytes = self.config.committed_bytes_per_ready;
        let upto = self.appliable_index();
        let out = &mut self.out.committed;
        while self.applying_index < upto {
            let next = self.applying_index.next();
            let before = out.len();
            let bytes = if let Some(newest) = self.replay.loaded.back() {
                let upto = upto.min(newest.last());
                let loaded = self.replay.loaded.iter().filter(|batch| batch.last() >= next);
                // Hand out all entries that were read back from disk, without a byte limit, because
                // `load_bytes_max` has already bounded them. The caller can then read the next
                // entries while it applies these.
                crate::batch::take_front(loaded, next, upto, u64::MAX, out)
            } else if self.log.cached_from() <= next {
                self.log.cache.take(next, upto, available_bytes, out)
            } else {
                if self.replay.load.is_none() {
                    self.replay.load = Some(self.load(next, upto));
                }
                return More::No;
            };
            if out.len() == before {
                return More::Yes;
            }
            self.applying_index = out.last().expect("an entry was just added").last();
            self.replay.loaded.retain(|batch| batch.last() > self.applying_index);
            available_bytes = available_bytes.saturating_sub(bytes);
        }
        More::No
    }

    /// Asks the caller to read evicted entries from the log, starting at `first` and ending no
    /// later than `upto`.
    pub(crate) fn load(&mut self, first: LogIndex, upto: LogIndex) -> LoadId {
        let (id, bytes_max) = (LoadId(self.next_id()), self.config.load_bytes_max);
        let last = self.log.cached_from().prev().min(upto);
        self.out.loads.push(Load { id, first, last, bytes_max });
        id
    }

    /// Returns true if the disk read `load` fetches entries for the local state machine, rather
    /// than for a peer.
    pub(crate) fn replays(&self, load: LoadId) -> bool {
        self.replay.load == Some(load)
    }

    pub(crate) fn replay(&mut self, batches: Option<Vec<Batch>>) {
        let next = self.applying_index.next();
        self.replay = Replay { load: None, loaded: self.log.checked_load(next, batches).into() };
    }

    pub(crate) fn purged(&mut self, log_start: LogId) {
        if log_start.index > self.log.start().index {
            assert!(log_start.index <= self.applied_index);
            assert!(log_start.index <= self.log.durable().index);
            self.log.purge(log_start);
        }
    }

    /// Drops applied entries up to `replicated` from the cache, except for a short tail. Their
    /// memory is then reused while it is still in the CPU cache.
    pub(crate) fn release_entries(&mut self, replicated: LogIndex) {
        self.log.evict(replicated.min(self.applied_index), self.config.retained_bytes_max);
    }

    /// Shrinks the cache to its limit. A leader keeps uncommitted entries beyond the limit, because
    /// it still counts and sends them.
    pub(super) fn evict(&mut self, role: RoleKind) {
        let bytes_max = self.config.cache_bytes_max;
        if self.bugs().unapplied_kept() {
            self.log.evict(self.applying_index, bytes_max);
        } else if role == RoleKind::Leader {
            let bytes_max = bytes_max.saturating_add(self.log.cache.uncommitted_bytes());
            self.log.evict(self.commit_index, bytes_max);
        } else {
            self.log.evict(self.log.last_index(), bytes_max);
        }
    }
}

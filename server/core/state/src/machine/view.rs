//! Opens, streams and closes the view: a copy-on-write, point-in-time copy of the state from which
//! a checkpoint is written. See [`crate::snapshot`].

use mutant::Mutant;

use super::State;
use crate::deferred_drop::DeferredDrop;
use crate::feed::directory::Runs;
use crate::history::{History, RevisionMeta};
use crate::level::SCALE_LEVEL;
use crate::lock::Lock;
use crate::record_size;
use crate::snapshot::records::{Counts, Framing, Header, HistoryBounds};
use crate::snapshot::{Tables, View, ViewProgress, packed, records};

impl State {
    /// Returns a view at the current applied index. A view is a point-in-time copy of the state,
    /// used to write a checkpoint. It uses memory only for data that changes before it is written.
    ///
    /// Requires: no key is [unpurged](State::unpurged), all compacted changes are
    /// [freed](State::untrimmed), and no entry is [partially applied](State::is_within_entry).
    pub fn view(&self) -> View {
        self.view_from(self.feed().tail_from(), &self.runs)
    }

    /// Like [`State::view`], but omits all changes, also those that no run holds. A node that
    /// restarts from that checkpoint [lacks](State::missing_history) its window. Below
    /// [`SCALE_LEVEL`], the format does not allow that, and nothing is omitted.
    pub fn view_without_history(&self) -> View {
        let held_from = Some(self.store.revision + 1);
        if !self.may_omit_history() || self.feed().tail_from() == held_from {
            return self.view();
        }
        // Only the window keeps the previous values of a run, so the runs of a lost window must
        // never rebuild a later window.
        let mut runs = self.runs.clone();
        runs.distrust_from(self.feed().window_from());
        self.view_from(held_from, &runs)
    }

    /// Whether a view may omit the history. The snapshot format allows that only from
    /// [`SCALE_LEVEL`] on, and cannot express that the change of the first revision is missing.
    fn may_omit_history(&self) -> bool {
        self.level >= SCALE_LEVEL && self.store.revision > 1
    }

    /// Returns a view that omits the changes before the revision `held_from`, and lists `runs`.
    fn view_from(&self, held_from: Option<u64>, runs: &Runs) -> View {
        assert!(!self.is_within_entry(), "a view cannot start within an entry");
        assert_eq!(self.untrimmed(), 0, "a view must not contain compacted changes");
        let State { store, consumers, metadata, sessions, locks, .. } = self;
        let mut header = self.header(self.hash());
        let plain_bytes = self.plain_bytes(&header);
        header.state_bytes = plain_bytes + header.keys_located_bytes;
        let history_bytes = held_from.and_then(|revision| self.omit_before(revision, &mut header));
        let history_bytes = history_bytes.unwrap_or(self.history_bytes_max());
        let bytes_max = self.checkpoint_bytes_max(&header, plain_bytes + history_bytes);
        let tables = Tables { store, consumers, metadata, sessions, locks, runs };
        View::new(header, bytes_max, self.hash_items(), tables)
    }

    /// Changes `header` so that the checkpoint omits the revisions before `held_from`, and returns
    /// an upper bound on the size of the other changes. Returns `None` without a history.
    fn omit_before(&self, held_from: u64, header: &mut Header) -> Option<u64> {
        let changes = self.store.history.as_ref()?.changes();
        header.history_bounds.as_mut()?.held_from = held_from;
        (header.counts.changes, header.located_bytes) = (0, header.keys_located_bytes);
        let mut bytes = 0;
        for change in changes.from(changes.first_of(held_from)) {
            header.counts.changes += 1;
            if change.before.location().is_some() {
                header.located_bytes += record_size::located_bytes(change.before.value.bytes());
            }
            bytes += record_size::change_bytes_max(change);
        }
        Some(bytes)
    }

    /// Opens a [view](State::view) that the state itself holds.
    ///
    /// Requires: no such view is open, and [`State::view`] may be called.
    pub fn view_begin(&mut self) {
        assert!(self.view.is_none(), "only one view may be open");
        self.view = Some(self.view());
    }

    /// Returns the log slots (log files) that store the values of the checkpoint being written.
    ///
    /// Requires: [`State::view_begin`] has opened a point-in-time view of the state.
    pub fn view_slots(&self) -> &[u32] {
        self.view.as_ref().expect("a view is open").slots()
    }

    /// Appends the next piece of the checkpoint to `out`; see [`View::next`].
    ///
    /// Requires: [`State::view_begin`] has opened a point-in-time view of the state, and
    /// `bytes_max` is not 0.
    pub fn view_next(&mut self, bytes_max: usize, out: &mut Vec<u8>) -> ViewProgress {
        self.view.as_mut().expect("a view is open").next(bytes_max, out)
    }

    /// Returns whether the written items match the state hash; see [`View::is_valid`].
    ///
    /// Requires: a point-in-time view of the state is open, and [`State::view_next`] has returned
    /// all of its bytes.
    pub fn view_is_valid(&self) -> bool {
        self.view.as_ref().expect("a view is open").is_valid()
    }

    /// Takes the tables that have been written; see [`View::release_streamed`].
    pub fn view_release_streamed(&mut self) -> Option<DeferredDrop> {
        self.view.as_mut()?.release_streamed()
    }

    /// Closes the checkpoint's point-in-time view, even if it is not completely written, and
    /// returns its trees so that the caller can free them in steps. Returns `None` if no view is
    /// open.
    pub fn view_end(&mut self) -> Option<DeferredDrop> {
        self.view.take().map(View::into_deferred_drop)
    }

    /// Returns an upper bound on the size of a checkpoint taken now. The bound is exact if the
    /// state keeps no history. Scans the sessions, locks and change feed consumers, but not the
    /// keys or the history. It includes the whole window, although runs may hold most of it.
    pub fn view_bytes_estimate(&self) -> u64 {
        self.estimate_with(self.history_bytes_max())
    }

    /// Like [`State::view_bytes_estimate`], for [`State::view_without_history`].
    pub fn smallest_view_bytes(&self) -> u64 {
        self.estimate_with(if self.may_omit_history() { 0 } else { self.history_bytes_max() })
    }

    fn estimate_with(&self, history_bytes: u64) -> u64 {
        // The hash does not affect the size, and computing it would visit the unpurged keys.
        let header = self.header(0);
        self.checkpoint_bytes_max(&header, self.plain_bytes(&header) + history_bytes)
    }

    fn history_bytes_max(&self) -> u64 {
        self.store.history.as_ref().map_or(0, History::encoded_bytes_max)
    }

    fn checkpoint_bytes_max(&self, header: &Header, plain_bytes: u64) -> u64 {
        let bytes = plain_bytes + self.runs.encoded_bytes();
        if header.framing() == Framing::Packed { packed::bytes_max(bytes) } else { bytes }
    }

    /// Returns the size of the header and of the plain records before the history, with locations
    /// instead of large values.
    fn plain_bytes(&self, header: &Header) -> u64 {
        let sessions =
            self.sessions.table.iter().map(|(_, session)| records::session_bytes(session));
        let consumers = self.consumers.iter().map(|(name, _)| records::consumer_bytes(name));
        let lock_bytes =
            |(name, lock): (&[u8], &Lock)| records::lock_bytes(header.framing(), name, lock);
        let locks = self.locks.table.iter().map(lock_bytes);
        let heads = (header.counts.sum() - header.counts.changes - header.counts.runs)
            * header.framing().prefix_bytes() as u64;
        let others = sessions.sum::<u64>() + locks.sum::<u64>() + consumers.sum::<u64>();
        let others = others + heads + header.counts.leases * records::LEASE_BYTES as u64;
        let metadata =
            self.metadata.iter().map(|(_, value)| records::METADATA_HEADER_BYTES + value.len());
        let others = others + metadata.sum::<usize>() as u64;
        header.bytes() as u64
            + others
            + self.store.keys.encoded_bytes()
            + self.store.logs.totals.encoded_bytes
    }

    fn header(&self, hash: u128) -> Header {
        let history = self.store.history.as_ref();
        let logs = &self.store.logs;
        let keys_located_bytes = self.store.keys.located_bytes() + logs.totals.located_bytes;
        Header {
            level: self.level,
            applied_index: self.applied_index - u64::from(mutant::is(Mutant::IndexApart)),
            time_ms: self.time_ms,
            revision: self.store.revision,
            grants: self.locks.grants,
            sessions_opened: self.sessions.opened,
            counts: Counts {
                consumers: self.consumers.len() as u64,
                metadata: self.metadata.len() as u64,
                sessions: self.sessions.table.len(),
                leases: self.sessions.leases.table.len(),
                locks: self.locks.table.len(),
                keys: self.store.keys.len(),
                logs: logs.totals.records,
                changes: history.map_or(0, History::len),
                runs: self.runs.len(),
            },
            located_bytes: keys_located_bytes + history.map_or(0, History::located_bytes),
            hash,
            hidden_below: self.store.hidden_below,
            history_bounds: history.map(|history| HistoryBounds {
                floor: history.floor(),
                kept_from: history.kept_from(),
                held_from: history.held_from(),
                feed_from: history.feed_from(),
            }),
            state_bytes: 0,
            history_bytes: 0,
            keys_located_bytes,
            forgotten_log_revision: logs.forgotten_revision,
            newest_meta: history
                .filter(|history| history.has_revisions(self.store.revision))
                .map_or_else(RevisionMeta::default, History::newest_meta),
        }
    }
}

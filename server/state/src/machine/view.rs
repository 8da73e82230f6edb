//! Opens, streams and closes the view: a copy-on-write, point-in-time copy of the state from which
//! a checkpoint is written. See [`crate::snapshot`].
//!
//! Also restores the history that a checkpoint or a snapshot omits, from runs or from a peer. No
//! method here changes the replicated state or its hash.

use std::ops::Range;

use mutant::Mutant;
use protocol::ChangePosition;

use super::State;
use crate::deferred_drop::DeferredDrop;
use crate::feed::Feed;
use crate::feed::directory::Runs;
use crate::history::backfill::Backfill;
use crate::history::page::{InvalidHistory, NextPage};
use crate::history::{History, RevisionMeta};
use crate::keys::Keys;
use crate::lock::Lock;
use crate::record_size;
use crate::snapshot::records::{Counts, Framing, Header, HistoryBounds};
use crate::snapshot::{Tables, View, ViewProgress, packed, records};
use crate::store::{RevisionError, Store};

impl State {
    /// Returns a view at the current applied index. A view is a point-in-time copy of the state,
    /// used to write a checkpoint. It uses memory only for data that changes before it is written.
    ///
    /// Requires: no key is [unpurged](State::unpurged), all compacted changes are
    /// [freed](State::untrimmed), and no entry is [partially applied](State::is_within_entry).
    pub fn view(&self) -> View {
        assert!(!self.is_within_entry(), "a view cannot start within an entry");
        assert_eq!(self.untrimmed(), 0, "a view must not contain compacted changes");
        let State { store, consumers, metadata, sessions, locks, runs, .. } = self;
        let mut header = self.header(self.hash());
        let plain_bytes = self.plain_bytes(&header);
        header.state_bytes = plain_bytes + store.keys.located_bytes();
        let history_bytes = self.omit_written(&mut header).unwrap_or(self.history_bytes_max());
        let bytes_max = self.checkpoint_bytes_max(&header, plain_bytes + history_bytes);
        let tables = Tables { store, consumers, metadata, sessions, locks, runs };
        View::new(header, bytes_max, self.hash_items(), tables)
    }

    /// Changes `header` so that the checkpoint omits the revisions that runs hold, and returns an
    /// upper bound on the size of the other changes. Returns `None` if runs hold no revision.
    fn omit_written(&self, header: &mut Header) -> Option<u64> {
        let held_from = self.feed().tail_from()?;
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
    /// keys or the history. It includes the whole window, because a full disk stops the runs.
    pub fn view_bytes_estimate(&self) -> u64 {
        // The hash does not affect the size, and computing it would visit the unpurged keys.
        let header = self.header(0);
        self.checkpoint_bytes_max(&header, self.plain_bytes(&header) + self.history_bytes_max())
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
        header.bytes() as u64 + others + self.store.keys.encoded_bytes()
    }

    fn header(&self, hash: u128) -> Header {
        let history = self.store.history.as_ref();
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
                changes: history.map_or(0, History::len),
                runs: self.runs.len(),
            },
            located_bytes: self.store.keys.located_bytes()
                + history.map_or(0, History::located_bytes),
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
            keys_located_bytes: self.store.keys.located_bytes(),
            // Whether an empty, complete history still has a time differs between replicas.
            newest_meta: history
                .filter(|history| history.len() > 0 || !history.is_complete())
                .map_or_else(RevisionMeta::default, History::newest_meta),
        }
    }
}

impl State {
    /// Returns the retained revisions whose changes this node lacks, because it has installed a
    /// snapshot without history.
    pub fn missing_history(&self) -> Option<Range<u64>> {
        let history = self.store.history.as_ref().filter(|history| !history.is_complete())?;
        Some(history.kept_from()..history.held_from())
    }

    /// Returns the feed: the history on this node's disk.
    pub fn feed(&self) -> Feed<'_> {
        Feed::new(&self.store, &self.runs)
    }

    /// Returns the directory of runs, which is local to this node.
    pub fn runs_mut(&mut self) -> &mut Runs {
        &mut self.runs
    }

    /// Forgets up to `runs_max` runs, or their values, that have left the history.
    pub fn trim_runs(&mut self, runs_max: usize) {
        if let Some(history) = &self.store.history {
            self.runs.trim(history, runs_max);
        }
    }

    /// Gives up all runs, and the compacted changes that wait for one, to free disk space.
    pub fn discard_runs(&mut self) {
        self.runs.discard(self.store.history.as_ref().map_or(0, History::kept_from));
    }

    /// Frees the compacted changes although some wait for a run, which leaves a gap in the feed.
    pub fn drop_backlog(&mut self) {
        self.store.trim(u64::MAX);
    }

    /// Takes over the runs of the older state that this snapshot replaces. They cannot rebuild this
    /// state's window, whose previous values are elsewhere.
    pub fn adopt_runs(&mut self, runs: Runs) {
        if runs.next_start(self.revision().into()).is_none() {
            let kept_from = self.feed().window_from();
            self.runs = runs;
            self.runs.distrust_from(kept_from);
        }
    }

    /// Returns the parts that [`restore_window`](crate::restore_window) changes.
    pub(crate) fn store_and_runs(&mut self) -> (&mut Store, &mut Runs) {
        (&mut self.store, &mut self.runs)
    }

    /// Returns a copy-on-write clone of the key index.
    pub(crate) fn clone_keys(&self) -> Keys {
        self.store.keys.clone()
    }

    /// Fails unless this node has the whole retained history.
    pub fn check_history(&self) -> Result<(), RevisionError> {
        self.missing_history()
            .map_or(Ok(()), |missing| Err(RevisionError::Missing { revision: missing.end - 1 }))
    }

    /// Selects about `bytes_max` bytes of the changes that end at the position `end`, for a peer.
    pub fn history_page(&self, end: ChangePosition, bytes_max: usize) -> NextPage {
        match &self.store.history {
            Some(history) if end <= self.revision().into() => history.page(end, bytes_max),
            Some(_) | None => NextPage::End,
        }
    }

    /// Whether [`State::backfill`] may be called now.
    pub fn can_backfill(&self) -> bool {
        // A partially applied entry may be editing a copy of the store, which would replace the
        // extended history.
        !self.is_within_entry() && self.unpurged() == 0
    }

    /// Moves about `changes_max` received changes to the front of the history. After an error, the
    /// state is still valid, and `backfill` must be dropped.
    ///
    /// Requires: [`State::can_backfill`], and `backfill` has served no other state.
    pub fn backfill(
        &mut self,
        backfill: &mut Backfill,
        changes_max: usize,
    ) -> Result<(), InvalidHistory> {
        assert!(self.can_backfill());
        let Some(history) = &mut self.store.history else { return Ok(()) };
        backfill.apply(history, &self.store.keys, changes_max)
    }
}

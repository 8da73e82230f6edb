//! Opens, streams and closes the view: a copy-on-write, point-in-time copy of the state from which
//! a checkpoint is written. See [`crate::snapshot`].
//!
//! Also sends and receives the history that a snapshot omits. No method here changes the replicated
//! state or its hash.

use std::ops::Range;

use mutant::Mutant;
use protocol::ChangePosition;

use super::State;
use crate::deferred_drop::DeferredDrop;
use crate::history::backfill::Backfill;
use crate::history::page::{InvalidHistory, NextPage};
use crate::history::{History, RevisionMeta};
use crate::keys::Keys;
use crate::lock::Lock;
use crate::snapshot::records::{Counts, Framing, Header, HistoryBounds};
use crate::snapshot::{Tables, View, ViewProgress, packed, records};
use crate::store::RevisionError;

impl State {
    /// Returns a view at the current applied index. A view is a point-in-time copy of the state, used
    /// to write a checkpoint. It uses memory only for data that changes before it is written.
    ///
    /// Requires: no key is [unpurged](State::unpurged), all compacted changes are
    /// [freed](State::untrimmed), and no entry is [partially applied](State::is_within_entry).
    pub fn view(&self) -> View {
        assert!(!self.is_within_entry(), "a view cannot start within an entry");
        assert_eq!(self.untrimmed(), 0, "a view must not contain compacted changes");
        let State { store, consumers, metadata, sessions, locks, .. } = self;
        let mut header = self.header(self.hash());
        let plain_bytes = self.plain_bytes(&header);
        header.state_bytes = plain_bytes + store.keys.located_bytes();
        let bytes_max = self.checkpoint_bytes_max(&header, plain_bytes);
        let tables = Tables { store, consumers, metadata, sessions, locks };
        View::new(header, bytes_max, self.hash_items(), tables)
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
    /// keys or the history.
    pub fn view_bytes_estimate(&self) -> u64 {
        // The hash does not affect the size, and computing it would visit the unpurged keys.
        let header = self.header(0);
        self.checkpoint_bytes_max(&header, self.plain_bytes(&header))
    }

    fn checkpoint_bytes_max(&self, header: &Header, plain_bytes: u64) -> u64 {
        let bytes = plain_bytes + self.store.history.as_ref().map_or(0, History::encoded_bytes_max);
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
        let heads =
            (header.counts.sum() - header.counts.changes) * header.framing().prefix_bytes() as u64;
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
            },
            located_bytes: self.store.keys.located_bytes()
                + history.map_or(0, History::located_bytes),
            hash,
            hidden_below: self.store.hidden_below,
            history_bounds: history.map(|history| HistoryBounds {
                floor: history.floor(),
                kept_from: history.kept_from(),
                held_from: history.held_from(),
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

//! Sends history to a peer that lacks it, and adds the history that this node lacks. No method here
//! changes the replicated state or its hash.

use std::ops::Range;

use protocol::ChangePosition;

use super::State;
use crate::history::backfill::Backfill;
use crate::history::page::{InvalidHistory, NextPage};
use crate::keys::Keys;
use crate::logs::Logs;
use crate::store::RevisionError;

impl State {
    /// Returns the retained revisions whose changes this node lacks, because it has installed a
    /// snapshot without history.
    pub fn missing_history(&self) -> Option<Range<u64>> {
        let history = self.store.history.as_ref().filter(|history| !history.is_complete())?;
        Some(history.kept_from()..history.held_from())
    }

    /// Returns copy-on-write clones of the key index and the table of logs.
    pub(crate) fn clone_values(&self) -> (Keys, Logs) {
        (self.store.keys.clone(), self.store.logs.clone())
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

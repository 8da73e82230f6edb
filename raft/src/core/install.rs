//! Installs a snapshot when the leader's log no longer has the entries that this node needs.
//!
//! The core only decides; the caller transfers the bytes. An install is cancelled when the term
//! changes, and as soon as the log catches up, because the state machine must not move backwards.

use crate::core::Core;
use crate::{
    AppendOutcome, Batch, Event, InstallId, LogId, LogIndex, NodeId, SendId, SnapshotMeta,
    SnapshotOrder, StepError,
};

/// One attempt to install a snapshot.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Install {
    id: InstallId,
    pub(super) meta: SnapshotMeta,
    from: NodeId,
    send: SendId,
    /// Whether the term has changed since the install began. If so, the next `Ready` cancels the
    /// install.
    pub(super) is_outdated: bool,
}

impl Core {
    /// Tells the caller to receive a snapshot, unless it is already receiving this one.
    pub(crate) fn begin_install(&mut self, from: NodeId, meta: SnapshotMeta, send: SendId) {
        let known = |i: &Install| !i.is_outdated && (i.from, i.send) == (from, send);
        if self.install.as_ref().is_some_and(known) {
            return;
        }
        self.stop_install();
        let id = InstallId(self.next_id());
        self.order(SnapshotOrder::Install { id, meta: meta.clone(), from, send });
        self.install = Some(Install { id, meta, from, send, is_outdated: false });
    }

    /// Checks that an append is consistent with the snapshot being installed. If the append reaches
    /// the snapshot's last index, the entry there must have the snapshot's term. Otherwise the
    /// install would drop acknowledged entries.
    pub(crate) fn check_against_install(
        &self,
        upto: LogIndex,
        batches: &[Batch],
    ) -> Result<(), StepError> {
        let Some(Install { meta: SnapshotMeta { last, .. }, .. }) = &self.install else {
            return Ok(());
        };
        let sent = batches.iter().find(|b| (b.first()..=b.last()).contains(&last.index));
        let term = sent.map(Batch::term).or_else(|| self.log.term(last.index));
        if upto >= last.index && term != Some(last.term) {
            return Err(StepError::ContradictsMatched { index: last.index });
        }
        Ok(())
    }

    /// Finishes the install `id`, unless it was cancelled. On success, returns the snapshot's last
    /// index.
    pub(crate) fn end_install(&mut self, id: InstallId, ok: bool) -> Option<LogIndex> {
        let ended = self.install.take_if(|current| current.id == id)?;
        let last = ended.meta.last;
        if ok {
            self.install(ended.meta);
            return Some(last.index);
        }
        if !ended.is_outdated {
            // The install failed, so send a rejection to the snapshot's sender, with the committed
            // entry as the hint. Send it even if no leader is known, because the sender is waiting
            // for it.
            let hint = self.log.id(self.commit_index).expect("the log reaches the commit index");
            let outcome = AppendOutcome::Rejected { prev: last, hint };
            self.send(ended.from, self.append_reply(outcome));
        }
        None
    }

    /// Applies a received snapshot to the log. If the log contains the snapshot's last entry, the
    /// entries after it are kept. Otherwise the whole log is discarded.
    fn install(&mut self, mut meta: SnapshotMeta) {
        let last = meta.last;
        assert!(last.index > self.applying_index);
        if self.bugs().membership_kept_on_install() {
            meta.membership = self.log.membership().clone();
        }
        if self.keeps_log(last) {
            self.commit_to(last.index);
            let was = self.log.membership().clone();
            self.log.covered_by_snapshot(meta);
            if *self.log.membership() != was {
                // Report the new membership. It changed because the snapshot covers a membership
                // entry that was unreadable in the log.
                self.emit(Event::MembershipChanged);
            }
        } else {
            if self.log.last_index() > self.commit_index {
                self.emit(Event::Truncated { from: self.commit_index.next() });
            }
            self.log.reset(meta, self.commit_index);
            self.forget_barrier(LogIndex(0));
            self.commit_index = self.commit_index.max(last.index);
            self.emit(Event::MembershipChanged);
        }
        self.skip_to(last.index);
    }

    fn keeps_log(&self, last: LogId) -> bool {
        let reaches_it = self.log.last_index() >= last.index;
        self.log.contains(last) || (reaches_it && self.bugs().install_keeps_conflicting_tail())
    }

    /// Cancels the snapshot install in progress if it is obsolete: either the term has changed, or
    /// the node can now reach the snapshot's state from its own log.
    pub(crate) fn stop_outdated_install(&mut self) {
        let reached = self.appliable_index();
        let is_over = |i: &Install| i.is_outdated || i.meta.last.index <= reached;
        if self.install.as_ref().is_some_and(is_over) {
            self.stop_install();
        }
    }

    fn stop_install(&mut self) {
        if let Some(install) = self.install.take() {
            self.order(SnapshotOrder::StopInstalling { id: install.id });
        }
    }
}

//! Persists the start and the end of recovery. A recovering node does not count toward quorums.
//!
//! A node starts recovery when it is added or rebuilt. It also starts recovery when a message from
//! the leader shows that the node has lost acknowledged entries. The Raft core decides when
//! recovery may end. The end is persisted before the node counts toward quorums again, because
//! peers rely on it even after a crash.
//!
//! A node that discards its data to make room for a snapshot needs no recovery. It first persists
//! its term, its vote and its last entry, together with a flag. Every start with that flag deletes
//! the log before it opens it, so a crash at any point leaves an empty node that keeps its
//! promises. Release 0.1.6 cannot read that record, so a node that may still be rolled back starts
//! a recovery instead. See `docs/decisions/0086-discards-and-fresh-checks.md`.

use std::path::Path;

use engine::disk::Disk;
use engine::{EngineError, Meta, OpenError};
use raft::{LogIndex, Micros, RecoveryId};
use state::RELEASE_0_2_LEVEL;

use crate::context::Context;
use crate::error::ReplicaError;
use crate::input::Outbox;
use crate::membership::LocalMembership;
use crate::timing::SPACE_RETRY_US;

/// Persists whether this node is recovering, and so cannot vote. The status is stored in the node's
/// membership record.
#[derive(Debug)]
pub(crate) struct Recovery {
    /// This node's membership record, as persisted in `META`.
    record: LocalMembership,
    /// Retry time after the disk was too full to record the end of recovery.
    retry_at: Option<Micros>,
    /// Set if the next call of [`Recovery::persist`] records that the node discards its data. The
    /// value is the cluster's feature level.
    discard_requested: Option<u16>,
}

/// Deletes the log and the checkpoints of a directory whose node has decided to discard them, and
/// gives the empty log the new, random `log_id`. Must be called before the directory is opened, with
/// its lock held. `open_disk` is called once for each step.
pub fn finish_discard<D: Disk, E: From<OpenError>>(
    mut open_disk: impl FnMut() -> Result<D, E>,
    dir: &Path,
    log_id: u128,
) -> Result<(), E> {
    // A missing or invalid `META` is reported when the log is opened.
    let meta = engine::read_meta(open_disk()?, dir).ok();
    let record = meta.and_then(|meta| LocalMembership::decode(&meta.application).ok());
    let Some(mut record) = record.filter(|record| record.is_discarding) else { return Ok(()) };
    // The files go first, because a full disk may have no room for a new `META`.
    engine::remove_log(open_disk()?, dir)?;
    engine::change_meta(open_disk()?, dir, |meta| meta.log_id = log_id)?;
    record.is_discarding = false;
    Ok(engine::change_meta(open_disk()?, dir, |meta| meta.application = record.encode())?)
}

/// Returns an ID for the recovery from the loss of this log. No log is lost twice.
fn recovery_id_of(meta: &Meta) -> RecoveryId {
    let folded = (meta.log_id ^ meta.log_id >> 64) & u128::from(u64::MAX);
    RecoveryId(u64::try_from(folded).expect("the mask leaves 64 bits").max(1))
}

impl Recovery {
    pub(crate) fn new(record: LocalMembership) -> Recovery {
        Recovery { record, retry_at: None, discard_requested: None }
    }

    /// Index of the membership entry that admitted this node; 0 for initial members.
    pub(crate) fn admitted(&self) -> LogIndex {
        self.record.admitted
    }

    /// Decides to discard this node's data, in a cluster at the feature level `level`.
    pub(crate) fn request_discard(&mut self, level: u16) {
        self.discard_requested = Some(level);
    }

    /// Whether the next start will find an empty log. The replica must then stop, and send no more
    /// Raft messages.
    pub(crate) fn is_discarding(&self) -> bool {
        self.record.is_discarding
    }

    /// Persists changes of the Raft core's recovery state. Must run before anything more is
    /// appended to the log.
    pub(crate) fn persist(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
    ) -> Result<(), ReplicaError> {
        if let Some(level) = self.discard_requested.take() {
            self.persist_discard(cx, level)?;
        }
        if self.record.is_discarding {
            return Ok(());
        }
        self.persist_start(cx)?;
        self.persist_end(cx)
    }

    fn persist_discard(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        level: u16,
    ) -> Result<(), ReplicaError> {
        let keeps_vote = level >= RELEASE_0_2_LEVEL && cx.raft.recovery_id().is_none();
        let record = LocalMembership {
            discarded: keeps_vote.then(|| cx.raft.discard()),
            doubt: (!keeps_vote).then(|| recovery_id_of(cx.engine.meta())),
            // An empty log implies the initial membership, in which this node must not campaign.
            admitted: self.record.admitted.max(LogIndex(1)),
            is_discarding: true,
            ..self.record.clone()
        };
        match cx.engine.set_application_meta(record.encode()) {
            Err(EngineError::NoSpace) => tracing::warn!(
                "no disk space even to record that this node discards its data; free some space"
            ),
            stored => {
                stored?;
                self.record = record;
                tracing::warn!(
                    keeps_vote,
                    "discarding this node's outdated data to make room for a snapshot; more disk \
                     space or memory avoids this"
                );
            }
        }
        Ok(())
    }

    fn persist_start(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
    ) -> Result<(), ReplicaError> {
        let doubt = cx.raft.recovery_id();
        if doubt.is_none() || doubt == self.record.doubt {
            return Ok(());
        }
        tracing::error!(
            "this node has lost entries that it had acknowledged and cannot vote until it has \
             caught up; check whether an older copy of its data directory was restored, or \
             another process is running on a copy"
        );
        let record = LocalMembership { doubt, ..self.record.clone() };
        // A full disk is fatal here. If the node continued without the record, a restart could make
        // it forget that it is recovering, and it would vote too early.
        cx.engine.set_application_meta(record.encode())?;
        self.record = record;
        Ok(())
    }

    /// Removes the recovery ID and the record of a discarded log, each once it is obsolete.
    fn persist_end(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
    ) -> Result<(), ReplicaError> {
        let ends_recovery = cx.raft.can_end_recovery();
        let forgets = self.record.discarded.is_some() && cx.raft.can_forget_discarded();
        if !(ends_recovery || forgets) || self.retry_at.is_some_and(|until| cx.now < until) {
            return Ok(());
        }
        let record = LocalMembership {
            doubt: self.record.doubt.filter(|_| !ends_recovery),
            discarded: self.record.discarded.filter(|_| !forgets),
            ..self.record.clone()
        };
        // This write blocks, but it is small and happens once per recovery.
        match cx.engine.set_application_meta(record.encode()) {
            Err(EngineError::NoSpace) => {
                if ends_recovery && self.retry_at.is_none() {
                    tracing::warn!(
                        "no disk space to record that this node may vote; it cannot vote yet"
                    );
                }
                self.retry_at = Some(cx.now.plus(SPACE_RETRY_US));
            }
            stored => {
                stored?;
                (self.record, self.retry_at) = (record, None);
                if ends_recovery {
                    cx.raft.end_recovery();
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::simulated::charter;
    use crate::testing::Fixture;

    #[test]
    fn start_of_recovery_is_persisted() {
        let (mut node, mut recovery) = (Fixture::follower(), Recovery::new(charter(3)));
        recovery.persist(&mut node.cx()).unwrap();
        assert!(node.engine.meta().application.is_empty());
        // The leader's heartbeat claims that this node has acknowledged entry 1, but the node's log
        // is empty.
        node.heartbeat(LogIndex(1));
        recovery.persist(&mut node.cx()).unwrap();
        let stored = LocalMembership::decode(&node.engine.meta().application).unwrap();
        assert!(stored.doubt.is_some());
        assert_eq!(stored, recovery.record);
    }
}

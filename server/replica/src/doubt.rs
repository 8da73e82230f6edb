//! Persists the start and end of recovery, during which a node does not count toward quorums.
//!
//! A node starts recovery when it is added or rebuilt, or when its leader reports that it has lost
//! acknowledged entries. The Raft core decides when recovery may end. The end is persisted before
//! the node counts again, because peers rely on it across crashes.

use engine::EngineError;
use engine::disk::Disk;
use raft::Micros;

use crate::membership::LocalMembership;
use crate::{Outbox, Replica, ReplicaError};

/// Retry delay after the disk was too full to record the end of recovery.
const RETRY_US: u64 = 1_000_000;

impl<D: Disk, O: Outbox> Replica<D, O> {
    /// Persists changes of the Raft core's recovery state. Must run before anything more is
    /// appended to the log.
    pub(crate) fn mind_doubt(&mut self) -> Result<(), ReplicaError> {
        self.maybe_begin_doubt()?;
        self.maybe_end_doubt()
    }

    fn maybe_begin_doubt(&mut self) -> Result<(), ReplicaError> {
        let doubt = self.raft.recovery_id();
        if doubt.is_none() || doubt == self.charter.doubt {
            return Ok(());
        }
        tracing::error!(
            "this node has lost entries that it had acknowledged and cannot vote until it has \
             caught up; check whether an older copy of its data directory was restored, or \
             another process is running on a copy"
        );
        let charter = LocalMembership { doubt, ..self.charter.clone() };
        // A full disk is fatal here. Otherwise the node would catch up, restart without its
        // recovery state, and vote.
        self.engine.set_application_meta(charter.encode())?;
        self.charter = charter;
        Ok(())
    }

    fn maybe_end_doubt(&mut self) -> Result<(), ReplicaError> {
        if !self.raft.can_end_recovery() || self.doubts_until.is_some_and(|until| self.now < until)
        {
            return Ok(());
        }
        let charter = LocalMembership { doubt: None, ..self.charter.clone() };
        // This write blocks, but it is small and happens once per recovery.
        match self.engine.set_application_meta(charter.encode()) {
            Err(EngineError::NoSpace) => {
                if self.doubts_until.is_none() {
                    tracing::warn!(
                        "no disk space to record that this node may vote; it cannot vote yet"
                    );
                }
                self.doubts_until = Some(Micros(self.now.0 + RETRY_US));
            }
            stored => {
                stored?;
                self.charter = charter;
                self.raft.end_recovery();
            }
        }
        Ok(())
    }
}

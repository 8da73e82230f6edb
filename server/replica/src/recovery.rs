//! Persists the start and the end of recovery. A recovering node does not count toward quorums.
//!
//! A node starts recovery when it is added or rebuilt. It also starts recovery when a message from
//! the leader shows that the node has lost acknowledged entries. The Raft core decides when
//! recovery may end. The end is persisted before the node counts toward quorums again, because
//! peers rely on it even after a crash.

use engine::EngineError;
use engine::disk::Disk;
use raft::{LogIndex, Micros};

use crate::context::Context;
use crate::error::ReplicaError;
use crate::input::Outbox;
use crate::membership::LocalMembership;

/// Retry delay after the disk was too full to record the end of recovery.
const RETRY_US: u64 = 1_000_000;

/// Persists whether this node is recovering, and so cannot vote. The status is stored in the node's
/// membership record.
#[derive(Debug)]
pub(crate) struct Recovery {
    /// This node's membership record, as persisted in `META`.
    record: LocalMembership,
    /// Retry time after the disk was too full to record the end of recovery.
    retry_at: Option<Micros>,
}

impl Recovery {
    pub(crate) fn new(record: LocalMembership) -> Recovery {
        Recovery { record, retry_at: None }
    }

    /// Index of the membership entry that admitted this node; 0 for initial members.
    pub(crate) fn admitted(&self) -> LogIndex {
        self.record.admitted
    }

    /// Persists changes of the Raft core's recovery state. Must run before anything more is
    /// appended to the log.
    pub(crate) fn persist(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
    ) -> Result<(), ReplicaError> {
        self.persist_start(cx)?;
        self.persist_end(cx)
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

    fn persist_end(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
    ) -> Result<(), ReplicaError> {
        if !cx.raft.can_end_recovery() || self.retry_at.is_some_and(|until| cx.now < until) {
            return Ok(());
        }
        let record = LocalMembership { doubt: None, ..self.record.clone() };
        // This write blocks, but it is small and happens once per recovery.
        match cx.engine.set_application_meta(record.encode()) {
            Err(EngineError::NoSpace) => {
                if self.retry_at.is_none() {
                    tracing::warn!(
                        "no disk space to record that this node may vote; it cannot vote yet"
                    );
                }
                self.retry_at = Some(Micros(cx.now.0 + RETRY_US));
            }
            stored => {
                stored?;
                self.record = record;
                cx.raft.end_recovery();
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

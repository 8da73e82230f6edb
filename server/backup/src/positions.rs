//! Advances the counter of record positions past records that come from another cluster.
//!
//! The leader places an append after the stored records of its prefix, but the counter only rises
//! with such an append. If the copied records were trimmed first, positions would fall behind the
//! readers. A command that copies records therefore raises the counter to that of the source, whose
//! records may all be trimmed already. It restores an empty temporary log, which no watch of keys
//! sees. A cluster without logs gets one append to a temporary prefix instead.

use client::{Client, KeyRange, Lifetime, Operation, Session};
use ctl::connect::needs_upgrade;
use ctl::outcome::Failure;
use ctl::output::notice;
use protocol::{ErrorCode, LogAction, SEQUENTIAL_DIGITS, is_log_name, record_key, record_position};
use support::clock::Clock;

use crate::RETRY_TIMEOUT;

/// The highest positions that the source cluster of a copy had assigned.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CopiedPositions {
    /// The source's counter, or the highest copied key that has the form of a record.
    highest: u64,
    /// The source's revision, which numbers its sequential keys.
    revision: u64,
}

impl CopiedPositions {
    /// Records a copied key. Ignores a number that the cluster would not continue after, such as a
    /// time in nanoseconds.
    pub(crate) fn add(&mut self, key: &[u8]) {
        let position = key
            .split_last_chunk::<SEQUENTIAL_DIGITS>()
            .and_then(|(_, digits)| record_position(b"", digits));
        if let Some(position) = position
            && position > self.highest
            && position < state::copied_position_limit(Clock::start().wall_ms())
        {
            self.highest = position;
        }
    }

    /// Records the source's counter of positions and fencing tokens.
    pub(crate) fn add_counter(&mut self, counter: u64) {
        self.highest = self.highest.max(counter);
    }

    /// Records the source's revision.
    pub(crate) fn add_revision(&mut self, revision: u64) {
        self.revision = revision;
    }

    /// Makes all later positions exceed the copied ones. Creates and deletes a log or two keys
    /// under `parent`, unless the revision, which positions exceed anyway, is high enough.
    pub(crate) async fn advance(self, client: &Client, parent: &[u8]) -> Result<(), Failure> {
        let highest = self.highest.max(self.revision);
        if highest == 0 {
            return Ok(());
        }
        let revision = client.count(0, KeyRange::prefix(parent.to_vec())).await?.revision;
        if highest <= revision {
            return Ok(());
        }
        let session = client.session(RETRY_TIMEOUT, "advance positions").await?;
        let appended = match restore_empty_log(&session, parent, highest).await {
            // Watchers see the temporary keys, so a source that has no positions does not get them.
            Ok(false) if self.highest > revision => self.append_after(&session, parent).await,
            restored => restored.map(drop),
        };
        // The keys belong to the session. If the close fails, they expire with it.
        session.close().await.ok();
        match appended {
            // A release without appends has no positions.
            Err(error) if needs_upgrade(&error) => Ok(()),
            // The cluster's clock is behind, a quota is full, or the user may only read. The copy
            // may still succeed.
            Err(error)
                if matches!(
                    error.code(),
                    ErrorCode::ConditionFailed
                        | ErrorCode::BadRequest
                        | ErrorCode::PermissionDenied
                ) || error.is_quota_exceeded() =>
            {
                notice(&format!(
                    "warning: cannot advance the positions of records past {highest}: {error}; \
                     append to the copied prefixes before you trim them"
                ));
                Ok(())
            }
            appended => Ok(appended?),
        }
    }

    async fn append_after(self, session: &Session, parent: &[u8]) -> Result<(), client::Error> {
        let prefix = [parent, format!(".holdfast-positions-{}/", session.id()).as_bytes()].concat();
        let life = Lifetime::Session(session.id());
        let copy = Operation::put_for(life, record_key(&prefix, self.highest), "");
        session.transaction([copy]).await?;
        session.append_transaction([Operation::put_sequential(life, prefix, "")]).await.map(drop)
    }
}

/// Raises the counter to `position` by restoring and deleting a log that ends there. Returns
/// `false` if the cluster has no logs, or `parent` yields no unused name.
async fn restore_empty_log(
    session: &Session,
    parent: &[u8],
    position: u64,
) -> Result<bool, client::Error> {
    // The name is constant, so that the next run removes the log of an interrupted one.
    let name = [parent, b".holdfast-positions"].concat();
    if !is_log_name(&name) {
        return Ok(false);
    }
    let log = session.log(name);
    let id = match log.write(vec![LogAction::BeginRestore { replace: false }]).await {
        Err(error) if needs_upgrade(&error) || error.code() == ErrorCode::NotEmpty => {
            return Ok(false);
        }
        begun => begun?.0,
    };
    let finish = LogAction::FinishRestore { id, deleted: position, floor: 0 };
    let finished = log.write(vec![finish]).await;
    let deleted = log.delete().await;
    finished.and(deleted).map(|()| true)
}

//! Advances the counter of positions past the numbered keys that come from another cluster.
//!
//! The leader numbers a new key above the stored keys of its prefix, but the counter only rises
//! with such a write. If the copied keys were deleted first, numbers would fall behind the readers.
//! A command that copies keys therefore raises the counter to that of the source, whose keys may
//! all be deleted already. It restores an empty temporary log, which no watch of keys sees. If
//! that log cannot have a name, it puts one numbered key under a temporary prefix instead.

use std::time::Duration;

use bytes::Bytes;
use client::{Client, KeyRange, Lifetime, Operation, Session};
use ctl::outcome::Failure;
use protocol::{ErrorCode, LogAction, SEQUENTIAL_DIGITS, is_log_name, key_number, numbered_key};
use support::clock::Clock;

use crate::{RETRY_TIMEOUT, logs};

const REUSE_HINT: &str = "correct the cause, or pass --allow-position-reuse if no reader remembers \
    a position of the source";

/// The `--allow-position-reuse` flag.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub struct PositionArgs {
    /// Continue if the cluster cannot advance its positions past the source's; readers of the
    /// source may then miss new numbered keys and messages
    #[arg(long)]
    allow_position_reuse: bool,
}

/// The highest positions that the source cluster of a copy had assigned.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CopiedPositions {
    /// The source's counter, or the highest copied key that has the form of a numbered key.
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
            .and_then(|(_, digits)| key_number(b"", digits));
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

    /// Fails if [`CopiedPositions::advance`] would lack a permission. Changes nothing.
    pub(crate) async fn check(
        self,
        client: &Client,
        parent: &[u8],
        args: PositionArgs,
    ) -> Result<(), Failure> {
        let Some(log) = temporary_log(parent).filter(|_| !args.allow_position_reuse) else {
            return Ok(());
        };
        if self.revision_behind(client, parent).await?.is_none() {
            return Ok(());
        }
        match logs::require_support(client, &log, Duration::ZERO).await {
            Err(failure) if failure.code == Some(ErrorCode::PermissionDenied) => {
                Err(failure.hint(format!(
                    "this temporary log advances the positions past those of the backup's cluster, \
                     and needs the permission `manage`; {REUSE_HINT}"
                )))
            }
            // The restore does without a log, or meets the same error.
            _ => Ok(()),
        }
    }

    /// Makes all later positions exceed the copied ones. Creates and deletes a log or two keys
    /// under `parent`, unless the revision, which positions exceed anyway, is high enough.
    pub(crate) async fn advance(
        self,
        client: &Client,
        parent: &[u8],
        args: PositionArgs,
    ) -> Result<(), Failure> {
        let Some(revision) = self.revision_behind(client, parent).await? else { return Ok(()) };
        let highest = self.highest.max(self.revision);
        let session = client.session(RETRY_TIMEOUT, "advance positions").await?;
        let advanced = match restore_empty_log(&session, parent, highest).await {
            // Watchers see the temporary keys, so a source that has no positions does not get them.
            Ok(false) if self.highest > revision => self.put_numbered_after(&session, parent).await,
            restored => restored.map(drop),
        };
        // The keys belong to the session. If the close fails, they expire with it.
        session.close().await.ok();
        match advanced {
            // The cluster's clock is behind, a quota is full, or the user lacks a permission.
            Err(error)
                if matches!(
                    error.code(),
                    ErrorCode::ConditionFailed
                        | ErrorCode::BadRequest
                        | ErrorCode::PermissionDenied
                ) || error.is_quota_exceeded() =>
            {
                if args.allow_position_reuse {
                    return Ok(());
                }
                let message = format!("cannot advance the positions past {highest}: {error}");
                Err(Failure::failed(message).hint(REUSE_HINT))
            }
            advanced => Ok(advanced?),
        }
    }

    /// Returns the cluster's revision if it is below the copied positions.
    async fn revision_behind(self, client: &Client, parent: &[u8]) -> client::Result<Option<u64>> {
        let highest = self.highest.max(self.revision);
        if highest == 0 {
            return Ok(None);
        }
        let revision = client.count(0, KeyRange::prefix(parent.to_vec())).await?.revision;
        Ok((revision < highest).then_some(revision))
    }

    async fn put_numbered_after(
        self,
        session: &Session,
        parent: &[u8],
    ) -> Result<(), client::Error> {
        let prefix = [parent, format!(".holdfast-positions-{}/", session.id()).as_bytes()].concat();
        let life = Lifetime::Session(session.id());
        let copy = Operation::put_for(life, numbered_key(&prefix, self.highest), "");
        session.transaction([copy]).await?;
        session.transaction([Operation::put_numbered(life, prefix, "")]).await.map(drop)
    }
}

/// Returns the name of the temporary log, if it is valid. The name is constant, so that the next
/// run removes the log of an interrupted one.
fn temporary_log(parent: &[u8]) -> Option<Bytes> {
    let name = [parent, b".holdfast-positions"].concat();
    is_log_name(&name).then(|| name.into())
}

/// Raises the counter to `position` by restoring and deleting a log that ends there. Returns
/// `false` if `parent` yields no unused name.
async fn restore_empty_log(
    session: &Session,
    parent: &[u8],
    position: u64,
) -> Result<bool, client::Error> {
    let Some(name) = temporary_log(parent) else { return Ok(false) };
    let log = session.log(name);
    let id = match log.write(vec![LogAction::BeginRestore { replace: false }]).await {
        Err(error) if error.code() == ErrorCode::NotEmpty => return Ok(false),
        begun => begun?.0,
    };
    let finish = LogAction::FinishRestore { id, deleted: position, floor: 0 };
    let finished = log.write(vec![finish]).await;
    let deleted = log.delete().await;
    finished.and(deleted).map(|()| true)
}

//! Advances the counter of record positions past records that come from another cluster.
//!
//! The leader places an append after the stored records of its prefix, but the counter only rises
//! with such an append. If the copied records were trimmed first, positions would fall behind the
//! readers. A command that copies records therefore makes one append itself, to a temporary prefix.

use client::{Client, KeyRange, Lifetime, Operation, Session};
use ctl::connect::needs_upgrade;
use ctl::outcome::Failure;
use ctl::output::notice;
use protocol::{ErrorCode, SEQUENTIAL_DIGITS, record_key, record_position};
use support::clock::Clock;

use crate::RETRY_TIMEOUT;

/// The highest position among the copied keys that have the form of a record.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CopiedPositions {
    highest: u64,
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

    /// Makes all later positions exceed the copied ones. Creates and deletes two keys under
    /// `parent`, unless the revision, which positions exceed anyway, is high enough.
    pub(crate) async fn advance(self, client: &Client, parent: &[u8]) -> Result<(), Failure> {
        if self.highest == 0
            || self.highest <= client.count(0, KeyRange::prefix(parent.to_vec())).await?.revision
        {
            return Ok(());
        }
        let session = client.session(RETRY_TIMEOUT, "advance positions").await?;
        let appended = self.append_after(&session, parent).await;
        // The keys belong to the session. If the close fails, they expire with it.
        session.close().await.ok();
        match appended {
            // A release without appends has no positions.
            Err(error) if needs_upgrade(&error) => Ok(()),
            // The cluster's clock is behind, or a quota is full. The copy may still succeed.
            Err(error)
                if error.code() == ErrorCode::ConditionFailed || error.is_quota_exceeded() =>
            {
                notice(&format!(
                    "warning: cannot advance the positions of records past {}: {error}; append to \
                     the copied prefixes before you trim them",
                    self.highest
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

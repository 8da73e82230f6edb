//! Reads, places and removes the import marker, and clears away what would block a new import.

use bytes::Bytes;
use client::{Client, Condition, KeyRange, Operation};
use ctl::outcome::{Exit, Failure};
use protocol::{ErrorCode, Property, Relation, Request};
use state::{ImportMarker, LOG_KEYS, Record};

use super::{ID_BITS, ImportTarget, OPEN_BIT, TREE_BIT};

/// The prefix of the locks of backup agents.
pub(crate) const AGENT_LOCKS: &str = state::BACKUP_READERS;

/// A restore or an import that is running or was interrupted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Unfinished(Option<ImportMarker>);

impl Unfinished {
    /// Reads the import marker at `revision`, or the current one if `revision` is 0.
    pub(crate) async fn read(client: &Client, revision: u64) -> client::Result<Option<Unfinished>> {
        let reply = match revision {
            0 => client.get(marker_key()).await?,
            _ => client.get_at(revision, marker_key()).await?,
        };
        Ok(reply.item.map(|item| Unfinished(ImportMarker::from_bytes(&item.value))))
    }

    /// Reads the import marker. Returns `None` if the client lacks the `backup` permission.
    pub async fn visible(client: &Client, revision: u64) -> client::Result<Option<Unfinished>> {
        match Unfinished::read(client, revision).await {
            Err(error) if error.code() == ErrorCode::PermissionDenied => Ok(None),
            read => read,
        }
    }

    /// Returns whether the nodes keep clients from the data. They do not for the marker of an
    /// earlier release.
    pub fn is_blocking(self) -> bool {
        self.0.is_some_and(ImportMarker::is_blocking)
    }

    /// Returns whether the import has [`ImportScope::Tree`](super::ImportScope::Tree).
    pub fn has_tree(self) -> bool {
        self.0.is_some_and(|marker| marker.import & TREE_BIT != 0)
    }

    /// Returns whether the imported data is known to need no authentication. An earlier release
    /// chose all bits of an ID at random, so the unused bits must be clear too.
    pub fn is_open(self) -> bool {
        self.0.is_some_and(|marker| marker.import & !(TREE_BIT | ID_BITS) == OPEN_BIT)
    }

    /// The failure of a command that would copy the incomplete data to `copy`. It does not suggest
    /// a restart if clients may have written since.
    pub fn refuse(self, copy: &str) -> Failure {
        let message = format!(
            "the cluster holds an unfinished restore or import, so {copy} would be incomplete"
        );
        Failure::new(Exit::ConditionFalse, message).hint(if self.is_blocking() {
            "wait until that command has finished, or run it again with --restart; `holdfast \
             import clear` accepts the data as it is"
        } else {
            "the cluster serves this data; `holdfast import clear` accepts it as complete"
        })
    }
}

impl ImportTarget {
    /// Returns the cluster's unfinished import, if there is one.
    pub async fn unfinished(&self) -> Result<Option<Unfinished>, Failure> {
        Ok(Unfinished::read(&self.client, 0).await?)
    }

    /// Deletes the import marker and keeps all data. A command that is still writing then fails.
    /// Returns whether there was a marker.
    pub async fn clear_marker(&self) -> Result<bool, Failure> {
        let Some(item) = self.client.get(marker_key()).await?.item else { return Ok(false) };
        self.stop_writer(Unfinished(ImportMarker::from_bytes(&item.value))).await?;
        // A session makes the delete safe to retry.
        let session = self.client.session(crate::RETRY_TIMEOUT, "import clear").await?;
        let deleted = session.delete(marker_key()).await;
        // Ignore a failure to close the session, because the session then expires.
        session.close().await.ok();
        Ok(deleted.map(|_| true)?)
    }

    /// Returns whether the cluster has no keys or logs, and is kept from an import only by the locks of
    /// backup agents.
    pub(crate) async fn has_only_agent_locks(&self) -> Result<bool, Failure> {
        let page = self.client.locks(KeyRange::all(), 0).await?;
        Ok(!page.locks.is_empty()
            && !page.more
            && page.locks.iter().all(|lock| lock.name.starts_with(AGENT_LOCKS.as_bytes()))
            && self.count_keys().await? == 0
            && self.count_logs().await? == 0)
    }

    /// Writes the marker into a cluster without keys. Unlike a first batch, this ignores locks.
    pub(super) async fn place_marker(&self, marker: ImportMarker) -> client::Result<()> {
        let keys = KeyRange::between(Bytes::new(), LOG_KEYS);
        let no_keys = Condition::every(keys, Property::Version, Relation::Equal, 0);
        let operations = [
            Operation::Require(no_keys),
            Operation::Require(Condition::absent(marker_key())),
            Operation::put(marker_key(), Bytes::copy_from_slice(&marker.to_bytes())),
        ];
        self.client.transaction(operations).await.map(drop)
    }

    /// Closes the sessions that hold or wait for a lock. The marker keeps their clients from
    /// locking again.
    pub(super) async fn release_locks(&self) -> Result<(), Failure> {
        loop {
            let page = self.client.locks(KeyRange::all(), 0).await?;
            let claims: Vec<_> = page.locks.iter().flat_map(|lock| &lock.claims).collect();
            // Waiters go first, so that none of them gets the lock.
            for claim in claims.iter().rev() {
                self.client.call(Request::SessionClose { session: claim.session }).await?;
            }
            if !page.more || claims.is_empty() {
                return Ok(());
            }
        }
    }

    /// Closes the session through which a restore writes its keys. Its import ID is that session's
    /// ID; the random ID of any other import names no session.
    pub(super) async fn stop_writer(&self, unfinished: Unfinished) -> Result<(), Failure> {
        if let Some(marker) = unfinished.0.filter(|marker| marker.is_blocking()) {
            self.client
                .call(Request::SessionClose { session: marker.import & !(TREE_BIT | OPEN_BIT) })
                .await?;
            ctl::steps::record("any running restore was stopped");
        }
        Ok(())
    }
}

pub(crate) fn marker_key() -> Bytes {
    Record::Import.to_key().into()
}

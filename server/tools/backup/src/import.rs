//! Writes keys with given revisions and leases to a cluster, for restores and imports.
//!
//! The import marker is written first and deleted last. While it exists, the nodes serve data only
//! to clients with the importer's name.
//!
//! Keys are written without their leases. The leases are granted last, and their keys are attached
//! then, so that no lease expires while the copy runs. Until then, the importer keeps the names of
//! the leased keys in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use bytes::Bytes;
use client::{BulkClient, Client, Condition, KeyRange, Operation, Pages, Scan, Session};
use ctl::access::ReservedKeys;
use ctl::connect::ConnectArgs;
use ctl::outcome::{Exit, Failure};
use ctl::output::notice;
use protocol::{
    BulkRequest, ErrorCode, IMPORT_CHANGES_MAX, ImportBatch, ImportChange, ImportStep, LeaseStatus,
    Quota,
};
use state::ImportMarker;

pub use self::marker::Unfinished;
pub(crate) use self::marker::{AGENT_LOCKS, marker_key};
use self::tree::TreeBatch;
pub use self::tree::znode_problem;
use crate::format::{KeyRecord, LeaseRecord};
use crate::interrupt::{Interrupts, Stage};
use crate::positions::{CopiedPositions, PositionArgs};
use crate::{RETRY_TIMEOUT, logs, reserved};

mod marker;
mod tree;

/// The size at which the importer sends a batch. If the cluster's size limit for values is lower,
/// that limit applies instead.
const BATCH_BYTES: usize = 1 << 20;
/// The number of leases that are granted or revoked concurrently.
const LEASES_PER_CALL: usize = 256;
/// The number of quotas that are set concurrently.
const QUOTAS_PER_CALL: usize = 256;
/// The bit of an import ID that is set for [`ImportScope::Tree`].
const TREE_BIT: u64 = 1 << 63;
/// The bit of an import ID that is set if the data needs no authentication.
const OPEN_BIT: u64 = 1 << 62;
/// The bits of an import ID that identify the import.
const ID_BITS: u64 = (1 << 53) - 1;

/// The [step](ctl::steps) that a failure names once the cluster has the import marker.
const WRITING_STEP: &str = "writing to the cluster began";

/// The data that an import may change. The import marker records it, so that a later command can
/// tell whether an interruption has left the znode tree incomplete.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ImportScope {
    /// Only keys, leases, users and roles.
    Keys,
    /// The znode tree as well.
    Tree,
}

/// The cluster that receives an import.
pub struct ImportTarget {
    client: Client,
    bulk: BulkClient,
    value_bytes_max: usize,
    /// The ID of the next import, without [`TREE_BIT`] and [`OPEN_BIT`].
    id: u64,
    /// Whether the data of the next import is known to need no authentication.
    is_open: bool,
}

/// An import that has begun.
pub struct Importer {
    target: ImportTarget,
    interrupts: Interrupts,
    /// The import marker that the cluster holds after the most recent batch.
    marker: ImportMarker,
    batch: Vec<ImportChange>,
    batch_bytes: usize,
    tree: TreeBatch,
    /// The lease ID of each imported key that is attached to a lease.
    leased: BTreeMap<Bytes, i64>,
    positions: CopiedPositions,
}

impl ImportTarget {
    /// Connects to the cluster. Fails after the user's `--timeout` if the cluster has no quorum;
    /// later requests are retried for longer, so that they survive a leader election.
    pub async fn connect(connect: &ConnectArgs) -> Result<ImportTarget, Failure> {
        let client = importer_client(connect)?;
        client.get(marker_key()).await?;
        let timeout = client.timeout().max(RETRY_TIMEOUT);
        let mut bulk = connect.target()?.bulk_client_as(ImportMarker::IMPORTER_NAME, timeout);
        let value_bytes_max = bulk.value_bytes_max().await?;
        let id = support::random::random().map(u64::from_le_bytes).map_err(|error| {
            Failure::failed(format!("the system's random number generator failed: {error}"))
        })?;
        let (client, id) = (client.with_timeout(timeout), id & ID_BITS);
        Ok(ImportTarget { client, bulk, value_bytes_max, id, is_open: false })
    }

    /// Names the import after the session through which the caller writes keys, so that a command
    /// that replaces the import can close that session.
    pub(crate) fn written_by(self, session: &Session) -> ImportTarget {
        ImportTarget { id: session.id(), ..self }
    }

    /// States whether the next import leaves authentication as it is. Only then may `import clear`
    /// serve a part of its data without authentication.
    #[must_use]
    pub fn for_open_data(self, is_open: bool) -> ImportTarget {
        ImportTarget { is_open, ..self }
    }

    /// Returns whether the cluster's clients must authenticate.
    pub async fn requires_authentication(&self) -> Result<bool, Failure> {
        Ok(reserved::is_authentication_enabled(&self.client).await?)
    }

    /// The cluster's size limit for values, in bytes.
    pub fn value_bytes_max(&self) -> usize {
        self.value_bytes_max
    }

    /// Counts the logs.
    pub async fn count_logs(&self) -> Result<u64, Failure> {
        Ok(logs::count_logs(&self.client).await?)
    }

    /// Counts the keys, except those that store logs, users and roles.
    pub async fn count_keys(&self) -> Result<u64, Failure> {
        Ok(self.client.count(0, KeyRange::all()).await?.count)
    }

    /// Lists the keys, except those that store logs, users and roles, without their values.
    pub fn list_keys(&self) -> Pages {
        self.client.pages(Scan { keys_only: true, ..Scan::new(KeyRange::all()) })
    }

    /// Reads the keys that store the cluster's users and roles.
    pub async fn reserved_keys(&self) -> Result<ReservedKeys, Failure> {
        ReservedKeys::read(&self.client).await
    }

    /// Lists the leases that have not ended.
    pub async fn live_leases(&mut self) -> Result<Vec<LeaseStatus>, Failure> {
        let mut leases = self.bulk.leases().await?;
        leases.retain(LeaseStatus::is_live);
        Ok(leases)
    }

    /// Begins an import into an empty cluster. Backup agents lose their lock.
    pub async fn begin(
        self,
        scope: ImportScope,
        interrupts: &Interrupts,
    ) -> Result<Importer, Failure> {
        let has_agents = self.has_only_agent_locks().await?;
        let mut importer = Importer::new(self, scope, interrupts);
        if has_agents {
            // An agent would lock again at once, so the marker must come first.
            importer.target.place_marker(importer.marker).await?;
            ctl::steps::record(WRITING_STEP);
            importer.send(ImportStep::Continue).await?;
            importer.target.release_locks().await?;
        } else {
            importer.send(ImportStep::Begin).await?;
        }
        Ok(importer)
    }

    /// Begins an import that replaces an unfinished import, and deletes all keys, logs, leases and
    /// locks.
    pub async fn restart(
        self,
        scope: ImportScope,
        interrupts: &Interrupts,
    ) -> Result<Importer, Failure> {
        // Stop the earlier import first, in case it is still running. Its session is closed before
        // its marker is replaced, because only that marker names the session.
        if let Some(unfinished) = self.unfinished().await? {
            self.stop_writer(unfinished).await?;
        }
        let mut importer = Importer::new(self, scope, interrupts);
        importer.send(ImportStep::Restart).await?;
        let target = &mut importer.target;
        target.release_locks().await?;
        logs::delete_all(&target.client).await?;
        target.client.delete_range(KeyRange::all()).await?;
        for leases in target.live_leases().await?.chunks(LEASES_PER_CALL) {
            let revoke = |lease: &LeaseStatus| BulkRequest::RevokeLease { id: lease.id };
            target.bulk.call_all(&leases.iter().map(revoke).collect::<Vec<_>>()).await?;
        }
        Ok(importer)
    }
}

impl Importer {
    fn new(target: ImportTarget, scope: ImportScope, interrupts: &Interrupts) -> Importer {
        interrupts.enter(Stage::Writing);
        let import = match scope {
            ImportScope::Keys => target.id,
            ImportScope::Tree => target.id | TREE_BIT,
        };
        let import = if target.is_open { import | OPEN_BIT } else { import };
        let marker = ImportMarker { import, sequence: ImportMarker::BLOCKING };
        let ((batch, tree, leased, positions), interrupts) =
            (Default::default(), interrupts.clone());
        Importer { target, interrupts, marker, batch, batch_bytes: 0, tree, leased, positions }
    }

    /// The cluster that receives the import.
    pub fn target(&self) -> &ImportTarget {
        &self.target
    }

    /// Stores a key with its revisions and version. Ignores the record's expiry time.
    pub async fn put(&mut self, record: KeyRecord) -> Result<(), Failure> {
        let KeyRecord { key, value, create_revision, mod_revision, version, lease, .. } = record;
        self.interrupts.count_key();
        self.positions.add(&key);
        if lease == 0 {
            self.leased.remove(&key);
        } else {
            // Copy the key, because a slice would keep the whole input buffer alive.
            self.leased.insert(Bytes::copy_from_slice(&key), lease);
        }
        self.push(ImportChange::Put { key, value, create_revision, mod_revision, version }).await
    }

    /// Deletes a key.
    pub async fn delete(&mut self, key: Bytes) -> Result<(), Failure> {
        self.leased.remove(&key);
        self.push(ImportChange::Delete { key }).await
    }

    /// Raises the cluster's revisions, fencing tokens and session IDs to at least `first`. This
    /// must precede the first key or znode.
    pub async fn raise_counters(&mut self, first: u64) -> Result<(), Failure> {
        match self.target.client.jump_ahead(first).await {
            Err(error) if error.code() == ErrorCode::NotEmpty => {
                notice("note: the cluster has znodes, so its fencing tokens continue unchanged");
                self.advance(first).await
            }
            jumped => Ok(jumped.map(drop)?),
        }
    }

    /// Makes the positions of later records and messages exceed `counter`, the source's counter.
    /// This takes effect when the import finishes.
    pub fn continue_positions_after(&mut self, counter: u64) {
        self.positions.add_counter(counter);
    }

    /// Raises the cluster's revision to at least `revision`.
    pub async fn advance(&mut self, revision: u64) -> Result<(), Failure> {
        self.push(ImportChange::Advance { revision }).await
    }

    /// Sends the changes that are still buffered, and waits until the cluster has applied them.
    pub async fn flush(&mut self) -> Result<(), Failure> {
        self.flush_tree().await?;
        if self.batch.is_empty() { Ok(()) } else { self.send(ImportStep::Continue).await }
    }

    /// Returns whether an imported key has a lease.
    pub fn has_lease(&self, key: &[u8]) -> bool {
        self.leased.contains_key(key)
    }

    /// Returns the IDs of the leases that imported keys refer to.
    pub fn lease_ids(&self) -> BTreeSet<i64> {
        self.leased.values().copied().collect()
    }

    /// Grants `leases` and attaches their keys. A key whose lease is not in `leases` counts as
    /// expired, and is deleted.
    pub async fn grant_leases(&mut self, mut leases: Vec<LeaseRecord>) -> Result<(), Failure> {
        let mut keys: BTreeMap<i64, Vec<Bytes>> = BTreeMap::new();
        for (key, lease) in mem::take(&mut self.leased) {
            keys.entry(lease).or_default().push(key);
        }
        // Grant the leases with the least remaining time last, so that they lose as little time as
        // possible before the import finishes.
        leases.sort_by_key(|lease| std::cmp::Reverse(lease.remaining_ms));
        for leases in leases.chunks(LEASES_PER_CALL) {
            let grant = |&LeaseRecord { id, ttl_s, remaining_ms }| BulkRequest::GrantLease {
                id,
                ttl_s,
                remaining_ms,
            };
            self.target.bulk.call_all(&leases.iter().map(grant).collect::<Vec<_>>()).await?;
            for &LeaseRecord { id: lease, .. } in leases {
                for key in keys.remove(&lease).unwrap_or_default() {
                    self.push(ImportChange::Attach { key, lease }).await?;
                }
            }
            self.flush().await?;
        }
        for key in keys.into_values().flatten() {
            self.push(ImportChange::Delete { key }).await?;
        }
        self.flush().await
    }

    /// Sets quotas.
    pub async fn set_quotas(&mut self, quotas: &[Quota]) -> Result<(), Failure> {
        self.flush().await?;
        for chunk in quotas.chunks(QUOTAS_PER_CALL) {
            let requests: Vec<_> = chunk.iter().cloned().map(BulkRequest::SetQuota).collect();
            self.target.bulk.call_all(&requests).await?;
        }
        Ok(())
    }

    /// Writes the reserved keys that store users and roles, marks the import as finished, and
    /// returns the cluster's revision. This may enable authentication, which locks the client out.
    pub async fn finish(
        mut self,
        reserved_keys: &[KeyRecord],
        positions: PositionArgs,
    ) -> Result<u64, Failure> {
        self.flush().await?;
        self.positions.advance(&self.target.client, b"", positions).await?;
        let marker = Bytes::copy_from_slice(&self.marker.to_bytes());
        let is_ours = Condition::value(marker_key(), marker);
        let closing = vec![Operation::Require(is_ours), Operation::delete(marker_key())];
        let session = self.target.client.session(RETRY_TIMEOUT, "import").await?;
        let revision = reserved::put_all(&session, reserved_keys, closing).await;
        if revision.is_ok() {
            self.interrupts.enter(Stage::Finished);
        }
        // Ignore a failure to close the session, because the session then expires.
        session.close().await.ok();
        revision.map_err(explain)
    }

    async fn push(&mut self, change: ImportChange) -> Result<(), Failure> {
        if self.batch.len() == IMPORT_CHANGES_MAX
            || self.batch_bytes + change.bytes() > BATCH_BYTES.min(self.target.value_bytes_max)
        {
            self.flush().await?;
        }
        self.batch_bytes += change.bytes();
        self.batch.push(change);
        Ok(())
    }

    async fn send(&mut self, step: ImportStep) -> Result<(), Failure> {
        self.marker.sequence += 1;
        self.batch_bytes = 0;
        let ImportMarker { import, sequence } = self.marker;
        let batch = ImportBatch { import, sequence, step, changes: mem::take(&mut self.batch) };
        let sent = self.target.bulk.call_all(&[BulkRequest::Import(batch)]).await;
        sent.map_err(explain)?;
        ctl::steps::record(WRITING_STEP);
        Ok(())
    }
}

/// Creates a client that the nodes let through while an import is unfinished.
pub(crate) fn importer_client(connect: &ConnectArgs) -> Result<Client, Failure> {
    Ok(connect.target()?.connect_as(ImportMarker::IMPORTER_NAME, connect.timeout)?.client)
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the other errors are not specific to imports")]
fn explain(error: client::Error) -> Failure {
    match error.code() {
        ErrorCode::NotEmpty => Failure::new(Exit::ConditionFalse, error.to_string()),
        ErrorCode::ConditionFailed => {
            let message = "another import has replaced this one, or its marker was cleared";
            Failure::new(Exit::ConditionFalse, message)
        }
        _ => error.into(),
    }
}

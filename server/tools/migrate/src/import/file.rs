//! An etcd snapshot file as the source of an import.
//!
//! The file holds etcd's history since its last compaction. The import replays that history, so it
//! needs no index of the keys.

use std::fs::File;
use std::path::Path;

use backup::{Importer, LeaseRecord, Progress};
use ctl::outcome::Failure;
use ctl::output::notice;
use etcd_auth::AuthStore;
use etcd_snapshot::{Change, Lease, Snapshot, SnapshotError};
use state::LEASE_TTL_S_MAX;

use super::screen::Screen;

/// The progress line is updated after this many changes.
const PROGRESS_CHANGES: u64 = 256;

pub(super) struct SnapshotFile {
    snapshot: Snapshot<File>,
    /// The name of the file in error messages.
    name: String,
    /// The number of changes in the file. Set by [`SnapshotFile::check`].
    changes: u64,
}

impl SnapshotFile {
    /// Opens a snapshot, and verifies its digest unless `skip_hash_check` is set.
    pub(super) fn open(path: &Path, skip_hash_check: bool) -> Result<SnapshotFile, Failure> {
        let name = path.display().to_string();
        let open = || {
            let mut snapshot = Snapshot::open(File::open(path)?)?;
            if !skip_hash_check {
                snapshot.verify_digest()?;
            }
            Ok(snapshot)
        };
        let snapshot = open().map_err(|error| failure(&name, &error))?;
        Ok(SnapshotFile { snapshot, name, changes: 0 })
    }

    pub(super) fn auth_store(&mut self) -> Result<AuthStore, Failure> {
        self.snapshot.auth_store().map_err(|error| failure(&self.name, &error))
    }

    pub(super) fn leases(&mut self) -> Result<Vec<LeaseRecord>, Failure> {
        let leases = self.snapshot.leases().map_err(|error| failure(&self.name, &error))?;
        Ok(leases.into_iter().filter(|lease| lease.id != 0).map(to_record).collect())
    }

    /// Reads the whole file without copying anything, and returns its revision.
    pub(super) fn check(&mut self, screen: &mut Screen) -> Result<u64, Failure> {
        self.leases()?;
        let failure = |error| failure(&self.name, &error);
        self.snapshot.counter().map_err(failure)?;
        let mut changes = self.snapshot.changes().map_err(failure)?;
        let progress = Progress::new("checked", None);
        while let Some(change) = changes.next_change().map_err(failure)? {
            screen.check(&change);
            self.changes += 1;
            if self.changes.is_multiple_of(PROGRESS_CHANGES) {
                progress.show_text(&format!("{} changes", self.changes));
            }
        }
        let revision = changes.revision();
        if let Some(omitted) = self.snapshot.omissions(revision).map_err(failure)? {
            notice(&format!(
                "warning: {} comes from a holdfast cluster, and omits {}; a backup from `holdfast \
                 backup save` is more complete",
                self.name,
                support::text::visible(&omitted)
            ));
        }
        Ok(revision)
    }

    /// Imports all keys, and returns the file's revision.
    pub(super) async fn copy(
        &mut self,
        screen: &mut Screen,
        importer: &mut Importer,
    ) -> Result<u64, Failure> {
        let failure = |error| failure(&self.name, &error);
        importer.continue_positions_after(self.snapshot.counter().map_err(failure)?);
        let mut changes = self.snapshot.changes().map_err(failure)?;
        let (progress, mut done, mut bytes) = (Progress::new("imported", None), 0_u64, 0);
        while let Some(change) = changes.next_change().map_err(failure)? {
            if let Change::Put(record) = &change {
                bytes += record.key.len() + record.value.len();
            }
            screen.import(change, importer).await?;
            done += 1;
            if done.is_multiple_of(PROGRESS_CHANGES) {
                let (total, mebibytes) = (self.changes, bytes >> 20);
                progress.show_text(&format!("{done} of {total} changes, {mebibytes} MiB"));
            }
        }
        Ok(changes.revision())
    }
}

fn to_record(Lease { id, ttl, remaining_ttl }: Lease) -> LeaseRecord {
    let seconds = |ttl: i64| ttl.max(1).cast_unsigned().min(LEASE_TTL_S_MAX);
    let remaining_s = seconds(if remaining_ttl > 0 { remaining_ttl } else { ttl });
    LeaseRecord { id, ttl_s: seconds(ttl), remaining_ms: remaining_s * 1_000 }
}

fn failure(name: &str, error: &SnapshotError) -> Failure {
    let failure = Failure::failed(format!("{name}: {error}"));
    match error {
        SnapshotError::NotASnapshot => failure.hint(
            "`etcdctl snapshot save FILE` writes a snapshot; to restore a holdfast backup, use \
             `holdfast backup restore`",
        ),
        SnapshotError::NoDigest => {
            failure.hint("if the file is the database of a stopped etcd, pass --skip-hash-check")
        }
        SnapshotError::Truncated { .. }
        | SnapshotError::WrongDigest
        | SnapshotError::Page { .. }
        | SnapshotError::Record { .. } => failure.hint("use another copy, or save a new snapshot"),
        SnapshotError::Read(_) => failure,
    }
}

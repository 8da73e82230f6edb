//! The body of the `etcd_snapshot_decode` fuzz target.

use std::io::Cursor;

use crate::{Snapshot, SnapshotError};

/// Reads arbitrary bytes as a snapshot file, which must yield its contents or an error. The digest
/// is checked last, so that corrupt pages reach the decoder.
pub fn etcd_snapshot_decode(data: &[u8]) {
    if let Err(SnapshotError::Read(error)) = read_all(data) {
        panic!("a read went beyond the validated size of the file: {error}");
    }
}

fn read_all(data: &[u8]) -> Result<(), SnapshotError> {
    let mut snapshot = Snapshot::open(Cursor::new(data))?;
    let mut changes = snapshot.changes()?;
    while changes.next_change()?.is_some() {}
    snapshot.leases()?;
    let auth_store = snapshot.auth_store()?;
    if auth_store.problems().is_empty() {
        auth_store.to_records();
    }
    snapshot.verify_digest()
}

//! Reads the changes, leases, users and roles of an untrusted snapshot file.
#![deny(clippy::indexing_slicing)]

use std::io::{Read, Seek, SeekFrom};

use aws_lc_rs::digest::{Context, SHA256};
use bytes::Bytes;
use etcd_api::KeyValue;
use etcd_auth::AuthStore;
use prost::Message;

use crate::bolt::reader::{Cursor, Database};
use crate::error::SnapshotError;
use crate::schema::{self, DIGEST_BYTES, Lease, RevisionKey};

/// The size of every database is a multiple of this number. The remainder of a file's size
/// therefore shows whether a digest follows the database.
const DATABASE_ALIGN_BYTES: u64 = 512;
const READ_BYTES: u64 = 1 << 20;

/// An open snapshot file, or a copy of the file `member/snap/db` of a stopped etcd.
pub struct Snapshot<R> {
    database: Database<R>,
    /// The offset of the digest, if the file has one.
    digest_offset: Option<u64>,
}

/// A put or a delete from etcd's history.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Change {
    /// The key's state after a put.
    Put(KeyValue),
    /// The key that was deleted.
    Delete(Bytes),
}

/// Iterates over the changes of a snapshot, oldest first. Applying all of them in order yields the
/// snapshot's current keys.
pub struct Changes<'a, R> {
    database: &'a mut Database<R>,
    cursor: Cursor,
    revision: u64,
}

impl<R: Read + Seek> Snapshot<R> {
    /// Opens a snapshot, without verifying its digest.
    pub fn open(mut file: R) -> Result<Snapshot<R>, SnapshotError> {
        let bytes = file.seek(SeekFrom::End(0))?;
        let has_digest = bytes % DATABASE_ALIGN_BYTES == DIGEST_BYTES as u64;
        let digest_offset = has_digest.then(|| bytes - DIGEST_BYTES as u64);
        let database = Database::open(file, digest_offset.unwrap_or(bytes))?;
        Ok(Snapshot { database, digest_offset })
    }

    /// Reads the whole file and compares it with its SHA-256 digest. bbolt's pages have no
    /// checksums, so nothing else detects a corrupt value.
    pub fn verify_digest(&mut self) -> Result<(), SnapshotError> {
        let offset = self.digest_offset.ok_or(SnapshotError::NoDigest)?;
        let file = self.database.file();
        file.rewind()?;
        let (mut digest, mut buffer) = (Context::new(&SHA256), Vec::new());
        let mut database = file.by_ref().take(offset);
        while database.by_ref().take(READ_BYTES).read_to_end(&mut buffer)? > 0 {
            digest.update(&buffer);
            buffer.clear();
        }
        let mut stored = [0; DIGEST_BYTES];
        file.read_exact(&mut stored)?;
        if digest.finish().as_ref() == stored { Ok(()) } else { Err(SnapshotError::WrongDigest) }
    }

    /// Starts reading the changes that etcd had not compacted.
    pub fn changes(&mut self) -> Result<Changes<'_, R>, SnapshotError> {
        let mut revision = 1;
        for name in [schema::FINISHED_COMPACTION, schema::SCHEDULED_COMPACTION] {
            if let Some(value) = self.get(schema::META, name)? {
                let compacted = RevisionKey::decode(&value).ok_or(malformed(schema::META))?;
                revision = revision.max(compacted.revision);
            }
        }
        let cursor = self.database.bucket(schema::KEYS)?.ok_or(SnapshotError::NotASnapshot)?;
        Ok(Changes { database: &mut self.database, cursor, revision })
    }

    /// Describes the data that holdfast omitted when it wrote this file, whose revision is
    /// `revision`. An etcd that was restored from such a file keeps the note in its own snapshots,
    /// so a note about another revision does not count.
    pub fn omissions(&mut self, revision: u64) -> Result<Option<String>, SnapshotError> {
        let value = self.get(schema::META, schema::OMISSIONS)?.unwrap_or_default();
        let text = value.strip_prefix(&schema::big_endian(revision)[..]);
        Ok(text.map(|text| String::from_utf8_lossy(text).into_owned()))
    }

    /// Returns the counter of record positions of the holdfast cluster that wrote this file, or 0.
    pub fn counter(&mut self) -> Result<u64, SnapshotError> {
        let Some(value) = self.get(schema::META, schema::COUNTER)? else { return Ok(0) };
        schema::from_big_endian(&value).ok_or(malformed(schema::META))
    }

    /// Reads all leases.
    pub fn leases(&mut self) -> Result<Vec<Lease>, SnapshotError> {
        self.decode_all(schema::LEASES, |value| Lease::decode(value).ok())
    }

    /// Reads all users and roles, and whether authentication is enabled.
    pub fn auth_store(&mut self) -> Result<AuthStore, SnapshotError> {
        let enabled = self.get(schema::AUTH, schema::AUTH_ENABLED)?;
        let revision = self.get(schema::AUTH, schema::AUTH_REVISION)?;
        Ok(AuthStore {
            is_enabled: enabled.is_some_and(|enabled| *enabled == [1]),
            revision: revision.and_then(|bytes| schema::from_big_endian(&bytes)).unwrap_or(1),
            users: self.decode_all(schema::USERS, schema::decode_user)?,
            roles: self.decode_all(schema::ROLES, schema::decode_role)?,
        })
    }

    fn get(&mut self, bucket: &str, key: &str) -> Result<Option<Bytes>, SnapshotError> {
        let Some(mut cursor) = self.database.bucket(bucket)? else { return Ok(None) };
        while let Some(element) = self.database.next(&mut cursor)? {
            if element.key == key.as_bytes() {
                return Ok(Some(element.value));
            }
        }
        Ok(None)
    }

    /// Decodes the values of a bucket. A missing bucket counts as empty.
    fn decode_all<T>(
        &mut self,
        bucket: &'static str,
        decode: impl Fn(Bytes) -> Option<T>,
    ) -> Result<Vec<T>, SnapshotError> {
        let mut all = Vec::new();
        let Some(mut cursor) = self.database.bucket(bucket)? else { return Ok(all) };
        while let Some(element) = self.database.next(&mut cursor)? {
            all.push(decode(element.value).ok_or(malformed(bucket))?);
        }
        Ok(all)
    }
}

impl<R: Read + Seek> Changes<'_, R> {
    /// Returns the next change, or `None` after the last one.
    pub fn next_change(&mut self) -> Result<Option<Change>, SnapshotError> {
        while let Some(element) = self.database.next(&mut self.cursor)? {
            let position = RevisionKey::decode(&element.key).ok_or(malformed(schema::KEYS))?;
            let record = KeyValue::decode(element.value).map_err(|_| malformed(schema::KEYS))?;
            self.revision = self.revision.max(position.revision);
            // A record without a key only advances the revision. `etcdutl snapshot restore
            // --bump-revision` writes one, and so does an export.
            if record.key.is_empty() {
                continue;
            }
            let is_delete = position.is_tombstone;
            return Ok(Some(if is_delete {
                Change::Delete(record.key)
            } else {
                Change::Put(record)
            }));
        }
        Ok(None)
    }

    /// The highest revision seen so far. After the last change, this is the snapshot's revision.
    pub fn revision(&self) -> u64 {
        self.revision
    }
}

fn malformed(bucket: &'static str) -> SnapshotError {
    SnapshotError::Record { bucket }
}

//! Produces a snapshot file from the keys of a holdfast cluster at one revision, as a stream.
//!
//! etcd stores keys in the order of their mod revisions, but a cluster lists keys by name, and the
//! file must state its size first. A first scan therefore measures all keys. Each further scan
//! reads and sorts the keys of the next range of mod revisions, as many as fit a [`SortWindow`].
//!
//! The file holds no history, and marks its revision as compacted.

use std::future::ready;
use std::mem;

use aws_lc_rs::digest::{Context, SHA256};
use bytes::Bytes;
use etcd_auth::{AuthStore, Catalog, Password};
use prost::Message;
use protocol::{Filter, KeyRange, LeaseStatus, RangeItem, Scan};
use state::{Grant, LOG_KEYS, LogRecord, RESERVED_KEYS, Record, ResourceKind, Verb};

use self::histogram::Histogram;
use self::leases::LeaseTable;
use self::window::{Position, SortWindow};
use crate::bolt::writer::{BucketSize, Writer};
use crate::schema::{self, DIGEST_BYTES, RevisionKey};

mod buckets;
mod histogram;
mod leases;
mod window;

/// The approximate size of the pieces that [`Export::next`] returns.
const PIECE_BYTES: usize = 256 << 10;

/// The number of keys that one request reads in the search for a log.
const LOG_SEARCH_KEYS: u32 = 16;

/// A cluster to export.
pub trait Source {
    /// The error of a failed read.
    type Error;

    /// Reads one page of a scan.
    fn scan(&mut self, scan: Scan) -> impl Future<Output = Result<ScanPage, Self::Error>>;

    /// Lists all leases, including ended leases to which a readable revision refers.
    fn leases(&mut self) -> impl Future<Output = Result<Vec<LeaseStatus>, Self::Error>>;

    /// Returns the current counter of record positions and fencing tokens, or 0 if it is unknown.
    fn counter(&mut self) -> impl Future<Output = Result<u64, Self::Error>> {
        ready(Ok(0))
    }
}

/// One page of a scan.
#[derive(Debug)]
pub struct ScanPage {
    /// The revision that the page shows.
    pub revision: u64,
    /// The keys, in ascending order.
    pub items: Vec<RangeItem>,
    /// Whether more keys may follow the last key of this page.
    pub more: bool,
}

/// The parameters of an export.
#[derive(Clone, Copy, Debug)]
pub struct ExportOptions {
    /// The cluster time in Unix milliseconds, which converts expiry times to TTLs.
    pub now_ms: u64,
    /// The memory for sorting keys. The export scans the cluster once per window.
    pub window_bytes: usize,
    /// Whether the file includes users and roles.
    pub with_users: bool,
    /// The version of etcd's storage schema that the file declares, such as `3.7.0`.
    pub storage_version: &'static str,
    /// The number of the cluster's znodes, which the file omits.
    pub znodes: u64,
}

/// What an exported file contains.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ExportSummary {
    /// The revision of the file.
    pub revision: u64,
    /// The number of keys.
    pub keys: u64,
    /// The number of leases.
    pub leases: u64,
    /// The number of users.
    pub users: u64,
    /// The number of roles.
    pub roles: u64,
    /// The size of the file, including its digest.
    pub file_bytes: u64,
    /// The number of ephemeral keys of native sessions, which the file omits.
    pub omitted_keys: u64,
    /// The number of znodes, which the file omits.
    pub omitted_znodes: u64,
    /// Whether the cluster has logs, which the file omits.
    pub omits_logs: bool,
    /// The number of quotas, which the file omits.
    pub omitted_quotas: u64,
    /// The number of native tokens, which the file omits.
    pub omitted_tokens: u64,
    /// The number of permissions that etcd cannot express, such as those on locks.
    pub omitted_permissions: u64,
    /// The users whose passwords etcd cannot verify, because they are hashed with Argon2.
    pub users_without_password: Vec<String>,
}

/// An export in progress.
pub struct Export<S> {
    source: S,
    window_bytes: usize,
    summary: ExportSummary,
    /// The keys that the file has.
    range: KeyRange,
    leases: LeaseTable,
    histogram: Histogram,
    stage: Stage,
    /// The sorted keys that are to be written next.
    window: SortWindow,
    /// The position of the last key that was written, and its sub-revision.
    last: Option<(Position, u64)>,
    writer: Writer,
    digest: Context,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Keys,
    TrailingPages,
    Digest,
    Done,
}

impl ExportSummary {
    /// What to do about [`ExportSummary::omissions`].
    pub const ADVICE: &str =
        "`holdfast backup save` includes logs, znodes, quotas and all data of users and roles";

    /// Describes the data that the file omits, if there is any.
    pub fn omissions(&self) -> Option<String> {
        self.describe(self.omitted_keys)
    }

    /// Describes the data that the file omits although a backup has it, if there is any.
    pub fn losses(&self) -> Option<String> {
        self.describe(0)
    }

    fn describe(&self, ephemeral_keys: u64) -> Option<String> {
        let kinds = [
            (self.omitted_znodes, "znode", ""),
            (ephemeral_keys, "ephemeral key", " of native sessions"),
            (self.omitted_quotas, "quota", ""),
            (self.omitted_tokens, "token", ""),
            (self.omitted_permissions, "permission", " without an equivalent in etcd"),
            (self.users_without_password.len() as u64, "password", " that etcd cannot verify"),
        ];
        let describe = |(count, noun, rest): (u64, &str, &str)| {
            (count > 0)
                .then(|| format!("{count} {noun}{}{rest}", if count == 1 { "" } else { "s" }))
        };
        let logs = self.omits_logs.then(|| "all logs".to_owned());
        let parts: Vec<_> =
            logs.into_iter().chain(kinds.into_iter().filter_map(describe)).collect();
        (!parts.is_empty()).then(|| parts.join(", "))
    }
}

impl<S: Source> Export<S> {
    /// Chooses the current revision, and reads all keys once to measure the file.
    pub async fn begin(mut source: S, options: ExportOptions) -> Result<Export<S>, S::Error> {
        let logs = Scan::new(KeyRange::between(LOG_KEYS, RESERVED_KEYS));
        let ScanPage { revision, items, .. } =
            source.scan(Scan { limit: 1, keys_only: true, ..logs.clone() }).await?;
        // Without the root key, the keys in the range of logs belong to an application.
        let has_root = items.first().is_some_and(|item| *item.key == *LOG_KEYS);
        let range =
            KeyRange::between(Bytes::new(), if has_root { LOG_KEYS } else { RESERVED_KEYS });
        let omits_logs = has_root && has_log(&mut source, Scan { revision, ..logs }).await?;
        let counter = source.counter().await?;
        // The lease list covers `revision` as long as that revision is readable, which the scans
        // that follow confirm.
        let mut leases = LeaseTable::new(source.leases().await?, options.now_ms);
        let (auth_store, users) = read_users(&mut source, revision, options.with_users).await?;

        let mut summary =
            ExportSummary { revision, omits_logs, omitted_znodes: options.znodes, ..users };
        let (mut histogram, mut window) =
            (Histogram::default(), SortWindow::new(options.window_bytes));
        let mut keys_size = BucketSize::default();
        // Reserve space for the record that `finish_keys` may add.
        keys_size.add(RevisionKey::BYTES + 1, 0);
        let mut scan = Some(Scan { revision, ..Scan::new(range.clone()) });
        while let Some(items) = next_page(&mut source, &mut scan).await? {
            for item in items {
                let Some(record) = leases.convert(item) else {
                    summary.omitted_keys += 1;
                    continue;
                };
                summary.keys += 1;
                keys_size.add(RevisionKey::BYTES, record.encoded_len());
                histogram.add(record.mod_revision.cast_unsigned(), SortWindow::cost(&record));
                window.offer(&record);
            }
        }

        let exported_leases = leases.exported();
        let writer = buckets::begin(
            revision,
            counter,
            options.storage_version,
            summary.omissions(),
            &exported_leases,
            &auth_store,
            keys_size,
        );
        summary.leases = exported_leases.len() as u64;
        summary.file_bytes = writer.total_bytes() + DIGEST_BYTES as u64;
        Ok(Export {
            source,
            window_bytes: options.window_bytes,
            summary,
            range,
            leases,
            histogram,
            stage: Stage::Keys,
            window,
            last: None,
            writer,
            digest: Context::new(&SHA256),
        })
    }

    /// Describes the complete file.
    pub fn summary(&self) -> &ExportSummary {
        &self.summary
    }

    /// Returns the next piece of the file, or `None` at its end. The last piece is the digest.
    pub async fn next(&mut self) -> Result<Option<Bytes>, S::Error> {
        while self.writer.output_bytes() < PIECE_BYTES {
            match self.stage {
                Stage::Keys => self.write_next_key().await?,
                Stage::TrailingPages if self.writer.write_trailing_page() => {
                    self.stage = Stage::Digest;
                }
                Stage::TrailingPages => {}
                Stage::Digest if self.writer.output_bytes() > 0 => break,
                Stage::Digest => {
                    self.stage = Stage::Done;
                    let digest = mem::replace(&mut self.digest, Context::new(&SHA256));
                    return Ok(Some(Bytes::copy_from_slice(digest.finish().as_ref())));
                }
                Stage::Done => return Ok(None),
            }
        }
        let piece = self.writer.take_output();
        self.digest.update(&piece);
        Ok(Some(piece))
    }

    /// Writes the oldest key of the window. If the window is empty, refills it instead, or finishes
    /// the bucket after the last key.
    async fn write_next_key(&mut self) -> Result<(), S::Error> {
        if let Some((position, record)) = self.window.pop_first() {
            let revision = position.mod_revision;
            let sub_revision = match &self.last {
                Some((last, sub_revision)) if last.mod_revision == revision => sub_revision + 1,
                _ => 0,
            };
            let key = RevisionKey { sub_revision, ..RevisionKey::first_of(revision) };
            self.writer.push(key.encode(), record);
            self.last = Some((position, sub_revision));
        } else if self.window.written() < self.summary.keys {
            self.fill_window().await?;
        } else {
            self.finish_keys();
        }
        Ok(())
    }

    /// Reads the keys that follow the last written key in revision order.
    async fn fill_window(&mut self) -> Result<(), S::Error> {
        let last = self.last.as_ref().map(|(position, _)| position.clone());
        let last = last.expect("the first window holds at least one key");
        let filter = Filter {
            mod_revision_min: last.mod_revision,
            mod_revision_max: self.histogram.window_end(last.mod_revision, self.window_bytes),
            ..Filter::default()
        };
        self.window.restart_after(last);
        let revision = self.summary.revision;
        let mut scan = Some(Scan { revision, filter, ..Scan::new(self.range.clone()) });
        while let Some(items) = next_page(&mut self.source, &mut scan).await? {
            for record in items.into_iter().filter_map(|item| self.leases.convert(item)) {
                self.window.offer(&record);
            }
        }
        assert!(!self.window.is_empty(), "all scans at one revision return the same keys");
        Ok(())
    }

    fn finish_keys(&mut self) {
        // `etcdutl` takes a file's revision from its last record. If no current key has that
        // revision, add a tombstone for the empty key, which no read or watch can match.
        let revision = self.summary.revision;
        if self.last.as_ref().map_or(1, |(last, _)| last.mod_revision) < revision {
            let key = RevisionKey { is_tombstone: true, ..RevisionKey::first_of(revision) };
            self.writer.push(key.encode(), Bytes::new());
        }
        self.writer.finish_bucket(schema::KEYS);
        self.stage = Stage::TrailingPages;
    }
}

/// Reads one page and advances `scan`, which becomes `None` after the last page.
async fn next_page<S: Source>(
    source: &mut S,
    scan: &mut Option<Scan>,
) -> Result<Option<Vec<RangeItem>>, S::Error> {
    let Some(current) = scan.take() else { return Ok(None) };
    let ScanPage { revision, items, more } = source.scan(current.clone()).await?;
    *scan = items.last().filter(|_| more).map(|last| current.after_page(revision, &last.key));
    Ok(Some(items))
}

/// Returns whether `keys` has a log. The range can also hold only the markers of deleted logs.
async fn has_log<S: Source>(source: &mut S, keys: Scan) -> Result<bool, S::Error> {
    let is_of_log = |RangeItem { key, item }: &RangeItem| {
        let record = LogRecord::decode(key, &item.value).map(|(_, record)| record);
        matches!(record, Some(LogRecord::Batch { .. } | LogRecord::Head { .. }))
    };
    let mut scan = Scan { limit: LOG_SEARCH_KEYS, ..keys };
    loop {
        let ScanPage { items, more, .. } = source.scan(scan.clone()).await?;
        if items.iter().any(is_of_log) {
            return Ok(true);
        }
        let Some(last) = items.last().filter(|_| more) else { return Ok(false) };
        scan.range = scan.range.after(&last.key);
    }
}

/// Reads the users and roles, and summarizes them.
async fn read_users<S: Source>(
    source: &mut S,
    revision: u64,
    with_users: bool,
) -> Result<(AuthStore, ExportSummary), S::Error> {
    let mut records = Vec::new();
    let reserved = Scan { revision, ..Scan::new(KeyRange::from(RESERVED_KEYS)) };
    let mut scan = with_users.then_some(reserved);
    while let Some(items) = next_page(source, &mut scan).await? {
        let record = |RangeItem { key, item }| (key, item.value, item.mod_revision);
        records.extend(items.into_iter().map(record));
    }
    let count = |is_counted: fn(Record<'_>) -> bool| {
        records.iter().filter(|(key, ..)| Record::of(key).is_some_and(is_counted)).count() as u64
    };
    let omitted_tokens = count(|record| matches!(record, Record::Token { .. }));
    let omitted_quotas = count(|record| matches!(record, Record::Quota { .. }));
    let omitted_permissions =
        count(|record| matches!(record, Record::Grant { grant, .. } if !is_exported(&grant)));
    let store = Catalog::new(records).export();
    let native = store.users.iter().filter(|user| matches!(user.password, Password::Native));
    let summary = ExportSummary {
        users: store.users.len() as u64,
        roles: store.roles.len() as u64,
        omitted_quotas,
        omitted_tokens,
        omitted_permissions,
        users_without_password: native.map(|user| user.name.clone()).collect(),
        ..ExportSummary::default()
    };
    Ok((store, summary))
}

/// Returns whether etcd has a permission for `grant`, which it has only for reading or writing keys.
fn is_exported(Grant { verbs, over, .. }: &Grant<'_>) -> bool {
    *over == ResourceKind::Keys && (verbs.has(Verb::Read) || verbs.has(Verb::Write))
}

//! Folds a base and the changes after it into the records of an ordinary backup.
//!
//! The fold first reads all change files, newest first, and keeps the last change of each record in
//! a [`Sorter`]. It then merges those changes with the base, which is sorted the same way. Memory
//! use does not depend on the size of the base or the number of changes.

use std::io;
use std::path::PathBuf;

use bytes::{Buf, BufMut, Bytes};
use ctl::connect::escaped;
use state::LogRecord;

use self::logs::LogFilter;
use self::sorter::{Merge, Sorter};
use crate::catalog::Plan;
use crate::format::changes::{Change, ChangeHeader, Entry, LeaseState};
use crate::format::{Excluded, Header, LEASE_SPACE, LeaseRecord, Record, ZNODE_SPACE, ZnodeRecord};
use crate::progress::Progress;
use crate::scratch::Scratch;
use crate::stored::{BaseRecords, ChangeEntries, ReadError, Stored};

mod logs;
mod sorter;

/// The size of the sorter's buffer, and that of its filter.
const MEMORY_BYTES: usize = 64 << 20;

/// Follows the position of a znode in the sort key of a metadata update. An update has a key of its
/// own, because it must not replace the change that carries the data. No path continues with two
/// zero bytes, so the update directly follows that change.
const UPDATE_SUFFIX: [u8; 2] = [0, 0];

/// Begins the sorted value of the copy of a change to a log's head. No key space has this number.
const HEAD_COPY: u8 = 0xff;

/// The resources that a fold may use.
#[derive(Clone)]
pub(crate) struct Workspace {
    pub(crate) scratch: Scratch,
    pub(crate) memory_bytes: usize,
}

/// The records of one revision, in the order of a backup.
pub(crate) struct Fold {
    pub(crate) header: Header,
    /// The prefixes that the base or any of the change files omits. The fold omits them entirely,
    /// because their keys would be incomplete or out of date.
    pub(crate) excluded: Excluded,
    scratch: Scratch,
    base: BaseRecords,
    /// The next record of the base, and its sort key.
    next_base: Option<(Vec<u8>, Record)>,
    changes: Merge,
    logs: LogFilter,
}

/// The state of the first phase, which reads the change files.
struct Reduction<'a> {
    plan: &'a Plan,
    scratch: &'a Scratch,
    sorter: Sorter,
    logs: LogFilter,
    /// A reused buffer for sort keys.
    key: Vec<u8>,
    excluded: Excluded,
    token: u64,
    has_tree: bool,
    /// The time of the newest revision so far that the plan includes.
    time_ms: Option<u64>,
}

impl Workspace {
    /// Returns a workspace in `dir`, which is encrypted if the archive is.
    pub(crate) fn new(dir: PathBuf, stored: &Stored) -> Workspace {
        let scratch = Scratch::new(dir, stored.store.keys().is_some());
        Workspace { scratch, memory_bytes: MEMORY_BYTES }
    }
}

impl Fold {
    /// Reads and validates the change files of `plan`. The base is read as the records are taken.
    pub(crate) fn start(
        stored: &Stored,
        plan: &Plan,
        workspace: &Workspace,
        progress: Option<&Progress>,
    ) -> Result<Fold, ReadError> {
        // Read the header first, so that a missing base or a wrong key fails at once. The download
        // is not kept, because its connection would be idle while the changes are read.
        let base = *stored.base(plan.base)?.header();
        let scratch = &workspace.scratch;
        let mut reduction = Reduction {
            plan,
            scratch,
            sorter: Sorter::new(scratch.clone(), workspace.memory_bytes),
            logs: LogFilter::default(),
            key: Vec::new(),
            excluded: Excluded::default(),
            token: base.token,
            has_tree: base.has_tree,
            time_ms: None,
        };
        let newest_first = plan.changes.iter().rev().copied().collect();
        for (done, file) in stored.changes(newest_first).enumerate() {
            if let Some(progress) = progress {
                progress.show_text(&format!("{done} of {} change files", plan.changes.len()));
            }
            reduction.read(file?)?;
        }
        let Reduction { sorter, logs, mut excluded, token, has_tree, time_ms, .. } = reduction;
        let changes = sorter.finish().map_err(|error| scratch.failure(&error))?;
        let created_ms = time_ms.unwrap_or(base.created_ms);
        let header = Header { revision: plan.revision, token, created_ms, has_tree, ..base };
        let (scratch, base) = (scratch.clone(), stored.base(plan.base)?);
        excluded.0.extend(base.excluded.iter().cloned());
        let mut fold = Fold { header, excluded, scratch, base, next_base: None, changes, logs };
        fold.read_base(Vec::new())?;
        Ok(fold)
    }

    /// Returns the next record, or `None` once the whole base has been validated.
    pub(crate) fn next(&mut self) -> Result<Option<Record>, ReadError> {
        loop {
            let record = match (&self.next_base, self.changes.peek()) {
                (None, None) => return Ok(None),
                (Some((base, _)), change) if change.is_none_or(|change| **base <= *change) => {
                    self.next_from_base()?
                }
                _ => self.next_from_changes()?,
            };
            let record = record.filter(|record| !self.excluded.covers(record));
            if let Some(record) = record.and_then(|record| self.logs.apply(record)) {
                return Ok(Some(record));
            }
        }
    }

    /// Returns the logs so far that lack messages. Their heads mark them as incomplete.
    pub(crate) fn incomplete_logs(&self) -> &[Bytes] {
        &self.logs.incomplete
    }

    /// Takes a record from the base. Returns `None` if a change replaces the record.
    fn next_from_base(&mut self) -> Result<Option<Record>, ReadError> {
        let (key, record) = self.next_base.take().expect("the caller has seen a record");
        self.logs.observe_base(&record);
        let record = if self.changes.peek() == Some(&key) {
            None
        } else if let Record::Lease(lease) = record {
            self.lease(&LeaseState::from_record(&lease, self.base.header().created_ms))
        } else {
            self.updated(&key, Some(record))?
        };
        self.read_base(key)?;
        Ok(record)
    }

    /// Takes a change. Returns `None` if it is a delete.
    fn next_from_changes(&mut self) -> Result<Option<Record>, ReadError> {
        let (key, value) = self.pop_change()?;
        if key.first() == Some(&LEASE_SPACE) {
            return Ok(self.lease(&decode_lease(value)));
        }
        if value.first() == Some(&HEAD_COPY) {
            self.logs.set_head(&decode(value.slice(1..)));
            return Ok(None);
        }
        let record = match decode(value) {
            Change::Put(record) => Some(Record::Key(record)),
            Change::PutAcl(acl) => Some(Record::Acl(acl)),
            Change::PutZnode(znode) => Some(Record::Znode(znode)),
            Change::Delete(_) | Change::DeleteAcl(_) | Change::DeleteZnode(_) => None,
            Change::UpdateZnode(update) => return Err(self.missing_znode(&update)),
        };
        self.updated(&key, record)
    }

    /// Applies the metadata update that follows `key`, if `key` is that of a znode and has one.
    fn updated(&mut self, key: &[u8], record: Option<Record>) -> Result<Option<Record>, ReadError> {
        let rest = self.changes.peek().and_then(|next| next.strip_prefix(key));
        if key.first() != Some(&ZNODE_SPACE) || rest != Some(&UPDATE_SUFFIX) {
            return Ok(record);
        }
        let (_, update) = self.pop_change()?;
        match ((!update.is_empty()).then(|| decode(update)), record) {
            (Some(Change::UpdateZnode(update)), Some(Record::Znode(ZnodeRecord { data, .. }))) => {
                Ok(Some(Record::Znode(ZnodeRecord { data, ..update })))
            }
            (Some(Change::UpdateZnode(update)), _) => Err(self.missing_znode(&update)),
            (_, record) => Ok(record),
        }
    }

    fn lease(&self, lease: &LeaseState) -> Option<Record> {
        lease.record_at(self.header.revision, self.header.created_ms).map(Record::Lease)
    }

    /// Reads the next record of the base. `key` is a buffer to reuse.
    fn read_base(&mut self, mut key: Vec<u8>) -> Result<(), ReadError> {
        self.next_base = self.base.next()?.map(|record| {
            set_sort_key(&mut key, &record.position());
            (key, record)
        });
        Ok(())
    }

    fn pop_change(&mut self) -> Result<(Vec<u8>, Bytes), ReadError> {
        let change = self.changes.pop().map_err(|error| self.scratch.failure(&error))?;
        let (key, _, value) = change.expect("the caller has seen a change");
        Ok((key, value.into()))
    }

    fn missing_znode(&self, update: &ZnodeRecord) -> ReadError {
        let path = escaped(&update.path);
        self.base.damaged(&format!("a later change updates znode `{path}`, which does not exist"))
    }
}

impl Reduction<'_> {
    /// Reads a whole file, so that its trailer is validated even if the plan ends inside it.
    fn read(&mut self, mut file: ChangeEntries) -> Result<(), ReadError> {
        let ChangeHeader { last, last_ms, token, ref excluded, .. } = *file.header();
        self.excluded.0.extend(excluded.iter().cloned());
        self.token = self.token.max(token);
        let wanted = self.plan.base.revision + 1..=self.plan.revision;
        if wanted.contains(&last) {
            self.time_ms = self.time_ms.max(Some(last_ms));
        }
        let mut current = None;
        while let Some(entries) = file.next()? {
            let pushed = entries.iter().try_for_each(|entry| match entry {
                Entry::Lease(lease) => self.push_lease(lease, last),
                Entry::LogGap(gap) => {
                    if gap.first <= *wanted.end() && gap.last >= *wanted.start() {
                        self.logs.add_gap(&gap.log, gap.id, gap.position);
                    }
                    Ok(())
                }
                Entry::Revision(stamp) => {
                    current = Some(stamp.revision).filter(|revision| wanted.contains(revision));
                    self.time_ms = self.time_ms.max(current.map(|_| stamp.time_ms));
                    Ok(())
                }
                Entry::Change(change) => current.map_or(Ok(()), |at| self.push(change, at)),
            });
            pushed.map_err(|error| self.scratch.failure(&error))?;
        }
        Ok(())
    }

    /// Leases have no revisions, so the state in the file that ends last wins.
    fn push_lease(&mut self, lease: &LeaseState, file_end: u64) -> io::Result<()> {
        let LeaseState { id, ttl_s, expires_ms, ended_revision } = *lease;
        let record = Record::Lease(LeaseRecord { id, ttl_s, remaining_ms: 0 });
        set_sort_key(&mut self.key, &record.position());
        self.sorter.push(&self.key, file_end, |out| {
            for number in [id.cast_unsigned(), ttl_s, expires_ms, ended_revision] {
                out.put_u64_le(number);
            }
        })
    }

    fn push(&mut self, change: &Change, revision: u64) -> io::Result<()> {
        let position = change.position();
        set_sort_key(&mut self.key, &position);
        let is_update = matches!(change, Change::UpdateZnode(_));
        if !is_update {
            self.sorter.push(&self.key, revision, |out| change.encode(out))?;
        }
        if matches!(change, Change::Put(_) | Change::Delete(_))
            && LogRecord::log_of_head(&position.1).is_some()
        {
            // Without its last byte, the key of a head precedes all keys of its log.
            self.key.pop();
            return self.sorter.push(&self.key, revision, |out| {
                out.push(HEAD_COPY);
                change.encode(out);
            });
        }
        if self.key.first() != Some(&ZNODE_SPACE) {
            return Ok(());
        }
        self.has_tree = true;
        // A put or a delete of a znode cancels the earlier updates with an empty one.
        self.key.extend_from_slice(&UPDATE_SUFFIX);
        self.sorter.push(&self.key, revision, |out| {
            if is_update {
                change.encode(out);
            }
        })
    }
}

fn set_sort_key(out: &mut Vec<u8>, position: &(u8, Bytes)) {
    let (space, key) = position;
    out.clear();
    out.push(*space);
    out.extend_from_slice(key);
}

fn decode(mut value: Bytes) -> Change {
    Change::decode(&mut value).expect("the fold has encoded this change")
}

fn decode_lease(mut value: Bytes) -> LeaseState {
    let [id, ttl_s, expires_ms, ended_revision] = [(); 4].map(|()| value.get_u64_le());
    LeaseState { id: id.cast_signed(), ttl_s, expires_ms, ended_revision }
}

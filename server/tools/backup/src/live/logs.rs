//! Restores the logs with a name prefix, or with given names, into a running cluster.
//!
//! A log is restored as a whole or not at all: changing single batches would remove messages
//! without an error for their readers. Logs that the backup lacks are left alone. The logs' keys are
//! copied to a scratch file, because a backup from a pipe can be read only once.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Display;

use bytes::Bytes;
use client::{Client, KeyRange, LogReader, Message};
use ctl::connect::escaped;
use ctl::outcome::{Exit, Failure};
use ctl::shell;
use protocol::{AsMessage, Batch, ErrorCode, LogRetention, LogStart, LogStatus, StoredBatch};
use state::{LOG_KEYS, LogRecord};

use super::difference::{Applied, Backup, Kind, Recorder, Step, Steps};
use crate::RETRY_TIMEOUT;
use crate::format::{Excluded, KeyRecord, Record};
use crate::logs::{self, LogDecoder, LogRestorer, LogSummary, Part};
use crate::preflight::{Preflight, nothing_restored};
use crate::scratch::{Entries, Scratch, ScratchFile, ScratchWriter};

/// The logs of the backup that the user has asked for.
pub(super) enum Selection {
    Prefix(Bytes),
    /// `new_name` requires that there is only one name.
    Names {
        names: Vec<Bytes>,
        new_name: Option<Bytes>,
    },
}

/// Collects the backup's logs that the restore may change.
pub(super) struct Collector<'a> {
    selection: Selection,
    excluded: &'a Excluded,
    scratch: Scratch,
    /// The keys of the logs, each with the index of its log as its number.
    file: ScratchWriter,
    /// Whether the backup has the root key, without which the keys that follow are not logs.
    has_root: bool,
    decoder: LogDecoder,
    logs: Vec<Saved>,
}

/// The collected logs, with what the restore does about each.
pub(super) struct Plan {
    selection: Selection,
    scratch: Scratch,
    file: ScratchFile,
    logs: Vec<Saved>,
}

/// A log in the backup.
#[derive(Default)]
struct Saved {
    name_in_backup: Bytes,
    /// The name in the cluster.
    name: Bytes,
    summary: LogSummary,
    /// `None` if the log is equal to the cluster's, or incomplete.
    kind: Option<Kind>,
}

/// Reads the parts of selected logs back from the scratch file.
struct Parts<'a> {
    plan: &'a Plan,
    entries: Entries,
    decoder: LogDecoder,
}

/// Compares the messages of a log in the cluster with those of the backup.
struct Comparison {
    reader: LogReader,
    messages: VecDeque<Message>,
    is_equal: bool,
}

impl Selection {
    fn contains(&self, log: &[u8]) -> bool {
        match self {
            Selection::Prefix(prefix) => log.starts_with(prefix),
            Selection::Names { names, .. } => names.iter().any(|name| **name == *log),
        }
    }

    /// Returns whether the user has given the whole name of `log`.
    fn names_exactly(&self, log: &Bytes) -> bool {
        !matches!(self, Selection::Prefix(prefix) if prefix != log)
    }

    fn name_in_cluster(&self, log: &Bytes) -> Bytes {
        let Selection::Names { new_name: Some(name), .. } = self else { return log.clone() };
        name.clone()
    }

    /// Lists the cluster's logs that the restore may change.
    async fn list(&self, client: &Client) -> Result<BTreeMap<Bytes, LogStatus>, Failure> {
        let ranges = match self {
            Selection::Prefix(prefix) => vec![KeyRange::prefix(prefix.clone())],
            Selection::Names { names, .. } => {
                names.iter().map(|name| KeyRange::key(self.name_in_cluster(name))).collect()
            }
        };
        let mut found = BTreeMap::new();
        for range in ranges {
            found.extend(
                logs::list(client, range).await?.into_iter().map(|it| (it.name.clone(), it)),
            );
        }
        Ok(found)
    }
}

impl<'a> Collector<'a> {
    pub(super) fn new(
        selection: Selection,
        excluded: &'a Excluded,
        scratch: &Scratch,
    ) -> Result<Collector<'a>, Failure> {
        let file = scratch.create().map_err(|error| scratch.failure(&error))?;
        let (scratch, decoder, logs) = (scratch.clone(), LogDecoder::default(), Vec::new());
        Ok(Collector { selection, excluded, scratch, file, has_root: false, decoder, logs })
    }

    /// Takes the backup's next key in the range that stores logs.
    pub(super) fn push(&mut self, record: &KeyRecord) -> Result<(), Failure> {
        let KeyRecord { key, value, .. } = record;
        self.has_root |= **key == *LOG_KEYS;
        let Some((name, _)) = LogRecord::decode(key, value) else { return Ok(()) };
        if !self.has_root || !self.selection.contains(name) || self.excluded.contains(name) {
            return Ok(());
        }
        if self.logs.last().is_none_or(|log| *log.name_in_backup != *name) {
            let name_in_backup = Bytes::copy_from_slice(name);
            let name = self.selection.name_in_cluster(&name_in_backup);
            self.logs.push(Saved { name_in_backup, name, ..Saved::default() });
        }
        let index = self.logs.len() - 1;
        if let Some((_, part)) = self.decoder.decode(key, value)? {
            self.logs[index].summary.add(part);
        }
        self.file.push(key, index as u64, value).map_err(|error| self.scratch.failure(&error))
    }

    /// Takes all remaining logs of the backup.
    pub(super) fn read_all(&mut self, backup: &mut Backup<'_>) -> Result<(), Failure> {
        let failure = backup.find(|record| match record {
            Record::Key(record) if record.key.starts_with(LOG_KEYS) => self.push(&record).err(),
            Record::Key(_) | Record::Lease(_) | Record::Acl(_) | Record::Znode(_) => None,
        });
        failure?.map_or(Ok(()), Err)
    }

    /// Records the difference between the collected logs and the cluster.
    pub(super) async fn compare(
        self,
        client: &Client,
        may_replace: bool,
        recorder: &mut Recorder,
        preflight: &mut Preflight,
    ) -> Result<Plan, Failure> {
        let Collector { selection, scratch, file, decoder, logs, .. } = self;
        decoder.finish()?;
        let file = file.finish().map_err(|error| scratch.failure(&error))?;
        let mut plan = Plan { selection, scratch, file, logs };
        plan.require_named_logs()?;
        if plan.logs.is_empty() {
            return Ok(plan);
        }
        let current = plan.selection.list(client).await?;
        let different = if may_replace { Kind::ReplaceLog } else { Kind::LogExists };
        for Saved { name_in_backup, name, summary, kind } in &mut plan.logs {
            if summary.head.is_restoring {
                logs::check_unfinished(name_in_backup, preflight.args())?;
                logs::note_omitted(name_in_backup);
                continue;
            }
            if preflight.args().without_retention {
                summary.head.retention = LogRetention::default();
            }
            *kind = match current.get(name).filter(|status| !status.is_restoring) {
                None => Some(Kind::CreateLog),
                Some(status) => (!summary.matches(status)).then_some(different),
            };
        }
        for index in plan.logs_with_other_messages(client).await? {
            plan.logs[index].kind = Some(different);
        }
        for log @ Saved { name, summary, kind, .. } in &plan.logs {
            let Some(kind) = *kind else { continue };
            if kind == Kind::ReplaceLog && !plan.selection.names_exactly(name) {
                return Err(unnamed_replacement(name));
            }
            if log.is_written() {
                let mut replaced = None;
                if let Some(status) = current.get(name) {
                    let size = logs::stored_size(client, status).await?;
                    if status.is_restoring {
                        preflight.discard_log(name, size);
                    } else {
                        replaced = Some(size);
                    }
                }
                preflight.add_log(name, &summary.needs(name), replaced);
            }
            recorder.push(&Step { kind, name: name.clone(), seen: 0, changes: Vec::new() })?;
        }
        Ok(plan)
    }
}

impl Plan {
    /// Returns the names of the logs that differ, and that the restore leaves alone.
    pub(super) fn skipped(&self) -> impl Iterator<Item = &Bytes> {
        self.logs.iter().filter(|log| log.kind == Some(Kind::LogExists)).map(|log| &log.name)
    }

    /// Returns the names of the logs that the restore writes.
    pub(super) fn written(&self) -> Vec<Bytes> {
        self.logs.iter().filter(|log| log.is_written()).map(|log| log.name.clone()).collect()
    }

    /// Writes the logs, and returns their status afterwards.
    pub(super) async fn apply(
        &self,
        client: &Client,
        preflight: &Preflight,
        steps: &mut Steps<'_>,
        applied: &mut Applied,
    ) -> Result<Vec<LogStatus>, Failure> {
        let names = self.written();
        if names.is_empty() {
            return Ok(Vec::new());
        }
        let session = client.session(RETRY_TIMEOUT, "backup restore").await?;
        let mut restorer =
            LogRestorer::new(session.clone(), preflight.value_bytes_max(), preflight.args())
                .await?;
        let written = async {
            let mut parts = self.parts()?;
            while let Some((index, part)) = parts.next(Saved::is_written)? {
                let log = &self.logs[index];
                steps.continue_log(&log.name).await?;
                restorer.push(log.name.clone(), part, log.kind == Some(Kind::ReplaceLog)).await?;
            }
            restorer.finish().await
        };
        let result = written.await;
        applied.logs = restorer.outcome.restored;
        for name in &restorer.outcome.existing {
            applied.conflict(name.clone());
        }
        result?;
        // If the close fails, the session expires.
        session.close().await.ok();
        let mut current = self.selection.list(client).await?;
        let finished = names.iter().filter(|name| !restorer.outcome.existing.contains(name));
        Ok(finished.filter_map(|name| current.remove(name)).collect())
    }

    /// Fails if the backup lacks a log that the user has named.
    fn require_named_logs(&self) -> Result<(), Failure> {
        let Selection::Names { names, .. } = &self.selection else { return Ok(()) };
        let is_missing = |name: &&Bytes| self.logs.iter().all(|log| log.name_in_backup != **name);
        let Some(name) = names.iter().find(is_missing) else { return Ok(()) };
        let message = format!("the backup has no log `{}`", escaped(name));
        Err(nothing_restored(Failure::new(Exit::NotFound, message))
            .hint("check the name, or choose a point before the log was deleted"))
    }

    /// Reads the logs whose status matches the backup, and returns the indexes of those that differ
    /// nevertheless. Merges change batches but not messages, so this compares messages.
    async fn logs_with_other_messages(&self, client: &Client) -> Result<Vec<usize>, Failure> {
        let is_candidate = |log: &Saved| log.kind.is_none() && !log.summary.head.is_restoring;
        let mut different = Vec::new();
        if !self.logs.iter().any(is_candidate) {
            return Ok(different);
        }
        let (mut parts, mut current) = (self.parts()?, None::<Comparison>);
        while let Some((index, part)) = parts.next(is_candidate)? {
            let log = &self.logs[index];
            let start = || Comparison {
                reader: client.log(log.name.clone()).reader(LogStart::Beginning),
                messages: VecDeque::new(),
                is_equal: true,
            };
            match part {
                Part::Batch(batch, _) => {
                    current.get_or_insert_with(start).check(log, &batch).await?;
                }
                Part::Head(_) => {
                    let mut ended = current.take().unwrap_or_else(start);
                    let has_more = ended.next().await?.is_some();
                    if has_more || !ended.is_equal {
                        different.push(index);
                    }
                }
                Part::Cursor { .. } | Part::Fingerprint { .. } => {}
            }
        }
        Ok(different)
    }

    fn parts(&self) -> Result<Parts<'_>, Failure> {
        let entries = self.file.entries().map_err(|error| self.scratch.failure(&error))?;
        Ok(Parts { plan: self, entries, decoder: LogDecoder::default() })
    }
}

impl Saved {
    fn is_written(&self) -> bool {
        matches!(self.kind, Some(Kind::CreateLog | Kind::ReplaceLog))
    }
}

impl Parts<'_> {
    /// Returns the next part of a log that `select` accepts, with the index of the log.
    fn next(&mut self, select: impl Fn(&Saved) -> bool) -> Result<Option<(usize, Part)>, Failure> {
        let cannot_read = |error| self.plan.scratch.failure(&error);
        while self.entries.advance().map_err(cannot_read)? {
            let index = usize::try_from(self.entries.number).expect("the number is an index");
            if select(&self.plan.logs[index]) {
                let value = self.entries.take_value().map_err(cannot_read)?.into();
                if let Some((_, part)) = self.decoder.decode(&self.entries.key, &value)? {
                    return Ok(Some((index, part)));
                }
            }
        }
        Ok(None)
    }
}

impl Comparison {
    /// Compares the retained messages of the backup's next batch with the cluster's next messages.
    async fn check(&mut self, log: &Saved, saved: &StoredBatch) -> Result<(), Failure> {
        let malformed = |error: &dyn Display| {
            let log = escaped(&log.name);
            Failure::failed(format!("the backup has a malformed batch of log `{log}`: {error}"))
        };
        let saved = records::to_native(saved.clone(), 0..u64::MAX, usize::MAX)
            .map_err(|error| malformed(&error))?;
        let Some(saved) = saved.batch else { return Ok(()) };
        let batch = Batch::open(&saved.bytes).map_err(|error| malformed(&error))?;
        let mut messages = batch.messages(saved.position, saved.time_ms);
        while self.is_equal
            && let Some(message) = messages.next(&saved.bytes).map_err(|error| malformed(&error))?
        {
            if message.position >= log.summary.head.floor {
                let parts = (&saved.bytes[message.metadata], &saved.bytes[message.value]);
                let found = self.next().await?;
                self.is_equal = found.is_some_and(|it| {
                    it.position == message.position && (it.metadata(), it.value()) == parts
                });
            }
        }
        Ok(())
    }

    /// Returns the cluster's next message. A log that is trimmed or replaced meanwhile differs.
    async fn next(&mut self) -> Result<Option<Message>, Failure> {
        if self.messages.is_empty() {
            match self.reader.try_next().await {
                Err(error) if error.code() == ErrorCode::MessagesMissed => self.is_equal = false,
                messages => self.messages = messages?.into(),
            }
        }
        Ok(self.messages.pop_front())
    }
}

fn unnamed_replacement(log: &[u8]) -> Failure {
    let log = escaped(log);
    let message = format!(
        "--replace-logs would discard the newer messages of log `{log}`, which only matches the \
         prefix"
    );
    let name = shell::word(&log);
    nothing_restored(Failure::usage(message))
        .hint(format!("name each log to replace instead of a prefix, such as --log {name}"))
}

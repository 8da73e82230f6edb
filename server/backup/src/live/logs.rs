//! Restores the logs with a name prefix into a running cluster.
//!
//! A log is restored as a whole or not at all: changing single batches would remove messages
//! without an error for their readers. Logs that the backup lacks are left alone. The logs' keys are
//! copied to a scratch file, because a backup from a pipe can be read only once.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use client::{Client, KeyRange, LogReader, Message};
use ctl::connect::escaped;
use ctl::outcome::Failure;
use protocol::{Batch, CursorKind, ErrorCode, LogStart, LogStatus, StoredBatch};
use state::LOG_KEYS;

use super::difference::{Applied, Kind, Recorder, Step, Steps};
use crate::RETRY_TIMEOUT;
use crate::fold::Excluded;
use crate::format::KeyRecord;
use crate::logs::{self, Head, LogDecoder, LogRestorer, Part};
use crate::scratch::{Entries, Scratch, ScratchFile, ScratchWriter};

/// Collects the backup's logs that the restore may change.
pub(super) struct Collector<'a> {
    prefix: Bytes,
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
    scratch: Scratch,
    file: ScratchFile,
    logs: Vec<Saved>,
}

/// The summary of a log in the backup.
#[derive(Default)]
struct Saved {
    name: Bytes,
    head: Head,
    /// The position of the last batch, or 0.
    last: u64,
    batch_bytes_max: usize,
    producers: u64,
    consumers: BTreeMap<Bytes, u64>,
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

impl<'a> Collector<'a> {
    pub(super) fn new(
        prefix: Bytes,
        excluded: &'a Excluded,
        scratch: &Scratch,
    ) -> Result<Collector<'a>, Failure> {
        let file = scratch.create().map_err(|error| scratch.failure(&error))?;
        let (scratch, decoder, logs) = (scratch.clone(), LogDecoder::default(), Vec::new());
        Ok(Collector { prefix, excluded, scratch, file, has_root: false, decoder, logs })
    }

    /// Takes the backup's next key in the range that stores logs.
    pub(super) fn push(&mut self, record: &KeyRecord) -> Result<(), Failure> {
        let KeyRecord { key, value, .. } = record;
        self.has_root |= **key == *LOG_KEYS;
        let Some((name, _)) = state::LogRecord::decode(key, value) else { return Ok(()) };
        if !self.has_root || !name.starts_with(&self.prefix) || self.excluded.contains(name) {
            return Ok(());
        }
        if self.logs.last().is_none_or(|log| *log.name != *name) {
            self.logs.push(Saved { name: Bytes::copy_from_slice(name), ..Saved::default() });
        }
        let index = self.logs.len() - 1;
        if let Some((_, part)) = self.decoder.decode(key, value)? {
            self.logs[index].add(part);
        }
        self.file.push(key, index as u64, value).map_err(|error| self.scratch.failure(&error))
    }

    /// Records the difference between the collected logs and the cluster.
    pub(super) async fn compare(
        self,
        client: &Client,
        replace: bool,
        recorder: &mut Recorder,
    ) -> Result<Plan, Failure> {
        let Collector { prefix, scratch, file, decoder, logs, .. } = self;
        decoder.finish()?;
        let file = file.finish().map_err(|error| scratch.failure(&error))?;
        let mut plan = Plan { scratch, file, logs };
        if plan.logs.is_empty() {
            return Ok(plan);
        }
        let current = logs::list(client, KeyRange::prefix(prefix)).await?;
        let current: BTreeMap<_, _> = current.iter().map(|it| (&it.name, it)).collect();
        let different = if replace { Kind::ReplaceLog } else { Kind::LogExists };
        for log in &mut plan.logs {
            if log.head.is_restoring {
                logs::warn_of_incomplete_log(&log.name);
                continue;
            }
            log.kind = match current.get(&log.name).filter(|status| !status.is_restoring) {
                None => Some(Kind::CreateLog),
                Some(status) => (!log.matches(status)).then_some(different),
            };
        }
        for index in plan.logs_with_other_messages(client).await? {
            plan.logs[index].kind = Some(different);
        }
        for Saved { name, kind, .. } in &plan.logs {
            if let Some(kind) = *kind {
                recorder.push(&Step { kind, name: name.clone(), seen: 0, changes: Vec::new() })?;
            }
        }
        Ok(plan)
    }
}

impl Plan {
    /// Returns the names of the logs that differ, and that the restore leaves alone.
    pub(super) fn skipped(&self) -> impl Iterator<Item = &Bytes> {
        self.logs.iter().filter(|log| log.kind == Some(Kind::LogExists)).map(|log| &log.name)
    }

    /// Returns whether the restore writes a log.
    pub(super) fn writes(&self) -> bool {
        self.logs.iter().any(Saved::is_written)
    }

    /// Fails unless the cluster, whose size limit is `bytes_max`, can store the logs to be written.
    pub(super) async fn check(&self, client: &Client, bytes_max: usize) -> Result<(), Failure> {
        let written = self.logs.iter().filter(|log| log.is_written());
        let Some(largest) = written.max_by_key(|log| log.batch_bytes_max) else { return Ok(()) };
        if largest.batch_bytes_max > bytes_max {
            let problem = logs::oversized_batch(&largest.name, largest.batch_bytes_max, bytes_max);
            return Err(Failure::failed(format!("{problem}; nothing was restored"))
                .hint("raise --value-bytes-max on all nodes"));
        }
        logs::require_support(client, &largest.name).await
    }

    pub(super) async fn apply(
        &self,
        client: &Client,
        bytes_max: usize,
        steps: &mut Steps<'_>,
        applied: &mut Applied,
    ) -> Result<(), Failure> {
        let session = client.session(RETRY_TIMEOUT, "backup restore").await?;
        let mut restorer = LogRestorer::new(session.clone(), bytes_max);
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
        for name in restorer.outcome.existing {
            applied.conflict(name);
        }
        if result.is_ok() {
            // If the close fails, the session expires.
            session.close().await.ok();
        }
        result
    }

    /// Reads the logs whose status matches the backup, and returns the indexes of those that differ
    /// nevertheless. Merges change batches but not messages, so this compares messages.
    async fn logs_with_other_messages(&self, client: &Client) -> Result<Vec<usize>, Failure> {
        let is_candidate = |log: &Saved| log.kind.is_none() && !log.head.is_restoring;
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
                Part::Batch(batch) => current.get_or_insert_with(start).check(log, &batch).await?,
                Part::Head(_) => {
                    let mut ended = current.take().unwrap_or_else(start);
                    let has_more = ended.next().await?.is_some();
                    if has_more || !ended.is_equal {
                        different.push(index);
                    }
                }
                Part::Cursor { .. } => {}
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
    fn add(&mut self, part: Part) {
        match part {
            Part::Batch(batch) => {
                self.last = batch.position;
                self.batch_bytes_max = self.batch_bytes_max.max(batch.bytes.len());
            }
            Part::Head(head) => self.head = head,
            Part::Cursor { kind: CursorKind::Producer, .. } => self.producers += 1,
            Part::Cursor { kind: CursorKind::Consumer, name, progress } => {
                self.consumers.insert(name, progress);
            }
        }
    }

    fn is_written(&self) -> bool {
        matches!(self.kind, Some(Kind::CreateLog | Kind::ReplaceLog))
    }

    /// Returns whether a log in the cluster is equal to this one, apart from its messages.
    fn matches(&self, status: &LogStatus) -> bool {
        status.last == self.last.max(self.head.deleted)
            && status.retention == self.head.retention
            && status.producers == self.producers
            && status.consumers.iter().map(|it| (&it.name, &it.position)).eq(&self.consumers)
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
        let malformed = |error| {
            let log = escaped(&log.name);
            Failure::failed(format!("the backup has a malformed batch of log `{log}`: {error}"))
        };
        let batch = Batch::open(&saved.bytes).map_err(malformed)?;
        let mut messages = batch.messages(saved.position, saved.time_ms);
        while self.is_equal
            && let Some(message) = messages.next(&saved.bytes).map_err(malformed)?
        {
            if message.position >= log.head.floor {
                let value = &saved.bytes[message.value];
                let found = self.next().await?;
                self.is_equal =
                    found.is_some_and(|it| it.position == message.position && *it.value == *value);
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

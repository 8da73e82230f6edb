//! The difference between a backup and a running cluster. It is kept in a scratch file, so that its
//! size does not matter, and so that exactly the difference that was shown is applied.

use std::collections::VecDeque;
use std::future::ready;

use bytes::Bytes;
use ctl::connect::escaped;
use ctl::outcome::Failure;
use ctl::output::{Escaping, Format, ListFormat, Listing, notice};
use ctl::signals::{Signals, exit_of};
use serde_json::Map;
use support::json::insert_bytes;
use support::text::counted;

use crate::format::changes::Change;
use crate::format::{Header, Omissions, Reader, Record};
use crate::preflight::PreflightArgs;
use crate::progress::Progress;
use crate::scratch::{Entries, Scratch, ScratchFile, ScratchWriter};
use crate::source::{Input, Source};

/// The number of steps that plain output shows without `--dry-run`, besides overwrites and deletes.
const LINES_MAX: u64 = 50;
/// The number of conflicting keys or paths that the error names.
pub(super) const CONFLICTS_NAMED_MAX: usize = 5;

/// What the restore does about one key, znode or log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    Create,
    Overwrite,
    Delete,
    /// The znode exists, but would assign a sequence number that a restored child already has.
    RaiseCounter,
    /// Left alone, because the key's TTL or lease has ended since the backup.
    Expired,
    /// Left alone, because the current key belongs to a session or a lease.
    Owned,
    /// Left alone, because the znode exists with other data.
    Modified,
    CreateLog,
    ReplaceLog,
    /// Left alone, because the log exists and differs.
    LogExists,
}

/// One element of the difference.
pub(super) struct Step {
    pub(super) kind: Kind,
    /// The key, the path or the log's name.
    pub(super) name: Bytes,
    /// The key's mod revision in the comparison, or 0 if it was absent.
    pub(super) seen: u64,
    /// The changes that the step needs, if it writes.
    pub(super) changes: Vec<Change>,
}

/// Reads a backup record by record.
pub(super) struct Backup<'a> {
    source: &'a Source,
    /// `None` once the trailer has been validated.
    reader: Option<Reader<Input>>,
    header: Header,
    omissions: Omissions,
    block: VecDeque<Record>,
    /// Whether the records so far include an import marker.
    has_marker: bool,
}

/// Collects a [`Difference`].
pub(super) struct Recorder {
    scratch: Scratch,
    file: ScratchWriter,
    counts: [u64; Kind::ALL.len()],
}

pub(super) struct Difference {
    scratch: Scratch,
    file: ScratchFile,
    counts: [u64; Kind::ALL.len()],
}

/// The steps of a difference that write a key or a znode. They end with an error if the user
/// interrupts the command.
pub(super) struct Steps<'a> {
    difference: &'a Difference,
    entries: Entries,
    signals: Signals,
    progress: Progress,
    taken: u64,
}

/// The outcome of the writes so far.
#[derive(Default)]
pub(super) struct Applied {
    /// The number of keys or znodes that were written.
    pub(super) done: u64,
    pub(super) logs: u64,
    pub(super) conflicts: u64,
    pub(super) first_conflicts: Vec<Bytes>,
    /// The keys whose conditional write exceeds the cluster's size limit.
    pub(super) too_large: Vec<Bytes>,
}

impl Kind {
    const ALL: [Kind; 10] = [
        Kind::Create,
        Kind::Overwrite,
        Kind::Delete,
        Kind::RaiseCounter,
        Kind::Expired,
        Kind::Owned,
        Kind::Modified,
        Kind::CreateLog,
        Kind::ReplaceLog,
        Kind::LogExists,
    ];

    fn writes(self) -> bool {
        !matches!(self, Kind::Expired | Kind::Owned | Kind::Modified | Kind::LogExists)
    }

    fn is_log(self) -> bool {
        matches!(self, Kind::CreateLog | Kind::ReplaceLog | Kind::LogExists)
    }

    /// Returns the name in JSON, and the text before and after a key in plain output.
    fn labels(self) -> (&'static str, &'static str, &'static str) {
        match self {
            Kind::Create => ("create", "+ ", ""),
            Kind::Overwrite => ("overwrite", "~ ", ""),
            Kind::Delete => ("delete", "- ", ""),
            Kind::RaiseCounter => ("raise_counter", "~ ", " (only its next sequence number)"),
            Kind::Expired => ("skip_expired", "! ", " (skipped: its TTL or lease has ended)"),
            Kind::Owned => ("skip_owned", "! ", " (skipped: a session or a lease owns it)"),
            Kind::Modified => ("skip_modified", "! ", " (skipped: it was written since)"),
            Kind::CreateLog => ("create_log", "+ ", " (log)"),
            Kind::ReplaceLog => ("replace_log", "~ ", " (the whole log)"),
            Kind::LogExists => ("skip_log", "! ", " (skipped: the log exists and differs)"),
        }
    }
}

impl<'a> Backup<'a> {
    pub(super) fn open(source: &'a Source) -> Result<Backup<'a>, Failure> {
        let reader = source.reader()?;
        let (header, omissions) = (*reader.header(), reader.omissions().clone());
        Ok(Backup {
            source,
            reader: Some(reader),
            header,
            omissions,
            block: VecDeque::new(),
            has_marker: false,
        })
    }

    pub(super) fn omissions(&self) -> &Omissions {
        &self.omissions
    }

    /// Returns the next record for which `select` has a result.
    pub(super) fn find<T>(
        &mut self,
        mut select: impl FnMut(Record) -> Option<T>,
    ) -> Result<Option<T>, Failure> {
        while let Some(reader) = &mut self.reader {
            while let Some(record) = self.block.pop_front() {
                self.has_marker |= matches!(&record, Record::Key(it)
                    if state::Record::of(&it.key) == Some(state::Record::Import));
                if let Some(selected) = select(record) {
                    return Ok(Some(selected));
                }
            }
            match reader.next().map_err(|error| self.source.failure(&error))? {
                Some(block) => self.block = block.into(),
                None => self.reader = None,
            }
        }
        Ok(None)
    }

    /// Validates the rest of the backup.
    pub(super) fn finish(mut self, args: PreflightArgs) -> Result<Header, Failure> {
        self.find(|_| None::<()>)?;
        if self.has_marker {
            args.check_marker()?;
        }
        Ok(self.header)
    }
}

impl Recorder {
    pub(super) fn new(scratch: &Scratch) -> Result<Recorder, Failure> {
        let file = scratch.create().map_err(|error| scratch.failure(&error))?;
        Ok(Recorder { scratch: scratch.clone(), file, counts: Default::default() })
    }

    pub(super) fn push(&mut self, step: &Step) -> Result<(), Failure> {
        self.counts[step.kind as usize] += 1;
        let mut value = vec![step.kind as u8];
        for change in step.changes.iter().filter(|_| step.kind.writes()) {
            change.encode(&mut value);
        }
        self.file.push(&step.name, step.seen, &value).map_err(|error| self.scratch.failure(&error))
    }

    pub(super) fn finish(self) -> Result<Difference, Failure> {
        let Recorder { scratch, file, counts } = self;
        let file = file.finish().map_err(|error| scratch.failure(&error))?;
        Ok(Difference { scratch, file, counts })
    }
}

impl Difference {
    /// The number of steps that write.
    pub(super) fn writes(&self) -> u64 {
        Kind::ALL.into_iter().filter(|kind| kind.writes()).map(|kind| self.count(kind)).sum()
    }

    /// The number of steps that write a log.
    pub(super) fn log_writes(&self) -> u64 {
        self.count(Kind::CreateLog) + self.count(Kind::ReplaceLog)
    }

    /// Counts the steps of each kind in words, such as `create 2 keys, skip 1 key`.
    pub(super) fn summary(&self, noun: &str) -> String {
        let parts = [
            ("create", self.count(Kind::Create), noun),
            ("overwrite", self.count(Kind::Overwrite), noun),
            ("delete", self.count(Kind::Delete), noun),
            ("raise the sequence number of", self.count(Kind::RaiseCounter), noun),
            ("skip", self.skipped() - self.count(Kind::LogExists), noun),
            ("create", self.count(Kind::CreateLog), "log"),
            ("replace", self.count(Kind::ReplaceLog), "log"),
            ("skip", self.count(Kind::LogExists), "log"),
        ];
        let parts = parts.into_iter().filter(|(_, count, _)| *count > 0);
        parts
            .map(|(verb, count, noun)| format!("{verb} {}", counted(count, noun)))
            .collect::<Vec<_>>()
            .join(", ")
    }

    /// The number of steps that leave a difference in place.
    pub(super) fn skipped(&self) -> u64 {
        self.counts.iter().sum::<u64>() - self.writes()
    }

    /// Prints the steps. Unless `is_complete` is set, plain output has all overwrites and deletes,
    /// but only the first of the other steps. The caller must finish the returned listing.
    pub(super) fn show(&self, format: Format, is_complete: bool) -> Result<Listing, Failure> {
        let (format, mut lines_left) = match format {
            Format::Plain if !is_complete => (ListFormat::Plain, LINES_MAX),
            Format::Plain => (ListFormat::Plain, u64::MAX),
            Format::Json => (ListFormat::Json, u64::MAX),
        };
        let escaping = Escaping::for_stdout();
        let line = |out: &mut Vec<u8>, step: &Step| {
            let (_, before, after) = step.kind.labels();
            out.extend([before.as_bytes(), &escaping.field(&step.name), after.as_bytes()].concat());
        };
        let object = |step: &Step| {
            let mut object = Map::new();
            insert_bytes(&mut object, "key", &step.name);
            object.insert("action".to_owned(), step.kind.labels().0.into());
            object
        };
        let mut listing = Listing::stdout(format, "differences", &[]);
        let (mut entries, mut hidden) = (self.entries()?, 0_u64);
        while let Some(step) = self.read(&mut entries)? {
            match (step.kind, lines_left) {
                (Kind::Overwrite | Kind::Delete | Kind::ReplaceLog, _) => {}
                (_, 0) => {
                    hidden += 1;
                    continue;
                }
                _ => lines_left -= 1,
            }
            listing.write(&[step], line, object, |_| Vec::new())?;
        }
        if hidden > 0 {
            notice(&format!("and {hidden} more that lose no data, which --dry-run shows"));
        }
        Ok(listing)
    }

    /// Starts to catch signals, so it must be called within a Tokio runtime.
    pub(super) fn steps(&self) -> Result<Steps<'_>, Failure> {
        let (entries, signals) = (self.entries()?, Signals::catch()?);
        let progress = Progress::new("restored", None);
        Ok(Steps { difference: self, entries, signals, progress, taken: 0 })
    }

    /// Returns whether the difference overwrites or deletes a key, or replaces a log.
    pub(super) fn destroys_data(&self) -> bool {
        self.count(Kind::Overwrite) + self.count(Kind::Delete) + self.count(Kind::ReplaceLog) > 0
    }

    fn count(&self, kind: Kind) -> u64 {
        self.counts[kind as usize]
    }

    fn entries(&self) -> Result<Entries, Failure> {
        self.file.entries().map_err(|error| self.scratch.failure(&error))
    }

    fn read(&self, entries: &mut Entries) -> Result<Option<Step>, Failure> {
        let cannot_read = |error| self.scratch.failure(&error);
        if !entries.advance().map_err(cannot_read)? {
            return Ok(None);
        }
        let mut value = Bytes::from(entries.take_value().map_err(cannot_read)?);
        let kind = Kind::ALL[usize::from(value.split_to(1)[0])];
        let changes = std::iter::from_fn(|| Change::decode(&mut value)).collect();
        Ok(Some(Step { kind, name: entries.key.clone().into(), seen: entries.number, changes }))
    }
}

impl Steps<'_> {
    pub(super) async fn next(&mut self) -> Result<Option<Step>, Failure> {
        self.check_signals().await?;
        self.progress.show_text(&format!("{} of {}", self.taken, self.difference.writes()));
        self.taken += 1;
        loop {
            let step = self.difference.read(&mut self.entries)?;
            if step.as_ref().is_none_or(|step| step.kind.writes() && !step.kind.is_log()) {
                return Ok(step);
            }
        }
    }

    /// Shows that the log `name` is being written.
    pub(super) async fn continue_log(&mut self, name: &[u8]) -> Result<(), Failure> {
        self.progress.show_text(&format!("up to log `{}`", escaped(name)));
        self.check_signals().await
    }

    async fn check_signals(&mut self) -> Result<(), Failure> {
        tokio::select! {
            biased;
            signal = self.signals.next() => {
                Err(Failure::new(exit_of(signal.as_raw()), "interrupted by a signal"))
            }
            () = ready(()) => Ok(()),
        }
    }
}

impl Applied {
    pub(super) fn conflict(&mut self, name: Bytes) {
        self.conflicts += 1;
        if self.first_conflicts.len() < CONFLICTS_NAMED_MAX {
            self.first_conflicts.push(name);
        }
    }
}

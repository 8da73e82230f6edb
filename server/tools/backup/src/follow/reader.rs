//! The worker that reads the cluster's changes, and passes change files to the spool.
//!
//! It polls instead of holding a watch open, so that the cluster sends large pages and does no work
//! for the agent on its write path. When the spool is full, it stops reading.
//!
//! | a read fails, and | the reader |
//! | --- | --- |
//! | the changes are compacted | continues after a gap |
//! | no member can read them for [`STALL_MS`] | continues after a gap |
//! | the cluster answers other requests | retries; after [`STALL_MS`], bases stop waiting |
//! | otherwise | retries |

use std::io;
use std::sync::Arc;
use std::time::Duration;

use ctl::connect::escaped;
use ctl::date;
use ctl::outcome::{Exit, Failure};
use ctl::timing::CURSOR_INTERVAL;
use protocol::ErrorCode;

use super::cluster::{Cluster, Status};
use super::policy;
use super::recorder::{Feed, Recorder};
use super::shared::{Role, STALL_MS, Shared};
use super::spool::Sealed;
use super::worker::{Fault, Step, Worker};
use crate::catalog::{Base, GapNote, Note};
use crate::format::BackupError;
use crate::format::changes::{ChangeError, ChangeReader, LogGap};
use crate::offsets::Tracker;
use crate::store::store_failure;
use crate::stored;

/// The size at which a change file is closed before `--every` has passed.
const FILE_BYTES: usize = 16 << 20;
/// How long a stopping agent keeps reading if it cannot catch up.
const STOP_READING_MS: u64 = 5_000;
/// The time between two comparisons of the cluster time with the local clock.
const CLOCK_INTERVAL_MS: u64 = 1_000;
/// How much later than in the archive a revision must be stamped to belong to another history. A
/// rollback takes longer than this, and time stamps are accurate to 100 ms.
const FORK_MS_MIN: u64 = 500;

/// See the [module documentation](self).
pub(super) struct Reader<C> {
    shared: Arc<Shared>,
    cluster: C,
    recorder: Option<Recorder>,
    /// The last revision of the previous run, if that run broke off.
    lost: Option<u64>,
    /// Set by a fatal error, after which the cluster's changes cannot be trusted.
    is_halted: bool,
    /// Whether the last read of the changes has failed.
    has_failed: bool,
    /// Since when no member has been able to read the next changes.
    unreadable_ms: Option<u64>,
    /// Whether the spool rejected the last file.
    is_spool_full: bool,
    /// A file for which the spool had no room.
    sealed: Option<Sealed>,
    sealed_ms: u64,
    /// When [`Feed::Keys`] was last read.
    asked_ms: u64,
    /// A time before which every change has been recorded.
    current_ms: u64,
    /// When the reader first saw that the agent is stopping.
    stopping_ms: Option<u64>,
    /// The stored reader cursor, and the time of the last attempt to move it.
    cursor: u64,
    cursor_ms: u64,
    offsets: Tracker,
    /// When the clocks were last compared.
    compared_ms: u64,
}

/// Why a read did not succeed.
enum ReadError {
    /// The run cannot continue.
    Broken(String),
    Failed(Fault),
}

impl From<Failure> for ReadError {
    fn from(failure: Failure) -> ReadError {
        match failure.code {
            Some(ErrorCode::Compacted) => ReadError::Broken(failure.message),
            Some(ErrorCode::FutureRevision) => ReadError::Failed(rolled_back(&failure.message)),
            _ => ReadError::Failed(Fault::of_cluster(failure)),
        }
    }
}

impl<C: Cluster> Worker for Reader<C> {
    fn step(&mut self, now_ms: u64) -> Result<Step, Fault> {
        if !self.hand_over()? {
            return Ok(Step::Idle);
        }
        let role = self.shared.state.lock().role;
        if role == Role::Active && self.has_failed && !self.is_halted {
            self.check_cluster(now_ms).inspect_err(|fault| self.halt_if_fatal(fault))?;
        }
        match role {
            Role::Active if self.is_halted => Ok(Step::Idle),
            Role::Active if self.recorder.is_none() => {
                self.start(now_ms).inspect_err(|fault| self.halt_if_fatal(fault))
            }
            Role::Active => {
                let step = self.follow(now_ms)?;
                if now_ms.abs_diff(self.compared_ms) >= CLOCK_INTERVAL_MS {
                    self.compared_ms = now_ms;
                    let status = self.cluster.status().map_err(Fault::of_cluster)?;
                    self.track_offset(&status);
                }
                if Duration::from_millis(now_ms.abs_diff(self.cursor_ms)) >= CURSOR_INTERVAL {
                    self.move_cursor(now_ms)?;
                }
                Ok(step)
            }
            Role::Stopping => Ok(self.stop(now_ms)),
            Role::Starting | Role::Waiting | Role::Spare => {
                self.end_run(now_ms);
                self.lost = None;
                self.forget_failures();
                self.shared.state.lock().is_following = false;
                Ok(Step::Idle)
            }
        }
    }
}

impl<C: Cluster> Reader<C> {
    pub(super) fn new(shared: Arc<Shared>, cluster: C) -> Reader<C> {
        Reader {
            shared,
            cluster,
            recorder: None,
            lost: None,
            is_halted: false,
            has_failed: false,
            unreadable_ms: None,
            is_spool_full: false,
            sealed: None,
            sealed_ms: 0,
            asked_ms: 0,
            current_ms: 0,
            stopping_ms: None,
            cursor: 0,
            cursor_ms: 0,
            offsets: Tracker::default(),
            compared_ms: 0,
        }
    }

    /// Distinguishes a cluster outage from a failure that affects only reads of the changes.
    fn check_cluster(&mut self, now_ms: u64) -> Result<(), Fault> {
        let status = self.cluster.status();
        let mut state = self.shared.state.lock();
        state.failing_ms = status.is_ok().then(|| state.failing_ms.unwrap_or(now_ms));
        self.unreadable_ms = self.unreadable_ms.filter(|_| status.is_ok());
        status.map(drop).map_err(Fault::of_cluster)
    }

    fn forget_failures(&mut self) {
        (self.has_failed, self.unreadable_ms) = (false, None);
        self.shared.state.lock().failing_ms = None;
    }

    /// Classifies the result of a read. A failure becomes permanent once no member has been able to
    /// read the changes for [`STALL_MS`].
    fn judge(&mut self, read: Result<(), ReadError>, now_ms: u64) -> Result<(), ReadError> {
        let Err(ReadError::Failed(fault)) = read else {
            self.forget_failures();
            return read;
        };
        let is_unreadable = fault.failure().code == Some(ErrorCode::Corrupt);
        self.unreadable_ms = is_unreadable.then(|| self.unreadable_ms.unwrap_or(now_ms));
        if self.unreadable_ms.is_some_and(|since_ms| now_ms.abs_diff(since_ms) >= STALL_MS) {
            self.forget_failures();
            return Err(ReadError::Broken(fault.failure().message.clone()));
        }
        self.has_failed = true;
        Err(ReadError::Failed(fault))
    }

    /// Like [`require_same_history`], but skips the check if the revision stays unreadable.
    fn check_history(&mut self, revision: u64, time_ms: u64, now_ms: u64) -> Result<(), Fault> {
        match require_same_history(&mut self.cluster, revision, time_ms) {
            Err(Fault::Cluster(failure))
                if failure.code == Some(ErrorCode::Corrupt)
                    || self.shared.state.lock().stalled_ms(now_ms).is_some() =>
            {
                tracing::warn!(
                    "cannot compare revision {revision} with the archive: {}",
                    failure.message
                );
                Ok(())
            }
            checked => checked.inspect_err(|_| self.has_failed = true),
        }
    }

    /// Starts a run. After a broken run, this needs no store, which may be the cause.
    fn start(&mut self, now_ms: u64) -> Result<Step, Fault> {
        let is_first = self.lost.is_none();
        if is_first {
            self.shared.list(now_ms)?;
        }
        // Copy the catalog first: the cluster must have reached every revision in it.
        let catalog = self.shared.state.lock().catalog().clone();
        let status = self.cluster.status().map_err(Fault::of_cluster)?;
        let highest = catalog.highest_revision().unwrap_or(0);
        if status.revision < highest {
            let detail = format!("it is at revision {}, the archive at {highest}", status.revision);
            return Err(rolled_back(&detail));
        }
        // Check the permissions now, instead of at the first change to a user or a znode.
        for feed in Feed::ALL {
            self.cluster.watch(feed.range(), status.revision.into()).map_err(Fault::of_cluster)?;
        }
        let newest_file = catalog.changes().iter().max_by_key(|file| file.last);
        let newest_base = catalog
            .bases()
            .last()
            .filter(|base| newest_file.is_none_or(|file| file.last < base.revision));
        let newest = newest_base.map(|base| (base.revision, base.time_ms));
        if let Some((revision, time_ms)) = newest.or(newest_file.map(|it| (it.last, it.time_ms))) {
            self.check_history(revision, time_ms, now_ms)?;
        }
        let base_wanted = if is_first { self.check_archive()? } else { None };
        let after = policy::resume_after(&catalog, &status, self.lost);
        if is_first {
            // An agent that records the retention also compares the clocks.
            let measured_ms = catalog.retention().map_or(0, |_| catalog.newest_ms());
            self.offsets = Tracker::resume(catalog.offsets(), measured_ms);
        }
        self.track_offset(&status);

        let mut state = self.shared.state.lock();
        if is_first {
            state.base_wanted = base_wanted;
            let newest = catalog.bases().last().filter(|_| base_wanted.is_none());
            state.unverified = newest.map(Base::point).into_iter().collect();
        }
        // During an import every run breaks, but only the first one leaves a gap.
        if let Some(last) = policy::gap_before(&catalog, after, self.lost)
            && (is_first || state.is_unbroken())
        {
            state.counters.history_losses += 1;
            tracing::error!(
                "the changes after revision {last} are no longer available: the archive has a gap \
                 until the next base"
            );
        } else if is_first {
            tracing::info!("following the changes after revision {after}");
        }
        state.compare_clocks(status.time_ms, now_ms);
        state.start_run(after);
        let Shared { cluster, settings, .. } = &*self.shared;
        let after_ms = newest_file.filter(|file| file.last == after).map_or(0, |file| file.time_ms);
        let mut recorder = Recorder::new(*cluster, settings.excluded.clone(), after, after_ms);
        recorder.token = status.token;
        (self.recorder, self.current_ms, self.cursor_ms) = (Some(recorder), 0, 0);
        Ok(Step::Busy)
    }

    /// Returns why the archive's newest objects cannot be continued with the current settings.
    /// Fails if they need a key that the agent lacks, so that a forgotten `--key-file` cannot cause
    /// unencrypted uploads.
    fn check_archive(&self) -> Result<Option<&'static str>, Fault> {
        let Shared { cluster, store, settings, state, .. } = &*self.shared;
        let (base, file) = {
            let state = state.lock();
            (state.catalog().bases().last().copied(), state.catalog().changes().last().copied())
        };
        let Some(base) = base else { return Ok(None) };
        let check = || -> io::Result<Option<&'static str>> {
            store.get(&base.name(*cluster))?;
            let Some(file) = file else { return Ok(None) };
            match ChangeReader::open(store.get(&file.name(*cluster))?) {
                // No restore combines this file with the base.
                Ok(_) if file.last <= base.revision => Ok(None),
                Ok(reader) if reader.header().excluded == settings.excluded => Ok(None),
                Ok(_) => Ok(Some("--exclude has changed")),
                Err(ChangeError::Invalid(BackupError::Read(error))) => Err(error),
                Err(_) => Ok(Some("the newest change file is unreadable")),
            }
        };
        match check().map_err(|error| objects::Error::from_io(&store.url(""), error)) {
            Err(error) if error.is_damage() => {
                tracing::warn!("{error}");
                Ok(Some("the newest objects are corrupt or not encrypted"))
            }
            Err(error @ objects::Error::Envelope { .. }) => Err(Fault::Fatal(store_failure(error))),
            Ok(None) => match self.shared.stored().exclusions(base) {
                Ok(excluded) => {
                    Ok((excluded != settings.excluded).then_some("--exclude has changed"))
                }
                Err(stored::ReadError::Damaged { .. }) => Ok(Some("the newest base is corrupt")),
                Err(stored::ReadError::Other(failure)) => Err(Fault::Store(failure)),
            },
            checked => Ok(checked?),
        }
    }

    /// Reads one page, and closes the open file if it is due.
    fn follow(&mut self, now_ms: u64) -> Result<Step, Fault> {
        let read = self.read(now_ms);
        let read = self.judge(read, now_ms);
        let recorder = self.recorder.as_mut().expect("a run has started");
        let (revision, open_bytes) = (recorder.recorded(), recorder.open_bytes());
        let staged_base = {
            let mut state = self.shared.state.lock();
            state.read = revision;
            state.staged_base
        };
        let is_awaited = staged_base.is_some_and(|base| recorder.holds(base));
        let is_due = is_awaited
            || open_bytes.is_some_and(|bytes| {
                bytes >= FILE_BYTES
                    || now_ms.abs_diff(self.sealed_ms) >= self.shared.settings.every_ms
            });
        match read {
            Ok(()) => {}
            Err(ReadError::Broken(cause)) => {
                if self.shared.state.lock().is_unbroken() {
                    tracing::warn!("cannot read the changes after revision {revision}: {cause}");
                }
                self.lost = Some(revision);
                self.end_run(now_ms);
                return Ok(Step::Idle);
            }
            Err(ReadError::Failed(fault)) => {
                // The cluster may be gone for good, so the changes in memory must not wait.
                self.seal(now_ms);
                self.halt_if_fatal(&fault);
                return Err(fault);
            }
        }
        let is_caught_up = recorder.is_caught_up();
        if is_caught_up {
            self.current_ms = self.asked_ms;
        }
        if open_bytes.is_none() {
            self.shared.state.lock().confirm(revision, self.current_ms);
        } else if is_due && !recorder.is_within_revision() {
            // Without the refresh, the file lacks only the latest renewals and tokens.
            let refreshed = self.refresh();
            self.seal(now_ms);
            self.hand_over()?;
            refreshed.map_err(Fault::of_cluster)?;
        }
        Ok(if is_caught_up { Step::CaughtUp } else { Step::Busy })
    }

    fn read(&mut self, now_ms: u64) -> Result<(), ReadError> {
        if self.recorder.as_ref().and_then(Recorder::next_log_read).is_none() {
            self.read_feed(now_ms)?;
        }
        let recorder = self.recorder.as_mut().expect("a run has started");
        let Some(read) = recorder.next_log_read() else { return Ok(()) };
        let page = self.cluster.batches(read.clone())?;
        recorder.logs.find_forgotten(&mut self.cluster, &page)?;
        recorder.record_batches(&read, page).map_err(ReadError::Broken)
    }

    fn read_feed(&mut self, now_ms: u64) -> Result<(), ReadError> {
        let recorder = self.recorder.as_mut().expect("a run has started");
        let (feed, after) = recorder.next_read();
        let page = self.cluster.watch(feed.range(), after)?;
        if feed == Feed::Keys {
            self.asked_ms = now_ms;
        }
        // The cluster may have been rolled back during a pause, and have passed this position
        // again.
        let (revision, since_ms) = (recorder.recorded(), recorder.recorded_ms());
        if since_ms > 0
            && page.events.first().is_some_and(|it| it.time_ms >= since_ms + FORK_MS_MIN)
        {
            self.check_history(revision, since_ms, now_ms).map_err(ReadError::Failed)?;
        }
        let recorder = self.recorder.as_mut().expect("a run has started");
        if feed != Feed::Tree
            && let Some((first, last)) = recorder.leases.unclassified(&page.events)
        {
            let listing = self.cluster.leases(first)?;
            // The listing has every lease of the page only if the page is still in the history.
            self.cluster.watch(Feed::Users.range(), after)?;
            recorder.leases.classify(last, &listing, &self.cluster.status()?);
        }
        recorder.record(feed, page).map_err(ReadError::Broken)
    }

    /// Reads the changes that precede the request to stop, and waits for their upload.
    fn stop(&mut self, now_ms: u64) -> Step {
        let stopping_ms = *self.stopping_ms.get_or_insert(now_ms);
        if let Some(revision) = self.recorder.as_ref().map(Recorder::recorded) {
            if self.current_ms > stopping_ms {
                self.refresh().unwrap_or_else(|failure| warn(&failure));
            } else if now_ms.abs_diff(stopping_ms) < STOP_READING_MS {
                match self.follow(now_ms) {
                    Ok(_) => return Step::Busy,
                    Err(fault) => warn(fault.failure()),
                }
            } else {
                tracing::warn!("stopping before the changes after revision {revision} were read");
            }
            self.end_run(now_ms);
            return Step::Busy;
        }
        let is_spool_empty = self.shared.spool.lock().is_empty();
        let state = self.shared.state.lock();
        let is_flushed = is_spool_empty && state.notes.is_empty() && !state.needs_staged_base();
        if is_flushed { Step::Finished } else { Step::Idle }
    }

    /// Updates what the change feed does not report: the leases, the fencing token and the offset
    /// of the clocks.
    fn refresh(&mut self) -> Result<(), Failure> {
        let recorder = self.recorder.as_mut().expect("a run has started");
        let listing = self.cluster.leases(0)?;
        let status = self.cluster.status()?;
        recorder.leases.refresh(&listing, &status, recorder.recorded());
        recorder.token = recorder.token.max(status.token);
        self.track_offset(&status);
        Ok(())
    }

    fn track_offset(&mut self, status: &Status) {
        if let Some(change) = self.offsets.observe(status.reading(), status.revision) {
            tracing::warn!(
                "the cluster time is now {} this machine's clock; where that matters, a restore \
                 with --at asks which clock was right",
                change.offset()
            );
            self.shared.state.lock().notes.push_back(Note::Offset(change));
        }
    }

    /// Requires: the open file has been sealed.
    fn halt_if_fatal(&mut self, fault: &Fault) {
        if matches!(fault, Fault::Fatal(_)) {
            (self.is_halted, self.recorder) = (true, None);
            self.shared.state.lock().is_following = false;
        }
    }

    fn end_run(&mut self, now_ms: u64) {
        self.seal(now_ms);
        self.recorder = None;
    }

    fn seal(&mut self, now_ms: u64) {
        let Some(recorder) = &mut self.recorder else { return };
        let gaps = recorder.log_gaps().to_vec();
        if let Some(sealed) = recorder.seal(self.current_ms) {
            for gap in &gaps {
                self.report_gap(gap);
            }
            // A step begins with a hand-over, and every path to a second file records no revision.
            assert!(self.sealed.is_none(), "the previous file has not reached the spool");
            (self.sealed, self.sealed_ms) = (Some(sealed), now_ms);
        }
    }

    fn report_gap(&self, gap: &LogGap) {
        let (log, LogGap { first, last, .. }) = (escaped(&gap.log), gap);
        tracing::error!(
            "log `{log}` has discarded messages of revisions {first} to {last} before they were \
             read: the archive has a gap in that log"
        );
        let mut state = self.shared.state.lock();
        state.counters.log_losses += 1;
        state.notes.push_back(Note::LogGap(GapNote::of(gap)));
    }

    /// Passes the closed file to the spool. Returns `false` if the spool is full.
    fn hand_over(&mut self) -> Result<bool, Fault> {
        let Some(sealed) = &self.sealed else { return Ok(true) };
        let mut spool = self.shared.spool.lock();
        if spool.push(sealed).map_err(|error| self.shared.disk_fault(&error))? {
            self.sealed = None;
        }
        self.shared.state.lock().counters.spool_bytes = spool.bytes();
        let was_full = std::mem::replace(&mut self.is_spool_full, self.sealed.is_some());
        if self.is_spool_full && !was_full {
            tracing::warn!("the spool is full: reading pauses until the store accepts an upload");
        }
        Ok(!self.is_spool_full)
    }

    /// Lets the cluster compact the history that is in the store and that no base is reading.
    fn move_cursor(&mut self, now_ms: u64) -> Result<(), Fault> {
        let revision = {
            let state = self.shared.state.lock();
            state.base_pin.unwrap_or(state.archived())
        };
        if revision != self.cursor {
            self.cursor_ms = now_ms;
            self.cluster.retain_after(revision).map_err(Fault::of_cluster)?;
            self.cursor = revision;
        }
        Ok(())
    }
}

/// Fails if the cluster created `revision` later than the archive says, at `time_ms`. A revision
/// that has been compacted cannot be checked.
fn require_same_history(
    cluster: &mut impl Cluster,
    revision: u64,
    time_ms: u64,
) -> Result<(), Fault> {
    for feed in Feed::ALL {
        let page = match cluster.watch(feed.range(), revision.saturating_sub(1).into()) {
            Err(failure) if failure.code == Some(ErrorCode::Compacted) => break,
            page => page.map_err(Fault::of_cluster)?,
        };
        match page.events.first().filter(|event| event.revision == revision) {
            Some(event) if event.time_ms >= time_ms + FORK_MS_MIN => {
                let (now, then) = (date::utc(event.time_ms), date::utc(time_ms));
                let detail =
                    format!("its revision {revision} is from {now}, the archive's from {then}");
                return Err(rolled_back(&detail));
            }
            Some(_) => break,
            None => {}
        }
    }
    Ok(())
}

fn warn(failure: &Failure) {
    tracing::warn!("cannot read the last changes: {}", failure.message);
}

fn rolled_back(detail: &str) -> Fault {
    let message = format!("the cluster is behind its own archive: {detail}");
    Fault::Fatal(Failure::new(Exit::ConditionFalse, message).hint(
        "its data directories were rolled back, so it reuses revisions that the archive already \
         has; restore the archive into a new cluster, or follow this cluster into another URL",
    ))
}

//! The state that the agent's workers share.
//!
//! No worker holds the lock on [`State`] during I/O, so a slow store or cluster delays only the
//! worker that waits for it.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use ctl::outcome::Failure;
use objects::Store;
use parking_lot::Mutex;

use super::policy::Settings;
use super::spool::Spool;
use super::worker::Fault;
use crate::archive;
use crate::catalog::{Base, Catalog, ChangeFile, GapNote, Note, Object, Point};
use crate::stored::Stored;

/// How long an upload may be missing from a listing before the object counts as lost.
const LISTING_DELAY_MS_MAX: u64 = 60_000;

/// How long reads must fail on an available cluster before the reader counts as stalled. This time
/// covers an election, and the repair of a value from a peer.
pub(super) const STALL_MS: u64 = 10_000;

/// One agent of one cluster.
pub(super) struct Shared {
    pub(super) cluster: u128,
    pub(super) store: Store,
    pub(super) settings: Settings,
    pub(super) state: Arc<Mutex<State>>,
    pub(super) spool: Mutex<Spool>,
}

/// What an agent is doing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Role {
    /// The agent has not yet reached the cluster and the store.
    Starting,
    /// The cluster has neither data nor an archive.
    Waiting,
    /// The agent does not hold the lock.
    Spare,
    Active,
    /// The agent uploads its last changes.
    Stopping,
}

/// What the agent knows about the archive.
pub(super) struct State {
    pub(super) role: Role,
    /// Whether the reader has found its position since the agent became active.
    pub(super) is_following: bool,
    /// Since when the reader has failed although the cluster answers other requests.
    pub(super) failing_ms: Option<u64>,
    catalog: Catalog,
    /// The recent uploads, with the time of each.
    uploads: VecDeque<(u64, Object)>,
    /// When the catalog was last listed.
    pub(super) listed_ms: u64,
    /// The newest restorable point of the catalog, and the number of gaps before it.
    restorable: Option<Point>,
    gaps: usize,
    /// The revision up to which this agent has nothing left to upload.
    archived: u64,
    /// The last revision that this agent has read.
    pub(super) read: u64,
    /// A time before which the cluster made no change after `archived`.
    archived_ms: u64,
    /// A local time before which every write is restorable.
    restorable_ms: u64,
    /// How far the cluster's clock, which stamps the bases, is ahead of the local one.
    skew_ms: i64,
    /// Why the archive needs a base although it has no gap.
    pub(super) base_wanted: Option<&'static str>,
    /// The base that was taken for that reason. Older objects may be corrupt or unencrypted, so it
    /// is not compared with them.
    pub(super) fresh_start: Option<Point>,
    /// While a base is being read, a revision that is not after it.
    pub(super) base_pin: Option<u64>,
    /// The revision of a base that has been read, but not yet uploaded.
    pub(super) staged_base: Option<u64>,
    /// The notes that wait for their upload, oldest first.
    pub(super) notes: VecDeque<Note>,
    /// Whether the store has rejected an agent that it has never accepted.
    pub(super) is_rejected: bool,
    /// The bases that await their deep verification, oldest first.
    pub(super) unverified: VecDeque<Point>,
    /// The bases that have failed a check.
    pub(super) failed: Vec<Point>,
    /// When a deep verification last succeeded, or else when the agent became active.
    pub(super) verified_ms: u64,
    pub(super) counters: Counters,
}

/// Numbers that only the metrics use.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Counters {
    pub(super) spool_bytes: u64,
    pub(super) bases: u64,
    pub(super) change_files: u64,
    pub(super) uploaded_bytes: u64,
    pub(super) deleted_objects: u64,
    pub(super) history_losses: u64,
    pub(super) log_losses: u64,
    pub(super) object_losses: u64,
    pub(super) verification_failures: u64,
    pub(super) cluster_errors: u64,
    pub(super) store_errors: u64,
    pub(super) disk_errors: u64,
}

impl Shared {
    pub(super) fn new(
        cluster: u128,
        store: Store,
        settings: Settings,
        state: Arc<Mutex<State>>,
    ) -> Result<Shared, Failure> {
        let spool = Spool::create(&settings.spool_dir, settings.spool_bytes_max);
        let spool = spool.map_err(|error| disk_failure(&settings, &error))?.into();
        Ok(Shared { cluster, store, settings, state, spool })
    }

    /// Replaces the catalog with the store's listing.
    pub(super) fn list(&self, now_ms: u64) -> Result<(), Fault> {
        let listed = archive::list(&self.store, self.cluster)?;
        let mut state = self.state.lock();
        let was_unbroken = state.is_in_charge() && state.is_unbroken();
        let gaps = state.gaps;
        state.replace_catalog(listed, now_ms);
        if was_unbroken && (!state.is_unbroken() || state.gaps > gaps) {
            state.counters.object_losses += 1;
            tracing::error!("objects have disappeared from {}", self.store.url(""));
        }
        Ok(())
    }

    /// Describes the data that this agent has read, and without which the archive is incomplete.
    pub(super) fn unsaved(&self) -> Option<String> {
        let spooled = self.spool.lock().first_revision();
        let state = self.state.lock();
        let (first, last) = (spooled.unwrap_or(state.archived + 1), state.read);
        let changes =
            (first <= last).then(|| format!("the changes of revisions {first} to {last}"));
        let base = state.staged_base.filter(|_| state.needs_staged_base());
        let base = base.map(|revision| format!("the base at revision {revision}"));
        [base, changes].into_iter().flatten().reduce(|base, rest| format!("{base} and {rest}"))
    }

    pub(super) fn stored(&self) -> Stored {
        Stored { store: self.store.clone(), cluster: self.cluster }
    }

    pub(super) fn disk_fault(&self, error: &io::Error) -> Fault {
        Fault::Disk(disk_failure(&self.settings, error))
    }
}

impl State {
    /// The state before the first listing.
    pub(super) fn new() -> State {
        State {
            role: Role::Starting,
            is_following: false,
            failing_ms: None,
            catalog: Catalog::new(0),
            uploads: VecDeque::new(),
            listed_ms: 0,
            restorable: None,
            gaps: 0,
            archived: 0,
            read: 0,
            archived_ms: 0,
            restorable_ms: 0,
            skew_ms: 0,
            base_wanted: None,
            fresh_start: None,
            base_pin: None,
            staged_base: None,
            notes: VecDeque::new(),
            is_rejected: false,
            unverified: VecDeque::new(),
            failed: Vec::new(),
            verified_ms: 0,
            counters: Counters::default(),
        }
    }

    pub(super) fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    pub(super) fn restorable(&self) -> Option<Point> {
        self.restorable
    }

    pub(super) fn gaps(&self) -> usize {
        self.gaps
    }

    pub(super) fn archived(&self) -> u64 {
        self.archived
    }

    /// Returns how far back the writes may reach that a restore would lose. Without any base, it
    /// counts from the time when the agent became active.
    pub(super) fn restorable_age_ms(&self, now_ms: u64) -> u64 {
        let since_ms =
            if self.restorable.is_some() { self.restorable_ms } else { self.verified_ms };
        now_ms.saturating_sub(since_ms)
    }

    /// Converts a local time to the cluster's clock.
    pub(super) fn cluster_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_add_signed(self.skew_ms)
    }

    /// Notes that the cluster's clock showed `cluster_ms` at the local time `now_ms`.
    pub(super) fn compare_clocks(&mut self, cluster_ms: u64, now_ms: u64) {
        self.skew_ms = cluster_ms.wrapping_sub(now_ms).cast_signed();
    }

    /// Whether this agent is responsible for bases, verification and retention.
    pub(super) fn is_in_charge(&self) -> bool {
        self.role == Role::Active && self.is_following
    }

    /// Returns since when the reader has failed, if that has lasted for [`STALL_MS`].
    pub(super) fn stalled_ms(&self, now_ms: u64) -> Option<u64> {
        self.failing_ms.filter(|since_ms| now_ms.abs_diff(*since_ms) >= STALL_MS)
    }

    /// Whether a base and an unbroken chain of changes lead to the agent's position.
    pub(super) fn is_unbroken(&self) -> bool {
        self.restorable.is_some_and(|point| point.revision >= self.archived)
    }

    /// Whether a staged base has data that the archive and the changes read so far do not yield.
    pub(super) fn needs_staged_base(&self) -> bool {
        self.staged_base.is_some_and(|revision| !self.is_unbroken() || revision > self.read)
    }

    pub(super) fn activate(&mut self, now_ms: u64) {
        if self.role != Role::Active {
            (self.role, self.verified_ms) = (Role::Active, now_ms);
        }
    }

    /// Notes that the reader starts a run with the revision that follows `after`.
    pub(super) fn start_run(&mut self, after: u64) {
        (self.archived, self.archived_ms, self.is_following) = (after, 0, true);
        self.read = after;
        self.update();
    }

    /// Notes that the cluster made no change after `revision` before `time_ms`.
    pub(super) fn confirm(&mut self, revision: u64, time_ms: u64) {
        if revision == self.archived {
            self.archived_ms = self.archived_ms.max(time_ms);
        }
        if self.is_unbroken() {
            self.restorable_ms = self.restorable_ms.max(self.archived_ms);
        }
    }

    pub(super) fn add(&mut self, object: Object, now_ms: u64) {
        match object {
            Object::Base(base) => {
                self.counters.bases += 1;
                self.counters.uploaded_bytes += base.bytes;
                self.unverified.push_back(base.point());
            }
            Object::Changes(file) => {
                self.counters.change_files += 1;
                self.counters.uploaded_bytes += file.bytes;
                self.archived = self.archived.max(file.last);
            }
        }
        self.uploads.push_back((now_ms, object));
        insert(&mut self.catalog, object);
        self.update();
    }

    /// Notes that retention has deleted these objects.
    pub(super) fn remove(&mut self, bases: &[Base], changes: &[ChangeFile]) {
        self.counters.deleted_objects += (bases.len() + changes.len()) as u64;
        for base in bases {
            self.catalog.remove_base(base);
            self.failed.retain(|point| *point != base.point());
        }
        for file in changes {
            self.catalog.remove_changes(file);
        }
        self.uploads.retain(|(_, object)| match object {
            Object::Base(base) => !bases.iter().any(|it| it.point() == base.point()),
            Object::Changes(file) => !changes.iter().any(|it| name(it) == name(file)),
        });
        self.update();
    }

    /// Notes that retention has deleted the note of a gap.
    pub(super) fn remove_log_gap(&mut self, gap: GapNote) {
        self.catalog.remove_log_gap(gap);
    }

    /// Counts a failed step, and returns the failure if it ends the agent.
    pub(super) fn count(&mut self, fault: &Fault) -> Option<Failure> {
        let counters = &mut self.counters;
        match fault {
            Fault::Cluster(_) => counters.cluster_errors += 1,
            Fault::Disk(_) => counters.disk_errors += 1,
            Fault::Store(_) => counters.store_errors += 1,
            Fault::Rejected(_) if counters.uploaded_bytes > 0 => counters.store_errors += 1,
            Fault::Rejected(failure) => {
                self.is_rejected = true;
                return Some(failure.clone());
            }
            Fault::Fatal(failure) => return Some(failure.clone()),
        }
        None
    }

    /// `now_ms` is the time when the listing began.
    fn replace_catalog(&mut self, listed: Catalog, now_ms: u64) {
        (self.catalog, self.listed_ms) = (listed, now_ms);
        self.uploads.retain(|(time_ms, _)| time_ms + LISTING_DELAY_MS_MAX > now_ms);
        for (_, object) in &self.uploads {
            insert(&mut self.catalog, *object);
        }
        self.update();
    }

    fn update(&mut self) {
        let spans = self.catalog.spans();
        self.restorable = spans.last().map(|span| span.last);
        // A base can reach the store before the changes that lead to it, which is not yet a gap.
        let earlier = spans.iter().rev().skip(1);
        self.gaps = earlier.filter(|span| span.last.revision < self.archived).count();
        let listed_ms =
            self.restorable.map_or(0, |point| point.time_ms.saturating_sub_signed(self.skew_ms));
        let is_current = self.is_unbroken();
        self.restorable_ms = if is_current { listed_ms.max(self.archived_ms) } else { listed_ms };
    }
}

/// Adds an object, unless the catalog has its name. A listing reports the size with encryption.
fn insert(catalog: &mut Catalog, object: Object) {
    match object {
        Object::Base(base) => {
            if !catalog.bases().iter().any(|other| other.point() == base.point()) {
                catalog.add_base(base);
            }
        }
        Object::Changes(file) => {
            if catalog.changes().binary_search_by_key(&name(&file), name).is_err() {
                catalog.add_changes(file);
            }
        }
    }
}

fn name(file: &ChangeFile) -> (u64, u64, u64) {
    (file.first, file.last, file.time_ms)
}

fn disk_failure(settings: &Settings, error: &io::Error) -> Failure {
    let dir = settings.spool_dir.display();
    Failure::failed(format!("cannot use a temporary file in {dir}: {error}"))
        .hint("--spool-dir must be writable, with room for the spool and three times a backup")
}

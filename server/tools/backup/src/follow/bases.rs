//! The worker that takes base backups.
//!
//! It writes a base to a temporary file before it uploads it. The cluster retains the base's revision
//! for a limited number of changes, so the scan must not wait for the store. The worker uploads the
//! base only after the changes that precede it, because the archive would otherwise have a gap. It
//! does not wait for a reader that has stalled.

use std::io::{self, Read, Write};
use std::sync::Arc;

use ctl::outcome::Failure;
use protocol::ErrorCode;

use super::cluster::Cluster;
use super::policy;
use super::shared::Shared;
use super::worker::{Fault, Step, Worker};
use crate::catalog::{Base, Object};
use crate::scratch::{Scratch, ScratchFile};

const COPY_BYTES: usize = 1 << 20;
/// How long a base waits for changes that the reader has not delivered. The cluster may be gone, and
/// the base is then their only copy.
const CHANGES_WAIT_MS: u64 = 30_000;
/// The minimum interval between bases that reader stalls trigger. An overload can cause stalls.
const STALL_BASES_INTERVAL_MS: u64 = 15 * 60 * 1_000;

/// See the [module documentation](self).
pub(super) struct BaseTaker<C> {
    shared: Arc<Shared>,
    cluster: C,
    /// A base that has been read from the cluster, but not yet uploaded.
    staged: Option<(Base, ScratchFile)>,
    /// When the staged base began to wait for the changes that lead to it.
    waiting_ms: Option<u64>,
    /// When a base was last taken while the reader had stalled.
    stall_base_ms: Option<u64>,
}

/// Counts the bytes of a base, and keeps a failure of the disk apart from one of the cluster.
struct Staging<W> {
    to: W,
    bytes: u64,
    error: Option<io::Error>,
}

impl<C: Cluster> Worker for BaseTaker<C> {
    fn step(&mut self, now_ms: u64) -> Result<Step, Fault> {
        if self.awaits_changes(now_ms) {
            return Ok(Step::Idle);
        }
        if let Some((base, file)) = self.staged.take() {
            if let Err(fault) = self.upload(&base, &file) {
                // Try again with the same file, unless that file is the problem.
                self.staged = (!matches!(fault, Fault::Disk(_))).then_some((base, file));
                self.shared.state.lock().staged_base = self.staged.as_ref().map(|it| it.0.revision);
                return Err(fault);
            }
            tracing::info!(bytes = base.bytes, "uploaded a base at revision {}", base.revision);
            let mut state = self.shared.state.lock();
            if state.base_wanted.take().is_some() {
                state.fresh_start = Some(base.point());
            }
            state.staged_base = None;
            state.add(Object::Base(base), now_ms);
            return Ok(Step::Busy);
        }
        let Some(reason) = self.begin(now_ms) else { return Ok(Step::Idle) };
        tracing::info!("taking a base, because {reason}");
        let staged = self.stage();
        let mut state = self.shared.state.lock();
        state.base_pin = None;
        let (base, _) = self.staged.insert(staged?);
        (state.staged_base, self.waiting_ms) = (Some(base.revision), None);
        if state.stalled_ms(now_ms).is_some() {
            self.stall_base_ms = Some(now_ms);
        }
        // Otherwise a step of either clock could make every new base look old.
        state.compare_clocks(base.time_ms, now_ms);
        Ok(Step::Busy)
    }
}

impl<C: Cluster> BaseTaker<C> {
    pub(super) fn new(shared: Arc<Shared>, cluster: C) -> BaseTaker<C> {
        BaseTaker { shared, cluster, staged: None, waiting_ms: None, stall_base_ms: None }
    }

    /// Returns whether a base is staged, and the changes that lead to it are still on their way.
    fn awaits_changes(&mut self, now_ms: u64) -> bool {
        let Some((base, _)) = &self.staged else { return false };
        let waited_ms = now_ms.abs_diff(*self.waiting_ms.get_or_insert(now_ms));
        let state = self.shared.state.lock();
        let is_advancing = state.is_in_charge() && state.stalled_ms(now_ms).is_none();
        let is_reading = is_advancing || state.read >= base.revision;
        let are_coming =
            state.counters.spool_bytes > 0 || is_reading && waited_ms < CHANGES_WAIT_MS;
        state.is_unbroken() && state.archived() < base.revision && are_coming
    }

    /// If a base is due, holds the reader cursor back and returns the reason.
    fn begin(&self, now_ms: u64) -> Option<&'static str> {
        let mut state = self.shared.state.lock();
        let is_new_stall = state.stalled_ms(now_ms).is_some_and(|since_ms| {
            self.stall_base_ms.is_none_or(|base_ms| {
                base_ms < since_ms && now_ms.abs_diff(base_ms) >= STALL_BASES_INTERVAL_MS
            })
        });
        let now_ms = state.cluster_ms(now_ms);
        let reason = if !state.is_in_charge() {
            return None;
        } else if state.restorable().is_none() {
            "the archive has none"
        } else if !state.is_unbroken() {
            "changes are missing from the archive"
        } else if is_new_stall {
            "the changes cannot be read"
        } else {
            let due =
                || policy::base_due(state.catalog(), &state.failed, &self.shared.settings, now_ms);
            state.base_wanted.or_else(due)?
        };
        state.base_pin = Some(state.archived());
        Some(reason)
    }

    fn stage(&mut self) -> Result<(Base, ScratchFile), Fault> {
        let Shared { cluster, store, settings, state, .. } = &*self.shared;
        let disk_fault = |error| self.shared.disk_fault(&error);
        let scratch = Scratch::new(settings.spool_dir.clone(), store.keys().is_some());
        let mut to = Staging { to: scratch.create().map_err(disk_fault)?, bytes: 0, error: None };
        let saved = self.cluster.save(&settings.excluded, &mut to);
        to.error.map_or(Ok(()), Err).map_err(disk_fault)?;
        let header = saved.map_err(Fault::of_cluster)?;
        if header.cluster != *cluster {
            let message = format!("the endpoints now belong to cluster {:032x}", header.cluster);
            let code = Some(ErrorCode::WrongCluster);
            return Err(Fault::of_cluster(Failure { code, ..Failure::failed(message) }));
        }
        // The reader will end the agent, but this base must not join the archive first.
        if Some(header.revision) < state.lock().base_pin {
            let message = format!("the cluster has gone back to revision {}", header.revision);
            return Err(Fault::Cluster(Failure::failed(message)));
        }
        let base = Base { revision: header.revision, time_ms: header.created_ms, bytes: to.bytes };
        Ok((base, to.to.finish().map_err(disk_fault)?))
    }

    fn upload(&self, base: &Base, file: &ScratchFile) -> Result<(), Fault> {
        let (store, name) = (&self.shared.store, base.name(self.shared.cluster));
        let disk_fault = |error| self.shared.disk_fault(&error);
        self.shared.stored().put_exclusions(*base, &self.shared.settings.excluded)?;
        let (mut from, mut to) = (file.reader().map_err(disk_fault)?, store.upload(&name)?);
        to.reserve(base.bytes)?;
        let mut buffer = vec![0; COPY_BYTES];
        loop {
            let bytes = from.read(&mut buffer).map_err(disk_fault)?;
            if bytes == 0 {
                return Ok(to.commit()?);
            }
            let written = to.write_all(&buffer[..bytes]);
            written.map_err(|error| objects::Error::from_io(&store.url(&name), error))?;
        }
    }
}

impl<W: Write> Staging<W> {
    fn keep(&mut self, error: io::Error) -> io::Error {
        let kind = error.kind();
        self.error = Some(error);
        kind.into()
    }
}

impl<W: Write> Write for Staging<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.to.write_all(bytes).map_err(|error| self.keep(error))?;
        self.bytes += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.to.flush().map_err(|error| self.keep(error))
    }
}

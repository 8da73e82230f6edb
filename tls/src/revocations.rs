//! A node's revocation lists, which all of its ports share.
//!
//! Every list applies wherever its CA is trusted, so no port can be forgotten. The lists reload
//! independently of the certificates: a faulty list never blocks a renewal, and a faulty
//! certificate never blocks a revocation. A list that is outdated still applies.
//!
//! Handshakes consult the set of everything that the lists have ever revoked. A revocation applies
//! before it is saved, and stays in force if the save fails.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rustls::pki_types::UnixTime;
use rustls::{CertificateError, Error};

use crate::crl::{Link, format_serial};
use crate::files::{FileError, Problem, Severity, file_error};
use crate::list_files::{ListFile, ListFiles, RevocationFiles};
use crate::revocable::{Watch, Watches};
use crate::revoked::{RevokedSet, Summary, format};
use crate::revoked_file;
use crate::stamps::{Stamps, Throttle};

/// How many issuers are checked for a missing list. A client with a CA certificate can create any
/// number of them.
const PRESENTED_ISSUERS_MAX: usize = 256;

/// Revocation lists that are reloaded when their files change. Clones share the loaded state.
#[derive(Clone)]
pub struct Revocations(Arc<Shared>);

/// The state of the revocation lists, for metrics.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RevocationStatus {
    /// The earliest time at which a list becomes outdated, in Unix seconds.
    pub next_update: Option<i64>,
    /// Whether previous lists are in use because a file is faulty.
    pub has_failed_reload: bool,
    /// Whether the file of remembered revocations is out of date because a write has failed.
    pub has_failed_save: bool,
    /// The number of revoked certificates, including those that only earlier lists had.
    pub revoked: u64,
    /// A checksum of the revoked certificates, by which nodes are compared. 0 if there are none.
    pub checksum: u32,
    /// The handshakes that were rejected because of a revoked certificate.
    pub rejected: u64,
    /// The open connections that were closed because their certificate was revoked.
    pub closed: u64,
}

struct Shared {
    sources: RevocationFiles,
    /// The lock is never held during I/O.
    state: Mutex<State>,
    throttle: Throttle,
    /// The metadata of the files at the last reload. The lock is held during a reload.
    stamps: Mutex<Stamps>,
    /// Whether this process may write the remembered revocations. The lock is held during a save.
    may_save: Mutex<bool>,
    watches: Watches,
    rejected: AtomicU64,
    closed: AtomicU64,
}

struct State {
    installed: Arc<ListFiles>,
    revoked: RevokedSet,
    summary: Summary,
    /// The issuers of accepted certificates: their names, by public key.
    presented: BTreeMap<Vec<u8>, String>,
    needs_save: bool,
    save_error: Option<FileError>,
}

impl Revocations {
    /// Loads the lists and the remembered revocations, and writes nothing. Fails if a file is
    /// malformed; the caller reports [`Revocations::problems`].
    pub fn load(mut sources: RevocationFiles) -> Result<Revocations, FileError> {
        for paths in [&mut sources.lists, &mut sources.cas, &mut sources.chains] {
            paths.sort();
            paths.dedup();
        }
        let stamps = Mutex::new(stamps(&sources));
        let mut state = State {
            installed: Arc::new(ListFiles::load(&sources)?),
            revoked: read_remembered(&sources)?,
            summary: Summary::default(),
            presented: BTreeMap::new(),
            needs_save: false,
            save_error: None,
        };
        state.add_installed();
        Ok(Revocations(Arc::new(Shared {
            state: Mutex::new(state),
            sources,
            throttle: Throttle::new(),
            stamps,
            may_save: Mutex::new(false),
            watches: Watches::default(),
            rejected: AtomicU64::new(0),
            closed: AtomicU64::new(0),
        })))
    }

    /// Saves the revocations in [`RevocationFiles::remembered`], now and after every change. The
    /// caller must have locked that file's directory against other processes.
    ///
    /// Fails only if the file cannot be read. A failed save is one of the
    /// [`Revocations::problems`], and is retried.
    pub fn persist(&self) -> Result<(), FileError> {
        let mut may_save = lock(&self.0.may_save);
        if !*may_save {
            // The previous owner of the directory may have saved more since the first read.
            let remembered = read_remembered(&self.0.sources)?;
            let mut state = self.0.state();
            state.revoked.merge(remembered);
            state.add_installed();
            drop(state);
            self.0.review_all();
            *may_save = true;
        }
        self.0.save();
        Ok(())
    }

    /// Returns warnings about failed reloads and saves, outdated lists, lists of unknown CAs, CAs
    /// without a list, and revocations that the lists have lost. The text of a warning does not
    /// change with time.
    pub fn problems(&self) -> Vec<Problem> {
        let (state, sources) = (self.0.state(), &self.0.sources);
        let mut errors = state.installed.warnings.clone();
        for file in &state.installed.files {
            errors.extend(file.error.clone());
            errors.extend(outdated(file));
        }
        if let Some(path) = sources.lists.first().or(sources.remembered.as_ref()) {
            errors.extend(state.gaps().map(|problem| file_error(path, problem)));
        }
        errors.extend(state.save_error.clone());
        errors.into_iter().map(|error| Problem { severity: Severity::Warning, error }).collect()
    }

    /// Describes each list that is not outdated, in one line.
    pub fn describe(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for file in &self.0.installed().files {
            for list in &file.lists {
                let due = match list.next_update {
                    Some(time) if time.seconds() < now_seconds() => continue,
                    Some(time) => format!("next update by {time}"),
                    None => "no next update".to_owned(),
                };
                let (path, issuer) = (file.path.display(), &list.issuer_name);
                lines.push(format!("{path}: {} revoked by `{issuer}`, {due}", list.entries.len()));
            }
        }
        lines
    }

    /// Returns the current state and the counters.
    pub fn status(&self) -> RevocationStatus {
        let state = self.0.state();
        let lists = state.installed.files.iter().flat_map(|file| &file.lists);
        RevocationStatus {
            next_update: lists.filter_map(|list| Some(list.next_update?.seconds())).min(),
            has_failed_reload: state.installed.files.iter().any(|file| file.error.is_some()),
            has_failed_save: state.save_error.is_some(),
            revoked: state.summary.count as u64,
            checksum: state.summary.checksum,
            rejected: self.0.rejected.load(Ordering::Relaxed),
            closed: self.0.closed.load(Ordering::Relaxed),
        }
    }

    /// Reloads the lists if their files have changed, checking at most once per second, and closes
    /// the connections whose certificate is now revoked. [`Credentials::refresh`] also calls this.
    ///
    /// [`Credentials::refresh`]: crate::Credentials::refresh
    pub async fn refresh(&self) {
        if self.0.throttle.is_due() {
            let (reloading, saving) = (Arc::clone(&self.0), Arc::clone(&self.0));
            tokio::task::spawn_blocking(move || reloading.reload()).await.ok();
            // Neither a handshake nor the next reload waits for a slow data disk.
            tokio::task::spawn_blocking(move || {
                if let Ok(may_save) = saving.may_save.try_lock()
                    && *may_save
                {
                    saving.save();
                }
            });
        }
    }

    /// Fails if a certificate of the remote side's `chain` is revoked.
    pub(crate) fn check(&self, chain: &[Link]) -> Result<(), Error> {
        if self.0.state().find(chain).is_none() {
            return Ok(());
        }
        self.0.rejected.fetch_add(1, Ordering::Relaxed);
        Err(CertificateError::Revoked.into())
    }

    /// Returns a problem if a certificate of the local `chain` from `file` is revoked.
    pub(crate) fn check_own(&self, chain: &[Link], file: &Path) -> Option<Problem> {
        let mut state = self.0.state();
        let link = state.find(chain)?;
        let mut lists = state.installed.signed_with(&link.issuer_key);
        let source = match lists.find(|(_, list)| list.entries.contains_key(&link.serial)) {
            Some((path, _)) => format!("{} lists", path.display()),
            None => "an earlier list had".to_owned(),
        };
        let problem = format!(
            "this node's own certificate is revoked: {source} serial number {}, so peers reject it",
            format_serial(&link.serial)
        );
        Some(Problem::new(Severity::Invalid, file, problem))
    }

    /// Registers a connection after its handshake, so that a later revocation closes it.
    pub(crate) fn watch(&self, watch: &Arc<Watch>) {
        self.0.state().note_issuers(&watch.chain);
        self.0.watches.add(watch);
        // A reload during the handshake has not seen this connection.
        self.0.review(watch);
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    fn installed(&self) -> Arc<ListFiles> {
        Arc::clone(&self.state().installed)
    }

    fn reload(&self) {
        let Ok(mut loaded) = self.stamps.try_lock() else { return };
        let (stamps, previous) = (stamps(&self.sources), self.installed());
        let mut has_changed = *loaded != stamps;
        // Retry a faulty file, because a correction of its permissions does not change its stamp.
        if !has_changed && previous.files.iter().all(|file| file.error.is_none()) {
            return;
        }
        *loaded = stamps;
        let next = Arc::new(previous.reload(&self.sources));
        let reloaded: Vec<_> = (previous.files.iter().zip(&next.files))
            .filter(|(old, new)| {
                !old.lists.iter().map(Arc::as_ptr).eq(new.lists.iter().map(Arc::as_ptr))
            })
            .collect();
        has_changed |= !reloaded.is_empty();
        let mut state = self.state();
        state.installed = Arc::clone(&next);
        if !has_changed {
            return;
        }
        state.add_installed();
        drop(state);
        for (_, file) in reloaded {
            let revoked: usize = file.lists.iter().map(|list| list.entries.len()).sum();
            tracing::info!(file = %file.path.display(), revoked, "revocation lists reloaded");
        }
        self.review_all();
    }

    /// Saves the set if it has changed. The caller holds the lock `may_save`.
    fn save(&self) {
        let Some(path) = &self.sources.remembered else { return };
        let mut state = self.state();
        if !std::mem::take(&mut state.needs_save) {
            return;
        }
        let contents = (state.summary.count > 0).then(|| format::encode(&state.revoked));
        drop(state);
        let error = revoked_file::write(path, contents.as_deref()).err().map(|error| {
            let problem = format!(
                "cannot save the revocations: {error}; they still apply, but a restart would lose \
                 the new ones unless the installed lists have them"
            );
            file_error(path, problem)
        });
        let mut state = self.state();
        state.needs_save |= error.is_some();
        state.save_error = error;
    }

    fn review_all(&self) {
        for watch in self.watches.open() {
            self.review(&watch);
        }
    }

    /// Closes a connection if its certificate is revoked.
    fn review(&self, watch: &Watch) {
        let revoked = self.state().find(&watch.chain);
        if let Some(link) = revoked
            && watch.revoke()
        {
            self.closed.fetch_add(1, Ordering::Relaxed);
            tracing::warn!(
                target: "audit",
                local = %watch.local,
                remote = %watch.remote,
                serial = format_serial(&link.serial),
                "closed a connection: the remote certificate is revoked"
            );
        }
    }
}

impl State {
    fn add_installed(&mut self) {
        self.revoked.add(&self.installed.lists(), self.presented.keys());
        self.note_change();
    }

    fn note_change(&mut self) {
        self.summary = self.revoked.summary(&self.installed.lists());
        self.needs_save = true;
    }

    /// Returns the first revoked certificate of a verified chain.
    fn find<'a>(&mut self, chain: &'a [Link]) -> Option<&'a Link> {
        chain.iter().find(|link| {
            if self.revoked.identify(&link.issuer_key) {
                self.note_change();
            }
            self.revoked.contains(link)
        })
    }

    fn note_issuers(&mut self, chain: &[Link]) {
        for Link { issuer_key, issuer_name, .. } in chain {
            if self.presented.len() < PRESENTED_ISSUERS_MAX
                && !self.presented.contains_key(issuer_key)
            {
                self.presented.insert(issuer_key.clone(), issuer_name.clone());
            }
        }
    }

    /// Describes what the installed lists lack. `ListFiles` warns about a trusted CA without a list.
    fn gaps(&self) -> impl Iterator<Item = String> {
        let uncovered = self.presented.iter().filter(|(key, _)| {
            self.installed.signed_with(key).next().is_none() && !self.installed.is_trusted(key)
        });
        let issuers = uncovered.map(|(_, name)| {
            format!(
                "no revocation list is loaded for the intermediate CA `{name}`, which has issued \
                 an accepted certificate, so this node does not learn of its revocations"
            )
        });
        let lost = Some(self.summary.unlisted).filter(|count| *count > 0).map(|count| {
            format!(
                "no installed list names {count} of the revoked certificates; this node still \
                 rejects them, but a new node would not. Unless they have expired, install a list \
                 that has them; --tls-crl-reset forgets them"
            )
        });
        issuers.chain(lost)
    }
}

fn read_remembered(sources: &RevocationFiles) -> Result<RevokedSet, FileError> {
    let path = sources.remembered.as_deref().filter(|_| !sources.resets);
    path.map_or_else(|| Ok(RevokedSet::default()), revoked_file::read)
}

fn outdated(file: &ListFile) -> impl Iterator<Item = FileError> {
    file.lists.iter().filter_map(|list| {
        let due = list.next_update.filter(|time| time.seconds() < now_seconds())?;
        let problem = format!(
            "the revocation list of `{}` has been outdated since {due}; it still applies, but may \
             lack newer revocations",
            list.issuer_name
        );
        Some(file_error(&file.path, problem))
    })
}

fn now_seconds() -> i64 {
    UnixTime::now().as_secs().cast_signed()
}

fn stamps(sources: &RevocationFiles) -> Stamps {
    Stamps::of(sources.lists.iter().chain(&sources.cas).chain(&sources.chains))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl fmt::Debug for Revocations {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Revocations").field(&self.0.sources).finish()
    }
}

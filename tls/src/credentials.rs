//! Credentials that are reloaded when their files change.
//!
//! A reload is rejected if it would introduce a new error. The previous files then remain in use.

use std::fmt;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rustls::pki_types::CertificateDer;
use tokio::time::Instant;

use crate::files::{FileError, IdentityFiles, Problem, Severity};
use crate::material::{Material, Sources};
use crate::verify::Role;

/// The minimum time between two checks for changed files.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A certificate, its key and a CA file. Clones share the loaded state.
#[derive(Clone)]
pub struct Credentials(Arc<Shared>);

struct Shared {
    sources: Sources,
    state: Mutex<State>,
}

struct State {
    material: Arc<Material>,
    /// The metadata of the certificate, key and CA files when `material` was loaded. A difference
    /// triggers a reload.
    loaded: Vec<Option<Stamp>>,
    /// The metadata of the certificate, key and CA files when a reload was last rejected. Used to
    /// log each rejection only once.
    rejected: Vec<Option<Stamp>>,
    polled: Instant,
}

/// File metadata used to detect changes: device, inode, modification time (seconds and nanoseconds)
/// and size. It changes when the file is written or replaced, or when a symlink in its path is
/// retargeted.
type Stamp = (u64, u64, i64, i64, u64);

impl Credentials {
    /// Loads and verifies the certificate, key and CA files. Fails only if they cannot be used at
    /// all; the caller decides how to handle [`Credentials::problems`].
    ///
    /// With `allows_invalid`, a reload accepts a certificate that fails verification, unless it has
    /// expired or is not valid yet.
    pub fn load(
        identity: &IdentityFiles,
        ca: &Path,
        role: Role,
        allows_invalid: bool,
    ) -> Result<Credentials, FileError> {
        let (identity, ca) = (Some(identity.clone()), Some(ca.to_owned()));
        Credentials::from_sources(Sources { identity, ca, role, allows_invalid })
    }

    pub(crate) fn from_sources(sources: Sources) -> Result<Credentials, FileError> {
        let loaded = stamps(&sources);
        let material = Arc::new(sources.load()?);
        let state = State { material, loaded, rejected: Vec::new(), polled: Instant::now() };
        Ok(Credentials(Arc::new(Shared { sources, state: Mutex::new(state) })))
    }

    /// Returns the problems that verification found when the current files were loaded.
    pub fn problems(&self) -> Vec<Problem> {
        self.0.material().problems.clone()
    }

    /// Returns the path of the certificate file, if there is one.
    pub fn file(&self) -> Option<&Path> {
        self.0.sources.identity.as_ref().map(|files| files.cert.as_path())
    }

    /// Returns the current certificate, followed by the intermediate certificates that it depends
    /// on.
    pub fn in_use(&self) -> Vec<CertificateDer<'static>> {
        self.0.material().path.clone()
    }

    /// Reloads the certificate, key and CA files if they have changed, checking at most once per
    /// second. Every handshake also calls this.
    pub async fn refresh(&self) {
        let is_due = {
            let mut state = self.0.state();
            let is_due = state.polled.elapsed() >= POLL_INTERVAL;
            if is_due {
                // Record the check before reading the files, so that concurrent handshakes use the
                // loaded credentials instead of waiting.
                state.polled = Instant::now();
            }
            is_due
        };
        if is_due {
            // Reload the files on a blocking thread, so that a hung disk cannot block a runtime
            // thread.
            let shared = Arc::clone(&self.0);
            tokio::task::spawn_blocking(move || shared.reload()).await.ok();
        }
    }

    pub(crate) async fn current(&self) -> Arc<Material> {
        self.refresh().await;
        self.0.material()
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn material(&self) -> Arc<Material> {
        Arc::clone(&self.state().material)
    }

    fn reload(&self) {
        let stamps = stamps(&self.sources);
        if self.state().loaded == stamps {
            return;
        }
        let next = self.sources.load().and_then(|next| self.accept(next));
        let mut state = self.state();
        match next {
            Ok(next) => {
                let files: Vec<_> = self.sources.files().map(|it| it.to_string_lossy()).collect();
                tracing::info!(files = files.join(", "), "certificates reloaded");
                for problem in &next.problems {
                    tracing::warn!("{}", problem.error);
                }
                (state.material, state.loaded) = (Arc::new(next), stamps);
            }
            // Log a rejected reload once per version of the files. Keep `loaded` unchanged, so that
            // the next check retries the reload: a certificate can become valid without a change to
            // its file.
            Err(error) if state.rejected != stamps => {
                tracing::warn!(%error, "cannot reload certificates; the previous ones remain in use");
                state.rejected = stamps;
            }
            Err(_) => {}
        }
    }

    fn accept(&self, next: Material) -> Result<Material, FileError> {
        let current = self.material();
        let blocks = |problem: &&Problem| match problem.severity {
            Severity::Warning => false,
            Severity::Invalid => {
                !self.sources.allows_invalid && !current.problems.contains(problem)
            }
            Severity::OutOfDate => true,
        };
        match next.problems.iter().find(blocks) {
            Some(problem) => Err(problem.error.clone()),
            None => Ok(next),
        }
    }
}

fn stamps(sources: &Sources) -> Vec<Option<Stamp>> {
    let stamp = |path| {
        // A pipe is read only once, so its metadata does not matter.
        let file = fs::metadata(path).ok().filter(fs::Metadata::is_file)?;
        Some((file.dev(), file.ino(), file.mtime(), file.mtime_nsec(), file.len()))
    };
    sources.files().map(stamp).collect()
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Credentials").field(&self.0.sources).finish()
    }
}

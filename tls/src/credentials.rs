//! Credentials that are reloaded when their files change.
//!
//! A reload is rejected if it would introduce a new error. The previous files then remain in use.
//! On a node, a reload that removes a CA closes the connections that depended on it.

use std::fmt;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rustls::pki_types::{CertificateDer, UnixTime};
use tokio::net::TcpStream;
use tokio_rustls::TlsStream;

use crate::files::{FileError, IdentityFiles, Problem, Severity};
use crate::material::{Material, Sources};
use crate::revocable::{Revocable, Watch, Watches};
use crate::revocations::Revocations;
use crate::stamps::{Stamps, Throttle};
use crate::stream::Stream;
use crate::verify::Role;

/// A certificate, its key and a CA file. Clones share the loaded state.
#[derive(Clone)]
pub struct Credentials(Arc<Shared>);

struct Shared {
    sources: Sources,
    throttle: Throttle,
    state: Mutex<State>,
    watches: Watches,
}

struct State {
    material: Arc<Material>,
    /// The metadata of the certificate, key and CA files when `material` was loaded. A difference
    /// triggers a reload.
    loaded: Stamps,
    /// The metadata of the certificate, key and CA files when a reload was last rejected. Used to
    /// log each rejection only once.
    rejected: Stamps,
}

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
        Credentials::load_with_revocations(identity, ca, role, allows_invalid, None)
    }

    /// Like [`Credentials::load`]. Handshakes also reject the certificates that `revocations`
    /// revoke, and a later revocation makes their open connections fail.
    pub fn load_with_revocations(
        identity: &IdentityFiles,
        ca: &Path,
        role: Role,
        allows_invalid: bool,
        revocations: Option<Revocations>,
    ) -> Result<Credentials, FileError> {
        let (identity, ca) = (Some(identity.clone()), Some(ca.to_owned()));
        Credentials::from_sources(Sources { identity, ca, role, allows_invalid, revocations })
    }

    pub(crate) fn from_sources(sources: Sources) -> Result<Credentials, FileError> {
        let loaded = Stamps::of(sources.files());
        let material = Arc::new(sources.load()?);
        let state = Mutex::new(State { material, loaded, rejected: Stamps::default() });
        let (throttle, watches) = (Throttle::new(), Watches::default());
        Ok(Credentials(Arc::new(Shared { sources, throttle, state, watches })))
    }

    /// Returns the problems that verification found when the current files were loaded.
    pub fn problems(&self) -> Vec<Problem> {
        self.0.material().problems.clone()
    }

    /// Returns a problem if the current certificate or one of its issuers is revoked.
    pub fn revocation(&self) -> Option<Problem> {
        self.0.sources.revocations.as_ref()?.check_own(&self.0.material().links, self.file()?)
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

    /// Returns the path of the CA file, if there is one.
    pub fn ca_file(&self) -> Option<&Path> {
        self.0.sources.ca.as_deref()
    }

    /// Returns the CAs of the CA file above [`Credentials::in_use`], up to a root. Each has one
    /// certificate, or several if it was renewed with its key, with their positions in the file.
    pub fn authorities(&self) -> Vec<Vec<(usize, CertificateDer<'static>)>> {
        self.0.material().authorities.clone()
    }

    /// Reloads the certificate, key, CA and revocation files if they have changed, checking at most
    /// once per second. Every handshake also calls this.
    pub async fn refresh(&self) {
        if let Some(revocations) = &self.0.sources.revocations {
            revocations.refresh().await;
        }
        if self.0.throttle.is_due() {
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

    /// Wraps a connection that has completed its handshake with `material`.
    pub(crate) fn stream(
        &self,
        material: &Material,
        stream: TlsStream<TcpStream>,
    ) -> io::Result<Stream> {
        let (Shared { sources, watches, .. }, (socket, session)) = (&*self.0, stream.get_ref());
        let presented = session.peer_certificates().unwrap_or_default();
        if presented.is_empty() || sources.role == Role::Client && sources.revocations.is_none() {
            return Ok(Stream::Tls(Box::new(stream)));
        }
        let links =
            sources.revocations.as_ref().map(|_| material.trust.links(presented, UnixTime::now()));
        let links = links.transpose().map_err(io::Error::other)?.unwrap_or_default();
        let watch = Arc::new(Watch::new(links, presented, socket)?);
        if let Some(revocations) = &sources.revocations {
            revocations.watch(&watch);
        }
        watches.add(&watch);
        // A reload during the handshake has not seen this connection.
        close_untrusted(material, &self.0.material(), || vec![Arc::clone(&watch)]);
        Ok(Stream::Revocable(Box::new(Revocable::new(stream, watch))))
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
        let stamps = Stamps::of(self.sources.files());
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
                let next = Arc::new(next);
                let previous = std::mem::replace(&mut state.material, Arc::clone(&next));
                state.loaded = stamps;
                drop(state);
                close_untrusted(&previous, &next, || self.watches.open());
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

/// Closes those of the `open` connections that `previous` has trusted, and `next` does not.
fn close_untrusted(previous: &Material, next: &Material, open: impl FnOnce() -> Vec<Arc<Watch>>) {
    if next.trust.includes(&previous.trust) {
        return;
    }
    for watch in open() {
        if next.trust.links(&watch.presented, watch.verified_at).is_err() && watch.revoke() {
            tracing::warn!(
                target: "audit",
                local = %watch.local,
                remote = %watch.remote,
                "closed a connection: the CA of the remote certificate was removed"
            );
        }
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Credentials").field(&self.0.sources).finish()
    }
}

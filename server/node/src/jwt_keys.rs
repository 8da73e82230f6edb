//! Supplies the service's JWT verifier with the key file and the wall clock.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use service::jwt::{KeySet, Verifier};
use support::clock::Clock;
use support::text::{KEY_FILE_MIB_MAX, read_bytes};
use tls::{FileError, RELOAD_INTERVAL};
use tokio::runtime::Runtime;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::config::JwtConfig;

/// The interval at which the verifier learns the time. A login ends at most this late.
const CLOCK_INTERVAL: Duration = Duration::from_millis(200);

/// The keys of `--jwt-keys`, which are reloaded while the node runs.
#[derive(Clone, Debug)]
pub(crate) struct JwtKeys {
    pub(crate) verifier: Arc<Verifier>,
    /// Whether the file is invalid, so that the previous keys remain in use.
    has_failed_reload: Arc<AtomicBool>,
}

impl JwtKeys {
    /// Loads the keys, if the node has any, and starts the tasks that keep the verifier current.
    pub(crate) fn start(
        config: &JwtConfig,
        runtime: &Runtime,
        clock: Clock,
    ) -> Result<Option<JwtKeys>, FileError> {
        let Some(path) = &config.keys else { return Ok(None) };
        let loaded = read(path)?;
        log_skipped(path, &loaded);
        let verifier = Arc::new(Verifier::new(config.policy(), loaded.clone(), clock.wall_ms()));
        let keys = JwtKeys { verifier: Arc::clone(&verifier), has_failed_reload: Arc::default() };
        runtime.spawn(keys.clone().reload(path.clone(), loaded));
        // The clock has its own task, so that a hung disk cannot keep tokens from expiring.
        runtime.spawn(async move {
            loop {
                sleep(CLOCK_INTERVAL).await;
                verifier.advance(clock.wall_ms());
            }
        });
        Ok(Some(keys))
    }

    /// Whether the last reload has failed.
    pub(crate) fn has_failed_reload(&self) -> bool {
        self.has_failed_reload.load(Ordering::Relaxed)
    }

    /// Rereads the file for as long as the node runs. Logs each change and each new error once.
    async fn reload(self, path: PathBuf, loaded: KeySet) {
        let mut last = Ok(loaded);
        loop {
            sleep(RELOAD_INTERVAL).await;
            let file = path.clone();
            let Ok(next) = spawn_blocking(move || read(&file)).await else { return };
            if next == last {
                continue;
            }
            self.has_failed_reload.store(next.is_err(), Ordering::Relaxed);
            match &next {
                Ok(keys) => {
                    log_skipped(&path, keys);
                    self.verifier.set_keys(keys.clone());
                    let keys = self.verifier.key_count();
                    tracing::info!(file = %path.display(), keys, "JWT keys reloaded");
                    if keys == 0 {
                        tracing::warn!("--jwt-keys has no keys, so every JWT is rejected");
                    }
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot reload the JWT keys; the previous ones remain in use");
                }
            }
            last = next;
        }
    }
}

fn log_skipped(path: &Path, keys: &KeySet) {
    for problem in keys.skipped() {
        tracing::warn!(file = %path.display(), %problem, "a JWT key is skipped");
    }
}

/// Reads and parses a key file.
pub(crate) fn read(path: &Path) -> Result<KeySet, FileError> {
    let invalid = |problem: String| FileError { path: path.to_owned(), problem };
    if path.metadata().is_ok_and(|file| !file.is_file()) {
        return Err(invalid("the JWT keys are reloaded, so they must be in a regular file".into()));
    }
    let bytes = read_bytes(path, KEY_FILE_MIB_MAX).map_err(|error| invalid(error.to_string()))?;
    KeySet::parse(&bytes).map_err(|error| invalid(error.to_string()))
}

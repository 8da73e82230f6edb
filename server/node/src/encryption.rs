//! Encryption of the data directory: loads `--data-key-file`, checks it against the directory, and
//! records the key in use.

use std::path::Path;
use std::sync::Arc;

use engine::disk::offline::OfflineDisk;
use engine::keyring::{KeyId, KeyMismatch, Keyring};
use engine::{Meta, OpenError};
use parking_lot::Mutex;
use support::keys::{Keys, LoadError};
use thiserror::Error;

/// Why a key file, or the lack of one, does not open a data directory.
#[derive(Debug, Error)]
pub enum DataKeyError {
    /// The key file is missing, unreadable or malformed.
    #[error("--data-key-file: {0}")]
    File(#[from] LoadError),
    /// The keys are not those of the directory.
    #[error(transparent)]
    Mismatch(OpenError),
}

impl DataKeyError {
    /// Tells the operator what to do. Never advises a new key for a directory that needs an old
    /// one.
    pub fn hint(&self) -> &'static str {
        match self {
            DataKeyError::File(_) => {
                "an encrypted directory needs its original key file; for a new directory, `holdfast \
                 backup keygen FILE` creates one"
            }
            DataKeyError::Mismatch(OpenError::Key {
                mismatch: KeyMismatch::NotEncrypted, ..
            }) => {
                "remove --data-key-file; a directory cannot be encrypted in place, so to convert \
                 this node, start it with an empty directory and run `holdfast member replace ID`, \
                 or restore a backup if it is the only node"
            }
            DataKeyError::Mismatch(OpenError::Key {
                mismatch: KeyMismatch::Altered { .. },
                ..
            }) => {
                "restore a copy of META, or start the node with an empty directory and run \
                 `holdfast member replace ID`"
            }
            DataKeyError::Mismatch(OpenError::Key {
                mismatch: KeyMismatch::NoKeyring { .. },
                ..
            }) => {
                "set --data-key-file to a file that contains this key; if the node gets its key \
                 from systemd's LoadCredential=, other commands need the flag with the original file"
            }
            DataKeyError::Mismatch(_) => {
                "set --data-key-file to a file that contains this key; during a rotation, the file \
                 needs the new key first and the old key after it"
            }
        }
    }
}

/// Loads `key_file`, and checks that its keys open the directory `dir`. Changes no file and takes
/// no lock. A new directory passes, and so does an unreadable one, whose error the engine reports.
pub fn keyring_for(
    dir: &Path,
    key_file: Option<&Path>,
) -> Result<Option<Arc<dyn Keyring>>, DataKeyError> {
    let keys = key_file.map(Keys::load).transpose()?;
    let keyring = keys.map(|(keys, _)| Arc::new(keys) as Arc<dyn Keyring>);
    if let Some(meta) = peek_meta(dir) {
        engine::check_keyring(&meta, dir, keyring.as_deref()).map_err(DataKeyError::Mismatch)?;
    }
    Ok(keyring)
}

/// Reads the `META` of `dir` without a lock. Returns `None` if it is missing or unreadable.
pub fn peek_meta(dir: &Path) -> Option<Meta> {
    engine::read_meta(OfflineDisk::open(dir, |_| {}).ok()?, dir).ok()
}

/// Whether the open data directory is encrypted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum KeyInUse {
    Plaintext,
    Key(KeyId),
}

/// The keys of a running node. The key file is read once, so a replica that reloads its state does
/// not depend on the file.
#[derive(Clone, Default, Debug)]
pub(crate) struct Encryption {
    pub(crate) keyring: Option<Arc<dyn Keyring>>,
    in_use: Arc<Mutex<Option<KeyInUse>>>,
}

impl Encryption {
    pub(crate) fn new(keyring: Option<Arc<dyn Keyring>>) -> Encryption {
        Encryption { keyring, in_use: Arc::default() }
    }

    /// Returns the key that the durable `META` names, or `None` before the log is open.
    pub(crate) fn in_use(&self) -> Option<KeyInUse> {
        *self.in_use.lock()
    }

    /// Records and logs the key of a directory that was just opened.
    pub(crate) fn opened(&self, meta: &Meta) {
        let id = meta.data_key.map(|key| key.id);
        *self.in_use.lock() = Some(id.map_or(KeyInUse::Plaintext, KeyInUse::Key));
        let (Some(key_id), Some(keyring)) = (id, &self.keyring) else { return };
        if keyring.key_ids().first() == Some(&key_id) {
            tracing::info!(%key_id, "the data directory is encrypted");
        } else {
            tracing::warn!(
                %key_id,
                "the disk is too full to rotate the key; keep the old key, free disk space and \
                 restart the node"
            );
        }
    }
}

//! `--data-key-file` for the commands that open the data directory of a stopped node.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use ctl::outcome::Failure;
use engine::keyring::Keyring;
use node::encryption::{DataKeyError, keyring_for};

#[derive(Debug, clap::Args)]
pub(super) struct DataKeyArgs {
    /// The node's key file, if the data directory is encrypted
    #[arg(long, value_name = "FILE", env = "HOLDFAST_DATA_KEY_FILE")]
    pub(super) data_key_file: Option<PathBuf>,
}

impl DataKeyArgs {
    /// Loads the keys, and checks them against the data directory `dir`.
    pub(super) fn keyring_for(&self, dir: &Path) -> Result<Option<Arc<dyn Keyring>>, Failure> {
        keyring_for(dir, self.data_key_file.as_deref()).map_err(|error| failure(&error))
    }
}

pub(super) fn failure(error: &DataKeyError) -> Failure {
    Failure::usage(error.to_string()).hint(error.hint())
}

//! The rule that a copy of an encrypted cluster is plaintext only on request.

use clap::builder::BoolishValueParser;
use ctl::outcome::Failure;

use crate::figures::NodeFigures;

/// The `--plaintext` flag.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct PlaintextArgs {
    /// Write unencrypted data although the nodes encrypt theirs
    #[arg(long, env = "HOLDFAST_BACKUP_PLAINTEXT", value_parser = BoolishValueParser::new())]
    plaintext: bool,
}

impl PlaintextArgs {
    /// The advice of the commands that can encrypt.
    pub(crate) const HINT: &str = "pass --key-file with a key from `holdfast backup keygen`, or \
        --plaintext if the destination is protected in another way";

    /// Fails if a node encrypts its data, and the user has not asked for plaintext. `copy` names
    /// the unencrypted data that the command would write.
    pub fn check(self, figures: &NodeFigures, copy: &str) -> Result<(), Failure> {
        if self.plaintext || !figures.any("data_encrypted") {
            return Ok(());
        }
        let message = format!("the cluster encrypts its data, but {copy} would be plaintext");
        Err(Failure::usage(message).hint(PlaintextArgs::HINT))
    }
}

//! The errors of a translation.

use std::path::{Path, PathBuf};

use support::text::{self, ReadError, visible};

use super::Note;
use crate::config::ConfigErrors;

/// The remedy for an input that cannot be interpreted without running it.
pub(super) const USE_PID: &str = "read the running server's command line with --pid";

/// Why a configuration cannot be translated.
#[derive(Debug, thiserror::Error)]
pub enum TranslateError {
    /// A file of the source cannot be read.
    #[error("cannot read {}: {source}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: ReadError,
    },
    /// The source is invalid or incomplete.
    #[error("{}: {}", visible(location), visible(problem))]
    Invalid {
        /// The setting or the file.
        location: String,
        /// What is wrong, and how to correct it.
        problem: String,
    },
    /// holdfast would not enforce these restrictions of the source.
    #[error("the translation would weaken security")]
    Weaker(Vec<Note>),
    /// A node would reject the translated settings.
    #[error(transparent)]
    Rejected(#[from] ConfigErrors),
}

pub(super) fn invalid(
    location: impl std::fmt::Display,
    problem: impl Into<String>,
) -> TranslateError {
    TranslateError::Invalid { location: location.to_string(), problem: problem.into() }
}

/// Names a line of a file in a message.
pub(super) fn at_line(path: &Path, number: usize) -> String {
    format!("{}, line {number}", path.display())
}

/// Reads a file of the source.
pub(super) fn read(path: &Path) -> Result<String, TranslateError> {
    text::read(path, text::FILE_MIB_MAX)
        .map_err(|source| TranslateError::Read { path: path.to_owned(), source })
}

//! The error of starting and supervising processes.

use std::io;
use std::path::{Path, PathBuf};

/// Why a process could not be started, or did not behave as expected.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file or directory could not be created.
    #[error("{}: {source}", path.display())]
    File {
        /// The path of the file or directory.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// A program did not start, exited unexpectedly, or took too long.
    #[error("{name}: {problem}")]
    Program {
        /// The name of the program.
        name: String,
        /// What happened, with the last lines of the program's output.
        problem: String,
    },
    /// No block of ports could be reserved.
    #[error("cannot reserve ports on 127.0.0.1: the interface is down, or all ports are in use")]
    NoPorts,
}

impl Error {
    pub(crate) fn file(path: &Path) -> impl FnOnce(io::Error) -> Error {
        |source| Error::File { path: path.to_owned(), source }
    }
}

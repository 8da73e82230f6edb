//! Runs the system tools that set up disks and networks.

use std::fmt::Display;
use std::path::PathBuf;
use std::process::Command;

use crate::error::Error;

/// Runs a command to completion.
pub(super) fn run(command: &mut Command) -> Result<(), Error> {
    kit::tool::run(command).map_err(failure("fault injection"))
}

/// The path of this executable.
pub(super) fn this_program() -> Result<PathBuf, Error> {
    std::env::current_exe().map_err(failure("the path of this executable"))
}

/// Returns a function that wraps a problem with the program `name`, for use with `map_err`.
pub(super) fn failure<E: Display>(name: &str) -> impl FnOnce(E) -> Error {
    move |problem| Error::Program { name: name.to_owned(), problem: problem.to_string() }
}

//! Passwords and tokens from files or the terminal: never from an argument, which everybody on the machine can read.

use std::io::{BufRead, Read, Write};
use std::path::{Path, PathBuf};

use client::{secret_in, secret_of};
use rustix::termios::{LocalModes, OptionalActions, Termios, isatty, tcgetattr, tcsetattr};

use crate::commands::outcome::Failure;

const BYTES_MAX: u64 = 2_048;
/// As a file.
const STDIN: &str = "-";

/// The first line of a file; `-` is standard input.
pub fn from_file(path: &Path) -> Result<String, Failure> {
    let is_stdin = path == Path::new(STDIN);
    let secret = if is_stdin { secret_of(std::io::stdin().lock()) } else { secret_in(path) };
    secret.map_err(|error| Failure::usage(format!("{}: {error}", path.display())))
}

/// Where another secret may stand later: standard input has only one.
pub fn renewed_in(path: PathBuf) -> Option<PathBuf> {
    (path != Path::new(STDIN)).then_some(path)
}

/// Asks at the terminal, which does not show what is typed.
pub fn ask(question: &str) -> Result<String, Failure> {
    let stdin = std::io::stdin();
    if !isatty(&stdin) {
        return Err(Failure::usage("there is no terminal to ask for a password at")
            .hint("a file can hold it: --password-file to log in, --new-password-file for a new one; `-` is standard input"));
    }
    let failed = |error: &dyn std::fmt::Display| Failure::failed(format!("the terminal: {error}"));
    let mut terminal = std::io::stderr();
    // First, because it drops what was typed until then: a program answers as soon as it sees the question.
    let hidden = Hidden::begin().map_err(|error| failed(&error))?;
    write!(terminal, "{question}: ").map_err(|error| failed(&error))?;
    let mut line = String::new();
    let read = stdin.lock().take(BYTES_MAX).read_line(&mut line);
    drop(hidden);
    writeln!(terminal).map_err(|error| failed(&error))?;
    read.map_err(|error| failed(&error))?;
    let secret = line.trim_end_matches(['\r', '\n']);
    if secret.is_empty() {
        Err(Failure::usage("the password is empty"))
    } else {
        Ok(secret.to_owned())
    }
}

/// The terminal shows what is typed again when this ends.
struct Hidden(Termios);

impl Hidden {
    fn begin() -> rustix::io::Result<Hidden> {
        let before = tcgetattr(std::io::stdin())?;
        let mut quiet = before.clone();
        quiet.local_modes.remove(LocalModes::ECHO);
        tcsetattr(std::io::stdin(), OptionalActions::Flush, &quiet)?;
        Ok(Hidden(before))
    }
}

impl Drop for Hidden {
    fn drop(&mut self) {
        // The terminal may be gone.
        tcsetattr(std::io::stdin(), OptionalActions::Now, &self.0).ok();
    }
}

//! Reads passwords and tokens from files or the terminal. A login secret is never taken from a
//! command-line argument, because every user of the machine can read arguments.

use std::fs::File;
use std::io::{self, BufRead, BufReader, IsTerminal, Read, Write};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use client::{SECRET_BYTES_MAX, secret_of, token_of};
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcgetpgrp, tcsetattr};

use crate::outcome::Failure;
use crate::output::notice;

/// The file name that stands for standard input.
pub(crate) const STDIN: &str = "-";

/// Reads the first line of a file; `-` is standard input.
pub fn from_file(path: &Path) -> Result<String, Failure> {
    first_line(path, secret_of)
}

fn first_line(
    path: &Path,
    read: fn(BufReader<File>) -> io::Result<String>,
) -> Result<String, Failure> {
    // Read one byte at a time, so that the rest of a pipe or of standard input is left for another
    // reader, such as the child command of `holdfast lock`.
    let read = |file| read(BufReader::with_capacity(1, file));
    if path != Path::new(STDIN) {
        return File::open(path)
            .and_then(read)
            .map_err(|error| Failure::usage(format!("{}: {error}", path.display())));
    }
    duplicate(io::stdin()).and_then(read).map_err(|error| {
        Failure::usage(format!("standard input: {error}")).hint(
            "if the command reads its data from standard input, pass the secret in a file or \
             as <(COMMAND)",
        )
    })
}

/// Reads a token like [`from_file`], and trims surrounding whitespace. Unlike a password, a token
/// cannot contain spaces.
pub(crate) fn token_from_file(path: &Path) -> Result<String, Failure> {
    match first_line(path, token_of)?.as_str() {
        "" => Err(Failure::usage(format!("{}: its first line is blank", path.display()))),
        token => Ok(token.to_owned()),
    }
}

/// Returns `path` if the client can reread the secret from that file on each reconnect. Returns
/// `None` for standard input, which can be read only once.
pub(crate) fn reloadable_path(path: PathBuf) -> Option<PathBuf> {
    (path != Path::new(STDIN)).then_some(path)
}

/// Warns if `name` looks like etcdctl's `NAME:PASSWORD`. A colon is valid in a name, so the word is
/// never split. Kubernetes' names start with `system:`. `flag` is the option that takes the
/// password.
pub(crate) fn warn_if_password_in_name(name: &str, flag: &str) {
    if name.contains(':') && !name.starts_with("system:") {
        notice(&format!(
            "warning: the text after `:` is part of the user name, not a password; pass a \
             password with {flag}"
        ));
    }
}

/// Prompts for a password at the terminal, with echo turned off.
pub fn prompt_password(question: &str) -> Result<String, Failure> {
    let Some((input, output)) = open_terminal() else {
        return Err(Failure::usage("cannot prompt for a password: no terminal is available").hint(
            "pass --password-file to log in, or --new-password-file to set a password; `-` \
                 reads standard input",
        ));
    };
    let line = prompt(question, &input, &output)
        .map_err(|error| Failure::failed(format!("cannot read from the terminal: {error}")))?;
    match line.trim_end_matches(['\r', '\n']) {
        "" => Err(Failure::usage("the password is empty")),
        secret => Ok(secret.to_owned()),
    }
}

/// Opens the terminal for a password prompt, and returns its input and output. This is normally the
/// controlling terminal, which is available even if the standard streams are redirected.
///
/// If standard input is a different terminal, that terminal is used instead. This happens under
/// `su -c`, `setsid`, or a program that answers prompts through its own pseudoterminal.
fn open_terminal() -> Option<(File, File)> {
    let stdin = io::stdin();
    // Use standard input if it is a terminal other than the controlling one. `tcgetpgrp` fails on
    // every such terminal.
    if stdin.is_terminal() && tcgetpgrp(&stdin).is_err() {
        return Some((duplicate(stdin).ok()?, duplicate(io::stderr()).ok()?));
    }
    let terminal = File::options().read(true).write(true).open("/dev/tty").ok()?;
    Some((terminal.try_clone().ok()?, terminal))
}

fn duplicate(stream: impl AsFd) -> io::Result<File> {
    stream.as_fd().try_clone_to_owned().map(File::from)
}

fn prompt(question: &str, input: &File, mut output: &File) -> io::Result<String> {
    // Turn echo off before printing the prompt. Changing the terminal mode discards pending input,
    // and a program may reply as soon as it sees the prompt.
    let echo_off = EchoOff::begin(input)?;
    output.write_all(format!("{question}: ").as_bytes())?;
    let mut line = String::new();
    let read = BufReader::new(input).take(SECRET_BYTES_MAX).read_line(&mut line);
    drop(echo_off);
    writeln!(output)?;
    read.map(|_| line)
}

/// A guard that turns terminal echo off, and restores the terminal's settings on drop.
struct EchoOff<'a> {
    terminal: &'a File,
    before: Termios,
}

impl<'a> EchoOff<'a> {
    fn begin(terminal: &'a File) -> io::Result<EchoOff<'a>> {
        let before = tcgetattr(terminal)?;
        let mut quiet = before.clone();
        quiet.local_modes.remove(LocalModes::ECHO);
        tcsetattr(terminal, OptionalActions::Flush, &quiet)?;
        Ok(EchoOff { terminal, before })
    }
}

impl Drop for EchoOff<'_> {
    fn drop(&mut self) {
        // Ignore errors, because the terminal may have been closed.
        tcsetattr(self.terminal, OptionalActions::Now, &self.before).ok();
    }
}

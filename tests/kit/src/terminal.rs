//! Pseudo-terminals, for tests of programs that prompt or use job control.

use std::fs::File;
use std::io::{self, Read, Write};
use std::process::Command;

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use rustix::pty::{OpenptFlags, openpt, ptsname, unlockpt};

/// The user's side of a pseudo-terminal: writing types keys, and reading returns what is shown.
pub struct Terminal(File);

impl Terminal {
    /// Opens a terminal, and returns it with a command that runs the shell command `line` on it, as
    /// the leader of a new session.
    ///
    /// The command keeps the terminal open. Drop it after spawning, or reads never reach the end.
    pub fn with_shell(line: &str) -> io::Result<(Terminal, Command)> {
        let user = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC)?;
        unlockpt(&user)?;
        let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC;
        let program = rustix::fs::open(ptsname(&user, Vec::new())?, flags, Mode::empty())?;
        // Only the child can acquire its controlling terminal. `setsid` does so without unsafe code.
        let mut command = Command::new("setsid");
        command.args(["-c", "sh", "-c", line]);
        command.stdin(program.try_clone()?).stdout(program.try_clone()?).stderr(program);
        Ok((Terminal(user.into()), command))
    }
}

impl Read for Terminal {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        match self.0.read(bytes) {
            // Linux reports EIO once every program has closed the terminal.
            Err(error) if Errno::from_io_error(&error) == Some(Errno::IO) => Ok(0),
            result => result,
        }
    }
}

impl Write for Terminal {
    fn write(&mut self, keys: &[u8]) -> io::Result<usize> {
        self.0.write(keys)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shell_reads_typed_keys_from_its_controlling_terminal() {
        let line = "read key </dev/tty; test -t 1 && echo \"got $key\"";
        let (mut terminal, mut command) = Terminal::with_shell(line).unwrap();
        let mut shell = command.spawn().unwrap();
        drop(command);
        terminal.write_all(b"x\n").unwrap();
        assert_eq!(io::read_to_string(&mut terminal).unwrap(), "x\r\ngot x\r\n");
        assert!(shell.wait().unwrap().success());
    }
}

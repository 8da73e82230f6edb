//! A temporary directory and child processes that are cleaned up no matter how this process exits.
//!
//! A process cannot clean up after SIGKILL, so two helper shells do the cleanup. All children and
//! their descendants join the process group of the first shell. That shell reads a pipe from this
//! process, and kills the group when the pipe closes. The second shell reads a pipe from the
//! first, and removes the directory when that pipe closes. Neither shell is in the terminal's
//! process group, so Ctrl-C does not reach them.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use crate::error::Error;
use crate::tool::clear_settings;
use crate::wait::{self, TIMEOUT};

const KILL_SCRIPT: &str = "trap '' HUP INT TERM; read line; kill -s KILL 0";
/// Removes the directory. It retries once, because a dying process can still create a file.
const CLEANUP_SCRIPT: &str =
    r#"trap '' HUP INT TERM; read line; rm -rf "$1" || { sleep 1; rm -rf "$1"; }"#;

/// Number of trailing log lines to include in an error.
const LAST_LINES: usize = 8;

/// A temporary directory and the numbered child processes that run in it.
#[derive(Debug)]
pub struct Sandbox {
    name: String,
    dir: PathBuf,
    children: BTreeMap<usize, Child>,
    /// The length of each log file when its process last started.
    log_starts: BTreeMap<usize, u64>,
    killer: Child,
    cleaner: Child,
}

impl Sandbox {
    /// Creates a temporary directory in `parent`. `name` identifies the sandbox's processes in
    /// errors.
    pub fn create(parent: &Path, name: &str) -> Result<Sandbox, Error> {
        let dir = tempfile::Builder::new().prefix("holdfast-").tempdir_in(parent);
        let dir = dir.map_err(Error::file(parent))?;
        let shell = |script, input: Stdio| {
            let mut shell = Command::new("sh");
            shell.args(["-c", script, "sh"]).arg(dir.path()).process_group(0);
            spawn(shell.stdin(input).stdout(Stdio::piped()))
        };
        let mut killer = shell(KILL_SCRIPT, Stdio::piped())?;
        let cleaner =
            shell(CLEANUP_SCRIPT, killer.stdout.take().expect("the stream is piped").into())?;
        Ok(Sandbox {
            name: name.to_owned(),
            dir: dir.keep(),
            children: BTreeMap::new(),
            log_starts: BTreeMap::new(),
            killer,
            cleaner,
        })
    }

    /// The path of the temporary directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The data directory for process `number`.
    pub fn data(&self, number: usize) -> PathBuf {
        self.dir.join(number.to_string())
    }

    /// Starts `command` as process `number`, after killing any previous process with that number.
    pub fn start(&mut self, number: usize, command: &mut Command) -> Result<(), Error> {
        self.kill(number);
        let path = self.log_path(number);
        let log = File::options().create(true).append(true).open(&path);
        let log = log.map_err(Error::file(&path))?;
        self.log_starts.insert(number, log.metadata().map_err(Error::file(&path))?.len());
        command.stdout(log.try_clone().map_err(Error::file(&path))?).stderr(log);
        clear_settings(command).stdin(Stdio::null()).process_group(self.killer.id().cast_signed());
        self.children.insert(number, spawn(command)?);
        Ok(())
    }

    /// Runs a command to completion and returns its output. `takes` is the expected duration. The
    /// command is killed if it exceeds that duration by `TIMEOUT`.
    pub fn run(&mut self, command: &mut Command, takes: Duration) -> Result<String, Error> {
        let number = usize::MAX;
        self.start(number, command)?;
        let status = wait::within(takes + TIMEOUT, || self.reap(number));
        self.kill(number);
        match status {
            Some(status) if status.success() => Ok(self.log(number)),
            Some(status) => Err(self.failure(number, &format!("exited, {status}"))),
            None => Err(self.failure(number, "did not exit")),
        }
    }

    /// Runs a command and returns the first line of its output.
    pub fn first_line(&mut self, command: &mut Command) -> Result<String, Error> {
        Ok(self.run(command, Duration::ZERO)?.lines().next().unwrap_or_default().to_owned())
    }

    /// Kills process `number` with SIGKILL, if it is running.
    pub fn kill(&mut self, number: usize) {
        if let Some(mut child) = self.children.remove(&number) {
            // The process may have exited already.
            child.kill().ok();
            child.wait().ok();
        }
    }

    /// Kills all processes with SIGKILL, as close to simultaneously as possible.
    pub fn kill_all(&mut self) {
        for child in self.children.values_mut() {
            child.kill().ok();
        }
        for mut child in std::mem::take(&mut self.children).into_values() {
            child.wait().ok();
        }
    }

    /// If process `number` has exited, forgets it and returns its exit status.
    pub fn reap(&mut self, number: usize) -> Option<ExitStatus> {
        let status = self.children.get_mut(&number)?.try_wait().ok()??;
        self.children.remove(&number);
        Some(status)
    }

    /// Returns the number and PID of each process.
    pub fn pids(&self) -> impl Iterator<Item = (usize, u32)> {
        self.children.iter().map(|(number, child)| (*number, child.id()))
    }

    /// Returns the stdout and stderr of process `number` since its last start.
    pub fn log(&self, number: usize) -> String {
        self.log_from(number, self.log_starts.get(&number).copied().unwrap_or(0))
    }

    /// Returns the stdout and stderr of process `number`, across all its starts.
    pub fn whole_log(&self, number: usize) -> String {
        self.log_from(number, 0)
    }

    /// Fails if any process has exited unexpectedly.
    pub fn require_alive(&mut self) -> Result<(), Error> {
        let mut children = self.children.iter_mut();
        match children.find_map(|(number, child)| Some((*number, child.try_wait().ok()??))) {
            Some((number, status)) => Err(self.failure(number, &format!("exited, {status}"))),
            None => Ok(()),
        }
    }

    /// Calls `poll` until it returns a value. Fails after one minute, or as soon as a process
    /// exits.
    pub fn wait_for<T, E: From<Error>>(
        &mut self,
        what: &str,
        mut poll: impl FnMut(&Sandbox) -> Result<Option<T>, E>,
    ) -> Result<T, E> {
        let found = wait::within(TIMEOUT, || match self.require_alive() {
            Ok(()) => poll(self).transpose(),
            Err(error) => Some(Err(error.into())),
        });
        found.unwrap_or_else(|| {
            let first = self.children.keys().next().copied().unwrap_or(0);
            Err(self.failure(first, &format!("waited {} s for {what}", TIMEOUT.as_secs())).into())
        })
    }

    fn log_from(&self, number: usize, start: u64) -> String {
        let log = fs::read(self.log_path(number)).unwrap_or_default();
        let rest = usize::try_from(start).ok().and_then(|start| log.get(start..));
        String::from_utf8_lossy(rest.unwrap_or_default()).into_owned()
    }

    fn log_path(&self, number: usize) -> PathBuf {
        self.dir.join(format!("{number}.log"))
    }

    fn failure(&self, number: usize, problem: &str) -> Error {
        let log = self.log(number);
        let lines: Vec<&str> = log.lines().collect();
        let last = &lines[lines.len().saturating_sub(LAST_LINES)..];
        Error::Program {
            name: self.name.clone(),
            problem: [&[problem], last].concat().join("\n    "),
        }
    }
}

impl Drop for Sandbox {
    fn drop(&mut self) {
        self.kill_all();
        // Wait for the two cleanup shells. `wait` first closes the stdin of `killer`, which then
        // kills the remaining child processes. `cleaner` then removes the directory.
        self.killer.wait().ok();
        self.cleaner.wait().ok();
    }
}

fn spawn(command: &mut Command) -> Result<Child, Error> {
    let name = command.get_program().display().to_string();
    let failure =
        |error: io::Error| Error::Program { name, problem: format!("cannot start: {error}") };
    command.spawn().map_err(failure)
}

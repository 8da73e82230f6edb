//! A temporary directory and child processes that are cleaned up no matter how the load generator
//! exits.
//!
//! A process cannot clean up after SIGKILL, so two helper shells do the cleanup. All children and
//! their descendants join the process group of the first shell. That shell reads a pipe from the
//! load generator, and kills the group when the pipe closes. The second shell reads a pipe from the
//! first, and removes the directory when that pipe closes. Neither shell is in the terminal's
//! process group, so Ctrl-C does not reach them.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4, TcpListener};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use crate::clock::{Clock, pause};
use crate::error::Error;

const KILL_SCRIPT: &str = "trap '' HUP INT TERM; read line; kill -s KILL 0";
/// The shell script that removes the temporary directory of the benchmark's servers. The script
/// retries once, because a dying process can still create a file.
const CLEANUP_SCRIPT: &str =
    r#"trap '' HUP INT TERM; read line; rm -rf "$1" || { sleep 1; rm -rf "$1"; }"#;

const TIMEOUT: Duration = Duration::from_mins(1);
const POLL: Duration = Duration::from_millis(20);
/// Number of trailing log lines to include in an error.
const LAST_LINES: usize = 8;
/// The first port to try for a server. The ports tried lie below the kernel's ephemeral range.
const PORT_FIRST: u16 = 21_000;
const PORTS_COUNT: u16 = 10_000;

/// A temporary directory and the numbered child processes that run in it.
#[derive(Debug)]
pub struct Sandbox {
    name: String,
    dir: PathBuf,
    children: BTreeMap<usize, Child>,
    killer: Child,
    cleaner: Child,
}

impl Sandbox {
    /// Creates a temporary directory in `parent`. `name` identifies the sandbox's processes in
    /// errors.
    pub fn create(parent: &Path, name: &str) -> Result<Sandbox, Error> {
        let dir = tempfile::Builder::new().prefix("holdfast-bench-").tempdir_in(parent);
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
        let log = File::create(&path).map_err(Error::file(&path))?;
        command.stdout(log.try_clone().map_err(Error::file(&path))?).stderr(log);
        // Remove holdfast's and etcd's environment variables. They could change the server's
        // configuration, and the report would not show the change.
        for (name, _) in std::env::vars_os() {
            if ["HOLDFAST_", "ETCD_"].iter().any(|start| name.to_string_lossy().starts_with(start))
            {
                command.env_remove(name);
            }
        }
        command.stdin(Stdio::null()).process_group(self.killer.id().cast_signed());
        self.children.insert(number, spawn(command)?);
        Ok(())
    }

    /// Runs a command to completion and returns its output. `takes` is the expected duration. The
    /// command is killed if it exceeds that duration by `TIMEOUT`.
    pub fn run(&mut self, command: &mut Command, takes: Duration) -> Result<String, Error> {
        let (number, clock) = (usize::MAX, Clock::start());
        self.start(number, command)?;
        let problem = loop {
            match self.children.get_mut(&number).expect("the process was started").try_wait() {
                Ok(None) if clock.elapsed() < takes + TIMEOUT => pause(POLL),
                Ok(None) => break Some("did not exit".to_owned()),
                Ok(Some(status)) => break (!status.success()).then(|| format!("exited, {status}")),
                Err(error) => break Some(error.to_string()),
            }
        };
        self.kill(number);
        match problem {
            Some(problem) => Err(self.failure(number, &problem)),
            None => Ok(self.log(number)),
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

    /// Returns the number and PID of each process.
    pub fn pids(&self) -> impl Iterator<Item = (usize, u32)> {
        self.children.iter().map(|(number, child)| (*number, child.id()))
    }

    /// Returns the stdout and stderr of process `number` since its last start.
    pub fn log(&self, number: usize) -> String {
        String::from_utf8_lossy(&fs::read(self.log_path(number)).unwrap_or_default()).into_owned()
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
    pub fn wait_for<T>(
        &mut self,
        what: &str,
        mut poll: impl FnMut(&Sandbox) -> Result<Option<T>, Error>,
    ) -> Result<T, Error> {
        let clock = Clock::start();
        while clock.elapsed() < TIMEOUT {
            self.require_alive()?;
            if let Some(found) = poll(self)? {
                return Ok(found);
            }
            pause(POLL);
        }
        Err(self.failure(0, &format!("waited {} s for {what}", TIMEOUT.as_secs())))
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
        while let Some(&number) = self.children.keys().next() {
            self.kill(number);
        }
        // Wait for the two cleanup shells. `wait` first closes the stdin of `killer`, which then
        // kills the remaining child processes. `cleaner` then removes the directory.
        self.killer.wait().ok();
        self.cleaner.wait().ok();
    }
}

/// A loopback address derived from this process's PID, so that concurrent load generators never
/// compete for a port.
pub fn own_host() -> Ipv4Addr {
    let [low, middle, high, _] = std::process::id().to_le_bytes();
    Ipv4Addr::new(127, high | 0x80, middle, low)
}

/// Returns `count` addresses on [`own_host`] with unused ports.
pub fn free_addresses(count: usize) -> Result<Vec<SocketAddrV4>, Error> {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let ports =
        (0..PORTS_COUNT).map(|_| PORT_FIRST + NEXT.fetch_add(1, Ordering::Relaxed) % PORTS_COUNT);
    let addresses = ports.map(|port| SocketAddrV4::new(own_host(), port));
    let free: Vec<_> =
        addresses.filter(|addr| TcpListener::bind(addr).is_ok()).take(count).collect();
    if free.len() < count {
        return Err(Error::NoPorts { host: own_host() });
    }
    Ok(free)
}

fn spawn(command: &mut Command) -> Result<Child, Error> {
    let name = command.get_program().display().to_string();
    let failure =
        |error: io::Error| Error::Program { name, problem: format!("cannot start: {error}") };
    command.spawn().map_err(failure)
}

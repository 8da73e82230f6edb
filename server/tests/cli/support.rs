//! Helpers that run the `holdfast` binary and start test servers.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Once, OnceLock};

use ctl::signals::is_ignored;
use kit::terminal::Terminal;
use parking_lot::{ReentrantMutex, ReentrantMutexGuard};
use rustix::process::{Pid, Signal, kill_process};
use socket2::{Domain, Socket, Type};
use tempfile::TempDir;
use tokio::signal::unix::SignalKind;

/// Builds a `holdfast` command without any inherited `HOLDFAST_*` variables. The election timeout
/// is long, so that a leader keeps its role on a machine that is busy with other tests.
pub(crate) fn holdfast(arguments: &[&str]) -> Command {
    unignore_signals();
    let mut command = Command::new(env!("CARGO_BIN_EXE_holdfast"));
    let inherited = std::env::vars_os().map(|(name, _)| name);
    for name in inherited.filter(|name| name.to_string_lossy().starts_with("HOLDFAST_")) {
        command.env_remove(name);
    }
    command.env("HOLDFAST_ELECTION_TIMEOUT_MS", "1000");
    command.env("HOLDFAST_ENDPOINTS", silent_endpoint());
    command.args(arguments).stdin(Stdio::null());
    command
}

/// An endpoint that accepts connections but never responds. It keeps test commands away from the
/// default endpoint, where a developer may run a real cluster.
fn silent_endpoint() -> String {
    static SILENT: OnceLock<TcpListener> = OnceLock::new();
    let silent = SILENT.get_or_init(|| TcpListener::bind("127.0.0.1:0").unwrap());
    silent.local_addr().unwrap().to_string()
}

/// Installs handlers for signals that this process inherited as ignored, as under `nohup` or `&`.
/// Without a handler, child processes would ignore those signals too. With one, they get the
/// default action.
fn unignore_signals() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let _inside = runtime.enter();
        for ignored in
            [Signal::INT, Signal::QUIT, Signal::HUP].into_iter().filter(|it| is_ignored(*it))
        {
            drop(tokio::signal::unix::signal(SignalKind::from_raw(ignored.as_raw())).unwrap());
        }
    });
}

/// The exit code and output of a finished command.
#[derive(Debug)]
pub(crate) struct Run {
    pub(crate) code: Option<i32>,
    pub(crate) stdout: Vec<u8>,
    pub(crate) stderr: String,
}

impl Run {
    pub(crate) fn text(&self) -> &str {
        std::str::from_utf8(&self.stdout).expect("this output is text")
    }

    pub(crate) fn json(&self) -> serde_json::Value {
        serde_json::from_slice(&self.stdout).expect("this output is JSON")
    }

    /// Checks the exit code, and that stderr has all of `parts`.
    #[track_caller]
    pub(crate) fn expect(self, code: i32, parts: &[&str]) -> Run {
        assert_eq!(self.code, Some(code), "{self:?}");
        for part in parts {
            assert!(self.stderr.contains(part), "`{part}` is not in: {}", self.stderr);
        }
        self
    }
}

impl From<Output> for Run {
    fn from(output: Output) -> Run {
        Run {
            code: output.status.code(),
            stdout: output.stdout,
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }
}

pub(crate) fn run(command: &mut Command) -> Run {
    command.output().unwrap().into()
}

/// Runs a command with `input` on stdin.
pub(crate) fn run_with_input(command: &mut Command, input: &[u8]) -> Run {
    let piped = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = piped.spawn().unwrap();
    // Ignore a write error: the binary may exit without reading all of its input.
    child.stdin.take().unwrap().write_all(input).ok();
    child.wait_with_output().unwrap().into()
}

/// An endpoint that refuses connections. Its port stays bound without listening while the tests
/// run.
pub(crate) fn dead_endpoint() -> String {
    static TAKEN: OnceLock<Socket> = OnceLock::new();
    let taken = TAKEN.get_or_init(|| {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        socket.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
        socket
    });
    taken.local_addr().unwrap().as_socket().unwrap().to_string()
}

/// Returns an unused TCP port.
pub(crate) fn free_port() -> u16 {
    free_ports(1)
}

/// Returns the first of `count` consecutive unused ports. The ports lie below the kernel's
/// ephemeral range. Each test process reserves its own block of 1,000 ports by binding the first
/// one.
pub(crate) fn free_ports(count: u16) -> u16 {
    static OWN: OnceLock<(TcpListener, AtomicU16)> = OnceLock::new();
    let (held, next) = OWN.get_or_init(|| {
        let mut thousands = (10_000..32_000).step_by(1_000);
        let held = thousands.find_map(|first| TcpListener::bind(("127.0.0.1", first)).ok());
        (held.expect("a block of 1,000 ports is free"), AtomicU16::new(0))
    });
    let own = held.local_addr().unwrap().port() + 1;
    loop {
        let first = own + next.fetch_add(count, Ordering::Relaxed) % (999 - count);
        if (first..first + count).all(|port| TcpListener::bind(("127.0.0.1", port)).is_ok()) {
            return first;
        }
    }
}

/// Serializes the tests that spawn processes. Run concurrently, they would compete for the CPU and
/// time out at random.
static SERIAL: ReentrantMutex<()> = ReentrantMutex::new(());

/// A child process that is killed on drop.
#[expect(dead_code, reason = "the lock is held, not read")]
pub(crate) struct Process(pub(crate) Child, SerialGuard);

/// The guard of the lock that serializes tests, held for the lifetime of a child process.
type SerialGuard = ReentrantMutexGuard<'static, ()>;

impl Process {
    pub(crate) fn spawn(command: &mut Command) -> Process {
        let serial = SERIAL.lock();
        Process(command.spawn().unwrap(), serial)
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.0), signal).unwrap();
    }

    pub(crate) fn wait(&mut self) -> ExitStatus {
        self.0.wait().unwrap()
    }

    /// Reads stderr, which must be piped, until the process closes it.
    pub(crate) fn read_stderr(&mut self) -> String {
        let mut text = String::new();
        self.0.stderr.as_mut().expect("stderr is piped").read_to_string(&mut text).unwrap();
        text
    }

    /// Reads stdout, which must be piped, up to a line that `wanted` accepts.
    pub(crate) fn read_until(&mut self, wanted: impl Fn(&str) -> bool) -> String {
        let stdout = self.0.stdout.as_mut().expect("stdout is piped");
        // Read byte by byte, so that no output after the line is lost in a buffer.
        let mut lines = BufReader::with_capacity(1, stdout).lines();
        if let Some(line) = lines.find_map(|line| line.ok().filter(|line| wanted(line))) {
            return line;
        }
        let stderr_text = if self.0.stderr.is_some() { self.read_stderr() } else { String::new() };
        panic!("the process exited before it wrote that line: {stderr_text}");
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Ignore errors: the process may have exited already.
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

/// A single-node cluster for tests.
pub(crate) struct Node {
    pub(crate) process: Process,
    pub(crate) endpoint: String,
    data: TempDir,
    flags: &'static [&'static str],
}

impl Node {
    /// Starts a node and waits until it serves requests.
    pub(crate) fn start() -> Node {
        Node::start_with(&[])
    }

    /// Starts a node with extra `serve` flags, and waits until it serves requests.
    pub(crate) fn start_with(flags: &'static [&'static str]) -> Node {
        let data = tempfile::tempdir().unwrap();
        let endpoint = format!("127.0.0.1:{}", free_port());
        let process = start_in(&data, &endpoint, flags);
        Node { process, endpoint, data, flags }
    }

    /// Stops the node gracefully and restarts it on the same directory.
    pub(crate) fn restart(&mut self) {
        self.process.signal(Signal::TERM);
        assert!(self.process.wait().success());
        self.start_again();
    }

    /// Restarts a stopped node with the same directory and endpoint.
    pub(crate) fn start_again(&mut self) {
        self.process = start_in(&self.data, &self.endpoint, self.flags);
    }

    /// Restarts a stopped node without waiting until it serves requests.
    pub(crate) fn start_without_waiting(&mut self) {
        self.process = spawn_in(&self.data, &self.endpoint, self.flags);
    }

    pub(crate) fn directory(&self) -> &Path {
        self.data.path()
    }

    /// Runs the shell command `line` in `dir` on a new terminal. In it, `$H` is the `holdfast`
    /// binary, which connects to this node.
    pub(crate) fn on_terminal(
        &self,
        dir: &Path,
        variables: &[(&str, &str)],
        line: &str,
    ) -> (Process, Terminal) {
        let (terminal, mut shell) = Terminal::with_shell(line).unwrap();
        let client = self.client(&[]);
        for (name, value) in client.get_envs() {
            match value {
                Some(value) => shell.env(name, value),
                None => shell.env_remove(name),
            };
        }
        shell.env("H", client.get_program()).envs(variables.iter().copied()).current_dir(dir);
        (Process::spawn(&mut shell), terminal)
    }

    /// Builds a `holdfast` command that connects to this node.
    pub(crate) fn client(&self, arguments: &[&str]) -> Command {
        let mut command = holdfast(arguments);
        command.env("HOLDFAST_ENDPOINTS", &self.endpoint);
        command
    }

    pub(crate) fn run(&self, arguments: &[&str]) -> Run {
        run(&mut self.client(arguments))
    }
}

fn start_in(data: &TempDir, endpoint: &str, flags: &[&str]) -> Process {
    let process = spawn_in(data, endpoint, flags);
    let serves =
        holdfast(&["get", "absent", "--timeout", "60s", "--endpoints", endpoint]).output().unwrap();
    let serves = Run::from(serves);
    assert_eq!(serves.code, Some(3), "{serves:?}");
    process
}

fn spawn_in(data: &TempDir, endpoint: &str, flags: &[&str]) -> Process {
    let peers = format!("127.0.0.1:{}", free_port());
    let mut command = holdfast(&["serve", "--listen", endpoint, "--peer-listen", &peers]);
    command.args(["--slot-bytes", "8MiB", "--checkpoint-interval-bytes", "64MiB"]).args(flags);
    Process::spawn(command.env("HOLDFAST_LOG", "warn").arg("--data").arg(data.path()))
}

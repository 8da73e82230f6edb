//! Builds commands, runs them to their end, and checks their output.

use std::io::Write;
use std::net::{SocketAddr, TcpListener};
use std::process::{Command, Output, Stdio};
use std::sync::{Once, OnceLock};

use ctl::signals::is_ignored;
use kit::wait::Deadline;
use rustix::process::Signal;
use serde_json::Value;
use socket2::{Domain, Socket, Type};
use tokio::signal::unix::SignalKind;

pub(crate) const BINARY: &str = env!("CARGO_BIN_EXE_holdfast");

/// Builds a `holdfast` command without any inherited settings.
pub(crate) fn holdfast(arguments: &[&str]) -> Command {
    program(BINARY, arguments)
}

/// Builds a command for a program that starts `holdfast`, whose path it finds in `$H`.
pub(crate) fn program(name: &str, arguments: &[&str]) -> Command {
    unignore_signals();
    let mut command = Command::new(name);
    kit::tool::clear_settings(&mut command);
    command.env("H", BINARY).env("HOLDFAST_ENDPOINTS", silent_endpoint());
    command.args(arguments).stdin(Stdio::null());
    command
}

/// Splits a command line at spaces. `''` is an empty argument.
pub(crate) fn words(line: &str) -> Vec<&str> {
    line.split(' ').map(|word| word.trim_matches('\'')).collect()
}

/// An endpoint that accepts connections but never responds. It keeps test commands away from the
/// default endpoint, where a developer may run a real cluster.
fn silent_endpoint() -> String {
    static SILENT: OnceLock<TcpListener> = OnceLock::new();
    let silent = SILENT.get_or_init(|| TcpListener::bind("127.0.0.1:0").unwrap());
    silent.local_addr().unwrap().to_string()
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

/// Installs handlers for signals that this process inherited as ignored, as under `nohup` or `&`.
/// Without a handler, child processes would ignore those signals too. With one, they get the
/// default action.
fn unignore_signals() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let signals = [Signal::INT, Signal::QUIT, Signal::HUP];
        for ignored in signals.into_iter().filter(|it| is_ignored(*it)) {
            let kind = SignalKind::from_raw(ignored.as_raw());
            block_on(async { drop(tokio::signal::unix::signal(kind).unwrap()) });
        }
    });
}

pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(future)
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

    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.stdout).expect("this output is JSON")
    }

    /// Parses output that has one JSON value per line.
    pub(crate) fn json_lines(&self) -> Vec<Value> {
        self.text().lines().map(|line| serde_json::from_str(line).expect(line)).collect()
    }

    /// Checks the exit code, and that stderr has all of `parts`.
    #[track_caller]
    pub(crate) fn expect(self, code: i32, parts: &[&str]) -> Run {
        assert_eq!(self.code, Some(code), "{self:?}");
        assert_contains(&self.stderr, parts);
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
    let _deadline = Deadline::start();
    command.output().unwrap().into()
}

/// Runs a command with `input` on stdin.
pub(crate) fn run_with_input(command: &mut Command, input: &[u8]) -> Run {
    let _deadline = Deadline::start();
    let piped = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = piped.spawn().unwrap();
    // Ignore a write error: the binary may exit without reading all of its input.
    child.stdin.take().unwrap().write_all(input).ok();
    child.wait_with_output().unwrap().into()
}

/// Checks that a command times out, and that stderr has all of `parts`. The command can name the
/// cause only if a node has responded in time, so it is repeated with a growing `--timeout`.
#[track_caller]
pub(crate) fn run_until_timeout(command: impl Fn() -> Command, parts: &[&str]) -> Run {
    let mut timeout_ms = 250;
    loop {
        let ended = run(command().arg(format!("--timeout={timeout_ms}ms"))).expect(5, &[]);
        if timeout_ms > 30_000 || parts.iter().all(|part| ended.stderr.contains(part)) {
            return ended.expect(5, parts);
        }
        timeout_ms *= 2;
    }
}

/// Checks that `text` has all of `parts`.
#[track_caller]
pub(crate) fn assert_contains(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "`{part}` is not in: {text}");
    }
}

/// Checks that one line of `text` has all of `parts`.
#[track_caller]
pub(crate) fn assert_line(text: &str, parts: &[&str]) {
    let has_all = |line: &str| parts.iter().all(|part| line.contains(part));
    assert!(text.lines().any(has_all), "no line has {parts:?}:\n{text}");
}

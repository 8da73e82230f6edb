//! Commands that run in the background.

use std::io::{BufRead, BufReader, Read, Write, read_to_string};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread;

use kit::wait::Deadline;
use rustix::process::{Pid, Signal, kill_process};

use super::command::Run;

/// A child process that is killed on drop.
pub(crate) struct Process(pub(crate) Child);

impl Process {
    pub(crate) fn spawn(command: &mut Command) -> Process {
        Process(command.spawn().unwrap())
    }

    /// Spawns a command with pipes as stdin, stdout and stderr, which the methods for I/O require.
    pub(crate) fn piped(command: &mut Command) -> Process {
        Process::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()))
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.0), signal).unwrap();
    }

    /// Closes stdin, and waits for the exit without reading any output.
    pub(crate) fn wait(&mut self) -> ExitStatus {
        let _deadline = Deadline::start();
        self.0.wait().unwrap()
    }

    /// Reads the remaining output until the process and its descendants have closed their pipes,
    /// and waits for the exit.
    pub(crate) fn finish(mut self) -> Run {
        let _deadline = Deadline::start();
        let (stdout, stderr) = (self.0.stdout.take(), self.0.stderr.take());
        let stderr = thread::spawn(|| stderr.map(|pipe| read_to_string(pipe).unwrap()));
        let stdout = stdout.map_or_default(|pipe| read_to_string(pipe).unwrap());
        let stderr = stderr.join().unwrap().unwrap_or_default();
        Run { code: self.wait().code(), stdout: stdout.into(), stderr }
    }

    /// Sends a signal, and then does the same as [`Process::finish`].
    pub(crate) fn stop(self, signal: Signal) -> Run {
        self.signal(signal);
        self.finish()
    }

    pub(crate) fn write(&mut self, input: &[u8]) {
        let _deadline = Deadline::start();
        self.0.stdin.as_mut().expect("stdin is piped").write_all(input).unwrap();
    }

    /// Reads the next line of stdout.
    pub(crate) fn read_line(&mut self) -> String {
        self.read_until(|_| true)
    }

    /// Reads stdout up to a line that `wanted` accepts, and returns that line.
    pub(crate) fn read_until(&mut self, wanted: impl Fn(&str) -> bool) -> String {
        let _deadline = Deadline::start();
        let stdout = self.0.stdout.as_mut().expect("stdout is piped");
        let found = lines(stdout).find(|line| wanted(line));
        found.unwrap_or_else(|| {
            let stderr = self.0.stderr.take().map(read_to_string);
            panic!("the process exited before it wrote that line: {stderr:?}")
        })
    }

    /// Reads stderr up to a line that contains `part`.
    pub(crate) fn wait_for_stderr(&mut self, part: &str) {
        let _deadline = Deadline::start();
        let mut earlier = Vec::new();
        for line in lines(self.0.stderr.as_mut().expect("stderr is piped")) {
            if line.contains(part) {
                return;
            }
            earlier.push(line);
        }
        panic!("the process exited before it wrote `{part}`: {}", earlier.join("\n"));
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Ignore errors: the process may have exited already.
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

/// Reads byte by byte, so that no output after a line is lost in a buffer.
fn lines(pipe: impl Read) -> impl Iterator<Item = String> {
    BufReader::with_capacity(1, pipe).lines().map_while(Result::ok)
}

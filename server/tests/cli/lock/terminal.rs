//! A test harness that types into an interactive shell on a pseudoterminal.

use std::io::{Read, Write};
use std::process::{Command, Stdio};

use crate::support::{Node, Process};

pub(crate) const CTRL_C: &str = "\x03";
pub(crate) const CTRL_Z: &str = "\x1a";

pub(crate) struct Terminal {
    /// The `script` process, which connects the shell's pseudoterminal to its own stdin and stdout.
    script: Process,
    /// Terminal output that has not been matched yet.
    shown: Vec<u8>,
}

impl Terminal {
    /// Starts an interactive shell with the `holdfast` binary in `$H` and the script `job` in
    /// `$JOB`. The script is not typed, because the terminal's echo could be mistaken for the
    /// script's output.
    pub(crate) fn start(node: &Node, job: &str) -> Terminal {
        let mut script = Command::new("script");
        let shell = "PS1='$ ' exec bash --norc --noprofile -i";
        script.args(["--quiet", "--command", shell, "/dev/null"]);
        script.env("H", env!("CARGO_BIN_EXE_holdfast")).env("JOB", job);
        script.env("HOLDFAST_ENDPOINTS", &node.endpoint).env("TERM", "dumb");
        script.env("LC_ALL", "C").env("HISTFILE", "/dev/null");
        let script = Process::spawn(script.stdin(Stdio::piped()).stdout(Stdio::piped()));
        let mut terminal = Terminal { script, shown: Vec::new() };
        terminal.until("$ ");
        terminal
    }

    pub(crate) fn type_keys(&mut self, keys: &str) {
        self.script.0.stdin.as_mut().unwrap().write_all(keys.as_bytes()).unwrap();
    }

    /// Reads terminal output through the next occurrence of `text`.
    pub(crate) fn until(&mut self, text: &str) {
        loop {
            let at = self.shown.windows(text.len()).position(|part| part == text.as_bytes());
            if let Some(at) = at {
                self.shown.drain(..at + text.len());
                return;
            }
            let mut bytes = [0; 4096];
            let count = self.script.0.stdout.as_mut().unwrap().read(&mut bytes).unwrap();
            let shown = String::from_utf8_lossy(&self.shown);
            assert!(
                count > 0,
                "the terminal was closed before it showed `{text}`; it showed: {shown}"
            );
            self.shown.extend_from_slice(&bytes[..count]);
        }
    }

    /// Runs a command line to its end and checks its exit code.
    pub(crate) fn expect(&mut self, line: &str, code: i32) {
        self.type_keys(&format!("{line}\n"));
        self.expect_code(code);
    }

    /// Waits for the prompt and checks the exit code of the last command.
    pub(crate) fn expect_code(&mut self, code: i32) {
        self.type_keys("echo ended=$?.\n");
        self.until(&format!("ended={code}."));
    }
}

//! A test harness that types into an interactive shell on a pseudoterminal.

use std::io::{Read, Write};

use crate::support::{Node, Process};

pub(crate) const CTRL_C: &str = "\x03";
pub(crate) const CTRL_Z: &str = "\x1a";

pub(crate) struct Terminal {
    /// Declared before the shell, so that the terminal hangs up before the shell is killed.
    device: kit::terminal::Terminal,
    _shell: Process,
    /// Terminal output that has not been matched yet.
    shown: Vec<u8>,
}

impl Terminal {
    /// Starts an interactive shell with the `holdfast` binary in `$H` and the script `job` in
    /// `$JOB`. The script is not typed, because the terminal's echo could be mistaken for the
    /// script's output.
    pub(crate) fn start(node: &Node, job: &str) -> Terminal {
        let variables =
            [("JOB", job), ("TERM", "dumb"), ("LC_ALL", "C"), ("HISTFILE", "/dev/null")];
        let line = "PS1='$ ' exec bash --norc --noprofile -i";
        let (shell, device) = node.on_terminal(&variables, line);
        let mut terminal = Terminal { device, _shell: shell, shown: Vec::new() };
        terminal.until("$ ");
        terminal
    }

    pub(crate) fn type_keys(&mut self, keys: &str) {
        self.device.write_all(keys.as_bytes()).unwrap();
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
            let count = self.device.read(&mut bytes).unwrap();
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

//! Runs the user's `--command` against a cluster while it goes through a condition.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::Duration;

use super::clients::Api;
use crate::error::Error;

const NAME: &str = "--command";
/// The time that the command has to become ready, and to exit.
const TIMEOUT: Duration = Duration::from_mins(5);
const OUTPUT_TIMEOUT: Duration = Duration::from_millis(500);

/// A running command. If it does not exit, it ends with the run's PID namespace.
pub(super) struct Companion {
    child: Child,
    ready: Receiver<()>,
}

impl Companion {
    /// Starts `script`, and waits until it prints the line `ready`.
    pub(super) fn start(script: &str, apis: &[Api]) -> Result<Companion, Error> {
        let mut command = Command::new("sh");
        for (api, endpoints) in apis {
            command.env(format!("{api}_ENDPOINTS").to_uppercase(), endpoints.join(","));
        }
        let child =
            command.args(["-c", script]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut child = child.map_err(Error::program(NAME))?;
        let (output, (sender, ready)) =
            (child.stdout.take().expect("the stream is piped"), mpsc::channel());
        thread::spawn(move || {
            for line in BufReader::new(output).lines().map_while(Result::ok) {
                if line != "ready" || sender.send(()).is_err() {
                    eprintln!("{line}");
                }
            }
        });
        ready
            .recv_timeout(TIMEOUT)
            .map_err(|_| "did not print `ready`")
            .map_err(Error::program(NAME))?;
        Ok(Companion { child, ready })
    }

    /// Closes the command's stdin and waits for its exit. Returns the reason if it has failed.
    pub(super) fn finish(mut self) -> Result<Option<String>, Error> {
        drop(self.child.stdin.take());
        let Some(status) = kit::wait::within(TIMEOUT, || self.child.try_wait().transpose()) else {
            return Ok(Some(format!("the command did not exit within {} s", TIMEOUT.as_secs())));
        };
        let status = status.map_err(Error::program(NAME))?;
        // Let the thread print the last lines. It drops its sender at the end of the output, unless
        // a child of the command keeps that open.
        self.ready.recv_timeout(OUTPUT_TIMEOUT).ok();
        Ok((!status.success()).then(|| format!("the command exited, {status}")))
    }
}

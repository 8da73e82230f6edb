//! Runs a recovery command with a wrong clock, or kills it partway.

use std::process::Command;
use std::time::Duration;

use rustix::process::Signal;
use state::Record;

use crate::support::{Node, Process};

/// How long a command runs between two checks of its progress.
const SLICE: Duration = Duration::from_millis(1);

/// The `libfaketime` library.
pub(crate) struct FakeTime(String);

impl FakeTime {
    /// Reports a skip and returns `None` if the library is not installed.
    pub(crate) fn find() -> Option<FakeTime> {
        kit::require(kit::Capability::Program("faketime")).then(|| {
            let mut faketime = Command::new("faketime");
            faketime.args(["-m", "now", "printenv", "LD_PRELOAD"]);
            // `faketime` fails if a killed process with the same ID has left its shared memory.
            let output = (0..3).map(|_| faketime.output().unwrap()).find(|it| it.status.success());
            let output = output.expect("`faketime` runs");
            FakeTime(String::from_utf8(output.stdout).unwrap().trim().to_owned())
        })
    }

    /// Sets the wall clock of `command` to an offset such as `+1h`, or to `@DATE TIME`.
    pub(crate) fn apply(&self, command: &mut Command, clock: &str) {
        command.env("LD_PRELOAD", &self.0).env("FAKETIME", clock);
        command.env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
    }
}

/// Runs a restore or an import in short slices until it has marked the cluster, and for `slices`
/// more. Then kills the command and the node, like a power failure. The command may have finished.
pub(super) fn kill_partway(node: &mut Node, command: &mut Command, mut slices: u64) {
    let mut process = Process::piped(command);
    node.as_importer(async |client| {
        while process.0.try_wait().unwrap().is_none() {
            process.signal(Signal::STOP);
            if client.get(Record::Import.to_key()).await.unwrap().item.is_some() {
                let Some(left) = slices.checked_sub(1) else { break };
                slices = left;
            }
            process.signal(Signal::CONT);
            tokio::time::sleep(SLICE).await;
        }
    });
    drop(process);
    node.kill();
    node.start_without_waiting();
}

/// Kills a command that needs no node after `slices`, unless it has finished by then.
pub(super) fn kill_after(command: &mut Command, slices: u32) {
    let _process = Process::piped(command);
    std::thread::park_timeout(SLICE * slices);
}

//! Runs an external command once, with a given input, and forwards signals to it.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Seek, Write};

use rustix::fs::{MemfdFlags, memfd_create};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tokio::process::Command;

use super::Placement;
use crate::outcome::{Exit, Failure};
use crate::signals::{Signals, exit_of};
use crate::terminal::Terminal;

/// How one run of the command ended.
pub(crate) enum ChildExit {
    /// The command exited, and this process received no signal.
    Exited(Exit),
    /// The command exited after this process received a termination signal. Its work may be
    /// unfinished, whatever its exit code.
    Signaled(Signal),
}

/// Runs `external` with `input` on its stdin and `variables` in its environment.
pub(crate) async fn run(
    external: &[OsString],
    variables: &[(&str, String)],
    input: &[u8],
    signals: &mut Signals,
) -> Result<ChildExit, Failure> {
    let failed = |error| Failure::failed(format!("cannot run the command: {error}"));
    let terminal = Terminal::open();
    let mut command = Command::from(super::command(external, Placement::Background)?);
    command.envs(variables.iter().cloned()).stdin(memory_file(input).map_err(failed)?);
    // Without a terminal, give the command its own process group, so that forwarded signals also
    // reach its descendants. With a terminal, the command stays in this process's group, so that it
    // can prompt for a password.
    if terminal.is_none() {
        command.process_group(0);
    }
    let mut process = command.spawn().map_err(failed)?;
    let pid = process.id().and_then(|pid| Pid::from_raw(i32::try_from(pid).ok()?));
    let pid = pid.expect("a child has a PID until it is reaped");
    let mut received = None;
    let status = loop {
        tokio::select! {
            biased;
            signal = signals.next() => {
                received = Some(signal);
                forward_signal(signal, pid, terminal.as_ref());
            }
            status = process.wait() => break status,
        }
    };
    let exit = super::exit_after(status)?;
    Ok(received.map_or(ChildExit::Exited(exit), ChildExit::Signaled))
}

/// Ends this process in the conventional way after `signal`. For SIGINT, the process kills itself
/// with that signal. For other signals, returns the exit code 128 plus the signal number.
pub(crate) fn exit_by_signal(signal: Signal) -> Result<Exit, Failure> {
    if signal == Signal::INT {
        super::end_interrupted()?;
    }
    Ok(exit_of(signal.as_raw()))
}

/// Unlike a pipe, a file gives the command's descendants the whole input even if this process is
/// killed, so that none of them takes half of a line for a whole one.
fn memory_file(contents: &[u8]) -> io::Result<File> {
    let mut file = File::from(memfd_create("input", MemfdFlags::CLOEXEC)?);
    file.write_all(contents)?;
    file.rewind()?;
    Ok(file)
}

/// Forwards a signal to the command. Errors are ignored, because the command may have exited
/// already.
fn forward_signal(signal: Signal, command: Pid, terminal: Option<&Terminal>) {
    match terminal {
        None => kill_process_group(command, signal).ok(),
        // The terminal has already delivered ctrl-C to the command.
        Some(terminal) if signal == Signal::INT && terminal.is_ours() => None,
        Some(_) => kill_process(command, signal).ok(),
    };
}

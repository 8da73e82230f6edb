//! Starts child processes that must not outlive their parent.
//!
//! The kernel kills a process when its parent exits only if the process itself has set a
//! parent-death signal. A node started by `holdfast dev` sets the signal when it gets a hidden
//! flag. An external command is started through a hidden subcommand, which sets the signal and then
//! calls `exec`.

use std::ffi::{CStr, OsString};
use std::io;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Command, ExitStatus};

use rustix::process::{
    Pid, Signal, getpid, getppid, kill_process, set_parent_process_death_signal,
};
use rustix::thread::set_name;

use crate::outcome::{Exit, Failure};
use crate::signals::exit_of;
use crate::terminal::Terminal;

pub(crate) mod child;

/// The name of the hidden subcommand that runs an external command.
pub const NAME: &str = "__exec";

/// The process name that `ps` shows.
const PROCESS_NAME: &CStr = c"holdfast";

/// The executable of this process. The link stays valid even if an upgrade has replaced or removed
/// the file.
const CURRENT_EXE: &str = "/proc/self/exe";

/// Hidden flag that puts the command in the terminal's foreground.
const TERMINAL_FLAG: &str = "--take-terminal";
const INTERRUPTED_FLAG: &str = "--interrupted";
const PARENT_FLAG: &str = "--die-with-parent";

/// The hidden flag that ties the lifetime of this process to its parent.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct ParentArgs {
    /// The PID of the parent process
    #[arg(long = "die-with-parent", hide = true, value_name = "PID")]
    parent: Option<i32>,
}

impl ParentArgs {
    /// If `--die-with-parent` was given, asks the kernel to kill this process when the parent
    /// exits. Fails if the parent has already exited.
    pub fn die_with_parent(self) -> Result<(), Failure> {
        let Some(parent) = self.parent else { return Ok(()) };
        show_name(PROCESS_NAME);
        set_parent_process_death_signal(Some(Signal::KILL)).map_err(|error| {
            Failure::failed(format!(
                "cannot set the parent-death signal for process {parent}: {error}"
            ))
        })?;
        // Check that the parent is still alive. It may have exited before the parent-death signal
        // was set.
        if getppid().map(Pid::as_raw_nonzero).is_some_and(|pid| pid.get() == parent) {
            return Ok(());
        }
        Err(Failure::failed(format!("parent process {parent} has already exited")))
    }
}

/// Replace this process with another command
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    parent: ParentArgs,
    /// Put the command's process group in the terminal's foreground
    #[arg(long)]
    take_terminal: bool,
    /// Terminate with SIGINT instead of running a command
    #[arg(long)]
    interrupted: bool,
    #[arg(last = true, required_unless_present = "interrupted")]
    command: Vec<OsString>,
}

/// Returns a `Command` that runs this executable, without arguments.
pub fn own_program() -> Result<Command, Failure> {
    if let Err(error) = std::fs::metadata(CURRENT_EXE) {
        let message = format!("cannot start a holdfast subprocess: {CURRENT_EXE}: {error}");
        return Err(Failure::failed(message).hint("check that /proc is mounted"));
    }
    let mut command = Command::new(CURRENT_EXE);
    command.arg0("holdfast");
    Ok(command)
}

/// Sets the process name for `ps` and `pkill`. A process started through `CURRENT_EXE` would otherwise
/// be named `exe`.
pub(crate) fn show_name(name: &CStr) {
    // Ignore errors: the process name is only cosmetic.
    set_name(name).ok();
}

/// Returns the arguments that make a child `holdfast` process die when this process exits.
///
/// The kernel ties the child to the thread that spawns it, so that thread must outlive the child.
pub fn parent_flag() -> [String; 2] {
    [PARENT_FLAG.to_owned(), std::process::id().to_string()]
}

/// Whether an external command starts in the terminal's foreground.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Placement {
    /// In the background, or without a terminal.
    Background,
    /// The command's process group becomes the terminal's foreground group.
    Foreground,
}

/// Builds a `Command` that runs an external program. The kernel kills that program when this
/// process exits.
pub(crate) fn command(external: &[OsString], placement: Placement) -> Result<Command, Failure> {
    let mut command = own_program()?;
    command.arg(NAME).args(parent_flag());
    if placement == Placement::Foreground {
        command.arg(TERMINAL_FLAG);
    }
    command.arg("--").args(external);
    Ok(command)
}

/// Converts the exit status of an external command to the exit code of this process.
pub(crate) fn exit_after(status: io::Result<ExitStatus>) -> Result<Exit, Failure> {
    let status =
        status.map_err(|error| Failure::failed(format!("cannot wait for the command: {error}")))?;
    if let Some(signal) = status.signal() {
        return Ok(exit_of(signal));
    }
    let code = status.code().expect("a process that no signal killed has an exit code");
    Ok(Exit::Of(u8::try_from(code).unwrap_or(u8::MAX)))
}

/// Terminates this process with SIGINT. The process first re-executes itself, which removes its
/// signal handler. Returns only on failure.
///
/// A shell aborts a loop or script only if SIGINT killed the child, not if the child exited with
/// code 130.
pub(crate) fn end_interrupted() -> Result<(), Failure> {
    let error = own_program()?.args([NAME, INTERRUPTED_FLAG]).exec();
    Err(Failure::failed(format!("cannot terminate with SIGINT: {error}")))
}

/// Replaces this process with the external command. Returns only on failure, with the exit codes
/// that shells use (126 and 127).
pub fn run(args: &Args) -> Result<Exit, Failure> {
    if args.interrupted {
        kill_process(getpid(), Signal::INT).ok();
        return Ok(exit_of(Signal::INT.as_raw()));
    }
    args.parent.die_with_parent()?;
    // If requested, move this process group to the terminal's foreground before the `exec`. The
    // command may check immediately whether it is in the foreground.
    if let Some(terminal) = Terminal::open().filter(|_| args.take_terminal) {
        terminal.take();
    }
    let [program, arguments @ ..] = args.command.as_slice() else {
        return Err(Failure::usage("no command was given"));
    };
    let error = Command::new(program).args(arguments).exec();
    let exit = if error.kind() == io::ErrorKind::NotFound { Exit::Of(127) } else { Exit::Of(126) };
    Err(Failure::new(exit, format!("cannot run {}: {error}", program.display())))
}

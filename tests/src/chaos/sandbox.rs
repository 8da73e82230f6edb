//! Runs the whole test in private network, mount and PID namespaces.
//!
//! The run is invisible to the rest of the machine and leaves nothing behind, however it exits: the
//! kernel kills all processes of a PID namespace when its PID 1 exits, and removes mounts and
//! networks with their last process.

use std::env;
use std::ffi::OsStr;
use std::os::unix::process::CommandExt;
use std::process::Command;

const UNSHARE: &str = "unshare";
/// The arguments with which `unshare` runs a program as PID 1 of private namespaces.
pub const NAMESPACES: [&str; 6] =
    ["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"];
/// Environment variable that is set for the process inside the namespaces.
const INSIDE: &str = "HOLDFAST_CHAOS_INSIDE";

/// Whether this process already runs inside the private namespaces.
pub fn is_inside() -> bool {
    env::var_os(INSIDE).is_some()
}

/// Re-executes this program with the same arguments in new namespaces. Returns only on failure,
/// with the reason.
pub fn enter() -> String {
    if let Err(reason) = probe() {
        return reason;
    }
    let program = match env::current_exe() {
        Ok(program) => program,
        Err(error) => return format!("cannot determine the path of this executable: {error}"),
    };
    let mut command = Command::new(UNSHARE);
    command.args(NAMESPACES).arg(program).args(env::args_os().skip(1)).env(INSIDE, "yes");
    format!("{UNSHARE}: {}", command.exec())
}

/// Checks that namespaces can be created and that `ip` works in them.
fn probe() -> Result<(), String> {
    let mut command = Command::new(UNSHARE);
    command.args(NAMESPACES).args(["ip", "link", "set", "lo", "up"]);
    run(&mut command)
}

/// Runs a tool with whitespace-separated `arguments`.
pub(super) fn tool(program: &str, arguments: &str) -> Result<(), String> {
    run(Command::new(program).args(arguments.split_whitespace()))
}

/// Runs a command to completion. The error has the command line and the cause of the failure.
pub fn run(command: &mut Command) -> Result<(), String> {
    let output = command.output();
    let describe = |why: &dyn std::fmt::Display| {
        let program = command.get_program().display();
        let arguments = command.get_args().collect::<Vec<_>>().join(OsStr::new(" "));
        format!("{program} {}: {why}", arguments.display())
    };
    match output {
        Ok(output) if output.status.success() => Ok(()),
        Ok(output) => Err(describe(&String::from_utf8_lossy(&output.stderr).trim())),
        Err(error) => Err(describe(&error)),
    }
}

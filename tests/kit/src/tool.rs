//! Runs system tools.

use std::ffi::OsStr;
use std::process::Command;

/// The arguments with which `unshare` runs a program as PID 1 of private network, mount and PID
/// namespaces.
pub const NAMESPACES: [&str; 6] =
    ["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"];

/// The arguments with which `unshare` runs a program as PID 1 of a rootless container.
pub const USER_NAMESPACES: [&str; 5] =
    ["--user", "--map-root-user", "--pid", "--fork", "--mount-proc"];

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

/// Runs a tool with whitespace-separated `arguments`.
pub fn tool(program: &str, arguments: &str) -> Result<(), String> {
    run(Command::new(program).args(arguments.split_whitespace()))
}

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

/// Keeps `command` from inheriting holdfast's and etcd's environment variables, which would change
/// its settings unnoticed. Variables that were set on `command` itself stay.
pub fn clear_settings(command: &mut Command) -> &mut Command {
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        let is_setting = text.starts_with("HOLDFAST_") || text.starts_with("ETCD_");
        if is_setting && command.get_envs().all(|(own, _)| own != name) {
            command.env_remove(name);
        }
    }
    command
}
